//! Errors of FAT volumes.

use crate::name::FileNameError;
use core::fmt;

/// Why a call ended before its work.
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
    /// The first sector does not describe a FAT volume; what is wrong.
    NotFat(&'static str),
    SectorSize {
        bytes: u16,
    },
    NotFound,
    /// A name on the way is one of a file.
    NotADirectory,
    IsADirectory,
    Exists,
    NotEmpty,
    ReadOnly,
    Full,
    /// The directory can have no more entries.
    DirectoryFull,
    FileTooLong,
    /// All short names that could stand for the long one are taken.
    NoShortName,
    /// No file or directory of this name is created.
    Name(FileNameError),
    SameFile,
    /// A directory cannot move below itself.
    IntoItself,
    /// The source of a copy was replaced or removed meanwhile.
    Changed,
    /// A chain leads back into itself, out of the volume or into what is free.
    BrokenChain {
        cluster: u32,
    },
    /// Its last cluster's entry cannot be changed in one piece.
    NotExtensible,
    /// A change touches more sectors than there is room for.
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
