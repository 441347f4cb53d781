//! Benchmarks a raw disk by sending standard loads through its queue.
//!
//! A write benchmark needs an `OverwritePermit`. It is refused on a disk that RayOS has formatted, and it stops if
//! something else changes the disk's contents.
//!
//! Limits: one disk at a time, `DISK_BENCH_DEPTH_MAX` requests at the same time.
//!
//! Invariant: the disk's original scheduler is restored after a comparison, even an aborted one.

mod task;

pub(crate) use task::{LOAD_NAMES, READ_LOAD_NAMES};

use crate::storage::limits::DISK_BENCH_DEPTH_MAX;
use alloc::boxed::Box;
use rayos_base::buffer::Buffer;
use rayos_base::disk::{DiskError, DiskOperation, SECTOR_BYTES};
use rayos_base::fixed::Vec;
use rayos_base::histogram::Histogram;
use rayos_base::metric::Usage;
use rayos_base::oneshot::Sender;
use rayos_base::prng::Prng;
use rayos_base::report::{Report, Value};
use rayos_base::time::{Duration, Instant};
use rayos_block::overwrite::OverwritePermit;
use rayos_block::schedulers::IoPolicy;
use rayos_block::{IoCompletion, IoError, IoMemory, IoOwner, IoRequest, SubmitIo};
use rayos_partition::DiskState;
use task::{DiskBenchTask, LARGE_REQUEST_BYTES, TASKS};

/// The number of sectors skipped at each end of a disk, where the partition tables are.
const EDGE_SECTORS: u64 = (1 << 20) / SECTOR_BYTES as u64;
/// Maximum number of sectors that a benchmark covers, so that results from different disks are comparable.
const SPAN_SECTORS_MAX: u64 = (256 << 20) / SECTOR_BYTES as u64;
pub(crate) const SECONDS_MAX: u64 = 10;
pub(crate) const DEFAULT_SECONDS: u64 = 1;
pub(crate) const TIMEOUT: Duration =
    Duration::from_secs(TASKS.len() as u64 * (SECONDS_MAX + 1) + 30);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DiskBenchConfig {
    pub disk: usize,
    /// How long each load runs.
    pub seconds: u64,
    /// If set, only the load with this name is run. `depth` likewise selects a single queue depth.
    pub load: Option<&'static str>,
    pub depth: Option<usize>,
    /// The permission to write to the disk. Without it, only read loads are run.
    pub permission: Option<OverwritePermit>,
    /// If set, the benchmark runs with each scheduler in turn, and then restores the one given here.
    pub compared_with: Option<IoPolicy>,
}

impl DiskBenchConfig {
    fn selects(&self, task: &DiskBenchTask) -> bool {
        (self.permission.is_some() || task.operation == DiskOperation::Read)
            && self.load.is_none_or(|load| load == task.name)
            && self.depth.is_none_or(|depth| depth == task.depth)
    }
}

#[derive(Default)]
pub struct DiskBenchmark {
    /// Buffers that are not in flight.
    buffers: Box<Vec<Buffer, DISK_BENCH_DEPTH_MAX>>,
    run: Option<Box<DiskBenchRun>>,
    refused: u64,
}

/// A running benchmark and its results.
pub struct DiskBenchRun {
    /// The channel for the result. It is `None` once the result has been sent or the caller has stopped waiting.
    reply: Option<Sender<Box<Self>>>,
    config: DiskBenchConfig,
    name: &'static str,
    span_sectors: u64,
    /// The disk's state at the start.
    state: DiskState,
    task: usize,
    load: Load,
    results: Vec<TaskResult, { TASKS.len() }>,
    comparison: Option<IoPolicyComparison>,
    failure: Option<AbortReason>,
}

/// Why a benchmark ended early.
#[derive(Clone, Copy, Debug, thiserror::Error)]
enum AbortReason {
    #[error("{0}")]
    Io(IoError),
    /// Something else has written to the disk or formatted it.
    #[error("the contents of the disk changed during the benchmark; run it again")]
    Changed,
}

