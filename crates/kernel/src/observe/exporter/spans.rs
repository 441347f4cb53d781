//! Sends ended spans to an OpenTelemetry collector (OTLP/HTTP), in batches.
//!
//! Invariant: every span before `next` has been accepted by the collector, rejected by it, or dropped.

use super::{Lookup, otlp};
use crate::clients::delivery::{DeliveryOutcome, HttpDelivery};
use crate::cluster::Cluster;
use crate::net::network::Network;
use crate::observe::protobuf::Writer;
use crate::subsystem::KernelContext;
use alloc::vec;
use rayos_base::fixed::Text;
use rayos_base::report::Report;
use rayos_base::span::SpanRecorder;
use rayos_base::time::{Duration, Instant};
use rayos_base::wall_clock::WallClock;
use rayos_http::{PostBody, Url};

const PATH: &str = "/v1/traces";
/// Longest wait for a batch to fill.
const BATCH_DELAY: Duration = Duration::from_secs(5);
const BATCH_SPANS: u64 = 256;
/// The size of a batch buffer. It fits a full batch of typical spans, or fewer spans if they are larger.
const BATCH_BYTES: usize = 64 * 1024;

counters! {
    /// Span export statistics.
    pub struct SpanCounters: "otlp_spans" {
        /// Spans accepted by the collector.
        delivered,
        /// Spans rejected by the collector.
        refused,
        /// Spans overwritten by newer ones before they could be delivered.
        dropped,
        /// Batches retried after a failed delivery.
        retried,
    }
}

#[derive(Default)]
pub(crate) struct SpanExport {
    url: Option<Url>,
    sender: HttpDelivery,
    pub counters: SpanCounters,
    /// The sequence number of the next span to export.
    next: u64,
    /// The sequence number after the last span of the batch that is being sent.
    in_flight_end: Option<u64>,
    /// The number of spans in that batch. Evicted spans leave gaps among their sequence numbers.
    in_flight_spans: u64,
    /// The time at which waiting spans are sent even if the batch is not full.
    due: Option<Instant>,
}

/// Parses a collector's URL, adding the default path if it has none.
pub(super) fn parse_url(text: &str) -> Result<Url, &'static str> {
    let mut url = Url::parse(text)?;
    if &*url.path == "/" {
        url.path = PATH.into();
    }
    Ok(url)
}

impl SpanExport {
    pub(crate) fn set_url(&mut self, url: Option<Url>, next: u64) {
        *self = Self {
            url,
            next,
            sender: HttpDelivery::default(),
            counters: self.counters.clone(),
            ..Self::default()
        };
    }

    pub(crate) fn step(&mut self, cx: &mut KernelContext) {
        let now = cx.now();
        if let Some(outcome) = self.sender.take_outcome(now) {
            self.on_outcome(outcome);
        }
        if self.url.is_none() || !self.is_due(now, cx.spans.ended_count()) {
            return;
        }
        // Wait for the wall clock: spans dated 1970 are useless.
        if cx.clock.at(now).is_none() {
            self.sender.last_error = Text::truncated("the time is unknown; see date");
            self.due = Some(now + BATCH_DELAY);
            return;
        }
        let mut body = vec![0; BATCH_BYTES];
        let instance = instance(cx);
        let bytes = self.begin_batch(&cx.spans, &cx.clock, &instance, &mut body);
        body.truncate(bytes);
        let request = PostBody {
            content_type: "application/x-protobuf",
            body: body.into(),
        };
        if let Some(url) = &self.url
            && let Some(outcome) = self.sender.post(cx, url, request)
        {
            self.on_outcome(outcome);
        }
    }

    /// Whether a batch is ready and may be sent.
    fn is_due(&mut self, now: Instant, written: u64) -> bool {
        let waiting = written - self.next;
        if waiting == 0 || self.in_flight_end.is_some() {
            self.due = None;
            return false;
        }
        let due = *self.due.get_or_insert(now + BATCH_DELAY);
        (now >= due || waiting >= BATCH_SPANS) && self.sender.may_post(now)
    }

    /// Encodes the next batch; returns its length.
    fn begin_batch(
        &mut self,
        spans: &SpanRecorder,
        clock: &WallClock,
        instance: &str,
        body: &mut [u8],
    ) -> usize {
        let (first, _) = spans.ended_spans();
        self.counters.dropped += first.saturating_sub(self.next);
        self.next = first.max(self.next);
        let mut out = Writer::new(body);
        let waiting = spans.ended_spans_from(self.next).map(|(_, span)| span);
        let batch = waiting.take(BATCH_SPANS as usize);
        let written = otlp::write_request(&mut out, instance, clock, batch).unwrap_or(0);
        invariant!(written > 0, "not even one span fits a batch");
        let sent = spans.ended_spans_from(self.next).take(written);
        self.in_flight_end = sent.last().map(|(number, _)| number + 1);
        self.in_flight_spans = written as u64;
        out.written().len()
    }

