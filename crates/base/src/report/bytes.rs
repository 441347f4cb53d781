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

/// Displays as "512 B" or "1.5 MiB".
pub struct ByteSize(pub u64);

impl fmt::Display for ByteSize {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const NAMES: [&str; 6] = ["KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
        let bytes = u128::from(self.0);
        if bytes < 1024 {
            return write!(f, "{bytes} B");
        }

        // Use the next unit if rounding reaches 1024: 1023.96 KiB is shown as 1.0 MiB.
        let mut power = bytes.ilog2() / 10;
        if bytes * 20 >= 20479 << (10 * power) {
            power += 1;
        }
        let unit = 1 << (10 * power);
        let tenths = (bytes * 10 + unit / 2) / unit;
        let name = NAMES[power as usize - 1];
        write!(f, "{}.{} {name}", tenths / 10, tenths % 10)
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
