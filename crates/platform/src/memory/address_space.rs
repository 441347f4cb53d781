//! The kernel's page tables. Only firmware gets writable, executable pages.

use super::frames::{FrameAllocator, FramePurpose};
use super::layout::{HUGE_PAGE_BYTES, PAGE_BYTES, to_direct};
use super::{MemoryError, MemoryMap, physical};
use core::ops::Range;
use core::sync::atomic::{AtomicU64, Ordering::SeqCst};
use x86_64::registers::control::{Cr3, Cr3Flags};
use x86_64::structures::paging::page_table::PageTableEntry;
use x86_64::structures::paging::{PageTableFlags as Flags, PhysFrame};
use x86_64::{PhysAddr, VirtAddr};

/// The protection and cache mode of a page.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PageProtection {
    Read,
    Write,
    Execute,
    /// Device registers: uncached.
    Device,
    /// Frame buffer: write-combining.
    Framebuffer,
}

impl PageProtection {
    const fn flags(self) -> Flags {
        let base = Flags::PRESENT.union(Flags::GLOBAL);
        let data = base.union(Flags::NO_EXECUTE);
        match self {
            Self::Read => data,
            Self::Write => data.union(Flags::WRITABLE),
            Self::Execute => base,
            Self::Device => data
                .union(Flags::WRITABLE)
                .union(Flags::NO_CACHE)
                .union(WRITE_THROUGH),
            // The write-through flag on its own selects entry 1 of the page attribute table. That entry is set to
            // write-combining if the processor supports it.
            Self::Framebuffer => data.union(Flags::WRITABLE).union(WRITE_THROUGH),
        }
    }
}

/// The bits of an entry that hold its frame.
pub(super) const FRAME_MASK: u64 = 0x000f_ffff_ffff_f000;
const WRITE_THROUGH: Flags = Flags::WRITE_THROUGH;
/// The flags of an entry that points to another table. They permit everything; only leaf entries restrict access.
const LINK: Flags = Flags::PRESENT.union(Flags::WRITABLE);

pub struct AddressSpace {
    root: u64,
}

impl AddressSpace {
    pub fn new(frames: &mut FrameAllocator) -> Result<Self, MemoryError> {
        Ok(Self {
            root: new_table(frames)?,
        })
    }

    /// Creates the tables for calls into the firmware. `share_kernel_half` completes them.
    ///
    /// All but the kernel's RAM is identity-mapped, and the MTRRs decide on caching, as before the boot. Firmware that
    /// uses memory which it has given away therefore faults. Its images mix code and data, so pages allow both.
    pub(super) fn for_firmware(
        frames: &mut FrameAllocator,
        map: &MemoryMap,
    ) -> Result<Self, MemoryError> {
        /// Covers the registers below 4 GiB, and what the firmware keeps at the end of RAM.
        const BYTES_AFTER_RAM: u64 = 4 << 30;
        let mut space = Self::new(frames)?;
        let mut start = 0;
        for ram in map.ram() {
            space.map_identity(frames, start..ram.start)?;
            start = ram.end;
        }
        space.map_identity(frames, start..start + BYTES_AFTER_RAM)?;
        Ok(space)
    }

    fn map_identity(
        &mut self,
        frames: &mut FrameAllocator,
        range: Range<u64>,
    ) -> Result<(), MemoryError> {
        // They are not global, so they leave the TLB with these tables.
        let flags = Flags::PRESENT | Flags::WRITABLE;
        let mut page = range.start.next_multiple_of(PAGE_BYTES);
        while page + PAGE_BYTES <= range.end {
            if page.is_multiple_of(HUGE_PAGE_BYTES) && page + HUGE_PAGE_BYTES <= range.end {
                self.link(frames, page, 2, page, flags | Flags::HUGE_PAGE)?;
                page += HUGE_PAGE_BYTES;
            } else {
                self.link(frames, page, 1, page, flags)?;
                page += PAGE_BYTES;
            }
        }
        Ok(())
    }

    pub const fn root_address(&self) -> u64 {
        self.root
    }

    /// Loads these tables on the running core.
    pub fn activate(&self) {
        let frame = PhysFrame::containing_address(PhysAddr::new(self.root));
        // SAFETY: boot calls this when the image, the direct map and the running
        // stack are mapped in these tables at their present addresses.
        unsafe { Cr3::write(frame, Cr3Flags::empty()) };
    }

    pub fn map(
        &mut self,
        frames: &mut FrameAllocator,
        address: u64,
        frame: u64,
        protection: PageProtection,
    ) -> Result<(), MemoryError> {
        self.link(frames, address, 1, frame, protection.flags())
    }

    /// Maps a 2 MiB page; both addresses must be aligned.
    pub fn map_huge(
        &mut self,
        frames: &mut FrameAllocator,
        address: u64,
        frame: u64,
        protection: PageProtection,
    ) -> Result<(), MemoryError> {
        let flags = protection.flags() | Flags::HUGE_PAGE;
        self.link(frames, address, 2, frame, flags)
    }

