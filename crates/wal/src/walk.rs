//! Walks the chain of batches.
//!
//! A later epoch may have truncated a batch, so each batch is delivered only after its successor has been checked. A
//! batch that is damaged in one copy of the log is read from the other copy.

use crate::Lsn;
use crate::area::{COPIES, LogCursor, LogGeometry};
use crate::batch::BatchHeader;
use crate::epochs::EpochEnds;
use crate::fetch::{FetchId, SectorFetch, SectorRun};
use crate::recovery::{ChainBreak, DamagedPart};
use crate::requests::{LogRequests, Walker};
use rayos_base::buffer::Buffer;
use rayos_base::disk::SECTOR_BYTES;
use rayos_base::time::Instant;
use rayos_block::{IoError, SubmitIo};

pub(crate) struct ChainWalk {
    /// Where the next batch is expected.
    at: LogCursor,
    held: Option<Held>,
    fetches: [SectorFetch; 2],
    /// Index of the most recent fetch.
    newest: usize,
    /// Where one copy was damaged, and how.
    broken: Option<ChainBreak>,
    is_past_fork: bool,
    stop: WalkLimit,
}

/// A valid batch of the chain.
pub(crate) struct ValidBatch {
    pub header: BatchHeader,
    /// The sectors from which the batch was read.
    pub run: SectorRun,
    /// Whether the other copy of the batch is damaged.
    pub is_last_copy: bool,
    /// Whether the batch came from the other copy, because the preferred one was unreadable.
    pub is_fallback: bool,
}

/// Result of inspecting the next batch.
enum Inspection {
    /// The batch has not been read from the disk yet.
    Unread,
    Valid(BatchHeader),
    Broken(ChainBreak),
}

/// A valid batch not yet delivered.
struct Held {
    header: BatchHeader,
    fetch: usize,
}

/// Condition for ending a walk early.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum WalkLimit {
    /// Walk to the end of the chain.
    Never,
    /// Stop after the batch that holds `lsn`, or before batch `number`.
    Lsn { lsn: u64, number: u64 },
}

pub(crate) enum WalkStep {
    /// More data must be read first.
    Read,
    /// The stop condition was met. Holds the start of the next batch.
    Stopped(LogCursor),
    Broken(ChainBreak),
}

impl ChainWalk {
    pub(crate) fn new(
        at: LogCursor,
        stop: WalkLimit,
        rules: &ChainRules,
        buffers: [Buffer; 2],
    ) -> Self {
        let mut walk = Self {
            at,
            held: None,
            fetches: buffers.map(SectorFetch::new),
            newest: 0,
            broken: None,
            is_past_fork: at.number > rules.fork.number,
            stop,
        };
        walk.fetches[0].request(rules, at.position, u64::MAX);
        walk
    }

    /// Processes the buffered data, calling `accept` for each batch and `visit` for each record.
    pub(crate) fn advance(
        &mut self,
        rules: &ChainRules,
        accept: &mut dyn FnMut(ValidBatch),
        visit: &mut dyn FnMut(Lsn, &[u8]),
    ) -> WalkStep {
        loop {
            if self.at.number == rules.fork.number
                && !self.is_past_fork
                && let Some(broken) = self.pass_fork(rules, visit)
            {
                return WalkStep::Broken(broken);
            }
            if matches!(self.stop, WalkLimit::Lsn { number, .. } if self.at.number >= number) {
                self.deliver(u64::MAX, visit);
                return WalkStep::Stopped(self.at);
            }

            let header = match self.inspect(rules) {
                Inspection::Valid(header) => header,
                Inspection::Unread => {
                    self.fetch_next(rules);
                    return WalkStep::Read;
                }
                Inspection::Broken(broken) => match self.try_other_copy(rules, broken) {
                    None => return WalkStep::Read,
                    Some(broken) => {
                        self.deliver(u64::MAX, visit);
                        return WalkStep::Broken(broken);
                    }
                },
            };

            self.deliver(header.lsn, visit);
            if let WalkLimit::Lsn { lsn, .. } = self.stop
                && header.lsn > lsn
            {
                return WalkStep::Stopped(self.at);
            }

            accept(self.valid_batch(rules, header));
            self.held = Some(Held {
                header,
                fetch: self.newest,
            });
            self.at = header.after(&rules.area);
        }
    }

