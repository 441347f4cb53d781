//! Configuration of a simulated disk.

use super::DiskFaults;
use super::model::ModelKind;
use rayos_base::time::Duration;

#[derive(Clone, Debug)]
pub struct DiskSettings {
    pub sectors: u64,
    pub model: DiskModel,
    pub has_write_cache: bool,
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

/// How long requests take.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DiskModel {
    /// The same latency for every request.
    Fixed(Duration),
    /// The timing model of this kind of disk.
    Of(ModelKind),
}

impl Default for DiskSettings {
    fn default() -> Self {
        Self {
            sectors: 64,
            model: DiskModel::Fixed(Duration::from_millis(2)),
            has_write_cache: true,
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
            model: DiskModel::Of(kind),
            requests_max: kind.model().requests_max(),
            segments_max: 126,
            transfer_bytes_max: 1 << 20,
            ..Self::default()
        }
    }
}
