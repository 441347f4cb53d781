//! Connections in memory, and the meter for a container's traffic.
//!
//! Limits: a pipe buffers `PIPE_BYTES` in each direction.

use crate::handlers::{DeviceHandlers, Operation};
use alloc::rc::Rc;
use alloc::vec::Vec;
use core::cell::{Cell, RefCell};
use rayos_base::tenant::Tenant;
use rayos_base::time::Instant;
use rayos_base::token_bucket::TokenBucket;
use rayos_fabric::containers::UploadStats;
use rayos_socket::stream::Streams;
use rayos_wasi::WasiConnection;

const PIPE_BYTES: usize = 8 << 10;

/// The maximum number of bytes that `TrafficMeter::admit_bytes` allows in one call. The meter's token bucket holds at
/// least this many bytes, so that such a call can succeed even at a low rate.
const CHUNK_BYTES: usize = 8 << 10;
/// The token bucket that limits a container's bandwidth holds one second's worth of bytes divided by this number.
const BURSTS_PER_S: u64 = 10;

/// A pipe that the program has yet to accept.
pub(crate) struct WaitingPipe {
    /// The index of the program's listener that is to accept the pipe.
    pub listener: usize,
    /// The destination port, if the pipe comes from a peer (a container in the same Docker or Compose network).
    pub peer_port: Option<u16>,
    pub pipe: Pipe,
}

/// The network streams and device handlers through which links move data.
pub(crate) struct LinkIo<'a> {
    pub now: Instant,
    pub streams: &'a mut dyn Streams,
    pub handlers: &'a mut DeviceHandlers,
}

/// One end of a pipe. Dropping it closes the connection, but the other end can still read what was written.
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
        let own = Rc::<Side>::default();
        let peer = Rc::<Side>::default();
        let other = Self {
            own: peer.clone(),
            peer: own.clone(),
        };
        (Self { own, peer }, other)
    }

    /// Writes as many bytes as fit, and returns the count. If there is no reader, the bytes are discarded.
    pub fn write(&self, bytes: &[u8]) -> usize {
        if self.is_peer_dropped() {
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

    /// Closes the write side. Returns `true` if it was still open.
    pub fn close_write(&self) -> bool {
        let was_finished = self.own.is_finished.replace(true);
        !was_finished
    }

    /// Marks the connection as accepted at this end. Returns `true` if it had not been accepted before.
    pub fn accept(&self) -> bool {
        let was_accepted = self.own.is_accepted.replace(true);
        !was_accepted
    }

    pub fn is_accepted(&self) -> bool {
        self.peer.is_accepted.get()
    }

    /// Whether the other end has been dropped.
    pub fn is_peer_dropped(&self) -> bool {
        Rc::strong_count(&self.peer) == 1
    }

    /// Whether the other end will write no more.
    pub fn is_peer_finished(&self) -> bool {
        self.is_peer_dropped() || self.peer.is_finished.get()
    }

    /// Whether the end of the stream has been reached.
    pub fn is_at_eof(&self) -> bool {
        self.is_peer_finished() && self.peer.written.borrow().is_empty()
    }

    /// Moves bytes to and from a program. Returns whether anything changed.
    pub fn transfer(&self, connection: &mut WasiConnection) -> bool {
        let read_bytes = self.read(|bytes| connection.received.push_partial(bytes));
        let mut has_changed = read_bytes > 0;

        loop {
            let count = self.write(connection.sent.front_slice());
            if count == 0 {
                break;
            }
            connection.sent.skip(count);
            has_changed = true;
        }
        if connection.is_finished && connection.sent.is_empty() {
            has_changed |= self.close_write();
        }

        let before = (connection.is_ended, connection.is_broken);
        connection.is_ended |= self.is_at_eof();
        // The program takes `is_broken` as the end of the stream. So set it only after all bytes in the pipe have been
        // delivered, or the program would miss them.
        if self.is_peer_dropped() && connection.is_ended {
            connection.is_broken = true;
        }
        has_changed || before != (connection.is_ended, connection.is_broken)
    }

    /// Closes this end after its program has exited. The other end can still read all remaining output, even if that
    /// exceeds the pipe's capacity.
    pub fn flush_and_close(self, connection: &WasiConnection) {
        self.own.written.borrow_mut().extend(connection.sent.iter());
    }
}

#[derive(Default)]
pub struct TrafficMeter {
    tenant: Option<Tenant>,
    bucket: Option<TokenBucket>,
    /// The time until which traffic is held back.
    pub held_until: Option<Instant>,
    pub bytes: u64,
    pub uploads: UploadStats,
}

/// The error for traffic that the container is not allowed at all. Unlike with a rate limit, waiting would not help.
pub struct TrafficForbidden;

impl TrafficMeter {
    pub fn configure(&mut self, tenant: Tenant, bytes_per_s: Option<u64>) {
        let bucket = |rate| TokenBucket::new(rate, (rate / BURSTS_PER_S).max(CHUNK_BYTES as u64));
        self.tenant = Some(tenant);
        self.bucket = bytes_per_s.map(bucket);
        self.held_until = None;
    }

    /// Returns how many of the requested bytes may be transferred now.
    pub fn admit_bytes(
        &mut self,
        now: Instant,
        handlers: &mut DeviceHandlers,
        port: u16,
        wanted: usize,
        operation: fn(usize) -> Operation,
    ) -> Result<usize, TrafficForbidden> {
        let bytes = wanted.min(CHUNK_BYTES);
        if bytes == 0 || self.held_until.is_some() {
            return Ok(0);
        }

        if let Some(bucket) = &mut self.bucket
            && let Err(at) = bucket.take(now, bytes as u64)
        {
            self.held_until = at;
            return Ok(0);
        }

        // Charge the bytes to the quotas of the container's tenant (the identity that the container runs as). Skip this
        // if the tenant is the kernel, which is already charged for the network frames that carry these bytes.
        if let Some(tenant) = self.tenant.filter(|it| *it != Tenant::KERNEL)
            && let Err(error) = handlers.admit_frame(now, tenant, operation(bytes), || Some(port))
        {
            if let Some(bucket) = &mut self.bucket {
                bucket.refund(bytes as u64);
            }
            let ready_at = error.ready_at().ok_or(TrafficForbidden)?;
            self.held_until = Some(ready_at);
            return Ok(0);
        }

        self.bytes += bytes as u64;
        Ok(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_reader_gets_every_byte_of_a_writer_that_is_gone() {
        let (near, far) = Pipe::pair();
        let mut writer = WasiConnection::default();
        let mut reader = WasiConnection::default();
        let mut sent = 0;
        for _ in 0..5 {
            sent += writer.sent.push_partial(&[7; PIPE_BYTES]);
            near.transfer(&mut writer);
            far.transfer(&mut reader);
        }

        near.flush_and_close(&writer);
        let mut received = 0;
        while !reader.is_broken {
            far.transfer(&mut reader);
            received += reader.read(&mut [0; 4 * PIPE_BYTES]);
        }
        assert_eq!(received, sent);
    }
}
