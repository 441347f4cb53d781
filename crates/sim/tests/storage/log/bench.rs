//! A log on the block layer and one simulated disk, checked against a model.

use crate::storage::log::model::Model;
use rayos_base::buffer::Buffer;
use rayos_base::disk::{Disk, Disks, SECTOR_BYTES};
use rayos_base::prng::Prng;
use rayos_base::time::{Duration, Instant};
use rayos_block::region::DiskRegion;
use rayos_block::{BlockQueues, IoMemory};
use rayos_sim::{DiskModel, DiskSettings, SimDisk};
use rayos_wal::{Log, LogError, LogId, LogReadOutcome, LogSetup, LogState, Lsn};

/// The size of the log region in sectors. The region holds two copies of the log.
pub const REGION_SECTORS: u64 = 16 + 2 * 90;
const BATCH: usize = 6;
const FIRST: u64 = 5;

pub struct OneDisk(pub SimDisk);

impl Disks for OneDisk {
    fn disk(&mut self, index: usize) -> Option<&mut dyn Disk> {
        (index == 0).then_some(&mut self.0)
    }
}

struct HostMemory;

impl IoMemory for HostMemory {
    fn take_buffer(&mut self, bytes: usize) -> Option<Buffer> {
        Some(Buffer::new(vec![0xa5; bytes].leak(), 0))
    }
}

pub struct Bench {
    pub disk: OneDisk,
    queues: BlockQueues,
    pub log: Log,
    pub now: Instant,
    pub model: Model,
    pub recovered: Vec<(u64, Vec<u8>)>,
    reading: Option<Reading>,
    /// Number of completed, non-empty reads.
    pub reads: u64,
    /// Whether the disk may lose or corrupt writes.
    pub is_faulty: bool,
    /// Whether the recovered records have been compared with the model. Only then is the model updated again.
    is_checked: bool,
}

/// A read in progress, concurrent with other operations.
struct Reading {
    from: u64,
    through: u64,
    /// The durable LSN when the read began.
    durable: u64,
    got: Vec<(u64, Vec<u8>)>,
    /// Whether the log was truncated during the read.
    is_truncated: bool,
    is_checkpointed: bool,
}

pub fn setup() -> LogSetup {
    LogSetup {
        id: LogId(1),
        region: DiskRegion {
            disk: 0,
            first: FIRST,
            sectors: REGION_SECTORS,
        },
        batch_bytes: BATCH * SECTOR_BYTES,
        new_identity: None,
    }
}

/// Returns the settings of a disk that completes requests out of order.
pub fn settings(tears_writes: bool) -> DiskSettings {
    DiskSettings {
        sectors: FIRST + REGION_SECTORS,
        model: DiskModel::Fixed(Duration::from_micros(100)),
        jitter: Duration::from_micros(300),
        tears_writes,
        ..DiskSettings::default()
    }
}

impl Bench {
    /// Creates an empty log on `disk`.
    pub fn fresh(mut disk: SimDisk) -> Self {
        Log::format(&setup(), 0xfeed, &mut |sector, bytes| {
            disk.tamper(sector, |old| old.copy_from_slice(bytes));
        })
        .expect("the region is large enough");
        let mut bench = Self::open_existing(disk, Model::new());
        bench.recover().expect("a fresh log is a log");
        bench
    }

    /// Opens the existing log on `disk` without running recovery yet.
    pub fn open_existing(disk: SimDisk, model: Model) -> Self {
        let mut disk = OneDisk(disk);
        let mut queues = BlockQueues::default();
        let now = Instant::from_nanos(1);
        queues.poll_completions(now, &mut disk);
        queues.dispatch(now, &mut disk);
        Self {
            disk,
            queues,
            log: Log::open(&setup(), &mut HostMemory).expect("there is memory"),
            now,
            model,
            recovered: Vec::new(),
            reading: None,
            reads: 0,
            is_faulty: false,
            is_checked: false,
        }
    }

    /// Runs recovery and checks the result against the model.
    pub fn recover(&mut self) -> Result<(), String> {
        let recovers = |log: &Log| log.view().state == LogState::Recovering;
        while recovers(&self.log) {
            if !self.step() && recovers(&self.log) {
                return Err("recovery waits for ever".to_string());
            }
        }
        self.check()
    }

    /// Checks the recovered records against the model, once.
    pub fn check(&mut self) -> Result<(), String> {
        if self.is_checked {
            return Ok(());
        }
        if let Some(violation) = self.model.violation(&self.recovered) {
            return Err(violation);
        }
        let view = self.log.view();
        if view.state != LogState::Open {
            return Err(format!("it is {:?}", view.state));
        }
        let first = self.recovered.first().map_or(view.next.0, |(lsn, _)| *lsn);
        self.model = Model::from_recovered(first, &self.recovered, view.first.0);
        self.is_checked = true;
        Ok(())
    }

