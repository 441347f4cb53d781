//! Reference counts of blocks. A block with no references is free.
//!
//! The counts are stored in the space map, of which only some pages are in memory. A transaction collects its changes
//! as deltas, so changing a count never waits for the disk. Its commit applies the deltas in ascending order, and
//! writes each changed page once, together with the transaction's map pages.
//!
//! The space map holds nothing that the block maps do not. If a page of it is lost, it is invalidated and rebuilt.
//!
//! Limits: `VOLUME_SPACE_PAGES` in memory, `VOLUME_DELTAS_MAX` in a transaction.

mod allocator;
mod discard;
mod ranges;

use crate::BlockPool;
use crate::error::{DamageKind, PoolFailure};
use crate::limits::{VOLUME_DELTAS_MAX, VOLUME_SPACE_PAGES};
use crate::members::PoolMembers;
use crate::page::BLOCK_BYTES;
use crate::row::SpaceMapRow;
use crate::space_map::{
    LEAF_BLOCKS, SpaceEntry, SpaceLayout, SpacePage, SpaceState, count_in, set_count_in,
};
use crate::transfers::{CompletedTransfer, PoolTransfers, TransferPurpose};
use crate::tree::TreeMiss;
use crate::walk::PageCursor;
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use allocator::Allocator;
use discard::Discards;
use ranges::RangeSet;
use rayos_base::buffer::Buffer;
use rayos_base::disk::DiskOperation::{Read, Write};
use rayos_base::metric::Usage;
use rayos_base::time::Instant;
use rayos_block::IoPriority;

/// A count that reaches this value stays there. Only a forged map has so many references to a block.
const SATURATED: u16 = u16::MAX;
/// The number of pages that are read or written at the same time.
pub(crate) const SPACE_BUFFERS: usize = 16;
/// The number of leaves that a commit reads ahead.
const READ_AHEAD_MAX: usize = 8;
/// The maximum number of pages that a commit changes in one pass.
const PAGES_PER_PASS: usize = 32;
/// On a small machine, a transaction that changes this many leaves is committed, to bound the time that this takes.
const LEAVES_LARGE: usize = 128;

/// A page is not in memory. It is being read, or the space map is about to be rebuilt.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct CountsMiss;

impl From<CountsMiss> for TreeMiss {
    fn from(_: CountsMiss) -> Self {
        Self::InFlight
    }
}

#[derive(Default)]
pub(crate) struct RefCounts {
    layout: SpaceLayout,
    /// The entry of the root.
    root: SpaceEntry,
    is_valid: bool,
    pages: BTreeMap<SpacePage, CachedPage>,
    dirty: BTreeSet<SpacePage>,
    /// The pages to read next.
    wanted: BTreeMap<SpacePage, SpaceEntry>,
    /// The pages that are being read or written.
    in_flight: BTreeMap<SpacePage, SpaceEntry>,
    pub buffers: Vec<Buffer>,
    clock: u64,
    /// The number of map pages that a transaction may change. It may change as many leaves.
    pub dirty_pages_max: usize,
    open: Deltas,
    /// The deltas of the committing transaction that are not in the leaves yet.
    sealed: Deltas,
    /// The blocks that the committing transaction frees. They count as used until it is durable.
    freed: RangeSet,
    allocator: Allocator,
    pub discards: Discards,
    /// The number of blocks with references, and the header.
    used: u32,
    /// The number of used blocks that are pages of block maps.
    pub map_pages: u64,
    /// Number of attempts to decrement a count that was already zero.
    underflows: u64,
}

struct CachedPage {
    bytes: Box<[u8]>,
    used_at: u64,
}

/// The changes that one transaction makes to the counts.
#[derive(Default)]
struct Deltas {
    by_block: BTreeMap<u32, Delta>,
    /// The leaves to write.
    leaves: BTreeSet<SpacePage>,
    has_decrements: bool,
}

#[derive(Clone, Copy, Default)]
struct Delta {
    change: i32,
    /// Whether the transaction allocated the block, which is then counted in `used` already.
    is_allocated: bool,
}

impl Deltas {
    fn entry(&mut self, block: u32) -> &mut Delta {
        self.leaves.insert(SpacePage::covering(0, block));
        self.by_block.entry(block).or_default()
    }

    fn change(&self, block: u32) -> i32 {
        self.by_block.get(&block).map_or(0, |delta| delta.change)
    }
}

fn adjust(count: u16, change: i32) -> u16 {
    match count {
        SATURATED => SATURATED,
        _ => (i32::from(count) + change).clamp(0, SATURATED.into()) as u16,
    }
}

