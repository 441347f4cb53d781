//! Writes both superblocks, each followed by a flush.

use crate::area::LogGeometry;
use crate::requests::{LogIo, LogIoPurpose, LogRequests, RejectedLogIo};
use crate::superblock::Superblock;
use rayos_base::buffer::Buffer;
use rayos_base::disk::{DiskOperation, SECTOR_BYTES};
use rayos_base::time::Instant;
use rayos_block::{IoError, SubmitIo};

pub(crate) struct SuperblockWriter {
    update: Option<Update>,
    /// Slot of the newest valid superblock.
    newest: usize,
}

struct Update {
    superblock: Superblock,
    at: usize,
    is_submitted: bool,
    /// One superblock could not be written. The other one is enough.
    has_lost_one: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Step {
    Flush,
    /// The older superblock is written first, so that a valid one always exists.
    Write {
        is_second: bool,
    },
}

const STEPS: [Step; 5] = [
    Step::Flush,
    Step::Write { is_second: false },
    Step::Flush,
    Step::Write { is_second: true },
    Step::Flush,
];

impl SuperblockWriter {
    pub(crate) const fn new() -> Self {
        Self {
            update: None,
            newest: 1,
        }
    }

    pub(crate) const fn set_newest(&mut self, slot: usize) {
        self.newest = slot;
    }

    pub(crate) const fn is_idle(&self) -> bool {
        self.update.is_none()
    }

    /// Whether a request is ready to be submitted.
    pub(crate) fn is_pending(&self) -> bool {
        self.update
            .as_ref()
            .is_some_and(|update| !update.is_submitted)
    }

    /// Starts an update. Unless `is_flushed`, the batches it refers to are flushed first.
    pub(crate) fn begin(&mut self, superblock: Superblock, is_flushed: bool) {
        self.update = Some(Update {
            superblock,
            at: usize::from(is_flushed),
            is_submitted: false,
            has_lost_one: false,
        });
    }

    pub(crate) fn step(
        &mut self,
        now: Instant,
        area: &LogGeometry,
        has_cache: bool,
        requests: &mut LogRequests,
        block: &mut Option<Buffer>,
        io: &mut dyn SubmitIo,
    ) -> Result<(), IoError> {
        let newest = self.newest;
        let Some(update) = self.update.as_mut().filter(|update| !update.is_submitted) else {
            return Ok(());
        };
        if !has_cache && STEPS.get(update.at) == Some(&Step::Flush) {
            update.at += 1;
        }
        let job = match STEPS.get(update.at) {
            None => return Ok(()),
            Some(Step::Flush) => LogIo::flush(LogIoPurpose::SuperblockUpdate),
            Some(Step::Write { is_second }) => {
                let Some(mut buffer) = block.take() else {
                    return Ok(());
                };
                let mut superblock = update.superblock;
                superblock.generation += 1 + u64::from(*is_second);
                let mut sector = [0; SECTOR_BYTES];
                superblock.emit(&mut sector);
                buffer.bytes_mut()[..SECTOR_BYTES].copy_from_slice(&sector);
                let slot = if *is_second { newest } else { 1 - newest };
                LogIo {
                    purpose: LogIoPurpose::SuperblockUpdate,
                    operation: DiskOperation::Write,
                    sector: area.superblock(slot),
                    sectors: 1,
                    data: Some(buffer),
                }
            }
        };
        match requests.submit(now, io, job) {
            Ok(()) => update.is_submitted = true,
            Err(RejectedLogIo { error, data }) => {
                *block = data.or(block.take());
                if let Some(error) = error {
                    return Err(error);
                }
            }
        }
        Ok(())
    }

    /// A request completed. Returns the error if the log cannot continue.
    pub(crate) fn on_done(&mut self, failed: Option<IoError>) -> Option<IoError> {
        let update = self.update.as_mut()?;
        let is_write = matches!(STEPS.get(update.at), Some(Step::Write { .. }));
        if let Some(error) = failed {
            let is_tolerable = is_write && error.is_medium_error() && !update.has_lost_one;
            if !is_tolerable {
                return failed;
            }
            update.has_lost_one = true;
        }
        update.is_submitted = false;
        update.at += 1;
        None
    }

    /// Abandons the update after a disk failure.
    pub(crate) fn abort(&mut self) {
        self.update = None;
    }

    /// Returns the superblock once both slots are written.
    pub(crate) fn take_finished(&mut self) -> Option<Superblock> {
        let is_over = |update: &mut Update| update.at >= STEPS.len();
        let update = self.update.take_if(is_over)?;
        // The second write went to slot `newest`, which therefore remains the newest.
        Some(Superblock {
            generation: update.superblock.generation + 2,
            ..update.superblock
        })
    }
}
