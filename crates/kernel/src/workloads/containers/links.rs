//! Brings bytes from the node's connections to a program's, and back.

use super::meter::{Forbidden, Meter};
use super::pipe::Pipe;
use super::program::Instance;
use crate::handlers::{DeviceHandlers, Operation};
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use rayos_base::time::Instant;
use rayos_socket::stream::{StreamId, StreamState, Streams};
use rayos_wasi::{Connection, Connections, Dial, Errno};

/// Pipes that wait for a place among the program's connections.
const ARRIVALS_MAX: usize = 32;

/// The other end of each of the program's connections.
#[derive(Default)]
pub struct Links {
    pub(super) streams: Vec<Link>,
    pub(super) pipes: Vec<(usize, Pipe)>,
    /// With the index of the listener that they want.
    arrivals: VecDeque<(usize, Pipe)>,
    /// The other end of a pipe has news, and may have had its turn in this tick.
    pub has_piped: bool,
    pub meter: Meter,
}

#[derive(Clone, Copy)]
pub struct Link {
    pub place: usize,
    pub stream: StreamId,
    /// The server's.
    pub port: u16,
}

/// The node's side of the connections.
pub struct Outside<'a> {
    pub now: Instant,
    pub streams: &'a mut dyn Streams,
    pub handlers: &'a mut DeviceHandlers,
}

impl Links {
    /// Connects to one of the program's listeners, unless too many wait there.
    pub fn connect(&mut self, listener: usize) -> Option<Pipe> {
        if self.arrivals.len() >= ARRIVALS_MAX {
            return None;
        }
        let (near, far) = Pipe::pair();
        self.arrivals.push_back((listener, far));
        Some(near)
    }

    /// Has it no connection over the network?
    pub const fn is_idle(&self) -> bool {
        self.streams.is_empty()
    }

    pub fn add_stream(&mut self, link: Link) {
        self.streams.push(link);
    }

    pub fn add_pipe(&mut self, place: usize, pipe: Pipe) {
        self.pipes.push((place, pipe));
    }

    /// Says whether the program may find something new.
    pub fn exchange(
        &mut self,
        instance: &mut Instance,
        (ports, takes_more): (&[u16], bool),
        outside: &mut Outside<'_>,
    ) -> bool {
        let connections = &mut instance.world_mut().connections;
        self.has_piped = self.exchange_pipes(connections);
        let mut is_news = self.has_piped;
        is_news |= takes_more && self.accept(connections, ports, outside.streams);
        // Connections take turns at a limited bandwidth.
        let is_released = self
            .meter
            .held_until
            .take_if(|at| *at <= outside.now)
            .is_some();
        if is_released && !self.streams.is_empty() {
            self.streams.rotate_left(1);
        }
        self.streams.retain(|link| {
            let Ok(connection) = connections.get(link.place) else {
                outside.streams.release(link.stream);
                return false;
            };
            match link.carry(connection, &mut self.meter, outside) {
                Ok(has_moved) => is_news |= has_moved,
                Err(Forbidden) => outside.streams.abort(link.stream),
            }
            is_news |= link.follow_state(connection, outside.streams);
            if connection.is_over() {
                outside.streams.finish(link.stream);
                outside.streams.release(link.stream);
                connections.remove(link.place);
                return false;
            }
            true
        });
        is_news
    }

    /// The ports are those of its first listeners. Says whether a connection has come.
    pub fn accept(
        &mut self,
        connections: &mut Connections,
        ports: &[u16],
        streams: &mut dyn Streams,
    ) -> bool {
        let mut is_news = false;
        for (index, &port) in ports.iter().enumerate() {
            while connections.has_room()
                && let Some(stream) = streams.accept(port)
            {
                is_news = true;
                match connections.open(index) {
                    Some(place) => {
                        if let Ok(connection) = connections.get(place) {
                            connection.ends = streams.remote(stream).map(|it| (it.address, port));
                        }
                        self.streams.push(Link {
                            place,
                            stream,
                            port,
                        });
                    }
                    None => streams.release(stream),
                }
            }
        }
        is_news
    }

    fn exchange_pipes(&mut self, connections: &mut Connections) -> bool {
        let mut is_news = false;
        while let Some((listener, _)) = self.arrivals.front()
            && let Some(place) = connections.open(*listener)
            && let Some((_, pipe)) = self.arrivals.pop_front()
        {
            self.pipes.push((place, pipe));
            is_news = true;
        }
        self.pipes.retain(|(place, pipe)| {
            if !connections.waiting.iter().any(|it| it.contains(place)) {
                is_news |= pipe.accept();
            }
            let Ok(connection) = connections.get(*place) else {
                return false;
            };
            is_news |= pipe.carry(connection);
            let is_over = connection.is_over();
            if is_over {
                connections.remove(*place);
                is_news = true;
            }
            !is_over
        });
        is_news
    }

    /// The program is gone. What it has sent goes out if there is room, else the other side learns that something
    /// is missing.
    pub fn end(&mut self, instance: Option<&mut Instance>, streams: &mut dyn Streams) {
        let mut connections = instance.map(|it| &mut it.world_mut().connections);
        self.has_piped = !self.pipes.is_empty() || !self.arrivals.is_empty();
        self.arrivals.clear();
        for (place, pipe) in self.pipes.drain(..) {
            if let Some(Ok(connection)) = connections.as_mut().map(|it| it.get(place)) {
                pipe.close_after(connection);
            }
        }
        for Link { place, stream, .. } in self.streams.drain(..) {
            let connection = connections.as_mut().and_then(|it| it.get(place).ok());
            let is_whole = connection.is_some_and(|connection| {
                while let count @ 1.. = streams.write(stream, connection.sent.oldest()) {
                    connection.sent.skip(count);
                }
                streams.consume(stream, streams.readable(stream).len());
                connection.sent.is_empty()
            });
            match is_whole {
                true => streams.finish(stream),
                false => streams.abort(stream),
            }
            streams.release(stream);
        }
    }
}

impl Link {
    /// Says whether any bytes have moved.
    fn carry(
        self,
        connection: &mut Connection,
        meter: &mut Meter,
        outside: &mut Outside<'_>,
    ) -> Result<bool, Forbidden> {
        let Outside {
            now,
            streams,
            handlers,
        } = outside;
        let mut take = |meter: &mut Meter, wanted, operation: fn(usize) -> Operation| {
            meter.take((*now, handlers), self.port, wanted, operation)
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

    /// Says whether the connection has begun or ended.
    fn follow_state(self, connection: &mut Connection, streams: &mut dyn Streams) -> bool {
        let id = self.stream;
        let before = (connection.dial, connection.is_ended, connection.is_broken);
        let state = streams.state(id);
        if connection.dial == Dial::Connecting && state != StreamState::Connecting {
            connection.dial = Dial::Done;
            connection.error = (state == StreamState::Gone).then_some(Errno::ConnectionRefused);
        }
        let has_ended = matches!(state, StreamState::Ended | StreamState::Gone);
        connection.is_ended |= has_ended && streams.readable(id).is_empty();
        connection.is_broken |= state == StreamState::Gone;
        if connection.is_finished && connection.sent.is_empty() {
            streams.finish(id);
        }
        before != (connection.dial, connection.is_ended, connection.is_broken)
    }
}
