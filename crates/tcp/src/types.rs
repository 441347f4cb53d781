//! Public TCP types: ids, states, errors and events.

use rayos_base::fixed::Handle;
use rayos_base::time::Duration;

/// A generational handle to a connection.
pub type ConnectionId = Handle;

/// A generational handle to a listener.
pub type ListenerId = Handle;

named_enum! {
    /// The state of a connection (RFC 9293, section 3.3.2).
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum TcpState {
        SynSent => "syn-sent",
        SynReceived => "syn-received",
        Established => "established",
        FinWait1 => "fin-wait-1",
        FinWait2 => "fin-wait-2",
        CloseWait => "close-wait",
        Closing => "closing",
        LastAck => "last-ack",
        TimeWait => "time-wait",
        Closed => "closed",
    }
}

/// Why a connection closed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TcpCloseReason {
    /// Both sides closed normally.
    Finished,
    /// Reset by the peer.
    Reset,
    /// The remote port has no listener.
    Refused,
    /// The peer stopped responding.
    TimedOut,
    /// There is no route to the peer's network.
    Unreachable,
    /// The peer's network has no such host.
    HostUnreachable,
    /// Blocked by the firewall.
    Forbidden,
    /// Aborted locally.
    Aborted,
}

impl TcpCloseReason {
    /// The message for users; `None` if this is not an error.
    pub const fn error(self) -> Option<&'static str> {
        match self {
            Self::Finished | Self::Aborted => None,
            Self::Reset => Some("connection reset by peer"),
            Self::Refused => Some("connection refused"),
            Self::TimedOut => Some("connection timed out"),
            Self::Unreachable => Some("network is unreachable"),
            Self::HostUnreachable => Some("no route to host"),
            Self::Forbidden => Some("blocked by the firewall; see firewall list"),
        }
    }
}

/// The status of a connection, as seen by its owner.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TcpStatus {
    pub state: TcpState,
    /// The peer has finished sending, and all its data was consumed.
    pub is_end_of_stream: bool,
    /// All written data has been acknowledged.
    pub is_flushed: bool,
    /// Set once the connection has closed.
    pub end: Option<TcpCloseReason>,
}

/// A readiness or state change of a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TcpEvent {
    /// `connect` has succeeded.
    Opened,
    /// There is something new to read, or the end of the stream.
    Readable,
    /// A quarter of the send buffer is free again.
    Writable,
    /// The connection closed; `status` gives the reason. Received data can still be read.
    Closed,
}

/// Per-connection socket options.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TcpOptions {
    /// Delays a short segment until the previous one is acknowledged (Nagle, Minshall's variant).
    pub nagle: bool,
    /// Idle time before keep-alive probes start.
    pub keep_alive: Option<Duration>,
}

impl Default for TcpOptions {
    fn default() -> Self {
        Self {
            nagle: true,
            keep_alive: None,
        }
    }
}

/// An error from `listen` or `connect`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum TcpError {
    /// The port already has a listener.
    #[error("the port is already in use; choose another")]
    PortInUse,
    /// `TCP_LISTENERS_MAX` is reached.
    #[error("too many listening ports; stop a service")]
    ListenersFull,
    /// No connection slot, or no memory for minimal buffers, is left.
    #[error("too many connections; close one or wait")]
    ConnectionsFull,
    /// Every ephemeral port already has a connection to that endpoint.
    #[error("too many connections to that endpoint; close one or wait")]
    PortsFull,
    /// Port 0 or an invalid address.
    #[error("cannot connect to that address or port")]
    BadEndpoint,
}
