//! Encrypted, incremental backups in a directory or an S3 bucket.
//!
//! A backup is an archive of [`Section`]s: [`ArchiveEntry`]s, each followed by its data. [`ArchiveWriter`] cuts them into
//! chunks at boundaries that depend on the content, so unchanged data yields the same chunks again. The [`Repository`]
//! stores each chunk once, in the files of a [`Backend`]:
//!
//! ```text
//! repository     empty; tells a wrong key from damage
//! backups/N      the manifest of backup N, which names index chunks; those name the archive's chunks
//! data/X/ID      a chunk, named by a keyed hash of its bytes or its objects' metadata; X is the first digit
//! locks/OWNER    when a writer last made progress, and which manifest it writes or which chunks it removes
//! ```
//!
//! Invariant: a manifest is written after its chunks and removed before them, so an interruption damages no backup.
#![cfg_attr(target_os = "none", no_std)]
#![forbid(unsafe_code)]
#![warn(unreachable_pub)]

extern crate alloc;

mod archive;
pub mod distributed;
mod keys;
mod manifest;
mod repository;
#[cfg(test)]
mod tests;
pub mod volumes;

pub use archive::{ArchiveEntry, ArchiveReader, ArchiveWriter, BlockChange, parse_frame};
pub use keys::{KeyFile, RepositoryKey};
pub use manifest::{DistributedVolume, LocalVolume, Manifest, Section, SectionKind};
pub use repository::{Backend, Repository};

/// The size of any file in a repository. A full chunk and the largest resource fit together.
pub const FILE_BYTES_MAX: usize = 1 << 20;

pub type Result<T = ()> = core::result::Result<T, rayos_base::failure::Failure>;
