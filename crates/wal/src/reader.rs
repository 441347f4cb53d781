//! Reads old records back while the log is in use.

use crate::machine::{Log, LogState};
use crate::requests::Walker;
use crate::rules::ChainRules;
use crate::verdict::LogDamage;
use crate::walk::{ChainWalk, WalkLimit, WalkStep};
use crate::{LogError, Lsn};
use rayos_base::time::Instant;
use rayos_block::SubmitIo;

pub(crate) struct LogReader {
    pub walk: ChainWalk,
    from: u64,
    through: u64,
    end: Option<ReadEnd>,
}

/// How a read ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReadEnd {
    /// All durable records in the range were delivered. Holds the next LSN.
    Through(Lsn),
    /// The log was truncated during the read; delivered records may be invalid.
    Truncated,
    /// A checkpoint released the requested records.
    Compacted,
    /// Durable records are corrupt.
    Damaged(LogDamage),
    Failed(LogError),
}

impl LogReader {
    pub(crate) fn is_pending(&self) -> bool {
        self.end.is_none() && self.walk.is_pending()
    }

    pub(crate) fn on_truncate(&mut self) {
        self.end = self.end.or(Some(ReadEnd::Truncated));
    }
}

impl Log {
    /// Starts reading the durable records in a range, which `take_read` delivers. Only one read runs at a time.
    pub fn read(&mut self, from: Lsn, through: Lsn) -> Result<(), LogError> {
        self.check_open()?;
        if from < self.first_lsn() || from > self.next_lsn() {
            return Err(LogError::OutOfRange);
        }
        if self.reader.is_some() {
            return Err(LogError::Reading);
        }
        // The walk takes two buffers; one must remain for batches, so that writing can continue.
        if self.truncate_after.is_some() || self.buffers.len() < 3 {
            return Err(LogError::Busy);
        }
        let cursor = self.index.find(from.0).unwrap_or(self.superblock.head);
        let stop = WalkLimit::Lsn {
            lsn: through.0,
            number: self.synced.number,
        };
        let walk = self.walk_from(cursor, stop).ok_or(LogError::Busy)?;
        self.reader = Some(LogReader {
            walk,
            from: from.0,
            through: through.0,
            end: None,
        });
        Ok(())
    }

    /// Delivers the records read so far. Returns the outcome once the read has ended.
    pub fn take_read(&mut self, visit: &mut dyn FnMut(Lsn, &[u8])) -> Option<ReadEnd> {
        let rules = self.rules();
        let head = self.persisted.head.position;
        let reader = self.reader.as_mut()?;
        if let Some(error) = reader.walk.error() {
            reader.end = reader.end.or(Some(ReadEnd::Failed(LogError::Disk(error))));
        }
        if let LogState::Failed(error) = self.state {
            reader.end = reader.end.or(Some(ReadEnd::Failed(error)));
        }
        if reader.end.is_none() && !reader.walk.is_waiting() {
            if reader.walk.reads_from() < head {
                reader.end = Some(ReadEnd::Compacted);
            } else {
                reader.advance(&rules, visit);
            }
        }
        let end = reader.end?;
        if !reader.walk.is_idle() {
            return None;
        }
        if let ReadEnd::Damaged(_) = end {
            self.counters.damaged_reads += 1;
        }
        if let Some(reader) = self.reader.take() {
            self.release_walk(reader.walk);
        }
        Some(end)
    }

    /// Whether `read` can be called without having to retry.
    pub fn may_read(&self) -> bool {
        let is_ready =
            self.reader.is_none() && self.truncate_after.is_none() && self.buffers.len() >= 3;
        match self.state {
            LogState::Open => is_ready,
            LogState::Recovering => false,
            // `read` fails immediately with the reason.
            LogState::Damaged(_) | LogState::Failed(_) => true,
        }
    }

    /// Whether `take_read` has records or an outcome to deliver.
    pub fn is_read_ready(&self) -> bool {
        // No more I/O is issued once the read has ended or the log has failed.
        let has_failed = self.has_failed();
        self.reader.as_ref().is_some_and(|reader| {
            let is_over = has_failed || reader.end.is_some();
            reader.walk.is_idle() && (is_over || !reader.walk.is_pending())
        })
    }

    pub(crate) fn step_reader(&mut self, now: Instant, io: &mut dyn SubmitIo) {
        let rules = self.rules();
        let (requests, block) = (&mut self.requests, &mut self.block);
        if let Some(reader) = self.reader.as_mut().filter(|reader| reader.end.is_none()) {
            let walker = Walker::Reader;
            reader.walk.step(now, &rules, walker, requests, block, io);
        }
    }
}

impl LogReader {
    fn advance(&mut self, rules: &ChainRules, visit: &mut dyn FnMut(Lsn, &[u8])) {
        let (from, through) = (self.from, self.through);
        let mut next = from;
        let step = self.walk.advance(rules, &mut |_| {}, &mut |lsn, record| {
            if (from..=through).contains(&lsn.0) {
                next = lsn.0 + 1;
                visit(lsn, record);
            }
        });
        self.from = next;
        self.end = match step {
            WalkStep::Read => None,
            WalkStep::Stopped(_) => Some(ReadEnd::Through(Lsn(next))),
            WalkStep::Broken(broken) => Some(ReadEnd::Damaged(broken.damage(
                &rules.area,
                broken.part,
                0,
                0,
            ))),
        };
    }
}
