//! Tests of the protocol behaviour that clients rely on.

use super::Rig;
use crate::limits::{
    HTTP_BODY_BYTES_MAX, HTTP_HEADER_BYTES_MAX, HTTP_HEADERS_MAX, HTTP_REQUEST_LINE_MAX,
};
use rayos_base::wall_clock::TimeSource;
use rayos_base::wall_time::WallTime;
use rayos_socket::stream::{StreamState, Streams};
use std::format;
use std::string::String;

const GET: &[u8] = b"GET / HTTP/1.1\r\nHost: x\r\n\r\n";
const HELLO: &str = "HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\nContent-Length: 5\r\nCache-Control: no-store\r\nX-Content-Type-Options: nosniff\r\n\r\nhello";

#[test]
fn response_has_the_expected_wire_format() {
    let mut rig = Rig::new();
    assert_eq!(rig.round_trip(GET), HELLO);
    let head = rig.round_trip(b"HEAD / HTTP/1.1\r\nHost: x\r\n\r\n");
    assert_eq!(head, HELLO.strip_suffix("hello").unwrap());
    rig.assert_no_leaks();
}

#[test]
fn response_has_a_date_once_the_time_is_known() {
    let mut rig = Rig::new();
    // The example date of RFC 9110, 5.6.7, plus 28 years.
    let time = WallTime::from_secs(1_667_724_577);
    rig.server.clock.set(rig.now, time, TimeSource::Rtc);
    let response = rig.round_trip(GET);
    assert!(
        response.contains("\r\nDate: Sun, 06 Nov 2022 08:49:37 GMT\r\n"),
        "{response}"
    );
}

#[test]
fn request_may_be_split_at_any_byte() {
    let post = b"POST /echo HTTP/1.1\r\nHost: x\r\nContent-Length: 4\r\n\r\nbody";
    let chunks = b"POST /echo HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n2;x=y\r\nbo\r\n02\r\ndy\r\n0\r\nT: z\r\n\r\n";
    for request in [GET, post, chunks] {
        let whole = Rig::new().round_trip(request);
        assert!(whole.starts_with("HTTP/1.1 200"), "{whole}");
        for cut in 1..request.len() {
            let mut rig = Rig::new();
            let client = rig.send(&request[..cut]);
            rig.step();
            rig.write(client, &request[cut..]);
            assert_eq!(rig.read(client), whole, "cut at {cut}");
        }
        let mut rig = Rig::new();
        rig.streams.read_max = 1;
        assert_eq!(rig.round_trip(request), whole, "byte by byte");
    }
}

#[test]
fn pipelined_requests_are_answered_in_their_order() {
    for run in [1, 7, 64, usize::MAX] {
        let mut rig = Rig::new();
        rig.streams.read_max = run;
        let client = rig.dial();
        let mut expected = String::new();
        for index in 0..60 {
            rig.write(
                client,
                b"POST /echo HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\n\r\n",
            );
            rig.write(client, format!("{index:02}").as_bytes());
            rig.write(client, GET);
            expected += &format!(
                "HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\nContent-Length: 2\r\n\r\n{index:02}{HELLO}"
            );
        }
        assert!(rig.read(client) == expected, "in runs of {run}");
        assert_eq!(rig.streams.state(client), StreamState::Open);
        assert_eq!(rig.server.view().counters.requests, 120);
        rig.streams.release(client);
        rig.assert_no_leaks();
    }
}

#[test]
fn connection_persists_unless_one_side_opts_out() {
    let cases: [(&[u8], bool); 6] = [
        (GET, true),
        (
            b"GET / HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n",
            false,
        ),
        (
            b"GET / HTTP/1.1\r\nHost: x\r\nConnection: x, Close\r\n\r\n",
            false,
        ),
        (b"GET / HTTP/1.0\r\n\r\n", false),
        (b"GET / HTTP/1.0\r\nConnection: Keep-Alive\r\n\r\n", true),
        (b"nonsense\r\n\r\n", false),
    ];

    for (request, is_persistent) in cases {
        let mut rig = Rig::new();
        let client = rig.send(request);
        let response = rig.read(client);

        let state = if is_persistent {
            StreamState::Open
        } else {
            StreamState::Ended
        };
        assert_eq!(rig.streams.state(client), state, "{response}");
        assert_eq!(
            response.contains("Connection: close"),
            !is_persistent,
            "{response}"
        );
    }
}

