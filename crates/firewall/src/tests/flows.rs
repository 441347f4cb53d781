//! Replies pass; unsolicited packets do not.

use super::*;
use crate::conntrack::{ACK, FIN, RST, SYN};
use crate::{Firewall, FlowState, Verdict, VerdictReason};
use rayos_base::prng::Prng;
use rayos_base::tenant::Tenant;
use rayos_base::time::{Duration, Instant};
use rayos_socket::packet::Direction::{In, Out};
use rayos_socket::packet::{PacketInfo, QuotedPacket, protocol};

#[test]
fn only_replies_to_outbound_traffic_pass() {
    let mut firewall = firewall(1);
    assert!(!firewall.passes(at(0), &tcp(In, 80, 50_000, SYN | ACK)));
    assert!(firewall.passes(at(0), &tcp(Out, 80, 50_000, SYN)));
    assert!(firewall.passes(at(0), &tcp(In, 80, 50_000, SYN | ACK)));
    assert!(!firewall.passes(at(0), &tcp(In, 81, 50_000, SYN | ACK)));
    assert!(!firewall.passes(at(0), &tcp(In, 80, 50_001, SYN | ACK)));
    assert!(firewall.passes(at(0), &udp(Out, 53, 40_000)));
    assert!(firewall.passes(at(29), &udp(In, 53, 40_000)));
    assert!(!firewall.passes(at(0), &udp(In, 54, 40_000)));
    assert!(firewall.passes(at(0), &icmp(Out, 8, 77)));
    assert!(firewall.passes(at(1), &icmp(In, 0, 77)));
    assert!(!firewall.passes(at(1), &icmp(In, 0, 78)));
}

#[test]
fn flows_are_scoped_to_their_tenant_and_interface() {
    let mut firewall = firewall(1);
    let query = udp(Out, 53, 40_000);
    assert!(firewall.passes(at(0), &query));
    let reply = udp(In, 53, 40_000);
    let tenant = Tenant::new(2).unwrap();
    assert!(!firewall.passes(at(0), &PacketInfo { tenant, ..reply }));
    let interface = 1;
    assert!(!firewall.passes(at(0), &PacketInfo { interface, ..reply }));
    assert!(firewall.passes(at(0), &reply));
}

#[test]
fn a_port_is_open_while_it_has_a_listener() {
    let mut firewall = firewall(1);
    let syn = tcp(In, 5, 80, SYN);
    let tenant = Tenant::KERNEL;
    assert!(!firewall.passes(at(0), &syn));
    firewall.open_port(tenant, protocol::TCP, 80).unwrap();
    firewall.open_port(tenant, protocol::TCP, 80).unwrap();
    firewall.close_port(tenant, protocol::TCP, 80);
    assert!(firewall.passes(at(0), &syn));
    assert!(!firewall.passes(at(0), &udp(In, 5, 80)));
    let mut foreign = syn;
    foreign.tenant = Tenant::new(1).unwrap();
    assert!(!firewall.passes(at(0), &foreign));
    assert!(firewall.passes(at(0), &tcp(Out, 5, 80, ACK)));
    firewall.close_port(tenant, protocol::TCP, 80);
    firewall.close_port(tenant, protocol::TCP, 80);
    // The existing connection continues, but new ones are denied.
    assert!(firewall.passes(at(0), &tcp(In, 5, 80, ACK)));
    assert!(!firewall.passes(at(0), &tcp(In, 6, 80, SYN)));
}

