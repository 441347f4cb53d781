//! The span recorder: live spans and the most recently ended ones.
//!
//! Beginning a span returns an `OpenSpan`, which the caller passes back to end it. The handle holds all state of an
//! unsampled request, which therefore needs no slot in the pool.
//! Invariant: beginning and ending a span allocates nothing.
//!
//! A span is over half a kilobyte, most of it unused. It is therefore never copied, and only the used fields are
//! written.

use super::share::{SHARES, TraceShare};
use super::{
    AttributeValue, RetentionReason, SPAN_NAMES_MAX, SPANS_FINISHED_MAX, SPANS_MAX, Span,
    SpanEvent, SpanId, SpanKind, TRACE_STATE_BYTES, TRACE_STATES_MAX, TraceContext, TraceId,
};
use crate::fixed::{Text, Vec as FixedVec};
use crate::histogram::Histogram;
use crate::metric::Usage;
use crate::prng::Prng;
use crate::time::{Duration, Instant};
use crate::token_bucket::TokenBucket;
use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

/// The age at which a live span is considered lost, meaning that its handle was leaked. Lost spans are ended when the
/// pool is full.
const LOST_AFTER: Duration = Duration::from_secs(60);
/// The minimum interval between scans for lost spans.
const LOST_SCAN_INTERVAL: Duration = Duration::from_secs(1);
const LOST_PER_SCAN: usize = 32;

const SLOTS: usize = SPANS_MAX + SPANS_FINISHED_MAX;

/// The slot of a span that is not recorded.
pub(crate) const NO_SLOT: u32 = u32::MAX;

const PERCENT: u8 = 10;
/// The sampling rate limit of each share. At ten spans per trace, one busy share retains about the last 30 seconds.
const TRACES_PER_SECOND: u64 = 8;
/// The burst size of the rate limit. It is large enough for a manual experiment to be traced completely.
const BURST: u64 = 64;
/// A share other than the node's gets no further trace while it has this many live spans.
const LIVE_PER_SHARE: usize = SPANS_MAX / 8;

/// The threshold above which a span counts as slow is recomputed after this many samples.
const SAMPLES: u64 = 128;
/// The quantile above which a span is slow.
const SLOW_PER_MILLE: u64 = 990;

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
    /// Whether this is the first span of its trace on this node. Such a span is retained if it fails or is slow.
    is_request: bool,
}

impl OpenSpan {
    /// The context to pass to child spans.
    pub const fn context(&self) -> TraceContext {
        self.context
    }

    pub const fn started_at(&self) -> Instant {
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
        /// Requests that were not sampled, but were recorded anyway because they failed.
        failed,
        /// Requests that were not sampled, but were recorded anyway because they were slow.
        slow,
        /// Spans reclaimed because they were never ended.
        lost,
    }
}

pub struct SpanRecorder {
    pool: SpanPool,
    /// The `tracestate` of incoming traces, to be propagated downstream.
    states: VecDeque<(TraceId, Text<TRACE_STATE_BYTES>)>,
    latencies: Vec<SpanLatency>,
    /// The number of spans whose latency was not recorded because `latencies` had no room for their name.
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
    pub fn reseed(&mut self, seed: u64) {
        self.prng = Prng::new(seed);
    }

    /// Begins the span of a request to the node itself. If the request carries a trace context (`from`), the sender's
    /// sampling decision applies, within the rate limit.
    pub fn begin_request(
        &mut self,
        now: Instant,
        name: &'static str,
        from: Option<TraceContext>,
    ) -> OpenSpan {
        let share = from.map_or(TraceShare::NODE, |_| TraceShare::API_CLIENTS);
        self.begin_charged(now, name, from, share)
    }

    /// Like `begin_request`, for a request to an application. The share of `from` is charged for it.
    pub fn begin_application_request(
        &mut self,
        now: Instant,
        name: &'static str,
        from: Option<TraceContext>,
    ) -> OpenSpan {
        let share = from.map_or(TraceShare::APPLICATIONS, |it| it.share);
        self.begin_charged(now, name, from, share)
    }

