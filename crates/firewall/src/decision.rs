//! What was decided about a packet, and by what.

use crate::rule::Verdict;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FirewallDecision {
    pub verdict: Verdict,
    pub reason: VerdictReason,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum VerdictReason {
    /// It belongs to a flow that is followed.
    Flow,
    /// An ICMP error about a packet of such a flow.
    Related,
    /// The rule at this place.
    Rule(usize),
    /// It stays in this machine.
    Loopback,
    /// By default, everything may go out.
    Outbound,
    /// A service listens on the port.
    OpenPort,
    /// Neighbour discovery and the like.
    Link,
    /// A message to a DHCP client.
    Dhcp,
    /// A ping.
    Echo,
    /// There are too many pings.
    EchoLimit,
    /// By default, nothing else comes in.
    ClosedPort,
    /// A response to a threat keeps its source out.
    Threat,
}

impl VerdictReason {
    /// Rules count as one.
    pub const KINDS: usize = 12;

    pub const fn kind(self) -> usize {
        match self {
            Self::Flow => 0,
            Self::Related => 1,
            Self::Rule(_) => 2,
            Self::Outbound => 3,
            Self::OpenPort => 4,
            Self::Link => 5,
            Self::Dhcp => 6,
            Self::Echo => 7,
            Self::EchoLimit => 8,
            Self::ClosedPort => 9,
            Self::Loopback => 10,
            Self::Threat => 11,
        }
    }

    /// In the order of `kind`.
    pub const NAMES: [&'static str; Self::KINDS] = [
        "flow",
        "icmp error of a flow",
        "rules",
        "outbound",
        "open port",
        "neighbour discovery",
        "dhcp",
        "ping",
        "too many pings",
        "closed port",
        "loopback",
        "threat",
    ];

    pub const fn name(self) -> &'static str {
        Self::NAMES[self.kind()]
    }

    /// The verdict when no rule decides.
    pub const fn default_verdict(self) -> Verdict {
        match self {
            Self::EchoLimit | Self::ClosedPort | Self::Threat => Verdict::Deny,
            _ => Verdict::Allow,
        }
    }
}
