//! Tests of the HTTP client against scripted servers.

use super::{ConnectionPool, FetchContext};
use super::{Fetch, FetchError, FetchSummary, PostBody, Url};
use crate::limits::{HTTP_FETCH_SHOWN_BYTES, HTTP_HEADER_BYTES_MAX};
use FetchError::{
    BadRedirect, BadStatus, Broken, NotConnected, NotHttp, NotSaved, TimedOut, TooManyRedirects,
};
use rayos_base::file_sink::{FileId, FileSink, SinkError};
use rayos_base::time::{Duration, Instant};
use rayos_dns::Resolver;
use rayos_socket::stream::memory::MemoryStreams;
use rayos_socket::stream::{StreamId, Streams};
use std::format;
use std::string::String;

/// A file sink whose free space the test controls.
#[derive(Default)]
struct FakeFile {
    bytes: std::vec::Vec<u8>,
    space: usize,
    is_complete: bool,
    is_aborted: bool,
    outcome: Option<Result<u64, SinkError>>,
}

impl FileSink for FakeFile {
    fn write_space(&mut self, _: FileId) -> usize {
        self.space
    }

    fn write(&mut self, _: FileId, bytes: &[u8]) -> usize {
        let count = bytes.len().min(self.space);
        self.bytes.extend_from_slice(&bytes[..count]);
        self.space -= count;
        count
    }

    fn end(&mut self, _: FileId) {
        self.is_complete = true;
    }

    fn abort(&mut self, _: FileId) {
        self.is_aborted = true;
    }

    fn outcome(&mut self, _: FileId) -> Option<Result<u64, SinkError>> {
        self.outcome.take()
    }
}

struct Rig {
    now: Instant,
    streams: MemoryStreams,
    pool: ConnectionPool,
    resolver: Resolver,
    files: FakeFile,
    fetch: Fetch,
}

impl Rig {
    fn new(url: &str) -> Self {
        Self {
            now: Instant::ZERO,
            streams: MemoryStreams::default(),
            pool: ConnectionPool::default(),
            resolver: Resolver::new(1),
            files: FakeFile::default(),
            fetch: Fetch::new(Instant::ZERO, Url::parse(url).unwrap()),
        }
    }

    fn step(&mut self) {
        let mut cx = FetchContext {
            now: self.now,
            streams: &mut self.streams,
            pool: &mut self.pool,
            resolver: &mut self.resolver,
            files: &mut self.files,
            released: &mut |_| {},
        };
        while self.fetch.step(&mut cx) {}
    }

    /// Accepts the next connection; returns the server's stream and the request.
    fn accept(&mut self, port: u16) -> (StreamId, String) {
        self.step();
        let stream = self.streams.accept(port).expect("nobody has connected");
        (
            stream,
            String::from_utf8(self.streams.take_received(stream)).unwrap(),
        )
    }

    fn error(&mut self) -> FetchError {
        self.result().unwrap().unwrap_err()
    }

    fn result(&mut self) -> Option<Result<FetchSummary, FetchError>> {
        self.step();
        self.fetch.result().map(|result| result.cloned())
    }
}

/// Fetches `response`, delivered in segments and optionally followed by EOF.
fn fetch(
    response: &str,
    segment: usize,
    is_ended: bool,
) -> (Option<Result<FetchSummary, FetchError>>, String) {
    let mut rig = Rig::new("http://192.0.2.1:8000/a?b");
    let (server, _) = rig.accept(8000);
    for segment in response.as_bytes().chunks(segment) {
        rig.streams.write(server, segment);
        rig.step();
    }
    if is_ended {
        rig.streams.finish(server);
    }
    let result = rig.result();
    let shown = String::from_utf8(rig.fetch.body_preview().to_vec()).unwrap();
    rig.streams.release(server);
    if result.is_some() {
        assert_eq!(rig.streams.open_end_count(), 0);
    }
    (result, shown)
}

#[test]
fn request_has_the_expected_wire_format() {
    let mut rig = Rig::new("192.0.2.1:8000/a?b#c");
    let (_, request) = rig.accept(8000);
    assert_eq!(
        request,
        "GET /a?b HTTP/1.1\r\nHost: 192.0.2.1:8000\r\nUser-Agent: RayOS\r\nAccept: */*\r\nConnection: close\r\n\r\n"
    );
    let (_, request) = Rig::new("http://localhost").accept(80);
    assert!(request.starts_with("GET / HTTP/1.1\r\nHost: localhost\r\n"));
}

