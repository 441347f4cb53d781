//! Neighbour discovery and connectivity between kernels on a faulty segment.

use rayos_base::time::Duration;
use rayos_sim::DiskSettings;
use rayos_sim::segment::{Faults, NicFeatures, Segment};
use rayos_sim::{Settings, World};

use crate::lan_node;

fn machine(segment: &Segment, number: u64) -> Settings {
    lan_node(segment, number, DiskSettings::default(), "")
}

fn world(segment: &Segment, machines: u64) -> World {
    let machines = (1..=machines).map(|number| machine(segment, number));
    let mut world = World::new(machines.collect());
    world.run_for(Duration::from_secs(3));
    world
}

fn ask(world: &mut World, node: usize, command: &str, within_secs: u64) -> String {
    let answer = world.try_exec(node, command, Duration::from_secs(within_secs));
    answer.expect(command).text
}

/// The value of a field in an answer.
fn field<'a>(output: &'a str, name: &str) -> &'a str {
    let mut lines = output.lines().filter_map(|line| line.split_once(' '));
    let found = lines.find(|(key, _)| *key == name);
    found.map_or("", |(_, value)| value.trim())
}

#[test]
fn kernels_on_one_wire_ping_each_other_over_both_protocols() {
    let segment = Segment::new(1);
    let mut world = world(&segment, 3);
    for (from, to) in [(0, "10.77.0.2"), (1, "10.77.0.3"), (2, "10.77.0.1")] {
        let output = ask(&mut world, from, &format!("net ping {to} --count 3"), 9);
        assert_eq!(field(&output, "received"), "3", "{output}");
    }
    let to = "fe80::5054:ff:fe77:3";
    let output = ask(&mut world, 0, &format!("net ping {to} --count 2"), 9);
    assert_eq!(field(&output, "received"), "2", "{output}");
    let output = ask(&mut world, 0, "net ping 127.0.0.1 --count 2", 9);
    assert_eq!(field(&output, "received"), "2", "{output}");
}

#[test]
fn a_deny_all_rule_spares_neighbour_discovery_and_loopback() {
    let segment = Segment::new(1);
    let mut world = world(&segment, 2);
    let seconds = 9;
    let output = ask(&mut world, 0, "firewall add deny in any", seconds);
    assert!(output.contains("added as"), "{output}");
    // Run for long enough that the neighbours are resolved again.
    world.run_for(Duration::from_secs(60));
    for to in ["10.77.0.2", "fe80::5054:ff:fe77:2", "127.0.0.1"] {
        let output = ask(&mut world, 0, &format!("net ping {to} --count 2"), seconds);
        assert_eq!(field(&output, "received"), "2", "{output}");
    }
    let seconds = 20;
    let output = ask(
        &mut world,
        1,
        "net ping fe80::5054:ff:fe77:1 --count 2",
        seconds,
    );
    assert_ne!(field(&output, "received"), "2", "{output}");
}

#[test]
fn an_absent_host_is_reported_as_unreachable() {
    let segment = Segment::new(1);
    let mut world = world(&segment, 1);
    let output = ask(&mut world, 0, "net ping 10.77.0.99 --count 2", 20);
    assert!(output.contains("destination host unreachable"), "{output}");
    let output = ask(&mut world, 0, "net ping 8.8.8.8 --count 1", 1);
    assert!(output.contains("network is unreachable"), "{output}");
}

#[test]
fn each_connection_failure_is_reported_promptly_with_its_own_error() {
    let segment = Segment::new(1);
    let mut world = world(&segment, 2);
    for (url, seconds, error) in [
        (
            "10.77.0.99",
            4,
            "could not connect to 10.77.0.99 port 80: no route to host",
        ),
        (
            "8.8.8.8",
            1,
            "could not connect to 8.8.8.8 port 80: network is unreachable",
        ),
        (
            // The firewall drops packets to closed ports.
            "10.77.0.2:81",
            16,
            "could not connect to 10.77.0.2 port 81: connection timed out",
        ),
        ("a.test", 1, "could not resolve host a.test: no name server"),
        // The discard service accepts connections and sends nothing.
        (
            "10.77.0.2:9",
            16,
            "operation timed out: the server has stopped answering",
        ),
    ] {
        ask(&mut world, 1, "net serve discard", 1);
        let output = ask(&mut world, 0, &format!("net fetch http://{url}/"), seconds);
        assert!(output.contains(error), "{url}: {output}");
    }

    let output = ask(&mut world, 0, "net ping a.test", 1);
    assert!(output.contains("could not resolve host a.test"), "{output}");
    let output = ask(&mut world, 0, "net ping localhost --count 2", 3);
    assert_eq!(field(&output, "received"), "2", "{output}");
}

#[test]
fn without_a_dhcp_server_a_command_waits_ten_seconds_for_an_address() {
    let segment = Segment::new(1);
    let mut world = World::new(vec![Settings {
        command_line: "shell=framed".into(),
        ..machine(&segment, 1)
    }]);
    world.run_for(Duration::from_millis(100));
    let began = world.now();
    let output = ask(&mut world, 0, "net ping 8.8.8.8", 20);
    assert!(output.contains("network is unreachable"), "{output}");
    let waited = world.now().since(began);
    assert!((9..=11).contains(&(waited.as_millis() / 1000)), "{waited}");
    let output = ask(&mut world, 0, "net ping ::1 --count 1", 1);
    assert_eq!(field(&output, "received"), "1", "{output}");
}

#[test]
fn a_bad_wire_costs_replies_and_breaks_nothing() {
    for seed in 0..20 {
        let features = NicFeatures {
            completes_checksums: seed % 2 == 0,
            is_trusted: false,
            ..NicFeatures::default()
        };
        let segment = Segment::with_features(seed, features);
        segment.set_faults(Faults {
            loss_one_in: 10,
            duplicate_one_in: 10,
            corrupt_one_in: 10,
            reorder_one_in: 5,
            ..Faults::default()
        });
        let mut world = world(&segment, 2);

        let output = ask(&mut world, 0, "net ping 10.77.0.2 --count 30", 90);
        let count: u32 = field(&output, "received").parse().unwrap();
        assert!((8..=30).contains(&count), "seed {seed}: {output}");

        segment.set_faults(Faults::default());
        let output = ask(&mut world, 0, "net ping 10.77.0.2 --count 4", 90);
        assert_eq!(field(&output, "received"), "4", "seed {seed}: {output}");

        for node in 0..2 {
            assert_eq!(
                world.machine(node).ports[0].outstanding_frames(),
                0,
                "frames leaked"
            );
        }
    }
}

#[test]
fn a_cable_that_is_pulled_and_a_card_that_is_unplugged_come_back() {
    let segment = Segment::new(7);
    let mut world = world(&segment, 2);
    for round in 0..2 {
        match round {
            0 => segment.set_link(1, false),
            _ => segment.set_plugged(1, false),
        }
        world.wake(1);
        let output = ask(&mut world, 0, "net ping 10.77.0.2 --count 2", 20);
        assert!(output.contains("no reply from"), "{output}");
        let output = ask(&mut world, 1, "net interfaces", 1);
        assert!(output.contains("down"), "{output}");
        match round {
            0 => segment.set_link(1, true),
            _ => segment.set_plugged(1, true),
        }
        world.wake(1);
        world.run_for(Duration::from_secs(3));
        let output = ask(&mut world, 0, "net ping 10.77.0.2 --count 2", 20);
        assert_eq!(field(&output, "received"), "2", "{output}");
    }
}
