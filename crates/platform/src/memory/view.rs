//! A snapshot of memory usage, for reports.

use crate::limits::MEMORY_RANGES_MAX;
use rayos_base::fixed::Vec;

/// Memory usage by purpose.
#[derive(Clone, Debug, Default)]
pub struct MemoryView {
    /// Usable or reclaimable memory according to the memory map.
    pub total_bytes: u64,
    /// Reserved by the firmware.
    pub reserved_bytes: u64,
    pub free_bytes: u64,
    pub kernel_image_bytes: u64,
    /// The number of bytes guaranteed to the heap, which may grow larger. Table sizes are derived from this value.
    pub heap_bytes: u64,
    pub heap_mapped_bytes: u64,
    /// Memory that is reserved for the heap. It is not mapped yet, and does not count as free.
    pub heap_reserved_bytes: u64,
    pub heap_used_bytes: u64,
    pub heap_high_water_bytes: u64,
    /// Number of refused heap allocations.
    pub heap_refused: u64,
    pub page_tables_bytes: u64,
    pub stacks_bytes: u64,
    pub dma_bytes: u64,
    /// Memory and code of compiled programs.
    pub programs_bytes: u64,
    pub compressed_bytes: u64,
    /// The frame allocator's bitmap, and boot structures.
    pub other_bytes: u64,
    /// The size of the mapped device registers. They are not RAM, so `total_bytes` excludes them.
    pub mmio_mapped_bytes: u64,
    pub ranges: Vec<MemoryRangeView, MEMORY_RANGES_MAX>,
    pub mappings: Vec<MappingView, 32>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MemoryRangeView {
    pub start: u64,
    pub bytes: u64,
    /// The kind of range, such as `usable`, `reserved`, `acpi` or `kernel`.
    pub kind: &'static str,
}

/// An area of the kernel's address space.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MappingView {
    pub name: &'static str,
    pub start: u64,
    pub bytes: u64,
    pub is_writable: bool,
    pub is_executable: bool,
    pub page_bytes: u64,
}
