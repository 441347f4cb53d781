//! A simulated disk that models latency but stores no data.

use crate::disk::{DiskModel, ModelKind};
use rayos_base::disk::{Disk, DiskCompletion, DiskError, DiskInfo, DiskRequest, DiskView};
use rayos_base::limits::IO_SEGMENTS_MAX;
use rayos_base::time::Instant;
use rayos_block::limits::IO_MERGED_BYTES_MAX;

/// The number of sectors on the disk, which holds 128 GiB.
pub const SECTORS: u64 = 1 << 28;

pub struct ModelDisk {
    model: DiskModel,
    now: Instant,
    /// Requests with their completion times.
    in_flight: Vec<(Instant, DiskRequest)>,
}

impl ModelDisk {
    pub fn new(kind: ModelKind) -> Self {
        Self {
            model: kind.new_model(),
            now: Instant::ZERO,
            in_flight: Vec::new(),
        }
    }

    pub fn advance(&mut self, now: Instant) {
        self.now = now;
    }

    /// The time of the next completion.
    pub fn next_completion(&self) -> Option<Instant> {
        self.in_flight.iter().map(|(end, _)| *end).min()
    }
}

impl Disk for ModelDisk {
    fn info(&self) -> DiskInfo {
        DiskInfo {
            name: "model",
            sectors: SECTORS,
            block_sectors: 1,
            is_read_only: false,
            has_write_cache: false,
            can_discard: true,
            can_write_zeroes: true,
            requests_max: self.model.requests_max(),
            segments_max: IO_SEGMENTS_MAX,
            transfer_bytes_max: IO_MERGED_BYTES_MAX,
            starts: 1,
        }
    }

    fn submit(&mut self, request: DiskRequest) -> Result<(), (DiskError, DiskRequest)> {
        if self.in_flight.len() >= self.model.requests_max() {
            return Err((DiskError::Busy, request));
        }
        let end = self.model.submit(self.now, &request);
        self.in_flight.push((end, request));
        Ok(())
    }

    /// Does nothing, because requests start as soon as they are submitted.
    fn kick(&mut self) {}

    fn completed(&mut self) -> Option<DiskCompletion> {
        let ends = self.in_flight.iter().enumerate();
        let (index, (end, _)) = ends.min_by_key(|(_, (end, _))| *end)?;
        if *end > self.now {
            return None;
        }
        let (_, request) = self.in_flight.remove(index);
        let result = Ok(());
        Some(DiskCompletion { request, result })
    }

    fn view(&self) -> DiskView {
        DiskView {
            in_flight: self.in_flight.len(),
            ..DiskView::default()
        }
    }
}
