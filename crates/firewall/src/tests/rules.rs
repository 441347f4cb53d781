//! Tests of rule order, and of the traffic that catch-all rules exempt.

use super::*;
use crate::conntrack::{ACK, SYN};
use crate::limits::FIREWALL_RULES_MAX;
use crate::rules::Rules;
use crate::tuple::address_bits;
use crate::{EndpointMatch, Firewall, PacketTuple, Prefix, Rule, Verdict, VerdictReason};
use rayos_base::prng::Prng;
use rayos_socket::packet::Direction::{self, In, Out};
use rayos_socket::packet::{PacketInfo, QuotedPacket, protocol};
use std::vec::Vec;

/// A simple reference implementation of rule matching.
fn naive(rules: &[Rule], facts: &PacketInfo) -> Option<usize> {
    rules.iter().position(|rule| {
        let prefix_fits = |side: &EndpointMatch, address: IpAddr| {
            let top = if address.is_ipv4() { 31 } else { 127 };
            side.prefix.is_none_or(|own| {
                let differing = address_bits(own.address) ^ address_bits(address);
                own.address.is_ipv4() == address.is_ipv4()
                    && (0..own.length).all(|bit| differing >> (top - bit) & 1 == 0)
            })
        };
        let port_fits = |side: &EndpointMatch, port: u16| match side.ports {
            None => true,
            Some(ports) => {
                [6, 17].contains(&facts.protocol) && (ports.first..=ports.last).contains(&port)
            }
        };
        [None, Some(facts.direction)].contains(&rule.direction)
            && [None, Some(facts.protocol)].contains(&rule.protocol)
            && [None, Some(facts.tenant)].contains(&rule.tenant)
            && [None, Some(facts.interface)].contains(&rule.interface)
            && prefix_fits(&rule.source, facts.source)
            && prefix_fits(&rule.destination, facts.destination)
            && port_fits(&rule.source, facts.source_port)
            && port_fits(&rule.destination, facts.destination_port)
    })
}

#[test]
fn lookups_agree_with_a_linear_scan_for_a_million_packets() {
    let mut checks = 0;
    let mut decided = [0_u64; 2];
    let mut paths = [0; 3];

    for seed in 0..170 {
        let mut prng = Prng::new(seed);
        let count = any_of(&mut prng, &[1, 3, 10, 40, 120, 300]);
        let mut rules = Rules::new(seed);
        let mut list = Vec::new();
        for _ in 0..count {
            let rule = any_rule(&mut prng);
            let index = prng.below(list.len() as u64 + 1) as usize;
            assert_eq!(rules.add(rule, Some(index)), Ok(index));
            list.insert(index, rule);
        }

        // Half of the packets recur, like those of a flow.
        let known: Vec<_> = (0..150).map(|_| any_packet(&mut prng)).collect();
        for round in 0..6_200 {
            if round % 1_500 == 1_499 && !list.is_empty() {
                let index = prng.below(list.len() as u64) as usize;
                list.remove(index);
                assert!(rules.replace(&list));
            }

            let facts = if prng.one_in(2) {
                any_of(&mut prng, &known)
            } else {
                any_packet(&mut prng)
            };
            let expected = naive(&list, &facts);
            let found = rules.decide(&PacketTuple::from_packet(&facts));
            assert_eq!(found, expected, "seed {seed}, round {round}: {facts:?}");
            checks += 1;
            decided[usize::from(found.is_some())] += 1;
        }

        let own = rules.lookup_counts();
        for (sum, own) in paths.iter_mut().zip([own.deny_list, own.table, own.search]) {
            *sum += own;
        }
    }

    assert!(checks > 1_000_000, "{checks}");
    // All paths and both outcomes must be well covered.
    assert!(decided.iter().all(|count| *count > 100_000), "{decided:?}");
    assert!(paths.iter().all(|count| *count > 5_000), "{paths:?}");
}

