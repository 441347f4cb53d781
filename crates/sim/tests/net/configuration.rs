//! Firewall rules, networks, load balancers and the mesh in a cluster.

use rayos_base::time::Duration;
use rayos_kernel::net::network::Network;
use rayos_kernel::registry::Lookup;
use rayos_sim::peer::Peer;
use rayos_sim::segment::Segment;
use rayos_sim::{Settings, World};

const SECOND: Duration = Duration::from_secs(1);

fn cluster(nodes: usize) -> (World, Peer) {
    let lan = Segment::new(0);
    let machines = Settings::founding_nodes(&lan, nodes, "services=echo,discard");
    let world = World::with_formatted_disks(machines, Duration::from_secs(3));
    (world, Peer::on_lan(&lan, 99, 99))
}

/// Whether node 1 accepts a connection within half a millisecond.
fn knock(world: &mut World, client: &mut Peer, port: u16) -> bool {
    let handle = client.dial(([10, 77, 0, 1], port), 64);
    let is_open = world.run_with_host(client, Duration::from_micros(500), |_, it| {
        it.socket(handle).may_send()
    });
    client.socket(handle).abort();
    is_open
}

#[test]
fn no_port_opens_before_the_firewall_even_without_a_quorum() {
    for nodes in [1, 2] {
        let (mut world, mut client) = cluster(nodes);
        assert!(knock(&mut world, &mut client, 7));
        world.exec_ok(nodes - 1, "firewall add deny in tcp port 7");
        world.run_for(SECOND);
        (0..nodes).for_each(|it| world.crash(it));
        world.restart(0);
        let mut denied_without_rules = 0;
        let has_opened = (0..1000).any(|_| {
            assert!(!knock(&mut world, &mut client, 7));
            let firewall = world.kernel(0).cx().get::<Network>().firewall();
            if firewall.rules().is_empty() {
                denied_without_rules = firewall.counts().denied;
            }
            knock(&mut world, &mut client, 9)
        });
        assert!(has_opened && !knock(&mut world, &mut client, 7));
        assert!(denied_without_rules > 0, "the client came too late");
    }
}

#[test]
fn a_network_is_on_all_nodes_and_a_card_on_one() {
    let (mut world, _) = cluster(2);
    world.exec_ok(0, "network create all --overlay 7 --nat --encrypt");
    world.exec_ok(0, "network create lan --uplink eth0");
    world.run_for(Duration::from_secs(3));
    assert!(world.exec_ok(1, "network peers").contains("10.77.0.1"));
    let has_card = [0, 1].map(|it| world.exec_ok(it, "network ports").contains("eth0"));
    assert_eq!(has_card, [true, false]);
    world.exec_ok(1, "network delete lan");
    world.run_for(SECOND);
    assert!(
        !world
            .exec_ok(0, "network ports; config export")
            .contains("eth0")
    );
}

#[test]
fn a_balanced_connection_lasts_until_any_node_disables_its_server() {
    let (mut world, mut client) = cluster(2);
    world.exec_ok(1, "lb create echo 8080; lb add echo 10.77.0.2:7");
    world.run_for(SECOND);
    let handle = client.dial(([10, 77, 0, 1], 8080), 64);
    world.run_with_host(&mut client, SECOND, |_, _| false);
    for (line, is_open) in [
        ("lb create other 8081; lb policy echo random", true),
        ("lb add echo 10.77.0.1:7; lb drain echo 10.77.0.2:7", true),
        ("firewall add deny tcp port 23; lb delete other", true),
        ("lb disable echo 10.77.0.2:7", false),
    ] {
        world.exec_ok(1, line);
        world.run_with_host(&mut client, SECOND, |_, _| false);
        assert_eq!(client.socket(handle).may_send(), is_open, "{line}");
    }
}
