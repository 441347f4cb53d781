//! Distributed tracing: context propagation and span collection.
//!
//! Trace contexts travel separately from their writes, so that nodes without tracing understand all other messages.

pub mod message;
mod span;

pub use message::TracedEntry;
pub use span::NodeSpan;

use alloc::vec::Vec;
use message::TraceMessage;
use rayos_base::fixed::{Queue, Ring, Vec as FixedVec};
use rayos_base::metric::Usage;
use rayos_base::oneshot::Sender;
use rayos_base::span::{SpanRecorder, TraceContext, TraceId};
use rayos_base::time::{Duration, Instant};
use rayos_peer::{CLUSTER_MESSAGE_BYTES_MAX, ClusterChannel, ClusterTransport, PeerState};

limits! {
    /// Trace contexts buffered for incoming writes; incoming log entries have a limit of the same size.
    TRACE_CONTEXTS_MAX = 64;
    /// Concurrent trace queries to other nodes: one per HTTP worker and console.
    TRACE_QUESTIONS_MAX = 8;
}

/// Maximum number of spans that a node returns; a longer trace is truncated.
const REPLY_SPANS_MAX: usize = 96;
/// A span has four attributes and four events, with short names.
const SPAN_BYTES_MAX: usize = 640;
const _: () = assert!(REPLY_SPANS_MAX * SPAN_BYTES_MAX < CLUSTER_MESSAGE_BYTES_MAX);
/// A node that has not answered by then is left out.
const TIMEOUT: Duration = Duration::from_millis(500);

/// The spans of a trace that other nodes have returned.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct CollectedTrace {
    pub spans: Vec<NodeSpan>,
    /// Nodes that have not answered.
    pub silent: Vec<u8>,
}

struct Query {
    number: u64,
    since: Instant,
    collected: CollectedTrace,
    reply: Sender<CollectedTrace>,
}

#[derive(Default)]
pub struct ClusterTraces {
    /// Trace contexts of forwarded writes, by sender and write number.
    writes: Ring<(u8, u64, TraceContext), TRACE_CONTEXTS_MAX>,
    entries: Queue<TracedEntry, TRACE_CONTEXTS_MAX>,
    queries: FixedVec<Query, TRACE_QUESTIONS_MAX>,
    last_query: u64,
    refused: u64,
    pub decode_errors: u64,
}

impl ClusterTraces {
    /// Sends a write's trace context to the node that is about to get the write.
    pub fn send_write_context(
        transport: &mut ClusterTransport,
        node: u8,
        number: u64,
        context: TraceContext,
    ) {
        send(transport, node, &TraceMessage::Write { number, context });
    }

    pub fn send_entry_context(transport: &mut ClusterTransport, node: u8, entry: TracedEntry) {
        send(transport, node, &TraceMessage::Entry(entry));
    }

    /// The trace context that `from` has sent for its write `number`.
    pub fn context_of(&self, from: u8, number: u64) -> Option<TraceContext> {
        let mut writes = self.writes.iter();
        let found = writes.find(|write| (write.0, write.1) == (from, number));
        found.map(|(.., context)| *context)
    }

    /// The next traced entry that the leader has announced.
    pub fn next_entry(&mut self) -> Option<TracedEntry> {
        self.entries.pop()
    }

    pub fn has_writes(&self) -> bool {
        !self.writes.is_empty()
    }

    /// Asks all joined nodes for their spans of `trace`.
    pub fn collect(
        &mut self,
        now: Instant,
        transport: &mut ClusterTransport,
        trace: TraceId,
        reply: Sender<CollectedTrace>,
    ) -> Result<(), &'static str> {
        if self.queries.is_full() {
            self.refused += 1;
            return Err("too many traces are being looked for; try again");
        }
        self.last_query += 1;
        let number = self.last_query;
        let peers = transport.peers();
        let joined = peers.filter(|peer| peer.state == PeerState::Joined);
        let silent: Vec<u8> = joined.map(|peer| peer.node).collect();
        for node in &silent {
            send(transport, *node, &TraceMessage::Query { number, trace });
        }
        let query = Query {
            number,
            since: now,
            collected: CollectedTrace {
                silent,
                ..CollectedTrace::default()
            },
            reply,
        };
        let pushed = self.queries.push(query);
        invariant!(pushed.is_ok(), "there was room for a question");
        Ok(())
    }

    /// Processes received messages, and answers queries.
    pub fn receive(&mut self, transport: &mut ClusterTransport, spans: &SpanRecorder) {
        while let Some((from, message)) = transport.take(ClusterChannel::Traces) {
            match TraceMessage::parse(from, message) {
                Ok(TraceMessage::Write { number, context }) => {
                    self.writes.push((from, number, context))
                }
                // If the queue is full, the entry is not traced on this node.
                Ok(TraceMessage::Entry(entry)) => drop(self.entries.push(entry)),
                Ok(TraceMessage::Query { number, trace }) => {
                    let mut spans = local_spans(spans, transport.node(), trace);
                    spans.truncate(REPLY_SPANS_MAX);
                    send(transport, from, &TraceMessage::Spans { number, spans });
                }
                Ok(TraceMessage::Spans { number, spans }) => {
                    let mut queries = self.queries.iter_mut();
                    if let Some(query) = queries.find(|it| it.number == number)
                        && let Some(at) = query.collected.silent.iter().position(|it| *it == from)
                    {
                        query.collected.silent.remove(at);
                        query.collected.spans.extend(spans);
                    }
                }
                Err(_) => self.decode_errors += 1,
            }
        }
    }

    /// Completes the queries that every node has answered or that have timed out.
    pub fn step(&mut self, now: Instant) {
        self.queries.retain(|query| {
            let is_done = query.collected.silent.is_empty() || query.since + TIMEOUT <= now;
            if is_done {
                query.reply.send_replace(query.collected.clone());
            }
            !is_done
        });
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        Some(self.queries.first()?.since + TIMEOUT)
    }

    pub fn visit_usages(&self, visit: &mut dyn FnMut(&Usage)) {
        visit(&usage!(TRACE_CONTEXTS_MAX, used: self.writes.len()).ring());
        visit(&usage!(TRACE_QUESTIONS_MAX, used: self.queries.len(), refused: self.refused));
    }
}

/// This node's spans of `trace`.
pub fn local_spans(spans: &SpanRecorder, node: u8, trace: TraceId) -> Vec<NodeSpan> {
    let is_of = |span: &&rayos_base::span::Span| span.context.trace == trace;
    let ended = spans.ended().1.filter(is_of);
    let ended = ended.map(|span| NodeSpan::of(node, span, true));
    let live = spans.live().filter(is_of);
    ended
        .chain(live.map(|span| NodeSpan::of(node, span, false)))
        .collect()
}

fn send(transport: &mut ClusterTransport, node: u8, message: &TraceMessage) {
    let mut bytes = Vec::new();
    message.emit(&mut bytes);
    // A lost message only leaves the trace incomplete.
    let _ = transport.send(node, ClusterChannel::Traces, &bytes);
}
