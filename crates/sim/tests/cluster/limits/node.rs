//! A whole node, with clients over TCP.

use super::{encode, numbered};
use rayos_base::time::Duration;
use rayos_sim::peer::Peer;
use rayos_sim::segment::Segment;
use rayos_sim::{DiskSettings, Host, Settings, World};
use smoltcp::iface::SocketHandle;
use smoltcp::socket::tcp::Socket;
use std::collections::BTreeMap;

const AUTH: &str = "AUTH correct-horse";
const HONEST: usize = 0;
const HOSTILE: usize = 1;

type Connection = (usize, SocketHandle);

struct Lab {
    world: World,
    hosts: BTreeMap<usize, Peer>,
}

impl Lab {
    fn new() -> Self {
        let segment = Segment::new(1);
        let mut world = World::single(Settings {
            command_line: "shell=framed observe=off ip=10.77.0.2/24 store-password=correct-horse"
                .into(),
            segments: vec![segment.clone()],
            disks: vec![DiskSettings::ssd(512)],
            ..Settings::default()
        });
        world.run_for(Duration::from_secs(3));
        world.format_disk(0, "disk0");
        world.run_for(Duration::from_secs(3));
        let peer = |host: u8| Peer::on_lan(&segment, host.into(), host);
        let mut hosts = BTreeMap::from([(HONEST, peer(10)), (HOSTILE, peer(11))]);
        hosts.poll(world.now());
        Self { world, hosts }
    }

    fn wait(&mut self, milliseconds: u64) {
        self.world.run_with_host(
            &mut self.hosts,
            Duration::from_millis(milliseconds),
            |_, _| false,
        );
    }

    fn socket(&mut self, (host, handle): Connection) -> &mut Socket<'static> {
        self.hosts.get_mut(&host).unwrap().socket(handle)
    }

    fn connect(&mut self, host: usize) -> Connection {
        let peer = self.hosts.get_mut(&host).unwrap();
        let handle = peer.dial(([10, 77, 0, 2], 6379), 128 << 10);
        while !self.socket((host, handle)).may_send() {
            self.wait(1);
        }
        (host, handle)
    }

    fn send(&mut self, connection: Connection, bytes: &[u8]) {
        assert_eq!(self.socket(connection).send_slice(bytes), Ok(bytes.len()));
    }

    fn receive(&mut self, connection: Connection) -> String {
        let read = |bytes: &mut [u8]| (bytes.len(), String::from_utf8_lossy(bytes).into_owned());
        self.socket(connection).recv(read).unwrap()
    }

    fn ask(&mut self, connection: Connection, lines: &str) -> String {
        self.send(connection, &encode(lines));
        self.wait(500);
        self.receive(connection)
    }
}

#[test]
fn connections_without_the_password_get_little_memory_few_slots_and_little_time() {
    let mut lab = Lab::new();
    let slow = lab.connect(HONEST);
    assert!(lab.ask(slow, "PING").starts_with("-NOAUTH"));
    let set = format!("SET k {}", "x".repeat(100_000));
    let flood: Vec<_> = (0..88).map(|_| lab.connect(HOSTILE)).collect();
    for connection in &flood {
        lab.send(*connection, &encode(&set)[..30_000]);
        lab.wait(10);
    }
    let same_host = lab.connect(HOSTILE);
    for client in [slow, same_host] {
        assert_eq!(lab.ask(client, &format!("{AUTH}\n{set}")), "+OK\r\n+OK\r\n");
    }
    let open = |lab: &mut Lab| {
        flood
            .iter()
            .filter(|it| lab.socket(**it).may_recv())
            .count()
    };
    assert!((1..=16).contains(&open(&mut lab)));
    lab.wait(10_000);
    assert_eq!(open(&mut lab), 0);
    assert_eq!(lab.ask(slow, "PING"), "+PONG\r\n");
}

#[test]
fn work_that_takes_several_ticks_is_completed_and_replayed() {
    let mut lab = Lab::new();
    let clients: Vec<_> = (0..8).map(|_| lab.connect(HONEST)).collect();
    for client in &clients {
        lab.ask(*client, &format!("{AUTH}\nSADD s {}", "a".repeat(50_000)));
    }
    // Each of these commands exceeds the work budget of one tick.
    let keys = numbered(" s", 200);
    for line in [
        format!("SINTERCARD 200{keys}"),
        format!("SUNIONSTORE d{keys}"),
    ] {
        for client in &clients {
            lab.send(*client, &encode(&line));
        }
        lab.wait(100);
        for client in &clients {
            assert_eq!(lab.receive(*client), ":1\r\n");
        }
    }
    lab.world.exec_ok(0, "kv set last written");
    lab.world.power_cycle(0);
    lab.wait(3000);
    assert!(lab.world.exec_ok(0, "kv get last").contains("written"));
}
