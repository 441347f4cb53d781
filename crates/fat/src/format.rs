//! Generates the metadata sectors of a new, empty volume.

use crate::entry::{FatTimestamp, SLOT_BYTES};
use crate::geometry::{FatGeometry, FatType};
use crate::{Sector, put, u16_at, u32_at};
use rayos_base::disk::SECTOR_BYTES;

const TABLES: u64 = 2;
const ROOT_ENTRIES: u64 = 512;
const MEDIA: u8 = 0xf8;
const LABEL_ATTRIBUTE: u8 = 0x08;
/// The default layouts. Each row gives the FAT type and the sectors per cluster for volumes below a number of sectors.
const DEFAULTS: [(u64, FatType, u64); 9] = [
    (16_000, FatType::Fat12, 4),
    (32_768, FatType::Fat16, 2),
    (131_072, FatType::Fat16, 4),
    (524_288, FatType::Fat16, 8),
    (1 << 20, FatType::Fat16, 16),
    (1 << 24, FatType::Fat32, 8),
    (1 << 25, FatType::Fat32, 16),
    (1 << 26, FatType::Fat32, 32),
    (u64::MAX, FatType::Fat32, 64),
];
/// A volume of fewer clusters than this may be left with too few for FAT16, which needs 4,085 after the metadata.
const FAT16_CLUSTERS_MIN: u64 = 4200;
const INFO_SECTOR: u64 = 1;
const BACKUP_SECTOR: u64 = 6;
/// The size of the smallest volume. A smaller one would barely hold the tables.
const SECTORS_MIN: u64 = 128;

const LABEL: [u8; 11] = *b"RAYOS      ";
/// The OEM name in the boot sector.
pub const OEM_NAME: &[u8] = b"RAYOS   ";

/// The parameters of a new volume.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FatFormat {
    kind: FatType,
    sectors: u64,
    /// The sectors per logical block of the disk. The boot sector counts in these blocks.
    block_sectors: u64,
    sectors_per_cluster: u64,
    reserved: u64,
    table_sectors: u64,
    root_sectors: u64,
    clusters: u64,
    /// The number of logical blocks that precede the volume on its disk.
    hidden: u32,
    serial: u32,
}

impl FatFormat {
    /// Chooses the default FAT type and cluster size; `None` if `sectors` is out of range. `serial` is the volume ID.
    pub(crate) fn new(sectors: u64, block_sectors: u64, hidden: u64, serial: u32) -> Option<Self> {
        if !(SECTORS_MIN..=u64::from(u32::MAX)).contains(&sectors) {
            return None;
        }
        let (_, mut kind, default) = *DEFAULTS.iter().find(|(limit, ..)| sectors < *limit)?;
        let mut sectors_per_cluster = default.max(block_sectors);
        if kind == FatType::Fat16 && sectors / sectors_per_cluster < FAT16_CLUSTERS_MIN {
            kind = FatType::Fat12;
            sectors_per_cluster *= 2;
        }
        Some(Self::with_type(
            kind,
            sectors_per_cluster,
            sectors,
            block_sectors,
            hidden,
            serial,
        ))
    }

    /// Like `new`, but uses the given FAT type, which must suit the volume's size.
    pub(crate) fn with_type(
        kind: FatType,
        sectors_per_cluster: u64,
        sectors: u64,
        block_sectors: u64,
        hidden: u64,
        serial: u32,
    ) -> Self {
        let is_fat32 = kind == FatType::Fat32;
        let mut format = Self {
            kind,
            sectors,
            block_sectors,
            sectors_per_cluster,
            reserved: block_sectors * if is_fat32 { 32 } else { 1 },
            table_sectors: block_sectors,
            root_sectors: if is_fat32 {
                0
            } else {
                ROOT_ENTRIES * SLOT_BYTES as u64 / SECTOR_BYTES as u64
            },
            clusters: 0,
            hidden: u32::try_from(hidden / block_sectors).unwrap_or(u32::MAX),
            serial,
        };
        format.fit_tables();
        format
    }

    pub const fn sector_count(&self) -> u64 {
        self.sectors
    }

    /// Grows the tables until they cover all clusters. Terminates because larger tables leave fewer clusters.
    fn fit_tables(&mut self) {
        loop {
            let data = self.sectors.saturating_sub(self.data_first());
            self.clusters = data / self.sectors_per_cluster;
            let bits = (self.clusters + 2) * self.kind.entry_bits();
            let needed = bits.div_ceil(8 * SECTOR_BYTES as u64);
            if needed <= self.table_sectors {
                return;
            }
            self.table_sectors = needed.next_multiple_of(self.block_sectors);
        }
    }

    const fn data_first(&self) -> u64 {
        self.reserved + TABLES * self.table_sectors + self.root_sectors
    }

    /// The number of sectors to write, starting at sector 0.
    pub(crate) const fn metadata_sector_count(&self) -> u64 {
        match self.kind {
            FatType::Fat32 => self.data_first() + self.sectors_per_cluster,
            FatType::Fat12 | FatType::Fat16 => self.data_first(),
        }
    }

