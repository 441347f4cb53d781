//! Byte streams between two nodes, for data too large for a message.
//!
//! Streams are carried in the transport's messages and on its [TCP links](crate::link), so they are authenticated and
//! encrypted. Every message has its offset, so a stream changes between the two at any time and waits for no connection.
//!
//! Limits: see below. A stream uses at most half of the queue to its node.
//! Invariant: the bytes read are a prefix of the bytes written. Callers mark the end themselves.
//!
//! Invariant: `Open` is sent once and arrives at most once, so no stream is accepted twice.

use crate::link::{DataLinks, LinkSendError, LinkSendResult, STALL_TIMEOUT};
use crate::{CLUSTER_PEER_MESSAGES_MAX, ClusterChannel, ClusterTransport, FRAGMENT_BYTES};
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use rayos_base::metric::Usage;
use rayos_base::pause::Pause;
use rayos_base::sorted::SortedMap;
use rayos_base::time::{Duration, Instant};
use rayos_socket::stream::Streams;

const HEADER_BYTES: usize = 1 + 4 * 8;
/// The maximum payload of a transport message. Each fits in one datagram, because the replicated log needs the
/// transport's few buffers for long messages.
const DATA_BYTES: usize = FRAGMENT_BYTES - HEADER_BYTES;
/// The maximum payload on a link. It is a part of the window, so that one node encrypts while the other decrypts.
const LINK_DATA_BYTES: usize = BULK_WINDOW_BYTES / 4;
const WINDOW: u64 = BULK_WINDOW_BYTES as u64;
/// Maximum number of buffered out-of-order messages.
const OUT_OF_ORDER_MAX: usize = 128;
const ACK_INTERVAL: Duration = Duration::from_millis(250);
/// How long a stream waits before it resends data. Until then, the transport retransmits lost messages itself.
const RESEND_TIMEOUT: Duration = Duration::from_secs(1);
const PEER_TIMEOUT: Duration = Duration::from_secs(5);
/// One in each direction, and those that they replace.
const PEER_MULTIPLEXERS_MAX: usize = 4;
/// Streams wait while this many of the transport's buffers are in use, however many nodes they lead to.
const MESSAGE_BUFFERS_MAX: usize = BULK_STREAMS_MAX * CLUSTER_PEER_MESSAGES_MAX / 2;

limits! {
    /// The maximum number of bulk streams. The limit leaves message buffers free for other traffic.
    BULK_STREAMS_MAX = 6;
    /// The number of bytes that a stream buffers in each direction.
    BULK_WINDOW_BYTES = 128 * 1024;
}

