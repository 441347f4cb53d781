//! Tests that a full table evicts from the owner with the most flows.

use super::*;
use crate::conntrack::{ACK, SYN};
use crate::limits::{FLOWS_MAX, FLOWS_TENANT_MAX};
use crate::parser::RemoteFilter;
use crate::{Firewall, FlowState};
use core::net::{IpAddr, Ipv6Addr};
use rayos_base::tenant::Tenant;
use rayos_socket::packet::Direction::{In, Out};
use rayos_socket::packet::{PacketInfo, protocol};

const ATTACKER: u32 = 77;

fn flows_of(firewall: &Firewall, remote: u32) -> usize {
    let address = with_remote(tcp(In, 1, 80, SYN), remote).source;
    let flows = firewall.flows().iter();
    flows
        .filter(|(_, flow)| flow.key.remote.address == address)
        .count()
}

#[test]
fn a_syn_flood_creates_no_flows() {
    let mut firewall = with_open_port(protocol::TCP, 80);
    connect_in(&mut firewall, at(0), 1, 5_000);
    for number in 0..100_000 {
        let port = number as u16;
        let syn = with_remote(tcp(In, port, 80, SYN), 10_000 + number);
        assert!(firewall.passes(at(1), &syn));
        let reply = with_remote(tcp(Out, port, 80, SYN | ACK), 10_000 + number);
        assert!(firewall.passes(at(1), &reply));
        // Stray segments, which TCP answers with a reset, create no flow either.
        let stray = with_remote(tcp(In, port, 80, ACK), 10_000 + number);
        assert!(firewall.passes(at(1), &stray));
    }
    assert_eq!(firewall.flows().flow_count(), 1);
}

#[test]
fn abandoned_flows_are_evicted_for_other_hosts() {
    let mut firewall = with_open_port(protocol::TCP, 80);
    for port in 0..3 * FLOWS as u16 {
        connect_in(&mut firewall, at(0), ATTACKER, port);
    }
    assert_eq!(firewall.flows().flow_count(), FLOWS as usize);
    // Add inbound flows from other hosts, and outbound flows.
    for number in 100..300 {
        connect_in(&mut firewall, at(1), number, 5_000);
        connect_out(&mut firewall, at(1), 1_000 + number, 50_000);
    }
    assert_eq!(flows_of(&firewall, ATTACKER), FLOWS as usize - 400);
    // These flows survive no matter how many connections the attacker opens.
    for port in 0..3 * FLOWS as u16 {
        connect_in(&mut firewall, at(2), ATTACKER, port);
    }
    for number in 100..300 {
        assert_eq!(flows_of(&firewall, number), 1);
        assert_eq!(flows_of(&firewall, 1_000 + number), 1);
    }
    // Idle flows expire after ten minutes.
    firewall.step(at(602));
    assert_eq!(firewall.flows().flow_count(), 0);
}

#[test]
fn the_least_recently_used_flow_is_evicted_first() {
    let mut firewall = with_open_port(protocol::TCP, 80);
    for port in 0..FLOWS as u16 {
        connect_in(&mut firewall, at(0), ATTACKER, port);
    }
    let is_tracked = |firewall: &Firewall, port| {
        let mut flows = firewall.flows().iter();
        flows.any(|(_, flow)| flow.key.remote.port == port)
    };
    let used = with_remote(tcp(In, 0, 80, ACK), ATTACKER);
    assert!(firewall.passes(at(1), &used));
    connect_in(&mut firewall, at(2), 1, 60_000);
    assert!(is_tracked(&firewall, 0) && !is_tracked(&firewall, 1));
    assert!(is_tracked(&firewall, 60_000) && is_tracked(&firewall, 2));
}

#[test]
fn an_ipv6_network_counts_as_one_host() {
    let mut firewall = with_open_port(protocol::UDP, 9);
    let query = |network: u128, host: u32| PacketInfo {
        source: IpAddr::V6(Ipv6Addr::from_bits(
            (0xfd00 << 112) + (network << 64) + u128::from(host),
        )),
        destination: "fd00::1".parse().unwrap(),
        ..udp(In, 5, 9)
    };
    for number in 0..300 {
        let honest = query(1 + number, 1);
        assert!(firewall.passes(at(0), &honest));
    }
    for host in 0..10 * FLOWS {
        assert!(firewall.passes(at(1), &query(0, host)));
    }
    let networks = firewall.flows().flows_per_remote().count();
    assert_eq!(networks, 301);
}

