//! Whole requests, from a client in memory to an instance in memory and back.

use super::{Gateway, MESH_PORT};
use rayos_base::time::{Duration, Instant};
use rayos_socket::stream::memory::MemoryStreams;
use rayos_socket::stream::{StreamId, StreamState, Streams};
use std::string::String;

const GET: &str = "GET / HTTP/1.1\r\nHost: web.mesh\r\n\r\n";
const POST: &str = "POST / HTTP/1.1\r\nHost: web\r\nContent-Length: 2\r\n\r\nhi";
const OK: &str = "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok";

struct Lab {
    gateway: Gateway,
    streams: MemoryStreams,
    now: Instant,
}

impl Lab {
    /// A service with instances at the ports 1 and 2, which take turns.
    fn new(options: &str) -> Self {
        let mut gateway = Gateway::new(16 << 20);
        let options = std::format!("--check none {options}");
        let fields = [
            ("service web", options.trim()),
            ("instance web 10.0.0.1:1", ""),
            ("instance web 10.0.0.1:2", ""),
        ];
        gateway.registry.learn(fields.into_iter());
        let mut streams = MemoryStreams::default();
        streams.is_for_requests = true;
        Self {
            gateway,
            streams,
            now: Instant::ZERO,
        }
    }

    fn step(&mut self) {
        self.gateway.sessions.wake_all();
        self.gateway.http2.wake_all();
        self.gateway.step(self.now, &mut self.streams);
    }

    fn ask(&mut self, request: &str) -> StreamId {
        let client = self.streams.dial(MESH_PORT);
        self.say(client, request);
        client
    }

    fn say(&mut self, stream: StreamId, text: &str) {
        self.streams.write(stream, text.as_bytes());
        self.step();
    }

    fn heard(&mut self, stream: StreamId) -> String {
        String::from_utf8(self.streams.take(stream)).expect("it is text")
    }

    /// The instance's end of the connection on which a request waits.
    fn server(&mut self, port: u16) -> StreamId {
        self.streams.accept(port).expect("a request has come")
    }
}

#[test]
fn an_answer_comes_back_and_both_connections_serve_again() {
    let mut lab = Lab::new("");
    let client = lab.ask(GET);
    let server = lab.server(1);
    let told = lab.heard(server);
    assert!(told.starts_with("GET / HTTP/1.1\r\nHost: web.mesh\r\n"));
    assert!(told.ends_with("X-Forwarded-For: 10.0.2.2\r\n\r\n"));
    lab.say(server, OK);
    assert_eq!(lab.heard(client), OK);
    lab.say(client, GET);
    let other = lab.server(2);
    lab.say(other, OK);
    lab.say(client, POST);
    assert!(lab.heard(server).ends_with("\r\n\r\nhi"));
    lab.say(
        server,
        "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n",
    );
    assert!(lab.heard(client).ends_with("\r\n\r\n2\r\nok\r\n0\r\n\r\n"));
    assert_eq!(lab.gateway.sessions.len(), 0);
    assert_eq!(lab.gateway.idle.len(), 2);
}

#[test]
fn a_request_that_may_be_repeated_survives_a_dead_or_busy_instance() {
    for answer in ["", "HTTP/1.1 503 Busy\r\nContent-Length: 0\r\n\r\n"] {
        let mut lab = Lab::new("");
        let client = lab.ask(GET);
        let server = lab.server(1);
        lab.streams.write(server, answer.as_bytes());
        if answer.is_empty() {
            lab.streams.abort(server);
        }
        lab.step();
        let server = lab.server(2);
        lab.say(server, OK);
        assert_eq!(lab.heard(client), OK);
        assert_eq!(lab.gateway.registry.services[0].counters.retries, 1);
    }
}

#[test]
fn a_request_that_does_something_is_sent_once() {
    let mut lab = Lab::new("");
    let client = lab.ask(POST);
    let server = lab.server(1);
    lab.streams.abort(server);
    lab.step();
    assert!(
        lab.heard(client)
            .starts_with("HTTP/1.1 502 Bad Gateway\r\n")
    );
    assert_eq!(lab.streams.accept(2), None);
    assert_eq!(lab.streams.state(client), StreamState::Ended);
}

#[test]
fn half_an_answer_does_not_look_like_a_whole_one() {
    let mut lab = Lab::new("");
    let client = lab.ask(GET);
    let server = lab.server(1);
    lab.say(server, "HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nhalf");
    lab.streams.finish(server);
    lab.step();
    assert_eq!(lab.streams.state(client), StreamState::Gone);
    let service = &lab.gateway.registry.services[0];
    let backend = &service.group.backends()[0];
    assert_eq!((backend.open, backend.counters.broken), (0, 1));
    assert_eq!(service.counters.errors, 1);
}

