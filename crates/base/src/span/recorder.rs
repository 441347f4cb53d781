//! The recorder: spans that go on, and the latest that have ended.
//!
//! Whoever begins a span keeps an `Open` and gives it back at the end. All that a request outside of the sample costs is
//! in there, so it takes no place in the pool.
//! Invariant: beginning and ending a span allocates nothing.

use super::latency::Latency;
use super::places::{NOWHERE, Places};
use super::sampler::Sampler;
use super::{Context, Event, Kept, Kind, Span, SpanId, TraceId, Value};
use super::{SPAN_NAMES_MAX, TRACE_STATE_BYTES, TRACE_STATES_MAX};
use crate::fixed::{Text, Vec as FixedVec};
use crate::metric::Usage;
use crate::prng::Prng;
use crate::time::{Duration, Instant};
use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

/// When the pool is full, spans that have gone on for longer count as forgotten.
const LOST_AFTER: Duration = Duration::from_secs(60);
/// Forgotten spans are looked for so often, and so many ended at a time.
const LOST_PERIOD: Duration = Duration::from_secs(1);
const LOST_A_TIME: usize = 32;

/// A span that has begun, in the hands of whoever ends it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Open {
    pub(super) context: Context,
    parent: Option<SpanId>,
    name: &'static str,
    kind: Kind,
    start: Instant,
    /// Where it is recorded.
    pub(super) place: u32,
    /// The first of its trace here, which is kept if it fails or is slow.
    is_request: bool,
}

impl Open {
    /// For whatever is done for it.
    pub const fn context(&self) -> Context {
        self.context
    }

    pub const fn start(&self) -> Instant {
        self.start
    }
}

counters! {
    /// What became of requests and their spans.
    #[derive(Copy)]
    pub struct Counts: "traces" {
        /// Requests that could have been traced.
        requests,
        /// Requests whose traces are recorded.
        sampled,
        /// Requests that are not traced because there were too many in that second.
        over_rate,
        /// Requests that are kept because they failed, without the rest of their traces.
        failed,
        /// Requests that are kept because they were slow, without the rest of their traces.
        slow,
        /// Spans that nobody has ended.
        lost,
    }
}

pub struct Spans {
    places: Places,
    /// Of traces that came from elsewhere, for whom they reach next.
    states: VecDeque<(TraceId, Text<TRACE_STATE_BYTES>)>,
    /// Of all that have ended since boot.
    written: u64,
    latencies: Vec<Latency>,
    /// Spans whose names found no place there.
    nameless: u64,
    pub sampler: Sampler,
    counts: Counts,
    prng: Prng,
    look_for_lost_at: Instant,
    /// What log records are about that are written now.
    at_work: Option<Context>,
}

impl Spans {
    /// Takes all the memory that it will ever use.
    pub fn new(seed: u64) -> Self {
        Self {
            places: Places::default(),
            states: VecDeque::with_capacity(TRACE_STATES_MAX),
            written: 0,
            latencies: Vec::with_capacity(SPAN_NAMES_MAX),
            nameless: 0,
            sampler: Sampler::default(),
            counts: Counts::default(),
            prng: Prng::new(seed),
            look_for_lost_at: Instant::ZERO,
            at_work: None,
        }
    }

    /// The numbers of traces follow from it, which are those of no other node then.
    pub fn seed(&mut self, seed: u64) {
        self.prng = Prng::new(seed);
    }

    /// Begins to work for a request. `from` is the context that came with it: whoever sent that has decided whether
    /// it is sampled.
    pub fn request(&mut self, now: Instant, name: &'static str, from: Option<Context>) -> Open {
        self.counts.requests += 1;
        let is_wanted = match from {
            Some(from) => from.is_sampled,
            None => self.sampler.draws(&mut self.prng),
        };
        let is_sampled = is_wanted && self.sampler.has_room(now);
        self.counts.sampled += u64::from(is_sampled);
        self.counts.over_rate += u64::from(is_wanted && !is_sampled);
        let trace = match from {
            Some(from) => from.trace,
            None => self.new_trace(),
        };
        let context = Context {
            trace,
            span: self.new_span(),
            is_sampled,
        };
        let parent = from.map(|from| from.span);
        self.open(now, name, Kind::Server, (context, parent), true)
    }