/// The state of the running benchmark task.
struct Load {
    started_at: Option<Instant>,
    /// Number of requests that must complete before the next task starts.
    in_flight: usize,
    next_sector: u64,
    prng: Prng,
    done: u64,
    /// The submission time of each request in flight, by tag number.
    since: [Instant; DISK_BENCH_DEPTH_MAX],
    latency: Histogram,
    /// The tag number of a completed write that still needs its flush.
    flush_due: Option<usize>,
}

struct TaskResult {
    /// The scheduler in use. It is set only when schedulers are being compared.
    scheduler: Option<IoPolicy>,
    task: DiskBenchTask,
    done: u64,
    elapsed: Duration,
    p50: Option<Duration>,
    p99: Option<Duration>,
}

impl DiskBenchmark {
    pub const BUSY_MESSAGE: &str = "a benchmark is already running; try again later";
    pub const NO_MEMORY_MESSAGE: &str = "no memory for the benchmark; add memory to the machine";
    pub const TOO_SMALL_MESSAGE: &str = "the disk is too small; a benchmark needs 4 MiB";
    pub const BAD_DEPTH_MESSAGE: &str = "unsupported depth; omit DEPTH to run all supported depths";
    pub const IN_USE_MESSAGE: &str = "the disk is in use by RayOS; disk bench DISK measures reads";
    pub const READ_ONLY_MESSAGE: &str = "the disk is read-only; disk bench DISK measures reads";

    /// Starts a benchmark. `state` is the disk's current state.
    pub fn start(
        &mut self,
        reply: Sender<Box<DiskBenchRun>>,
        config: DiskBenchConfig,
        state: DiskState,
        io: &dyn SubmitIo,
        memory: &mut dyn IoMemory,
    ) -> Result<(), &'static str> {
        let facts = io
            .facts(config.disk)
            .ok_or(rayos_block::UNPLUGGED_MESSAGE)?;
        if self.run.is_some() {
            self.refused += 1;
            return Err(Self::BUSY_MESSAGE);
        }
        if config.permission.is_some() && state.layout().is_some() {
            return Err(Self::IN_USE_MESSAGE);
        }
        if config.permission.is_some() && facts.is_read_only {
            return Err(Self::READ_ONLY_MESSAGE);
        }
        if !TASKS.iter().any(|task| config.selects(task)) {
            return Err(Self::BAD_DEPTH_MESSAGE);
        }

        let inside = facts.sectors.saturating_sub(2 * EDGE_SECTORS);
        let span_sectors = inside.min(SPAN_SECTORS_MAX);
        if span_sectors < EDGE_SECTORS || facts.transfer_bytes_max < LARGE_REQUEST_BYTES {
            return Err(Self::TOO_SMALL_MESSAGE);
        }

        while !self.buffers.is_full() {
            let buffer = memory
                .take_buffer(LARGE_REQUEST_BYTES)
                .ok_or(Self::NO_MEMORY_MESSAGE)?;
            // Cannot fail: the list is not full.
            let _ = self.buffers.push(buffer);
        }

