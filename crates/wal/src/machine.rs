//! The log: appends records, sends batches, reports what is durable.

use crate::area::{LogCursor, LogGeometry, LogSetup};
use crate::batch::LogBatch;
use crate::header::{FRAME_BYTES, HEADER_BYTES};
use crate::in_flight::InFlightBatches;
use crate::index::LogIndex;
use crate::limits::{LOG_BUFFERS_MAX, LOG_RECORD_BYTES_MAX};
use crate::reader::LogReader;
use crate::recovery::LogRecovery;
use crate::requests::LogRequests;
use crate::rules::ChainRules;
use crate::superblock::Superblock;
use crate::superblock_writer::SuperblockWriter;
use crate::truncation::Truncation;
use crate::verdict::LogDamage;
use crate::view::Counters;
use crate::walk::ChainWalk;
use crate::{Durable, LogError, LogId, Lsn, WalEvent};
use rayos_base::buffer::Buffer;
use rayos_base::disk::SECTOR_BYTES;
use rayos_base::fixed::Vec;
use rayos_base::time::{Duration, Instant};
use rayos_block::{IoError, IoMemory, SubmitIo};

/// Idle time after which the superblocks record the last batch as durable. Normally the header of a later batch does
/// this.
pub(crate) const SEAL_AFTER: Duration = Duration::from_millis(100);
/// A checkpoint is written immediately if it frees at least 1/n of the area.
const FREED_DIVISOR: u64 = 8;

pub struct Log {
    pub(crate) id: LogId,
    pub(crate) area: LogGeometry,
    /// Identity for a new log, if one may be created.
    pub(crate) new_identity: Option<u64>,
    pub(crate) state: LogState,
    /// The next superblock to write, and the one last written to both slots.
    pub(crate) superblock: Superblock,
    pub(crate) persisted: Superblock,
    pub(crate) requests: LogRequests,
    pub(crate) buffers: Vec<Buffer, LOG_BUFFERS_MAX>,
    /// A one-sector buffer.
    pub(crate) block: Option<Buffer>,
    pub(crate) filling: Option<LogBatch>,
    /// Where the next batch goes. Its LSN already reflects a pending truncation.
    pub(crate) next: LogCursor,
    /// End of the last durable batch.
    pub(crate) synced: LogCursor,
    pub(crate) in_flight: InFlightBatches,
    pub(crate) superblock_writer: SuperblockWriter,
    /// Last LSN to keep, while a truncation is not yet durable.
    pub(crate) truncate_after: Option<u64>,
    pub(crate) truncation: Option<Truncation>,
    pub(crate) recovery: Option<LogRecovery>,
    /// Reads the batches after the damage.
    pub(crate) survey: Option<ChainWalk>,
    /// An event not yet reported.
    pub(crate) event: Option<WalEvent>,
    pub(crate) reader: Option<LogReader>,
    pub(crate) index: LogIndex,
    pub(crate) counters: Counters,
    pub(crate) has_cache: bool,
    /// When a batch last became durable.
    pub(crate) progress_at: Instant,
    pub(crate) needs_seal: bool,
    /// Saved when the log fails: its identity, and the number below which all batches were durable.
    pub(crate) known_durable: Option<(u64, u64)>,
    /// Whether an unreadable sector is an error rather than treated as empty.
    pub(crate) is_strict: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LogState {
    Recovering,
    Open,
    Damaged(LogDamage),
    Failed(LogError),
}

/// Allocates all buffers, or none.
fn allocate_buffers(
    area: &LogGeometry,
    memory: &mut dyn IoMemory,
) -> Result<(Vec<Buffer, LOG_BUFFERS_MAX>, Buffer), LogError> {
    let mut buffers = Vec::new();
    let block = memory.take_buffer(SECTOR_BYTES);
    while !buffers.is_full() {
        match memory.take_buffer(area.batch_bytes()) {
            // The loop ends when the list is full.
            Some(buffer) => drop(buffers.push(buffer)),
            None => break,
        }
    }
    match block {
        Some(block) if buffers.is_full() => Ok((buffers, block)),
        block => {
            let all = block
                .into_iter()
                .chain(core::iter::from_fn(|| buffers.pop()));
            all.for_each(|buffer| memory.release_buffer(buffer));
            Err(LogError::NoMemory)
        }
    }
}

impl Log {
    /// Allocates all memory up front and starts recovery.
    #[inline(never)]
    pub fn open(setup: &LogSetup, memory: &mut dyn IoMemory) -> Result<Self, LogError> {
        let area = setup.area()?;
        let index = LogIndex::new()?;
        let (buffers, block) = allocate_buffers(&area, memory)?;
        let blank = Superblock::fresh(0, &area);
        Ok(Self {
            id: setup.id,
            area,
            new_identity: setup.new_identity,
            state: LogState::Recovering,
            superblock: blank,
            persisted: blank,
            requests: LogRequests::new(setup.id, area.region.disk),
            buffers,
            block: Some(block),
            filling: None,
            next: LogCursor::FIRST,
            synced: LogCursor::FIRST,
            in_flight: InFlightBatches::default(),
            superblock_writer: SuperblockWriter::new(),
            truncate_after: None,
            truncation: None,
            recovery: Some(LogRecovery::new()),
            survey: None,
            event: None,
            reader: None,
            index,
            counters: Counters::default(),
            has_cache: true,
            progress_at: Instant::ZERO,
            needs_seal: false,
            known_durable: None,
            is_strict: false,
        })
    }