impl RefCounts {
    /// Starts over with the space map that `root` describes. No page may be in flight.
    pub(crate) fn open(&mut self, layout: SpaceLayout, root: SpaceEntry) {
        *self = Self {
            layout,
            root,
            is_valid: root.used > 0,
            buffers: core::mem::take(&mut self.buffers),
            dirty_pages_max: self.dirty_pages_max,
            ..Self::default()
        };
    }

    /// Reads the root and returns the dropped trees that it lists.
    pub(crate) fn load_root(&mut self) -> Result<Vec<PageCursor>, CountsMiss> {
        let blocks = self.layout.blocks;
        let root = self.page(SpacePage::ROOT)?;
        let used = SpacePage::ROOT.used(root);
        let Some(state) = SpaceState::parse(root, blocks) else {
            self.invalidate();
            return Err(CountsMiss);
        };
        self.used = used.saturating_add(1);
        self.map_pages = state.map_pages;
        self.seek(state.cursor);
        Ok(state.dropped)
    }

    /// Sets all counts to zero, to rebuild them. Blocks that requests are writing stay reserved.
    pub(crate) fn clear(&mut self, layout: SpaceLayout) {
        let allocator = core::mem::take(&mut self.allocator);
        self.open(layout, SpaceEntry::default());
        self.allocator = allocator;
        self.is_valid = true;
        self.used = 1;
        // Begin near the end, so that a disk that cannot address all its blocks fails while the pool is still empty.
        self.seek((layout.blocks / LEAF_BLOCKS).saturating_sub(1) * LEAF_BLOCKS);
    }

    /// Stops using the counts until they are rebuilt. Commits record that there is no space map.
    pub(crate) fn invalidate(&mut self) {
        self.is_valid = false;
        self.root = SpaceEntry::default();
        (self.open, self.sealed) = Default::default();
        self.pages.clear();
        self.dirty.clear();
        self.wanted.clear();
    }

    pub(crate) const fn is_valid(&self) -> bool {
        self.is_valid
    }

    pub(crate) const fn layout(&self) -> SpaceLayout {
        self.layout
    }

    pub(crate) const fn blocks(&self) -> u32 {
        self.layout.blocks
    }

    /// The row that describes the space map as it was last written.
    pub(crate) const fn row(&self) -> SpaceMapRow {
        SpaceMapRow {
            area: self.layout.area,
            root: self.root,
        }
    }

    pub(crate) const fn underflows(&self) -> u64 {
        self.underflows
    }

    /// The number of blocks outside the area of the space map.
    pub(crate) fn capacity(&self) -> u32 {
        self.layout.capacity_of(SpacePage::ROOT)
    }

    pub(crate) const fn used(&self) -> u32 {
        self.used.saturating_add(self.allocator.reserved_blocks())
    }

    pub(crate) fn free(&self) -> u32 {
        self.capacity().saturating_sub(self.used())
    }

    /// The count of a block, including all changes that are not durable yet.
    pub(crate) fn count(&mut self, block: u32) -> Result<u16, CountsMiss> {
        let stored = count_in(self.page(SpacePage::covering(0, block))?, block);
        let change = self.sealed.change(block) + self.open.change(block);
        Ok(adjust(stored, change))
    }

    pub(crate) fn increment(&mut self, block: u32) {
        if self.is_valid {
            self.open.entry(block).change += 1;
        }
    }

    /// Drops a reference. After the last one, the block is free once the open transaction is durable.
    pub(crate) fn decrement(&mut self, block: u32) {
        if self.is_valid {
            self.open.entry(block).change -= 1;
            self.open.has_decrements = true;
        }
    }

    /// Drops the last reference to a page of a block map.
    pub(crate) fn free_map_page(&mut self, block: u32) {
        self.decrement(block);
        self.map_pages = self.map_pages.saturating_sub(1);
    }

    pub(crate) fn has_deltas(&self) -> bool {
        !self.open.leaves.is_empty()
    }

    pub(crate) fn forget_deltas(&mut self) {
        self.open = Deltas::default();
    }

    /// Whether committing the open transaction may free blocks.
    pub(crate) const fn has_decrements(&self) -> bool {
        self.open.has_decrements
    }

    pub(crate) fn delta_count(&self) -> usize {
        self.open.by_block.len()
    }

    pub(crate) fn can_fit(&self, deltas: usize) -> bool {
        self.open.by_block.len() + deltas <= VOLUME_DELTAS_MAX
    }

    /// Whether the open transaction should be committed. Background work then waits, which leaves space for requests.
    pub(crate) fn is_large(&self) -> bool {
        !self.can_fit(VOLUME_DELTAS_MAX / 2)
            || self.open.leaves.len() >= LEAVES_LARGE.max(self.dirty_pages_max)
    }

