//! Finds the parts of a kernel's ELF file that the kernel measures at boot.

use crate::field;
use core::ops::Range;

const PROGRAM_HEADER_BYTES: usize = 56;
const PT_LOAD: u32 = 1;
const PF_W: u8 = 2;

pub struct KernelSegments {
    /// The total size of the read-only segments.
    pub code_bytes: u64,
    /// Where the only writable segment is in the file.
    pub data: Range<u64>,
}

impl KernelSegments {
    /// Parses the start of the file, which must include the program headers.
    pub fn parse(start: &[u8]) -> Option<Self> {
        let header = start
            .get(..64)
            .filter(|it| it.starts_with(b"\x7fELF\x02\x01"))?;
        let number = |bytes, at| u64::from_le_bytes(field(bytes, at));
        let table = start.get(usize::try_from(number(header, 32)).ok()?..)?;
        let count = usize::from(u16::from_le_bytes(field(header, 56)));
        let entries = table.as_chunks::<PROGRAM_HEADER_BYTES>().0.get(..count)?;
        let mut code_bytes = 0_u64;
        let mut data = None;
        for entry in entries
            .iter()
            .filter(|it| it.starts_with(&PT_LOAD.to_le_bytes()))
        {
            let offset = number(entry, 8);
            let bytes = number(entry, 32);
            if entry[4] & PF_W == 0 {
                code_bytes = code_bytes.checked_add(bytes)?;
            } else if bytes > 0 && data.replace(offset..offset.checked_add(bytes)?).is_some() {
                return None;
            }
        }
        data.map(|data| Self { code_bytes, data })
    }
}