    /// Maximum size of a record.
    pub fn record_bytes_max(&self) -> usize {
        let fits = self.area.batch_bytes() - HEADER_BYTES - FRAME_BYTES;
        fits.min(LOG_RECORD_BYTES_MAX)
    }

    /// Copies a record into the current batch. It may be lost until `durable` covers it.
    pub fn append(&mut self, record: &[u8]) -> Result<Lsn, LogError> {
        self.append_vectored(&[record])
    }

    /// Like `append`, for a record that is the concatenation of `parts`.
    pub fn append_vectored(&mut self, parts: &[&[u8]]) -> Result<Lsn, LogError> {
        self.check_open()?;
        let bytes = parts.iter().map(|part| part.len()).sum();
        let bytes_max = self.record_bytes_max();
        if bytes > bytes_max {
            return Err(LogError::TooLong { bytes, bytes_max });
        }
        let lsn = self.next_lsn().0;
        let fits = |batch: &LogBatch| batch.sectors_with(bytes) <= self.area.batch_sectors;
        if !self.filling.as_ref().is_none_or(fits) {
            self.counters.busy += 1;
            return Err(LogError::Busy);
        }
        self.check_space(bytes)?;
        if self.filling.is_none() {
            let Some(buffer) = self.buffers.pop() else {
                self.counters.busy += 1;
                return Err(LogError::Busy);
            };
            self.filling = Some(LogBatch::new(buffer, lsn));
        }
        if let Some(batch) = &mut self.filling {
            batch.push(parts, bytes);
        }
        self.counters.records += 1;
        self.counters.record_bytes += bytes as u64;
        Ok(Lsn(lsn))
    }

    /// Checks that the record fits without overwriting retained ones.
    fn check_space(&mut self, record_bytes: usize) -> Result<(), LogError> {
        let min_sectors = (HEADER_BYTES + FRAME_BYTES + record_bytes).div_ceil(SECTOR_BYTES) as u64;
        let filling = self.filling.as_ref();
        let sectors = filling.map_or(min_sectors, |batch| batch.sectors_with(record_bytes));
        let end = self.next.position + sectors;
        if end.saturating_sub(self.persisted.head.position) <= self.area.sectors {
            return Ok(());
        }
        // Space released by a checkpoint is free once both superblocks record it.
        if self.superblock.head.position > self.persisted.head.position {
            self.needs_seal = true;
            self.counters.busy += 1;
            return Err(LogError::Busy);
        }
        // The pending truncation will free space.
        if self.truncate_after.is_some() {
            self.counters.busy += 1;
            return Err(LogError::Busy);
        }
        self.counters.full += 1;
        Err(LogError::Full)
    }

    pub(crate) const fn check_open(&self) -> Result<(), LogError> {
        match self.state {
            LogState::Open => Ok(()),
            LogState::Recovering => Err(LogError::Recovering),
            LogState::Damaged(_) => Err(LogError::Damaged),
            LogState::Failed(error) => Err(error),
        }
    }

