//! Messages to and from each peer, and whether the peer is alive.
//!
//! Messages are split into fragments that each fit in one datagram. The transport has only a few buffers for longer
//! messages, and the replicated log needs them. Long messages take a [`link`](rayos_transport::link) instead, if there is one.

use crate::catalog::{decode, encode};
use crate::chunk::{BLOCK_BYTES, CHUNK_BYTES, ChunkSpan, StampedBlocks};
use crate::map::ShardSet;
use crate::volume::{VolumeRequest, VolumeResponse};
use crate::{DISTSTORE_SERVED_MAX, DISTSTORE_TRANSFERS_MAX};
use alloc::collections::VecDeque;
use alloc::rc::Rc;
use alloc::vec;
use alloc::vec::Vec;
use core::ops::Range;
use rayos_base::oneshot::Sender;
use rayos_base::time::Instant;
use rayos_transport::FRAGMENT_BYTES;
use rayos_transport::link::{LINK_MESSAGE_BYTES_MAX, LinkSendError, LinkSendResult};
use serde::{Deserialize, Serialize};

/// The size of a fragment's header: the message number, the message length and the fragment index.
const HEADER_BYTES: usize = 12;
const DATA_BYTES: usize = FRAGMENT_BYTES - HEADER_BYTES;
const MESSAGE_BYTES_MAX: usize = CHUNK_BYTES + BLOCK_BYTES;
/// Queue limits for single-fragment messages and for longer ones.
const QUEUED_MAX: [usize; 2] = [256, DISTSTORE_TRANSFERS_MAX + DISTSTORE_SERVED_MAX];
/// Maximum number of incomplete messages. There is more than one only if fragments were lost.
const PARTIAL_MAX: usize = 8;

const _: () = assert!(MESSAGE_BYTES_MAX <= 64 * DATA_BYTES);
const _: () = assert!(MESSAGE_BYTES_MAX <= LINK_MESSAGE_BYTES_MAX);

#[derive(Serialize, Deserialize)]
pub enum ReplicaMessage {
    Heartbeat(ReplicaHeartbeat),
    Request(u64, ChunkRequest),
    Response(u64, ChunkResponse),
    VolumeRequest(u64, VolumeRequest),
    VolumeResponse(u64, VolumeResponse),
}

#[derive(Clone, Copy, Default, Debug, Serialize, Deserialize)]
pub struct ReplicaHeartbeat {
    pub boot: u64,
    pub disk: Option<ReplicaDiskStatus>,
    /// The shards that may have missed writes. While such a shard is being compared with other replicas, it is in
    /// `syncing` instead.
    pub stale: ShardSet,
    pub syncing: ShardSet,
    pub unscrubbed: ShardSet,
    /// Shards that may have data on this disk.
    pub stored: ShardSet,
    /// Whether the node's clients have read or written in the last second.
    pub has_users: bool,
    /// Shards with chunks that wait for repair.
    pub damaged: ShardSet,
    pub unscrubbed_volumes: u32,
    /// A node that had no room when this node copied a leaving node's volume or snapshot to it.
    pub full_destination: Option<u8>,
    /// Whether the node may be reading the snapshots of backups.
    pub is_backup_running: bool,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct ReplicaDiskStatus {
    pub id: u32,
    pub is_writable: bool,
    pub used_bytes: u64,
    pub free_bytes: u64,
    /// The size of the pool, which also holds local volumes.
    pub pool_bytes: u64,
}

#[derive(Serialize, Deserialize)]
pub struct ChunkRequest {
    pub epoch: u64,
    pub disk: u32,
    pub operation: ChunkOperation,
}

#[derive(Clone, Serialize, Deserialize)]
pub enum ChunkOperation {
    Read {
        span: ChunkSpan,
        with_data: bool,
    },
    Write(ChunkSpan, StampedBlocks),
    /// Replaces a damaged chunk.
    Replace(ChunkSpan, StampedBlocks),
    Digest {
        chunks: Range<u64>,
        checks_data: bool,
    },
    CatchUp(ShardSet),
    Scrub,
}

pub type ChunkResponse = Result<ChunkContents, ChunkError>;

#[derive(Default, Serialize, Deserialize)]
pub struct ChunkContents {
    pub blocks: StampedBlocks,
    /// The digest of each chunk, or `None` for a damaged chunk.
    pub digests: Vec<Option<u64>>,
}

#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
pub enum ChunkError {
    Unavailable,
    StaleEpoch,
    Malformed,
    Damaged,
    Full,
}

impl ReplicaMessage {
    fn data(&mut self) -> Option<&mut Rc<Vec<u8>>> {
        match self {
            Self::Request(
                _,
                ChunkRequest {
                    operation: ChunkOperation::Write(_, blocks) | ChunkOperation::Replace(_, blocks),
                    ..
                },
            )
            | Self::Response(_, Ok(ChunkContents { blocks, .. })) => Some(&mut blocks.data),
            Self::VolumeRequest(_, request) => Some(&mut request.data),
            Self::VolumeResponse(_, Ok(reply)) => Some(&mut reply.data),
            _ => None,
        }
    }

