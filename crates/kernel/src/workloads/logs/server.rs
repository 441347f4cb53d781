//! Answers the requests for the logs that this node keeps.

use super::Lookup;
use crate::cluster::streams::{self, NodeStream, StreamService};
use crate::storage::Storage;
use crate::storage::chunks::Chunks;
use crate::storage::commands::pool::PoolProblem;
use crate::subsystem::{Failure, KernelContext, TaskContext};
use crate::workloads::containers::{ContainerState, Containers};
use crate::workloads::stdout::{is_spare, log_time_ns};
use alloc::boxed::Box;
use alloc::string::String;
use rayos_base::time::Duration;
use rayos_monitoring::logs::{LogFrame, LogQuery, LogReader, LogSelector, LogSnapshot, ReadState};
use serde::{Deserialize, Serialize};

const FOLLOW_INTERVAL: Duration = Duration::from_millis(100);
/// The heap that a request needs if its answer has no size limit, as with `docker logs`. While the client is not
/// reading, the node holds on to one segment of the stored log, the latest batch of lines, and the message that encodes
/// them.
const READER_BYTES: usize = 512 << 10;

#[derive(Serialize, Deserialize)]
pub(super) enum LogRequest {
    Read(LogRead),
    Delete(LogSelector),
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct LogRead {
    pub query: LogQuery,
    pub follows: bool,
    /// If the request is for a single container, the name under which the container's node lists it. A request that
    /// follows then ends when that container ends.
    pub container: Option<String>,
    /// Whether a request that follows also ends when the container restarts. This is for Docker's clients, which send a
    /// new request after a restart.
    pub ends_at_restart: bool,
}

impl LogRead {
    fn has_ended(&self, cx: &KernelContext) -> bool {
        let goes_on =
            |name: &String| match cx.get::<Containers>().table.get(name).map(|it| it.state()) {
                Some(ContainerState::Restarting) => !self.ends_at_restart,
                state => state.is_some_and(ContainerState::is_alive),
            };
        let is_in_range = log_time_ns(cx) <= self.query.range.until_ns;
        !(self.follows && is_in_range && self.container.as_ref().is_none_or(goes_on))
    }
}

pub(crate) fn listen(cx: &mut KernelContext) {
    streams::listen(cx, StreamService::Logs, |cx, stream| {
        Box::pin(stream.serve(cx, serve))
    });
}

async fn serve(
    cx: &mut TaskContext,
    stream: &NodeStream<LogFrame>,
    request: LogRequest,
) -> Result<(), Failure> {
    match request {
        LogRequest::Read(request) => {
            let has_room = || (!stream.is_closed()).then(|| stream.has_room());
            read(cx, request, &has_room, &mut |frame| stream.push(&frame)).await?;
        }
        LogRequest::Delete(source) => {
            wait_for_store(cx, &|_| true).await?;
            let has_deleted = cx.with(|cx, _| {
                cx.with(|containers: &mut Containers, cx| {
                    containers
                        .logs
                        .delete(&source, &mut cx.get_mut::<Chunks>().store)
                })
            });
            if cx.with(|cx, _| is_pool_unavailable(cx)) {
                return Err("its pool is locked, full or failing".into());
            }
            if has_deleted {
                stream.push(&LogFrame::Deleted);
            }
        }
    }
    stream.push(&LogFrame::End);
    Ok(())
}

/// Whether the node has a storage pool that may hold logs, but the log store cannot write to that pool now.
fn is_pool_unavailable(cx: &KernelContext) -> bool {
    let storage = cx.get::<Storage>();
    let store = &cx.get::<Chunks>().store;
    let has_pool = storage.has_system_disk() || PoolProblem::of(storage).is_some();
    has_pool && (!store.is_persistent() || store.needs_mount())
}

async fn wait_for_store(
    cx: &mut TaskContext,
    condition: &dyn Fn(&KernelContext) -> bool,
) -> Result<(), Failure> {
    let is_ready = |cx: &KernelContext| cx.get::<Chunks>().store.is_ready() && condition(cx);
    cx.wait_until(is_ready).await;
    if !cx.with(|cx, _| is_ready(cx)) {
        return Err("the node's logs are not available; see storage status".into());
    }
    Ok(())
}

fn take_snapshot(
    cx: &mut KernelContext,
    source: &LogSelector,
    finishes_lines: bool,
) -> LogSnapshot {
    let now = cx.now();
    let time_ns = log_time_ns(cx);
    let writers = &mut cx.get_mut::<Containers>().logs;
    if finishes_lines {
        writers.finish_lines(source);
    }
    writers.snapshot(now, time_ns, source)
}

/// Passes the log lines written so far to `send`, and then new lines if `request.follows` is set. `has_room` tells
/// whether the client can take more, and returns `None` once the client has disconnected.
pub(crate) async fn read(
    cx: &mut TaskContext,
    mut request: LogRead,
    has_room: &dyn Fn() -> Option<bool>,
    send: &mut dyn FnMut(LogFrame),
) -> Result<(), Failure> {
    let is_paged = request.query.row_bytes.is_some();
    if !is_paged && !is_spare(READER_BYTES) {
        return Err("the node has too little free memory to stream a log".into());
    }

    if let Some(name) = &request.container
        && request.query.source.is_bound == Some(true)
    {
        // Each bound container has a random number in its log records, which tells it apart from earlier containers of
        // the same name. Only this node knows the number, so add it to the client's query here.
        let origin = cx.with(|cx, _| {
            cx.get::<Containers>()
                .table
                .get(name)
                .map(|it| it.stdout.origin)
        });
        request.query.source.container = Some(origin.unwrap_or_default().container);
    }

    let source = &request.query.source;
    let mut start = None;
    loop {
        let is_first = start.is_none();
        let is_last = cx.with(|cx, _| request.has_ended(cx));
        let end = cx.with(|cx, _| take_snapshot(cx, source, is_first || is_last));
        wait_for_store(cx, &|cx| cx.get::<Containers>().logs.is_stored(end, source)).await?;

        let query = request.query.clone();
        let mut reader =
            cx.with(|cx, _| LogReader::new(query, start, end, &cx.get::<Chunks>().store));
        let poll = |cx: &mut KernelContext| {
            let state = match has_room() {
                Some(true) => reader.poll(&mut cx.get_mut::<Chunks>().store, send),
                Some(false) => ReadState::Waiting,
                None => ReadState::Done,
            };
            if state == ReadState::Busy {
                cx.request_tick();
            }
            (state == ReadState::Done).then_some(())
        };
        cx.poll_each_tick(poll).await;

        if is_first {
            let is_persistent = cx.with(|cx, _| cx.get::<Chunks>().store.is_persistent());
            send(LogFrame::CaughtUp { is_persistent });
        }
        if is_last || has_room().is_none() {
            return Ok(());
        }

        start = Some(end);
        cx.wait_at_most(FOLLOW_INTERVAL, &|cx| request.has_ended(cx))
            .await;
    }
}
