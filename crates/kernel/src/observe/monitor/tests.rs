//! Tests of webhook payloads, ordering, retries and overflow.

use crate::observe::monitor::ALERT_NOTIFICATIONS_MAX;
use crate::observe::monitor::sinks::{AlertNotice, AlertPayload, Webhook};
use rayos_base::fixed::Text;
use rayos_base::time::{Duration, Instant};
use rayos_base::wall_clock::{TimeSource, WallClock};
use rayos_base::wall_time::WallTime;
use rayos_http::{FetchError, FetchSummary, Url};
use rayos_monitoring::alert::rule::{AlertRule, Severity};
use rayos_monitoring::alert::{AlertEvent, AlertTransition};
use std::string::{String, ToString};

fn at(seconds: u64) -> Instant {
    Instant::ZERO + Duration::from_secs(seconds)
}

fn response(status: u16, retry_after: Option<u64>) -> FetchSummary {
    FetchSummary {
        status,
        retry_after: retry_after.map(Duration::from_secs),
        ..FetchSummary::new(Url::parse("http://10.0.0.3/").unwrap())
    }
}

fn with(notices: u64) -> Webhook {
    let mut webhook = Webhook::default();
    (1..=notices).for_each(|number| webhook.push(notice(number, AlertTransition::Fired)));
    webhook
}

fn on_response(webhook: &mut Webhook, now: Instant, response: Result<&FetchSummary, FetchError>) {
    let outcome = webhook.sender.on_response(now, response);
    webhook.on_outcome(outcome);
}

/// Begins the next delivery, and returns the number of its notice.
fn begin(webhook: &mut Webhook, now: Instant) -> Option<u64> {
    webhook
        .begin_delivery(now)
        .map(|notice| notice.event.number)
}

#[test]
fn notices_go_out_one_by_one_in_their_order() {
    let mut webhook = with(2);
    assert_eq!(begin(&mut webhook, at(0)), Some(1));
    assert_eq!(
        (begin(&mut webhook, at(0)), webhook.next_deadline()),
        (None, None)
    );
    on_response(&mut webhook, at(0), Ok(&response(200, None)));
    assert_eq!(begin(&mut webhook, at(0)), Some(2));
    on_response(&mut webhook, at(0), Ok(&response(204, None)));
    assert_eq!((webhook.queued_count(), webhook.counters.delivered), (0, 2));
    assert_eq!(webhook.next_deadline(), None);
}

#[test]
fn an_unreachable_receiver_is_retried_with_backoff() {
    let mut webhook = with(1);
    let mut now = at(0);
    let mut waits = std::vec::Vec::new();
    for _ in 0..11 {
        assert_eq!(begin(&mut webhook, now), Some(1));
        on_response(&mut webhook, now, Err(FetchError::TimedOut));
        let next = webhook.next_deadline().unwrap();
        waits.push(next.since(now).as_millis() / 1000);
        now = next;
    }
    assert_eq!(waits, [1, 2, 4, 8, 16, 32, 64, 128, 256, 300, 300]);
    assert!(!webhook.sender.last_error.is_empty());
    begin(&mut webhook, now);
    on_response(&mut webhook, now, Ok(&response(200, None)));
    assert!(webhook.sender.last_error.is_empty());
}

#[test]
fn honours_retry_after() {
    for status in [429, 503] {
        let mut webhook = with(1);
        begin(&mut webhook, at(0));
        on_response(&mut webhook, at(0), Ok(&response(status, Some(600))));
        assert_eq!(begin(&mut webhook, at(599)), None);
        assert_eq!(begin(&mut webhook, at(600)), Some(1));
    }
}

#[test]
fn a_rejected_notice_does_not_block_the_queue() {
    let mut webhook = with(2);
    begin(&mut webhook, at(0));
    on_response(&mut webhook, at(0), Ok(&response(400, None)));
    assert_eq!(begin(&mut webhook, at(0)), Some(2));
    assert_eq!(webhook.counters.refused, 1);
}

