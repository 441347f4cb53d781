//! The region of a disk's log partition reserved for one write-ahead log.

/// A log's region; a subsystem claims it in `SubsystemEntry::logs`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogArea {
    pub name: &'static str,
    /// The index of the first part; the partition has 32. A part assigned in a release is never reassigned, because the
    /// new log would find foreign records there.
    pub first: u64,
    pub parts: u64,
    /// Whether records may have up to `LOG_RECORD_BYTES_MAX`, rather than a few hundred bytes.
    pub is_large: bool,
}

impl LogArea {
    /// The journal of the volumes; every disk has one.
    pub const VOLUMES: Self = Self::large("volumes", 0, 4);
    pub const AUDIT: Self = Self::small("audit", 4, 8);
    /// The kernel's own messages.
    pub const MESSAGES: Self = Self::small("messages", 12, 4);
    /// Parts from this index on hold no log until the subsystem that claims them opens it.
    pub const FREE_FIRST: u64 = 16;
    pub const PARTS: u64 = 32;

    pub const fn small(name: &'static str, first: u64, parts: u64) -> Self {
        Self {
            name,
            first,
            parts,
            is_large: false,
        }
    }

    pub const fn large(name: &'static str, first: u64, parts: u64) -> Self {
        Self {
            is_large: true,
            ..Self::small(name, first, parts)
        }
    }
}
