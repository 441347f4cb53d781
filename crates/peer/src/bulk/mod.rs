//! Byte streams between two nodes, for data too large for a message.
//!
//! They are made of the transport's messages, so they are authenticated and encrypted.
//!
//! Limits: see below. A stream uses at most half of the queue to its node.
//! Invariant: the bytes read are a prefix of the bytes written. Callers mark the end themselves.

pub mod stream;
#[cfg(test)]
mod tests;

use crate::{CLUSTER_PEER_MESSAGES_MAX, ClusterChannel, ClusterTransport};
use alloc::vec::Vec;
use rayos_base::metric::Usage;
use rayos_base::pause::Pause;
use rayos_base::time::Instant;
use stream::{BulkHeader, BulkMessageKind, BulkStream};

limits! {
    /// Bulk streams to and from other nodes; limited to leave short message buffers for other traffic.
    BULK_STREAMS_MAX = 6;
    /// Bytes that a stream buffers in each direction.
    BULK_WINDOW_BYTES = 128 * 1024;
}

/// The service that accepts a stream on the other node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BulkService {
    Containers,
    Machines,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BulkId {
    /// The other node.
    pub node: u8,
    number: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum BulkError {
    /// `BULK_STREAMS_MAX` are open.
    #[error("too many transfers are under way; try again")]
    Full,
    /// The other node has closed or refused the stream, or has restarted.
    #[error("the other node has ended the transfer")]
    Closed,
    /// The other node has been silent for five seconds.
    #[error("the other node does not answer")]
    TimedOut,
}

/// Sends a message to a node; returns `false` if the queue is full.
type MessageSink<'a> = dyn FnMut(u8, &[u8]) -> bool + 'a;

pub struct BulkStreams {
    streams: Vec<BulkStream>,
    /// Starts at a random value, so that numbers differ across nodes and boots.
    next_number: u64,
    /// Streams that the other node has and this one does not.
    unknown: Vec<BulkId>,
    refused: u64,
}

impl BulkStreams {
    pub const fn new(seed: u64) -> Self {
        Self {
            streams: Vec::new(),
            next_number: seed,
            unknown: Vec::new(),
            refused: 0,
        }
    }

    /// The stream can be written to at once.
    pub fn open(
        &mut self,
        now: Instant,
        node: u8,
        service: BulkService,
    ) -> Result<BulkId, BulkError> {
        self.next_number = self.next_number.wrapping_add(1);
        let id = BulkId {
            node,
            number: self.next_number,
        };
        self.add(BulkStream::opening(now, id, service as u8))?;
        Ok(id)
    }

    fn add(&mut self, stream: BulkStream) -> Result<(), BulkError> {
        if self.streams.len() == BULK_STREAMS_MAX {
            self.refused += 1;
            return Err(BulkError::Full);
        }
        self.streams.push(stream);
        Ok(())
    }

    /// Whether a stream is waiting for `accept`.
    pub fn has_incoming(&self) -> bool {
        self.streams.iter().any(|it| it.offered_to.is_some())
    }

    /// A stream that another node has opened. It is refused unless it is accepted in that tick.
    pub fn accept(&mut self, service: BulkService) -> Option<BulkId> {
        let mut streams = self.streams.iter_mut();
        let stream = streams.find(|it| it.offered_to == Some(service as u8))?;
        stream.offered_to = None;
        Some(stream.id)
    }

    fn stream(&mut self, id: BulkId) -> Result<&mut BulkStream, BulkError> {
        let found = self.streams.iter_mut().find(|it| it.id == id);
        found.ok_or(BulkError::Closed)
    }

    /// Buffers as many bytes as fit and returns their number.
    pub fn write(&mut self, id: BulkId, bytes: &[u8]) -> Result<usize, BulkError> {
        self.stream(id)?.write(bytes)
    }

    /// Written bytes that have not reached the other node; the rest of `BULK_WINDOW_BYTES` is free.
    pub fn unacked(&self, id: BulkId) -> usize {
        let found = self.streams.iter().find(|it| it.id == id);
        found.map_or(0, BulkStream::unacked)
    }

    /// Returns 0 if no data is available, and an error only after the last byte.
    pub fn read(&mut self, id: BulkId, into: &mut [u8]) -> Result<usize, BulkError> {
        self.stream(id)?.read(into)
    }

    /// Every stream must be closed, even after an error. Buffered data is still sent.
    pub fn close(&mut self, id: BulkId) {
        if let Ok(stream) = self.stream(id) {
            stream.close();
        }
    }

    pub fn receive(&mut self, now: Instant, transport: &mut ClusterTransport) {
        while let Some((node, message)) = transport.take(ClusterChannel::Bulk) {
            self.on_message(now, node, message);
        }
        self.step(now);
    }

    pub fn on_pause(&mut self, pause: Pause) {
        self.streams.iter_mut().for_each(|it| it.on_pause(pause));
    }

    fn step(&mut self, now: Instant) {
        self.streams.iter_mut().for_each(|it| it.step(now));
    }

    fn on_message(&mut self, now: Instant, node: u8, message: &[u8]) {
        let Some((header, bytes)) = BulkHeader::parse(message) else {
            return;
        };
        let id = BulkId {
            node,
            number: header.number,
        };
        let is_handled = match (self.stream(id), header.kind) {
            (Ok(stream), _) => return stream.on_message(now, &header, bytes),
            (_, BulkMessageKind::Open(service)) => {
                self.add(BulkStream::offered(now, id, service)).is_ok()
            }
            (_, kind) => kind == BulkMessageKind::Closed,
        };
        if !is_handled && !self.unknown.contains(&id) {
            self.unknown.push(id);
        }
    }

    pub fn send(&mut self, transport: &mut ClusterTransport) {
        self.transmit(&mut |node, message| {
            transport.backlog(node) < CLUSTER_PEER_MESSAGES_MAX / 2
                && transport.send(node, ClusterChannel::Bulk, message).is_ok()
        });
    }

    fn transmit(&mut self, sink: &mut MessageSink<'_>) {
        let finished = self.streams.extract_if(.., |it| it.is_finished());
        for id in finished.map(|it| it.id).chain(self.unknown.drain(..)) {
            // If this is lost, the peer's next message triggers it again.
            sink(id.node, &BulkHeader::closed(id).bytes());
        }
        for stream in &mut self.streams {
            stream.transmit(sink);
        }
        // Streams to the same node take turns at its queue.
        let first = self.streams.len().min(1);
        self.streams.rotate_left(first);
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        self.streams
            .iter()
            .filter_map(BulkStream::next_deadline)
            .min()
    }

    pub fn usage(&self) -> Usage {
        let usage = Usage::of("BULK_STREAMS_MAX", BULK_STREAMS_MAX);
        usage.used(self.streams.len() as u64).refused(self.refused)
    }
}
