//! A write-ahead log in a region of a disk.
//!
//! Records are numbered from 1 on and gathered in batches of whole sectors. Every batch is
//! written to two circular copies behind two superblocks, so one damaged place loses nothing.
//! `docs/storage-log.md` has the format, the guarantees and what is not guaranteed.
//!
//! Limits: `LOG_BATCHES_MAX` batches in flight, `LOG_RECORD_BYTES_MAX` a record.
//! Invariants: sectors with durable records are not overwritten before the records are given
//! up; a token covers only what was flushed; space in front of a new head is reused only when
//! both superblocks have that head.
#![cfg_attr(target_os = "none", no_std)]
#![forbid(unsafe_code)]

extern crate alloc;
#[macro_use]
extern crate rayos_base;

mod area;
mod batch;
mod bytes;
mod close;
mod completions;
mod error;
mod fetch;
mod format;
pub mod header;
mod in_flight;
mod index;
mod log_area;
mod loss;
mod machine;
#[cfg(not(target_os = "none"))]
mod model;
mod reader;
mod recovery;
mod repair;
mod requests;
mod retention;
mod rules;
mod send;
pub mod superblock;
mod superblock_writer;
mod truncation;
mod verdict;
mod view;
mod walk;

#[cfg(test)]
mod tests;

pub use area::LogSetup;
pub use error::LogError;
pub use format::LogImage;
pub use log_area::LogArea;
pub use machine::Log;
#[cfg(not(target_os = "none"))]
pub use model::LogModel;
pub use reader::ReadEnd;
pub use verdict::{DamagedPart, LogDamage};
pub use view::{LogStateView, LogView, WalEvent};

use core::fmt;

/// The number of a record, from 1 on.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Lsn(pub u64);

/// Which of the logs of a machine it is; the highest byte of the tags of its requests.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogId(pub u8);

/// Says what is on the disk. Only a log makes one, and it is asked for anew behind
/// `truncate`, which gives numbers out a second time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Durable {
    through: u64,
}

impl LogId {
    /// From there on: those of the volumes, one a disk.
    const FIRST_VOLUME_LOG: u8 = LogArea::PARTS as u8;

    /// The log of a subsystem.
    pub const fn of(area: &LogArea) -> Self {
        Self(area.first as u8)
    }

    /// The log of the volumes on that disk.
    pub const fn of_volumes(disk: usize) -> Self {
        Self(Self::FIRST_VOLUME_LOG + disk as u8)
    }

    /// The disk whose log of the volumes it is.
    pub fn disk(self) -> Option<usize> {
        self.0.checked_sub(Self::FIRST_VOLUME_LOG).map(usize::from)
    }

    /// Whose answer it is, by the number of its tag.
    pub const fn of_tag(number: u64) -> Self {
        Self((number >> 56) as u8)
    }

    const fn tag(self, serial: u64) -> u64 {
        (self.0 as u64) << 56 | serial & (u64::MAX >> 8)
    }
}

impl Durable {
    /// Will that record be there after a power cut?
    pub const fn covers(&self, lsn: Lsn) -> bool {
        lsn.0 <= self.through
    }

    /// The last that it covers; number 0 for none.
    pub const fn through(&self) -> Lsn {
        Lsn(self.through)
    }
}

impl fmt::Display for Lsn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}
