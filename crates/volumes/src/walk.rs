//! Walks a map tree from left to right, one step at a time.
//!
//! Invariant: it ends, for every page on its way down is one level lower than the one above;
//! a page says its level, and that was checked when it was read.

use crate::cache::{CacheLookup, MapCache};
use crate::page::{ENTRIES, LEVELS_MAX, PagePosition};
use crate::pointer::BlockPointer;
use crate::tree::{TreeMiss, page_of};
use rayos_base::fixed::Vec;

#[derive(Clone, Copy, Debug)]
struct Cursor {
    pointer: BlockPointer,
    position: PagePosition,
    next: usize,
}

/// Where a walk is; the pages themselves may come and go meanwhile.
#[derive(Clone, Debug, Default)]
pub struct TreeWalk {
    path: Vec<Cursor, { LEVELS_MAX as usize }>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TreeItem {
    /// A page of the map; `enter` it, or pass.
    Page(BlockPointer, PagePosition),
    /// A block of data, and which one of the volume it is.
    Data(BlockPointer, u64),
    /// All of a page was seen.
    PageEnd(BlockPointer, PagePosition),
    End,
}

impl TreeWalk {
    /// Goes to a page, whose entries are seen next.
    pub fn enter(&mut self, pointer: BlockPointer, position: PagePosition) {
        let is_lower = self
            .path
            .last()
            .is_none_or(|above| above.position.level == position.level + 1);
        let cursor = Cursor {
            pointer,
            position,
            next: 0,
        };
        let is_pushed = self.path.push(cursor).is_ok();
        invariant!(is_lower && is_pushed, "a walk goes down beside the tree");
    }

    /// Passes over the page that it is in.
    pub fn leave(&mut self) -> Option<(BlockPointer, PagePosition)> {
        let cursor = self.path.pop()?;
        Some((cursor.pointer, cursor.position))
    }

    /// Those from the root down to where it is, without the last.
    pub fn pages(&self) -> impl Iterator<Item = &BlockPointer> {
        self.path.iter().map(|cursor| &cursor.pointer)
    }

    pub fn is_done(&self) -> bool {
        self.path.is_empty()
    }

    pub fn next(&mut self, cache: &mut MapCache) -> Result<TreeItem, TreeMiss> {
        let Some(cursor) = self.path.last_mut() else {
            return Ok(TreeItem::End);
        };
        let frame = page_of(cache, cursor.pointer, cursor.position)?;
        while cursor.next < ENTRIES {
            let (index, position) = (cursor.next, cursor.position);
            cursor.next += 1;
            let entry = cache.entry(frame, index);
            if !entry.is_none() {
                return Ok(match position.level {
                    0 => TreeItem::Data(entry, position.first_of(index)),
                    _ => TreeItem::Page(entry, position.child(index)),
                });
            }
        }
        let (pointer, position) = (cursor.pointer, cursor.position);
        self.path.pop();
        Ok(TreeItem::PageEnd(pointer, position))
    }

    /// Pages beside the one that it is in, which it will want next.
    pub fn visit_ahead(
        &self,
        cache: &mut MapCache,
        visit: &mut dyn FnMut(BlockPointer, PagePosition),
    ) {
        let Some(above) = self.path.len().checked_sub(2) else {
            return;
        };
        let Some(cursor) = self.path.get(above) else {
            return;
        };
        let CacheLookup::Hit(frame) = cache.find(&cursor.pointer, cursor.position) else {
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
