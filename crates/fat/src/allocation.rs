//! Finds free clusters.

use crate::geometry::FatGeometry;
use crate::table::{FatLink, is_usable, link};
use crate::{CommitStage, FatAbort, FatError, Sectors, put, u32_at};

/// Clusters that one change looks at: what stands in 16 sectors of the widest table. So
/// all that it has to see of the table is at hand at the same time.
const SCAN_BUDGET: u32 = 2048;

/// Where free clusters are looked for next. It goes round and round, so that nothing is
/// looked at again for each cluster that is wanted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClusterSearch {
    next: u32,
    /// Since the last one that was free.
    scanned: u32,
    /// That this change may still look at.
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
    /// A new round from here on.
    pub const fn restarted(self) -> Self {
        Self {
            next: self.next,
            scanned: 0,
            left: SCAN_BUDGET,
        }
    }

    /// For another change.
    pub const fn with_new_budget(self) -> Self {
        Self {
            left: SCAN_BUDGET,
            ..self
        }
    }

    /// Behind a place where less is free than is wanted at once. Who finds nothing but such
    /// places finds out that there is no room.
    pub const fn past(self, probe: Self) -> Self {
        Self {
            next: probe.next,
            scanned: self.scanned.saturating_add(SCAN_BUDGET),
            left: SCAN_BUDGET,
        }
    }

    /// A free cluster, or `None` when there is none among those that a change looks at.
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

/// Tells the sector that FAT32 keeps about free clusters. It is a hint for others, and
/// left alone where it is no such sector or does not know.
pub fn adjust_free_hint(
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

/// Notes the number of free clusters where FAT32 keeps it, unless it is there already.
pub fn set_free_hint(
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
