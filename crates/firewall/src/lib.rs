//! The firewall: decides about packets by flows, rules and a default.
//!
//! A packet of a known flow passes. Otherwise the first matching rule decides, and without
//! one the default: out is allowed, in is what services offer and what IP itself needs.
//! What is allowed begins a flow, so that the answers pass.
//!
//! A TCP handshake from outside begins none: the flow starts with the first segment that
//! our own TCP sends in the open connection. So a flood of handshakes costs no room here,
//! and a connection whose flow was forgotten goes on.
//!
//! Limits: `FIREWALL_RULES_MAX`, `FLOWS_MAX`, `FLOWS_TENANT_MAX`, `FIREWALL_OFFERS_MAX`.
//! Invariant: after a change of rules no packet passes by what an older list said.
#![cfg_attr(target_os = "none", no_std)]
#![forbid(unsafe_code)]

extern crate alloc;
#[macro_use]
extern crate rayos_base;

mod chains;
mod decision;
mod flow;
mod flow_table;
mod follow;
mod guard;
mod policy;
mod rule;
mod rules;
mod search;
mod shares;
mod table;
#[cfg(test)]
mod tests;
mod tuple;
mod word_error;
pub mod words;
pub mod workload;

pub use decision::{Decision, Reason};
pub use flow::{Flow, FlowKey, Stage};
pub use flow_table::{FlowCounts, FlowTable};
pub use policy::Offer;
pub use rayos_socket::address::network_of;
pub use rule::{PortRange, Prefix, Rule, Side, Verdict, protocol_name};
pub use rules::{Entry, Hits, PathCounts};
pub use tuple::{Hash, Tuple};
pub use word_error::WordError;

use core::net::IpAddr;
use flow::{Grant, SYN, is_first};
use guard::Guard;
use policy::{Policy, icmp};
use rayos_base::fixed::Full;
use rayos_base::limits::FIREWALL_RULES_MAX;
use rayos_base::measurement::{Visit, count_each};
use rayos_base::metric::Usage;
use rayos_base::tenant::Tenant;
use rayos_base::time::Instant;
use rayos_base::token_bucket::TokenBucket;
use rayos_socket::packet::{Direction, PacketFacts, protocol};
use rules::Rules;

/// Echo requests that are answered: enough for every honest ping, too few for a reflector.
const ECHO_PER_S: u64 = 1_000;
const ECHO_BURST: u64 = 100;
/// Answers to what is rejected; more is dropped without a word.
const REJECTS_PER_S: u64 = 100;
const REJECTS_BURST: u64 = 20;

pub struct Firewall {
    rules: Rules,
    flows: FlowTable,
    policy: Policy,
    echo: TokenBucket,
    rejects: TokenBucket,
    counts: Counts,
    pub guard: Guard,
}

/// What a person can change.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Change {
    Add(words::NewRule),
    Remove {
        number: usize,
    },
    /// Ends the flows with a remote address.
    Forget(words::Remote),
}

/// What was decided since boot.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counts {
    pub allowed: u64,
    pub denied: u64,
    pub rejected: u64,
    /// Dropped silently, because too many were rejected.
    pub rejects_silenced: u64,
    /// In the order of `Reason::NAMES`.
    pub by_reason: [Hits; Reason::KINDS],
    pub rules_refused: u64,
}

impl Counts {
    pub const fn checks(&self) -> u64 {
        self.allowed + self.denied + self.rejected
    }
}

impl Firewall {
    /// Takes the memory for its flows; rules take theirs when they are added. The seed must be secret.
    pub fn new(seed: u64, memory_bytes: u64) -> Self {
        Self {
            rules: Rules::new(seed),
            flows: FlowTable::new(seed.rotate_left(32), memory_bytes),
            policy: Policy::new(),
            echo: TokenBucket::new(ECHO_PER_S, ECHO_BURST),
            rejects: TokenBucket::new(REJECTS_PER_S, REJECTS_BURST),
            counts: Counts::default(),
            guard: Guard::new(),
        }
    }