    fn link(
        &mut self,
        frames: &mut FrameAllocator,
        address: u64,
        level: u64,
        frame: u64,
        flags: Flags,
    ) -> Result<(), MemoryError> {
        let entry = self.entry(frames, address, level)?;
        if !entry.is_unused() {
            return Err(MemoryError::AlreadyMapped(address));
        }
        entry.set_addr(PhysAddr::new(frame), flags);
        Ok(())
    }

    /// Sets the protection of a program's page, and maps a zeroed frame if the page has no frame yet. Program pages are
    /// not global, so reloading CR3 flushes them from the TLB.
    pub fn populate(
        &mut self,
        frames: &mut FrameAllocator,
        address: u64,
        protection: PageProtection,
    ) -> Result<(), MemoryError> {
        let flags = protection.flags() - Flags::GLOBAL;
        let entry = self.entry(frames, address, 1)?;
        if entry.is_unused() {
            let frame = frames.allocate(FramePurpose::Programs)?;
            physical::zero(frame, PAGE_BYTES);
            entry.set_addr(PhysAddr::new(frame), flags);
        } else {
            entry.set_flags(flags);
        }
        Ok(())
    }

    /// Returns the empty page table entry for a 4 KiB page, for the caller to fill in.
    pub(super) fn vacant_entry(
        &mut self,
        frames: &mut FrameAllocator,
        address: u64,
    ) -> Result<&'static AtomicU64, MemoryError> {
        let entry = self.entry(frames, address, 1)?;
        if !entry.is_unused() {
            return Err(MemoryError::AlreadyMapped(address));
        }
        // SAFETY: an entry is a word, and tables are never freed.
        Ok(unsafe { AtomicU64::from_ptr(core::ptr::from_mut(entry).cast()) })
    }

    /// Unmaps a 4 KiB page and returns its frame. The caller must flush the TLBs of the other cores, which may still
    /// cache the translation.
    pub fn unmap(&mut self, frames: &mut FrameAllocator, address: u64) -> Result<u64, MemoryError> {
        let entry = self.entry(frames, address, 1)?;
        if entry.is_unused() {
            return Err(MemoryError::NotMapped(address));
        }
        let frame = entry.addr().as_u64();
        entry.set_unused();
        x86_64::instructions::tlb::flush(VirtAddr::new(address));
        Ok(frame)
    }

    /// Returns the entry for `address` at `level`, creating any missing tables on the way. Level 1 maps 4 KiB pages,
    /// and level 2 maps 2 MiB pages.
    fn entry(
        &mut self,
        frames: &mut FrameAllocator,
        address: u64,
        level: u64,
    ) -> Result<&mut PageTableEntry, MemoryError> {
        let mut table = self.root;
        for above in (level + 1..=4).rev() {
            // SAFETY: `table` is the root of this address space, or linked below it.
            let entry = unsafe { &mut *entry_at(table, index_at(address, above)) };
            if entry.is_unused() {
                entry.set_addr(PhysAddr::new(new_table(frames)?), LINK);
            }
            if entry.flags().contains(Flags::HUGE_PAGE) {
                return Err(MemoryError::AlreadyMapped(address));
            }
            table = entry.addr().as_u64();
        }
        // SAFETY: as above; `&mut self` makes the reference unique.
        Ok(unsafe { &mut *entry_at(table, index_at(address, level)) })
    }
}

/// Returns the first used entry in `pages` with its page size, and advances `pages` past that entry. Takes no lock.
pub(super) fn next_entry(pages: &mut Range<u64>) -> Option<(&'static AtomicU64, u64)> {
    let root = Cr3::read().0.start_address().as_u64();
    let mut table = root;
    let mut level = 4;
    while pages.start < pages.end {
        let index = index_at(pages.start, level);
        // SAFETY: an entry is a word, and tables are never freed.
        let entry = unsafe { AtomicU64::from_ptr(entry_at(table, index).cast()) };
        let value = entry.load(SeqCst);
        let bytes = PAGE_BYTES << (9 * (level - 1));
        if value != 0 && level > 1 && value & Flags::HUGE_PAGE.bits() == 0 {
            table = value & FRAME_MASK;
            level -= 1;
            continue;
        }
        pages.start = (pages.start | (bytes - 1)) + 1;
        if value != 0 {
            return Some((entry, bytes));
        }
        if index_at(pages.start, level) == 0 {
            table = root;
            level = 4;
        }
    }
    None
}

/// Copies the kernel's half of the running core's root table to `root`. The kernel adds entries as it runs.
///
/// # Safety
///
/// `root` is a root table that no core uses.
pub(crate) unsafe fn share_kernel_half(root: u64) {
    const KERNEL_ENTRIES: Range<usize> = 256..512;
    let current = Cr3::read().0.start_address().as_u64();
    for index in KERNEL_ENTRIES {
        // SAFETY: both are root tables, and the caller owns the one that is written.
        unsafe { entry_at(root, index).write(entry_at(current, index).read()) };
    }
}

