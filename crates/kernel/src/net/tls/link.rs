//! TLS connections and their table: moves records from and to TCP.
//!
//! Invariants: nothing is decrypted while unread plaintext remains, and nothing is encrypted until TCP has accepted the
//! previous record. This provides backpressure, so a connection buffers about one record in each direction. With
//! batches, one is opened while the previous one is read, and about as much is sealed as TCP has space for.

use super::step::HandshakeQueueKey;
use super::{TIMEOUT, TLS_BYTES_PER_TICK, Tick};
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec;
use alloc::vec::Vec;
use core::ops::RangeInclusive;
use rayos_base::heap::TryGrow;
use rayos_base::offload::Offload;
use rayos_base::time::{Duration, Instant};
use rayos_socket::fairness::ClientKey;
use rayos_socket::packet::Endpoint;
use rayos_socket::stream::{SocketOwner, StreamId, StreamState};
use rayos_tcp::Tcp;
use rayos_tls::{Connection, RecordBatches, Role, TlsBuffers, TlsError};

/// The limit on buffered input. It fits rustls's largest handshake message (64 KiB) and the record headers.
const INCOMING_BYTES_MAX: usize = 96 * 1024;
/// The extra bytes charged for each record, so that a flood of empty records also exhausts the tick's budget.
const RECORD_COST_BYTES: usize = 512;
/// An estimate of what rustls holds for a connection: keys, state, the peer's certificate.
const STATE_BYTES: usize = 4096;
/// The number of bytes that one connection may encrypt per tick. It drops to `SMALL_SHARE_BYTES` once the budget shared
/// by all connections is spent.
pub(super) const SHARE_BYTES: usize = 64 * 1024;
pub(super) const SMALL_SHARE_BYTES: usize = 4096;
/// A connection with this much unsent output gets no new share.
const UNSENT_BYTES_MAX: usize = 2 * SHARE_BYTES;
/// A record of this size is taken to be part of a bulk transfer.
const BULK_RECORD_BYTES: usize = 2048;
/// A batch of received records ends with the one that reaches this size.
const BATCH_BYTES: usize = 64 * 1024;

const HEADER_BYTES: usize = 5;
/// The valid record content types, from `change_cipher_spec` to `application_data`.
const CONTENT_TYPES: RangeInclusive<u8> = 20..=23;
/// Maximum size of an encrypted record's body (RFC 8446, 5.2).
const BODY_BYTES_MAX: usize = (1 << 14) + 256;

pub(super) type Reason = &'static str;

pub(super) enum LinkStage {
    /// The handshake is waiting for the peer or for a worker. The connection is `None` until the first handshake job
    /// creates it.
    Handshake(Option<Box<Connection>>),
    /// A handshake job currently owns the connection.
    Computing,
    /// A connection between two nodes is selecting its service. The client requests a port, and the server replies
    /// whether that port is open.
    Forwarding(Box<Connection>),
    Open(Box<Connection>),
    /// The connection has failed for the given reason, which is `None` after an abort.
    Failed(Option<Reason>),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum LinkOwner {
    /// The connection is new or parked, and has no data for its service yet.
    Port,
    /// Waiting to be accepted.
    Backlog,
    User(SocketOwner),
    /// The service has released the connection, but TCP has not yet accepted its last record.
    Released,
}

/// The service that a connection is delivered to.
#[derive(Clone, Copy, Default)]
pub(super) struct TlsService {
    pub port: u16,
    /// Idle timeout, for services where the client sends first.
    pub timeout: Option<Duration>,
}

pub(super) struct TlsLink {
    pub id: StreamId,
    pub peer: Endpoint,
    pub role: Role,
    pub stage: LinkStage,
    pub owner: LinkOwner,
    pub service: TlsService,
    pub buffers: TlsBuffers,
    pub batches: RecordBatches,
    pub began: Instant,
    /// When bytes were last read or written.
    pub active_at: Instant,
    pub deadline: Option<Instant>,
    /// An event is queued that the user has not yet taken.
    pub has_event: bool,
    /// The TCP connection has closed; received data can still be read.
    pub is_tcp_closed: bool,
    pub is_finished: bool,
    framing: RecordFraming,
    /// The number of bytes of `buffers.plain` that have already been read.
    consumed: usize,
    /// A tick number, and the bytes that may still be encrypted in that tick.
    share: (u64, usize),
}

impl TlsLink {
    pub(super) fn new(
        now: Instant,
        id: StreamId,
        peer: Endpoint,
        role: Role,
        owner: LinkOwner,
        service: TlsService,
    ) -> Self {
        Self {
            id,
            peer,
            role,
            stage: LinkStage::Handshake(None),
            owner,
            service,
            buffers: TlsBuffers::default(),
            batches: RecordBatches::default(),
            began: now,
            active_at: now,
            deadline: Some(now + TIMEOUT),
            has_event: false,
            is_tcp_closed: false,
            is_finished: false,
            framing: RecordFraming::default(),
            consumed: 0,
            share: (0, 0),
        }
    }

