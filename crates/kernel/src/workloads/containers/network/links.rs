//! Moves bytes between the node's connections and a program's.
//!
//! A WebAssembly program cannot touch the network stack, because it runs on a worker core. It reads and writes buffers
//! in the numbered *slots* of its WASI connection table. Whenever the program is between two time slices, this module
//! copies data into and out of those buffers.
//!
//! - A *stream* is a connection of the node's network stack, and a *link* joins a stream to a slot.
//! - A *pipe* is a connection in memory, for example between two containers of a pod.
//! - A *splice* joins a stream to a pipe.
//!
//! Limits: a pipe buffers `PIPE_BYTES` in each direction.

use crate::handlers::{DeviceHandlers, Operation};
use crate::workloads::containers::wasm::program::Instance;
use alloc::collections::VecDeque;
use alloc::rc::Rc;
use alloc::vec::Vec;
use core::cell::{Cell, RefCell};
use core::net::Ipv4Addr;
use rayos_base::tenant::Tenant;
use rayos_base::time::{Duration, Instant};
use rayos_base::token_bucket::TokenBucket;
use rayos_fabric::containers::UploadStats;
use rayos_socket::packet::Endpoint;
use rayos_socket::stream::{StreamId, StreamState, Streams};
use rayos_wasi::{DialState, Errno, WasiConnection, WasiConnections};

/// Maximum number of pipes waiting for a connection slot.
const BACKLOG_MAX: usize = 32;

/// How long a remote server may take to read the remaining data after the program has closed its connection. The
/// connection occupies a slot until then.
const LINGER: Duration = Duration::from_secs(60);

const PIPE_BYTES: usize = 8 << 10;

/// The maximum number of bytes that `TrafficMeter::admit_bytes` allows in one call. The meter's token bucket holds at
/// least this many bytes, so that such a call can succeed even at a low rate.
const CHUNK_BYTES: usize = 8 << 10;
/// The token bucket that limits a container's bandwidth holds one second's worth of bytes divided by this number.
const BURSTS_PER_S: u64 = 10;

/// The node's ends of a program's connections.
#[derive(Default)]
pub struct ConnectionLinks {
    pub(crate) streams: Vec<Link>,
    pub(crate) pipes: Vec<(usize, Pipe)>,
    /// Pipes waiting for a slot.
    pub(super) backlog: VecDeque<WaitingPipe>,
    pub(super) splices: Vec<Splice>,
    /// Whether a pipe's state changed in this tick (one pass of the node's control loop). If so, another tick is
    /// needed, because the container at the other end may have been served earlier in this tick and missed the change.
    pub has_pipe_activity: bool,
    pub meter: TrafficMeter,
}

pub(super) struct WaitingPipe {
    /// The index of the program's listener that is to accept the pipe.
    pub listener: usize,
    /// The destination port, if the pipe comes from a peer (a container in the same Docker or Compose network).
    pub peer_port: Option<u16>,
    pub pipe: Pipe,
}

/// A stream of the node that is joined to a pipe.
pub(super) struct Splice {
    pub stream: StreamId,
    pub pipe: Pipe,
}

#[derive(Clone, Copy)]
pub(crate) struct Link {
    pub slot: usize,
    pub stream: StreamId,
    /// The server's port.
    pub port: u16,
}

/// The network streams and device handlers through which links move data.
pub struct LinkIo<'a> {
    pub now: Instant,
    pub streams: &'a mut dyn Streams,
    pub handlers: &'a mut DeviceHandlers,
}

impl ConnectionLinks {
    /// Opens a pipe to the program's listening socket with the index `listener`, and returns the client's end. Returns
    /// `None` if the backlog is full.
    pub fn connect(&mut self, listener: usize, peer_port: Option<u16>) -> Option<Pipe> {
        if self.backlog.len() >= BACKLOG_MAX {
            return None;
        }
        let (near, far) = Pipe::pair();
        self.backlog.push_back(WaitingPipe {
            listener,
            peer_port,
            pipe: far,
        });
        Some(near)
    }

