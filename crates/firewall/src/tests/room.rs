//! A new flow always finds room, and it is the greedy who make it.

use super::rig::*;
use crate::flow::{ACK, SYN};
use crate::words::Remote;
use crate::{Firewall, Stage};
use core::net::{IpAddr, Ipv6Addr};
use rayos_base::limits::{FLOWS_TENANT_MAX, TCP_CONNECTIONS_MAX};
use rayos_base::tenant::Tenant;
use rayos_socket::packet::Direction::{In, Out};
use rayos_socket::packet::{PacketFacts, protocol};

const ATTACKER: u32 = 77;

fn flows_of(firewall: &Firewall, remote: u32) -> usize {
    let address = with_remote(tcp(In, 1, 80, SYN), remote).source;
    let flows = firewall.flows().iter();
    flows
        .filter(|(_, flow)| flow.key.remote.address == address)
        .count()
}

#[test]
fn a_flood_of_handshakes_costs_no_flow() {
    let mut firewall = offered(80);
    connect_in(&mut firewall, at(0), 1, 5_000);
    for number in 0..100_000 {
        let port = number as u16;
        let syn = with_remote(tcp(In, port, 80, SYN), 10_000 + number);
        assert!(passes(&mut firewall, at(1), &syn));
        let answer = with_remote(tcp(Out, port, 80, SYN | ACK), 10_000 + number);
        assert!(passes(&mut firewall, at(1), &answer));
        // Nor do segments without a connection, which TCP answers with a reset.
        let stray = with_remote(tcp(In, port, 80, ACK), 10_000 + number);
        assert!(passes(&mut firewall, at(1), &stray));
    }
    assert_eq!(firewall.flows().used(), 1);
}

#[test]
fn clients_that_vanish_make_room_for_others_at_once() {
    let mut firewall = offered(80);
    for port in 0..3 * FLOWS as u16 {
        connect_in(&mut firewall, at(0), ATTACKER, port);
    }
    assert_eq!(firewall.flows().used(), FLOWS as usize);
    // Other hosts come, and we ask others ourselves.
    for number in 100..300 {
        connect_in(&mut firewall, at(1), number, 5_000);
        connect_out(&mut firewall, at(1), 1_000 + number, 50_000);
    }
    assert_eq!(flows_of(&firewall, ATTACKER), FLOWS as usize - 400);
    // They stay, whatever the attacker opens.
    for port in 0..3 * FLOWS as u16 {
        connect_in(&mut firewall, at(2), ATTACKER, port);
    }
    for number in 100..300 {
        assert_eq!(flows_of(&firewall, number), 1);
        assert_eq!(flows_of(&firewall, 1_000 + number), 1);
    }
    // The silent ones are gone after ten minutes.
    firewall.step(at(602));
    assert_eq!(firewall.flows().used(), 0);
}

#[test]
fn the_longest_silent_flow_of_an_address_goes_first() {
    let mut firewall = offered(80);
    for port in 0..FLOWS as u16 {
        connect_in(&mut firewall, at(0), ATTACKER, port);
    }
    let is_followed = |firewall: &Firewall, port| {
        let mut flows = firewall.flows().iter();
        flows.any(|(_, flow)| flow.key.remote.port == port)
    };
    let used = with_remote(tcp(In, 0, 80, ACK), ATTACKER);
    assert!(passes(&mut firewall, at(1), &used));
    connect_in(&mut firewall, at(2), 1, 60_000);
    assert!(is_followed(&firewall, 0) && !is_followed(&firewall, 1));
    assert!(is_followed(&firewall, 60_000) && is_followed(&firewall, 2));
}

#[test]
fn a_host_with_a_whole_network_of_ipv6_is_one_host() {
    let mut firewall = firewall(1);
    firewall.offer(Tenant::KERNEL, protocol::UDP, 9).unwrap();
    let question = |network: u128, host: u32| PacketFacts {
        source: IpAddr::V6(Ipv6Addr::from_bits(
            (0xfd00 << 112) + (network << 64) + u128::from(host),
        )),
        destination: "fd00::1".parse().unwrap(),
        ..udp(In, 5, 9)
    };
    for number in 0..300 {
        let honest = question(1 + number, 1);
        assert!(passes(&mut firewall, at(0), &honest));
    }
    for host in 0..10 * FLOWS {
        assert!(passes(&mut firewall, at(1), &question(0, host)));
    }
    let networks = firewall.flows().remotes().count();
    assert_eq!(networks, 301);
}

