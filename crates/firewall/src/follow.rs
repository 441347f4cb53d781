//! Which flows go on, and which end.
//!
//! Those with packets go on, those that TCP remembers for us begin again, and those that the
//! rules deny end.

use crate::decision::{Decision, Reason};
use crate::flow::{Flow, FlowKey, Grant, RST, is_first};
use crate::policy::{Offer, icmp};
use crate::rule::Verdict;
use crate::words::Remote;
use crate::{Firewall, by_default};
use rayos_base::time::Instant;
use rayos_socket::packet::{CLIENT_PORT_FIRST, Direction, PacketFacts, protocol};

impl Firewall {
    /// Passes a packet of a flow that is followed.
    pub(crate) fn follow(
        &mut self,
        now: Instant,
        facts: &PacketFacts,
        key: &FlowKey,
    ) -> Option<Decision> {
        let slot = self.flows.find(now, key)?;
        let flow = self.flows.get(slot)?;
        if flow.is_begun_anew_by(facts) {
            self.flows.end(slot);
            return None;
        }
        let grant = flow.grant;
        self.flows.update(slot, |flow| flow.on_packet(now, facts));
        if let Grant::Rule(place) = grant {
            self.rules.count(place, now, facts.bytes);
        }
        Some(by_default(Reason::Flow))
    }

    /// What allows a segment that our TCP sends in a connection that is not followed.
    pub(crate) fn reply(&self, facts: &PacketFacts, key: &FlowKey) -> Option<(Direction, Grant)> {
        let is_out = facts.protocol == protocol::TCP && facts.direction == Direction::Out;
        let is_reply = is_out && !is_first(facts) && facts.tcp_flags & RST == 0;
        (is_reply && !self.policy.is_inside(facts.interface))
            .then(|| self.grant_connection(key))
            .flatten()
    }

    /// Follows a connection again whose peer has sent something after its flow was forgotten.
    pub(crate) fn rejoin(
        &mut self,
        now: Instant,
        facts: &PacketFacts,
        key: &FlowKey,
        is_connected: impl Fn() -> bool,
    ) -> Option<Decision> {
        let is_in = facts.protocol == protocol::TCP && facts.direction == Direction::In;
        if !is_in || is_first(facts) || !is_connected() {
            return None;
        }
        let (began, grant) = self.grant_connection(key)?;
        self.flows.insert(now, Flow::new(now, facts, began, grant));
        Some(by_default(Reason::Flow))
    }

    /// Who opened a connection that our TCP has, and what allows it, if anything does.
    fn grant_connection(&self, key: &FlowKey) -> Option<(Direction, Grant)> {
        // Services listen on lower ports than those that our own connections get.
        let is_ours = key.local.port >= CLIENT_PORT_FIRST && !self.policy.is_offered(&offer(key));
        let began = if is_ours {
            Direction::Out
        } else {
            Direction::In
        };
        Some((began, self.grant(key, began, true)?))
    }

    /// What allows a flow under the rules as they are now, if anything does.
    ///
    /// A listener that closes its port leaves its connections alone, so what the default
    /// has allowed before stays allowed.
    fn grant(&self, key: &FlowKey, began: Direction, was_default: bool) -> Option<Grant> {
        match self.rules.find(&key.tuple(began)) {
            Some(place) => {
                let is_allowed = self.rules.entries()[place].rule.verdict == Verdict::Allow;
                is_allowed.then_some(Grant::Rule(place))
            }
            None => {
                let is_out = began == Direction::Out;
                let is_allowed = is_out || was_default || self.policy.is_offered(&offer(key));
                is_allowed.then_some(Grant::Default)
            }
        }
    }

    /// Is it an ICMP error about a packet of a flow that is followed?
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

    /// Ends the flows that the rules deny now, and notes what allows the others.
    pub(crate) fn review_flows(&mut self) {
        for slot in 0..self.flows.capacity() as u16 {
            let Some(flow) = self.flows.get(slot) else {
                continue;
            };
            match self.grant(&flow.key, flow.began, flow.grant == Grant::Default) {
                Some(grant) => self.flows.set_grant(slot, grant),
                None => self.flows.end(slot),
            }
        }
    }

    /// Ends all flows with a remote address.
    pub fn forget(&mut self, remote: &Remote) {
        for slot in 0..self.flows.capacity() as u16 {
            let flow = self.flows.get(slot);
            if flow.is_some_and(|flow| remote.contains(&flow.key.remote)) {
                self.flows.end(slot);
            }
        }
    }
}

impl Grant {
    /// The decision about a packet of a flow that has just begun.
    pub(crate) const fn decision(self, began: Direction) -> Decision {
        match (self, began) {
            (Self::Rule(place), _) => Decision {
                verdict: Verdict::Allow,
                reason: Reason::Rule(place),
            },
            (Self::Default, Direction::In) => by_default(Reason::Offer),
            (Self::Default, Direction::Out) => by_default(Reason::Outbound),
        }
    }
}

/// The port of this machine that a flow uses.
const fn offer(key: &FlowKey) -> Offer {
    Offer {
        tenant: key.tenant,
        protocol: key.protocol,
        port: key.local.port,
    }
}
