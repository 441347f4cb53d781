//! Errors of FAT volumes.

use crate::name::FileNameError;

/// The reason why a call did not complete.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FatAbort {
    /// This sector has to be fetched first.
    CacheMiss(u64),
    Failed(FatError),
}

impl From<FatError> for FatAbort {
    fn from(error: FatError) -> Self {
        Self::Failed(error)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum FatError {
    /// The boot sector does not describe a FAT volume, for the given reason.
    #[error("no FAT file system: {0}")]
    NotFat(&'static str),
    #[error(
        "sectors of {bytes} bytes are not supported; format it with sectors of 512 or 4096 bytes"
    )]
    SectorSize { bytes: u16 },
    #[error("no such file or directory")]
    NotFound,
    /// An intermediate path component is a file.
    #[error("not a directory")]
    NotADirectory,
    #[error("is a directory")]
    IsADirectory,
    #[error("already exists")]
    Exists,
    #[error("directory not empty")]
    NotEmpty,
    #[error("the file is marked read-only")]
    ReadOnly,
    #[error("no space left; see df")]
    Full,
    /// A user has their share of the volume, or has reached the reserve.
    #[error("quota exceeded: you have your share of the space for files; remove something first")]
    QuotaExceeded,
    /// The directory can have no more entries.
    #[error("the directory is full; use another one")]
    DirectoryFull,
    #[error("file too large; a FAT file must be smaller than 4 GiB")]
    FileTooLong,
    /// All candidate short names are taken.
    #[error("too many names in this directory have the same prefix; choose another name")]
    NoShortName,
    /// The name is not allowed for a new file or directory.
    #[error("{0}")]
    Name(#[from] FileNameError),
    #[error("source and destination are the same file")]
    SameFile,
    /// A directory cannot be moved into its own subtree.
    #[error("cannot move a directory into itself")]
    IntoItself,
    /// The source file was replaced or removed during a copy.
    #[error("the file changed while it was copied; try again")]
    Changed,
    /// A chain has a cycle, or links to a cluster that is free or out of range.
    #[error(
        "the file system is damaged at cluster {cluster}; repair it with fsck.fat on another machine"
    )]
    BrokenChain { cluster: u32 },
    /// The FAT entry of the file's last cluster cannot be updated atomically.
    #[error("cannot append to this file safely; copy it and append to the copy")]
    NotExtensible,
    /// A transaction touches more sectors than the overlay can hold.
    #[error("the change is too large")]
    ChangeTooLarge,
}