#[test]
fn response_of_unknown_length_is_chunked() {
    let mut rig = Rig::new();
    let response = rig.round_trip(b"GET /job/2500 HTTP/1.1\r\nHost: x\r\n\r\n");
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    assert!(head.contains("Transfer-Encoding: chunked") && !head.contains("Length"));
    let j = |count| "j".repeat(count);
    let expected = format!(
        "3e8\r\n{}\r\n3e8\r\n{}\r\n1f4\r\n{}\r\n0\r\n\r\n",
        j(1000),
        j(1000),
        j(500)
    );
    assert_eq!(body, expected);
    let old = rig.round_trip(b"GET /job/2500 HTTP/1.0\r\n\r\n");
    let (head, body) = old.split_once("\r\n\r\n").unwrap();
    assert!(head.contains("Connection: close") && !head.contains("chunked"));
    assert_eq!(body, j(2500));
    let only_head = rig.round_trip(b"HEAD /job/2500 HTTP/1.1\r\nHost: x\r\n\r\n");
    assert!(only_head.ends_with("\r\n\r\n") && !only_head.contains('j'));
    rig.assert_no_leaks();
}

#[test]
fn a_client_that_reads_slowly_gets_everything() {
    for window in [1, 3, 50, 700] {
        let mut rig = Rig::new();
        rig.streams.window = 200;
        let client = rig.send(b"GET /job/5000 HTTP/1.0\r\nConnection: keep-alive\r\n\r\n");
        rig.streams.window = window;
        let mut response = String::new();
        while rig.streams.state(client) != StreamState::Ended {
            response += &rig.read(client);
        }
        assert!(response.ends_with(&"j".repeat(5000)) && response.matches('j').count() == 5000);
        rig.streams.release(client);
        rig.assert_no_leaks();
    }
}

#[test]
fn every_limit_has_its_status() {
    let mut rig = Rig::new();
    let get = |rest: String| format!("GET / HTTP/1.1\r\nHost: x\r\n{rest}\r\n\r\n");
    let long_path = format!(
        "GET /{} HTTP/1.1\r\nHost: x\r\n\r\n",
        "a".repeat(HTTP_REQUEST_LINE_MAX)
    );
    let long_header = get(format!("X: {}", "a".repeat(HTTP_HEADER_BYTES_MAX)));
    let many = get("X: y\r\n".repeat(HTTP_HEADERS_MAX));
    let long_body = get(format!("Content-Length: {}", HTTP_BODY_BYTES_MAX + 1));
    let huge_body = get("Content-Length: 99999999999999999999999".into());
    let long_chunks = format!(
        "POST /echo HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n{:x}\r\n{}",
        HTTP_BODY_BYTES_MAX + 1,
        "b".repeat(HTTP_BODY_BYTES_MAX + 1)
    );

    let cases = [
        (long_path.clone(), 414),
        (long_path.trim_end().replace("\r\n", ""), 414),
        (long_header.clone(), 431),
        (long_header.trim_end().into(), 431),
        (many, 431),
        (long_body, 413),
        (huge_body, 413),
        (long_chunks, 413),
        ("BREW / HTTP/1.1\r\nHost: x\r\n\r\n".into(), 501),
        (get("Transfer-Encoding: gzip".into()), 501),
        (get("Expect: a miracle".into()), 417),
        ("GET / HTTP/2.0\r\nHost: x\r\n\r\n".into(), 505),
        ("PUT / HTTP/1.1\r\nHost: x\r\n\r\n".into(), 405),
        ("GET /x HTTP/1.1\r\nHost: x\r\n\r\n".into(), 404),
    ];
    for (request, status) in cases {
        assert_eq!(rig.status(request.as_bytes()), status, "{:.200}", request);
    }

    let longest = "a".repeat(HTTP_REQUEST_LINE_MAX - "GET / HTTP/1.1\r".len());
    let fits = format!("GET /{longest} HTTP/1.1\r\nHost: x\r\n\r\n");
    assert_eq!(rig.status(fits.as_bytes()), 404);
    rig.assert_no_leaks();
}

