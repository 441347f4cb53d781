//! A benchmark ends, and writes only with permission.

use super::*;
use rayos_base::disk::DiskFacts;
use rayos_base::limits::IO_REQUESTS_MAX;
use rayos_base::oneshot::{Answer, question};
use rayos_base::report::Report;
use rayos_block::rig::Rig;
use rayos_partition::{Content, Layout};
use std::string::String;

const SECTORS: u64 = 16_384;
const STATE: DiskState = DiskState::Known(Content::Blank);

/// A disk that can go, and whose queue others can fill.
struct Bed {
    rig: Rig,
    is_gone: bool,
    is_full: bool,
}

impl Submit for Bed {
    fn facts(&self, disk: usize) -> Option<DiskFacts> {
        self.rig.facts(disk).filter(|_| !self.is_gone)
    }

    fn space(&self, disk: usize) -> usize {
        match self.is_gone || self.is_full {
            true => 0,
            false => self.rig.space(disk),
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

struct World {
    bed: Bed,
    measure: Measure,
    answer: Option<Answer<Box<Run>>>,
    now: Instant,
    state: DiskState,
}

impl World {
    fn new(load: &'static str, depth: usize) -> Self {
        let mut rig = Rig::new(&[SECTORS]);
        let mut measure = Measure::default();
        let (reply, answer) = question();
        let wish = Wish {
            disk: 0,
            seconds: 1,
            load: Some(load),
            depth: Some(depth),
            permission: Overwrite::ask(0, Some("force"), None).ok(),
            compared_with: None,
        };
        let memory = &mut Rig::default();
        measure.start(reply, wish, STATE, &rig, memory).unwrap();
        rig.done.clear();
        let bed = Bed {
            rig,
            is_gone: false,
            is_full: false,
        };
        Self {
            bed,
            measure,
            answer: Some(answer),
            now: Instant::from_nanos(1_000_000),
            state: STATE,
        }
    }

    fn step(&mut self) {
        self.now = self.now + Duration::from_millis(1);
        let state = self.state;
        self.measure.step(self.now, &mut self.bed, &|_| state);
    }

    /// The disk answers its oldest request.
    fn answer(&mut self) {
        if let Some(done) = self.bed.rig.answer() {
            self.measure.on_done(self.now, done);
        }
    }

    /// What it says once it has ended; `None` as long as it has not.
    fn report(&mut self) -> Option<Result<(), String>> {
        let run = self.answer.as_ref()?.take()?.expect("it was not cancelled");
        let mut report = Report::new();
        run.report(&mut report);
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
        let mut world = World::new(load, depth);
        assert_eq!(world.run(), Ok(()));
        let mut writes = world.bed.rig.done.iter();
        let inside = EDGE_SECTORS..=SECTORS - EDGE_SECTORS;
        assert!(writes.all(|(operation, first, sectors)| {
            *operation == DiskOperation::Flush
                || inside.contains(first) && inside.contains(&(first + sectors))
        }));
    }
}

const DEPTH: usize = MEASURE_DEPTH_MAX;

/// Whatever the disk looks like: a file system may be left on one that looks blank.
#[test]
fn without_permission_a_benchmark_only_reads() {
    let mut rig = Rig::new(&[SECTORS]);
    let mut measure = Measure::default();
    let (reply, answer) = question();
    let wish = Wish {
        disk: 0,
        seconds: 1,
        load: None,
        depth: None,
        permission: None,
        compared_with: None,
    };
    let memory = &mut Rig::default();
    measure.start(reply, wish, STATE, &rig, memory).unwrap();
    let mut now = Instant::from_nanos(1);
    let run = loop {
        if let Some(run) = answer.take() {
            break run.expect("it was not cancelled");
        }
        now = now + Duration::from_millis(100);
        measure.step(now, &mut rig, &|_| STATE);
        while let Some(done) = rig.answer() {
            measure.on_done(now, done);
        }
    };
    let mut report = Report::new();
    run.report(&mut report);
    assert_eq!(report.error(), None);
    assert!(!rig.done.is_empty());
    let mut operations = rig.done.iter().map(|(operation, _, _)| *operation);
    assert!(operations.all(|operation| operation == DiskOperation::Read));
}

#[test]
fn a_disk_that_rayos_lives_on_is_not_written_to_even_with_force() {
    let layout = Layout::plan(0, 65_536).expect("it is large enough");
    let state = DiskState::Known(Content::Ours {
        layout,
        damage: None,
    });
    let (reply, _) = question();
    let wish = Wish {
        disk: 0,
        seconds: 1,
        load: None,
        depth: None,
        permission: Overwrite::ask(0, Some("force"), None).ok(),
        compared_with: None,
    };
    let rig = Rig::new(&[65_536]);
    let started = Measure::default().start(reply, wish, state, &rig, &mut Rig::default());
    assert_eq!(started, Err(Measure::OURS));
}

#[test]
fn a_disk_that_is_laid_out_meanwhile_is_not_written_to_any_more() {
    for depth in [1, DEPTH] {
        let mut world = World::new("write-4k", depth);
        for _ in 0..10 {
            world.step();
            world.answer();
        }
        world.state = DiskState::Formatting;
        let on_their_way = world.bed.rig.waiting.len();
        let before = world.bed.rig.done.len();
        let error = world.run().unwrap_err();
        assert!(error.contains("changed during the benchmark"), "{error}");
        assert_eq!(world.bed.rig.done.len(), before + on_their_way);
    }
}

#[test]
fn a_disk_that_goes_between_two_requests_ends_the_measurement() {
    for load in ["read-4k", "sync-write-4k"] {
        let mut world = World::new(load, 1);
        world.step();
        world.answer();
        world.bed.is_gone = true;
        let error = world.run().unwrap_err();
        assert!(error.contains("unplugged"), "{error}");
    }
}

#[test]
fn a_full_queue_is_waited_for_by_a_flush_too() {
    let mut world = World::new("sync-write-4k", 1);
    world.step();
    world.answer();
    world.bed.is_full = true;
    for _ in 0..10 {
        world.step();
        assert_eq!(world.report(), None);
    }
    world.bed.is_full = false;
    assert_eq!(world.run(), Ok(()));
    assert_eq!(world.bed.space(0), IO_REQUESTS_MAX);
}

#[test]
fn who_goes_away_leaves_no_request_behind() {
    for answers in 0..6 {
        let mut world = World::new("sync-write-4k", 1);
        world.step();
        (0..answers).for_each(|_| {
            world.answer();
            world.step();
        });
        world.answer = None;
        for _ in 0..4 {
            world.step();
            world.answer();
        }
        assert!(world.measure.run.is_none() && world.bed.rig.waiting.is_empty());
        assert!(world.measure.buffers.is_full());
    }
}

/// The schedulers of the disk, in the order in which it gets them, until there is an answer.
fn compare(cancelled_after: usize) -> std::vec::Vec<Policy> {
    let mut rig = Rig::new(&[SECTORS]);
    let mut measure = Measure::default();
    let (reply, answer) = question();
    let wish = Wish {
        disk: 0,
        seconds: 1,
        load: Some("randread-4k"),
        depth: Some(DEPTH),
        permission: None,
        compared_with: Some(Policy::Bfq),
    };
    let memory = &mut Rig::default();
    measure.start(reply, wish, STATE, &rig, memory).unwrap();
    let (mut now, mut report) = (Instant::from_nanos(1), Report::new());
    let mut answer = Some(answer);
    let mut changes = std::vec::Vec::new();
    for _ in 0..1_000 {
        now = now + Duration::from_millis(100);
        changes.extend(measure.take_scheduler_change().map(|(_, policy)| policy));
        measure.step(now, &mut rig, &|_| STATE);
        while let Some(done) = rig.answer() {
            measure.on_done(now, done);
        }
        if changes.len() == cancelled_after {
            answer = None;
        }
        if let Some(Ok(run)) = answer.as_ref().and_then(Answer::take) {
            run.report(&mut report);
            let rows = report.block(1).unwrap().row_count();
            assert_eq!(rows, Policy::ALL.len());
        }
    }
    assert!(measure.run.is_none() && measure.buffers.is_full());
    changes
}

#[test]
fn a_comparison_gives_each_scheduler_a_turn_and_the_disk_its_own_back() {
    let changes = compare(usize::MAX);
    assert_eq!(changes[..Policy::ALL.len()], Policy::ALL);
    assert_eq!(changes[Policy::ALL.len()..], [Policy::Bfq]);
    let cancelled = compare(3);
    assert_eq!(
        cancelled,
        [Policy::ALL[0], Policy::ALL[1], Policy::ALL[2], Policy::Bfq]
    );
}
