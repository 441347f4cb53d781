//! Frees the blocks of deleted trees in the background.
//!
//! Invariant: a page keeps its last reference until all its children are released, so it is not reused while it may
//! still be read.

use crate::BlockPool;
use crate::limits::VOLUME_DROPPED_MAX;
use crate::ref_counts::RefCounts;
use crate::tree::{DroppedTree, TreeMiss};
use crate::walk::{TreeItem, TreeWalk};
use alloc::boxed::Box;
use rayos_base::fixed::Queue;
use rayos_base::metric::Usage;
use rayos_block::IoPriority;

/// Map entries visited per step.
const ENTRIES_PER_STEP: usize = 1024;

#[derive(Default)]
pub(crate) struct Reaper {
    waiting: Box<Queue<DroppedTree, VOLUME_DROPPED_MAX>>,
    walk: TreeWalk,
}

impl Reaper {
    pub(crate) fn reset(&mut self) {
        self.waiting.clear();
        self.walk = TreeWalk::default();
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.walk.is_done() && self.waiting.is_empty()
    }

    /// Drops a reference to a tree. Returns `false` if the queue is full.
    pub(crate) fn release(&mut self, tree: DroppedTree, counts: &mut RefCounts) -> bool {
        if tree.pointer.is_none() {
            return true;
        }
        if counts.count(tree.pointer.block) > 1 {
            counts.decrement(tree.pointer.block);
            return true;
        }
        self.waiting.push(tree).is_ok()
    }

    pub(crate) fn usage(&self) -> Usage {
        self.waiting.occupancy("VOLUME_DROPPED_MAX")
    }
}

impl BlockPool {
    /// Runs one step. Returns whether more can be done immediately.
    pub(crate) fn reap(&mut self) -> bool {
        for _ in 0..ENTRIES_PER_STEP {
            if self.reaper.walk.is_done() {
                let Some(tree) = self.reaper.waiting.pop() else {
                    return false;
                };
                self.enter_or_decrement(tree);
                continue;
            }
            match self.reaper.walk.next(&mut self.cache) {
                Ok(TreeItem::Data(pointer, _)) => drop(self.counts.decrement(pointer.block)),
                Ok(TreeItem::Page(pointer, position)) => {
                    self.enter_or_decrement(DroppedTree { pointer, position })
                }
                Ok(TreeItem::PageEnd(pointer, _)) => {
                    self.counts.decrement(pointer.block);
                    self.on_reaped();
                }
                Ok(TreeItem::End) => {}
                Err(miss) => {
                    if !self.fetch_for_reaper(miss) {
                        return false;
                    }
                }
            }
        }
        true
    }

    fn enter_or_decrement(&mut self, tree: DroppedTree) {
        if self.counts.count(tree.pointer.block) == 1 {
            self.reaper.walk.enter(tree.pointer, tree.position);
        } else {
            self.counts.decrement(tree.pointer.block);
        }
    }

    /// Fetches a missing page. Returns `true` if it is unreadable and was skipped.
    fn fetch_for_reaper(&mut self, miss: TreeMiss) -> bool {
        let walk = self.reaper.walk.clone();
        if self.fetch_for(&walk, miss, IoPriority::IDLE).is_ok() {
            return false;
        }
        // Blocks that only this page refers to are freed at the next mount.
        if let Some((pointer, _)) = self.reaper.walk.leave() {
            self.counts.decrement(pointer.block);
        }
        self.on_reaped();
        true
    }

    /// Purges deleted volumes once the last tree is freed.
    fn on_reaped(&mut self) {
        if self.reaper.is_idle() {
            self.purge_deleted();
        }
    }
}
