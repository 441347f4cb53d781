//! The API's guarantees to its clients.

use super::{HOST, OTHER_HOST, Rig, body, status};
use crate::api::web::METRICS_PORT;
use crate::api::web::limits::{API_RESPONSE_BYTES, API_WORKERS_MAX};
use rayos_base::caller::Caller;
use rayos_base::subject::Subject;
use rayos_base::time::Duration;
use rayos_socket::stream::Streams;
use std::format;
use std::string::String;
use std::vec::Vec;

const TOKEN: &str = "Authorization: Bearer correct-horse\r\n";
const WRONG: &str = "Authorization: Bearer battery-staple\r\n";

fn rig() -> Rig {
    Rig::new("correct-horse", |line, caller| {
        let digit = match line.trim_end() {
            "nonsense" => b'3',
            "mem 1" => b'4',
            "poweroff" if !caller.may_change => b'5',
            "audit tail" if caller.subject == Subject::Anonymous => b'2',
            "forbidden" => b'2',
            "selftest exceptions" => b'1',
            "hang" => return None,
            "long" => return Some(("x".repeat(5 * API_RESPONSE_BYTES), b'0')),
            _ => b'0',
        };
        Some((format!("{{\"line\":\"{line}\"}}\n"), digit))
    })
}

#[test]
fn a_path_runs_a_command_and_returns_its_output() {
    let mut rig = rig();
    let response = rig.send("GET /api/v1/mem/status");
    assert_eq!(status(&response), 200);
    assert!(
        response.contains("Content-Type: application/json\r\n"),
        "{response}"
    );
    assert!(response.contains("Content-Length: 23\r\n"), "{response}");
    assert!(response.contains("Cache-Control: no-store\r\n"));
    assert_eq!(body(&response), "{\"line\":\"mem status \"}\n");
    rig.send("GET /api/v1");
    rig.send("HEAD /api/v1/uptime");
    rig.send_from(HOST, "POST /api/v1/firewall/add", TOKEN, "deny\nport 23");
    let lines: Vec<_> = rig
        .lines
        .iter()
        .map(|(line, caller)| (line.trim_end(), *caller))
        .collect();
    assert_eq!(
        lines,
        [
            ("mem status", Caller::read_only(Subject::Anonymous)),
            ("help all", Caller::read_only(Subject::Anonymous)),
            ("uptime", Caller::read_only(Subject::Anonymous)),
            ("firewall add deny 'port 23'", Caller::new(Subject::Api)),
        ]
    );
}

#[test]
fn each_way_to_fail_has_its_status() {
    let mut rig = rig();
    let cases = [
        ("GET /api/v1/nonsense", 404),
        ("GET /api/v1/mem/1", 400),
        ("GET /api/v1/selftest/exceptions", 409),
        ("GET /api/v1/poweroff", 405),
        ("GET /api/v1/a%0ab", 400),
        ("GET /api/v1/a?b", 400),
        ("GET /api/v1/mem?arg=1", 400),
        ("GET /api/v1/mem?arg=status", 200),
        ("GET /numbers?arg=1", 400),
        ("GET /api/v2/a", 404),
        ("GET /api/v1x", 404),
        ("DELETE /api/v1/mem", 405),
        ("POST /", 405),
        ("PUT /live", 405),
        ("OPTIONS /api/v1/mem", 204),
        ("OPTIONS *", 204),
        ("GET /", 200),
        ("GET /main.js", 200),
        ("GET /page.css", 200),
        ("HEAD /favicon.ico", 200),
    ];

    for (request_line, expected) in cases {
        let response = rig.send(request_line);
        assert_eq!(
            status(&response),
            expected,
            "{request_line}: {response:.300}"
        );
        if expected == 405 {
            assert!(response.contains("\r\nAllow: "), "{response}");
        }
    }
}

#[test]
fn no_address_replaces_the_token() {
    let mut rig = Rig::with_access("correct-horse", false, |_, _| None);
    for from in ["127.0.0.1", "::1", "10.0.2.2", "fec0::2", "192.0.2.7"] {
        for path in [
            "/api/v1/mem",
            "/numbers",
            "/metrics",
            "/live",
            "/v2/a",
            "/openapi.json",
        ] {
            let response = rig.send_from(from.parse().unwrap(), &format!("GET {path}"), "", "");
            assert_eq!(status(&response), 401, "{from} {path}");
        }
    }
}

