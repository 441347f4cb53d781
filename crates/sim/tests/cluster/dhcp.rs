//! A cluster whose DHCP server is late, or hands out other addresses.

use crate::assert_contains;
use rayos_base::time::Duration;
use rayos_kernel::net::network::Network;
use rayos_kernel::registry::Lookup;
use rayos_sim::dhcp::{DhcpHost, DhcpServer, Fault};
use rayos_sim::segment::Segment;
use rayos_sim::{Settings, World};
use std::net::{IpAddr, Ipv4Addr};

const SECOND: Duration = Duration::from_secs(1);

/// Three nodes with one network card each, and a router that serves 10.1.0.0/24.
struct Home {
    world: World,
    lan: Segment,
    router: DhcpHost,
}

impl Home {
    fn new() -> Self {
        let lan = Segment::new(0);
        lan.enable_switching();
        let mut machines = Settings::founding_nodes(&lan, 3, "");
        for machine in &mut machines {
            machine.command_line = machine.command_line.replace("ip=off", "ip=dhcp");
            machine.segments = vec![lan.clone()];
        }
        let world = World::with_formatted_disks(machines, SECOND);
        let router = DhcpHost::new(&lan, DhcpServer::new(1, 1));

        let mut home = Self { world, lan, router };
        home.wait(20);
        home.keep_writing(1);
        home
    }

    fn wait(&mut self, seconds: u64) {
        let span = Duration::from_secs(seconds);
        self.router.run_for(&mut self.world, span);
    }

    fn set_link(&mut self, node: usize, is_up: bool) {
        self.lan.set_link(node, is_up);
        self.world.wake(node);
    }

    fn addresses(&mut self) -> [IpAddr; 3] {
        [0, 1, 2].map(|node| {
            let cx = self.world.kernel(node).cx();
            let own = cx.get::<Network>().stack().peer_network();
            own.expect("an address").address
        })
    }

    /// Writes to the store on every node twice a second. Each write needs the leader and its majority, and must be done
    /// within a second, so no node is out of touch for the two seconds of its lease.
    fn keep_writing(&mut self, seconds: u64) {
        let end = self.world.now() + Duration::from_secs(seconds);
        while self.world.now() < end {
            for node in 0..3 {
                let now = self.world.now();
                let answer = self.world.try_exec(node, "kv set key value", SECOND);
                let is_written = answer.is_some_and(|it| it.has_succeeded);
                assert!(is_written, "machine {node} cannot write at {now}");
            }
            let pause = Duration::from_millis(500);
            self.router.run_for(&mut self.world, pause);
        }
    }

    /// Turns the switch off and on. Two minutes after the last link, a server with another pool starts at `server`.
    fn replace_router(&mut self, server: Ipv4Addr) {
        let before = self.addresses();
        self.router.server.fault = Some(Fault::Silent);
        (0..3).for_each(|node| self.set_link(node, false));
        self.wait(10);
        // The nodes ask for their addresses at different times, and so move one by one.
        for node in 0..3 {
            self.wait(7);
            self.set_link(node, true);
        }

        self.wait(1);
        self.keep_writing(120);
        assert_eq!(self.addresses(), before);

        self.router.server = DhcpServer::new(2, 2);
        self.router.server.address = server;
        // Requests are at most 65 s apart.
        self.keep_writing(70);
        let after = self.addresses();
        assert!(after.iter().all(|it| !before.contains(it)), "{after:?}");
    }
}

#[test]
#[ignore = "its shorter form is another_subnet_interrupts_no_node_and_status_tells_how_to_move_the_address"]
fn a_late_server_with_other_addresses_interrupts_no_node() {
    Home::new().replace_router(Ipv4Addr::new(10, 1, 0, 2));
}

#[test]
fn another_subnet_interrupts_no_node_and_status_tells_how_to_move_the_address() {
    let mut home = Home::new();
    home.world.exec_ok(0, "cluster address add 10.1.0.200");
    home.replace_router(Ipv4Addr::new(10, 2, 0, 2));

    let problems = home.world.exec(0, "status problems | json").text;
    assert_contains(&problems, "subnet 10.2.0.0/24");
    let remove = "cluster address remove 10.1.0.200";
    assert_contains(&problems, remove);
    let line = format!("{remove}; cluster address add 10.2.0.200");
    home.world.exec_ok(0, &line);
    home.wait(5);
    let problems = home.world.exec(0, "status problems | json").text;
    assert!(!problems.contains("cluster's address"), "{problems}");
}

#[test]
fn a_write_after_a_change_of_address_does_not_wait_for_a_dead_connection() {
    const PUT: &str = "diststore put notes/monday milk";
    let mut home = Home::new();
    home.world.exec_ok(0, "diststore start");
    // These open the TCP connections that carry chunks to the other nodes.
    for _ in 0..3 {
        home.world.exec_ok(0, PUT);
        home.wait(2);
    }

    let [before, ..] = home.addresses();
    home.router.server = DhcpServer::new(2, 2);
    home.world.exec_ok(0, "dhcp release; dhcp renew");
    home.wait(2);
    assert_ne!(home.addresses()[0], before);

    // A chunk that is lost in a connection is sent again after five seconds.
    let answer = home.world.try_exec(0, PUT, Duration::from_secs(3));
    assert!(answer.is_some_and(|it| it.has_succeeded));
}

#[test]
fn after_a_power_cut_the_nodes_use_their_leases_without_a_server() {
    let mut home = Home::new();
    let before = home.addresses();
    home.router.server.fault = Some(Fault::Silent);
    (0..3).for_each(|node| home.world.power_cycle(node));
    home.wait(5);
    assert_eq!(home.addresses(), before);
    home.keep_writing(1);
}

#[test]
fn a_step_of_the_clock_does_not_age_the_saved_leases() {
    let mut home = Home::new();
    let before = home.addresses();
    home.world.exec_ok(0, "date set 2040-01-01T00:00:00Z");
    home.wait(5);

    home.router.server.fault = Some(Fault::Silent);
    (0..3).for_each(|node| home.world.power_cycle(node));
    home.wait(5);
    assert_eq!(home.addresses(), before);
}

#[test]
fn the_holder_keeps_the_clusters_address_when_the_switch_is_off() {
    let mut home = Home::new();
    home.world.exec_ok(0, "cluster address add 10.1.0.200");
    home.wait(3);
    let holds = |home: &mut Home| {
        [0, 1, 2].map(|node| {
            !home
                .world
                .exec_ok(node, "cluster address")
                .contains("not holding")
        })
    };
    let before = holds(&mut home);
    assert!(before.contains(&true));

    for seconds in [1, 5, 2, 3, 20, 5] {
        (0..3).for_each(|node| home.set_link(node, false));
        home.wait(seconds);
        (0..3).for_each(|node| home.set_link(node, true));
        home.wait(3);
        assert_eq!(holds(&mut home), before, "after {seconds} s");
    }
}
