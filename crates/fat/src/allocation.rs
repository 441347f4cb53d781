//! Finds free clusters.

use crate::geometry::FatGeometry;
use crate::table::{FatLink, is_usable, link};
use crate::{CommitStage, FatAbort, FatError, Sectors, put, u32_at};

/// Clusters that one transaction scans: 16 sectors of a FAT32 table, so that all the table sectors it needs fit in the
/// cache together.
const SCAN_BUDGET: u32 = 2048;

/// Next-fit cursor for free clusters. It wraps around, so that allocations do not rescan the same clusters.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClusterSearch {
    next: u32,
    /// Clusters scanned since the last free one.
    scanned: u32,
    /// Clusters that this transaction may still scan.
    left: u32,
}

impl Default for ClusterSearch {
    fn default() -> Self {
        Self {
            next: 2,
            scanned: 0,
            left: SCAN_BUDGET,
        }
    }
}

impl ClusterSearch {
    /// Starts a new pass at the current position.
    pub(crate) const fn restarted(self) -> Self {
        Self {
            next: self.next,
            scanned: 0,
            left: SCAN_BUDGET,
        }
    }

    /// Renews the scan budget for another transaction.
    pub(crate) const fn with_new_budget(self) -> Self {
        Self {
            left: SCAN_BUDGET,
            ..self
        }
    }

    /// Skips the range in which `probe` found too few free clusters. A whole pass of such ranges means that the volume
    /// is full.
    pub(crate) const fn past(self, probe: Self) -> Self {
        Self {
            next: probe.next,
            scanned: self.scanned.saturating_add(SCAN_BUDGET),
            left: SCAN_BUDGET,
        }
    }

    /// Returns a free cluster, or `None` when the transaction's scan budget is used up.
    pub fn find(
        &mut self,
        sectors: &mut dyn Sectors,
        geometry: &FatGeometry,
    ) -> Result<Option<u32>, FatAbort> {
        while self.left > 0 {
            if self.scanned >= geometry.clusters {
                return Err(FatError::Full.into());
            }
            if !geometry.has_cluster(self.next) {
                self.next = 2;
            }
            let cluster = self.next;
            let is_free = link(sectors, geometry, cluster)? == FatLink::Free;
            self.next += 1;
            self.scanned = self.scanned.saturating_add(1);
            self.left -= 1;
            if is_free && is_usable(geometry, cluster) {
                self.scanned = 0;
                return Ok(Some(cluster));
            }
        }
        Ok(None)
    }
}

/// Updates the free cluster count in the FAT32 FSInfo sector, a hint for other systems. Does nothing if the sector is
/// invalid or the count unknown.
pub(crate) fn adjust_free_hint(
    sectors: &mut dyn Sectors,
    geometry: &FatGeometry,
    allocated: u32,
    freed: u32,
) -> Result<(), FatAbort> {
    if allocated == freed {
        return Ok(());
    }
    match free_hint(sectors, geometry)? {
        Some(free) if free <= geometry.clusters => {
            let free = free.saturating_sub(allocated).saturating_add(freed);
            set_free_hint(sectors, geometry, free.min(geometry.clusters))
        }
        _ => Ok(()),
    }
}

const FREE_AT: usize = 488;

fn free_hint(sectors: &mut dyn Sectors, geometry: &FatGeometry) -> Result<Option<u32>, FatAbort> {
    let Some(info) = geometry.info_sector else {
        return Ok(None);
    };
    let bytes = sectors.read(info)?;
    let signatures = (u32_at(bytes, 0), u32_at(bytes, 484), u32_at(bytes, 508));
    let is_valid = signatures == (0x4161_5252, 0x6141_7272, 0xaa55_0000);
    Ok(is_valid.then(|| u32_at(bytes, FREE_AT)))
}

/// Writes the free cluster count to the FSInfo sector if it differs.
pub(crate) fn set_free_hint(
    sectors: &mut dyn Sectors,
    geometry: &FatGeometry,
    free: u32,
) -> Result<(), FatAbort> {
    if let (Some(info), Some(stored)) = (geometry.info_sector, free_hint(sectors, geometry)?)
        && stored != free
    {
        let bytes = sectors.modify(info, CommitStage::Unreferenced)?;
        put(bytes, FREE_AT, &free.to_le_bytes());
    }
    Ok(())
}
