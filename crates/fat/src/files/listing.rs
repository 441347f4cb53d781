//! Encoding of directory listings in an operation's buffer.

use crate::{FatEntry, FatTimestamp};
use rayos_base::fixed::Text;

/// The size of an entry's header, which holds the kind, size, date, time and name length.
const HEAD_BYTES: usize = 11;
pub(crate) const COLUMNS: [&str; 4] = ["name", "size_bytes", "kind", "modified"];
/// UTF-8 storage for a name of up to 255 UTF-16 code units.
pub type FileNameText = Text<768>;

/// One entry of a directory listing.
pub struct ListingRow<'a> {
    pub is_directory: bool,
    pub size: u32,
    pub timestamp: FatTimestamp,
    pub name: &'a str,
}

/// Appends an entry and returns the new length of the listing, or `None` if the entry does not fit.
pub(crate) fn push(buffer: &mut [u8], filled: usize, item: &FatEntry) -> Option<usize> {
    let name = FileNameText::format(format_args!("{}", item.name));
    let length = u16::try_from(name.len()).ok()?;
    let mut head = [0; HEAD_BYTES];
    head[0] = u8::from(item.is_directory);
    head[1..5].copy_from_slice(&item.size.to_le_bytes());
    head[5..7].copy_from_slice(&item.timestamp.date.to_le_bytes());
    head[7..9].copy_from_slice(&item.timestamp.time.to_le_bytes());
    head[9..].copy_from_slice(&length.to_le_bytes());
    let middle = filled.checked_add(HEAD_BYTES)?;
    let end = middle.checked_add(name.len())?;
    buffer.get_mut(filled..middle)?.copy_from_slice(&head);
    buffer
        .get_mut(middle..end)?
        .copy_from_slice(name.as_bytes());
    Some(end)
}

/// Decodes the directory entries in `bytes`.
pub fn parse_rows(mut bytes: &[u8]) -> impl Iterator<Item = ListingRow<'_>> {
    core::iter::from_fn(move || {
        let (head, rest) = bytes.split_first_chunk::<HEAD_BYTES>()?;
        let [kind, s0, s1, s2, s3, d0, d1, t0, t1, n0, n1] = *head;
        let length = usize::from(u16::from_le_bytes([n0, n1]));
        let (name, rest) = rest.split_at_checked(length)?;
        bytes = rest;
        Some(ListingRow {
            is_directory: kind != 0,
            size: u32::from_le_bytes([s0, s1, s2, s3]),
            timestamp: FatTimestamp {
                date: u16::from_le_bytes([d0, d1]),
                time: u16::from_le_bytes([t0, t1]),
            },
            name: core::str::from_utf8(name).ok()?,
        })
    })
}
