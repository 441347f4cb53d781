//! Which shard has which keys, and which nodes have which shard.
//!
//! It is part of the first shard's data. A node's copy may be old, so every shard checks itself what it owns.
//! Invariant: numbers of shards, seats and transfers are never used twice.

use super::{BLOCK_SLOTS, BLOCKS, Blocks, block_of};
use alloc::collections::BTreeMap;
use alloc::vec;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

pub type ShardId = u32;

/// The Raft group of all nodes. It has all keys until the store is split.
pub const FIRST: ShardId = 0;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Directory {
    pub version: u64,
    pub shards: BTreeMap<ShardId, Placement>,
    /// The shard of each block, and the shard that is to get it.
    pub owners: Vec<ShardId>,
    pub goal: Vec<ShardId>,
    pub transfer: Option<Transfer>,
    pub newest_shard: ShardId,
    pub newest_seat: u32,
    /// Requests per second above which a shard is split; `None` if the load is not balanced.
    pub split_rate: Option<u64>,
    /// Clients get `MOVED` instead of having their commands forwarded.
    pub redirects: bool,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Placement {
    pub seats: Vec<Seat>,
    pub founders: Vec<Seat>,
    /// The node that leads if it can.
    pub leader: u8,
    /// The number of the last transfer from or to it.
    pub epoch: u64,
}

/// A replica of a shard.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Seat {
    /// Its identity in Raft, so a node that gets a shard a second time cannot vote twice.
    pub number: u32,
    pub node: u8,
    /// The identity of the node's disk.
    pub disk: u64,
    pub is_leaving: bool,
}

/// Blocks on their way to another shard.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Transfer {
    pub number: u64,
    pub from: ShardId,
    pub to: ShardId,
    pub blocks: Blocks,
}

impl Default for Directory {
    fn default() -> Self {
        Self {
            version: 0,
            shards: [(FIRST, Placement::default())].into(),
            owners: vec![FIRST; BLOCKS],
            goal: vec![FIRST; BLOCKS],
            transfer: None,
            newest_shard: FIRST,
            newest_seat: 0,
            split_rate: None,
            redirects: false,
        }
    }
}

impl Directory {
    pub fn is_split(&self) -> bool {
        self.shards.len() > 1
    }

    pub fn owner(&self, key: &[u8]) -> ShardId {
        block_of(key).map_or(FIRST, |block| self.owners[block])
    }

    pub fn epoch(&self, shard: ShardId) -> u64 {
        self.shards.get(&shard).map_or(0, |it| it.epoch)
    }

    /// Was it merged into others and deleted?
    pub fn is_gone(&self, shard: ShardId) -> bool {
        shard <= self.newest_shard && !self.shards.contains_key(&shard)
    }

    /// The shards that are to have blocks.
    pub fn wanted(&self) -> Vec<ShardId> {
        let all = self.shards.keys().copied();
        all.filter(|shard| self.goal.contains(shard)).collect()
    }

    /// Have all splits, merges and moves ended?
    pub fn is_settled(&self) -> bool {
        let is_staying = |(shard, placement): (&ShardId, &Placement)| {
            (*shard == FIRST || self.goal.contains(shard))
                && placement.seats.iter().all(|seat| !seat.is_leaving)
        };
        self.transfer.is_none() && self.owners == self.goal && self.shards.iter().all(is_staying)
    }

    /// Owner, first slot and last slot of each range.
    pub fn ranges(&self) -> impl Iterator<Item = (ShardId, usize, usize)> {
        self.owners.chunk_by(|a, b| a == b).scan(0, |next, run| {
            let first = *next;
            *next += run.len() * BLOCK_SLOTS;
            Some((run[0], first, *next - 1))
        })
    }
}

impl Placement {
    pub fn staying(&self) -> impl Iterator<Item = &Seat> {
        self.seats.iter().filter(|seat| !seat.is_leaving)
    }

    pub fn is_on(&self, node: u8) -> bool {
        self.staying().any(|seat| seat.node == node)
    }
}
