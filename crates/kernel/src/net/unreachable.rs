//! Reasons why an outgoing packet cannot be delivered.

use rayos_tcp::TcpCloseReason;
use rayos_tcp::segment::SendError;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Unreachable {
    /// We have no route, or no address to send from.
    NoRoute,
    /// The local firewall blocks the packet.
    Blocked,
    /// A router has no route.
    Network,
    /// Address resolution failed on the destination's link.
    Host,
    /// Nothing is listening on the destination port.
    Port,
    /// A firewall along the path blocks the packet.
    Filtered,
    /// The hop limit expired: the path is too long or has a loop.
    TimeExceeded,
}

impl Unreachable {
    /// Maps an ICMPv4 "destination unreachable" code (RFC 792, RFC 1812 5.2.7.1).
    pub const fn from_icmpv4(code: u8) -> Self {
        match code {
            0 | 5 | 6 | 11 => Self::Network,
            2 | 3 => Self::Port,
            9 | 10 | 13 => Self::Filtered,
            _ => Self::Host,
        }
    }

    /// Maps an ICMPv6 "destination unreachable" code (RFC 4443 3.1).
    pub const fn from_icmpv6(code: u8) -> Self {
        match code {
            0 | 6 => Self::Network,
            1 | 5 => Self::Filtered,
            4 => Self::Port,
            _ => Self::Host,
        }
    }

    /// Maps a send error; `None` if other packets may still get through.
    pub const fn from_send_error(error: SendError) -> Option<Self> {
        match error {
            SendError::Unreachable => Some(Self::NoRoute),
            SendError::Forbidden => Some(Self::Blocked),
            SendError::Busy | SendError::TooLarge => None,
        }
    }

    /// The reason with which a TCP connection attempt fails.
    pub const fn close_reason(self) -> TcpCloseReason {
        match self {
            Self::NoRoute | Self::Network => TcpCloseReason::Unreachable,
            Self::Host | Self::Filtered | Self::TimeExceeded => TcpCloseReason::HostUnreachable,
            Self::Port => TcpCloseReason::Refused,
            Self::Blocked => TcpCloseReason::Forbidden,
        }
    }

    /// The message that `ping` prints.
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
