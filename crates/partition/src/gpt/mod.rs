//! GUID partition tables (UEFI 2.10, 5.3) and their headers (5.3.2).
//!
//! A disk has two copies of the table: the primary at its start and the backup at its end.
//!
//! A copy is trusted only if its checksums match, and its partitions lie within the disk and do not overlap.
//!
//! A table counts in the logical blocks of its disk. The types here count in sectors of 512 bytes.

use crate::limits::PARTITIONS_MAX;
use alloc::vec::Vec;
use rayos_base::crc32::crc32;
use rayos_base::disk::{DiskInfo, SECTOR_BYTES};
use rayos_base::fixed::Text;
use rayos_base::prng::Prng;

/// The entry size in tables that RayOS writes.
const ENTRY_BYTES: usize = 128;
/// The entry count in tables that RayOS writes; other tools expect 128.
const ENTRIES: usize = 128;
/// The number of sectors that `ENTRIES` entries occupy.
pub(crate) const ENTRY_SECTORS: u64 = (ENTRIES * ENTRY_BYTES / SECTOR_BYTES) as u64;
/// The size of the protective MBR, the header and the entries on a disk with 512-byte blocks.
pub(crate) const PRIMARY_SECTORS: u64 = 2 + ENTRY_SECTORS;
/// The size of the backup entries and the backup header. On any disk, they take this rounded up to whole blocks.
pub(crate) const BACKUP_SECTORS: u64 = 1 + ENTRY_SECTORS;
/// Maximum length of a partition name in UTF-8 bytes. On the disk, a name has 36 UTF-16 units.
const NAME_BYTES: usize = 72;

pub(crate) const SIGNATURE: &[u8; 8] = b"EFI PART";
pub(crate) const REVISION: u32 = 0x0001_0000;
/// The number of header bytes that the checksum covers.
pub(crate) const HEADER_BYTES: usize = 92;
pub(crate) const CRC_AT: usize = 16;
/// The maximum number of entries that a table may declare. Tables with fewer entries than usual are accepted.
const ENTRIES_MAX: u32 = 1024;
const ENTRY_BYTES_MAX: u32 = 1024;

/// The type of the protective MBR's partition, which covers the disk.
const PROTECTIVE: u8 = 0xee;
const PARTITION_AT: usize = 446;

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
    /// Up to `PARTITIONS_MAX` partitions. The list is short-lived and too large for the stack, so it is on the heap.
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
    #[error("checksum mismatch in its {of}")]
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
        let bytes = header.entry_array_len();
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

    pub fn find_by_kind(&self, kind: Guid) -> Option<&GptPartition> {
        self.partitions.iter().find(|each| each.kind == kind)
    }
}

