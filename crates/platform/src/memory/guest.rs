//! The memory of a virtual machine, with its nested page tables.
//!
//! Pages are allocated on first use, and reserved up front unless the memory is elastic. Clones share pages
//! copy-on-write. The guest may write at any time, so its memory is copied and never borrowed. Page tables are also allocated
//! on first use, and work on all pages is split into batches, so that no call takes long for a large guest.
//!
//! Invariants: a writable page has one owner, and was written or allocated since the last `write_protect`; a page is
//! freed only after every vCPU has flushed its TLB.
//!
//! Invariant: a compressed page has no frame or reservation. Its entry only records whether the page was written.

mod elastic;
#[cfg(not(target_os = "none"))]
mod mmu;
pub(super) mod page;
mod table;

pub use elastic::{ELASTIC_WATERMARK_BYTES, MemoryQuota, OVER_LIMIT};
#[cfg(not(target_os = "none"))]
pub use mmu::{GuestAccess, NestedPageFault, SoftwareMmu};
pub use page::source::free_bytes;
#[cfg(not(target_os = "none"))]
pub use page::source::set_free_frames_fn;

use super::SharedMemory;
use crate::memory::compression::{Compressor, PageBytes};
use crate::memory::sweep::{INCOMPRESSIBLE, SCANNED_MAX, SweepMode, SweepProgress, age_entry};
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Range;
use core::sync::atomic::AtomicU16;
use core::sync::atomic::Ordering::{Relaxed, Release, SeqCst};
use elastic::ElasticState;
use page::Page;
use rayos_base::memory_settings::CompressionLevel;
use rayos_base::virtual_processor::Doorbell;
use spin::Mutex;
use table::{ENTRIES, GuestPage, NestedTable};

pub const PAGE_BYTES: usize = 4096;
/// The maximum size of a guest's memory. The largest heap could not keep track of more.
pub const BYTES_MAX: usize = METADATA_DIVISOR * crate::limits::HEAP_BYTES_MAX;
/// Page tables and lists take up to 1/64 of the memory in use. They come from the heap's share, and are not reserved.
pub const METADATA_DIVISOR: usize = 64;
pub const NO_MEMORY: &str = "not enough free memory on the node; see mem";

/// The guest-physical addresses that belong to devices. Memory continues above them.
const HOLE: Range<u64> = 3 << 30..4 << 30;
const TABLES_PER_BATCH: usize = 8;
const READABLE: u64 = 0b101;
const WRITABLE: u64 = 0b010;
/// The accessed and dirty bits. They are set in advance so that the processor need not write to the tables.
const ACCESSED_DIRTY: u64 = 0b11 << 5;
/// Marks a page that holds a virtio ring. The host polls these rings, so such a page is never compressed.
const PINNED: u64 = 1 << 53;
/// Pages allocated per fault, for the smallest and for large guests. A fault costs more than clearing a page.
const PAGES_PER_FAULT: (usize, usize) = (32, 256);
/// The number of sweep steps in which a VM without memory looks for cold pages, before it takes any.
const COLD_STEPS_MAX: u32 = 24;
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

/// A part of a guest's memory that is small enough to scan in one tick.
pub struct PageBatch(Vec<usize>);

impl PageBatch {
    fn indices(&self) -> impl Iterator<Item = usize> {
        self.0
            .iter()
            .flat_map(|it| it * ENTRIES..(it + 1) * ENTRIES)
    }
}

/// Receives the pages of a `GuestMemory` that is dropped. Its last owner clears and frees them, which takes long.
#[derive(Default)]
pub struct RetiredPages {
    tables: Vec<Option<Box<NestedTable>>>,
    reserved: usize,
    /// The template, whose reservation covers the pages that an elastic memory shares with it.
    _template: Option<Arc<Mutex<Self>>>,
}

impl Drop for RetiredPages {
    fn drop(&mut self) {
        self.tables.clear();
        page::unreserve(self.reserved);
    }
}

/// A page's index or number is its guest-physical address divided by `PAGE_BYTES`.
pub struct GuestMemory {
    page_count: usize,
    tables: Vec<Option<Box<NestedTable>>>,
    /// The number of `tables` that exist.
    table_count: usize,
    retired: Arc<Mutex<RetiredPages>>,
    compressed: usize,
    /// The page at which the search resumes the next time that this VM has to reclaim its own memory.
    clock_hand: u64,
    /// The three upper levels of the page tables, one behind the other.
    upper_levels: SharedMemory,
    directories_offset: usize,
    doorbells: Vec<Arc<Doorbell>>,
    present: usize,
    /// Number of reserved frames; never less than `present`, without the pages of an elastic memory's template.
    reserved: usize,
    elastic: Option<ElasticState>,
}

