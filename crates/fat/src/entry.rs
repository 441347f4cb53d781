//! One slot of a directory: an entry, a part of a long name, or free.

use crate::geometry::FatType;
use crate::name::{PART_UNITS, ShortName};
use crate::{put, u16_at};
use rayos_base::wall_time::{CalendarTime, WallTime};

pub(crate) const SLOT_BYTES: usize = 32;
pub(crate) const SLOTS_PER_SECTOR: usize = 16;
pub(crate) const DELETED: u8 = 0xe5;
pub(crate) const ATTRIBUTES_AT: usize = 11;

const READ_ONLY: u8 = 0x01;
const LABEL: u8 = 0x08;
const DIRECTORY: u8 = 0x10;
pub(crate) const ARCHIVE: u8 = 0x20;
/// The offset of the creation time's fraction. Invalid values in this field and in the last access date form the
/// `MOVING` mark, which means that the source entry of a move may still exist.
const CREATION_FRACTION_AT: usize = 13;
const ACCESSED_AT: usize = 18;
const MODIFIED_AT: usize = 24;
const MOVING: (u8, u16) = (0xff, 0xffff);
const LONG: u8 = 0x0f;
const LAST_PART: u8 = 0x40;
/// Offsets of the UTF-16 code units in a long name slot.
const UNITS_AT: [usize; PART_UNITS] = [1, 3, 5, 7, 9, 14, 16, 18, 20, 22, 24, 28, 30];

/// A FAT modification time, with a resolution of two seconds. RayOS uses UTC.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FatTimestamp {
    pub date: u16,
    pub time: u16,
}

impl FatTimestamp {
    /// 1980-01-01 00:00; used when the time is unknown.
    pub const EPOCH: Self = Self {
        date: 0x0021,
        time: 0,
    };

    pub fn from_wall_time(time: WallTime) -> Self {
        let at = time.to_calendar();
        let Some(year) = at.year.checked_sub(1980).filter(|year| *year < 128) else {
            return Self::EPOCH;
        };
        Self {
            date: year << 9 | u16::from(at.month) << 5 | u16::from(at.day),
            time: u16::from(at.hour) << 11 | u16::from(at.minute) << 5 | u16::from(at.second / 2),
        }
    }

    /// Converts the timestamp to wall time. Returns `None` for an invalid date.
    pub fn to_wall_time(self) -> Option<WallTime> {
        WallTime::from_calendar(&CalendarTime {
            year: 1980 + (self.date >> 9),
            month: (self.date >> 5 & 0xf) as u8,
            day: (self.date & 0x1f) as u8,
            hour: (self.time >> 11) as u8,
            minute: (self.time >> 5 & 0x3f) as u8,
            second: 2 * (self.time & 0x1f) as u8,
        })
    }
}

impl core::fmt::Display for FatTimestamp {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        let year = self.date >> 9;
        let month = self.date >> 5 & 0xf;
        let day = self.date & 0x1f;
        let hour = self.time >> 11;
        let minute = self.time >> 5 & 0x3f;
        let year = year + 1980;
        write!(f, "{year}-{month:02}-{day:02} {hour:02}:{minute:02}")
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum DirectorySlot {
    /// This slot and all later ones are unused.
    End,
    Free,
    /// A volume label, or an unknown type.
    Other,
    Long(LongEntry),
    Short(ShortEntry),
}

/// One part of a long name. Parts are stored in reverse order.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct LongEntry {
    pub number: u8,
    pub is_last: bool,
    pub checksum: u8,
    pub units: [u16; PART_UNITS],
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct ShortEntry {
    pub name: ShortName,
    /// Whether the base name and the extension are shown in lower case.
    pub lower: (bool, bool),
    pub is_directory: bool,
    pub is_read_only: bool,
    pub first: u32,
    pub size: u32,
    pub timestamp: FatTimestamp,
    /// Whether a move was interrupted, so that the source entry may still exist.
    pub is_moving: bool,
}

impl DirectorySlot {
    pub(crate) fn parse(bytes: &[u8; SLOT_BYTES], kind: FatType) -> Self {
        let attributes = bytes[11];
        match bytes[0] {
            0 => Self::End,
            DELETED => Self::Free,
            _ if attributes & 0x3f == LONG => Self::Long(LongEntry::parse(bytes)),
            _ if attributes & LABEL != 0 => Self::Other,
            _ => Self::Short(ShortEntry::parse(bytes, kind)),
        }
    }
}

/// Sets or clears the `MOVING` mark.
pub(crate) fn set_moving(bytes: &mut [u8; SLOT_BYTES], is_moving: bool) {
    let is_marked = (bytes[CREATION_FRACTION_AT], u16_at(bytes, ACCESSED_AT)) == MOVING;
    let (fraction, accessed) = match (is_moving, is_marked) {
        (true, _) => MOVING,
        (false, true) => (0, u16_at(bytes, MODIFIED_AT)),
        (false, false) => return,
    };
    bytes[CREATION_FRACTION_AT] = fraction;
    put(bytes, ACCESSED_AT, &accessed.to_le_bytes());
}

impl LongEntry {
    fn parse(bytes: &[u8; SLOT_BYTES]) -> Self {
        Self {
            number: bytes[0] & 0x3f,
            is_last: bytes[0] & LAST_PART != 0,
            checksum: bytes[13],
            units: UNITS_AT.map(|at| u16_at(bytes, at)),
        }
    }