#[test]
fn two_fins_or_a_reset_close_a_flow_and_a_syn_reopens_it() {
    let mut firewall = firewall(1);
    connect_out(&mut firewall, at(0), 1, 50_000);
    let packet = |direction, flags| with_remote(tcp(direction, 80, 50_000, flags), 1);
    assert!(firewall.passes(at(1), &packet(Out, FIN | ACK)));
    assert_eq!(firewall.flows().count_in_state(FlowState::HalfClosed), 1);
    assert!(firewall.passes(at(2), &packet(In, ACK)));
    assert!(firewall.passes(at(2), &packet(In, FIN | ACK)));
    assert_eq!(firewall.flows().count_in_state(FlowState::Closing), 1);
    // The FIN may be retransmitted if the last ACK was lost.
    assert!(firewall.passes(at(30), &packet(In, FIN | ACK)));
    assert!(firewall.passes(at(40), &packet(Out, SYN)));
    assert_eq!(firewall.flows().count_in_state(FlowState::Opening), 1);
    assert!(firewall.passes(at(41), &packet(In, RST | ACK)));
    assert_eq!(firewall.flows().count_in_state(FlowState::Closing), 1);
    assert!(!firewall.passes(at(41), &packet(In, SYN)));
}

#[test]
fn a_reset_that_tcp_rejects_does_not_close_the_flow() {
    let mut firewall = firewall(1);
    connect_out(&mut firewall, at(0), 1, 50_000);
    let packet = |direction, flags| with_remote(tcp(direction, 80, 50_000, flags), 1);
    assert!(firewall.passes(at(1), &packet(In, RST)));
    assert_eq!(firewall.flows().count_in_state(FlowState::Closing), 1);
    assert!(firewall.passes(at(1), &packet(Out, ACK)));
    assert_eq!(firewall.flows().count_in_state(FlowState::Established), 1);
}

#[test]
fn a_udp_stream_outlives_a_query() {
    let mut firewall = firewall(1);
    assert!(firewall.passes(at(0), &udp(Out, 53, 40_000)));
    assert!(firewall.passes(at(1), &udp(In, 53, 40_000)));
    assert_eq!(firewall.flows().count_in_state(FlowState::Query), 1);
    assert!(firewall.passes(at(3), &udp(Out, 53, 40_000)));
    assert_eq!(firewall.flows().count_in_state(FlowState::Stream), 1);
    assert!(firewall.passes(at(182), &udp(In, 53, 40_000)));
    assert!(!firewall.passes(at(182 + 180), &udp(In, 53, 40_000)));
}

#[test]
fn related_icmp_errors_pass_and_forged_ones_do_not() {
    let mut firewall = firewall(1);
    assert!(firewall.passes(at(0), &udp(Out, 53, 40_000)));
    let quoted = |local| QuotedPacket {
        source: LOCAL,
        destination: REMOTE,
        protocol: protocol::UDP,
        source_port: local,
        destination_port: 53,
    };
    // The error comes from a router on the path, not from the peer.
    let error = |icmp_type, local| PacketInfo {
        source: "203.0.113.1".parse().unwrap(),
        quoted: Some(quoted(local)),
        ..icmp(In, icmp_type, 0)
    };
    assert!(firewall.passes(at(1), &error(3, 40_000)));
    assert!(firewall.passes(at(1), &error(11, 40_000)));
    assert!(!firewall.passes(at(1), &error(5, 40_000)));
    assert!(!firewall.passes(at(1), &error(3, 40_001)));
    assert!(!firewall.passes(at(31), &error(3, 40_000)));
}

#[test]
fn a_thousand_pings_a_second_are_answered_and_no_more() {
    let mut firewall = firewall(1);
    let mut answered = 0;
    for step in 0..100_000 {
        let now = Instant::ZERO + Duration::from_micros(step * 20);
        // Each ping has a different source, so none belongs to a flow.
        let ping = with_remote(icmp(In, 8, step as u16), step as u32);
        answered += u64::from(firewall.passes(now, &ping));
    }
    assert!((2_000..=2_100).contains(&answered), "{answered}");
}