fn ranges_of(page_count: usize) -> [Range<u64>; 2] {
    let bytes = (page_count * PAGE_BYTES) as u64;
    let low = bytes.min(HOLE.start);
    [0..low, HOLE.end..HOLE.end + bytes - low]
}

impl GuestMemory {
    pub fn new(bytes: usize) -> Result<Self, &'static str> {
        Self::create(bytes, None)
    }

    fn create(bytes: usize, elastic: Option<ElasticState>) -> Result<Self, &'static str> {
        let count = bytes.min(BYTES_MAX) / PAGE_BYTES;
        let reserved = if elastic.is_some() { 0 } else { count };
        let [low, high] = ranges_of(count);
        let end = if high.is_empty() { low.end } else { high.end };
        let [pointers, directories, table_count] =
            [39, 30, 21].map(|bits| (end as usize).div_ceil(1 << bits));

        let directories_offset = (1 + pointers) * PAGE_BYTES;
        let upper_levels = SharedMemory::allocate(directories_offset + directories * PAGE_BYTES)
            .map_err(|_| NO_MEMORY)?;
        let mut tables = Vec::new();
        if tables.try_reserve_exact(table_count).is_err() || !page::try_reserve(reserved + SPARE) {
            return Err(NO_MEMORY);
        }
        tables.resize_with(table_count, || None);

        let levels = [
            (0, PAGE_BYTES, pointers),
            (PAGE_BYTES, directories_offset, directories),
        ];
        for (table, next, links) in levels {
            for index in 0..links {
                let address = upper_levels.device_address() + (next + index * PAGE_BYTES) as u64;
                upper_levels.write_u64(table + 8 * index, address | READABLE | WRITABLE);
            }
        }

        Ok(Self {
            page_count: count,
            retired: Arc::default(),
            upper_levels,
            directories_offset,
            compressed: 0,
            clock_hand: 0,
            tables,
            table_count: 0,
            doorbells: Vec::new(),
            present: 0,
            reserved,
            elastic,
        })
    }

    /// Registers a vCPU by its doorbell, and returns the nested page tables.
    pub fn attach_vcpu(&mut self, doorbell: Arc<Doorbell>) -> SharedMemory {
        self.doorbells.push(doorbell);
        self.upper_levels.clone()
    }

    /// Lets the caller choose on which thread the pages are cleared after `self` is dropped.
    pub const fn retired_pages(&self) -> &Arc<Mutex<RetiredPages>> {
        &self.retired
    }

    /// The addresses of the memory below and above 4 GiB. The second range may be empty.
    pub fn ranges(&self) -> [Range<u64>; 2] {
        ranges_of(self.page_count)
    }

    pub const fn size_bytes(&self) -> usize {
        self.page_count * PAGE_BYTES
    }

    pub const fn used_bytes(&self) -> usize {
        self.own_pages() * PAGE_BYTES
    }

    pub const fn reserved_bytes(&self) -> usize {
        self.reserved * PAGE_BYTES
    }

    pub fn contains(&self, address: u64, length: usize) -> bool {
        let end = address.saturating_add(length as u64);
        self.ranges()
            .iter()
            .any(|it| it.start <= address && end <= it.end)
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
                let start = done;
                let at = address as usize + done;
                done = length.min(start + PAGE_BYTES - at % PAGE_BYTES);
                (start < length).then_some((at / PAGE_BYTES, at % PAGE_BYTES, start..done))
            }))
    }

    pub fn read(&self, address: u64, into: &mut [u8]) -> Option<()> {
        for (index, offset, part) in self.chunks(address, into.len())? {
            let part = &mut into[part];
            match self.page(index) {
                // SAFETY: the chunk ends within the page, which `self` keeps alive; any bytes are valid.
                GuestPage::Present(page) => unsafe {
                    page.as_mut_ptr()
                        .add(offset)
                        .copy_to_nonoverlapping(part.as_mut_ptr(), part.len())
                },
                _ => self.read_absent(index, offset, part),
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
            let page = self.make_writable(index)?;
            let part = &bytes[part];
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
        let GuestPage::Present(page) = self.page(index) else {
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
        let (index, ..) = self.chunks(address, 1)?.next()?;
        if !self.is_used(index) {
            let count = self.pages_per_fault();
            for other in (index / count * count..).take(count) {
                if !self.is_used(other) && self.contains((other * PAGE_BYTES) as u64, 1) {
                    self.make_writable(other)?;
                }
            }
        }
        self.make_writable(index).map(drop)
    }

    fn pages_per_fault(&self) -> usize {
        let (min, max) = PAGES_PER_FAULT;
        if self.is_elastic() {
            elastic::PAGES_PER_FAULT
        } else if self.reserved + self.compressed >= self.page_count {
            (self.page_count / max).next_power_of_two().clamp(min, max)
        } else {
            1
        }
    }

    fn make_writable(&mut self, index: usize) -> Option<*mut u8> {
        let mut replaced = None;
        self.commit(index)?;
        self.ensure_table(index / ENTRIES)?.is_written = true;
        match self.page(index) {
            GuestPage::Compressed(_) => self.restore(index)?,
            GuestPage::Unused => {
                self.reserve(self.reserved.max(self.own_pages() + 1))?;
                self.replace(index, GuestPage::Present(Arc::new(Page::allocate()?)));
            }
            GuestPage::Present(shared) if Arc::strong_count(shared) > 1 => {
                let copy = Page::allocate()?;
                // SAFETY: both are whole pages, and nobody writes to a shared one.
                unsafe {
                    copy.as_mut_ptr()
                        .copy_from_nonoverlapping(shared.as_mut_ptr(), PAGE_BYTES)
                };
                replaced = self.replace(index, GuestPage::Present(Arc::new(copy)));
            }
            GuestPage::Present(_) => {}
        }
        if replaced.is_some() {
            // No vCPU may write to the copy while another still reads the original.
            self.map(index, READABLE);
            self.flush();
        }
        self.map(index, READABLE | WRITABLE);
        self.frame(index).map(Page::as_mut_ptr)
    }

    fn ensure_table(&mut self, number: usize) -> Option<&mut NestedTable> {
        let slot = self.tables.get_mut(number)?;
        if slot.is_none() {
            let entry =
                slot.insert(Box::new(NestedTable::allocate()?)).physical() | READABLE | WRITABLE;
            // A vCPU must not see the table before it is cleared.
            core::sync::atomic::fence(SeqCst);
            self.upper_levels
                .write_u64(self.directories_offset + 8 * number, entry);
            self.table_count += 1;
        }
        slot.as_deref_mut()
    }

    fn table(&self, index: usize) -> Option<&NestedTable> {
        self.tables.get(index / ENTRIES)?.as_deref()
    }

    fn page(&self, index: usize) -> &GuestPage {
        self.table(index)
            .map_or(&GuestPage::Unused, |it| &it.pages[index % ENTRIES])
    }

    fn page_mut(&mut self, index: usize) -> Option<&mut GuestPage> {
        Some(&mut self.tables.get_mut(index / ENTRIES)?.as_mut()?.pages[index % ENTRIES])
    }

    fn frame(&self, index: usize) -> Option<&Page> {
        match self.page(index) {
            GuestPage::Present(page) => Some(page),
            _ => None,
        }
    }

    fn unshared_frame(&mut self, index: usize) -> Option<&mut Page> {
        match self.page_mut(index)? {
            GuestPage::Present(page) => Arc::get_mut(page),
            _ => None,
        }
    }

    /// Returns the old page, or `None` if there is no table for `index`.
    fn replace(&mut self, index: usize, new: GuestPage) -> Option<GuestPage> {
        let counts = |page: &GuestPage| match page {
            GuestPage::Unused => (0, 0),
            GuestPage::Present(_) => (1, 0),
            GuestPage::Compressed(_) => (0, 1),
        };
        let added = counts(&new);
        let is_shared = new.is_shared();
        let old = core::mem::replace(self.page_mut(index)?, new);
        if let Some(elastic) = &mut self.elastic
            && elastic.template.is_some()
        {
            elastic.shared += usize::from(is_shared);
            elastic.shared -= usize::from(old.is_shared());
        }
        self.present = self.present + added.0 - counts(&old).0;
        self.compressed = self.compressed + added.1 - counts(&old).1;
        Some(old)
    }

    fn map(&self, index: usize, permissions: u64) {
        let entry = self
            .frame(index)
            .map_or(0, |page| page.physical | permissions | leaf_flags());
        self.set_entry(index, entry | self.entry(index) & PINNED);
    }

    fn is_used(&self, index: usize) -> bool {
        !matches!(self.page(index), GuestPage::Unused)
    }

    fn flush(&self) {
        self.doorbells
            .iter()
            .for_each(|doorbell| doorbell.flush_tlb());
    }

    /// Batches that cover all pages in use, or at least those written since they were last write-protected.
    pub fn batches(&self, only_written: bool) -> Vec<PageBatch> {
        let is_wanted = |it: &NestedTable| it.is_written || !only_written;
        let numbers =
            (0..self.tables.len()).filter(|it| self.tables[*it].as_deref().is_some_and(is_wanted));
        Vec::from_iter(numbers)
            .chunks(TABLES_PER_BATCH)
            .map(|it| PageBatch(it.into()))
            .collect()
    }

    /// The numbers of the pages in use; all others read as zeros.
    pub fn used_page_numbers(&self, batch: &PageBatch) -> Vec<u32> {
        let used = batch.indices().filter(|index| self.is_used(*index));
        used.map(|index| index as u32).collect()
    }

    /// Write-protects pages; returns those that were written since the last time.
    pub fn write_protect(&mut self, batch: &PageBatch) -> Vec<u32> {
        for number in &batch.0 {
            self.tables[*number]
                .iter_mut()
                .for_each(|it| it.is_written = false);
        }
        let written = batch
            .indices()
            .filter(|index| self.entry(*index) & WRITABLE != 0);
        let written = Vec::from_iter(written.map(|index| index as u32));
        written
            .iter()
            .for_each(|index| self.map(*index as usize, READABLE));
        self.flush();
        written
    }

    /// Shares pages copy-on-write with a new memory of the same size. If that is elastic, `self` is its template, and
    /// must never change again.
    pub fn share(&mut self, batch: &PageBatch, copy: &mut Self) -> Result<(), &'static str> {
        self.write_protect(batch);
        if let Some(elastic) = &mut copy.elastic {
            elastic.template = Some(self.retired.clone());
        }
        for index in batch.indices().filter(|index| self.is_used(*index)) {
            copy.ensure_table(index / ENTRIES).ok_or(NO_MEMORY)?;
            invariant!(!copy.is_used(index), "the clone's memory is not new");
            copy.replace(index, self.page(index).clone());
            copy.map(index, READABLE);
        }
        Ok(())
    }

    /// Frees pages; they read as zeros afterwards.
    pub fn discard(&mut self, numbers: impl Iterator<Item = u32>) {
        let mut discarded = Vec::new();
        for index in numbers.map(|number| number as usize) {
            discarded.push(self.replace(index, GuestPage::Unused));
            self.map(index, 0);
        }
        self.flush();
    }

    /// Gives up the reservation of `count` unused pages, so that the host can use that memory. A later call with a
    /// lower `count` tries to reserve the pages again. If that fails, each page is reserved when it is first used.
    pub fn set_ballooned_pages(&mut self, count: usize) {
        if self.is_elastic() {
            return self.settle();
        }
        self.reserve(
            self.page_count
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
        let mut swept = SweepProgress::default();
        let mut batch = Vec::new();
        let start =
            (from as usize / ENTRIES..self.tables.len()).find(|it| self.tables[*it].is_some());
        let start = (start.unwrap_or(self.tables.len()) * ENTRIES).max(from as usize);

        for index in start..self.tables.len() * ENTRIES {
            if (index - start) as u64 == SCANNED_MAX
                || batch.len() == mode.batch_size() / BATCH_DIVISOR
            {
                swept.next = Some(index as u64);
                break;
            }
            if self.unshared_frame(index).is_none() {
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
                let page = self.unshared_frame(index);
                swept.done += u64::from(page.is_some_and(Page::try_migrate_up));
                self.map(index, entry & (READABLE | WRITABLE));
            }
        }

        swept
    }

    fn compress(&mut self, index: usize, compressor: &mut Compressor) -> Option<()> {
        // SAFETY: the page is not shared, and the vCPUs have flushed it from their TLBs.
        let page = unsafe { &*self.frame(index)?.as_mut_ptr().cast::<PageBytes>() };
        self.replace(
            index,
            GuestPage::Compressed(Arc::new(compressor.store(page)?)),
        );
        self.reserve(self.reserved - 1)
    }

    /// Reads a page that has no frame.
    #[inline(never)]
    fn read_absent(&self, index: usize, offset: usize, into: &mut [u8]) {
        let GuestPage::Compressed(stored) = self.page(index) else {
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
        let mut steps = 0;
        // A clone starts with a reservation for every page.
        while !self.is_elastic() && self.reserved + self.compressed <= self.page_count {
            if page::source::try_reserve_for_restore() {
                self.reserved += 1;
                break;
            }
            if laps == 4 {
                if self.reserved <= self.present {
                    return None;
                }
                break;
            }

            let mode = SweepMode::Compress {
                level: CompressionLevel::Fast,
                age: u64::from(laps < 3 && steps < COLD_STEPS_MAX),
            };
            steps += 1;
            let next = self.sweep(mode, self.clock_hand).next;
            self.clock_hand = next.unwrap_or(0);
            laps += u32::from(next.is_none());
        }

        let page = Page::allocate()?;
        if let GuestPage::Compressed(stored) = self.page(index) {
            // SAFETY: the page is new.
            stored.read(unsafe { &mut *page.as_mut_ptr().cast() });
        }
        self.replace(index, GuestPage::Present(Arc::new(page)))
            .map(drop)
    }

    fn entry(&self, index: usize) -> u64 {
        self.table(index)
            .map_or(0, |it| it.entries()[index % ENTRIES].load(Relaxed))
    }

    /// Writes a page table entry. If the processor sets the accessed bit at the same time, that bit may be lost. This
    /// only makes the page seem less recently used.
    fn set_entry(&self, index: usize, entry: u64) {
        if let Some(table) = self.table(index) {
            table.entries()[index % ENTRIES].store(entry, Release);
        }
    }
}

impl Drop for GuestMemory {
    fn drop(&mut self) {
        (0..ENTRIES).for_each(|index| self.upper_levels.write_u64(8 * index, 0));
        self.flush();
        *self.retired.lock() = RetiredPages {
            tables: core::mem::take(&mut self.tables),
            reserved: self.reserved + SPARE,
            _template: self.elastic.take().and_then(|it| it.template),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fork(memory: &mut GuestMemory) -> GuestMemory {
        let mut copy = GuestMemory::new(memory.size_bytes()).unwrap();
        for batch in memory.batches(false) {
            memory.share(&batch, &mut copy).unwrap();
        }
        copy
    }

    fn written(memory: &mut GuestMemory) -> Vec<u32> {
        let batches = memory.batches(true);
        batches
            .iter()
            .flat_map(|it| memory.write_protect(it))
            .collect()
    }

    #[test]
    fn memory_continues_above_the_hole_and_unused_parts_cost_no_work() {
        let mut memory = GuestMemory::new(600 << 30).unwrap();
        let end = 601 << 30;
        for address in [HOLE.start - 1, HOLE.end - 1, end - 1] {
            assert_eq!(memory.write(address, b"ab"), None);
        }
        assert_eq!(memory.on_fault(HOLE.start), None);
        memory.write(end - 2, b"ab").unwrap();
        assert_eq!(
            (compress(&mut memory, 0), memory.batches(false).len()),
            (1, 1)
        );
        let last = (end / 4096 - 1) as u32;
        assert_eq!(written(&mut memory), [last]);
        assert!(memory.batches(true).is_empty());
        assert_eq!(fork(&mut memory).read_array(end - 2), Some(*b"ab"));
        memory.discard([last, 3 << 18, u32::MAX].into_iter());
        assert_eq!(memory.read_array(end - 2), Some([0; 2]));
    }

    #[test]
    fn a_clone_shares_a_page_until_one_side_writes() {
        let mut first = GuestMemory::new(1 << 20).unwrap();
        first.write(4094, b"both").unwrap();
        let mut second = fork(&mut first);
        let entry = |memory: &GuestMemory| memory.entry(0);
        assert_eq!(
            (entry(&first), entry(&first) & WRITABLE),
            (entry(&second), 0)
        );
        first.write(4094, b"m").unwrap();
        second.write(4097, b"s").unwrap();
        assert_eq!(first.read_array(4093), Some(*b"\0moth"));
        assert_eq!(second.read_array(4093), Some(*b"\0bots"));
        assert_eq!(
            (written(&mut first), written(&mut second)),
            (vec![0], vec![1])
        );
        assert!(written(&mut first).is_empty());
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
        assert!(matches!(memory.page(1), GuestPage::Compressed(_)));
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
                first.used_page_numbers(&first.batches(false)[0]),
                written(&mut first),
                written(&mut first)
            ),
            (vec![0, 1], vec![0, 1], vec![])
        );
        let mut second = fork(&mut first);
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