    /// Begins a part of something that has begun here or on another node.
    pub fn begin(&mut self, now: Instant, name: &'static str, kind: Kind, of: Context) -> Open {
        let context = Context {
            span: self.new_span(),
            ..of
        };
        self.open(now, name, kind, (context, Some(of.span)), false)
    }

    fn open(
        &mut self,
        now: Instant,
        name: &'static str,
        kind: Kind,
        (context, parent): (Context, Option<SpanId>),
        is_request: bool,
    ) -> Open {
        let mut open = Open {
            context,
            parent,
            name,
            kind,
            start: now,
            place: NOWHERE,
            is_request,
        };
        if context.is_sampled {
            self.maybe_end_lost(now);
            open.place = self.places.begin(&open);
        }
        open
    }

    pub fn set(&mut self, open: &Open, name: &'static str, value: impl Into<Value>) {
        if let Some(span) = self.places.get_mut(open) {
            // A few are enough to tell what it was about.
            let _ = span.attributes.push((name, value.into()));
        }
    }

    pub fn note(&mut self, now: Instant, open: &Open, name: &'static str) {
        if let Some(span) = self.places.get_mut(open) {
            // The first ones tell how it began to go wrong.
            let _ = span.events.push(Event { at: now, name });
        }
    }

    /// It was caused by that span, too, without being a part of it.
    pub fn follow(&mut self, open: &Open, other: Context) {
        if let Some(span) = self.places.get_mut(open) {
            span.follows = Some((other.trace, other.span));
        }
    }

    pub fn end(&mut self, now: Instant, open: Open) {
        self.finish(now, open, None);
    }

    pub fn fail(&mut self, now: Instant, open: Open, error: fmt::Arguments<'_>) {
        self.finish(now, open, Some(error));
    }

    fn finish(&mut self, now: Instant, open: Open, error: Option<fmt::Arguments<'_>>) {
        let is_slow = (open.is_request || open.context.is_sampled)
            && self.time(open.name, now.since(open.start));
        let kept = match error {
            _ if open.context.is_sampled => Kept::Sampled,
            _ if !open.is_request => return,
            Some(_) => Kept::Failed,
            None if is_slow => Kept::Slow,
            None => return,
        };
        let span = match kept {
            Kept::Sampled => self.places.end(&open),
            _ if self.sampler.has_room(now) => Some(self.places.add(&open, kept)),
            _ => None,
        };
        let Some(span) = span else {
            return;
        };
        match kept {
            Kept::Sampled => {}
            Kept::Failed => self.counts.failed += 1,
            Kept::Slow => self.counts.slow += 1,
        }
        span.end = now;
        if let Some(error) = error {
            span.error = Some(Text::format(error));
        }
        self.written += 1;
    }

    /// Says whether that is slow for its name.
    fn time(&mut self, name: &'static str, taken: Duration) -> bool {
        if let Some(latency) = self.latencies.iter_mut().find(|it| it.name == name) {
            return latency.add(taken);
        }
        if self.latencies.len() == SPAN_NAMES_MAX {
            self.nameless += 1;
            return false;
        }
        let mut latency = Latency::new(name);
        latency.add(taken);
        self.latencies.push(latency);
        false
    }

    /// Makes room in a full pool.
    fn maybe_end_lost(&mut self, now: Instant) {
        if !self.places.is_full() || now < self.look_for_lost_at {
            return;
        }
        self.look_for_lost_at = now + LOST_PERIOD;
        for _ in 0..LOST_A_TIME {
            let is_lost = |span: &Span| span.start + LOST_AFTER <= now;
            let Some(span) = self.places.end_one(is_lost) else {
                break;
            };
            span.end = now;
            span.error = Some(Text::cut_from("never ended"));
            self.counts.lost += 1;
            self.written += 1;
        }
    }

