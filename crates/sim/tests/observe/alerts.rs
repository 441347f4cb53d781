//! Alerts reach their receivers, once for a cluster.

use rayos_base::prng::Prng;
use rayos_base::time::Duration;
use rayos_drivers::devices::health::{DiskFailure, DiskHealth};
use rayos_sim::peer::Peer;
use rayos_sim::segment::Segment;
use rayos_sim::{Settings, World, programs};
use serde_json::Value;
use smoltcp::iface::SocketHandle;
use smoltcp::socket::tcp::{Socket, SocketBuffer};

use crate::assert_contains;
use crate::storage::snapshots::fill_pool;

const URL: &str = "http://10.77.0.99/s3cret";

/// Nodes, and an HTTP server on their segment.
struct Lab {
    lan: Segment,
    world: World,
    peer: Peer,
    connections: Vec<(SocketHandle, String)>,
    status: &'static str,
}

impl Lab {
    fn new(nodes: usize) -> Self {
        let lan = Segment::new(0);
        let machines = Settings::founding_nodes(&lan, nodes, "");
        let mut world = World::with_formatted_disks(machines, Duration::from_secs(65));
        world.put_file(0, "hook", URL.as_bytes()).unwrap();
        world.exec_ok(0, "monitor receiver add ops webhook hook");
        let mut peer = Peer::on_lan(&lan, 0, 99);
        let buffer = || SocketBuffer::new(vec![0; 8192]);
        let sockets = (0..32).map(|_| peer.listen(Socket::new(buffer(), buffer()), 80));
        let connections = sockets.map(|handle| (handle, String::new())).collect();
        Self {
            lan,
            world,
            peer,
            connections,
            status: "200 OK",
        }
    }

    /// Returns a line for each request that arrives.
    fn run(&mut self, seconds: u64) -> Vec<String> {
        let mut messages = Vec::new();
        let response = format!("HTTP/1.1 {}\r\nContent-Length: 0\r\n\r\n", self.status);
        for _ in 0..seconds {
            self.world
                .run_with_host(&mut self.peer, Duration::from_secs(1), |_, _| false);
            self.connections.retain_mut(|(handle, request)| {
                let socket = self.peer.socket(*handle);
                let mut bytes = [0; 8192];
                let count = socket.recv_slice(&mut bytes).unwrap_or(0);
                request.push_str(str::from_utf8(&bytes[..count]).unwrap());
                let Some(message) = describe(request) else {
                    return true;
                };
                messages.push(message);
                socket.send_slice(response.as_bytes()).unwrap();
                socket.close();
                false
            });
        }
        messages
    }

    /// Runs until the receiver has got `alert`, and checks that no node sends it again.
    #[track_caller]
    fn expect_once(&mut self, alert: &str, seconds_max: u64) {
        let count = |messages: &[String]| messages.concat().matches(alert).count();
        let mut messages = Vec::new();
        for _ in 0..seconds_max {
            messages.extend(self.run(1));
            if count(&messages) > 0 {
                break;
            }
        }
        messages.extend(self.run(40));
        let problems = self.world.exec_ok(0, "status problems");
        assert_eq!(count(&messages), 1, "{alert}: {messages:?}\n{problems}");
    }

    /// Cuts a node off from the others and from the server.
    fn isolate(&self, node: usize) {
        for other in [0, 1, 2, self.peer.port_index()] {
            self.lan.cut(node, other);
            self.lan.cut(other, node);
        }
    }
}

/// Returns `None` while the request is incomplete.
fn describe(request: &str) -> Option<String> {
    let (head, body) = request.split_once("\r\n\r\n")?;
    if head.starts_with("GET /s3cret ") {
        return Some("heartbeat".into());
    }
    let json: Value = serde_json::from_str(body).ok()?;
    assert_eq!(json["version"], "4");
    let alerts = json["alerts"].as_array().unwrap().iter().map(|alert| {
        let labels = &alert["labels"];
        let words = [
            &alert["status"],
            &labels["alertname"],
            &labels["about"],
            &labels["node"],
            &labels["instance"],
        ];
        Vec::from_iter(words.into_iter().filter_map(Value::as_str)).join(" ")
    });
    Some(Vec::from_iter(alerts).join(", "))
}