    /// Makes the open transaction write the next stored leaf from block `cursor` on, and the pages above it, to all
    /// members. Returns `false` if there is no such leaf.
    pub(crate) fn rewrite_next_leaf(&mut self, cursor: &mut u32) -> Result<bool, CountsMiss> {
        if !self.is_valid {
            return Ok(false);
        }
        let Some(leaf) = self.find_leaf(cursor, |_, used| used > 0)? else {
            return Ok(false);
        };
        self.open.leaves.insert(leaf);
        *cursor = self.layout.range_of(leaf).end;
        Ok(true)
    }

    /// Advances `cursor` to the next leaf that `accepts` accepts, as well as all pages above it. `accepts` is given a
    /// page's capacity and its number of used blocks.
    fn find_leaf(
        &mut self,
        cursor: &mut u32,
        accepts: impl Fn(u32, u32) -> bool,
    ) -> Result<Option<SpacePage>, CountsMiss> {
        'search: while *cursor < self.layout.blocks {
            for level in (0..SpacePage::ROOT.level).rev() {
                let page = SpacePage::covering(level, *cursor);
                if !accepts(self.layout.capacity_of(page), self.entry(page)?.used) {
                    *cursor = self.layout.range_of(page).end;
                    continue 'search;
                }
            }
            return Ok(Some(SpacePage::covering(0, *cursor)));
        }
        Ok(None)
    }

    fn entry(&mut self, page: SpacePage) -> Result<SpaceEntry, CountsMiss> {
        match page {
            SpacePage::ROOT => Ok(self.root),
            _ => Ok(page.entry_in(self.page(page.parent())?)),
        }
    }

    /// Returns the contents of a page, or asks for it to be read. It stays in memory until the next `read_wanted`.
    fn page(&mut self, page: SpacePage) -> Result<&mut [u8], CountsMiss> {
        if !self.is_valid {
            return Err(CountsMiss);
        }
        if !self.pages.contains_key(&page) {
            let entry = self.entry(page)?;
            if entry.used > 0 {
                if self.wanted.len() < SPACE_BUFFERS && !self.in_flight.contains_key(&page) {
                    self.wanted.insert(page, entry);
                }
                return Err(CountsMiss);
            }
        }
        let cached = self.pages.entry(page).or_insert_with(|| CachedPage {
            bytes: alloc::vec![0; BLOCK_BYTES].into(),
            used_at: 0,
        });
        self.clock += 1;
        cached.used_at = self.clock;
        Ok(&mut cached.bytes)
    }

    /// Evicts the least recently used pages, and starts to read those that were missed.
    pub(crate) fn read_wanted(&mut self, transfers: &mut PoolTransfers, members: &PoolMembers) {
        while self.pages.len() > VOLUME_SPACE_PAGES
            && let Some(victim) = self.pick_victim()
        {
            self.pages.remove(&victim);
        }
        while transfers.space() > 0
            && !self.buffers.is_empty()
            && let Some((page, entry)) = self.wanted.pop_first()
        {
            self.in_flight.insert(page, entry);
            let block = self.layout.locate(page, entry);
            let spec = TransferPurpose::Space(page).spec(Read, block, IoPriority::URGENT);
            transfers.start(spec, self.buffers.pop(), members);
        }
    }

    fn pick_victim(&self) -> Option<SpacePage> {
        let is_evictable = |page: &SpacePage| {
            *page != SpacePage::ROOT
                && !self.dirty.contains(page)
                && !self.in_flight.contains_key(page)
        };
        let pages = self.pages.iter().filter(|(page, _)| is_evictable(page));
        Some(*pages.min_by_key(|(_, cached)| cached.used_at)?.0)
    }

    /// Starts committing the deltas. `dropped` are the references that no volume or snapshot holds.
    pub(crate) fn seal(&mut self, dropped: Vec<PageCursor>) {
        self.sealed = core::mem::take(&mut self.open);
        let state = SpaceState {
            cursor: self.allocator.position(),
            map_pages: self.map_pages,
            dropped,
        };
        // The root of a valid space map is always in memory.
        if let Ok(root) = self.page(SpacePage::ROOT) {
            state.emit(root);
            self.dirty.insert(SpacePage::ROOT);
        }
    }

    /// Applies sealed deltas and writes the changed pages. Returns whether there was progress.
    pub(crate) fn write_sealed(
        &mut self,
        transfers: &mut PoolTransfers,
        members: &PoolMembers,
    ) -> bool {
        let advance = |_: &usize| {
            let next = self.sealed.leaves.first().copied();
            // A page is written only after its last change, because a second write would hit its durable version.
            let is_final = |page: &&SpacePage| {
                let end = self.layout.range_of(**page).end;
                next.is_none_or(|leaf| end <= self.layout.range_of(leaf).start)
            };
            match (self.dirty.iter().find(is_final).copied(), next) {
                (Some(page), _) => self.write_page(page, transfers, members) == Ok(true),
                (None, Some(leaf)) => self.apply_sealed(leaf).is_ok(),
                (None, None) => false,
            }
        };
        (0..PAGES_PER_PASS).take_while(advance).count() > 0
    }

    fn apply_sealed(&mut self, leaf: SpacePage) -> Result<(), CountsMiss> {
        if self.page(leaf).is_err() {
            let ahead = self.sealed.leaves.iter().take(READ_AHEAD_MAX);
            for leaf in ahead.copied().collect::<Vec<_>>() {
                // A miss starts the read.
                let _ = self.page(leaf);
            }
            return Err(CountsMiss);
        }

        let bytes = &mut self.pages.get_mut(&leaf).ok_or(CountsMiss)?.bytes;
        let mut run = 0..0;
        while let Some(first) = self.sealed.by_block.first_entry()
            && SpacePage::covering(0, *first.key()) == leaf
        {
            let (block, delta) = first.remove_entry();
            let before = count_in(bytes, block);
            let after = adjust(before, delta.change);
            set_count_in(bytes, block, after);

            // This can happen if a forged map refers to a free block.
            self.underflows += u64::from(i32::from(before) + delta.change < 0);
            match (before > 0 || delta.is_allocated, after > 0) {
                (true, false) if run.end == block => run.end += 1,
                (true, false) => self
                    .freed
                    .insert(core::mem::replace(&mut run, block..block + 1)),
                (false, true) => self.used = self.used.saturating_add(1),
                _ => {}
            }
        }

        self.freed.insert(run);
        self.sealed.leaves.remove(&leaf);
        self.dirty.insert(leaf);
        Ok(())
    }

    /// Writes a dirty page to its other slot, and updates its entry. Returns `false` if no transfer can be started.
    fn write_page(
        &mut self,
        page: SpacePage,
        transfers: &mut PoolTransfers,
        members: &PoolMembers,
    ) -> Result<bool, CountsMiss> {
        if transfers.space() == 0 || self.buffers.is_empty() {
            return Ok(false);
        }
        let entry = self.entry(page)?.next(page, self.page(page)?);
        if entry.used > 0
            && let Some(mut buffer) = self.buffers.pop()
        {
            buffer.bytes_mut()[..BLOCK_BYTES].copy_from_slice(&self.pages[&page].bytes);
            self.in_flight.insert(page, entry);
            let block = self.layout.locate(page, entry);
            let spec = TransferPurpose::Space(page).spec(Write, block, IoPriority::URGENT);
            transfers.start(spec, Some(buffer), members);
        }
        if page == SpacePage::ROOT {
            self.root = entry;
        } else {
            page.set_entry_in(self.page(page.parent())?, entry);
            self.dirty.insert(page.parent());
        }
        self.dirty.remove(&page);
        Ok(true)
    }

    /// Whether all sealed deltas have reached the disks, or at least their caches.
    pub(crate) fn is_written(&self) -> bool {
        // A page that is being read is not in memory yet.
        let is_writing = self.in_flight.keys().any(|it| self.pages.contains_key(it));
        self.sealed.leaves.is_empty() && self.dirty.is_empty() && !is_writing
    }

    /// Frees the blocks whose last references the committed transaction dropped.
    pub(crate) fn on_durable(&mut self, now: Instant) {
        let freed = core::mem::take(&mut self.freed);
        self.used = self.used.saturating_sub(freed.block_count());
        self.discards.add(now, &freed);
    }

    pub(crate) fn usage(&self) -> Usage {
        usage!(VOLUME_SPACE_PAGES, used: self.pages.len()).evicting()
    }
}