    /// Sort key in the queue of handshakes waiting for a worker.
    pub(super) fn queue_key(&self) -> HandshakeQueueKey {
        (ClientKey::of(self.peer.address), self.began, self.id)
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let state = match self.stage {
            LinkStage::Handshake(None) | LinkStage::Failed(_) => 0,
            _ => STATE_BYTES,
        };
        let buffers = &self.buffers;
        let held = [
            &buffers.incoming,
            &buffers.plain,
            &buffers.fragment,
            &buffers.outgoing,
        ]
        .map(Vec::capacity);
        size_of::<Self>() + state + held.iter().sum::<usize>() + self.batches.memory_bytes()
    }

    pub(super) fn unsent_bytes(&self) -> usize {
        self.batches.unsent_bytes(&self.buffers)
    }

    pub(super) fn supports_batches(&self) -> bool {
        matches!(&self.stage, LinkStage::Open(it) if it.supports_batches())
    }

    pub(super) fn state(&self) -> StreamState {
        match self.stage {
            LinkStage::Handshake(_) | LinkStage::Computing | LinkStage::Forwarding(_) => {
                StreamState::Connecting
            }
            LinkStage::Failed(_) => StreamState::Closed,
            LinkStage::Open(_) if self.is_tcp_closed => StreamState::Closed,
            LinkStage::Open(_) if self.buffers.is_ended && self.plaintext().is_empty() => {
                StreamState::Ended
            }
            LinkStage::Open(_) => StreamState::Open,
        }
    }

    pub(super) fn plaintext(&self) -> &[u8] {
        self.buffers.plain.get(self.consumed..).unwrap_or_default()
    }

    pub(super) fn consume(&mut self, count: usize) {
        self.consumed += count;
        if self.plaintext().is_empty() {
            self.buffers.plain = Vec::new();
            self.consumed = 0;
        }
    }

    /// Reads from TCP up to the end of a record. Returns whether the record is complete.
    pub(super) fn read_record(&mut self, tcp: &mut Tcp, tick: &mut Tick) -> Result<bool, Reason> {
        loop {
            let bytes = tcp.readable(self.id);
            if bytes.is_empty() {
                return Ok(false);
            }
            let count = self.framing.advance(bytes).ok_or(TlsError::NotTls.text())?;
            let incoming = &mut self.buffers.incoming;
            if incoming.len() + count > INCOMING_BYTES_MAX {
                return Err("a TLS handshake message is too long");
            }
            // Growing step by step would copy a long record several times.
            let is_bulk = incoming.len() + count >= BULK_RECORD_BYTES;
            let missing = if is_bulk {
                self.framing.missing_bytes()
            } else {
                0
            };
            incoming
                .try_grow(count + missing)
                .map_err(|_| "out of memory")?;
            incoming.extend_from_slice(&bytes[..count]);
            tcp.consume(self.id, count);
            tick.decrypted += count;
            if self.framing.is_between_records() {
                tick.decrypted += RECORD_COST_BYTES;
                return Ok(true);
            }
        }
    }

    /// Whether the TCP stream has ended and been read completely.
    pub(super) fn is_drained(&self, tcp: &Tcp) -> bool {
        let status = tcp.status(self.id);
        status.is_none_or(|it| it.is_end_of_stream || it.end.is_some())
            && tcp.readable(self.id).is_empty()
    }

    /// Decrypts records until there is plaintext to read. Returns `false` if decryption was deferred to the next tick.
    pub(super) fn fill_plaintext(
        &mut self,
        tcp: &mut Tcp,
        tick: &mut Tick,
        offload: Option<&Offload>,
    ) -> Result<bool, Reason> {
        let before = tick.decrypted;
        while self.plaintext().is_empty() && !self.buffers.is_ended {
            // On a closed connection an empty read means EOF, so decryption cannot be deferred.
            if self.is_tcp_closed && tick.decrypted - before >= TLS_BYTES_PER_TICK {
                return Err(TlsError::Protocol.text());
            }
            if !self.is_tcp_closed && tick.decrypted >= TLS_BYTES_PER_TICK {
                return Ok(false);
            }
            if !self.is_tcp_closed && self.batches.awaits_plaintext() {
                return Ok(true);
            }

            if self.batches.is_opening() {
                self.with_batches(RecordBatches::finish_opening)?;
                // Another core can open the next batch while the service reads this one.
                let reads_ahead = offload.is_some() && !self.buffers.is_ended;
                if reads_ahead && self.read_record(tcp, tick)? {
                    self.on_record(tcp, tick, offload)?;
                }
            } else if self.read_record(tcp, tick)? {
                self.on_record(tcp, tick, offload)?;
            } else if !self.is_drained(tcp) {
                break;
            } else if self.framing.is_between_records() {
                // Many peers close without `close_notify`; Go and nginx also treat that as EOF.
                self.buffers.is_ended = true;
            } else {
                return Err("the connection ended inside a TLS record");
            }
        }

        self.is_tcp_closed = tcp.status(self.id).is_none_or(|it| it.end.is_some());
        Ok(true)
    }

