//! The journal trait used by volumes, and its implementation for `Log`.

use rayos_wal::{Log, LogError};

pub use rayos_wal::Lsn;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum JournalError {
    /// There is no space at the moment.
    Full,
    /// The journal has failed permanently.
    Failed,
}

/// A write-ahead log with a single user.
///
/// The next mount replays a prefix of the appended records that includes all durable ones.
pub trait Journal {
    fn append(&mut self, record: &[u8]) -> Result<Lsn, JournalError>;

    fn is_durable(&self, lsn: Lsn) -> bool;

    /// Whether the journal has failed, so that pending records will never become durable.
    fn has_failed(&self) -> bool;

    /// Whether the whole table should be appended, so that older records can be dropped.
    fn wants_checkpoint(&self) -> bool;

    /// Drops the records before `lsn`. All records from `lsn` onwards must be durable.
    fn checkpoint(&mut self, lsn: Lsn);

    /// The size of the log in sectors, which limits the size of the table.
    fn sectors(&self) -> u64;

    /// Announces that the next record starts a full copy of the table.
    fn begin_table(&mut self) {}

    /// Returns a bitmask of the members that have lost their copy of the journal since the last call. From then on,
    /// only the remaining copies count towards durability.
    fn take_lost(&mut self) -> u8 {
        0
    }
}

/// A checkpoint is due when more than half of the log is in use.
const CHECKPOINT_DIVISOR: u64 = 2;
/// Minimum number of records before a checkpoint is due. It exceeds the records of a small log's table.
const RECORDS_MIN: u64 = 64;

impl Journal for Log {
    fn append(&mut self, record: &[u8]) -> Result<Lsn, JournalError> {
        match Log::append(self, record) {
            Ok(lsn) => Ok(lsn),
            Err(LogError::Full | LogError::Busy | LogError::Recovering) => Err(JournalError::Full),
            Err(_) => Err(JournalError::Failed),
        }
    }

    fn is_durable(&self, lsn: Lsn) -> bool {
        self.durable().covers(lsn)
    }

    fn has_failed(&self) -> bool {
        Log::has_failed(self) || self.damage().is_some()
    }

    fn wants_checkpoint(&self) -> bool {
        let view = self.view();
        // Require a minimum number of records too: just after a checkpoint, the freed space still counts as used.
        let records = view.next.0.saturating_sub(view.first.0);
        records > RECORDS_MIN && view.used_sectors > view.area_sectors / CHECKPOINT_DIVISOR
    }

    fn sectors(&self) -> u64 {
        self.view().area_sectors
    }

    fn checkpoint(&mut self, lsn: Lsn) {
        // If the checkpoint is rejected, the log stays too full, so `wants_checkpoint` asks for another.
        let _ = Log::checkpoint(self, lsn);
    }
}
