//! Distributed tracing: context propagation and span collection.
//!
//! Trace contexts are sent in separate messages, so that nodes without tracing still understand the writes.

use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::codec::{DecodeError, WireReader, WireWriter};
use rayos_base::fixed::{Queue, Ring, Vec as FixedVec};
use rayos_base::metric::Usage;
use rayos_base::oneshot::Sender;
use rayos_base::span::{
    AttributeValue, Span, SpanId, SpanKind, SpanRecorder, TraceContext, TraceId, TraceShare,
};
use rayos_base::time::{Duration, Instant};
use rayos_raft::LogPosition;
use rayos_transport::{CLUSTER_MESSAGE_BYTES_MAX, ClusterChannel, ClusterTransport};

const VERSION: u8 = 1;

limits! {
    /// Trace contexts buffered for incoming writes. The same limit applies to incoming log entries.
    TRACE_CONTEXTS_MAX = 64;
    /// Concurrent queries that collect a trace's spans from other nodes.
    TRACE_QUERIES_MAX = 8;
}

/// Maximum number of spans that a node returns; a longer trace is truncated.
const REPLY_SPANS_MAX: usize = 96;
/// The maximum size of an encoded span. It allows for four attributes and four events with short names.
const SPAN_BYTES_MAX: usize = 640;
const _: () = assert!(REPLY_SPANS_MAX * SPAN_BYTES_MAX < CLUSTER_MESSAGE_BYTES_MAX);
/// The timeout of a trace query. A node that has not answered by then is left out of the result.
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
    queries: FixedVec<Query, TRACE_QUERIES_MAX>,
    last_query: u64,
    refused: u64,
}

impl ClusterTraces {
    /// Returns the trace context that node `from` sent for the write with the given `number`.
    pub fn context_for_write(&self, from: u8, number: u64) -> Option<TraceContext> {
        let mut writes = self.writes.iter();
        let found = writes.find(|(node, write, _)| *node == from && *write == number);
        found.map(|(.., context)| *context)
    }

    /// The next traced entry that the leader has announced.
    pub fn next_entry(&mut self) -> Option<TracedEntry> {
        self.entries.pop()
    }

    pub fn has_write_contexts(&self) -> bool {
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
            return Err("too many trace queries are running; try again");
        }
        self.last_query += 1;
        let number = self.last_query;
        let silent = transport.joined_nodes();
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
        invariant!(pushed.is_ok(), "the capacity was checked");
        Ok(())
    }

    /// Processes received messages, and answers queries.
    pub fn receive(&mut self, transport: &mut ClusterTransport, spans: &SpanRecorder) {
        while let Some((from, message)) = transport.next_message(ClusterChannel::Traces) {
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
                Err(_) => {}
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
        visit(&usage!(TRACE_CONTEXTS_MAX, used: self.writes.len()).evicting());
        visit(&usage!(TRACE_QUERIES_MAX, used: self.queries.len(), refused: self.refused));
    }
}

/// This node's spans of `trace`.
pub fn local_spans(spans: &SpanRecorder, node: u8, trace: TraceId) -> Vec<NodeSpan> {
    let is_of = |span: &&rayos_base::span::Span| span.context.trace == trace;
    let (_, ended) = spans.ended_spans();
    let ended = ended
        .filter(is_of)
        .map(|span| NodeSpan::from_span(node, span, true));
    let live = spans.live_spans().filter(is_of);
    ended
        .chain(live.map(|span| NodeSpan::from_span(node, span, false)))
        .collect()
}

pub(super) fn send(transport: &mut ClusterTransport, node: u8, message: &TraceMessage) {
    let mut bytes = Vec::new();
    message.emit(&mut bytes);
    // A lost message only leaves the trace incomplete.
    let _ = transport.send(node, ClusterChannel::Traces, &bytes);
}

/// A span recorded by any node of the cluster. Its times are relative to that node's boot.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodeSpan {
    /// The recording node; 0 for a machine outside any cluster.
    pub node: u8,
    pub id: SpanId,
    pub parent: Option<SpanId>,
    pub name: String,
    pub kind: SpanKind,
    pub start: Instant,
    /// When the span ended, or `None` while it is open.
    pub end: Option<Instant>,
    pub error: Option<String>,
    pub attributes: Vec<(String, String)>,
    pub events: Vec<(String, Instant)>,
}