    pub(crate) fn emit(&self) -> [u8; SLOT_BYTES] {
        let mut bytes = [0; SLOT_BYTES];
        bytes[0] = self.number | if self.is_last { LAST_PART } else { 0 };
        bytes[11] = LONG;
        bytes[13] = self.checksum;
        for (at, unit) in UNITS_AT.iter().zip(self.units) {
            put(&mut bytes, *at, &unit.to_le_bytes());
        }
        bytes
    }
}

impl ShortEntry {
    pub(crate) const fn file(
        name: ShortName,
        first: u32,
        size: u32,
        timestamp: FatTimestamp,
    ) -> Self {
        Self {
            name,
            lower: (false, false),
            is_directory: false,
            is_read_only: false,
            first,
            size,
            timestamp,
            is_moving: false,
        }
    }

    pub(crate) const fn directory(name: ShortName, first: u32, timestamp: FatTimestamp) -> Self {
        Self {
            is_directory: true,
            ..Self::file(name, first, 0, timestamp)
        }
    }

    fn parse(bytes: &[u8; SLOT_BYTES], kind: FatType) -> Self {
        // On FAT12 and FAT16, some systems store other data in the high word.
        let upper = match kind {
            FatType::Fat32 => u16_at(bytes, 20),
            FatType::Fat12 | FatType::Fat16 => 0,
        };
        let mut name = [0; 11];
        name.copy_from_slice(&bytes[..11]);
        // A name that starts with 0xe5 is stored with 0x05 instead, because 0xe5 marks a free slot.
        if name[0] == 0x05 {
            name[0] = DELETED;
        }
        Self {
            name,
            lower: (bytes[12] & 0x08 != 0, bytes[12] & 0x10 != 0),
            is_directory: bytes[11] & DIRECTORY != 0,
            is_read_only: bytes[11] & READ_ONLY != 0,
            first: u32::from(upper) << 16 | u32::from(u16_at(bytes, 26)),
            size: crate::u32_at(bytes, 28),
            timestamp: FatTimestamp {
                date: u16_at(bytes, 24),
                time: u16_at(bytes, 22),
            },
            is_moving: (bytes[CREATION_FRACTION_AT], u16_at(bytes, ACCESSED_AT)) == MOVING,
        }
    }

    /// Encodes a new entry.
    pub(crate) fn emit(&self) -> [u8; SLOT_BYTES] {
        let mut bytes = [0; SLOT_BYTES];
        put(&mut bytes, 0, &self.name);
        bytes[11] = if self.is_directory {
            DIRECTORY
        } else {
            ARCHIVE
        };
        put(&mut bytes, 16, &self.timestamp.date.to_le_bytes());
        put(&mut bytes, 18, &self.timestamp.date.to_le_bytes());
        self.emit_contents(&mut bytes);
        bytes
    }

    /// Updates only the first cluster, size and modification time of an entry.
    pub(crate) fn emit_contents(&self, bytes: &mut [u8]) {
        put(bytes, 20, &((self.first >> 16) as u16).to_le_bytes());
        put(bytes, 22, &self.timestamp.time.to_le_bytes());
        put(bytes, 24, &self.timestamp.date.to_le_bytes());
        put(bytes, 26, &(self.first as u16).to_le_bytes());
        put(bytes, 28, &self.size.to_le_bytes());
    }
}