    fn begin_charged(
        &mut self,
        now: Instant,
        name: &'static str,
        from: Option<TraceContext>,
        share: TraceShare,
    ) -> OpenSpan {
        self.counts.requests += 1;
        let is_wanted = match from {
            Some(from) => from.is_sampled,
            None => self.sampler.should_sample(&mut self.prng),
        };
        let is_sampled =
            is_wanted && self.pool.has_room(share) && self.sampler.try_acquire(now, share);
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
            share,
        };
        let parent = from.map(|from| from.span);
        self.open(now, name, SpanKind::Server, context, parent, true)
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
        self.open(now, name, kind, context, Some(of.span), false)
    }

    fn open(
        &mut self,
        now: Instant,
        name: &'static str,
        kind: SpanKind,
        context: TraceContext,
        parent: Option<SpanId>,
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
            span.set_attribute(name, value.into());
        }
    }

    /// Gives an attribute to an unsampled request that has just ended, if it was kept because it failed or was slow.
    pub fn describe_if_kept(&mut self, open: &OpenSpan, name: &'static str, value: &str) {
        if !open.context.is_sampled
            && let Some(last) = self.pool.ended.back()
            && let (span, _) = &mut self.pool.spans[last.slot as usize]
            && span.context == open.context
        {
            span.set_attribute(name, value.into());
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

    /// Ends or fails a span. Returns it if it is kept, so that only such a span costs the work of describing it.
    pub fn conclude(
        &mut self,
        now: Instant,
        open: OpenSpan,
        error: Option<&str>,
    ) -> Option<&mut Span> {
        match error {
            Some(error) => self.finish(now, open, Some(format_args!("{error}"))),
            None => self.finish(now, open, None),
        }
    }

    fn finish(
        &mut self,
        now: Instant,
        open: OpenSpan,
        error: Option<fmt::Arguments<'_>>,
    ) -> Option<&mut Span> {
        let is_slow = (open.is_request || open.context.is_sampled)
            && self.record_latency(open.name, now.since(open.start));
        let retention = match error {
            _ if open.context.is_sampled => RetentionReason::Sampled,
            _ if !open.is_request => return None,
            Some(_) => RetentionReason::Failed,
            None if is_slow => RetentionReason::Slow,
            None => return None,
        };
        let span = match retention {
            RetentionReason::Sampled => self.pool.end(&open)?,
            _ if self.sampler.try_acquire(now, open.context.share) => {
                self.pool.add(&open, retention)
            }
            _ => return None,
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
        Some(span)
    }

    /// Records a span's duration. Returns whether the span was slow compared with others of the same name.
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
        }
    }

    /// Returns the ended spans that are still stored, oldest first, along with the sequence number of the first one.
    pub fn ended_spans(&self) -> (u64, impl DoubleEndedIterator<Item = &Span>) {
        let first = self.pool.ended.front().map_or(0, |it| it.number);
        (first, self.pool.ended())
    }

    /// Returns the ended spans whose sequence number is at least `number`. Evicted spans leave gaps.
    pub fn ended_spans_from(&self, number: u64) -> impl Iterator<Item = (u64, &Span)> {
        let skipped = self.pool.ended.partition_point(|it| it.number < number);
        let ended = self.pool.ended.range(skipped..);
        ended.map(|it| (it.number, &self.pool.spans[it.slot as usize].0))
    }

    /// The number of ended spans recorded since boot, which is the next sequence number.
    pub const fn ended_count(&self) -> u64 {
        self.pool.written
    }

    /// Returns the spans that have not ended yet. Their `end` equals their `start`.
    pub fn live_spans(&self) -> impl Iterator<Item = &Span> {
        self.pool.live()
    }

    pub fn latencies(&self) -> &[SpanLatency] {
        &self.latencies
    }

    pub const fn counts(&self) -> &Counts {
        &self.counts
    }

    /// Sets the current trace context. Outgoing work and log records are attributed to it until the next call.
    pub const fn set_current_context(&mut self, context: Option<TraceContext>) {
        self.current = context;
    }

    pub const fn current_context(&self) -> Option<TraceContext> {
        self.current
    }

    /// The trace ID for log records, if the current context is sampled.
    pub fn sampled_trace_id(&self) -> Option<TraceId> {
        let sampled = self.current.filter(|context| context.is_sampled);
        sampled.map(|context| context.trace)
    }

    /// Begins a child span of `cause`, or a new trace if there is none.
    pub fn begin_child_or_root(
        &mut self,
        now: Instant,
        name: &'static str,
        cause: Option<TraceContext>,
    ) -> OpenSpan {
        match cause {
            Some(cause) => self.begin(now, name, SpanKind::Internal, cause),
            None => self.begin_request(now, name, None),
        }
    }

    /// Stores the `tracestate` of an incoming trace for propagation.
    pub fn store_tracestate(&mut self, trace: TraceId, state: &[u8]) {
        let state = core::str::from_utf8(state).unwrap_or_default();
        if state.is_empty() || state.len() > TRACE_STATE_BYTES {
            return;
        }
        if self.states.len() == TRACE_STATES_MAX {
            self.states.pop_front();
        }
        self.states.push_back((trace, Text::truncated(state)));
    }

    /// Returns the header lines that propagate `context` in an outgoing request.
    pub fn headers(&self, context: TraceContext) -> String {
        let mut states = self.states.iter().rev();
        match states.find(|(trace, _)| *trace == context.trace) {
            Some((_, state)) => format!("traceparent: {context}\r\ntracestate: {state}\r\n"),
            None => format!("traceparent: {context}\r\n"),
        }
    }

    pub fn visit_usages(&self, visit: &mut dyn FnMut(&Usage)) {
        self.pool.visit_usages(visit);
        visit(&usage!(TRACE_STATES_MAX, used: self.states.len()).evicting());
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
        span.start = self.start;
        span.end = self.start;
        span.attributes.clear();
        span.events.clear();
        span.error = None;
        span.retention = retention;
        span.is_request = self.is_request;
    }
}

