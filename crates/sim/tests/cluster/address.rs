//! The cluster's floating address: failover, drains, and never two holders.

use crate::api::ssh_logins::{fingerprint, strings};
use crate::{assert_contains, lan_node};
use rayos_base::prng::Prng;
use rayos_base::time::{Duration, Instant};
use rayos_base::wall_time::WallTime;
use rayos_kernel::cluster::kv::Database;
use rayos_kernel::net::network::Network;
use rayos_kernel::registry::Lookup;
use rayos_sim::peer::Peer;
use rayos_sim::segment::{Segment, SegmentPort};
use rayos_sim::{DiskSettings, Host, Settings, World, programs};
use smoltcp::iface::SocketHandle;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::ops::Range;

const SECOND: Duration = Duration::from_secs(1);
const OCTETS: [u8; 4] = [10, 77, 0, 50];
pub(crate) const IPV4: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 77, 0, 50));
const IPV6: IpAddr = IpAddr::V6(Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, 0x50));
pub(super) const GET: &[u8] = b"GET / HTTP/1.1\r\nHost: web\r\n\r\n";
/// The client's port of the switch, after those of the three nodes.
const CLIENT_PORT: usize = 3;
const PING: &[u8] = b"*1\r\n$4\r\nPING\r\n";

/// The EtherType and the fixed fields of ARP, without the last byte of the operation.
const ARP: [u8; 9] = [8, 6, 0, 1, 8, 0, 6, 4, 0];
const ARP_OPERATION: usize = 21;
const ARP_SENDER_MAC: Range<usize> = 22..28;
const ARP_SENDER: Range<usize> = 28..32;
const ARP_TARGET: Range<usize> = 38..42;

/// A host, and a second port that watches ARP.
struct Client {
    peer: Peer,
    tap: SegmentPort,
    /// The MAC addresses that have claimed the address.
    claims: Vec<Vec<u8>>,
}

impl Host for Client {
    fn poll(&mut self, now: Instant) {
        self.tap.advance(now);
        while let Some(mut frame) = self.tap.receive_bytes() {
            if !frame[12..].starts_with(&ARP) || frame[ARP_SENDER] != OCTETS {
                continue;
            }
            self.claims.push(frame[ARP_SENDER_MAC].to_vec());
            // Unlike real hosts, smoltcp ignores gratuitous ARP, so it gets each one as a reply.
            if frame[ARP_TARGET] == OCTETS {
                frame[ARP_OPERATION] = 2;
                frame[ARP_TARGET].copy_from_slice(&[10, 77, 0, 99]);
                self.tap.send(&frame);
            }
        }
        self.peer.poll(now);
    }

    fn next_event(&mut self) -> Option<Instant> {
        let tap = self.tap.next_event();
        self.peer.next_event().into_iter().chain(tap).min()
    }
}

pub(crate) struct Site {
    pub world: World,
    pub lan: Segment,
    client: Client,
    /// The address that the client uses.
    address: IpAddr,
}

impl Site {
    fn cluster(address: IpAddr) -> Self {
        let lan = Segment::new(0);
        let settings = format!("store=open ssh-key={}", fingerprint(1));
        Self::new(Settings::founding_nodes(&lan, 3, &settings), lan, address)
    }

    fn new(machines: Vec<Settings>, lan: Segment, address: IpAddr) -> Self {
        let world = World::with_formatted_disks(machines, Duration::from_secs(2));
        Self::around(world, lan, address)
    }

    /// Gives a cluster its address and a client.
    pub(crate) fn around(mut world: World, lan: Segment, address: IpAddr) -> Self {
        world.exec_ok(0, &format!("cluster address add {IPV4}"));
        world.exec_ok(0, &format!("cluster address add {IPV6}"));
        world.run_for(Duration::from_secs(2));
        let peer = if address.is_ipv4() {
            Peer::on_lan(&lan, 99, 99)
        } else {
            let own = ["fd00::99", "fe80::99"].map(|it| (it.parse::<IpAddr>().unwrap(), 64));
            Peer::new(&lan, 99, &own, 1500)
        };
        let client = Client {
            peer,
            tap: lan.add_port("tap"),
            claims: Vec::new(),
        };
        Self {
            world,
            lan,
            client,
            address,
        }
    }

    pub(crate) fn wait(&mut self, milliseconds: u64) {
        let span = Duration::from_millis(milliseconds);
        self.world
            .run_with_host(&mut self.client, span, |_, _| false);
    }

    #[track_caller]
    pub(crate) fn holder(&mut self) -> usize {
        let holders = holders(&mut self.world);
        assert_eq!(holders.len(), 1);
        holders[0]
    }

