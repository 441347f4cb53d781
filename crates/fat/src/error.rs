//! Errors of FAT volumes.

use crate::name::FileNameError;
use core::fmt;

/// The reason why a call did not complete.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FatAbort {
    /// This sector has to be fetched first.
    CacheMiss(u64),
    Failed(FatError),
}

impl From<FileNameError> for FatError {
    fn from(error: FileNameError) -> Self {
        Self::Name(error)
    }
}

impl From<FatError> for FatAbort {
    fn from(error: FatError) -> Self {
        Self::Failed(error)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FatError {
    /// The boot sector does not describe a FAT volume, for the given reason.
    NotFat(&'static str),
    SectorSize {
        bytes: u16,
    },
    NotFound,
    /// An intermediate path component is a file.
    NotADirectory,
    IsADirectory,
    Exists,
    NotEmpty,
    ReadOnly,
    Full,
    /// The directory can have no more entries.
    DirectoryFull,
    FileTooLong,
    /// All candidate short names are taken.
    NoShortName,
    /// The name is not allowed for a new file or directory.
    Name(FileNameError),
    SameFile,
    /// A directory cannot move below itself.
    IntoItself,
    /// The source of a copy was replaced or removed meanwhile.
    Changed,
    /// A chain has a cycle, or links to a cluster that is free or out of range.
    BrokenChain {
        cluster: u32,
    },
    /// The FAT entry of the file's last cluster cannot be updated atomically.
    NotExtensible,
    /// A transaction touches more sectors than the overlay can hold.
    ChangeTooLarge,
}

impl fmt::Display for FatError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotFat(reason) => write!(f, "no FAT file system: {reason}"),
            Self::SectorSize { bytes } => write!(
                f,
                "sectors of {bytes} bytes are not supported; format it with sectors of 512 bytes"
            ),
            Self::NotFound => f.write_str("no such file or directory"),
            Self::NotADirectory => f.write_str("not a directory"),
            Self::IsADirectory => f.write_str("is a directory"),
            Self::Exists => f.write_str("already exists"),
            Self::NotEmpty => f.write_str("directory not empty"),
            Self::ReadOnly => f.write_str("the file is marked read-only"),
            Self::Full => f.write_str("no space left; see df"),
            Self::DirectoryFull => f.write_str("the directory is full; use another one"),
            Self::FileTooLong => f.write_str("file too large; FAT files have less than 4 GiB"),
            Self::NoShortName => f.write_str(
                "too many names in this directory begin alike; choose one that begins differently",
            ),
            Self::Name(error) => error.fmt(f),
            Self::SameFile => f.write_str("source and destination are the same file"),
            Self::IntoItself => f.write_str("cannot move a directory into itself"),
            Self::Changed => f.write_str("the file changed while it was copied; try again"),
            Self::BrokenChain { cluster } => write!(
                f,
                "the file system is damaged at cluster {cluster}; repair it with fsck.fat on another machine"
            ),
            Self::NotExtensible => {
                f.write_str("cannot append to this file safely; copy it and append to the copy")
            }
            Self::ChangeTooLarge => f.write_str("the change is too large"),
        }
    }
}
