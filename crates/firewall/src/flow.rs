//! One flow: who began it, what state it is in, and how long it may be silent.

use crate::shares::FlowOwner;
use crate::tuple::Tuple;
use rayos_base::tenant::Tenant;
use rayos_base::time::{Duration, Instant};
use rayos_socket::packet::{Direction, Endpoint, PacketFacts, QuotedPacket, protocol};

/// Bits of the flags in a TCP header.
pub const FIN: u8 = 0x01;
pub const SYN: u8 = 0x02;
pub const RST: u8 = 0x04;
pub const ACK: u8 = 0x10;

/// What packets of one flow have in common, whichever way they go.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FlowKey {
    pub interface: usize,
    pub tenant: Tenant,
    pub protocol: u8,
    pub local: Endpoint,
    pub remote: Endpoint,
}

/// How far a flow is: this decides how long it may be silent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FlowState {
    /// A TCP connection that we open and that is not answered yet.
    Opening,
    Established,
    /// A TCP connection that one end has closed.
    HalfClosed,
    /// A TCP connection that both ends have closed, or that was reset.
    Closing,
    /// Something other than TCP: no answer yet, or only for a moment.
    Query,
    /// Something other than TCP that goes on in both directions.
    Stream,
}

impl FlowState {
    pub const ALL: [Self; 6] = [
        Self::Opening,
        Self::Established,
        Self::HalfClosed,
        Self::Closing,
        Self::Query,
        Self::Stream,
    ];

    pub const fn name(self) -> &'static str {
        match self {
            Self::Opening => "opening",
            Self::Established => "established",
            Self::HalfClosed => "half closed",
            Self::Closing => "closing",
            Self::Query => "query",
            Self::Stream => "stream",
        }
    }

    /// How long a flow may be silent before it is forgotten.
    pub const fn timeout(self) -> Duration {
        match self {
            Self::Opening | Self::Query => Duration::from_secs(30),
            Self::Closing => Duration::from_secs(60),
            Self::HalfClosed => Duration::from_secs(4 * 60),
            // TCP knows its connections, so they outlive their flows.
            Self::Established => Duration::from_secs(10 * 60),
            // RFC 4787, REQ-5: at least 2 minutes.
            Self::Stream => Duration::from_secs(3 * 60),
        }
    }
}

/// What allows a flow.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Grant {
    /// The rule at this place of the list.
    Rule(usize),
    Default,
}

#[derive(Clone, Copy, Debug)]
pub struct Flow {
    pub key: FlowKey,
    /// `Out` when this machine began it.
    pub origin: Direction,
    pub started_at: Instant,
    pub grant: Grant,
    pub last_at: Instant,
    pub packets: u64,
    pub bytes: u64,
    progress: Progress,
}

#[derive(Clone, Copy, Debug)]
enum Progress {
    Tcp {
        is_open: bool,
        /// Which end has sent its last byte, by `Direction`.
        has_fin: [bool; 2],
        is_reset: bool,
    },
    Other {
        is_answered: bool,
        has_lasted: bool,
    },
}

/// A question and its answers within this time are not a stream yet.
const STREAM_AFTER: Duration = Duration::from_secs(2);

impl FlowKey {
    pub const fn of(tuple: &Tuple) -> Self {
        let source = Endpoint {
            address: tuple.source,
            port: tuple.source_port,
        };
        let destination = Endpoint {
            address: tuple.destination,
            port: tuple.destination_port,
        };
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

    /// The flow of the packet that an ICMP error repeats: it went the other way.
    pub const fn of_quoted(facts: &PacketFacts, quoted: &QuotedPacket) -> Self {
        let direction = match facts.direction {
            Direction::In => Direction::Out,
            Direction::Out => Direction::In,
        };
        Self::of(&Tuple {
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

    /// The tuple of packets of the flow that go that way.
    pub const fn tuple(&self, direction: Direction) -> Tuple {
        let (source, destination) = match direction {
            Direction::In => (self.remote, self.local),
            Direction::Out => (self.local, self.remote),
        };
        Tuple {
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
    /// `began` says who began it: not the sender of this packet, when TCP had the
    /// connection before we followed it.
    pub fn new(now: Instant, facts: &PacketFacts, origin: Direction, grant: Grant) -> Self {
        let progress = match facts.protocol {
            protocol::TCP => Progress::Tcp {
                is_open: false,
                has_fin: [false; 2],
                is_reset: false,
            },
            _ => Progress::Other {
                is_answered: false,
                has_lasted: false,
            },
        };
        let mut flow = Self {
            key: FlowKey::of(&Tuple::of(facts)),
            origin,
            started_at: now,
            grant,
            last_at: now,
            packets: 0,
            bytes: 0,
            progress,
        };
        flow.on_packet(now, facts);
        flow
    }

    /// Takes a packet of the flow into account.
    pub fn on_packet(&mut self, now: Instant, facts: &PacketFacts) {
        self.packets += 1;
        self.bytes += facts.bytes as u64;
        self.last_at = self.last_at.max(now);
        match &mut self.progress {
            Progress::Tcp {
                is_open,
                has_fin,
                is_reset,
            } => {
                let flags = facts.tcp_flags;
                if flags & RST != 0 {
                    *is_reset = true;
                    return;
                }
                // TCP did not believe the reset (RFC 5961), for it goes on.
                if facts.direction == Direction::Out && flags & SYN == 0 {
                    *is_reset = false;
                }
                *is_open |= flags & SYN == 0;
                has_fin[facts.direction as usize] |= flags & FIN != 0;
            }
            Progress::Other {
                is_answered,
                has_lasted,
            } => {
                *is_answered |= facts.direction != self.origin;
                *has_lasted |= *is_answered && now.since(self.started_at) >= STREAM_AFTER;
            }
        }
    }

    /// Would this packet begin a new connection between the same ends?
    pub fn is_reopened_by(&self, facts: &PacketFacts) -> bool {
        is_initial_syn(facts) && self.state() == FlowState::Closing
    }

    pub const fn state(&self) -> FlowState {
        match self.progress {
            Progress::Tcp {
                is_open,
                has_fin,
                is_reset,
            } => match (is_reset, has_fin, is_open) {
                (true, ..) | (_, [true, true], _) => FlowState::Closing,
                (_, _, false) => FlowState::Opening,
                (_, [false, false], true) => FlowState::Established,
                (_, _, true) => FlowState::HalfClosed,
            },
            Progress::Other { has_lasted, .. } => match has_lasted {
                true => FlowState::Stream,
                false => FlowState::Query,
            },
        }
    }

    /// Whom it counts for.
    pub const fn owner(&self) -> FlowOwner {
        match self.origin {
            Direction::In => FlowOwner::Remote(self.key.remote.address),
            Direction::Out => FlowOwner::Tenant(self.key.tenant),
        }
    }

    pub fn expires_at(&self) -> Instant {
        self.last_at + self.state().timeout()
    }
}

/// Does the packet ask for a new TCP connection?
pub const fn is_initial_syn(facts: &PacketFacts) -> bool {
    facts.protocol == protocol::TCP && facts.tcp_flags & (SYN | ACK) == SYN
}