fn check_death_and_return(lab: &mut Lab, victim: usize) {
    let number = victim + 1;
    lab.world.crash(victim);
    assert_eq!(lab.run(80), [format!("firing node-lost {number}")]);
    lab.world.restart(victim);
    assert_eq!(lab.run(100), [format!("resolved node-lost {number}")]);
}

#[test]
fn the_death_of_the_sender_gives_one_message_and_its_return_another() {
    let mut lab = Lab::new(3);
    check_death_and_return(&mut lab, 0);
    let history = lab.world.exec_ok(2, "monitor history");
    assert_eq!(history.matches("node-lost node=1").count(), 2, "{history}");
}

#[test]
#[ignore = "simulates three nodes for minutes"]
fn services_and_distributed_volumes_add_no_message_to_that_of_a_dead_node() {
    let mut lab = Lab::new(3);
    let program = programs::compile("web").unwrap();
    lab.world.put_file(0, "web.wasm", &program).unwrap();
    for line in [
        "diststore start",
        "storage create db --type distributed --size 1M",
        "storage write db 0 text",
        "schedule run web.wasm --expose 80 -m 256K",
    ] {
        lab.world.exec_ok(0, line);
        assert!(lab.run(10).is_empty());
    }
    for victim in 0..3 {
        lab.world.crash(victim);
        assert_eq!(lab.run(200), [format!("firing node-lost {}", victim + 1)]);
        lab.world.restart(victim);
        assert_eq!(lab.run(100), [format!("resolved node-lost {}", victim + 1)]);
    }
}

#[test]
#[ignore = "simulates three nodes for half an hour"]
fn any_node_that_dies_or_is_cut_off_gives_one_message_and_its_return_another() {
    let mut lab = Lab::new(3);
    lab.world.exec_ok(0, "monitor add up uptime > 0s");
    assert_eq!(
        lab.run(60),
        ["firing up node 1, firing up node 2, firing up node 3"]
    );
    lab.world.exec_ok(1, "monitor ack up");
    let alerts = lab.world.exec_ok(2, "monitor alerts");
    assert_eq!(alerts.matches(" yes ").count(), 3, "{alerts}");
    for victim in 0..3 {
        check_death_and_return(&mut lab, victim);
        lab.isolate(victim);
        assert_eq!(lab.run(220), [format!("firing node-lost {}", victim + 1)]);
        lab.lan.heal();
        assert_eq!(lab.run(200), [format!("resolved node-lost {}", victim + 1)]);
    }
}

#[test]
#[ignore = "simulates three nodes for minutes"]
fn another_node_sends_if_the_first_cannot_even_without_a_majority() {
    let mut lab = Lab::new(3);
    lab.world.exec_ok(0, "monitor heartbeat hook");
    lab.world
        .exec_ok(0, "monitor silence problem-monitor-test 1h");
    lab.run(20);
    assert_eq!(lab.run(120), ["heartbeat"; 6]);
    lab.lan.cut(0, lab.peer.port_index());
    lab.world.crash(2);
    let mut messages = lab.run(150);
    messages.retain(|it| it != "heartbeat");
    assert_eq!(messages, ["firing node-lost 3"]);
    assert_eq!(lab.run(60), ["heartbeat"]);
    lab.world.crash(0);
    lab.run(15);
    assert_eq!(lab.run(90), ["firing leader-lost, firing node-lost 1"]);
}

