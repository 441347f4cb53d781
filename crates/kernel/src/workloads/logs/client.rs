//! Asks nodes for their logs, and merges the answers.

use super::server::{LogRead, LogRequest};
use crate::cluster::streams::{self, NodeStream, StreamService};
use crate::subsystem::{Failure, KernelContext, TaskContext};
use crate::workloads::stdout::log_time_ns;
use alloc::vec;
use alloc::vec::Vec;
use core::task::Poll;
use rayos_monitoring::logs::{LogFrame, LogLine, LogMerge, LogSelector};
use rayos_planner::state::NodeNumber;

struct LogSource {
    node: NodeNumber,
    /// The stream of the node's answer. `None` after the stream has ended or failed.
    stream: Option<NodeStream<LogFrame>>,
    /// Why the node's stream failed. It is cleared when the node answers again.
    failure: Option<Failure>,
    /// The timestamp from which lines are requested when the client reconnects to the node.
    resume_ns: u64,
}

pub(crate) struct LogClient {
    pub(super) request: LogRead,
    pub(super) merge: LogMerge,
    sources: Vec<LogSource>,
}

/// Returns the nodes that may have logs for `source`. Normally that is all nodes, because the scheduler can place a
/// service anywhere. A *bound* service runs only on the node that it belongs to, so for such a service only this node
/// is returned. Another node may have a bound service of the same name, but that is a different service.
pub(super) fn nodes_of(cx: &KernelContext, source: &LogSelector) -> Vec<NodeNumber> {
    if source.is_bound == Some(true) {
        return vec![streams::local_node(cx)];
    }
    streams::member_nodes(cx)
}

fn open(cx: &mut KernelContext, node: NodeNumber, request: &LogRequest) -> NodeStream<LogFrame> {
    streams::open(cx, node, StreamService::Logs, request)
}

/// Deletes the logs that `source` selects on every node, and prints a line for each node that fails. Returns false if
/// all nodes have answered and none had such logs.
pub(crate) async fn delete(cx: &mut TaskContext, source: LogSelector) -> bool {
    let nodes = cx.with(|cx, _| nodes_of(cx, &source));
    let request = LogRequest::Delete(source);
    let mut may_exist = false;
    for node in nodes {
        let stream = cx.with(|cx, _| open(cx, node, &request));
        match stream.receive(cx).await {
            Ok(frame) => may_exist |= matches!(frame, LogFrame::Deleted),
            Err(failure) => {
                may_exist = true;
                cx.print_line(format_args!(
                    "node {node} may still have logs ({}); repeat this later",
                    failure.text
                ));
            }
        }
    }
    may_exist
}

impl LogClient {
    /// Sends `request` to each of `nodes`. The caller must have authorised the request.
    pub(crate) fn new(cx: &mut KernelContext, nodes: &[NodeNumber], request: LogRead) -> Self {
        let mut client = Self {
            merge: LogMerge::new(request.query.tail),
            request,
            sources: Vec::new(),
        };
        for &node in nodes {
            client.add_node(cx, node);
        }
        client
    }

    fn add_node(&mut self, cx: &mut KernelContext, node: NodeNumber) {
        self.merge.add_node(node);
        self.sources.push(LogSource {
            node,
            stream: Some(open(cx, node, &LogRequest::Read(self.request.clone()))),
            failure: None,
            resume_ns: log_time_ns(cx),
        });
    }

    /// Keeps `--follow` connected to all nodes. Sends the request to each node that has joined the cluster since the
    /// request began. For each node whose stream has failed, opens a new stream that starts after the last line
    /// received.
    pub(super) fn reconnect(&mut self, cx: &mut KernelContext) {
        self.request.query.tail = None;
        self.request.query.row_bytes = None;
        for node in nodes_of(cx, &self.request.query.source) {
            match self.sources.iter_mut().find(|it| it.node == node) {
                Some(source) if source.stream.is_none() && source.failure.is_some() => {
                    let mut request = self.request.clone();
                    request.query.range.since_ns = source.resume_ns;
                    source.stream = Some(open(cx, node, &LogRequest::Read(request)));
                }
                Some(_) => {}
                None => self.add_node(cx, node),
            }
        }
    }

    /// Returns the next line of the merged logs, or `None` once the stream of every node has ended or failed.
    pub(crate) fn poll_line(&mut self) -> Poll<Option<LogLine>> {
        loop {
            let has_received = self.maybe_receive();
            if let Some(line) = self.merge.next_line() {
                return Poll::Ready(Some(line));
            } else if self.sources.iter().all(|it| it.stream.is_none()) {
                return Poll::Ready(None);
            } else if !has_received {
                return Poll::Pending;
            }
        }
    }

    fn maybe_receive(&mut self) -> bool {
        let mut has_received = false;
        for (index, source) in self.sources.iter_mut().enumerate() {
            let stream = source
                .stream
                .as_ref()
                .filter(|_| self.merge.needs_frame(index));
            let Some(received) = stream.and_then(|it| it.try_receive().transpose()) else {
                continue;
            };
            source.failure = None;
            let frame = received.unwrap_or_else(|failure| {
                source.failure = Some(failure);
                LogFrame::End
            });
            match &frame {
                LogFrame::Lines(lines)
                    if let Some(last_ns) = lines.iter().map(|it| it.time_ns).max() =>
                {
                    source.resume_ns = last_ns.saturating_add(1);
                }
                LogFrame::End => source.stream = None,
                _ => {}
            }
            self.merge.on_frame(index, frame);
            has_received = true;
        }
        has_received
    }

    pub(crate) fn failures(&self) -> impl Iterator<Item = (NodeNumber, &Failure)> {
        self.sources
            .iter()
            .filter_map(|it| Some((it.node, it.failure.as_ref()?)))
    }
}