        self.run = Some(DiskBenchRun::boxed(
            reply,
            config,
            facts.name,
            span_sectors,
            state,
        ));
        Ok(())
    }

    /// Returns a disk and its new scheduler, if a switch is due. The caller must switch schedulers before the next
    /// step.
    pub fn take_scheduler_change(&mut self) -> Option<(usize, IoPolicy)> {
        let run = self.run.as_mut()?;
        let has_ended = run.current().is_none();
        let comparison = run.comparison.as_mut()?;
        if has_ended {
            comparison.end();
        }
        Some((run.config.disk, comparison.take_change()?))
    }

    /// Advances the benchmark. `state_of` returns a disk's current state.
    pub fn step(
        &mut self,
        now: Instant,
        io: &mut dyn SubmitIo,
        state_of: &dyn Fn(usize) -> DiskState,
    ) {
        self.maybe_end();
        let Some(run) = &mut self.run else {
            return;
        };
        run.maybe_end_task(now);
        run.maybe_abort(io, state_of);
        run.maybe_flush(now, io);
        while let Some(task) = run.current()
            && run.wants_more(now, task)
            && io.space(run.config.disk) > 0
        {
            let Some(buffer) = self.buffers.pop() else {
                return;
            };
            if let Err(buffer) = run.submit(now, task, buffer, io) {
                self.recycle(buffer);
                return;
            }
        }
    }

    pub fn on_done(&mut self, now: Instant, done: IoCompletion) {
        let number = done.request.tag.number as usize;
        if let Some(run) = &mut self.run {
            run.on_done(now, number, done.request.operation, done.result);
        }
        self.recycle(done.request.data);
        self.maybe_end();
    }

    /// Returns a deadline only if nothing is in flight. Otherwise, disk completions drive the benchmark.
    pub fn next_deadline(&self, now: Instant) -> Option<Instant> {
        let run = self.run.as_ref()?;
        let is_idle = run.load.in_flight == 0 && !run.is_over();
        is_idle.then(|| now + Duration::from_millis(1))
    }

    pub fn usage(&self) -> Usage {
        let used = self.run.as_ref().map_or(0, |run| run.load.in_flight);
        usage!(DISK_BENCH_DEPTH_MAX, used: used, refused: self.refused).evicting()
    }

    /// Sends the result once all requests have completed. Stops early if the caller has gone.
    fn maybe_end(&mut self) {
        let Some(run) = &mut self.run else {
            return;
        };
        if run.reply.take_if(|reply| reply.is_closed()).is_some() {
            run.task = TASKS.len();
        }
        if let Some(mut run) = self.run.take_if(|run| run.is_over())
            && let Some(reply) = run.reply.take()
        {
            reply.send(run);
        }
    }

    fn recycle(&mut self, buffer: Option<Buffer>) {
        let pushed = buffer.map_or(Ok(()), |buffer| self.buffers.push(buffer));
        invariant!(pushed.is_ok(), "the benchmark's buffer pool overflowed");
    }
}

impl DiskBenchRun {
    #[inline(never)]
    fn boxed(
        reply: Sender<Box<Self>>,
        config: DiskBenchConfig,
        name: &'static str,
        span_sectors: u64,
        state: DiskState,
    ) -> Box<Self> {
        let mut run = Box::new(Self {
            reply: Some(reply),
            config,
            name,
            span_sectors,
            state,
            task: 0,
            load: Load::new(),
            results: Vec::new(),
            comparison: config.compared_with.map(IoPolicyComparison::new),
            failure: None,
        });
        run.skip();
        run
    }

    fn request(&self, tag: usize, operation: DiskOperation, sector: u64, count: u64) -> IoRequest {
        let owner = IoOwner::Bench(self.config.permission);
        let mut request = IoRequest::for_kernel(owner, self.config.disk, operation, sector, count);
        request.tag.number = tag as u64;
        request
    }

    fn current(&self) -> Option<DiskBenchTask> {
        let is_ok = self.failure.is_none();
        TASKS.get(self.task).copied().filter(|_| is_ok)
    }

    /// Whether the run has finished: no load is left, no request is in flight, and the disk's scheduler is restored.
    fn is_over(&self) -> bool {
        let has_own_scheduler = self
            .comparison
            .as_ref()
            .is_none_or(IoPolicyComparison::is_over);
        self.current().is_none() && self.load.in_flight == 0 && has_own_scheduler
    }

    /// Skips loads that were not requested, and write loads if there is no permit.
    fn skip(&mut self) {
        while self
            .current()
            .is_some_and(|task| !self.config.selects(&task))
        {
            self.task += 1;
        }
    }

