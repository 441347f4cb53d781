//! File system statistics, for reports and tests.

use super::{Files, State};
use crate::FatType;
use crate::limits::{FILE_LINES_MAX, FILE_WORKS_MAX, FILE_WRITES_MAX};
use rayos_base::disk::SECTOR_BYTES;
use rayos_base::fixed::Text;
use rayos_base::measurement::{Value, Visit, emit};
use rayos_base::metric::Usage;
use rayos_block::region::DiskRegion;

/// Size and usage of a mounted volume.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FatStats {
    pub region: DiskRegion,
    pub kind: FatType,
    pub label: [u8; 11],
    pub cluster_bytes: u32,
    pub clusters: u32,
    /// The number of free clusters, once counted.
    pub free: Option<u32>,
    /// The number of lost clusters freed; `None` until reclaiming has finished.
    pub reclaimed: Option<u32>,
}

impl FatStats {
    pub(crate) fn label(&self) -> Text<11> {
        let label = core::str::from_utf8(&self.label).unwrap_or_default();
        Text::truncated(label.trim_end())
    }

    pub fn total_bytes(&self) -> u64 {
        u64::from(self.clusters) * u64::from(self.cluster_bytes)
    }

    pub fn free_bytes(&self) -> Option<u64> {
        Some(u64::from(self.free?) * u64::from(self.cluster_bytes))
    }

    pub(crate) fn reclaimed_bytes(&self) -> Option<u64> {
        Some(u64::from(self.reclaimed?) * u64::from(self.cluster_bytes))
    }
}

impl Files {
    pub fn stats(&self) -> Option<FatStats> {
        let State::Mounted(mounted) = &self.state else {
            return None;
        };
        let geometry = &mounted.geometry;
        Some(FatStats {
            region: mounted.volume.region,
            kind: geometry.kind,
            label: geometry.label,
            cluster_bytes: geometry.sectors_per_cluster * SECTOR_BYTES as u32,
            clusters: geometry.clusters,
            free: mounted.free,
            reclaimed: mounted.reclaiming.last_result.map(|found| found.clusters),
        })
    }

    pub fn visit_measurements(&self, visit: &mut Visit<'_>) {
        self.counts.visit(&[], visit);
        let Some((total, free)) = self
            .stats()
            .and_then(|it| Some((it.total_bytes(), it.free_bytes()?)))
        else {
            return;
        };
        let stats = [
            (
                "files_total_bytes",
                "Size of the file system.",
                Value::Gauge(total),
            ),
            (
                "files_free_bytes",
                "Room for more files.",
                Value::Gauge(free),
            ),
        ];
        emit(&[], visit, &stats);
    }

    pub fn visit_usages(&self, visit: &mut dyn FnMut(&Usage)) {
        let counts = &self.counts;
        let operations = self.operations[..FILE_WORKS_MAX].iter().flatten().count();
        visit(&usage!(
            FILE_WORKS_MAX, used: operations, high_water: counts.works_high_water,
            refused: counts.works_refused
        ));
        visit(&usage!(FILE_LINES_MAX, used: self.cache.used()).ring());
        visit(&self.overlay.usage());
        // Large writes use every slot, so a full table is normal.
        visit(&usage!(FILE_WRITES_MAX, used: self.writes.in_use()).ring());
    }
}
