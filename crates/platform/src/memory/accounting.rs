//! Accounts for all memory by purpose, for reports.

use super::address_space::PageProtection;
use super::frames::FramePurpose;
use super::layout::{
    DEVICES_BASE, DIRECT_BASE, HEAP_BASE, HUGE_PAGE_BYTES, PAGE_BYTES, STACKS_BASE,
};
use super::owner::{Memory, with};
use super::view::{MappingView, MemoryRangeView, MemoryView};
use super::{MemoryRange, heap, heap_samples, image, programs};
use crate::limits::{MMIO_RANGES_MAX, STACK_SLOTS_MAX};
use rayos_base::fixed::Vec;
use rayos_base::metric::Usage;

/// Fills in the memory usage.
pub fn fill_view(view: &mut MemoryView) {
    let (heap_used_bytes, heap_high_water_bytes, heap_refused) = heap::usage();
    with(|memory| {
        let frames = &memory.frames;
        let reserved = memory.ranges.iter().filter(|range| !range.is_usable_ram());
        *view = MemoryView {
            total_bytes: frames.total_bytes(),
            reserved_bytes: reserved
                .map(MemoryRange::size_bytes)
                .fold(0, u64::saturating_add),
            free_bytes: frames.free_bytes(),
            kernel_image_bytes: frames.allocated_bytes(FramePurpose::Image),
            heap_bytes: heap::share_bytes(),
            heap_mapped_bytes: frames.allocated_bytes(FramePurpose::Heap),
            heap_reserved_bytes: frames.unused_bytes() - frames.free_bytes(),
            heap_used_bytes,
            heap_high_water_bytes,
            heap_refused,
            page_tables_bytes: frames.allocated_bytes(FramePurpose::PageTables),
            stacks_bytes: frames.allocated_bytes(FramePurpose::Stacks),
            dma_bytes: frames.allocated_bytes(FramePurpose::Dma),
            programs_bytes: frames.allocated_bytes(FramePurpose::Programs),
            compressed_bytes: frames.allocated_bytes(FramePurpose::Compressed),
            other_bytes: frames.allocated_bytes(FramePurpose::Other),
            mmio_mapped_bytes: memory.devices.mapped_bytes(),
            ranges: Vec::new(),
            mappings: Vec::new(),
        };

        for range in memory.ranges.iter() {
            let row = MemoryRangeView {
                start: range.start,
                bytes: range.size_bytes(),
                kind: range.kind.name(),
            };
            // Cannot fail: both lists have the same capacity.
            let _ = view.ranges.push(row);
        }
        add_mappings(memory, view);
    });
}

fn add_mappings(memory: &Memory, view: &mut MemoryView) {
    let area = |name, start, bytes, page_bytes| MappingView {
        name,
        start,
        bytes,
        is_writable: true,
        is_executable: false,
        page_bytes,
    };

    let segments = image::segments().map(|segment| MappingView {
        name: segment.name,
        start: segment.start,
        bytes: segment.end - segment.start,
        is_writable: segment.protection == PageProtection::Write,
        is_executable: segment.protection == PageProtection::Execute,
        page_bytes: PAGE_BYTES,
    });

    let stacks_bytes = memory.frames.allocated_bytes(FramePurpose::Stacks);
    let heap_page_bytes = if heap::extent_bytes() as u64 == HUGE_PAGE_BYTES {
        HUGE_PAGE_BYTES
    } else {
        PAGE_BYTES
    };
    let areas = [
        area("direct", DIRECT_BASE, memory.direct_bytes, HUGE_PAGE_BYTES),
        area("heap", HEAP_BASE, heap::mapped_bytes(), heap_page_bytes),
        area("stacks", STACKS_BASE, stacks_bytes, PAGE_BYTES),
        area(
            "devices",
            DEVICES_BASE,
            memory.devices.mapped_bytes(),
            PAGE_BYTES,
        ),
    ];

    for row in areas.into_iter().chain(segments) {
        // Cannot fail: the list has room for every row.
        let _ = view.mappings.push(row);
    }
}

/// Reports the usage of bounded tables.
pub fn visit_usages(visit: &mut dyn FnMut(&Usage)) {
    let (used, high_water, refused) = heap::usage();
    let usages = with(|memory| {
        let slots = memory.slots.used_count() as u64;
        let mapped = memory.devices.ranges().len() as u64;
        [
            Usage::of("HEAP_BYTES_MAX", (used + heap::free_bytes()) as usize)
                .used(used)
                .high_water(high_water)
                .refused(refused),
            usage!(STACK_SLOTS_MAX, used: slots, high_water: slots),
            usage!(MMIO_RANGES_MAX, used: mapped, high_water: mapped),
        ]
    });
    usages.iter().flatten().for_each(&mut *visit);
    visit(&heap_samples::usage());
    visit(&programs::usage());
}