#[test]
fn clients_that_stop_in_the_middle_of_a_body_do_no_harm_to_the_instance() {
    let mut lab = Lab::new("--timeout 1s");
    let half = "POST / HTTP/1.1\r\nHost: web\r\nContent-Length: 9\r\n\r\nhalf";
    for turn in 0..8 {
        let client = lab.ask(half);
        match turn % 2 {
            0 => lab.streams.finish(client),
            _ => lab.now = lab.now + Duration::from_secs(2),
        }
        lab.step();
        let status = ["400", "408"][turn % 2];
        assert!(lab.heard(client).contains(status));
    }
    let backends = lab.gateway.registry.services[0].group.backends();
    let states = backends
        .iter()
        .map(|it| (it.open, it.state(lab.now).name()));
    assert!(states.eq([(0, "healthy"), (0, "healthy")]));
}

#[test]
fn a_removed_service_answers_what_it_was_asked_before() {
    let mut lab = Lab::new("");
    let client = lab.ask(GET);
    let server = lab.server(1);
    lab.gateway.registry.learn([].into_iter());
    lab.step();
    assert_eq!(lab.gateway.registry.services.len(), 1);
    lab.say(server, OK);
    assert_eq!(lab.heard(client), OK);
    lab.step();
    assert!(lab.gateway.registry.services.is_empty());
}

#[test]
fn errors_of_the_program_reach_the_client_and_do_not_end_the_service() {
    const BUSY: &str = "HTTP/1.1 503 Busy\r\nContent-Length: 4\r\n\r\nbusy";
    let mut lab = Lab::new("");
    let mut servers: [Option<StreamId>; 3] = [None; 3];
    for turn in 0..20 {
        let client = lab.ask(GET);
        // Both instances give the same answer, whichever comes first.
        for _ in 0..2 {
            for port in [1, 2] {
                let known = &mut servers[usize::from(port)];
                *known = lab.streams.accept(port).or(*known);
                if let Some(server) = *known
                    && !lab.streams.take(server).is_empty()
                {
                    lab.say(server, BUSY);
                }
            }
        }
        assert_eq!(lab.heard(client), BUSY, "request {turn}");
    }
}

#[test]
fn who_is_refused_is_told_why() {
    let mut lab = Lab::new("--rate 1 --timeout 1s");
    for (request, status) in [
        ("GET / HTTP/1.1\r\nHost: nobody\r\n\r\n", "404"),
        ("GET / HTTP/1.1\r\n\r\n", "400"),
        ("nonsense\r\n\r\n", "400"),
    ] {
        let client = lab.ask(request);
        let told = lab.heard(client);
        assert!(
            told.starts_with(&std::format!("HTTP/1.1 {status} ")),
            "{told}"
        );
    }
    let first = lab.ask(GET);
    let second = lab.ask(GET);
    assert!(lab.heard(second).starts_with("HTTP/1.1 429 "));
    lab.now = lab.now + Duration::from_secs(1);
    lab.step();
    assert!(lab.heard(first).starts_with("HTTP/1.1 504 "));
}

#[test]
fn another_protocol_passes_through_once_both_want_it() {
    let mut lab = Lab::new("");
    let client = lab.ask(
        "GET /chat HTTP/1.1\r\nHost: web\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n",
    );
    let server = lab.server(1);
    assert!(lab.heard(server).contains("Upgrade: websocket\r\n"));
    lab.say(
        server,
        "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\r\nhello",
    );
    let told = lab.heard(client);
    assert!(told.contains("Upgrade: websocket\r\nConnection: upgrade\r\n"));
    assert!(told.ends_with("\r\n\r\nhello"));
    lab.say(client, "frames");
    assert_eq!(lab.heard(server), "frames");
}

impl Lab {
    /// `web` at port 1, `other` at port 3, and these fields.
    fn with(fields: &[(&str, &str)]) -> Self {
        let mut lab = Self::new("");
        let services = [
            ("service web", "--check none"),
            ("service other", "--check none"),
            ("instance web 10.0.0.1:1", "--region north"),
            ("instance other 10.0.0.1:3", ""),
        ];
        lab.gateway.registry.region = rayos_base::membership::parse_region("south").ok();
        lab.gateway
            .registry
            .learn(fields.iter().copied().chain(services));
        lab
    }

    /// Copies that `other` has answered, and those that were dropped.
    fn copies(&self) -> (u64, u64) {
        let other = self.gateway.registry.named("other").expect("it exists");
        (other.counters.mirrored, other.counters.mirrors_dropped)
    }
}

