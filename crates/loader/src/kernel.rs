//! Maps the kernel's executable, and jumps to it.
//!
//! The page tables last only until the kernel has built its own, so nothing in them is read-only. Like the PVH
//! entry, they map the first 4 GiB, which hold all that the loader allocates.

use bootloader_api::config::Mapping;
use bootloader_api::info::{FrameBuffer, MemoryRegion};
use bootloader_api::{BootInfo, BootloaderConfig};
use core::arch::{naked_asm, x86_64::__cpuid};
use core::mem::MaybeUninit;
use core::ops::Range;
use elf::segment::ProgramHeader;
use elf::{ElfBytes, abi, endian::LittleEndian};
use rayos_boot::{Firmware, LoadError};
use x86_64::VirtAddr;
use x86_64::instructions::{interrupts, tables::lidt};
use x86_64::registers::control::{Cr0, Cr0Flags, Cr4, Cr4Flags, Efer, EferFlags};
use x86_64::structures::DescriptorTablePointer;

const DAMAGED: LoadError = LoadError::Damaged("the kernel");
const PAGE_BYTES: u64 = 4096;
const HUGE_PAGE_BYTES: u64 = 2 << 20;
const LOW_MEMORY: Range<u64> = 0..4 << 30;
/// The kernel's code model puts it into the last 2 GiB.
const KERNEL_BASE: u64 = 0xffff_ffff_8000_0000;
const PRESENT_WRITABLE: u64 = 0b11;
const HUGE: u64 = 1 << 7;
const NO_EXECUTE: u64 = 1 << 63;

/// Allocates `count` values that stay in place until the kernel has read them.
pub fn allocate_array<T>(
    firmware: &mut impl Firmware,
    count: usize,
    value: impl Fn() -> T,
) -> Result<&'static mut [T], LoadError> {
    let start = firmware
        .allocate(count * size_of::<T>())?
        .as_mut_ptr()
        .cast::<T>();
    // SAFETY: the memory is page-aligned, large enough and never freed, and each value is written before it is used.
    unsafe {
        (0..count).for_each(|index| start.add(index).write(value()));
        Ok(core::slice::from_raw_parts_mut(start, count))
    }
}

/// A kernel that is ready to start. Starting it needs no further memory.
pub struct Kernel {
    entry: u64,
    root_table: *mut u64,
    stack: Range<*mut u8>,
    direct_map: u64,
    info: &'static mut MaybeUninit<BootInfo>,
    screen: Option<FrameBuffer>,
}

impl Kernel {
    pub fn map(firmware: &mut impl Firmware, file: &'static [u8]) -> Result<Self, LoadError> {
        check_processor()?;
        let elf = ElfBytes::<LittleEndian>::minimal_parse(file).map_err(|_| DAMAGED)?;
        let config = config_of(&elf).ok_or(DAMAGED)?;
        let Some(Mapping::FixedAddress(direct_map)) = config.mappings.physical_memory else {
            return Err(DAMAGED);
        };

        let mut kernel = Self {
            entry: elf.ehdr.e_entry,
            root_table: allocate_array(firmware, 512, || 0)?.as_mut_ptr(),
            stack: firmware
                .allocate(config.kernel_stack_size as usize)?
                .as_mut_ptr_range(),
            direct_map,
            info: &mut allocate_array(firmware, 1, MaybeUninit::uninit)?[0],
            screen: None,
        };

        for segment in elf
            .segments()
            .ok_or(DAMAGED)?
            .iter()
            .filter(|it| it.p_type == abi::PT_LOAD)
        {
            let bytes = elf.segment_data(&segment).map_err(|_| DAMAGED)?;
            kernel.map_segment(firmware, &segment, bytes)?;
        }

        kernel.map_direct(firmware, LOW_MEMORY)?;
        kernel.map_physical(firmware, 0, LOW_MEMORY)?;

        // The jump to the kernel must be executable, and UEFI may have put it above 4 GiB.
        let code = enter as *const () as u64;
        for frame in [code, code + PAGE_BYTES].map(|it| it - it % HUGE_PAGE_BYTES) {
            kernel.set_entry(firmware, frame, 1, frame | HUGE)?;
        }
        Ok(kernel)
    }

    /// Adds physical memory to the kernel's direct map.
    pub fn map_direct(
        &mut self,
        firmware: &mut impl Firmware,
        range: Range<u64>,
    ) -> Result<(), LoadError> {
        self.map_physical(firmware, self.direct_map, range)
    }

    pub fn set_screen(
        &mut self,
        firmware: &mut impl Firmware,
        screen: FrameBuffer,
    ) -> Result<(), LoadError> {
        let pixels = screen.buffer().as_ptr_range();
        self.screen = Some(screen);
        self.map_physical(firmware, 0, pixels.start as u64..pixels.end as u64)
    }

