//! Errors of commands on files.

use crate::FatError;
use core::fmt;
use rayos_block::IoError;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FileError {
    Fat(FatError),
    Disk(IoError),
    /// The path is that of the root directory.
    Root,
    /// The exchange partition cannot be used, and why.
    NotMounted(FatMountError),
    /// The disk was unplugged or reformatted meanwhile.
    DiskGone,
    /// The caller cancelled the operation.
    Cancelled,
}

/// Why an exchange partition cannot be used.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FatMountError {
    Fat(FatError),
    Disk(IoError),
    NoMemory,
}

impl From<FatError> for FileError {
    fn from(error: FatError) -> Self {
        Self::Fat(error)
    }
}

impl fmt::Display for FileError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Fat(error) => error.fmt(f),
            Self::Disk(error) => error.fmt(f),
            Self::Root => f.write_str("is the root directory"),
            Self::NotMounted(reason) => {
                write!(f, "cannot use the exchange partition: {reason}")
            }
            Self::DiskGone => f.write_str("the disk was unplugged; see disk list"),
            Self::Cancelled => f.write_str("cancelled"),
        }
    }
}

impl fmt::Display for FatMountError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Fat(error) => error.fmt(f),
            Self::Disk(error) => error.fmt(f),
            Self::NoMemory => f.write_str("no memory for files; give the machine more"),
        }
    }
}
