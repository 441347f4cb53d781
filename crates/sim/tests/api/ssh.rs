//! The SSH server in whole kernels: listening, host keys and connection eviction.

use rayos_base::time::Duration;
use rayos_sim::peer::Peer;
use rayos_sim::segment::Segment;
use rayos_sim::{DiskSettings, Settings, World};
use smoltcp::iface::SocketHandle;

use crate::assert_contains;

const SECOND: Duration = Duration::from_secs(1);
const KEY: &str = "SHA256:nSvhA8Wslkx/qD/7+tayhERc+UmQ0YsBqnKgNSxsdNg";

fn boot(settings: &str, disks: usize) -> (World, Segment) {
    let lan = Segment::new(0);
    let mut world = World::single(Settings {
        command_line: format!("shell=framed ip=10.77.0.1/24 {settings}"),
        disks: vec![DiskSettings::ssd(64); disks],
        segments: vec![lan.clone()],
        ..Settings::default()
    });
    world.run_for(SECOND);
    (world, lan)
}

fn peer(lan: &Segment, number: u8) -> Peer {
    Peer::on_lan(lan, number.into(), number)
}

fn dial(world: &mut World, peer: &mut Peer) -> SocketHandle {
    let socket = peer.dial(([10, 77, 0, 1], 22), 4096);
    world.run_with_host(peer, Duration::from_millis(50), |_, _| false);
    socket
}

fn field(world: &mut World, name: &str) -> String {
    let status = world.exec_ok(0, "ssh");
    let value = status.lines().find_map(|line| line.strip_prefix(name));
    value
        .unwrap_or_else(|| panic!("no {name}: {status}"))
        .trim()
        .into()
}

fn reboot(world: &mut World) {
    world.run_for(SECOND);
    world.power_cycle(0);
    world.run_for(SECOND);
}

#[test]
fn the_port_is_open_only_while_a_key_is_authorised() {
    let (mut world, lan) = boot("", 0);
    let mut peer = peer(&lan, 9);
    for (line, is_open) in [("ssh".into(), false), (format!("ssh add {KEY}"), true)] {
        world.exec_ok(0, &line);
        let socket = dial(&mut world, &mut peer);
        assert_eq!(peer.socket(socket).can_recv(), is_open, "{line}");
    }
    // An unauthenticated connection must not keep the port open.
    world.exec_ok(0, &format!("ssh remove {KEY}"));
    let socket = dial(&mut world, &mut peer);
    assert!(!peer.socket(socket).can_recv());
    assert_eq!(field(&mut world, "state"), "off");
}

#[test]
fn a_restart_drops_the_clients_and_keeps_the_keys() {
    let (mut world, lan) = boot("", 0);
    let mut peer = peer(&lan, 9);
    world.exec_ok(0, &format!("ssh add {KEY}"));
    let old = dial(&mut world, &mut peer);
    let first = field(&mut world, "fingerprint");
    for service in ["ssh", "web", "web"] {
        world.exec_ok(0, &format!("recover run restart-subsystem {service}"));
    }
    let new = dial(&mut world, &mut peer);
    assert!(!peer.socket(old).is_open() && peer.socket(new).can_recv());
    assert_eq!(field(&mut world, "fingerprint"), first);
    assert_eq!(field(&mut world, "connections"), "1");
    assert_contains(&world.exec(0, "net fetch http://10.77.0.1/").text, "RayOS");
}

#[test]
fn keys_and_the_host_key_survive_a_power_cut() {
    let (mut world, _) = boot("", 1);
    world.exec_ok(0, &format!("ssh add {KEY} me@home"));
    let first = field(&mut world, "fingerprint");
    assert!(field(&mut world, "host key stored").starts_with("until the reboot"));
    world.format_disk(0, "disk0");
    reboot(&mut world);
    assert_eq!(field(&mut world, "fingerprint"), first);
    assert!(world.exec_ok(0, "ssh keys").contains("me@home"));
    world.exec_ok(0, &format!("ssh remove {KEY}"));
    reboot(&mut world);
    assert_eq!(field(&mut world, "state"), "off");
    world.exec_ok(0, &format!("ssh add {KEY}"));
    assert_eq!(field(&mut world, "fingerprint"), first);
}

#[test]
fn a_node_without_a_disk_derives_its_host_key() {
    let fingerprints = [(1, "first"), (2, "first"), (1, "other")].map(|(node, key)| {
        let (mut world, _) = boot(
            &format!("ssh-key={KEY} node={node} cluster-key={key}-cluster-0123456789abcdef0123"),
            0,
        );
        let first = field(&mut world, "fingerprint");
        assert_eq!(
            field(&mut world, "host key stored"),
            "derived from the cluster key"
        );
        reboot(&mut world);
        assert_eq!(field(&mut world, "fingerprint"), first);
        first
    });
    assert!(!fingerprints[1..].contains(&fingerprints[0]));
}

#[test]
fn a_flood_evicts_only_its_own_connections_and_silent_clients_time_out() {
    let (mut world, lan) = boot(&format!("ssh-key={KEY}"), 0);
    let mut honest = peer(&lan, 8);
    let mut flood = peer(&lan, 9);
    let oldest = dial(&mut world, &mut honest);
    for _ in 0..50 {
        dial(&mut world, &mut flood);
    }
    assert_eq!(field(&mut world, "evicted"), "19");
    world.run_with_host(&mut honest, SECOND, |_, _| false);
    assert_eq!(
        honest.socket(oldest).state(),
        smoltcp::socket::tcp::State::Established
    );
    let ticks = world.kernel(0).cx().tick.ticks;
    world.run_for(Duration::from_secs(61));
    assert!(
        world.kernel(0).cx().tick.ticks < ticks + 2000,
        "the node is not idle"
    );
    assert_eq!(field(&mut world, "timed out"), "32");
}
