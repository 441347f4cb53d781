//! Tests of the span recorder.

use super::*;
use std::vec::Vec;

fn at(micros: u64) -> Instant {
    Instant::ZERO + Duration::from_micros(micros)
}

fn sampling(percent: u8) -> SpanRecorder {
    let mut spans = SpanRecorder::new(1);
    spans.sampler.set_percent(percent);
    spans
}

fn names(spans: &SpanRecorder) -> Vec<(&'static str, RetentionReason)> {
    let ended = spans.ended_spans().1;
    ended.map(|span| (span.name, span.retention)).collect()
}

#[test]
fn child_spans_share_the_trace_and_name_their_parent() {
    let mut spans = sampling(100);
    let set = spans.begin_request(at(1), "SET", None);
    let forward = spans.begin(at(2), "forward", SpanKind::Client, set.context());
    spans.set_attribute(&forward, "node", 2);
    spans.add_event(at(3), &forward, "sent again");
    assert_eq!(spans.live_spans().count(), 2);
    spans.end(at(5), forward);
    spans.fail(at(6), set, format_args!("no leader"));
    let ended: Vec<_> = spans.ended_spans().1.collect();
    let [forward, set] = ended[..] else {
        panic!("{ended:?}")
    };
    assert_eq!(forward.context.trace, set.context.trace);
    assert_eq!((forward.parent, set.parent), (Some(set.context.span), None));
    assert_eq!(forward.duration(), Duration::from_micros(3));
    assert_eq!(forward.attributes[0], ("node", AttributeValue::Number(2)));
    assert_eq!(forward.events[0].at, at(3));
    assert_eq!(set.error.as_deref(), Some("no leader"));
}

#[test]
fn the_sampling_decision_of_the_sender_applies() {
    for (percent, header) in [(100, "00"), (0, "01")] {
        let mut spans = sampling(percent);
        let header = std::format!("00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-{header}");
        let from = TraceContext::parse(header.as_bytes()).unwrap();
        let open = spans.begin_request(at(1), "GET", Some(from));
        assert_eq!(open.context().trace, from.trace);
        assert_eq!(open.context().is_sampled, from.is_sampled);
        spans.end(at(2), open);
        assert_eq!(spans.ended_count(), u64::from(from.is_sampled));
    }
}

#[test]
fn unsampled_requests_are_retained_only_if_failed_or_slow() {
    let mut spans = sampling(0);
    for number in 0..1000 {
        let open = spans.begin_request(at(number * 10), "GET", None);
        let part = spans.begin(at(number * 10), "read", SpanKind::Internal, open.context());
        assert_eq!(spans.live_spans().count(), 0);
        spans.end(at(number * 10 + 1), part);
        spans.end(at(number * 10 + 1), open);
    }
    assert_eq!(names(&spans), []);
    let slow = spans.begin_request(at(20_000), "GET", None);
    spans.end(at(30_000), slow);
    let failed = spans.begin_request(at(30_000), "GET", None);
    spans.fail(at(30_001), failed, format_args!("no"));
    spans.describe_if_kept(&failed, "path", "/a");
    spans.describe_if_kept(&slow, "path", "/b");
    let (_, kept) = spans.ended_spans();
    assert!(kept.map(|it| it.attributes.len()).eq([0, 1]));
    assert_eq!(
        names(&spans),
        [
            ("GET", RetentionReason::Slow),
            ("GET", RetentionReason::Failed)
        ]
    );
    assert_eq!(spans.latencies()[0].times.count(), 1002);
}

#[test]
fn about_a_tenth_is_sampled_unless_there_are_too_many() {
    let mut spans = SpanRecorder::new(1);
    let mut run = |count: u64, interval: u64, start: u64| {
        let before = spans.counts().sampled;
        for number in 0..count {
            let now = Instant::ZERO + Duration::from_millis(start + number * interval);
            let open = spans.begin_request(now, "GET", None);
            spans.end(now, open);
        }
        spans.counts().sampled - before
    };
    let slowly = run(2000, 100, 0);
    assert!((150..250).contains(&slowly), "{slowly}");
    // 1000 requests per second for 10 seconds.
    let fast = run(10_000, 1, 1_000_000);
    assert!((100..=64 + 80).contains(&fast), "{fast}");
    assert!(spans.counts().over_rate > 500);
}

#[test]
fn a_full_pool_rejects_spans_until_lost_ones_expire() {
    let mut spans = sampling(100);
    let first = spans.begin_request(at(0), "watch", None);
    for _ in 1..SPANS_MAX + 5 {
        spans.begin(at(0), "part", SpanKind::Internal, first.context());
    }
    let mut refused = None;
    spans.visit_usages(&mut |usage| refused = refused.or(usage.refused));
    assert_eq!((spans.live_spans().count(), refused), (SPANS_MAX, Some(5)));
    let later = Instant::ZERO + Duration::from_secs(61);
    let new = spans.begin(later, "new", SpanKind::Internal, first.context());
    spans.end(later, new);
    assert!(spans.counts().lost > 0);
    assert_eq!(
        names(&spans).last(),
        Some(&("new", RetentionReason::Sampled))
    );
}