impl NodeSpan {
    pub fn from_span(node: u8, span: &Span, has_ended: bool) -> Self {
        let attribute = |(name, value): &(&str, AttributeValue)| {
            let value = match value {
                AttributeValue::Number(number) => number.to_string(),
                AttributeValue::Text(text) => text.as_str().into(),
            };
            ((*name).into(), value)
        };
        let event = |event: &rayos_base::span::SpanEvent| (event.name.into(), event.at);
        let link = span
            .follows
            .map(|(trace, _)| ("follows".into(), trace.to_string()));
        Self {
            node,
            id: span.context.span,
            parent: span.parent,
            name: span.name.into(),
            kind: span.kind,
            start: span.start,
            end: has_ended.then_some(span.end),
            error: span.error.as_deref().map(String::from),
            attributes: span.attributes.iter().map(attribute).chain(link).collect(),
            events: span.events.iter().map(event).collect(),
        }
    }

    pub fn emit(&self, out: &mut WireWriter<'_>) {
        out.bytes(&self.id.bytes());
        out.bytes(&self.parent.map_or([0; 8], SpanId::bytes));
        out.u8(self.kind as u8).u64(self.start.as_nanos());
        out.u64(self.end.map_or(0, Instant::as_nanos));
        put(&self.name, out);
        put(self.error.as_deref().unwrap_or_default(), out);
        out.u8(self.attributes.len() as u8);
        for (name, value) in &self.attributes {
            put(name, out);
            put(value, out);
        }
        out.u8(self.events.len() as u8);
        for (name, at) in &self.events {
            put(name, out);
            out.u64(at.as_nanos());
        }
    }

    pub fn parse(node: u8, reader: &mut WireReader<'_>) -> Result<Self, DecodeError> {
        let id = SpanId::new(reader.array()?).ok_or(DecodeError::Malformed)?;
        let parent = SpanId::new(reader.array()?);
        let kind = SpanKind::ALL.get(usize::from(reader.u8()?)).copied();
        let start = reader.u64()?;
        let end = reader.u64()?;
        let name = text(reader)?;
        let error = text(reader)?;
        let attributes = (0..reader.u8()?).map(|_| Ok((text(reader)?, text(reader)?)));
        let attributes = attributes.collect::<Result<_, DecodeError>>()?;
        let events = (0..reader.u8()?).map(|_| {
            let name = text(reader)?;
            Ok((name, Instant::from_nanos(reader.u64()?)))
        });
        Ok(Self {
            node,
            id,
            parent,
            name,
            kind: kind.ok_or(DecodeError::Malformed)?,
            start: Instant::from_nanos(start),
            end: (end > 0).then(|| Instant::from_nanos(end)),
            error: Some(error).filter(|error| !error.is_empty()),
            attributes,
            events: events.collect::<Result<_, DecodeError>>()?,
        })
    }
}

/// Writes a length-prefixed string, truncated to 255 bytes.
fn put(text: &str, out: &mut WireWriter<'_>) {
    let length = text.floor_char_boundary(255);
    out.u8(length as u8).bytes(&text.as_bytes()[..length]);
}

fn text(reader: &mut WireReader<'_>) -> Result<String, DecodeError> {
    let length = reader.u8()?;
    let bytes = reader.bytes(length.into())?;
    Ok(String::from_utf8_lossy(bytes).into_owned())
}

pub fn emit_context(context: TraceContext, out: &mut WireWriter<'_>) {
    out.bytes(&context.trace.bytes())
        .bytes(&context.span.bytes());
}

