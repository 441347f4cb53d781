//! Connections outlive their flows, unless a rule denies them.

use super::rig::*;
use crate::flow::{ACK, RST, SYN};
use crate::{Firewall, FlowState, Verdict, VerdictReason};
use rayos_base::tenant::Tenant;
use rayos_socket::packet::Direction::{In, Out};
use rayos_socket::packet::{PacketFacts, protocol};

/// Whether a segment passes, given that TCP has its connection.
fn passes_connected(firewall: &mut Firewall, facts: &PacketFacts) -> bool {
    firewall.check(at(1_000), facts, || true) == Verdict::Allow
}

#[test]
fn a_flow_expires_after_ten_idle_minutes_and_is_recreated() {
    let mut firewall = with_open_port(80);
    connect_in(&mut firewall, at(0), 1, 5);
    assert_eq!(firewall.flows().count_in_state(FlowState::Established), 1);
    assert_eq!(firewall.next_deadline(), Some(at(600)));
    firewall.step(at(600));
    assert_eq!(
        (firewall.flows().used(), firewall.next_deadline()),
        (0, None)
    );
    // Any segment may reach an open port, and our reply recreates the flow.
    let data = with_remote(tcp(In, 5, 80, ACK), 1);
    assert!(passes(&mut firewall, at(700), &data));
    let answer = with_remote(tcp(Out, 5, 80, ACK), 1);
    assert!(passes(&mut firewall, at(700), &answer));
    assert_eq!(firewall.flows().count_in_state(FlowState::Established), 1);
}

#[test]
fn an_outbound_connection_resumes_from_either_side() {
    for rules in [&[][..], &["deny in any"]] {
        let mut firewall = firewall(1);
        rules.iter().for_each(|rule| add(&mut firewall, rule));
        let (data, own) = (tcp(In, 443, 40_000, ACK), tcp(Out, 443, 40_000, ACK));
        // Without a TCP connection the segment counts as forged.
        assert!(!passes(&mut firewall, at(1_000), &data));
        assert!(!passes_connected(&mut firewall, &tcp(In, 443, 40_000, SYN)));
        assert_eq!(firewall.flows().used(), 0);
        assert!(passes_connected(&mut firewall, &data));
        assert_eq!(firewall.flows().count_in_state(FlowState::Established), 1);
        firewall.step(at(5_000));
        assert!(passes_connected(&mut firewall, &own));
        assert!(passes(&mut firewall, at(1_000), &data));
    }
}

#[test]
fn a_listener_that_closed_its_port_leaves_its_connections_alone() {
    let mut firewall = with_open_port(80);
    connect_in(&mut firewall, at(0), 1, 5);
    firewall.close_port(Tenant::KERNEL, protocol::TCP, 80);
    firewall.step(at(1_000));
    let data = with_remote(tcp(In, 5, 80, ACK), 1);
    assert!(!passes(&mut firewall, at(1_000), &data));
    assert!(passes_connected(&mut firewall, &data));
}

#[test]
fn a_deny_rule_ends_matching_flows_immediately() {
    let mut firewall = with_open_port(80);
    for remote in 1..=3 {
        connect_in(&mut firewall, at(0), remote, 5);
        connect_out(&mut firewall, at(0), 10 + remote, 50_000);
    }
    add(&mut firewall, "deny from 198.51.0.2 at 1");
    add(&mut firewall, "deny out tcp to 198.51.0.11");
    assert_eq!(firewall.flows().used(), 4);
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
    assert_eq!(firewall.flows().used(), 4);
    // Other flows are unaffected.
    assert!(passes(
        &mut firewall,
        at(1),
        &with_remote(tcp(In, 5, 80, ACK), 3)
    ));
    assert!(firewall.remove(1).is_some());
    assert!(passes_connected(&mut firewall, &data));
}

#[test]
fn replies_pass_when_outbound_traffic_is_denied() {
    let mut firewall = with_open_port(80);
    add(&mut firewall, "deny out any");
    connect_in(&mut firewall, at(0), 1, 5);
    assert!(!passes(&mut firewall, at(0), &tcp(Out, 80, 50_000, SYN)));
    assert!(!passes(&mut firewall, at(0), &tcp(Out, 80, 50_000, RST)));
    let pong = icmp(Out, 0, 7);
    assert!(!passes(&mut firewall, at(0), &pong));
    assert!(passes(&mut firewall, at(0), &icmp(In, 8, 7)));
    assert!(passes(&mut firewall, at(0), &pong));
    assert_eq!(
        firewall.explain(at(0), &udp(Out, 53, 40_000)).reason,
        VerdictReason::Rule(0)
    );
}
