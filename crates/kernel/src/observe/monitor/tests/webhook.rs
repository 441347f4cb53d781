//! Tests of webhook ordering, retries and overflow.

use super::payload::notice;
use crate::observe::monitor::ALERT_NOTICES_MAX;
use crate::observe::monitor::series::AlertTransition;
use crate::observe::monitor::webhook::Webhook;
use rayos_base::time::{Duration, Instant};
use rayos_http::{FetchError, FetchSummary, Url};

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
    let outcome = webhook.sender.classify(now, response);
    webhook.on_outcome(outcome);
}

/// The number of the notice that is posted now.
fn begin(webhook: &mut Webhook, now: Instant) -> Option<u64> {
    webhook.begin(now).map(|notice| notice.event.number)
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
    assert_eq!((webhook.waiting(), webhook.counters.delivered), (0, 2));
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
    let count = ALERT_NOTICES_MAX as u64;
    let mut webhook = with(count);
    assert_eq!(begin(&mut webhook, at(0)), Some(1));
    webhook.push(notice(count + 1, AlertTransition::Fired));
    assert_eq!(webhook.usage().refused, Some(1));
    // The notice in flight was dropped; its response must not remove another one.
    on_response(&mut webhook, at(0), Ok(&response(200, None)));
    assert_eq!(
        (webhook.waiting(), begin(&mut webhook, at(0))),
        (ALERT_NOTICES_MAX, Some(2))
    );
}
