//! One end of a stream: puts messages in order, and repeats expired ones.
//!
//! Invariant: `Open` is sent once and arrives at most once, so no stream is accepted twice.

use super::{BULK_WINDOW_BYTES, BulkError, BulkId, Post};
use crate::PIECE_BYTES;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use rayos_base::pause::Pause;
use rayos_base::time::{Duration, Instant};

const HEAD_BYTES: usize = 1 + 4 * 8;
/// A message is one datagram: the few buffers for longer ones are left to the replicated log.
const DATA_BYTES: usize = PIECE_BYTES - HEAD_BYTES;
const WINDOW: u64 = BULK_WINDOW_BYTES as u64;
/// Messages that wait for an earlier one.
const EARLY_MAX: usize = 128;
const TELL_EVERY: Duration = Duration::from_millis(250);
/// Until then the transport repeats what was lost.
const REPEAT_AFTER: Duration = Duration::from_secs(1);
const LOST_AFTER: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Data,
    Closed,
    /// With the number of a service.
    Open(u8),
}

pub struct Head {
    pub kind: Kind,
    pub number: u64,
    /// Of the bytes that follow.
    offset: u64,
    /// How much the sender has got of the other direction, and how much of it was read.
    received: u64,
    read: u64,
}

impl Head {
    pub const fn closed(id: BulkId) -> Self {
        Self {
            kind: Kind::Closed,
            number: id.number,
            offset: 0,
            received: 0,
            read: 0,
        }
    }

    pub fn parse(message: &[u8]) -> Option<(Self, &[u8])> {
        let ([kind, words @ ..], bytes) = message.split_first_chunk::<HEAD_BYTES>()?;
        let words: [[u8; 8]; 4] = words.as_chunks().0.try_into().ok()?;
        let [number, offset, received, read] = words.map(u64::from_le_bytes);
        let kind = match kind {
            0 => Kind::Data,
            1 => Kind::Closed,
            _ => Kind::Open(kind - 2),
        };
        let head = Self {
            kind,
            number,
            offset,
            received,
            read,
        };
        (bytes.len() <= DATA_BYTES).then_some((head, bytes))
    }

