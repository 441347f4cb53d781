//! Finds free blocks, in ascending order and wrapping around (next fit).
//!
//! The index pages say which leaves have free blocks, so a search reads no others. The free blocks of a leaf go into a
//! small set, from which allocations are served without waiting.
//!
//! Invariant: a block is allocated only if its count is zero in the last durable transaction and in all later ones, and
//! nothing is being written to it.

use super::ranges::RangeSet;
use super::{CountsMiss, RefCounts};
use crate::space_map::{SpacePage, leaf_counts};
use crate::tree::TreeMiss;
use alloc::vec::Vec;

/// The most leaves that are searched for contiguous blocks at a time.
const RUN_LEAVES_MAX: usize = 4;
/// With this many known fragments, they are used up before more leaves are searched for contiguous blocks.
const FRAGMENTS_MAX: usize = 256;
/// The lap of a search from which it also takes leaves that are much fuller than the pool. The first lap is partial.
const LAST_LAP: u8 = 2;

#[derive(Default)]
pub(super) struct Allocator {
    /// Blocks that are known to be free.
    available: RangeSet,
    /// The end of the last allocation.
    next: u32,
    /// Where the search for a leaf continues.
    cursor: u32,
    /// How often the search has wrapped around without finding a block.
    lap: u8,
    /// Allocated blocks that no map points to yet. They are not counted on the disk, so a power cut frees them.
    reserved: RangeSet,
    /// Blocks that are being rewritten on a member.
    repairing: Vec<u32>,
}

impl Allocator {
    pub(super) const fn reserved_blocks(&self) -> u32 {
        self.reserved.block_count()
    }

    pub(super) const fn position(&self) -> u32 {
        self.next
    }

    /// Returns the first of `count` contiguous available blocks.
    fn find_run(&self, count: u32) -> Option<u32> {
        let ahead = self.available.iter_from(self.next);
        let ahead = ahead.map(|run| run.start.max(self.next)..run.end);
        let mut runs = ahead.chain(self.available.iter_from(0));
        Some(runs.find(|run| run.len() >= count as usize)?.start)
    }
}

impl RefCounts {
    /// Continues allocating at `block`.
    pub(crate) fn seek(&mut self, block: u32) {
        let allocator = &mut self.allocator;
        allocator.next = block;
        allocator.cursor = block;
        allocator.available = RangeSet::default();
    }

    /// Ensures that `count` blocks can be allocated one by one.
    pub(crate) fn prepare_blocks(&mut self, count: u32) -> Result<(), TreeMiss> {
        if !self.is_valid {
            return Err(CountsMiss.into());
        }
        while self.allocator.available.block_count() < count {
            if self.free() < count || !self.search()? {
                return Err(TreeMiss::NoSpace);
            }
        }
        Ok(())
    }

    /// Like `prepare_blocks`, but also tries to find contiguous blocks.
    pub(crate) fn prepare_run(&mut self, count: u32) -> Result<(), TreeMiss> {
        self.prepare_blocks(count)?;
        for _ in 0..RUN_LEAVES_MAX {
            let available = &self.allocator.available;
            let may_search =
                available.range_count() < FRAGMENTS_MAX && available.block_count() < self.free();
            if self.allocator.find_run(count).is_some() || !may_search || !self.search()? {
                break;
            }
        }
        Ok(())
    }

    /// Reserves `count` contiguous blocks. Each must be passed to `claim` or `cancel`.
    pub(crate) fn allocate_run(&mut self, count: u32) -> Option<u32> {
        let allocator = &mut self.allocator;
        let first = allocator.find_run(count)?;
        allocator.next = first + count;
        allocator.available.remove(first..first + count);
        allocator.reserved.insert(first..first + count);
        Some(first)
    }

    /// Reserves a block that was written before the mount. Nothing may have been allocated yet.
    pub(crate) fn reserve(&mut self, block: u32) {
        self.allocator.reserved.insert(block..block + 1);
    }

    /// Gives `count` reserved blocks their first reference.
    pub(crate) fn claim(&mut self, first: u32, count: u32) {
        self.allocator.reserved.remove(first..first + count);
        self.used = self.used.saturating_add(count);
        for block in first..first + count {
            let delta = self.open.entry(block);
            delta.change += 1;
            delta.is_allocated = true;
        }
    }

    pub(crate) fn cancel(&mut self, block: u32) {
        self.allocator.reserved.remove(block..block + 1);
    }

    /// Keeps a used block from being reallocated until `end_repair`.
    pub(crate) fn begin_repair(&mut self, block: u32) {
        self.allocator.repairing.push(block);
    }

    pub(crate) fn end_repair(&mut self, block: u32) {
        let repairing = &mut self.allocator.repairing;
        if let Some(at) = repairing.iter().position(|it| *it == block) {
            repairing.swap_remove(at);
        }
    }

    /// Whether a transfer may keep a free block from being allocated.
    pub(crate) fn has_busy_blocks(&self) -> bool {
        !self.allocator.repairing.is_empty() || self.discards.in_flight.block_count() > 0
    }

    /// Makes the free blocks of another leaf available. Returns `false` if the pool has no more.
    fn search(&mut self) -> Result<bool, CountsMiss> {
        let pool_free = u64::from(self.free());
        let pool_capacity = u64::from(self.capacity());
        while self.allocator.lap <= LAST_LAP {
            let mut cursor = self.allocator.cursor;
            let lap = self.allocator.lap;
            // Prefer pages that are at least half as empty as the pool: their free blocks are less scattered.
            let found = self.find_leaf(&mut cursor, |capacity, used| {
                let free = u64::from(capacity.saturating_sub(used));
                let is_roomy = 2 * free * pool_capacity >= pool_free * u64::from(capacity);
                free > 0 && (is_roomy || lap == LAST_LAP)
            });
            self.allocator.cursor = cursor;
            let Some(leaf) = found? else {
                self.allocator.cursor = 0;
                self.allocator.lap = lap + 1;
                continue;
            };

            let before = self.allocator.available.block_count();
            for run in self.allocatable_in(leaf)?.iter_from(0) {
                self.discards.withdraw(run.clone());
                self.allocator.available.insert(run);
            }
            self.allocator.cursor = self.layout.range_of(leaf).end;
            if self.allocator.available.block_count() > before {
                self.allocator.lap = 0;
                return Ok(true);
            }
        }

        self.allocator.lap = 0;
        Ok(false)
    }

    fn allocatable_in(&mut self, leaf: SpacePage) -> Result<RangeSet, CountsMiss> {
        let range = self.layout.range_of(leaf);
        let mut free = RangeSet::default();
        let mut start = range.start;
        for (block, count) in range.clone().zip(leaf_counts(self.page(leaf)?)) {
            if count > 0 {
                free.insert(start..block);
                start = block + 1;
            }
        }
        free.insert(start..range.end);
        let changed = [&self.open, &self.sealed].map(|it| it.by_block.range(range.clone()));
        let changed = changed.into_iter().flatten().map(|(block, _)| block);
        for block in changed.chain(&self.allocator.repairing).chain(&[0]) {
            free.remove(*block..block + 1);
        }
        let held = [
            &self.freed,
            &self.allocator.reserved,
            &self.discards.in_flight,
        ];
        let held = held.map(|it| it.overlapping(range.clone()));
        for run in held.into_iter().flatten().chain([self.layout.area_range()]) {
            free.remove(run);
        }
        Ok(free)
    }
}
