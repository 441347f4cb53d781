//! Tests that slow clients cannot hold on to a connection.

use super::rig::Rig;
use rayos_socket::stream::{StreamState, Streams};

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
    let slow = rig.dial();
    rig.write(slow, post);
    rig.step();
    for _ in 0..4 {
        rig.write(slow, b"b");
        rig.wait(1);
    }
    assert_eq!(rig.read(slow), "");
    rig.wait(1);
    assert!(rig.read(slow).starts_with("HTTP/1.1 408"));
    let steady = rig.dial();
    rig.write(steady, post);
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
    let client = rig.dial();
    rig.write(client, b"GET /job/5000 HTTP/1.1\r\nHost: x\r\n\r\n");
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
fn waiting_too_long_for_a_worker_gets_503() {
    let mut rig = Rig::new();
    rig.service.jobs_max = 0;
    let client = rig.dial();
    rig.write(client, b"GET /job/1 HTTP/1.1\r\nHost: x\r\n\r\n");
    rig.step();
    rig.wait(4);
    assert_eq!(rig.read(client), "");
    rig.wait(1);
    let response = rig.read(client);
    assert!(response.starts_with("HTTP/1.1 503") && response.contains("Retry-After: 1\r\n"));
    // The connection is still usable.
    rig.write(client, b"GET / HTTP/1.1\r\nHost: x\r\n\r\n");
    assert!(rig.read(client).starts_with("HTTP/1.1 200"));
}
