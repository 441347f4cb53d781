//! What was decided about a packet, and by what.

use crate::rule::Verdict;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Decision {
    pub verdict: Verdict,
    pub reason: Reason,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reason {
    /// It belongs to a flow that is followed.
    Flow,
    /// An ICMP error about a packet of such a flow.
    Related,
    /// The rule at this place.
    Rule(usize),
    /// It stays in this machine.
    Inside,
    /// By default, everything may go out.
    Outbound,
    /// A service listens on the port.
    Offer,
    /// Neighbour discovery and the like.
    Link,
    /// A message to a DHCP client.
    Dhcp,
    /// A ping.
    Echo,
    /// There are too many pings.
    EchoLimit,
    /// By default, nothing else comes in.
    NotOffered,
    /// A response to a threat keeps its source out.
    Threat,
}

impl Reason {
    /// Rules count as one.
    pub const KINDS: usize = 12;

    pub const fn kind(self) -> usize {
        match self {
            Self::Flow => 0,
            Self::Related => 1,
            Self::Rule(_) => 2,
            Self::Outbound => 3,
            Self::Offer => 4,
            Self::Link => 5,
            Self::Dhcp => 6,
            Self::Echo => 7,
            Self::EchoLimit => 8,
            Self::NotOffered => 9,
            Self::Inside => 10,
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
            Self::EchoLimit | Self::NotOffered | Self::Threat => Verdict::Deny,
            _ => Verdict::Allow,
        }
    }
}
