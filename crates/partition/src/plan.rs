//! The partitions of a formatted disk and their sizes.

use crate::encryption::KEYS_SECTORS;
use crate::gpt::{BACKUP_SECTORS, GptPartition, Guid, PartitionTable};
use crate::install::EFI_SYSTEM;
use alloc::boxed::Box;
use alloc::{format, vec};
use rayos_base::disk::SECTOR_BYTES;
use rayos_base::fixed::Text;
use rayos_base::prng::Prng;
use rayos_base::report::Report;
use rayos_block::image::FormatImages;
use rayos_block::region::DiskRegion;
use rayos_fat::files::EmptyFatImage;
use rayos_wal::LogArea;
use rayos_wal::{LogId, LogImage, LogSetup};

/// The basic data partition type, which every operating system mounts.
pub(crate) const BASIC_DATA: Guid =
    Guid::new(0xebd0_a0a2, 0xb9e5, 0x4433, 0x87c0, 0x68b6_b726_99c7);
const LOG: Guid = Guid::new(0x1d6e_7a0c, 0x52e4, 0x4b7f, 0x9a31, 0x5261_794f_534c);
const POOL: Guid = Guid::new(0x8f02_c5b1, 0x3d9a, 0x4e16, 0xb7d8, 0x5261_794f_5350);
/// Encrypted partitions have types of their own, so that a kernel without encryption sees a foreign disk.
const ENCRYPTED_LOG: Guid = Guid::new(0x4a93_d1e7, 0x60c2, 0x4d58, 0x8e14, 0x5261_794f_536c);
const ENCRYPTED_POOL: Guid = Guid::new(0xc5b8_0f26, 0x91ad, 0x4373, 0xa6f9, 0x5261_794f_5370);
const KEYS: Guid = Guid::new(0x2e7f_b849, 0xd503, 0x46ac, 0x93b2, 0x5261_794f_534b);
const EXCHANGE_NAME: &str = "RayOS exchange";
/// The name of the log partition is this prefix and the disk's version.
const LOG_NAME_PREFIX: &str = "RayOS log v";
/// The format version of the disk: of its partitions, and of all records in its logs that have no version of their own.
const VERSION: u32 = 5;

/// Partitions are aligned to mebibytes, as with other tools.
const ALIGNMENT: u64 = MEBIBYTE;
const MEBIBYTE: u64 = (1 << 20) / SECTOR_BYTES as u64;
const UPDATES: Guid = Guid::new(0x7c1e_52d4, 0x3b96, 0x4f0a, 0x9d27, 0x5261_794f_5355);
/// The exchange and log partitions each get 1/8 of the disk, within the bounds below.
const SHARE: u64 = 8;
const EXCHANGE_BOUNDS: (u64, u64) = (4 * MEBIBYTE, 1024 * MEBIBYTE);
const LOG_BOUNDS: (u64, u64) = (4 * MEBIBYTE, 512 * MEBIBYTE);
/// On a large disk, the log partition has an extension of 1/32 of the disk. Only the store's log gets it, because the
/// longer that log is, the less often the store is rewritten. Other logs would only take longer to read at boot.
const EXTENSION_SHARE: u64 = 32;
const EXTENSION_BOUNDS: (u64, u64) = (256 * MEBIBYTE, 32 * 1024 * MEBIBYTE);
/// On a large disk, the exchange partition also gets 1/32, for large images. The limit keeps its table quick to scan.
const LARGE_EXCHANGE_MAX: u64 = 4096 * MEBIBYTE;
const POOL_MIN: u64 = 8 * MEBIBYTE;

/// The partitions of a formatted disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DiskLayout {
    /// A FAT file system that the host reads and writes, too.
    pub exchange: DiskRegion,
    pub log: DiskRegion,
    pub pool: DiskRegion,
    /// The two slots for kernel updates. Only a disk on which RayOS is installed has them.
    pub updates: Option<DiskRegion>,
    /// The boot partition of such a disk.
    pub boot: Option<DiskRegion>,
    /// The key slots, if `log` and `pool` are encrypted.
    pub keys: Option<DiskRegion>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the disk has {} MiB, but needs at least {} MiB", .sectors / MEBIBYTE, .min.div_ceil(MEBIBYTE))]
