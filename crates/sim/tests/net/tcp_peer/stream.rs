//! The peer's application: sends a known pattern and verifies the bytes it receives.

use rayos_kernel::net::services::{ChargenPattern, StreamChecksum};
use rayos_sim::peer::Peer;
use smoltcp::iface::SocketHandle;
use smoltcp::socket::tcp::RecvError;

pub struct PatternStream {
    pub socket: SocketHandle,
    pattern: ChargenPattern,
    pub sent: StreamChecksum,
    pub received: u64,
}

impl PatternStream {
    pub fn new(socket: SocketHandle) -> Self {
        Self {
            socket,
            pattern: ChargenPattern::new(),
            sent: StreamChecksum::new(),
            received: 0,
        }
    }

    /// Sends as much as fits, and closes the sending half after `total` bytes.
    pub fn send(&mut self, peer: &mut Peer, total: u64) {
        let socket = peer.socket(self.socket);
        while socket.can_send() && self.sent.byte_count() < total {
            let chunk = self.pattern.chunk(self.sent.byte_count());
            let left = usize::try_from(total - self.sent.byte_count()).unwrap_or(usize::MAX);
            let count = socket.send_slice(&chunk[..chunk.len().min(left)]).unwrap();
            self.sent.add(&chunk[..count]);
        }
        if socket.may_send() && self.sent.byte_count() == total {
            socket.close();
        }
    }

    /// Reads and verifies the available bytes up to stream offset `end`.
    pub fn receive(&mut self, peer: &mut Peer, end: u64) {
        let socket = peer.socket(self.socket);
        while socket.can_recv() && self.received < end {
            let expected = self.pattern.chunk(self.received);
            let left = usize::try_from(end - self.received).unwrap_or(usize::MAX);
            let count = socket.recv(|bytes| {
                let count = bytes.len().min(expected.len()).min(left);
                let is_right = bytes[..count] == expected[..count];
                assert!(is_right, "wrong bytes behind byte {}", self.received);
                (count, count)
            });
            self.received += count.unwrap() as u64;
        }
    }

    /// Whether everything up to the kernel's FIN has been read.
    pub fn is_at_end(&self, peer: &mut Peer) -> bool {
        peer.socket(self.socket).recv_slice(&mut []) == Err(RecvError::Finished)
    }
}
