//! Copies files into and out of a container, as tar archives.
//!
//! The node sends an `ArchiveSpec` to the init process of a sandbox, which does the copying. A *slot* is the position
//! at which a disk is attached to that sandbox. A *root disk* is a container's writable clone of its image.

use crate::MountSpec;
use alloc::string::String;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

/// The init starts an error message with this text if a container's root disk is damaged. The node recognises the text,
/// and replaces the disk.
pub const ROOT_DAMAGED: &str =
    "its root disk is damaged; the next start has only the image's files and the volumes";

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchiveSpec {
    pub root: RootSpec,
    pub mounts: Vec<MountSpec>,
    pub has_read_only_root: bool,
    /// For `ArchiveOperation::Changes`: the slot of a fresh clone of the image, with which the root disk is compared.
    pub image_slot: Option<usize>,
    pub operation: ArchiveOperation,
    pub absent_mounts: Vec<AbsentMount>,
}

/// A mount of the container that is not available while files are copied, such as a tmpfs or a volume that another node
/// uses. Paths in it fail with `error`, because they would otherwise reach the files hidden under the mount.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AbsentMount {
    pub target: String,
    pub error: String,
    /// Whether the mount is a volume. If so, reading a directory that contains the mount point fails too, because the
    /// archive would lack the volume's files.
    pub is_volume: bool,
}

#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RootSpec {
    pub slot: usize,
    /// Whether the root disk is kept for the container's next start, even after a crash.
    pub is_retained: bool,
    /// Tar archives to unpack onto the root disk when the disk is first used, if `is_retained` is set. They hold the
    /// files that `docker cp` copied before the container's first start. The archives may lack tar's final zero blocks.
    pub initial_archives: Vec<(ExtractSpec, Vec<u8>)>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ArchiveOperation {
    Stat(String),
    /// Reads a path as a tar archive. Answered by `Stat`, and then `Data`.
    Get(String),
    /// Unpacks a tar archive into the container. The archive's bytes follow, up to the end of the stream.
    Put(ExtractSpec),
    /// Reads the container's file system as a tar archive, like `docker export`. Answered by `Data`.
    Export,
    /// Lists the paths that differ from the image, like `docker diff`. Answered by `Change` events.
    Changes,
}

/// Reads a path of the volume in `slot`, which is the state of a snapshot or a backup. Symbolic links resolve as if the
/// volume were the root directory.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FetchSpec {
    pub slot: usize,
    pub path: String,
    pub operation: FetchOperation,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FetchOperation {
    /// Answered by a `Stat` for each entry of a directory, or by one for any other file.
    List,
    /// Reads the contents of a regular file. Answered by `Data`.
    Get,
    /// Reads a file or a directory as a tar archive. Answered by `Data`.
    Export,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExtractSpec {
    pub directory: String,
    /// The `USER[:GROUP]` who gets the unpacked files, in place of the owners in the archive.
    pub owner: Option<String>,
    /// Whether it is an error to replace a directory with a file, or a file with a directory.
    pub keeps_kinds: bool,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ArchiveEvent {
    Stat(EntryStat),
    Data(Vec<u8>),
    Change(ChangeKind, String),
    /// The operation has succeeded. This variant and each of those below it end the stream.
    Done,
    NotFound,
    Failed(String),
    /// Sent in place of `Done` if `Put` has written to the root disk, and not only to volumes.
    RootChanged,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntryStat {
    pub name: String,
    pub size_bytes: u64,
    /// The permissions and the file type, as in `st_mode`.
    pub mode: u32,
    pub modified_unix_secs: u32,
    /// The target of a symbolic link as an absolute path. Empty for other files.
    pub link_target: String,
}

/// How a path differs from the image. The numbers are those of Docker's API.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChangeKind {
    Modified = 0,
    Added = 1,
    Deleted = 2,
}
