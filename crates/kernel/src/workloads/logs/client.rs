//! Asks nodes for their logs, and merges the answers.

use super::server::{LogRead, LogRequest};
use crate::cluster::streams::{self, NodeStream, StreamService};
use crate::subsystem::{Failure, KernelContext, TaskContext};
use crate::workloads::stdout::log_time_ns;
use alloc::vec;
use alloc::vec::Vec;
use core::task::Poll;
use rayos_monitoring::logs::{LogFrame, LogLine, LogMerge, LogSelector};
use rayos_workloads::state::NodeNumber;

struct LogSource {
    node: NodeNumber,
    /// `None` after its end or its failure.
    stream: Option<NodeStream<LogFrame>>,
    /// Why it has not answered, until it does.
    failure: Option<Failure>,
    /// From which time on it is asked again.
    resume_ns: u64,
}

pub(crate) struct LogClient {
    pub(super) request: LogRead,
    pub(super) merge: LogMerge,
    sources: Vec<LogSource>,
}

/// The bound services of other nodes only happen to have the same names.
pub(super) fn nodes_of(cx: &KernelContext, source: &LogSelector) -> Vec<NodeNumber> {
    if source.is_bound == Some(true) {
        return vec![streams::local_node(cx)];
    }
    streams::member_nodes(cx)
}

fn open(cx: &mut KernelContext, node: NodeNumber, request: &LogRequest) -> NodeStream<LogFrame> {
    streams::open(cx, node, StreamService::Logs, request)
}

/// Prints the nodes that fail. Returns false if all have answered, and none had any lines.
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
    /// The caller has authorised the request.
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

    /// Asks new nodes, and asks those that have failed for what they have not sent.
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

    /// Returns `None` once each node has ended or failed.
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
