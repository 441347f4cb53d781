//! One nested page table, with the 2 MiB of guest memory that it maps.

use super::PAGE_BYTES;
use super::page::{Page, source};
use crate::memory::compression::CompressedPage;
use crate::memory::frames::FramePurpose::PageTables;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::sync::atomic::AtomicU64;

pub(super) const ENTRIES: usize = 512;

#[derive(Clone, Default)]
pub(super) enum GuestPage {
    /// Reads as zeros.
    #[default]
    Unused,
    Present(Arc<Page>),
    Compressed(Arc<CompressedPage>),
}

impl GuestPage {
    /// Whether another memory has the same frame.
    pub(super) fn is_shared(&self) -> bool {
        matches!(self, Self::Present(page) if Arc::strong_count(page) > 1)
    }
}

pub(super) struct NestedTable {
    address: usize,
    pub pages: Vec<GuestPage>,
    /// Whether a page became writable since the table was last write-protected.
    pub is_written: bool,
}

impl NestedTable {
    pub(super) fn allocate() -> Option<Self> {
        let mut pages = Vec::new();
        pages.try_reserve_exact(ENTRIES).ok()?;
        pages.resize(ENTRIES, GuestPage::Unused);
        let address = source::allocate_frame(PageTables)?;
        // SAFETY: the frame is new.
        unsafe { (address as *mut u8).write_bytes(0, PAGE_BYTES) };
        Some(Self {
            address,
            pages,
            is_written: false,
        })
    }

    pub(super) const fn physical(&self) -> u64 {
        self.address as u64 - source::to_direct(0)
    }

    pub(super) const fn entries(&self) -> &[AtomicU64; ENTRIES] {
        // SAFETY: `self` owns the frame, and the processor also accesses it in whole words.
        unsafe { &*(self.address as *const _) }
    }
}

impl Drop for NestedTable {
    fn drop(&mut self) {
        source::free_frame(self.address, PageTables);
    }
}