    pub(crate) fn make_leader(&mut self, node: usize) {
        if !self.world.kernel(node).cx().get::<Database>().is_leader() {
            self.world
                .exec_ok(node, &format!("raft transfer {}", node + 1));
        }
        self.wait(500);
    }

    /// Cuts a node off from the other nodes, but not from the client.
    pub(crate) fn isolate(&self, node: usize) {
        for other in 0..3 {
            self.lan.cut(node, other);
            self.lan.cut(other, node);
        }
    }

    /// Waits long enough for one retransmission of the SYN.
    pub(crate) fn dial(&mut self, port: u16) -> SocketHandle {
        let socket = self.client.peer.dial((self.address, port), 4096);
        let span = Duration::from_millis(1500);
        self.world
            .run_with_host(&mut self.client, span, |_, client| {
                client.peer.socket(socket).may_send()
            });
        socket
    }

    pub(crate) fn exchange(&mut self, socket: SocketHandle, request: &[u8]) -> Vec<u8> {
        // A connection that has failed gives an empty answer.
        let _ = self.client.peer.socket(socket).send_slice(request);
        self.wait(100);
        let mut bytes = [0; 4096];
        let count = self.client.peer.socket(socket).recv_slice(&mut bytes);
        bytes[..count.unwrap_or(0)].to_vec()
    }

    pub(super) fn close(&mut self, socket: SocketHandle) {
        self.client.peer.socket(socket).close();
    }

    pub(crate) fn fetch(&mut self, port: u16, request: &[u8]) -> String {
        let socket = self.dial(port);
        let answer = self.exchange(socket, request);
        self.close(socket);
        String::from_utf8_lossy(&answer).into_owned()
    }

    /// Begins a key exchange, and returns the server's host key.
    fn ssh_host_key(&mut self) -> Vec<u8> {
        let packet = |payload: &[u8]| {
            let padding = vec![0; 32 - (payload.len() + 5) % 16];
            strings(&[&[&[padding.len() as u8][..], payload, &padding].concat()])
        };
        let cipher = "aes256-gcm@openssh.com";
        let lists = format!("curve25519-sha256 ssh-ed25519 {cipher} {cipher}   none none  ");
        let lists = strings(&Vec::from_iter(lists.split(' ').map(str::as_bytes)));
        let mut request = b"SSH-2.0-test\r\n".to_vec();
        request.extend(packet(&[&[20; 17][..], &lists, &[0; 5]].concat()));
        request.extend(packet(&[&[30, 0, 0, 0, 32, 9][..], &[0; 31]].concat()));
        let socket = self.dial(22);
        let answer = self.exchange(socket, &request);
        let prefix = b"\0\0\0\x33\0\0\0\x0bssh-ed25519\0\0\0\x20";
        let mut windows = answer.windows(prefix.len() + 32);
        windows.find(|it| it.starts_with(prefix)).unwrap().to_vec()
    }
}

/// The nodes whose own clocks say that they hold the address, even if they are paused.
fn holders(world: &mut World) -> Vec<usize> {
    Vec::from_iter((0..3).filter(|node| {
        let cx = world.kernel(*node).cx();
        cx.get::<Network>().stack().cluster.is_held(cx.now())
    }))
}

#[test]
fn a_single_node_holds_the_address_until_it_is_removed() {
    let lan = Segment::new(0);
    let node = lan_node(&lan, 1, DiskSettings::ssd(64), "store=open");
    let mut site = Site::new(vec![node], lan, IPV4);
    for (address, error) in [
        ("10.77.0.1", "belongs to this node"),
        ("10.77.0.51", "at most one"),
        ("ff02::1", "unicast"),
    ] {
        let answer = site
            .world
            .exec(0, &format!("cluster address add {address}"));
        assert_contains(&answer.text, error);
    }
    site.world.exec_ok(0, "cluster drain 1");
    site.world.power_cycle(0);
    site.wait(3000);
    assert_contains(&site.fetch(6379, PING), "PONG");
    site.world
        .exec_ok(0, &format!("cluster address remove {IPV4}"));
    assert_eq!(site.fetch(6379, PING), "");
}

#[test]
fn a_client_is_served_within_three_seconds_of_a_failure() {
    for (address, is_leader, is_killed) in [
        (IPV4, true, true),
        (IPV4, false, false),
        (IPV6, true, false),
        (IPV6, false, true),
    ] {
        let mut site = Site::cluster(address);
        let old = site.holder();
        site.make_leader(if is_leader { old } else { (old + 1) % 3 });
        assert_contains(&site.fetch(6379, PING), "PONG");
        assert_eq!(site.holder(), old);
        let deadline = site.world.now() + Duration::from_secs(3);
        if is_killed {
            site.world.crash(old);
        } else {
            site.isolate(old);
        }
        site.wait(2800);
        assert_contains(&site.fetch(6379, PING), "PONG");
        assert!(site.world.now() < deadline);
        assert_ne!(site.holder(), old);
    }
}

