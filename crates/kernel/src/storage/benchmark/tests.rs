//! Tests that a disk benchmark terminates and never writes without a permit.

use super::*;
use rayos_base::disk::DiskInfo;
use rayos_base::oneshot::{Receiver, channel};
use rayos_base::report::Report;
use rayos_block::limits::IO_REQUESTS_MAX;
use rayos_block::rig::RamDisks;
use rayos_partition::{DiskContents, DiskLayout};
use std::string::String;

const SECTORS: u64 = 16_384;
const STATE: DiskState = DiskState::Known(DiskContents::Blank);
const READ_ONLY: DiskBenchConfig = DiskBenchConfig {
    disk: 0,
    seconds: 1,
    load: None,
    depth: None,
    permission: None,
    compared_with: None,
};

/// A disk that can be unplugged, and whose queue can be made to appear full.
struct FakeIo {
    rig: RamDisks,
    is_gone: bool,
    is_full: bool,
}

impl SubmitIo for FakeIo {
    fn facts(&self, disk: usize) -> Option<DiskInfo> {
        self.rig.facts(disk).filter(|_| !self.is_gone)
    }

    fn space(&self, disk: usize) -> usize {
        if self.is_gone || self.is_full {
            0
        } else {
            self.rig.space(disk)
        }
    }

    fn submit(&mut self, now: Instant, request: IoRequest) -> Result<(), (IoError, IoRequest)> {
        match (self.is_gone, self.is_full) {
            (true, _) => Err((IoError::NoDisk, request)),
            (_, true) => Err((IoError::Full, request)),
            _ => self.rig.submit(now, request),
        }
    }
}

struct Fixture {
    io: FakeIo,
    benchmark: DiskBenchmark,
    answer: Option<Receiver<Box<DiskBenchRun>>>,
    now: Instant,
    state: DiskState,
}

impl Fixture {
    fn new(load: &'static str, depth: usize) -> Self {
        Self::start(DiskBenchConfig {
            load: Some(load),
            depth: Some(depth),
            permission: OverwritePermit::authorize(0, Some("--force"), None).ok(),
            ..READ_ONLY
        })
    }

    fn start(config: DiskBenchConfig) -> Self {
        let mut rig = RamDisks::new(&[SECTORS]);
        let mut benchmark = DiskBenchmark::default();
        let (reply, answer) = channel();
        let memory = &mut RamDisks::default();
        benchmark.start(reply, config, STATE, &rig, memory).unwrap();
        rig.done.clear();
        let io = FakeIo {
            rig,
            is_gone: false,
            is_full: false,
        };
        Self {
            io,
            benchmark,
            answer: Some(answer),
            now: Instant::from_nanos(1_000_000),
            state: STATE,
        }
    }

    fn step(&mut self) {
        self.now = self.now + Duration::from_millis(1);
        let state = self.state;
        self.benchmark.step(self.now, &mut self.io, &|_| state);
    }

    /// Completes the oldest request.
    fn answer(&mut self) {
        if let Some(done) = self.io.rig.complete_next() {
            self.benchmark.on_done(self.now, done);
        }
    }

    /// Advances by 100 ms and completes all requests.
    fn step_and_drain(&mut self) {
        self.now = self.now + Duration::from_millis(100);
        self.benchmark.step(self.now, &mut self.io, &|_| STATE);
        while let Some(done) = self.io.rig.complete_next() {
            self.benchmark.on_done(self.now, done);
        }
    }

    /// The result, or `None` while the benchmark runs.
    fn report(&mut self) -> Option<Result<(), String>> {
        let run = self
            .answer
            .as_ref()?
            .try_recv()?
            .expect("it was not cancelled");
        let mut report = Report::new();
        run.write_report(&mut report);
        Some(report.error().map_or(Ok(()), |error| Err(error.into())))
    }

    fn run(&mut self) -> Result<(), String> {
        for _ in 0..2_000 {
            self.step();
            self.answer();
            if let Some(report) = self.report() {
                return report;
            }
        }
        panic!("it never ends");
    }
}

#[test]
fn a_disk_is_written_to_with_permission_and_never_at_its_edges() {
    for (load, depth) in [
        ("write-4k", 1),
        ("randwrite-128k", DEPTH),
        ("sync-write-4k", 1),
    ] {
        let mut fixture = Fixture::new(load, depth);
        assert_eq!(fixture.run(), Ok(()));
        let mut writes = fixture.io.rig.done.iter();
        let inside = EDGE_SECTORS..=SECTORS - EDGE_SECTORS;
        assert!(writes.all(|(operation, first, sectors)| {
            *operation == DiskOperation::Flush
                || inside.contains(first) && inside.contains(&(first + sectors))
        }));
    }
}

const DEPTH: usize = DISK_BENCH_DEPTH_MAX;

/// Even a disk that looks blank may hold a file system.
#[test]
fn without_permission_a_benchmark_only_reads() {
    let mut fixture = Fixture::start(READ_ONLY);
    let result = loop {
        if let Some(result) = fixture.report() {
            break result;
        }
        fixture.step_and_drain();
    };
    assert_eq!(result, Ok(()));
    let rig = fixture.io.rig;
    assert!(!rig.done.is_empty());
    let mut operations = rig.done.iter().map(|(operation, _, _)| *operation);
    assert!(operations.all(|operation| operation == DiskOperation::Read));
}

