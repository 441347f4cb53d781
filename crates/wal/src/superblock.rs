//! The superblock: head, epoch, and what is durable.

use crate::area::{LogCursor, LogGeometry, NUMBER_MAX};
use crate::bytes::Emitter;
use rayos_base::codec::WireReader;
use rayos_base::crc32c::crc32c;
use rayos_base::disk::SECTOR_BYTES;

const MAGIC: &[u8; 8] = b"rayoslog";
/// The format version equals the number of copies of each batch.
const VERSIONS: core::ops::RangeInclusive<u64> = 1..=2;
/// Offset of `head` and `fork`, after the scalar fields.
const CURSORS_AT: usize = 72;
const CHECKED_BYTES: usize = CURSORS_AT + 2 * LogCursor::BYTES;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Superblock {
    pub identity: u64,
    /// Of two valid superblocks, the higher generation wins.
    pub generation: u64,
    pub epoch: u64,
    pub copies: u64,
    /// Sizes that the log was made with.
    pub sectors: u64,
    pub batch_sectors: u64,
    /// The oldest retained batch and record.
    pub head: LogCursor,
    pub keep_from: u64,
    /// Start of the epoch. Earlier batches are durable; from here on, those of other epochs are stale.
    pub fork: LogCursor,
    /// Batches numbered below this were durable when the superblock was written.
    pub synced: u64,
    /// End of the last durable batch.
    pub synced_position: u64,
}

impl Superblock {
    pub(crate) const fn fresh(identity: u64, area: &LogGeometry) -> Self {
        Self {
            identity,
            generation: 1,
            epoch: 1,
            copies: area.copies,
            sectors: area.sectors,
            batch_sectors: area.batch_sectors,
            head: LogCursor::FIRST,
            keep_from: 1,
            fork: LogCursor::FIRST,
            synced: 1,
            synced_position: 0,
        }
    }

    /// Whether `bytes` may once have been a superblock.
    pub(crate) fn has_magic(bytes: &[u8]) -> bool {
        bytes.starts_with(MAGIC)
    }

    pub fn parse(bytes: &[u8]) -> Option<Self> {
        let mut reader = WireReader::over(bytes.strip_prefix(MAGIC)?);
        let copies = u64::from(reader.u32().ok()?);
        if !VERSIONS.contains(&copies) {
            return None;
        }
        let superblock = Self {
            copies,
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
        };
        if reader.u32().ok()? != crc32c(&bytes[..CHECKED_BYTES]) {
            return None;
        }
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

    pub fn emit(&self, bytes: &mut [u8; SECTOR_BYTES]) {
        bytes.fill(0);
        let mut emitter = Emitter::new(bytes);
        emitter.put(MAGIC).u32(self.copies as u32);
        emitter.u32(self.batch_sectors as u32).u64(self.identity);
        emitter.u64(self.generation).u64(self.epoch);
        emitter.u64(self.sectors).u64(self.keep_from);
        emitter.u64(self.synced).u64(self.synced_position);
        self.head.emit(&mut emitter);
        self.fork.emit(&mut emitter);
        let checksum = crc32c(emitter.written());
        emitter.u32(checksum);
    }

    /// Records all batches before `cursor` as durable.
    pub(crate) const fn set_synced(&mut self, cursor: LogCursor) {
        self.synced = cursor.number;
        self.synced_position = cursor.position;
    }

    /// Whether the sizes match `area`.
    pub const fn fits(&self, area: &LogGeometry) -> bool {
        self.sectors == area.sectors && self.batch_sectors == area.batch_sectors
    }

    /// Whether `head` and `fork` are consistent. A valid checksum does not rule out forgery.
    pub(crate) const fn is_consistent(&self, area: &LogGeometry) -> bool {
        let (head, fork) = (&self.head, &self.fork);
        let is_in_order = match head.number == fork.number {
            true => head.position == fork.position && head.link == fork.link,
            false => (head.number < fork.number) == (head.position < fork.position),
        };
        let is_in_reach = fork.position <= head.position.saturating_add(area.sectors);
        let may_begin = area.batch_start(head.position) == head.position
            && area.batch_start(fork.position) == fork.position;
        is_in_order && is_in_reach && may_begin
    }
}
