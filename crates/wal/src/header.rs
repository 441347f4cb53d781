//! The on-disk format of a batch: a header and checksummed records.

use crate::area::{LogCursor, LogGeometry, NUMBER_MAX};
use crate::bytes::Emitter;
use rayos_base::codec::WireReader;
use rayos_base::crc32c::{crc32c, extend};
use rayos_base::disk::SECTOR_BYTES;

const MAGIC: &[u8; 8] = b"rayosbat";
pub(crate) const HEADER_BYTES: usize = 76;
const CHECKED_BYTES: usize = HEADER_BYTES - 4;
/// Before each record: its length and its checksum.
pub(crate) const FRAME_BYTES: usize = 8;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BatchHeader {
    /// Random id that distinguishes this log from the remains of another.
    pub identity: u64,
    /// Incremented whenever LSNs are reused.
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
    /// Checksum of the records' lengths and checksums.
    pub frames: u32,
    /// Checksum of the header.
    pub checksum: u32,
}

impl BatchHeader {
    /// Returns `None` unless the header is complete and valid.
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
        let mut emitter = Emitter::new(bytes);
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
    pub fn records<'a>(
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
        match frames == self.frames && at == self.bytes as usize {
            true => Ok(()),
            false => Err(BadRecord { lsn: self.lsn, at }),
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

/// Includes the log's identity, the epoch and the LSN, so that the same bytes are invalid elsewhere.
pub(crate) fn record_checksum(header: &BatchHeader, lsn: u64, bytes: &[u8]) -> u32 {
    let mut prefix = [0; 32];
    let mut emitter = Emitter::new(&mut prefix);
    emitter.u64(header.identity).u64(header.epoch).u64(lsn);
    emitter.u64(bytes.len() as u64);
    extend(crc32c(&prefix), bytes)
}
