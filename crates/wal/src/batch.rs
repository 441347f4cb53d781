//! The batch that is being filled.

use crate::area::LogCursor;
use crate::bytes::Emitter;
use crate::header::{BatchHeader, FRAME_BYTES, HEADER_BYTES, record_checksum};
use rayos_base::buffer::Buffer;
use rayos_base::codec::WireReader;
use rayos_base::crc32c::extend;
use rayos_base::disk::SECTOR_BYTES;

pub(crate) struct LogBatch {
    pub buffer: Buffer,
    /// Number of the first record.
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

    /// The number that the next record gets.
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

    /// The caller must have checked that the record fits.
    pub(crate) fn push(&mut self, parts: &[&[u8]], record_bytes: usize) {
        let mut emitter = Emitter::new(&mut self.buffer.bytes_mut()[self.bytes..]);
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

    /// Fills in the header and checksums, for writing at `at`.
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
            let (front, end) = (
                from + FRAME_BYTES,
                from + FRAME_BYTES + self.length_at(from),
            );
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
