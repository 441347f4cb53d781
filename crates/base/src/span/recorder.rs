//! The span recorder: live spans and the most recently ended ones.
//!
//! Beginning a span returns an `OpenSpan`, which the caller passes back to end it. The handle holds all state of an
//! unsampled request, which therefore needs no slot in the pool.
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

/// When the pool is full, live spans older than this are considered lost.
const LOST_AFTER: Duration = Duration::from_secs(60);
/// The minimum interval between scans for lost spans.
const LOST_SCAN_INTERVAL: Duration = Duration::from_secs(1);
const LOST_PER_SCAN: usize = 32;

/// The handle of a live span, used to end it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct OpenSpan {
    pub(super) context: TraceContext,
    parent: Option<SpanId>,
    name: &'static str,
    kind: SpanKind,
    start: Instant,
    /// The span's slot in the pool, or `NO_SLOT`.
    pub(super) slot: u32,
    /// Whether this is the first span of its trace on this node, which is retained if it fails or is slow.
    is_request: bool,
}

impl OpenSpan {
    /// The context to pass to child spans.
    pub const fn context(&self) -> TraceContext {
        self.context
    }

    pub const fn start(&self) -> Instant {
        self.start
    }
}

counters! {
    /// Counters of traced requests and their spans.
    #[derive(Copy)]
    pub struct Counts: "traces" {
        /// Requests considered for tracing.
        requests,
        /// Requests whose traces are recorded.
        sampled,
        /// Requests not traced because the sampling rate limit was exceeded.
        over_rate,
        /// Unsampled requests whose span was kept because they failed.
        failed,
        /// Unsampled requests whose span was kept because they were slow.
        slow,
        /// Spans reclaimed because they were never ended.
        lost,
    }
}

pub struct SpanRecorder {
    pool: SpanPool,
    /// The `tracestate` of incoming traces, to be propagated downstream.
    states: VecDeque<(TraceId, Text<TRACE_STATE_BYTES>)>,
    /// Number of ended spans recorded since boot.
    written: u64,
    latencies: Vec<SpanLatency>,
    /// Spans whose names did not fit in `latencies`.
    untracked: u64,
    pub sampler: TraceSampler,
    counts: Counts,
    prng: Prng,
    next_lost_scan: Instant,
    /// The context to which new log records are attributed.
    current: Option<TraceContext>,
}

impl SpanRecorder {
    /// Allocates the full capacity up front.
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

    /// Reseeds the ID generator, so that trace IDs differ from those of other nodes.
    pub fn seed(&mut self, seed: u64) {
        self.prng = Prng::new(seed);
    }

    /// Begins the span of an incoming request. If it carries a context `from`, the sender's sampling decision applies.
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

    /// Begins a child of a local or remote span.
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
            // Excess attributes are dropped; a few are enough to identify the operation.
            let _ = span.attributes.push((name, value.into()));
        }
    }

    pub fn add_event(&mut self, now: Instant, open: &OpenSpan, name: &'static str) {
        if let Some(span) = self.pool.get_mut(open) {
            // Excess events are dropped; the first ones show how a problem began.
            let _ = span.events.push(SpanEvent { at: now, name });
        }
    }

    /// Adds a follows-from link to `other`.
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

    /// Records a duration; returns whether it is slow for this span name.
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

    /// Ends lost spans to free slots in a full pool.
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

    /// The retained ended spans, oldest first, with the sequence number of the first.
    pub fn ended(&self) -> (u64, impl DoubleEndedIterator<Item = &Span>) {
        let ended = self.pool.ended();
        (self.written - ended.len() as u64, ended)
    }

    /// The ended spans from sequence number `number` on.
    pub fn ended_from(&self, number: u64) -> impl Iterator<Item = (u64, &Span)> {
        let (first, ended) = self.ended();
        (first..)
            .zip(ended)
            .skip(number.saturating_sub(first) as usize)
    }

    /// The number of ended spans recorded since boot, which is the next sequence number.
    pub const fn written(&self) -> u64 {
        self.written
    }

    /// The live spans; their `end` equals their `start`.
    pub fn live(&self) -> impl Iterator<Item = &Span> {
        self.pool.live()
    }

    pub fn latencies(&self) -> &[SpanLatency] {
        &self.latencies
    }

    pub const fn counts(&self) -> &Counts {
        &self.counts
    }

    /// Sets the context to which outgoing work and log records are attributed until the next call.
    pub const fn set_current(&mut self, context: Option<TraceContext>) {
        self.current = context;
    }

    pub const fn current(&self) -> Option<TraceContext> {
        self.current
    }

    /// The trace ID for log records, if the current context is sampled.
    pub fn log_trace(&self) -> Option<TraceId> {
        let sampled = self.current.filter(|context| context.is_sampled);
        sampled.map(|context| context.trace)
    }

    /// Begins a child span of `cause`, or a new trace if there is none.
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

    /// Stores the `tracestate` of an incoming trace for propagation.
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

    /// The trace header lines for an outgoing request in `context`.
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

    /// Reinitialises `span` in place from this handle.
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