struct EndedSpan {
    /// The sequence number.
    number: u64,
    slot: u32,
    share: TraceShare,
}

pub(crate) struct SpanPool {
    spans: Vec<(Span, bool)>,
    free: Vec<u32>,
    /// The ended spans, oldest first.
    ended: VecDeque<EndedSpan>,
    ended_by_share: [usize; SHARES],
    /// The number of spans that have ended since boot.
    written: u64,
    live: usize,
    live_by_share: [usize; SHARES],
    high_water: usize,
    refused: u64,
}

impl Default for SpanPool {
    /// Allocates the full capacity up front.
    fn default() -> Self {
        Self {
            spans: Vec::with_capacity(SLOTS),
            free: Vec::with_capacity(SLOTS),
            ended: VecDeque::with_capacity(SPANS_FINISHED_MAX),
            ended_by_share: [0; SHARES],
            written: 0,
            live: 0,
            live_by_share: [0; SHARES],
            high_water: 0,
            refused: 0,
        }
    }
}

impl SpanPool {
    /// Stores a live span and returns its slot, or `NO_SLOT` if the pool is full.
    pub(crate) fn begin(&mut self, open: &OpenSpan) -> u32 {
        if self.is_full() {
            self.refused += 1;
            return NO_SLOT;
        }
        let slot = self.allocate(open, RetentionReason::Sampled);
        self.spans[slot as usize].1 = true;
        self.live += 1;
        self.live_by_share[open.context.share.index()] += 1;
        self.high_water = self.high_water.max(self.live);
        slot
    }

    fn allocate(&mut self, open: &OpenSpan, retention: RetentionReason) -> u32 {
        let free = self.free.pop();
        if free.is_none() && self.spans.len() < SLOTS {
            self.spans.push((open.span(retention), false));
            return self.spans.len() as u32 - 1;
        }
        let slot = free.or_else(|| self.evict()).unwrap_or_default();
        open.write(retention, &mut self.spans[slot as usize].0);
        slot
    }

    pub(crate) const fn is_full(&self) -> bool {
        self.live == SPANS_MAX
    }

    fn has_room(&self, share: TraceShare) -> bool {
        share == TraceShare::NODE || self.live_by_share[share.index()] < LIVE_PER_SHARE
    }

    /// Returns the span if it is still live.
    pub(crate) fn get_mut(&mut self, open: &OpenSpan) -> Option<&mut Span> {
        let (span, is_live) = self.spans.get_mut(open.slot as usize)?;
        (*is_live && span.context.span == open.context.span).then_some(span)
    }

    /// Ends a span and appends it to the ended spans.
    pub(crate) fn end(&mut self, open: &OpenSpan) -> Option<&mut Span> {
        self.get_mut(open)?;
        Some(self.end_at(open.slot))
    }

    /// Ends the first live span that matches `predicate`. This is used for spans whose handle was lost.
    pub(crate) fn end_matching(&mut self, predicate: impl Fn(&Span) -> bool) -> Option<&mut Span> {
        let mut spans = self.spans.iter();
        let slot = spans.position(|(span, is_live)| *is_live && predicate(span))?;
        Some(self.end_at(slot as u32))
    }