    pub fn bytes(&self) -> [u8; HEAD_BYTES] {
        let mut bytes = [0; HEAD_BYTES];
        bytes[0] = match self.kind {
            Kind::Data => 0,
            Kind::Closed => 1,
            Kind::Open(service) => service + 2,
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

pub struct Stream {
    pub id: BulkId,
    /// The service that has yet to accept it.
    pub offered_to: Option<u8>,
    state: State,
    is_closed: bool,
    /// Begins at `confirmed`.
    outgoing: VecDeque<u8>,
    confirmed: u64,
    sent: u64,
    /// The other side has room up to here.
    allowed: u64,
    /// Begins at `read`.
    incoming: VecDeque<u8>,
    read: u64,
    early: BTreeMap<u64, Vec<u8>>,
    must_tell: bool,
    tell_at: Instant,
    repeat_at: Instant,
    heard_at: Instant,
}

impl Stream {
    pub fn opening(now: Instant, id: BulkId, service: u8) -> Self {
        Self {
            offered_to: None,
            state: State::MustOpen(service),
            ..Self::offered(now, id, service)
        }
    }

    pub const fn offered(now: Instant, id: BulkId, service: u8) -> Self {
        Self {
            id,
            offered_to: Some(service),
            state: State::Open,
            is_closed: false,
            outgoing: VecDeque::new(),
            confirmed: 0,
            sent: 0,
            allowed: WINDOW,
            incoming: VecDeque::new(),
            read: 0,
            early: BTreeMap::new(),
            must_tell: true,
            tell_at: now,
            repeat_at: now,
            heard_at: now,
        }
    }

    pub fn write(&mut self, bytes: &[u8]) -> Result<usize, BulkError> {
        if let State::Failed(error) = self.state {
            return Err(error);
        }
        let count = bytes.len().min(BULK_WINDOW_BYTES - self.outgoing.len());
        self.outgoing.extend(&bytes[..count]);
        Ok(count)
    }

    pub fn unconfirmed(&self) -> usize {
        self.outgoing.len()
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
        self.must_tell |= count > 0;
    }

    pub const fn close(&mut self) {
        self.is_closed = true;
    }

    pub fn is_over(&self) -> bool {
        let is_done = self.outgoing.is_empty() || matches!(self.state, State::Failed(_));
        self.offered_to.is_some() || self.is_closed && is_done
    }

    fn received(&self) -> u64 {
        self.read + self.incoming.len() as u64
    }

    pub fn on_message(&mut self, now: Instant, head: &Head, bytes: &[u8]) {
        match (self.state, head.kind) {
            (State::Failed(_), _) => return,
            (_, Kind::Closed) => return self.state = State::Failed(BulkError::Closed),
            _ => (self.state, self.heard_at) = (State::Open, now),
        }
        let news = head.received.saturating_sub(self.confirmed);
        if (1..=self.outgoing.len() as u64).contains(&news) {
            self.outgoing.drain(..news as usize);
            (self.confirmed, self.repeat_at) = (head.received, now + REPEAT_AFTER);
            self.sent = self.sent.max(self.confirmed);
        }
        self.allowed = self.allowed.max(head.read.saturating_add(WINDOW));
        if bytes.is_empty() || head.offset > self.read + WINDOW - bytes.len() as u64 {
            return;
        }
        self.must_tell = true;
        if !self.maybe_append(head.offset, bytes) && self.early.len() < EARLY_MAX {
            self.early.insert(head.offset, bytes.to_vec());
        }
        while let Some((offset, bytes)) = self.early.pop_first() {
            if !self.maybe_append(offset, &bytes) {
                self.early.insert(offset, bytes);
                break;
            }
        }
    }

    fn maybe_append(&mut self, offset: u64, bytes: &[u8]) -> bool {
        let Some(known) = self.received().checked_sub(offset) else {
            return false;
        };
        self.incoming
            .extend(bytes.get(known as usize..).unwrap_or_default());
        true
    }

    pub fn on_pause(&mut self, pause: Pause) {
        pause.exclude(&mut self.heard_at);
    }

    pub fn step(&mut self, now: Instant) {
        if now >= self.heard_at + LOST_AFTER && !matches!(self.state, State::Failed(_)) {
            self.state = State::Failed(BulkError::Lost);
        }
        if now >= self.tell_at {
            (self.must_tell, self.tell_at) = (true, now + TELL_EVERY);
        }
        if now >= self.repeat_at || self.sent == self.confirmed {
            (self.sent, self.repeat_at) = (self.confirmed, now + REPEAT_AFTER);
        }
        // Else two closed ends with full windows would wait for each other.
        if self.is_closed {
            self.discard(self.incoming.len());
        }
    }

    pub fn transmit(&mut self, post: &mut Post<'_>) {
        if let State::MustOpen(service) = self.state
            && post(self.id.node, &self.head(Kind::Open(service)))
        {
            self.state = State::Opening;
        }
        let end = self
            .allowed
            .min(self.confirmed + self.outgoing.len() as u64);
        while self.state == State::Open && (self.must_tell || self.sent < end) {
            let count = (end.saturating_sub(self.sent) as usize).min(DATA_BYTES);
            let message = &mut [0; PIECE_BYTES][..HEAD_BYTES + count];
            message[..HEAD_BYTES].copy_from_slice(&self.head(Kind::Data));
            let start = (self.sent - self.confirmed) as usize;
            copy_from(&self.outgoing, start, &mut message[HEAD_BYTES..]);
            if !post(self.id.node, message) {
                return;
            }
            (self.sent, self.must_tell) = (self.sent + count as u64, false);
        }
    }

    fn head(&self, kind: Kind) -> [u8; HEAD_BYTES] {
        Head {
            kind,
            number: self.id.number,
            offset: self.sent,
            received: self.received(),
            read: self.read,
        }
        .bytes()
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        (!matches!(self.state, State::Failed(_))).then_some(self.tell_at)
    }
}

fn copy_from(queue: &VecDeque<u8>, start: usize, into: &mut [u8]) {
    let (front, back) = queue.as_slices();
    let back = &back[start.saturating_sub(front.len())..];
    let front = front.get(start..).unwrap_or_default();
    let (first, second) = into.split_at_mut(front.len().min(into.len()));
    first.copy_from_slice(&front[..first.len()]);
    second.copy_from_slice(&back[..second.len()]);
}
