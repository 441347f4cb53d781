//! Access to the files of a volume.
//!
//! A node sends `PathRequest`s over a vsock stream to the init process of the sandbox that has mounted the volume.
//!
//! There are no file handles: each request names its path. So a node can forward a request to the node that has the
//! volume, without keeping any state.

use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use serde::{Deserialize, Serialize};

/// The most data in one read or write.
pub const CHUNK_BYTES: usize = 32 << 10;
pub const RESPONSE_BYTES_MAX: usize = CHUNK_BYTES + 64;
/// The most directory entries in one response. They fit into `RESPONSE_BYTES_MAX` even if all have the longest name.
pub const ENTRIES_PER_RESPONSE: usize = 100;
/// The suffix of a file that is still being uploaded. When the stream ends, the init deletes the files that were
/// created with this suffix and not renamed, so an interrupted upload leaves nothing behind.
pub const PARTIAL_SUFFIX: &str = ".rayos-part";

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PathRequest {
    /// The path, relative to the volume. Symbolic links resolve as if the volume were the root directory.
    pub path: String,
    pub operation: PathOperation,
}

/// An operation on a path. A change is on disk when its response arrives. `Create` and `Write` are exceptions: they are
/// on disk only after a later `Sync`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum PathOperation {
    Stat,
    /// Lists the regular files and directories in a directory. `position` is 0 for the first request, and then the
    /// value `next` from the previous `PathResponse::Entries`.
    List {
        position: usize,
    },
    Read {
        offset: u64,
    },
    /// Creates a file and its missing parent directories. With `is_exclusive`, this fails if the path exists. Otherwise
    /// an existing file keeps its contents, and an empty directory at the path is replaced by the file.
    Create {
        mode: u32,
        is_exclusive: bool,
    },
    Write {
        offset: u64,
        bytes: Vec<u8>,
    },
    Sync,
    SetStat(StatChange),
    /// Like `mkdir -p`.
    MakeDirectory {
        mode: u32,
    },
    Remove {
        is_directory: bool,
    },
    Rename {
        to: String,
    },
}

impl PathOperation {
    /// Whether the operation may be repeated if its response is lost.
    pub const fn is_idempotent(&self) -> bool {
        match self {
            Self::Stat
            | Self::List { .. }
            | Self::Read { .. }
            | Self::Write { .. }
            | Self::Sync
            | Self::SetStat(_)
            | Self::MakeDirectory { .. } => true,
            Self::Create { is_exclusive, .. } => !*is_exclusive,
            Self::Remove { .. } | Self::Rename { .. } => false,
        }
    }
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct StatChange {
    pub size_bytes: Option<u64>,
    /// The user and the group.
    pub owner: Option<(u32, u32)>,
    pub mode: Option<u32>,
    pub modified_unix_secs: Option<u32>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct PathStat {
    /// `None` for a directory.
    pub size_bytes: Option<u64>,
    pub mode: u32,
    pub modified_unix_secs: u32,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum PathResponse {
    Done,
    Stat(PathStat),
    Entries {
        entries: Vec<(String, PathStat)>,
        next: Option<usize>,
    },
    /// The bytes for a `Read`. There are fewer than `CHUNK_BYTES` only at the end of the file.
    Data(Vec<u8>),
}

#[derive(Debug, Serialize, Deserialize)]
pub enum PathError {
    NotFound,
    Failed(String),
}

pub type PathResult<T = PathResponse> = Result<T, PathError>;

impl From<&str> for PathError {
    fn from(text: &str) -> Self {
        Self::Failed(text.into())
    }
}

impl fmt::Display for PathError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NotFound => "no such file or directory",
            Self::Failed(text) => text,
        })
    }
}