    fn on_outcome(&mut self, outcome: DeliveryOutcome) {
        let Some(end) = self.in_flight_end.take() else {
            return;
        };
        let counter = match outcome {
            DeliveryOutcome::Accepted => &mut self.counters.delivered,
            DeliveryOutcome::Rejected => &mut self.counters.refused,
            DeliveryOutcome::Retry => {
                self.counters.retried += 1;
                return;
            }
        };
        *counter += self.in_flight_spans;
        self.counters.dropped += end - self.next - self.in_flight_spans;
        self.next = end;
    }

    pub(crate) fn next_deadline(&self, cx: &KernelContext) -> Option<Instant> {
        self.url.as_ref()?;
        let has_more = self.in_flight_end.is_none() && self.next < cx.spans.ended_count();
        let post = self.sender.next_deadline(has_more)?;
        // If no batch deadline is set yet, tick at once to pick up the spans that have just ended.
        Some(self.due.map_or(Instant::ZERO, |due| due.max(post)))
    }

    pub(crate) fn show(&self, report: &mut Report) {
        let mut fields = report.fields("export");
        match &self.url {
            Some(url) => fields.value("url", format_args!("{url}")),
            None => fields.text("url", "none"),
        };
        fields.counters(&self.counters);
        if !self.sender.last_error.is_empty() {
            fields.text("problem", &self.sender.last_error);
        }
    }
}

/// This node's `service.instance.id`.
fn instance(cx: &KernelContext) -> Text<40> {
    if let Some(node) = cx.get::<Cluster>().node_id() {
        return Text::format(format_args!("node-{node}"));
    }
    let address = cx.get::<Network>().stack().first_address();
    address.map_or_else(Text::new, |(address, _)| {
        Text::format(format_args!("{address}"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use rayos_base::span::{SPANS_FINISHED_MAX, TraceContext};
    use rayos_base::wall_clock::TimeSource;
    use rayos_base::wall_time::WallTime;

    /// Records `count` finished spans. They are one second apart, so that all of them are sampled.
    fn end(spans: &mut SpanRecorder, count: u64) -> Instant {
        let header = b"00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
        let mut now = Instant::ZERO;
        for _ in 0..count {
            now = now + Duration::from_secs(1);
            let open = spans.begin_request(now, "GET", TraceContext::parse(header));
            spans.end(now, open);
        }
        now
    }

    fn begin_batch(export: &mut SpanExport, spans: &SpanRecorder) -> u64 {
        let mut clock = WallClock::default();
        clock.set(Instant::ZERO, WallTime::EARLIEST_PLAUSIBLE, TimeSource::Rtc);
        let mut body = vec![0; BATCH_BYTES];
        assert!(export.begin_batch(spans, &clock, "node-1", &mut body) > 0);
        export.in_flight_end.unwrap()
    }

    #[test]
    fn spans_are_batched_and_retried_until_accepted() {
        let mut export = SpanExport::default();
        let mut spans = SpanRecorder::new(1);
        let now = end(&mut spans, BATCH_SPANS + 2);
        assert!(export.is_due(now, spans.ended_count()));
        assert_eq!(begin_batch(&mut export, &spans), BATCH_SPANS);
        assert!(!export.is_due(now, spans.ended_count()));
        export.on_outcome(DeliveryOutcome::Retry);
        assert_eq!(begin_batch(&mut export, &spans), BATCH_SPANS);
        export.on_outcome(DeliveryOutcome::Accepted);
        // The last two spans wait for the batch to fill.
        assert!(!export.is_due(now, spans.ended_count()));
        assert!(export.is_due(now + BATCH_DELAY, spans.ended_count()));
        assert_eq!(begin_batch(&mut export, &spans), BATCH_SPANS + 2);
        export.on_outcome(DeliveryOutcome::Rejected);
        assert!(!export.is_due(now + BATCH_DELAY, spans.ended_count()));
        let expected = SpanCounters {
            delivered: BATCH_SPANS,
            refused: 2,
            dropped: 0,
            retried: 1,
        };
        assert_eq!(export.counters, expected);
    }

    #[test]
    fn overwritten_spans_are_counted_as_dropped() {
        let mut export = SpanExport::default();
        let mut spans = SpanRecorder::new(1);
        end(&mut spans, SPANS_FINISHED_MAX as u64 + 3);
        assert_eq!(begin_batch(&mut export, &spans), 3 + BATCH_SPANS);
        assert_eq!(export.counters.dropped, 3);
    }
}