#[test]
fn a_mirror_gets_the_same_request_and_its_answer_goes_nowhere() {
    let mut lab = Lab::with(&[("mirror web", "other 100")]);
    let (most, last) = POST.split_at(POST.len() - 1);
    let client = lab.ask(most);
    lab.say(client, last);
    let (server, mirror) = (lab.server(1), lab.server(3));
    assert_eq!(lab.heard(mirror), lab.heard(server));
    lab.say(
        mirror,
        "HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 500 No\r\nContent-Length: 2\r\n\r\nno",
    );
    lab.say(server, OK);
    assert_eq!((lab.heard(client).as_str(), lab.copies()), (OK, (1, 0)));
}

#[test]
fn a_silent_mirror_delays_nobody_and_holds_few_copies() {
    let mut lab = Lab::with(&[("mirror web", "other 100")]);
    let client = lab.ask(GET);
    let server = lab.server(1);
    for _ in 1..40 {
        lab.heard(server);
        lab.say(server, OK);
        assert_eq!(lab.heard(client), OK);
        lab.say(client, GET);
    }
    assert_eq!(lab.copies(), (0, 40 - super::MIRRORS_MAX as u64));
    lab.now = lab.now + Duration::from_secs(15);
    lab.step();
    assert_eq!(lab.copies(), (0, 40));
}

#[test]
fn another_region_is_asked_only_when_this_one_fails() {
    let mut lab = Lab::with(&[("instance web 10.0.0.1:2", "--region south")]);
    let clients = [(); 3].map(|()| lab.ask(GET));
    assert_eq!(lab.streams.accept(1), None);
    let near = lab.server(2);
    lab.streams.abort(near);
    lab.step();
    let far = lab.server(1);
    lab.say(far, OK);
    assert_eq!(lab.heard(clients[0]), OK);
}

#[test]
fn a_cookie_keeps_its_instance_whatever_other_cookies_say() {
    let instance = |cookies: &str| {
        let mut lab = Lab::new("--hash cookie:id");
        lab.ask(&std::format!(
            "GET / HTTP/1.1\r\nHost: web\r\nCookie: {cookies}\r\n\r\n"
        ));
        lab.streams.accept(1).is_some()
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
    let mut registry = Lab::with(&[("canary web", "other 10")]).gateway.registry;
    let (facts, other) = (
        super::routes::Facts::new("web", "/", &|_| None),
        registry.place_of_host("other"),
    );
    let canary = (0..100_000).filter(|_| registry.find(&facts) == other);
    // A chi-square of 10.8, which chance exceeds once in a thousand times.
    assert!(canary.count().abs_diff(10_000) < 312);
}

#[test]
fn a_client_can_neither_claim_tls_nor_open_a_breaker_with_long_answers() {
    let mut lab = Lab::with(&[]);
    for _ in 0..4 {
        let client = lab.ask("GET / HTTP/1.1\r\nHost: web\r\nX-Forwarded-Proto: https\r\n\r\n");
        let server = lab.server(1);
        assert!(!lab.heard(server).contains("https"));
        lab.say(
            server,
            &std::format!("HTTP/1.1 200 OK\r\n{}\r\n", "A: b\r\n".repeat(65)),
        );
        assert!(lab.heard(client).starts_with("HTTP/1.1 502 "));
    }
    let web = lab.gateway.registry.named("web").expect("it exists");
    assert_eq!((web.group.healthy(lab.now), web.counters.errors), (1, 4));
}

#[test]
fn ambiguous_chunk_lines_are_not_forwarded() {
    let is_forwarded = |body: &str| {
        let mut lab = Lab::new("");
        let client = lab.ask("POST / HTTP/1.1\r\nHost: web\r\nTransfer-Encoding: chunked\r\n\r\n");
        let server = lab.server(1);
        lab.heard(server);
        lab.say(client, body);
        let is_refused = lab.heard(client).starts_with("HTTP/1.1 400");
        assert_eq!(lab.heard(server), if is_refused { "" } else { body });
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
    let mut lab = Lab::new("");
    // The forwarded head is longer than this.
    lab.streams.window = OK.len();
    let client = lab.ask(GET);
    let server = lab.server(1);
    lab.say(server, OK);
    assert_eq!(lab.heard(client), OK);
    assert_eq!(lab.gateway.idle.len(), 0);
}

#[test]
fn an_ambiguous_response_is_not_forwarded() {
    for response in [
        "HTTP/1.1 101 Switching\r\n\r\n",
        "HTTP/1.0 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n",
    ] {
        let mut lab = Lab::new("");
        let client = lab.ask(POST);
        let server = lab.server(1);
        lab.say(server, response);
        assert!(lab.heard(client).starts_with("HTTP/1.1 502"), "{response}");
    }
}
