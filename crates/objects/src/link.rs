//! TCP connections for long messages to other nodes, one for each direction.
//!
//! A node that has chunks to send offers a new key in a datagram, which the transport authenticates and encrypts. The
//! other node connects and proves that it has the key. Until then, and whenever the connection fails, long messages
//! travel as datagrams. Short ones always do, so heartbeats and acknowledgements never wait behind chunks.
//!
//! ```text
//! greeting, from the receiver    its node number (1), tag (16)
//! records, from the sender       length (4), encrypted message, tag (16)
//! ```
//!
//! Invariants: a key serves one connection, and a record's number is its nonce; a connection ends as soon as its node
//! is down, has restarted or is no longer trusted by the transport.

use crate::chunk::CHUNK_BYTES;
use crate::node::ObjectNode;
use crate::peer::{MESSAGE_BYTES_MAX, ReplicaMessage, ReplicaPeer};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::mem::take;
use core::net::IpAddr;
use rayos_base::entropy::Csprng;
use rayos_base::time::{Duration, Instant};
use rayos_peer::CLUSTER_PORT;
use rayos_peer::cipher::{self, Key, TAG_BYTES};
use rayos_socket::packet::Endpoint;
use rayos_socket::stream::{StreamId, StreamState, Streams};

const OFFER_INTERVAL: Duration = Duration::from_secs(2);
/// A connection is given up if none of its data is acknowledged for this long. A firewall may have begun to drop it.
const STALL_TIMEOUT: Duration = Duration::from_secs(2);
/// No record is started while this much is unacknowledged, because datagrams share the queues of the network.
const UNACKED_BYTES_MAX: usize = 4 * CHUNK_BYTES;
/// The number of records that one connection encrypts or decrypts in a tick.
const RECORDS_PER_TICK: usize = 2;
const LENGTH_BYTES: usize = 4;

/// One direction's key, and the record that is being sent or received.
pub struct RecordBuffer {
    key: Key,
    number: u64,
    bytes: Vec<u8>,
}

/// A record is too long or fails authentication.
pub struct BadRecord;

impl RecordBuffer {
    pub const fn new(key: Key) -> Self {
        Self {
            key,
            number: 0,
            bytes: Vec::new(),
        }
    }

    /// Encrypts a message, given in parts, as the next record.
    pub fn seal(&mut self, [head, data]: [&[u8]; 2]) -> &[u8] {
        let length = ((head.len() + data.len()) as u32).to_le_bytes();
        self.bytes = [&length, head, data, &[0; TAG_BYTES]].concat();
        let (text, tag) = self.bytes[LENGTH_BYTES..].split_at_mut(head.len() + data.len());
        self.number += 1;
        tag.copy_from_slice(&cipher::seal(&self.key, self.number, &length, text));
        &self.bytes
    }

