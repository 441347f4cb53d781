//! TCP connections for long messages to other nodes.
//!
//! A node that has long messages offers a new key in a datagram, which the transport authenticates and encrypts. The
//! other node connects and proves that it has the key. Until then, and whenever the connection fails, the caller sends
//! datagrams. Each channel and direction has its own connection, so a migration never waits behind chunks.
//!
//! ```text
//! offer, from the sender         channel (1), cipher (1), key (32)
//! greeting, from the receiver    its node number (1), channel (1), tag (16)
//! records, from the sender       length (4), encrypted message, tag (16)
//! ```
//!
//! Invariants: a key serves one connection, and a record's number is its nonce; a connection ends as soon as its node
//! is down, has restarted or is no longer trusted by the transport, or one of its ends has another address. A record
//! gets its number and its place in the order before another core sees it.

use crate::cipher::{self, Key, TAG_BYTES};
use crate::{CLUSTER_PORT, ClusterChannel, ClusterTransport};
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::mem::{replace, take};
use core::net::IpAddr;
use rayos_base::acceleration;
use rayos_base::gcm::Aes256Gcm;
use rayos_base::offload::{Batch, Offload};
use rayos_base::sorted::SortedMap;
use rayos_base::time::{Duration, Instant};
use rayos_socket::packet::Endpoint;
use rayos_socket::stream::{StreamId, StreamState, Streams};

/// The maximum size of a message. It fits 64 KiB of payload and the sender's headers.
pub const LINK_MESSAGE_BYTES_MAX: usize = 68 * 1024;

/// The sender closes a connection that it has not used for this long. The receiver cannot: a record may be under way.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
const OFFER_INTERVAL: Duration = Duration::from_secs(2);
/// A connection is given up if none of its data is acknowledged for this long. A firewall may have begun to drop it.
pub(crate) const STALL_TIMEOUT: Duration = Duration::from_secs(2);
/// No record is started while this much is unacknowledged, because datagrams share the queues of the network.
const UNACKED_BYTES_MAX: usize = 256 * 1024;
/// The number of records that one connection encrypts or decrypts in a tick.
const RECORDS_PER_TICK: usize = 2;
/// The number of records that a receiver may give to other cores. `UNACKED_BYTES_MAX` limits the sender.
const BATCHES_MAX: usize = 4;
/// A connection and its key are replaced after this many records, within the limit of AES-GCM (RFC 8446, 5.5).
const RECORDS_MAX: u64 = 1 << 22;
const LENGTH_BYTES: usize = 4;
const GREETING_BYTES: usize = 2 + TAG_BYTES;

/// The key of a connection. The sender chooses the cipher that is faster on its processor.
#[derive(Clone, Copy)]
pub struct LinkKey {
    pub secret: Key,
    pub is_aes_gcm: bool,
}

impl LinkKey {
    fn seal(&self, number: u64, header: &[u8], text: &mut [u8]) -> [u8; TAG_BYTES] {
        if self.is_aes_gcm {
            cipher::seal_with::<Aes256Gcm>(&self.secret, number, header, text)
        } else {
            cipher::seal(&self.secret, number, header, text)
        }
    }

    fn open<'a>(&self, number: u64, header: &[u8], sealed: &'a mut [u8]) -> Option<&'a [u8]> {
        if self.is_aes_gcm {
            cipher::open_with::<Aes256Gcm>(&self.secret, number, header, sealed)
        } else {
            cipher::open(&self.secret, number, header, sealed)
        }
    }
}

/// A whole record, with all that is needed to encrypt or decrypt it.
#[derive(Clone)]
struct LinkRecord {
    key: LinkKey,
    number: u64,
    bytes: Vec<u8>,
}

impl LinkRecord {
    fn seal(mut self) -> Vec<u8> {
        let (length, rest) = self.bytes.split_at_mut(LENGTH_BYTES);
        let (text, tag) = rest.split_at_mut(rest.len() - TAG_BYTES);
        tag.copy_from_slice(&self.key.seal(self.number, length, text));
        self.bytes
    }

    fn open(mut self) -> Result<OpenedRecord, BadRecord> {
        let (length, sealed) = self.bytes.split_at_mut(LENGTH_BYTES);
        self.key
            .open(self.number, length, sealed)
            .ok_or(BadRecord)?;
        Ok(OpenedRecord(self.bytes))
    }
}

