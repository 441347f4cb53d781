//! Published ports, and connections between the scheduled services of a project.

use super::kernels::empty_cluster;
use crate::{assert_contains, lan_node};
use rayos_base::time::Duration;
use rayos_kernel::net::network::Network;
use rayos_kernel::registry::Lookup;
use rayos_sim::peer::Peer;
use rayos_sim::segment::Segment;
use rayos_sim::{DiskSettings, World, programs};
use smoltcp::iface::SocketHandle;
use smoltcp::socket::tcp::State;
use std::net::Ipv4Addr;

pub(super) const GET: &[u8] = b"GET / HTTP/1.1\r\nHost: a\r\n\r\n";

/// Greets each client of its second port, and again after one read.
const GREETER: &str = r#"(module
  (import "wasi_snapshot_preview1" "sock_accept" (func $accept (param i32 i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "fd_read" (func $read (param i32 i32 i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "fd_write" (func $write (param i32 i32 i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "fd_close" (func $close (param i32) (result i32)))
  (memory (export "memory") 1)
  (data (i32.const 0) "\00\10\00\00\00\10\00\00\40\00\00\00\07\00\00\00")
  (data (i32.const 64) "welcome")
  (func (export "_start")
    (local $client i32)
    (loop $next
      (drop (call $accept (i32.const 4) (i32.const 0) (i32.const 16)))
      (local.set $client (i32.load (i32.const 16)))
      (drop (call $write (local.get $client) (i32.const 8) (i32.const 1) (i32.const 20)))
      (drop (call $read (local.get $client) (i32.const 0) (i32.const 1) (i32.const 20)))
      (drop (call $write (local.get $client) (i32.const 8) (i32.const 1) (i32.const 20)))
      (drop (call $close (local.get $client)))
      (br $next))))"#;

/// One node or three, and another host on their network.
pub(super) struct Site {
    pub world: World,
    pub lan: Segment,
    host: Peer,
}

impl Site {
    pub(super) fn new(node_count: u8) -> Self {
        let lan = Segment::new(0);
        let mut world = if node_count == 1 {
            let node = lan_node(&lan, 1, DiskSettings::ssd(64), "");
            World::with_formatted_disks(vec![node], Duration::from_secs(3))
        } else {
            empty_cluster(&lan)
        };
        for name in ["web", "dial", "cgi", "sleep", "trap"] {
            let program = programs::compile(name).unwrap();
            let path = format!("{name}.wasm");
            world.put_file(0, &path, &program).unwrap();
        }
        let greeter = wat::parse_str(GREETER).unwrap();
        world.put_file(0, "greeter.wasm", &greeter).unwrap();
        let host = Peer::on_lan(&lan, 99, 99);
        Self { world, lan, host }
    }

    pub(super) fn wait(&mut self, milliseconds: u64) {
        let span = Duration::from_millis(milliseconds);
        self.world.run_with_host(&mut self.host, span, |_, _| false);
    }

    #[track_caller]
    pub(super) fn deploy(&mut self, arguments: &str) {
        let line = format!("schedule run {arguments} --memory 256K");
        self.world.exec_ok(0, &line);
        self.wait(4000);
    }

    pub(super) fn dial(&mut self, node: u8, port: u16) -> SocketHandle {
        let socket = self.host.dial((Ipv4Addr::new(10, 77, 0, node), port), 4096);
        self.wait(100);
        // The host sends only one ARP request a second.
        if self.host.socket(socket).state() == State::SynSent {
            self.wait(1500);
        }
        socket
    }

    fn read(&mut self, socket: SocketHandle) -> String {
        self.wait(200);
        let mut bytes = [0; 4096];
        let count = self.host.socket(socket).recv_slice(&mut bytes).unwrap_or(0);
        String::from_utf8_lossy(&bytes[..count]).into_owned()
    }

    pub(super) fn ask(&mut self, socket: SocketHandle, request: &[u8]) -> String {
        // A connection that was refused gives an empty answer.
        let _ = self.host.socket(socket).send_slice(request);
        self.read(socket)
    }

    pub(super) fn fetch(&mut self, node: u8, port: u16, request: &[u8]) -> String {
        let socket = self.dial(node, port);
        let answer = self.ask(socket, request);
        self.host.socket(socket).close();
        answer
    }
}

#[test]
fn a_published_port_answers_on_every_node_once_the_client_has_spoken() {
    for node_count in [1, 3] {
        let mut site = Site::new(node_count);
        site.deploy("greeter.wasm --port 8080:80 --port 2525:25 --node 1");
        for line in ["schedule status", "containers list"] {
            assert_contains(&site.world.exec_ok(0, line), "2525:25");
        }
        for node in 1..=node_count {
            let socket = site.dial(node, 2525);
            assert_eq!(site.read(socket), "");
            site.host.socket(socket).send_slice(b"hello").unwrap();
            site.host.socket(socket).close();
            site.wait(200);
            assert_eq!(site.read(socket), "welcomewelcome", "after a half close");
        }
        site.world.exec_ok(0, "schedule delete greeter");
        site.wait(4000);
        site.world.exec_ok(0, "lb create mail 2525");
    }
}

#[test]
fn a_published_port_answers_during_an_update_and_after_a_failover() {
    let mut site = Site::new(3);
    site.deploy("web.wasm --port 8080:80 --replicas 3");
    site.world.exec_ok(0, "schedule set web --env A=1");
    for round in 0..20 {
        assert_contains(&site.fetch(1 + round % 3, 8080, GET), "hello");
    }
    site.world.crash(1);
    site.wait(6000);
    for _ in 0..4 {
        assert_contains(&site.fetch(3, 8080, GET), "hello");
    }
}

#[test]
fn a_connection_to_a_published_port_survives_a_migration() {
    let mut site = Site::new(3);
    site.deploy("cgi.wasm --handler cgi --port 8080:80");
    let socket = site.dial(1, 8080);
    assert_contains(&site.ask(socket, GET), "200 OK");
    site.world.exec_ok(0, "schedule migrate cgi 2");
    assert_contains(&site.ask(socket, GET), "200 OK");
}

#[test]
fn silent_clients_take_no_slots_of_a_replica() {
    let mut site = Site::new(1);
    site.deploy("web.wasm --port 8080:80");
    for _ in 0..40 {
        site.dial(1, 8080);
    }
    assert_contains(&site.fetch(1, 8080, GET), "hello");
}

#[test]
fn a_client_can_queue_only_a_bounded_number_of_connections() {
    let mut site = Site::new(1);
    // The greeter never accepts on its first port.
    site.deploy("greeter.wasm --port 8080:80 --port 2525:25");
    let queue = |site: &mut Site| {
        let socket = site.dial(1, 8080);
        site.ask(socket, GET);
        site.host.socket(socket).is_open().then_some(socket)
    };
    let queued = Vec::from_iter((0..130).filter_map(|_| queue(&mut site)));
    assert_eq!(queued.len(), 128);
    site.host.socket(queued[0]).abort();
    site.wait(5000);
    assert!(queue(&mut site).is_some());
}

#[test]
fn a_blocked_client_cannot_enter_through_another_node() {
    let mut site = Site::new(3);
    site.deploy("web.wasm --port 8080:80 --node 1");
    assert_contains(&site.fetch(2, 8080, GET), "hello");
    site.world.exec_ok(0, "threat respond block 10.77.0.99");
    assert_eq!(site.fetch(2, 8080, GET), "");
}

#[test]
fn a_lock_down_admits_peers_that_start_during_it() {
    let mut site = Site::new(3);
    site.deploy("greeter.wasm --name shop-db --project shop --expose 80 --expose 25 --node 1");
    site.world.exec_ok(0, "threat respond lock-down node");
    let line = "schedule run dial.wasm --name shop-app --project shop -m 128K --node 2 --restart always -- db 25";
    site.world.exec_ok(0, line);
    site.wait(6000);
    assert_contains(&site.world.exec_ok(0, "schedule logs shop-app"), "welcome");
}

#[test]
fn a_port_has_one_owner() {
    let mut site = Site::new(3);
    site.deploy("web.wasm --port 8080:80 --expose 81 --node 1");
    let world = &mut site.world;
    world.exec_ok(0, "diststore start");
    world.exec_ok(0, "lb create front 8081");
    world.exec_ok(0, "containers run web.wasm --name own -m 128K --port 8082");
    for line in [
        "lb create other 8080",
        "containers create web.wasm --name other --port 8080",
    ] {
        assert_contains(&world.exec(0, line).text, "cannot both have port 8080");
    }
    let network: &Network = world.kernel(0).cx().get();
    let ports = Vec::from_iter(network.tcp().listeners().map(|it| it.port));
    assert!(ports.contains(&8080));
    for port in ports {
        let line = format!("schedule run web.wasm --name other --port {port}");
        assert_contains(&world.exec(0, &line).text, &format!("port {port}"));
    }
}

#[test]
fn only_peers_reach_a_port_that_is_not_published() {
    for node_count in [1, 3] {
        let mut site = Site::new(node_count);
        site.deploy(&format!(
            "greeter.wasm --name shop-db --project shop --expose 80 --expose 25 --node {node_count}"
        ));
        let line = "schedule run dial.wasm --name shop-app --project shop -m 128K --node 1 --restart always -- db 25";
        site.world.exec_ok(0, line);
        site.wait(4000);
        assert_contains(&site.world.exec_ok(0, "schedule logs shop-app"), "welcome");

        for (name, options, is_peer) in [
            ("peer", "--project shop", true),
            ("foreign", "--project blog", false),
            ("apart", "--project shop --project-network back", false),
        ] {
            let line = format!("containers create dial.wasm --name {name} -m 128K {options}");
            site.world.exec_ok(0, &line);
            let line = format!("containers exec {name} shop-db 25");
            let answer = site.world.exec(0, &line).text;
            assert_eq!(answer.contains("welcome"), is_peer, "{name}: {answer}");
        }

        let forged = b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c\0\0\0\0\0\0\0\0\0\0\0\x19";
        assert_eq!(site.fetch(node_count, 21001, forged), "");
        site.world.exec_ok(0, "lb create tunnel 8080");
        let line = format!("lb add tunnel 10.77.0.{node_count}:21001");
        // A single node trusts headers only at its loopback address.
        let is_refused = site
            .world
            .exec(0, &line)
            .text
            .contains("internal to the cluster");
        assert_eq!(is_refused, node_count == 3);
        assert_eq!(site.fetch(1, 8080, forged), "");
    }
}

#[test]
fn replicas_have_their_services_name_in_a_virtual_network() {
    let mut site = Site::new(1);
    site.world.exec_ok(0, "network create lan --nat");
    site.deploy("web.wasm --network lan --expose 80 --replicas 2");
    let replicas = site.world.exec_ok(0, "containers list");
    assert_eq!(replicas.matches("running").count(), 2, "{replicas}");
    let line = "containers run dial.wasm -m 128K --network lan -- web 80";
    site.world.exec_ok(0, line);
    site.wait(1000);
    assert_contains(&site.world.exec_ok(0, "containers logs dial"), "200 OK");
}
