//! The layout of a log, which maps log positions to disk sectors.
//!
//! Positions only ever grow. Each of the log's two copies is a ring of sectors.

use crate::bytes::SliceWriter;
use crate::limits::{LOG_BATCH_BYTES, LOG_SMALL_BATCH_BYTES};
use crate::{LogError, LogId};
use rayos_base::codec::WireReader;
use rayos_base::disk::SECTOR_BYTES;
use rayos_block::region::DiskRegion;

/// The number of sectors reserved for each superblock. It keeps the two superblocks in separate 4 KiB physical sectors.
pub(crate) const SUPERBLOCK_SECTORS: u64 = 8;
/// First sector after the superblocks.
const AREA_FIRST: u64 = 2 * SUPERBLOCK_SECTORS;
/// The number of copies of each batch, so that one bad sector loses nothing.
pub(crate) const COPIES: u64 = 2;
/// The minimum size of a copy, in full batches. A copy needs room for one retained batch, one batch being written, and
/// the padding at the end of the ring.
const BATCHES_MIN: u64 = 3;
/// The number of full batches between superblock updates. Recovery scans twice this many batches past the end of the
/// log, which adds to the boot time.
const BATCHES_PER_SEAL: u64 = 64;
/// Exclusive upper bound of batch numbers, LSNs and positions. No real log reaches it, and it keeps sums from
/// overflowing.
pub(crate) const NUMBER_MAX: u64 = 1 << 60;

/// Id, location and batch size of a log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogSetup {
    pub id: LogId,
    pub region: DiskRegion,
    /// Size of the largest batch and of each buffer; a multiple of the sector size.
    pub batch_bytes: usize,
    /// The random identity to give a new log, if the region was formatted for another size and never used, or once the
    /// loss of both superblocks is accepted. If this is `None`, a log must already exist.
    pub new_identity: Option<u64>,
}

/// The fixed geometry of a log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogGeometry {
    pub region: DiskRegion,
    /// Size of one copy.
    pub sectors: u64,
    /// Size of the largest batch.
    pub batch_sectors: u64,
}

/// The start of a batch, and the values expected in its header.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct LogCursor {
    /// Batch number, starting at 1.
    pub number: u64,
    /// Offset in sectors since the log was created; does not wrap.
    pub position: u64,
    /// LSN of the batch's first record.
    pub lsn: u64,
    /// Checksum of the previous batch.
    pub link: u32,
}

impl LogSetup {
    /// Sets up a log for records of up to `LOG_RECORD_BYTES_MAX`.
    pub const fn for_large_records(id: LogId, region: DiskRegion) -> Self {
        Self {
            id,
            region,
            batch_bytes: LOG_BATCH_BYTES,
            new_identity: None,
        }
    }

    /// Sets up a log for records of a few hundred bytes.
    pub const fn for_small_records(id: LogId, region: DiskRegion) -> Self {
        Self {
            batch_bytes: LOG_SMALL_BATCH_BYTES,
            ..Self::for_large_records(id, region)
        }
    }

    pub(crate) fn area(&self) -> Result<LogGeometry, LogError> {
        let batch_sectors = (self.batch_bytes / SECTOR_BYTES) as u64;
        let area = LogGeometry {
            region: self.region,
            sectors: self.region.sectors.saturating_sub(AREA_FIRST) / COPIES,
            batch_sectors,
        };
        let is_usable = batch_sectors > 0 && area.sectors >= BATCHES_MIN * batch_sectors;
        if is_usable && self.region.sectors < NUMBER_MAX {
            Ok(area)
        } else {
            Err(LogError::RegionTooSmall)
        }
    }
}

impl LogGeometry {
    pub(crate) const fn superblock(&self, slot: usize) -> u64 {
        self.region.first + slot as u64 * SUPERBLOCK_SECTORS
    }

    /// The disk sector of a position in a copy.
    pub(crate) const fn sector(&self, copy: u64, position: u64) -> u64 {
        self.region.first + AREA_FIRST + copy * self.sectors + position % self.sectors
    }

    /// Given the sector of one copy of a batch, returns the sector of the next copy, or `None` after the last copy.
    pub(crate) fn sector_of_next_copy(&self, sector: u64) -> Option<u64> {
        let next = sector + self.sectors;
        (next < self.sector(COPIES, 0)).then_some(next)
    }

