//! Access to physical memory through the direct map.

use super::address_space::is_mapped;
use super::layout::{DIRECT_BASE, HEAP_BASE, to_direct};
use super::owner::map_device;
use core::sync::atomic::{Ordering::Release, fence};

/// The size of the largest firmware table that is mapped on demand.
const TABLE_BYTES_MAX: u64 = 16 << 20;

/// Reads memory that the firmware or boot loader has left: tables, command line, memory
/// map.
///
/// Returns `None` if the range cannot be mapped. Its frames must not have been allocated. Boot reads such memory before
/// it frees any frames, and later reads only what `unmanaged_bytes` covers.
///
/// `init` removes everything but RAM from the direct map, so other bytes must be requested again after it.
pub fn firmware_bytes(start: u64, length: usize) -> Option<&'static [u8]> {
    let bytes = length as u64;
    if start == 0 || start.checked_add(bytes)? > HEAP_BASE - DIRECT_BASE {
        return None;
    }
    let address = if is_mapped(to_direct(start), bytes) {
        to_direct(start)
    } else if bytes <= TABLE_BYTES_MAX {
        // A reserved range may hold registers as well as tables, so it is mapped uncached.
        map_device(start, bytes, "firmware table").ok()?
    } else {
        return None;
    };
    // SAFETY: the range is mapped and readable, and nobody writes to it while the
    // caller reads: it belongs to the firmware or to the loader, which have ended.
    Some(unsafe { core::slice::from_raw_parts(address as *const u8, length) })
}

/// Reads a zero-terminated text of at most `length_max` bytes.
pub fn firmware_text(start: u64, length_max: usize) -> Option<&'static str> {
    let bytes = (1..=length_max)
        .map_while(|length| firmware_bytes(start, length))
        .find(|bytes| bytes.last() == Some(&0));
    let bytes = match bytes {
        Some([text @ .., _]) => text,
        _ => firmware_bytes(start, length_max)?,
    };
    core::str::from_utf8(bytes).ok()
}

/// Clears newly allocated frames.
pub(super) fn zero(start: u64, bytes: u64) {
    // SAFETY: the frames are mapped and belong to the caller alone.
    unsafe { core::ptr::write_bytes(to_direct(start) as *mut u8, 0, bytes as usize) };
    // Other cores walk the page tables at any time, so the zeroes must precede the entry that links the frames.
    fence(Release);
}