/// Parses a trace context. The result is marked as sampled, because only sampled contexts are sent.
pub fn parse_context(reader: &mut WireReader<'_>) -> Result<TraceContext, DecodeError> {
    let trace = TraceId::new(reader.array()?).ok_or(DecodeError::Malformed)?;
    let span = SpanId::new(reader.array()?).ok_or(DecodeError::Malformed)?;
    Ok(TraceContext {
        trace,
        span,
        is_sampled: true,
        share: TraceShare::NODE,
    })
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TraceMessage {
    /// The trace context of write `number`, sent ahead of the write itself.
    Write {
        number: u64,
        context: TraceContext,
    },
    /// The trace context of a log entry that is being replicated.
    Entry(TracedEntry),
    Query {
        number: u64,
        trace: TraceId,
    },
    Spans {
        number: u64,
        spans: Vec<NodeSpan>,
    },
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TracedEntry {
    pub at: LogPosition,
    pub context: TraceContext,
    /// Whether the waiting client is connected to the node that receives this message.
    pub receiver_has_client: bool,
}

impl TraceMessage {
    pub fn emit(&self, bytes: &mut Vec<u8>) {
        let mut out = WireWriter::new(bytes, VERSION);
        match self {
            Self::Write { number, context } => {
                emit_context(*context, out.u8(1).u64(*number));
            }
            Self::Entry(entry) => {
                out.u8(2).put(entry.at).u8(entry.receiver_has_client.into());
                emit_context(entry.context, &mut out);
            }
            Self::Query { number, trace } => {
                out.u8(3).u64(*number).bytes(&trace.bytes());
            }
            Self::Spans { number, spans } => {
                out.u8(4).u64(*number);
                spans.iter().for_each(|span| span.emit(&mut out));
            }
        }
    }

    pub fn parse(from: u8, bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = WireReader::new(bytes, VERSION)?;
        let message = match reader.u8()? {
            1 => Self::Write {
                number: reader.u64()?,
                context: parse_context(&mut reader)?,
            },
            2 => Self::Entry(TracedEntry {
                at: reader.get()?,
                receiver_has_client: reader.flag()?,
                context: parse_context(&mut reader)?,
            }),
            3 => Self::Query {
                number: reader.u64()?,
                trace: TraceId::new(reader.array()?).ok_or(DecodeError::Malformed)?,
            },
            4 => {
                let number = reader.u64()?;
                let mut spans = Vec::new();
                while !reader.is_empty() {
                    spans.push(NodeSpan::parse(from, &mut reader)?);
                }
                Self::Spans { number, spans }
            }
            _ => return Err(DecodeError::Malformed),
        };
        reader.expect_end()?;
        Ok(message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rayos_base::prng::Prng;
    use rayos_base::span::{SpanKind, SpanRecorder};
    use rayos_base::time::Instant;

    fn messages() -> [TraceMessage; 4] {
        let mut spans = SpanRecorder::new(1);
        spans.sampler.set_percent(100);
        let now = Instant::from_nanos(7);
        let open = spans.begin_request(now, "set", None);
        let part = spans.begin(now, "persist", SpanKind::Internal, open.context());
        spans.set_attribute(&part, "index", 9);
        spans.add_event(now, &part, "sent again");
        spans.fail(now, part, format_args!("no"));

        let at = LogPosition { term: 2, index: 3 };
        let context = open.context();
        let ended = spans
            .ended_spans()
            .1
            .map(|span| NodeSpan::from_span(4, span, true));
        let live = spans
            .live_spans()
            .map(|span| NodeSpan::from_span(4, span, false));

        [
            TraceMessage::Write { number: 1, context },
            TraceMessage::Entry(TracedEntry {
                at,
                context,
                receiver_has_client: true,
            }),
            TraceMessage::Query {
                number: 2,
                trace: context.trace,
            },
            TraceMessage::Spans {
                number: 2,
                spans: ended.chain(live).collect(),
            },
        ]
    }

    #[test]
    fn messages_round_trip() {
        let mut bytes = Vec::new();
        for message in messages() {
            message.emit(&mut bytes);
            assert_eq!(TraceMessage::parse(4, &bytes), Ok(message));
        }
    }

    #[test]
    fn damaged_messages_cause_no_panic() {
        let mut prng = Prng::new(5);
        let mut bytes = Vec::new();
        let messages = messages();
        for _ in 0..2000 {
            for message in &messages {
                message.emit(&mut bytes);
                let at = prng.below(bytes.len() as u64) as usize;
                bytes[at] = prng.next_u64() as u8;
                bytes.truncate(1 + prng.below(bytes.len() as u64) as usize);
                let _ = TraceMessage::parse(4, &bytes);
            }
        }
    }
}