    /// Decrypts the record in `buffers.incoming`, or starts a batch with it and those that have arrived behind it.
    fn on_record(
        &mut self,
        tcp: &mut Tcp,
        tick: &mut Tick,
        offload: Option<&Offload>,
    ) -> Result<(), Reason> {
        let is_bulk = self.buffers.incoming.len() >= BULK_RECORD_BYTES;
        let offload = match offload {
            Some(offload) if is_bulk && !self.is_tcp_closed && self.supports_batches() => offload,
            _ => return self.with_connection(Connection::receive),
        };
        let end = tick.decrypted + BATCH_BYTES.saturating_sub(self.buffers.incoming.len());
        let mut records = vec![core::mem::take(&mut self.buffers.incoming)];
        while tick.decrypted < end && self.read_record(tcp, tick)? {
            records.push(core::mem::take(&mut self.buffers.incoming));
        }
        let bytes: usize = records.iter().map(Vec::len).sum();
        if offload.accepts(bytes) {
            tick.offloaded += bytes;
        }
        self.with_batches(|batches, connection, _| {
            batches.start_opening(records, connection, offload)
        })
    }

    /// Runs `work` on the connection if its handshake is complete.
    pub(super) fn with_connection(
        &mut self,
        work: impl FnOnce(&mut Connection, &mut TlsBuffers) -> Result<(), TlsError>,
    ) -> Result<(), Reason> {
        self.with_batches(|_, connection, buffers| work(connection, buffers))
    }

    pub(super) fn with_batches(
        &mut self,
        work: impl FnOnce(&mut RecordBatches, &mut Connection, &mut TlsBuffers) -> Result<(), TlsError>,
    ) -> Result<(), Reason> {
        match &mut self.stage {
            LinkStage::Forwarding(connection) | LinkStage::Open(connection) => {
                work(&mut self.batches, connection, &mut self.buffers).map_err(TlsError::text)
            }
            _ => Ok(()),
        }
    }

    /// Returns the number of bytes that this connection may still encrypt in this tick.
    pub(super) fn tick_budget(&self, tick: &Tick) -> usize {
        let is_writable =
            matches!(self.stage, LinkStage::Open(_)) && !self.is_finished && !self.is_tcp_closed;
        if !is_writable || self.batches.is_blocked(&self.buffers) {
            return 0;
        }
        let (share_tick, bytes_left) = self.share;
        if share_tick == tick.number {
            bytes_left
        } else if self.must_wait_for_batch(tick) {
            0
        } else if tick.encrypted < TLS_BYTES_PER_TICK {
            SHARE_BYTES
        } else {
            SMALL_SHARE_BYTES
        }
    }

    /// This is decided only before a share begins, so that a write gets the space that `write_space` promised.
    fn must_wait_for_batch(&self, tick: &Tick) -> bool {
        self.batches.is_sealing()
            && (!tick.has_batch_capacity || self.unsent_bytes() >= UNSENT_BYTES_MAX)
    }

    pub(super) fn spend_budget(&mut self, count: usize, tick: &mut Tick) {
        self.share = (tick.number, self.tick_budget(tick).saturating_sub(count));
        self.active_at = tick.now;
        tick.encrypted += count;
    }

