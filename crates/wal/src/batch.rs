//! The on-disk format of batches, and their state until they are durable.

use crate::area::{COPIES, LogCursor, LogGeometry, NUMBER_MAX};
use crate::bytes::SliceWriter;
use crate::limits::LOG_BATCHES_MAX;
use crate::requests::LogIo;
use rayos_base::buffer::Buffer;
use rayos_base::codec::WireReader;
use rayos_base::crc32c::{crc32c, extend};
use rayos_base::disk::SECTOR_BYTES;
use rayos_base::fixed::Queue;

const MAGIC: &[u8; 8] = b"rayosbat";
pub(crate) const HEADER_BYTES: usize = 76;
const CHECKED_BYTES: usize = HEADER_BYTES - 4;
/// The size of the frame before each record, which holds the record's length and checksum.
pub(crate) const FRAME_BYTES: usize = 8;

pub(crate) struct LogBatch {
    pub buffer: Buffer,
    /// The LSN of the first record.
    pub lsn: u64,
    pub records: u32,
    pub bytes: usize,
}

impl LogBatch {
    pub(crate) const fn new(buffer: Buffer, lsn: u64) -> Self {
        Self {
            buffer,
            lsn,
            records: 0,
            bytes: HEADER_BYTES,
        }
    }

    /// Returns the LSN that the next record will get.
    pub(crate) const fn next_lsn(&self) -> u64 {
        self.lsn + self.records as u64
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.records == 0
    }

    /// Size in sectors after adding a record of `record_bytes`.
    pub(crate) const fn sectors_with(&self, record_bytes: usize) -> u64 {
        (self.bytes + FRAME_BYTES + record_bytes).div_ceil(SECTOR_BYTES) as u64
    }

    /// Appends a record to the batch. The caller must have checked that it fits.
    pub(crate) fn push(&mut self, parts: &[&[u8]], record_bytes: usize) {
        let mut emitter = SliceWriter::new(&mut self.buffer.bytes_mut()[self.bytes..]);
        emitter.u32(record_bytes as u32).u32(0);
        for part in parts {
            emitter.put(part);
        }
        self.bytes += FRAME_BYTES + record_bytes;
        self.records += 1;
    }

    /// Drops the records after `through`.
    pub(crate) fn truncate(&mut self, through: u64) {
        let keep = (through + 1).saturating_sub(self.lsn);
        let keep = u32::try_from(keep).unwrap_or(u32::MAX).min(self.records);
        let mut at = HEADER_BYTES;
        for _ in 0..keep {
            at += FRAME_BYTES + self.length_at(at);
        }
        self.records = keep;
        self.bytes = at;
    }

    fn length_at(&self, at: usize) -> usize {
        let length = WireReader::over(&self.buffer.bytes()[at..]).u32();
        length.map_or(0, |length| length as usize)
    }

