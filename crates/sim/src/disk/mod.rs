//! A simulated disk with latency and faults, which survives reboots.
//!
//! Unflushed writes are in its cache. A power cut keeps, loses or tears each of them independently; flushed data
//! survives.

mod faults;
mod model;
mod settings;
mod store;

pub use faults::DiskFaults;
pub use model::{DiskModel, ModelKind};
pub use settings::DiskSettings;

use faults::{FaultEffect, Faults};
use rayos_base::disk::{
    Disk, DiskCompletion, DiskError, DiskInfo, DiskOperation, DiskRequest, DiskView, SECTOR_BYTES,
};
use rayos_base::time::Instant;
use store::Store;

/// How the disk responds to requests.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DiskMode {
    Healthy,
    /// Every request fails.
    Failing,
    /// No request completes.
    Silent,
}

pub struct SimDisk {
    name: &'static str,
    settings: DiskSettings,
    store: Store,
    faults: Faults,
    model: DiskModel,
    mode: DiskMode,
    now: Instant,
    /// Requests in submission order, with their completion times.
    in_flight: Vec<(Instant, DiskRequest)>,
    view: DiskView,
    /// Writes, zeroes, discards and flushes that were carried out.
    boundaries: u64,
    /// Value of `boundaries` at which the power fails.
    cut_at: Option<u64>,
}

impl Default for SimDisk {
    fn default() -> Self {
        Self::new(0, DiskSettings::default(), 1)
    }
}

impl SimDisk {
    /// Creates disk number `index`; `seed` determines its faults.
    pub fn new(index: usize, settings: DiskSettings, seed: u64) -> Self {
        let names = [
            "disk0", "disk1", "disk2", "disk3", "disk4", "disk5", "disk6", "disk7",
        ];
        Self {
            name: names[index],
            store: Store::new(settings.sectors),
            faults: Faults::new(settings.faults.clone(), seed),
            model: settings.model.clone(),
            mode: DiskMode::Healthy,
            now: Instant::ZERO,
            in_flight: Vec::new(),
            view: DiskView::default(),
            boundaries: 0,
            cut_at: None,
            settings,
        }
    }

    pub fn set_mode(&mut self, mode: DiskMode) {
        self.mode = mode;
    }

    pub fn set_faults(&mut self, faults: DiskFaults) {
        self.faults.set(faults);
    }

    /// The contents as the kernel sees them, including the cache.
    pub fn sectors_mut(&mut self) -> &mut [u8] {
        self.store.visible_mut()
    }

    /// The contents that are certain to survive a power cut.
    pub fn durable(&self) -> &[u8] {
        self.store.durable()
    }

    /// Durably changes a sector without the kernel's knowledge.
    pub fn tamper(&mut self, sector: u64, change: impl Fn(&mut [u8])) {
        self.store.change(sector, change);
    }

    /// Writes, zeroes, discards and flushes that were carried out.
    pub const fn boundaries(&self) -> u64 {
        self.boundaries
    }

    /// Cuts the power once `boundaries()` reaches this value; no request completes after that.
    pub const fn cut_after(&mut self, boundaries: u64) {
        self.cut_at = Some(boundaries);
    }

    pub fn is_off(&self) -> bool {
        self.cut_at.is_some_and(|at| self.boundaries >= at)
    }

    /// Cycles the power: each unflushed or in-flight write is kept, lost or torn.
    pub fn cut_power(&mut self) {
        for (_, request) in std::mem::take(&mut self.in_flight) {
            if changes(request.operation) && self.is_in_range(&request) {
                self.store.write(&request);
            }
        }
        let is_torn = self.settings.tears_writes;
        self.store.cut_power(self.faults.prng(), is_torn);
        self.cut_at = None;
    }

    /// Returns a copy in one of the states that a power cut now could leave.
    pub fn after_cut(&self, seed: u64) -> Self {
        let mut disk = Self::new(0, self.settings.clone(), seed);
        disk.store = self.store.clone();
        let in_flight = self.in_flight.iter().map(|(_, request)| request);
        for request in in_flight.filter(|request| changes(request.operation)) {
            disk.store.write(request);
        }
        disk.cut_power();
        disk
    }

    /// Simulates a reset without a power cut: the cache survives, and in-flight requests finish unreported.
    pub fn reset(&mut self) {
        for (_, mut request) in std::mem::take(&mut self.in_flight) {
            // The submitter is gone.
            let _ = self.execute(&mut request);
        }
    }

