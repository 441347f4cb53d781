//! In-memory stream pairs for tests.

use super::{ConnectError, StreamId, StreamState, Streams};
use crate::packet::Endpoint;
use core::net::{IpAddr, Ipv4Addr};
use rayos_base::fixed::Pool;
use std::collections::VecDeque;
use std::vec::Vec;

const ENDS_MAX: usize = 512;

struct End {
    port: u16,
    remote: Endpoint,
    other: Option<StreamId>,
    received: Vec<u8>,
    has_ended: bool,
    is_closed: bool,
}

pub struct MemoryStreams {
    ends: Pool<End, ENDS_MAX>,
    waiting: VecDeque<StreamId>,
    /// Receive buffer size of each end.
    pub window: usize,
    /// Maximum length of the slice that `readable` returns.
    pub read_max: usize,
    /// Whether `accept` returns a connection only once it has data. This imitates `listen_for_requests`.
    pub defers_accept: bool,
    /// Whether `connect` finds a route.
    pub is_reachable: bool,
    /// Makes `connect` fail as if all connections were in use.
    pub is_full: bool,
}

impl Default for MemoryStreams {
    fn default() -> Self {
        Self {
            ends: Pool::default(),
            waiting: VecDeque::new(),
            window: 64 * 1024,
            read_max: usize::MAX,
            defers_accept: false,
            is_reachable: true,
            is_full: false,
        }
    }
}

impl MemoryStreams {
    /// Connects from `client`; the server's end waits to be accepted.
    pub fn dial_from(&mut self, client: IpAddr, port: u16) -> StreamId {
        let local = IpAddr::V4(Ipv4Addr::new(10, 0, 2, 15));
        let end = |port, address| End {
            port,
            remote: Endpoint { address, port },
            other: None,
            received: Vec::new(),
            has_ended: false,
            is_closed: false,
        };
        let (Ok(ours), Ok(theirs)) = (
            self.ends.insert(end(port, local)),
            self.ends.insert(end(port, client)),
        ) else {
            panic!("a test opened too many streams");
        };
        for (end, other) in [(ours, theirs), (theirs, ours)] {
            if let Some(end) = self.ends.get_mut(end) {
                end.other = Some(other);
            }
        }
        self.waiting.push_back(theirs);
        ours
    }

    pub fn dial(&mut self, port: u16) -> StreamId {
        self.dial_from(IpAddr::V4(Ipv4Addr::new(10, 0, 2, 2)), port)
    }

    /// Removes and returns all bytes that the stream `id` has received.
    pub fn take_received(&mut self, id: StreamId) -> Vec<u8> {
        self.ends
            .get_mut(id)
            .map_or_else(Vec::new, |end| core::mem::take(&mut end.received))
    }

    /// Returns the number of stream ends that have not been released.
    pub fn open_end_count(&self) -> usize {
        self.ends.used()
    }

    /// Releases unaccepted connections that have closed without data.
    fn hang_up(&mut self) {
        for id in core::mem::take(&mut self.waiting) {
            let end = self.ends.get(id);
            if end.is_some_and(|end| end.received.is_empty() && (end.has_ended || end.is_closed)) {
                self.release(id)
            } else {
                self.waiting.push_back(id)
            }
        }
    }

    fn other(&mut self, id: StreamId) -> Option<&mut End> {
        let other = self.ends.get(id)?.other?;
        self.ends.get_mut(other)
    }
}

impl Streams for MemoryStreams {
    fn accept(&mut self, port: u16) -> Option<StreamId> {
        if self.defers_accept {
            self.hang_up();
        }
        let ends = &self.ends;
        let defers_accept = self.defers_accept;
        let is_ready = |id: &StreamId| {
            let end = ends.get(*id).filter(|end| end.port == port);
            end.is_some_and(|end| !defers_accept || !end.received.is_empty())
        };
        let index = self.waiting.iter().position(is_ready)?;
        self.waiting.remove(index)
    }

    fn park(&mut self, id: StreamId, _: u16) {
        self.waiting.push_back(id);
    }

    fn next_event(&mut self) -> Option<StreamId> {
        None
    }

    fn connect(&mut self, remote: Endpoint) -> Result<StreamId, ConnectError> {
        if self.is_full {
            Err(ConnectError::Full)
        } else if self.is_reachable {
            Ok(self.dial(remote.port))
        } else {
            Err(ConnectError::Unreachable)
        }
    }

    fn charge_to(&mut self, _: StreamId, _: IpAddr) {}

    fn set_client(&mut self, _: StreamId, _: IpAddr) {}

    fn set_no_delay(&mut self, _: StreamId) {}

    fn state(&self, id: StreamId) -> StreamState {
        match self.ends.get(id) {
            Some(end) if !end.is_closed => {
                if end.has_ended {
                    StreamState::Ended
                } else {
                    StreamState::Open
                }
            }
            _ => StreamState::Closed,
        }
    }

    fn local(&self, id: StreamId) -> Option<Endpoint> {
        self.remote(self.ends.get(id)?.other?)
    }

    fn remote(&self, id: StreamId) -> Option<Endpoint> {
        self.ends.get(id).map(|end| end.remote)
    }

    fn readable(&self, id: StreamId) -> &[u8] {
        self.ends.get(id).map_or(&[], |end| {
            let count = end.received.len().min(self.read_max);
            &end.received[..count]
        })
    }

    fn consume(&mut self, id: StreamId, count: usize) {
        if let Some(end) = self.ends.get_mut(id) {
            end.received.drain(..count);
        }
    }

    fn write_space(&self, id: StreamId) -> usize {
        let other = self.ends.get(id).and_then(|end| self.ends.get(end.other?));
        let held = other.map_or(self.window, |other| other.received.len());
        self.window.saturating_sub(held)
    }

    fn unacknowledged(&self, id: StreamId) -> usize {
        self.window - self.write_space(id)
    }

    fn write(&mut self, id: StreamId, bytes: &[u8]) -> usize {
        let count = bytes.len().min(self.write_space(id));
        if let Some(other) = self.other(id) {
            other.received.extend_from_slice(&bytes[..count]);
        }
        count
    }

    fn finish(&mut self, id: StreamId) {
        if let Some(other) = self.other(id) {
            other.has_ended = true;
        }
    }

    fn abort(&mut self, id: StreamId) {
        if let Some(other) = self.other(id) {
            other.is_closed = true;
            other.received.clear();
        }
        if let Some(end) = self.ends.get_mut(id) {
            end.is_closed = true;
            end.received.clear();
        }
    }

    fn release(&mut self, id: StreamId) {
        self.finish(id);
        self.ends.remove(id);
    }
}
