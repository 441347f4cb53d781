//! End-to-end tests of the gateway over in-memory streams.

use super::{Gateway, MESH_PORT};
use rayos_base::span::{Span, SpanRecorder};
use rayos_base::time::{Duration, Instant};
use rayos_socket::stream::memory::MemoryStreams;
use rayos_socket::stream::{StreamId, StreamState, Streams};
use std::string::String;
use std::vec::Vec;

const GET: &str = "GET / HTTP/1.1\r\nHost: web.mesh\r\n\r\n";
const POST: &str = "POST / HTTP/1.1\r\nHost: web\r\nContent-Length: 2\r\n\r\nhi";
const OK: &str = "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok";

struct Rig {
    gateway: Gateway,
    streams: MemoryStreams,
    spans: SpanRecorder,
    now: Instant,
}

impl Rig {
    /// Creates a rig with a round-robin service whose instances are on ports 1 and 2.
    fn new(options: &str) -> Self {
        let mut gateway = Gateway::new(16 << 20);
        let options = std::format!("--check none {options}");
        let fields = [
            ("service web", options.trim()),
            ("instance web 10.0.0.1:1", ""),
            ("instance web 10.0.0.1:2", ""),
        ];
        gateway.registry.reload(fields.into_iter());
        let mut streams = MemoryStreams::default();
        streams.defers_accept = true;
        let mut spans = SpanRecorder::new(1);
        spans.sampler.set_percent(0);
        Self {
            gateway,
            streams,
            spans,
            now: Instant::ZERO,
        }
    }

    fn step(&mut self) {
        self.gateway.sessions.wake_all();
        self.gateway.http2.wake_all();
        self.gateway
            .step(self.now, &mut self.streams, &mut self.spans);
    }

    fn send_request(&mut self, request: &str) -> StreamId {
        let client = self.streams.dial(MESH_PORT);
        self.write(client, request);
        client
    }

    fn write(&mut self, stream: StreamId, text: &str) {
        self.streams.write(stream, text.as_bytes());
        self.step();
    }

    fn read(&mut self, stream: StreamId) -> String {
        String::from_utf8(self.streams.take_received(stream)).expect("it is text")
    }

    /// Returns the instance's end of a connection that has a pending request.
    fn server(&mut self, port: u16) -> StreamId {
        self.streams.accept(port).expect("a request has come")
    }
}

#[test]
fn response_is_forwarded_and_both_connections_are_reused() {
    let mut rig = Rig::new("");
    let client = rig.send_request(GET);
    let server = rig.server(1);
    let received = rig.read(server);
    assert!(received.starts_with("GET / HTTP/1.1\r\nHost: web.mesh\r\n"));
    assert!(received.ends_with("X-Forwarded-For: 10.0.2.2\r\n\r\n"));
    rig.write(server, OK);
    assert_eq!(rig.read(client), OK);
    rig.write(client, GET);
    let other = rig.server(2);
    rig.write(other, OK);
    rig.write(client, POST);
    assert!(rig.read(server).ends_with("\r\n\r\nhi"));
    rig.write(
        server,
        "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n",
    );
    assert!(rig.read(client).ends_with("\r\n\r\n2\r\nok\r\n0\r\n\r\n"));
    assert!(rig.gateway.sessions.is_empty());
    assert_eq!(rig.gateway.idle.len(), 2);
    let backend = &rig.gateway.registry.services[0].group.backends()[0];
    assert_eq!(backend.counters.sent_bytes, 2);
}

#[test]
fn idempotent_request_survives_a_dead_or_busy_instance() {
    for response in ["", "HTTP/1.1 503 Busy\r\nContent-Length: 0\r\n\r\n"] {
        let mut rig = Rig::new("");
        let client = rig.send_request(GET);
        let server = rig.server(1);
        rig.streams.write(server, response.as_bytes());
        if response.is_empty() {
            rig.streams.abort(server);
        }
        rig.step();
        let server = rig.server(2);
        rig.write(server, OK);
        assert_eq!(rig.read(client), OK);
        assert_eq!(rig.gateway.registry.services[0].counters.retries, 1);
    }
}

