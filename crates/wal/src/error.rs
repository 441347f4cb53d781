//! Errors of a log.

use core::fmt;
use rayos_block::IoError;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LogError {
    /// The record exceeds the size limit.
    TooLong {
        bytes: usize,
        bytes_max: usize,
    },
    /// All of the area holds records that are still needed.
    Full,
    /// All buffers are in flight.
    Busy,
    /// Old records are still being read.
    Recovering,
    /// Acknowledged records are lost.
    Damaged,
    /// There is no loss to accept.
    NotDamaged,
    /// The record is not in the log any more, or not yet.
    OutOfRange,
    /// Another read is in progress.
    Reading,
    RegionTooSmall,
    NoMemory,
    /// There is no log in the region.
    NotFormatted,
    /// The log was formatted with different sizes.
    GeometryMismatch,
    /// The disk cannot write a batch in one transfer.
    TransferTooSmall,
    /// A disk request failed.
    Disk(IoError),
}

impl fmt::Display for LogError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::TooLong { bytes, bytes_max } => {
                return write!(f, "the record has {bytes} bytes; the limit is {bytes_max}");
            }
            Self::Disk(error) => return write!(f, "disk error: {error}"),
            Self::Full => "the log is full",
            Self::Busy => "the log is busy; try again",
            Self::Recovering => "the log is still being read; try again",
            Self::Damaged => "the log is damaged; see storage logs",
            Self::NotDamaged => "the log is not damaged",
            Self::OutOfRange => "no such record in the log",
            Self::Reading => "the log is already being read; try again",
            Self::RegionTooSmall => "the log partition is too small; use a larger disk",
            Self::NoMemory => "not enough memory for the log; give the machine more",
            Self::NotFormatted => "the disk has no log; see storage format",
            Self::GeometryMismatch => "the log does not fit its partition; see storage format",
            Self::TransferTooSmall => "the disk's transfers are too small for the log",
        })
    }
}
