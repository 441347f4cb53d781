//! Connection tracking: refreshing, resuming and ending flows.
//!
//! Packets keep a flow alive, flows of live TCP connections are recreated on demand, and flows that the rules deny are
//! removed.

use crate::decision::{FirewallDecision, VerdictReason};
use crate::flow::{Flow, FlowKey, Grant, RST, is_initial_syn};
use crate::parser::RemoteFilter;
use crate::policy::{OpenPort, icmp};
use crate::rule::Verdict;
use crate::{Firewall, by_default};
use rayos_base::time::Instant;
use rayos_socket::packet::{Direction, EPHEMERAL_PORT_FIRST, PacketFacts, protocol};

impl Firewall {
    /// Allows a packet that belongs to a tracked flow.
    pub(crate) fn track(
        &mut self,
        now: Instant,
        facts: &PacketFacts,
        key: &FlowKey,
    ) -> Option<FirewallDecision> {
        let slot = self.flows.find(now, key)?;
        let flow = self.flows.get(slot)?;
        if flow.is_reopened_by(facts) {
            self.flows.end(slot);
            return None;
        }
        let grant = flow.grant;
        self.flows.update(slot, |flow| flow.on_packet(now, facts));
        if let Grant::Rule(index) = grant {
            self.rules.record_hit(index, now, facts.bytes);
        }
        Some(by_default(VerdictReason::Flow))
    }

    /// The origin and grant for an outbound segment of an untracked TCP connection.
    pub(crate) fn grant_reply(
        &self,
        facts: &PacketFacts,
        key: &FlowKey,
    ) -> Option<(Direction, Grant)> {
        let is_out = facts.protocol == protocol::TCP && facts.direction == Direction::Out;
        let is_reply = is_out && !is_initial_syn(facts) && facts.tcp_flags & RST == 0;
        (is_reply && !self.policy.is_loopback(facts.interface))
            .then(|| self.grant_connection(key))
            .flatten()
    }

    /// Resumes tracking when a segment arrives for a connection whose flow was dropped.
    pub(crate) fn resume_tracking(
        &mut self,
        now: Instant,
        facts: &PacketFacts,
        key: &FlowKey,
        is_connected: impl Fn() -> bool,
    ) -> Option<FirewallDecision> {
        let is_in = facts.protocol == protocol::TCP && facts.direction == Direction::In;
        if !is_in || is_initial_syn(facts) || !is_connected() {
            return None;
        }
        let (origin, grant) = self.grant_connection(key)?;
        self.flows.insert(now, Flow::new(now, facts, origin, grant));
        Some(by_default(VerdictReason::Flow))
    }

    /// The origin and grant of an existing TCP connection; `None` if it is denied.
    fn grant_connection(&self, key: &FlowKey) -> Option<(Direction, Grant)> {
        // Services listen below the ephemeral port range.
        let is_outbound =
            key.local.port >= EPHEMERAL_PORT_FIRST && !self.policy.is_open(&local_port(key));
        let origin = if is_outbound {
            Direction::Out
        } else {
            Direction::In
        };
        Some((origin, self.grant(key, origin, true)?))
    }

    /// The grant for a flow under the current rules; `None` if it is denied.
    ///
    /// Closing a listener does not affect its connections, so a flow that the default policy once allowed stays
    /// allowed.
    fn grant(&self, key: &FlowKey, origin: Direction, was_default: bool) -> Option<Grant> {
        match self.rules.find(&key.tuple(origin)) {
            Some(index) => {
                let is_allowed = self.rules.entries()[index].rule.verdict == Verdict::Allow;
                is_allowed.then_some(Grant::Rule(index))
            }
            None => {
                let is_out = origin == Direction::Out;
                let is_allowed = is_out || was_default || self.policy.is_open(&local_port(key));
                is_allowed.then_some(Grant::Default)
            }
        }
    }

    /// Whether the packet is an ICMP error about a tracked flow.
    pub(crate) fn is_related(&self, now: Instant, facts: &PacketFacts) -> bool {
        let is_icmp = matches!(facts.protocol, protocol::ICMP | protocol::ICMPV6);
        facts.quoted.is_some_and(|quoted| {
            is_icmp
                && icmp::is_error(facts.icmp_type, facts.protocol == protocol::ICMPV6)
                && self
                    .flows
                    .find(now, &FlowKey::of_quoted(facts, &quoted))
                    .is_some()
        })
    }

    /// Removes the flows that the rules now deny, and updates the grants of the rest.
    pub(crate) fn revalidate_flows(&mut self) {
        for slot in 0..self.flows.capacity() as u16 {
            let Some(flow) = self.flows.get(slot) else {
                continue;
            };
            match self.grant(&flow.key, flow.origin, flow.grant == Grant::Default) {
                Some(grant) => self.flows.set_grant(slot, grant),
                None => self.flows.end(slot),
            }
        }
    }

    /// Removes all flows that match `remote`.
    pub fn remove_flows(&mut self, remote: &RemoteFilter) {
        for slot in 0..self.flows.capacity() as u16 {
            let flow = self.flows.get(slot);
            if flow.is_some_and(|flow| remote.contains(&flow.key.remote)) {
                self.flows.end(slot);
            }
        }
    }
}

impl Grant {
    /// The decision for the packet that starts a flow.
    pub(crate) const fn decision(self, origin: Direction) -> FirewallDecision {
        match (self, origin) {
            (Self::Rule(index), _) => FirewallDecision {
                verdict: Verdict::Allow,
                reason: VerdictReason::Rule(index),
            },
            (Self::Default, Direction::In) => by_default(VerdictReason::OpenPort),
            (Self::Default, Direction::Out) => by_default(VerdictReason::Outbound),
        }
    }
}

/// The local port of a flow.
const fn local_port(key: &FlowKey) -> OpenPort {
    OpenPort {
        tenant: key.tenant,
        protocol: key.protocol,
        port: key.local.port,
    }
}
