//! Extents of files, and the free blocks of a volume.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::ops::Range;
use serde::{Deserialize, Serialize};

/// How many free ranges an allocation examines before it takes the last one.
const SEARCH_MAX: usize = 64;

/// A file whose data is on a volume. Bytes between its size and the end of its last page are undefined.
#[derive(Default, Serialize, Deserialize)]
pub struct MappedFile {
    pub(crate) size: u64,
    /// The blocks of each extent, by its first page in the file.
    pub(super) extents: BTreeMap<u64, Range<u64>>,
}

pub(super) const fn length(range: &Range<u64>) -> u64 {
    range.end - range.start
}

impl MappedFile {
    /// The blocks from `page` to the end of its extent, or `None` for a hole.
    pub(super) fn blocks_from(&self, page: u64) -> Option<Range<u64>> {
        let (first, blocks) = self.extents.range(..=page).next_back()?;
        Some(blocks.start + (page - first)..blocks.end).filter(|it| !it.is_empty())
    }

    /// Allocates a block for an unmapped page. Returns the first page and the blocks of its extent.
    pub(super) fn allocate(
        &mut self,
        page: u64,
        free: &mut FreeBlocks,
    ) -> Option<(u64, Range<u64>)> {
        let before = self.extents.range_mut(..page).next_back();
        let gap = match before.filter(|(first, blocks)| **first + length(blocks) == page) {
            Some((first, blocks)) if free.remove(blocks.end..blocks.end + 1) => {
                blocks.end += 1;
                return Some((*first, blocks.clone()));
            }
            // Another file is in the way. Leave it room, or files that grow together would get an extent a page.
            Some(_) => page.min(2048),
            None => 0,
        };
        let block = free.allocate(gap)?;
        self.extents.insert(page, block..block + 1);
        Some((page, block..block + 1))
    }

    /// Keeps the first `pages`, and returns the blocks of the others.
    pub(super) fn truncate(&mut self, pages: u64) -> Vec<Range<u64>> {
        let mut freed = Vec::from_iter(self.extents.split_off(&pages).into_values());
        if let (Some(rest), Some(mut last)) = (self.blocks_from(pages), self.extents.last_entry()) {
            last.get_mut().end = rest.start;
            freed.push(rest);
        }
        freed
    }
}

/// Not stored, because a mount derives it from the extents.
#[derive(Default)]
pub(super) struct FreeBlocks {
    /// The end of each range, by its start.
    ranges: BTreeMap<u64, u64>,
    pub count: u64,
}

impl FreeBlocks {
    pub(super) fn insert(&mut self, blocks: Range<u64>) {
        self.count += length(&blocks);
        let end = self.ranges.remove(&blocks.end).unwrap_or(blocks.end);
        let before = self.ranges.range(..blocks.start).next_back();
        let start = before
            .filter(|it| *it.1 == blocks.start)
            .map_or(blocks.start, |it| *it.0);
        self.ranges.insert(start, end);
    }

    pub(super) fn ranges(&self) -> impl Iterator<Item = Range<u64>> {
        self.ranges.iter().map(|(start, end)| *start..*end)
    }

    /// Returns `false` unless all the blocks were free.
    pub(super) fn remove(&mut self, blocks: Range<u64>) -> bool {
        let around = self.ranges.range(..=blocks.start).next_back();
        let Some((&start, &end)) = around.filter(|it| *it.1 >= blocks.end) else {
            return false;
        };
        self.ranges.remove(&start);
        let rest = [(start, blocks.start), (blocks.end, end)];
        self.ranges
            .extend(rest.into_iter().filter(|it| it.0 < it.1));
        self.count -= length(&blocks);
        true
    }

    /// Takes a low block, if possible with `gap` free ones on either side.
    fn allocate(&mut self, gap: u64) -> Option<u64> {
        let mut candidates = self
            .ranges
            .iter()
            .take(SEARCH_MAX)
            .chain(self.ranges.last_key_value());
        let block = match candidates.find(|(start, end)| *end - *start > 2 * gap) {
            Some((start, _)) => start + gap,
            None => *self.ranges.keys().next()?,
        };
        self.remove(block..block + 1).then_some(block)
    }
}
