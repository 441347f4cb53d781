//! Moves bytes between the node's connections and a program's.

use super::meter::{Forbidden, TrafficMeter};
use super::pipe::Pipe;
use super::program::Instance;
use crate::handlers::{DeviceHandlers, Operation};
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use rayos_base::time::Instant;
use rayos_socket::stream::{StreamId, StreamState, Streams};
use rayos_wasi::{DialState, Errno, WasiConnection, WasiConnections};

/// Maximum number of pipes waiting for a connection slot.
const BACKLOG_MAX: usize = 32;

/// The other end of each of the program's connections.
#[derive(Default)]
pub struct Links {
    pub(super) streams: Vec<Link>,
    pub(super) pipes: Vec<(usize, Pipe)>,
    /// Pipes waiting for a slot, each with the index of its listener.
    backlog: VecDeque<(usize, Pipe)>,
    /// A pipe has changed, and its other end may already have been served in this tick.
    pub has_pipe_activity: bool,
    pub meter: TrafficMeter,
}

#[derive(Clone, Copy)]
pub struct Link {
    pub slot: usize,
    pub stream: StreamId,
    /// The server's port.
    pub port: u16,
}

/// The node's side of the connections.
pub struct LinkIo<'a> {
    pub now: Instant,
    pub streams: &'a mut dyn Streams,
    pub handlers: &'a mut DeviceHandlers,
}

impl Links {
    /// Connects to one of the program's listeners, unless the backlog is full.
    pub fn connect(&mut self, listener: usize) -> Option<Pipe> {
        if self.backlog.len() >= BACKLOG_MAX {
            return None;
        }
        let (near, far) = Pipe::pair();
        self.backlog.push_back((listener, far));
        Some(near)
    }

    /// Whether there are no network connections.
    pub const fn is_idle(&self) -> bool {
        self.streams.is_empty()
    }

    pub fn add_stream(&mut self, link: Link) {
        self.streams.push(link);
    }

    pub fn add_pipe(&mut self, slot: usize, pipe: Pipe) {
        self.pipes.push((slot, pipe));
    }

    /// Moves data on all connections. Returns whether the program should be woken.
    pub fn exchange(
        &mut self,
        instance: &mut Instance,
        ports: &[u16],
        is_accepting: bool,
        io: &mut LinkIo<'_>,
    ) -> bool {
        let connections = &mut instance.wasi_mut().connections;
        self.has_pipe_activity = self.exchange_pipes(connections);
        let mut has_changed = self.has_pipe_activity;
        has_changed |= is_accepting && self.accept(connections, ports, io.streams);
        // Share limited bandwidth round-robin.
        let is_released = self.meter.held_until.take_if(|at| *at <= io.now).is_some();
        if is_released && !self.streams.is_empty() {
            self.streams.rotate_left(1);
        }
        self.streams.retain(|link| {
            let Ok(connection) = connections.get(link.slot) else {
                io.streams.release(link.stream);
                return false;
            };
            match link.transfer(connection, &mut self.meter, io) {
                Ok(has_moved) => has_changed |= has_moved,
                Err(Forbidden) => io.streams.abort(link.stream),
            }
            has_changed |= link.sync_state(connection, io.streams);
            if connection.is_over() {
                io.streams.finish(link.stream);
                io.streams.release(link.stream);
                connections.remove(link.slot);
                return false;
            }
            true
        });
        has_changed
    }

    /// Accepts on `ports`, which belong to the program's first listeners. Returns whether a connection arrived.
    pub fn accept(
        &mut self,
        connections: &mut WasiConnections,
        ports: &[u16],
        streams: &mut dyn Streams,
    ) -> bool {
        let mut has_changed = false;
        for (index, &port) in ports.iter().enumerate() {
            while connections.has_free_slot()
                && let Some(stream) = streams.accept(port)
            {
                has_changed = true;
                match connections.open(index) {
                    Some(slot) => {
                        if let Ok(connection) = connections.get(slot) {
                            connection.endpoints =
                                streams.remote(stream).map(|it| (it.address, port));
                        }
                        self.streams.push(Link { slot, stream, port });
                    }
                    None => streams.release(stream),
                }
            }
        }
        has_changed
    }