#[test]
fn a_flow_counts_towards_its_rule_and_ends_with_it() {
    let mut firewall = firewall(1);
    add(&mut firewall, "allow in tcp from any to any port 22");
    assert!(firewall.passes(at(0), &tcp(In, 5, 22, SYN)));
    assert!(firewall.passes(at(0), &tcp(Out, 5, 22, SYN | ACK)));
    assert!(firewall.passes(at(0), &tcp(Out, 5, 22, ACK)));
    let hits = firewall.rules()[0].hits;
    assert_eq!((hits.packets, hits.bytes, hits.last), (3, 300, Some(at(0))));
    add(&mut firewall, "deny udp at 1");
    assert!(firewall.passes(at(1), &tcp(In, 5, 22, ACK)));
    assert_eq!(firewall.rules()[1].hits.packets, 4);
    assert!(firewall.remove_rule(2).is_some());
    assert!(!firewall.passes(at(2), &tcp(In, 5, 22, ACK)));
}

#[test]
fn rejections_are_rate_limited() {
    let mut firewall = firewall(1);
    add(&mut firewall, "reject in tcp from any to any port 23");
    let verdicts = (0..1_000).map(|port| check(&mut firewall, at(0), &tcp(In, port, 23, SYN)));
    let rejected = verdicts
        .filter(|verdict| *verdict == Verdict::Reject)
        .count();
    assert_eq!(rejected, 20);
    assert_eq!(firewall.counts().rejects_suppressed, 980);
    assert_eq!(firewall.rules()[0].hits.packets, 1_000);
}

#[test]
fn random_traffic_keeps_the_tables_consistent() {
    for seed in 0..6 {
        let mut prng = Prng::new(seed);
        let mut firewall = firewall(seed);
        let mut now = Instant::ZERO;

        for step in 0..60_000_u64 {
            now = now + Duration::from_nanos(prng.below(40_000_000));
            if prng.one_in(500) {
                let number = 1 + prng.below(20) as usize;
                if prng.one_in(2) {
                    let _ = firewall.add_rule(any_rule(&mut prng), Some(number));
                } else {
                    firewall.remove_rule(number);
                }
            }
            if prng.one_in(100) {
                firewall.step(now);
            }

            let mut facts = any_packet(&mut prng);
            facts.source_port = prng.below(300) as u16;
            let quoted = QuotedPacket {
                source: facts.destination,
                destination: facts.source,
                protocol: facts.protocol,
                source_port: facts.destination_port,
                destination_port: facts.source_port,
            };
            facts.quoted = prng.one_in(9).then_some(quoted);

            let expected = firewall.dry_run(now, &facts);
            let verdict = check(&mut firewall, now, &facts);
            // Only rate and capacity limits make `check` differ from `dry_run`.
            if verdict != expected.verdict {
                assert_eq!(
                    verdict,
                    Verdict::Deny,
                    "seed {seed}, step {step}: {facts:?}"
                );
            }

            let flows = firewall.flows().flow_count();
            let by_state: usize = FlowState::ALL
                .map(|state| firewall.flows().count_in_state(state))
                .iter()
                .sum();
            assert!(step % 100 != 0 || flows == by_state);
        }

        let counts = firewall.counts();
        let decided: u64 = counts.by_reason.iter().map(|hits| hits.packets).sum();
        assert_eq!((counts.total(), decided), (60_000, 60_000));

        firewall.step(Instant::FAR_FUTURE);
        assert_eq!(
            (firewall.flows().flow_count(), firewall.next_deadline()),
            (0, None)
        );
    }
}

/// Whether a segment that belongs to an existing TCP connection is allowed.
fn passes_connected(firewall: &mut Firewall, facts: &PacketInfo) -> bool {
    firewall.check(at(1_000), facts, || true) == Verdict::Allow
}

#[test]
fn a_flow_expires_after_ten_idle_minutes_and_is_recreated() {
    let mut firewall = with_open_port(protocol::TCP, 80);
    connect_in(&mut firewall, at(0), 1, 5);
    assert_eq!(firewall.flows().count_in_state(FlowState::Established), 1);
    assert_eq!(firewall.next_deadline(), Some(at(600)));
    firewall.step(at(600));
    assert_eq!(
        (firewall.flows().flow_count(), firewall.next_deadline()),
        (0, None)
    );
    // Any segment may reach an open port, and our reply recreates the flow.
    let data = with_remote(tcp(In, 5, 80, ACK), 1);
    assert!(firewall.passes(at(700), &data));
    let answer = with_remote(tcp(Out, 5, 80, ACK), 1);
    assert!(firewall.passes(at(700), &answer));
    assert_eq!(firewall.flows().count_in_state(FlowState::Established), 1);
}

