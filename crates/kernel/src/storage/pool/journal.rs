//! Writes each record of the volumes to the logs of all members.
//!
//! Invariants: a log gets every record or is marked as lost; a record is durable once it is durable in every started
//! log. A log starts with the whole table.

use super::DiskPool;
use super::copy::{Joined, JournalCopyState};
use rayos_volumes::{Journal, JournalError, Lsn};
use rayos_wal::{Log, LogError};

impl DiskPool {
    /// The joined logs, with their disk numbers.
    fn joined(&mut self) -> impl Iterator<Item = (usize, &mut Log, &mut Joined)> {
        let copies = self.copies.iter_mut().enumerate();
        copies.filter_map(|(disk, copy)| match &mut copy.as_mut()?.state {
            JournalCopyState::Joined(log, joined) => Some((disk, &mut **log, joined)),
            _ => None,
        })
    }

    /// Retries the last record on the logs that could not accept it.
    pub(super) fn retry_pending(&mut self) {
        let record = core::mem::take(&mut self.pending_record);
        let mut lost = [None; rayos_base::limits::DISKS_MAX];
        for (disk, log, joined) in self.joined().filter(|(.., joined)| joined.is_behind) {
            match Log::append(log, &record) {
                Ok(_) => joined.is_behind = false,
                Err(error) if is_transient(error) => {}
                Err(error) => lost[disk] = Some(error),
            }
        }
        self.pending_record = record;
        self.drop_copies(lost);
    }

    fn drop_copies(&mut self, lost: [Option<LogError>; rayos_base::limits::DISKS_MAX]) {
        for (disk, error) in lost.into_iter().enumerate() {
            if let Some(error) = error {
                self.drop_copy(disk, Some(error));
            }
        }
    }
}

const fn is_transient(error: LogError) -> bool {
    matches!(
        error,
        LogError::Full | LogError::Busy | LogError::Recovering
    )
}

impl Journal for DiskPool {
    fn append(&mut self, record: &[u8]) -> Result<Lsn, JournalError> {
        self.retry_pending();
        if self.joined().any(|(.., joined)| joined.is_behind) {
            return Err(JournalError::Full);
        }
        let next = self.next;
        let mut lost = [None; rayos_base::limits::DISKS_MAX];
        let (mut appended, mut behind) = (0, 0);
        for (disk, log, joined) in self.joined() {
            let Some(offset) = joined.offset else {
                continue;
            };
            match Log::append(log, record) {
                Ok(lsn) => {
                    invariant!(
                        lsn.0 == next.wrapping_add(offset),
                        "a copy of the journal has another record at {lsn}"
                    );
                    appended += 1;
                }
                Err(error) if is_transient(error) => {
                    joined.is_behind = true;
                    behind += 1;
                }
                Err(error) => lost[disk] = Some(error),
            }
        }
        self.drop_copies(lost);
        if appended == 0 {
            self.joined()
                .for_each(|(.., joined)| joined.is_behind = false);
            return Err(match behind {
                0 => JournalError::Failed,
                _ => JournalError::Full,
            });
        }
        if behind > 0 {
            self.pending_record.clear();
            // Preallocated for the longest record.
            self.pending_record.extend_from_slice(record);
        }
        self.next += 1;
        Ok(Lsn(next))
    }

    fn is_durable(&self, lsn: Lsn) -> bool {
        let mut begun = self.all_joined().filter_map(|(log, joined)| {
            let own = lsn.0.wrapping_add(joined.offset?);
            Some(log.durable().covers(rayos_wal::Lsn(own)))
        });
        // Requires at least one started log, and durability in all of them.
        begun.next() == Some(true) && begun.all(|is_durable| is_durable)
    }

    fn has_failed(&self) -> bool {
        self.all_joined().next().is_none()
    }

    fn wants_checkpoint(&self) -> bool {
        self.all_joined()
            .any(|(log, joined)| joined.offset.is_none() || Journal::wants_checkpoint(log))
    }

    fn checkpoint(&mut self, lsn: Lsn) {
        for (_, log, joined) in self.joined() {
            if let Some(offset) = joined.offset {
                Journal::checkpoint(log, Lsn(lsn.0.wrapping_add(offset)));
            }
        }
    }

    fn begin_table(&mut self) {
        let next = self.next;
        for (_, log, joined) in self.joined() {
            if joined.offset.is_none() {
                joined.offset = Some(log.next_lsn().0.wrapping_sub(next));
            }
        }
    }

    fn take_lost(&mut self) -> u8 {
        core::mem::take(&mut self.lost)
    }
}