#[test]
fn the_newest_spans_are_read_by_number() {
    let mut spans = sampling(100);
    let request = spans.begin_request(at(0), "GET", None);
    for number in 0..SPANS_FINISHED_MAX as u64 + 3 {
        let open = spans.begin(at(number), "part", SpanKind::Internal, request.context());
        spans.end(at(number), open);
    }
    let (first, _) = spans.ended_spans();
    assert_eq!(
        (first, spans.ended_count()),
        (3, SPANS_FINISHED_MAX as u64 + 3)
    );
    let from = |number| spans.ended_spans_from(number).map(|(number, _)| number);
    assert_eq!(from(0).next(), Some(3));
    assert_eq!(from(spans.ended_count() - 2).count(), 2);
    assert_eq!(from(spans.ended_count()).count(), 0);
}

#[test]
fn tracestate_is_propagated() {
    let mut spans = sampling(100);
    let [one, other] = [0, 1].map(|number| spans.begin_request(at(number), "GET", None).context());
    spans.store_tracestate(one.trace, b"congo=t61rcWkgMzE");
    spans.store_tracestate(one.trace, &[b'x'; TRACE_STATE_BYTES + 1]);
    let expected = std::format!("traceparent: {one}\r\ntracestate: congo=t61rcWkgMzE\r\n");
    assert_eq!(spans.headers(one), expected);
    assert!(!spans.headers(other).contains("tracestate"));
}

#[test]
fn log_records_get_the_current_trace_if_it_is_sampled() {
    let mut spans = sampling(100);
    let open = spans.begin_request(at(0), "GET", None);
    spans.set_current_context(Some(open.context()));
    assert_eq!(spans.sampled_trace_id(), Some(open.context().trace));
    spans.sampler.set_percent(0);
    let other = spans.begin_request(at(0), "GET", None);
    spans.set_current_context(Some(other.context()));
    assert_eq!(spans.sampled_trace_id(), None);
}

fn sampled_by(client: u64) -> Option<TraceContext> {
    let from = TraceContext::parse(b"00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01");
    from.map(|it| it.charged_to(TraceShare::of_stranger(client)))
}

#[test]
fn a_client_that_asks_for_every_trace_takes_nothing_from_others() {
    let mut spans = sampling(100);
    let own = spans.begin_request(at(0), "kv", None);
    spans.end(at(0), own);

    // 100 requests a second, of which 8 are sampled.
    for number in 0..60_000 {
        let open = spans.begin_application_request(at(number * 10_000), "flood", sampled_by(0));
        spans.fail(at(number * 10_000), open, format_args!("no"));
    }
    assert!((SPANS_FINISHED_MAX as u64..=1 + 64 + 8 * 600).contains(&spans.ended_count()));
    assert_eq!(names(&spans).len(), SPANS_FINISHED_MAX);
    assert_eq!(names(&spans)[0].0, "kv");
    let second = spans.ended_spans_from(1).next().unwrap().0;
    assert_eq!(
        second,
        spans.ended_count() - (SPANS_FINISHED_MAX as u64 - 1)
    );

    let now = at(599_990_000);
    for open in [
        spans.begin_request(now, "kv", None),
        spans.begin_application_request(now, "mesh", None),
        spans.begin_application_request(now, "mesh", sampled_by(1)),
    ] {
        assert!(open.context().is_sampled);
    }
}

#[test]
fn requests_that_never_end_do_not_fill_the_pool() {
    let mut spans = sampling(100);
    for second in 0..2000 {
        spans.begin_application_request(at(second * 1_000_000), "slow", sampled_by(0));
    }
    assert_eq!(spans.live_spans().count(), SPANS_MAX / 8);
}

#[test]
fn a_served_request_is_recorded_without_its_query() {
    let mut spans = sampling(0);
    let request = ServedRequest::new(at(1), "GET", "/a?token=secret", None);
    spans.record_served(
        "s3",
        "key",
        "web",
        &request.clone().ended(at(2), Some(404), None),
    );
    spans.record_served("s3", "key", "web", &request.ended(at(3), Some(500), None));
    assert_eq!(names(&spans), [("s3", RetentionReason::Failed)]);
    let span = spans.ended_spans().1.next().unwrap();
    assert_eq!(span.attributes[0], ("path", "/a".into()));
    assert_eq!(span.attributes[3], ("key", "web".into()));
    assert_eq!(span.duration(), Duration::from_micros(2));
}
