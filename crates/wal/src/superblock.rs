//! The superblock: its layout, and how it is created and updated.

use crate::area::{LogCursor, LogGeometry, NUMBER_MAX, SUPERBLOCK_SECTORS};
use crate::bytes::SliceWriter;
use crate::epochs::EpochEnds;
use crate::requests::{LogIo, LogIoPurpose, LogRequests};
use crate::{Log, LogError, LogSetup};
use rayos_base::buffer::Buffer;
use rayos_base::codec::WireReader;
use rayos_base::crc32c::crc32c;
use rayos_base::disk::SECTOR_BYTES;
use rayos_base::time::Instant;
use rayos_block::image::FormatImage;
use rayos_block::{IoError, SubmitIo};

const MAGIC: &[u8; 8] = b"rayoslog";
pub(crate) const VERSION: u32 = 3;
/// Offset of `head` and `fork`, after the scalar fields.
const CURSORS_AT: usize = 72;
const CHECKED_BYTES: usize = CURSORS_AT + 2 * LogCursor::BYTES;
/// Offset of `epoch_ends`, after the checksum of the other fields.
const EPOCH_ENDS_AT: usize = CHECKED_BYTES + 4;
/// Offset of `lost_records` and its checksum, after `epoch_ends`.
const LOST_RECORDS_AT: usize = 264;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Superblock {
    pub identity: u64,
    /// A counter of superblock writes. Of two valid superblocks, the one with the higher generation is current.
    pub generation: u64,
    pub epoch: u64,
    /// The size of one copy of the log in sectors, fixed when the log is created.
    pub sectors: u64,
    pub batch_sectors: u64,
    /// The oldest retained batch and record.
    pub head: LogCursor,
    pub keep_from: u64,
    /// The start of the epoch. Batches before it are durable. From here on, batches of other epochs are stale.
    pub fork: LogCursor,
    pub(crate) epoch_ends: EpochEnds,
    /// Batches numbered below this were durable when the superblock was written.
    pub synced: u64,
    /// End of the last durable batch.
    pub synced_position: u64,
    /// How many records `accept_loss` has deleted since the last checkpoint.
    pub(crate) lost_records: u64,
}

impl Superblock {
    pub(crate) const fn fresh(identity: u64, area: &LogGeometry) -> Self {
        Self {
            identity,
            generation: 1,
            epoch: 1,
            sectors: area.sectors,
            batch_sectors: area.batch_sectors,
            head: LogCursor::FIRST,
            keep_from: 1,
            fork: LogCursor::FIRST,
            epoch_ends: EpochEnds::UNKNOWN,
            synced: 1,
            synced_position: 0,
            lost_records: 0,
        }
    }

    /// Whether `bytes` may once have been a superblock.
    pub(crate) fn has_magic(bytes: &[u8]) -> bool {
        bytes.starts_with(MAGIC)
    }

    /// The format version of an intact superblock. Every version must keep it and the checksum at the same offsets.
    pub(crate) fn version_of(bytes: &[u8]) -> Option<u32> {
        let (checked, rest) = bytes.split_at_checked(CHECKED_BYTES)?;
        let version = checked.strip_prefix(MAGIC)?.first_chunk()?;
        let is_intact = rest.starts_with(&crc32c(checked).to_le_bytes());
        is_intact.then_some(u32::from_le_bytes(*version))
    }

    /// Whether a superblock's ends of epochs are damaged.
    pub(crate) fn has_damaged_epoch_ends(bytes: &[u8]) -> bool {
        let ends = bytes.get(EPOCH_ENDS_AT..).unwrap_or_default();
        EpochEnds::parse(ends).is_none()
    }

    pub fn parse(bytes: &[u8]) -> Option<Self> {
        if Self::version_of(bytes)? != VERSION {
            return None;
        }

        let mut reader = WireReader::over(&bytes[MAGIC.len() + size_of_val(&VERSION)..]);
        let superblock = Self {
            batch_sectors: u64::from(reader.u32().ok()?),
            identity: reader.u64().ok()?,
            generation: reader.u64().ok()?,
            epoch: reader.u64().ok()?,
            sectors: reader.u64().ok()?,
            keep_from: reader.u64().ok()?,
            synced: reader.u64().ok()?,
            synced_position: reader.u64().ok()?,
            head: LogCursor::parse(&mut reader)?,
            fork: LogCursor::parse(&mut reader)?,
            epoch_ends: EpochEnds::parse(bytes.get(EPOCH_ENDS_AT..)?).unwrap_or(EpochEnds::UNKNOWN),
            lost_records: Self::parse_lost_records(bytes).unwrap_or(0),
        };

        let numbers = [
            superblock.generation,
            superblock.epoch,
            superblock.keep_from,
            superblock.synced,
            superblock.synced_position,
        ];
        numbers
            .into_iter()
            .all(|number| number < NUMBER_MAX)
            .then_some(superblock)
    }

    fn parse_lost_records(bytes: &[u8]) -> Option<u64> {
        let (count, rest) = bytes.get(LOST_RECORDS_AT..)?.split_first_chunk::<8>()?;
        let is_intact = rest.starts_with(&crc32c(count).to_le_bytes());
        is_intact.then_some(u64::from_le_bytes(*count))
    }