    /// Takes bytes of the next record from `input`. Returns its message once it is complete and known to this version.
    pub fn open(&mut self, input: &mut &[u8]) -> Result<Option<ReplicaMessage>, BadRecord> {
        if !self.fill(LENGTH_BYTES, input) {
            return Ok(None);
        }
        let length = u32::from_le_bytes(self.bytes.as_chunks().0[0]) as usize;
        if length > MESSAGE_BYTES_MAX {
            return Err(BadRecord);
        }
        if !self.fill(LENGTH_BYTES + length + TAG_BYTES, input) {
            return Ok(None);
        }
        let mut record = take(&mut self.bytes);
        let (length, sealed) = record.split_at_mut(LENGTH_BYTES);
        self.number += 1;
        let message = cipher::open(&self.key, self.number, length, sealed).ok_or(BadRecord)?;
        Ok(ReplicaMessage::parse(message))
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

struct Outbound {
    stream: StreamId,
    record: RecordBuffer,
    sent_bytes: usize,
    /// The number of unacknowledged bytes after the last write.
    unacked_bytes: usize,
    acked_at: Instant,
}

struct Inbound {
    stream: StreamId,
    record: RecordBuffer,
    is_greeted: bool,
}

#[derive(Default)]
struct Link {
    boot: u64,
    offered_key: Option<Key>,
    offer_at: Instant,
    outbound: Option<Outbound>,
    inbound: Option<Inbound>,
}

pub struct DataLinks {
    links: BTreeMap<u8, Link>,
    keys: Csprng,
}

fn close(stream: Option<StreamId>, streams: &mut dyn Streams) {
    if let Some(stream) = stream {
        streams.abort(stream);
        streams.release(stream);
    }
}

impl Link {
    fn close(&mut self, streams: &mut dyn Streams) {
        close(self.outbound.take().map(|it| it.stream), streams);
        close(self.inbound.take().map(|it| it.stream), streams);
    }
}

impl DataLinks {
    /// `seed` must be secret and random.
    pub fn new(seed: [u8; 32]) -> Self {
        Self {
            links: BTreeMap::new(),
            keys: Csprng::new(seed),
        }
    }

    pub fn close(mut self, streams: &mut dyn Streams) {
        self.links.values_mut().for_each(|it| it.close(streams));
    }

    /// The number of nodes to which chunks are sent over TCP.
    pub fn outbound_count(&self) -> usize {
        self.links.values().flat_map(|it| &it.outbound).count()
    }

    /// Opens and closes connections, and delivers their messages. Returns whether it has left work for the next tick.
    ///
    /// `address_of` knows the nodes that the transport reaches and trusts.
    pub fn receive(
        &mut self,
        node: &ObjectNode,
        streams: &mut dyn Streams,
        address_of: &dyn Fn(u8) -> Option<IpAddr>,
    ) -> bool {
        self.links.retain(|number, link| {
            let boot = node.heartbeat_of(*number).map(|it| it.boot);
            let is_valid = boot == Some(link.boot) && address_of(*number).is_some();
            if !is_valid {
                link.close(streams);
            }
            is_valid
        });
        for (number, peer) in &mut node.state().peers {
            if let Some((key, address)) = peer
                .offered_key
                .take()
                .and_then(|it| Some((it, address_of(*number)?)))
            {
                let inbound = &mut link_of(&mut self.links, *number, peer).inbound;
                close(inbound.take().map(|it| it.stream), streams);
                let connected = streams.connect(Endpoint::new(address, CLUSTER_PORT));
                *inbound = connected.ok().map(|stream| Inbound {
                    stream,
                    record: RecordBuffer::new(key),
                    is_greeted: false,
                });
            }
        }
        while let Some(stream) = streams.accept(CLUSTER_PORT) {
            if self.accept(stream, streams).is_none() {
                close(Some(stream), streams);
            }
        }
        let mut has_work = false;
        for (number, Link { inbound, .. }) in &mut self.links {
            match inbound
                .as_mut()
                .map(|it| it.receive(node, *number, streams))
            {
                Some(Some(has_more)) => has_work |= has_more,
                _ => close(inbound.take().map(|it| it.stream), streams),
            }
        }
        has_work
    }

    /// Checks the greeting. The listener yields a connection only once it has data, so strangers take no room here.
    fn accept(&mut self, stream: StreamId, streams: &mut dyn Streams) -> Option<()> {
        let [number, mut tag @ ..] = *streams
            .readable(stream)
            .first_chunk::<{ 1 + TAG_BYTES }>()?;
        let link = self.links.get_mut(&number)?;
        let is_proven = |key: &mut Key| cipher::open(key, 0, &[number], &mut tag).is_some();
        link.outbound = Some(Outbound {
            stream,
            record: RecordBuffer::new(link.offered_key.take_if(is_proven)?),
            sent_bytes: 0,
            unacked_bytes: 0,
            acked_at: Instant::ZERO,
        });
        streams.consume(stream, 1 + TAG_BYTES);
        streams.set_no_delay(stream);
        Some(())
    }

    /// Sends the peers' long messages, or offers a key. Returns whether it has left work for the next tick.
    pub fn send(&mut self, now: Instant, node: &ObjectNode, streams: &mut dyn Streams) -> bool {
        let mut has_work = false;
        for (number, peer) in &mut node.state().peers {
            if !peer.is_up {
                continue;
            }
            let link = link_of(&mut self.links, *number, peer);
            match link.outbound.as_mut().map(|it| it.send(now, peer, streams)) {
                Some(Some(has_more)) => has_work |= has_more,
                _ => close(link.outbound.take().map(|it| it.stream), streams),
            }
            peer.has_link = link.outbound.is_some();
            if !peer.has_link && peer.has_long_messages() && now >= link.offer_at {
                let key = self.keys.bytes();
                (link.offered_key, link.offer_at) = (Some(key), now + OFFER_INTERVAL);
                peer.send(0, ReplicaMessage::LinkOffer(key));
            }
        }
        has_work
    }
}

fn link_of<'a>(links: &'a mut BTreeMap<u8, Link>, number: u8, peer: &ReplicaPeer) -> &'a mut Link {
    links.entry(number).or_insert_with(|| Link {
        boot: peer.heartbeat.boot,
        ..Link::default()
    })
}

