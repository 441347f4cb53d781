//! Configuration of a simulated disk.

use super::DiskFaults;
use super::model::{DiskModel, ModelKind};
use rayos_base::time::Duration;

#[derive(Clone, Debug)]
pub struct DiskSettings {
    pub sectors: u64,
    pub model: DiskModel,
    /// Whether a power cut can tear a write.
    pub tears_writes: bool,
    /// The queue depth.
    pub requests_max: usize,
    pub segments_max: usize,
    pub transfer_bytes_max: usize,
    /// Maximum random extra latency, which reorders completions.
    pub jitter: Duration,
    pub faults: DiskFaults,
}

impl Default for DiskSettings {
    fn default() -> Self {
        Self {
            sectors: 64,
            model: DiskModel::Fixed(Duration::from_millis(2)),
            tears_writes: true,
            requests_max: 8,
            segments_max: 1,
            transfer_bytes_max: 64 * 512,
            jitter: Duration::ZERO,
            faults: DiskFaults::default(),
        }
    }
}

impl DiskSettings {
    /// An SSD with a typical queue depth.
    pub fn ssd(mebibytes: u64) -> Self {
        Self::of(ModelKind::Ssd, mebibytes)
    }

    /// A rotating hard disk.
    pub fn hdd(mebibytes: u64) -> Self {
        Self::of(ModelKind::Hdd, mebibytes)
    }

    fn of(kind: ModelKind, mebibytes: u64) -> Self {
        Self {
            sectors: mebibytes << 11,
            model: kind.model(),
            requests_max: kind.model().requests_max(),
            segments_max: 126,
            transfer_bytes_max: 1 << 20,
            ..Self::default()
        }
    }
}