    /// Returns the number of sectors from `position` to the end of the ring.
    pub(crate) const fn sectors_to_end(&self, position: u64) -> u64 {
        self.sectors - position % self.sectors
    }

    /// Returns the first position from `position` on where a batch may start. Wraps to the start of the ring if the
    /// largest batch would not fit before the end.
    pub(crate) const fn batch_start(&self, position: u64) -> u64 {
        if self.sectors_to_end(position) < self.batch_sectors {
            position + self.sectors_to_end(position)
        } else {
            position
        }
    }

    /// Returns how many sectors may be written before the superblocks are updated, even under continuous load.
    pub(crate) const fn seal_sectors(&self) -> u64 {
        BATCHES_PER_SEAL * self.batch_sectors
    }

    /// Returns the number of sectors that recovery must scan. No batch ends more than this many sectors after the
    /// durable position in the superblocks.
    pub(crate) const fn scan_sectors(&self) -> u64 {
        2 * self.seal_sectors()
    }

    pub(crate) const fn batch_bytes(&self) -> usize {
        self.batch_sectors as usize * SECTOR_BYTES
    }
}

impl LogCursor {
    pub(crate) const BYTES: usize = 28;
    pub(crate) const FIRST: Self = Self {
        number: 1,
        position: 0,
        lsn: 1,
        link: 0,
    };

    pub(crate) fn parse(reader: &mut WireReader<'_>) -> Option<Self> {
        let cursor = Self {
            number: reader.u64().ok()?,
            position: reader.u64().ok()?,
            lsn: reader.u64().ok()?,
            link: reader.u32().ok()?,
        };
        let is_sane = |number: u64| number < NUMBER_MAX;
        let numbers = [cursor.number, cursor.position, cursor.lsn];
        (numbers.into_iter().all(is_sane) && cursor.number > 0 && cursor.lsn > 0).then_some(cursor)
    }

    pub fn emit(&self, emitter: &mut SliceWriter<'_>) {
        emitter.u64(self.number).u64(self.position);
        emitter.u64(self.lsn).u32(self.link);
    }
}

/// The part of the log partition that holds one log. A subsystem claims an area in `SubsystemEntry::logs`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogArea {
    pub name: &'static str,
    /// The index of the area's first part. The log partition is divided into 32 parts.
    ///
    /// A part that a released version has used must never be given to another log, which would find the old log's
    /// records there.
    pub first: u64,
    pub parts: u64,
    /// Whether records may be up to `LOG_RECORD_BYTES_MAX` long, rather than a few hundred bytes.
    pub is_large: bool,
}

impl LogArea {
    /// The journal of the volumes; every disk has one.
    pub const VOLUMES: Self = Self::large("volumes", 0, 4);
    pub const AUDIT: Self = Self::small("audit", 4, 8);
    /// The kernel's own messages.
    pub const MESSAGES: Self = Self::small("messages", 12, 4);
    /// Raft's log. On a large disk it has the extension of the partition instead of these parts.
    pub const STORE: Self = Self::large("raft", 16, 8);
    /// The first part that formatting leaves empty. Logs from here on are created when their subsystem opens them.
    pub const FIRST_UNFORMATTED_PART: u64 = 16;
    pub const PART_COUNT: u64 = 32;

    pub const fn small(name: &'static str, first: u64, parts: u64) -> Self {
        Self {
            name,
            first,
            parts,
            is_large: false,
        }
    }

    pub const fn large(name: &'static str, first: u64, parts: u64) -> Self {
        Self {
            is_large: true,
            ..Self::small(name, first, parts)
        }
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
            batch_bytes: 8 * SECTOR_BYTES,
            ..LogSetup::for_large_records(LogId(0), region)
        };
        let area = setup.area().expect("it is large enough");
        let starts = [32, 33, 39, 40, 72 + 1].map(|position| area.batch_start(position));
        assert_eq!(starts, [32, 40, 40, 40, 80]);
        assert_eq!(
            (area.sector(0, 0), area.sector(0, 40), area.sector(1, 41)),
            (1016, 1016, 1057)
        );
        assert_eq!(area.sector_of_next_copy(1017), Some(1057));
        assert_eq!(area.sector_of_next_copy(1057), None);
        let small = LogSetup {
            region: region.subregion(0, 47).expect("a part"),
            ..setup
        };
        assert_eq!(small.area(), Err(LogError::RegionTooSmall));
    }
}
