//! Parses and validates the volume layout in the boot sector.

use crate::{FatError, Sector, u16_at, u32_at};
use rayos_base::disk::SECTOR_BYTES;

/// Maximum cluster count of each FAT type.
const FAT12_CLUSTERS_MAX: u64 = 4084;
const FAT16_CLUSTERS_MAX: u64 = 65_524;
const FAT32_CLUSTERS_MAX: u64 = 0x0fff_fff5;
const ENTRY_BYTES: u64 = 32;
/// The most copies of the FAT that a volume may have. Most volumes have two.
const TABLES_MAX: u8 = 4;
/// The size of the largest cluster (64 KiB). A transaction must hold a whole cluster of a directory.
const CLUSTER_SECTORS_MAX: u32 = 128;

named_enum! {
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum FatType {
        Fat12 => "FAT12",
        Fat16 => "FAT16",
        Fat32 => "FAT32",
    }
}

/// Where the root directory is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RootDirectory {
    Sectors { first: u64, count: u64 },
    Cluster(u32),
}

/// A validated volume layout: every region is inside the volume, and no sum of the fields overflows.
///
/// Sectors have 512 bytes here, whatever size the boot sector declares.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FatGeometry {
    pub kind: FatType,
    pub sectors_per_cluster: u32,
    /// The first sector of the first FAT copy that is in use.
    pub table_first: u64,
    pub table_sectors: u64,
    /// The number of table copies to write.
    pub tables: u8,
    pub root: RootDirectory,
    pub data_first: u64,
    /// The number of clusters; numbering starts at 2.
    pub clusters: u32,
    /// The FAT32 FSInfo sector, which holds the free cluster hint.
    pub info_sector: Option<u64>,
    pub label: [u8; 11],
}

impl FatGeometry {
    /// Parses a volume's boot sector. `partition_sectors` is the size of the partition that holds the volume.
    pub fn parse(sector: &Sector, partition_sectors: u64) -> Result<Self, FatError> {
        let invalid = |reason| Err(FatError::NotFat(reason));
        if sector[510..] != [0x55, 0xaa] {
            return invalid("its first sector has no signature");
        }
        if !matches!(sector[0], 0xeb | 0xe9) {
            return invalid("its first sector does not begin with a jump");
        }

        let sector_bytes = u16_at(sector, 11);
        if !sector_bytes.is_power_of_two() || !(128..=4096).contains(&sector_bytes) {
            return invalid("its sectors have an impossible size");
        }
        if usize::from(sector_bytes) < SECTOR_BYTES {
            return Err(FatError::SectorSize {
                bytes: sector_bytes,
            });
        }

        let scale = u64::from(sector_bytes) / SECTOR_BYTES as u64;
        let sectors_per_cluster = u32::from(sector[13]) * scale as u32;
        if !sectors_per_cluster.is_power_of_two() {
            return invalid("its clusters have an impossible size");
        }
        if sectors_per_cluster > CLUSTER_SECTORS_MAX {
            return invalid("its clusters are larger than 64 KiB");
        }

        let reserved = u64::from(u16_at(sector, 14)) * scale;
        let tables = sector[16];
        if reserved == 0 || tables == 0 || tables > TABLES_MAX {
            return invalid("it has no file allocation table, or too many");
        }

        let root_entries = u64::from(u16_at(sector, 17));
        let total = match u16_at(sector, 19) {
            0 => u64::from(u32_at(sector, 32)),
            total => u64::from(total),
        } * scale;
        if total > partition_sectors {
            return invalid("it is larger than the partition");
        }

        let table_sectors = match u16_at(sector, 22) {
            0 => u64::from(u32_at(sector, 36)),
            sectors => u64::from(sectors),
        } * scale;
        let root_sectors = (root_entries * ENTRY_BYTES).div_ceil(SECTOR_BYTES as u64);
        let root_first = reserved + table_sectors * u64::from(tables);
        let data_first = root_first + root_sectors.next_multiple_of(scale);
        if table_sectors == 0 || data_first >= total {
            return invalid("its tables leave no room for data");
        }

        let clusters = (total - data_first) / u64::from(sectors_per_cluster);
        let is_fat32 = u16_at(sector, 22) == 0;
        if clusters == 0 {
            return invalid("it has no clusters");
        }

        // A 16-bit table size of zero means the FAT32 layout.
        let kind = if is_fat32 {
            FatType::Fat32
        } else if clusters <= FAT12_CLUSTERS_MAX {
            FatType::Fat12
        } else {
            FatType::Fat16
        };
        if clusters > kind.clusters_max() {
            return invalid("it has more clusters than its tables can address");
        }

        // If the FAT is too small, only the clusters that it covers are used.
        let bits = table_sectors * SECTOR_BYTES as u64 * 8;
        let table_entries = bits / kind.entry_bits();
        if table_entries <= 2 {
            return invalid("its tables are empty");
        }

        let mut geometry = Self {
            kind,
            sectors_per_cluster,
            table_first: reserved,
            table_sectors,
            tables,
            root: RootDirectory::Sectors {
                first: root_first,
                count: root_sectors,
            },
            data_first,
            clusters: clusters.min(table_entries - 2) as u32,
            info_sector: None,
            label: label(sector, if is_fat32 { 71 } else { 43 }),
        };

        if is_fat32 {
            geometry.parse_fat32(sector, reserved, scale)?;
        } else if root_sectors == 0 {
            return invalid("it has no root directory");
        }
        Ok(geometry)
    }