#[test]
fn a_kept_connection_serves_its_origin_until_it_is_closed_or_expires() {
    let start = |rig: &mut Rig, url: &str| {
        rig.fetch = Fetch::new(rig.now, Url::parse(url).unwrap()).keeping_alive();
        rig.step();
    };
    let answer = |rig: &mut Rig, server: StreamId| {
        rig.streams
            .write(server, b"HTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\na");
        assert_eq!(rig.result().unwrap().unwrap().body_bytes, 1);
    };
    let rig = &mut Rig::new("192.0.2.1");
    let [first, second] = ["192.0.2.1/a", "192.0.2.2/a"].map(|url| {
        start(rig, url);
        let (server, request) = rig.accept(80);
        assert!(!request.contains("close"));
        answer(rig, server);
        server
    });
    start(rig, "192.0.2.1/b");
    assert!(rig.streams.take_received(first).starts_with(b"GET /b "));
    answer(rig, first);

    rig.streams.finish(first);
    start(rig, "192.0.2.1/c");
    let (third, _) = rig.accept(80);
    answer(rig, third);
    let deadline = rig.pool.next_deadline().unwrap();
    rig.pool.expire(deadline, &mut rig.streams);
    for server in [first, second, third] {
        rig.streams.release(server);
    }
    assert_eq!(rig.streams.open_end_count(), 0);
}

/// Starts a POST of `body`.
fn posting(body: &[u8]) -> Rig {
    let mut rig = Rig::new("http://192.0.2.1/a");
    rig.fetch = rig.fetch.with_body(PostBody {
        content_type: "application/json",
        body: body.into(),
    });
    rig
}

#[test]
fn post_body_is_sent_completely_through_a_small_window() {
    let body = "0123456789".repeat(50);
    let mut rig = posting(body.as_bytes());
    rig.streams.window = 7;
    let (server, mut request) = rig.accept(80);
    while !request.ends_with(&body) {
        rig.step();
        let more = rig.streams.take_received(server);
        assert!(!more.is_empty(), "{request}");
        request.push_str(&String::from_utf8(more).unwrap());
    }
    assert_eq!(
        request.strip_suffix(&body),
        Some(
            "POST /a HTTP/1.1\r\nHost: 192.0.2.1\r\nUser-Agent: RayOS\r\nAccept: */*\r\nConnection: close\r\nContent-Type: application/json\r\nContent-Length: 500\r\n\r\n"
        )
    );
    let response = b"HTTP/1.1 503 Busy\r\nRetry-After: 20\r\nContent-Length: 0\r\n\r\n";
    rig.streams.window = response.len();
    rig.streams.write(server, response);
    let fetched = rig.result().unwrap().unwrap();
    assert_eq!(fetched.status, 503);
    assert_eq!(fetched.retry_after, Some(Duration::from_secs(20)));
}

#[test]
fn early_rejection_of_a_body_is_received() {
    let mut rig = posting(&[b'x'; 5000]);
    rig.streams.window = 200;
    let (server, _) = rig.accept(80);
    let response = b"HTTP/1.1 413 Too Large\r\nContent-Length: 0\r\n\r\n";
    rig.streams.write(server, response);
    assert_eq!(rig.result().unwrap().unwrap().status, 413);
}

#[test]
fn redirects_resend_the_body_except_for_303() {
    for (status, method) in [(301, "POST"), (308, "POST"), (303, "GET")] {
        let mut rig = posting(b"xyz");
        let (server, _) = rig.accept(80);
        let response = format!("HTTP/1.1 {status} Moved\r\nLocation: /b\r\n\r\n");
        rig.streams.write(server, response.as_bytes());
        let (_, request) = rig.accept(80);
        assert!(request.starts_with(&format!("{method} /b ")), "{request}");
        assert_eq!(request.ends_with("xyz"), method == "POST");
    }
}

#[test]
fn every_way_to_end_a_body_is_understood() {
    let head = "HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\n";
    let cases = [
        (format!("{head}Content-Length: 5\r\n\r\nhello"), false),
        (
            format!("{head}Transfer-Encoding: chunked\r\n\r\n2\r\nhe\r\n3\r\nllo\r\n0\r\n\r\n"),
            false,
        ),
        (format!("{head}\r\nhello"), true),
        (
            format!("HTTP/1.1 100 Continue\r\n\r\n{head}Content-Length: 5\r\n\r\nhello"),
            false,
        ),
    ];
    for (response, is_ended) in cases {
        for segment in [1, 2, 3, 7, 1000] {
            let (result, shown) = fetch(&response, segment, is_ended);
            let fetched = result.unwrap().unwrap();
            assert_eq!(
                (fetched.status, fetched.body_bytes, shown.as_str()),
                (200, 5, "hello")
            );
            assert_eq!(fetched.reason.as_str(), "OK");
        }
    }
    let (result, _) = fetch("HTTP/1.1 204 No Content\r\n\r\n", 5, false);
    assert_eq!(result.unwrap().unwrap().body_bytes, 0);
}

