//! Walks a map tree from left to right, one step at a time.
//!
//! Invariant: the walk terminates, because each page is one level below its parent. A page's level is stored in its
//! header and verified when it is read.

use crate::cache::MapCache;
use crate::page::{BlockPointer, ENTRIES, LEVELS_MAX, PagePosition};
use crate::tree::TreeMiss;
use rayos_base::fixed::Vec;

/// A page, and how far its entries have been visited.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct PageCursor {
    pub pointer: BlockPointer,
    pub position: PagePosition,
    /// The index of the first entry that has not been visited.
    pub next: usize,
}

impl PageCursor {
    pub(crate) const fn new(pointer: BlockPointer, position: PagePosition) -> Self {
        Self {
            pointer,
            position,
            next: 0,
        }
    }
}

/// A cursor in a tree. Pages may be evicted and reloaded between steps.
#[derive(Clone, Debug, Default)]
pub(crate) struct TreeWalk {
    path: Vec<PageCursor, { LEVELS_MAX as usize }>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum TreeItem {
    /// A map page, which is skipped unless `enter` is called.
    Page(BlockPointer, PagePosition),
    /// A data block, and its number within the volume.
    Data(BlockPointer, u64),
    /// All entries of a page have been visited.
    PageEnd(BlockPointer),
    End,
}

impl TreeWalk {
    /// Descends into a page, whose entries are visited next.
    pub(crate) fn enter(&mut self, pointer: BlockPointer, position: PagePosition) {
        self.resume(PageCursor::new(pointer, position));
    }

    /// Like `enter`, for a page whose first entries may have been visited.
    pub(crate) fn resume(&mut self, cursor: PageCursor) {
        let is_lower = self
            .path
            .last()
            .is_none_or(|above| above.position.level == cursor.position.level + 1);
        let is_pushed = self.path.push(cursor).is_ok();
        invariant!(is_lower && is_pushed, "the walk descended outside the tree");
    }

    /// Skips the rest of the current page.
    pub(crate) fn leave(&mut self) -> Option<BlockPointer> {
        Some(self.path.pop()?.pointer)
    }

    /// Makes `next` repeat the page or data block that it has just returned.
    pub(crate) fn step_back(&mut self) {
        if let Some(cursor) = self.path.last_mut() {
            cursor.next -= 1;
        }
    }

    /// The pages from the current one up to the root, each with its next entry.
    pub(crate) fn remaining(&self) -> impl Iterator<Item = PageCursor> {
        self.path.iter().rev().copied()
    }

    pub(crate) fn is_done(&self) -> bool {
        self.path.is_empty()
    }

    pub(crate) fn next(&mut self, cache: &mut MapCache) -> Result<TreeItem, TreeMiss> {
        let Some(cursor) = self.path.last_mut() else {
            return Ok(TreeItem::End);
        };
        let frame = cache.find(cursor.pointer, cursor.position)?;
        while cursor.next < ENTRIES {
            let index = cursor.next;
            let position = cursor.position;
            cursor.next += 1;
            let entry = cache.entry(frame, index);
            if !entry.is_none() {
                return Ok(match position.level {
                    0 => TreeItem::Data(entry, position.first_of(index)),
                    _ => TreeItem::Page(entry, position.child(index)),
                });
            }
        }
        Ok(self.leave().map_or(TreeItem::End, TreeItem::PageEnd))
    }

    /// Visits the current page's later siblings, for read-ahead.
    pub(crate) fn visit_ahead(
        &self,
        cache: &mut MapCache,
        visit: &mut dyn FnMut(BlockPointer, PagePosition),
    ) {
        let [.., cursor, _] = &self.path[..] else {
            return;
        };
        let Ok(frame) = cache.find(cursor.pointer, cursor.position) else {
            return;
        };
        for index in cursor.next..ENTRIES {
            let entry = cache.entry(frame, index);
            if !entry.is_none() {
                visit(entry, cursor.position.child(index));
            }
        }
    }
}
