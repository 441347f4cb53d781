//! The first matching rule decides, on every lookup path.

use super::rig::*;
use crate::limits::FIREWALL_RULES_MAX;
use crate::rules::Rules;
use crate::{EndpointMatch, Prefix, Rule, Tuple, Verdict};
use rayos_base::prng::Prng;
use rayos_socket::packet::{Direction, PacketFacts};
use std::vec::Vec;

/// A simple reference implementation of rule matching.
fn naive(rules: &[Rule], facts: &PacketFacts) -> Option<usize> {
    rules.iter().position(|rule| {
        let prefix_fits = |side: &EndpointMatch, address: core::net::IpAddr| match side.prefix {
            None => true,
            Some(prefix) => match (prefix.address(), address) {
                (core::net::IpAddr::V4(own), core::net::IpAddr::V4(other)) => (0..prefix.length())
                    .all(|bit| {
                        own.to_bits() >> (31 - bit) & 1 == other.to_bits() >> (31 - bit) & 1
                    }),
                (core::net::IpAddr::V6(own), core::net::IpAddr::V6(other)) => (0..prefix.length())
                    .all(|bit| {
                        own.to_bits() >> (127 - bit) & 1 == other.to_bits() >> (127 - bit) & 1
                    }),
                _ => false,
            },
        };
        let port_fits = |side: &EndpointMatch, port: u16| match side.ports {
            None => true,
            Some(ports) => {
                [6, 17].contains(&facts.protocol) && (ports.first()..=ports.last()).contains(&port)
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
                assert_eq!(rules.remove(index).unwrap().rule, list.remove(index));
            }
            let facts = match prng.one_in(2) {
                true => any_of(&mut prng, &known),
                false => any_packet(&mut prng),
            };
            let expected = naive(&list, &facts);
            let found = rules.decide(&Tuple::of(&facts));
            assert_eq!(found, expected, "seed {seed}, round {round}: {facts:?}");
            checks += 1;
            decided[usize::from(found.is_some())] += 1;
        }
        let own = rules.paths();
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
    assert_eq!(firewall.paths().deny_list, 0);
    let host = "198.51.100.9".parse().unwrap();
    for port in 0..10 {
        let facts = PacketFacts {
            source: host,
            ..tcp(Direction::In, 5, port, 2)
        };
        assert_eq!(check(&mut firewall, at(0), &facts), Verdict::Reject);
    }
    assert_eq!(firewall.paths().deny_list, 10);
    assert_eq!(firewall.rules()[2].hits.packets, 10);
    // With the earlier rule removed, this host is on the deny list too.
    assert!(firewall.remove(1).is_some());
    assert_eq!(check(&mut firewall, at(0), &denied), Verdict::Deny);
    assert_eq!(firewall.paths().deny_list, 11);
}

#[test]
fn a_full_list_refuses_new_rules_and_stays_intact() {
    let mut firewall = firewall(1);
    for number in 0..FIREWALL_RULES_MAX {
        let source = core::net::Ipv4Addr::from_bits(number as u32).into();
        let rule = Rule {
            source: EndpointMatch {
                prefix: Some(Prefix::host(source)),
                ports: None,
            },
            ..Rule::any(Verdict::Deny)
        };
        assert_eq!(firewall.add(rule, None), Ok(number + 1));
    }
    assert!(firewall.add(Rule::any(Verdict::Deny), Some(1)).is_err());
    assert_eq!(firewall.rules().len(), FIREWALL_RULES_MAX);
    let mut facts = crate::workload::last_rule_packet(0);
    for index in [0, 255, 256, 1000, FIREWALL_RULES_MAX - 1] {
        facts.source = core::net::Ipv4Addr::from_bits(index as u32).into();
        let reason = firewall
            .explain(rayos_base::time::Instant::ZERO, &facts)
            .reason;
        assert_eq!(reason, crate::VerdictReason::Rule(index));
    }
    assert!(firewall.remove(0).is_none());
    assert!(firewall.remove(FIREWALL_RULES_MAX + 1).is_none());
    assert!(firewall.remove(FIREWALL_RULES_MAX).is_some());
}