/// Parses a partition entry. Returns `None` if the entry is unused.
fn parse_entry(bytes: &[u8], header: &GptHeader) -> Result<Option<GptPartition>, GptError> {
    let kind = Guid::read(bytes, 0);
    if kind == Guid::ZERO {
        return Ok(None);
    }
    let (first, last) = header.geometry.read_range(bytes, 32);
    let is_inside = first >= header.first_usable && last <= header.last_usable && first <= last;
    if !is_inside {
        return Err(GptError::Field {
            name: "first sector of a partition",
            value: first,
        });
    }
    let mut name = Text::new();
    let (units, _) = bytes[56..128].as_chunks();
    let units = units.iter().copied().map(u16::from_le_bytes);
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

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Guid([u8; 16]);

impl Guid {
    pub(crate) const ZERO: Self = Self([0; 16]);

    /// Builds a GUID from the five groups of its text form.
    pub(crate) const fn new(a: u32, b: u16, c: u16, d: u16, e: u64) -> Self {
        let a = a.to_le_bytes();
        let b = b.to_le_bytes();
        let c = c.to_le_bytes();
        let d = d.to_be_bytes();
        let e = e.to_be_bytes();
        Self([
            a[0], a[1], a[2], a[3], b[0], b[1], c[0], c[1], d[0], d[1], e[2], e[3], e[4], e[5],
            e[6], e[7],
        ])
    }

    pub(crate) fn generate(prng: &mut Prng) -> Self {
        let mut bytes = [0; 16];
        bytes[..8].copy_from_slice(&prng.next_u64().to_le_bytes());
        bytes[8..].copy_from_slice(&prng.next_u64().to_le_bytes());
        Self::from_random_bytes(bytes)
    }

    /// Builds a version 4 GUID (RFC 9562) from 16 random bytes.
    pub(crate) const fn from_random_bytes(mut bytes: [u8; 16]) -> Self {
        bytes[7] = bytes[7] & 0x0f | 0x40;
        bytes[8] = bytes[8] & 0x3f | 0x80;
        Self(bytes)
    }

    pub(crate) const fn to_bytes(self) -> [u8; 16] {
        self.0
    }

    pub fn read(bytes: &[u8], at: usize) -> Self {
        Self(bytes[at..].first_chunk().copied().unwrap_or_default())
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct GptHeader {
    geometry: GptGeometry,
    /// The sector of this header.
    pub my_lba: u64,
    pub first_usable: u64,
    pub last_usable: u64,
    pub disk: Guid,
    pub entries_at: u64,
    pub entries: usize,
    pub entry_bytes: usize,
    pub entries_crc: u32,
}

impl GptHeader {
    /// Parses the primary or backup header.
    pub fn parse(
        sector: &[u8; SECTOR_BYTES],
        geometry: GptGeometry,
        is_primary: bool,
    ) -> Result<Self, GptError> {
        let field = |name, value| Err(GptError::Field { name, value });
        if &sector[..8] != SIGNATURE {
            return Err(GptError::Absent);
        }

        let length = read_u32(sector, 12);
        if !(HEADER_BYTES as u32..=SECTOR_BYTES as u32).contains(&length) {
            return field("header length", u64::from(length));
        }
        let mut covered = *sector;
        covered[CRC_AT..CRC_AT + 4].fill(0);
        if crc32(&covered[..length as usize]) != read_u32(sector, CRC_AT) {
            return Err(GptError::Checksum { of: "header" });
        }

        let revision = read_u32(sector, 8);
        if revision >> 16 != REVISION >> 16 {
            return field("revision", u64::from(revision));
        }

        let entries = read_u32(sector, 80);
        let entry_bytes = read_u32(sector, 84);
        if !(1..=ENTRIES_MAX).contains(&entries) {
            return field("number of entries", u64::from(entries));
        }
        let is_usual = (ENTRY_BYTES as u32..=ENTRY_BYTES_MAX).contains(&entry_bytes);
        if !is_usual || !entry_bytes.is_power_of_two() {
            return field("entry length", u64::from(entry_bytes));
        }

        let (first_usable, last_usable) = geometry.read_range(sector, 40);
        let header = Self {
            geometry,
            my_lba: geometry.read_lba(sector, 24),
            first_usable,
            last_usable,
            disk: Guid::read(sector, 56),
            entries_at: geometry.read_lba(sector, 72),
            entries: entries as usize,
            entry_bytes: entry_bytes as usize,
            entries_crc: read_u32(sector, 88),
        };
        header.check(geometry.header_sector(is_primary), geometry.sectors)?;
        Ok(header)
    }

    fn check(&self, at: u64, sectors: u64) -> Result<(), GptError> {
        let field = |name, value| Err(GptError::Field { name, value });
        if self.my_lba != at {
            return field("own sector", self.my_lba);
        }
        if self.first_usable > self.last_usable || self.last_usable >= sectors {
            return field("last usable sector", self.last_usable);
        }
        let end = self.entries_at.saturating_add(self.entry_sectors());
        let is_free = end <= self.first_usable || self.entries_at > self.last_usable;
        if self.entries_at < self.geometry.entries_sector(true) || end > sectors || !is_free {
            return field("first sector of entries", self.entries_at);
        }
        Ok(())
    }

    pub const fn entry_array_len(&self) -> usize {
        self.entries * self.entry_bytes
    }

    pub(crate) const fn entry_sectors(&self) -> u64 {
        self.entry_array_len().div_ceil(SECTOR_BYTES) as u64
    }
}

/// The size and the logical block size of a disk, which determine where its tables are.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct GptGeometry {
    pub(crate) sectors: u64,
    block_sectors: u64,
}

impl GptGeometry {
    pub const fn new(sectors: u64, block_sectors: u64) -> Self {
        Self {
            sectors: sectors - sectors % block_sectors,
            block_sectors,
        }
    }

    pub(crate) const fn of(facts: &DiskInfo) -> Self {
        Self::new(facts.sectors, facts.block_sectors)
    }

    /// The length of the primary copy with the protective MBR, or of the backup copy.
    pub(crate) const fn table_sectors(self, is_primary: bool) -> u64 {
        ENTRY_SECTORS + self.block_sectors * if is_primary { 2 } else { 1 }
    }

    pub(crate) const fn table_bytes(self, is_primary: bool) -> usize {
        self.table_sectors(is_primary) as usize * SECTOR_BYTES
    }

    /// The first sector and the length of the primary or backup copy.
    pub(crate) const fn table_extent(self, is_primary: bool) -> (u64, u64) {
        let count = self.table_sectors(is_primary);
        (if is_primary { 0 } else { self.sectors - count }, count)
    }

    pub(crate) const fn header_sector(self, is_primary: bool) -> u64 {
        if is_primary {
            self.block_sectors
        } else {
            self.sectors - self.block_sectors
        }
    }

    const fn entries_sector(self, is_primary: bool) -> u64 {
        if is_primary {
            2 * self.block_sectors
        } else {
            self.table_extent(false).0
        }
    }

    /// Reads an LBA and returns the first sector of its block. One that overflows is beyond any disk.
    fn read_lba(self, bytes: &[u8], at: usize) -> u64 {
        read_u64(bytes, at).saturating_mul(self.block_sectors)
    }

    /// Reads a first and a last LBA, and returns the first and the last sector of that range.
    fn read_range(self, bytes: &[u8], at: usize) -> (u64, u64) {
        let last = self
            .read_lba(bytes, at + 8)
            .saturating_add(self.block_sectors - 1);
        (self.read_lba(bytes, at), last)
    }

    /// Writes the LBA of the block that contains `sector`.
    fn write_lba(self, bytes: &mut [u8], at: usize, sector: u64) {
        bytes[at..at + 8].copy_from_slice(&(sector / self.block_sectors).to_le_bytes());
    }
}

/// Fills `bytes` with one copy of the table.
pub fn emit(table: &PartitionTable, geometry: GptGeometry, is_primary: bool, bytes: &mut [u8]) {
    let bytes = &mut bytes[..geometry.table_bytes(is_primary)];
    bytes.fill(0);
    let entries_length = ENTRY_SECTORS as usize * SECTOR_BYTES;
    let block_bytes = geometry.block_sectors as usize * SECTOR_BYTES;
    let (entries_start, header_start) = if is_primary {
        (2 * block_bytes, block_bytes)
    } else {
        (0, entries_length)
    };
    if is_primary {
        emit_protective(
            geometry.sectors / geometry.block_sectors,
            &mut bytes[..SECTOR_BYTES],
        );
    }
    let entries = &mut bytes[entries_start..entries_start + entries_length];
    let (slots, _) = entries.as_chunks_mut::<ENTRY_BYTES>();
    for (partition, entry) in table.partitions.iter().zip(slots) {
        emit_entry(partition, geometry, entry);
    }
    let entries_crc = crc32(entries);
    let header = &mut bytes[header_start..header_start + SECTOR_BYTES];
    emit_header(table, geometry, is_primary, entries_crc, header);
}

/// Adapts the primary copy in `bytes` to a disk that was enlarged, and extends the last partition, which begins at
/// `first`, to `sectors`. Leaves the new primary or backup copy in `bytes`. Boot code and attributes stay as they are.
///
/// Returns `None` if the table is invalid or unusual, or covers the whole disk already.
pub(crate) fn extend(
    bytes: &mut [u8],
    geometry: GptGeometry,
    is_primary: bool,
    (first, sectors): (u64, u64),
) -> Option<()> {
    let block_bytes = geometry.block_sectors as usize * SECTOR_BYTES;
    let header = GptHeader::parse(bytes[block_bytes..].first_chunk()?, geometry, true).ok()?;
    let entries = 2 * block_bytes..geometry.table_bytes(true);
    let is_usual = header.entries_at == geometry.entries_sector(true)
        && (header.entries, header.entry_bytes) == (ENTRIES, ENTRY_BYTES);
    let table = PartitionTable::parse(&header, &bytes[entries.clone()]).ok()?;
    let is_last = table.partitions.iter().all(|it| it.first <= first);
    if !is_usual || !is_last || header.last_usable + 1 >= geometry.entries_sector(false) {
        return None;
    }

    let (slots, _) = bytes[entries.clone()].as_chunks_mut::<ENTRY_BYTES>();
    let entry = slots
        .iter_mut()
        .find(|it| Guid::read(*it, 0) != Guid::ZERO && geometry.read_lba(*it, 32) == first)?;
    geometry.write_lba(entry, 40, first + sectors - 1);
    let entries_crc = crc32(&bytes[entries.clone()]);
    if bytes[PARTITION_AT + 4] == PROTECTIVE {
        emit_protective(
            geometry.sectors / geometry.block_sectors,
            &mut bytes[..SECTOR_BYTES],
        );
    }

    let header_start = if is_primary {
        block_bytes
    } else {
        bytes.copy_within(entries.clone(), 0);
        entries.len()
    };
    let header = &mut bytes[header_start..header_start + block_bytes];
    header.fill(0);
    emit_header(&table, geometry, is_primary, entries_crc, header);
    Some(())
}

fn emit_header(
    table: &PartitionTable,
    geometry: GptGeometry,
    is_primary: bool,
    entries_crc: u32,
    header: &mut [u8],
) {
    header[..8].copy_from_slice(SIGNATURE);
    write_u32(header, 8, REVISION);
    write_u32(header, 12, HEADER_BYTES as u32);
    geometry.write_lba(header, 24, geometry.header_sector(is_primary));
    geometry.write_lba(header, 32, geometry.header_sector(!is_primary));
    geometry.write_lba(header, 40, geometry.table_sectors(true));
    geometry.write_lba(header, 48, geometry.entries_sector(false) - 1);
    header[56..72].copy_from_slice(&table.disk.0);
    geometry.write_lba(header, 72, geometry.entries_sector(is_primary));
    write_u32(header, 80, ENTRIES as u32);
    write_u32(header, 84, ENTRY_BYTES as u32);
    write_u32(header, 88, entries_crc);
    let crc = crc32(&header[..HEADER_BYTES]);
    write_u32(header, CRC_AT, crc);
}

fn emit_entry(partition: &GptPartition, geometry: GptGeometry, entry: &mut [u8]) {
    entry[..16].copy_from_slice(&partition.kind.0);
    entry[16..32].copy_from_slice(&partition.id.0);
    geometry.write_lba(entry, 32, partition.first);
    geometry.write_lba(entry, 40, partition.first + partition.sectors - 1);
    let name = partition.name.as_str().encode_utf16();
    for (unit, target) in name.zip(entry[56..128].as_chunks_mut().0) {
        *target = unit.to_le_bytes();
    }
}

/// Whether the disk starts with a protective MBR.
pub(crate) fn is_protective(disk: &[u8]) -> bool {
    disk.get(SECTOR_BYTES - 2..SECTOR_BYTES) == Some(&[0x55, 0xaa])
        && (0..4).any(|entry| disk[PARTITION_AT + 16 * entry + 4] == PROTECTIVE)
}

/// Writes the protective MBR, which marks the disk as used for legacy tools (5.2.3).
fn emit_protective(blocks: u64, record: &mut [u8]) {
    let covered = u32::try_from(blocks - 1).unwrap_or(u32::MAX);
    let entry = &mut record[PARTITION_AT..PARTITION_AT + 16];
    entry[..8].copy_from_slice(&[0, 0, 2, 0, PROTECTIVE, 0xff, 0xff, 0xff]);
    write_u32(entry, 8, 1);
    write_u32(entry, 12, covered);
    record[SECTOR_BYTES - 2..].copy_from_slice(&[0x55, 0xaa]);
}

fn write_u32(bytes: &mut [u8], at: usize, value: u32) {
    bytes[at..at + 4].copy_from_slice(&value.to_le_bytes());
}

#[cfg(test)]
mod tests;