#[test]
fn only_text_is_previewed_and_long_text_is_truncated() {
    let length = 3 * HTTP_FETCH_SHOWN_BYTES;
    let body = "x".repeat(length);
    for (kind, shown_bytes) in [
        ("text/html; charset=utf-8", HTTP_FETCH_SHOWN_BYTES),
        ("image/png", 0),
    ] {
        let head =
            format!("HTTP/1.1 200 OK\r\nContent-Type: {kind}\r\nContent-Length: {length}\r\n\r\n");
        let (result, shown) = fetch(&format!("{head}{body}"), 5000, false);
        assert_eq!(result.unwrap().unwrap().body_bytes, length as u64);
        assert_eq!(shown.len(), shown_bytes);
    }
}

#[test]
fn redirects_are_followed_and_counted() {
    let mut rig = Rig::new("http://192.0.2.1/a/b");
    let steps = [
        (80, "c", "/a/b"),
        (80, "/d?e", "/a/c"),
        (80, "http://192.0.2.2:81/f", "/d?e"),
        (81, "g", "/f"),
        (81, "?h", "/g"),
        (81, "/", "/g?h"),
    ];
    for (port, location, path) in steps {
        let (server, request) = rig.accept(port);
        assert!(request.starts_with(&format!("GET {path} ")), "{request}");
        let response = format!("HTTP/1.1 302 Found\r\nLocation: {location}\r\n\r\n");
        rig.streams.write(server, response.as_bytes());
        rig.step();
        rig.streams.release(server);
    }
    assert_eq!(rig.error(), TooManyRedirects);
    for bad in ["https://a@b/", "ftp://x/"] {
        let response = format!("HTTP/1.1 301 Moved\r\nLocation: {bad}\r\n\r\n");
        let (result, _) = fetch(&response, 1000, false);
        assert!(matches!(result, Some(Err(BadRedirect(_)))), "{bad}");
    }
}

#[test]
fn malformed_responses_are_reported() {
    for bad in [
        "SSH-2.0-OpenSSH\r\n",
        "HTTP/1.1 200 OK\r\nContent-Length: x\r\n\r\n",
        "HTTP/1.1 200 OK\r\nContent-Length: 1\r\nContent-Length: 2\r\n\r\n",
        "HTTP/1.1 200 OK\r\nTransfer-Encoding: gzip\r\n\r\n",
        "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\nxyz",
        "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\nContent-Length: 5\r\n\r\n0\r\n\r\n",
        "HTTP/1.1 200 OK\r\nContent-Length: +0\r\n\r\n",
    ] {
        let (result, _) = fetch(bad, 4000, false);
        assert_eq!(result.unwrap().unwrap_err(), NotHttp, "{bad:.40}");
    }
    let long = "y".repeat(HTTP_HEADER_BYTES_MAX);
    let long = format!("HTTP/1.1 200 OK\r\nX: {long}");
    for (half, reason) in [
        ("", "empty reply from server"),
        (
            "HTTP/1.1 200",
            "the server closed the connection in the middle of its answer",
        ),
        (&long, "the headers of the server's answer are too long"),
    ] {
        let (result, _) = fetch(half, 4000, true);
        assert_eq!(result.unwrap().unwrap_err(), Broken(reason));
    }
    let cut = "HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nx";
    let (result, _) = fetch(cut, 4000, true);
    assert!(matches!(result, Some(Err(Broken(_)))), "{cut}");
}

#[test]
fn unreachable_or_silent_server_fails_the_fetch() {
    let mut rig = Rig::new("http://192.0.2.1/");
    rig.streams.is_reachable = false;
    assert_eq!(rig.error(), NotConnected("network is unreachable"));
    let mut rig = Rig::new("http://192.0.2.1/");
    let (server, _) = rig.accept(80);
    rig.now = rig.now + Duration::from_secs(14);
    assert!(rig.result().is_none());
    rig.now = rig.now + Duration::from_secs(1);
    assert_eq!(rig.error(), TimedOut);
    rig.streams.release(server);
    assert_eq!(rig.streams.open_end_count(), 0);
}