    /// Writes pending ciphertext to TCP, followed by FIN if the stream is finished.
    pub(super) fn flush(&mut self, tcp: &mut Tcp) {
        self.batches
            .flush(&mut self.buffers, |bytes| tcp.write(self.id, bytes));
        if self.is_finished && self.unsent_bytes() == 0 {
            tcp.shutdown(self.id);
        }
    }
}

#[derive(Default)]
pub(super) struct RecordFraming {
    /// The number of bytes of the current record that have been seen so far.
    seen: usize,
    body_bytes: usize,
}

impl RecordFraming {
    /// Returns how many of the bytes belong to the current record, or `None` if its header is invalid.
    pub(super) fn advance(&mut self, bytes: &[u8]) -> Option<usize> {
        let header = bytes.len().min(HEADER_BYTES.saturating_sub(self.seen));
        for byte in &bytes[..header] {
            match self.seen {
                0 if !CONTENT_TYPES.contains(byte) => return None,
                0..=2 => {}
                _ => self.body_bytes = self.body_bytes << 8 | usize::from(*byte),
            }
            self.seen += 1;
        }
        if self.body_bytes > BODY_BYTES_MAX {
            return None;
        }
        let whole = HEADER_BYTES + self.body_bytes;
        let body = (bytes.len() - header).min(whole - self.seen);
        self.seen += body;
        if self.seen == whole {
            *self = Self::default();
        }
        Some(header + body)
    }

    const fn missing_bytes(&self) -> usize {
        if self.seen < HEADER_BYTES {
            return 0;
        }
        HEADER_BYTES + self.body_bytes - self.seen
    }

    pub(super) const fn is_between_records(&self) -> bool {
        self.seen == 0
    }
}

#[derive(Default)]
pub(super) struct TlsLinks {
    /// The connections, indexed by their TCP slot.
    slots: Vec<Option<Box<Slot>>>,
    woken: VecDeque<StreamId>,
    count: usize,
    bytes: usize,
}

struct Slot {
    link: TlsLink,
    charged_bytes: usize,
    is_woken: bool,
}

impl TlsLinks {
    pub(super) fn insert(&mut self, link: TlsLink) {
        let id = link.id;
        if self.slots.len() <= id.slot() {
            self.slots.resize_with(id.slot() + 1, || None);
        }
        self.slots[id.slot()] = Some(Box::new(Slot {
            link,
            charged_bytes: 0,
            is_woken: false,
        }));
        self.count += 1;
        self.update_memory_charge(id);
        self.wake(id);
    }

    pub(super) fn remove(&mut self, id: StreamId) -> Option<TlsLink> {
        let slot = self
            .slots
            .get_mut(id.slot())?
            .take_if(|it| it.link.id == id)?;
        self.count -= 1;
        self.bytes -= slot.charged_bytes;
        Some(slot.link)
    }

    pub(super) fn get(&self, id: StreamId) -> Option<&TlsLink> {
        let link = &self.slots.get(id.slot())?.as_ref()?.link;
        (link.id == id).then_some(link)
    }

    pub(super) fn get_mut(&mut self, id: StreamId) -> Option<&mut TlsLink> {
        self.slot(id).map(|slot| &mut slot.link)
    }

    fn slot(&mut self, id: StreamId) -> Option<&mut Slot> {
        let slot = self.slots.get_mut(id.slot())?.as_deref_mut();
        slot.filter(|it| it.link.id == id)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &TlsLink> {
        self.slots.iter().flatten().map(|slot| &slot.link)
    }

    /// Recomputes the memory charged to a connection.
    pub(super) fn update_memory_charge(&mut self, id: StreamId) {
        if let Some(slot) = self.slot(id) {
            let bytes = slot.link.memory_bytes();
            let before = core::mem::replace(&mut slot.charged_bytes, bytes);
            self.bytes = self.bytes - before + bytes;
        }
    }

    /// Adds a connection to the end of the queue of connections to process.
    pub(super) fn wake(&mut self, id: StreamId) {
        if let Some(slot) = self.slot(id)
            && !slot.is_woken
        {
            slot.is_woken = true;
            self.woken.push_back(id);
        }
    }

    pub(super) fn next_woken(&mut self) -> Option<StreamId> {
        loop {
            let id = self.woken.pop_front()?;
            if let Some(slot) = self.slot(id) {
                slot.is_woken = false;
                return Some(id);
            }
        }
    }

    pub(super) fn has_woken(&self) -> bool {
        !self.woken.is_empty()
    }

    pub(super) const fn count(&self) -> usize {
        self.count
    }

    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_boundaries_do_not_depend_on_segmentation() {
        let bytes = [&[22, 3, 1, 1, 2][..], &[9; 258], &[23, 3, 3, 0, 0]].concat();
        for size in 1..=bytes.len() {
            let mut framing = RecordFraming::default();
            let mut at = 0;
            let mut ends = Vec::new();
            while at < bytes.len() {
                at += framing
                    .advance(&bytes[at..bytes.len().min(at + size)])
                    .unwrap();
                ends.extend(framing.is_between_records().then_some(at));
            }
            assert_eq!(ends, [263, 268], "in pieces of {size}");
        }
        assert_eq!(RecordFraming::default().advance(b"GET /"), None);
        assert_eq!(RecordFraming::default().advance(&[23, 3, 3, 0x41, 1]), None);
    }
}
