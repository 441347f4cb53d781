//! Streams of typed messages to a service of a node, which may be this one.
//!
//! A stream begins with the service's number and a request, which a task on that node serves. The node that opens it has
//! authorised the request. All streams that one node opens to another share one bulk stream (`rayos_transport::mux`).
//!
//! Limits: a stream belongs to a command or a connection, and those count towards their user's share. So a handler
//! that only reads must end when its stream is closed.

use super::Cluster;
use crate::subsystem::{Failure, KernelContext, Subsystem, SubsystemEntry, TaskContext, uses};
use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;
use core::marker::PhantomData;
use rayos_base::oneshot::Receiver;
use rayos_base::report::Report;
use rayos_base::sort::IndirectSort;
use rayos_base::task::LocalBoxFuture;
use rayos_base::time::{Duration, Instant};
use rayos_planner::state::{NodeNumber, decode, encode};
use rayos_transport::PeerState;
use rayos_transport::bulk::{BulkService, BulkStreamId, BulkStreams};
use rayos_transport::mux::{Multiplexer, MuxActivity, MuxError, MuxStream};
use serde::Serialize;
use serde::de::DeserializeOwned;

uses!(NodeStreams: Cluster);

pub(crate) const ENTRY: SubsystemEntry =
    SubsystemEntry::with_constructor(|_| Box::new(NodeStreams::default()));

/// How long a request may wait for something other than its stream.
const SERVE_TIMEOUT: Duration = Duration::from_secs(600);
/// How long a connection without streams stays open for the next one.
const LINGER: Duration = Duration::from_secs(2);
const READ_BYTES: usize = 2048;
/// Begins a message that is the text of an error. `encode` begins with another byte.
const FAILURE_MARK: u8 = 0xff;

#[derive(Clone, Copy)]
pub(crate) enum StreamService {
    Containers,
    Logs,
    Metrics,
    Timeline,
    Alerts,
    Views,
    Directories,
    VolumeSyncs,
    Fscks,
}

type Server = fn(TaskContext, IncomingStream) -> LocalBoxFuture<'static, ()>;

/// Has each stream to `service` served by a task of its own. A subsystem calls this from its constructor:
/// `listen(cx, service, |cx, stream| Box::pin(stream.serve(cx, handler)))`.
pub(crate) fn listen(cx: &mut KernelContext, service: StreamService, server: Server) {
    let servers = &mut cx.get_mut::<NodeStreams>().servers;
    servers.retain(|(number, _)| *number != service as u8);
    servers.push((service as u8, server));
}

/// This node's number. A machine outside of a cluster is node 1.
pub(crate) fn local_node(cx: &KernelContext) -> NodeNumber {
    cx.get::<Cluster>().node_id().unwrap_or(1)
}

/// All nodes in ascending order, with this one and those that are down.
pub(crate) fn member_nodes(cx: &KernelContext) -> Vec<NodeNumber> {
    let cluster = cx.get::<Cluster>();
    let registered = &cluster.keyring().nodes;
    let mut nodes = vec![local_node(cx)];
    let members = registered.iter().filter(|(_, it)| !it.is_revoked);
    nodes.extend(members.map(|(node, _)| *node));
    for peer in cluster.peers() {
        // The transport also remembers nodes that have been removed.
        if peer.state == PeerState::Joined || registered.is_empty() {
            nodes.push(peer.node);
        }
    }
    nodes.sort_indirect();
    nodes.dedup();
    nodes
}

/// Sends a request to a node. If the node cannot be reached, or dies later, the stream returns an error.
pub(crate) fn open<F>(
    cx: &mut KernelContext,
    node: NodeNumber,
    service: StreamService,
    request: &impl Serialize,
) -> NodeStream<F> {
    NodeStream {
        node,
        stream: open_encoded(cx, node, service, encode(request)),
        frames: PhantomData,
    }
}

fn open_encoded(
    cx: &mut KernelContext,
    node: NodeNumber,
    service: StreamService,
    request: Vec<u8>,
) -> MuxStream {
    let streams = cx.get_mut::<NodeStreams>();
    let (stream, far) = MuxStream::pair(&streams.activity);
    stream.send(vec![service as u8]);
    stream.send(request);
    streams.opened.push((node, far));
    stream
}

/// What the nodes have answered, in the order of their numbers.
pub(crate) struct NodeAnswers<F> {
    pub(crate) answers: Vec<(NodeNumber, F)>,
    /// The nodes that are down or have returned an error.
    pub(crate) unanswered: Vec<NodeNumber>,
}

/// Sends a request to all nodes at once, and takes one frame from each.
///
/// There is no timeout: the transport decides when a node is down, and such a node is not waited for.
pub(crate) async fn ask_all<F: DeserializeOwned>(
    cx: &mut TaskContext,
    service: StreamService,
    request: &impl Serialize,
) -> NodeAnswers<F> {
    let mut answers = Vec::new();
    let mut unanswered = Vec::new();
    for (node, stream) in cx.with(|cx, _| open_all(cx, service, &encode(request))) {
        let message = receive_message(cx, node, &stream).await;
        match message.and_then(|bytes| decode_message(&bytes)) {
            Ok(answer) => answers.push((node, answer)),
            Err(_) => unanswered.push(node),
        }
    }
    NodeAnswers {
        answers,
        unanswered,
    }
}

fn open_all(
    cx: &mut KernelContext,
    service: StreamService,
    request: &[u8],
) -> Vec<(NodeNumber, MuxStream)> {
    let mut streams = Vec::new();
    for node in member_nodes(cx) {
        streams.push((node, open_encoded(cx, node, service, request.to_vec())));
    }
    streams
}

