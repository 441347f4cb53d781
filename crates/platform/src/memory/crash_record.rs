//! Memory that survives a restart, for the crash record of a panic.
//!
//! Firmware and boot loaders leave this memory alone on every boot path. They work below 14 MiB, load kernels at 16
//! MiB, and allocate everything else from the top of memory. With PVH, a large kernel may cover the usual address.
//! Every boot then uses the first free mebibyte after the kernel.

use super::frames::{FrameAllocator, FramePurpose};
use super::layout::to_direct;
use super::{MemoryRange, RangeKind};
use core::sync::atomic::{AtomicBool, AtomicU64, Ordering::*};

const MEBIBYTES: core::ops::Range<u64> = 15..48;
const BYTES: u64 = 16 << 10;

static START: AtomicU64 = AtomicU64::new(0);
static IS_FREE: AtomicBool = AtomicBool::new(false);

/// Reserves memory for the crash record by removing a range from the frame allocator. Does nothing if no suitable range
/// is free.
pub(super) fn reserve(frames: &mut FrameAllocator, ranges: &[MemoryRange], taken: [(u64, u64); 2]) {
    let is_usable = |range: &MemoryRange| range.kind == RangeKind::Usable;
    let is_free = |address: &u64| {
        let mut usable = ranges.iter().filter(|range| is_usable(range));
        usable.any(|range| range.start <= *address && address + BYTES <= range.end)
            && !taken
                .iter()
                .any(|(start, end)| *start < address + BYTES && address < end)
    };
    if let Some(start) = MEBIBYTES.map(|mebibyte| mebibyte << 20).find(is_free) {
        frames.take_range(start, start + BYTES, FramePurpose::Other);
        START.store(start, Release);
        IS_FREE.store(true, Release);
    }
}

/// Takes exclusive access to the crash record's memory until `release` is called.
pub fn take() -> Option<&'static mut [u8]> {
    let start = to_direct(START.load(Acquire));
    // SAFETY: the range is permanently mapped writable and was removed from the frame allocator; the flag ensures one
    // owner at a time.
    let memory = || unsafe { core::slice::from_raw_parts_mut(start as *mut u8, BYTES as usize) };
    IS_FREE.swap(false, AcqRel).then(memory)
}

pub fn release(_: &'static mut [u8]) {
    IS_FREE.store(true, Release);
}
