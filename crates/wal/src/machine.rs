//! The log: appends records, sends batches, reports what is durable.

use crate::area::{LogCursor, LogGeometry, LogSetup};
use crate::batch::{FRAME_BYTES, HEADER_BYTES, InFlightBatches, LogBatch};
use crate::limits::{LOG_BUFFERS_MAX, LOG_RECORD_BYTES_MAX};
use crate::reader::{LogIndex, LogReader};
use crate::recovery::{LogDamage, LogRecovery};
use crate::requests::{LogIo, LogIoPurpose, LogRequests, Walker};
use crate::superblock::{Superblock, SuperblockWriter, VERSION};
use crate::truncation::Truncation;
use crate::view::Counters;
use crate::walk::{ChainRules, ChainWalk};
use crate::{Durable, Lsn, WalEvent};
use rayos_base::buffer::Buffer;
use rayos_base::disk::SECTOR_BYTES;
use rayos_base::fixed::Vec;
use rayos_base::time::{Duration, Instant};
use rayos_block::{IoCompletion, IoError, IoMemory, SubmitIo};

/// How long the log must be idle before the superblocks are updated to mark the last batch as durable.
///
/// A busy log does not need this update, because each batch's header says which earlier batches are durable.
pub(crate) const SEAL_AFTER: Duration = Duration::from_millis(100);
/// A checkpoint is written immediately if it frees at least 1/8 of the area.
const FREED_DIVISOR: u64 = 8;

/// Each eviction drops the oldest 1/8 of the records.
const EVICTION_DIVISOR: u64 = 8;

pub struct Log {
    pub(crate) area: LogGeometry,
    /// Identity for a new log, if one may be created.
    pub(crate) new_identity: Option<u64>,
    pub(crate) state: LogState,
    /// The next superblock to write. `persisted` is the latest superblock that is stored in both slots.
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
    /// The walk that reads the batches after the damage, so that the lost records can be reported.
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
    /// The log's identity and the number of its first batch that was not durable. Both are saved by `reopen`.
    pub(crate) known_durable: Option<(u64, u64)>,
    /// Whether an unreadable sector is an error. Otherwise the sector is treated as empty.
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
            // The push cannot fail, because the loop ends when the list is full.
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
            superblock_writer: SuperblockWriter::default(),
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

