//! Byte counts and hex dumps in reports.

use super::{Report, Value};
use core::fmt;

/// Bytes in one row of a dump.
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
        table.row(crate::cells! {
            offset, Value::Format(format_args!("{}", Hex(bytes))),
            Value::Format(format_args!("{}", Printable(bytes)))
        });
    }
}

struct Hex<'a>(&'a [u8]);

impl fmt::Display for Hex<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, byte) in self.0.iter().enumerate() {
            let blank = if index == 0 { "" } else { " " };
            write!(f, "{blank}{byte:02x}")?;
        }
        Ok(())
    }
}

struct Printable<'a>(&'a [u8]);

impl fmt::Display for Printable<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for byte in self.0 {
            let is_printable = byte.is_ascii_graphic() || *byte == b' ';
            let character = if is_printable { char::from(*byte) } else { '.' };
            write!(f, "{character}")?;
        }
        Ok(())
    }
}
