//! Reasons why a packet of ours does not arrive.

use rayos_tcp::TcpCloseReason;
use rayos_tcp::segment::SendError;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Unreachable {
    /// We have no route, or no address to send from.
    NoRoute,
    /// Our own firewall blocks it.
    Blocked,
    /// A router has no route.
    Network,
    /// Nobody answers for the address on its link.
    Host,
    /// Nothing listens there.
    Port,
    /// A firewall on the way blocks it.
    Filtered,
    /// Too many routers are on the way, or it went round in circles.
    TimeExceeded,
}

impl Unreachable {
    /// By the code of an ICMPv4 "destination unreachable" (RFC 792, RFC 1812 5.2.7.1).
    pub const fn from_icmpv4(code: u8) -> Self {
        match code {
            0 | 5 | 6 | 11 => Self::Network,
            2 | 3 => Self::Port,
            9 | 10 | 13 => Self::Filtered,
            _ => Self::Host,
        }
    }

    /// The same of ICMPv6 (RFC 4443 3.1).
    pub const fn from_icmpv6(code: u8) -> Self {
        match code {
            0 | 6 => Self::Network,
            1 | 5 => Self::Filtered,
            4 => Self::Port,
            _ => Self::Host,
        }
    }

    /// Why a packet was not sent; `None` when another one may be.
    pub const fn from_send_error(error: SendError) -> Option<Self> {
        match error {
            SendError::Unreachable => Some(Self::NoRoute),
            SendError::Forbidden => Some(Self::Blocked),
            SendError::Busy | SendError::TooLarge => None,
        }
    }

    /// How a connection ends that was about to be opened.
    pub const fn close_reason(self) -> TcpCloseReason {
        match self {
            Self::NoRoute | Self::Network => TcpCloseReason::Unreachable,
            Self::Host | Self::Filtered | Self::TimeExceeded => TcpCloseReason::HostUnreachable,
            Self::Port => TcpCloseReason::Refused,
            Self::Blocked => TcpCloseReason::Forbidden,
        }
    }

    /// In the words of `ping`.
    pub const fn text(self) -> &'static str {
        match self {
            Self::NoRoute => "network is unreachable",
            Self::Blocked => "blocked by the firewall; see firewall list",
            Self::Network => "destination net unreachable",
            Self::Host => "destination host unreachable",
            Self::Port => "destination port unreachable",
            Self::Filtered => "packet filtered",
            Self::TimeExceeded => "time to live exceeded",
        }
    }
}