impl BlockPool {
    /// Handles a completed read or write of a page of the space map.
    pub(crate) fn on_space_io(&mut self, page: SpacePage, mut completed: CompletedTransfer) {
        let entry = invariant!(some self.counts.in_flight.get(&page), "the page is in flight");
        if completed.spec.operation == Write {
            if let Err(error) = completed.result {
                self.fail(PoolFailure::Disk(error));
            }
        } else {
            match completed.verify(entry.crc).map(Box::from) {
                Ok(bytes) => {
                    self.retry.on_success();
                    let used_at = self.counts.clock;
                    if self.counts.is_valid {
                        let cached = CachedPage { bytes, used_at };
                        self.counts.pages.insert(page, cached);
                    }
                }
                Err(kind) => {
                    completed = match self.transfers.fail_over(completed, &self.members) {
                        Ok(()) => return,
                        Err(completed) => completed,
                    };
                    self.on_space_page_unreadable(kind);
                }
            }
        }
        self.counts.in_flight.remove(&page);
        self.counts.buffers.extend(completed.buffer);
    }

    fn on_space_page_unreadable(&mut self, kind: DamageKind) {
        match kind {
            DamageKind::Unreadable(error) if !error.is_medium_error() => self.retry_later(error),
            _ => self.counts.invalidate(),
        }
    }
}