#[test]
fn a_dead_receiver_delays_no_other_and_a_reboot_repeats_nothing() {
    let mut lab = Lab::new(1);
    lab.world.put_file(0, "dead", b"smtp://10.77.0.98").unwrap();
    lab.world
        .exec_ok(0, "monitor receiver add dead mail dead --to a@b");
    lab.world
        .exec_ok(0, "monitor silence problem-monitor-test 1h");
    lab.world.exec_ok(0, "monitor add up uptime > 0s");
    lab.status = "503 Busy\r\nRetry-After: 60";
    assert_eq!(lab.run(20), ["firing up node 1"]);
    lab.status = "200 OK";
    assert!(lab.run(45).is_empty());
    assert_eq!(lab.run(25), ["firing up node 1"]);
    assert_contains(
        &lab.world.exec_ok(0, "status problems"),
        "cannot send to receiver dead",
    );
    for line in [
        "monitor",
        "log",
        "audit tail",
        "config export",
        "config history",
    ] {
        assert!(!lab.world.exec_ok(0, line).contains("s3cret"), "{line}");
    }
    lab.world.power_cycle(0);
    assert!(lab.run(90).is_empty());
    lab.world.exec_ok(0, "monitor remove up");
    assert_eq!(lab.run(20), ["resolved up node 1"]);
}

#[test]
fn a_degraded_volume_and_its_recovery_are_sent_once_for_the_cluster() {
    const ALERT: &str = "problem-diststore-status the health of distributed storage";
    let mut lab = Lab::new(3);
    // Otherwise the alert of this rule would stand for the degraded volume.
    lab.world.exec_ok(0, "monitor remove node-lost");
    lab.world.exec_ok(0, "diststore start");
    lab.run(2);
    lab.world
        .exec_ok(0, "storage create db --type distributed --size 1M");
    lab.world.exec_ok(0, "storage write db 0 text");

    lab.world.crash(2);
    lab.expect_once(&format!("firing {ALERT}"), 120);
    lab.world.restart(2);
    lab.expect_once(&format!("resolved {ALERT}"), 240);
}

/// Returns one node with the distributed volume `db`, which holds the file `filler`, and the bytes of that file.
fn lab_with_volume() -> (Lab, Vec<u8>) {
    let mut lab = Lab::new(1);
    let mut data = vec![0; 512 << 10];
    Prng::new(1).fill(&mut data);
    lab.world.put_file(0, "filler", &data).unwrap();
    for line in [
        "diststore start",
        "storage create db --type distributed --size 1M",
        "vm import filler db",
    ] {
        lab.world.exec_ok(0, line);
    }
    (lab, data)
}

#[test]
fn unreadable_blocks_and_an_overdue_snapshot_are_sent_with_their_ends() {
    const UNREADABLE: &str = "volume db has blocks that no replica can read";
    const OVERDUE: &str = "problem-storage-schedules the snapshot of db is overdue";
    let (mut lab, data) = lab_with_volume();
    lab.run(20);
    let disk = &mut lab.world.machine(0).disks[0];
    let sectors = (0..).zip(disk.durable_contents().chunks(512));
    let copies = sectors.filter(|(_, bytes)| **bytes == data[..512]);
    let damaged = Vec::from_iter(copies.map(|(sector, _)| sector));
    for sector in damaged {
        disk.tamper(sector, |bytes| bytes[0] ^= 1);
    }
    lab.world.exec_ok(0, "diststore scrub");
    lab.expect_once(
        &format!("firing problem-diststore-volumes {UNREADABLE}"),
        150,
    );

    lab.world.exec_ok(0, "storage delete db --force");
    lab.expect_once(
        &format!("resolved problem-diststore-volumes {UNREADABLE}"),
        120,
    );

    for line in [
        "storage create db --type distributed --size 1M",
        "storage schedules add db --every 10s --keep 1",
        "storage delete db --force",
    ] {
        lab.world.exec_ok(0, line);
        lab.run(2);
    }
    lab.expect_once(&format!("firing {OVERDUE}"), 150);
    lab.world.exec_ok(0, "storage schedules remove db");
    lab.expect_once(&format!("resolved {OVERDUE}"), 120);
}

