//! The recorder: spans that go on, and the latest that have ended.
//!
//! Whoever begins a span keeps an `Open` and gives it back at the end. All that a request outside of the sample costs is
//! in there, so it takes no place in the pool.
//! Invariant: beginning and ending a span allocates nothing.

use super::latency::SpanLatency;
use super::pool::{NO_SLOT, SpanPool};
use super::sampler::TraceSampler;
use super::{
    AttributeValue, RetentionReason, Span, SpanEvent, SpanId, SpanKind, TraceContext, TraceId,
};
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
const LOST_SCAN_INTERVAL: Duration = Duration::from_secs(1);
const LOST_PER_SCAN: usize = 32;

/// A span that has begun, in the hands of whoever ends it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct OpenSpan {
    pub(super) context: TraceContext,
    parent: Option<SpanId>,
    name: &'static str,
    kind: SpanKind,
    start: Instant,
    /// Where it is recorded.
    pub(super) slot: u32,
    /// The first of its trace here, which is kept if it fails or is slow.
    is_request: bool,
}

impl OpenSpan {
    /// For whatever is done for it.
    pub const fn context(&self) -> TraceContext {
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

pub struct SpanRecorder {
    pool: SpanPool,
    /// Of traces that came from elsewhere, for whom they reach next.
    states: VecDeque<(TraceId, Text<TRACE_STATE_BYTES>)>,
    /// Of all that have ended since boot.
    written: u64,
    latencies: Vec<SpanLatency>,
    /// Spans whose names found no place there.
    untracked: u64,
    pub sampler: TraceSampler,
    counts: Counts,
    prng: Prng,
    next_lost_scan: Instant,
    /// What log records are about that are written now.
    current: Option<TraceContext>,
}

impl SpanRecorder {
    /// Takes all the memory that it will ever use.
    pub fn new(seed: u64) -> Self {
        Self {
            pool: SpanPool::default(),
            states: VecDeque::with_capacity(TRACE_STATES_MAX),
            written: 0,
            latencies: Vec::with_capacity(SPAN_NAMES_MAX),
            untracked: 0,
            sampler: TraceSampler::default(),
            counts: Counts::default(),
            prng: Prng::new(seed),
            next_lost_scan: Instant::ZERO,
            current: None,
        }
    }

    /// The numbers of traces follow from it, which are those of no other node then.
    pub fn seed(&mut self, seed: u64) {
        self.prng = Prng::new(seed);
    }

    /// Begins to work for a request. `from` is the context that came with it: whoever sent that has decided whether
    /// it is sampled.
    pub fn request(
        &mut self,
        now: Instant,
        name: &'static str,
        from: Option<TraceContext>,
    ) -> OpenSpan {
        self.counts.requests += 1;
        let is_wanted = match from {
            Some(from) => from.is_sampled,
            None => self.sampler.should_sample(&mut self.prng),
        };
        let is_sampled = is_wanted && self.sampler.try_acquire(now);
        self.counts.sampled += u64::from(is_sampled);
        self.counts.over_rate += u64::from(is_wanted && !is_sampled);
        let trace = match from {
            Some(from) => from.trace,
            None => self.new_trace(),
        };
        let context = TraceContext {
            trace,
            span: self.new_span(),
            is_sampled,
        };
        let parent = from.map(|from| from.span);
        self.open(now, name, SpanKind::Server, (context, parent), true)
    }

    /// Begins a part of something that has begun here or on another node.
    pub fn begin(
        &mut self,
        now: Instant,
        name: &'static str,
        kind: SpanKind,
        of: TraceContext,
    ) -> OpenSpan {
        let context = TraceContext {
            span: self.new_span(),
            ..of
        };
        self.open(now, name, kind, (context, Some(of.span)), false)
    }

    fn open(
        &mut self,
        now: Instant,
        name: &'static str,
        kind: SpanKind,
        (context, parent): (TraceContext, Option<SpanId>),
        is_request: bool,
    ) -> OpenSpan {
        let mut open = OpenSpan {
            context,
            parent,
            name,
            kind,
            start: now,
            slot: NO_SLOT,
            is_request,
        };
        if context.is_sampled {
            self.maybe_end_lost(now);
            open.slot = self.pool.begin(&open);
        }
        open
    }

    pub fn set_attribute(
        &mut self,
        open: &OpenSpan,
        name: &'static str,
        value: impl Into<AttributeValue>,
    ) {
        if let Some(span) = self.pool.get_mut(open) {
            // A few are enough to tell what it was about.
            let _ = span.attributes.push((name, value.into()));
        }
    }

    pub fn add_event(&mut self, now: Instant, open: &OpenSpan, name: &'static str) {
        if let Some(span) = self.pool.get_mut(open) {
            // The first ones tell how it began to go wrong.
            let _ = span.events.push(SpanEvent { at: now, name });
        }
    }

    /// It was caused by that span, too, without being a part of it.
    pub fn follows_from(&mut self, open: &OpenSpan, other: TraceContext) {
        if let Some(span) = self.pool.get_mut(open) {
            span.follows = Some((other.trace, other.span));
        }
    }

    pub fn end(&mut self, now: Instant, open: OpenSpan) {
        self.finish(now, open, None);
    }

    pub fn fail(&mut self, now: Instant, open: OpenSpan, error: fmt::Arguments<'_>) {
        self.finish(now, open, Some(error));
    }

    fn finish(&mut self, now: Instant, open: OpenSpan, error: Option<fmt::Arguments<'_>>) {
        let is_slow = (open.is_request || open.context.is_sampled)
            && self.record_latency(open.name, now.since(open.start));
        let retention = match error {
            _ if open.context.is_sampled => RetentionReason::Sampled,
            _ if !open.is_request => return,
            Some(_) => RetentionReason::Failed,
            None if is_slow => RetentionReason::Slow,
            None => return,
        };
        let span = match retention {
            RetentionReason::Sampled => self.pool.end(&open),
            _ if self.sampler.try_acquire(now) => Some(self.pool.add(&open, retention)),
            _ => None,
        };
        let Some(span) = span else {
            return;
        };
        match retention {
            RetentionReason::Sampled => {}
            RetentionReason::Failed => self.counts.failed += 1,
            RetentionReason::Slow => self.counts.slow += 1,
        }
        span.end = now;
        if let Some(error) = error {
            span.error = Some(Text::format(error));
        }
        self.written += 1;
    }

    /// Says whether that is slow for its name.
    fn record_latency(&mut self, name: &'static str, duration: Duration) -> bool {
        if let Some(latency) = self.latencies.iter_mut().find(|it| it.name == name) {
            return latency.add(duration);
        }
        if self.latencies.len() == SPAN_NAMES_MAX {
            self.untracked += 1;
            return false;
        }
        let mut latency = SpanLatency::new(name);
        latency.add(duration);
        self.latencies.push(latency);
        false
    }

    /// Makes room in a full pool.
    fn maybe_end_lost(&mut self, now: Instant) {
        if !self.pool.is_full() || now < self.next_lost_scan {
            return;
        }
        self.next_lost_scan = now + LOST_SCAN_INTERVAL;
        for _ in 0..LOST_PER_SCAN {
            let is_lost = |span: &Span| span.start + LOST_AFTER <= now;
            let Some(span) = self.pool.end_matching(is_lost) else {
                break;
            };
            span.end = now;
            span.error = Some(Text::truncated("never ended"));
            self.counts.lost += 1;
            self.written += 1;
        }
    }

    /// Those that have ended and are still here, oldest first, with the number of the first one.
    pub fn ended(&self) -> (u64, impl DoubleEndedIterator<Item = &Span>) {
        let ended = self.pool.ended();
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
        self.pool.live()
    }

    pub fn latencies(&self) -> &[SpanLatency] {
        &self.latencies
    }

    pub const fn counts(&self) -> &Counts {
        &self.counts
    }

    /// Until the next call, all that is done is done for that: what is begun for others, and log records.
    pub const fn set_current(&mut self, context: Option<TraceContext>) {
        self.current = context;
    }

    pub const fn current(&self) -> Option<TraceContext> {
        self.current
    }

    /// To which trace log records belong.
    pub fn log_trace(&self) -> Option<TraceId> {
        let sampled = self.current.filter(|context| context.is_sampled);
        sampled.map(|context| context.trace)
    }

    /// Begins something that is done for a part of a trace, or else for nothing that is known.
    pub fn begin_for(
        &mut self,
        now: Instant,
        name: &'static str,
        cause: Option<TraceContext>,
    ) -> OpenSpan {
        match cause {
            Some(cause) => self.begin(now, name, SpanKind::Internal, cause),
            None => self.request(now, name, None),
        }
    }

    /// Remembers what came with a trace and has to be passed on.
    pub fn store_state(&mut self, trace: TraceId, state: &[u8]) {
        let state = core::str::from_utf8(state).unwrap_or_default();
        if state.is_empty() || state.len() > TRACE_STATE_BYTES {
            return;
        }
        if self.states.len() == TRACE_STATES_MAX {
            self.states.pop_front();
        }
        self.states.push_back((trace, Text::truncated(state)));
    }

    /// Header lines for a request to others that is done for that span.
    pub fn headers(&self, context: TraceContext) -> String {
        let mut states = self.states.iter().rev();
        match states.find(|(trace, _)| *trace == context.trace) {
            Some((_, state)) => format!("traceparent: {context}\r\ntracestate: {state}\r\n"),
            None => format!("traceparent: {context}\r\n"),
        }
    }

    pub fn visit_usages(&self, visit: &mut dyn FnMut(&Usage)) {
        self.pool.visit_usages(visit);
        visit(&usage!(TRACE_STATES_MAX, used: self.states.len()).ring());
        visit(&usage!(SPAN_NAMES_MAX, used: self.latencies.len(), refused: self.untracked));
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

impl OpenSpan {
    pub(super) fn span(&self, retention: RetentionReason) -> Span {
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
            retention,
            is_request: self.is_request,
        }
    }

    /// Makes another span this one.
    pub(super) fn write(&self, retention: RetentionReason, span: &mut Span) {
        span.context = self.context;
        span.parent = self.parent;
        span.follows = None;
        span.name = self.name;
        span.kind = self.kind;
        (span.start, span.end) = (self.start, self.start);
        span.attributes.clear();
        span.events.clear();
        span.error = None;
        span.retention = retention;
        span.is_request = self.is_request;
    }
}
