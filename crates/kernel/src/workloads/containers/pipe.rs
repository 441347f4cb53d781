//! A connection in memory, between two containers of a pod or from a probe.
//!
//! Limits: `PIPE_BYTES` in each direction.

use alloc::rc::Rc;
use alloc::vec::Vec;
use core::cell::{Cell, RefCell};
use rayos_wasi::WasiConnection;

const PIPE_BYTES: usize = 8 << 10;

/// One end. Dropping it closes the connection; the other end can still read what was written.
pub struct Pipe {
    own: Rc<Side>,
    peer: Rc<Side>,
}

#[derive(Default)]
struct Side {
    written: RefCell<Vec<u8>>,
    is_finished: Cell<bool>,
    is_accepted: Cell<bool>,
}

impl Pipe {
    pub fn pair() -> (Self, Self) {
        let (own, peer) = (Rc::<Side>::default(), Rc::<Side>::default());
        let other = Self {
            own: peer.clone(),
            peer: own.clone(),
        };
        (Self { own, peer }, other)
    }

    /// Writes as many bytes as fit, and returns the count. Without a reader they are dropped.
    pub fn write(&self, bytes: &[u8]) -> usize {
        if self.is_closed() {
            return bytes.len();
        }
        let mut written = self.own.written.borrow_mut();
        let count = bytes.len().min(PIPE_BYTES - written.len());
        written.extend_from_slice(&bytes[..count]);
        count
    }

    /// Passes the received bytes to `take`, which returns how many it consumed.
    pub fn read(&self, take: impl FnOnce(&[u8]) -> usize) -> usize {
        let mut arrived = self.peer.written.borrow_mut();
        let count = take(&arrived);
        arrived.drain(..count);
        count
    }

    /// Closes the write side. Returns `true` the first time.
    pub fn finish(&self) -> bool {
        !self.own.is_finished.replace(true)
    }

    /// Marks the connection as accepted at this end. Returns `true` the first time.
    pub fn accept(&self) -> bool {
        !self.own.is_accepted.replace(true)
    }

    pub fn is_accepted(&self) -> bool {
        self.peer.is_accepted.get()
    }

    /// Whether the other end has been dropped.
    pub fn is_closed(&self) -> bool {
        Rc::strong_count(&self.peer) == 1
    }

    /// Whether the other end will write no more.
    pub fn is_peer_finished(&self) -> bool {
        self.is_closed() || self.peer.is_finished.get()
    }

    /// Whether the end of the stream has been reached.
    pub fn is_ended(&self) -> bool {
        self.is_peer_finished() && self.peer.written.borrow().is_empty()
    }

    /// Moves bytes to and from a program. Returns whether anything changed.
    pub fn transfer(&self, connection: &mut WasiConnection) -> bool {
        let mut has_changed = self.read(|bytes| connection.received.push_some(bytes)) > 0;
        while let count @ 1.. = self.write(connection.sent.oldest()) {
            connection.sent.skip(count);
            has_changed = true;
        }
        if connection.is_finished && connection.sent.is_empty() {
            has_changed |= self.finish();
        }
        let before = (connection.is_ended, connection.is_broken);
        connection.is_ended |= self.is_ended();
        // A broken connection reads as end of stream, so mark it broken only after all pending bytes are delivered.
        connection.is_broken |= self.is_closed() && connection.is_ended;
        has_changed || before != (connection.is_ended, connection.is_broken)
    }

    /// Closes the end of a program that has exited. Its last bytes stay readable, even if the pipe is full.
    pub fn close_after(self, connection: &WasiConnection) {
        self.own.written.borrow_mut().extend(connection.sent.iter());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_reader_gets_every_byte_of_a_writer_that_is_gone() {
        let (near, far) = Pipe::pair();
        let (mut writer, mut reader) = (WasiConnection::default(), WasiConnection::default());
        let mut sent = 0;
        for _ in 0..5 {
            sent += writer.sent.push_some(&[7; PIPE_BYTES]);
            near.transfer(&mut writer);
            far.transfer(&mut reader);
        }
        near.close_after(&writer);
        let mut received = 0;
        while !reader.is_broken {
            far.transfer(&mut reader);
            received += reader.read(&mut [0; 4 * PIPE_BYTES]);
        }
        assert_eq!(received, sent);
    }
}