    /// Aborts if the disk was unplugged, or if writing would overwrite new contents.
    fn maybe_abort(&mut self, io: &dyn SubmitIo, state_of: &dyn Fn(usize) -> DiskState) {
        let disk = self.config.disk;
        let failure = if io.facts(disk).is_none() {
            AbortReason::Io(IoError::Disk(DiskError::Gone))
        } else if self.config.permission.is_some() && state_of(disk) != self.state {
            AbortReason::Changed
        } else {
            return;
        };
        if !self.is_over() {
            self.failure.get_or_insert(failure);
        }
    }

    fn is_time_up(&self, now: Instant) -> bool {
        let started_at = self.load.started_at.unwrap_or(now);
        now.since(started_at) >= Duration::from_secs(self.config.seconds)
    }

    fn maybe_end_task(&mut self, now: Instant) {
        let (Some(task), Some(started_at)) = (self.current(), self.load.started_at) else {
            return;
        };
        if self.load.in_flight > 0 || !self.is_time_up(now) {
            return;
        }

        let results = TaskResult {
            scheduler: self
                .comparison
                .as_ref()
                .map(IoPolicyComparison::target_policy),
            task,
            done: self.load.done,
            elapsed: now.since(started_at),
            p50: self.load.latency.quantile_per_mille(500),
            p99: self.load.latency.quantile_per_mille(990),
        };
        // Cannot fail: there is one entry per task.
        let _ = self.results.push(results);
        self.load = Load::new();

        if self
            .comparison
            .as_mut()
            .is_some_and(IoPolicyComparison::advance)
        {
            return;
        }
        self.task += 1;
        self.skip();
    }

    fn wants_more(&self, now: Instant, task: DiskBenchTask) -> bool {
        let is_ready = self
            .comparison
            .as_ref()
            .is_none_or(IoPolicyComparison::is_applied);
        is_ready && self.load.in_flight < task.depth && !self.is_time_up(now)
    }

    /// Submits the next request; returns the buffer on failure.
    fn submit(
        &mut self,
        now: Instant,
        task: DiskBenchTask,
        buffer: Buffer,
        io: &mut dyn SubmitIo,
    ) -> Result<(), Option<Buffer>> {
        let load = &mut self.load;
        load.started_at.get_or_insert(now);
        let free = load.since.iter().position(|since| *since == Instant::ZERO);
        let Some(number) = free else {
            return Err(Some(buffer));
        };

        let blocks = self.span_sectors / task.sectors();
        let sector = if task.is_random {
            load.prng.below(blocks) * task.sectors()
        } else {
            load.next_sector
        };
        load.next_sector = (sector + task.sectors()) % (blocks * task.sectors());
        let sector = EDGE_SECTORS + sector;

        let mut request = self.request(number, task.operation, sector, task.sectors());
        request.data = Some(buffer);
        io.submit(now, request).map_err(|(error, request)| {
            self.failure = Some(AbortReason::Io(error));
            request.data
        })?;
        self.load.since[number] = now;
        self.load.in_flight += 1;
        Ok(())
    }

    /// Submits the flush that follows a synchronous write.
    fn maybe_flush(&mut self, now: Instant, io: &mut dyn SubmitIo) {
        // Wait if the queue is full. Do not wait for a disk that was removed, because it will never have space.
        let disk = self.config.disk;
        let may_submit = io.space(disk) > 0 || io.facts(disk).is_none();
        let Some(number) = self.load.flush_due.take_if(|_| may_submit) else {
            return;
        };
        let request = self.request(number, DiskOperation::Flush, 0, 0);
        if let Err((error, _)) = io.submit(now, request) {
            self.failure.get_or_insert(AbortReason::Io(error));
            self.load.in_flight -= 1;
        }
    }

