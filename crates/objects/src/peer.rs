//! Another node: messages to and from it, and whether it is alive.
//!
//! Messages travel in pieces of one datagram: the transport's few long buffers are left to the replicated log.

use crate::catalog::{decode, encode};
use crate::chunk::{BLOCK_BYTES, Blocks, CHUNK_BYTES, Span};
use crate::map::ShardSet;
use alloc::collections::VecDeque;
use alloc::vec;
use alloc::vec::Vec;
use core::ops::Range;
use rayos_base::oneshot::Reply;
use rayos_base::time::Instant;
use rayos_peer::PIECE_BYTES;
use serde::{Deserialize, Serialize};

/// The message's number, its length, and the piece's index.
const HEAD_BYTES: usize = 12;
const DATA_BYTES: usize = PIECE_BYTES - HEAD_BYTES;
const MESSAGE_BYTES_MAX: usize = CHUNK_BYTES + BLOCK_BYTES;
/// Messages of one piece, and longer ones, that wait for the transport.
const QUEUED_MAX: [usize; 2] = [256, 32];
/// Incomplete messages. There are several only after losses.
const PARTIAL_MAX: usize = 8;

const _: () = assert!(MESSAGE_BYTES_MAX <= 64 * DATA_BYTES);

#[derive(Serialize, Deserialize)]
pub enum Message {
    Heartbeat(Heartbeat),
    Request(u64, Request),
    Response(u64, Response),
}

#[derive(Clone, Copy, Default, Debug, Serialize, Deserialize)]
pub struct Heartbeat {
    pub boot: u64,
    pub disk: Option<DiskFacts>,
    /// Shards that may have missed writes, and those that are being compared with other replicas.
    pub behind: ShardSet,
    pub syncing: ShardSet,
    pub unscrubbed: ShardSet,
    /// Shards of which the disk may have data.
    pub stored: ShardSet,
    /// Its users have read or written in the last second.
    pub has_users: bool,
    /// Shards with chunks that wait for repair.
    pub damaged: ShardSet,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct DiskFacts {
    pub id: u32,
    pub is_writable: bool,
    pub used_bytes: u64,
    pub free_bytes: u64,
}

#[derive(Serialize, Deserialize)]
pub struct Request {
    pub epoch: u64,
    pub disk: u32,
    pub operation: Operation,
}

#[derive(Clone, Serialize, Deserialize)]
pub enum Operation {
    Read {
        span: Span,
        with_data: bool,
    },
    Write(Span, Blocks),
    /// Replaces a damaged chunk.
    Replace(Span, Blocks),
    Digest {
        chunks: Range<u64>,
        checks_data: bool,
    },
    CatchUp(ShardSet),
    Scrub,
}

pub type Response = Result<Contents, Refusal>;

#[derive(Default, Serialize, Deserialize)]
pub struct Contents {
    pub blocks: Blocks,
    /// `None` for a damaged chunk.
    pub digests: Vec<Option<u64>>,
}

#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
pub enum Refusal {
    Unavailable,
    OldEpoch,
    Malformed,
    Damaged,
    Full,
}

impl Message {
    fn data(&mut self) -> Option<&mut Vec<u8>> {
        match self {
            Self::Request(
                _,
                Request {
                    operation: Operation::Write(_, blocks),
                    ..
                },
            )
            | Self::Response(_, Ok(Contents { blocks, .. })) => Some(&mut blocks.data),
            _ => None,
        }
    }

    fn parse(bytes: &[u8]) -> Option<Self> {
        let (mut message, rest) = decode::<Self>(bytes).ok()?;
        if let Some(data) = message.data() {
            *data = rest.into();
        }
        Some(message)
    }
}

struct Pieces {
    number: u32,
    bytes: Vec<u8>,
    /// A bit for each piece that has yet to be sent or to come.
    left: u64,
}

#[derive(Default)]
pub struct Peer {
    pub is_up: bool,
    pub heard_at: Instant,
    /// When it last had a disk that takes writes.
    pub fit_at: Instant,
    /// It has let a write time out, so until then writes do not wait for it.
    pub slow_until: Instant,
    pub heartbeat: Heartbeat,
    /// Shards in which it has missed writes of this node, and does not know yet.
    pub missed: ShardSet,
    pub calls: Vec<(u64, Reply<Response>)>,
    /// Short messages overtake long ones.
    queues: [VecDeque<Pieces>; 2],
    partial: VecDeque<Pieces>,
}

impl Pieces {
    fn new(number: u32, bytes: Vec<u8>) -> Self {
        Self {
            number,
            left: u64::MAX >> (64 - bytes.len().div_ceil(DATA_BYTES)),
            bytes,
        }
    }
}

impl Peer {
    pub fn new(now: Instant) -> Self {
        Self {
            heard_at: now,
            fit_at: now,
            ..Self::default()
        }
    }

    /// Says whether there was room.
    pub fn send(&mut self, number: u32, mut message: Message) -> bool {
        let mut bytes = encode(&message);
        bytes.extend_from_slice(message.data().map_or(&[], |it| it));
        let class = usize::from(bytes.len() > DATA_BYTES);
        let has_room = self.queues[class].len() < QUEUED_MAX[class];
        self.queues[class].extend(has_room.then(|| Pieces::new(number, bytes)));
        has_room
    }

    pub fn transmit(&mut self, post: &mut dyn FnMut(&[u8]) -> bool) {
        for queue in &mut self.queues {
            while let Some(Pieces {
                number,
                bytes,
                left,
            }) = queue.front_mut()
            {
                let index = left.trailing_zeros();
                let head = [*number, bytes.len() as u32, index].map(u32::to_le_bytes);
                let data = bytes
                    .chunks(DATA_BYTES)
                    .nth(index as usize)
                    .unwrap_or_default();
                if !post(&[head.as_flattened(), data].concat()) {
                    return;
                }
                *left &= *left - 1;
                if *left == 0 {
                    queue.pop_front();
                }
            }
        }
    }

    /// The message, with its last piece.
    pub fn receive(&mut self, piece: &[u8], has_memory: bool) -> Option<Message> {
        let (head, data) = piece.split_first_chunk::<HEAD_BYTES>()?;
        let [number, length, index] =
            [0, 1, 2].map(|at| u32::from_le_bytes(head.as_chunks().0[at]));
        let length = length as usize;
        if length == data.len() {
            return Message::parse(data);
        }
        let is_it = |it: &Pieces| it.number == number;
        if !self.partial.iter().any(is_it)
            && has_memory
            && (1..=MESSAGE_BYTES_MAX).contains(&length)
        {
            self.partial.truncate(PARTIAL_MAX - 1);
            self.partial
                .push_front(Pieces::new(number, vec![0; length]));
        }
        let at = self.partial.iter().position(is_it)?;
        let Pieces { bytes, left, .. } = &mut self.partial[at];
        bytes
            .chunks_mut(DATA_BYTES)
            .nth(index as usize)
            .filter(|it| it.len() == data.len())?
            .copy_from_slice(data);
        *left &= !(1 << index);
        match left {
            0 => Message::parse(&self.partial.remove(at)?.bytes),
            _ => None,
        }
    }

    /// It is silent or has restarted: all calls end.
    pub fn hang_up(&mut self) {
        self.calls.clear();
        self.partial.clear();
        self.queues = Default::default();
    }
}