    pub(crate) fn parse(bytes: &[u8]) -> Option<Self> {
        let (mut message, rest) = decode::<Self>(bytes).ok()?;
        if let Some(data) = message.data() {
            *data = rest.to_vec().into();
        }
        Some(message)
    }
}

struct OutgoingMessage {
    number: u32,
    /// The encoded message, which `data` follows.
    head: Vec<u8>,
    data: Rc<Vec<u8>>,
    sent_bytes: usize,
}

struct Fragments {
    number: u32,
    bytes: Vec<u8>,
    /// Bitmap of the fragments still to be received.
    remaining: u64,
}

#[derive(Default)]
pub struct ReplicaPeer {
    pub is_up: bool,
    pub last_seen: Instant,
    /// When the peer last had a writable disk.
    pub writable_at: Instant,
    /// When the caller last said that the peer is expected back after an outage of the whole cluster. The timeout after
    /// which the peer's replicas are rebuilt starts no earlier.
    pub awaited_at: Instant,
    /// Writes do not wait for the peer until this time. It is set when a write to the peer times out.
    pub slow_until: Instant,
    pub heartbeat: ReplicaHeartbeat,
    /// The shards in which the peer has missed writes from this node. The peer has not been told about them yet.
    pub missed: ShardSet,
    pub calls: Vec<(u64, Sender<ChunkResponse>)>,
    pub(crate) volume_calls: Vec<(u64, Sender<VolumeResponse>)>,
    /// Separate queues for short and long messages, so that short ones can overtake.
    queues: [VecDeque<OutgoingMessage>; 2],
    partial: VecDeque<Fragments>,
}

impl OutgoingMessage {
    fn len(&self) -> usize {
        self.head.len() + self.data.len()
    }

    /// The bytes that have not been sent, in two parts.
    fn unsent(&self) -> [&[u8]; 2] {
        let head = self.head.get(self.sent_bytes..).unwrap_or_default();
        [
            head,
            &self.data[self.sent_bytes.saturating_sub(self.head.len())..],
        ]
    }

    fn next_fragment<'a>(&self, buffer: &'a mut [u8; FRAGMENT_BYTES]) -> &'a [u8] {
        let index = self.sent_bytes / DATA_BYTES;
        let header = [self.number, self.len() as u32, index as u32].map(u32::to_le_bytes);
        let [head, data] = self.unsent();
        let mut length = 0;
        for part in [header.as_flattened(), head, data] {
            let count = part.len().min(FRAGMENT_BYTES - length);
            buffer[length..][..count].copy_from_slice(&part[..count]);
            length += count;
        }
        &buffer[..length]
    }
}

impl Fragments {
    fn new(number: u32, bytes: Vec<u8>) -> Self {
        Self {
            number,
            remaining: u64::MAX >> (64 - bytes.len().div_ceil(DATA_BYTES)),
            bytes,
        }
    }
}

impl ReplicaPeer {
    pub fn new(now: Instant) -> Self {
        Self {
            last_seen: now,
            writable_at: now,
            ..Self::default()
        }
    }

    /// Queues a message; returns `false` if the queue is full.
    pub(crate) fn send(&mut self, number: u32, mut message: ReplicaMessage) -> bool {
        let message = OutgoingMessage {
            number,
            head: encode(&message),
            data: message.data().cloned().unwrap_or_default(),
            sent_bytes: 0,
        };
        let class = usize::from(message.len() > DATA_BYTES);
        let has_space = self.queues[class].len() < QUEUED_MAX[class];
        self.queues[class].extend(has_space.then_some(message));
        has_space
    }

    /// Gives long messages to `link` if it is connected, and all others to `sink` as fragments.
    pub fn transmit(
        &mut self,
        link: &mut dyn FnMut(&[&[u8]]) -> LinkSendResult,
        sink: &mut dyn FnMut(&[u8]) -> bool,
    ) {
        for (queue, is_long) in self.queues.iter_mut().zip([false, true]) {
            while let Some(message) = queue.front_mut() {
                let fits_link = is_long && message.sent_bytes == 0;
                message.sent_bytes += match fits_link.then(|| link(&message.unsent())) {
                    Some(Ok(())) => message.len(),
                    Some(Err(LinkSendError::Busy)) => break,
                    _ if sink(message.next_fragment(&mut [0; FRAGMENT_BYTES])) => DATA_BYTES,
                    _ => break,
                };
                if message.sent_bytes >= message.len() {
                    queue.pop_front();
                }
            }
        }
    }

    /// Handles a fragment; returns the message once it is complete.
    pub fn receive(&mut self, fragment: &[u8], has_memory: bool) -> Option<ReplicaMessage> {
        let (header, data) = fragment.split_first_chunk::<HEADER_BYTES>()?;
        let [number, length, index] =
            [0, 1, 2].map(|at| u32::from_le_bytes(header.as_chunks().0[at]));
        let length = length as usize;
        if length == data.len() {
            return ReplicaMessage::parse(data);
        }

        let is_same = |it: &Fragments| it.number == number;
        if !self.partial.iter().any(is_same)
            && has_memory
            && (1..=MESSAGE_BYTES_MAX).contains(&length)
        {
            self.partial.truncate(PARTIAL_MAX - 1);
            self.partial
                .push_front(Fragments::new(number, vec![0; length]));
        }

        let at = self.partial.iter().position(is_same)?;
        let Fragments {
            bytes, remaining, ..
        } = &mut self.partial[at];
        bytes
            .chunks_mut(DATA_BYTES)
            .nth(index as usize)
            .filter(|it| it.len() == data.len())?
            .copy_from_slice(data);
        *remaining &= !(1 << index);

        match remaining {
            0 => ReplicaMessage::parse(&self.partial.remove(at)?.bytes),
            _ => None,
        }
    }

    pub(crate) fn cancel_calls(&mut self) {
        self.calls.clear();
        self.volume_calls.clear();
    }

    /// Cancels all calls and drops queued data, after the peer fell silent or restarted.
    pub(crate) fn disconnect(&mut self) {
        self.cancel_calls();
        self.partial.clear();
        self.queues = Default::default();
    }
}