#[test]
fn a_route_counts_requests_errors_and_latency_across_reloads() {
    let fields = [
        ("service web", "--check none"),
        ("instance web 10.0.0.1:1", ""),
        ("route all", "--to web"),
    ];
    let mut rig = Rig::new("");
    rig.gateway.registry.reload(fields.into_iter());
    let client = rig.send_request(GET);
    let server = rig.server(1);
    rig.gateway.registry.reload(fields.into_iter());
    rig.now = rig.now + Duration::from_millis(7);
    rig.write(server, OK);
    for response in [
        "HTTP/1.1 500 Oops\r\nContent-Length: 0\r\n\r\n",
        "nonsense\r\n\r\n",
    ] {
        rig.write(client, POST);
        rig.write(server, response);
    }
    let stats = &rig.gateway.registry.routes[0].stats;
    assert_eq!((stats.requests, stats.errors), (3, 2));
    assert_eq!(stats.latency.sum(), Duration::from_millis(7));
}

#[test]
fn non_idempotent_request_is_sent_once() {
    let mut rig = Rig::new("");
    let client = rig.send_request(POST);
    let server = rig.server(1);
    rig.streams.abort(server);
    rig.step();
    assert!(rig.read(client).starts_with("HTTP/1.1 502 Bad Gateway\r\n"));
    assert_eq!(rig.streams.accept(2), None);
    assert_eq!(rig.streams.state(client), StreamState::Ended);
}

#[test]
fn truncated_response_does_not_look_complete() {
    let mut rig = Rig::new("");
    let client = rig.send_request(GET);
    let server = rig.server(1);
    rig.write(server, "HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nhalf");
    rig.streams.finish(server);
    rig.step();
    assert_eq!(rig.streams.state(client), StreamState::Closed);
    let service = &rig.gateway.registry.services[0];
    let backend = &service.group.backends()[0];
    assert_eq!((backend.open, backend.counters.broken), (0, 1));
    assert_eq!(service.counters.errors, 1);
}

#[test]
fn clients_that_stop_in_the_middle_of_a_body_do_no_harm_to_the_instance() {
    let mut rig = Rig::new("--timeout 1s");
    let half = "POST / HTTP/1.1\r\nHost: web\r\nContent-Length: 9\r\n\r\nhalf";
    for round in 0..8 {
        let client = rig.send_request(half);
        match round % 2 {
            0 => rig.streams.finish(client),
            _ => rig.now = rig.now + Duration::from_secs(2),
        }
        rig.step();
        let status = ["400", "408"][round % 2];
        assert!(rig.read(client).contains(status));
    }
    let backends = rig.gateway.registry.services[0].group.backends();
    let states = backends
        .iter()
        .map(|it| (it.open, it.state(rig.now).name()));
    assert!(states.eq([(0, "healthy"), (0, "healthy")]));
}

#[test]
fn removed_service_finishes_its_pending_requests() {
    let mut rig = Rig::new("");
    let client = rig.send_request(GET);
    let server = rig.server(1);
    rig.gateway.registry.reload([].into_iter());
    rig.step();
    assert_eq!(rig.gateway.registry.services.len(), 1);
    rig.write(server, OK);
    assert_eq!(rig.read(client), OK);
    rig.step();
    assert!(rig.gateway.registry.services.is_empty());
}

#[test]
fn application_errors_reach_the_client_and_do_not_disable_the_service() {
    const BUSY: &str = "HTTP/1.1 503 Busy\r\nContent-Length: 4\r\n\r\nbusy";
    let mut rig = Rig::new("");
    let mut servers: [Option<StreamId>; 3] = [None; 3];
    for round in 0..20 {
        let client = rig.send_request(GET);
        // Both instances give the same response, whichever is tried first.
        for _ in 0..2 {
            for port in [1, 2] {
                let known = &mut servers[usize::from(port)];
                *known = rig.streams.accept(port).or(*known);
                if let Some(server) = *known
                    && !rig.streams.take_received(server).is_empty()
                {
                    rig.write(server, BUSY);
                }
            }
        }
        assert_eq!(rig.read(client), BUSY, "request {round}");
    }
}

