//! How much data a node can hold, and what it reserves for that.
//!
//! A *guaranteed* amount fits into the heap's share and the write-ahead log, whatever else the node does. Beyond it,
//! the store competes with workloads for memory and with volumes for the pool. It reserves both a step ahead of its
//! data, and lowers its quota when others take the rest. So an empty store costs little, and a full pool or memory
//! stops clients' writes but not the snapshots.

use super::STORE_DATA_BYTES_MAX;
use rayos_base::time::{Duration, Instant};
use rayos_raft::RaftConfig;
use rayos_redis::STORE_COLLECTION_BYTES;

/// The part of the write-ahead log that is budgeted for inline snapshots and the entries after them.
const INLINE_AREA_BYTES_MAX: u64 = 64 << 20;
/// By default, the data is at most this many times as large as the log. A snapshot is due at half of the log, so this
/// bounds the write amplification.
const DATA_PER_LOG: u64 = 16;
/// The pool has room for the latest snapshot, the next one, and an old one that a backup or a peer is reading.
const POOL_COPIES: u64 = 3;
/// Memory that is left to other subsystems, in addition to the budget of the store's clients.
const OTHERS_BYTES: u64 = 16 << 20;
const UPDATE_PERIOD: Duration = Duration::from_millis(100);

pub(super) struct Capacity {
    pub raft: RaftConfig,
    guaranteed_bytes: u64,
    /// The quota if nothing else takes memory or space in the pool.
    pub bytes_max: u64,
    /// The part of the free memory that the data cannot have.
    others_bytes: u64,
    /// The memory that is reserved beyond what the store uses.
    pub reserved_bytes: u64,
    /// The amount of data for which memory and space are reserved.
    planned_bytes: u64,
    update_at: Instant,
}

#[derive(Default)]
pub(super) struct StoreUsage {
    /// The size of the data, as the quota counts it.
    pub data_bytes: u64,
    /// The memory for the data, the logs and the snapshots.
    pub memory_bytes: u64,
}

/// What the pool offers to snapshots.
#[derive(Clone, Copy)]
pub(super) enum PoolSpace {
    /// The pool is being mounted.
    Unknown,
    Unusable,
    /// The free bytes and those that snapshots use.
    Bytes(u64),
}

impl Capacity {
    /// `area` is the size of the write-ahead log, `share` the free part of the heap's share, `free` all free memory.
    pub(super) fn new(area: u64, share: u64, free: u64, configured: Option<u64>) -> Self {
        // The log holds two inline snapshots and twice the entries. At worst, memory also holds a backup that is being
        // restored and unsent replies.
        let inline_area = area.min(INLINE_AREA_BYTES_MAX);
        let inline = (inline_area / 8 * 3).min(share / 4);
        let guaranteed = (inline_area / 4).min(share / 8);
        let log_min = (inline_area / 8).min(share / 8);

        let others_bytes = OTHERS_BYTES + share / 8;
        let memory = free.saturating_sub(others_bytes);
        // Shards may double the log, and the write-ahead log should stay less than half full.
        let log_on_disk = inline_area / 8 + (area - inline_area) / 4;
        let log_max = log_on_disk.min(memory / 8).max(log_min);

        let mut capacity = Self {
            raft: RaftConfig {
                log_bytes_min: log_min as usize,
                log_bytes_max: log_max as usize,
                inline_bytes_max: inline as usize,
                ..RaftConfig::default()
            },
            guaranteed_bytes: guaranteed.min(configured.unwrap_or(u64::MAX)),
            bytes_max: 0,
            others_bytes,
            reserved_bytes: 0,
            planned_bytes: 0,
            update_at: Instant::ZERO,
        };

        let wanted = configured.unwrap_or(DATA_PER_LOG * log_max);
        let bytes_max = capacity.data_bytes_in(memory).max(guaranteed).min(wanted);
        capacity.bytes_max = bytes_max.min(STORE_DATA_BYTES_MAX as u64);
        capacity.raft.snapshot_bytes_max = inline.max(capacity.bytes_max / 2 * 3) as usize;
        capacity
    }

    /// The memory that this much data needs. The log is up to twice as large as the data. While a snapshot is written,
    /// it holds old values of an eighth of the data, and a copy of one collection.
    fn memory_for(&self, data: u64) -> u64 {
        let log = (2 * data).min(self.raft.log_bytes_max as u64);
        data + log + data / 4 + data.min(STORE_COLLECTION_BYTES as u64)
    }

