//! Errors of commands on files.

use crate::FatError;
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