    /// Parses the FAT32-only fields.
    fn parse_fat32(&mut self, sector: &Sector, reserved: u64, scale: u64) -> Result<(), FatError> {
        let invalid = |reason| Err(FatError::NotFat(reason));
        if u16_at(sector, 17) != 0 || u16_at(sector, 42) != 0 {
            return invalid("it is of a later version than FAT32");
        }
        let root = u32_at(sector, 44);
        if !self.has_cluster(root) {
            return invalid("its root directory is outside of it");
        }
        self.root = RootDirectory::Cluster(root);
        let info = u64::from(u16_at(sector, 48)) * scale;
        self.info_sector = (1..reserved).contains(&info).then_some(info);
        let flags = u16_at(sector, 40);
        if flags & 0x80 != 0 {
            let active = (flags & 0xf) as u8;
            if active >= self.tables {
                return invalid("its active table is missing");
            }
            self.table_first += self.table_sectors * u64::from(active);
            self.tables = 1;
        }
        Ok(())
    }

    /// Whether `cluster` is a valid cluster number.
    pub(crate) fn has_cluster(&self, cluster: u32) -> bool {
        cluster >= 2 && cluster - 2 < self.clusters
    }

    pub(crate) fn check_cluster(&self, cluster: u32) -> Result<(), FatError> {
        if self.has_cluster(cluster) {
            Ok(())
        } else {
            Err(FatError::BrokenChain { cluster })
        }
    }

    /// The first sector of a valid cluster.
    pub(crate) fn sector_of(&self, cluster: u32) -> u64 {
        let index = u64::from(cluster.saturating_sub(2));
        self.data_first + index * u64::from(self.sectors_per_cluster)
    }

    pub(crate) const fn cluster_bytes(&self) -> u32 {
        self.sectors_per_cluster * SECTOR_BYTES as u32
    }

    /// The root directory's first cluster; 0 on FAT12 and FAT16.
    pub const fn root_cluster(&self) -> u32 {
        match self.root {
            RootDirectory::Cluster(cluster) => cluster,
            RootDirectory::Sectors { .. } => 0,
        }
    }

    /// The label without trailing spaces; empty if it is not valid text.
    pub fn label(&self) -> &str {
        core::str::from_utf8(&self.label)
            .unwrap_or_default()
            .trim_end()
    }
}

impl FatType {
    const fn clusters_max(self) -> u64 {
        match self {
            Self::Fat12 => FAT12_CLUSTERS_MAX,
            Self::Fat16 => FAT16_CLUSTERS_MAX,
            Self::Fat32 => FAT32_CLUSTERS_MAX,
        }
    }

    pub(crate) const fn entry_bits(self) -> u64 {
        match self {
            Self::Fat12 => 12,
            Self::Fat16 => 16,
            Self::Fat32 => 32,
        }
    }
}

fn label(sector: &Sector, at: usize) -> [u8; 11] {
    let mut label = [b' '; 11];
    for (target, byte) in label.iter_mut().zip(&sector[at..]) {
        *target = match byte {
            b' '..=b'~' => *byte,
            _ => b'?',
        };
    }
    label
}
