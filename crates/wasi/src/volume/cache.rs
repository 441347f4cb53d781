//! The page cache of a volume, by block number.
//!
//! Invariant: a page stays until it is on the disk. A commit shares the pages that it writes, so changing one copies it.

use super::{PAGE_BYTES, Page, REQUEST_BLOCKS_MAX};
use crate::{Errno, WasiResult, WasiStop};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::mem::take;
use core::ops::Range;

#[derive(Default)]
pub(super) struct PageCache {
    /// In pages. It is 0, and operations block, until the volume has a budget.
    pub capacity: usize,
    pages: BTreeMap<u64, CachedPage>,
    pub dirty: BTreeSet<u64>,
    /// The blocks that are being read, and whether the result will still be current.
    loading: BTreeMap<u64, bool>,
    /// Reads that have not been submitted yet.
    pub misses: Vec<Range<u64>>,
    /// The hand of the clock algorithm.
    hand: u64,
}

struct CachedPage {
    /// `None` if the read has failed.
    data: Option<Page>,
    is_referenced: bool,
}

impl PageCache {
    pub(super) fn contains(&self, block: u64) -> bool {
        self.pages.contains_key(&block)
    }

    /// Blocks until all `needed` blocks are cached. A miss also reads `ahead`.
    pub(super) fn load(
        &mut self,
        needed: impl Iterator<Item = u64> + Clone,
        ahead: Range<u64>,
    ) -> WasiResult {
        let mut is_complete = true;
        for block in needed.clone() {
            match self.pages.get_mut(&block) {
                None => is_complete = false,
                Some(page) if page.data.is_some() => page.is_referenced = true,
                Some(_) => {
                    self.pages.remove(&block);
                    return Err(Errno::Io.into());
                }
            }
        }
        if is_complete {
            return Ok(());
        }
        if self.loading.len() < self.capacity / 4 {
            ahead.chain(needed).for_each(|it| self.request(it));
        }
        Err(WasiStop::Blocked(None))
    }

    fn request(&mut self, block: u64) {
        if self.contains(block) || self.loading.contains_key(&block) {
            return;
        }
        self.loading.insert(block, true);
        match self.misses.last_mut() {
            Some(last) if last.end == block && block - last.start < REQUEST_BLOCKS_MAX => {
                last.end += 1
            }
            _ => self.misses.push(block..block + 1),
        }
    }

    pub(super) fn on_read(&mut self, block: u64, data: Option<Page>) {
        if self.loading.remove(&block) == Some(true) {
            let is_referenced = true;
            self.pages.insert(
                block,
                CachedPage {
                    data,
                    is_referenced,
                },
            );
        }
    }

    pub(super) fn get(&self, block: u64) -> Option<&Page> {
        self.pages.get(&block)?.data.as_ref()
    }

    /// Returns a page for writing. One that is not cached is all zeros.
    pub(super) fn modify(&mut self, block: u64) -> &mut [u8; PAGE_BYTES] {
        self.loading.entry(block).and_modify(|it| *it = false);
        self.dirty.insert(block);
        let page = self.pages.entry(block).or_insert(CachedPage {
            data: None,
            is_referenced: true,
        });
        Arc::make_mut(page.data.get_or_insert_with(|| Arc::new([0; PAGE_BYTES])))
    }

    pub(super) fn invalidate(&mut self, blocks: Range<u64>) {
        for (block, _) in self.pages.extract_if(blocks.clone(), |_, _| true) {
            self.dirty.remove(&block);
        }
        self.loading.range_mut(blocks).for_each(|it| *it.1 = false);
    }

    /// Evicts clean pages down to the capacity.
    pub(super) fn trim(&mut self) {
        for _ in 0..2 * (self.pages.len() + 1) {
            if self.pages.len() <= self.capacity {
                return;
            }
            let Some((&block, page)) = self.pages.range_mut(take(&mut self.hand)..).next() else {
                continue;
            };
            self.hand = block + 1;
            let is_in_commit = page
                .data
                .as_ref()
                .is_some_and(|it| Arc::strong_count(it) > 1);
            if !take(&mut page.is_referenced) && !is_in_commit && !self.dirty.contains(&block) {
                self.pages.remove(&block);
            }
        }
    }
}