#[test]
fn the_new_holder_sends_no_request_to_a_replica_on_the_failed_one() {
    for port in [8000, 8080] {
        let mut site = Site::cluster(IPV4);
        let program = programs::compile("web").unwrap();
        site.world.put_file(0, "web.wasm", &program).unwrap();
        let option = if port == 8000 {
            "--expose 80"
        } else {
            "--port 8080:80"
        };
        site.world.exec_ok(
            0,
            &format!("schedule run web.wasm -m 256K --replicas 3 {option}"),
        );
        site.wait(4000);
        let old = site.holder();
        site.make_leader(old);
        site.world.crash(old);
        let deadline = site.world.now() + Duration::from_secs(3);
        while holders(&mut site.world).iter().all(|it| *it == old) {
            assert!(site.world.now() < deadline, "the address has not moved");
            site.wait(20);
        }
        site.wait(20);
        for _ in 0..3 {
            assert_contains(&site.fetch(port, GET), "hello");
        }
    }
}

#[test]
fn no_request_fails_in_a_drain() {
    for address in [IPV4, IPV6] {
        let mut site = Site::cluster(address);
        let old = site.holder();
        let open = site.dial(6379);
        let line = format!("cluster drain {}\n", old + 1);
        site.world.feed(0, line.as_bytes());
        for _ in 0..12 {
            assert_eq!(site.exchange(open, PING), b"+PONG\r\n");
            assert_contains(&site.fetch(6379, PING), "PONG");
        }
        assert_ne!(site.holder(), old);
    }
}

#[test]
fn connections_outlast_a_pause_in_which_the_holder_loses_the_address() {
    for is_leader in [true, false] {
        let mut site = Site::cluster(IPV4);
        let old = site.holder();
        site.make_leader(if is_leader { old } else { (old + 1) % 3 });
        let open = site.dial(6379);

        site.world.pause(old, Duration::from_secs(2));
        site.wait(4000);
        assert_ne!(site.holder(), old);
        assert_eq!(site.exchange(open, PING), b"+PONG\r\n");
    }
}

#[test]
fn an_old_connection_to_the_next_holder_does_not_cost_a_paused_one_its_own() {
    let mut site = Site::cluster(IPV4);
    let first = site.holder();
    let old = site.dial(6379);
    let drain = format!("cluster drain {}", first + 1);
    site.world.exec_ok(first, &drain);
    site.wait(2000);

    // Only the first holder can take the address back.
    let second = site.holder();
    let third = 3 - first - second;
    for line in [
        format!("schedule undrain {}", first + 1),
        format!("cluster drain {}", third + 1),
    ] {
        site.world.exec_ok(first, &line);
    }
    let new = site.dial(6379);

    site.world.pause(second, Duration::from_secs(2));
    site.wait(4000);
    assert_eq!(site.holder(), first);
    assert_eq!(site.exchange(old, PING), b"+PONG\r\n");
    assert_eq!(site.exchange(new, PING), b"+PONG\r\n");
}

#[test]
fn syn_cookies_work_while_a_former_holder_has_a_connection() {
    let mut site = Site::cluster(IPV4);
    let old = site.holder();
    site.dial(6379);
    let drain = format!("cluster drain {}", old + 1);
    site.world.exec_ok(old, &drain);
    site.wait(2000);
    assert_contains(&site.fetch(6379, PING), "PONG");

    // Handshakes that do not complete fill the table of half-open connections.
    let holder = site.holder();
    site.lan.cut(holder, CLIENT_PORT);
    for _ in 0..300 {
        site.client.peer.dial((IPV4, 6379), 256);
        site.wait(1);
    }
    site.lan.heal();

    assert_contains(&site.fetch(6379, PING), "PONG");
    let network = site.world.kernel(holder).cx().get::<Network>();
    assert_eq!(network.tcp().view().counters.cookies_accepted, 1);
}

#[test]
fn a_shutdown_hands_the_address_over_first() {
    let mut site = Site::cluster(IPV4);
    let old = site.holder();
    site.world.exec_ok(old, "poweroff");
    site.wait(500);
    assert_ne!(site.holder(), old);
    let is_off = |world: &mut World| !world.machine(old).power_actions.is_empty();
    assert!(site.world.run_until(Duration::from_secs(3), is_off));
    site.wait(60_000);
    assert_contains(&site.fetch(6379, PING), "PONG");
}