/// A record that has passed authentication.
struct OpenedRecord(Vec<u8>);

impl OpenedRecord {
    fn message(&self) -> &[u8] {
        &self.0[LENGTH_BYTES..self.0.len() - TAG_BYTES]
    }
}

/// Takes the oldest batch's result, if it is ready.
fn finish_oldest<T: 'static>(batches: &mut VecDeque<Batch<T>>) -> Option<T> {
    if !batches.front()?.is_ready() {
        return None;
    }
    batches.pop_front().map(Batch::finish)
}

/// One direction's key, and the record that is being sent or received.
pub struct RecordBuffer {
    key: LinkKey,
    number: u64,
    bytes: Vec<u8>,
}

/// A record is too long or fails authentication.
pub struct BadRecord;

impl RecordBuffer {
    pub const fn new(key: LinkKey) -> Self {
        Self {
            key,
            number: 0,
            bytes: Vec::new(),
        }
    }

    /// Encrypts a message, given in parts, as the next record.
    pub fn seal(&mut self, parts: &[&[u8]]) -> &[u8] {
        self.bytes = self.frame(parts).seal();
        &self.bytes
    }

    fn frame(&mut self, parts: &[&[u8]]) -> LinkRecord {
        let count: usize = parts.iter().map(|it| it.len()).sum();
        let mut bytes = Vec::with_capacity(LENGTH_BYTES + count + TAG_BYTES);
        bytes.extend((count as u32).to_le_bytes());
        parts.iter().for_each(|it| bytes.extend_from_slice(it));
        bytes.extend([0_u8; TAG_BYTES]);
        self.next_record(bytes)
    }

    fn next_record(&mut self, bytes: Vec<u8>) -> LinkRecord {
        self.number += 1;
        LinkRecord {
            key: self.key,
            number: self.number,
            bytes,
        }
    }

    /// For tests and fuzzing only: takes bytes of the next record, and delivers its message once it is complete.
    #[cfg(not(target_os = "none"))]
    pub fn open(
        &mut self,
        input: &mut &[u8],
        deliver: impl FnOnce(&[u8]),
    ) -> Result<(), BadRecord> {
        if let Some(record) = self.read(input)? {
            deliver(record.open()?.message());
        }
        Ok(())
    }

    fn read(&mut self, input: &mut &[u8]) -> Result<Option<LinkRecord>, BadRecord> {
        if !self.fill(LENGTH_BYTES, input) {
            return Ok(None);
        }
        let length = u32::from_le_bytes(self.bytes.as_chunks().0[0]) as usize;
        if length > LINK_MESSAGE_BYTES_MAX {
            return Err(BadRecord);
        }
        if !self.fill(LENGTH_BYTES + length + TAG_BYTES, input) {
            return Ok(None);
        }
        let bytes = take(&mut self.bytes);
        Ok(Some(self.next_record(bytes)))
    }

    /// Returns whether the buffer has reached `length`.
    fn fill(&mut self, length: usize, input: &mut &[u8]) -> bool {
        let missing = length.saturating_sub(self.bytes.len());
        self.bytes.reserve_exact(missing);
        let taken = input.split_off(..missing.min(input.len()));
        self.bytes.extend_from_slice(taken.unwrap_or_default());
        self.bytes.len() >= length
    }
}

/// Why a link has not taken a message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LinkSendError {
    /// Send datagrams instead.
    NotConnected,
    /// Try again in the next tick.
    Busy,
}

pub type LinkSendResult = Result<(), LinkSendError>;

/// The other node and the channel's number.
type LinkId = (u8, u8);

#[derive(Default)]
struct Outbound {
    /// The other node's boot ID and address. `None` until the first step.
    peer: Option<(u64, IpAddr)>,
    own_address: Option<IpAddr>,
    /// When the last message was given to this link, even if it was refused.
    used_at: Instant,
    offer_at: Instant,
    offered_key: Option<LinkKey>,
    writer: Option<RecordWriter>,
}

