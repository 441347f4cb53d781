//! Tests killing and draining busy back ends of a load balancer or the mesh.

use rayos_base::time::{Duration, Instant};
use rayos_sim::peer::Peer;
use rayos_sim::segment::Segment;
use rayos_sim::{DiskSettings, World};
use smoltcp::iface::SocketHandle;
use std::net::{IpAddr, Ipv4Addr};

use crate::lan_node;

const NODE: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 77, 0, 1));
const BALANCER_PORT: u16 = 8080;
const MESH_PORT: u16 = 8000;
const CLIENTS: usize = 8;
/// Interval between requests.
const ROUND: Duration = Duration::from_millis(20);
/// A request that takes longer counts as lost.
const TIMEOUT: Duration = Duration::from_secs(10);
const REQUEST: &[u8] = b"GET / HTTP/1.1\r\nHost: 10.77.0.1\r\nConnection: close\r\n\r\n";

/// Clients that each send one request at a time, on a new connection.
struct Load {
    port: u16,
    world: World,
    peer: Peer,
    clients: Vec<Client>,
    /// Closed sockets, to be removed in the next round.
    closing: Vec<SocketHandle>,
    answered: usize,
    /// Start times of the failed requests.
    lost: Vec<Instant>,
}

struct Client {
    socket: SocketHandle,
    begun: Instant,
    has_sent: bool,
    answer: Vec<u8>,
}

impl Load {
    /// Node 1 takes requests on `port`; the others are the back ends.
    fn new(port: u16) -> Self {
        let segment = Segment::new(1);
        let machine = |number| lan_node(&segment, number, DiskSettings::ssd(64), "");
        let mut world = World::new((1..=4).map(machine).collect());
        world.run_for(Duration::from_secs(3));
        if port == MESH_PORT {
            world.format_disk(0, "disk0");
            world.run_for(Duration::from_secs(1));
        }

        let mut load = Self {
            port,
            world,
            peer: Peer::on_lan(&segment, 1, 99),
            clients: Vec::new(),
            closing: Vec::new(),
            answered: 0,
            lost: Vec::new(),
        };

        let add = match port {
            MESH_PORT => {
                load.command("mesh routes add all --path / --to web");
                "mesh register"
            }
            _ => {
                load.command("lb create web 8080 --algorithm leastconn");
                "lb add"
            }
        };
        for server in 2..=4 {
            load.command(&format!("{add} web 10.77.0.{server}:80"));
        }
        load
    }

    fn command(&mut self, line: &str) -> String {
        self.world.exec_ok(0, line)
    }

    fn run_for(&mut self, span: Duration) {
        let end = self.world.now() + span;
        while self.world.now() < end {
            let now = self.world.now();
            while self.clients.len() < CLIENTS {
                let client = Client::new(now, self.port, &mut self.peer);
                self.clients.push(client);
            }

            let peer = &mut self.peer;
            let clients = &mut self.clients;
            self.world.run_with_host(peer, ROUND, |world, peer| {
                let now = world.now();
                clients.iter_mut().for_each(|client| {
                    client.is_done(now, peer);
                });
                false
            });

            for socket in self.closing.drain(..) {
                self.peer.remove(socket);
            }

            let now = self.world.now();
            for mut client in std::mem::take(&mut self.clients) {
                if !client.is_done(now, &mut self.peer) {
                    self.clients.push(client);
                    continue;
                }

                self.peer.socket(client.socket).close();
                self.closing.push(client.socket);
                if client.answer.starts_with(b"HTTP/1.1 200 ") {
                    self.answered += 1;
                } else {
                    self.lost.push(client.begun);
                }
            }
        }
    }
}

impl Client {
    fn new(now: Instant, port: u16, peer: &mut Peer) -> Self {
        Self {
            socket: peer.dial((NODE, port), 4096),
            begun: now,
            has_sent: false,
            answer: Vec::new(),
        }
    }

    fn is_done(&mut self, now: Instant, peer: &mut Peer) -> bool {
        let socket = peer.socket(self.socket);
        if socket.can_send() && !self.has_sent {
            self.has_sent = socket.send_slice(REQUEST).is_ok();
        }
        while socket.can_recv() {
            let taken = socket.recv(|bytes| (bytes.len(), bytes.to_vec()));
            self.answer.extend(taken.expect("it can receive"));
        }
        let is_over = !socket.is_open() || (self.has_sent && !socket.may_recv());
        is_over || now.since(self.begun) > TIMEOUT
    }
}

#[test]
fn draining_a_server_under_load_loses_no_request() {
    let mut load = Load::new(BALANCER_PORT);
    load.run_for(Duration::from_secs(1));
    load.command("lb drain web 10.77.0.3:80");
    load.run_for(Duration::from_secs(1));
    let output = load.command("lb show web | where server=10.77.0.3:80");
    assert!(output.contains("offline"), "{output}");
    load.command("lb remove web 10.77.0.3:80");
    load.run_for(Duration::from_secs(1));
    assert!(load.lost.is_empty(), "{} were lost", load.lost.len());
    assert!(load.answered > 500, "only {} requests", load.answered);
}

#[test]
fn killing_a_server_loses_only_its_in_flight_requests() {
    let mut load = Load::new(BALANCER_PORT);
    load.run_for(Duration::from_secs(1));
    let killed = load.world.now();
    load.world.crash(2);
    load.run_for(Duration::from_secs(12));
    assert!(load.lost.len() < CLIENTS, "{} were lost", load.lost.len());
    assert!(load.lost.iter().all(|begun| *begun <= killed));
    let output = load.command("lb show web | where server=10.77.0.3:80");
    assert!(output.contains("unhealthy"), "{output}");
    load.world.restart(2);
    load.run_for(Duration::from_secs(12));
    let output = load.command("lb show web | where server=10.77.0.3:80");
    assert!(output.contains(" healthy"), "{output}");
}

#[test]
fn the_mesh_answers_every_request_though_instances_die_and_leave() {
    let mut load = Load::new(MESH_PORT);
    load.run_for(Duration::from_secs(1));
    load.world.crash(2);
    load.run_for(Duration::from_secs(20));
    load.command("mesh remove web 10.77.0.4:80");
    load.run_for(Duration::from_secs(1));
    assert!(load.lost.is_empty(), "{} were lost", load.lost.len());
    let output = load.command("mesh show web");
    assert!(
        output.contains("unhealthy") && !output.contains("10.77.0.4"),
        "{output}"
    );
}
