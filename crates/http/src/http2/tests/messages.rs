//! Peers that follow the protocol.

use super::{GET, PORT, POST, Rig};
use crate::http2::UNPROCESSED_REQUEST_ERROR;
use crate::http2::connection::WINDOW_INITIAL;
use crate::http2::frame::{DATA, END_STREAM, GOAWAY, RST_STREAM, SETTINGS, WINDOW_UPDATE};
use rayos_base::time::Duration;
use rayos_socket::stream::{StreamState, Streams};

const PLAIN_GET: &str = "GET / HTTP/1.1\r\nHost: web\r\n\r\n";
const ENDLESS: &[u8] = b"HTTP/1.1 200 OK\r\n\r\n";

#[test]
fn both_messages_are_translated_with_their_trailers_even_byte_by_byte() {
    let mut rig = Rig::server();
    rig.below.read_max = 1;

    let id = rig
        .headers(1, 0, &std::format!("{POST}|cookie a=1|cookie b=2"))
        .expect("a request");
    rig.send(DATA, 0, 1, b"hello");
    rig.headers(1, END_STREAM, "sum 5");
    assert_eq!(
        rig.read(id),
        "POST / HTTP/1.1\r\nhost: web\r\ncookie: a=1; b=2\r\ntransfer-encoding: chunked\r\n\r\n5\r\nhello\r\n0\r\nsum: 5\r\n\r\n"
    );

    for byte in b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK\r\nConnection: close\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\nGrpc-Status: 0\r\n\r\n" {
        assert_eq!(rig.above().write(id, &[*byte]), 1);
    }
    rig.above().park(id, PORT);
    assert_eq!(
        rig.frames(),
        [
            "1 :status 100",
            "1 :status 200",
            "1 o",
            "1 k",
            "1 grpc-status 0 END"
        ]
    );

    rig.now = rig.now + Duration::from_secs(60);
    rig.above();
    assert_eq!(rig.frames(), ["0 goaway 0"]);
    assert_eq!(rig.memory(), 0);
}

#[test]
fn short_body_releases_its_unused_window() {
    let mut rig = Rig::server();
    rig.headers(1, 0, POST);
    let before = rig.memory();
    rig.send(DATA, END_STREAM, 1, b"call");
    assert_eq!(before - rig.memory(), WINDOW_INITIAL - 4);
}

#[test]
fn a_window_that_has_shrunk_below_zero_must_be_filled_first() {
    let mut rig = Rig::server();
    let id = rig.headers(1, END_STREAM, GET).expect("a request");
    rig.above().write(id, &[ENDLESS, b"12345"].concat());
    rig.send(SETTINGS, 0, 0, &[0, 4, 0, 0, 0, 2]);
    assert_eq!(rig.above().write(id, b"6789"), 0);
    assert_eq!(rig.above().next_event(), None);
    rig.send(WINDOW_UPDATE, 0, 1, &4u32.to_be_bytes());
    assert_eq!(rig.above().next_event(), Some(id));
    assert_eq!(rig.above().write(id, b"6789"), 1);
}

#[test]
fn streams_share_a_slow_connection_evenly() {
    let mut rig = Rig::server();
    rig.send(SETTINGS, 0, 0, &[0, 4, 0x40, 0, 0, 0]);
    rig.send(WINDOW_UPDATE, 0, 0, &[0x40, 0, 0, 0]);
    let ids = [1, 3, 5, 7].map(|number| rig.headers(number, END_STREAM, GET).expect("a request"));
    let mut sent = ids.map(|id| rig.above().write(id, ENDLESS));
    rig.below.window = 8000;
    for _ in 0..1000 {
        rig.below.take_received(rig.peer);
        let mut above = rig.above();
        for (id, sent) in ids.iter().zip(&mut sent) {
            *sent += above.write(*id, &[0; 20_000]);
        }
    }
    assert!(sent.iter().all(|it| *it > 1_500_000), "{sent:?}");
}

#[test]
fn a_response_that_nobody_reads_stalls_only_its_own_stream() {
    let (mut rig, [slow, fast]) = Rig::client([PLAIN_GET; 2]);
    assert_eq!(
        rig.frames(),
        [1, 3].map(|it| std::format!("{it} {GET}|te trailers END"))
    );
    for number in [1, 3] {
        rig.headers(number, 0, ":status 200");
        rig.send(DATA, 0, number, &[b'x'; WINDOW_INITIAL]);
    }
    rig.read(fast);
    assert_eq!(rig.frames(), ["3 window 32768"]);
    rig.above().release(slow);
    rig.send(DATA, 0, 1, b"crossed the reset");
    assert_eq!(rig.frames(), ["1 reset 8"]);
}

#[test]
fn a_complete_response_survives_the_reset_of_its_request() {
    let (mut rig, [id]) = Rig::client(["PUT / HTTP/1.1\r\nContent-Length: 9\r\n\r\nhalf"]);
    rig.headers(1, END_STREAM, ":status 413");
    rig.send(RST_STREAM, 0, 1, &[0; 4]);
    assert_eq!(
        rig.read(id),
        "HTTP/1.1 413 \r\nconnection: close\r\ncontent-length: 0\r\n\r\n"
    );
    assert_eq!(rig.above().state(id), StreamState::Ended);
}

#[test]
fn a_shutdown_is_announced_once_and_a_request_that_crosses_it_is_served() {
    let mut rig = Rig::server();
    rig.http2.announce_shutdown();
    rig.http2.announce_shutdown();
    let id = rig.headers(1, END_STREAM, GET).expect("a request");
    rig.above().write(id, b"HTTP/1.1 204 No Content\r\n\r\n");
    assert_eq!(rig.frames(), ["0 goaway 0", "1 :status 204 END"]);
}

#[test]
fn after_goaway_old_requests_finish_and_new_ones_get_another_connection() {
    let (mut rig, [old, late]) = Rig::client(["GET / HTTP/1.0\r\n\r\n", PLAIN_GET]);
    rig.send(GOAWAY, 0, 0, &[0, 0, 0, 1, 0, 0, 0, 0]);
    assert_eq!(rig.above().failure(late), Some(UNPROCESSED_REQUEST_ERROR));
    rig.headers(1, 0, ":status 200");
    rig.send(DATA, END_STREAM, 1, b"no chunks for HTTP/1.0");
    assert!(
        rig.read(old)
            .ends_with("close\r\n\r\nno chunks for HTTP/1.0")
    );
    rig.connect();
    assert_eq!(rig.http2.connection_count(), 2);
}

#[test]
fn a_connection_that_has_gone_silent_gets_no_more_requests() {
    let (mut rig, [first, _]) = Rig::client([PLAIN_GET; 2]);
    rig.now = rig.now + Duration::from_secs(15);
    rig.above().release(first);
    rig.connect();
    assert_eq!(rig.http2.connection_count(), 2);
}

#[test]
fn a_server_that_speaks_only_http1_is_recognised() {
    let mut rig = Rig::new();
    let id = rig.connect();
    let server = rig.below.accept(PORT).expect("it has connected");
    rig.below.write(server, b"HTTP/1.1 400 Bad Request\r\n\r\n");
    assert_eq!(rig.above().failure(id), Some("it does not speak HTTP/2"));
}
