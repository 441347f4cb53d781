//! A stateful firewall: tracked flows, rules and a default policy.
//!
//! [`Firewall::check`] returns the [`Verdict`] for a packet; [`parser`] reads a [`Rule`] from text.
//!
//! Packets of a tracked flow pass. For any other packet, the first matching rule decides. If no rule matches, the
//! default policy allows all outbound traffic, and inbound traffic that goes to an open port or is essential to IP. An
//! allowed packet starts a flow, so that replies pass.
//!
//! An inbound TCP handshake starts no flow; the first segment that we send on the established connection does. A SYN
//! flood therefore uses no entries, and a connection survives the loss of its flow.
//!
//! Limits: `FIREWALL_RULES_MAX`, `FLOWS_MAX`, `FLOWS_TENANT_MAX`, `FIREWALL_SERVICE_PORTS_MAX`.
//! Invariant: after the rules change, no packet passes on a verdict from the old rules.
//!
//! ```
//! use rayos_base::time::Instant;
//! use rayos_firewall::parser::{parse_packet, parse_rule};
//! use rayos_firewall::{Firewall, FlowLimits, Verdict};
//!
//! let seed = 1;
//! let mut firewall = Firewall::new(seed, FlowLimits::MIN);
//! let syn = parse_packet(&["out", "tcp", "from", "10.0.0.1", "to", "10.0.0.2", "port", "23"]).unwrap();
//! assert_eq!(firewall.check(Instant::ZERO, &syn, || false), Verdict::Allow);
//!
//! let new = parse_rule(&["deny", "out", "tcp", "port", "23"]).unwrap();
//! firewall.add_rule(new.rule, new.number).unwrap();
//! assert_eq!(firewall.check(Instant::ZERO, &syn, || false), Verdict::Deny);
//! ```
#![cfg_attr(target_os = "none", no_std)]
#![forbid(unsafe_code)]
#![warn(unreachable_pub)]

extern crate alloc;
#[macro_use]
extern crate rayos_base;

mod cache;
mod conntrack;
mod decision;
mod flow_table;
mod guard;
pub mod limits;
pub mod parser;
mod policy;
mod rule;
mod rules;
#[cfg(test)]
mod tests;
mod tuple;
pub mod workload;

pub use conntrack::{Flow, FlowKey, FlowState};
pub use decision::{FirewallDecision, VerdictReason};
pub use flow_table::{FlowCounts, FlowLimits, FlowTable};
pub use parser::RuleParseError;
pub use policy::OpenPort;
pub use rayos_socket::address::network_of;
pub use rule::{EndpointMatch, PortRange, Prefix, Rule, Verdict, protocol_name};
pub use rules::{HitCounters, RuleEntry, RuleLookupCounts};
pub use tuple::{PacketTuple, SeededHash};

use crate::limits::FIREWALL_RULES_MAX;
use conntrack::{FlowGrant, SYN, is_initial_syn};
use core::net::IpAddr;
use guard::ThreatGuard;
use policy::{DefaultPolicy, icmp};
use rayos_base::fixed::Full;
use rayos_base::measurement::{MeasurementVisitor, emit_counters};
use rayos_base::metric::Usage;
use rayos_base::tenant::Tenant;
use rayos_base::time::Instant;
use rayos_base::token_bucket::TokenBucket;
use rayos_socket::packet::{Direction, PacketInfo, protocol};
use rules::Rules;

/// The rate limit for echo requests that start a flow. Requests within a tracked flow are not limited.
const ECHO_PER_S: u64 = 1_000;
const ECHO_BURST: u64 = 100;
/// Rate limit for replies to rejected packets; the excess is dropped silently.
const REJECTS_PER_S: u64 = 100;
const REJECTS_BURST: u64 = 20;

pub struct Firewall {
    rules: Rules,
    flows: FlowTable,
    policy: DefaultPolicy,
    echo: TokenBucket,
    rejects: TokenBucket,
    counts: VerdictCounts,
    pub guard: ThreatGuard,
}

/// Verdict counts since boot.
#[derive(Clone, Copy, Debug, Default)]
pub struct VerdictCounts {
    pub allowed: u64,
    pub denied: u64,
    pub rejected: u64,
    /// The number of rejected packets that got no reply because of the rate limit.
    pub rejects_suppressed: u64,
    /// The hits for each reason, in the order of `VerdictReason::NAMES`.
    pub by_reason: [HitCounters; VerdictReason::KINDS],
    pub rules_refused: u64,
}

impl VerdictCounts {
    pub const fn total(&self) -> u64 {
        self.allowed + self.denied + self.rejected
    }
}

impl Firewall {
    /// Allocates the flow table; rules allocate when they are added. The seed must be secret.
    pub fn new(seed: u64, limits: FlowLimits) -> Self {
        Self {
            rules: Rules::new(seed),
            flows: FlowTable::new(seed.rotate_left(32), limits),
            policy: DefaultPolicy::default(),
            echo: TokenBucket::new(ECHO_PER_S, ECHO_BURST),
            rejects: TokenBucket::new(REJECTS_PER_S, REJECTS_BURST),
            counts: VerdictCounts::default(),
            guard: ThreatGuard::new(),
        }
    }