    /// Moves data on all connections. Returns whether the program should be woken.
    pub fn transfer_all(
        &mut self,
        instance: &mut Instance,
        ports: impl Iterator<Item = (usize, u16)>,
        is_accepting: bool,
        io: &mut LinkIo<'_>,
    ) -> bool {
        let connections = &mut instance.wasi_mut().connections;
        self.has_pipe_activity = self.exchange_pipes(connections);
        let mut has_changed = self.has_pipe_activity;
        if is_accepting {
            has_changed |= self.accept(connections, ports, io.streams);
        }

        // When a pause for the bandwidth limit ends, rotate the streams, so that the same stream does not always use up
        // the allowance first.
        if self.meter.held_until.is_some_and(|at| at <= io.now) {
            self.meter.held_until = None;
            if !self.streams.is_empty() {
                self.streams.rotate_left(1);
            }
        }

        self.streams.retain(|link| {
            let Ok(connection) = connections.get(link.slot) else {
                io.streams.release(link.stream);
                return false;
            };

            match link.transfer(connection, &mut self.meter, io) {
                Ok(has_moved) => has_changed |= has_moved,
                Err(TrafficForbidden) => io.streams.abort(link.stream),
            }
            has_changed |= link.sync_state(connection, io.streams);
            has_changed |= link.track_stall(connection, io);

            if connection.is_closed && connection.is_outgoing {
                connection.reset_at.get_or_insert(io.now + LINGER);
            }
            let is_reset =
                connection.is_closed && connection.reset_at.is_some_and(|at| at <= io.now);
            if is_reset || connection.is_fully_closed() {
                if is_reset {
                    io.streams.abort(link.stream);
                } else {
                    io.streams.finish(link.stream);
                }
                io.streams.release(link.stream);
                // After a reset, report a change, because a client may be waiting for the slot that is freed here. The
                // remote end does not reply to a reset, so no packet would arrive to make the node run this code again.
                has_changed |= is_reset;
                connections.remove(link.slot);
                return false;
            }
            true
        });

        has_changed
    }

    /// Accepts new connections on `ports`, each given with the index of its listener. Returns whether any arrived.
    pub fn accept(
        &mut self,
        connections: &mut WasiConnections,
        ports: impl Iterator<Item = (usize, u16)>,
        streams: &mut dyn Streams,
    ) -> bool {
        let mut has_changed = false;
        for (listener, port) in ports {
            while connections.has_free_slot()
                && let Some(stream) = streams.accept(port)
            {
                has_changed = true;
                let addresses = streams.local(stream).zip(streams.remote(stream));
                if !self.maybe_link(connections, listener, port, stream, addresses) {
                    streams.release(stream);
                }
            }
        }
        has_changed
    }

    /// Queues an accepted stream at one of the program's listeners. Returns `false` if no slot is free. `addresses` are
    /// the stream's local and remote end, as the program sees them.
    pub(super) fn maybe_link(
        &mut self,
        connections: &mut WasiConnections,
        listener: usize,
        port: u16,
        stream: StreamId,
        addresses: Option<(Endpoint, Endpoint)>,
    ) -> bool {
        let Some(slot) = connections.open_incoming(listener) else {
            return false;
        };
        if let Ok(connection) = connections.get(slot) {
            connection.endpoints = addresses.map(|(_, remote)| (remote.address, port));
            connection.addresses = addresses;
        }
        self.streams.push(Link { slot, stream, port });
        true
    }

    fn exchange_pipes(&mut self, connections: &mut WasiConnections) -> bool {
        let mut has_changed = false;
        while let Some(next) = self.backlog.front() {
            let Some(slot) = connections.open_incoming(next.listener) else {
                break;
            };
            let Some(WaitingPipe {
                peer_port, pipe, ..
            }) = self.backlog.pop_front()
            else {
                break;
            };
            if let Ok(connection) = connections.get(slot) {
                connection.endpoints = peer_port.map(|it| (Ipv4Addr::UNSPECIFIED.into(), it));
            }
            self.pipes.push((slot, pipe));
            has_changed = true;
        }

        self.pipes.retain(|(slot, pipe)| {
            let is_waiting = connections.waiting.iter().any(|it| it.contains(slot));
            let Ok(connection) = connections.get(*slot) else {
                return false;
            };
            if !is_waiting && connection.reset_at.is_none() {
                has_changed |= pipe.accept();
            }
            has_changed |= pipe.transfer(connection);
            let is_over = connection.is_fully_closed();
            if is_over {
                connections.remove(*slot);
                has_changed = true;
            }
            !is_over
        });
        has_changed
    }

    /// Closes all connections after the program has ended. Pending data is sent if it fits; otherwise the connection is
    /// reset.
    pub fn close_all(&mut self, instance: Option<&mut Instance>, streams: &mut dyn Streams) {
        let mut connections = instance.map(|it| &mut it.wasi_mut().connections);
        self.has_pipe_activity =
            !self.pipes.is_empty() || !self.backlog.is_empty() || !self.splices.is_empty();

        for Splice { stream, .. } in self.splices.drain(..) {
            streams.abort(stream);
            streams.release(stream);
        }

        self.backlog.clear();
        for (slot, pipe) in self.pipes.drain(..) {
            if let Some(connections) = &mut connections
                && let Ok(connection) = connections.get(slot)
            {
                pipe.flush_and_close(connection);
            }
        }

        for Link { slot, stream, .. } in self.streams.drain(..) {
            let connection = connections.as_mut().and_then(|it| it.get(slot).ok());
            let mut is_flushed = false;
            if let Some(connection) = connection {
                loop {
                    let count = streams.write(stream, connection.sent.front_slice());
                    if count == 0 {
                        break;
                    }
                    connection.sent.skip(count);
                }
                streams.consume(stream, streams.readable(stream).len());
                is_flushed = connection.sent.is_empty();
            }

            if is_flushed {
                streams.finish(stream);
            } else {
                streams.abort(stream);
            }
            streams.release(stream);
        }
    }
}