    /// Those that have ended and are still here, oldest first, with the number of the first one.
    pub fn ended(&self) -> (u64, impl DoubleEndedIterator<Item = &Span>) {
        let ended = self.places.ended();
        (self.written - ended.len() as u64, ended)
    }

    /// Those that have ended, from that number on.
    pub fn ended_from(&self, number: u64) -> impl Iterator<Item = (u64, &Span)> {
        let (first, ended) = self.ended();
        (first..)
            .zip(ended)
            .skip(number.saturating_sub(first) as usize)
    }

    /// How many have ended since boot: the number of the next one.
    pub const fn written(&self) -> u64 {
        self.written
    }

    /// Those that go on; their end is their start.
    pub fn live(&self) -> impl Iterator<Item = &Span> {
        self.places.live()
    }

    pub fn latencies(&self) -> &[Latency] {
        &self.latencies
    }

    pub const fn counts(&self) -> &Counts {
        &self.counts
    }

    /// Until the next call, all that is done is done for that: what is begun for others, and log records.
    pub const fn work_on(&mut self, context: Option<Context>) {
        self.at_work = context;
    }

    pub const fn at_work(&self) -> Option<Context> {
        self.at_work
    }

    /// To which trace log records belong.
    pub fn log_trace(&self) -> Option<TraceId> {
        let sampled = self.at_work.filter(|context| context.is_sampled);
        sampled.map(|context| context.trace)
    }

    /// Begins something that is done for a part of a trace, or else for nothing that is known.
    pub fn begin_for(&mut self, now: Instant, name: &'static str, cause: Option<Context>) -> Open {
        match cause {
            Some(cause) => self.begin(now, name, Kind::Internal, cause),
            None => self.request(now, name, None),
        }
    }

    /// Remembers what came with a trace and has to be passed on.
    pub fn keep_state(&mut self, trace: TraceId, state: &[u8]) {
        let state = core::str::from_utf8(state).unwrap_or_default();
        if state.is_empty() || state.len() > TRACE_STATE_BYTES {
            return;
        }
        if self.states.len() == TRACE_STATES_MAX {
            self.states.pop_front();
        }
        self.states.push_back((trace, Text::cut_from(state)));
    }

    /// Header lines for a request to others that is done for that span.
    pub fn headers(&self, context: Context) -> String {
        let mut states = self.states.iter().rev();
        match states.find(|(trace, _)| *trace == context.trace) {
            Some((_, state)) => format!("traceparent: {context}\r\ntracestate: {state}\r\n"),
            None => format!("traceparent: {context}\r\n"),
        }
    }

    pub fn visit_usages(&self, visit: &mut dyn FnMut(&Usage)) {
        self.places.visit_usages(visit);
        visit(&usage!(TRACE_STATES_MAX, used: self.states.len()).ring());
        visit(&usage!(SPAN_NAMES_MAX, used: self.latencies.len(), refused: self.nameless));
    }

    fn new_trace(&mut self) -> TraceId {
        loop {
            let mut bytes = [0; 16];
            self.prng.fill(&mut bytes);
            if let Some(trace) = TraceId::new(bytes) {
                return trace;
            }
        }
    }

    fn new_span(&mut self) -> SpanId {
        loop {
            if let Some(span) = SpanId::new(self.prng.next_u64().to_be_bytes()) {
                return span;
            }
        }
    }
}

impl Open {
    pub(super) fn span(&self, kept: Kept) -> Span {
        Span {
            context: self.context,
            parent: self.parent,
            follows: None,
            name: self.name,
            kind: self.kind,
            start: self.start,
            end: self.start,
            attributes: FixedVec::new(),
            events: FixedVec::new(),
            error: None,
            kept,
            is_request: self.is_request,
        }
    }

    /// Makes another span this one.
    pub(super) fn write(&self, kept: Kept, span: &mut Span) {
        span.context = self.context;
        span.parent = self.parent;
        span.follows = None;
        span.name = self.name;
        span.kind = self.kind;
        (span.start, span.end) = (self.start, self.start);
        span.attributes.clear();
        span.events.clear();
        span.error = None;
        span.kept = kept;
        span.is_request = self.is_request;
    }
}
