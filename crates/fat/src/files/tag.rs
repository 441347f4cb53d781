//! The tags of disk requests for files.

/// From the low bits up, a tag holds the slot, the kind and the mount number.
const SLOT_BITS: u32 = 16;
const MOUNT_SHIFT: u32 = 24;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum FileIoTag {
    /// A line of the cache.
    Line(usize),
    /// A write buffer.
    Write(usize),
    Flush,
}

impl FileIoTag {
    /// `mount` distinguishes requests of earlier mounts.
    pub(crate) const fn number(self, mount: u32) -> u64 {
        let (kind, slot) = match self {
            Self::Line(slot) => (0, slot),
            Self::Write(slot) => (1, slot),
            Self::Flush => (2, 0),
        };
        (mount as u64) << MOUNT_SHIFT | kind << SLOT_BITS | slot as u64 & 0xffff
    }

    /// Decodes the tag and its mount number; `None` if invalid.
    pub(crate) const fn parse(number: u64) -> Option<(Self, u32)> {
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
