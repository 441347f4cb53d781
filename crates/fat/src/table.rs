//! The file allocation table, and the search for free clusters.

use crate::geometry::{FatGeometry, FatType};
use crate::{CommitStage, FatAbort, FatError, FatVolume, put, u16_at, u32_at};
use rayos_base::disk::SECTOR_BYTES;

/// The upper four bits of a FAT32 entry are reserved.
const FAT32_MASK: u32 = 0x0fff_ffff;

/// The number of clusters that one transaction scans. They span 16 sectors of a FAT32 table, so all the table sectors
/// that the transaction needs fit in the cache together.
const SCAN_BUDGET: u32 = 2048;

/// A decoded FAT entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum FatLink {
    Free,
    Next(u32),
    /// The chain ends here.
    End,
    /// The cluster is defective, reserved or outside the volume.
    Unusable,
}

/// The sector and byte offset of an entry in the first table.
fn entry_position(geometry: &FatGeometry, cluster: u32) -> (u64, usize) {
    let bits = u64::from(cluster) * geometry.kind.entry_bits();
    let byte = bits / 8;
    let sector = geometry.table_first + byte / SECTOR_BYTES as u64;
    (sector, (byte % SECTOR_BYTES as u64) as usize)
}

/// The sector of the first table in which an entry begins.
pub(crate) fn sector_of_link(geometry: &FatGeometry, cluster: u32) -> u64 {
    entry_position(geometry, cluster).0
}

/// Whether an entry spans two sectors. A power cut could update only one of them.
pub(crate) fn is_link_split(geometry: &FatGeometry, cluster: u32) -> bool {
    geometry.kind == FatType::Fat12 && entry_position(geometry, cluster).1 == SECTOR_BYTES - 1
}

/// Whether the cluster may be allocated. A cluster is never allocated if its FAT entry spans two sectors.
pub(crate) fn is_usable(geometry: &FatGeometry, cluster: u32) -> bool {
    geometry.has_cluster(cluster) && !is_link_split(geometry, cluster)
}

fn raw(fat: &mut FatVolume<'_>, cluster: u32) -> Result<u32, FatAbort> {
    let (sector, at) = entry_position(fat.geometry, cluster);
    let bytes = fat.sectors.read(sector)?;
    Ok(match fat.geometry.kind {
        FatType::Fat32 => u32_at(bytes, at) & FAT32_MASK,
        FatType::Fat16 => u32::from(u16_at(bytes, at)),
        FatType::Fat12 => {
            let low = bytes[at];
            let high = match bytes.get(at + 1) {
                Some(byte) => *byte,
                None => fat.sectors.read(sector + 1)?[0],
            };
            let both = u32::from(u16::from_le_bytes([low, high]));
            match cluster % 2 {
                0 => both & 0xfff,
                _ => both >> 4,
            }
        }
    })
}

/// Reads the FAT entry of a cluster.
pub(crate) fn read_link(fat: &mut FatVolume<'_>, cluster: u32) -> Result<FatLink, FatAbort> {
    fat.geometry.check_cluster(cluster)?;
    let raw = raw(fat, cluster)?;
    let end = match fat.geometry.kind {
        FatType::Fat12 => 0xff8,
        FatType::Fat16 => 0xfff8,
        FatType::Fat32 => 0x0fff_fff8,
    };
    Ok(match raw {
        0 => FatLink::Free,
        raw if raw >= end => FatLink::End,
        raw if fat.geometry.has_cluster(raw) => FatLink::Next(raw),
        _ => FatLink::Unusable,
    })
}

/// Writes an entry into every copy of the table.
pub(crate) fn set_link(
    fat: &mut FatVolume<'_>,
    cluster: u32,
    link: FatLink,
    stage: CommitStage,
) -> Result<(), FatAbort> {
    fat.geometry.check_cluster(cluster)?;
    let value = match link {
        FatLink::Free => 0,
        FatLink::Next(next) => next,
        FatLink::End | FatLink::Unusable => FAT32_MASK,
    };

    let (sector, at) = entry_position(fat.geometry, cluster);
    match fat.geometry.kind {
        FatType::Fat32 => {
            let bytes = fat.sectors.modify(sector, stage)?;
            let reserved = u32_at(bytes, at) & !FAT32_MASK;
            put(bytes, at, &(reserved | value).to_le_bytes());
        }
        FatType::Fat16 => put(
            fat.sectors.modify(sector, stage)?,
            at,
            &(value as u16).to_le_bytes(),
        ),
        FatType::Fat12 => {
            let (shift, mask) = match cluster % 2 {
                0 => (0, 0x0fff_u16),
                _ => (4, 0xfff0),
            };
            let [low, high] = (((value & 0xfff) as u16) << shift).to_le_bytes();
            let [low_mask, high_mask] = mask.to_le_bytes();

            let first = &mut fat.sectors.modify(sector, stage)?[at];
            *first = (*first & !low_mask) | low;
            let second = if at + 1 < SECTOR_BYTES {
                &mut fat.sectors.modify(sector, stage)?[at + 1]
            } else {
                &mut fat.sectors.modify(sector + 1, stage)?[0]
            };
            *second = (*second & !high_mask) | high;
        }
    }

    copy(fat, sector, stage)?;
    if is_link_split(fat.geometry, cluster) {
        copy(fat, sector + 1, stage)?;
    }
    Ok(())
}

/// Copies this sector of the first table to the other tables. Returns whether any of them differed.
pub(crate) fn sync_copies(fat: &mut FatVolume<'_>, sector: u64) -> Result<bool, FatAbort> {
    let bytes = *fat.sectors.read(sector)?;
    for index in 1..u64::from(fat.geometry.tables) {
        if *fat
            .sectors
            .read(sector + index * fat.geometry.table_sectors)?
            != bytes
        {
            copy(fat, sector, CommitStage::After)?;
            return Ok(true);
        }
    }
    Ok(false)
}

