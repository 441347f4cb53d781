//! Compresses and moves the pages of a virtual machine.
//!
//! Invariant: a compressed page has no frame and no reservation; its entry only says whether it was written.

use super::page::{self, Page};
use super::{ENTRIES, GuestMemory, PAGE_BYTES, PINNED, READABLE, WRITABLE};
use crate::memory::compression::{CompressedPage, Compressor, PageBytes};
use crate::memory::sweep::{INCOMPRESSIBLE, SCANNED_MAX, SweepMode, SweepProgress, aged};
use alloc::sync::Arc;
use alloc::vec::Vec;
use rayos_base::memory_settings::CompressionLevel;

/// A sweep stalls the VM's devices, so its batches are smaller than those of programs.
const BATCH_DIVISOR: usize = 4;

impl GuestMemory {
    /// Sweeps one batch, starting at page `from`. Skips pages that are shared with clones.
    pub fn sweep(&mut self, mode: SweepMode, from: u64) -> SweepProgress {
        let (mut swept, mut batch) = (SweepProgress::default(), Vec::new());
        for index in from as usize..self.pages.len() {
            if swept.scanned == SCANNED_MAX || batch.len() == mode.batch() / BATCH_DIVISOR {
                swept.next = Some(index as u64);
                break;
            }
            if self.pages[index].as_mut().and_then(Arc::get_mut).is_none() {
                continue;
            }
            swept.scanned += 1;
            let (entry, is_selected) = match (mode, self.entry(index)) {
                (SweepMode::Compress { age, .. }, entry) if entry & PINNED == 0 => aged(entry, age),
                (_, entry) => (entry, mode == SweepMode::Compact),
            };
            self.set_entry(
                index,
                if is_selected {
                    entry & (WRITABLE | PINNED)
                } else {
                    entry
                },
            );
            batch.extend(is_selected.then_some((index, entry)));
        }
        self.flush();
        let mut compressor = match mode {
            SweepMode::Compress { level, .. } => Some(Compressor::new(level)),
            SweepMode::Compact => None,
        };
        for (index, entry) in batch {
            if let Some(compressor) = &mut compressor {
                match self.compress(index, compressor) {
                    Some(()) => swept.done += 1,
                    None => self.set_entry(index, entry | INCOMPRESSIBLE),
                }
            } else {
                let page = self.pages[index].as_mut().and_then(Arc::get_mut);
                swept.done += u64::from(page.is_some_and(Page::maybe_move_up));
                self.map(index, entry & (READABLE | WRITABLE));
            }
        }
        swept
    }

    fn compress(&mut self, index: usize, compressor: &mut Compressor) -> Option<()> {
        self.stored
            .try_reserve_exact(self.pages.len() - self.stored.len())
            .ok()?;
        self.stored.resize(self.pages.len(), None);
        // SAFETY: the page is not shared, and the vCPUs have flushed it from their TLBs.
        let page = unsafe { &*self.pages[index].as_ref()?.start().cast::<PageBytes>() };
        self.stored[index] = Some(Arc::new(compressor.store(page)?));
        self.pages[index] = None;
        (self.present, self.compressed) = (self.present - 1, self.compressed + 1);
        self.reserve(self.reserved - 1)
    }

    pub(super) fn stored(&self, index: usize) -> Option<&CompressedPage> {
        self.stored.get(index)?.as_deref()
    }

    /// Reads a page that has no frame.
    #[inline(never)]
    pub(super) fn read_absent(&self, index: usize, offset: usize, into: &mut [u8]) {
        let Some(stored) = self.stored(index) else {
            return into.fill(0);
        };
        let mut page = [0; PAGE_BYTES];
        stored.read(&mut page);
        into.copy_from_slice(&page[offset..][..into.len()]);
    }

    /// Decompresses a page into a new frame. If the host has none, other pages of the VM are compressed first.
    #[cold]
    pub(super) fn restore(&mut self, index: usize) -> Option<()> {
        let mut laps = 0;
        // A clone starts with a reservation for every page.
        while self.reserved + self.compressed <= self.pages.len() {
            if page::source::maybe_reserve_for_restore() {
                self.reserved += 1;
                break;
            }
            if laps == 4 {
                (self.reserved > self.present).then_some(())?;
                break;
            }
            let mode = SweepMode::Compress {
                level: CompressionLevel::Fast,
                age: u64::from(laps < 3),
            };
            let next = self.sweep(mode, self.clock_hand).next;
            (self.clock_hand, laps) = (next.unwrap_or(0), laps + u32::from(next.is_none()));
        }
        let page = Page::allocate()?;
        // SAFETY: the page is new.
        self.stored[index]
            .take()?
            .read(unsafe { &mut *page.start().cast() });
        self.pages[index] = Some(Arc::new(page));
        (self.present, self.compressed) = (self.present + 1, self.compressed - 1);
        Some(())
    }

    pub(super) fn entry(&self, index: usize) -> u64 {
        self.tables.read_u64(ENTRIES + 8 * index)
    }

    /// This may lose an accessed bit that a processor sets meanwhile, which only makes the page look older.
    pub(super) fn set_entry(&self, index: usize, entry: u64) {
        self.tables.write_u64(ENTRIES + 8 * index, entry);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn compress(memory: &mut GuestMemory, age: u64) -> u64 {
        memory
            .sweep(
                SweepMode::Compress {
                    level: CompressionLevel::Fast,
                    age,
                },
                0,
            )
            .done
    }

    #[test]
    fn the_least_recently_used_page_goes_first_and_rings_stay() {
        let mut memory = GuestMemory::new(3 * PAGE_BYTES).unwrap();
        memory.write(0, &[7; 3 * PAGE_BYTES]).unwrap();
        memory.load(8192).unwrap();
        assert_eq!(compress(&mut memory, 2), 0);
        memory.write(0, b"used").unwrap();
        assert_eq!([2, 2].map(|age| compress(&mut memory, age)), [0, 1]);
        assert!(memory.stored(1).is_some());
        assert_eq!([2, 0].map(|age| compress(&mut memory, age)), [1, 0]);
        assert_eq!(
            (memory.reserved_bytes(), memory.load(4096)),
            (PAGE_BYTES, Some(0x707))
        );
    }

    #[test]
    fn clones_migration_and_the_balloon_see_compressed_pages() {
        let mut first = GuestMemory::new(1 << 20).unwrap();
        first.write(4094, b"both").unwrap();
        assert_eq!(compress(&mut first, 0), 2);
        assert_eq!(
            (first.used(), first.protect(), first.protect()),
            (vec![0, 1], vec![0, 1], vec![])
        );
        let mut second = first.fork().unwrap();
        first.write(4094, b"m").unwrap();
        second.on_fault(0).unwrap();
        second.discard([1].into_iter());
        assert_eq!(
            (first.array(4094), second.array(4094)),
            (Some(*b"moth"), Some(*b"bo\0\0"))
        );
        assert_eq!((first.reserved, second.reserved), (255, 256));
    }
}