    /// Fills in the header and checksums, so that the batch can be written at the cursor `at`.
    pub(crate) fn seal(
        &mut self,
        identity: u64,
        epoch: u64,
        at: LogCursor,
        synced: u64,
    ) -> BatchHeader {
        let mut header = BatchHeader {
            identity,
            epoch,
            number: at.number,
            position: at.position,
            lsn: self.lsn,
            synced,
            link: at.link,
            records: self.records,
            bytes: self.bytes as u32,
            frames: 0,
            checksum: 0,
        };

        let mut from = HEADER_BYTES;
        for index in 0..u64::from(self.records) {
            let front = from + FRAME_BYTES;
            let end = front + self.length_at(from);
            let bytes = self.buffer.bytes_mut();
            let checksum = record_checksum(&header, self.lsn + index, &bytes[front..end]);
            bytes[from + 4..front].copy_from_slice(&checksum.to_le_bytes());
            header.frames = extend(header.frames, &bytes[from..front]);
            from = end;
        }

        let bytes = self.buffer.bytes_mut();
        header.checksum = header.emit(bytes);
        let end = header.sectors() as usize * SECTOR_BYTES;
        bytes[self.bytes..end].fill(0);
        header
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BatchHeader {
    /// The log's random identity. It distinguishes this log's batches from those that an earlier log left on the disk.
    pub identity: u64,
    /// The log's epoch, which is incremented whenever LSNs may be reused.
    pub epoch: u64,
    pub number: u64,
    pub position: u64,
    /// LSN of the first record.
    pub lsn: u64,
    /// Batches below this number were durable when this batch was written.
    pub synced: u64,
    /// Checksum of the previous batch.
    pub link: u32,
    pub records: u32,
    /// Length of the header and records, without padding.
    pub bytes: u32,
    /// A checksum over all record frames. Each frame holds a record's length and checksum.
    pub frames: u32,
    /// Checksum of the header.
    pub checksum: u32,
}

impl BatchHeader {
    /// Parses a batch header. Returns `None` if it is incomplete or invalid.
    pub fn parse(bytes: &[u8]) -> Option<Self> {
        let mut reader = WireReader::over(bytes.strip_prefix(MAGIC)?);
        let header = Self {
            identity: reader.u64().ok()?,
            epoch: reader.u64().ok()?,
            number: reader.u64().ok()?,
            position: reader.u64().ok()?,
            lsn: reader.u64().ok()?,
            synced: reader.u64().ok()?,
            link: reader.u32().ok()?,
            records: reader.u32().ok()?,
            bytes: reader.u32().ok()?,
            frames: reader.u32().ok()?,
            checksum: reader.u32().ok()?,
        };
        (header.checksum == crc32c(&bytes[..CHECKED_BYTES]) && header.is_sane()).then_some(header)
    }

    fn is_sane(&self) -> bool {
        let numbers = [
            self.number,
            self.position,
            self.lsn,
            self.synced,
            self.epoch,
        ];
        let min_bytes = HEADER_BYTES as u64 + u64::from(self.records) * FRAME_BYTES as u64;
        numbers.into_iter().all(|number| number < NUMBER_MAX)
            && self.number > 0
            && self.lsn > 0
            && u64::from(self.bytes) >= min_bytes
    }

    /// Writes the header at the start of `bytes`, and returns its checksum.
    pub fn emit(&self, bytes: &mut [u8]) -> u32 {
        let mut emitter = SliceWriter::new(bytes);
        emitter.put(MAGIC).u64(self.identity).u64(self.epoch);
        emitter.u64(self.number).u64(self.position);
        emitter.u64(self.lsn).u64(self.synced).u32(self.link);
        emitter.u32(self.records).u32(self.bytes).u32(self.frames);
        let checksum = crc32c(emitter.written());
        emitter.u32(checksum);
        checksum
    }

    pub(crate) const fn sectors(&self) -> u64 {
        (self.bytes as u64).div_ceil(SECTOR_BYTES as u64)
    }

    pub(crate) const fn cursor(&self) -> LogCursor {
        LogCursor {
            number: self.number,
            position: self.position,
            lsn: self.lsn,
            link: self.link,
        }
    }

    /// Start of the next batch.
    pub(crate) const fn after(&self, area: &LogGeometry) -> LogCursor {
        LogCursor {
            number: self.number + 1,
            position: area.batch_start(self.position + self.sectors()),
            lsn: self.lsn + self.records as u64,
            link: self.checksum,
        }
    }

    /// Visits each record with its LSN, and fails at the first corrupt one.
    pub fn visit_records<'a>(
        &self,
        batch: &'a [u8],
        mut visit: impl FnMut(u64, &'a [u8]),
    ) -> Result<(), BadRecord> {
        let mut at = HEADER_BYTES;
        let mut frames = 0;
        for index in 0..u64::from(self.records) {
            let lsn = self.lsn + index;
            let bad = BadRecord { lsn, at };
            let mut reader = WireReader::over(batch.get(at..).ok_or(bad)?);
            let (length, checksum) = reader.u32().ok().zip(reader.u32().ok()).ok_or(bad)?;
            let bytes = reader.bytes(length as usize).or(Err(bad))?;
            let end = at + FRAME_BYTES + bytes.len();
            if end > self.bytes as usize || record_checksum(self, lsn, bytes) != checksum {
                return Err(bad);
            }
            frames = extend(frames, &batch[at..at + FRAME_BYTES]);
            visit(lsn, bytes);
            at = end;
        }
        if frames == self.frames && at == self.bytes as usize {
            Ok(())
        } else {
            Err(BadRecord { lsn: self.lsn, at })
        }
    }
}

/// The first corrupt record of a batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BadRecord {
    pub lsn: u64,
    /// Byte offset in the batch.
    pub at: usize,
}

/// Computes a record's checksum. It also covers the log's identity, the epoch and the LSN, so that the same bytes are
/// invalid anywhere else.
pub(crate) fn record_checksum(header: &BatchHeader, lsn: u64, bytes: &[u8]) -> u32 {
    let mut prefix = [0; 32];
    let mut emitter = SliceWriter::new(&mut prefix);
    emitter.u64(header.identity).u64(header.epoch).u64(lsn);
    emitter.u64(bytes.len() as u64);
    extend(crc32c(&prefix), bytes)
}

struct InFlightBatch {
    number: u64,
    /// Start of the next batch.
    after: LogCursor,
    step: Step,
    /// The second copy, ready to be sent.
    next_copy: Option<(LogIo, Buffer)>,
    /// How many copies have no buffer yet, and how many have not been written.
    copies_unsent: u64,
    copies_unwritten: u64,
    has_lost_copy: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Step {
    Writing,
    /// The disk has all copies, perhaps in its cache.
    Written,
    /// The batch will be durable when the current flush completes.
    Flushing,
    Durable,
}

#[derive(Default)]
pub(crate) struct InFlightBatches {
    batches: Queue<InFlightBatch, LOG_BATCHES_MAX>,
    is_flushing: bool,
}

impl InFlightBatches {
    pub(crate) fn space(&self) -> usize {
        self.batches.free_space()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.batches.len()
    }

