//! Streams to the node of a container, which may be this one.
//!
//! A stream begins with a request, which a task on that node serves. All streams that one node opens to another share
//! one bulk stream (`rayos_peer::mux`).
//!
//! Limits: a stream belongs to a command or a connection, and those count towards their user's share.

mod archive;
mod execs;
pub mod health;
mod message;
mod processes;
mod serve;
pub(crate) mod sizes;

pub(crate) use execs::{exec_node, new_exec_id};
pub use message::{
    ContainerFrame, ContainerRequest, ExecConfig, ExecKey, ExecRequest, ExecState, ProcessRequest,
    ReplicaRef,
};

use super::{Lookup, Scheduler};
use crate::cluster::Cluster;
use crate::subsystem::{Failure, KernelContext, TaskContext};
use alloc::boxed::Box;
use alloc::vec::Vec;
use rayos_base::oneshot::Receiver;
use rayos_base::time::{Duration, Instant};
use rayos_peer::bulk::{BulkService, BulkStreamId, BulkStreams};
use rayos_peer::mux::{Multiplexer, MuxActivity, MuxError, MuxStream};
use rayos_workloads::state::{NodeNumber, decode, encode};
use serde::de::DeserializeOwned;

/// How long a request may wait for something other than its stream.
const SERVE_TIMEOUT: Duration = Duration::from_secs(600);
/// How long a connection without streams stays open for the next one.
const LINGER: Duration = Duration::from_secs(2);
const READ_BYTES: usize = 2048;
/// A node that has just died must not hold up `docker compose ps`.
const BRIEF_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Sends a request to a node. If the node cannot be reached, or dies later, the stream returns an error.
pub(crate) fn open(
    cx: &mut KernelContext,
    node: NodeNumber,
    request: ContainerRequest,
) -> ContainerStream {
    let streams = &mut cx.get_mut::<Scheduler>().streams;
    let (stream, far) = MuxStream::pair(&streams.activity);
    stream.send(encode(&request));
    streams.opened.push((node, far));
    ContainerStream { node, stream }
}

/// Sends a request that is answered with one frame.
pub(crate) async fn call(
    cx: &mut TaskContext,
    node: NodeNumber,
    request: ContainerRequest,
) -> Result<ContainerFrame, Failure> {
    let stream = cx.with(|cx, _| open(cx, node, request));
    stream.receive(cx).await
}

/// Like `call`, for an answer that the caller can do without.
async fn call_briefly(
    cx: &mut TaskContext,
    node: NodeNumber,
    request: ContainerRequest,
) -> Option<ContainerFrame> {
    let stream = cx.with(|cx, _| open(cx, node, request));
    let deadline = cx.with(|cx, _| cx.now()) + BRIEF_TIMEOUT;
    while cx.with(|cx, _| cx.now()) < deadline {
        if let Some(frame) = stream.try_receive().ok()? {
            return Some(frame);
        }
        cx.sleep(POLL_INTERVAL).await;
    }
    None
}

/// The error for a frame that does not fit the request.
pub(crate) fn unexpected_frame() -> Failure {
    MuxError::Protocol.into()
}

/// One end of a stream. Dropping it closes the stream, after the frames that it has sent.
///
/// Whatever one end does causes another tick, so the other may wait with `poll_each_tick`.
pub(crate) struct ContainerStream {
    /// The node at the other end.
    node: NodeNumber,
    stream: MuxStream,
}

impl ContainerStream {
    pub(crate) fn has_room(&self) -> bool {
        self.stream.has_room()
    }

    /// Whether the other end is gone. Its last frames may still be unread.
    pub(crate) fn is_closed(&self) -> bool {
        self.stream.end().is_some()
    }

    /// Queues a frame of up to 1 MiB. The caller checks `has_room` first, unless its frames are few.
    pub(crate) fn push(&self, frame: &ContainerFrame) {
        self.stream.send(encode(frame));
    }

    /// Waits for room, and queues a frame.
    pub(crate) async fn send(
        &self,
        cx: &mut TaskContext,
        frame: &ContainerFrame,
    ) -> Result<(), Failure> {
        let is_ready = || self.has_room() || self.is_closed();
        cx.poll_each_tick(|_| is_ready().then_some(())).await;
        self.push(frame);
        if !self.is_closed() {
            return Ok(());
        }
        // The reason comes after the unread frames.
        loop {
            self.try_receive()?;
        }
    }

    /// Takes the next frame. The end of the stream is an error, so a protocol marks its own end.
    pub(crate) fn try_receive(&self) -> Result<Option<ContainerFrame>, Failure> {
        match self.next_message()? {
            Some(ContainerFrame::Failed(text)) => Err(text.into()),
            frame => Ok(frame),
        }
    }

    pub(crate) async fn receive(&self, cx: &mut TaskContext) -> Result<ContainerFrame, Failure> {
        cx.poll_each_tick(|_| self.try_receive().transpose()).await
    }