#[test]
fn each_rejection_has_its_status() {
    let mut rig = Rig::new("--rate 1 --timeout 1s");
    for (request, status) in [
        ("GET / HTTP/1.1\r\nHost: nobody\r\n\r\n", "404"),
        ("GET / HTTP/1.1\r\n\r\n", "400"),
        ("nonsense\r\n\r\n", "400"),
    ] {
        let client = rig.send_request(request);
        let received = rig.read(client);
        assert!(
            received.starts_with(&std::format!("HTTP/1.1 {status} ")),
            "{received}"
        );
    }
    let first = rig.send_request(GET);
    let second = rig.send_request(GET);
    assert!(rig.read(second).starts_with("HTTP/1.1 429 "));
    rig.now = rig.now + Duration::from_secs(1);
    rig.step();
    assert!(rig.read(first).starts_with("HTTP/1.1 504 "));
    rig.streams.is_full = true;
    let third = rig.send_request(GET);
    assert!(rig.read(third).starts_with("HTTP/1.1 503 "));
    assert_eq!(rig.gateway.registry.services[0].counters.errors, 2);
}

#[test]
fn upgraded_connection_is_tunnelled() {
    let mut rig = Rig::new("");
    let client = rig.send_request(
        "GET /chat HTTP/1.1\r\nHost: web\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n",
    );
    let server = rig.server(1);
    assert!(rig.read(server).contains("Upgrade: websocket\r\n"));
    rig.write(
        server,
        "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\r\nhello",
    );
    let received = rig.read(client);
    assert!(received.contains("Upgrade: websocket\r\nConnection: upgrade\r\n"));
    assert!(received.ends_with("\r\n\r\nhello"));
    rig.write(client, "frames");
    assert_eq!(rig.read(server), "frames");
    rig.streams.finish(client);
    rig.write(server, "bye");
    rig.streams.finish(server);
    rig.step();
    assert!(rig.gateway.sessions.is_empty());
    assert_eq!(rig.read(client), "bye");
    assert_eq!(rig.streams.state(client), StreamState::Ended);
}

impl Rig {
    /// Creates a rig with `web` on port 1, `other` on port 3, and the given fields.
    fn with(fields: &[(&str, &str)]) -> Self {
        let mut rig = Self::new("");
        let services = [
            ("service web", "--check none"),
            ("service other", "--check none"),
            ("instance web 10.0.0.1:1", "--region north"),
            ("instance other 10.0.0.1:3", ""),
        ];
        rig.gateway.registry.region = rayos_base::membership::parse_region("south").ok();
        rig.gateway
            .registry
            .reload(fields.iter().copied().chain(services));
        rig
    }

    /// Returns the number of mirrored requests that `other` answered, and the number that were dropped.
    fn copies(&self) -> (u64, u64) {
        let other = self
            .gateway
            .registry
            .service_named("other")
            .expect("it exists");
        (other.counters.mirrored, other.counters.mirrors_dropped)
    }
}

#[test]
fn mirror_gets_the_same_request_and_its_response_is_discarded() {
    let mut rig = Rig::with(&[("mirror web", "other 100")]);
    let (prefix, last) = POST.split_at(POST.len() - 1);
    let client = rig.send_request(prefix);
    rig.write(client, last);
    let server = rig.server(1);
    let mirror = rig.server(3);
    assert_eq!(rig.read(mirror), rig.read(server));
    rig.write(
        mirror,
        "HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 500 No\r\nContent-Length: 2\r\n\r\nno",
    );
    rig.write(server, OK);
    assert_eq!((rig.read(client).as_str(), rig.copies()), (OK, (1, 0)));
}

#[test]
fn a_silent_mirror_delays_nobody_and_holds_few_copies() {
    let mut rig = Rig::with(&[("mirror web", "other 100")]);
    let client = rig.send_request(GET);
    let server = rig.server(1);
    for _ in 1..40 {
        rig.read(server);
        rig.write(server, OK);
        assert_eq!(rig.read(client), OK);
        rig.write(client, GET);
    }
    assert_eq!(rig.copies(), (0, 40 - super::MIRRORS_MAX as u64));
    rig.now = rig.now + Duration::from_secs(300);
    rig.step();
    assert_eq!(rig.copies(), (0, 40));
}

