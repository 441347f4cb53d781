//! Tests of slots and workers under contention and with slow clients.

use super::Rig;
use crate::limits::HTTP_CONNECTIONS_MAX;
use core::net::{IpAddr, Ipv4Addr};
use rayos_base::time::Duration;
use rayos_socket::stream::{StreamId, StreamState, Streams};
use std::string::String;
use std::vec::Vec;

const GET: &[u8] = b"GET / HTTP/1.1\r\nHost: x\r\n\r\n";
const LONG: &[u8] = b"GET /job/9000 HTTP/1.1\r\nHost: x\r\n\r\n";

/// Opens `count` connections from one address; each sends `request` and stalls.
fn hold(rig: &mut Rig, host: u8, count: usize, request: &[u8]) -> Vec<StreamId> {
    let address = IpAddr::V4(Ipv4Addr::new(10, 0, 0, host));
    let clients = (0..count).map(|_| {
        let client = rig.streams.dial_from(address, super::PORT);
        assert_eq!(rig.streams.write(client, request), request.len());
        client
    });
    let clients = clients.collect();
    rig.step();
    clients
}

fn is_served(rig: &mut Rig, client: StreamId) -> bool {
    rig.read(client).starts_with("HTTP/1.1 200")
}

fn count_closed(rig: &Rig, clients: &[StreamId]) -> usize {
    let states = clients.iter().map(|client| rig.streams.state(*client));
    states.filter(|state| *state == StreamState::Closed).count()
}

#[test]
fn idle_connection_holds_no_slot() {
    let mut rig = Rig::new();
    let silent = hold(&mut rig, 1, 2 * HTTP_CONNECTIONS_MAX, b"");
    let served = hold(&mut rig, 1, HTTP_CONNECTIONS_MAX + 5, GET);
    assert_eq!(rig.server.view().connections, 0);
    // A connection holds no slot between requests either, and stays usable.
    for client in served {
        assert!(is_served(&mut rig, client));
        rig.write(client, GET);
        assert!(is_served(&mut rig, client));
    }
    assert_eq!(rig.server.usage().refused, Some(0));
    for client in silent {
        assert_eq!(rig.streams.state(client), StreamState::Open);
    }
}

#[test]
fn client_with_the_most_slots_is_evicted_first() {
    let mut rig = Rig::new();
    let greedy = hold(&mut rig, 1, HTTP_CONNECTIONS_MAX, b"GET /");
    let other = hold(&mut rig, 2, 1, GET)[0];
    assert!(is_served(&mut rig, other));
    assert_eq!(count_closed(&rig, &greedy), 1);
    assert_eq!(rig.server.view().counters.evicted, 1);
    // A new request evicts an incomplete request, even one from the same address. Complete requests are not evicted.
    rig.service.respond_after = usize::MAX;
    hold(&mut rig, 1, HTTP_CONNECTIONS_MAX, LONG);
    assert_eq!(count_closed(&rig, &greedy), HTTP_CONNECTIONS_MAX);
    let late = hold(&mut rig, 1, 1, GET)[0];
    let response = rig.read(late);
    assert!(response.starts_with("HTTP/1.1 503") && response.contains("Retry-After: 1\r\n"));
}

#[test]
fn busy_server_polls_stalled_clients_once_per_round() {
    let mut rig = Rig::new();
    let stalled = hold(&mut rig, 1, HTTP_CONNECTIONS_MAX, b"GET /");
    rig.wait(1);
    let round = rig.now + Duration::from_millis(20);
    rig.now = rig.now + Duration::from_millis(5);
    rig.step();
    // Other clients are served at once, even if a deferred connection must be evicted.
    let other = hold(&mut rig, 2, 1, GET)[0];
    assert!(is_served(&mut rig, other));
    assert_eq!(count_closed(&rig, &stalled), 1);
    let is_open = |it: &StreamId| rig.streams.state(*it) == StreamState::Open;
    let resumed = stalled.into_iter().find(is_open).unwrap();
    rig.write(resumed, &GET[5..]);
    assert_eq!(rig.read(resumed), "");
    assert_eq!(rig.server.next_deadline(rig.now), Some(round));
    rig.now = round;
    assert!(is_served(&mut rig, resumed));
    // An idle server sleeps until the remaining connections time out.
    assert!(rig.server.next_deadline(round) > Some(round + Duration::from_secs(8)));
}

#[test]
fn slow_readers_do_not_keep_all_workers() {
    let mut rig = Rig::new();
    rig.streams.window = 500;
    let slow = hold(&mut rig, 1, 20, LONG);
    // A client with no worker gets one quickly, ahead of the client that holds all the workers.
    let other = hold(&mut rig, 2, 1, b"GET /job/9 HTTP/1.1\r\nHost: x\r\n\r\n")[0];
    assert_eq!(rig.read(other), "");
    rig.now = rig.now + Duration::from_millis(250);
    assert!(is_served(&mut rig, other));
    assert_eq!(count_closed(&rig, &slow), 1);
}

#[test]
fn pipelining_without_reading_holds_no_worker() {
    let mut rig = Rig::new();
    rig.streams.window = 8_000;
    let requests = b"GET /job/1000 HTTP/1.1\r\nHost: x\r\n\r\n".repeat(20);
    let non_readers = hold(&mut rig, 1, 20, &requests);
    assert!(rig.service.jobs.iter().all(Option::is_none));
    let other = hold(&mut rig, 2, 1, LONG)[0];
    assert!(is_served(&mut rig, other));
    // No client was evicted, and a late reader gets every response.
    assert_eq!(count_closed(&rig, &non_readers), 0);
    let responses: String = (0..10).map(|_| rig.read(non_readers[0])).collect();
    assert_eq!(responses.matches("HTTP/1.1 200").count(), 20);
}

