//! The segments of the kernel image, as placed by the linker script.

use super::address_space::PageProtection;
use rayos_base::boot_inputs::SizedDigest;
use rayos_base::symbols::{self, HEADER_BYTES};

unsafe extern "C" {
    static __rodata_start: u8;
    static __rodata_file_end: u8;
    static __rodata_end: u8;
    static __text_start: u8;
    static __text_file_end: u8;
    static __text_end: u8;
    static __data_start: u8;
    static __data_file_end: u8;
    static __data_end: u8;
    static __symbols_start: u8;
    static __symbols_end: u8;
}

/// Header of the symbol table, which xtask fills in after linking. The linker script reserves the rest of the table
/// according to the kernel's size.
#[used]
#[unsafe(link_section = ".rayos_symbols")]
static HEADER: [u8; HEADER_BYTES] = symbols::placeholder_header();

/// Returns the kernel's symbol table.
///
/// The table is located through the linker's addresses, because the compiler assumes that `HEADER` still has its
/// initial value.
pub fn symbols() -> &'static [u8] {
    // SAFETY: the two symbols delimit the section, which is mapped and never written.
    unsafe { between(&raw const __symbols_start, &raw const __symbols_end) }
}

/// Returns the loaded part of each read-only segment, in address order.
pub fn read_only_segments() -> [&'static [u8]; 2] {
    // SAFETY: each pair delimits the loaded part of a segment that is never written.
    unsafe {
        [
            between(&raw const __rodata_start, &raw const __rodata_file_end),
            between(&raw const __text_start, &raw const __text_file_end),
        ]
    }
}

/// Hashes the loaded part of the writable segment.
///
/// Call this before writing to any variable that has a non-zero initial value.
pub fn measure_data() -> SizedDigest {
    // SAFETY: the symbols delimit the loaded part of the segment. The slice does not outlive this call, during which
    // only this core runs and writes only to its stack.
    SizedDigest::of(unsafe { between(&raw const __data_start, &raw const __data_file_end) })
}

/// # Safety
///
/// The two linker symbols must enclose mapped bytes that are not written meanwhile.
unsafe fn between(start: *const u8, end: *const u8) -> &'static [u8] {
    // SAFETY: guaranteed by the caller.
    unsafe { core::slice::from_raw_parts(start, end as usize - start as usize) }
}

#[derive(Clone, Copy)]
pub struct Segment {
    pub name: &'static str,
    pub start: u64,
    pub end: u64,
    pub protection: PageProtection,
}

/// Returns the kernel's three segments, each of which has its own page permissions.
pub fn segments() -> [Segment; 3] {
    let segment = |name, start: *const u8, end: *const u8, protection| Segment {
        name,
        start: start as u64,
        end: end as u64,
        protection,
    };
    [
        segment(
            "rodata",
            &raw const __rodata_start,
            &raw const __rodata_end,
            PageProtection::Read,
        ),
        segment(
            "text",
            &raw const __text_start,
            &raw const __text_end,
            PageProtection::Execute,
        ),
        segment(
            "data",
            &raw const __data_start,
            &raw const __data_end,
            PageProtection::Write,
        ),
    ]
}