    fn on_done(
        &mut self,
        now: Instant,
        number: usize,
        operation: DiskOperation,
        result: Result<(), IoError>,
    ) {
        let is_synced = self.current().is_some_and(|task| task.is_synced);
        if let Err(error) = result {
            self.failure.get_or_insert(AbortReason::Io(error));
        } else if is_synced && operation == DiskOperation::Write {
            self.load.flush_due = Some(number);
            return;
        }
        let load = &mut self.load;
        load.in_flight -= 1;
        load.done += 1;
        let since = load.since.get_mut(number);
        let since = since.map(|since| core::mem::replace(since, Instant::ZERO));
        load.latency.add(now.since(since.unwrap_or(now)));
    }

    pub fn write_report(&self, report: &mut Report) {
        if let Some(error) = self.failure {
            report.fail(format_args!("{}: {error}", self.name));
            return;
        }

        let written = match self.config.permission {
            Some(_) => "yes",
            None => "no",
        };
        report
            .fields("")
            .text("disk", self.name)
            .count("span_bytes", self.span_sectors * SECTOR_BYTES as u64)
            .text("written", written);

        let columns = columns![scheduler load depth requests_per_s bytes_per_s p50_us p99_us];
        // Only a comparison has the scheduler column.
        let from = usize::from(self.comparison.is_none());
        let mut table = report.table("loads", &columns[from..]);
        for result in &self.results {
            let nanos = result.elapsed.as_nanos().max(1);
            let per_s = |count: u64| {
                let per_s = u128::from(count) * 1_000_000_000 / u128::from(nanos);
                u64::try_from(per_s).unwrap_or(u64::MAX)
            };
            let micros = |latency: Option<Duration>| {
                latency.map_or(Value::Unknown, |latency| latency.as_micros().into())
            };
            let values = [
                result.scheduler.map_or("", IoPolicy::name).into(),
                result.task.name.into(),
                (result.task.depth as u64).into(),
                per_s(result.done).into(),
                per_s(result.done * result.task.bytes as u64).into(),
                micros(result.p50),
                micros(result.p99),
            ];
            table.row(&values[from..]);
        }
    }
}

impl Load {
    fn new() -> Self {
        Self {
            started_at: None,
            in_flight: 0,
            next_sector: 0,
            // A fixed seed, so that runs can be compared.
            prng: Prng::new(1),
            done: 0,
            since: [Instant::ZERO; DISK_BENCH_DEPTH_MAX],
            latency: Histogram::default(),
            flush_due: None,
        }
    }
}

pub(crate) struct IoPolicyComparison {
    /// The scheduler to restore.
    original: IoPolicy,
    /// The disk's current scheduler.
    applied: IoPolicy,
    /// Index into `IoPolicy::ALL`; an index past the end selects the original scheduler.
    index: usize,
}

impl IoPolicyComparison {
    pub(crate) const fn new(original: IoPolicy) -> Self {
        Self {
            original,
            applied: original,
            index: 0,
        }
    }

    pub(crate) fn target_policy(&self) -> IoPolicy {
        let current = IoPolicy::ALL.get(self.index);
        current.copied().unwrap_or(self.original)
    }

    /// Whether the disk has the wanted scheduler.
    pub(crate) fn is_applied(&self) -> bool {
        self.applied == self.target_policy()
    }

    /// Returns the scheduler that the caller must switch the disk to, or `None` if the disk already uses it.
    pub(crate) fn take_change(&mut self) -> Option<IoPolicy> {
        let is_applied = self.is_applied();
        self.applied = self.target_policy();
        (!is_applied).then_some(self.applied)
    }

    /// Moves to the next scheduler; returns false after the last.
    pub(crate) const fn advance(&mut self) -> bool {
        self.index += 1;
        self.index < IoPolicy::ALL.len()
    }

    /// Whether all schedulers have run and the original is restored.
    pub(crate) fn is_over(&self) -> bool {
        self.index >= IoPolicy::ALL.len() && self.is_applied()
    }

    pub(crate) const fn end(&mut self) {
        self.index = IoPolicy::ALL.len();
    }
}

#[cfg(test)]
mod tests;