    fn inspect(&self, rules: &ChainRules) -> Inspection {
        let fetch = &self.fetches[self.newest];
        let Some(batch) = fetch.bytes_at(self.at.position) else {
            return Inspection::Unread;
        };
        let before = self.held.as_ref().map(|held| &held.header);
        let header = BatchHeader::parse(batch);
        let Some(header) = header.filter(|header| rules.fits(header, &self.at, before)) else {
            return Inspection::Broken(ChainBreak::at(self.at, DamagedPart::Header));
        };
        if header.sectors() as usize * SECTOR_BYTES > batch.len() {
            return if fetch.run().position == self.at.position {
                // No valid batch extends past the end of the ring.
                Inspection::Broken(ChainBreak::at(self.at, DamagedPart::Header))
            } else {
                Inspection::Unread
            };
        }
        match header.visit_records(batch, |_, _| {}) {
            Ok(()) => Inspection::Valid(header),
            Err(bad) => Inspection::Broken(ChainBreak::of_records(self.at, &header, bad)),
        }
    }

    fn has_broken_copy(&self) -> bool {
        let is_here = |broken: &ChainBreak| broken.at.number == self.at.number;
        self.broken.as_ref().is_some_and(is_here)
    }

    /// Retries with the other copy. If both copies are damaged, returns the break in one of them, preferring a copy
    /// whose header is valid.
    fn try_other_copy(&mut self, rules: &ChainRules, broken: ChainBreak) -> Option<ChainBreak> {
        if self.has_broken_copy() {
            let first = self.broken.filter(|_| broken.records.is_none());
            return first.or(Some(broken));
        }
        self.broken = Some(broken);
        let copy = 1 - self.fetches[self.newest].run().copy;
        let position = self.at.position;
        self.next_fetch()
            .request_from(&rules.area, copy, position, u64::MAX);
        None
    }

    fn valid_batch(&self, rules: &ChainRules, header: BatchHeader) -> ValidBatch {
        let copy = self.fetches[self.newest].run().copy;
        ValidBatch {
            header,
            run: SectorRun {
                copy,
                position: self.at.position,
                sectors: header.sectors(),
            },
            is_last_copy: self.has_broken_copy(),
            is_fallback: copy != rules.first_copy(),
        }
    }

    /// Checks that the chain reaches the start of the current epoch (the fork). An intact chain always does, because
    /// all earlier batches were durable when the epoch began.
    fn pass_fork(
        &mut self,
        rules: &ChainRules,
        visit: &mut dyn FnMut(Lsn, &[u8]),
    ) -> Option<ChainBreak> {
        self.is_past_fork = true;
        let fork = rules.fork;
        if let Some(held) = &self.held {
            let header = &held.header;
            let reaches_fork = self.at.position == fork.position && self.at.link == fork.link;
            if !reaches_fork || !(header.lsn..=self.at.lsn).contains(&fork.lsn) {
                let cursor = header.cursor();
                self.held = None;
                return Some(ChainBreak::at(cursor, DamagedPart::Link));
            }
        }
        self.deliver(fork.lsn, visit);
        self.at = fork;
        None
    }

    /// Delivers the held batch's records before LSN `below`; later LSNs were reused.
    fn deliver(&mut self, below: u64, visit: &mut dyn FnMut(Lsn, &[u8])) {
        let Some(held) = self.held.take() else {
            return;
        };
        let bytes = self.fetches[held.fetch].bytes_at(held.header.position);
        let delivered = held
            .header
            .visit_records(bytes.unwrap_or_default(), |lsn, record| {
                if lsn < below {
                    visit(Lsn(lsn), record);
                }
            });
        invariant!(delivered.is_ok(), "a verified batch changed in memory");
    }

