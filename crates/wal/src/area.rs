//! The layout of a log: positions that only grow, in two circular copies.

use crate::bytes::{Emitter, u32_at, u64_at};
use crate::{LogError, LogId};
use rayos_base::disk::SECTOR_BYTES;
use rayos_base::limits::{LOG_BATCH_BYTES, LOG_SMALL_BATCH_BYTES};
use rayos_block::region::DiskRegion;

/// Each superblock has these to itself, so that no physical sector of 4 KiB holds two.
pub const SUPERBLOCK_SECTORS: u64 = 8;
/// Behind both superblocks.
const AREA_FIRST: u64 = 2 * SUPERBLOCK_SECTORS;
/// Every batch is written twice, so that one bad sector loses nothing. Logs of format
/// version 1 have one copy.
const COPIES: u64 = 2;
/// Full-length batches that a copy holds at least: the gap before the end of the circle, one
/// that is still needed, and one that is being written.
const BATCHES_MIN: u64 = 3;
/// Batches of full length behind which superblocks are written. Recovery reads twice as many
/// behind the end, one after the other, which is what a boot waits for.
const BATCHES_PER_SEAL: u64 = 64;
/// Numbers of batches, records and positions beyond are taken for nonsense: nobody
/// writes as much, and sums of them do not overflow.
pub const NUMBER_MAX: u64 = 1 << 60;

/// Which log it is, where, and how much it writes at once.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogSetup {
    pub id: LogId,
    pub region: DiskRegion,
    /// Whole sectors; also of the buffers, of which there are a few.
    pub batch_bytes: usize,
    /// The random identity of the log that is made where none has ever been; without one,
    /// there must be a log.
    pub new_identity: Option<u64>,
}

/// What is fixed for the life of a log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogGeometry {
    pub region: DiskRegion,
    /// Of one copy.
    pub sectors: u64,
    /// Of the longest batch.
    pub batch_sectors: u64,
    pub copies: u64,
}

/// Where a batch begins, with what must be true of it there.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct LogCursor {
    /// Of the batch, from 1 on.
    pub number: u64,
    /// In sectors since the log was made.
    pub position: u64,
    /// Of its first record.
    pub lsn: u64,
    /// The checksum of the batch before.
    pub link: u32,
}

impl LogSetup {
    /// For records of up to `LOG_RECORD_BYTES_MAX`.
    pub const fn large(id: LogId, region: DiskRegion) -> Self {
        Self {
            id,
            region,
            batch_bytes: LOG_BATCH_BYTES,
            new_identity: None,
        }
    }

    /// For records of a few hundred bytes.
    pub const fn small(id: LogId, region: DiskRegion) -> Self {
        Self {
            id,
            region,
            batch_bytes: LOG_SMALL_BATCH_BYTES,
            new_identity: None,
        }
    }

    pub(crate) fn area(&self) -> Result<LogGeometry, LogError> {
        let batch_sectors = (self.batch_bytes / SECTOR_BYTES) as u64;
        let area = LogGeometry {
            region: self.region,
            sectors: 0,
            batch_sectors,
            copies: 0,
        };
        let area = area.with_copies(COPIES);
        let is_usable = batch_sectors > 0 && area.sectors >= BATCHES_MIN * batch_sectors;
        match is_usable && self.region.sectors < NUMBER_MAX {
            true => Ok(area),
            false => Err(LogError::RegionTooSmall),
        }
    }
}

impl LogGeometry {
    /// The same region, divided into that many copies.
    pub const fn with_copies(self, copies: u64) -> Self {
        let sectors = self.region.sectors.saturating_sub(AREA_FIRST) / copies;
        Self {
            sectors,
            copies,
            ..self
        }
    }

    pub const fn superblock(&self, slot: usize) -> u64 {
        self.region.first + slot as u64 * SUPERBLOCK_SECTORS
    }

    /// Where a position of that copy is on the disk.
    pub const fn sector(&self, copy: u64, position: u64) -> u64 {
        self.region.first + AREA_FIRST + copy * self.sectors + position % self.sectors
    }

    /// Where the next copy of a batch at that sector goes; `None` after the last copy.
    pub fn sector_of_next_copy(&self, sector: u64) -> Option<u64> {
        let next = sector + self.sectors;
        (next < self.sector(self.copies, 0)).then_some(next)
    }

    /// Sectors from a position to the end of the circle.
    pub const fn sectors_to_end(&self, position: u64) -> u64 {
        self.sectors - position % self.sectors
    }

    /// Where the next batch may begin: one never begins where the longest would not fit.
    pub const fn batch_start(&self, position: u64) -> u64 {
        match self.sectors_to_end(position) < self.batch_sectors {
            true => position + self.sectors_to_end(position),
            false => position,
        }
    }

    /// After so many sectors a superblock says what is safe though nothing rests.
    pub const fn seal_sectors(&self) -> u64 {
        BATCHES_PER_SEAL * self.batch_sectors
    }

    /// No batch ends farther behind what both superblocks call safe, so that recovery knows
    /// how far it has to look.
    pub const fn scan_sectors(&self) -> u64 {
        2 * self.seal_sectors()
    }

    pub const fn batch_bytes(&self) -> usize {
        self.batch_sectors as usize * SECTOR_BYTES
    }
}

impl LogCursor {
    pub const BYTES: usize = 28;
    pub const FIRST: Self = Self {
        number: 1,
        position: 0,
        lsn: 1,
        link: 0,
    };

    pub fn parse(bytes: &[u8], at: usize) -> Option<Self> {
        let cursor = Self {
            number: u64_at(bytes, at)?,
            position: u64_at(bytes, at + 8)?,
            lsn: u64_at(bytes, at + 16)?,
            link: u32_at(bytes, at + 24)?,
        };
        let is_sane = |number: u64| number < NUMBER_MAX;
        let numbers = [cursor.number, cursor.position, cursor.lsn];
        (numbers.into_iter().all(is_sane) && cursor.number > 0 && cursor.lsn > 0).then_some(cursor)
    }

    pub fn emit(&self, emitter: &mut Emitter<'_>) {
        emitter.u64(self.number).u64(self.position);
        emitter.u64(self.lsn).u32(self.link);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_begins_where_the_longest_one_fits() {
        let region = DiskRegion {
            disk: 0,
            first: 1000,
            sectors: 16 + 2 * 40,
        };
        let setup = LogSetup {
            id: LogId(0),
            region,
            batch_bytes: 8 * SECTOR_BYTES,
            new_identity: None,
        };
        let area = setup.area().expect("it is large enough");
        assert_eq!(
            (
                area.batch_start(32),
                area.batch_start(33),
                area.batch_start(39)
            ),
            (32, 40, 40)
        );
        assert_eq!((area.batch_start(40), area.batch_start(72 + 1)), (40, 80));
        assert_eq!(
            (area.sector(0, 0), area.sector(0, 40), area.sector(1, 41)),
            (1016, 1016, 1057)
        );
        assert_eq!(area.sector_of_next_copy(1017), Some(1057));
        assert_eq!(area.sector_of_next_copy(1057), None);
        let small = LogSetup {
            region: region.part(0, 47).expect("a part"),
            ..setup
        };
        assert_eq!(small.area(), Err(LogError::RegionTooSmall));
    }
}
