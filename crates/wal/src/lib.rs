//! A write-ahead log in a region of a disk.
//!
//! Records are numbered from 1 and grouped into batches of whole sectors. Every batch is written to two circular copies
//! that follow two superblocks, so damage in one location loses nothing. `docs/design/storage-log.md` has the format, the
//! guarantees and what is not guaranteed.
//!
//! [`Log::open`] starts recovery of the log that a [`LogSetup`] describes. [`Log::append`] returns the record's
//! [`Lsn`]; the caller runs [`Log::step`] and [`Log::on_done`] until a [`Durable`] token covers it.
//!
//! Limits: `LOG_BATCHES_MAX` batches in flight, `LOG_RECORD_BYTES_MAX` per record.
//! Invariants: sectors with durable records are not overwritten until the records are released; a `Durable` token
//! covers only flushed records; space before a new head is reused only once both superblocks have that head.
//!
//! # Example
//!
//! ```
//! use rayos_base::time::Instant;
//! use rayos_block::{region::DiskRegion, rig::RamDisks};
//! use rayos_wal::{Log, LogId, LogSetup};
//!
//! let mut io = RamDisks::new(&[1024]);
//! let region = DiskRegion { disk: 0, first: 0, sectors: 1024 };
//! let setup = LogSetup { id: LogId(0), region, batch_bytes: 2048, new_identity: None };
//! Log::format(&setup, 7, &mut |sector, bytes| {
//!     io.disks[0][sector as usize * 512..][..512].copy_from_slice(bytes);
//! }).unwrap();
//! let mut log = Log::open(&setup, &mut io).unwrap();
//! let mut run = |log: &mut Log| for _ in 0..1000 {
//!     log.step(Instant::ZERO, &mut io, &mut |_lsn, _recovered| {});
//!     if let Some(done) = io.complete_next() { log.on_done(Instant::ZERO, done) }
//! };
//! run(&mut log); // Recovery finds an empty log.
//!
//! let lsn = log.append(b"hello").unwrap();
//! assert!(!log.durable().covers(lsn));
//! run(&mut log);
//! assert!(log.durable().covers(lsn));
//! ```
#![cfg_attr(target_os = "none", no_std)]
#![forbid(unsafe_code)]
#![warn(unreachable_pub)]

extern crate alloc;
#[macro_use]
extern crate rayos_base;

mod area;
pub mod batch;
mod bytes;
mod epochs;
mod fetch;
pub mod limits;
mod machine;
#[cfg(not(target_os = "none"))]
mod model;
mod reader;
mod recovery;
mod repair;
mod requests;
pub mod superblock;
mod truncation;
mod view;
mod walk;

#[cfg(test)]
mod tests;

pub use area::LogArea;
pub use area::LogSetup;
pub use machine::LogError;
pub use machine::{Log, LogState};
#[cfg(not(target_os = "none"))]
pub use model::LogModel;
pub use reader::LogReadOutcome;
pub use recovery::{DamagedPart, LogDamage};
pub use superblock::LogImage;
pub use view::{LogView, WalEvent};

use core::fmt;

/// Log sequence number of a record, starting at 1.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Lsn(pub u64);

/// Identifies a log on this machine. The id is stored in the top byte of the tag of each disk request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogId(pub u8);

/// A proof that certain records are durable. Only a log can create one.
///
/// Get a new proof after `truncate`, because truncation reuses LSNs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Durable {
    through: u64,
}

impl LogId {
    /// The id of the first volume log. Each disk has one volume log.
    const FIRST_VOLUME_LOG: u8 = LogArea::PART_COUNT as u8;

    /// Returns the id of the log in `area`.
    pub const fn for_area(area: &LogArea) -> Self {
        Self(area.first as u8)
    }

    /// The volume log on `disk`.
    pub const fn for_volume_log(disk: usize) -> Self {
        Self(Self::FIRST_VOLUME_LOG + disk as u8)
    }

    /// The disk, if this is a volume log.
    pub fn disk(self) -> Option<usize> {
        self.0.checked_sub(Self::FIRST_VOLUME_LOG).map(usize::from)
    }

    /// The log that a request tag belongs to.
    pub const fn from_tag(number: u64) -> Self {
        Self((number >> 56) as u8)
    }

    const fn tag(self, serial: u64) -> u64 {
        (self.0 as u64) << 56 | serial & (u64::MAX >> 8)
    }
}

impl Durable {
    /// Whether record `lsn` survives a power cut.
    pub const fn covers(&self, lsn: Lsn) -> bool {
        lsn.0 <= self.through
    }

    /// The last durable record; 0 for none.
    pub const fn last_lsn(&self) -> Lsn {
        Lsn(self.through)
    }
}

impl fmt::Display for Lsn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}