    pub(crate) fn push(&mut self, number: u64, after: LogCursor) {
        let pushed = self.batches.push(InFlightBatch {
            number,
            after,
            step: Step::Writing,
            next_copy: None,
            copies_unsent: COPIES - 1,
            copies_unwritten: COPIES,
            has_lost_copy: false,
        });
        invariant!(pushed.is_ok(), "too many batches are in flight");
    }

    fn find(&mut self, number: u64) -> Option<&mut InFlightBatch> {
        let mut batches = self.batches.iter_mut();
        batches.find(|batch| batch.number == number)
    }

    /// Whether the batch's second copy still needs a buffer.
    pub(crate) fn needs_buffer(&mut self, number: u64) -> bool {
        self.find(number).is_some_and(|it| it.copies_unsent > 0)
    }

    /// Queues the second copy.
    pub(crate) fn send_next(&mut self, number: u64, job: LogIo, buffer: Buffer) {
        let batch = invariant!(some self.find(number), "a written batch is in flight");
        batch.next_copy = Some((job, buffer));
        batch.copies_unsent = 0;
    }

    /// Records that writing one copy of a batch failed. Returns whether another copy remains.
    pub(crate) fn lose_copy(&mut self, number: u64) -> bool {
        let batch = self.find(number);
        batch.is_some_and(|batch| !core::mem::replace(&mut batch.has_lost_copy, true))
    }

    pub(crate) fn has_next_copy(&self) -> bool {
        let mut batches = self.batches.iter();
        batches.any(|batch| batch.next_copy.is_some())
    }

    /// Takes a queued second copy, with its batch number.
    pub(crate) fn take_next_copy(&mut self) -> Option<(u64, (LogIo, Buffer))> {
        let mut batches = self.batches.iter_mut();
        batches.find_map(|batch| Some((batch.number, batch.next_copy.take()?)))
    }

    /// Counts a copy. After the last one, the batch is written, or durable if the disk has no write cache.
    pub(crate) fn on_written(&mut self, number: u64, has_cache: bool) {
        if let Some(batch) = self.find(number) {
            batch.copies_unwritten -= 1;
            batch.step = if batch.copies_unwritten > 0 {
                Step::Writing
            } else if has_cache {
                Step::Written
            } else {
                Step::Durable
            };
        }
    }

    pub(crate) fn wants_flush(&self) -> bool {
        !self.is_flushing && self.batches.iter().any(|batch| batch.step == Step::Written)
    }

    pub(crate) fn on_flush_sent(&mut self) {
        self.is_flushing = true;
        self.transition(Step::Written, Step::Flushing);
    }

    pub(crate) fn on_flushed(&mut self) {
        self.is_flushing = false;
        self.transition(Step::Flushing, Step::Durable);
    }

    fn transition(&mut self, from: Step, to: Step) {
        let batches = self.batches.iter_mut();
        batches
            .filter(|batch| batch.step == from)
            .for_each(|batch| batch.step = to);
    }

    /// Removes the oldest batch if it is durable, and returns the start of the next.
    pub(crate) fn pop_durable(&mut self) -> Option<LogCursor> {
        let is_durable = self.batches.front()?.step == Step::Durable;
        let batch = is_durable.then(|| self.batches.pop())??;
        Some(batch.after)
    }
}