impl Splice {
    /// Moves bytes between the stream and the pipe. Returns whether anything changed, or `None` once the connection is
    /// over and the stream is released.
    pub(crate) fn transfer(&self, streams: &mut dyn Streams) -> Option<bool> {
        let id = self.stream;
        let pipe = &self.pipe;
        let state = streams.state(id);
        let mut has_changed = false;
        if matches!(state, StreamState::Open | StreamState::Ended) {
            has_changed |= pipe.accept();
            has_changed |= pipe.read(|bytes| streams.write(id, bytes)) > 0;
            if pipe.is_at_eof() {
                streams.finish(id);
            }
        }

        let count = pipe.write(streams.readable(id));
        if count > 0 {
            streams.consume(id, count);
            has_changed = true;
        }
        let is_drained = streams.readable(id).is_empty();
        if is_drained && state == StreamState::Ended {
            has_changed |= pipe.close_write();
        }

        let is_over = match state {
            StreamState::Connecting => pipe.is_peer_dropped(),
            StreamState::Open => pipe.is_peer_dropped() && pipe.is_at_eof(),
            StreamState::Ended => is_drained && pipe.is_at_eof(),
            StreamState::Closed => is_drained,
        };
        if is_over {
            streams.release(id);
            return None;
        }
        Some(has_changed)
    }
}

impl Link {
    /// Moves bytes between the stream and the program's buffers, as far as `meter` allows. Returns whether any moved.
    fn transfer(
        self,
        connection: &mut WasiConnection,
        meter: &mut TrafficMeter,
        io: &mut LinkIo<'_>,
    ) -> Result<bool, TrafficForbidden> {
        let streams = &mut *io.streams;
        let mut take = |meter: &mut TrafficMeter, wanted, operation: fn(usize) -> Operation| {
            meter.admit_bytes(io.now, io.handlers, self.port, wanted, operation)
        };

        let id = self.stream;
        let mut has_moved = false;
        while !connection.sent.is_empty() {
            let bytes = connection.sent.front_slice();
            let wanted = bytes.len().min(streams.write_space(id));
            let allowed = take(meter, wanted, |bytes| Operation::NetworkSend { bytes })?;
            let count = streams.write(id, &bytes[..allowed]);
            if count == 0 {
                break;
            }
            if connection.is_outgoing {
                meter.uploads.on_sent(&bytes[..count]);
            }
            connection.sent.skip(count);
            connection.stalled_since = None;
            has_moved = true;
        }

        loop {
            let bytes = streams.readable(id);
            let wanted = bytes.len().min(connection.received.free_space());
            let count = take(meter, wanted, |bytes| Operation::NetworkReceive { bytes })?;
            if count == 0 {
                return Ok(has_moved);
            }
            connection.received.push_partial(&bytes[..count]);
            streams.consume(id, count);
            has_moved = true;
        }
    }

    /// Tracks whether the connection is stalled, which means that the program has bytes to send but the stream's send
    /// buffer is full. Returns whether a stall has just begun. Waiting for the container's bandwidth limit is not a
    /// stall.
    fn track_stall(self, connection: &mut WasiConnection, io: &LinkIo<'_>) -> bool {
        if connection.sent.is_empty() || io.streams.write_space(self.stream) > 0 {
            connection.stalled_since = None;
            return false;
        }
        let is_new = connection.stalled_since.is_none();
        connection.stalled_since.get_or_insert(io.now);
        is_new
    }

    /// Copies the stream's state to the connection. Returns whether the connection changed.
    fn sync_state(self, connection: &mut WasiConnection, streams: &mut dyn Streams) -> bool {
        let id = self.stream;
        let before = (connection.dial, connection.is_ended, connection.is_broken);
        let state = streams.state(id);
        if connection.dial == DialState::Connecting && state != StreamState::Connecting {
            connection.dial = DialState::Done;
            connection.addresses = streams.local(id).zip(streams.remote(id));
            connection.error = (state == StreamState::Closed).then_some(Errno::ConnectionRefused);
        }

        let has_ended = matches!(state, StreamState::Ended | StreamState::Closed);
        if has_ended && streams.readable(id).is_empty() {
            connection.is_ended = true;
        }
        if state == StreamState::Closed {
            connection.is_broken = true;
            connection.failure = streams.failure(id);
        }

        if connection.is_finished && connection.sent.is_empty() {
            streams.finish(id);
        }
        before != (connection.dial, connection.is_ended, connection.is_broken)
    }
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
