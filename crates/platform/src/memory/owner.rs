//! The global memory state, and its interface for higher layers.

use super::address_space::{AddressSpace, PageProtection};
use super::frames::{FRAME_BYTES, FrameAllocator, FramePurpose};
use super::layout::{PAGE_BYTES, STACK_SLOT_BYTES, to_direct};
use super::registers::MmioMappings;
use super::stacks::{Stack, StackSlots};
use super::{MemoryError, MemoryMap, physical};
use core::sync::atomic::{AtomicU64, Ordering::Relaxed};
use rayos_base::late::LateInit;
use rayos_base::numa::NumaTopology;
use rayos_base::sync::IrqLock;

pub(super) struct Memory {
    pub frames: FrameAllocator,
    pub space: AddressSpace,
    pub slots: StackSlots,
    pub devices: MmioMappings,
    pub ranges: MemoryMap,
    pub direct_bytes: u64,
}

pub(super) static MEMORY: IrqLock<LateInit<Memory>> = IrqLock::new(LateInit::new());
static UNUSED_BYTES: AtomicU64 = AtomicU64::new(0);

pub(super) fn with<R>(body: impl FnOnce(&mut Memory) -> R) -> Option<R> {
    MEMORY.with(|memory| {
        let memory = memory.as_mut()?;
        let result = body(memory);
        UNUSED_BYTES.store(memory.frames.unused_bytes(), Relaxed);
        Some(result)
    })
}

/// Like `with`, for a `body` that can fail. Also fails if memory is not set up yet.
pub(super) fn try_with<R>(
    body: impl FnOnce(&mut Memory) -> Result<R, MemoryError>,
) -> Result<R, MemoryError> {
    with(body).unwrap_or(Err(MemoryError::NoUsableMemory))
}

/// Returns the total size of the frames that are available to the heap. Takes no lock.
pub(super) fn unused_bytes() -> u64 {
    UNUSED_BYTES.load(Relaxed)
}

/// Allocates uninitialised words for the heap's metadata. They are never freed.
pub(super) fn allocate_table(words: usize) -> Result<&'static mut [u64], MemoryError> {
    let count = (8 * words as u64).div_ceil(FRAME_BYTES);
    let run = try_with(|memory| {
        memory
            .frames
            .allocate_contiguous(count, 0, FramePurpose::Other)
    });
    let start = to_direct(run?);
    // SAFETY: the frames are mapped and permanently owned by the caller.
    Ok(unsafe { core::slice::from_raw_parts_mut(start as *mut u64, words) })
}

/// Allocates a zeroed stack with a guard below it. It is never freed.
pub fn allocate_stack(owner: &str, bytes: u64) -> Result<Stack, MemoryError> {
    invariant!(
        bytes < STACK_SLOT_BYTES,
        "a stack of {bytes} bytes leaves no guard"
    );
    try_with(|memory| {
        let Memory { frames, space, .. } = memory;
        let stack = memory.slots.allocate(owner, bytes);
        let stack = stack.ok_or(MemoryError::TableFull("stacks"))?;
        for page in (stack.bottom()..stack.top()).step_by(PAGE_BYTES as usize) {
            let frame = frames.allocate(FramePurpose::Stacks)?;
            physical::zero(frame, FRAME_BYTES);
            space.map(frames, page, frame, PageProtection::Write)?;
        }
        Ok(stack)
    })
}

/// Sets the owner of a reused stack.
pub fn rename_stack(stack: Stack, owner: &str) {
    with(|memory| memory.slots.set_owner(stack, owner));
}

/// Maps device registers. Fails if the range overlaps RAM.
pub fn map_device(physical: u64, bytes: u64, name: &'static str) -> Result<u64, MemoryError> {
    map_range((physical, bytes), name, PageProtection::Device)
}

fn map_range(
    range: (u64, u64),
    name: &'static str,
    protection: PageProtection,
) -> Result<u64, MemoryError> {
    try_with(|memory| {
        let start = range.0;
        let end = range.0.saturating_add(range.1);
        if memory
            .ranges
            .ram()
            .any(|it| it.start < end && start < it.end)
        {
            return Err(MemoryError::NoRegisters(start));
        }
        let Memory { frames, space, .. } = memory;
        memory.devices.map(space, frames, range, name, protection)
    })
}

/// A single one-byte device register.
pub struct ByteRegister {
    address: u64,
}

impl ByteRegister {
    pub fn map(physical: u64, name: &'static str) -> Result<Self, MemoryError> {
        map_device(physical, 1, name).map(|address| Self { address })
    }

    pub fn write(&mut self, value: u8) {
        // SAFETY: the page is mapped for this kernel's life and holds registers.
        unsafe { (self.address as *mut u8).write_volatile(value) };
    }
}

/// Maps the frame buffer.
pub fn map_framebuffer(physical: u64, bytes: u64) -> Result<&'static mut [u8], MemoryError> {
    let address = map_range(
        (physical, bytes),
        "framebuffer",
        PageProtection::Framebuffer,
    )?;
    // SAFETY: the range is permanently mapped writable; it holds only pixels. Of its two users, the early screen draws
    // only before the console exists, or after a panic has stopped it for ever.
    Ok(unsafe { core::slice::from_raw_parts_mut(address as *mut u8, bytes as usize) })
}

/// Enables NUMA: program pages then come from the node of the requesting core.
pub fn set_topology(topology: &NumaTopology, apic_ids: impl Iterator<Item = (usize, u32)>) {
    with(|memory| memory.frames.set_topology(topology.clone(), apic_ids));
}

pub fn free_bytes() -> u64 {
    with(|memory| memory.frames.free_bytes()).unwrap_or(0)
}

/// Returns the address of the root page table, which is needed to start the secondary cores.
pub fn root_page_table() -> u64 {
    with(|memory| memory.space.root_address()).unwrap_or(0)
}

/// Creates the page tables for calls into the firmware, and returns their root. They are never freed.
pub(crate) fn create_firmware_tables() -> Result<u64, MemoryError> {
    try_with(|memory| {
        let space = AddressSpace::for_firmware(&mut memory.frames, &memory.ranges)?;
        Ok(space.root_address())
    })
}

/// A page below 1 MiB from which secondary cores boot. They start with paging off, so the page is identity-mapped until
/// dropped.
pub struct TrampolinePage {
    physical: u64,
}

impl TrampolinePage {
    pub fn install(content: &[u8; PAGE_BYTES as usize]) -> Result<Self, MemoryError> {
        try_with(|memory| {
            let usable = memory.ranges.iter().filter(|range| range.is_usable_ram());
            let physical = usable
                .map(|range| {
                    (
                        range.start.max(PAGE_BYTES).next_multiple_of(PAGE_BYTES),
                        range.end.min(0x9_f000) / PAGE_BYTES * PAGE_BYTES,
                    )
                })
                .find(|(start, end)| start + PAGE_BYTES <= *end)
                .map(|(start, end)| start.max(0x8000.min(end - PAGE_BYTES)))
                .ok_or(MemoryError::NoFrames {
                    wanted_bytes: PAGE_BYTES,
                })?;
            // SAFETY: low memory is never allocated to anything else.
            unsafe { (to_direct(physical) as *mut [u8; PAGE_BYTES as usize]).write(*content) };
            memory.space.map(
                &mut memory.frames,
                physical,
                physical,
                PageProtection::Execute,
            )?;
            Ok(Self { physical })
        })
    }

    pub const fn physical_address(&self) -> u64 {
        self.physical
    }
}

impl Drop for TrampolinePage {
    fn drop(&mut self) {
        with(|memory| memory.space.unmap(&mut memory.frames, self.physical));
    }
}
