//! Connections outlive their flows, unless a rule denies them.

use super::rig::*;
use crate::flow::{ACK, RST, SYN};
use crate::{Firewall, Reason, Stage, Verdict};
use rayos_base::tenant::Tenant;
use rayos_socket::packet::Direction::{In, Out};
use rayos_socket::packet::{PacketFacts, protocol};

/// Decides about a segment of a connection that TCP has.
fn goes_on(firewall: &mut Firewall, facts: &PacketFacts) -> bool {
    firewall.check(at(1_000), facts, || true) == Verdict::Allow
}

#[test]
fn a_connection_is_forgotten_after_ten_silent_minutes_and_followed_again() {
    let mut firewall = offered(80);
    connect_in(&mut firewall, at(0), 1, 5);
    assert_eq!(firewall.flows().in_stage(Stage::Established), 1);
    assert_eq!(firewall.next_deadline(), Some(at(600)));
    firewall.step(at(600));
    assert_eq!(
        (firewall.flows().used(), firewall.next_deadline()),
        (0, None)
    );
    // To an open port anything may come, and our answer begins the flow again.
    let data = with_remote(tcp(In, 5, 80, ACK), 1);
    assert!(passes(&mut firewall, at(700), &data));
    let answer = with_remote(tcp(Out, 5, 80, ACK), 1);
    assert!(passes(&mut firewall, at(700), &answer));
    assert_eq!(firewall.flows().in_stage(Stage::Established), 1);
}

#[test]
fn a_connection_that_we_opened_goes_on_whoever_speaks_first() {
    for rules in [&[][..], &["deny in any"]] {
        let mut firewall = firewall(1);
        rules.iter().for_each(|rule| add(&mut firewall, rule));
        let (data, own) = (tcp(In, 443, 40_000, ACK), tcp(Out, 443, 40_000, ACK));
        // TCP knows nothing of it: a stranger's invention.
        assert!(!passes(&mut firewall, at(1_000), &data));
        assert!(!goes_on(&mut firewall, &tcp(In, 443, 40_000, SYN)));
        assert_eq!(firewall.flows().used(), 0);
        assert!(goes_on(&mut firewall, &data));
        assert_eq!(firewall.flows().in_stage(Stage::Established), 1);
        firewall.step(at(5_000));
        assert!(goes_on(&mut firewall, &own));
        assert!(passes(&mut firewall, at(1_000), &data));
    }
}

#[test]
fn a_listener_that_closed_its_port_leaves_its_connections_alone() {
    let mut firewall = offered(80);
    connect_in(&mut firewall, at(0), 1, 5);
    firewall.withdraw(Tenant::KERNEL, protocol::TCP, 80);
    firewall.step(at(1_000));
    let data = with_remote(tcp(In, 5, 80, ACK), 1);
    assert!(!passes(&mut firewall, at(1_000), &data));
    assert!(goes_on(&mut firewall, &data));
}

#[test]
fn a_rule_ends_the_flows_that_it_denies_at_once_and_for_good() {
    let mut firewall = offered(80);
    for remote in 1..=3 {
        connect_in(&mut firewall, at(0), remote, 5);
        connect_out(&mut firewall, at(0), 10 + remote, 50_000);
    }
    add(&mut firewall, "deny from 198.51.0.2 at 1");
    add(&mut firewall, "deny out tcp to 198.51.0.11");
    assert_eq!(firewall.flows().used(), 4);
    assert_eq!(firewall.flows().counts().ended, 2);
    // What TCP still sends to the host does not open the way back.
    let data = with_remote(tcp(In, 5, 80, ACK), 2);
    assert!(goes_on(
        &mut firewall,
        &with_remote(tcp(Out, 5, 80, ACK), 2)
    ));
    assert!(!goes_on(&mut firewall, &data));
    let out = with_remote(tcp(Out, 80, 50_000, ACK), 11);
    assert!(!goes_on(&mut firewall, &out));
    assert_eq!(firewall.flows().used(), 4);
    // The others are not touched.
    assert!(passes(
        &mut firewall,
        at(1),
        &with_remote(tcp(In, 5, 80, ACK), 3)
    ));
    assert!(firewall.remove(1).is_some());
    assert!(goes_on(&mut firewall, &data));
}

#[test]
fn answers_leave_though_nothing_else_may() {
    let mut firewall = offered(80);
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
        Reason::Rule(0)
    );
}
