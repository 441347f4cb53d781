//! The verdict on a packet and the reason for it.

use crate::rule::Verdict;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FirewallDecision {
    pub verdict: Verdict,
    pub reason: VerdictReason,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum VerdictReason {
    /// The packet belongs to a tracked flow.
    Flow,
    /// The packet is an ICMP error about a tracked flow.
    Related,
    /// The packet matches the rule at this index.
    Rule(usize),
    /// The packet stays on this machine.
    Loopback,
    /// Outbound traffic is allowed by default.
    Outbound,
    /// A service listens on the port.
    OpenPort,
    /// The packet is link control traffic, such as neighbour discovery.
    Link,
    /// The packet is addressed to a DHCP client.
    Dhcp,
    /// The packet is a ping.
    Echo,
    /// The ping rate limit is exceeded.
    EchoLimit,
    /// All other inbound traffic is denied by default.
    ClosedPort,
    /// The source is blocked by a threat response.
    Threat,
}

impl VerdictReason {
    /// The number of kinds of reason. `Rule` counts once, whatever its index.
    pub(crate) const KINDS: usize = 12;

    pub const fn index(self) -> usize {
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

    /// The names of the reasons, indexed by `index`.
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
        Self::NAMES[self.index()]
    }

    /// Returns the verdict that this reason implies when no rule matches.
    pub(crate) const fn default_verdict(self) -> Verdict {
        match self {
            Self::EchoLimit | Self::ClosedPort | Self::Threat => Verdict::Deny,
            _ => Verdict::Allow,
        }
    }
}
