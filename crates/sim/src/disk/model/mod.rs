//! Timing models of disks.
//!
//! A model has no data and no clock. It computes completion times deterministically from requests and their submission
//! times. Results are the model's times, never those of a real disk.

mod hard_disk;
mod solid_state;

pub use hard_disk::HardDisk;
pub use solid_state::SolidState;

use rayos_base::disk::DiskOperation;
use rayos_base::time::Instant;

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

#[derive(Clone, Debug)]
pub enum Model {
    Hdd(HardDisk),
    Ssd(SolidState),
}

impl ModelKind {
    /// An idle model of this kind.
    pub const fn model(self) -> Model {
        match self {
            Self::Hdd => Model::Hdd(HardDisk::new()),
            Self::Ssd => Model::Ssd(SolidState::new()),
        }
    }
}

impl Model {
    /// The completion time of a request submitted at `now`, which must never decrease.
    pub fn service(&mut self, now: Instant, access: &Access) -> Instant {
        match self {
            Self::Hdd(disk) => disk.service(now, access),
            Self::Ssd(disk) => disk.service(now, access),
        }
    }

    /// The queue depth.
    pub const fn requests_max(&self) -> usize {
        match self {
            Self::Hdd(_) => HardDisk::REQUESTS_MAX,
            Self::Ssd(_) => SolidState::REQUESTS_MAX,
        }
    }
}