#[test]
fn the_deny_list_respects_earlier_allow_rules() {
    let mut firewall = firewall(1);
    add(
        &mut firewall,
        "allow tcp from 192.0.2.0/24 to any port 80 in",
    );
    add(&mut firewall, "deny any from 192.0.2.7");
    add(&mut firewall, "reject any from 198.51.100.9");
    let allowed = tcp(Direction::In, 5, 80, 2);
    let denied = tcp(Direction::In, 5, 81, 2);
    assert_eq!(check(&mut firewall, at(0), &allowed), Verdict::Allow);
    assert_eq!(check(&mut firewall, at(0), &denied), Verdict::Deny);
    assert_eq!(firewall.lookup_counts().deny_list, 0);
    let host = "198.51.100.9".parse().unwrap();
    for port in 0..10 {
        let facts = PacketInfo {
            source: host,
            ..tcp(Direction::In, 5, port, 2)
        };
        assert_eq!(check(&mut firewall, at(0), &facts), Verdict::Reject);
    }
    assert_eq!(firewall.lookup_counts().deny_list, 10);
    assert_eq!(firewall.rules()[2].hits.packets, 10);
    // With the earlier rule removed, this host is on the deny list too.
    assert!(firewall.remove_rule(1).is_some());
    assert_eq!(check(&mut firewall, at(0), &denied), Verdict::Deny);
    assert_eq!(firewall.lookup_counts().deny_list, 11);
}

#[test]
fn a_full_list_refuses_new_rules_and_stays_intact() {
    let mut firewall = firewall(1);
    for number in 0..FIREWALL_RULES_MAX {
        let source = core::net::Ipv4Addr::from_bits(number as u32).into();
        let mut rule = Rule::catch_all(Verdict::Deny);
        rule.source.prefix = Some(Prefix::host(source));
        assert_eq!(firewall.add_rule(rule, None), Ok(number + 1));
    }
    assert!(
        firewall
            .add_rule(Rule::catch_all(Verdict::Deny), Some(1))
            .is_err()
    );
    assert_eq!(firewall.rules().len(), FIREWALL_RULES_MAX);
    let mut facts = crate::workload::last_rule_packet(0);
    for index in [0, 255, 256, 1000, FIREWALL_RULES_MAX - 1] {
        facts.source = core::net::Ipv4Addr::from_bits(index as u32).into();
        let reason = firewall.dry_run(at(0), &facts).reason;
        assert_eq!(reason, crate::VerdictReason::Rule(index));
    }
    assert!(firewall.remove_rule(0).is_none());
    assert!(firewall.remove_rule(FIREWALL_RULES_MAX + 1).is_none());
    assert!(firewall.remove_rule(FIREWALL_RULES_MAX).is_some());
}

fn neighbour(direction: Direction, icmp_type: u8) -> PacketInfo {
    PacketInfo {
        source: "fe80::1".parse().unwrap(),
        destination: "ff02::1".parse().unwrap(),
        protocol: protocol::ICMPV6,
        ..icmp(direction, icmp_type, 0)
    }
}

/// Whether the messages of router discovery and neighbour discovery pass in both directions.
fn discovery_passes(firewall: &mut Firewall) -> bool {
    let mut types = 133..=136;
    types.all(|icmp_type| {
        firewall.passes(at(0), &neighbour(In, icmp_type))
            && firewall.passes(at(0), &neighbour(Out, icmp_type))
    })
}

#[test]
fn neighbours_are_found_unless_a_rule_names_icmpv6() {
    let mut firewall = firewall(1);
    assert!(discovery_passes(&mut firewall));
    assert!(!firewall.passes(at(0), &neighbour(In, 129)));
    add(&mut firewall, "deny any");
    add(&mut firewall, "deny from fe80::/10");
    assert!(discovery_passes(&mut firewall));
    // Pings are not essential.
    assert!(!firewall.passes(at(0), &neighbour(In, 128)));
    add(&mut firewall, "deny in icmpv6");
    assert!(!firewall.passes(at(0), &neighbour(In, 134)));
    assert!(firewall.passes(at(0), &neighbour(Out, 133)));
}