struct RecordWriter {
    stream: StreamId,
    record: RecordBuffer,
    /// The records that follow `record`.
    sealing: VecDeque<Batch<Vec<u8>>>,
    sent_bytes: usize,
    records_in_tick: usize,
    /// The number of unacknowledged bytes after the last write.
    unacked_bytes: usize,
    acked_at: Instant,
}

struct Inbound {
    boot_id: u64,
    stream: StreamId,
    record: RecordBuffer,
    /// The records that precede `record`.
    opening: VecDeque<Batch<Result<OpenedRecord, BadRecord>>>,
    is_greeted: bool,
}

#[derive(Default)]
pub struct DataLinks {
    outbound: SortedMap<LinkId, Outbound>,
    inbound: SortedMap<LinkId, Inbound>,
    has_backlog: bool,
    pub offload: Offload,
}

pub fn parse_offer(message: &[u8]) -> Option<(ClusterChannel, LinkKey)> {
    let [channel, cipher, secret @ ..] = *message.first_chunk::<{ 2 + size_of::<Key>() }>()?;
    let key = LinkKey {
        secret,
        is_aes_gcm: *[false, true].get(usize::from(cipher))?,
    };
    Some((*ClusterChannel::ALL.get(usize::from(channel))?, key))
}

/// The boot ID and address of a node that the transport reaches and trusts.
fn joined(transport: &ClusterTransport, node: u8) -> Option<(u64, IpAddr)> {
    let peer = transport.peer(node).filter(|it| it.has_joined)?;
    Some((peer.session.as_ref()?.boot_id, peer.address.address))
}

fn close(stream: StreamId, streams: &mut dyn Streams) {
    streams.abort(stream);
    streams.release(stream);
}

impl DataLinks {
    /// Whether there is no link and none is wanted. Then neither `step` nor a listener is needed.
    pub fn is_idle(&self, transport: &ClusterTransport) -> bool {
        self.outbound.is_empty()
            && self.inbound.is_empty()
            && !transport.reassembler.has_message(ClusterChannel::Links)
    }

    /// Whether records were left for the next tick.
    pub const fn has_backlog(&self) -> bool {
        self.has_backlog
    }

    /// The number of connections on which this node sends.
    pub fn outbound_count(&self) -> usize {
        self.outbound.values().flat_map(|it| &it.writer).count()
    }

    /// Opens and closes connections. It comes before `receive` and `send` in each tick.
    ///
    /// The timeouts need no deadline, because the transport's pings cause ticks.
    pub fn step(
        &mut self,
        now: Instant,
        transport: &mut ClusterTransport,
        streams: &mut dyn Streams,
    ) {
        self.has_backlog = false;
        while let Some(stream) = streams.accept(CLUSTER_PORT) {
            if self.accept(now, stream, streams).is_none() {
                close(stream, streams);
            }
        }

        while let Some((node, message)) = transport.next_message(ClusterChannel::Links) {
            if let Some((channel, key)) = parse_offer(message)
                && let Some((boot_id, address)) = joined(transport, node)
                && let Ok(stream) = streams.connect(Endpoint::new(address, CLUSTER_PORT))
            {
                let link = Inbound {
                    boot_id,
                    stream,
                    record: RecordBuffer::new(key),
                    opening: VecDeque::new(),
                    is_greeted: false,
                };
                if let Some(old) = self.inbound.insert((node, channel as u8), link) {
                    close(old.stream, streams);
                }
            }
        }

        self.outbound
            .retain(|id, link| link.step(now, *id, transport, streams));
        self.inbound.retain(|&(node, channel), link| {
            let is_valid = joined(transport, node).is_some_and(|it| it.0 == link.boot_id)
                && link.step([transport.node(), channel], streams);
            if !is_valid {
                close(link.stream, streams);
            }
            is_valid
        });
    }

    /// Checks the greeting. The listener yields a connection only once it has data, so strangers take no room here.
    fn accept(&mut self, now: Instant, stream: StreamId, streams: &mut dyn Streams) -> Option<()> {
        let [node, channel, mut tag @ ..] =
            *streams.readable(stream).first_chunk::<GREETING_BYTES>()?;
        let link = self.outbound.get_mut(&(node, channel))?;
        let is_proven = |key: &mut LinkKey| key.open(0, &[node, channel], &mut tag).is_some();
        link.writer = Some(RecordWriter {
            stream,
            record: RecordBuffer::new(link.offered_key.take_if(is_proven)?),
            sealing: VecDeque::new(),
            sent_bytes: 0,
            records_in_tick: 0,
            unacked_bytes: 0,
            acked_at: now,
        });
        streams.consume(stream, GREETING_BYTES);
        streams.set_no_delay(stream);
        Some(())
    }