pub struct DiskTooSmall {
    pub sectors: u64,
    pub min: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("format version {0}, but this kernel reads only version {VERSION}")]
pub struct DiskVersionError(u32);

impl DiskLayout {
    /// Plans the partitions of a disk. `sectors` is the size of the disk.
    pub fn plan(disk: usize, sectors: u64) -> Result<Self, DiskTooSmall> {
        let of = |(min, max): (u64, u64)| (sectors / SHARE / ALIGNMENT * ALIGNMENT).clamp(min, max);
        let extension = match sectors / EXTENSION_SHARE / ALIGNMENT * ALIGNMENT {
            small if small < EXTENSION_BOUNDS.0 => 0,
            share => share.min(EXTENSION_BOUNDS.1),
        };
        let exchange = of(EXCHANGE_BOUNDS).max(extension.min(LARGE_EXCHANGE_MAX));
        let log = of(LOG_BOUNDS) + extension;

        let min = ALIGNMENT + EXCHANGE_BOUNDS.0 + LOG_BOUNDS.0 + POOL_MIN + BACKUP_SECTORS;
        let too_small = DiskTooSmall { sectors, min };
        let log_first = ALIGNMENT + exchange;
        let pool_first = log_first + log;
        let end = sectors.checked_sub(BACKUP_SECTORS).ok_or(too_small)?;
        let pool = end.checked_sub(pool_first).ok_or(too_small)? / ALIGNMENT * ALIGNMENT;
        if pool < POOL_MIN {
            return Err(too_small);
        }

        let region = |first, sectors| DiskRegion {
            disk,
            first,
            sectors,
        };
        Ok(Self {
            exchange: region(ALIGNMENT, exchange),
            log: region(log_first, log),
            pool: region(pool_first, pool),
            updates: None,
            boot: None,
            keys: None,
        })
    }

    /// The size that the pool's partition would have if it reached the end of the disk, if that is larger.
    pub(crate) fn extended_pool_sectors(&self, disk_sectors: u64) -> Option<u64> {
        let space = disk_sectors.checked_sub(self.pool.first + BACKUP_SECTORS)?;
        Some(space / ALIGNMENT * ALIGNMENT).filter(|sectors| *sectors > self.pool.sectors)
    }

    /// Takes the space for key slots from the end of the pool.
    pub(crate) fn encrypted(mut self) -> Self {
        self.keys = self
            .pool
            .subregion(self.pool.sectors - KEYS_SECTORS, KEYS_SECTORS);
        self.pool.sectors -= KEYS_SECTORS;
        self
    }

    /// Reads the layout from a table; `None` unless RayOS formatted the disk.
    pub fn from_table(disk: usize, table: &PartitionTable) -> Option<Self> {
        let region = |partition: &GptPartition| DiskRegion {
            disk,
            first: partition.first,
            sectors: partition.sectors,
        };
        let is_exchange =
            |each: &&GptPartition| each.kind == BASIC_DATA && each.name.as_str() == EXCHANGE_NAME;
        let keys = table
            .find_by_kind(KEYS)
            .filter(|it| it.sectors >= KEYS_SECTORS);
        let [log, pool] = data_kinds(keys.is_some());
        Some(Self {
            exchange: region(table.partitions.iter().find(is_exchange)?),
            log: region(table.find_by_kind(log)?),
            pool: region(table.find_by_kind(pool)?),
            updates: table.find_by_kind(UPDATES).map(region),
            boot: table.find_by_kind(EFI_SYSTEM).map(region),
            keys: keys.map(region),
        })
    }

    /// Checks the version in the table that this layout was read from. A disk without a number has version 1.
    pub(crate) fn check_version(&self, table: &PartitionTable) -> Result<(), DiskVersionError> {
        let [log, _] = data_kinds(self.keys.is_some());
        let name = table.find_by_kind(log).map_or("", |it| it.name.as_str());
        let digits = name.strip_prefix(LOG_NAME_PREFIX).unwrap_or_default();
        match digits.parse().unwrap_or(1) {
            VERSION => Ok(()),
            other => Err(DiskVersionError(other)),
        }
    }

