//! Takes over memory management from the boot loader.

use super::address_space::{self, AddressSpace, PageProtection, translate};
use super::frames::{FrameAllocator, FramePurpose};
use super::layout::{PAGE_BYTES, to_direct};
use super::owner::{MEMORY, Memory, with};
use super::registers::MmioMappings;
use super::stacks::StackSlots;
use super::{
    MemoryError, MemoryMap, MemoryRange, RangeKind, crash_record, early_stack, heap, image,
};
use rayos_base::memory_settings::MemorySettings;

/// Memory below this address is never allocated. It holds firmware data and the page where cores start.
const LOW_MEMORY_END: u64 = 1 << 20;

/// Sets up the frame allocator and the kernel's page tables. Must run on the early stack, because the boot loader's
/// mappings end here.
pub fn init(ranges: &MemoryMap) -> Result<(), MemoryError> {
    let mut frames = start_frames(ranges)?;
    let mut space = AddressSpace::new(&mut frames)?;
    let read_only = image::segments().map(|segment| match segment.protection {
        PageProtection::Write => 0..0,
        _ => translate(segment.start).map_or(0..0, |page| {
            page.physical..page.physical + (segment.end - segment.start)
        }),
    });
    let direct_bytes = address_space::map_direct(&mut space, &mut frames, ranges, &read_only)?;
    map_image(&mut space, &mut frames)?;
    space.activate();
    let memory = Memory {
        frames,
        space,
        slots: StackSlots::new(),
        devices: MmioMappings::new(),
        ranges: ranges.clone(),
        direct_bytes,
    };
    MEMORY.with(|owner| owner.set(memory));
    Ok(())
}

/// Sets up the heap, after `init`.
pub fn start_heap(ranges: &[MemoryRange], settings: &MemorySettings) -> Result<(), MemoryError> {
    let total_bytes = ranges
        .iter()
        .filter(|it| it.is_usable_ram())
        .map(MemoryRange::size_bytes)
        .sum();
    heap::start(total_bytes, settings)
}

fn memory_end(ranges: &[MemoryRange]) -> u64 {
    ranges
        .iter()
        .filter(|range| range.is_usable_ram())
        .map(|range| range.end)
        .max()
        .unwrap_or(0)
}

/// Places the bitmap of the frame allocator in usable memory.
fn start_frames(ranges: &[MemoryRange]) -> Result<FrameAllocator, MemoryError> {
    const EARLY_MAP_END: u64 = 4 << 30;
    let count = FrameAllocator::words_for(memory_end(ranges));
    let bytes = (count * size_of::<u64>()) as u64;

    let image = image_frames();
    let usable = || ranges.iter().filter(|it| it.kind == RangeKind::Usable);
    let bitmap = usable()
        .map(|range| {
            let start = range.start.max(LOW_MEMORY_END).next_multiple_of(PAGE_BYTES);
            // If this range overlaps the kernel image, use only the part after the image.
            let is_shared = image.0 < range.end && range.start < image.1;
            (
                if is_shared { start.max(image.1) } else { start },
                range.end.min(EARLY_MAP_END),
            )
        })
        .find(|(start, end)| start + bytes <= *end)
        .ok_or(MemoryError::NoUsableMemory)?;

    // SAFETY: the range is usable memory, mapped by the entry's direct map, outside
    // the image; it is marked as taken below, before anything else is handed out.
    let words = unsafe { core::slice::from_raw_parts_mut(to_direct(bitmap.0) as *mut u64, count) };
    let mut frames = FrameAllocator::new(words);
    for range in usable() {
        frames.add_range(range.start, range.end);
    }

    frames.take_range(0, LOW_MEMORY_END, FramePurpose::Other);
    frames.take_range(bitmap.0, bitmap.0 + bytes, FramePurpose::Other);
    frames.take_range(image.0, image.1, FramePurpose::Image);
    crash_record::reserve(&mut frames, ranges, [image, (bitmap.0, bitmap.0 + bytes)]);
    Ok(frames)
}

/// The physical range of the kernel image, or an empty range if it is not contiguous. A boot loader that scatters the
/// image places it in memory that the kernel does not allocate from.
fn image_frames() -> (u64, u64) {
    let [first, _, last] = image::segments();
    match (translate(first.start), translate(last.end - PAGE_BYTES)) {
        (Some(start), Some(end))
            if end.physical == start.physical + (last.end - PAGE_BYTES - first.start) =>
        {
            (start.physical, end.physical + PAGE_BYTES)
        }
        _ => (0, 0),
    }
}

fn map_image(space: &mut AddressSpace, frames: &mut FrameAllocator) -> Result<(), MemoryError> {
    for segment in image::segments() {
        for page in (segment.start..segment.end).step_by(PAGE_BYTES as usize) {
            if page == early_stack::guard_page() {
                continue;
            }
            let old = translate(page).ok_or(MemoryError::NotMapped(page))?;
            space.map(frames, page, old.physical, segment.protection)?;
        }
    }
    Ok(())
}

/// Frees the boot loader's memory, which must not be accessed afterwards.
pub fn reclaim_loader_memory() {
    with(|memory| {
        let mut freed = 0;
        for range in memory
            .ranges
            .iter()
            .filter(|range| range.kind == RangeKind::Loader)
        {
            freed += memory
                .frames
                .add_range(range.start.max(LOW_MEMORY_END), range.end);
        }
        if freed == 0 {
            return;
        }
        // The kernel image may lie in boot loader memory, so mark its frames as allocated.
        for segment in image::segments() {
            for page in (segment.start..segment.end).step_by(PAGE_BYTES as usize) {
                if let Some(page) = translate(page) {
                    memory
                        .frames
                        .take_range(page.physical, page.physical + 1, FramePurpose::Image);
                }
            }
        }
    });
}