#[test]
fn urls_are_parsed_and_normalised() {
    let cases = [
        ("example.com", "http://example.com/"),
        ("HTTP://Example.com:80/x", "http://example.com/x"),
        (
            "http://[2001:db8::1]:8080?q",
            "http://[2001:db8::1]:8080/?q",
        ),
        ("10.0.2.2:8000/a#b", "http://10.0.2.2:8000/a"),
    ];
    for (typed, expected) in cases {
        assert_eq!(format!("{}", Url::parse(typed).unwrap()), expected);
    }

    assert!(Url::parse(&format!("x/?{}", "a".repeat(4000))).is_ok());
    let long = format!("x/?{}", "a".repeat(5000));
    for bad in [
        "",
        "http://",
        "ftp://x",
        "http://a b/",
        "http://u:p@x/",
        "x:0",
        "x:99999",
        "[::1",
        "ä",
        "a..b",
        &long,
    ] {
        assert!(Url::parse(bad).is_err(), "{bad}");
    }
}

#[test]
fn a_content_length_may_be_repeated_but_not_contradicted() {
    for (second, is_valid) in [(2, true), (3, false)] {
        let head =
            format!("HTTP/1.1 200 OK\r\nContent-Length: 2\r\ncontent-length: {second}\r\n\r\n");
        assert_eq!(super::response::parse(head.as_bytes()).is_ok(), is_valid);
    }
}

#[test]
fn a_query_may_contain_a_url() {
    let url = Url::parse("host?u=http://a").unwrap();
    let next = url.join("/login?next=http://a/").unwrap();
    assert_eq!(format!("{next}"), "http://host/login?next=http://a/");
}

/// Starts a fetch into a file and queues the response.
fn saving(response: &str) -> (Rig, StreamId) {
    let mut rig = Rig::new("http://10.0.0.1/x");
    rig.fetch = rig.fetch.saving_to(FileId(1));
    let (stream, _) = rig.accept(80);
    rig.streams.write(stream, response.as_bytes());
    (rig, stream)
}

#[test]
fn file_sink_applies_backpressure() {
    for head in [
        "HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\n0123456789",
        "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n6\r\n012345\r\n4\r\n6789\r\n0\r\n\r\n",
    ] {
        let (mut rig, _) = saving(head);
        assert!(rig.result().is_none());
        assert_eq!(rig.files.bytes, b"");
        for _ in 0..40 {
            rig.files.space = 1;
            assert!(rig.result().is_none());
        }
        assert_eq!(
            (&*rig.files.bytes, rig.files.is_complete),
            (&b"0123456789"[..], true)
        );
        rig.files.outcome = Some(Ok(10));
        let fetched = rig
            .result()
            .expect("the file is safe")
            .expect("all went well");
        assert_eq!(fetched.body_bytes, 10);
        assert!(!rig.files.is_aborted && rig.fetch.body_preview().is_empty());
    }
}

#[test]
fn a_slow_disk_is_not_taken_for_a_silent_server() {
    let (mut rig, _) = saving("HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\n0123");
    for seconds in 0..60 {
        rig.now = Instant::ZERO + Duration::from_secs(seconds);
        assert!(rig.result().is_none());
    }
    rig.files.space = 4;
    assert!(rig.result().is_none());
    assert!(rig.files.is_complete);
}

#[test]
fn bad_status_or_write_error_aborts_a_download() {
    let (mut rig, _) = saving("HTTP/1.1 404 Not Found\r\nContent-Length: 4\r\n\r\n0123");
    assert_eq!(rig.error(), BadStatus(404));
    assert!(rig.files.is_aborted && rig.files.bytes.is_empty());
    let (mut rig, _) = saving("HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\n0123");
    rig.files.outcome = Some(Err(SinkError::truncated("the disk is full")));
    assert_eq!(rig.error(), NotSaved);
    assert_eq!(rig.fetch.file_error(), Some("the disk is full"));
}

#[test]
fn file_error_is_reported_before_the_server_responds() {
    let file_error = || Some(Err(SinkError::truncated("there is no such file; see ls")));
    let (mut rig, _) = saving("");
    assert!(rig.result().is_none());
    rig.files.outcome = file_error();
    assert_eq!(rig.error(), NotSaved);
    // The fetch fails even before it connects.
    let mut rig = Rig::new("http://10.0.0.1/x");
    rig.fetch = rig.fetch.saving_to(FileId(1));
    rig.files.outcome = file_error();
    assert_eq!(rig.error(), NotSaved);
    assert!(rig.files.is_aborted);
}