    /// Builds the partition table. `id` generates the GUIDs of the disk and each partition.
    pub(crate) fn table(&self, id: &mut dyn FnMut() -> Guid) -> PartitionTable {
        let [log, pool] = data_kinds(self.keys.is_some());
        let log_name = format!("{LOG_NAME_PREFIX}{VERSION}");
        let parts = [
            (BASIC_DATA, EXCHANGE_NAME, self.exchange),
            (log, log_name.as_str(), self.log),
            (pool, "RayOS pool", self.pool),
        ];
        let disk = id();
        let updates = self.updates.map(|it| (UPDATES, "RayOS updates", it));
        let partitions = updates
            .into_iter()
            .chain(parts)
            .chain(self.keys.map(|it| (KEYS, "RayOS keys", it)))
            .map(|(kind, name, region)| GptPartition {
                kind,
                id: id(),
                first: region.first,
                sectors: region.sectors,
                name: Text::truncated(name),
            });
        let partitions = partitions.collect();
        PartitionTable { disk, partitions }
    }

    pub fn report(&self, report: &mut Report) {
        let columns = &["partition", "first_sector", "size_bytes"];
        let mut table = report.table("partitions", columns);
        let parts = [
            ("exchange", self.exchange),
            ("log", self.log),
            ("pool", self.pool),
        ];
        for (name, region) in self
            .updates
            .map(|it| ("updates", it))
            .into_iter()
            .chain(parts)
            .chain(self.keys.map(|it| ("keys", it)))
        {
            let bytes = region.sectors * SECTOR_BYTES as u64;
            table.row(&[name.into(), region.first.into(), bytes.into()]);
        }
    }

    fn log_extension(&self) -> Option<DiskRegion> {
        let sectors = self.log.sectors.saturating_sub(LOG_BOUNDS.1);
        let extension = self.log.subregion(LOG_BOUNDS.1, sectors);
        extension.filter(|_| sectors >= EXTENSION_BOUNDS.0)
    }

    /// The region of a log within the log partition.
    pub(crate) fn log_area(&self, area: &LogArea) -> DiskRegion {
        if let Some(extension) = self.log_extension().filter(|_| *area == LogArea::STORE) {
            return extension;
        }
        let sectors = self.log.sectors.min(LOG_BOUNDS.1);
        // Round the boundaries down to whole pages of 4 KiB.
        let at = |part| sectors / 8 / 8 * 8 * part / (LogArea::PART_COUNT / 8) / 8 * 8;
        let first = at(area.first);
        DiskRegion {
            disk: self.log.disk,
            first: self.log.first + first,
            sectors: at(area.first + area.parts) - first,
        }
    }
}

/// The types of the log and pool partitions.
const fn data_kinds(is_encrypted: bool) -> [Guid; 2] {
    if is_encrypted {
        [ENCRYPTED_LOG, ENCRYPTED_POOL]
    } else {
        [LOG, POOL]
    }
}

/// Returns the parameters of the log in `area`.
pub fn log_setup(layout: &DiskLayout, area: &LogArea) -> LogSetup {
    let region = layout.log_area(area);
    let id = if *area == LogArea::VOLUMES {
        LogId::for_volume_log(region.disk)
    } else {
        LogId::for_area(area)
    };
    if area.is_large {
        LogSetup::for_large_records(id, region)
    } else {
        LogSetup::for_small_records(id, region)
    }
}

