//! Tests of live views: admission, events and disconnection.

use super::{HOST, OTHER_HOST, Rig, body, status};
use crate::api::web::limits::API_WORKERS_MAX;
use crate::api::web::live::LIVE_WATCHERS_MAX;
use rayos_base::measurement::{Measurement, Value};
use rayos_base::subject::Subject;
use rayos_socket::stream::{StreamId, StreamState, Streams};
use std::string::String;
use std::vec::Vec;

const WATCH: &str = "GET /live HTTP/1.1\r\nHost: x\r\n\r\n";

fn rig() -> Rig {
    Rig::new("correct-horse", |_, _| Some((String::new(), b'0')))
}

/// Opens and authorises a live view.
fn watch(rig: &mut Rig) -> StreamId {
    let client = rig.dial(HOST, WATCH);
    while let Some((slot, _)) = rig.api.live.next_to_authorize() {
        rig.api.live.set_authorized(slot, true);
    }
    rig.step();
    client
}

fn advance_secs(rig: &mut Rig, seconds: u64) {
    for _ in 0..seconds {
        rig.wait(1);
        rig.history.record(&Measurement {
            name: "raft_leader",
            help: "",
            value: Value::Gauge(2),
            labels: &[],
        });
        rig.history.end_row(rig.now);
        rig.step();
    }
}

#[test]
fn a_view_replays_history_then_streams_each_second() {
    let mut rig = rig();
    advance_secs(&mut rig, 3);
    let client = watch(&mut rig);
    let first = rig.read(client);
    assert_eq!(status(&first), 200);
    assert_eq!(
        body(&first),
        "event: series\ndata: [\"raft_leader\",\"\",\"level\"]\n\n\
         data: [2000,1000,2]\n\ndata: [3000,1000,2]\n\n"
    );
    advance_secs(&mut rig, 1);
    assert_eq!(rig.read(client), "data: [4000,1000,2]\n\n");
}

#[test]
fn the_history_arrives_whole() {
    let mut rig = rig();
    advance_secs(&mut rig, 400);
    let client = watch(&mut rig);
    let mut received = String::new();
    for _ in 0..30 {
        received += &rig.read(client);
    }
    assert_eq!(
        received.matches("data: [").count(),
        1 + rig.history.rows().count()
    );
}

#[test]
fn excess_watchers_get_retry_after_while_commands_still_run() {
    let mut rig = rig();
    advance_secs(&mut rig, 2);
    let clients: Vec<_> = (0..LIVE_WATCHERS_MAX).map(|_| watch(&mut rig)).collect();
    let refused = rig.send("GET /live");
    assert_eq!(status(&refused), 503);
    assert!(refused.contains("Retry-After: 10\r\n"), "{refused}");
    for _ in 0..2 * API_WORKERS_MAX {
        assert_eq!(status(&rig.send("GET /api/v1/uptime")), 200);
    }
    // A client leaves, and the next one gets its slot.
    rig.streams.finish(clients[0]);
    rig.step();
    let client = watch(&mut rig);
    assert_eq!(status(&rig.read(client)), 200);
}

#[test]
fn a_stalled_watcher_is_dropped_without_affecting_others() {
    let mut rig = rig();
    advance_secs(&mut rig, 400);
    let slow = watch(&mut rig);
    let quick = watch(&mut rig);
    let mut rows = 0;
    for _ in 0..20 {
        advance_secs(&mut rig, 1);
        rows += rig.read(quick).matches("data: [").count();
    }
    assert_eq!(rig.api.counters().slow_watchers, 1);
    assert_eq!(rig.api.live.usage().used, Some(1));
    assert!(rig.streams.take_received(slow).is_empty());
    assert!(rows > 20 + 300, "{rows}");
}

#[test]
fn watching_requires_read_permission() {
    let mut rig = rig();
    assert_eq!(status(&rig.send("POST /live")), 405);
    assert_eq!(status(&rig.send("HEAD /live")), 200);
    let client = rig.dial(HOST, WATCH);
    let (slot, subject) = rig.api.live.next_to_authorize().unwrap();
    assert_eq!(subject, Subject::Anonymous);
    rig.api.live.set_authorized(slot, false);
    rig.step();
    assert!(body(&rig.read(client)).starts_with("event: refused\n"));
    assert_eq!(rig.api.live.usage().used, Some(0));
}

#[test]
fn one_client_cannot_keep_the_others_from_watching() {
    const WITH_TOKEN: &str =
        "GET /live HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer correct-horse\r\n\r\n";
    let mut rig = rig();
    advance_secs(&mut rig, 2);
    let clients: Vec<_> = (0..LIVE_WATCHERS_MAX).map(|_| watch(&mut rig)).collect();
    assert_eq!(status(&rig.send("GET /live")), 503);
    // The other client's share is exactly half of the slots.
    for _ in 0..LIVE_WATCHERS_MAX / 2 {
        let other = rig.dial(OTHER_HOST, WITH_TOKEN);
        assert_eq!(status(&rig.read(other)), 200);
    }
    let other = rig.dial(OTHER_HOST, WITH_TOKEN);
    assert_eq!(status(&rig.read(other)), 503);
    let is_gone = |client: &&StreamId| rig.streams.state(**client) == StreamState::Closed;
    assert_eq!(
        clients.iter().filter(is_gone).count(),
        LIVE_WATCHERS_MAX / 2
    );
}