impl Outbound {
    /// Returns whether more could be sent, or `None` if the connection has failed.
    fn send(
        &mut self,
        now: Instant,
        peer: &mut ReplicaPeer,
        streams: &mut dyn Streams,
    ) -> Option<bool> {
        let is_idle = self.unacked_bytes == 0 && self.record.bytes.is_empty();
        if is_idle || streams.unacknowledged(self.stream) < self.unacked_bytes {
            self.acked_at = now;
        }
        if streams.state(self.stream) != StreamState::Open || now >= self.acked_at + STALL_TIMEOUT {
            return None;
        }
        let mut records = 0;
        loop {
            self.sent_bytes += streams.write(self.stream, &self.record.bytes[self.sent_bytes..]);
            self.unacked_bytes = streams.unacknowledged(self.stream);
            if self.sent_bytes < self.record.bytes.len() {
                return Some(false);
            }
            (self.record.bytes, self.sent_bytes) = (Vec::new(), 0);
            let has_room = self.unacked_bytes < UNACKED_BYTES_MAX;
            if !has_room || records == RECORDS_PER_TICK {
                return Some(has_room);
            }
            let Some(message) = peer.take_long_message() else {
                return Some(false);
            };
            self.record.seal(message.unsent());
            records += 1;
        }
    }
}

impl Inbound {
    /// Returns whether more could be received, or `None` if the connection has failed.
    fn receive(&mut self, node: &ObjectNode, from: u8, streams: &mut dyn Streams) -> Option<bool> {
        match streams.state(self.stream) {
            StreamState::Connecting => return Some(false),
            StreamState::Ended | StreamState::Closed => return None,
            StreamState::Open => {}
        }
        if !core::mem::replace(&mut self.is_greeted, true) {
            let tag = cipher::seal(&self.record.key, 0, &[node.number], &mut []);
            let greeting = [&[node.number][..], &tag].concat();
            (streams.write(self.stream, &greeting) == greeting.len()).then_some(())?;
        }
        let last = self.record.number + RECORDS_PER_TICK as u64;
        while self.record.number < last {
            let mut input = streams.readable(self.stream);
            let length = input.len();
            if length == 0 || self.record.bytes.is_empty() && !node.state().has_memory() {
                return Some(false);
            }
            let message = self.record.open(&mut input).ok()?;
            let count = length - input.len();
            streams.consume(self.stream, count);
            if let Some(message) = message {
                node.receive_message(from, message);
            }
        }
        Some(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::encode;

    /// Returns the number of messages in `input`, or `None` if it is refused.
    fn count_messages(input: &[u8], read_bytes: usize) -> Option<usize> {
        let (mut receiver, mut count) = (RecordBuffer::new([7; 32]), 0);
        for mut bytes in input.chunks(read_bytes) {
            while !bytes.is_empty() {
                count += usize::from(receiver.open(&mut bytes).ok()?.is_some());
            }
        }
        Some(count)
    }

    #[test]
    fn a_changed_repeated_or_skipped_record_is_not_delivered() {
        let mut sender = RecordBuffer::new([7; 32]);
        let message = encode(&ReplicaMessage::LinkOffer([1; 32]));
        let [first, second] = [(); 2].map(|()| sender.seal([&message, &[]]).to_vec());
        for read_bytes in 1..200 {
            let both = [&first[..], &second].concat();
            assert_eq!(count_messages(&both, read_bytes), Some(2));
        }
        assert_eq!(count_messages(&first.repeat(2), 99), None);
        assert_eq!(count_messages(&second, 99), None);
        assert_eq!(count_messages(&[0xff; LENGTH_BYTES], 99), None);
        for bit in 0..8 * first.len() {
            let mut changed = first.clone();
            changed[bit / 8] ^= 1 << (bit % 8);
            assert_ne!(count_messages(&changed, 99), Some(1));
        }
    }
}