    /// Decides about a packet and counts it.
    ///
    /// `is_connected` says whether our TCP has a connection between the packet's ends. It
    /// is asked only about segments that would be denied.
    pub fn check(
        &mut self,
        now: Instant,
        facts: &PacketFacts,
        is_connected: impl Fn() -> bool,
    ) -> Verdict {
        let Decision {
            mut verdict,
            reason,
        } = self.decide(now, facts, is_connected);
        if verdict == Verdict::Reject && self.rejects.take(now, 1).is_err() {
            self.counts.rejects_silenced += 1;
            verdict = Verdict::Deny;
        }
        match verdict {
            Verdict::Allow => self.counts.allowed += 1,
            Verdict::Deny => self.counts.denied += 1,
            Verdict::Reject => self.counts.rejected += 1,
        }
        self.counts.by_reason[reason.kind()].add(now, facts.bytes);
        if let Reason::Rule(place) = reason {
            self.rules.count(place, now, facts.bytes);
        }
        verdict
    }

    /// May a flow between others be forwarded? Only a rule forbids it.
    pub fn forwards(&mut self, now: Instant, tuple: &Tuple, bytes: usize) -> bool {
        self.rules.find(tuple).is_none_or(|place| {
            self.rules.count(place, now, bytes);
            self.rules()[place].rule.verdict == Verdict::Allow
        })
    }

    /// Changes when the rules do.
    pub const fn version(&self) -> u64 {
        self.rules.version
    }

    /// What `check` would say, without counting or remembering anything.
    pub fn explain(&self, now: Instant, facts: &PacketFacts) -> Decision {
        let tuple = Tuple::of(facts);
        let key = FlowKey::of(&tuple);
        let flow = self.flows.find(now, &key);
        let flow = flow.and_then(|slot| self.flows.get(slot));
        if flow.is_some_and(|flow| !flow.is_begun_anew_by(facts)) {
            return by_default(Reason::Flow);
        }
        if self.is_related(now, facts) {
            return by_default(Reason::Related);
        }
        if let Some((began, grant)) = self.reply(facts, &key) {
            return grant.decision(began);
        }
        let place = match self.policy.exemption(facts) {
            Some(counts) => self.rules.find_among(&tuple, counts),
            None => self.rules.find(&tuple),
        };
        self.judge(facts, place)
    }

    fn decide(
        &mut self,
        now: Instant,
        facts: &PacketFacts,
        is_connected: impl Fn() -> bool,
    ) -> Decision {
        let tuple = Tuple::of(facts);
        let key = FlowKey::of(&tuple);
        if let Some(decision) = self.follow(now, facts, &key) {
            return decision;
        }
        if self.is_related(now, facts) {
            return by_default(Reason::Related);
        }
        if let Some((began, grant)) = self.reply(facts, &key) {
            // What answers a handshake may be all that comes of it.
            if facts.tcp_flags & SYN == 0 {
                self.flows.insert(now, Flow::new(now, facts, began, grant));
            }
            return grant.decision(began);
        }
        let place = match self.policy.exemption(facts) {
            Some(counts) => self.rules.decide_among(&tuple, counts),
            None => self.rules.decide(&tuple),
        };
        let decision = self.judge(facts, place);
        if decision.reason == Reason::Echo && self.echo.take(now, 1).is_err() {
            return by_default(Reason::EchoLimit);
        }
        if self.guard.keeps_out(now, facts, decision.reason) {
            return Decision {
                verdict: Verdict::Deny,
                reason: Reason::Threat,
            };
        }
        if decision.verdict != Verdict::Allow {
            return self
                .rejoin(now, facts, &key, is_connected)
                .unwrap_or(decision);
        }
        // On the loopback answers pass by themselves.
        if decision.reason != Reason::Inside && begins_flow(facts) {
            let grant = match decision.reason {
                Reason::Rule(place) => Grant::Rule(place),
                _ => Grant::Default,
            };
            let flow = Flow::new(now, facts, facts.direction, grant);
            self.flows.insert(now, flow);
        }
        decision
    }

    fn judge(&self, facts: &PacketFacts, place: Option<usize>) -> Decision {
        match place {
            Some(place) => Decision {
                verdict: self.rules.entries()[place].rule.verdict,
                reason: Reason::Rule(place),
            },
            None => by_default(self.policy.judge(facts)),
        }
    }

    /// Adds a rule before the one with this number, or at the end; says its number.
    pub fn add(&mut self, rule: Rule, number: Option<usize>) -> Result<usize, Full> {
        let place = number.map(|number| number.saturating_sub(1));
        let result = self.rules.add(rule, place);
        self.counts.rules_refused += u64::from(result.is_err());
        self.review_flows();
        Ok(result? + 1)
    }

    /// Removes the rule with this number, counted from 1; `None` when there is none.
    pub fn remove(&mut self, number: usize) -> Option<Entry> {
        let entry = self.rules.remove(number.checked_sub(1)?)?;
        self.review_flows();
        Some(entry)
    }

