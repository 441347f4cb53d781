//! What is posted when, and what comes of it.

use super::payload::notice;
use crate::observe::monitor::ALERT_NOTICES_MAX;
use crate::observe::monitor::series::Change;
use crate::observe::monitor::webhook::Webhook;
use rayos_base::time::{Duration, Instant};
use rayos_http::{FetchError, Fetched, Url};

fn at(seconds: u64) -> Instant {
    Instant::ZERO + Duration::from_secs(seconds)
}

fn answer(status: u16, retry_after: Option<u64>) -> Fetched {
    Fetched {
        status,
        retry_after: retry_after.map(Duration::from_secs),
        ..Fetched::new(Url::parse("http://10.0.0.3/").unwrap())
    }
}

fn with(notices: u64) -> Webhook {
    let mut webhook = Webhook::default();
    (1..=notices).for_each(|number| webhook.push(notice(number, Change::Fired)));
    webhook
}

fn on_answer(webhook: &mut Webhook, now: Instant, answer: Result<&Fetched, FetchError>) {
    let fate = webhook.courier.judge(now, answer);
    webhook.on_fate(fate);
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
    on_answer(&mut webhook, at(0), Ok(&answer(200, None)));
    assert_eq!(begin(&mut webhook, at(0)), Some(2));
    on_answer(&mut webhook, at(0), Ok(&answer(204, None)));
    assert_eq!((webhook.waiting(), webhook.counters.delivered), (0, 2));
    assert_eq!(webhook.next_deadline(), None);
}

#[test]
fn a_receiver_that_is_away_is_asked_less_and_less_often() {
    let mut webhook = with(1);
    let mut now = at(0);
    let mut waits = std::vec::Vec::new();
    for _ in 0..11 {
        assert_eq!(begin(&mut webhook, now), Some(1));
        on_answer(&mut webhook, now, Err(FetchError::Silent));
        let next = webhook.next_deadline().unwrap();
        waits.push(next.since(now).as_millis() / 1000);
        now = next;
    }
    assert_eq!(waits, [1, 2, 4, 8, 16, 32, 64, 128, 256, 300, 300]);
    assert!(!webhook.courier.problem.is_empty());
    begin(&mut webhook, now);
    on_answer(&mut webhook, now, Ok(&answer(200, None)));
    assert!(webhook.courier.problem.is_empty());
}

#[test]
fn a_receiver_says_when_it_wants_to_be_asked_again() {
    for status in [429, 503] {
        let mut webhook = with(1);
        begin(&mut webhook, at(0));
        on_answer(&mut webhook, at(0), Ok(&answer(status, Some(600))));
        assert_eq!(begin(&mut webhook, at(599)), None);
        assert_eq!(begin(&mut webhook, at(600)), Some(1));
    }
}

#[test]
fn what_a_receiver_does_not_want_holds_up_nothing() {
    let mut webhook = with(2);
    begin(&mut webhook, at(0));
    on_answer(&mut webhook, at(0), Ok(&answer(400, None)));
    assert_eq!(begin(&mut webhook, at(0)), Some(2));
    assert_eq!(webhook.counters.refused, 1);
}

#[test]
fn a_full_queue_forgets_the_oldest_and_counts_it() {
    let count = ALERT_NOTICES_MAX as u64;
    let mut webhook = with(count);
    assert_eq!(begin(&mut webhook, at(0)), Some(1));
    webhook.push(notice(count + 1, Change::Fired));
    assert_eq!(webhook.usage().refused, Some(1));
    // The one on its way had to go; its answer takes no other one along.
    on_answer(&mut webhook, at(0), Ok(&answer(200, None)));
    assert_eq!(
        (webhook.waiting(), begin(&mut webhook, at(0))),
        (ALERT_NOTICES_MAX, Some(2))
    );
}
