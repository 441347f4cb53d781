//! Messages about shards, encoded with `postcard`.

use alloc::vec::Vec;
use core::net::SocketAddr;
use rayos_redis::sharding::{Blob, ShardId};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum ShardMessage {
    Raft(ShardId, Blob),
    /// An operation for the leader, prefixed with its `ProposalId`.
    Call {
        shard: ShardId,
        is_read: bool,
        entry: Blob,
    },
    /// Part of a response of `total` bytes; `total` is 0 if the response was discarded.
    Response {
        shard: ShardId,
        origin: u64,
        number: u64,
        total: usize,
        bytes: Blob,
    },
    /// Requests the next part of the response to call number `of`.
    More {
        shard: ShardId,
        proposal: Blob,
        of: u64,
        offset: usize,
    },
    Report(NodeReport),
}

/// Status that every node sends to all others a few times per second.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct NodeReport {
    pub address: Option<SocketAddr>,
    /// Version of the node's directory.
    pub version: u64,
    /// Unused part of the node's data quota.
    pub free_bytes: u64,
    /// Number of replicas that the node's log and memory can hold.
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
    /// Replica IDs of the voters; empty during a membership change.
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
