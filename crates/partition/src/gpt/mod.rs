//! GUID partition tables (UEFI 2.10, 5.3).
//!
//! A disk has two copies of the table: the primary at its start and the backup at its end. A copy is trusted only if
//! its checksums match and its partitions are disjoint and within the disk.

mod emit;
mod guid;
mod header;
#[cfg(test)]
mod tests;

pub use emit::emit;
pub(crate) use emit::{copy_sectors, is_protective};
pub use guid::Guid;
pub use header::GptHeader;

use crate::limits::PARTITIONS_MAX;
use alloc::vec::Vec;
use rayos_base::crc32::crc32;
use rayos_base::disk::SECTOR_BYTES;
use rayos_base::fixed::Text;

/// The entry size in tables that RayOS writes.
const ENTRY_BYTES: usize = 128;
/// The entry count in tables that RayOS writes; other tools expect 128.
const ENTRIES: usize = 128;
/// Sectors of those entries.
pub(crate) const ENTRY_SECTORS: u64 = (ENTRIES * ENTRY_BYTES / SECTOR_BYTES) as u64;
/// Sectors before the first usable one: protective MBR, header and entries.
pub(crate) const PRIMARY_SECTORS: u64 = 2 + ENTRY_SECTORS;
/// Sectors after the last usable one: backup entries and header.
pub(crate) const BACKUP_SECTORS: u64 = 1 + ENTRY_SECTORS;
/// Bytes of a name in UTF-8; 36 UTF-16 units on the disk.
const NAME_BYTES: usize = 72;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GptPartition {
    pub kind: Guid,
    pub id: Guid,
    pub first: u64,
    pub sectors: u64,
    pub name: Text<NAME_BYTES>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PartitionTable {
    pub disk: Guid,
    /// At most `PARTITIONS_MAX`. On the heap, because it is short-lived and too large for the stack.
    pub partitions: Vec<GptPartition>,
}

/// The reason why a partition table is invalid.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum GptError {
    /// There is no GPT signature.
    #[error("there is no partition table")]
    Absent,
    #[error("the partition table's {name} is {value}")]
    Field { name: &'static str, value: u64 },
    /// A checksum does not match.
    #[error("the checksum of its {of} does not hold")]
    Checksum { of: &'static str },
    /// There are more than `PARTITIONS_MAX` partitions.
    #[error("it has more than {PARTITIONS_MAX} partitions")]
    TooMany,
    /// Two partitions share sectors.
    #[error("the partition at sector {first} overlaps another")]
    Overlap { first: u64 },
}

impl PartitionTable {
    /// Parses and validates the entry array that `header` describes.
    pub fn parse(header: &GptHeader, entries: &[u8]) -> Result<Self, GptError> {
        let bytes = header.entries_bytes();
        let entries = entries.get(..bytes).ok_or(GptError::Field {
            name: "length of the entries",
            value: bytes as u64,
        })?;
        if crc32(entries) != header.entries_crc {
            return Err(GptError::Checksum { of: "entries" });
        }
        let mut partitions = Vec::new();
        for entry in entries.chunks_exact(header.entry_bytes) {
            if let Some(partition) = parse_entry(entry, header)? {
                if partitions.len() == PARTITIONS_MAX {
                    return Err(GptError::TooMany);
                }
                partitions.push(partition);
            }
        }
        for (index, one) in partitions.iter().enumerate() {
            let others = partitions[index + 1..].iter();
            for other in others {
                let is_disjoint = one.first + one.sectors <= other.first
                    || other.first + other.sectors <= one.first;
                if !is_disjoint {
                    return Err(GptError::Overlap { first: other.first });
                }
            }
        }
        Ok(Self {
            disk: header.disk,
            partitions,
        })
    }

    pub fn find(&self, kind: Guid) -> Option<&GptPartition> {
        self.partitions.iter().find(|each| each.kind == kind)
    }
}

/// `None` for an entry that is not used.
fn parse_entry(bytes: &[u8], header: &GptHeader) -> Result<Option<GptPartition>, GptError> {
    let kind = Guid::read(bytes, 0);
    if kind == Guid::ZERO {
        return Ok(None);
    }
    let (first, last) = (read_u64(bytes, 32), read_u64(bytes, 40));
    let is_inside = first >= header.first_usable && last <= header.last_usable && first <= last;
    if !is_inside {
        return Err(GptError::Field {
            name: "first sector of a partition",
            value: first,
        });
    }
    let mut name = Text::new();
    let units = bytes[56..128].chunks_exact(2);
    let units = units.map(|unit| u16::from_le_bytes([unit[0], unit[1]]));
    for letter in char::decode_utf16(units.take_while(|unit| *unit != 0)) {
        let letter = letter.unwrap_or(char::REPLACEMENT_CHARACTER);
        let shown = if letter.is_control() { '?' } else { letter };
        // 36 UTF-16 units take up to 108 bytes in UTF-8; the excess is truncated.
        name.push_truncated(shown.encode_utf8(&mut [0; 4]));
    }
    Ok(Some(GptPartition {
        kind,
        id: Guid::read(bytes, 16),
        first,
        sectors: last - first + 1,
        name,
    }))
}

fn read_u32(bytes: &[u8], at: usize) -> u32 {
    bytes[at..]
        .first_chunk()
        .map_or(0, |bytes| u32::from_le_bytes(*bytes))
}

fn read_u64(bytes: &[u8], at: usize) -> u64 {
    bytes[at..]
        .first_chunk()
        .map_or(0, |bytes| u64::from_le_bytes(*bytes))
}