    /// Delivers a channel's messages, each with its sender. Without `has_memory`, it starts no further record.
    pub fn receive(
        &mut self,
        streams: &mut dyn Streams,
        channel: ClusterChannel,
        has_memory: bool,
        deliver: &mut dyn FnMut(u8, &[u8]),
    ) {
        self.inbound.retain(|&(node, number), link| {
            if number != channel as u8 {
                return true;
            }
            let received = link.receive(streams, &self.offload, has_memory, &mut |it| {
                deliver(node, it)
            });
            match received {
                Ok(has_more) => self.has_backlog |= has_more,
                Err(BadRecord) => close(link.stream, streams),
            }
            received.is_ok()
        });
    }

    /// Sends a message that is given in parts, or asks for a connection. The message is lost if the connection fails.
    pub fn send(
        &mut self,
        now: Instant,
        streams: &mut dyn Streams,
        node: u8,
        channel: ClusterChannel,
        parts: &[&[u8]],
    ) -> LinkSendResult {
        let link = self.outbound.entry((node, channel as u8)).or_default();
        link.used_at = now;
        let writer = link.writer.as_mut().ok_or(LinkSendError::NotConnected)?;
        let pending_bytes = writer.unacked_bytes + writer.sealing.len() * LINK_MESSAGE_BYTES_MAX;
        let has_room = writer.record.bytes.is_empty() && pending_bytes < UNACKED_BYTES_MAX;
        if !has_room || writer.records_in_tick == RECORDS_PER_TICK {
            self.has_backlog |= has_room;
            return Err(LinkSendError::Busy);
        }
        writer.records_in_tick += 1;
        let bytes: usize = parts.iter().map(|it| it.len()).sum();
        if writer.sealing.is_empty() && !self.offload.accepts(bytes) {
            writer.record.seal(parts);
        } else {
            let record = writer.record.frame(parts);
            let batch = self.offload.spawn(bytes, move || record.clone().seal());
            writer.sealing.push_back(batch);
        }
        writer.flush(streams);
        Ok(())
    }
}

impl Outbound {
    /// Returns whether the link is still needed.
    fn step(
        &mut self,
        now: Instant,
        (node, channel): LinkId,
        transport: &mut ClusterTransport,
        streams: &mut dyn Streams,
    ) -> bool {
        // A connection does not notice a change of address. It would take messages and lose them, and their senders
        // would wait for their own timeouts.
        let own_address = transport.lan.map(|it| it.own);
        let has_moved = own_address.is_some_and(|it| it != *self.own_address.get_or_insert(it));
        let is_same_peer =
            joined(transport, node).is_some_and(|it| it == *self.peer.get_or_insert(it));
        let is_needed = now < self.used_at + IDLE_TIMEOUT && is_same_peer && !has_moved;
        if let Some(writer) = self
            .writer
            .take_if(|it| !is_needed || !it.step(now, streams))
        {
            close(writer.stream, streams);
        }
        if is_needed && self.writer.is_none() && self.used_at >= self.offer_at {
            let key = LinkKey {
                secret: transport.rng.bytes(),
                is_aes_gcm: acceleration::is_aes_gcm_faster(),
            };
            let offer = [&[channel, key.is_aes_gcm.into()][..], &key.secret].concat();
            if transport.send(node, ClusterChannel::Links, &offer).is_ok() {
                self.offered_key = Some(key);
                self.offer_at = now + OFFER_INTERVAL;
            }
        }
        is_needed
    }
}

impl RecordWriter {
    /// Returns whether the connection works.
    fn step(&mut self, now: Instant, streams: &mut dyn Streams) -> bool {
        let is_idle = self.unacked_bytes == 0 && self.record.bytes.is_empty();
        if is_idle || streams.unacknowledged(self.stream) < self.unacked_bytes {
            self.acked_at = now;
        }
        if !is_idle || !self.sealing.is_empty() {
            self.flush(streams);
        }
        self.records_in_tick = 0;
        self.record.number < RECORDS_MAX
            && streams.state(self.stream) == StreamState::Open
            && now < self.acked_at + STALL_TIMEOUT
    }

