//! The map tree of a volume: lookups and copy-on-write changes.
//!
//! A page of an earlier transaction is never modified: it is first copied to a new block, as are all its ancestors. The
//! old blocks are free only once the transaction is durable.
//!
//! Invariant: a page holds one reference to each block that it points to. When an unshared page is copied, its
//! references pass to the copy. A shared page keeps its references, and the copy takes new ones.

use crate::cache::{BadPage, MapCache};
use crate::page::{BlockPointer, ENTRIES, PagePosition, is_empty, set_entry};
use crate::ref_counts::RefCounts;
use crate::row::BlockMapTree;
use crate::{BlockPool, VolumeError};
use core::ops::Range;
use rayos_base::crc32c::crc32c;

/// The most pages that one change may need. A change can cross a leaf boundary, so it may touch two paths.
pub(crate) const PAGES_PER_CHANGE: usize = 8;
/// The most counts that one change may alter: those of each page, its copy and its entries, and of the new data.
const DELTAS_PER_CHANGE: usize = PAGES_PER_CHANGE * (ENTRIES + 2) + ENTRIES;

/// Why a tree operation cannot proceed yet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum TreeMiss {
    /// This page has to be read first.
    NotCached(BlockPointer, PagePosition),
    /// A page is being read or written.
    InFlight,
    Bad(BlockPointer, PagePosition, BadPage),
    /// The transaction is full; it has to be committed first.
    Full,
    /// There are no free blocks for map pages.
    NoSpace,
}

/// Modifies a volume's tree within the open transaction.
pub(crate) struct TreeWriter<'a> {
    pub is_record_full: bool,
    pub cache: &'a mut MapCache,
    pub counts: &'a mut RefCounts,
    pub tree: &'a mut BlockMapTree,
    pub growth: &'a mut TreeGrowth,
    pub levels: u8,
    pub volume: usize,
    pub generation: u64,
}

/// Resolves a volume block to its pointer.
pub(crate) fn look_up(
    cache: &mut MapCache,
    root: BlockPointer,
    levels: u8,
    block: u64,
) -> Result<BlockPointer, TreeMiss> {
    let mut found = [BlockPointer::NONE];
    look_up_run(cache, root, levels, block, &mut found)?;
    Ok(found[0])
}

/// Whether `wanted` is one of the pointers on the path from the root to a volume block.
pub(crate) fn is_on_path(
    cache: &mut MapCache,
    root: BlockPointer,
    levels: u8,
    block: u64,
    wanted: BlockPointer,
) -> Result<bool, TreeMiss> {
    let mut pointer = root;
    let mut position = PagePosition::root(levels);
    for _ in 0..levels {
        // No entry is newer than its page.
        if pointer == wanted || pointer.is_none() || pointer.birth < wanted.birth {
            break;
        }
        let frame = cache.find(pointer, position)?;
        let index = position.index_of(block);
        pointer = cache.entry(frame, index);
        position = position.child(index);
    }
    Ok(pointer == wanted)
}

/// Whether a volume block is mapped, and no other tree shares it or a page above it.
pub(crate) fn is_exclusive(
    cache: &mut MapCache,
    counts: &mut RefCounts,
    root: BlockPointer,
    levels: u8,
    block: u64,
) -> Result<bool, TreeMiss> {
    let mut pointer = root;
    let mut position = PagePosition::root(levels);
    for _ in 0..levels {
        if pointer.is_none() || counts.count(pointer.block)? != 1 {
            return Ok(false);
        }
        let frame = cache.find(pointer, position)?;
        let index = position.index_of(block);
        pointer = cache.entry(frame, index);
        position = position.child(index);
    }
    Ok(!pointer.is_none() && counts.count(pointer.block)? == 1)
}