#[test]
fn a_full_queue_forgets_the_oldest_and_counts_it() {
    let count = ALERT_NOTIFICATIONS_MAX as u64;
    let mut webhook = with(count);
    assert_eq!(begin(&mut webhook, at(0)), Some(1));
    webhook.push(notice(count + 1, AlertTransition::Fired));
    assert_eq!(webhook.usage().refused, Some(1));
    // The notice in flight was dropped from the queue, so its response must not remove a different notice.
    on_response(&mut webhook, at(0), Ok(&response(200, None)));
    assert_eq!(
        (webhook.queued_count(), begin(&mut webhook, at(0))),
        (ALERT_NOTIFICATIONS_MAX, Some(2))
    );
}

pub(super) fn notice(number: u64, change: AlertTransition) -> AlertNotice {
    let rule = AlertRule::parse("disk-slow disk_latency > 20ms for 1m").unwrap();
    AlertNotice {
        event: AlertEvent {
            number,
            at: Instant::ZERO + Duration::from_secs(90),
            since: Instant::ZERO + Duration::from_secs(60),
            rule: rule.name.clone(),
            labels: Text::truncated("disk=a\"b"),
            severity: Severity::Warning,
            change,
            reading: None,
            is_silent: false,
        },
        rule,
    }
}

fn payload(change: AlertTransition, clock: &WallClock) -> String {
    let payload = AlertPayload {
        notice: &notice(1, change),
        clock,
        instance: "10.0.0.2",
        node: Some(3),
    };
    payload.to_string()
}

#[test]
fn a_payload_has_alertmanagers_format() {
    let mut clock = WallClock::default();
    clock.set(Instant::ZERO, WallTime::EARLIEST_PLAUSIBLE, TimeSource::Rtc);
    let firing = payload(AlertTransition::Fired, &clock);
    for part in [
        r#"{"version":"4","groupKey":"#,
        r#""truncatedAlerts":0,"status":"firing","receiver":"rayos","#,
        r#""groupLabels":{"alertname":"disk-slow","disk":"a\"b","instance":"10.0.0.2","node":"3"},"#,
        r#""node":"3","severity":"warning"},"commonAnnotations":{"summary":"disk-slow"#,
        r#""description":"disk_latency > 20ms for 1m"},"externalURL":"http://10.0.0.2/","#,
        r#""startsAt":"2025-01-01T00:01:00Z","endsAt":"0001-01-01T00:00:00Z","#,
    ] {
        assert!(firing.contains(part), "{part}\n{firing}");
    }
    let resolved = payload(AlertTransition::Resolved, &clock);
    assert!(resolved.contains(r#""endsAt":"2025-01-01T00:01:30Z""#));
    // Both events belong to the same alert.
    let fingerprint = |text: &str| text[text.find("\"fingerprint\"").unwrap()..].to_string();
    assert_eq!(fingerprint(&firing), fingerprint(&resolved));
}

#[test]
fn a_cluster_wide_alert_has_one_fingerprint_on_all_nodes() {
    let mut notice = notice(1, AlertTransition::Fired);
    notice.rule = AlertRule::parse("node-lost cluster_nodes_gone > 0").unwrap();
    let identity = |instance, node| {
        let clock = &WallClock::default();
        let payload = AlertPayload {
            notice: &notice,
            clock,
            instance,
            node,
        };
        let text = payload.to_string();
        text[text.find("\"fingerprint\"").unwrap()..].to_string()
    };
    assert_eq!(identity("10.0.0.2", Some(2)), identity("10.0.0.3", Some(3)));
    assert_ne!(identity("10.0.0.2", None), identity("10.0.0.3", None));
}

#[test]
fn an_unknown_time_is_the_zero_time() {
    let text = payload(AlertTransition::Resolved, &WallClock::default());
    assert_eq!(text.matches("0001-01-01T00:00:00Z").count(), 2, "{text}");
}
