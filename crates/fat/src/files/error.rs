//! Errors of commands on files.

use crate::FatError;
use alloc::string::{String, ToString};
use rayos_block::IoError;

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum FileError {
    #[error("{0}")]
    Fat(#[from] FatError),
    #[error("{0}")]
    Disk(IoError),
    /// The path is that of the root directory.
    #[error("is the root directory")]
    Root,
    /// The exchange partition cannot be used, and why.
    #[error("cannot use the exchange partition: {0}")]
    NotMounted(FatMountError),
    /// The disk was unplugged or reformatted meanwhile.
    #[error("the disk was unplugged; see disk list")]
    DiskGone,
    /// The caller cancelled the operation.
    #[error("cancelled")]
    Cancelled,
    #[error("no disk is formatted for RayOS; see storage format")]
    NoDisk,
    #[error("too many file commands are running; try again later")]
    Busy,
    /// The data read so far is stale.
    #[error("the file was changed meanwhile")]
    Changed,
    /// The `FileId` refers to no suitable operation.
    #[error("the file was given up")]
    NotOpen,
    /// The contents exceed the reader's limit or the free memory.
    #[error("the file is too large")]
    TooLarge,
}

impl From<FileError> for String {
    fn from(error: FileError) -> Self {
        error.to_string()
    }
}

/// Why an exchange partition cannot be used.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum FatMountError {
    #[error("{0}")]
    Fat(FatError),
    #[error("{0}")]
    Disk(IoError),
    #[error("no memory for files; give the machine more")]
    NoMemory,
}
