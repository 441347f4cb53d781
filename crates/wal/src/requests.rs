//! Disk requests of the log, and what each is for.

use crate::LogId;
use crate::limits::LOG_REQUESTS_MAX;
use rayos_base::buffer::Buffer;
use rayos_base::disk::DiskOperation;
use rayos_base::fixed::Vec;
use rayos_base::tenant::Tenant;
use rayos_base::time::Instant;
use rayos_block::{IoCompletion, IoError, IoOwner, IoPriority, IoRequest, IoTag, SubmitIo};

/// What a disk request is for, which determines who receives its result.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum LogIoPurpose {
    Superblock(usize),
    Chunk(Walker, usize),
    /// A single sector of a chunk that could not be read as a whole.
    Salvage(usize),
    Batch(u64),
    Flush,
    SuperblockUpdate,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Walker {
    Recovery,
    Truncation,
    Reader,
    Survey,
}

pub(crate) struct LogRequests {
    id: LogId,
    disk: usize,
    next: u64,
    pending: Vec<(u64, LogIoPurpose), LOG_REQUESTS_MAX>,
    /// Whether the last step found a queue full. If so, the log waits for a completion before retrying.
    pub is_blocked: bool,
}

/// Parameters of a disk request.
#[derive(Clone, Copy)]
pub(crate) struct LogIo {
    pub purpose: LogIoPurpose,
    pub operation: DiskOperation,
    pub sector: u64,
    pub sectors: u64,
}

impl LogIo {
    pub(crate) const fn write(purpose: LogIoPurpose, sector: u64, sectors: u64) -> Self {
        Self {
            purpose,
            operation: DiskOperation::Write,
            sector,
            sectors,
        }
    }

    pub(crate) const fn flush(purpose: LogIoPurpose) -> Self {
        Self {
            purpose,
            operation: DiskOperation::Flush,
            sector: 0,
            sectors: 0,
        }
    }
}

impl LogRequests {
    pub(crate) const fn new(id: LogId, disk: usize) -> Self {
        Self {
            id,
            disk,
            next: 1,
            pending: Vec::new(),
            is_blocked: false,
        }
    }

    /// Submits a request. Returns `Ok(false)` if the caller must retry later.
    ///
    /// The buffer in `data` is taken only if the request is accepted.
    pub(crate) fn submit(
        &mut self,
        now: Instant,
        io: &mut dyn SubmitIo,
        job: LogIo,
        data: &mut Option<Buffer>,
    ) -> Result<bool, IoError> {
        if !self.may_submit(io) {
            return Ok(false);
        }

        let request = IoRequest {
            disk: self.disk,
            tag: IoTag {
                owner: IoOwner::Log,
                number: self.id.tag(self.next),
            },
            operation: job.operation,
            sector: job.sector,
            sectors: job.sectors,
            data: data.take(),
            priority: IoPriority::URGENT,
            deadline: None,
            tenant: Tenant::KERNEL,
        };

        match io.submit(now, request) {
            Ok(()) => {
                let pushed = self.pending.push((self.id.tag(self.next), job.purpose));
                invariant!(pushed.is_ok(), "the log's request table overflowed");
                self.next += 1;
                Ok(true)
            }
            Err((error, request)) => {
                let is_busy = is_transient(&error);
                self.is_blocked |= is_busy;
                *data = request.data;
                if is_busy { Ok(false) } else { Err(error) }
            }
        }
    }

    /// Whether a request would be accepted.
    pub(crate) fn may_submit(&mut self, io: &mut dyn SubmitIo) -> bool {
        let has_capacity = !self.pending.is_full() && io.space(self.disk) > 0;
        self.is_blocked |= !has_capacity;
        has_capacity
    }

    /// Removes the completed request and returns its purpose.
    pub(crate) fn take(&mut self, done: &IoCompletion) -> Option<LogIoPurpose> {
        let number = done.request.tag.number;
        let index = self.pending.iter().position(|(tag, _)| *tag == number);
        let (_, purpose) = self.pending.remove(index?)?;
        self.is_blocked = false;
        Some(purpose)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }
}

fn is_transient(error: &IoError) -> bool {
    use rayos_base::disk::DiskError;
    matches!(error, IoError::Full | IoError::Disk(DiskError::Busy))
}