#[test]
fn disconnected_client_holds_no_worker() {
    let mut rig = Rig::new();
    // No job ends.
    rig.service.respond_after = 1000;
    let left = hold(&mut rig, 1, 4, b"GET /job/9 HTTP/1.1\r\nHost: x\r\n\r\n");
    left.into_iter()
        .for_each(|client| rig.streams.finish(client));
    hold(&mut rig, 2, 1, b"GET /job/8 HTTP/1.1\r\nHost: x\r\n\r\n");
    rig.wait(5);
    assert!(rig.service.requests.iter().any(|it| it == "/job/8"));

    let mut rig = Rig::new();
    rig.service.respond_after = 9000;
    let half = b"PUT /file HTTP/1.1\r\nHost: x\r\nContent-Length: 9000\r\n\r\nhalf";
    let client = hold(&mut rig, 1, 1, half)[0];
    assert!(rig.service.jobs.iter().any(Option::is_some));
    rig.streams.finish(client);
    rig.step();
    assert!(rig.service.jobs.iter().all(Option::is_none));
}

#[test]
fn a_user_gets_back_the_workers_of_abandoned_requests() {
    let mut rig = Rig::new();
    rig.service.respond_after = 1000;
    rig.service.reserved_jobs = rig.service.jobs_max - 1;
    let abandoned = hold(&mut rig, 1, 1, b"GET /job/9 HTTP/1.1\r\nHost: x\r\n\r\n")[0];
    rig.streams.finish(abandoned);
    hold(&mut rig, 1, 1, b"GET /job/8 HTTP/1.1\r\nHost: x\r\n\r\n");
    rig.wait(2);
    rig.wait(1);
    assert_eq!(rig.service.requests, ["/job/9", "/job/8"]);
}

#[test]
fn slow_head_gets_408() {
    let mut rig = Rig::new();
    let client = rig.dial();
    for byte in "GET / HTTP/1.1\r\nX: slow".bytes().take(10) {
        rig.write(client, &[byte]);
        assert_eq!(rig.read(client), "");
        rig.wait(1);
    }
    assert!(rig.read(client).starts_with("HTTP/1.1 408"));
    assert_eq!(rig.server.view().counters.head_timeouts, 1);
    rig.streams.release(client);
    rig.assert_no_leaks();
}

#[test]
fn body_must_arrive_at_a_minimum_rate() {
    let mut rig = Rig::new();
    let post = b"POST /echo HTTP/1.1\r\nHost: x\r\nContent-Length: 2000\r\n\r\n";
    let slow = rig.send(post);
    rig.step();
    for _ in 0..4 {
        rig.write(slow, b"b");
        rig.wait(1);
    }
    assert_eq!(rig.read(slow), "");
    rig.wait(1);
    assert!(rig.read(slow).starts_with("HTTP/1.1 408"));
    let steady = rig.send(post);
    rig.step();
    for _ in 0..8 {
        rig.write(steady, &[b'b'; 250]);
        rig.wait(1);
    }
    assert!(rig.read(steady).starts_with("HTTP/1.1 200"));
    assert_eq!(rig.server.view().counters.body_timeouts, 1);
}

#[test]
fn client_that_stops_reading_is_dropped() {
    let mut rig = Rig::new();
    let client = rig.send(b"GET /job/5000 HTTP/1.1\r\nHost: x\r\n\r\n");
    rig.streams.window = 500;
    rig.step();
    rig.wait(19);
    assert_eq!(rig.streams.state(client), StreamState::Open);
    rig.wait(1);
    assert_eq!(rig.streams.state(client), StreamState::Closed);
    assert_eq!(rig.server.view().counters.stalled, 1);
    rig.streams.release(client);
    rig.assert_no_leaks();
}

#[test]
fn a_job_that_times_out_while_streaming_does_not_look_complete() {
    let mut rig = Rig::new();
    rig.service.chunk_size = 1000;
    rig.streams.window = 500;
    let client = rig.send(b"GET /job/5000 HTTP/1.1\r\nHost: x\r\n\r\n");
    rig.step();
    rig.service.status = Some(crate::response::StatusCode::GATEWAY_TIMEOUT);
    assert!(!rig.read(client).ends_with("0\r\n\r\n"));
    assert_ne!(rig.streams.state(client), StreamState::Open);
}

#[test]
fn waiting_too_long_for_a_worker_gets_503() {
    let mut rig = Rig::new();
    rig.service.jobs_max = 0;
    let client = rig.send(b"GET /job/1 HTTP/1.1\r\nHost: x\r\n\r\n");
    rig.step();
    rig.wait(6);
    assert_eq!(rig.read(client), "");
    rig.wait(1);
    let response = rig.read(client);
    assert!(response.starts_with("HTTP/1.1 503") && response.contains("Retry-After: 1\r\n"));
    // The connection is still usable.
    rig.write(client, b"GET / HTTP/1.1\r\nHost: x\r\n\r\n");
    assert!(rig.read(client).starts_with("HTTP/1.1 200"));
}
