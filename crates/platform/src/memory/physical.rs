//! Access to physical memory through the direct map.

use super::layout::to_direct;
use core::sync::atomic::{AtomicU64, Ordering::*};

/// The end of the direct map. The entry code maps the first 4 GiB, and the kernel later replaces that mapping.
static MAPPED_END: AtomicU64 = AtomicU64::new(4 << 30);

pub(super) fn set_mapped_end(end: u64) {
    MAPPED_END.store(end, Release);
}

/// Reads memory that the firmware or boot loader has left: tables, command line, memory
/// map.
///
/// Returns `None` if the range is not mapped. Its frames must not have been allocated. Boot reads such memory before it
/// frees any frames, and later reads only what `unmanaged_bytes` covers.
pub fn firmware_bytes(start: u64, length: usize) -> Option<&'static [u8]> {
    let end = start.checked_add(length as u64)?;
    if start == 0 || end > MAPPED_END.load(Acquire) {
        return None;
    }
    // SAFETY: the range is mapped and readable, and nobody writes to it while the
    // caller reads: it belongs to the firmware or to the loader, which have ended.
    Some(unsafe { core::slice::from_raw_parts(to_direct(start) as *const u8, length) })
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
}