#[test]
fn inbound_flows_do_not_evict_outbound_ones() {
    let mut firewall = with_open_port(protocol::UDP, 9);
    for port in 40_000..40_100 {
        assert!(firewall.passes(at(0), &udp(Out, 53, port)));
    }
    // Each source is different, so each has fewer flows than the name server.
    for number in 0..20 * FLOWS {
        let query = with_remote(udp(In, 5, 9), number);
        assert!(firewall.passes(at(1), &query));
    }
    for port in 40_000..40_100 {
        assert!(firewall.passes(at(2), &udp(In, 53, port)));
    }
}

#[test]
fn a_tenant_is_limited_to_its_flow_quota() {
    let mut firewall = firewall(1);
    let [tenant, next] = [1, 2].map(|number| Tenant::new(number).unwrap());
    let query = |tenant, number| PacketInfo {
        tenant,
        ..with_remote(udp(Out, 53, 40_000), number)
    };

    assert!(firewall.passes(at(0), &query(next, 0)));
    for number in 0..5_000 {
        assert!(firewall.passes(at(0), &query(tenant, number)));
    }
    assert_eq!(
        firewall.flows().flow_count(),
        1 + FlowLimits::MIN.per_tenant
    );
    let evicted = firewall.flows().counts().evicted_for_tenant;
    assert_eq!(evicted, 5_000 - FlowLimits::MIN.per_tenant as u64);

    // Inbound flows do not count towards a tenant's quota.
    firewall.open_port(tenant, protocol::UDP, 9).unwrap();
    for number in 0..500 {
        let inbound = PacketInfo {
            tenant,
            ..with_remote(udp(In, 5, 9), number)
        };
        assert!(firewall.passes(at(1), &inbound));
    }

    let reply = PacketInfo {
        tenant,
        ..with_remote(udp(In, 53, 40_000), 4_999)
    };
    assert!(firewall.passes(at(1), &reply));
}

#[test]
fn outbound_flows_are_evicted_when_there_are_no_others() {
    let mut firewall = firewall(1);
    for number in 0..2 * FLOWS {
        connect_out(&mut firewall, at(0), number, 50_000);
    }
    assert_eq!(firewall.flows().flow_count(), FLOWS as usize);
    assert_eq!(
        firewall.flows().count_in_state(FlowState::Established),
        FLOWS as usize
    );
}

#[test]
fn the_largest_table_fills_up_before_it_evicts() {
    let total = FLOWS_MAX;
    let per_tenant = FLOWS_TENANT_MAX;
    let mut firewall = Firewall::new(1, FlowLimits { total, per_tenant });
    let tenant = Tenant::new(1).unwrap();
    firewall.open_port(tenant, protocol::UDP, 9).unwrap();
    for (direction, limit) in [(Out, per_tenant), (In, total)] {
        for number in 0..=limit as u32 {
            let packet = with_remote(udp(direction, 9, 9), number);
            assert!(firewall.passes(at(0), &PacketInfo { tenant, ..packet }));
        }
        assert_eq!(firewall.flows().flow_count(), limit);
    }
}

#[test]
fn flows_can_be_removed_by_address_or_network() {
    let mut firewall = firewall(1);
    for number in 0..10 {
        connect_out(&mut firewall, at(0), number, 50_000);
        connect_out(&mut firewall, at(0), number, 50_001);
    }
    let mut left_after = |word| {
        firewall.remove_flows(&RemoteFilter::parse(word).unwrap());
        firewall.flows().flow_count()
    };
    assert_eq!(left_after("198.51.0.3:81"), 20);
    assert_eq!(left_after("198.51.0.3:80"), 18);
    assert_eq!(left_after("198.51.0.4"), 16);
    assert_eq!(left_after("198.51.0.0/30"), 10);
    assert!(RemoteFilter::parse("any").is_err() && RemoteFilter::parse("[fd00::1]:80").is_ok());
}

#[test]
fn tenants_with_the_most_flows_are_evicted_first() {
    let mut firewall = firewall(1);
    for tenant in Tenant::all() {
        for number in 0..if tenant == Tenant::KERNEL { 2 } else { 128 } {
            let query = with_remote(udp(Out, 53, 40_000), number);
            assert!(firewall.passes(at(0), &PacketInfo { tenant, ..query }));
        }
    }
    let flows = firewall.flows();
    assert_eq!(flows.flow_count(), flows.capacity());
    let own = flows
        .iter()
        .filter(|(_, it)| it.key.tenant == Tenant::KERNEL);
    assert_eq!(own.count(), 2);
}