#[test]
fn services_answer_with_the_same_identity_after_the_link_fails() {
    let mut site = Site::cluster(IPV4);
    let old = site.holder();
    let other = (old + 1) % 3;
    let program = programs::compile("web").unwrap();
    site.world.put_file(0, "web.wasm", &program).unwrap();
    let line = format!(
        "schedule run web.wasm -m 256K --port 8080:80 --node {}",
        other + 1
    );
    site.world.exec_ok(0, &line);
    site.world.exec_ok(0, "diststore start");
    site.wait(4000);
    let host_key = site.ssh_host_key();
    site.lan.set_link(old, false);
    site.wait(3000);
    assert_contains(
        &site.world.exec(old, "status problems").text,
        "the cluster's address",
    );
    assert_eq!(site.ssh_host_key(), host_key);
    assert_contains(&site.fetch(8080, GET), "hello");
    for port in [80, 9000] {
        assert_contains(&site.fetch(port, GET), "HTTP/1.1 ");
    }
    site.world
        .exec_ok(other, &format!("net fetch https://{IPV4}/"));
}

#[test]
fn only_a_removal_or_a_rescue_replaces_the_shared_host_key() {
    let mut site = Site::cluster(IPV4);
    let first = site.ssh_host_key();
    site.world.exec_ok(0, "cluster rotate-key");
    site.wait(3000);
    assert_eq!(site.ssh_host_key(), first);

    site.world.exec_ok(0, "cluster remove 3");
    site.wait(3000);
    let second = site.ssh_host_key();
    assert_ne!(second, first);

    super::rescue::rescue(&mut site.world, &[1, 2], 0);
    site.wait(3000);
    assert_ne!(site.ssh_host_key(), second);
}

#[test]
fn renewals_write_nothing_and_need_only_the_leader() {
    let mut site = Site::cluster(IPV4);
    let holder = site.holder();
    site.make_leader((holder + 1) % 3);
    site.lan.cut(holder, (holder + 2) % 3);
    let version = |world: &mut World| {
        let database: &Database = world.kernel(holder).cx().get();
        database.table("cluster-address").unwrap().0
    };
    let before = version(&mut site.world);
    let span = Duration::from_secs(5);
    assert!(
        !site
            .world
            .run_until(span, |world| holders(world) != [holder])
    );
    assert_eq!(version(&mut site.world), before);
}

/// Asks for the address by ARP, and checks after every event that one node at most holds it or answers.
fn watch(site: &mut Site, span: Duration, seed: u64) {
    let mac = site.client.tap.hardware_address();
    let probe = [&[0xff; 6][..], &mac, &ARP, &[1], &mac, &[0; 10], &OCTETS].concat();
    site.client.tap.send(&probe);
    site.world
        .run_with_host(&mut site.client, span, |world, client| {
            let holders = holders(world);
            assert!(holders.len() <= 1, "seed {seed}: {holders:?}");
            for claim in client.claims.drain(..) {
                if let Some(holder) = holders.first() {
                    let own = world.machine(*holder).ports[1].hardware_address();
                    assert_eq!(claim, own, "seed {seed}");
                }
            }
            false
        });
}

#[test]
fn two_nodes_never_hold_the_address() {
    let mut moves = 0;
    for seed in 0..4 {
        let mut prng = Prng::new(seed);
        let lan = Segment::new(seed);
        let mut machines = Settings::founding_nodes(&lan, 3, "");
        for machine in &mut machines {
            let date = WallTime::EARLIEST_PLAUSIBLE.as_secs() + prng.below(86_400);
            machine.rtc = Some(WallTime::from_secs(date));
            machine.clock_percent = 100 + 10 * prng.below(3);
            machine.seed = prng.next_u64();
        }

        let mut site = Site::new(machines, lan, IPV4);
        let mut last = 0;
        for _ in 0..10 {
            let any = prng.below(3) as usize;
            let length = Duration::from_millis(prng.below(4000));
            if prng.one_in(2) {
                site.lan.heal();
            }

            match prng.below(6) {
                0 => site.isolate(last),
                1 => site.lan.cut(last, any),
                2 => site.lan.cut(any, last),
                3 => site.world.pause(last, length),
                4 => site.world.pause(any, length),
                _ => site.world.power_cycle(any),
            }

            for _ in 0..=prng.below(4) {
                watch(&mut site, SECOND, seed);
            }
            if let [holder] = holders(&mut site.world)[..]
                && holder != last
            {
                last = holder;
                moves += 1;
            }
        }

        site.lan.heal();
        let span = Duration::from_secs(30);
        let is_held = site.world.run_until(span, |it| holders(it).len() == 1);
        assert!(is_held, "seed {seed}");
    }

    assert!(moves > 4, "the faults moved the address only {moves} times");
}
