//! Connection tracking: the state and life cycle of a flow.
//!
//! Packets keep a flow alive, flows of live TCP connections are recreated on demand, and flows that the rules deny are
//! removed.

use crate::decision::{FirewallDecision, VerdictReason};
use crate::flow_table::FlowOwner;
use crate::parser::RemoteFilter;
use crate::policy::{OpenPort, icmp};
use crate::rule::Verdict;
use crate::tuple::PacketTuple;
use crate::{Firewall, by_default};
use rayos_base::tenant::Tenant;
use rayos_base::time::{Duration, Instant};
use rayos_socket::packet::{
    Direction, EPHEMERAL_PORT_FIRST, Endpoint, PacketInfo, QuotedPacket, protocol,
};

/// Bits of the flags in a TCP header.
pub(crate) const FIN: u8 = 0x01;
pub(crate) const SYN: u8 = 0x02;
pub(crate) const RST: u8 = 0x04;
pub(crate) const ACK: u8 = 0x10;

impl Firewall {
    /// Allows a packet that belongs to a tracked flow.
    pub(crate) fn track(
        &mut self,
        now: Instant,
        facts: &PacketInfo,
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
        if let FlowGrant::Rule(index) = grant {
            self.rules.record_hit(index, now, facts.bytes);
        }
        Some(by_default(VerdictReason::Flow))
    }

    /// Checks an outbound segment of an untracked TCP connection. Returns which side opened the connection and why the
    /// connection is allowed.
    pub(crate) fn grant_reply(
        &self,
        facts: &PacketInfo,
        key: &FlowKey,
    ) -> Option<(Direction, FlowGrant)> {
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
        facts: &PacketInfo,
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

    /// Returns which side opened an existing TCP connection and why it is allowed, or `None` if it is denied.
    fn grant_connection(&self, key: &FlowKey) -> Option<(Direction, FlowGrant)> {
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

    /// Returns why the current rules allow a flow, or `None` if they deny it.
    ///
    /// Closing a listener does not affect its connections, so a flow that the default policy once allowed stays
    /// allowed.
    fn grant(&self, key: &FlowKey, origin: Direction, was_default: bool) -> Option<FlowGrant> {
        match self.rules.find(&key.tuple(origin)) {
            Some(index) => {
                let is_allowed = self.rules.entries()[index].rule.verdict == Verdict::Allow;
                is_allowed.then_some(FlowGrant::Rule(index))
            }
            None => {
                let is_out = origin == Direction::Out;
                let is_allowed = is_out || was_default || self.policy.is_open(&local_port(key));
                is_allowed.then_some(FlowGrant::Default)
            }
        }
    }

    /// Whether the packet is an ICMP error about a tracked flow.
    pub(crate) fn is_related(&self, now: Instant, facts: &PacketInfo) -> bool {
        let is_icmp = matches!(facts.protocol, protocol::ICMP | protocol::ICMPV6);
        facts.quoted.is_some_and(|quoted| {
            is_icmp
                && icmp::is_error(facts.icmp_type, facts.protocol == protocol::ICMPV6)
                && self
                    .flows
                    .find(now, &FlowKey::from_quoted(facts, &quoted))
                    .is_some()
        })
    }

    /// Removes the flows that the rules now deny, and updates the grants of the rest.
    pub(crate) fn revalidate_flows(&mut self) {
        for slot in self.flows.indexes() {
            let Some(flow) = self.flows.get(slot) else {
                continue;
            };
            match self.grant(&flow.key, flow.origin, flow.grant == FlowGrant::Default) {
                Some(grant) => self.flows.set_grant(slot, grant),
                None => self.flows.end(slot),
            }
        }
    }

    /// Removes all flows that match `remote`.
    pub fn remove_flows(&mut self, remote: &RemoteFilter) {
        for slot in self.flows.indexes() {
            let flow = self.flows.get(slot);
            if flow.is_some_and(|flow| remote.contains(&flow.key.remote)) {
                self.flows.end(slot);
            }
        }
    }
}

impl FlowGrant {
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

/// Identifies a flow regardless of packet direction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FlowKey {
    pub interface: usize,
    pub tenant: Tenant,
    pub protocol: u8,
    pub local: Endpoint,
    pub remote: Endpoint,
}

named_enum! {
    /// The state of a flow, which determines its idle timeout.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum FlowState {
        /// An outbound TCP connection still in its handshake.
        Opening => "opening",
        Established => "established",
        /// A TCP connection that one end has closed.
        HalfClosed => "half closed",
        /// A TCP connection that both ends have closed, or that was reset.
        Closing => "closing",
        /// A non-TCP flow with no reply yet, or only a brief exchange.
        Query => "query",
        /// A non-TCP flow with sustained traffic in both directions.
        Stream => "stream",
    }
}

impl FlowState {
    /// How long a flow may be idle before it expires.
    pub const fn idle_timeout(self) -> Duration {
        match self {
            Self::Opening | Self::Query => Duration::from_secs(30),
            Self::Closing => Duration::from_secs(60),
            Self::HalfClosed => Duration::from_secs(4 * 60),
            // TCP has its own state, so connections survive the expiry of their flows.
            Self::Established => Duration::from_secs(10 * 60),
            // RFC 4787, REQ-5 requires a timeout of at least 2 minutes.
            Self::Stream => Duration::from_secs(3 * 60),
        }
    }
}

/// The reason that a flow is allowed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FlowGrant {
    /// The rule at this index.
    Rule(usize),
    Default,
}