#[test]
fn ambiguous_requests_are_rejected() {
    let mut rig = Rig::new();
    let bad = [
        "Content-Length: 1\r\nContent-Length: 2",
        "Content-Length: 1\r\nContent-Length: 1",
        "Content-Length: 1, 1",
        "Content-Length: +1",
        "Content-Length: -1",
        "Content-Length: 0x1",
        "Content-Length:",
        "Content-Length: 1\r\nTransfer-Encoding: chunked",
        "Transfer-Encoding: chunked\r\nContent-Length: 1",
        "Transfer-Encoding: chunked\r\nTransfer-Encoding: chunked",
        "Content-Length : 1",
        "Host: y",
        "X: a\r\n folded",
        "X\x01: y",
        "X: a\x00b",
        "Authorization: a\r\nAuthorization: b",
        "Origin: a\r\nOrigin: b",
    ];
    for header in bad {
        let request = format!("POST /echo HTTP/1.1\r\nHost: x\r\n{header}\r\n\r\n1");
        assert_eq!(rig.status(request.as_bytes()), 400, "{header:?}");
    }

    for request in [
        "GET / HTTP/1.1\r\n\r\n",
        "GET / HTTP/1.1\r\nHost: a b\r\n\r\n",
        "GET x HTTP/1.1\r\nHost: x\r\n\r\n",
        "GET * HTTP/1.1\r\nHost: x\r\n\r\n",
        "GET /#f HTTP/1.1\r\nHost: x\r\n\r\n",
        "POST /echo HTTP/1.0\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
        "\x16\x03\x01\x02",
        "POST /echo HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\nx",
        "POST /echo HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n1\r\nab",
        "POST /echo HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\nfffffffffffff",
    ] {
        assert_eq!(rig.status(request.as_bytes()), 400, "{request:?}");
    }

    assert!(rig.service.requests.is_empty());
    rig.assert_no_leaks();
}

#[test]
fn expect_header_gets_100_continue() {
    let mut rig = Rig::new();
    let client = rig.send(
        b"POST /echo HTTP/1.1\r\nHost: x\r\nExpect: 100-continue\r\nContent-Length: 2\r\n\r\n",
    );
    assert_eq!(rig.read(client), "HTTP/1.1 100 Continue\r\n\r\n");
    rig.write(client, b"ok");
    assert!(rig.read(client).ends_with("\r\n\r\nok"));
    rig.write(
        client,
        b"POST /echo HTTP/1.1\r\nHost: x\r\nExpect: 100-continue\r\nContent-Length: 9999\r\n\r\n",
    );
    assert!(rig.read(client).starts_with("HTTP/1.1 413"));
}

#[test]
fn a_later_minor_version_is_answered_as_1_1_and_another_major_one_is_refused() {
    let mut rig = Rig::new();
    assert_eq!(rig.round_trip(b"GET / HTTP/1.2\r\nHost: x\r\n\r\n"), HELLO);
    let post =
        "POST /echo HTTP/1.9\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n";
    assert!(rig.round_trip(post.as_bytes()).ends_with("\r\n\r\nok"));
    for (version, status) in [
        ("HTTP/1.2", 400),
        ("HTTP/0.9", 505),
        ("HTTP/2.0", 505),
        ("HTTP/3.1", 505),
        ("HTTP/1.10", 400),
        ("HTTPS/1.1", 400),
        ("HTTP/x.y", 400),
    ] {
        // None of these requests has a `Host` header.
        let request = format!("GET / {version}\r\n\r\n");
        assert_eq!(rig.status(request.as_bytes()), status, "{version}");
    }
    rig.assert_no_leaks();
}

#[test]
fn absolute_form_and_bare_line_feeds_are_accepted() {
    let mut rig = Rig::new();
    for request in [
        "GET http://y/ HTTP/1.1\r\nHost: x\r\n\r\n",
        "GET https://y/ HTTP/1.1\r\nHost: x\r\n\r\n",
        "GET HTTP://y HTTP/1.1\r\nHost: x\r\n\r\n",
        "\r\n\r\nGET / HTTP/1.1\nHost: x\n\n",
        "GET /?a=b HTTP/1.1\r\nHost: x\r\n\r\n",
    ] {
        assert_eq!(rig.round_trip(request.as_bytes()), HELLO, "{request}");
    }
}

#[test]
fn requests_wait_for_a_worker_and_none_is_lost() {
    let mut rig = Rig::new();
    rig.service.jobs_max = 1;
    let clients: std::vec::Vec<_> = (0..20).map(|_| rig.dial()).collect();
    for client in &clients {
        rig.write(
            *client,
            b"POST /echo HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\n\r\nok",
        );
        rig.write(*client, b"GET /job/1 HTTP/1.1\r\nHost: x\r\n\r\n");
    }
    for _ in 0..100 {
        rig.step();
    }
    for client in clients {
        let response = rig.read(client);
        assert!(response.contains("\r\n\r\nokHTTP/1.1 200") && response.ends_with("\r\n\r\nj"));
        rig.streams.release(client);
    }
    rig.assert_no_leaks();
}

#[test]
fn disconnecting_client_leaks_nothing() {
    let requests: [&[u8]; 4] = [
        b"GET / HT",
        b"POST /echo HTTP/1.1\r\nHost: x\r\nContent-Length: 9\r\n\r\nb",
        b"GET /job/5000 HTTP/1.1\r\nHost: x\r\n\r\n",
        GET,
    ];
    for request in requests {
        for is_abort in [true, false] {
            let mut rig = Rig::new();
            let client = rig.send(request);
            rig.streams.window = 100;
            rig.step();
            if is_abort {
                rig.streams.abort(client);
            }
            rig.streams.release(client);
            rig.step();
            rig.assert_no_leaks();
        }
    }
}