/// The service that accepts a stream on the other node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BulkService {
    Containers,
    Machines,
    Files,
    Updates,
    /// Carries a [`crate::mux::Multiplexer`]. It may last for days, so it does not count towards `BULK_STREAMS_MAX`.
    Multiplexer,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BulkStreamId {
    /// The other node.
    pub node: u8,
    number: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum BulkError {
    /// `BULK_STREAMS_MAX` streams are already open.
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
/// Sends a message, given in parts, on the link to a node.
type LinkSink<'a> = dyn FnMut(u8, &[&[u8]]) -> LinkSendResult + 'a;

pub struct BulkStreams {
    streams: Vec<BulkStream>,
    /// The next stream number. It starts at a random value, so that numbers differ across nodes and boots.
    next_number: u64,
    /// The streams that another node has open but this node does not know. That node must be told that they are closed.
    unknown: Vec<BulkStreamId>,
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

    /// Opens a stream to another node. The stream can be written to immediately.
    pub fn open(
        &mut self,
        now: Instant,
        node: u8,
        service: BulkService,
    ) -> Result<BulkStreamId, BulkError> {
        self.next_number = self.next_number.wrapping_add(1);
        let id = BulkStreamId {
            node,
            number: self.next_number,
        };
        self.add(BulkStream::opening(now, id, service as u8))?;
        Ok(id)
    }

    fn add(&mut self, stream: BulkStream) -> Result<(), BulkError> {
        let is_full = if stream.is_multiplexer {
            let to_node = self
                .streams
                .iter()
                .filter(|it| it.id.node == stream.id.node);
            to_node.filter(|it| it.is_multiplexer).count() == PEER_MULTIPLEXERS_MAX
        } else {
            self.transfer_count() == BULK_STREAMS_MAX
        };
        if is_full {
            self.refused += 1;
            return Err(BulkError::Full);
        }
        self.streams.push(stream);
        Ok(())
    }

    fn transfer_count(&self) -> usize {
        self.streams.iter().filter(|it| !it.is_multiplexer).count()
    }

    /// Whether `send` has nothing to do.
    pub const fn is_idle(&self) -> bool {
        self.streams.is_empty() && self.unknown.is_empty()
    }

    /// Whether a stream is waiting for `accept`.
    pub fn has_incoming(&self) -> bool {
        self.streams.iter().any(|it| it.offered_to.is_some())
    }

    /// Accepts a stream that another node has opened. A stream is refused unless it is accepted during the tick in
    /// which it arrives.
    pub fn accept(&mut self, service: BulkService) -> Option<BulkStreamId> {
        let mut streams = self.streams.iter_mut();
        let stream = streams.find(|it| it.offered_to == Some(service as u8))?;
        stream.offered_to = None;
        Some(stream.id)
    }

    fn stream(&mut self, id: BulkStreamId) -> Result<&mut BulkStream, BulkError> {
        let found = self.streams.iter_mut().find(|it| it.id == id);
        found.ok_or(BulkError::Closed)
    }

    /// Buffers as many bytes as fit and returns their number.
    pub fn write(&mut self, id: BulkStreamId, bytes: &[u8]) -> Result<usize, BulkError> {
        let stream = self.stream(id)?;
        if let State::Failed(error) = stream.state {
            return Err(error);
        }
        let count = bytes.len().min(BULK_WINDOW_BYTES - stream.outgoing.len());
        stream.outgoing.extend(&bytes[..count]);
        Ok(count)
    }

    /// Returns the number of written bytes that the other node has not acknowledged. Up to `BULK_WINDOW_BYTES` may be
    /// unacknowledged.
    pub fn unacked_bytes(&self, id: BulkStreamId) -> usize {
        let found = self.streams.iter().find(|it| it.id == id);
        found.map_or(0, |it| it.outgoing.len())
    }

    /// Reads from a stream. Returns 0 if no data is available. Errors are reported only after the last byte.
    pub fn read(&mut self, id: BulkStreamId, into: &mut [u8]) -> Result<usize, BulkError> {
        self.stream(id)?.read(into)
    }

    /// Closes a stream. Buffered data is still sent. Every stream must be closed, even after an error.
    pub fn close(&mut self, id: BulkStreamId) {
        if let Ok(stream) = self.stream(id) {
            stream.is_closed = true;
        }
    }

    /// Closes a stream and discards its buffered data, so that a node that does not read cannot keep it open.
    pub fn abort(&mut self, id: BulkStreamId) {
        if let Ok(stream) = self.stream(id) {
            stream.is_closed = true;
            stream.state = State::Failed(BulkError::Closed);
        }
    }

    pub fn receive_links(&mut self, now: Instant, links: &mut DataLinks, tcp: &mut dyn Streams) {
        links.receive(tcp, ClusterChannel::Bulk, true, &mut |node, message| {
            self.on_message(now, node, message)
        });
    }

    pub fn receive(&mut self, now: Instant, transport: &mut ClusterTransport) {
        while let Some((node, message)) = transport.next_message(ClusterChannel::Bulk) {
            self.on_message(now, node, message);
        }
        self.step(now);
    }

    pub fn on_pause(&mut self, pause: Pause) {
        for stream in &mut self.streams {
            pause.exclude_from_wait(&mut stream.last_seen);
        }
    }

    fn step(&mut self, now: Instant) {
        self.streams.iter_mut().for_each(|it| it.step(now));
    }

    fn on_message(&mut self, now: Instant, node: u8, message: &[u8]) {
        let Some((header, bytes)) = BulkHeader::parse(message) else {
            return;
        };
        let id = BulkStreamId {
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

    pub fn send(
        &mut self,
        now: Instant,
        transport: &mut ClusterTransport,
        links: &mut DataLinks,
        tcp: &mut dyn Streams,
    ) {
        let link: &mut LinkSink<'_> =
            &mut |node, parts| links.send(now, tcp, node, ClusterChannel::Bulk, parts);
        self.transmit(link, &mut |node, message| {
            transport.backlog(node) < CLUSTER_PEER_MESSAGES_MAX / 2
                && transport.outgoing.short.used() < MESSAGE_BUFFERS_MAX
                && transport.send(node, ClusterChannel::Bulk, message).is_ok()
        });
    }

    fn transmit(&mut self, link: &mut LinkSink<'_>, sink: &mut MessageSink<'_>) {
        let finished = self.streams.extract_if(.., |it| it.is_finished());
        for id in finished.map(|it| it.id).chain(self.unknown.drain(..)) {
            // If this notice is lost, it is sent again in response to the peer's next message.
            sink(id.node, &BulkHeader::closed(id).to_bytes());
        }
        for stream in &mut self.streams {
            stream.transmit(link, sink);
        }
        // Streams to the same node take turns to use the queue for that node.
        let first = self.streams.len().min(1);
        self.streams.rotate_left(first);
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        let is_live = |it: &&BulkStream| !matches!(it.state, State::Failed(_));
        let live = self.streams.iter().filter(is_live);
        live.map(|it| it.ack_at).min()
    }

    pub fn usage(&self) -> Usage {
        usage!(BULK_STREAMS_MAX, used: self.transfer_count(), refused: self.refused)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum BulkMessageKind {
    Data,
    Closed,
    /// Opens a stream to the service with this number.
    Open(u8),
}

pub struct BulkHeader {
    pub kind: BulkMessageKind,
    pub number: u64,
    /// Stream offset of the payload.
    offset: u64,
    /// The number of bytes that the sender of this header has received.
    received: u64,
    read: u64,
}

impl BulkHeader {
    pub(crate) const fn closed(id: BulkStreamId) -> Self {
        Self {
            kind: BulkMessageKind::Closed,
            number: id.number,
            offset: 0,
            received: 0,
            read: 0,
        }
    }

    pub fn parse(message: &[u8]) -> Option<(Self, &[u8])> {
        let ([kind, words @ ..], bytes) = message.split_first_chunk::<HEADER_BYTES>()?;
        let words: [[u8; 8]; 4] = words.as_chunks().0.try_into().ok()?;
        let [number, offset, received, read] = words.map(u64::from_le_bytes);
        let kind = match kind {
            0 => BulkMessageKind::Data,
            1 => BulkMessageKind::Closed,
            _ => BulkMessageKind::Open(kind - 2),
        };
        let header = Self {
            kind,
            number,
            offset,
            received,
            read,
        };
        (bytes.len() <= LINK_DATA_BYTES).then_some((header, bytes))
    }

    pub fn to_bytes(&self) -> [u8; HEADER_BYTES] {
        let mut bytes = [0; HEADER_BYTES];
        bytes[0] = match self.kind {
            BulkMessageKind::Data => 0,
            BulkMessageKind::Closed => 1,
            BulkMessageKind::Open(service) => service + 2,
        };
        let words = [self.number, self.offset, self.received, self.read];
        bytes[1..].copy_from_slice(words.map(u64::to_le_bytes).as_flattened());
        bytes
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    MustOpen(u8),
    Opening,
    Open,
    Failed(BulkError),
}

pub struct BulkStream {
    pub id: BulkStreamId,
    /// The service that has yet to accept this stream.
    pub offered_to: Option<u8>,
    is_multiplexer: bool,
    state: State,
    is_closed: bool,
    /// The send buffer, which starts at stream offset `acked`.
    outgoing: VecDeque<u8>,
    acked: u64,
    sent: u64,
    /// End of the peer's receive window.
    send_limit: u64,
    /// The receive buffer, which starts at stream offset `read`.
    incoming: VecDeque<u8>,
    read: u64,
    out_of_order: SortedMap<u64, Vec<u8>>,
    must_ack: bool,
    ack_at: Instant,
    resend_at: Instant,
    /// Set when data is resent. Its link may have stalled, and is given up by this time if so.
    avoids_link_until: Option<Instant>,
    last_seen: Instant,
}

impl BulkStream {
    pub(crate) fn opening(now: Instant, id: BulkStreamId, service: u8) -> Self {
        Self {
            offered_to: None,
            state: State::MustOpen(service),
            ..Self::offered(now, id, service)
        }
    }

    pub(crate) const fn offered(now: Instant, id: BulkStreamId, service: u8) -> Self {
        Self {
            id,
            offered_to: Some(service),
            is_multiplexer: service == BulkService::Multiplexer as u8,
            state: State::Open,
            is_closed: false,
            outgoing: VecDeque::new(),
            acked: 0,
            sent: 0,
            send_limit: WINDOW,
            incoming: VecDeque::new(),
            read: 0,
            out_of_order: SortedMap::new(),
            must_ack: true,
            ack_at: now,
            resend_at: now,
            avoids_link_until: None,
            last_seen: now,
        }
    }

    pub fn read(&mut self, into: &mut [u8]) -> Result<usize, BulkError> {
        if let (State::Failed(error), true) = (self.state, self.incoming.is_empty()) {
            return Err(error);
        }
        let count = into.len().min(self.incoming.len());
        copy_from(&self.incoming, 0, &mut into[..count]);
        self.discard(count);
        Ok(count)
    }

    fn discard(&mut self, count: usize) {
        self.incoming.drain(..count);
        self.read += count as u64;
        self.must_ack |= count > 0;
    }

    pub(crate) fn is_finished(&self) -> bool {
        let is_done = self.outgoing.is_empty() || matches!(self.state, State::Failed(_));
        self.offered_to.is_some() || self.is_closed && is_done
    }

    fn received(&self) -> u64 {
        self.read + self.incoming.len() as u64
    }

    pub(crate) fn on_message(&mut self, now: Instant, header: &BulkHeader, bytes: &[u8]) {
        match (self.state, header.kind) {
            (State::Failed(_), _) => return,
            (_, BulkMessageKind::Closed) => return self.state = State::Failed(BulkError::Closed),
            _ => {
                self.state = State::Open;
                self.last_seen = now;
            }
        }

        let newly_acked = header.received.saturating_sub(self.acked);
        if (1..=self.outgoing.len() as u64).contains(&newly_acked) {
            self.outgoing.drain(..newly_acked as usize);
            self.acked = header.received;
            self.resend_at = now + RESEND_TIMEOUT;
            self.sent = self.sent.max(self.acked);
        }
        self.send_limit = self.send_limit.max(header.read.saturating_add(WINDOW));

        if bytes.is_empty() || header.offset > self.read + WINDOW - bytes.len() as u64 {
            return;
        }
        self.must_ack = true;
        if !self.maybe_append(header.offset, bytes) && self.has_room_out_of_order() {
            self.out_of_order.insert(header.offset, bytes.to_vec());
        }

        while let Some((offset, bytes)) = self.out_of_order.pop_first() {
            if !self.maybe_append(offset, &bytes) {
                self.out_of_order.insert(offset, bytes);
                break;
            }
        }
    }

    /// Resent messages overlap, so the window alone does not limit their bytes.
    fn has_room_out_of_order(&self) -> bool {
        let bytes: usize = self.out_of_order.values().map(Vec::len).sum();
        self.out_of_order.len() < OUT_OF_ORDER_MAX && bytes < 2 * BULK_WINDOW_BYTES
    }

    fn maybe_append(&mut self, offset: u64, bytes: &[u8]) -> bool {
        let Some(known) = self.received().checked_sub(offset) else {
            return false;
        };
        self.incoming
            .extend(bytes.get(known as usize..).unwrap_or_default());
        true
    }

    pub(crate) fn step(&mut self, now: Instant) {
        if now >= self.last_seen + PEER_TIMEOUT && !matches!(self.state, State::Failed(_)) {
            self.state = State::Failed(BulkError::TimedOut);
        }
        if now >= self.ack_at {
            self.must_ack = true;
            self.ack_at = now + ACK_INTERVAL;
        }
        self.avoids_link_until.take_if(|until| now >= *until);
        if now >= self.resend_at && self.sent > self.acked {
            self.avoids_link_until = Some(now + STALL_TIMEOUT);
        }
        if now >= self.resend_at || self.sent == self.acked {
            self.sent = self.acked;
            self.resend_at = now + RESEND_TIMEOUT;
        }
        // A closed stream discards its input. Otherwise the two ends would deadlock if both closed while their windows
        // were full.
        if self.is_closed {
            self.discard(self.incoming.len());
        }
    }

    pub(crate) fn transmit(&mut self, link: &mut LinkSink<'_>, sink: &mut MessageSink<'_>) {
        if let State::MustOpen(service) = self.state
            && sink(self.id.node, &self.header(BulkMessageKind::Open(service)))
        {
            self.state = State::Opening;
        }
        if self.state != State::Open {
            return;
        }
        let mut end = self.send_limit.min(self.acked + self.outgoing.len() as u64);
        // A short stream would end before a connection pays off.
        let uses_link = self.sent >= WINDOW && self.avoids_link_until.is_none();
        if uses_link && self.transmit_long(end, link) == Err(LinkSendError::Busy) {
            end = self.sent;
        }
        while self.must_ack || self.sent < end {
            let count = (end.saturating_sub(self.sent) as usize).min(DATA_BYTES);
            let message = &mut [0; FRAGMENT_BYTES][..HEADER_BYTES + count];
            message[..HEADER_BYTES].copy_from_slice(&self.header(BulkMessageKind::Data));
            let start = (self.sent - self.acked) as usize;
            copy_from(&self.outgoing, start, &mut message[HEADER_BYTES..]);
            if !sink(self.id.node, message) {
                return;
            }
            self.sent += count as u64;
            self.must_ack = false;
        }
    }

    /// Sends the data up to `end` on the link, until the rest fits in a datagram.
    fn transmit_long(&mut self, end: u64, link: &mut LinkSink<'_>) -> LinkSendResult {
        while self.sent + (DATA_BYTES as u64) < end {
            let count = ((end - self.sent) as usize).min(LINK_DATA_BYTES);
            let [front, back] = slices(&self.outgoing, (self.sent - self.acked) as usize, count);
            let header = self.header(BulkMessageKind::Data);
            link(self.id.node, &[&header, front, back])?;
            self.sent += count as u64;
        }
        Ok(())
    }

    fn header(&self, kind: BulkMessageKind) -> [u8; HEADER_BYTES] {
        BulkHeader {
            kind,
            number: self.id.number,
            offset: self.sent,
            received: self.received(),
            read: self.read,
        }
        .to_bytes()
    }
}

fn slices(queue: &VecDeque<u8>, start: usize, count: usize) -> [&[u8]; 2] {
    let (front, back) = queue.as_slices();
    let back = &back[start.saturating_sub(front.len())..];
    let front = front.get(start..).unwrap_or_default();
    let front = &front[..front.len().min(count)];
    [front, &back[..count - front.len()]]
}

fn copy_from(queue: &VecDeque<u8>, start: usize, into: &mut [u8]) {
    let [front, back] = slices(queue, start, into.len());
    into[..front.len()].copy_from_slice(front);
    into[front.len()..].copy_from_slice(back);
}

#[cfg(test)]
mod tests;
