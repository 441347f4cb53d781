//! The tags of disk requests for files.

/// Bits of the place; above them stands the kind, and above that the mount.
const SLOT_BITS: u32 = 16;
const MOUNT_SHIFT: u32 = 24;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FileIoTag {
    /// A line of the cache.
    Line(usize),
    /// A buffer of writes.
    Write(usize),
    Flush,
}

impl FileIoTag {
    /// `mount` tells requests of an earlier mount apart.
    pub const fn number(self, mount: u32) -> u64 {
        let (kind, slot) = match self {
            Self::Line(slot) => (0, slot),
            Self::Write(slot) => (1, slot),
            Self::Flush => (2, 0),
        };
        (mount as u64) << MOUNT_SHIFT | kind << SLOT_BITS | slot as u64 & 0xffff
    }

    /// The tag and its mount; `None` for a number that none has.
    pub const fn parse(number: u64) -> Option<(Self, u32)> {
        let slot = (number & 0xffff) as usize;
        let tag = match number >> SLOT_BITS & 0xff {
            0 => Self::Line(slot),
            1 => Self::Write(slot),
            2 => Self::Flush,
            _ => return None,
        };
        Some((tag, (number >> MOUNT_SHIFT) as u32))
    }
}
