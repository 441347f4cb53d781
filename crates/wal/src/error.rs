//! Errors of a log.

use core::fmt;
use rayos_block::IoError;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LogError {
    /// A record, with what is possible.
    TooLong {
        bytes: usize,
        bytes_max: usize,
    },
    /// All of the area holds records that are still needed.
    Full,
    /// All buffers are on their way to the disk.
    Busy,
    /// Old records are still being read.
    Recovering,
    /// Acknowledged records are destroyed.
    Damaged,
    /// It is not damaged; there is no loss to accept.
    NotDamaged,
    /// The record is not in the log any more, or not yet.
    OutOfRange,
    /// A read is on its way.
    Reading,
    RegionTooSmall,
    NoMemory,
    /// There is no log in the region.
    NotFormatted,
    /// The log was made with other sizes.
    GeometryMismatch,
    /// The disk cannot take a batch in one piece.
    TransferTooSmall,
    /// The disk did not do what it was asked for.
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