    /// Fills `bytes` with the contents of a metadata sector.
    pub(crate) fn fill_sector(&self, sector: u64, bytes: &mut Sector) {
        bytes.fill(0);
        let is_fat32 = self.kind == FatType::Fat32;
        let root = self.reserved + TABLES * self.table_sectors;
        match sector / self.block_sectors {
            _ if !sector.is_multiple_of(self.block_sectors) => {}
            0 => self.fill_boot(bytes),
            BACKUP_SECTOR if is_fat32 => self.fill_boot(bytes),
            INFO_SECTOR if is_fat32 => self.fill_info(bytes),
            block if is_fat32 && block == BACKUP_SECTOR + INFO_SECTOR => self.fill_info(bytes),
            _ if sector == root => self.fill_root(bytes),
            _ if self.is_table_start(sector) => self.fill_table(bytes),
            _ => {}
        }
    }

    fn is_table_start(&self, sector: u64) -> bool {
        let first = self.reserved;
        (0..TABLES).any(|table| first + table * self.table_sectors == sector)
    }

    fn fill_boot(&self, bytes: &mut Sector) {
        let is_fat32 = self.kind == FatType::Fat32;
        let blocks = |sectors: u64| sectors / self.block_sectors;

        // Jump over the parameter block to a halt loop.
        let code_at = if is_fat32 { 90 } else { 62 };
        put(bytes, 0, &[0xeb, code_at as u8 - 2, 0x90]);
        put(bytes, 3, OEM_NAME);

        put(
            bytes,
            11,
            &(self.block_sectors as u16 * SECTOR_BYTES as u16).to_le_bytes(),
        );
        bytes[13] = blocks(self.sectors_per_cluster) as u8;
        put(bytes, 14, &(blocks(self.reserved) as u16).to_le_bytes());
        bytes[16] = TABLES as u8;
        bytes[21] = MEDIA;

        // Obsolete CHS geometry, which some systems still expect.
        put(bytes, 24, &[63, 0, 255, 0]);
        put(bytes, 28, &self.hidden.to_le_bytes());
        match u16::try_from(blocks(self.sectors)) {
            Ok(sectors) if !is_fat32 => put(bytes, 19, &sectors.to_le_bytes()),
            _ => put(bytes, 32, &(blocks(self.sectors) as u32).to_le_bytes()),
        }

        let extended = if is_fat32 {
            put(
                bytes,
                36,
                &(blocks(self.table_sectors) as u32).to_le_bytes(),
            );
            put(bytes, 44, &2_u32.to_le_bytes());
            put(bytes, 48, &(INFO_SECTOR as u16).to_le_bytes());
            put(bytes, 50, &(BACKUP_SECTOR as u16).to_le_bytes());
            64
        } else {
            put(bytes, 17, &(ROOT_ENTRIES as u16).to_le_bytes());
            put(
                bytes,
                22,
                &(blocks(self.table_sectors) as u16).to_le_bytes(),
            );
            36
        };

        put(bytes, extended, &[0x80, 0, 0x29]);
        put(bytes, extended + 3, &self.serial.to_le_bytes());
        put(bytes, extended + 7, &LABEL);
        put(bytes, extended + 18, self.kind.name().as_bytes());
        put(bytes, extended + 23, b"   ");

        put(bytes, code_at, &[0xf4, 0xeb, 0xfd]);
        put(bytes, 510, &[0x55, 0xaa]);
    }

    fn fill_info(&self, bytes: &mut Sector) {
        put(bytes, 0, b"RRaA");
        put(bytes, 484, b"rrAa");
        // The root directory takes one cluster.
        put(bytes, 488, &(self.clusters as u32 - 1).to_le_bytes());
        put(bytes, 492, &2_u32.to_le_bytes());
        put(bytes, 510, &[0x55, 0xaa]);
    }

    fn fill_table(&self, bytes: &mut Sector) {
        match self.kind {
            FatType::Fat12 => put(bytes, 0, &[MEDIA, 0xff, 0xff]),
            FatType::Fat16 => put(bytes, 0, &[MEDIA, 0xff, 0xff, 0xff]),
            FatType::Fat32 => {
                put(bytes, 0, &[MEDIA, 0xff, 0xff, 0x0f, 0xff, 0xff, 0xff, 0x0f]);
                put(bytes, 8, &[0xff, 0xff, 0xff, 0x0f]);
            }
        }
    }

    fn fill_root(&self, bytes: &mut Sector) {
        put(bytes, 0, &LABEL);
        bytes[11] = LABEL_ATTRIBUTE;
        put(bytes, 22, &FatTimestamp::EPOCH.time.to_le_bytes());
        put(bytes, 24, &FatTimestamp::EPOCH.date.to_le_bytes());
    }
}

/// Converts the boot sector of a FAT12 or FAT16 volume from 512-byte sectors to logical blocks of `block_sectors`, for
/// a copy at sector `hidden`. Returns `None` unless all parts of the volume are aligned to such blocks.
pub fn rescale_boot_sector(old: &Sector, block_sectors: u8, hidden: u32) -> Option<Sector> {
    let mut new = *old;
    let scale = u16::from(block_sectors);
    put(
        &mut new,
        11,
        &(SECTOR_BYTES as u16).checked_mul(scale)?.to_le_bytes(),
    );
    new[13] /= block_sectors;
    // BPB_RsvdSecCnt, BPB_TotSec16 and BPB_FATSz16; then BPB_HiddSec and BPB_TotSec32.
    for at in [14, 19, 22] {
        put(&mut new, at, &(u16_at(old, at) / scale).to_le_bytes());
    }
    for (at, sectors) in [(28, hidden), (32, u32_at(old, 32))] {
        put(&mut new, at, &(sectors / u32::from(scale)).to_le_bytes());
    }
    let geometry = |sector| FatGeometry::parse(sector, u64::MAX).ok();
    (geometry(old)? == geometry(&new)?).then_some(new)
}
