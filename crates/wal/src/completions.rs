//! Hands completed disk requests to the part of the log that sent them.

use crate::LogError;
use crate::in_flight::NextCopy;
use crate::machine::Log;
use crate::recovery::LogRecovery;
use crate::requests::{LogIoPurpose, Walker};
use crate::walk::ChainWalk;
use rayos_base::buffer::Buffer;
use rayos_base::time::Instant;
use rayos_block::{IoDone, IoError};

impl Log {
    /// Handles a completed disk request.
    pub fn on_done(&mut self, now: Instant, done: IoDone) {
        let Some(purpose) = self.requests.take(&done) else {
            return;
        };
        let (sector, sectors) = (done.request.sector, done.request.sectors);
        let (buffer, result) = (done.request.data, done.result);
        let failed = result.err();
        match purpose {
            LogIoPurpose::Superblock(slot) => self.on_superblock(slot, buffer, result),
            LogIoPurpose::Chunk(walker, index) => {
                let recovery = self.recovery.as_ref();
                let may_salvage = walker == Walker::Recovery
                    && !self.is_strict
                    && recovery.is_some_and(LogRecovery::may_salvage);
                match self.walk_of(walker) {
                    Some(walk) => walk.fetch_mut(index).on_done(buffer, result, may_salvage),
                    None => self.maybe_release_buffer(buffer),
                }
            }
            LogIoPurpose::Salvage(index) => {
                let walk = self.walk_of(Walker::Recovery);
                let is_read = walk.is_some_and(|walk| {
                    walk.fetch_mut(index)
                        .on_sector_read(buffer.as_ref(), result)
                });
                self.counters.unreadable_sectors += u64::from(!is_read);
                self.block = buffer;
            }
            LogIoPurpose::Batch(number) => {
                self.on_copy_written(number, sector, sectors, buffer, failed)
            }
            LogIoPurpose::Flush => match failed {
                None => self.in_flight.on_flushed(),
                Some(_) => self.fail_if(failed),
            },
            LogIoPurpose::SuperblockUpdate => {
                self.block = buffer.or(self.block.take());
                let error = self.superblock_writer.on_done(failed);
                self.fail_if(error);
            }
        }
        while let Some(cursor) = self.in_flight.pop_durable() {
            self.synced = cursor;
            self.progress_at = now;
        }
    }

    /// A copy of a batch was written or has failed. One good copy is enough.
    fn on_copy_written(
        &mut self,
        number: u64,
        sector: u64,
        sectors: u64,
        buffer: Option<Buffer>,
        failed: Option<IoError>,
    ) {
        let mut is_tolerable = |error: &IoError| {
            self.area.copies > 1 && error.is_medium_error() && self.in_flight.lose_copy(number)
        };
        if let Some(error) = failed.filter(|error| !is_tolerable(error)) {
            self.maybe_release_buffer(buffer);
            self.fail(LogError::Disk(error));
            return;
        }
        match (self.area.sector_of_next_copy(sector), buffer) {
            (Some(sector), Some(buffer)) => {
                let next = NextCopy {
                    sector,
                    sectors,
                    buffer,
                };
                self.in_flight.send_next(number, next);
            }
            (_, buffer) => {
                self.maybe_release_buffer(buffer);
                self.in_flight.on_written(number, self.has_cache);
            }
        }
    }

    fn walk_of(&mut self, walker: Walker) -> Option<&mut ChainWalk> {
        match walker {
            Walker::Recovery => self.recovery.as_mut()?.walk.as_mut(),
            Walker::Truncation => self.truncation.as_mut()?.walk_mut(),
            Walker::Reader => Some(&mut self.reader.as_mut()?.walk),
            Walker::Survey => self.survey.as_mut(),
        }
    }
}