#[test]
fn the_deletion_of_a_snapshot_for_space_is_sent_with_its_end() {
    const ALERT: &str = "problem-storage-snapshots snapshots were deleted to make room";
    let (mut lab, _) = lab_with_volume();
    lab.world
        .exec_ok(0, "storage schedules add db --every 24h --keep 1");
    lab.run(10);
    lab.world
        .exec_ok(0, "storage schedules remove db; vm import filler db");

    fill_pool(&mut lab.world, 0);
    lab.expect_once(&format!("firing {ALERT}"), 150);
    lab.expect_once(&format!("resolved {ALERT}"), 700);
}

#[test]
fn a_vacant_address_and_a_worn_ssd_are_sent_with_their_ends() {
    const VACANT: &str = "problem-cluster-address no node holds the cluster's address";
    const WORN: &str = "problem-health-predict disk-wear of";
    let mut lab = Lab::new(1);
    // The address is in another subnet, as after a change of the router.
    let file = b"version = 1\n[cluster-address]\naddresses = ['10.99.0.50']\n";
    lab.world.put_file(0, "a.toml", file).unwrap();
    lab.world.exec_ok(0, "config apply a.toml");
    lab.world
        .exec_ok(0, "monitor receiver add ops webhook hook");
    lab.expect_once(&format!("firing {VACANT}"), 120);
    lab.world.exec_ok(0, "cluster address remove 10.99.0.50");
    lab.expect_once(&format!("resolved {VACANT}"), 120);

    let hardware = &mut lab.world.machine(0).hardware;
    hardware.labels = vec!["disk0"];
    hardware.disk_health = Some(DiskHealth {
        wear_percent: Some(100),
        ..DiskHealth::default()
    });
    lab.expect_once(&format!("firing {WORN}"), 120);
    lab.world.machine(0).hardware.disk_health = Some(DiskHealth {
        wear_percent: Some(0),
        ..DiskHealth::default()
    });
    lab.expect_once(&format!("resolved {WORN}"), 120);
}

#[test]
fn status_tells_a_hot_disk_from_a_failing_one() {
    let mut lab = Lab::new(1);
    let mut status_with = |health| {
        let hardware = &mut lab.world.machine(0).hardware;
        hardware.labels = vec!["disk0"];
        hardware.disk_health = Some(health);
        lab.world.run_for(Duration::from_secs(60));
        lab.world.exec(0, "status problems").text
    };

    let hot = status_with(DiskHealth {
        wear_percent: Some(3),
        temperature_celsius: Some(85),
        has_temperature_warning: true,
        failure: None,
    });
    assert!(hot.contains("disk0 is too hot"), "{hot}");
    assert!(
        !hot.contains("disk-wear") && !hot.contains("failing"),
        "{hot}"
    );

    let failing = status_with(DiskHealth {
        failure: Some(DiskFailure::LowSpare),
        ..DiskHealth::default()
    });
    for text in [
        "disk0 is failing: it is running out of spare",
        "disk-failing of disk0",
    ] {
        assert!(failing.contains(text), "{failing}");
    }
}

#[test]
fn status_names_what_a_cluster_with_a_service_lacks_and_stays_ok() {
    let mut lab = Lab::new(1);
    assert!(!lab.world.exec_ok(0, "status").contains("lacks"));
    let program = programs::compile("web").unwrap();
    lab.world.put_file(0, "web.wasm", &program).unwrap();
    lab.world
        .exec_ok(0, "schedule run web.wasm --expose 80 -m 256K");
    lab.run(10);
    let status = lab.world.exec_ok(0, "status");
    assert_contains(&status, "health     ok");
    assert_contains(&status, "lacks      backup, ");
    assert_contains(&status, "spare memory");

    lab.world
        .exec_ok(0, "backup target add daily backups --every 24h");
    let problems = lab.world.exec_ok(0, "status problems");
    assert!(!problems.contains("no backup"), "{problems}");
}