#[test]
fn a_rayos_disk_is_not_written_to_even_with_force() {
    let layout = DiskLayout::plan(0, 65_536).expect("it is large enough");
    let state = DiskState::Known(DiskContents::Ours {
        layout,
        damage: None,
    });
    let (reply, _) = channel();
    let config = DiskBenchConfig {
        permission: OverwritePermit::authorize(0, Some("--force"), None).ok(),
        ..READ_ONLY
    };
    let rig = RamDisks::new(&[65_536]);
    let started =
        DiskBenchmark::default().start(reply, config, state, &rig, &mut RamDisks::default());
    assert_eq!(started, Err(DiskBenchmark::IN_USE_MESSAGE));
}

#[test]
fn writes_stop_when_the_disk_is_formatted() {
    for depth in [1, DEPTH] {
        let mut fixture = Fixture::new("write-4k", depth);
        for _ in 0..10 {
            fixture.step();
            fixture.answer();
        }
        fixture.state = DiskState::Formatting;
        let in_flight = fixture.io.rig.waiting.len();
        let before = fixture.io.rig.done.len();
        let error = fixture.run().unwrap_err();
        assert!(error.contains("changed during the benchmark"), "{error}");
        assert_eq!(fixture.io.rig.done.len(), before + in_flight);
    }
}

#[test]
fn unplugging_between_requests_ends_the_benchmark() {
    for load in ["read-4k", "sync-write-4k"] {
        let mut fixture = Fixture::new(load, 1);
        fixture.step();
        fixture.answer();
        fixture.io.is_gone = true;
        let error = fixture.run().unwrap_err();
        assert!(error.contains("unplugged"), "{error}");
    }
}

#[test]
fn a_flush_waits_for_space_in_the_queue() {
    let mut fixture = Fixture::new("sync-write-4k", 1);
    fixture.step();
    fixture.answer();
    fixture.io.is_full = true;
    for _ in 0..10 {
        fixture.step();
        assert_eq!(fixture.report(), None);
    }
    fixture.io.is_full = false;
    assert_eq!(fixture.run(), Ok(()));
    assert_eq!(fixture.io.space(0), IO_REQUESTS_MAX);
}

#[test]
fn cancelling_leaves_no_request_in_flight() {
    for answers in 0..6 {
        let mut fixture = Fixture::new("sync-write-4k", 1);
        fixture.step();
        (0..answers).for_each(|_| {
            fixture.answer();
            fixture.step();
        });
        fixture.answer = None;
        for _ in 0..4 {
            fixture.step();
            fixture.answer();
        }
        assert!(fixture.benchmark.run.is_none() && fixture.io.rig.waiting.is_empty());
        assert!(fixture.benchmark.buffers.is_full());
    }
}

/// Runs a comparison; returns the schedulers applied, in order.
fn compare(cancelled_after: usize) -> std::vec::Vec<IoPolicy> {
    let mut fixture = Fixture::start(DiskBenchConfig {
        load: Some("randread-4k"),
        depth: Some(DEPTH),
        compared_with: Some(IoPolicy::Bfq),
        ..READ_ONLY
    });
    let mut report = Report::new();
    let mut changes = std::vec::Vec::new();
    for _ in 0..1_000 {
        let change = fixture.benchmark.take_scheduler_change();
        changes.extend(change.map(|(_, policy)| policy));
        fixture.step_and_drain();
        if changes.len() == cancelled_after {
            fixture.answer = None;
        }
        if let Some(Ok(run)) = fixture.answer.as_ref().and_then(Receiver::try_recv) {
            run.write_report(&mut report);
            let rows = report.block(1).unwrap().row_count();
            assert_eq!(rows, IoPolicy::ALL.len());
        }
    }
    assert!(fixture.benchmark.run.is_none() && fixture.benchmark.buffers.is_full());
    changes
}

#[test]
fn a_comparison_runs_each_scheduler_and_restores_the_original() {
    let changes = compare(usize::MAX);
    assert_eq!(changes[..IoPolicy::ALL.len()], IoPolicy::ALL);
    assert_eq!(changes[IoPolicy::ALL.len()..], [IoPolicy::Bfq]);
    let cancelled = compare(3);
    assert_eq!(cancelled[..3], IoPolicy::ALL[..3]);
    assert_eq!(cancelled[3..], [IoPolicy::Bfq]);
}

#[test]
fn a_depth_at_which_no_load_runs_is_rejected() {
    let config = DiskBenchConfig {
        depth: Some(2),
        ..READ_ONLY
    };
    let rig = RamDisks::new(&[SECTORS]);
    let memory = &mut RamDisks::default();
    let result = DiskBenchmark::default().start(channel().0, config, STATE, &rig, memory);
    assert_eq!(result, Err(DiskBenchmark::BAD_DEPTH_MESSAGE));
}
