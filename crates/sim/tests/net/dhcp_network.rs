//! Whole kernels and DHCP servers on one wire.

use rayos_base::seeds::short_or_long;
use rayos_base::tenant::Tenant;
use rayos_base::time::Duration;
use rayos_dhcp::DhcpMessageType;
use rayos_sim::dhcp::{DhcpHost, DhcpServer, Fault};
use rayos_sim::segment::{Faults, Segment};
use rayos_sim::{Settings, World};
use std::net::Ipv4Addr;

use crate::assert_contains;

const ANSWER_LIMIT: Duration = Duration::from_secs(9);

const fn seconds(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

struct Lab {
    segment: Segment,
    world: World,
    host: DhcpHost,
}

impl Lab {
    fn new(seed: u64, machines: u64, fault: Option<Fault>) -> Self {
        let segment = Segment::new(seed);
        let machines = (0..machines).map(|number| Settings {
            seed: seed + number,
            command_line: "shell=framed ntp=off".into(),
            segments: vec![segment.clone()],
            ..Settings::default()
        });
        let world = World::new(machines.collect());
        let mut server = DhcpServer::new(1, seed);
        server.fault = fault;
        let host = DhcpHost::new(&segment, server);
        Self {
            segment,
            world,
            host,
        }
    }

    fn run_for(&mut self, span: Duration) {
        self.host.run_for(&mut self.world, span);
    }

    fn ask(&mut self, node: usize, command: &str) -> String {
        let _ = self.world.serial(node).take_output();
        self.world.feed(node, format!("{command}\n").as_bytes());
        self.run_for(Duration::from_micros(10));
        let is_answered =
            |world: &mut World, _: &DhcpHost| world.serial(node).output().ends_with(&[5]);
        let host = &mut self.host;
        assert!(
            host.run_until(&mut self.world, ANSWER_LIMIT, is_answered),
            "no answer to {command}"
        );
        String::from_utf8(self.world.serial(node).take_output()).unwrap()
    }

    /// The leased addresses of a machine.
    fn addresses(&mut self, node: usize) -> Vec<Ipv4Addr> {
        let output = self.ask(node, "dhcp leases");
        let words = output.split_whitespace();
        let addresses = words.filter_map(|word| word.strip_suffix("/24")?.parse().ok());
        addresses.collect()
    }

    /// Waits until a machine has `count` leases.
    fn expect(&mut self, node: usize, count: usize, within: Duration) -> Vec<Ipv4Addr> {
        let end = self.world.now() + within;
        loop {
            let addresses = self.addresses(node);
            if addresses.len() == count {
                return addresses;
            }
            let output = self.ask(node, "dhcp status");
            assert!(self.world.now() < end, "not {count} leases: {output}");
            self.run_for(Duration::from_millis(200));
        }
    }
}

#[test]
fn a_kernel_gets_an_address_at_boot() {
    let mut lab = Lab::new(1, 1, None);
    lab.run_for(seconds(2));
    assert_eq!(lab.addresses(0), [Ipv4Addr::new(10, 1, 0, 20)]);
    let output = lab.ask(0, "dhcp status");
    for word in ["bound", "10.1.0.20/24", "sim.test", "renews in", "10.1.0.1"] {
        assert!(output.contains(word), "{word}: {output}");
    }
    assert_contains(&lab.ask(0, "dhcp history"), "acknowledged");
    assert_contains(&lab.ask(0, "net routes"), "10.1.0.1");
}

#[test]
fn shell_commands_reach_the_server() {
    let mut lab = Lab::new(2, 1, None);
    let first = lab.expect(0, 1, seconds(3));
    for command in ["dhcp renew eth0", "dhcp inform", "dhcp release"] {
        lab.ask(0, command);
        lab.run_for(seconds(1));
    }
    assert_eq!(
        lab.host.server.received,
        [
            DhcpMessageType::Discover,
            DhcpMessageType::Request,
            DhcpMessageType::Request,
            DhcpMessageType::Inform,
            DhcpMessageType::Release,
        ]
    );
    assert!(lab.ask(0, "dhcp release").contains("no address is leased"));
    assert!(lab.ask(0, "dhcp inform").contains("dhcp renew"));
    assert!(lab.addresses(0).is_empty());
    lab.ask(0, "dhcp renew");
    assert_eq!(lab.expect(0, 1, seconds(3)), first);
}

#[test]
fn commands_right_after_boot_wait_for_the_lease() {
    let mut lab = Lab::new(10, 2, None);
    let other = lab.expect(1, 1, seconds(3))[0];
    for (command, expected) in [
        (format!("net ping {other} --count 2"), "received  2"),
        (format!("net fetch http://{other}/"), "RayOS"),
        // The query is sent, but the server's host runs no DNS.
        ("net dns a.test".into(), "did not answer"),
        ("dhcp inform".into(), "request sent"),
    ] {
        lab.world.power_cycle(0);
        let output = lab.ask(0, "echo ready") + &lab.ask(0, &command);
        assert!(output.contains(expected), "{command}: {output}");
    }
    lab.run_for(seconds(1));
    let last = lab.host.server.received.last();
    assert_eq!(last, Some(&DhcpMessageType::Inform));
}

#[test]
fn the_mtu_of_a_lease_is_that_of_the_interface() {
    let mut lab = Lab::new(11, 1, None);
    for (offered, expected) in [(1400, "1400"), (9000, "1500"), (500, "1500")] {
        lab.host.server.mtu = Some(offered);
        lab.ask(0, "dhcp renew");
        lab.expect(0, 1, seconds(3));
        lab.run_for(seconds(1));
        let shown = lab.ask(0, "net interfaces | where name=eth0 | json");
        assert!(
            shown.contains(&format!(",{expected},")),
            "{offered}: {shown}"
        );
    }
    lab.ask(0, "dhcp release");
    let shown = lab.ask(0, "net interfaces | where name=eth0 | json");
    assert!(shown.contains(",1500,"), "{shown}");
}

#[test]
fn a_release_reaches_a_server_that_was_never_spoken_to_directly() {
    let mut lab = Lab::new(9, 1, None);
    lab.expect(0, 1, seconds(3));
    // The server's ARP reply arrives only after the client has dropped its address.
    lab.ask(0, "dhcp release");
    lab.run_for(seconds(1));
    assert_eq!(
        lab.host.server.received.last(),
        Some(&DhcpMessageType::Release)
    );
}

#[test]
fn an_address_in_use_is_declined() {
    let mut lab = Lab::new(3, 1, None);
    let taken = Ipv4Addr::new(10, 1, 0, 20);
    lab.host.squatted.push(taken);
    let addresses = lab.expect(0, 1, seconds(20));
    assert_ne!(addresses, [taken]);
    assert!(lab.host.server.received.contains(&DhcpMessageType::Decline));
    // The client also gives up an address that it already uses if another host claims the address repeatedly.
    lab.run_for(seconds(30));
    let own = addresses[0];
    lab.host.squatted.push(own);
    for _ in 0..3 {
        lab.host.announce_address(own);
        lab.run_for(seconds(1));
    }
    assert_ne!(lab.expect(0, 1, seconds(20)), [own]);
}

#[test]
fn the_address_outlasts_the_link() {
    let mut lab = Lab::new(4, 1, None);
    let first = lab.expect(0, 1, seconds(3));
    lab.segment.set_link(0, false);
    lab.world.wake(0);
    lab.run_for(seconds(5));
    assert_eq!(lab.addresses(0), first);
    lab.segment.set_link(0, true);
    lab.world.wake(0);
    lab.run_for(seconds(1));
    assert_eq!(lab.addresses(0), first);
    assert_contains(&lab.ask(0, "dhcp status"), "bound");
}

#[test]
fn all_tenants_have_addresses_side_by_side() {
    let mut lab = Lab::new(5, 1, None);
    lab.run_for(seconds(1));
    for tenant in Tenant::all().take(Tenant::STANDARD_COUNT).skip(1) {
        lab.ask(0, &format!("cap grant tenant-{tenant} NET 1h"));
        assert_contains(&lab.ask(0, &format!("device tenant {tenant}")), "added");
    }
    let mut addresses = lab.expect(0, 8, seconds(10));
    addresses.sort();
    addresses.dedup();
    assert_eq!(addresses.len(), 8);
}

#[test]
fn a_tenant_gets_its_address_by_itself_once_it_may_use_the_network() {
    let mut lab = Lab::new(8, 1, None);
    lab.run_for(seconds(1));
    let own = lab.addresses(0);
    assert_contains(&lab.ask(0, "device tenant 1"), "added");
    lab.run_for(seconds(100));
    assert_eq!(lab.addresses(0), own);
    let output = lab.ask(0, "device audit | match forbidden | limit 1");
    assert!(output.contains("NET: not held"), "{output}");
    lab.ask(0, "cap grant tenant-1 NET 1h");
    // Wait for the longest retransmission interval, plus the time that the ARP probes take.
    lab.expect(0, 2, seconds(75));
    lab.ask(0, "cap revoke 1");
    assert_contains(&lab.ask(0, "cap check tenant-1 NET"), "not held");
}

#[test]
fn a_faulty_link_only_delays_leases() {
    let mut lab = Lab::new(6, 3, None);
    lab.segment.set_faults(Faults {
        loss_one_in: 4,
        duplicate_one_in: 4,
        corrupt_one_in: 20,
        reorder_one_in: 4,
        ..Faults::default()
    });
    let mut addresses = Vec::new();
    for node in 0..3 {
        addresses.extend(lab.expect(node, 1, seconds(300)));
    }
    addresses.sort();
    addresses.dedup();
    assert_eq!(addresses.len(), 3);
}

#[test]
fn a_kernel_survives_every_server_and_is_served_by_the_first_good_one() {
    // The short form tries every fourth fault. `dhcp.rs` tests the client, without a kernel, against all of them.
    for fault in Fault::all().into_iter().step_by(short_or_long(4, 1)) {
        let mut lab = Lab::new(7, 1, Some(fault));
        lab.run_for(seconds(300));
        lab.host.server.fault = None;
        lab.expect(0, 1, seconds(200));
    }
}
