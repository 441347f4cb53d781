//! Catch-all rules do not block traffic that is essential to IP.

use super::rig::*;
use crate::flow::{ACK, SYN};
use crate::{Firewall, Rule, Tuple, Verdict, VerdictReason};
use rayos_base::prng::Prng;
use rayos_socket::packet::Direction::{In, Out};
use rayos_socket::packet::{Direction, PacketFacts, QuotedPacket, protocol};
use std::vec::Vec;

fn neighbour(direction: Direction, icmp_type: u8) -> PacketFacts {
    PacketFacts {
        source: "fe80::1".parse().unwrap(),
        destination: "ff02::1".parse().unwrap(),
        protocol: protocol::ICMPV6,
        ..icmp(direction, icmp_type, 0)
    }
}

/// Whether router and neighbour solicitations and advertisements pass both ways.
fn discovery_passes(firewall: &mut Firewall) -> bool {
    let mut types = 133..=136;
    types.all(|icmp_type| {
        passes(firewall, at(0), &neighbour(In, icmp_type))
            && passes(firewall, at(0), &neighbour(Out, icmp_type))
    })
}

#[test]
fn neighbours_are_found_unless_a_rule_names_icmpv6() {
    let mut firewall = firewall(1);
    assert!(discovery_passes(&mut firewall));
    assert!(!passes(&mut firewall, at(0), &neighbour(In, 129)));
    add(&mut firewall, "deny any");
    add(&mut firewall, "deny from fe80::/10");
    assert!(discovery_passes(&mut firewall));
    // Pings are not essential.
    assert!(!passes(&mut firewall, at(0), &neighbour(In, 128)));
    add(&mut firewall, "deny in icmpv6");
    assert!(!passes(&mut firewall, at(0), &neighbour(In, 134)));
    assert!(passes(&mut firewall, at(0), &neighbour(Out, 133)));
}

#[test]
fn dhcp_passes_unless_a_rule_names_its_ports() {
    let mut firewall = firewall(1);
    let (request, answer) = (udp(Out, 67, 68), udp(In, 67, 68));
    assert!(!passes(&mut firewall, at(0), &answer));
    firewall.set_dhcp_client(0, true);
    assert!(passes(&mut firewall, at(0), &answer));
    let interface = 1;
    let elsewhere = PacketFacts {
        interface,
        ..answer
    };
    assert!(!passes(&mut firewall, at(0), &elsewhere));
    add(&mut firewall, "deny udp");
    add(&mut firewall, "deny any");
    assert!(passes(&mut firewall, at(100), &answer));
    assert!(passes(&mut firewall, at(100), &request));
    assert!(!passes(&mut firewall, at(100), &udp(In, 67, 69)));
    add(&mut firewall, "deny in udp port 68");
    assert!(!passes(&mut firewall, at(200), &answer));
    firewall.set_dhcp_client(0, false);
    firewall.set_dhcp_client(1_000, true);
    let reason = firewall.explain(at(200), &answer).reason;
    assert_eq!(reason, VerdictReason::Rule(0));
}

#[test]
fn path_mtu_errors_pass_despite_deny_rules() {
    let mut firewall = firewall(1);
    add(&mut firewall, "deny in any");
    connect_out(&mut firewall, at(0), 1, 50_000);
    let sent = with_remote(tcp(Out, 80, 50_000, ACK), 1);
    let too_big = |port| PacketFacts {
        source: "203.0.113.1".parse().unwrap(),
        quoted: Some(QuotedPacket {
            source: sent.source,
            destination: sent.destination,
            protocol: protocol::TCP,
            source_port: port,
            destination_port: 80,
        }),
        ..icmp(In, 3, 0)
    };
    assert!(passes(&mut firewall, at(1), &too_big(50_000)));
    assert!(!passes(&mut firewall, at(1), &too_big(50_001)));
}

#[test]
fn the_machine_reaches_itself_unless_a_rule_names_the_loopback() {
    let mut firewall = firewall(1);
    firewall.set_loopback(0, true);
    add(&mut firewall, "deny any");
    for direction in [In, Out] {
        assert!(passes(&mut firewall, at(0), &tcp(direction, 5, 80, SYN)));
        assert!(passes(
            &mut firewall,
            at(0),
            &tcp(direction, 5, 80, SYN | ACK)
        ));
    }
    let outside = PacketFacts {
        interface: 1,
        ..tcp(In, 5, 80, SYN)
    };
    assert!(!passes(&mut firewall, at(0), &outside));
    assert_eq!(firewall.flows().used(), 0);
    add(&mut firewall, "deny tcp port 23 interface 0");
    assert!(!passes(&mut firewall, at(0), &tcp(In, 5, 23, SYN)));
}

#[test]
fn the_first_matching_icmpv6_rule_decides_neighbour_discovery() {
    let mut denied = 0;
    for seed in 0..300 {
        let mut prng = Prng::new(seed);
        let mut firewall = firewall(seed);
        let rules: Vec<Rule> = (0..40).map(|_| any_rule(&mut prng)).collect();
        for rule in &rules {
            firewall.add(*rule, None).unwrap();
        }
        for _ in 0..200 {
            let facts = PacketFacts {
                protocol: protocol::ICMPV6,
                icmp_type: any_of(&mut prng, &[133, 134, 135, 136, 143]),
                ..any_packet(&mut prng)
            };
            let tuple = Tuple::of(&facts);
            let mut naming = rules.iter().filter(|rule| rule.protocol == Some(58));
            let first = naming.find(|rule| rule.matches(&tuple));
            let expected = first.map_or(Verdict::Allow, |rule| rule.verdict);
            assert_eq!(firewall.explain(at(0), &facts).verdict, expected);
            denied += u32::from(expected != Verdict::Allow);
        }
    }
    assert!(denied > 100, "{denied}");
}
