//! The shard directory: maps keys to shards, and shards to nodes.
//!
//! The directory is part of the first shard's data. A node's copy may be stale, so every shard checks ownership itself.
//! Invariant: IDs of shards, replicas and transfers are never reused.

use alloc::{vec, vec::Vec};
use rayos_base::sorted::SortedMap;
use serde::{Deserialize, Serialize};

const SLOTS: usize = 16_384;
pub const BLOCK_COUNT: usize = 256;
pub const SLOTS_PER_BLOCK: usize = SLOTS / BLOCK_COUNT;

pub type ShardId = u32;

/// The shard that every node replicates. It holds all keys until the store is split.
pub const FIRST_SHARD: ShardId = 0;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ShardDirectory {
    pub version: u64,
    pub shards: SortedMap<ShardId, ShardPlacement>,
    /// The shard that currently owns each block of slots.
    pub owners: Vec<ShardId>,
    pub goal: Vec<ShardId>,
    pub transfer: Option<SlotTransfer>,
    pub last_shard_id: ShardId,
    pub last_replica_id: u32,
    /// Requests per second above which a shard is split; `None` if balancing is off.
    pub split_rate: Option<u64>,
    /// Whether clients get a `MOVED` reply instead of having their commands forwarded.
    pub redirects: bool,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ShardPlacement {
    pub replicas: Vec<ShardReplica>,
    pub initial_replicas: Vec<ShardReplica>,
    /// The preferred leader.
    pub leader: u8,
    /// The sequence number of the latest transfer from or to this shard.
    pub epoch: u64,
}

/// A replica of a shard.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ShardReplica {
    /// The replica's Raft identity. It is never reused, so a node that hosts the shard again cannot vote twice.
    pub id: u32,
    pub node: u8,
    /// The identity of the node's disk.
    pub disk: u64,
    pub is_leaving: bool,
}

/// Blocks that are being moved to another shard.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SlotTransfer {
    pub number: u64,
    pub from: ShardId,
    pub to: ShardId,
    pub blocks: SlotBlockSet,
}

impl Default for ShardDirectory {
    fn default() -> Self {
        Self {
            version: 0,
            shards: [(FIRST_SHARD, ShardPlacement::default())].into(),
            owners: vec![FIRST_SHARD; BLOCK_COUNT],
            goal: vec![FIRST_SHARD; BLOCK_COUNT],
            transfer: None,
            last_shard_id: FIRST_SHARD,
            last_replica_id: 0,
            split_rate: None,
            redirects: false,
        }
    }
}

impl ShardDirectory {
    pub fn is_split(&self) -> bool {
        self.shards.len() > 1
    }

    pub fn owner_of(&self, key: &[u8]) -> ShardId {
        self.owners[block_of(key)]
    }

    pub(crate) fn epoch(&self, shard: ShardId) -> u64 {
        self.shards.get(&shard).map_or(0, |it| it.epoch)
    }

    /// Whether `shard` was merged into others and deleted.
    pub fn is_deleted(&self, shard: ShardId) -> bool {
        shard <= self.last_shard_id && !self.shards.contains_key(&shard)
    }

    /// Returns the shards that will own blocks once all planned transfers have finished.
    pub fn goal_shards(&self) -> Vec<ShardId> {
        let all = self.shards.keys().copied();
        all.filter(|shard| self.goal.contains(shard)).collect()
    }

    /// Whether all splits, merges and moves have finished.
    pub fn is_converged(&self) -> bool {
        let is_staying = |(shard, placement): (&ShardId, &ShardPlacement)| {
            (*shard == FIRST_SHARD || self.goal.contains(shard))
                && placement.replicas.iter().all(|replica| !replica.is_leaving)
        };
        self.transfer.is_none() && self.owners == self.goal && self.shards.iter().all(is_staying)
    }

    /// Returns the slot ranges as `(owner, first slot, last slot)`.
    pub fn slot_ranges(&self) -> impl Iterator<Item = (ShardId, usize, usize)> {
        self.owners.chunk_by(|a, b| a == b).scan(0, |next, run| {
            let first = *next;
            *next += run.len() * SLOTS_PER_BLOCK;
            Some((run[0], first, *next - 1))
        })
    }
}

impl ShardPlacement {
    pub fn staying_replicas(&self) -> impl Iterator<Item = &ShardReplica> {
        self.replicas.iter().filter(|replica| !replica.is_leaving)
    }

    pub fn has_replica_on(&self, node: u8) -> bool {
        self.staying_replicas().any(|replica| replica.node == node)
    }
}

/// Returns the hash slot of `key`, computed with CRC-16/XMODEM.
///
/// If the key has a hash tag (the part between its first braces), only the tag is hashed.
pub fn slot_of(key: &[u8]) -> usize {
    let tag = key.iter().position(|byte| *byte == b'{').and_then(|open| {
        let rest = &key[open + 1..];
        Some(&rest[..rest.iter().position(|byte| *byte == b'}')?])
    });
    let hashed = tag.filter(|tag| !tag.is_empty()).unwrap_or(key);
    let crc = hashed.iter().fold(0_u16, |crc, byte| {
        let high = crc >> 8 ^ u16::from(*byte);
        let high = high ^ high >> 4;
        crc << 8 ^ high << 12 ^ high << 5 ^ high
    });
    usize::from(crc) % SLOTS
}

pub(crate) fn block_of(key: &[u8]) -> usize {
    slot_of(key) / SLOTS_PER_BLOCK
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct SlotBlockSet([u64; BLOCK_COUNT / 64]);

impl SlotBlockSet {
    pub const ALL: Self = Self([u64::MAX; BLOCK_COUNT / 64]);

    pub(crate) const fn has(&self, block: usize) -> bool {
        self.0[block / 64] >> (block % 64) & 1 == 1
    }

    pub(crate) fn has_key(&self, key: &[u8]) -> bool {
        self.has(block_of(key))
    }

    pub(crate) fn len(&self) -> usize {
        self.0.iter().map(|word| word.count_ones() as usize).sum()
    }

    pub fn iter(self) -> impl Iterator<Item = usize> {
        (0..BLOCK_COUNT).filter(move |block| self.has(*block))
    }
}

impl FromIterator<usize> for SlotBlockSet {
    fn from_iter<I: IntoIterator<Item = usize>>(blocks: I) -> Self {
        let mut set = Self::default();
        for block in blocks {
            set.0[block / 64] |= 1 << (block % 64);
        }
        set
    }
}