    fn exchange_pipes(&mut self, connections: &mut WasiConnections) -> bool {
        let mut has_changed = false;
        while let Some((listener, _)) = self.backlog.front()
            && let Some(slot) = connections.open(*listener)
            && let Some((_, pipe)) = self.backlog.pop_front()
        {
            self.pipes.push((slot, pipe));
            has_changed = true;
        }
        self.pipes.retain(|(slot, pipe)| {
            if !connections.waiting.iter().any(|it| it.contains(slot)) {
                has_changed |= pipe.accept();
            }
            let Ok(connection) = connections.get(*slot) else {
                return false;
            };
            has_changed |= pipe.transfer(connection);
            let is_over = connection.is_over();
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
    pub fn end(&mut self, instance: Option<&mut Instance>, streams: &mut dyn Streams) {
        let mut connections = instance.map(|it| &mut it.wasi_mut().connections);
        self.has_pipe_activity = !self.pipes.is_empty() || !self.backlog.is_empty();
        self.backlog.clear();
        for (slot, pipe) in self.pipes.drain(..) {
            if let Some(Ok(connection)) = connections.as_mut().map(|it| it.get(slot)) {
                pipe.close_after(connection);
            }
        }
        for Link { slot, stream, .. } in self.streams.drain(..) {
            let connection = connections.as_mut().and_then(|it| it.get(slot).ok());
            let is_flushed = connection.is_some_and(|connection| {
                while let count @ 1.. = streams.write(stream, connection.sent.oldest()) {
                    connection.sent.skip(count);
                }
                streams.consume(stream, streams.readable(stream).len());
                connection.sent.is_empty()
            });
            match is_flushed {
                true => streams.finish(stream),
                false => streams.abort(stream),
            }
            streams.release(stream);
        }
    }
}

impl Link {
    /// Returns whether any bytes were moved.
    fn transfer(
        self,
        connection: &mut WasiConnection,
        meter: &mut TrafficMeter,
        io: &mut LinkIo<'_>,
    ) -> Result<bool, Forbidden> {
        let LinkIo {
            now,
            streams,
            handlers,
        } = io;
        let mut take = |meter: &mut TrafficMeter, wanted, operation: fn(usize) -> Operation| {
            meter.take(*now, handlers, self.port, wanted, operation)
        };
        let (id, mut has_moved) = (self.stream, false);
        while !connection.sent.is_empty() {
            let bytes = connection.sent.oldest();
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
            has_moved = true;
        }
        loop {
            let bytes = streams.readable(id);
            let wanted = bytes.len().min(connection.received.space());
            let count = take(meter, wanted, |bytes| Operation::NetworkReceive { bytes })?;
            if count == 0 {
                return Ok(has_moved);
            }
            connection.received.push_some(&bytes[..count]);
            streams.consume(id, count);
            has_moved = true;
        }
    }

    /// Copies the stream's state to the connection. Returns whether it changed.
    fn sync_state(self, connection: &mut WasiConnection, streams: &mut dyn Streams) -> bool {
        let id = self.stream;
        let before = (connection.dial, connection.is_ended, connection.is_broken);
        let state = streams.state(id);
        if connection.dial == DialState::Connecting && state != StreamState::Connecting {
            connection.dial = DialState::Done;
            connection.error = (state == StreamState::Closed).then_some(Errno::ConnectionRefused);
        }
        let has_ended = matches!(state, StreamState::Ended | StreamState::Closed);
        connection.is_ended |= has_ended && streams.readable(id).is_empty();
        connection.is_broken |= state == StreamState::Closed;
        if connection.is_finished && connection.sent.is_empty() {
            streams.finish(id);
        }
        before != (connection.dial, connection.is_ended, connection.is_broken)
    }
}
