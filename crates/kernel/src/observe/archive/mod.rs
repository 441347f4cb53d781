//! The subsystem that keeps a year of this node's metrics, and serves queries.
//!
//! Limits: `QUERIES_MAX`.

pub(crate) mod commands;
mod sources;

use crate::cluster::streams::{self, NodeStream, StreamService};
use crate::mesh::gateway::Mesh;
use crate::storage::Storage;
use crate::storage::chunks::{self, Chunks};
use crate::subsystem::{
    Failure, KernelContext, SampleSchedule, Subsystem, SubsystemEntry, TaskContext, uses,
};
use crate::workloads::containers::Containers;
use alloc::boxed::Box;
use alloc::rc::{Rc, Weak};
use alloc::vec::Vec;
use core::fmt;
use rayos_base::measurement::Measurement;
use rayos_base::metric::Usage;
use rayos_base::oneshot::Receiver;
use rayos_base::report::{Report, Value};
use rayos_base::task::{LocalBoxFuture, LocalSemaphore};
use rayos_base::time::{Duration, Instant};
use rayos_history::{Chunk, ChunkStore, Cursor, StreamClass};
use rayos_monitoring::archive::{
    ArchiveHost, LIMITS, MetricArchive, MetricQuery, NodeRows, read_rows, write_rows,
};
use rayos_monitoring::history::ROW_PERIOD;

uses!(MetricArchiver: Storage, Chunks, Containers, Mesh);

pub(crate) const ENTRY: SubsystemEntry = SubsystemEntry {
    commands: &[commands::COMMANDS],
    limits: &[LIMITS],
    ..SubsystemEntry::with_constructor(|cx| {
        streams::listen(cx, StreamService::Metrics, |cx, stream| {
            Box::pin(stream.serve(cx, serve))
        });
        Box::<MetricArchiver>::default()
    })
};

/// This many queries read at a time, and as many merge. Each takes about a megabyte; the others wait.
const QUERIES_MAX: usize = 2;
const TIMEOUT: Duration = Duration::from_secs(60);
/// After this much work, a task pauses. Rows take longer for each byte than the store's limit for a tick assumes.
const TIME_SLICE: Duration = Duration::from_millis(2);
const PAUSE: Duration = Duration::from_micros(100);
/// The least time between two flushes for failed containers.
const FLUSH_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(crate) struct MetricArchiver {
    archive: MetricArchive,
    owners: sources::Owners,
    writer: Option<Receiver<Result<(), Failure>>>,
    /// The number of failed containers at the last flush.
    flushed_failures: u64,
    next_flush: Instant,
    readers: LocalSemaphore<QUERIES_MAX>,
    /// The commands in the order of their arrival, so that no client can keep the others out.
    mergers: Vec<Weak<()>>,
    /// The time of the control loop for sampling workloads, and for making and scanning rows.
    spent: Duration,
}

impl MetricArchiver {
    pub(crate) fn project_of_volume<'a>(&'a self, storage_name: &'a str) -> Option<&'a str> {
        self.owners.volume(storage_name).project
    }

    fn is_writing(&self) -> bool {
        self.writer.as_ref().is_some_and(|it| !it.is_ready())
    }

    fn should_write(&self, cx: &KernelContext) -> bool {
        self.archive.is_write_due() && !self.is_writing() && cx.get::<Chunks>().store.is_ready()
    }
}

impl Subsystem for MetricArchiver {
    fn sample_schedule(&self, _: &KernelContext) -> Option<SampleSchedule> {
        Some(SampleSchedule::while_observing(ROW_PERIOD))
    }

    fn begin_sample(&mut self, cx: &mut KernelContext, at: Instant) {
        self.archive.begin_sample(at, archive_time_ns(cx));
    }

    fn on_measurement(&mut self, measurement: &Measurement<'_>) {
        self.archive.record_node(measurement);
    }

    fn end_sample(&mut self, cx: &mut KernelContext, at: Instant, _late: Duration) {
        let start = cx.now();
        sources::record(cx, &mut self.owners, &mut self.archive);
        self.archive.end_sample();
        let failures = cx.get::<Containers>().failed_runs;
        if failures != self.flushed_failures && at >= self.next_flush {
            self.flushed_failures = failures;
            self.next_flush = at + FLUSH_INTERVAL;
            self.archive.request_flush();
        }
        self.spent = self.spent.saturating_add(cx.now().since(start));
    }

    fn step(&mut self, cx: &mut KernelContext) {
        if self.should_write(cx) {
            self.writer = Some(cx.start_task(TIMEOUT, async |mut cx| {
                write_rows(&mut TaskHost::new(&mut cx)).await;
                Ok(())
            }));
        }
    }

    fn next_deadline(&self, cx: &KernelContext) -> Option<Instant> {
        self.should_write(cx).then_some(Instant::ZERO)
    }

    fn is_idle(&self, _: &KernelContext) -> bool {
        true
    }

    fn quiesce(&mut self) {
        self.archive.request_flush();
    }

