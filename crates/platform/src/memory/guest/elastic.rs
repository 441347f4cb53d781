//! Elastic memory: borrows frames from the node as its guest touches pages.
//!
//! A device cannot wait in the middle of a write. So a guest is stopped while there still are frames; see `must_wait`.
//!
//! Invariant: after a write has failed, all writes fail, so no device can complete a request whose data is missing.

use super::page::source::free_bytes;
use super::table::{ENTRIES, GuestPage};
use super::{GuestMemory, NO_MEMORY, PAGE_BYTES, RetiredPages};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Range;
use spin::Mutex;

/// Guests that need more memory wait while less than this is free.
pub const ELASTIC_WATERMARK_BYTES: usize = 32 << 20;
/// The last of the free memory is left to the writes of devices.
const DEVICE_RESERVE_BYTES: usize = ELASTIC_WATERMARK_BYTES / 2;
pub const OVER_LIMIT: &str = "its kernel took far more memory than --memory allows";
/// The smallest block that a guest reports as free. Allocating more would leave frames that it never reports.
pub(super) const PAGES_PER_FAULT: usize = 16;
/// What a guest may take below the watermark. It needs some pages in order to free others.
const OVERDRAFT_PAGES_MAX: usize = 256;
/// A nested table takes a frame, and twice as much of the heap.
const PAGES_PER_TABLE: usize = 3;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct MemoryQuota {
    /// Is reserved as soon as the node has it.
    pub guaranteed_bytes: usize,
    pub limit_bytes: Option<usize>,
    /// Free memory that is promised to others, and cannot be borrowed.
    pub promised_bytes: usize,
    /// Whether the guest was told to kill processes. It must run to do that, so it is slowed instead of stopped.
    pub is_oom_victim: bool,
}

#[derive(Default)]
pub(super) struct ElasticState {
    pub template: Option<Arc<Mutex<RetiredPages>>>,
    /// The number of frames that belong to the template.
    pub shared: usize,
    quota: MemoryQuota,
    overdraft: usize,
    failure: Option<&'static str>,
}

impl MemoryQuota {
    fn is_below_watermark(&self, own_pages: usize) -> bool {
        let is_borrowing = own_pages * PAGE_BYTES >= self.guaranteed_bytes;
        let promised_bytes = if is_borrowing { self.promised_bytes } else { 0 };
        free_bytes() < ELASTIC_WATERMARK_BYTES + promised_bytes
    }
}

