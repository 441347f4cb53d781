//! Sends batches, flushes and superblocks when they are due.

use crate::LogError;
use crate::area::LogCursor;
use crate::batch::LogBatch;
use crate::in_flight::NextCopy;
use crate::machine::{Log, LogState, SEAL_AFTER};
use crate::reader::LogReader;
use crate::recovery::LogRecovery;
use crate::requests::{LogIo, LogIoPurpose};
use rayos_base::disk::DiskOperation;
use rayos_base::time::Instant;
use rayos_block::SubmitIo;

impl Log {
    pub(crate) fn step_superblock_writer(&mut self, now: Instant, io: &mut dyn SubmitIo) {
        let (requests, block) = (&mut self.requests, &mut self.block);
        let area = &self.area;
        let stepped = self
            .superblock_writer
            .step(now, area, self.has_cache, requests, block, io);
        if let Err(error) = stepped {
            self.superblock_writer.abort();
            self.fail(LogError::Disk(error));
        }
        let Some(superblock) = self.superblock_writer.take_finished() else {
            return;
        };
        self.counters.superblocks += 1;
        self.superblock.generation = superblock.generation;
        self.persisted = superblock;
        match self.state {
            LogState::Recovering => self.become_open(),
            _ => self.on_truncation_written(),
        }
    }

    /// Sends the current batch, and a flush for those already written.
    pub(crate) fn send(&mut self, now: Instant, io: &mut dyn SubmitIo) {
        while self.requests.may_submit(io) && self.send_next_copy(now, io) {}
        if self.may_send() && self.requests.may_submit(io) {
            self.send_batch(now, io);
        }
        if self.in_flight.wants_flush() {
            match self
                .requests
                .submit(now, io, LogIo::flush(LogIoPurpose::Flush))
            {
                Ok(()) => {
                    self.in_flight.on_flush_sent();
                    self.counters.flushes += 1;
                }
                Err(refused) => self.fail_if(refused.error),
            }
        }
    }

    /// Returns whether a copy was sent.
    fn send_next_copy(&mut self, now: Instant, io: &mut dyn SubmitIo) -> bool {
        let Some((number, copy)) = self.in_flight.take_next_copy() else {
            return false;
        };
        let (sector, sectors) = (copy.sector, copy.sectors);
        let job = LogIo {
            purpose: LogIoPurpose::Batch(number),
            operation: DiskOperation::Write,
            sector,
            sectors,
            data: Some(copy.buffer),
        };
        let Err(refused) = self.requests.submit(now, io, job) else {
            return true;
        };
        if let Some(buffer) = refused.data {
            let copy = NextCopy { buffer, ..copy };
            self.in_flight.send_next(number, copy);
        }
        self.fail_if(refused.error);
        false
    }

    fn may_send(&self) -> bool {
        let end = self.next.position + self.area.batch_sectors;
        self.truncate_after.is_none()
            && self.in_flight.space() > 0
            && end <= self.persisted.synced_position + self.area.scan_sectors()
    }

    fn send_batch(&mut self, now: Instant, io: &mut dyn SubmitIo) {
        let Some(mut batch) = self.filling.take() else {
            return;
        };
        if batch.is_empty() {
            self.release_buffer(batch.buffer);
            return;
        }
        let (identity, epoch) = (self.superblock.identity, self.superblock.epoch);
        let header = batch.seal(identity, epoch, self.next, self.synced.number);
        let job = LogIo {
            purpose: LogIoPurpose::Batch(header.number),
            operation: DiskOperation::Write,
            sector: self.area.sector(0, header.position),
            sectors: header.sectors(),
            data: Some(batch.buffer),
        };
        match self.requests.submit(now, io, job) {
            Ok(()) => {
                let cursor = LogCursor {
                    lsn: header.lsn,
                    ..self.next
                };
                self.index.push(cursor);
                self.next = header.after(&self.area);
                self.in_flight.push(header.number, self.next);
                self.counters.batches += 1;
                self.counters.sectors += header.sectors();
            }
            Err(refused) => {
                if let Some(buffer) = refused.data {
                    self.filling = Some(LogBatch { buffer, ..batch });
                }
                self.fail_if(refused.error);
            }
        }
    }

    /// Starts a superblock update if one is due.
    pub(crate) fn maybe_update(&mut self, now: Instant) {
        if self.truncation.is_some() || !self.superblock_writer.is_idle() {
            return;
        }
        let is_due = self.update_due_at().is_some_and(|at| now >= at);
        let unsealed = self
            .synced
            .position
            .saturating_sub(self.persisted.synced_position);
        if is_due || self.needs_seal || unsealed >= self.area.seal_sectors() {
            self.needs_seal = false;
            self.superblock.set_synced(self.synced);
            self.superblock_writer.begin(self.superblock, true);
        }
    }

    /// When to update outdated superblocks; `None` if they are current or the log is busy.
    fn update_due_at(&self) -> Option<Instant> {
        let is_quiet = self.in_flight.is_empty() && self.filling.is_none();
        let is_outdated = self.persisted.synced < self.synced.number
            || self.persisted.keep_from != self.superblock.keep_from;
        (is_quiet && is_outdated).then(|| self.progress_at + SEAL_AFTER)
    }

    /// Time of the next step if no request completes.
    pub fn next_deadline(&self) -> Option<Instant> {
        let can_submit = !self.requests.is_blocked;
        let is_pending = match self.state {
            LogState::Recovering => {
                let recovery = self.recovery.as_ref().is_some_and(LogRecovery::is_pending);
                recovery || self.superblock_writer.is_pending()
            }
            LogState::Open => {
                let has_batch = self.filling.is_some() && self.may_send();
                self.is_truncation_pending()
                    || self.reader.as_ref().is_some_and(LogReader::is_pending)
                    || has_batch
                    || self.in_flight.has_next_copy()
                    || self.in_flight.wants_flush()
                    || self.superblock_writer.is_pending()
                    || self.needs_seal
                        && self.superblock_writer.is_idle()
                        && self.truncation.is_none()
            }
            LogState::Failed(LogError::Damaged) => {
                self.superblock_writer.is_pending()
                    || self.needs_seal && self.superblock_writer.is_idle()
            }
            LogState::Damaged(_) => {
                let survey = self.survey.as_ref();
                survey.is_some_and(|walk| walk.is_pending() || !walk.is_waiting())
            }
            LogState::Failed(_) => return None,
        };
        if is_pending && can_submit {
            return Some(Instant::ZERO);
        }
        let is_update_possible = self.superblock_writer.is_idle() && self.truncation.is_none();
        let is_open = self.state == LogState::Open;
        self.update_due_at()
            .filter(|_| is_open && is_update_possible)
    }
}