/// Like `look_up`, for consecutive blocks.
pub(crate) fn look_up_run(
    cache: &mut MapCache,
    root: BlockPointer,
    levels: u8,
    first: u64,
    found: &mut [BlockPointer],
) -> Result<(), TreeMiss> {
    let mut done = 0;
    while done < found.len() {
        let block = first + done as u64;
        let left = ENTRIES - (block % ENTRIES as u64) as usize;
        let count = left.min(found.len() - done);

        let mut pointer = root;
        let mut position = PagePosition::root(levels);
        while position.level > 0 && !pointer.is_none() {
            let frame = cache.find(pointer, position)?;
            let index = position.index_of(block);
            pointer = cache.entry(frame, index);
            position = position.child(index);
        }

        let leaf = if pointer.is_none() {
            None
        } else {
            Some(cache.find(pointer, position)?)
        };
        for (at, slot) in found[done..done + count].iter_mut().enumerate() {
            *slot = leaf.map_or(BlockPointer::NONE, |leaf| {
                cache.entry(leaf, position.index_of(block) + at)
            });
        }
        done += count;
    }
    Ok(())
}

/// Counts the data blocks and map pages of a tree that are newer than the tree from which it started.
#[derive(Clone, Copy)]
pub(crate) struct TreeGrowth {
    /// No block of the original tree has a later generation.
    pub since: u64,
    pub blocks: u64,
}

impl TreeGrowth {
    pub(crate) const fn starting_at(tree: &BlockMapTree) -> Self {
        Self {
            since: tree.root.birth,
            blocks: 0,
        }
    }

    const fn on_release(&mut self, old: BlockPointer) {
        if old.birth > self.since {
            self.blocks = self.blocks.saturating_sub(1);
        }
    }
}

