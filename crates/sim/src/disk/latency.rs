//! Completion times of disk requests.

use super::DiskModel;
use super::model::{Access, Model};
use rayos_base::disk::DiskRequest;
use rayos_base::time::{Duration, Instant};

/// A fixed latency or a disk timing model.
pub enum Timer {
    Fixed(Duration),
    Model(Model),
}

impl Timer {
    pub const fn new(model: DiskModel) -> Self {
        match model {
            DiskModel::Fixed(latency) => Self::Fixed(latency),
            DiskModel::Of(kind) => Self::Model(kind.model()),
        }
    }

    pub fn completion_time(&mut self, now: Instant, request: &DiskRequest) -> Instant {
        match self {
            Self::Fixed(latency) => now + *latency,
            Self::Model(model) => model.service(
                now,
                &Access {
                    operation: request.operation,
                    sector: request.sector,
                    sectors: request.sectors,
                },
            ),
        }
    }
}
