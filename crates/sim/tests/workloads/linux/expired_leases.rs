//! A home whose DHCP server is one of its containers.

use super::{Home, MEMORY_BYTES, TOKEN, upload_images};
use crate::cluster::address::{IPV4, Site};
use rayos_base::time::Duration;
use rayos_sim::dhcp::{DhcpHost, DhcpServer};
use rayos_sim::guest::{Action, Witness};
use rayos_sim::segment::Segment;
use rayos_sim::{DiskSettings, Settings, World};
use std::net::Ipv4Addr;

const WARNING: &str = "DHCP lease has expired";
/// The simulated guest has no DHCP server, so `lease_addresses` answers in its place.
const PROJECT: &str = "name: lan
services:
  dhcp:
    image: 'busybox:1'
    command: ['listen 80 hello; repeat; sleep 1']
    restart: always
    network_mode: host
    labels:
      rayos.lan-ip: '10.77.0.53'
";

/// Runs a server for a few seconds. Its leases last an hour.
fn lease_addresses(world: &mut World, lan: &Segment) {
    let mut server = DhcpServer::new(1, 1);
    server.address = Ipv4Addr::new(10, 77, 0, 200);
    let mut host = DhcpHost::new(lan, server);
    for node in 0..3 {
        world.exec_ok(node, "dhcp renew");
    }
    host.run_for(world, Duration::from_secs(12));
}

fn home_with_leases() -> Home {
    let lan = Segment::new(0);
    let witness = Witness::default();
    let mut machines = Settings::founding_nodes(&lan, 3, &format!("token={TOKEN}"));
    for (index, machine) in machines.iter_mut().enumerate() {
        machine.command_line = machine.command_line.replace("ip=off", "ip=dhcp");
        machine.segments = vec![lan.clone()];
        machine.memory_bytes = MEMORY_BYTES;
        machine.disks = vec![DiskSettings::ssd(256)];
        machine.witness = Some(witness.on_machine(index));
    }

    let mut world = World::with_formatted_disks(machines, Duration::from_secs(1));
    lease_addresses(&mut world, &lan);
    let mut site = Site::around(world, lan, IPV4);
    upload_images(&mut site);
    site.world.exec_ok(0, "diststore start");
    Home {
        site,
        witness,
        observations: Vec::new(),
    }
}

#[test]
fn the_dhcp_container_starts_after_a_power_cut_that_outlasts_the_leases() {
    let mut home = home_with_leases();
    let world = &mut home.site.world;
    world.put_file(0, "lan.yml", PROJECT.as_bytes()).unwrap();
    world.exec_ok(0, "schedule apply lan.yml --detach");
    home.wait_for("status", "1 container and");
    home.site.wait(3000);
    assert_eq!(home.count(&Action::Started), 1);

    (0..3).for_each(|node| home.site.world.crash(node));
    home.site.world.run_for(Duration::from_secs(2 * 3600));
    (0..3).for_each(|node| home.site.world.restart(node));
    let deadline = home.now() + Duration::from_secs(60);
    while home.count(&Action::Started) < 2 {
        assert!(home.now() < deadline, "the container does not start");
        home.site.wait(500);
    }
    home.wait_for("status problems", WARNING);

    lease_addresses(&mut home.site.world, &home.site.lan);
    let problems = home.site.world.exec_ok(0, "status problems");
    assert!(!problems.contains(WARNING), "{problems}");
    assert_eq!(home.count(&Action::Started), 2);
}