#[test]
fn request_records_omit_queries_and_secrets() {
    let mut rig = Rig::new();
    rig.round_trip(b"GET /?token=secret-secret HTTP/1.1\r\nHost: x\r\n\r\n");
    rig.round_trip(b"GET /no HTTP/1.1\r\nHost: x\r\n\r\n");
    rig.round_trip(b"GET /no/token=secret-secret HTTP/1.1\r\nHost: x\r\n\r\n");
    rig.round_trip(b"rubbish\r\n\r\n");
    let shown: std::vec::Vec<_> = rig
        .server
        .recent_requests()
        .map(|request| {
            (
                request.method.map(|it| it.name()),
                &*request.path,
                request.status.code(),
            )
        })
        .collect();
    assert_eq!(
        shown,
        [
            (Some("GET"), "/", 200),
            (Some("GET"), "/no", 404),
            (Some("GET"), "/no/token=(hidden)", 404),
            (None, "", 400),
        ]
    );
    let counters = rig.server.view().counters;
    assert_eq!((counters.succeeded_2xx, counters.client_errors_4xx), (1, 3));
}

#[test]
fn endless_response_is_handed_over_and_holds_no_slot() {
    let mut rig = Rig::new();
    let client = rig.send(b"GET /stream HTTP/1.1\r\nHost: x\r\n\r\n");
    let head = rig.read(client);
    assert!(head.starts_with("HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n"));
    assert!(head.contains("Connection: close\r\n") && !head.contains("Transfer-Encoding"));
    assert_eq!(rig.server.view().connections, 0);
    let opened = std::mem::take(&mut rig.service.opened);
    let [(7, stream)] = opened[..] else {
        panic!("{opened:?}");
    };
    rig.streams.write(stream, b"data: 1\n\n");
    assert_eq!(rig.read(client), "data: 1\n\n");
}

#[test]
fn request_continues_the_clients_trace() {
    const TRACE: &str = "4bf92f3577b34da6a3ce929d0e0e4736";
    let mut rig = Rig::new();
    let mut ask = |header: &str| {
        let request = format!("GET / HTTP/1.1\r\nHost: x\r\n{header}\r\n");
        let response = rig.round_trip(request.as_bytes());
        let traceparent = response.split("traceparent: ").nth(1);
        traceparent.map(|traceparent| traceparent[..55].to_owned())
    };
    let header = |flag| format!("Traceparent: 00-{TRACE}-00f067aa0ba902b7-{flag}\r\n");
    let traceparent = ask(&header("01")).unwrap();
    assert!(traceparent.starts_with(&format!("00-{TRACE}-")) && traceparent.ends_with("-01"));
    assert!(ask(&header("00")).unwrap().ends_with("-00"));
    let two = header("01") + &header("01");
    assert_eq!(
        [ask(""), ask("traceparent: 00-x\r\n"), ask(&two)],
        [None, None, None]
    );
    let spans = rig.spans.ended_spans().1;
    let mut own = spans.filter(|span| span.context.trace.text().as_str() == TRACE);
    let span = own.next().unwrap();
    assert!(traceparent.contains(&format!("{}", span.context.span)));
    assert_eq!((span.name, own.next().is_none()), ("GET", true));
}

#[test]
fn upload_of_any_length_is_streamed_to_the_job() {
    let mut rig = Rig::new();
    let client = rig.dial();
    let head =
        "PUT /file HTTP/1.1\r\nHost: x\r\nContent-Length: 9000\r\nExpect: 100-continue\r\n\r\n";
    rig.service.chunk_size = 10_000;
    rig.service.respond_after = 9000;
    rig.write(client, head.as_bytes());
    assert_eq!(rig.read(client), "HTTP/1.1 100 Continue\r\n\r\n");
    rig.write(client, "j".repeat(8999).as_bytes());
    assert_eq!(rig.read(client), "");
    rig.write(client, b"jGET / HTTP/1.1\r\nHost: x\r\n\r\n");
    let response = rig.read(client);
    assert!(response.contains(&"j".repeat(9000)) && response.ends_with("hello"));
    // The body of a rejected upload is not parsed as the next request.
    let refused = rig.round_trip(
        b"PUT /x HTTP/1.1\r\nHost: x\r\nContent-Length: 3000\r\n\r\nGET / HTTP/1.1\r\n\r\n",
    );
    assert!(refused.contains("405") && refused.contains("Connection: close"));
    assert!(!refused.contains("hello"), "{refused}");
}
