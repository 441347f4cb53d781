//! The memory of a virtual machine, with its nested page tables.
//!
//! All pages are reserved up front and allocated on first use. Clones share pages copy-on-write. The guest may write at
//! any time, so its memory is copied and never borrowed.
//!
//! Invariants: a writable page has one owner, and was written or allocated since the last `write_protect`; a page is
//! freed only after every vCPU has flushed its TLB.
//!
//! Invariant: a compressed page has no frame or reservation. Its entry only records whether the page was written.

pub(super) mod page;

use super::SharedMemory;
use super::compression::CompressedPage;
use crate::memory::compression::{Compressor, PageBytes};
use crate::memory::sweep::{INCOMPRESSIBLE, SCANNED_MAX, SweepMode, SweepProgress, age_entry};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Range;
use core::sync::atomic::AtomicU16;
use core::sync::atomic::Ordering::SeqCst;
use page::Page;
use rayos_base::memory_settings::CompressionLevel;
use rayos_base::virtual_processor::Doorbell;

pub const PAGE_BYTES: usize = 4096;
/// The maximum size of a guest's memory. Higher guest-physical addresses belong to devices.
pub const BYTES_MAX: usize = 3 << 30;
pub const NO_MEMORY: &str = "not enough free memory on the node; see mem";

/// The offset of the page directories within the tables. The tables are contiguous: the two upper levels come first,
/// then one directory per GiB, then the entries of all pages.
const DIRECTORIES: usize = 2 * PAGE_BYTES;
const ENTRIES: usize = DIRECTORIES + (BYTES_MAX >> 30) * PAGE_BYTES;
const READABLE: u64 = 0b101;
const WRITABLE: u64 = 0b010;
/// The accessed and dirty bits. They are set in advance so that the processor need not write to the tables.
const ACCESSED_DIRTY: u64 = 0b11 << 5;
/// Marks a page that holds a virtio ring. The host polls these rings, so such a page is never compressed.
const PINNED: u64 = 1 << 53;
/// Pages allocated per fault. Several are allocated at once because a fault costs more than clearing a page.
const PAGES_PER_FAULT: usize = 32;
/// A spare page, because copy-on-write briefly needs both the original and the copy.
const SPARE: usize = 1;

/// A VM's sweep batches are 1/4 the size of a program's, because a sweep stalls the VM's devices.
const BATCH_DIVISOR: usize = 4;

/// In Intel's EPT, bits 4 to 6 together mean "write-back, whatever the guest says". Clearing bit 5 leaves an invalid
/// memory type, so the next access faults and `on_fault` sets it again: it serves as the accessed bit there, too.
fn leaf_flags() -> u64 {
    #[cfg(target_os = "none")]
    if crate::arch::vcpu::has_vmx() {
        return ACCESSED_DIRTY | 1 << 4;
    }
    ACCESSED_DIRTY
}

pub struct GuestMemory {
    pages: Vec<Option<Arc<Page>>>,
    /// The compressed pages. The vector stays empty until the first page is compressed.
    stored: Vec<Option<Arc<CompressedPage>>>,
    compressed: usize,
    /// The page at which the search resumes the next time that this VM has to reclaim its own memory.
    clock_hand: u64,
    tables: SharedMemory,
    doorbells: Vec<Arc<Doorbell>>,
    present: usize,
    /// Number of reserved frames; never less than `present`.
    reserved: usize,
}