#[test]
fn reading_is_free_with_an_open_api_and_everything_else_takes_the_token() {
    let mut rig = rig();
    let mut send =
        |from, request_line, headers| status(&rig.send_from(from, request_line, headers, ""));
    assert_eq!(send(HOST, "GET /api/v1/mem", ""), 200);
    assert_eq!(send(OTHER_HOST, "GET /api/v1/mem", TOKEN), 200);
    assert_eq!(send(HOST, "POST /api/v1/poweroff", ""), 401);
    assert_eq!(send(HOST, "POST /api/v1/poweroff", WRONG), 401);
    assert_eq!(send(HOST, "POST /api/v1/poweroff", TOKEN), 200);
    // A GET stays read-only even with the token.
    assert_eq!(send(HOST, "GET /api/v1/poweroff", TOKEN), 405);
    // Some reads also require the token.
    assert_eq!(send(HOST, "GET /api/v1/audit/tail", ""), 401);
    assert_eq!(send(HOST, "GET /api/v1/audit/tail", TOKEN), 200);
    assert_eq!(send(HOST, "GET /api/v1/forbidden", TOKEN), 403);
    assert_eq!(send(HOST, "POST /api/v1/forbidden", TOKEN), 403);
    // The page itself reveals nothing about the machine.
    assert_eq!(send(OTHER_HOST, "GET /", ""), 200);
    for (from, request_line) in [
        (OTHER_HOST, "POST /api/v1/mem"),
        (HOST, "GET /api/v1/audit/tail"),
    ] {
        let missing = rig.send_from(from, request_line, "", "");
        assert!(missing.contains("WWW-Authenticate: Bearer realm=\"rayos\"\r\n"));
    }
    let counters = rig.api.counters();
    assert_eq!((counters.without_token, counters.wrong_token), (2, 1));
}

#[test]
fn without_a_configured_token_the_response_says_how_to_set_one() {
    let mut rig = Rig::new("", |line, _| {
        let digit = match line.trim_end() {
            "audit tail" => b'2',
            _ => b'0',
        };
        Some((String::new(), digit))
    });
    assert_eq!(status(&rig.send("GET /api/v1/mem")), 200);
    assert_eq!(status(&rig.send("GET /api/v1/audit/tail")), 403);
    let response = rig.send_from(HOST, "POST /api/v1/reboot", TOKEN, "");
    assert_eq!(status(&response), 403);
    assert!(
        body(&response).contains("boot with token=SECRET"),
        "{response}"
    );
    assert!(rig.lines.iter().all(|(line, _)| !line.contains("reboot")));
}

#[test]
fn guessing_is_slow_and_the_right_token_works_all_the_while() {
    let mut rig = rig();
    let get = "GET /api/v1/mem";
    for _ in 0..5 {
        assert_eq!(status(&rig.send_from(OTHER_HOST, get, WRONG, "")), 401);
    }
    let guess = format!("{get} HTTP/1.1\r\nHost: x\r\n{WRONG}\r\n").repeat(100);
    let guessers: Vec<_> = (0..8).map(|_| rig.dial(OTHER_HOST, &guess)).collect();
    let request = format!("{get} HTTP/1.1\r\nHost: x\r\n{TOKEN}\r\n");
    let client = rig.dial(OTHER_HOST, &request);
    // Other addresses are unaffected.
    assert_eq!(status(&rig.send_from(HOST, get, TOKEN, "")), 200);
    let mut waited = 0;
    while rig.read(client).is_empty() {
        rig.now = rig.now + Duration::from_millis(100);
        waited += 1;
        assert!(waited < 30, "the right token does not get its turn");
    }
    while waited < 100 {
        rig.now = rig.now + Duration::from_millis(100);
        rig.step();
        waited += 1;
    }
    let guessed = rig.api.counters().rate_limited;
    assert!((50..=101).contains(&guessed), "{guessed}");
    let received: String = guessers.iter().map(|guesser| rig.read(*guesser)).collect();
    assert!(received.contains("HTTP/1.1 429") && !received.contains("HTTP/1.1 200"));
}

