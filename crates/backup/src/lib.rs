//! Encrypted, incremental backups in a directory or an S3 bucket.
//!
//! A terabyte has millions of chunks. An index of them all would have to be downloaded for each backup, or be kept on a
//! node that may be lost. So a repository has no such index. Each backup is a tree that points straight at its data,
//! and shares with the previous backup the subtrees that have not changed. Terms:
//!
//! - A *blob* is up to a few hundred KiB, compressed and encrypted by itself. A *pack* is a file of blobs.
//! - A *manifest* describes one backup, and lists its *sections*. A section is a volume, or a *stream* of entries such as
//!   the objects of distributed storage. It has packs of its own, and its *index* says where each piece of data is.
//! - A *checkpoint* is the manifest of a backup that is not finished. The next backup goes on from it.
//!
//! A [`Repository`] has these files in its [`Backend`]:
//!
//! ```text
//! repository     empty; tells a wrong key from damage
//! backups/N      the manifest of backup N; number 0 is the checkpoint
//! packs/X/ID     a pack; the packs are spread evenly over 16 folders X
//! locks/OWNER    when a writer last made progress, and which manifest it is about to write
//! maintenance    which packs are damaged, and where listing and verification go on
//! ```
//!
//! Invariant: a manifest is written after its packs and removed before them, so an interruption damages no backup.
#![cfg_attr(target_os = "none", no_std)]
#![forbid(unsafe_code)]
#![warn(unreachable_pub)]

extern crate alloc;

mod backend;
mod block_reader;
mod block_writer;
pub mod distributed;
mod index;
mod keys;
mod lock;
mod maintenance;
mod manifest;
mod pack;
mod repository;
mod stream;
#[cfg(test)]
mod tests;
pub mod volumes;
mod writer;

pub use backend::{Backend, Listing, Pending, TransferLimits, s3_answer};
pub use block_reader::{Extent, ExtentReader, VolumeImage};
pub use block_writer::{SnapshotSource, changed_bytes, save_volume};
pub use keys::{KeyFile, RepositoryKey};
pub use lock::RepositoryLock;
pub use maintenance::{Survey, Verification};
pub use manifest::{DistributedVolume, LocalVolume, Manifest, Section, SectionKind};
pub use pack::{PackId, ReadError};
pub use repository::{CHECKPOINT, ManifestReader, Repository};
pub use stream::{StreamEntry, StreamPosition, StreamReader, StreamWriter};
pub use writer::BackupWriter;

/// The size of any file in a repository.
pub const FILE_BYTES_MAX: usize = 8 << 20;

/// A failure with the verdict `Unavailable` may pass, like an outage of the backend. The operation is worth repeating.
pub type Result<T = ()> = core::result::Result<T, rayos_base::failure::Failure>;