#[test]
fn dhcp_passes_unless_a_rule_names_its_ports() {
    let mut firewall = firewall(1);
    let request = udp(Out, 67, 68);
    let answer = udp(In, 67, 68);
    assert!(!firewall.passes(at(0), &answer));
    firewall.set_dhcp_client(0, true);
    assert!(firewall.passes(at(0), &answer));
    let interface = 1;
    let elsewhere = PacketInfo {
        interface,
        ..answer
    };
    assert!(!firewall.passes(at(0), &elsewhere));
    add(&mut firewall, "deny udp");
    add(&mut firewall, "deny any");
    assert!(firewall.passes(at(100), &answer));
    assert!(firewall.passes(at(100), &request));
    assert!(!firewall.passes(at(100), &udp(In, 67, 69)));
    add(&mut firewall, "deny in udp port 68");
    assert!(!firewall.passes(at(200), &answer));
    firewall.set_dhcp_client(0, false);
    firewall.set_dhcp_client(1_000, true);
    let reason = firewall.dry_run(at(200), &answer).reason;
    assert_eq!(reason, VerdictReason::Rule(0));
}

#[test]
fn path_mtu_errors_pass_despite_deny_rules() {
    let mut firewall = firewall(1);
    add(&mut firewall, "deny in any");
    connect_out(&mut firewall, at(0), 1, 50_000);
    let sent = with_remote(tcp(Out, 80, 50_000, ACK), 1);
    let too_big = |port| PacketInfo {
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
    assert!(firewall.passes(at(1), &too_big(50_000)));
    assert!(!firewall.passes(at(1), &too_big(50_001)));
}

#[test]
fn the_machine_reaches_itself_unless_a_rule_names_the_loopback() {
    let mut firewall = firewall(1);
    firewall.set_loopback(0, true);
    add(&mut firewall, "deny any");
    for direction in [In, Out] {
        assert!(firewall.passes(at(0), &tcp(direction, 5, 80, SYN)));
        assert!(firewall.passes(at(0), &tcp(direction, 5, 80, SYN | ACK)));
    }
    let outside = PacketInfo {
        interface: 1,
        ..tcp(In, 5, 80, SYN)
    };
    assert!(!firewall.passes(at(0), &outside));
    assert_eq!(firewall.flows().flow_count(), 0);
    add(&mut firewall, "deny tcp port 23 interface 0");
    assert!(!firewall.passes(at(0), &tcp(In, 5, 23, SYN)));
}

#[test]
fn the_first_matching_icmpv6_rule_decides_neighbour_discovery() {
    let mut denied = 0;
    for seed in 0..300 {
        let mut prng = Prng::new(seed);
        let mut firewall = firewall(seed);
        let rules: Vec<Rule> = (0..40).map(|_| any_rule(&mut prng)).collect();
        for rule in &rules {
            firewall.add_rule(*rule, None).unwrap();
        }
        for _ in 0..200 {
            let facts = PacketInfo {
                protocol: protocol::ICMPV6,
                icmp_type: any_of(&mut prng, &[133, 134, 135, 136, 143]),
                ..any_packet(&mut prng)
            };
            let tuple = PacketTuple::from_packet(&facts);
            let mut naming = rules.iter().filter(|rule| rule.protocol == Some(58));
            let first = naming.find(|rule| rule.matches(&tuple));
            let expected = first.map_or(Verdict::Allow, |rule| rule.verdict);
            assert_eq!(firewall.dry_run(at(0), &facts).verdict, expected);
            denied += u32::from(expected != Verdict::Allow);
        }
    }
    assert!(denied > 100, "{denied}");
}
