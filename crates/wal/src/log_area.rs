//! The part of a disk's log partition that one write-ahead log has to itself.

/// In the `logs` of an `Entry` it is a log of that subsystem.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogArea {
    pub name: &'static str,
    /// The partition has 32 parts. One that was given away in a release never goes to another
    /// log, which would find records there that it does not know.
    pub first: u64,
    pub parts: u64,
    /// Takes records of up to `LOG_RECORD_BYTES_MAX`; others are for some hundred bytes.
    pub is_large: bool,
}

impl LogArea {
    /// What became of volumes; every disk has one.
    pub const VOLUMES: Self = Self::large("volumes", 0, 4);
    pub const AUDIT: Self = Self::small("audit", 4, 8);
    /// The kernel's own messages.
    pub const MESSAGES: Self = Self::small("messages", 12, 4);
    /// Parts from that one on have no log before a subsystem that has asked for one opens it.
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