#[derive(Clone, Copy, Debug)]
pub struct Flow {
    pub key: FlowKey,
    /// `Out` if this machine started the flow.
    pub origin: Direction,
    pub started_at: Instant,
    pub grant: FlowGrant,
    pub last_at: Instant,
    pub packets: u64,
    pub bytes: u64,
    progress: Progress,
}

#[derive(Clone, Copy, Debug, Default)]
struct Progress {
    /// For TCP, whether the handshake is complete. For other protocols, whether a reply has been seen.
    is_open: bool,
    /// Whether a FIN was seen, indexed by `Direction`.
    has_fin: [bool; 2],
    is_reset: bool,
    /// Whether a flow other than TCP was still exchanging packets after `STREAM_AFTER`.
    has_lasted: bool,
}

/// An exchange shorter than this is a query rather than a stream.
const STREAM_AFTER: Duration = Duration::from_secs(2);

impl FlowKey {
    pub const fn from_tuple(tuple: &PacketTuple) -> Self {
        let source = Endpoint::new(tuple.source, tuple.source_port);
        let destination = Endpoint::new(tuple.destination, tuple.destination_port);
        let (local, remote) = match tuple.direction {
            Direction::In => (destination, source),
            Direction::Out => (source, destination),
        };
        Self {
            interface: tuple.interface,
            tenant: tuple.tenant,
            protocol: tuple.protocol,
            local,
            remote,
        }
    }

    /// Returns the key of the packet that an ICMP error quotes. The quoted packet travelled in the opposite direction
    /// to the error.
    pub(crate) const fn from_quoted(facts: &PacketInfo, quoted: &QuotedPacket) -> Self {
        let direction = match facts.direction {
            Direction::In => Direction::Out,
            Direction::Out => Direction::In,
        };
        Self::from_tuple(&PacketTuple {
            direction,
            interface: facts.interface,
            tenant: facts.tenant,
            source: quoted.source,
            destination: quoted.destination,
            protocol: quoted.protocol,
            source_port: quoted.source_port,
            destination_port: quoted.destination_port,
        })
    }

    /// The tuple of the flow's packets in `direction`.
    pub(crate) const fn tuple(&self, direction: Direction) -> PacketTuple {
        let (source, destination) = match direction {
            Direction::In => (self.remote, self.local),
            Direction::Out => (self.local, self.remote),
        };
        PacketTuple {
            direction,
            interface: self.interface,
            tenant: self.tenant,
            source: source.address,
            destination: destination.address,
            protocol: self.protocol,
            source_port: source.port,
            destination_port: destination.port,
        }
    }
}

impl Flow {
    /// Creates a flow from a packet. `origin` may differ from the packet's direction if the TCP connection predates the
    /// flow.
    pub(crate) fn new(
        now: Instant,
        facts: &PacketInfo,
        origin: Direction,
        grant: FlowGrant,
    ) -> Self {
        let mut flow = Self {
            key: FlowKey::from_tuple(&PacketTuple::from_packet(facts)),
            origin,
            started_at: now,
            grant,
            last_at: now,
            packets: 0,
            bytes: 0,
            progress: Progress::default(),
        };
        flow.on_packet(now, facts);
        flow
    }

    /// Updates the counters and state for a packet.
    pub(crate) fn on_packet(&mut self, now: Instant, facts: &PacketInfo) {
        self.packets += 1;
        self.bytes += facts.bytes as u64;
        self.last_at = self.last_at.max(now);
        let progress = &mut self.progress;
        let flags = facts.tcp_flags;
        if self.key.protocol != protocol::TCP {
            progress.is_open |= facts.direction != self.origin;
            progress.has_lasted |= progress.is_open && now.since(self.started_at) >= STREAM_AFTER;
        } else if flags & RST != 0 {
            progress.is_reset = true;
        } else {
            // Our TCP is still sending, which means that it rejected the reset (RFC 5961).
            if facts.direction == Direction::Out && flags & SYN == 0 {
                progress.is_reset = false;
            }
            progress.is_open |= flags & SYN == 0;
            progress.has_fin[facts.direction as usize] |= flags & FIN != 0;
        }
    }

    /// Whether this packet opens a new connection between the same endpoints.
    pub(crate) fn is_reopened_by(&self, facts: &PacketInfo) -> bool {
        is_initial_syn(facts) && self.state() == FlowState::Closing
    }

    pub const fn state(&self) -> FlowState {
        let progress = self.progress;
        match (progress.is_reset, progress.has_fin, progress.is_open) {
            _ if progress.has_lasted => FlowState::Stream,
            _ if self.key.protocol != protocol::TCP => FlowState::Query,
            (true, ..) | (_, [true, true], _) => FlowState::Closing,
            (_, _, false) => FlowState::Opening,
            (_, [false, false], true) => FlowState::Established,
            (_, _, true) => FlowState::HalfClosed,
        }
    }

    /// The remote address or local tenant that started the flow and is charged for it.
    pub(crate) const fn owner(&self) -> FlowOwner {
        match self.origin {
            Direction::In => FlowOwner::Remote(self.key.remote.address),
            Direction::Out => FlowOwner::Tenant(self.key.tenant),
        }
    }

    pub(crate) fn expires_at(&self) -> Instant {
        self.last_at + self.state().idle_timeout()
    }
}

/// Whether the packet is a TCP SYN without ACK.
pub(crate) const fn is_initial_syn(facts: &PacketInfo) -> bool {
    facts.protocol == protocol::TCP && facts.tcp_flags & (SYN | ACK) == SYN
}