#[test]
fn remote_region_is_used_only_when_the_local_one_fails() {
    let mut rig = Rig::with(&[("instance web 10.0.0.1:2", "--region south")]);
    let clients = [(); 3].map(|()| rig.send_request(GET));
    assert_eq!(rig.streams.accept(1), None);
    let near = rig.server(2);
    rig.streams.abort(near);
    rig.step();
    let far = rig.server(1);
    rig.write(far, OK);
    assert_eq!(rig.read(clients[0]), OK);
}

#[test]
fn cookie_affinity_ignores_other_cookies() {
    let instance = |cookies: &str| {
        let mut rig = Rig::new("--hash cookie:id");
        rig.send_request(&std::format!(
            "GET / HTTP/1.1\r\nHost: web\r\nCookie: {cookies}\r\n\r\n"
        ));
        rig.streams.accept(1).is_some()
    };
    let first = (0..32).filter(|id| {
        let alone = instance(&std::format!("id={id}"));
        assert_eq!(instance(&std::format!("idle=1; id={id}; x=2")), alone);
        alone
    });
    assert!((1..32).contains(&first.count()));
}

#[test]
fn the_canary_of_a_service_gets_its_share() {
    let mut registry = Rig::with(&[("canary web", "other 10")]).gateway.registry;
    let query = super::routes::RouteQuery::new("web", "/", &|_| None);
    let other = registry.index_of_host("other");
    let canary = (0..100_000).filter(|_| registry.route_request(&query) == other);
    // This bound corresponds to a chi-square of 10.8, which is exceeded by chance once in 1,000 runs.
    assert!(canary.count().abs_diff(10_000) < 312);
}

#[test]
fn client_can_neither_claim_tls_nor_open_a_breaker_with_long_responses() {
    let mut rig = Rig::with(&[]);
    for _ in 0..4 {
        let client =
            rig.send_request("GET / HTTP/1.1\r\nHost: web\r\nX-Forwarded-Proto: https\r\n\r\n");
        let server = rig.server(1);
        assert!(!rig.read(server).contains("https"));
        rig.write(
            server,
            &std::format!("HTTP/1.1 200 OK\r\n{}\r\n", "A: b\r\n".repeat(65)),
        );
        assert!(rig.read(client).starts_with("HTTP/1.1 502 "));
    }
    let web = rig
        .gateway
        .registry
        .service_named("web")
        .expect("it exists");
    assert_eq!(
        (web.group.healthy_count(rig.now), web.counters.errors),
        (1, 4)
    );
}

#[test]
fn ambiguous_chunk_lines_are_not_forwarded() {
    let is_forwarded = |body: &str| {
        let mut rig = Rig::new("");
        let client =
            rig.send_request("POST / HTTP/1.1\r\nHost: web\r\nTransfer-Encoding: chunked\r\n\r\n");
        let server = rig.server(1);
        rig.read(server);
        rig.write(client, body);
        let is_refused = rig.read(client).starts_with("HTTP/1.1 400");
        assert_eq!(rig.read(server), if is_refused { "" } else { body });
        !is_refused
    };

    let valid = "1 ;a=\"b c\"\r\nx\r\n0\r\nSum: 1\r\n\r\n";
    assert!(is_forwarded(valid));
    for (at, _) in valid.match_indices(['\r', '\n']).take(9) {
        assert!(
            !is_forwarded(&[&valid[..at], &valid[at + 1..]].concat()),
            "{at}"
        );
    }

    for body in [
        "1 2\r\n",
        "1;\0\r\n",
        "1;a=\"\r\n",
        "1;a=\"\\\"\r\n",
        "0\r\n \r\n",
        "0\r\nGET /a:b HTTP/1.1\r\n",
    ] {
        assert!(!is_forwarded(body), "{body:?}");
    }
}