    /// Maps a segment where it is in the file, unless zeros must follow it.
    fn map_segment(
        &mut self,
        firmware: &mut impl Firmware,
        segment: &ProgramHeader,
        mut bytes: &[u8],
    ) -> Result<(), LoadError> {
        let start = segment.p_vaddr;
        let end = start.checked_add(segment.p_memsz).ok_or(DAMAGED)?;
        if start < KERNEL_BASE || !(start | segment.p_offset).is_multiple_of(PAGE_BYTES) {
            return Err(DAMAGED);
        }
        if segment.p_memsz > segment.p_filesz {
            let copy = allocate_array(firmware, segment.p_memsz as usize, || 0)?;
            copy[..bytes.len()].copy_from_slice(bytes);
            bytes = copy;
        }
        for page in (start..end).step_by(PAGE_BYTES as usize) {
            self.set_entry(firmware, page, 0, bytes.as_ptr() as u64 + (page - start))?;
        }
        Ok(())
    }

    fn map_physical(
        &mut self,
        firmware: &mut impl Firmware,
        base: u64,
        range: Range<u64>,
    ) -> Result<(), LoadError> {
        let start = range.start - range.start % HUGE_PAGE_BYTES;
        (start..range.end)
            .step_by(HUGE_PAGE_BYTES as usize)
            .try_for_each(|frame| {
                self.set_entry(
                    firmware,
                    base.wrapping_add(frame),
                    1,
                    frame | HUGE | NO_EXECUTE,
                )
            })
    }

    /// Sets the entry for `address` in a page table (level 0) or a page directory (level 1).
    fn set_entry(
        &mut self,
        firmware: &mut impl Firmware,
        address: u64,
        level: u32,
        value: u64,
    ) -> Result<(), LoadError> {
        // SAFETY: each table has 512 entries and was allocated here. A huge page is never taken for a table, because
        // the small pages are mapped first.
        let entry = |table: *mut u64, level| unsafe {
            &mut *table.add((address >> (12 + 9 * level)) as usize % 512)
        };
        let mut table = self.root_table;
        for level in (level + 1..4).rev() {
            let entry = entry(table, level);
            if *entry == 0 {
                *entry =
                    allocate_array(firmware, 512, || 0_u64)?.as_mut_ptr() as u64 | PRESENT_WRITABLE;
            }
            table = (*entry & !PRESENT_WRITABLE) as *mut u64;
        }
        *entry(table, level) = value | PRESENT_WRITABLE;
        Ok(())
    }

    /// # Safety
    ///
    /// The firmware must have given up the machine, and `memory` must mark all allocations as the loader's.
    pub unsafe fn start(
        self,
        memory: &'static mut [MemoryRegion],
        acpi_root: Option<u64>,
        ramdisk: &'static [u8],
    ) -> ! {
        memory.sort_unstable_by_key(|it| it.start);
        let info = self.info.write(BootInfo::new(memory.into()));
        info.physical_memory_offset = Some(self.direct_map).into();
        info.framebuffer = self.screen.into();
        info.rsdp_addr = acpi_root.into();
        info.ramdisk_addr = (!ramdisk.is_empty())
            .then_some(ramdisk.as_ptr() as u64)
            .into();
        info.ramdisk_len = ramdisk.len() as u64;

        // SAFETY: `check_processor` found NX, and the new tables map `enter`, the stack and all that `info` points to.
        unsafe {
            // UEFI's exception handlers loop for ever. Without them, a kernel that faults before it has its own resets
            // the machine, which rolls an update back.
            interrupts::disable();
            lidt(&DescriptorTablePointer {
                limit: 0,
                base: VirtAddr::zero(),
            });
            Efer::update(|it| it.insert(EferFlags::NO_EXECUTE_ENABLE));
            Cr0::update(|it| it.insert(Cr0Flags::WRITE_PROTECT));
            // Loading CR3 would leave the firmware's global pages in the TLB.
            Cr4::update(|it| it.remove(Cr4Flags::PAGE_GLOBAL));
            enter(info, self.root_table, self.stack.end, self.entry)
        }
    }
}

fn config_of(elf: &ElfBytes<'_, LittleEndian>) -> Option<BootloaderConfig> {
    let section = elf.section_header_by_name(".bootloader-config").ok()??;
    BootloaderConfig::deserialize(elf.section_data(&section).ok()?.0).ok()
}

fn check_processor() -> Result<(), LoadError> {
    const NX: u32 = 1 << 20;
    let reason = if __cpuid(0x8000_0001).edx & NX == 0 {
        "the processor's NX bit is off; enable Execute Disable in the firmware's setup"
    } else if Cr4::read().contains(Cr4Flags::L5_PAGING) {
        "the firmware uses 5-level paging; disable it in the firmware's setup"
    } else {
        return Ok(());
    };
    Err(LoadError::Unsupported(reason))
}

/// # Safety
///
/// `root_table` must map this function where it is now.
#[unsafe(naked)]
unsafe extern "C" fn enter(
    info: *mut BootInfo,
    root_table: *mut u64,
    stack: *mut u8,
    entry: u64,
) -> ! {
    naked_asm!(
        "mov cr3, rsi",
        "mov rsp, rdx",
        "xor ebp, ebp",
        "push rbp",
        "jmp rcx"
    )
}
