//! Traces across nodes: whose a write is, and what others know of one.
//!
//! What is said about a write goes beside it, so that nodes without traces understand all the rest.

mod known;
pub mod message;

pub use known::Known;
pub use message::Entry;

use alloc::vec::Vec;
use message::Message;
use rayos_base::fixed::{Queue, Ring, Vec as FixedVec};
use rayos_base::metric::Usage;
use rayos_base::oneshot::Reply;
use rayos_base::span::{Context, Spans, TraceId};
use rayos_base::time::{Duration, Instant};
use rayos_peer::{CLUSTER_MESSAGE_BYTES_MAX, Channel, PeerState, Transport};

limits! {
    /// Traced writes of other nodes, and as many entries, that are on their way here.
    TRACE_CONTEXTS_MAX = 64;
    /// Concurrent questions to other nodes about a trace: one for each HTTP worker and console.
    TRACE_QUESTIONS_MAX = 8;
}

/// Spans that one node tells; the rest of a longer trace stays with it.
const SPANS_TOLD: usize = 96;
/// A span has four attributes and four events, with short names.
const SPAN_BYTES_MAX: usize = 640;
const _: () = assert!(SPANS_TOLD * SPAN_BYTES_MAX < CLUSTER_MESSAGE_BYTES_MAX);
/// A node that has not answered by then is left out.
const PATIENCE: Duration = Duration::from_millis(500);

/// What the nodes know of a trace.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Gathered {
    pub spans: Vec<Known>,
    /// Nodes that have not answered.
    pub silent: Vec<u8>,
}

struct Question {
    number: u64,
    since: Instant,
    gathered: Gathered,
    reply: Reply<Gathered>,
}

#[derive(Default)]
pub struct Traces {
    /// By sender and number of the write.
    writes: Ring<(u8, u64, Context), TRACE_CONTEXTS_MAX>,
    entries: Queue<Entry, TRACE_CONTEXTS_MAX>,
    questions: FixedVec<Question, TRACE_QUESTIONS_MAX>,
    asked: u64,
    refused: u64,
    pub unreadable: u64,
}

impl Traces {
    /// Tells the node to which a write goes next.
    pub fn tell_write(transport: &mut Transport, node: u8, number: u64, context: Context) {
        send(transport, node, &Message::Write { number, context });
    }

    pub fn tell_entry(transport: &mut Transport, node: u8, entry: Entry) {
        send(transport, node, &Message::Entry(entry));
    }

    /// What the sender has said about its write.
    pub fn context_of(&self, from: u8, number: u64) -> Option<Context> {
        let mut writes = self.writes.iter();
        let found = writes.find(|write| (write.0, write.1) == (from, number));
        found.map(|(.., context)| *context)
    }

    /// An entry that is on its way to this node.
    pub fn next_entry(&mut self) -> Option<Entry> {
        self.entries.pop()
    }

    pub fn has_writes(&self) -> bool {
        !self.writes.is_empty()
    }

    /// Asks all nodes that are there.
    pub fn ask(
        &mut self,
        now: Instant,
        transport: &mut Transport,
        trace: TraceId,
        reply: Reply<Gathered>,
    ) -> Result<(), &'static str> {
        if self.questions.is_full() {
            self.refused += 1;
            return Err("too many traces are being looked for; try again");
        }
        self.asked += 1;
        let number = self.asked;
        let peers = transport.peers();
        let joined = peers.filter(|peer| peer.state == PeerState::Joined);
        let silent: Vec<u8> = joined.map(|peer| peer.node).collect();
        for node in &silent {
            send(transport, *node, &Message::Question { number, trace });
        }
        let question = Question {
            number,
            since: now,
            gathered: Gathered {
                silent,
                ..Gathered::default()
            },
            reply,
        };
        let kept = self.questions.push(question);
        invariant!(kept.is_ok(), "there was room for a question");
        Ok(())
    }

    /// Takes what has come, and answers questions.
    pub fn receive(&mut self, transport: &mut Transport, spans: &Spans) {
        while let Some((from, message)) = transport.take(Channel::Traces) {
            match Message::parse(from, message) {
                Ok(Message::Write { number, context }) => self.writes.push((from, number, context)),
                // One that finds no room is not traced here.
                Ok(Message::Entry(entry)) => drop(self.entries.push(entry)),
                Ok(Message::Question { number, trace }) => {
                    let mut spans = known(spans, transport.node(), trace);
                    spans.truncate(SPANS_TOLD);
                    send(transport, from, &Message::Answer { number, spans });
                }
                Ok(Message::Answer { number, spans }) => {
                    let mut questions = self.questions.iter_mut();
                    if let Some(question) = questions.find(|it| it.number == number)
                        && let Some(at) = question.gathered.silent.iter().position(|it| *it == from)
                    {
                        question.gathered.silent.remove(at);
                        question.gathered.spans.extend(spans);
                    }
                }
                Err(_) => self.unreadable += 1,
            }
        }
    }

    /// Ends the questions that all have answered, or for long enough somebody has not.
    pub fn step(&mut self, now: Instant) {
        self.questions.retain(|question| {
            let is_over = question.gathered.silent.is_empty() || question.since + PATIENCE <= now;
            if is_over {
                question.reply.offer(question.gathered.clone());
            }
            !is_over
        });
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        Some(self.questions.first()?.since + PATIENCE)
    }

    pub fn visit_usages(&self, visit: &mut dyn FnMut(&Usage)) {
        visit(&usage!(TRACE_CONTEXTS_MAX, used: self.writes.len()).ring());
        visit(&usage!(TRACE_QUESTIONS_MAX, used: self.questions.len(), refused: self.refused));
    }
}

/// What this node knows of a trace.
pub fn known(spans: &Spans, node: u8, trace: TraceId) -> Vec<Known> {
    let is_of = |span: &&rayos_base::span::Span| span.context.trace == trace;
    let ended = spans.ended().1.filter(is_of);
    let ended = ended.map(|span| Known::of(node, span, true));
    let live = spans.live().filter(is_of);
    ended
        .chain(live.map(|span| Known::of(node, span, false)))
        .collect()
}

fn send(transport: &mut Transport, node: u8, message: &Message) {
    let mut bytes = Vec::new();
    message.emit(&mut bytes);
    // Without it, a part of the trace is missing, and nothing else.
    let _ = transport.send(node, Channel::Traces, &bytes);
}
