//! Timing models of disks.
//!
//! A model has no data and no clock. It computes completion times deterministically from requests and their submission
//! times. Results are the model's times, never those of a real disk.

mod hard_disk;
mod solid_state;

pub use hard_disk::HardDisk;
pub use solid_state::SolidState;

use rayos_base::disk::{DiskOperation, DiskRequest};
use rayos_base::time::{Duration, Instant};

/// The parts of a request that affect its latency.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Access {
    pub operation: DiskOperation,
    pub sector: u64,
    /// 0 for a flush.
    pub sectors: u64,
}

rayos_base::named_enum! {
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum ModelKind {
        Hdd => "hdd",
        Ssd => "ssd",
    }
}

/// How long requests take.
#[derive(Clone, Debug)]
pub enum DiskModel {
    /// Every request takes this long.
    Fixed(Duration),
    Hdd(HardDisk),
    Ssd(SolidState),
}

impl ModelKind {
    /// An idle model of this kind.
    pub fn model(self) -> DiskModel {
        match self {
            Self::Hdd => DiskModel::Hdd(HardDisk::default()),
            Self::Ssd => DiskModel::Ssd(SolidState::default()),
        }
    }
}

impl DiskModel {
    /// The completion time of a request submitted at `now`, which must never decrease.
    pub fn service(&mut self, now: Instant, request: &DiskRequest) -> Instant {
        let access = &Access {
            operation: request.operation,
            sector: request.sector,
            sectors: request.sectors,
        };
        match self {
            Self::Fixed(latency) => now + *latency,
            Self::Hdd(disk) => disk.service(now, access),
            Self::Ssd(disk) => disk.service(now, access),
        }
    }

    /// The queue depth.
    pub const fn requests_max(&self) -> usize {
        match self {
            Self::Fixed(_) => usize::MAX,
            Self::Hdd(_) => HardDisk::REQUESTS_MAX,
            Self::Ssd(_) => SolidState::REQUESTS_MAX,
        }
    }
}