#[test]
fn an_outbound_connection_resumes_from_either_side() {
    for rules in [&[][..], &["deny in any"]] {
        let mut firewall = firewall(1);
        rules.iter().for_each(|rule| add(&mut firewall, rule));
        let data = tcp(In, 443, 40_000, ACK);
        let own = tcp(Out, 443, 40_000, ACK);
        // Without a TCP connection the segment counts as forged.
        assert!(!firewall.passes(at(1_000), &data));
        assert!(!passes_connected(&mut firewall, &tcp(In, 443, 40_000, SYN)));
        assert_eq!(firewall.flows().flow_count(), 0);
        assert!(passes_connected(&mut firewall, &data));
        assert_eq!(firewall.flows().count_in_state(FlowState::Established), 1);
        firewall.step(at(5_000));
        assert!(passes_connected(&mut firewall, &own));
        assert!(firewall.passes(at(1_000), &data));
    }
}

#[test]
fn a_listener_that_closed_its_port_leaves_its_connections_alone() {
    let mut firewall = with_open_port(protocol::TCP, 80);
    connect_in(&mut firewall, at(0), 1, 5);
    firewall.close_port(Tenant::KERNEL, protocol::TCP, 80);
    firewall.step(at(1_000));
    let data = with_remote(tcp(In, 5, 80, ACK), 1);
    assert!(!firewall.passes(at(1_000), &data));
    assert!(passes_connected(&mut firewall, &data));
}

#[test]
fn a_deny_rule_ends_matching_flows_immediately() {
    let mut firewall = with_open_port(protocol::TCP, 80);
    for remote in 1..=3 {
        connect_in(&mut firewall, at(0), remote, 5);
        connect_out(&mut firewall, at(0), 10 + remote, 50_000);
    }
    add(&mut firewall, "deny from 198.51.0.2 at 1");
    add(&mut firewall, "deny out tcp to 198.51.0.11");
    assert_eq!(firewall.flows().flow_count(), 4);
    assert_eq!(firewall.flows().counts().ended, 2);
    // Outbound segments to the denied host do not reopen the inbound path.
    let data = with_remote(tcp(In, 5, 80, ACK), 2);
    assert!(passes_connected(
        &mut firewall,
        &with_remote(tcp(Out, 5, 80, ACK), 2)
    ));
    assert!(!passes_connected(&mut firewall, &data));
    let out = with_remote(tcp(Out, 80, 50_000, ACK), 11);
    assert!(!passes_connected(&mut firewall, &out));
    assert_eq!(firewall.flows().flow_count(), 4);
    // Other flows are unaffected.
    assert!(firewall.passes(at(1), &with_remote(tcp(In, 5, 80, ACK), 3)));
    assert!(firewall.remove_rule(1).is_some());
    assert!(passes_connected(&mut firewall, &data));
}

#[test]
fn replies_pass_when_outbound_traffic_is_denied() {
    let mut firewall = with_open_port(protocol::TCP, 80);
    add(&mut firewall, "deny out any");
    connect_in(&mut firewall, at(0), 1, 5);
    assert!(!firewall.passes(at(0), &tcp(Out, 80, 50_000, SYN)));
    assert!(!firewall.passes(at(0), &tcp(Out, 80, 50_000, RST)));
    let pong = icmp(Out, 0, 7);
    assert!(!firewall.passes(at(0), &pong));
    assert!(firewall.passes(at(0), &icmp(In, 8, 7)));
    assert!(firewall.passes(at(0), &pong));
    assert_eq!(
        firewall.dry_run(at(0), &udp(Out, 53, 40_000)).reason,
        VerdictReason::Rule(0)
    );
}