#[test]
fn a_connection_with_half_a_request_is_not_reused() {
    let mut rig = Rig::new("");
    // Make the window smaller than the forwarded head, so that the request is only partly sent.
    rig.streams.window = OK.len();
    let client = rig.send_request(GET);
    let server = rig.server(1);
    rig.write(server, OK);
    assert_eq!(rig.read(client), OK);
    assert_eq!(rig.gateway.idle.len(), 0);
}

#[test]
fn an_ambiguous_response_is_not_forwarded() {
    for response in [
        "HTTP/1.1 101 Switching\r\n\r\n",
        "HTTP/1.0 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n",
    ] {
        let mut rig = Rig::new("");
        let client = rig.send_request(POST);
        let server = rig.server(1);
        rig.write(server, response);
        assert!(rig.read(client).starts_with("HTTP/1.1 502"), "{response}");
    }
}

const TRACED: &str = "GET /cart?token=secret HTTP/1.1\r\nHost: web\r\n\
    traceparent: 00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01\r\n\r\n";

#[test]
fn each_attempt_is_a_span_and_the_parent_of_its_instance() {
    let mut rig = Rig::new("");
    let client = rig.send_request(TRACED);
    let mut heads = Vec::new();
    for (port, response) in [
        (1, "HTTP/1.1 503 Busy\r\nContent-Length: 0\r\n\r\n"),
        (2, OK),
    ] {
        let server = rig.server(port);
        heads.push(rig.read(server));
        rig.write(server, response);
    }
    assert_eq!(rig.read(client), OK);

    let ended: Vec<&Span> = rig.spans.ended_spans().1.collect();
    let [first, second, request] = ended[..] else {
        panic!("{ended:?}")
    };
    assert_eq!(request.parent.unwrap().bytes()[..2], [0x00, 0xf0]);
    let expected = [
        ("path", "/cart".into()),
        ("method", "GET".into()),
        ("status", 200.into()),
        ("service", "web".into()),
    ];
    assert_eq!(request.attributes[..], expected);
    for (index, attempt) in [first, second].into_iter().enumerate() {
        let backend = std::format!("10.0.0.1:{}", index + 1);
        assert_eq!(attempt.attributes[0], ("backend", backend.as_str().into()));
        assert_eq!(attempt.parent, Some(request.context.span));
        assert_eq!(attempt.error.is_some(), index == 0);
        let end = std::format!("\r\ntraceparent: {}\r\n\r\n", attempt.context);
        assert!(heads[index].ends_with(&end), "{heads:?}");
        assert_eq!(heads[index].matches("traceparent").count(), 1);
    }
}

#[test]
fn an_instance_is_asked_to_sample_only_what_the_mesh_samples() {
    let mut rig = Rig::with(&[]);
    let client = rig.send_request(GET);
    let server = rig.server(1);
    assert!(!rig.read(server).contains("traceparent"));

    let sampled = (0..200).filter(|_| {
        rig.write(server, OK);
        rig.read(client);
        rig.write(client, TRACED);
        let head = rig.read(server);
        assert!(head.contains("traceparent: 00-4bf92f3577b34da6a3ce929d0e0e4736-"));
        head.ends_with("-01\r\n\r\n")
    });
    assert_eq!(sampled.count(), 64);
}

#[test]
fn the_spans_of_a_request_end_however_it_does() {
    let endless = "HTTP/1.1 200 OK\r\n\r\n";
    for (response, has_failed) in [("", true), ("nonsense\r\n\r\n", true), (endless, false)] {
        let mut rig = Rig::with(&[]);
        let client = rig.send_request(TRACED);
        let server = rig.server(1);
        if response.is_empty() {
            rig.streams.abort(client);
        }
        rig.write(server, response);
        for _ in 0..2 {
            rig.now = rig.now + Duration::from_secs(40);
            rig.write(server, "more");
        }
        assert_eq!(rig.spans.live_spans().count(), 0);
        let request = rig.spans.ended_spans().1.next_back().unwrap();
        assert_eq!(
            (request.name, request.error.is_some()),
            ("mesh", has_failed)
        );
    }
}
