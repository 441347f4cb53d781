//! Logs that delete their oldest records when they are full.

use crate::machine::Log;
use crate::{LogError, Lsn};

/// 1/n of the records is evicted at a time.
const EVICTION_DIVISOR: u64 = 8;

impl Log {
    /// Like `append`, but a full log evicts its oldest records, and is `Busy` until their space is free.
    pub fn append_evicting(&mut self, record: &[u8]) -> Result<Lsn, LogError> {
        let appended = self.append(record);
        if appended != Err(LogError::Full) {
            return appended;
        }
        let (first, next) = (self.first_lsn().0, self.next_lsn().0);
        let count = (next - first).div_ceil(EVICTION_DIVISOR);
        self.checkpoint(Lsn(first + count))?;
        self.counters.given_up += count;
        Err(LogError::Busy)
    }

    /// Whether all appended records are durable.
    pub fn is_flushed(&self) -> bool {
        self.durable().through().0 + 1 >= self.next_lsn().0
    }
}
