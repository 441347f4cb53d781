//! Measures the fast path hit rate and the time per decision.

use super::*;
use crate::conntrack::{ACK, SYN};
use crate::rules::Rules;
use crate::{PacketTuple, Verdict, workload};
use rayos_base::time::Instant;
use rayos_socket::packet::Direction::{In, Out};
use std::format;
use std::time::Instant as HostInstant;

#[test]
fn two_thirds_of_a_busy_node_s_packets_need_no_search() {
    let mut firewall = workload::firewall(1);
    for number in 0..30_000 {
        check(&mut firewall, at(0), &workload::packet(number));
    }
    let (fast, checks) = firewall.fast_path_hits();
    assert!(fast * 3 >= checks * 2, "{fast} of {checks}");
    assert!(firewall.lookup_counts().deny_list > 2_000);
    assert!(firewall.counts().allowed * 12 >= checks * 10);
    firewall.set_fast_paths_enabled(false);
    let searches = firewall.lookup_counts().search;
    let before = firewall.counts().denied;
    let verdict = check(&mut firewall, at(0), &workload::last_rule_packet(1));
    assert_eq!(verdict, Verdict::Deny);
    assert_eq!(firewall.lookup_counts().search, searches + 1);
    assert_eq!(firewall.counts().denied, before + 1);
}

/// Prints a table; run with `--release`, `--ignored` and `--nocapture`.
#[test]
#[ignore = "it prints a measurement"]
fn the_time_of_a_decision_is_measured() {
    std::println!("rules  meets  search ns  table ns");
    for count in [1, 10, 100, 256] {
        let mut rules = Rules::new(1);
        let mut firewall = firewall(1);
        for port in 0..count {
            let line = format!("deny in tcp from any to any port {}", 1_000 + port);
            add(&mut firewall, &line);
            rules
                .add(firewall.rules()[usize::from(port)].rule, None)
                .unwrap();
        }

        for (name, port) in [("first", 1_000), ("last", 999 + count), ("none", 1)] {
            let facts = |number| with_remote(tcp(In, number as u16, port, SYN), number);
            let expected = (port >= 1_000).then(|| usize::from(port - 1_000));
            let search = nanos(|number| {
                assert_eq!(
                    rules.find(&PacketTuple::from_packet(&facts(number))),
                    expected
                );
            });
            let table =
                nanos(|_| assert_eq!(rules.decide(&PacketTuple::from_packet(&facts(5))), expected));
            std::println!("{count:>5}  {name:<5}  {search:>9}  {table:>8}");
        }
    }

    let mut firewall = firewall(1);
    check(&mut firewall, Instant::ZERO, &tcp(Out, 80, 50_000, SYN));
    let answer = tcp(In, 80, 50_000, ACK);
    let flow = nanos(|_| {
        check(&mut firewall, Instant::ZERO, &answer);
    });
    std::println!("a packet of a flow: {flow} ns");
}

fn nanos(mut decide: impl FnMut(u32)) -> u128 {
    let checks: u32 = 200_000;
    let start = HostInstant::now();
    for number in 0..checks {
        decide(number);
    }
    start.elapsed().as_nanos() / u128::from(checks)
}