    pub fn advance(&mut self, now: Instant) {
        self.now = now;
    }

    /// The time of the next completion.
    pub fn next_event(&self) -> Option<Instant> {
        if self.mode == DiskMode::Silent || self.is_off() {
            return None;
        }
        self.in_flight.iter().map(|(at, _)| *at).min()
    }

    fn is_in_range(&self, request: &DiskRequest) -> bool {
        let end = request.sector.checked_add(request.sectors);
        end.is_some_and(|end| end <= self.settings.sectors)
    }

    fn execute(&mut self, request: &mut DiskRequest) -> Result<(), DiskError> {
        let sector = request.sector;
        if self.mode == DiskMode::Failing {
            self.view.failed += 1;
            return Err(DiskError::Device { sector });
        }
        if !self.is_in_range(request) {
            return Err(DiskError::OutOfRange { sector });
        }
        self.boundaries += u64::from(request.operation != DiskOperation::Read);
        let sectors = sector..sector + request.sectors;
        match self
            .faults
            .effect(request.operation, sectors, self.settings.sectors)
        {
            FaultEffect::Normal => self.apply(request),
            // Reported as successful.
            FaultEffect::Lost => self.count(request),
            FaultEffect::Misdirected { sector } => {
                let right = std::mem::replace(&mut request.sector, sector);
                self.apply(request);
                request.sector = right;
            }
            FaultEffect::BitFlip { bit } => {
                self.apply(request);
                self.store.flip(request, bit);
            }
            FaultEffect::Fails { sector } => {
                self.view.failed += 1;
                return Err(DiskError::Device { sector });
            }
        }
        Ok(())
    }

    fn apply(&mut self, request: &mut DiskRequest) {
        match request.operation {
            DiskOperation::Read => self.store.read(request),
            DiskOperation::Flush => self.store.flush(),
            _ => self.store.write(request),
        }
        self.count(request);
    }

    fn count(&mut self, request: &DiskRequest) {
        let bytes = request.sectors * SECTOR_BYTES as u64;
        match request.operation {
            DiskOperation::Read => {
                self.view.reads += 1;
                self.view.read_bytes += bytes;
            }
            DiskOperation::Write => {
                self.view.writes += 1;
                self.view.written_bytes += bytes;
            }
            DiskOperation::Flush => self.view.flushes += 1,
            DiskOperation::Discard | DiskOperation::WriteZeroes => self.view.others += 1,
        }
    }
}

const fn changes(operation: DiskOperation) -> bool {
    !matches!(operation, DiskOperation::Read | DiskOperation::Flush)
}

impl Disk for SimDisk {
    fn info(&self) -> DiskInfo {
        DiskInfo {
            name: self.name,
            sectors: self.settings.sectors,
            is_read_only: false,
            has_write_cache: true,
            can_discard: true,
            can_write_zeroes: true,
            requests_max: self.settings.requests_max,
            segments_max: self.settings.segments_max,
            transfer_bytes_max: self.settings.transfer_bytes_max,
            starts: 1,
        }
    }

    fn submit(&mut self, request: DiskRequest) -> Result<(), (DiskError, DiskRequest)> {
        let sector = request.sector;
        let error = if self.in_flight.len() == self.settings.requests_max {
            DiskError::Busy
        } else if !self.is_in_range(&request) {
            DiskError::OutOfRange { sector }
        } else {
            let slow = self.faults.extra_delay(sector..sector + request.sectors);
            let jitter = self.faults.jitter(self.settings.jitter);
            let at = self.model.service(self.now, &request);
            self.in_flight.push((at + slow + jitter, request));
            let in_flight = self.in_flight.len();
            self.view.in_flight_high_water = self.view.in_flight_high_water.max(in_flight);
            return Ok(());
        };
        self.view.refused += 1;
        Err((error, request))
    }

    fn kick(&mut self) {}

    fn completed(&mut self) -> Option<DiskCompletion> {
        if self.next_event().is_none_or(|at| at > self.now) {
            return None;
        }
        let in_flight = self.in_flight.iter().enumerate();
        let (first, _) = in_flight.min_by_key(|(_, (at, _))| *at)?;
        let (_, mut request) = self.in_flight.remove(first);
        let result = crate::heap::uncharged(|| self.execute(&mut request));
        Some(DiskCompletion { request, result })
    }

    fn view(&self) -> DiskView {
        DiskView {
            in_flight: self.in_flight.len(),
            ..self.view
        }
    }
}