    /// Copies a record into the current batch. The record may be lost until `durable` covers it.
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
            self.filling = self.buffers.pop().map(|it| LogBatch::new(it, lsn));
        }
        let Some(batch) = &mut self.filling else {
            self.counters.busy += 1;
            return Err(LogError::Busy);
        };
        batch.push(parts, bytes);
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
        // The space that a checkpoint releases becomes free once both superblocks record the checkpoint.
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

    /// Returns the LSN that the next record will get.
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
        self.superblock.lost_records = 0;
        let is_all = keep_from.0 >= self.next.lsn && self.truncate_after.is_none();
        let head = if is_all {
            Some(self.next)
        } else {
            // The head must not move past a pending truncation.
            let end = self.truncate_after.map_or(u64::MAX, |last| last + 1);
            self.index.find(keep_from.0.min(end))
        };
        if let Some(head) = head.filter(|head| head.number > self.superblock.head.number) {
            self.superblock.head = head;
            self.index.drop_before(head.number);
        }
        let freed = self.superblock.head.position - self.persisted.head.position;
        self.needs_seal |= freed >= self.area.sectors / FREED_DIVISOR;
        Ok(())
    }

    /// Requests that the durable position be written to the superblocks, for example before power-off.
    pub const fn request_seal(&mut self) {
        self.needs_seal = true;
    }

    /// Advances the log.
    ///
    /// During recovery, each record is passed to `recovered` in order. Do not rely on these records until the log is
    /// open. If the log is damaged, `recovered` receives the lost records.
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
        ChainRules {
            area: self.area,
            identity: self.superblock.identity,
            epoch: self.superblock.epoch,
            fork: self.superblock.fork,
            epoch_ends: self.superblock.epoch_ends,
        }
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

    pub(crate) fn release_walk(&mut self, walk: Option<ChainWalk>) {
        for buffer in walk.into_iter().flat_map(ChainWalk::into_buffers) {
            self.maybe_release_buffer(buffer);
        }
    }

    pub(crate) fn step_superblock_writer(&mut self, now: Instant, io: &mut dyn SubmitIo) {
        let requests = &mut self.requests;
        let block = &mut self.block;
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

    /// Sends the current batch to the disk, and requests a flush for the batches that are already written.
    pub(crate) fn send(&mut self, now: Instant, io: &mut dyn SubmitIo) {
        while self.requests.may_submit(io) && self.send_next_copy(now, io) {}
        if self.may_send() && self.requests.may_submit(io) {
            self.send_batch(now, io);
            while self.requests.may_submit(io) && self.send_next_copy(now, io) {}
        }
        let flush = LogIo::flush(LogIoPurpose::Flush);
        if self.in_flight.wants_flush() && self.submit(now, io, flush, &mut None) {
            self.in_flight.on_flush_sent();
            self.counters.flushes += 1;
        }
    }

    /// Returns whether the disk accepted the request. A permanent error fails the log.
    fn submit(
        &mut self,
        now: Instant,
        io: &mut dyn SubmitIo,
        job: LogIo,
        data: &mut Option<Buffer>,
    ) -> bool {
        let result = self.requests.submit(now, io, job, data);
        self.fail_if(result.err());
        result == Ok(true)
    }

    /// Sends the queued second copy of a batch, if any. Returns whether a copy was sent.
    fn send_next_copy(&mut self, now: Instant, io: &mut dyn SubmitIo) -> bool {
        let Some((number, (job, buffer))) = self.in_flight.take_next_copy() else {
            return false;
        };
        let mut data = Some(buffer);
        let is_sent = self.submit(now, io, job, &mut data);
        if let Some(buffer) = data {
            self.in_flight.send_next(number, job, buffer);
        }
        is_sent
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

        let identity = self.superblock.identity;
        let epoch = self.superblock.epoch;
        let header = batch.seal(identity, epoch, self.next, self.synced.number);
        let sector = self.area.sector(0, header.position);
        let job = LogIo::write(LogIoPurpose::Batch(header.number), sector, header.sectors());

        let mut second = self.copy_if_idle(&batch.buffer, header.sectors());
        let mut data = Some(batch.buffer);
        if self.submit(now, io, job, &mut data) {
            self.index.push(header.cursor());
            self.next = header.after(&self.area);
            self.in_flight.push(header.number, self.next);
            if let Some(buffer) = second.take() {
                let sector = self.area.sector(1, header.position);
                let purpose = LogIoPurpose::Batch(header.number);
                let job = LogIo::write(purpose, sector, header.sectors());
                self.in_flight.send_next(header.number, job, buffer);
            }
            self.counters.batches += 1;
            self.counters.sectors += header.sectors();
        }

        self.maybe_release_buffer(second);
        self.filling = data.map(|buffer| LogBatch { buffer, ..batch });
    }

    /// Copies a batch to a spare buffer, so that both copies can be written at once. A busy log writes them one after
    /// the other from the same buffer, and overlaps batches instead.
    fn copy_if_idle(&mut self, batch: &Buffer, sectors: u64) -> Option<Buffer> {
        // A reader needs three free buffers.
        if !self.in_flight.is_empty() || self.buffers.len() <= 3 {
            return None;
        }
        let mut copy = self.buffers.pop()?;
        let bytes = sectors as usize * SECTOR_BYTES;
        copy.bytes_mut()[..bytes].copy_from_slice(&batch.bytes()[..bytes]);
        Some(copy)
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

    /// Returns when `step` must next be called, even if no disk request completes.
    pub fn next_deadline(&self) -> Option<Instant> {
        let is_update_possible = self.superblock_writer.is_idle() && self.truncation.is_none();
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
                    || self.needs_seal && is_update_possible
            }
            LogState::Failed(LogError::Damaged) => {
                self.superblock_writer.is_pending()
                    || self.needs_seal && self.superblock_writer.is_idle()
            }
            LogState::Damaged(_) => self.survey.as_ref().is_some_and(ChainWalk::can_advance),
            LogState::Failed(_) => return None,
        };
        if is_pending && !self.requests.is_blocked {
            return Some(Instant::ZERO);
        }
        self.update_due_at()
            .filter(|_| self.is_open() && is_update_possible)
    }

    /// Handles a completed disk request.
    pub fn on_done(&mut self, now: Instant, done: IoCompletion) {
        let Some(purpose) = self.requests.take(&done) else {
            return;
        };
        let sector = done.request.sector;
        let sectors = done.request.sectors;
        let buffer = done.request.data;
        let result = done.result;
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

    /// Handles the result of writing one copy of a batch. One good copy is enough.
    fn on_copy_written(
        &mut self,
        number: u64,
        sector: u64,
        sectors: u64,
        buffer: Option<Buffer>,
        failed: Option<IoError>,
    ) {
        let mut is_tolerable =
            |error: &IoError| error.is_medium_error() && self.in_flight.lose_copy(number);
        if let Some(error) = failed.filter(|error| !is_tolerable(error)) {
            self.maybe_release_buffer(buffer);
            self.fail(LogError::Disk(error));
            return;
        }
        match (self.area.sector_of_next_copy(sector), buffer) {
            (Some(sector), Some(buffer)) if self.in_flight.needs_buffer(number) => {
                let job = LogIo::write(LogIoPurpose::Batch(number), sector, sectors);
                self.in_flight.send_next(number, job, buffer);
            }
            (_, buffer) => self.maybe_release_buffer(buffer),
        }
        self.in_flight.on_written(number, self.has_cache);
    }

    pub(crate) fn walk_of(&mut self, walker: Walker) -> Option<&mut ChainWalk> {
        match walker {
            Walker::Recovery => self.recovery.as_mut()?.walk.as_mut(),
            Walker::Truncation => self.truncation.as_mut()?.walk_mut(),
            Walker::Reader => Some(&mut self.reader.as_mut()?.walk),
            Walker::Survey => self.survey.as_mut(),
        }
    }

    /// Releases the log's buffers. No I/O may be in flight (`is_idle`). Unwritten records, which were never
    /// acknowledged, are lost.
    pub fn close(mut self, release: &mut dyn FnMut(Buffer)) {
        invariant!(self.is_idle(), "a log is closed while a disk writes it");
        self.reclaim_buffers();
        while let Some(buffer) = self.buffers.pop() {
            release(buffer);
        }
        self.block.take().into_iter().for_each(release);
    }

    /// Whether the log has failed, possibly only temporarily.
    pub const fn has_failed(&self) -> bool {
        matches!(self.state, LogState::Failed(_))
    }

    /// Whether the log has failed in a way that `reopen` may fix, and no I/O or read is still active.
    pub fn may_reopen(&self) -> bool {
        let is_recoverable = match self.state {
            LogState::Failed(LogError::Disk(_)) => true,
            // A truncation found damage; the next recovery determines what is lost.
            LogState::Failed(LogError::Damaged) => {
                self.superblock_writer.is_idle() && !self.needs_seal
            }
            _ => false,
        };
        is_recoverable && self.is_idle() && self.reader.is_none()
    }

    /// Runs recovery again, reusing the buffers.
    ///
    /// Records that were not durable are lost. Recovery must find every record that was durable. If `is_strict` is
    /// true, an unreadable sector fails the log instead of counting as empty.
    pub fn reopen(&mut self, is_strict: bool) {
        if !self.may_reopen() {
            return;
        }
        if self.recovery.is_none() {
            self.known_durable = Some((self.superblock.identity, self.synced.number));
        }
        self.reclaim_buffers();
        let blank = Superblock::fresh(0, &self.area);
        self.superblock = blank;
        self.persisted = blank;
        self.next = LogCursor::FIRST;
        self.synced = LogCursor::FIRST;
        self.in_flight = InFlightBatches::default();
        self.superblock_writer = SuperblockWriter::default();
        self.truncate_after = None;
        self.index.clear();
        self.needs_seal = false;
        self.is_strict = is_strict;
        self.counters.reopened += 1;
        self.recovery = Some(LogRecovery::new());
        self.state = LogState::Recovering;
    }

    /// Names the disk of a mirror that serves reads. If it changes, a recovery fails and has to start over, because
    /// the disks may differ in batches that were never durable.
    pub fn set_disk(&mut self, disk: usize) {
        if self.area.region.disk != disk && self.recovery.is_some() {
            self.fail(LogError::Disk(IoError::NoDisk));
        }
        self.area.region.disk = disk;
    }

    /// Reclaims all buffers that are not in flight.
    fn reclaim_buffers(&mut self) {
        let walks = [
            self.recovery.take().and_then(|it| it.walk),
            self.truncation.take().and_then(Truncation::into_walk),
            self.reader.take().map(|it| it.walk),
            self.survey.take(),
        ];
        walks.into_iter().for_each(|walk| self.release_walk(walk));
        while let Some((_, (_, buffer))) = self.in_flight.take_next_copy() {
            self.release_buffer(buffer);
        }
        let filling = self.filling.take();
        self.maybe_release_buffer(filling.map(|batch| batch.buffer));
    }

    /// Like `append`, but evicts the oldest records if the log is full. Fails with `Busy` until their space is free.
    pub fn append_evicting(&mut self, record: &[u8]) -> Result<Lsn, LogError> {
        let appended = self.append(record);
        if appended != Err(LogError::Full) {
            return appended;
        }
        let first = self.first_lsn().0;
        let next = self.next_lsn().0;
        let count = (next - first).div_ceil(EVICTION_DIVISOR);
        self.checkpoint(Lsn(first + count))?;
        self.counters.evicted += count;
        Err(LogError::Busy)
    }

    /// Whether all appended records are durable.
    pub fn is_flushed(&self) -> bool {
        self.durable().last_lsn().0 + 1 >= self.next_lsn().0
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum LogError {
    /// The record exceeds the size limit.
    #[error("the record has {bytes} bytes; the limit is {bytes_max}")]
    TooLong { bytes: usize, bytes_max: usize },
    /// The log is full of records that are still needed.
    #[error("the log is full")]
    Full,
    /// All buffers are in flight.
    #[error("the log is busy; try again")]
    Busy,
    /// Old records are still being read.
    #[error("the log is still being read; try again")]
    Recovering,
    /// Acknowledged records are lost.
    #[error("the log is damaged; see storage logs")]
    Damaged,
    /// There is no loss to accept.
    #[error("the log is not damaged")]
    NotDamaged,
    /// The record is no longer in the log, or has not been written yet.
    #[error("no such record in the log")]
    OutOfRange,
    /// Another read is in progress.
    #[error("the log is already being read; try again")]
    Reading,
    #[error("the log partition is too small; use a larger disk")]
    RegionTooSmall,
    #[error("not enough memory for the log; add memory to the machine")]
    NoMemory,
    /// There is no log in the region.
    #[error("the disk has no log; see storage format")]
    NotFormatted,
    /// The log has another format version, and is left as it is.
    #[error("the log has version {0}, but this kernel reads only version {VERSION}")]
    Version(u32),
    /// The log was formatted with different sizes.
    #[error("the log does not fit its partition; see storage format")]
    GeometryMismatch,
    /// The disk cannot write a batch in one transfer.
    #[error("the disk's transfers are too small for the log")]
    TransferTooSmall,
    /// A disk request failed.
    #[error("disk error: {0}")]
    Disk(IoError),
}