    fn end_at(&mut self, slot: u32) -> &mut Span {
        let (span, is_live) = &mut self.spans[slot as usize];
        *is_live = false;
        self.live -= 1;
        self.live_by_share[span.context.share.index()] -= 1;
        self.push_ended(slot)
    }

    /// Adds an ended span that was not recorded while it was live.
    pub(crate) fn add(&mut self, open: &OpenSpan, retention: RetentionReason) -> &mut Span {
        let slot = self.allocate(open, retention);
        self.push_ended(slot)
    }

    fn push_ended(&mut self, slot: u32) -> &mut Span {
        if self.ended.len() == SPANS_FINISHED_MAX {
            let evicted = self.evict();
            self.free.extend(evicted);
        }

        let span = &mut self.spans[slot as usize].0;
        let share = span.context.share;
        let number = self.written;
        self.ended.push_back(EndedSpan {
            number,
            slot,
            share,
        });
        self.ended_by_share[share.index()] += 1;
        self.written += 1;
        span
    }

    /// Removes the oldest ended span of the share that has the most, and returns its slot.
    fn evict(&mut self) -> Option<u32> {
        let count = |it: &EndedSpan| self.ended_by_share[it.share.index()];
        let evicted = if count(self.ended.front()?) > SPANS_FINISHED_MAX / 2 {
            self.ended.pop_front()?
        } else {
            let most = *self.ended_by_share.iter().max()?;
            let index = self.ended.iter().position(|it| count(it) == most)?;
            self.ended.remove(index)?
        };
        self.ended_by_share[evicted.share.index()] -= 1;
        Some(evicted.slot)
    }

    pub(crate) fn live(&self) -> impl Iterator<Item = &Span> {
        let live = self.spans.iter().filter(|(_, is_live)| *is_live);
        live.map(|(span, _)| span)
    }

    pub(crate) fn ended(&self) -> impl DoubleEndedIterator<Item = &Span> {
        self.ended.iter().map(|it| &self.spans[it.slot as usize].0)
    }

    pub(crate) fn visit_usages(&self, visit: &mut dyn FnMut(&Usage)) {
        let live = Usage::of("SPANS_MAX", SPANS_MAX).used(self.live as u64);
        visit(
            &live
                .high_water(self.high_water as u64)
                .refused(self.refused),
        );
        visit(&usage!(SPANS_FINISHED_MAX, used: self.ended.len()).evicting());
    }
}

pub struct TraceSampler {
    percent: u8,
    buckets: [TokenBucket; SHARES],
}

impl Default for TraceSampler {
    fn default() -> Self {
        Self {
            percent: PERCENT,
            buckets: [const { TokenBucket::new(TRACES_PER_SECOND, BURST) }; SHARES],
        }
    }
}

impl TraceSampler {
    pub const fn percent(&self) -> u8 {
        self.percent
    }

    pub fn set_percent(&mut self, percent: u8) {
        self.percent = percent.min(100);
    }

    /// The sustained rate of recorded traces of each share, after the initial burst.
    pub const fn traces_per_second(&self) -> u64 {
        self.buckets[0].rate_per_s()
    }

    pub(super) fn should_sample(&self, prng: &mut Prng) -> bool {
        prng.below(100) < self.percent.into()
    }

    pub(super) fn try_acquire(&mut self, now: Instant, share: TraceShare) -> bool {
        self.buckets[share.index()].take(now, 1).is_ok()
    }
}

pub struct SpanLatency {
    pub name: &'static str,
    pub times: Histogram,
    count: u64,
    slow_threshold: Option<Duration>,
}

impl SpanLatency {
    pub(crate) fn new(name: &'static str) -> Self {
        Self {
            name,
            times: Histogram::default(),
            count: 0,
            slow_threshold: None,
        }
    }

    /// Records a duration; returns whether it is slow compared with earlier ones.
    pub(crate) fn add(&mut self, duration: Duration) -> bool {
        let is_slow = self
            .slow_threshold
            .is_some_and(|threshold| duration > threshold);
        self.times.add(duration);
        self.count += 1;
        if self.count.is_multiple_of(SAMPLES) {
            self.slow_threshold = self.times.quantile_per_mille(SLOW_PER_MILLE);
        }
        is_slow
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_outliers_are_slow() {
        let mut latency = SpanLatency::new("GET");
        let fast = Duration::from_micros(10);
        assert!(!latency.add(Duration::from_secs(1)), "nothing is known yet");
        (0..10 * SAMPLES).for_each(|_| assert!(!latency.add(fast)));
        assert!(latency.add(Duration::from_millis(1)));
    }
}
