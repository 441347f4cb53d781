//! Datagrams by the ids of their sockets: UDP, or memory in a test.

use crate::packet::Endpoint;
use rayos_base::fixed::Handle;

/// Names one life of one socket.
pub type SocketId = Handle;

pub trait DatagramSockets {
    /// A socket with a port that is hard to guess; `None` when all are in use.
    fn open(&mut self) -> Option<SocketId>;

    /// Says whether the datagram is on its way; if not, another one may be later.
    fn send(&mut self, socket: SocketId, to: Endpoint, payload: &[u8]) -> bool;

    /// Whether address resolution for the next hop is under way. Only the latest datagram is queued
    /// meanwhile (RFC 1122, 2.3.2.2), so a sender that never retransmits should wait.
    fn is_resolving(&mut self, _to: Endpoint) -> bool {
        false
    }

    /// Shows the oldest datagram that has arrived and forgets it; says whether there was one.
    fn receive(&mut self, socket: SocketId, take: &mut dyn FnMut(Endpoint, &[u8])) -> bool;

    fn close(&mut self, socket: SocketId);
}
