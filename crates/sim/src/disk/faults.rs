//! Random and sector-specific faults of a simulated disk.

use rayos_base::disk::{DiskOperation, SECTOR_BYTES};
use rayos_base::prng::Prng;
use rayos_base::time::Duration;
use std::ops::Range;

/// Fault rates; 0 in a `*_one_in` field means never.
#[derive(Clone, Default, Debug)]
pub struct DiskFaults {
    /// Writes that are acknowledged but dropped.
    pub lost_one_in: u64,
    /// Writes that go to another sector.
    pub misdirected_one_in: u64,
    /// Writes with one flipped bit.
    pub rotten_write_one_in: u64,
    /// Requests that touch these sectors fail.
    pub bad_sectors: Vec<u64>,
    /// Requests that touch these sectors are delayed by `slower_by`.
    pub slow_sectors: Vec<Range<u64>>,
    pub slower_by: Duration,
    /// Number of requests over which the failure rate rises to one half.
    pub dying_after: u64,
    /// Failures per thousand requests.
    pub failing_per_mille: u64,
}

pub enum FaultEffect {
    Normal,
    Lost,
    Misdirected { sector: u64 },
    BitFlip { bit: u64 },
    Fails { sector: u64 },
}

pub struct Faults {
    faults: DiskFaults,
    prng: Prng,
    requests: u64,
}

impl Faults {
    pub fn new(faults: DiskFaults, seed: u64) -> Self {
        Self {
            faults,
            prng: Prng::new(seed),
            requests: 0,
        }
    }

    pub fn set(&mut self, faults: DiskFaults) {
        self.faults = faults;
        self.requests = 0;
    }

    pub const fn prng(&mut self) -> &mut Prng {
        &mut self.prng
    }

    /// Chooses the fault, if any, for a request executed now.
    pub fn effect(
        &mut self,
        operation: DiskOperation,
        sectors: Range<u64>,
        sectors_max: u64,
    ) -> FaultEffect {
        self.requests += 1;
        let faults = &self.faults;
        if operation != DiskOperation::Flush {
            let mut bad = faults.bad_sectors.iter();
            if let Some(sector) = bad.find(|bad| sectors.contains(bad)) {
                return FaultEffect::Fails { sector: *sector };
            }
        }
        let dying = faults.dying_after;
        let failing = faults.failing_per_mille;
        if dying > 0 && self.prng.below(2 * dying) < self.requests.min(dying)
            || failing > 0 && self.prng.below(1000) < failing
        {
            return FaultEffect::Fails {
                sector: sectors.start,
            };
        }
        let count = sectors.end - sectors.start;
        let bits = count * SECTOR_BYTES as u64 * 8;
        let mut happens = |one_in: u64| one_in > 0 && self.prng.one_in(one_in);
        match operation {
            DiskOperation::Write if happens(faults.lost_one_in) => FaultEffect::Lost,
            DiskOperation::Write if happens(faults.misdirected_one_in) => {
                let sector = self.prng.below(sectors_max - count + 1);
                FaultEffect::Misdirected { sector }
            }
            DiskOperation::Write if happens(faults.rotten_write_one_in) => {
                let bit = self.prng.below(bits);
                FaultEffect::BitFlip { bit }
            }
            _ => FaultEffect::Normal,
        }
    }

    pub fn extra_delay(&self, sectors: Range<u64>) -> Duration {
        let touches = |slow: &Range<u64>| slow.start < sectors.end && sectors.start < slow.end;
        match self.faults.slow_sectors.iter().any(touches) {
            true => self.faults.slower_by,
            false => Duration::ZERO,
        }
    }

    pub fn jitter(&mut self, max: Duration) -> Duration {
        match max {
            Duration::ZERO => Duration::ZERO,
            max => Duration::from_nanos(self.prng.below(max.as_nanos())),
        }
    }
}