    /// Returns the verdict for a packet and counts it.
    ///
    /// `is_connected` returns whether TCP has a connection between the packet's endpoints. It is called only for
    /// segments that would be denied.
    pub fn check(
        &mut self,
        now: Instant,
        facts: &PacketInfo,
        is_connected: impl Fn() -> bool,
    ) -> Verdict {
        let FirewallDecision {
            mut verdict,
            reason,
        } = self.decide(now, facts, is_connected);
        if verdict == Verdict::Reject && self.rejects.take(now, 1).is_err() {
            self.counts.rejects_suppressed += 1;
            verdict = Verdict::Deny;
        }
        match verdict {
            Verdict::Allow => self.counts.allowed += 1,
            Verdict::Deny => self.counts.denied += 1,
            Verdict::Reject => self.counts.rejected += 1,
        }
        self.counts.by_reason[reason.index()].add(now, facts.bytes);
        if let VerdictReason::Rule(index) = reason {
            self.rules.record_hit(index, now, facts.bytes);
        }
        verdict
    }

    /// Whether a flow between other hosts may be forwarded. Only a rule can forbid it.
    pub fn may_forward(&mut self, now: Instant, tuple: &PacketTuple, bytes: usize) -> bool {
        self.rules.find(tuple).is_none_or(|index| {
            self.rules.record_hit(index, now, bytes);
            self.rules()[index].rule.verdict == Verdict::Allow
        })
    }

    /// Returns a version number that changes whenever the rules change.
    pub const fn rules_version(&self) -> u64 {
        self.rules.version
    }

    /// Returns the decision that `check` would make, without changing any state.
    pub fn dry_run(&self, now: Instant, facts: &PacketInfo) -> FirewallDecision {
        let tuple = PacketTuple::from_packet(facts);
        let key = FlowKey::from_tuple(&tuple);
        let flow = self.flows.find(now, &key);
        let flow = flow.and_then(|slot| self.flows.get(slot));
        if flow.is_some_and(|flow| !flow.is_reopened_by(facts)) {
            return by_default(VerdictReason::Flow);
        }
        if self.is_related(now, facts) {
            return by_default(VerdictReason::Related);
        }
        if let Some((origin, grant)) = self.grant_reply(facts, &key) {
            return grant.decision(origin);
        }
        let index = match self.policy.exemption(facts) {
            Some(applies) => self.rules.find_among(&tuple, applies),
            None => self.rules.find(&tuple),
        };
        self.decision_for(facts, index)
    }

    fn decide(
        &mut self,
        now: Instant,
        facts: &PacketInfo,
        is_connected: impl Fn() -> bool,
    ) -> FirewallDecision {
        let tuple = PacketTuple::from_packet(facts);
        let key = FlowKey::from_tuple(&tuple);
        if let Some(decision) = self.track(now, facts, &key) {
            return decision;
        }
        if self.is_related(now, facts) {
            return by_default(VerdictReason::Related);
        }

        if let Some((origin, grant)) = self.grant_reply(facts, &key) {
            // A SYN-ACK starts no flow, as the handshake may never complete.
            if facts.tcp_flags & SYN == 0 {
                self.flows.insert(now, Flow::new(now, facts, origin, grant));
            }
            return grant.decision(origin);
        }

        let index = match self.policy.exemption(facts) {
            Some(applies) => self.rules.decide_among(&tuple, applies),
            None => self.rules.decide(&tuple),
        };
        let decision = self.decision_for(facts, index);

        if decision.reason == VerdictReason::Echo && self.echo.take(now, 1).is_err() {
            return by_default(VerdictReason::EchoLimit);
        }
        if self.guard.should_drop(now, facts, decision.reason) {
            return by_default(VerdictReason::Threat);
        }

        if decision.verdict != Verdict::Allow {
            return self
                .resume_tracking(now, facts, &key, is_connected)
                .unwrap_or(decision);
        }

        // Loopback replies pass without a flow.
        if decision.reason != VerdictReason::Loopback && starts_flow(facts) {
            let grant = match decision.reason {
                VerdictReason::Rule(index) => FlowGrant::Rule(index),
                _ => FlowGrant::Default,
            };
            let flow = Flow::new(now, facts, facts.direction, grant);
            self.flows.insert(now, flow);
        }
        decision
    }

    fn decision_for(&self, facts: &PacketInfo, index: Option<usize>) -> FirewallDecision {
        match index {
            Some(index) => FirewallDecision {
                verdict: self.rules.entries()[index].rule.verdict,
                reason: VerdictReason::Rule(index),
            },
            None => by_default(self.policy.classify(facts)),
        }
    }

