//! Byte counts and hex dumps in reports.

use super::Report;
use core::fmt;

/// The number of bytes in one row of a hex dump.
const ROW_BYTES: usize = 16;

/// Displays as "1 byte" or "N bytes".
pub struct ByteCount(pub u64);

impl fmt::Display for ByteCount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            1 => f.write_str("1 byte"),
            count => write!(f, "{count} bytes"),
        }
    }
}

/// Adds a hex dump whose first byte has the offset `first`.
pub fn hex_dump_from(first: u64, bytes: &[u8], report: &mut Report) {
    let mut table = report.table("bytes", &["offset_address", "bytes", "text"]);
    for (row, bytes) in bytes.chunks(ROW_BYTES).enumerate() {
        let offset = first.saturating_add((row * ROW_BYTES) as u64);
        let hex = fmt::from_fn(|f| {
            write!(f, "{:02x}", bytes[0])?;
            bytes[1..].iter().try_for_each(|it| write!(f, " {it:02x}"))
        });
        let text = fmt::from_fn(|f| {
            bytes.iter().try_for_each(|byte| match byte {
                b' '..=b'~' => write!(f, "{}", char::from(*byte)),
                _ => f.write_str("."),
            })
        });
        table.row(crate::cells! { offset, format_args!("{hex}"), format_args!("{text}") });
    }
}