/// Returns the data to write to a newly formatted disk, as images with their start sectors.
pub(crate) fn initial_images(
    layout: &DiskLayout,
    block_sectors: u64,
    prng: &mut Prng,
) -> FormatImages {
    let volume = EmptyFatImage::new(&layout.exchange, block_sectors, prng.next_u64() as u32);
    let mut images: FormatImages = vec![(layout.exchange.first, Box::new(volume))];
    let logs = [LogArea::VOLUMES, LogArea::AUDIT, LogArea::MESSAGES];
    // Format the unassigned areas too, so that subsystems do not find old logs there.
    let free = (LogArea::FIRST_UNFORMATTED_PART..LogArea::PART_COUNT)
        .map(|part| LogArea::small("", part, 1));
    let store = layout.log_extension().map(|_| LogArea::STORE);
    for area in logs.into_iter().chain(free).chain(store) {
        let setup = log_setup(layout, &area);
        // A planned layout has space for every log.
        if let Ok(image) = LogImage::new(&setup, prng.next_u64()) {
            images.push((setup.region.first, Box::new(image)));
        }
    }
    images
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id() -> impl FnMut() -> Guid {
        let mut number = 0;
        move || {
            number += 1;
            Guid::from_random_bytes([number; 16])
        }
    }

    #[test]
    fn planned_partitions_are_disjoint_and_round_trip_through_the_table() {
        for mebibytes in [18, 20, 33, 64, 100, 1024, 10_240, 1 << 20] {
            let sectors = mebibytes * MEBIBYTE + 3;
            let layout = DiskLayout::plan(2, sectors).expect("it is large enough");
            let DiskLayout {
                exchange,
                log,
                pool,
                ..
            } = layout;

            assert!(exchange.first >= crate::gpt::PRIMARY_SECTORS);
            assert_eq!(exchange.first + exchange.sectors, log.first);
            assert_eq!(log.first + log.sectors, pool.first);
            assert!(pool.first + pool.sectors <= sectors - BACKUP_SECTORS);
            assert_eq!(
                DiskLayout::from_table(2, &layout.table(&mut id())),
                Some(layout)
            );

            let mut end = log.first;
            let logs = [LogArea::VOLUMES, LogArea::AUDIT, LogArea::MESSAGES];
            let free = (LogArea::FIRST_UNFORMATTED_PART..LogArea::PART_COUNT)
                .map(|it| LogArea::small("", it, 1));
            for area in logs.into_iter().chain(free) {
                let region = layout.log_area(&area);
                assert_eq!(region.first, end, "{area:?}");
                end += region.sectors;
            }
            assert!(end <= log.first + log.sectors);
        }

        assert!(DiskLayout::plan(0, 17 * MEBIBYTE).is_err());
        assert!(DiskLayout::plan(0, 3).is_err());
    }

    #[test]
    fn the_exchange_partition_and_the_log_of_the_store_grow_with_a_large_disk() {
        let mut layout = DiskLayout::plan(0, 200 * 1024 * MEBIBYTE).unwrap();
        let sizes = |layout: &DiskLayout| {
            [LogArea::AUDIT, LogArea::STORE].map(|it| layout.log_area(&it).sectors / MEBIBYTE)
        };
        assert_eq!(sizes(&layout), [128, 6400]);
        assert_eq!(layout.exchange.sectors, LARGE_EXCHANGE_MAX);
        let store = layout.log_area(&LogArea::STORE);
        assert_eq!(store.first + store.sectors, layout.pool.first);
        // Without an extension, the store has its parts of the partition.
        layout.log.sectors = 512 * MEBIBYTE;
        assert_eq!(sizes(&layout), [128, 128]);
    }

    #[test]
    fn an_encrypted_disk_has_no_partition_that_passes_for_a_plain_log_or_pool() {
        let layout = DiskLayout::plan(0, 64 * MEBIBYTE).unwrap().encrypted();
        let table = layout.table(&mut id());
        assert_eq!(DiskLayout::from_table(0, &table), Some(layout));
        assert_eq!([LOG, POOL].map(|it| table.find_by_kind(it)), [None; 2]);
    }

    #[test]
    fn a_disk_that_lacks_one_of_the_partitions_is_foreign() {
        let layout = DiskLayout::plan(0, 64 * MEBIBYTE).expect("it is large enough");
        for left_out in 0..3 {
            let mut table = layout.table(&mut id());
            table.partitions.remove(left_out);
            assert_eq!(DiskLayout::from_table(0, &table), None);
        }
    }
}
