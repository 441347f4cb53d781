//! Copies files into and out of a container, as tar archives.

use crate::MountSpec;
use alloc::string::String;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

/// Begins the error for a root disk that must be replaced.
pub const ROOT_DAMAGED: &str =
    "its root disk is damaged; the next start has only the image's files and the volumes";

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchiveSpec {
    pub root: RootSpec,
    pub mounts: Vec<MountSpec>,
    pub has_read_only_root: bool,
    /// For `Changes`: a fresh clone of the image.
    pub image_slot: Option<usize>,
    pub operation: ArchiveOperation,
    pub absent_mounts: Vec<AbsentMount>,
}

/// A mount that the copy lacks. It would reach the files that the mount covers instead.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AbsentMount {
    pub target: String,
    pub error: String,
    /// Whether the archive of a directory above it would be incomplete.
    pub is_volume: bool,
}

#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RootSpec {
    pub slot: usize,
    /// Whether the disk is used again, even after a crash.
    pub is_retained: bool,
    /// Unpacked at the first use of a retained disk. The archives may lack their final zeros.
    pub initial_archives: Vec<(ExtractSpec, Vec<u8>)>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ArchiveOperation {
    Stat(String),
    /// Answered by `Stat`, and then `Data`.
    Get(String),
    /// The archive follows, and ends with the stream.
    Put(ExtractSpec),
    /// Answered by `Data`.
    Export,
    /// Answered by `Change`s.
    Changes,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExtractSpec {
    pub directory: String,
    /// `USER[:GROUP]`, in place of the owners in the archive.
    pub owner: Option<String>,
    /// Whether it is an error to replace a directory with a file, or a file with a directory.
    pub keeps_kinds: bool,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ArchiveEvent {
    Stat(EntryStat),
    Data(Vec<u8>),
    Change(ChangeKind, String),
    /// This or one of the following is the last event.
    Done,
    NotFound,
    Failed(String),
    /// In place of `Done`, if `Put` has written outside of the volumes.
    RootChanged,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntryStat {
    pub name: String,
    pub size_bytes: u64,
    /// With the file type, as in `st_mode`.
    pub mode: u32,
    pub modified_unix_secs: u32,
    /// An absolute path, or empty.
    pub link_target: String,
}

/// The numbers are Docker's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChangeKind {
    Modified = 0,
    Added = 1,
    Deleted = 2,
}