/// Adds the table `unanswered`, unless it would be empty. Call this before a table that may fill the report.
pub(crate) fn report_unanswered(report: &mut Report, nodes: &[NodeNumber]) {
    if nodes.is_empty() {
        return;
    }
    let mut table = report.table("unanswered", &["node"]);
    for &node in nodes {
        table.row(&[node.into()]);
    }
}

/// The error for a frame that does not fit the request.
pub(crate) fn unexpected_frame() -> Failure {
    MuxError::Protocol.into()
}

fn next_message(node: NodeNumber, stream: &MuxStream) -> Result<Option<Vec<u8>>, Failure> {
    let failure = |error| Failure::unavailable(format_args!("node {node}: {error}"));
    let message = stream.receive().map_err(failure)?;
    if let Some([FAILURE_MARK, text @ ..]) = message.as_deref() {
        return Err(String::from_utf8_lossy(text).into());
    }
    Ok(message)
}

async fn receive_message(
    cx: &mut TaskContext,
    node: NodeNumber,
    stream: &MuxStream,
) -> Result<Vec<u8>, Failure> {
    cx.poll_each_tick(|_| next_message(node, stream).transpose())
        .await
}

fn decode_message<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Failure> {
    let (message, _) = decode(bytes).ok_or_else(unexpected_frame)?;
    Ok(message)
}

/// One end of a stream of frames `F`. Dropping it closes the stream, after the frames that it has sent.
///
/// Whatever one end does causes another tick, so the other may wait with `poll_each_tick`.
pub(crate) struct NodeStream<F> {
    /// The node at the other end.
    node: NodeNumber,
    stream: MuxStream,
    frames: PhantomData<F>,
}

impl<F: Serialize + DeserializeOwned> NodeStream<F> {
    pub(crate) fn has_room(&self) -> bool {
        self.stream.has_room()
    }

    /// Whether the other end is gone. Its last frames may still be unread.
    pub(crate) fn is_closed(&self) -> bool {
        self.stream.end().is_some()
    }

    /// Queues a frame of up to 1 MiB. The caller checks `has_room` first, unless its frames are few.
    pub(crate) fn push(&self, frame: &F) {
        self.stream.send(encode(frame));
    }

    /// Waits for room, and queues a frame.
    pub(crate) async fn send(&self, cx: &mut TaskContext, frame: &F) -> Result<(), Failure> {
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
    pub(crate) fn try_receive(&self) -> Result<Option<F>, Failure> {
        let message = next_message(self.node, &self.stream)?;
        message.as_deref().map(decode_message).transpose()
    }

    pub(crate) async fn receive(&self, cx: &mut TaskContext) -> Result<F, Failure> {
        decode_message(&receive_message(cx, self.node, &self.stream).await?)
    }
}

/// A stream whose request has not been read.
pub(crate) struct IncomingStream {
    node: NodeNumber,
    stream: MuxStream,
}

impl IncomingStream {
    /// Passes the request to `handler`. An error is sent to the client, and the stream closes afterwards.
    pub(crate) async fn serve<R: DeserializeOwned, F>(
        self,
        mut cx: TaskContext,
        handler: impl AsyncFnOnce(&mut TaskContext, &NodeStream<F>, R) -> Result<(), Failure>,
    ) {
        let message = receive_message(&mut cx, self.node, &self.stream).await;
        let client = NodeStream {
            node: self.node,
            stream: self.stream,
            frames: PhantomData,
        };
        let result = match message.and_then(|bytes| decode_message(&bytes)) {
            Ok(request) => Box::pin(handler(&mut cx, &client, request)).await,
            Err(failure) => Err(failure),
        };
        if let Err(failure) = result {
            let mut message = vec![FAILURE_MARK];
            message.extend_from_slice(failure.text.as_bytes());
            client.stream.send(message);
        }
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
pub(crate) struct NodeStreams {
    activity: MuxActivity,
    servers: Vec<(u8, Server)>,
    /// The far ends of new streams, and the nodes that they are for.
    opened: Vec<(NodeNumber, MuxStream)>,
    connections: Vec<Connection>,
    tasks: Vec<Receiver<Result<(), Failure>>>,
}

impl Subsystem for NodeStreams {
    fn step(&mut self, cx: &mut KernelContext) {
        self.activity.set(false);
        self.tasks.retain(|task| !task.is_ready());
        for (node, stream) in core::mem::take(&mut self.opened) {
            if node == local_node(cx) {
                self.start_serving(cx, IncomingStream { node, stream });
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

    fn next_deadline(&self, _: &KernelContext) -> Option<Instant> {
        self.activity.get().then_some(Instant::ZERO)
    }

    fn is_idle(&self, _: &KernelContext) -> bool {
        self.connections.is_empty() && self.tasks.is_empty() && !self.activity.get()
    }
}

impl NodeStreams {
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

    fn step_connections(&mut self, now: Instant, bulk: &mut BulkStreams) -> Vec<IncomingStream> {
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
                            .map(|stream| IncomingStream { node, stream }),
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

    fn start_serving(&mut self, cx: &mut KernelContext, incoming: IncomingStream) {
        let task = cx.start_task(SERVE_TIMEOUT, async move |mut cx| {
            let service = receive_message(&mut cx, incoming.node, &incoming.stream).await?;
            if let Some(server) = cx.with(|cx, _| cx.get::<Self>().server(&service)) {
                server(cx, incoming).await;
            }
            Ok(())
        });
        self.tasks.push(task);
    }

    fn server(&self, service: &[u8]) -> Option<Server> {
        let (_, server) = self
            .servers
            .iter()
            .find(|(number, _)| *service == [*number])?;
        Some(*server)
    }
}