impl TreeWriter<'_> {
    /// Checks that a range can be changed now, which requires cached map pages, their reference counts, and free space.
    /// The range may span at most two leaves.
    pub(crate) fn prepare(&mut self, first: u64, count: u64) -> Result<(), TreeMiss> {
        let fits = self.counts.can_fit(DELTAS_PER_CHANGE) && self.cache.can_dirty(PAGES_PER_CHANGE);
        if self.is_record_full || !fits {
            return Err(TreeMiss::Full);
        }
        self.counts.prepare_blocks(PAGES_PER_CHANGE as u32)?;
        let mut block = first;
        while block < first + count {
            self.load_path(block)?;
            block = (block / ENTRIES as u64 + 1) * ENTRIES as u64;
        }
        Ok(())
    }

    fn load_path(&mut self, block: u64) -> Result<(), TreeMiss> {
        let mut pointer = self.tree.root;
        let mut position = PagePosition::root(self.levels);
        for _ in 0..self.levels {
            if pointer.is_none() {
                break;
            }
            let frame = self.cache.find(pointer, position)?;
            if !self.cache.is_dirty(frame) {
                self.counts.count(pointer.block)?;
            }
            let index = position.index_of(block);
            pointer = self.cache.entry(frame, index);
            position = position.child(index);
        }
        Ok(())
    }

    /// Maps the blocks from `first` on to reserved blocks. Requires a successful `prepare`.
    pub(crate) fn set(&mut self, first: u64, pointers: &[BlockPointer]) -> Result<(), TreeMiss> {
        let mut done = 0;
        while done < pointers.len() {
            let block = first + done as u64;
            let leaf = self.make_path_writable(block)?;
            let start = self.cache.expected_page(leaf).1.index_of(block);
            let in_leaf = &pointers[done..pointers.len().min(done + ENTRIES - start)];
            for run in in_leaf.chunk_by(|one, next| one.block + 1 == next.block) {
                self.counts.claim(run[0].block, run.len() as u32);
            }
            for (index, pointer) in (start..).zip(in_leaf) {
                let old = self.cache.entry(leaf, index);
                let fresh = BlockPointer {
                    birth: self.generation,
                    ..*pointer
                };
                set_entry(self.cache.bytes_mut(leaf), index, &fresh);
                self.release(old);
                self.tree.data_blocks = self.tree.data_blocks.saturating_add(1);
                self.growth.blocks += 1;
            }
            done += in_leaf.len();
        }
        Ok(())
    }

    /// Unmaps blocks within one leaf, and returns the first block of the next leaf. Requires a successful `prepare`.
    pub(crate) fn discard(&mut self, first: u64, end: u64) -> Result<u64, TreeMiss> {
        let next = match self.hole_at(first)? {
            Some(next) => return Ok(next),
            None => (first / ENTRIES as u64 + 1) * ENTRIES as u64,
        };
        let leaf = self.make_path_writable(first)?;
        let position = self.cache.expected_page(leaf).1;
        for block in first..end.min(next) {
            let index = position.index_of(block);
            let old = self.cache.entry(leaf, index);
            set_entry(self.cache.bytes_mut(leaf), index, &BlockPointer::NONE);
            self.release(old);
        }
        if is_empty(self.cache.bytes(leaf)) {
            self.prune(first)?;
        }
        Ok(next)
    }

    /// Returns the end of the hole that contains `block`, or `None` if a leaf covers `block`.
    fn hole_at(&mut self, block: u64) -> Result<Option<u64>, TreeMiss> {
        let mut pointer = self.tree.root;
        let mut position = PagePosition::root(self.levels);
        if pointer.is_none() {
            return Ok(Some(u64::MAX));
        }
        while position.level > 0 {
            let frame = self.cache.find(pointer, position)?;
            let index = position.index_of(block);
            pointer = self.cache.entry(frame, index);
            if pointer.is_none() {
                return Ok(Some(position.first_of(index + 1)));
            }
            position = position.child(index);
        }
        self.cache.find(pointer, position)?;
        Ok(None)
    }

    fn release(&mut self, old: BlockPointer) {
        if !old.is_none() {
            self.counts.decrement(old.block);
            self.tree.data_blocks = self.tree.data_blocks.saturating_sub(1);
            self.growth.on_release(old);
        }
    }

    /// Makes all pages from the root to the leaf of `block` writable. Returns the leaf's frame.
    fn make_path_writable(&mut self, block: u64) -> Result<usize, TreeMiss> {
        let mut parent = None;
        let mut pointer = self.tree.root;
        let mut position = PagePosition::root(self.levels);
        loop {
            let frame = self.make_writable(pointer, position, parent)?;
            if position.level == 0 {
                return Ok(frame);
            }
            let index = position.index_of(block);
            parent = Some((frame, index));
            pointer = self.cache.entry(frame, index);
            position = position.child(index);
        }
    }

    /// Returns the frame of a writable version of a page, copying or creating it if needed.
    fn make_writable(
        &mut self,
        pointer: BlockPointer,
        position: PagePosition,
        parent: Option<(usize, usize)>,
    ) -> Result<usize, TreeMiss> {
        let old = if pointer.is_none() {
            None
        } else {
            Some(self.cache.find(pointer, position)?)
        };
        if let Some(frame) = old
            && self.cache.is_dirty(frame)
        {
            return Ok(frame);
        }

        let is_shared = old.is_some() && self.counts.count(pointer.block)? != 1;
        let block = self.counts.allocate_run(1).ok_or(TreeMiss::NoSpace)?;
        let fresh = BlockPointer {
            block,
            crc: 0,
            birth: self.generation,
        };
        let Some(frame) = self.cache.create_dirty(fresh, position, self.volume, old) else {
            self.counts.cancel(block);
            return Err(TreeMiss::Full);
        };

        self.counts.claim(block, 1);
        self.counts.map_pages = self.counts.map_pages.saturating_add(1);
        self.growth.blocks += 1;
        self.growth.on_release(pointer);
        match old {
            None => self.tree.map_pages = self.tree.map_pages.saturating_add(1),
            Some(_) if is_shared => self.unshare(pointer, frame),
            Some(replaced) => {
                self.counts.free_map_page(pointer.block);
                self.cache.drop_clean(replaced);
            }
        }

        match parent {
            Some((above, index)) => set_entry(self.cache.bytes_mut(above), index, &fresh),
            None => self.tree.root = fresh,
        }
        Ok(frame)
    }

    /// Adjusts the reference counts after a shared page was copied.
    fn unshare(&mut self, old: BlockPointer, copy: usize) {
        for index in 0..ENTRIES {
            let entry = self.cache.entry(copy, index);
            if !entry.is_none() {
                self.counts.increment(entry.block);
            }
        }
        self.counts.decrement(old.block);
    }

    /// Removes the empty leaf of `block`, and any ancestors that become empty.
    fn prune(&mut self, block: u64) -> Result<(), TreeMiss> {
        for level in 0..self.levels {
            let mut parent = None;
            let mut pointer = self.tree.root;
            let mut position = PagePosition::root(self.levels);
            while position.level > level {
                let frame = self.cache.find(pointer, position)?;
                let index = position.index_of(block);
                parent = Some((frame, index));
                pointer = self.cache.entry(frame, index);
                position = position.child(index);
            }
            let frame = self.cache.find(pointer, position)?;
            if !is_empty(self.cache.bytes(frame)) {
                return Ok(());
            }
            self.cache.drop_dirty(frame);
            self.counts.free_map_page(pointer.block);
            self.tree.map_pages = self.tree.map_pages.saturating_sub(1);
            self.growth.on_release(pointer);
            match parent {
                Some((above, index)) => {
                    set_entry(self.cache.bytes_mut(above), index, &BlockPointer::NONE);
                }
                None => self.tree.root = BlockPointer::NONE,
            }
        }
        Ok(())
    }
}

