//! The FAT12, FAT16 and FAT32 file systems.
//!
//! [`files::Files`] mounts a volume and runs each [`files::FileRequest`] through the block layer.
//!
//! The rest of the crate implements the on-disk formats and does no I/O. It asks for sectors through [`Sectors`]. If a
//! sector is not cached, the call ends with [`FatAbort::CacheMiss`], and the caller reads the sector and calls again.
//! Code that only reads therefore keeps its position in a cursor. Code that makes changes is a short transaction that
//! can be repeated from its start, and takes effect only when it succeeds.
//!
//! Limits: each call handles a bounded number of sectors and reports whether work remains.
//! Invariants: on-disk data is validated before use; each change has a `CommitStage` that orders its write, so that a
//! power cut leaves files intact.
//!
//! # Example
//!
//! Format an in-memory disk and write a file:
//!
//! ```
//! use rayos_base::{report::Report, time::Instant};
//! use rayos_block::{image::FormatImage, region::DiskRegion, rig::RamDisks};
//! use rayos_fat::files::{EmptyFatImage, FileAction, FileOwner, FileRequest, Files};
//!
//! let mut io = RamDisks::new(&[16_384]);
//! let region = DiskRegion { disk: 0, first: 0, sectors: 16_384 };
//! EmptyFatImage::new(&region, 1, 7).next(&mut io.disks[0]).unwrap();
//! let mut files = Files::boxed();
//! files.mount(region, &mut io);
//!
//! let put = FileRequest::new("notes.txt", FileAction::Put { text: "hello".into() }).unwrap();
//! let id = files.start(FileOwner::KERNEL, put, None).unwrap();
//! let mut report = Report::new();
//! while !files.poll_output(id, &mut report) {
//!     files.step(Instant::ZERO, &mut io);
//!     if let Some(done) = io.complete_next() { files.on_done(Instant::ZERO, done) }
//! }
//! assert_eq!(report.error(), None);
//! ```
#![cfg_attr(target_os = "none", no_std)]
#![forbid(unsafe_code)]
#![warn(unreachable_pub)]

extern crate alloc;
#[macro_use]
extern crate rayos_base;

mod append;
mod chain;
mod directory;
mod entry;
mod error;
pub mod files;
mod format;
mod geometry;
pub mod limits;
mod moving;
mod name;
mod path;
mod publish;
mod reclaim;
mod removal;
mod table;
#[cfg(test)]
mod tests;
mod unmounted;

pub(crate) use append::append;
pub use chain::ChainBuilder;
pub(crate) use chain::extend;
pub use chain::{ClusterChain, FatReader};
pub use directory::{DirectoryWalk, FatEntry, FatLookup, FatLookupResult, SlotLocation};
pub use entry::FatTimestamp;
pub use error::{FatAbort, FatError};
pub use format::{FatFormat, OEM_NAME, rescale_boot_sector};
pub use geometry::{FatGeometry, FatType};
pub(crate) use moving::{end_move, rename};
pub use name::{FileNameError, LongName};
pub(crate) use path::{is_directory_path, path_components};
pub use publish::EntryTarget;
pub(crate) use publish::{make_directory, publish};
pub use reclaim::{ClusterReclaimer, ReclaimedClusters};
pub use removal::ChainToFree;
pub(crate) use removal::remove;
pub use table::ClusterSearch;
pub use table::FreeClusterCounter;
pub use unmounted::{ReadOnlySectors, ReadSector, overwritable_sectors};

use rayos_base::disk::SECTOR_BYTES;

pub type Sector = [u8; SECTOR_BYTES];

/// The order in which changes may reach the disk. The disk is flushed between stages.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum CommitStage {
    /// Data that nothing refers to yet; may be written at any time.
    Unreferenced,
    /// Adds or removes a reference; written after the data it refers to.
    Visible,
    /// Completes the change, or frees data that is no longer needed. Written after `Visible`.
    After,
    /// Removes an entry whose replacement is complete.
    Last,
}

/// Access to a volume's sectors, numbered from its start.
pub trait Sectors {
    /// The timestamp for entries that are created or modified now.
    fn timestamp(&self) -> FatTimestamp;

    fn read(&mut self, sector: u64) -> Result<&Sector, FatAbort>;

    /// Returns the sector for a partial update.
    fn modify(&mut self, sector: u64, stage: CommitStage) -> Result<&mut Sector, FatAbort>;

    /// Returns a zeroed buffer that replaces the whole sector.
    fn replace(&mut self, sector: u64, stage: CommitStage) -> Result<&mut Sector, FatAbort>;
}

/// A volume's sectors together with its layout.
pub struct FatVolume<'a> {
    pub sectors: &'a mut dyn Sectors,
    pub geometry: &'a FatGeometry,
}

/// Reads a little-endian number; 0 if `at` is out of range.
fn u16_at(bytes: &[u8], at: usize) -> u16 {
    match bytes.get(at..at + 2) {
        Some(&[low, high]) => u16::from_le_bytes([low, high]),
        _ => 0,
    }
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from(u16_at(bytes, at)) | u32::from(u16_at(bytes, at + 2)) << 16
}

fn put(bytes: &mut [u8], at: usize, value: &[u8]) {
    if let Some(field) = bytes.get_mut(at..at + value.len()) {
        field.copy_from_slice(value);
    }
}