    fn fetch_next(&mut self, rules: &ChainRules) {
        if !self.is_waiting() {
            let position = self.at.position;
            self.next_fetch().request(rules, position, u64::MAX);
        }
    }

    /// Selects a fetch whose buffer does not contain the held batch.
    fn next_fetch(&mut self) -> &mut SectorFetch {
        if let Some(held) = &self.held {
            self.newest = 1 - held.fetch;
        }
        &mut self.fetches[self.newest]
    }

    /// Whether a request is queued or in flight.
    pub(crate) fn is_waiting(&self) -> bool {
        let fetch = &self.fetches[self.newest];
        !fetch.is_idle() || fetch.is_pending()
    }

    /// Whether the walk can make progress without waiting for the disk.
    pub(crate) fn can_advance(&self) -> bool {
        self.is_pending() || !self.is_waiting()
    }

    /// Whether a request is ready to be submitted.
    pub(crate) const fn is_pending(&self) -> bool {
        self.fetches[self.newest].is_pending()
    }

    /// Whether no request is in flight.
    pub(crate) fn is_idle(&self) -> bool {
        self.fetches.iter().all(SectorFetch::is_idle)
    }

    /// The oldest position still in use.
    pub(crate) fn reads_from(&self) -> u64 {
        self.held
            .as_ref()
            .map_or(self.at.position, |held| held.header.position)
    }

    pub(crate) const fn error(&self) -> Option<IoError> {
        self.fetches[self.newest].error()
    }

    pub(crate) fn step(
        &mut self,
        now: Instant,
        rules: &ChainRules,
        walker: Walker,
        requests: &mut LogRequests,
        block: &mut Option<Buffer>,
        io: &mut dyn SubmitIo,
    ) {
        let owner = FetchId {
            walker,
            index: self.newest,
        };
        self.fetches[self.newest].step(now, &rules.area, owner, requests, block, io);
    }

    pub(crate) const fn fetch_mut(&mut self, index: usize) -> &mut SectorFetch {
        &mut self.fetches[index & 1]
    }

    /// The current fetch, also used for reads outside the chain.
    pub(crate) const fn newest_mut(&mut self) -> &mut SectorFetch {
        &mut self.fetches[self.newest]
    }

    pub(crate) fn into_buffers(self) -> [Option<Buffer>; 2] {
        self.fetches.map(SectorFetch::into_buffer)
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct ChainRules {
    pub area: LogGeometry,
    pub identity: u64,
    pub epoch: u64,
    pub fork: LogCursor,
    pub epoch_ends: EpochEnds,
}

impl ChainRules {
    /// Returns the copy to read first. The choice alternates with each epoch, so that damage in either copy is found.
    pub(crate) const fn first_copy(&self) -> u64 {
        self.epoch % COPIES
    }

    /// Whether `header` is the batch expected at `at`. `before` is its predecessor.
    pub(crate) fn fits(
        &self,
        header: &BatchHeader,
        at: &LogCursor,
        before: Option<&BatchHeader>,
    ) -> bool {
        let is_here = header.number == at.number
            && header.position == at.position
            && header.link == at.link
            && header.identity == self.identity
            && header.sectors() <= self.area.batch_sectors;
        let is_epoch_valid = if header.number >= self.fork.number {
            header.epoch == self.epoch
        } else {
            header.epoch < self.epoch && !self.is_stale(header)
        };
        // A batch of a later epoch may reuse LSNs of its predecessor.
        let is_contiguous = header.lsn == at.lsn
            || before.is_some_and(|before| {
                header.epoch > before.epoch && (before.lsn..at.lsn).contains(&header.lsn)
            });
        let is_in_order = before.is_none_or(|before| header.epoch >= before.epoch);
        is_here && is_epoch_valid && is_contiguous && is_in_order
    }

    /// Whether the batch was invalidated when a later epoch began.
    pub(crate) fn is_stale(&self, header: &BatchHeader) -> bool {
        if header.epoch >= self.epoch {
            return false;
        }
        let end = self.epoch_ends.get(self.epoch - header.epoch);
        header.number >= end.min(self.fork.number)
    }
}