#[test]
fn a_reverse_proxy_with_a_trusted_name_passes_everything_on() {
    let mut rig = rig();
    let mut send = |request_line: &str, host: &str, origin: &str, token: &str| {
        let request = format!("{request_line} HTTP/1.1\r\nHost: {host}\r\n{origin}{token}\r\n");
        let client = rig.dial(HOST, &request);
        status(&rig.read(client))
    };
    let origin = "Origin: https://rayos.example.com\r\n";
    let post = "POST /api/v1/echo/x";
    for host in ["rayos.example.com", "RayOS.example.com.:8443", "10.0.2.15"] {
        assert_eq!(send(post, host, origin, TOKEN), 200, "{host}");
        assert_eq!(
            send(post, host, "Origin: https://evil.example\r\n", TOKEN),
            403
        );
    }
    assert_eq!(send(post, "evil.example", origin, TOKEN), 421);
}

#[test]
fn the_body_of_a_get_is_consumed_and_ignored() {
    let mut rig = rig();
    let request = "GET /api/v1/mem HTTP/1.1\r\nHost: x\r\nContent-Length: 6\r\n\r\nstatus";
    let client = rig.dial(HOST, &request.repeat(2));
    assert_eq!(rig.read(client).matches("HTTP/1.1 200").count(), 2);
    let lines = rig.lines.iter().map(|(line, _)| line.trim_end());
    assert_eq!(lines.collect::<Vec<_>>(), ["mem", "mem"]);
}

#[test]
fn cross_site_requests_are_rejected() {
    let mut rig = rig();
    let own = "Origin: http://localhost:8080\r\n";
    let foreign = "Origin: http://evil.example\r\n";
    let get = "GET /api/v1/mem";
    assert_eq!(status(&rig.send_from(HOST, get, own, "")), 200);
    assert_eq!(status(&rig.send_from(HOST, get, foreign, "")), 403);
    assert_eq!(
        status(&rig.send_from(HOST, get, "Origin: null\r\n", "")),
        403
    );
    let post = "POST /api/v1/reboot";
    let both = format!("{foreign}{TOKEN}");
    assert_eq!(status(&rig.send_from(HOST, post, &both, "")), 403);
    let rebound = rig.dial(
        HOST,
        "GET /api/v1/mem HTTP/1.1\r\nHost: evil.example:8080\r\n\r\n",
    );
    assert_eq!(status(&rig.read(rebound)), 421);
    assert_eq!(rig.api.counters().cross_origin, 4);
}

#[test]
fn a_long_response_is_chunked_and_complete() {
    let mut rig = rig();
    let client = rig.dial(HOST, "GET /api/v1/long HTTP/1.0\r\n\r\n");
    let mut response = String::new();
    for _ in 0..20 {
        response += &rig.read(client);
    }
    assert_eq!(body(&response), "x".repeat(5 * API_RESPONSE_BYTES));
    let client = rig.dial(HOST, "GET /api/v1/long HTTP/1.1\r\nHost: x\r\n\r\n");
    let mut response = String::new();
    for _ in 0..20 {
        response += &rig.read(client);
    }
    assert!(response.contains("Transfer-Encoding: chunked"));
    assert_eq!(response.matches('x').count(), 5 * API_RESPONSE_BYTES);
    assert!(response.ends_with("\r\n0\r\n\r\n"));
}

#[test]
fn more_requests_than_workers_wait_and_all_are_answered() {
    let mut rig = rig();
    let request = "GET /api/v1/uptime HTTP/1.1\r\nHost: x\r\n\r\n".repeat(3);
    let clients: Vec<_> = (0..40).map(|_| rig.dial(HOST, &request)).collect();
    for client in clients {
        assert_eq!(rig.read(client).matches("HTTP/1.1 200").count(), 3);
        rig.streams.release(client);
    }
    assert_eq!(rig.api.counters().started, 120);
}

#[test]
fn a_hanging_command_times_out_and_frees_its_worker() {
    let mut rig = rig();
    let hanging: Vec<_> = (0..API_WORKERS_MAX)
        .map(|_| rig.dial(HOST, "GET /api/v1/hang HTTP/1.1\r\nHost: x\r\n\r\n"))
        .collect();
    let waiting = rig.dial(HOST, "GET /api/v1/mem HTTP/1.1\r\nHost: x\r\n\r\n");
    rig.wait(7);
    let response = rig.read(waiting);
    assert_eq!(status(&response), 503);
    assert!(response.contains("Retry-After"));
    // One client disconnects.
    rig.streams.abort(hanging[0]);
    rig.step();
    assert_eq!(rig.api.counters().abandoned, 1);
    assert_eq!(status(&rig.send("GET /api/v1/mem")), 200);
    rig.wait(60);
    for client in &hanging[1..] {
        assert_eq!(status(&rig.read(*client)), 504);
    }
    assert_eq!(rig.api.counters().timed_out, API_WORKERS_MAX as u64 - 1);
    assert_eq!(rig.api.busy_worker_count(), 0);
    assert_eq!(status(&rig.send("GET /api/v1/mem")), 200);
}