    /// The inverse of `memory_for`, rounded down to whole mebibytes.
    fn data_bytes_in(&self, memory: u64) -> u64 {
        let mut data = 0;
        for bit in (20..40).rev() {
            let larger = data + (1 << bit);
            if self.memory_for(larger) <= memory {
                data = larger;
            }
        }
        data
    }

    pub(super) fn is_update_due(&self, now: Instant) -> bool {
        now >= self.update_at
    }

    /// Returns this node's quota. `available` is the free memory, including what the store has reserved.
    pub(super) fn update(
        &mut self,
        now: Instant,
        usage: &StoreUsage,
        available: u64,
        pool: PoolSpace,
    ) -> u64 {
        self.update_at = now + UPDATE_PERIOD;
        let on_disk = match pool {
            // The blocks of a deleted snapshot count as neither used nor free for a moment.
            PoolSpace::Bytes(bytes) => (bytes / POOL_COPIES).max(self.planned_bytes),
            PoolSpace::Unusable if usage.data_bytes <= self.raft.inline_bytes_max as u64 => 0,
            // A node that has lost its pool falls behind. It must not make the others refuse writes.
            PoolSpace::Unusable | PoolSpace::Unknown => u64::MAX,
        };
        let memory = (available + usage.memory_bytes).saturating_sub(self.others_bytes);
        let in_memory = self.data_bytes_in(memory).max(self.planned_bytes);
        in_memory
            .min(on_disk)
            .clamp(self.guaranteed_bytes, self.bytes_max)
    }

    /// Sets `reserved_bytes`, and returns the space to reserve in the pool. `quota` is the cluster's, and `clients` the
    /// memory that clients may still take.
    pub(super) fn reserve(&mut self, usage: &StoreUsage, quota: u64, clients: u64) -> u64 {
        let data = usage.data_bytes;
        let guaranteed = self.guaranteed_bytes.min(quota);
        let inline = 3 * guaranteed + self.raft.log_bytes_min as u64;
        // Other nodes learn of a lower quota a second or two later. The step covers what they write until then.
        let planned = if data > guaranteed / 2 && quota.max(data / 3 * 2) > guaranteed {
            (data + data / 4 + guaranteed).min(quota).max(data)
        } else {
            0
        };
        let memory = inline.max(self.memory_for(planned));
        self.planned_bytes = planned.min(quota);
        self.reserved_bytes = memory.saturating_sub(usage.memory_bytes) + clients;
        POOL_COPIES * planned
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const POOL: PoolSpace = PoolSpace::Bytes(100 << 30);

    /// A node with 4 GiB of memory.
    fn node(area: u64, configured: Option<u64>) -> Capacity {
        Capacity::new(area, 900 * MIB, 3900 * MIB, configured)
    }

    fn holding(bytes: u64) -> StoreUsage {
        StoreUsage {
            data_bytes: bytes,
            memory_bytes: bytes,
        }
    }

    #[test]
    fn the_capacity_follows_the_memory_the_log_and_the_setting() {
        assert!((2400 * MIB..2800 * MIB).contains(&node(3200 * MIB, None).bytes_max));
        assert_eq!(node(64 * MIB, None).bytes_max, 128 * MIB);
        for bytes in [MIB, 1000 * MIB] {
            assert_eq!(node(64 * MIB, Some(bytes)).bytes_max, bytes);
        }
    }

    #[test]
    fn an_empty_store_leaves_the_memory_and_the_pool_to_others() {
        let mut node = node(3200 * MIB, None);
        assert_eq!(node.reserve(&holding(0), node.bytes_max, 0), 0);
        assert!(node.reserved_bytes < 64 * MIB);
    }

    #[test]
    fn the_quota_stays_above_the_data_when_others_take_all_that_is_not_reserved() {
        let mut node = node(3200 * MIB, None);
        let usage = holding(1000 * MIB);
        let pool = PoolSpace::Bytes(node.reserve(&usage, node.bytes_max, MIB));
        for (available, pool) in [(node.reserved_bytes, POOL), (2900 * MIB, pool)] {
            let quota = node.update(Instant::ZERO, &usage, available, pool);
            assert!((1250 * MIB..1300 * MIB).contains(&quota), "{quota}");
        }
    }
}