    /// The number that the next record gets.
    pub fn next_lsn(&self) -> Lsn {
        Lsn(self
            .filling
            .as_ref()
            .map_or(self.next.lsn, LogBatch::next_lsn))
    }

    /// The oldest retained record.
    pub const fn first_lsn(&self) -> Lsn {
        Lsn(self.superblock.keep_from)
    }

    /// The records that would survive a power cut.
    pub fn durable(&self) -> Durable {
        // Data read during recovery may be only in the disk's cache.
        let is_known = match self.state {
            LogState::Open => true,
            LogState::Failed(_) => self.recovery.is_none(),
            LogState::Recovering | LogState::Damaged(_) => false,
        };
        let last_durable = if is_known { self.synced.lsn - 1 } else { 0 };
        Durable {
            through: last_durable.min(self.truncate_after.unwrap_or(u64::MAX)),
        }
    }

    /// Releases the records before `keep_from`, so that their space can be reused.
    pub fn checkpoint(&mut self, keep_from: Lsn) -> Result<(), LogError> {
        self.check_open()?;
        if keep_from > self.next_lsn() {
            return Err(LogError::OutOfRange);
        }
        if keep_from.0 <= self.superblock.keep_from {
            return Ok(());
        }
        self.superblock.keep_from = keep_from.0;
        let is_all = keep_from.0 >= self.next.lsn && self.truncate_after.is_none();
        let head = match is_all {
            true => Some(self.next),
            // The head must not move past a pending truncation.
            false => self.index.find(
                keep_from
                    .0
                    .min(self.truncate_after.unwrap_or(u64::MAX - 1) + 1),
            ),
        };
        if let Some(head) = head.filter(|head| head.number > self.superblock.head.number) {
            self.superblock.head = head;
            self.index.drop_before(head.number);
        }
        let freed = self.superblock.head.position - self.persisted.head.position;
        self.needs_seal |= freed >= self.area.sectors / FREED_DIVISOR;
        Ok(())
    }

    /// Requests a superblock update with the durable position, for example before power-off.
    pub const fn seal(&mut self) {
        self.needs_seal = true;
    }

    /// Advances the log. During recovery, `recovered` receives the records in order; they are final once the log is
    /// open. If the log is damaged, it receives the lost records.
    pub fn step(
        &mut self,
        now: Instant,
        io: &mut dyn SubmitIo,
        recovered: &mut dyn FnMut(Lsn, &[u8]),
    ) {
        self.requests.is_blocked = false;
        match io.facts(self.area.region.disk) {
            Some(facts) => {
                self.has_cache = facts.has_write_cache;
                if facts.transfer_bytes_max < self.area.batch_bytes() {
                    self.fail(LogError::TransferTooSmall);
                }
            }
            None => self.fail(LogError::Disk(IoError::NoDisk)),
        }
        match self.state {
            LogState::Recovering => self.step_recovery(now, io, recovered),
            LogState::Open => {
                self.step_truncation(now, io);
                self.step_reader(now, io);
                self.send(now, io);
                self.maybe_update(now);
            }
            LogState::Failed(LogError::Damaged) => self.maybe_update(now),
            LogState::Damaged(_) => {
                self.step_survey(now, io, recovered);
                return;
            }
            LogState::Failed(_) => return,
        }
        self.step_superblock_writer(now, io);
    }

    pub(crate) const fn rules(&self) -> ChainRules {
        ChainRules::of(self.area, &self.superblock)
    }

    pub(crate) fn fail(&mut self, error: LogError) {
        if !matches!(self.state, LogState::Failed(_)) {
            self.state = LogState::Failed(error);
        }
    }

    pub(crate) fn fail_if(&mut self, error: Option<IoError>) {
        if let Some(error) = error {
            self.fail(LogError::Disk(error));
        }
    }

    pub(crate) fn release_buffer(&mut self, buffer: Buffer) {
        let pushed = self.buffers.push(buffer);
        invariant!(pushed.is_ok(), "a log has more buffers than it was given");
    }

    pub(crate) fn maybe_release_buffer(&mut self, buffer: Option<Buffer>) {
        if let Some(buffer) = buffer {
            self.release_buffer(buffer);
        }
    }

    pub(crate) fn release_walk(&mut self, walk: ChainWalk) {
        for buffer in walk.into_buffers() {
            self.maybe_release_buffer(buffer);
        }
    }
}
