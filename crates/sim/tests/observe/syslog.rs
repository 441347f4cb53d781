//! Log records that are sent to a syslog server on the same link.

use rayos_base::log::Level;
use rayos_base::time::Duration;
use rayos_kernel::subsystem::Machine;
use rayos_sim::DiskSettings;
use rayos_sim::World;
use rayos_sim::peer::Peer;
use rayos_sim::segment::Segment;
use std::net::Ipv4Addr;

use crate::lan_node;

#[test]
fn no_record_of_a_burst_is_lost_during_address_resolution() {
    let segment = Segment::new(1);
    let mut world = World::single(lan_node(&segment, 1, DiskSettings::default(), ""));
    world.run_for(Duration::from_secs(3));
    world.exec_ok(0, "log syslog 10.77.0.2");
    let address = Ipv4Addr::new(10, 77, 0, 2).into();
    let mut server = Peer::new(&segment, 1, &[(address, 24)], 1500);
    let mut capture = segment.add_port("capture");
    let now = world.now();
    for number in 0..5 {
        let log = world.machine(0).log();
        log.write(now, Level::Info, "test", format_args!("burst {number}"));
    }
    // Wakes the kernel.
    world.feed(0, b"\n");
    world.run_with_host(&mut server, Duration::from_secs(2), |_, _| false);

    let mut frames: Vec<_> = std::iter::from_fn(|| capture.receive_bytes()).collect();
    // Keep only the kernel's frames, because the server's ICMP errors contain copies of the datagrams.
    frames.retain(|it| it[6..12] == world.machine(0).ports[0].hardware_address());
    for number in 0..5 {
        let text = format!("burst {number}");
        let copies = frames.iter().filter(|it| it.ends_with(text.as_bytes()));
        assert_eq!(copies.count(), 1, "{text}");
    }
}