#[test]
fn strangers_push_out_nothing_that_we_have_asked() {
    let mut firewall = firewall(1);
    firewall.offer(Tenant::KERNEL, protocol::UDP, 9).unwrap();
    for port in 40_000..40_100 {
        assert!(passes(&mut firewall, at(0), &udp(Out, 53, port)));
    }
    // Each from another address, so that each has fewer flows than the name server.
    for number in 0..20 * FLOWS {
        let question = with_remote(udp(In, 5, 9), number);
        assert!(passes(&mut firewall, at(1), &question));
    }
    for port in 40_000..40_100 {
        assert!(passes(&mut firewall, at(2), &udp(In, 53, port)));
    }
}

#[test]
fn a_tenant_has_its_share_of_flows_and_leaves_the_others_theirs() {
    let mut firewall = firewall(1);
    let [tenant, next] = [1, 2].map(|number| Tenant::new(number).unwrap());
    let question = |tenant, number| PacketFacts {
        tenant,
        ..with_remote(udp(Out, 53, 40_000), number)
    };
    assert!(passes(&mut firewall, at(0), &question(next, 0)));
    for number in 0..5_000 {
        assert!(passes(&mut firewall, at(0), &question(tenant, number)));
    }
    assert_eq!(firewall.flows().used(), 1 + FLOWS_TENANT_MAX);
    let pushed_out = firewall.flows().counts().pushed_out_for_tenant;
    assert_eq!(pushed_out, 5_000 - FLOWS_TENANT_MAX as u64);
    // Strangers who talk to a tenant do not take its share.
    firewall.offer(tenant, protocol::UDP, 9).unwrap();
    for number in 0..500 {
        let stranger = PacketFacts {
            tenant,
            ..with_remote(udp(In, 5, 9), number)
        };
        assert!(passes(&mut firewall, at(1), &stranger));
    }
    let answer = PacketFacts {
        tenant,
        ..with_remote(udp(In, 53, 40_000), 4_999)
    };
    assert!(passes(&mut firewall, at(1), &answer));
}

#[test]
fn our_own_flows_make_room_when_nobody_else_has_any() {
    let mut firewall = firewall(1);
    for number in 0..2 * FLOWS {
        connect_out(&mut firewall, at(0), number, 50_000);
    }
    assert_eq!(firewall.flows().used(), FLOWS as usize);
    assert_eq!(
        firewall.flows().in_stage(Stage::Established),
        FLOWS as usize
    );
}

#[test]
fn more_memory_follows_more_flows() {
    let capacity = |memory: u64| Firewall::new(1, memory).flows().capacity();
    assert_eq!((capacity(16 << 20), capacity(64 << 20)), (1_024, 2_048));
    assert!(capacity(1 << 30) > TCP_CONNECTIONS_MAX);
    assert_eq!(capacity(64 << 30), rayos_base::limits::FLOWS_MAX);
}

#[test]
fn a_person_can_end_the_flows_of_an_address_or_a_network() {
    let mut firewall = firewall(1);
    for number in 0..10 {
        connect_out(&mut firewall, at(0), number, 50_000);
        connect_out(&mut firewall, at(0), number, 50_001);
    }
    let mut left_after = |word| {
        firewall.forget(&Remote::parse(word).unwrap());
        firewall.flows().used()
    };
    assert_eq!(left_after("198.51.0.3:81"), 20);
    assert_eq!(left_after("198.51.0.3:80"), 18);
    assert_eq!(left_after("198.51.0.4"), 16);
    assert_eq!(left_after("198.51.0.0/30"), 10);
    assert!(Remote::parse("any").is_err() && Remote::parse("[fd00::1]:80").is_ok());
}

#[test]
fn when_tenants_fill_the_table_those_with_most_flows_give_way() {
    let mut firewall = firewall(1);
    for tenant in Tenant::all() {
        for number in 0..if tenant == Tenant::KERNEL { 2 } else { 128 } {
            let question = with_remote(udp(Out, 53, 40_000), number);
            assert!(passes(
                &mut firewall,
                at(0),
                &PacketFacts { tenant, ..question }
            ));
        }
    }
    let flows = firewall.flows();
    assert_eq!(flows.used(), flows.capacity());
    let own = flows
        .iter()
        .filter(|(_, it)| it.key.tenant == Tenant::KERNEL);
    assert_eq!(own.count(), 2);
}
