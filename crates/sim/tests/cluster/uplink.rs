//! Machines whose cable is not in the first port.

use super::admission::{admit_line, install};
use crate::assert_contains;
use rayos_base::time::Duration;
use rayos_kernel::net::network::Network;
use rayos_kernel::registry::Lookup;
use rayos_sim::boot::make_stick;
use rayos_sim::dhcp::{DhcpHost, DhcpServer, Fault};
use rayos_sim::segment::Segment;
use rayos_sim::{DiskSettings, Settings, World};

/// Blank machines with a stick and two ports each, and a router.
struct Home {
    world: World,
    lan: Segment,
    router: DhcpHost,
}

impl Home {
    fn new(count: usize, settings: &str) -> Self {
        let lan = Segment::new(0);
        lan.enable_switching();
        let machines = (1..=count as u64).map(|seed| Settings {
            seed,
            command_line: format!("shell=framed ntp=off {settings}"),
            disks: vec![DiskSettings::ssd(148), DiskSettings::ssd(1)],
            segments: vec![lan.clone(), lan.clone()],
            screen_columns: Some(100),
            ..Settings::default()
        });
        let mut world = World::new(machines.collect());
        for machine in 0..count {
            make_stick(&mut world.machine(machine).disks[1]);
        }

        let router = DhcpHost::new(&lan, DhcpServer::new(1, 1));
        Self { world, lan, router }
    }

    /// Lets a change of the uplink, and a boot or an election, come to an end.
    fn settle(&mut self) {
        self.router
            .run_for(&mut self.world, Duration::from_secs(15));
    }

    fn move_cable(&mut self, machine: usize, to: usize) {
        for port in 0..2 {
            self.lan.set_link(2 * machine + port, port == to);
        }
        self.world.wake(machine);
    }

    #[track_caller]
    fn assert_uplink(&mut self, machine: usize, port: usize) {
        let stack = self.world.kernel(machine).cx().get::<Network>().stack();
        assert_eq!(stack.uplink_port(), Some(port));
        let (interface, own) = stack.peer_interface().expect("an address");
        assert!(stack.is_on_uplink(interface));
        assert_contains(&own.to_string(), "10.1.0.");
    }
}

#[test]
fn blank_machines_with_the_cable_in_the_second_port_become_a_cluster() {
    let mut home = Home::new(3, "");
    (0..3).for_each(|machine| home.move_cable(machine, 1));
    home.settle();
    assert_contains(&home.world.exec_ok(0, "log"), "the uplink is now eth1");
    assert_contains(
        &home.world.exec_ok(0, "net interfaces | where role=uplink"),
        "eth1",
    );

    (0..3).for_each(|machine| install(&mut home.world, machine));
    home.settle();
    home.world.exec_ok(0, "cluster create");
    for machine in [1, 2] {
        home.settle();
        let line = admit_line(&mut home.world, machine);
        home.world.exec_ok(0, &line);
    }
    home.settle();
    home.world.exec_ok(2, "kv set greeting hello");

    // After a power cut, the saved leases alone tell which port to use.
    home.router.server.fault = Some(Fault::Silent);
    (0..3).for_each(|machine| home.world.power_cycle(machine));
    home.settle();
    (0..3).for_each(|machine| home.assert_uplink(machine, 1));
    assert_eq!(home.world.exec_ok(1, "kv get greeting"), "hello\n");

    // A node whose cable moves stays in the cluster, and does not report the empty port.
    home.router.server.fault = None;
    home.move_cable(2, 0);
    home.settle();
    home.settle();
    home.assert_uplink(2, 0);
    home.world.exec_ok(2, "kv set greeting again");
    let problems = home.world.exec(2, "status problems").text;
    assert!(!problems.contains("eth1"), "{problems}");
}

#[test]
fn with_two_cables_the_first_port_is_the_uplink_unless_a_setting_chooses() {
    for (settings, port) in [("", 0), ("uplink=eth1", 1)] {
        let mut home = Home::new(1, settings);
        home.settle();
        home.assert_uplink(0, port);
    }
}