#[test]
fn a_matching_etag_gets_not_modified() {
    let mut rig = rig();
    let response = rig.send("GET /");
    let etag = response
        .lines()
        .find_map(|line| line.strip_prefix("ETag: "))
        .unwrap();
    assert!(response.contains("Content-Security-Policy: default-src 'none'"));
    for etags in [
        format!("\"other\", {etag}"),
        format!("W/{etag}"),
        "*".into(),
    ] {
        let headers = format!("If-None-Match: {etags}\r\n");
        let again = rig.send_from(HOST, "GET /", &headers, "");
        assert_eq!(status(&again), 304, "{etags}");
        assert!(again.ends_with("\r\n\r\n") && !again.contains("Content-Length"));
    }
}

#[test]
fn no_response_or_record_contains_the_token() {
    let mut rig = rig();
    let responses = [
        rig.send_from(HOST, "POST /api/v1/echo", TOKEN, "x"),
        rig.send_from(HOST, "GET /?token=correct-horse", TOKEN, ""),
        rig.send_from(HOST, "GET /api/v1/mem?token=correct-horse", TOKEN, ""),
    ];
    let mut shown: String = responses.concat();
    for record in rig.server.recent_requests() {
        shown += &format!("{record:?}");
    }
    assert!(!shown.contains("correct-horse"), "{shown}");
}

#[test]
fn a_subsystem_route_returns_its_commands_output() {
    let mut rig = rig();
    let response = rig.send("GET /numbers");
    assert_eq!(status(&response), 200);
    assert!(
        response.contains("Content-Type: text/plain\r\n"),
        "{response}"
    );
    assert_eq!(body(&response), "{\"line\":\"mem | text\"}\n");
    assert_eq!(status(&rig.send("POST /numbers")), 405);
}

#[test]
fn the_port_for_monitoring_serves_nothing_else() {
    let mut rig = rig();
    let mut send = |path: &str| {
        let request = format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n");
        let client = rig.dial_at(METRICS_PORT, HOST, &request);
        rig.read(client)
    };
    for path in ["/", "/api/v1/uptime", "/live", "/metrics/"] {
        assert_eq!(status(&send(path)), 404, "{path}");
    }
    let numbers = send("/metrics");
    assert_eq!(
        (status(&numbers), body(&numbers)),
        (200, "{\"line\":\"mem | text\"}\n")
    );
}

#[test]
fn an_upload_needs_the_token_and_completes_before_its_command_runs() {
    let mut rig = rig();
    rig.api.file_bytes_max = 5000;
    rig.api.may_store_images = true;
    let file = "x".repeat(5000);
    let mut put = |headers: &str, file: &str| {
        let response = rig.send_from(HOST, "PUT /images/hello:1", headers, file);
        let lines = rig.lines.drain(..).map(|(line, _)| line.trim_end().into());
        let lines: Vec<String> = lines.collect();
        (status(&response), lines, core::mem::take(&mut rig.files))
    };
    let stored = "containers receive hello:1".to_string();
    assert_eq!(put(TOKEN, &file), (200, vec![stored], vec![5000]));
    assert_eq!(put("", &file).0, 401);
    assert_eq!(put(TOKEN, &(file + "x")).0, 413);
    assert_eq!(put(TOKEN, ""), (411, vec![], vec![]));
}

#[test]
fn an_unauthorized_upload_is_discarded() {
    let mut rig = rig();
    rig.api.file_bytes_max = 5000;
    rig.send_from(HOST, "PUT /images/hello:1", TOKEN, &"x".repeat(5000));
    assert_eq!((rig.lines.len(), rig.files.len()), (1, 0));
}

#[test]
fn worker_usage_is_reported_once() {
    let rig = rig();
    let mut count = 0;
    rig.api
        .visit_usages(&mut |it| count += usize::from(it.name == "API_WORKERS_MAX"));
    assert_eq!(count, 1);
}
