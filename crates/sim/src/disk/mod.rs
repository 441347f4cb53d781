//! A simulated disk that has latency and faults, and survives reboots.
//!
//! Unflushed writes stay in the disk's cache. A power cut keeps, loses or tears each of them independently. Flushed
//! data always survives.

mod model;

pub use model::{DiskModel, ModelKind};

use rayos_base::disk::{
    Disk, DiskCompletion, DiskError, DiskInfo, DiskOperation, DiskRequest, DiskView, SECTOR_BYTES,
};
use rayos_base::prng::Prng;
use rayos_base::time::{Duration, Instant};
use std::ops::Range;

/// An untouched page of the host.
const ZEROS: &[u8] = &[0; 4096];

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
    store: SectorStore,
    faults: DiskFaults,
    prng: Prng,
    /// The number of requests executed since `faults` was set.
    requests: u64,
    model: DiskModel,
    mode: DiskMode,
    now: Instant,
    /// Requests in submission order, with their completion times.
    in_flight: Vec<(Instant, DiskRequest)>,
    view: DiskView,
    /// The number of write, zero, discard and flush requests carried out.
    boundaries: u64,
    /// Value of `mutation_count` at which the power fails.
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
            store: SectorStore::new(settings.sectors),
            faults: settings.faults.clone(),
            prng: Prng::new(seed),
            requests: 0,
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
        self.faults = faults;
        self.requests = 0;
    }

    /// The contents as the kernel sees them, including the cache.
    pub fn sectors_mut(&mut self) -> &mut [u8] {
        &mut self.store.visible
    }

    /// The contents that are certain to survive a power cut.
    pub fn durable_contents(&self) -> &[u8] {
        &self.store.durable
    }

    /// Durably changes a sector without the kernel's knowledge.
    pub fn tamper(&mut self, sector: u64, change: impl Fn(&mut [u8])) {
        change(&mut self.store.visible[sectors(sector, 1)]);
        change(&mut self.store.durable[sectors(sector, 1)]);
    }

    /// Returns the number of write, zero, discard and flush requests carried out.
    pub const fn mutation_count(&self) -> u64 {
        self.boundaries
    }

    pub const fn written_bytes(&self) -> u64 {
        self.view.written_bytes
    }

    pub const fn read_bytes(&self) -> u64 {
        self.view.read_bytes
    }

    /// Cuts the power once `mutation_count()` reaches `boundaries`. No request completes after that.
    pub const fn cut_power_after(&mut self, boundaries: u64) {
        self.cut_at = Some(boundaries);
    }

    /// Whether a power cut now could lose or tear a write.
    pub fn has_unflushed_writes(&self) -> bool {
        let mut in_flight = self.in_flight.iter();
        !self.store.cached.is_empty() || in_flight.any(|(_, it)| is_write(it.operation))
    }

    pub fn is_powered_off(&self) -> bool {
        self.cut_at.is_some_and(|at| self.boundaries >= at)
    }

    /// Cycles the power: each unflushed or in-flight write is kept, lost or torn.
    pub fn cut_power(&mut self) {
        for (_, request) in std::mem::take(&mut self.in_flight) {
            if is_write(request.operation) && self.is_in_range(&request) {
                self.store.write(&request);
            }
        }
        let is_torn = self.settings.tears_writes;
        self.store.cut_power(&mut self.prng, is_torn);
        self.cut_at = None;
    }

    /// Returns a copy of the disk as it might be if the power failed now.
    pub fn clone_after_power_cut(&self, seed: u64) -> Self {
        let mut disk = Self::new(0, self.settings.clone(), seed);
        disk.store = self.store.clone();
        let in_flight = self.in_flight.iter().map(|(_, request)| request);
        for request in in_flight.filter(|request| is_write(request.operation)) {
            disk.store.write(request);
        }
        disk.cut_power();
        disk
    }

    /// Simulates a reset without a power cut. The cache survives, and in-flight requests are executed but their
    /// completions are not reported.
    pub fn reset(&mut self) {
        for (_, mut request) in std::mem::take(&mut self.in_flight) {
            // Ignore the result, because the submitter did not survive the reset.
            let _ = self.execute(&mut request);
        }
    }

    pub fn advance(&mut self, now: Instant) {
        self.now = now;
    }

    /// The time of the next completion.
    pub fn next_event(&self) -> Option<Instant> {
        if self.mode == DiskMode::Silent || self.is_powered_off() {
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
        self.requests += 1;
        if let Some(sector) = self.failing_sector(request) {
            self.view.failed += 1;
            return Err(DiskError::Device { sector });
        }

        let is_write = request.operation == DiskOperation::Write;
        let mut happens = |one_in: u64| is_write && one_in > 0 && self.prng.one_in(one_in);
        if happens(self.faults.lost_one_in) {
            // A lost write is still reported as successful.
            self.count(request);
        } else if happens(self.faults.misdirected_one_in) {
            request.sector = self.prng.below(self.settings.sectors - request.sectors + 1);
            self.apply(request);
            request.sector = sector;
        } else if happens(self.faults.rotten_write_one_in) {
            let bit = self.prng.below(request.sectors * SECTOR_BYTES as u64 * 8);
            self.apply(request);
            self.store.flip_bit(request, bit);
        } else {
            self.apply(request);
        }
        Ok(())
    }

    /// Decides whether a request fails, and returns the sector to blame.
    fn failing_sector(&mut self, request: &DiskRequest) -> Option<u64> {
        let faults = &mut self.faults;
        let sectors = request.sector..request.sector + request.sectors;
        if is_write(request.operation) {
            faults.pending_sectors.retain(|it| !sectors.contains(it));
        }
        let mut pending = faults.pending_sectors.iter();
        if request.operation == DiskOperation::Read
            && let Some(sector) = pending.find(|it| sectors.contains(it))
        {
            return Some(*sector);
        }

        let bad = faults.bad_sectors.iter().find(|bad| sectors.contains(bad));
        if bad.is_some() && request.operation != DiskOperation::Flush {
            return bad.copied();
        }
        let dying = faults.dying_after;
        let failing = faults.failing_per_mille;
        let fails = dying > 0 && self.prng.below(2 * dying) < self.requests.min(dying)
            || failing > 0 && self.prng.below(1000) < failing;
        fails.then_some(request.sector)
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

const fn is_write(operation: DiskOperation) -> bool {
    !matches!(operation, DiskOperation::Read | DiskOperation::Flush)
}

impl Disk for SimDisk {
    fn info(&self) -> DiskInfo {
        DiskInfo {
            name: self.name,
            sectors: self.settings.sectors,
            block_sectors: 1,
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
            let jitter = Duration::from_nanos(self.prng.below(self.settings.jitter.as_nanos()));
            let mut at = self.model.submit(self.now, &request) + jitter;
            let touches =
                |slow: &Range<u64>| slow.start < sector + request.sectors && sector < slow.end;
            if self.faults.slow_sectors.iter().any(touches) {
                at = at + self.faults.slower_by;
            }
            self.in_flight.push((at, request));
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

/// Fault rates; 0 in a `*_one_in` field means never.
#[derive(Clone, Default, Debug)]
pub struct DiskFaults {
    /// One in this many writes is acknowledged but dropped.
    pub lost_one_in: u64,
    /// One in this many writes goes to the wrong sector.
    pub misdirected_one_in: u64,
    /// One in this many writes has a bit flipped.
    pub rotten_write_one_in: u64,
    /// Requests that touch these sectors fail.
    pub bad_sectors: Vec<u64>,
    /// Reads of these sectors fail until they are written, as with the pending sectors of S.M.A.R.T.
    pub pending_sectors: Vec<u64>,
    /// Requests that touch these sectors are delayed by `slower_by`.
    pub slow_sectors: Vec<Range<u64>>,
    pub slower_by: Duration,
    /// Number of requests over which the failure rate rises to one half.
    pub dying_after: u64,
    /// Failures per thousand requests.
    pub failing_per_mille: u64,
}

pub struct SectorStore {
    /// The contents that reads return.
    visible: Vec<u8>,
    /// The contents that survive a power cut.
    durable: Vec<u8>,
    /// Offset and data of each unflushed write, in order.
    cached: Vec<(usize, Vec<u8>)>,
}

impl Clone for SectorStore {
    fn clone(&self) -> Self {
        Self {
            visible: sparse_copy(&self.visible),
            durable: sparse_copy(&self.durable),
            cached: self.cached.clone(),
        }
    }
}

/// Returns zeros that cost nothing until they are written.
fn sparse_zeros(len: usize) -> Vec<u8> {
    /// glibc maps new pages for a block of this size. It reuses smaller ones, and must then clear them.
    const ALWAYS_MAPPED_BYTES: usize = 32 << 20;
    let mut bytes = crate::heap::uncharged(|| vec![0; len.max(ALWAYS_MAPPED_BYTES)]);
    bytes.truncate(len);
    bytes
}

/// Copies only the pages that are not all zeros, which are few on most disks.
fn sparse_copy(source: &[u8]) -> Vec<u8> {
    let mut copy = sparse_zeros(source.len());
    for (to, from) in copy.chunks_mut(ZEROS.len()).zip(source.chunks(ZEROS.len())) {
        if from != ZEROS {
            to.copy_from_slice(from);
        }
    }
    copy
}

/// Like `copy_from_slice`, but zeros over zeros take no memory of the host.
fn sparse_write(target: &mut [u8], source: &[u8]) {
    for (to, from) in target
        .chunks_mut(ZEROS.len())
        .zip(source.chunks(ZEROS.len()))
    {
        if from != ZEROS || *to != *ZEROS {
            to.copy_from_slice(from);
        }
    }
}

impl SectorStore {
    pub fn new(sectors: u64) -> Self {
        let bytes = sectors as usize * SECTOR_BYTES;
        Self {
            visible: sparse_zeros(bytes),
            durable: sparse_zeros(bytes),
            cached: Vec::new(),
        }
    }

    pub fn read(&self, request: &mut DiskRequest) {
        let range = sectors(request.sector, request.sectors);
        let mut rest = &self.visible[range.clone()];
        request.data.visit_mut(range.len(), &mut |bytes| {
            let (front, tail) = rest.split_at(bytes.len());
            bytes.copy_from_slice(front);
            rest = tail;
        });
    }

    /// Carries out a write, zero or discard request.
    pub fn write(&mut self, request: &DiskRequest) {
        let range = sectors(request.sector, request.sectors);
        let mut written = Vec::with_capacity(range.len());
        request.data.visit(range.len(), &mut |buffer, bytes| {
            written.extend_from_slice(&buffer.bytes()[..bytes]);
        });
        if request.operation != DiskOperation::Write {
            written.clear();
        }
        written.resize(range.len(), 0);
        sparse_write(&mut self.visible[range.clone()], &written);
        self.cached.push((range.start, written));
    }

    /// Flips a bit in the last write.
    pub fn flip_bit(&mut self, request: &DiskRequest, bit: u64) {
        let at = (bit / 8) as usize;
        let offset = sectors(request.sector, request.sectors).start + at;
        self.visible[offset] ^= 1 << (bit % 8);
        if let Some((_, bytes)) = self.cached.last_mut() {
            bytes[at] ^= 1 << (bit % 8);
        }
    }

    pub fn flush(&mut self) {
        for (start, bytes) in self.cached.drain(..) {
            sparse_write(&mut self.durable[start..start + bytes.len()], &bytes);
        }
    }

    /// Simulates a power cut. Each unflushed write is kept, lost or torn, and the surviving writes are applied in
    /// random order.
    pub fn cut_power(&mut self, prng: &mut Prng, tears_writes: bool) {
        let mut cached = std::mem::take(&mut self.cached);
        let touched: Vec<_> = cached
            .iter()
            .map(|(start, bytes)| *start..*start + bytes.len())
            .collect();
        while !cached.is_empty() {
            let any = prng.below(cached.len() as u64) as usize;
            let (start, bytes) = cached.swap_remove(any);
            let outcome = prng.below(if tears_writes { 3 } else { 2 });
            for (index, sector) in bytes.chunks(SECTOR_BYTES).enumerate() {
                let survives = match outcome {
                    0 => false,
                    1 => true,
                    _ => prng.one_in(2),
                };
                if survives {
                    let at = start + index * SECTOR_BYTES;
                    self.durable[at..at + sector.len()].copy_from_slice(sector);
                }
            }
        }
        for range in touched {
            sparse_write(&mut self.visible[range.clone()], &self.durable[range]);
        }
    }
}

fn sectors(first: u64, count: u64) -> Range<usize> {
    first as usize * SECTOR_BYTES..(first + count) as usize * SECTOR_BYTES
}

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
            model: kind.new_model(),
            requests_max: kind.new_model().requests_max(),
            segments_max: 126,
            transfer_bytes_max: 1 << 20,
            ..Self::default()
        }
    }
}