    /// The rules in their order.
    pub fn rules(&self) -> &[Entry] {
        self.rules.entries()
    }

    /// A service listens: its port is open to the outside until it was withdrawn as often
    /// as it was offered.
    pub fn offer(&mut self, tenant: Tenant, protocol: u8, port: u16) -> Result<(), Full> {
        self.policy.offer(Offer {
            tenant,
            protocol,
            port,
        })
    }

    pub fn withdraw(&mut self, tenant: Tenant, protocol: u8, port: u16) {
        self.policy.withdraw(Offer {
            tenant,
            protocol,
            port,
        });
    }

    pub fn offers(&self) -> impl Iterator<Item = Offer> {
        self.policy.offers()
    }

    /// While a DHCP client runs on an interface, its messages pass.
    pub fn set_dhcp_client(&mut self, interface: usize, is_running: bool) {
        self.policy.set_dhcp_client(interface, is_running);
    }

    /// Allows everything on an interface that only this machine uses: the loopback. Only
    /// rules that name the interface apply there.
    pub fn set_inside(&mut self, interface: usize, is_inside: bool) {
        self.policy.set_inside(interface, is_inside);
    }

    pub fn is_inside(&self, interface: usize) -> bool {
        self.policy.is_inside(interface)
    }

    pub fn apply(&mut self, change: Change) -> Result<(), &'static str> {
        match change {
            Change::Add(new) => match self.add(new.rule, new.number) {
                Ok(_) => Ok(()),
                Err(Full) => Err("the list of rules is full; remove one first"),
            },
            Change::Remove { number } => match self.remove(number) {
                Some(_) => Ok(()),
                None => Err("no rule has that number any more; see firewall list"),
            },
            Change::Forget(remote) => {
                self.forget(&remote);
                Ok(())
            }
        }
    }

    /// Forgets flows whose time is over.
    pub fn step(&mut self, now: Instant) {
        self.flows.expire(now);
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        self.flows.next_deadline()
    }

    pub const fn counts(&self) -> &Counts {
        &self.counts
    }

    /// How rules were found where no flow was.
    pub const fn paths(&self) -> PathCounts {
        self.rules.paths()
    }

    /// Checks that needed no search, and all of them.
    pub fn fast_path(&self) -> (u64, u64) {
        let checks = self.counts.checks();
        (checks - self.rules.paths().search.min(checks), checks)
    }

    /// Without them, the rules are searched for every packet outside a flow.
    pub const fn set_fast_paths(&mut self, is_on: bool) {
        self.rules.has_fast_paths = is_on;
    }

    /// Hosts on the deny list, and tuples in the table of verdicts.
    pub const fn fast_path_used(&self) -> (usize, usize) {
        self.rules.fast_path_used()
    }

    pub const fn flows(&self) -> &FlowTable {
        &self.flows
    }

    pub fn visit_measurements(&self, visit: &mut Visit<'_>) {
        self.flows.counts().visit(&[], visit);
        let (counts, help) = (&self.counts, "Packets by what the firewall decided.");
        let decided = [
            ("allow", counts.allowed),
            ("deny", counts.denied),
            ("reject", counts.rejected),
        ];
        count_each(("firewall_packets", help), "verdict", decided, visit);
    }

    pub fn visit_usages(&self, visit: &mut dyn FnMut(&Usage)) {
        visit(
            &Usage::of("FIREWALL_RULES_MAX", FIREWALL_RULES_MAX)
                .used(self.rules().len() as u64)
                .refused(self.counts.rules_refused),
        );
        self.flows.visit_usages(visit);
        visit(&self.policy.usage());
    }
}

const fn by_default(reason: Reason) -> Decision {
    Decision {
        verdict: reason.default_verdict(),
        reason,
    }
}

/// Does the flow that answers need begin with this packet?
fn begins_flow(facts: &PacketFacts) -> bool {
    let is_between_two = !is_for_many(facts.destination) && !facts.source.is_unspecified();
    match facts.protocol {
        protocol::TCP => facts.direction == Direction::Out && is_first(facts),
        protocol::ICMP => facts.icmp_type == icmp::ECHO_REQUEST && is_between_two,
        protocol::ICMPV6 => facts.icmp_type == icmp::ECHO_REQUEST_V6 && is_between_two,
        _ => is_between_two,
    }
}

fn is_for_many(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => address.is_multicast() || address.is_broadcast(),
        IpAddr::V6(address) => address.is_multicast(),
    }
}
