//! What nodes tell each other about shards, in `postcard`.

use alloc::vec::Vec;
use core::net::SocketAddr;
use rayos_redis::sharding::{Blob, ShardId};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum ShardMessage {
    Raft(ShardId, Blob),
    /// An operation after its label, for the leader.
    Call {
        shard: ShardId,
        is_read: bool,
        entry: Blob,
    },
    /// A part of an answer that has `total` bytes; 0 if the answer is gone.
    Response {
        shard: ShardId,
        origin: u64,
        number: u64,
        total: usize,
        bytes: Blob,
    },
    /// Asks for the next part of the answer to call number `of`.
    More {
        shard: ShardId,
        proposal: Blob,
        of: u64,
        offset: usize,
    },
    Report(NodeReport),
}

/// What every node tells all others a few times per second.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct NodeReport {
    pub address: Option<SocketAddr>,
    /// Of its directory.
    pub version: u64,
    /// Bytes of data that it can still take.
    pub free_bytes: u64,
    /// Replicas that its log and its memory can hold.
    pub replicas_max: usize,
    pub led: Vec<ShardReport>,
    /// Shards whose replica has stopped applying entries, and so must not lead.
    pub stopped: Vec<ShardId>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ShardReport {
    pub shard: ShardId,
    pub term: u64,
    pub keys: u64,
    pub bytes: u64,
    /// Requests per second.
    pub rate: u64,
    /// The seats that vote; none while they change.
    pub voters: Vec<u64>,
}

impl ShardMessage {
    pub fn to_bytes(&self) -> Vec<u8> {
        postcard::to_extend(self, Vec::with_capacity(128)).unwrap_or_default()
    }

    /// Reads the first message of a bundle.
    pub fn take(bundle: &mut &[u8]) -> Option<Self> {
        let (message, rest) = postcard::take_from_bytes(bundle).ok()?;
        *bundle = rest;
        Some(message)
    }
}