impl GuestMemory {
    pub fn elastic(bytes: usize) -> Result<Self, &'static str> {
        Self::create(bytes, Some(ElasticState::default()))
    }

    pub const fn is_elastic(&self) -> bool {
        self.elastic.is_some()
    }

    pub fn set_quota(&mut self, quota: MemoryQuota) {
        if let Some(elastic) = &mut self.elastic {
            elastic.quota = quota;
        }
        self.settle();
    }

    /// Why the guest must never run again.
    pub fn failure(&self) -> Option<&'static str> {
        self.elastic.as_ref()?.failure
    }

    /// Whether the guest must not run until the node has more free memory.
    pub fn must_wait(&self) -> bool {
        let is_oom_victim = self
            .elastic
            .as_ref()
            .is_some_and(|it| it.quota.is_oom_victim);
        !is_oom_victim && self.is_overdrawn()
    }

    pub fn is_overdrawn(&self) -> bool {
        self.elastic.as_ref().is_some_and(|it| {
            it.overdraft >= OVERDRAFT_PAGES_MAX && it.quota.is_below_watermark(self.own_pages())
        })
    }

    /// Makes the guest wait if the node cannot even grant an overdraft. Its vCPU then repeats the access.
    pub fn maybe_defer_fault(&mut self) -> bool {
        let is_reserved = self.own_pages() + PAGES_PER_FAULT <= self.reserved;
        let Some(elastic) = &mut self.elastic else {
            return false;
        };
        if is_reserved || free_bytes() >= DEVICE_RESERVE_BYTES {
            return false;
        }
        elastic.overdraft = elastic.overdraft.max(OVERDRAFT_PAGES_MAX);
        true
    }

    /// Returns the whole pages of a range to the node, with the tables that become empty. Returns how many were in use.
    pub fn release(&mut self, addresses: Range<u64>) -> usize {
        let first = (addresses.start as usize).div_ceil(PAGE_BYTES);
        let end = addresses.end as usize / PAGE_BYTES;
        let used = Vec::from_iter((first..end).filter(|it| self.is_used(*it)));
        if used.is_empty() {
            return 0;
        }
        self.discard(used.iter().map(|it| *it as u32));
        for number in first / ENTRIES..end.div_ceil(ENTRIES).min(self.tables.len()) {
            let is_unused = |page: &GuestPage| matches!(page, GuestPage::Unused);
            if let Some(table) = self.tables[number].take_if(|it| it.pages.iter().all(is_unused)) {
                self.upper_levels
                    .write_u64(self.directories_offset + 8 * number, 0);
                self.flush();
                drop(table);
                self.table_count -= 1;
            }
        }
        self.settle();
        used.len()
    }

    /// The number of frames that this memory's reservation must cover.
    pub(super) const fn own_pages(&self) -> usize {
        match &self.elastic {
            Some(elastic) => self.present - elastic.shared,
            None => self.present,
        }
    }

    /// Fits the reservation to what is in use or guaranteed.
    pub(super) fn settle(&mut self) {
        let own_pages = self.own_pages();
        let Some(elastic) = &mut self.elastic else {
            return;
        };
        let wanted = own_pages.max(elastic.quota.guaranteed_bytes / PAGE_BYTES);
        let count = if wanted > self.reserved {
            let available = free_bytes().saturating_sub(ELASTIC_WATERMARK_BYTES) / PAGE_BYTES;
            wanted.min(self.reserved + available)
        } else {
            wanted
        };
        // Pages that it has returned or been given pay off the overdraft.
        elastic.overdraft = elastic
            .overdraft
            .saturating_sub(count.abs_diff(self.reserved));
        self.reserve(count);
    }

    /// Gets what an elastic memory needs to make the page writable.
    pub(super) fn commit(&mut self, index: usize) -> Option<()> {
        let Some(elastic) = &self.elastic else {
            return Some(());
        };
        if elastic.failure.is_some() {
            return None;
        }
        if self.frame(index).is_some() && !self.page(index).is_shared() {
            return Some(());
        }

        let quota = elastic.quota;
        let own_pages = self.own_pages();
        let charged = own_pages + self.compressed + PAGES_PER_TABLE * self.table_count;
        if quota
            .limit_bytes
            .is_some_and(|it| charged * PAGE_BYTES >= it)
        {
            return self.fail(OVER_LIMIT);
        }

        if self.ensure_table(index / ENTRIES).is_none() {
            return self.fail(NO_MEMORY);
        }
        if own_pages < self.reserved {
            return Some(());
        }

        let elastic = self.elastic.as_mut()?;
        if quota.is_below_watermark(own_pages) {
            elastic.overdraft += 1;
        } else {
            elastic.overdraft = 0;
        }
        self.reserve(own_pages + 1).or_else(|| self.fail(NO_MEMORY))
    }

    fn fail(&mut self, reason: &'static str) -> Option<()> {
        self.elastic.as_mut()?.failure = Some(reason);
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    fn with_quota(quota: MemoryQuota) -> GuestMemory {
        let mut memory = GuestMemory::elastic(1 << 30).unwrap();
        memory.set_quota(quota);
        memory
    }

    #[test]
    fn a_clone_pays_only_for_what_it_has_written_and_not_released() {
        let mut template = with_quota(MemoryQuota::default());
        let mut clone = with_quota(MemoryQuota::default());
        template.write(0, &vec![7; MIB]).unwrap();
        for batch in template.batches(false) {
            template.share(&batch, &mut clone).unwrap();
        }
        drop(template);
        assert_eq!(clone.reserved_bytes(), 0);
        clone.on_fault(0).unwrap();
        clone.on_fault(4 << 20).unwrap();
        assert_eq!((clone.reserved, clone.table_count), (17, 2));
        clone.release(1..8 << 20);
        assert_eq!((clone.reserved, clone.table_count), (1, 1));
        assert_eq!(clone.read_array(4095), Some([7, 0]));
    }

    #[test]
    fn tables_count_towards_the_limit_and_no_write_follows_one_that_failed() {
        let mut memory = with_quota(MemoryQuota {
            limit_bytes: Some(MIB),
            ..MemoryQuota::default()
        });
        let written = (0..512_u64).take_while(|it| memory.write(it << 21, b"a").is_some());
        assert_eq!(written.count(), 64);
        assert_eq!(memory.failure(), Some(OVER_LIMIT));
        assert_eq!(memory.store_u16(0, 1), None);
    }

    #[test]
    fn only_a_borrower_waits_for_memory_that_is_promised_to_others() {
        let mut memory = with_quota(MemoryQuota {
            guaranteed_bytes: 2 * MIB,
            promised_bytes: free_bytes(),
            ..MemoryQuota::default()
        });
        assert_eq!(memory.reserved_bytes(), 2 * MIB);
        memory.write(0, &vec![7; 2 * MIB]).unwrap();
        assert!(!memory.must_wait());
        memory.write(0, &vec![7; 3 * MIB]).unwrap();
        assert!(memory.must_wait());
        memory.set_quota(MemoryQuota {
            promised_bytes: free_bytes(),
            is_oom_victim: true,
            ..MemoryQuota::default()
        });
        assert!(memory.is_overdrawn() && !memory.must_wait());
        memory.set_quota(MemoryQuota::default());
        assert!(!memory.must_wait());
    }
}