    fn flush(&mut self, streams: &mut dyn Streams) {
        self.write_record(streams);
        while self.record.bytes.is_empty()
            && let Some(sealed) = finish_oldest(&mut self.sealing)
        {
            self.record.bytes = sealed;
            self.write_record(streams);
        }
    }

    fn write_record(&mut self, streams: &mut dyn Streams) {
        self.sent_bytes += streams.write(self.stream, &self.record.bytes[self.sent_bytes..]);
        self.unacked_bytes = streams.unacknowledged(self.stream);
        if self.sent_bytes == self.record.bytes.len() {
            self.record.bytes = Vec::new();
            self.sent_bytes = 0;
        }
    }
}

impl Inbound {
    /// Sends the greeting once the connection is open. Returns whether the connection works.
    fn step(&mut self, greeting: [u8; 2], streams: &mut dyn Streams) -> bool {
        match streams.state(self.stream) {
            StreamState::Open if !replace(&mut self.is_greeted, true) => {
                let tag = self.record.key.seal(0, &greeting, &mut []);
                streams.write(self.stream, &[&greeting[..], &tag].concat()) == GREETING_BYTES
            }
            StreamState::Connecting | StreamState::Open => true,
            StreamState::Ended | StreamState::Closed => false,
        }
    }

    /// Returns whether more could be received.
    fn receive(
        &mut self,
        streams: &mut dyn Streams,
        offload: &Offload,
        has_memory: bool,
        deliver: &mut dyn FnMut(&[u8]),
    ) -> Result<bool, BadRecord> {
        while let Some(opened) = finish_oldest(&mut self.opening) {
            deliver(opened?.message());
        }

        let last = self.record.number + RECORDS_PER_TICK as u64;
        while self.opening.len() < BATCHES_MAX {
            let mut input = streams.readable(self.stream);
            let length = input.len();
            let can_read = length > 0 && (has_memory || !self.record.bytes.is_empty());
            if !can_read || self.record.number == last {
                return Ok(can_read);
            }

            let record = self.record.read(&mut input)?;
            let count = length - input.len();
            streams.consume(self.stream, count);
            let Some(record) = record else {
                continue;
            };

            let bytes = record.bytes.len();
            if self.opening.is_empty() && !offload.accepts(bytes) {
                deliver(record.open()?.message());
            } else {
                let batch = offload.spawn(bytes, move || record.clone().open());
                self.opening.push_back(batch);
            }
        }
        Ok(false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the number of messages in `input`, or `None` if it is refused.
    fn count_messages(key: LinkKey, input: &[u8], read_bytes: usize) -> Option<usize> {
        let mut receiver = RecordBuffer::new(key);
        let mut count = 0;
        for mut bytes in input.chunks(read_bytes) {
            while !bytes.is_empty() {
                receiver.open(&mut bytes, |_| count += 1).ok()?;
            }
        }
        Some(count)
    }

    #[test]
    fn a_changed_repeated_or_skipped_record_is_not_delivered() {
        for is_aes_gcm in [false, true] {
            check_records(LinkKey {
                secret: [7; 32],
                is_aes_gcm,
            });
        }
    }

    fn check_records(key: LinkKey) {
        let mut sender = RecordBuffer::new(key);
        let [first, second] = [(); 2].map(|()| sender.seal(&[b"head", b"data"]).to_vec());
        for read_bytes in 1..200 {
            let both = [&first[..], &second].concat();
            assert_eq!(count_messages(key, &both, read_bytes), Some(2));
        }
        assert_eq!(count_messages(key, &first.repeat(2), 99), None);
        assert_eq!(count_messages(key, &second, 99), None);
        assert_eq!(count_messages(key, &[0xff; LENGTH_BYTES], 99), None);
        for bit in 0..8 * first.len() {
            let mut changed = first.clone();
            changed[bit / 8] ^= 1 << (bit % 8);
            assert_ne!(count_messages(key, &changed, 99), Some(1));
        }
    }
}
