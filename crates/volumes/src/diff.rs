//! Lists the blocks in which a volume differs from an earlier state.
//!
//! No entry is newer than its page, and equal pointers lead to equal subtrees, so what is unchanged is not read.

use crate::cache::MapCache;
use crate::page::{BlockPointer, ENTRIES, PagePosition};
use crate::tree::TreeMiss;
use crate::{VolumeError, VolumeId, Volumes};
use core::ops::Range;
use rayos_block::IoPriority;

/// What `Volumes::list_changes` compares a volume with.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ChangeBase {
    /// Lists exactly the mapped blocks.
    Empty,
    /// Lists the blocks born after this generation, and every hole that may be as new.
    Generation(u64),
    /// Lists the blocks that are not shared with this volume, which has the same size.
    Volume(VolumeId),
}

/// The pointers that the volume and its base have for the same blocks.
#[derive(Clone, Copy)]
struct PointerPair {
    new: BlockPointer,
    old: BlockPointer,
}

impl PointerPair {
    fn is_changed(self, base: ChangeBase) -> bool {
        match base {
            // A hole has no birth.
            ChangeBase::Generation(since) => self.new.is_none() || self.new.birth > since,
            ChangeBase::Empty | ChangeBase::Volume(_) => self.new != self.old,
        }
    }
}

impl Volumes {
    /// Reports the changed extents of at most one leaf in ascending order, each with whether it is a hole in `volume`,
    /// and advances the start of `blocks`.
    ///
    /// Fails with `Busy` while a page of a map is being read. A call that fails has neither reported nor advanced.
    pub fn list_changes(
        &mut self,
        volume: VolumeId,
        base: ChangeBase,
        blocks: &mut Range<u64>,
        found: &mut dyn FnMut(Range<u64>, bool),
    ) -> Result<(), VolumeError> {
        let pool = &mut self.pool;
        pool.check_ready()?;
        pool.check_replayed(volume, blocks)?;

        let live = pool.live_of(volume).ok_or(VolumeError::NoVolume)?;
        let mut roots = PointerPair {
            new: live.tree.root,
            old: BlockPointer::NONE,
        };
        if let ChangeBase::Volume(other) = base {
            pool.check_replayed(other, blocks)?;
            let other = pool.live_of(other).ok_or(VolumeError::NoVolume)?;
            if other.levels != live.levels {
                return Err(VolumeError::BadRequest);
            }
            roots.old = other.tree.root;
        }

        let root = PagePosition::root(live.levels);
        let start = blocks.start;
        if blocks.is_empty() || start >= root.first_of(ENTRIES) || !roots.is_changed(base) {
            blocks.start = blocks.end;
            return Ok(());
        }

        let mut extent = start..start;
        let mut is_extent_hole = false;
        let mut merge = |next: Range<u64>, is_hole| {
            if extent.end != next.start || is_extent_hole != is_hole {
                if !extent.is_empty() {
                    found(extent.clone(), is_extent_hole);
                }
                extent.start = next.start;
                is_extent_hole = is_hole;
            }
            extent.end = next.end;
        };

        let result = compare_pages(&mut pool.cache, base, roots, root, blocks, &mut merge);
        if !extent.is_empty() {
            found(extent, is_extent_hole);
        }
        match result {
            Err(miss) if blocks.start == start => Err(self.on_listing_miss(miss)),
            _ => Ok(()),
        }
    }

    fn on_listing_miss(&mut self, miss: TreeMiss) -> VolumeError {
        let pool = &mut self.pool;
        match miss {
            TreeMiss::NotCached(pointer, position) => {
                pool.fetch(pointer, position, IoPriority::DEFAULT);
                self.has_more_work = true;
                VolumeError::Busy
            }
            TreeMiss::Bad(pointer, position, bad) if bad.is_expired(pool.now) => {
                pool.cache.clear_errors();
                self.on_listing_miss(TreeMiss::NotCached(pointer, position))
            }
            TreeMiss::Bad(pointer, position, bad) => {
                if let Some(error) = bad.transient_error() {
                    pool.cache.clear_errors();
                    return VolumeError::Io(error);
                }
                let damage = pool.damage(position.blocks(), pointer.block, bad.member, bad.kind);
                VolumeError::Damaged { damage }
            }
            TreeMiss::InFlight | TreeMiss::Full | TreeMiss::NoSpace => VolumeError::Busy,
        }
    }
}

/// Compares the entries of two pages, and ends in the first child that differs.
fn compare_pages(
    cache: &mut MapCache,
    base: ChangeBase,
    pages: PointerPair,
    position: PagePosition,
    blocks: &mut Range<u64>,
    found: &mut dyn FnMut(Range<u64>, bool),
) -> Result<(), TreeMiss> {
    let mut find = |page: BlockPointer| (!page.is_none()).then(|| cache.find(page, position));
    let new_frame = find(pages.new).transpose()?;
    let old_frame = find(pages.old).transpose()?;

    for index in position.index_of(blocks.start)..ENTRIES {
        let entry_in = |frame| cache.entry(frame, index);
        let entries = PointerPair {
            new: new_frame.map_or(BlockPointer::NONE, entry_in),
            old: old_frame.map_or(BlockPointer::NONE, entry_in),
        };
        let end = position.first_of(index + 1).min(blocks.end);
        if entries.is_changed(base) {
            let are_holes = entries.new.is_none() && entries.old.is_none();
            if position.level > 0 && !are_holes {
                return compare_pages(cache, base, entries, position.child(index), blocks, found);
            }
            found(blocks.start..end, entries.new.is_none());
        }

        blocks.start = end;
        if blocks.is_empty() {
            break;
        }
    }
    Ok(())
}