/// Copies a sector of the first table to the others.
fn copy(fat: &mut FatVolume<'_>, sector: u64, stage: CommitStage) -> Result<(), FatAbort> {
    let bytes = *fat.sectors.read(sector)?;
    for index in 1..u64::from(fat.geometry.tables) {
        *fat.sectors
            .replace(sector + index * fat.geometry.table_sectors, stage)? = bytes;
    }
    Ok(())
}

/// Counts the free clusters, a part of the table at a time.
#[derive(Clone, Copy, Debug)]
pub struct FreeClusterCounter {
    next: u32,
    free: u32,
}

impl Default for FreeClusterCounter {
    fn default() -> Self {
        Self { next: 2, free: 0 }
    }
}

impl FreeClusterCounter {
    /// The maximum number of clusters scanned in one call.
    const CLUSTERS_PER_CALL: u32 = 2048;

    /// Scans the next part of the table. Returns the number of free clusters once the scan is complete.
    pub(crate) fn step(&mut self, fat: &mut FatVolume<'_>) -> Result<Option<u32>, FatAbort> {
        for _ in 0..Self::CLUSTERS_PER_CALL {
            if !fat.geometry.has_cluster(self.next) {
                return Ok(Some(self.free));
            }
            let is_free = read_link(fat, self.next)? == FatLink::Free;
            self.free += u32::from(is_free && is_usable(fat.geometry, self.next));
            self.next += 1;
        }
        Ok(None)
    }
}

/// A cursor that searches for free clusters. Each search resumes where the last one stopped, and wraps around at the
/// end of the volume.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClusterSearch {
    next: u32,
    /// The number of clusters scanned since a free one was last found.
    scanned: u32,
    /// The number of clusters that this transaction may still scan.
    left: u32,
    /// The number of free clusters that this transaction has found.
    pub found: u32,
    /// The first of them.
    pub(crate) first_found: u32,
}

impl Default for ClusterSearch {
    fn default() -> Self {
        Self {
            next: 2,
            scanned: 0,
            left: SCAN_BUDGET,
            found: 0,
            first_found: 0,
        }
    }
}

impl ClusterSearch {
    /// Starts a new pass at the current position.
    pub(crate) const fn restarted(self) -> Self {
        Self { scanned: 0, ..self }
    }

    /// Renews the scan budget for another transaction.
    pub(crate) const fn with_new_budget(self) -> Self {
        Self {
            left: SCAN_BUDGET,
            found: 0,
            ..self
        }
    }

    /// Moves past the range in which `probe` found too few free clusters, and counts that range as scanned.
    pub(crate) const fn skip_probed(self, probe: Self) -> Self {
        Self {
            next: probe.next,
            scanned: self.scanned.saturating_add(SCAN_BUDGET),
            ..self
        }
    }

    /// Returns a free cluster, or `None` when the transaction's scan budget is used up.
    pub fn next_free(&mut self, fat: &mut FatVolume<'_>) -> Result<Option<u32>, FatAbort> {
        while self.left > 0 {
            if self.scanned >= fat.geometry.clusters {
                return Err(FatError::Full.into());
            }
            if !fat.geometry.has_cluster(self.next) {
                self.next = 2;
            }
            let cluster = self.next;
            let is_free = read_link(fat, cluster)? == FatLink::Free;
            self.next += 1;
            self.scanned = self.scanned.saturating_add(1);
            self.left -= 1;
            if is_free && is_usable(fat.geometry, cluster) {
                self.scanned = 0;
                if self.found == 0 {
                    self.first_found = cluster;
                }
                self.found += 1;
                return Ok(Some(cluster));
            }
        }
        Ok(None)
    }
}

/// Updates the free cluster count in the FAT32 FSInfo sector, a hint for other systems. Does nothing if the sector is
/// invalid or the count unknown.
pub(crate) fn adjust_free_hint(
    fat: &mut FatVolume<'_>,
    allocated: u32,
    freed: u32,
) -> Result<(), FatAbort> {
    if allocated == freed {
        return Ok(());
    }
    match free_hint(fat)? {
        Some(free) if free <= fat.geometry.clusters => {
            let free = free.saturating_sub(allocated).saturating_add(freed);
            set_free_hint(fat, free.min(fat.geometry.clusters))
        }
        _ => Ok(()),
    }
}

const FREE_AT: usize = 488;

fn free_hint(fat: &mut FatVolume<'_>) -> Result<Option<u32>, FatAbort> {
    let Some(info) = fat.geometry.info_sector else {
        return Ok(None);
    };
    let bytes = fat.sectors.read(info)?;
    let signatures = (u32_at(bytes, 0), u32_at(bytes, 484), u32_at(bytes, 508));
    let is_valid = signatures == (0x4161_5252, 0x6141_7272, 0xaa55_0000);
    Ok(is_valid.then(|| u32_at(bytes, FREE_AT)))
}

/// Writes the free cluster count to the FSInfo sector if it differs.
pub(crate) fn set_free_hint(fat: &mut FatVolume<'_>, free: u32) -> Result<(), FatAbort> {
    if let (Some(info), Some(stored)) = (fat.geometry.info_sector, free_hint(fat)?)
        && stored != free
    {
        let bytes = fat.sectors.modify(info, CommitStage::Unreferenced)?;
        put(bytes, FREE_AT, &free.to_le_bytes());
    }
    Ok(())
}
