//! Memory management; one of the two modules that may contain unsafe code.
//!
//! Everything is in `MEMORY`, behind one lock: the frame allocator, the kernel's address
//! space, and its areas (heap, stacks, devices). Every allocated frame is charged to a
//! purpose, so the rows of `mem` add up.

pub mod allocators;
mod backing;
mod buffers;
pub mod compression;
pub mod control;
pub mod frames;
pub mod guest;
pub mod heap_samples;
mod map;
mod shared;
pub mod sweep;
pub mod view;

#[cfg(target_os = "none")]
mod accounting;
#[cfg(target_os = "none")]
pub mod address_space;
#[cfg(target_os = "none")]
pub mod cores;
#[cfg(target_os = "none")]
pub mod crash_record;
#[cfg(target_os = "none")]
pub mod early_stack;
#[cfg(target_os = "none")]
mod explain;
#[cfg(target_os = "none")]
pub mod heap;
#[cfg(target_os = "none")]
pub mod image;
#[cfg(target_os = "none")]
pub mod instances;
#[cfg(target_os = "none")]
pub mod layout;
#[cfg(target_os = "none")]
pub mod native;
#[cfg(target_os = "none")]
mod owner;
#[cfg(target_os = "none")]
pub mod paging;
#[cfg(target_os = "none")]
pub mod physical;
#[cfg(target_os = "none")]
pub mod programs;
#[cfg(target_os = "none")]
pub mod registers;
#[cfg(target_os = "none")]
pub mod stacks;
#[cfg(target_os = "none")]
mod take_over;
#[cfg(target_os = "none")]
pub use accounting::{fill_view, visit_usages};
#[cfg(target_os = "none")]
pub use explain::{AddressKind, classify_address};
#[cfg(target_os = "none")]
pub(crate) use owner::create_firmware_tables;
#[cfg(target_os = "none")]
pub use owner::{
    ByteRegister, TrampolinePage, allocate_stack, free_bytes, map_device, map_framebuffer,
    rename_stack, root_page_table, set_topology,
};
#[cfg(target_os = "none")]
pub use registers::DeviceRegisters;
#[cfg(target_os = "none")]
pub use take_over::{init, reclaim_loader_memory, start_heap};

#[cfg(not(target_os = "none"))]
pub use backing::host::{free_bytes, read_as_device, write_as_device};
pub use buffers::{allocate_buffer, device_address_of, release_buffer};
pub use map::MemoryMap;
pub use shared::SharedMemory;

named_enum! {
    /// The type of a memory range, from the boot loader's map. Later kinds take precedence.
    #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
    pub enum RangeKind {
        Usable => "usable",
        /// Used by the boot loader; free after the kernel has taken over.
        Loader => "loader",
        Reserved => "reserved",
        Acpi => "acpi",
        Defective => "defective",
    }
}

/// A range of physical memory; `end` is exclusive.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MemoryRange {
    pub start: u64,
    pub end: u64,
    pub kind: RangeKind,
}

impl MemoryRange {
    pub const fn size_bytes(&self) -> u64 {
        self.end.saturating_sub(self.start)
    }

    /// Whether the range is usable, now or after the boot loader's memory is reclaimed.
    pub const fn is_usable_ram(&self) -> bool {
        matches!(self.kind, RangeKind::Usable | RangeKind::Loader)
    }
}

/// Returns the length of the memory at `start` that the kernel never allocates from, up to `length_max` bytes.
///
/// An address from the firmware may point anywhere, including into memory that the kernel has since reused.
pub fn unmanaged_bytes(ranges: &[MemoryRange], start: u64, length_max: usize) -> usize {
    let own = ranges
        .iter()
        .filter(|range| range.is_usable_ram() && range.end > start);
    let next = own.map(|range| range.start.saturating_sub(start)).min();
    next.map_or(length_max, |bytes| bytes.min(length_max as u64) as usize)
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum MemoryError {
    /// Not enough free frames, or not enough contiguous ones.
    #[error("out of memory: {} KiB not available; give the machine more memory", .wanted_bytes / 1024)]
    NoFrames { wanted_bytes: u64 },
    /// The named table is full.
    #[error("the table of {0} is full; see limits")]
    TableFull(&'static str),
    /// The address is already mapped.
    #[error("{0:#x} is already mapped")]
    AlreadyMapped(u64),
    #[error("{0:#x} is not mapped")]
    NotMapped(u64),
    /// The given register address is in RAM, or out of range.
    #[error("{0:#x} is not the address of a device register")]
    NoRegisters(u64),
    /// The boot loader's map has no usable memory.
    #[error("the memory map has no usable memory")]
    NoUsableMemory,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unmanaged_bytes_exclude_kernel_memory() {
        let range = |start, end, kind| MemoryRange { start, end, kind };
        let ranges = [
            range(0x1000, 0x2000, RangeKind::Usable),
            range(0x3000, 0x4000, RangeKind::Acpi),
            range(0x4000, 0x5000, RangeKind::Loader),
        ];
        let left = |start, length| unmanaged_bytes(&ranges, start, length);
        assert_eq!(left(0x3000, 16), 16);
        assert_eq!(left(0x3ff0, 0x4000), 16);
        assert_eq!(left(0, usize::MAX), 0x1000);
        for own in [0x1000, 0x1fff, 0x4000, 0x4fff] {
            assert_eq!(left(own, 16), 0, "{own:#x}");
        }
        assert_eq!(left(0x2000, 0x4000), 0x2000);
        assert_eq!(left(0x5000, 0x4000), 0x4000);
        assert_eq!(left(u64::MAX, usize::MAX), usize::MAX);
    }
}
