//! Errors of a log.

use rayos_block::IoError;

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum LogError {
    /// The record exceeds the size limit.
    #[error("the record has {bytes} bytes; the limit is {bytes_max}")]
    TooLong { bytes: usize, bytes_max: usize },
    /// All of the area holds records that are still needed.
    #[error("the log is full")]
    Full,
    /// All buffers are in flight.
    #[error("the log is busy; try again")]
    Busy,
    /// Old records are still being read.
    #[error("the log is still being read; try again")]
    Recovering,
    /// Acknowledged records are lost.
    #[error("the log is damaged; see storage logs")]
    Damaged,
    /// There is no loss to accept.
    #[error("the log is not damaged")]
    NotDamaged,
    /// The record is not in the log any more, or not yet.
    #[error("no such record in the log")]
    OutOfRange,
    /// Another read is in progress.
    #[error("the log is already being read; try again")]
    Reading,
    #[error("the log partition is too small; use a larger disk")]
    RegionTooSmall,
    #[error("not enough memory for the log; give the machine more")]
    NoMemory,
    /// There is no log in the region.
    #[error("the disk has no log; see storage format")]
    NotFormatted,
    /// The log was formatted with different sizes.
    #[error("the log does not fit its partition; see storage format")]
    GeometryMismatch,
    /// The disk cannot write a batch in one transfer.
    #[error("the disk's transfers are too small for the log")]
    TransferTooSmall,
    /// A disk request failed.
    #[error("disk error: {0}")]
    Disk(IoError),
}