    /// Advances to the next event. Returns `false` if there is no event or the power is off.
    pub fn step(&mut self) -> bool {
        let now = self.now;
        self.disk.0.advance(now);
        self.queues.poll_completions(now, &mut self.disk);
        while let Some(done) = self.queues.take_completion() {
            self.log.on_done(now, done);
        }
        let recovered = &mut self.recovered;
        let is_lost = self.log.damage().is_some();
        self.log.step(now, &mut self.queues, &mut |lsn, bytes| {
            if !is_lost {
                recovered.push((lsn.0, bytes.to_vec()));
            }
        });
        self.queues.dispatch(now, &mut self.disk);
        self.poll_read();
        self.update_model();
        let deadlines = [
            self.disk.0.next_event(),
            self.log.next_deadline(),
            self.queues.next_deadline(now),
        ];
        let Some(next) = deadlines.into_iter().flatten().min() else {
            return false;
        };
        self.now = next.max(now + Duration::from_micros(1));
        !self.disk.0.is_powered_off()
    }

    fn update_model(&mut self) {
        if self.log.is_open() && self.is_checked {
            let through = self.log.durable().last_lsn().0;
            let is_truncated = !self.log.is_truncating();
            self.model.on_durable(through, is_truncated);
        }
    }

    /// Performs a random log operation.
    pub fn run_random_op(&mut self, prng: &mut Prng) {
        if prng.one_in(8) {
            self.begin_read(prng);
        }
        match prng.below(40) {
            0 => {
                let keep = self.model.durable_lsn() + prng.below(2);
                let first = self.log.first_lsn().0;
                self.checkpoint(keep.max(first));
            }
            1 => {
                let next = self.log.next_lsn().0;
                let keep = (next - 1).saturating_sub(prng.below(6));
                if self.log.truncate(Lsn(keep)).is_ok() {
                    self.model.truncate(keep);
                    if let Some(reading) = &mut self.reading {
                        // The read may now end early.
                        reading.is_truncated = true;
                    }
                }
            }
            2 => self.log.request_seal(),
            _ => self.append(prng),
        }
        self.update_model();
    }

    fn begin_read(&mut self, prng: &mut Prng) {
        let first = self.log.first_lsn().0;
        let next = self.log.next_lsn().0;
        let from = first + prng.below(next - first + 1);
        let through = from + prng.below(20);
        if self.reading.is_none() && self.log.start_read(Lsn(from), Lsn(through)).is_ok() {
            self.reading = Some(Reading {
                from,
                through,
                durable: self.log.durable().last_lsn().0,
                got: Vec::new(),
                is_truncated: false,
                is_checkpointed: false,
            });
        }
    }

    /// Collects the records read and compares them with the model.
    fn poll_read(&mut self) {
        let Some(mut reading) = self.reading.take() else {
            return;
        };

        let is_ready = self.log.is_read_ready();
        let end = self.log.poll_read(&mut |lsn, record| {
            reading.got.push((lsn.0, record.to_vec()));
        });
        let Some(end) = end else {
            assert!(
                !is_ready || self.log.is_open(),
                "what is ready was not given"
            );
            self.reading = Some(reading);
            return;
        };

        match end {
            LogReadOutcome::Through(next) => {
                let from = reading.from;
                let next = next.0;
                assert_eq!(reading.got, self.model.records(from, next - 1));
                let min_next = reading.through.min(reading.durable) + 1;
                assert!(
                    reading.is_truncated || next >= min_next.max(from),
                    "{next} of {min_next}"
                );
                assert!(next <= reading.through.max(from) + 1);
                self.reads += u64::from(!reading.got.is_empty());
            }
            LogReadOutcome::Truncated => assert!(reading.is_truncated, "nothing was truncated"),
            LogReadOutcome::Compacted => assert!(reading.is_checkpointed, "nothing was given up"),
            LogReadOutcome::Damaged(damage) => assert!(self.is_faulty, "{damage}"),
            LogReadOutcome::Failed(error) => assert!(!self.log.is_open(), "{error}"),
        }
    }

    fn checkpoint(&mut self, keep_from: u64) {
        if self.log.checkpoint(Lsn(keep_from)).is_ok() {
            self.model.checkpoint(keep_from);
            if let Some(reading) = &mut self.reading {
                reading.is_checkpointed = true;
            }
        }
    }

    fn append(&mut self, prng: &mut Prng) {
        let length = match prng.below(8) {
            0 => prng.below(self.log.record_bytes_max() as u64 + 1),
            _ => prng.below(200),
        };
        let mut record = vec![0; length as usize];
        prng.fill(&mut record);
        match self.log.append(&record) {
            Ok(lsn) => assert_eq!(lsn.0, self.model.append(record)),
            Err(LogError::Full) => {
                let next = self.log.next_lsn().0;
                self.checkpoint(next.saturating_sub(3).max(1));
            }
            Err(LogError::Busy) => {}
            // Other errors come only from injected disk failures.
            Err(error) => assert!(!self.log.is_open(), "{error}"),
        }
    }
}
