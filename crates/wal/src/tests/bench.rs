//! A log on a disk in memory.

use crate::{Log, LogError, LogId, LogReadOutcome, LogSetup, LogState, Lsn};
use rayos_base::disk::SECTOR_BYTES;
use rayos_base::time::{Duration, Instant};
use rayos_block::region::DiskRegion;
use rayos_block::rig::RamDisks;
use std::vec::Vec;

pub(crate) const FIRST: u64 = 7;
/// The maximum number of sectors in a batch.
pub(crate) const BATCH: u64 = 4;

pub(crate) struct Bench {
    pub rig: RamDisks,
    pub log: Log,
    pub now: Instant,
    /// Records delivered by recovery.
    pub recovered: Vec<(u64, Vec<u8>)>,
    /// Readable records after the damage.
    pub lost: Vec<(u64, Vec<u8>)>,
}

/// Returns the setup of a test log. `sectors` counts the superblocks and the first copy, but not the second copy.
pub(crate) fn setup(sectors: u64) -> LogSetup {
    LogSetup {
        id: LogId(1),
        region: DiskRegion {
            disk: 0,
            first: FIRST,
            sectors: region_sectors(sectors),
        },
        batch_bytes: BATCH as usize * SECTOR_BYTES,
        new_identity: None,
    }
}

pub(crate) const fn region_sectors(sectors: u64) -> u64 {
    16 + 2 * (sectors - 16)
}

pub(crate) fn format(disk: &mut [u8], sectors: u64, identity: u64) {
    Log::format(&setup(sectors), identity, &mut |sector, bytes| {
        disk[sector as usize * SECTOR_BYTES..][..SECTOR_BYTES].copy_from_slice(bytes);
    })
    .expect("the region is large enough");
}

impl Bench {
    /// Creates and opens an empty log.
    pub(crate) fn new(sectors: u64) -> Self {
        let mut rig = RamDisks::new(&[FIRST + region_sectors(sectors) + 3]);
        format(&mut rig.disks[0], sectors, 0x1234_5678_9abc);
        Self::opened(rig.disks.remove(0), Vec::new(), sectors)
    }

    /// Opens the log on `disk`, and runs recovery.
    pub(crate) fn opened(disk: Vec<u8>, bad_sectors: Vec<u64>, sectors: u64) -> Self {
        let rig = RamDisks {
            disks: std::vec![disk],
            bad_sectors,
            ..RamDisks::default()
        };
        let mut bench = Self::on(rig, sectors);
        bench.run_until_idle();
        bench
    }

    /// Opens the log on the disk, without running recovery yet.
    pub(crate) fn on(mut rig: RamDisks, sectors: u64) -> Self {
        let log = Log::open(&setup(sectors), &mut rig).expect("there is memory");
        Self {
            rig,
            log,
            now: Instant::from_nanos(1),
            recovered: Vec::new(),
            lost: Vec::new(),
        }
    }

    /// Reopens the log as after a restart; in-flight requests are lost.
    pub(crate) fn reopened(mut self) -> Self {
        let sectors = 16 + (self.log.view().region.sectors - 16) / 2;
        Self::opened(self.rig.disks.remove(0), self.rig.bad_sectors, sectors)
    }

    /// Completes the oldest disk request. Returns whether there was one.
    pub(crate) fn complete_next(&mut self) -> bool {
        let done = self.rig.complete_next();
        done.map(|done| self.log.on_done(self.now, done)).is_some()
    }

    pub(crate) fn step(&mut self) {
        self.now = self.now + Duration::from_micros(10);
        let recovered = match self.log.damage() {
            None => &mut self.recovered,
            Some(_) => &mut self.lost,
        };
        self.log.step(self.now, &mut self.rig, &mut |lsn, bytes| {
            recovered.push((lsn.0, bytes.to_vec()));
        });
    }

    /// Runs the disk and the log until both are idle. Almost no time passes.
    pub(crate) fn run_until_idle(&mut self) {
        for _ in 0..1_000_000 {
            self.step();
            if !self.complete_next() && self.log.next_deadline().is_none_or(|at| at > self.now) {
                return;
            }
        }
        panic!("the log never comes to rest: {:?}", self.log.view());
    }

    /// Advances time until a seal is written.
    pub(crate) fn wait_for_seal(&mut self) {
        self.run_until_idle();
        self.now = self.now + Duration::from_millis(200);
        self.run_until_idle();
    }

    pub(crate) fn append(&mut self, record: &[u8]) -> u64 {
        for _ in 0..1000 {
            match self.log.append(record) {
                Ok(lsn) => return lsn.0,
                Err(LogError::Busy) => self.run_until_idle(),
                Err(error) => panic!("{error}"),
            }
        }
        panic!("the log stays busy: {:?}", self.log.view());
    }

    pub(crate) fn with_batches(sectors: u64, count: u64) -> Self {
        let mut bench = Self::new(sectors);
        bench.append_each(count);
        bench
    }

    /// Appends records one by one, each in a batch of its own.
    pub(crate) fn append_each(&mut self, count: u64) {
        for _ in 0..count {
            let next = self.log.next_lsn().0;
            self.append(&record(next));
            self.run_until_idle();
        }
    }

    pub(crate) fn read_all(
        &mut self,
        from: u64,
        through: u64,
    ) -> (Vec<(u64, Vec<u8>)>, LogReadOutcome) {
        let mut read = Vec::new();
        self.log
            .start_read(Lsn(from), Lsn(through))
            .expect("a read");
        for _ in 0..10_000 {
            let visit = &mut |lsn: Lsn, bytes: &[u8]| read.push((lsn.0, bytes.to_vec()));
            if let Some(end) = self.log.poll_read(visit) {
                return (read, end);
            }
            self.run_until_idle();
        }
        panic!("a read has no end");
    }

    pub(crate) fn state(&self) -> LogState {
        self.log.view().state
    }

    pub(crate) fn loss(&self) -> crate::LogDamage {
        *self.log.damage().expect("the log is damaged")
    }

    /// Damages a sector of the log's area in both copies.
    pub(crate) fn damage(&mut self, sector: u64, change: impl Fn(&mut [u8])) {
        let second = self.log.area.sectors;
        change(self.sector_mut(sector));
        change(self.sector_mut(sector + second));
    }

    /// Returns the bytes of a sector. Sectors are numbered from the start of the first copy.
    pub(crate) fn sector_mut(&mut self, sector: u64) -> &mut [u8] {
        let at = (FIRST + 16 + sector) as usize * SECTOR_BYTES;
        &mut self.rig.disks[0][at..at + SECTOR_BYTES]
    }
}

/// A record that contains its own LSN.
pub(crate) fn record(number: u64) -> Vec<u8> {
    std::format!("record {number}").into_bytes()
}

/// Returns the records that recovery should deliver for a range of LSNs.
pub(crate) fn records(numbers: core::ops::RangeInclusive<u64>) -> Vec<(u64, Vec<u8>)> {
    numbers.map(|number| (number, record(number))).collect()
}