impl GuestMemory {
    pub fn new(bytes: usize) -> Result<Self, &'static str> {
        let count = bytes.min(BYTES_MAX) / PAGE_BYTES;
        let tables = SharedMemory::allocate(ENTRIES + 8 * count).map_err(|_| NO_MEMORY)?;
        let mut pages = Vec::new();
        if pages.try_reserve_exact(count).is_err() || !page::try_reserve(count + SPARE) {
            return Err(NO_MEMORY);
        }
        pages.resize(count, None);
        let levels = [
            (0, PAGE_BYTES, 1),
            (PAGE_BYTES, DIRECTORIES, BYTES_MAX >> 30),
            (DIRECTORIES, ENTRIES, count.div_ceil(512)),
        ];
        for (table, next, links) in levels {
            for index in 0..links {
                let address = tables.device_address() + (next + index * PAGE_BYTES) as u64;
                tables.write_u64(table + 8 * index, address | READABLE | WRITABLE);
            }
        }
        Ok(Self {
            pages,
            stored: Vec::new(),
            compressed: 0,
            clock_hand: 0,
            tables,
            doorbells: Vec::new(),
            present: 0,
            reserved: count,
        })
    }

    /// Registers a vCPU by its doorbell, and returns the nested page tables.
    pub fn attach_vcpu(&mut self, doorbell: Arc<Doorbell>) -> SharedMemory {
        self.doorbells.push(doorbell);
        self.tables.clone()
    }

    pub const fn size_bytes(&self) -> usize {
        self.pages.len() * PAGE_BYTES
    }

    pub const fn used_bytes(&self) -> usize {
        self.present * PAGE_BYTES
    }

    pub const fn reserved_bytes(&self) -> usize {
        self.reserved * PAGE_BYTES
    }

    pub fn contains(&self, address: u64, length: usize) -> bool {
        address
            .checked_add(length as u64)
            .is_some_and(|end| end <= self.size_bytes() as u64)
    }

    /// Splits a range at page boundaries into (page index, offset in the page, part of the range).
    fn chunks(
        &self,
        address: u64,
        length: usize,
    ) -> Option<impl Iterator<Item = (usize, usize, Range<usize>)> + use<>> {
        let mut done = 0;
        self.contains(address, length)
            .then_some(core::iter::from_fn(move || {
                let (start, at) = (done, address as usize + done);
                done = length.min(start + PAGE_BYTES - at % PAGE_BYTES);
                (start < length).then_some((at / PAGE_BYTES, at % PAGE_BYTES, start..done))
            }))
    }

    pub fn read(&self, address: u64, into: &mut [u8]) -> Option<()> {
        for (index, offset, part) in self.chunks(address, into.len())? {
            let part = &mut into[part];
            match &self.pages[index] {
                // SAFETY: the chunk ends within the page, which `self` keeps alive; any bytes are valid.
                Some(page) => unsafe {
                    page.as_mut_ptr()
                        .add(offset)
                        .copy_to_nonoverlapping(part.as_mut_ptr(), part.len())
                },
                None => self.read_absent(index, offset, part),
            }
        }
        Some(())
    }

    pub fn read_array<const N: usize>(&self, address: u64) -> Option<[u8; N]> {
        let mut bytes = [0; N];
        self.read(address, &mut bytes).map(|()| bytes)
    }

    pub fn write(&mut self, address: u64, bytes: &[u8]) -> Option<()> {
        for (index, offset, part) in self.chunks(address, bytes.len())? {
            let (page, part) = (self.make_writable(index)?, &bytes[part]);
            // SAFETY: the chunk ends within the page, which is not shared with another VM.
            unsafe {
                page.add(offset)
                    .copy_from_nonoverlapping(part.as_ptr(), part.len())
            };
        }
        Some(())
    }

    /// Reads a ring index atomically, and pins its page.
    pub fn load_u16(&self, address: u64) -> Option<u16> {
        let (index, offset, _) = self.chunks(address, 2)?.next().filter(|it| it.1 % 2 == 0)?;
        if self.entry(index) & PINNED == 0 {
            self.set_entry(index, self.entry(index) | PINNED);
        }
        let Some(page) = &self.pages[index] else {
            return self.read_array(address).map(u16::from_le_bytes);
        };
        // SAFETY: the word is aligned and within the page, which `self` keeps alive.
        Some(unsafe { AtomicU16::from_ptr(page.as_mut_ptr().add(offset).cast()) }.load(SeqCst))
    }

    /// Writes a ring index atomically.
    pub fn store_u16(&mut self, address: u64, value: u16) -> Option<()> {
        let (index, offset, _) = self.chunks(address, 2)?.next().filter(|it| it.1 % 2 == 0)?;
        let page = self.make_writable(index)?;
        // SAFETY: the word is aligned and within the page, which is not shared with another VM.
        unsafe { AtomicU16::from_ptr(page.add(offset).cast()) }.store(value, SeqCst);
        Some(())
    }

    /// Makes the page writable for the guest. Returns `None` if the guest had released the page and the host has no
    /// memory left for it.
    pub fn on_fault(&mut self, address: u64) -> Option<()> {
        let index = address as usize / PAGE_BYTES;
        if self.pages.get(index)?.is_none()
            && !self.is_used(index)
            && self.reserved + self.compressed >= self.pages.len()
        {
            let first = index / PAGES_PER_FAULT * PAGES_PER_FAULT;
            for other in first..self.pages.len().min(first + PAGES_PER_FAULT) {
                if !self.is_used(other) {
                    self.make_writable(other)?;
                }
            }
        }
        self.make_writable(index).map(drop)
    }

    fn make_writable(&mut self, index: usize) -> Option<*mut u8> {
        let mut replaced = None;
        match &self.pages[index] {
            None if self.stored(index).is_some() => self.restore(index)?,
            None => {
                self.reserve(self.reserved.max(self.present + 1))?;
                self.pages[index] = Some(Arc::new(Page::allocate()?));
                self.present += 1;
            }
            Some(shared) if Arc::strong_count(shared) > 1 => {
                let copy = Page::allocate()?;
                // SAFETY: both are whole pages, and nobody writes to a shared one.
                unsafe {
                    copy.as_mut_ptr()
                        .copy_from_nonoverlapping(shared.as_mut_ptr(), PAGE_BYTES)
                };
                replaced = self.pages[index].replace(Arc::new(copy));
            }
            Some(_) => {}
        }
        if replaced.is_some() {
            // No vCPU may write to the copy while another still reads the original.
            self.map(index, READABLE);
            self.flush();
        }
        self.map(index, READABLE | WRITABLE);
        self.pages[index].as_ref().map(|page| page.as_mut_ptr())
    }

    fn map(&self, index: usize, permissions: u64) {
        let entry = self.pages[index]
            .as_ref()
            .map_or(0, |page| page.physical | permissions | leaf_flags());
        self.set_entry(index, entry | self.entry(index) & PINNED);
    }

    fn is_used(&self, index: usize) -> bool {
        self.pages[index].is_some() || self.stored(index).is_some()
    }

    fn flush(&self) {
        self.doorbells
            .iter()
            .for_each(|doorbell| doorbell.flush_tlb());
    }

    /// The numbers of the pages in use; all others read as zeros.
    pub fn used_page_numbers(&self) -> Vec<u32> {
        (0..self.pages.len() as u32)
            .filter(|index| self.is_used(*index as usize))
            .collect()
    }

    /// Write-protects all pages; returns those that were written since the last call.
    pub fn write_protect(&mut self) -> Vec<u32> {
        let is_written =
            |index: &u32| self.tables.read_u64(ENTRIES + 8 * *index as usize) & WRITABLE != 0;
        let written: Vec<u32> = (0..self.pages.len() as u32).filter(is_written).collect();
        written
            .iter()
            .for_each(|index| self.map(*index as usize, READABLE));
        self.flush();
        written
    }

    /// Creates a copy-on-write clone of the memory.
    pub fn fork(&mut self) -> Result<Self, &'static str> {
        let mut copy = Self::new(self.size_bytes())?;
        self.write_protect();
        copy.pages.clone_from(&self.pages);
        copy.stored.clone_from(&self.stored);
        (copy.present, copy.compressed) = (self.present, self.compressed);
        (0..copy.pages.len()).for_each(|index| copy.map(index, READABLE));
        Ok(copy)
    }

    /// Frees pages; they read as zeros afterwards.
    pub fn discard(&mut self, numbers: impl Iterator<Item = u32>) {
        let mut discarded = Vec::new();
        for index in numbers.map(|number| number as usize) {
            if let Some(page) = self.pages.get_mut(index).and_then(Option::take) {
                self.map(index, 0);
                discarded.push(page);
            } else if self.stored.get_mut(index).and_then(Option::take).is_some() {
                self.map(index, 0);
                self.compressed -= 1;
            }
        }
        self.present -= discarded.len();
        self.flush();
    }

    /// Gives up the reservation of `count` unused pages, so that the host can use that memory. A later call with a
    /// lower `count` tries to reserve the pages again. If that fails, each page is reserved when it is first used.
    pub fn set_ballooned_pages(&mut self, count: usize) {
        self.reserve(
            self.pages
                .len()
                .saturating_sub(count + self.compressed)
                .max(self.present),
        );
    }

    fn reserve(&mut self, count: usize) -> Option<()> {
        if count < self.reserved {
            page::unreserve(self.reserved - count);
        } else if count > self.reserved && !page::try_reserve(count - self.reserved) {
            return None;
        }
        self.reserved = count;
        Some(())
    }

    /// Sweeps one batch, starting at page `from`. Skips pages that are shared with clones.
    pub fn sweep(&mut self, mode: SweepMode, from: u64) -> SweepProgress {
        let (mut swept, mut batch) = (SweepProgress::default(), Vec::new());
        for index in from as usize..self.pages.len() {
            if swept.scanned == SCANNED_MAX || batch.len() == mode.batch_size() / BATCH_DIVISOR {
                swept.next = Some(index as u64);
                break;
            }
            if self.pages[index].as_mut().and_then(Arc::get_mut).is_none() {
                continue;
            }
            swept.scanned += 1;
            let (entry, is_selected) = match (mode, self.entry(index)) {
                (SweepMode::Compress { age, .. }, entry) if entry & PINNED == 0 => {
                    age_entry(entry, age)
                }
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
                swept.done += u64::from(page.is_some_and(Page::try_migrate_up));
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
        let page = unsafe { &*self.pages[index].as_ref()?.as_mut_ptr().cast::<PageBytes>() };
        self.stored[index] = Some(Arc::new(compressor.store(page)?));
        self.pages[index] = None;
        (self.present, self.compressed) = (self.present - 1, self.compressed + 1);
        self.reserve(self.reserved - 1)
    }

    fn stored(&self, index: usize) -> Option<&CompressedPage> {
        self.stored.get(index)?.as_deref()
    }

    /// Reads a page that has no frame.
    #[inline(never)]
    fn read_absent(&self, index: usize, offset: usize, into: &mut [u8]) {
        let Some(stored) = self.stored(index) else {
            return into.fill(0);
        };
        let mut page = [0; PAGE_BYTES];
        stored.read(&mut page);
        into.copy_from_slice(&page[offset..][..into.len()]);
    }

    /// Decompresses a page into a new frame. If no frame is free, other pages of the VM are compressed first.
    #[cold]
    fn restore(&mut self, index: usize) -> Option<()> {
        let mut laps = 0;
        // A clone starts with a reservation for every page.
        while self.reserved + self.compressed <= self.pages.len() {
            if page::source::try_reserve_for_restore() {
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
            .read(unsafe { &mut *page.as_mut_ptr().cast() });
        self.pages[index] = Some(Arc::new(page));
        (self.present, self.compressed) = (self.present + 1, self.compressed - 1);
        Some(())
    }

    fn entry(&self, index: usize) -> u64 {
        self.tables.read_u64(ENTRIES + 8 * index)
    }

    /// Writes a page table entry. If the processor sets the accessed bit at the same time, that bit may be lost. This
    /// only makes the page seem less recently used.
    fn set_entry(&self, index: usize, entry: u64) {
        self.tables.write_u64(ENTRIES + 8 * index, entry);
    }
}

impl Drop for GuestMemory {
    fn drop(&mut self) {
        self.tables.write_u64(0, 0);
        self.flush();
        self.pages.clear();
        page::unreserve(self.reserved + SPARE);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clone_shares_a_page_until_one_side_writes() {
        let mut first = GuestMemory::new(1 << 20).unwrap();
        first.write(4094, b"both").unwrap();
        let mut second = first.fork().unwrap();
        let entry = |memory: &GuestMemory| memory.tables.read_u64(ENTRIES);
        assert_eq!(
            (entry(&first), entry(&first) & WRITABLE),
            (entry(&second), 0)
        );
        first.write(4094, b"m").unwrap();
        second.write(4097, b"s").unwrap();
        assert_eq!(first.read_array(4093), Some(*b"\0moth"));
        assert_eq!(second.read_array(4093), Some(*b"\0bots"));
        assert_eq!(
            (first.write_protect(), second.write_protect()),
            (vec![0], vec![1])
        );
        assert!(first.write_protect().is_empty());
    }

    #[test]
    fn out_of_range_access_fails_and_discarded_pages_read_as_zero() {
        let mut memory = GuestMemory::new(8192).unwrap();
        for address in [8191, 8192, u64::MAX - 1] {
            assert_eq!(memory.write(address, b"ab"), None);
            assert_eq!(
                (memory.read_array::<2>(address), memory.load_u16(address)),
                (None, None)
            );
        }
        assert_eq!(memory.store_u16(4095, 1), None);
        memory.write(4095, b"ab").unwrap();
        memory.discard([1, 1, 99].into_iter());
        memory.set_ballooned_pages(3);
        assert_eq!(
            (memory.read_array(4095), memory.reserved_bytes()),
            (Some(*b"a\0"), 4096)
        );
        memory.on_fault(4096).unwrap();
        assert_eq!(memory.reserved_bytes(), 8192);
    }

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
        memory.load_u16(8192).unwrap();
        assert_eq!(compress(&mut memory, 2), 0);
        memory.write(0, b"used").unwrap();
        assert_eq!([2, 2].map(|age| compress(&mut memory, age)), [0, 1]);
        assert!(memory.stored(1).is_some());
        assert_eq!([2, 0].map(|age| compress(&mut memory, age)), [1, 0]);
        assert_eq!(
            (memory.reserved_bytes(), memory.load_u16(4096)),
            (PAGE_BYTES, Some(0x707))
        );
    }

    #[test]
    fn clones_migration_and_the_balloon_see_compressed_pages() {
        let mut first = GuestMemory::new(1 << 20).unwrap();
        first.write(4094, b"both").unwrap();
        assert_eq!(compress(&mut first, 0), 2);
        assert_eq!(
            (
                first.used_page_numbers(),
                first.write_protect(),
                first.write_protect()
            ),
            (vec![0, 1], vec![0, 1], vec![])
        );
        let mut second = first.fork().unwrap();
        first.write(4094, b"m").unwrap();
        second.on_fault(0).unwrap();
        second.discard([1].into_iter());
        assert_eq!(
            (first.read_array(4094), second.read_array(4094)),
            (Some(*b"moth"), Some(*b"bo\0\0"))
        );
        assert_eq!((first.reserved, second.reserved), (255, 256));
    }
}
