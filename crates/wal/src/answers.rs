//! Hands completed disk requests to the part of the log that sent them.

use crate::LogError;
use crate::fetch::is_of_a_sector;
use crate::flights::NextCopy;
use crate::machine::Log;
use crate::recovery::Recovery;
use crate::requests::{Ask, Walker};
use crate::walk::Walk;
use rayos_base::buffer::Buffer;
use rayos_base::time::Instant;
use rayos_block::{IoDone, IoError};

impl Log {
    /// An answer of the disk to this log.
    pub fn on_done(&mut self, now: Instant, done: IoDone) {
        let Some(ask) = self.requests.take(&done) else {
            return;
        };
        let (sector, sectors) = (done.request.sector, done.request.sectors);
        let (buffer, result) = (done.request.data, done.result);
        let failed = result.err();
        match ask {
            Ask::Superblock(slot) => self.on_superblock(slot, buffer, result),
            Ask::Chunk(walker, index) => {
                let recovery = self.recovery.as_ref();
                let patches = walker == Walker::Recovery
                    && !self.is_patient
                    && recovery.is_some_and(Recovery::may_patch);
                match self.walk_of(walker) {
                    Some(walk) => walk.fetch_mut(index).on_done(buffer, result, patches),
                    None => self.buffers_back(buffer),
                }
            }
            Ask::Patch(index) => {
                let walk = self.recovery.as_mut().and_then(Recovery::walk_mut);
                let is_read = walk
                    .is_some_and(|walk| walk.fetch_mut(index).on_patch(buffer.as_ref(), result));
                self.counters.unreadable_sectors += u64::from(!is_read);
                self.block = buffer;
            }
            Ask::Batch(number) => self.on_copy_written(number, sector, sectors, buffer, failed),
            Ask::Flush => match failed {
                None => self.flights.on_flushed(),
                Some(_) => self.fail_if(failed),
            },
            Ask::Control => {
                self.block = buffer.or(self.block.take());
                let error = self.control.on_done(failed);
                self.fail_if(error);
            }
        }
        while let Some(place) = self.flights.take_safe() {
            self.synced = place;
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
        let mut is_spare = |error: &IoError| {
            self.area.copies > 1 && is_of_a_sector(error) && self.flights.lose_copy(number)
        };
        if let Some(error) = failed.filter(|error| !is_spare(error)) {
            self.buffers_back(buffer);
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
                self.flights.send_next(number, next);
            }
            (_, buffer) => {
                self.buffers_back(buffer);
                self.flights.on_written(number, self.has_cache);
            }
        }
    }

    fn walk_of(&mut self, walker: Walker) -> Option<&mut Walk> {
        match walker {
            Walker::Recovery => self.recovery.as_mut()?.walk_mut(),
            Walker::Cutting => self.cutting.as_mut()?.walk_mut(),
            Walker::Reader => Some(self.reader.as_mut()?.walk_mut()),
            Walker::Survey => self.survey.as_mut(),
        }
    }
}