    /// Adds a rule before rule `number`, or at the end if `number` is `None`. Returns the new rule's number.
    pub fn add_rule(&mut self, rule: Rule, number: Option<usize>) -> Result<usize, Full> {
        let index = number.map(|number| number.saturating_sub(1));
        let result = self.rules.add(rule, index);
        self.counts.rules_refused += u64::from(result.is_err());
        self.revalidate_flows();
        Ok(result? + 1)
    }

    /// Replaces the rules. Those that remain keep their hit counters, and flows that are still allowed continue.
    pub fn set_rules(&mut self, rules: &[Rule]) {
        if self
            .rules
            .replace(&rules[..rules.len().min(FIREWALL_RULES_MAX)])
        {
            self.revalidate_flows();
        }
    }

    /// Sets whether the rules are still being loaded. Until then, other machines find every port closed.
    pub const fn set_loading(&mut self, is_loading: bool) {
        self.policy.is_loading = is_loading;
    }

    /// The rules in evaluation order.
    pub fn rules(&self) -> &[RuleEntry] {
        self.rules.entries()
    }

    /// Opens a port for a listener. Reference-counted: each call needs a matching `close_port`.
    pub fn open_port(&mut self, tenant: Tenant, protocol: u8, port: u16) -> Result<(), Full> {
        self.policy.open_port(OpenPort {
            tenant,
            protocol,
            port,
        })
    }

    pub fn close_port(&mut self, tenant: Tenant, protocol: u8, port: u16) {
        self.policy.close_port(OpenPort {
            tenant,
            protocol,
            port,
        });
    }

    pub fn listening_ports(&self) -> impl Iterator<Item = OpenPort> {
        self.policy.open_ports()
    }

    /// Sets whether a DHCP client is running on the interface. DHCP messages are allowed while a client runs.
    pub fn set_dhcp_client(&mut self, interface: usize, is_running: bool) {
        policy::set_bit(&mut self.policy.dhcp_clients, interface, is_running);
    }

    /// Sets whether the interface is a loopback, which only this machine uses. Loopback traffic is allowed unless a
    /// rule that names the interface forbids it.
    pub fn set_loopback(&mut self, interface: usize, is_loopback: bool) {
        policy::set_bit(&mut self.policy.loopbacks, interface, is_loopback);
    }

    /// Removes expired flows.
    pub fn step(&mut self, now: Instant) {
        self.flows.expire(now);
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        self.flows.next_deadline()
    }

    pub const fn counts(&self) -> &VerdictCounts {
        &self.counts
    }

    /// Returns how many rule lookups each path has answered: the verdict cache, the deny list and the search.
    pub const fn lookup_counts(&self) -> RuleLookupCounts {
        self.rules.lookup_counts()
    }

    /// Returns the number of checks that needed no rule search, and the total number of checks.
    pub fn fast_path_hits(&self) -> (u64, u64) {
        let checks = self.counts.total();
        (
            checks - self.rules.lookup_counts().search.min(checks),
            checks,
        )
    }

    /// Turns the fast paths on or off. With them off, every packet outside a flow needs a rule search.
    pub const fn set_fast_paths_enabled(&mut self, is_on: bool) {
        self.rules.has_fast_paths = is_on;
    }

    /// Returns the number of hosts on the deny list and the number of tuples in the verdict cache.
    pub const fn fast_path_occupancy(&self) -> (usize, usize) {
        self.rules.fast_path_used()
    }

    pub const fn flows(&self) -> &FlowTable {
        &self.flows
    }

    pub fn visit_measurements(&self, visit: &mut MeasurementVisitor<'_>) {
        self.flows.counts().visit(&[], visit);
        let counts = &self.counts;
        let help = "Packets by what the firewall decided.";
        let decided = [
            ("allow", counts.allowed),
            ("deny", counts.denied),
            ("reject", counts.rejected),
        ];
        emit_counters(("firewall_packets", help), "verdict", decided, visit);
    }

    pub fn visit_usages(&self, visit: &mut dyn FnMut(&Usage)) {
        let refused = self.counts.rules_refused;
        visit(&usage!(FIREWALL_RULES_MAX, used: self.rules().len(), refused: refused));
        self.flows.visit_usages(visit);
        visit(&self.policy.usage());
    }
}

const fn by_default(reason: VerdictReason) -> FirewallDecision {
    FirewallDecision {
        verdict: reason.default_verdict(),
        reason,
    }
}

/// Whether this packet starts a flow, so that replies pass.
fn starts_flow(facts: &PacketInfo) -> bool {
    let is_unicast =
        !is_multicast_or_broadcast(facts.destination) && !facts.source.is_unspecified();
    match facts.protocol {
        protocol::TCP => facts.direction == Direction::Out && is_initial_syn(facts),
        protocol::ICMP => facts.icmp_type == icmp::ECHO_REQUEST && is_unicast,
        protocol::ICMPV6 => facts.icmp_type == icmp::ECHO_REQUEST_V6 && is_unicast,
        _ => is_unicast,
    }
}

fn is_multicast_or_broadcast(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => address.is_multicast() || address.is_broadcast(),
        IpAddr::V6(address) => address.is_multicast(),
    }
}