    pub fn emit(&self, bytes: &mut [u8; SECTOR_BYTES]) {
        bytes.fill(0);
        let mut emitter = SliceWriter::new(bytes);
        emitter.put(MAGIC).u32(VERSION);
        emitter.u32(self.batch_sectors as u32).u64(self.identity);
        emitter.u64(self.generation).u64(self.epoch);
        emitter.u64(self.sectors).u64(self.keep_from);
        emitter.u64(self.synced).u64(self.synced_position);
        self.head.emit(&mut emitter);
        self.fork.emit(&mut emitter);
        let checksum = crc32c(emitter.written());
        emitter.u32(checksum);
        self.epoch_ends.emit(&mut bytes[EPOCH_ENDS_AT..]);
        if self.lost_records > 0 {
            let checksum = crc32c(&self.lost_records.to_le_bytes());
            let mut emitter = SliceWriter::new(&mut bytes[LOST_RECORDS_AT..]);
            emitter.u64(self.lost_records).u32(checksum);
        }
    }

    /// Begins `epoch` at `fork`. All batches before the fork must be durable.
    pub(crate) fn begin_epoch(&mut self, epoch: u64, fork: LogCursor) {
        self.epoch_ends.push(epoch - self.epoch, fork.number);
        self.epoch = epoch;
        self.fork = fork;
        self.set_synced(fork);
    }

    /// Records all batches before `cursor` as durable.
    pub(crate) const fn set_synced(&mut self, cursor: LogCursor) {
        self.synced = cursor.number;
        self.synced_position = cursor.position;
    }

    /// Whether the sizes recorded in the superblock match those of `area`.
    pub const fn matches_geometry(&self, area: &LogGeometry) -> bool {
        self.sectors == area.sectors && self.batch_sectors == area.batch_sectors
    }

    /// Whether `head` and `fork` are consistent. A valid checksum does not rule out forgery.
    pub(crate) const fn is_consistent(&self, area: &LogGeometry) -> bool {
        let head = &self.head;
        let fork = &self.fork;
        let is_in_order = if head.number == fork.number {
            head.position == fork.position && head.link == fork.link
        } else {
            (head.number < fork.number) == (head.position < fork.position)
        };
        let is_in_reach = fork.position <= head.position.saturating_add(area.sectors);
        let may_begin = area.batch_start(head.position) == head.position
            && area.batch_start(fork.position) == fork.position;
        is_in_order && is_in_reach && may_begin
    }
}

#[derive(Default)]
pub(crate) struct SuperblockWriter {
    update: Option<Update>,
    /// Slot of the newest valid superblock.
    pub newest: usize,
}

struct Update {
    superblock: Superblock,
    at: usize,
    is_submitted: bool,
    /// Whether one of the two superblocks could not be written. The remaining one is enough.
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
    pub(crate) const fn is_idle(&self) -> bool {
        self.update.is_none()
    }

    /// Whether a request is ready to be submitted.
    pub(crate) fn is_pending(&self) -> bool {
        self.update
            .as_ref()
            .is_some_and(|update| !update.is_submitted)
    }

    /// Starts an update. Unless `is_flushed` is set, the batches that `superblock` refers to are flushed first.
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

        let purpose = LogIoPurpose::SuperblockUpdate;
        update.is_submitted = match STEPS.get(update.at) {
            None => return Ok(()),
            Some(Step::Flush) => requests.submit(now, io, LogIo::flush(purpose), &mut None)?,
            Some(Step::Write { is_second }) => {
                let Some(buffer) = block else {
                    return Ok(());
                };
                let mut superblock = update.superblock;
                superblock.generation += 1 + u64::from(*is_second);
                let mut sector = [0; SECTOR_BYTES];
                superblock.emit(&mut sector);
                buffer.bytes_mut()[..SECTOR_BYTES].copy_from_slice(&sector);

                let slot = if *is_second { newest } else { 1 - newest };
                let job = LogIo::write(purpose, area.superblock(slot), 1);
                requests.submit(now, io, job, block)?
            }
        };
        Ok(())
    }

    /// Handles a completed request. Returns the error if the log cannot continue.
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

pub struct LogImage {
    superblock: Superblock,
    slot: u64,
}

impl LogImage {
    /// Creates the image of a new log. `identity` must be random, to tell this log from the remains of others.
    pub fn new(setup: &LogSetup, identity: u64) -> Result<Self, LogError> {
        let superblock = Superblock::fresh(identity, &setup.area()?);
        Ok(Self {
            superblock,
            slot: 0,
        })
    }
}

impl FormatImage for LogImage {
    fn next(&mut self, buffer: &mut [u8]) -> Option<(u64, u64)> {
        let sector = buffer.first_chunk_mut::<SECTOR_BYTES>()?;
        let slot = (self.slot < 2).then_some(self.slot)?;
        self.superblock.emit(sector);
        self.slot += 1;
        self.superblock.generation += 1;
        Some((slot * SUPERBLOCK_SECTORS, 1))
    }
}

impl Log {
    /// Passes each sector of a new log to `write`, with its disk address.
    pub fn format(
        setup: &LogSetup,
        identity: u64,
        write: &mut dyn FnMut(u64, &[u8; SECTOR_BYTES]),
    ) -> Result<(), LogError> {
        let mut image = LogImage::new(setup, identity)?;
        let mut sector = [0; SECTOR_BYTES];
        while let Some((first, _)) = image.next(&mut sector) {
            write(setup.region.first + first, &sector);
        }
        Ok(())
    }
}