    fn next_message<T: DeserializeOwned>(&self) -> Result<Option<T>, Failure> {
        let failure = |error| Failure::unavailable(format_args!("node {}: {error}", self.node));
        let Some(bytes) = self.stream.receive().map_err(failure)? else {
            return Ok(None);
        };
        let (message, _) = decode(&bytes).ok_or_else(unexpected_frame)?;
        Ok(Some(message))
    }
}

struct Connection {
    id: BulkStreamId,
    multiplexer: Multiplexer,
    /// Whether this node opens the streams.
    is_outgoing: bool,
    used_at: Instant,
}

impl Connection {
    /// Moves data in both directions, and returns the streams that the other node has opened.
    fn step(&mut self, now: Instant, bulk: &mut BulkStreams) -> Result<Vec<MuxStream>, MuxError> {
        let id = self.id;
        let mut accepted = Vec::new();
        let mut buffer = [0; READ_BYTES];
        loop {
            match bulk.read(id, &mut buffer) {
                Ok(0) => break,
                Ok(count) => self.multiplexer.receive(&buffer[..count], &mut accepted)?,
                Err(_) => return Err(MuxError::Unreachable),
            }
        }
        if !self.multiplexer.is_idle() || bulk.unacked_bytes(id) > 0 {
            self.used_at = now;
        } else if self.is_outgoing && now >= self.used_at + LINGER {
            return Err(MuxError::Closed);
        }
        // The next read reports an error.
        self.multiplexer
            .transmit(&mut |bytes| bulk.write(id, bytes).unwrap_or(0));
        Ok(accepted)
    }
}

/// This node's connections, and the requests that it serves.
#[derive(Default)]
pub(super) struct ContainerStreams {
    activity: MuxActivity,
    /// The far ends of new streams, and the nodes that they are for.
    opened: Vec<(NodeNumber, MuxStream)>,
    connections: Vec<Connection>,
    execs: execs::ExecTable,
    tasks: Vec<Receiver<Result<(), Failure>>>,
}

impl ContainerStreams {
    pub(super) fn needs_tick(&self) -> bool {
        self.activity.get()
    }

    pub(super) fn is_idle(&self) -> bool {
        self.connections.is_empty() && self.tasks.is_empty() && !self.needs_tick()
    }

    pub(super) fn step(&mut self, cx: &mut KernelContext) {
        self.activity.set(false);
        self.tasks.retain(|task| !task.is_ready());
        for (node, stream) in core::mem::take(&mut self.opened) {
            if node == super::subsystem::node(cx) {
                self.start_serving(cx, ContainerStream { node, stream });
            } else if let Some(index) = self.connect(cx, node) {
                self.connections[index].multiplexer.open(stream);
            } else {
                stream.close(MuxError::Unreachable);
            }
        }
        if cx.get::<Cluster>().transport().is_none() {
            self.connections.clear();
            return;
        }
        let now = cx.now();
        if let Some(bulk) = cx.get_mut::<Cluster>().bulk_streams() {
            for stream in self.step_connections(now, bulk) {
                self.start_serving(cx, stream);
            }
        }
    }

    /// Returns the index of the connection to a node.
    fn connect(&mut self, cx: &mut KernelContext, node: NodeNumber) -> Option<usize> {
        let leads_there = |it: &Connection| it.is_outgoing && it.id.node == node;
        if let Some(index) = self.connections.iter().position(leads_there) {
            return Some(index);
        }
        let now = cx.now();
        let cluster = cx.get_mut::<Cluster>();
        if !cluster.joined_nodes().contains(&node) {
            return None;
        }
        let bulk = cluster.bulk_streams()?;
        self.connections.push(Connection {
            id: bulk.open(now, node, BulkService::Multiplexer).ok()?,
            multiplexer: Multiplexer::new(self.activity.clone()),
            is_outgoing: true,
            used_at: now,
        });
        Some(self.connections.len() - 1)
    }

    fn step_connections(&mut self, now: Instant, bulk: &mut BulkStreams) -> Vec<ContainerStream> {
        while let Some(id) = bulk.accept(BulkService::Multiplexer) {
            self.connections.push(Connection {
                id,
                multiplexer: Multiplexer::new(self.activity.clone()),
                is_outgoing: false,
                used_at: now,
            });
        }
        let mut accepted = Vec::new();
        self.connections
            .retain_mut(|connection| match connection.step(now, bulk) {
                Ok(streams) => {
                    let node = connection.id.node;
                    accepted.extend(
                        streams
                            .into_iter()
                            .map(|stream| ContainerStream { node, stream }),
                    );
                    true
                }
                Err(error) => {
                    connection.multiplexer.fail(error);
                    bulk.abort(connection.id);
                    false
                }
            });
        accepted
    }

    fn start_serving(&mut self, cx: &mut KernelContext, stream: ContainerStream) {
        let task = cx.start_task(SERVE_TIMEOUT, async move |mut cx| {
            let request = cx
                .poll_each_tick(|_| stream.next_message().transpose())
                .await?;
            if let Err(failure) = Box::pin(serve::serve(&mut cx, &stream, request)).await {
                stream.push(&ContainerFrame::Failed(failure.text));
            }
            Ok(())
        });
        self.tasks.push(task);
    }
}