    fn is_quiesced(&self, cx: &KernelContext) -> bool {
        !self.is_writing() && !self.should_write(cx)
    }

    fn visit_usages(&self, _: &KernelContext, visit: &mut dyn FnMut(&Usage)) {
        visit(&self.archive.usage());
    }

    fn visit_warnings(&self, visit: &mut dyn FnMut(&str, fmt::Arguments<'_>)) {
        if self.archive.is_dropping_rows() {
            visit(
                "storage status",
                format_args!("metrics are being lost, because the pool does not take them"),
            );
        }
    }
}

/// Unix time. A clock that is not set starts in 1970.
pub(crate) fn archive_time_ns(cx: &KernelContext) -> u64 {
    cx.unix_ns().max(cx.now().as_nanos())
}

/// Reads this node's archive. `Chart::merge` makes points of the answer.
pub(crate) async fn query_local(cx: &mut TaskContext, query: &MetricQuery) -> NodeRows {
    cx.wait_until(|it| it.get::<Chunks>().store.is_ready())
        .await;
    let _permit = cx
        .poll_each_tick(|it| it.get::<MetricArchiver>().readers.try_acquire())
        .await;
    let rows = read_rows(&mut TaskHost::new(cx), query).await;
    // Another query may wait for the permit.
    cx.with(|kernel, _| kernel.request_tick());
    rows
}

/// Waits until a command may ask the nodes. Its turn ends when it drops the result.
async fn wait_for_turn(cx: &mut TaskContext) -> Rc<()> {
    let turn = Rc::new(());
    let ticket = Rc::downgrade(&turn);
    cx.with(|kernel, _| {
        kernel
            .get_mut::<MetricArchiver>()
            .mergers
            .push(ticket.clone())
    });
    cx.poll_each_tick(|kernel| {
        let queue = &mut kernel.get_mut::<MetricArchiver>().mergers;
        queue.retain(|it| it.strong_count() > 0);
        let mut admitted = queue.iter().take(QUERIES_MAX);
        admitted.any(|it| it.ptr_eq(&ticket)).then_some(())
    })
    .await;
    turn
}

async fn serve(
    cx: &mut TaskContext,
    client: &NodeStream<NodeRows>,
    query: MetricQuery,
) -> Result<(), Failure> {
    // Abandoned queries must not pile up.
    let is_free =
        |cx: &KernelContext| cx.get::<MetricArchiver>().readers.used_permits() < QUERIES_MAX;
    cx.wait_at_most(TIMEOUT, &|it| is_free(it) || client.is_closed())
        .await;
    if !client.is_closed() {
        client.push(&query_local(cx, &query).await);
    }
    Ok(())
}

pub(crate) fn report_status(cx: &KernelContext, report: &mut Report) {
    let store = &cx.get::<Chunks>().store;
    let spent = Value::Ratio {
        of: cx.get::<MetricArchiver>().spent.as_nanos(),
        to: cx.now().as_nanos(),
    };
    report
        .fields("history")
        .value("on_disk", store.is_persistent())
        .count("used_bytes", store.used_bytes(StreamClass::Metrics))
        .count("limit_bytes", store.current_budget(StreamClass::Metrics))
        .value("busy_ratio", spent);
}

struct TaskHost<'a> {
    cx: &'a mut TaskContext,
    /// Since when the task has worked without being charged.
    resumed: Instant,
    /// Since the last pause.
    worked: Duration,
}

impl<'a> TaskHost<'a> {
    fn new(cx: &'a mut TaskContext) -> Self {
        let resumed = cx.with(|kernel, _| kernel.now());
        Self {
            cx,
            resumed,
            worked: Duration::ZERO,
        }
    }

    fn charge(&mut self) {
        self.cx.with(|kernel, _| {
            let now = kernel.now();
            let spent = &mut kernel.get_mut::<MetricArchiver>().spent;
            let elapsed = now.since(self.resumed);
            *spent = spent.saturating_add(elapsed);
            self.worked = self.worked.saturating_add(elapsed);
            self.resumed = now;
        });
    }
}

impl ArchiveHost for TaskHost<'_> {
    fn access(&mut self, work: &mut dyn FnMut(&mut MetricArchive, &mut ChunkStore)) {
        self.cx.with(|kernel, _| {
            kernel.with(|archiver: &mut MetricArchiver, kernel| {
                work(&mut archiver.archive, &mut kernel.get_mut::<Chunks>().store);
            });
        });
        self.charge();
    }

    fn next_chunk<'a>(&'a mut self, cursor: &'a mut Cursor) -> LocalBoxFuture<'a, Option<Chunk>> {
        Box::pin(async move {
            self.charge();
            if self.worked >= TIME_SLICE {
                self.worked = Duration::ZERO;
                self.cx.sleep(PAUSE).await;
            }
            let chunk = chunks::next_chunk(self.cx, cursor).await;
            self.resumed = self.cx.with(|kernel, _| kernel.now());
            chunk
        })
    }
}