fn entry_at(table: u64, index: usize) -> *mut PageTableEntry {
    (to_direct(table) as *mut PageTableEntry).wrapping_add(index)
}

const fn index_at(address: u64, level: u64) -> usize {
    (address >> (12 + 9 * (level - 1)) & 0x1ff) as usize
}

fn new_table(frames: &mut FrameAllocator) -> Result<u64, MemoryError> {
    let frame = frames.allocate(FramePurpose::PageTables)?;
    physical::zero(frame, PAGE_BYTES);
    Ok(frame)
}

/// The translation of an address.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Translation {
    pub physical: u64,
    pub is_writable: bool,
    pub is_executable: bool,
    /// The page was written through this address.
    pub is_dirty: bool,
    /// Bytes from `physical` to the end of its page.
    pub bytes_left: u64,
}

/// Walks the page tables of the running core. Takes no lock, so it works in fault handlers
/// and on the boot loader's tables.
pub fn translate(address: u64) -> Option<Translation> {
    let (root, _) = Cr3::read();
    let mut table = root.start_address().as_u64();
    let mut is_writable = true;
    let mut is_executable = true;

    for level in (1..=4).rev() {
        // SAFETY: the tables in use are mapped in the direct map; entries are
        // words that are read whole.
        let entry = unsafe { &*entry_at(table, index_at(address, level)) };
        let flags = entry.flags();
        if !flags.contains(Flags::PRESENT) {
            return None;
        }

        is_writable &= flags.contains(Flags::WRITABLE);
        is_executable &= !flags.contains(Flags::NO_EXECUTE);

        let bytes = PAGE_BYTES << (9 * (level - 1));
        if level == 1 || flags.contains(Flags::HUGE_PAGE) {
            let offset = address % bytes;
            let physical = entry.addr().as_u64() / bytes * bytes + offset;
            return Some(Translation {
                physical,
                is_writable,
                is_executable,
                is_dirty: flags.contains(Flags::DIRTY),
                bytes_left: bytes - offset,
            });
        }

        table = entry.addr().as_u64();
    }
    None
}

/// Whether every byte of the range is mapped.
pub fn is_mapped(start: u64, bytes: u64) -> bool {
    let Some(end) = start.checked_add(bytes) else {
        return false;
    };
    let mut address = start;
    while address < end {
        match translate(address) {
            Some(page) => address = address.saturating_add(page.bytes_left),
            None => return false,
        }
    }
    true
}

/// Sets entry 1 of the page attribute table to write-combining on this core.
pub fn allow_write_combining() {
    const PAGE_ATTRIBUTES: u32 = 0x277;
    const WRITE_COMBINING: u64 = 1;
    let has_attributes = core::arch::x86_64::__cpuid(1).edx & 1 << 16 != 0;
    if has_attributes {
        let mut register = x86_64::registers::model_specific::Msr::new(PAGE_ATTRIBUTES);
        // SAFETY: CPUID reports the register; no kernel page uses entry 1 yet.
        unsafe {
            let value = register.read();
            register.write(value & !0xff00 | WRITE_COMBINING << 8);
        }
    }
}

/// Maps all RAM at `DIRECT_BASE`, and returns its size. Pages are writable unless they are in `read_only`.
///
/// Nothing else is mapped: the processor reads write-back pages speculatively, a page must not have two memory types,
/// and a huge page must not span several (Intel SDM 3A, 13.12.4 and 13.11.9).
pub fn map_direct(
    space: &mut AddressSpace,
    frames: &mut FrameAllocator,
    map: &MemoryMap,
    read_only: &[core::ops::Range<u64>],
) -> Result<u64, MemoryError> {
    let mut mapped_bytes = 0;
    for ram in map.ram() {
        let first = ram.start.next_multiple_of(PAGE_BYTES);
        let mut page = first;
        while page + PAGE_BYTES <= ram.end {
            let huge_end = page + HUGE_PAGE_BYTES;
            let fits_huge = page.is_multiple_of(HUGE_PAGE_BYTES) && huge_end <= ram.end;
            let protection = if read_only.iter().any(|it| it.contains(&page)) {
                PageProtection::Read
            } else {
                PageProtection::Write
            };

            let mut bounds = read_only.iter().flat_map(|it| [it.start, it.end]);
            if fits_huge && bounds.all(|it| it <= page || huge_end <= it) {
                space.map_huge(frames, to_direct(page), page, protection)?;
                page = huge_end;
                continue;
            }

            space.map(frames, to_direct(page), page, protection)?;
            page += PAGE_BYTES;
        }
        mapped_bytes += page - first;
    }
    Ok(mapped_bytes)
}
