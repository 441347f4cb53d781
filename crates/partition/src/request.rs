//! Requests and errors of `storage format` and `install`.

use crate::content::DiskContents;
use crate::plan::DiskTooSmall;
use core::fmt;
use rayos_base::time::Duration;
use rayos_block::IoError;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FormatRequest {
    /// Formats a disk. Without `code`, only reports the data that would be lost and the confirmation code.
    Format { disk: usize, code: Option<u32> },
    /// Like `Format`, and copies the boot image from another disk.
    Install { disk: usize, code: Option<u32> },
}

impl FormatRequest {
    /// Writing a large file allocation table to a slow disk takes a while.
    pub const TIMEOUT: Duration = Duration::from_secs(300);
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LayoutError {
    /// The disk is neither blank nor formatted by RayOS.
    Foreign(DiskContents),
    /// The code does not match the disk's current contents.
    WrongCode,
    TooSmall(DiskTooSmall),
    ReadOnly,
    Io(IoError),
    /// Reading the boot image failed.
    Source(IoError),
    /// The copy of the boot image reads back wrong.
    CopyDiffers,
    /// The caller went away before the first write.
    Cancelled,
}

impl fmt::Display for LayoutError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Foreign(DiskContents::Foreign { what }) => write!(f, "the disk holds {what}"),
            Self::Foreign(DiskContents::Damaged(error)) => {
                write!(f, "the disk holds a damaged partition table ({error})")
            }
            Self::Foreign(DiskContents::Unsupported) => f.write_str(
                "unsupported disk: too small, or without transfers of 64 KiB or sectors of 512 bytes",
            ),
            Self::Foreign(_) => f.write_str("the disk holds unknown data"),
            Self::WrongCode => {
                f.write_str("wrong code for what the disk holds now; run the command without a code to see it")
            }
            Self::TooSmall(error) => error.fmt(f),
            Self::Cancelled => f.write_str("cancelled"),
            Self::ReadOnly => f.write_str("the disk is read-only"),
            Self::Io(error) => error.fmt(f),
            Self::Source(error) => write!(f, "cannot read the boot image: {error}"),
            Self::CopyDiffers => f.write_str("the disk does not return what was written; replace it"),
        }
    }
}
