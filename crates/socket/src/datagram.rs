//! The datagram socket interface: UDP, or in-memory for tests.

use crate::packet::Endpoint;
use rayos_base::fixed::Handle;

/// A socket handle. It includes a generation number, so that stale handles are detected.
pub type SocketId = Handle;

pub trait DatagramSockets {
    /// Opens a socket on a random port; `None` if all sockets are in use.
    fn open(&mut self) -> Option<SocketId>;

    /// Sends a datagram, and returns whether the socket accepted it. If not, a later attempt may succeed.
    fn send(&mut self, socket: SocketId, to: Endpoint, payload: &[u8]) -> bool;

    /// Whether address resolution for the next hop is under way. Only the latest datagram is queued
    /// meanwhile (RFC 1122, 2.3.2.2), so a sender that never retransmits should wait.
    fn is_resolving(&mut self, _to: Endpoint) -> bool {
        false
    }

    /// Dequeues the oldest datagram and passes it to `take`; returns whether there was one.
    fn receive(&mut self, socket: SocketId, take: &mut dyn FnMut(Endpoint, &[u8])) -> bool;

    fn close(&mut self, socket: SocketId);
}