/// Seals a dirty page and stores its checksum in its parent. Call from the leaves upwards.
pub(crate) fn seal(
    cache: &mut MapCache,
    frame: usize,
    crc: u32,
    tree: &mut BlockMapTree,
    levels: u8,
) {
    let (_, position) = cache.expected_page(frame);
    let sealed = cache.seal(frame, crc);
    let mut pointer = tree.root;
    let mut above = PagePosition::root(levels);
    if above.level == position.level {
        tree.root = sealed;
        return;
    }
    loop {
        let parent = cache.find(pointer, above);
        let parent =
            invariant!(ok parent, "the ancestors of a dirty page are dirty, and so cached");
        let index = above.index_of(position.first);
        if above.level == position.level + 1 {
            set_entry(cache.bytes_mut(parent), index, &sealed);
            return;
        }
        pointer = cache.entry(parent, index);
        above = above.child(index);
    }
}

impl BlockPool {
    /// Puts pages above the root of a tree until it has `levels.end` levels. The lowest takes over the reference to the
    /// old root. Call while the transaction is being sealed. A failure has no effect; `Busy` means to try the next one.
    pub(crate) fn add_levels(
        &mut self,
        volume: usize,
        mut tree: BlockMapTree,
        levels: Range<u8>,
    ) -> Result<BlockMapTree, VolumeError> {
        if tree.root.is_none() || levels.is_empty() {
            return Ok(tree);
        }

        match self.counts.prepare_blocks(levels.len() as u32) {
            Ok(()) if self.cache.can_dirty(levels.len()) => {}
            Err(TreeMiss::NoSpace) => return Err(VolumeError::NoSpace),
            _ => return Err(VolumeError::Busy),
        }

        for level in levels {
            let block = invariant!(some self.counts.allocate_run(1), "the blocks are prepared");
            self.counts.claim(block, 1);
            self.counts.map_pages = self.counts.map_pages.saturating_add(1);
            let fresh = BlockPointer {
                block,
                crc: 0,
                birth: self.open.generation,
            };

            let position = PagePosition { level, first: 0 };
            let frame = self.cache.create_dirty(fresh, position, volume, None);
            let frame = invariant!(some frame, "the cache has room");
            set_entry(self.cache.bytes_mut(frame), 0, &tree.root);
            let crc = crc32c(self.cache.bytes(frame));
            tree.root = self.cache.seal(frame, crc);
            tree.map_pages = tree.map_pages.saturating_add(1);
        }
        Ok(tree)
    }
}
