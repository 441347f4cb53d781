//! Frees the blocks of deleted trees in the background.
//!
//! Every commit stores the remaining work together with the counts, so the next mount continues it.
//!
//! Limits: `VOLUME_DROPPED_MAX` trees; further deletions wait.
//! Invariant: a page of a deleted tree keeps its last reference until all its children are released, so it is not
//! reused while it may still be read.

use crate::BlockPool;
use crate::limits::VOLUME_DROPPED_MAX;
use crate::page::LEVELS_MAX;
use crate::ref_counts::CountsMiss;
use crate::space_map::DROPPED_STORED_MAX;
use crate::tree::TreeMiss;
use crate::walk::{PageCursor, TreeItem, TreeWalk};
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use rayos_base::metric::Usage;
use rayos_block::IoPriority;

/// The maximum number of map entries visited in one step.
const ENTRIES_PER_STEP: usize = 1024;

// The tree that is being freed takes one entry for each of its levels.
const _: () = assert!(VOLUME_DROPPED_MAX + LEVELS_MAX as usize <= DROPPED_STORED_MAX);

#[derive(Default)]
pub(crate) struct Reaper {
    waiting: VecDeque<PageCursor>,
    walk: TreeWalk,
    /// The tree to which a scrub holds a reference. After a power cut, that reference is dropped like the others.
    pub pinned: Option<PageCursor>,
}

impl Reaper {
    pub(crate) fn resume(dropped: Vec<PageCursor>) -> Self {
        Self {
            waiting: dropped.into(),
            ..Self::default()
        }
    }

    /// The remaining work, for `resume`.
    pub(crate) fn remaining(&self) -> Vec<PageCursor> {
        let waiting = self.waiting.iter().copied();
        let started = self.walk.remaining();
        started.chain(waiting).chain(self.pinned).collect()
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.walk.is_done() && self.waiting.is_empty()
    }

    fn len(&self) -> usize {
        self.walk.remaining().count() + self.waiting.len() + usize::from(self.pinned.is_some())
    }

    /// Whether another tree can be dropped or pinned.
    pub(crate) fn has_space(&self) -> bool {
        self.len() < VOLUME_DROPPED_MAX
    }

    pub(crate) fn usage(&self) -> Usage {
        usage!(VOLUME_DROPPED_MAX, used: self.len().min(VOLUME_DROPPED_MAX))
    }
}

impl BlockPool {
    /// Drops a reference to a tree. The caller must check `Reaper::has_space` first.
    pub(crate) fn release_tree(&mut self, tree: PageCursor) {
        // Rebuilding the counts drops the reference, too.
        if self.counts.is_valid() && !tree.pointer.is_none() {
            self.reaper.waiting.push_back(tree);
        }
    }

    /// Frees some of the blocks of dropped trees. Returns whether there was progress.
    pub(crate) fn reap(&mut self) -> bool {
        let advance = |_: &usize| {
            !self.reaper.is_idle() && !self.counts.is_large() && self.reap_next() == Ok(true)
        };
        let has_progressed = (0..ENTRIES_PER_STEP).take_while(advance).count() > 0;
        if has_progressed {
            self.open.touch(self.now);
            self.open.is_commit_requested |= self.reaper.is_idle();
        }
        has_progressed
    }

    /// Drops one reference, or descends into one page. Returns `false` if it has to wait.
    fn reap_next(&mut self) -> Result<bool, CountsMiss> {
        if self.reaper.walk.is_done()
            && let Some(tree) = self.reaper.waiting.front().copied()
        {
            self.enter_or_decrement(tree)?;
            self.reaper.waiting.pop_front();
            return Ok(true);
        }
        match self.reaper.walk.next(&mut self.cache) {
            Ok(TreeItem::Data(pointer, _)) => self.counts.decrement(pointer.block),
            Ok(TreeItem::Page(pointer, position)) => {
                let tree = PageCursor::new(pointer, position);
                let result = self.enter_or_decrement(tree);
                result.inspect_err(|_| self.reaper.walk.step_back())?;
            }
            Ok(TreeItem::PageEnd(pointer)) => self.counts.free_map_page(pointer.block),
            Ok(TreeItem::End) => {}
            Err(miss) => return Ok(self.fetch_for_reaper(miss)),
        }
        Ok(true)
    }

    fn enter_or_decrement(&mut self, tree: PageCursor) -> Result<(), CountsMiss> {
        match self.counts.count(tree.pointer.block)? {
            1 => self.reaper.walk.resume(tree),
            _ => self.counts.decrement(tree.pointer.block),
        }
        Ok(())
    }

    /// Fetches a missing page. Returns `true` if it is lost.
    fn fetch_for_reaper(&mut self, miss: TreeMiss) -> bool {
        if self.retry.is_waiting() {
            return false;
        }
        let walk = self.reaper.walk.clone();
        let Err((_, bad)) = self.fetch_for(&walk, miss, IoPriority::IDLE) else {
            return false;
        };
        if let Some(error) = bad.transient_error() {
            self.cache.clear_errors();
            self.retry_later(error);
            return false;
        }
        // Only a walk of all other trees can tell which blocks the page referred to.
        self.counts.invalidate();
        self.reaper = Reaper::default();
        true
    }
}
