//! Tests HTTP handlers through their connections.

use rayos_base::prng::Prng;
use rayos_base::time::{Duration, Instant};
use rayos_kernel::workloads::containers::wasm::program::{Instance, WasmProgram};
use rayos_sim::{Settings, programs};
use rayos_wasi::WasiConnection;

use crate::api::lab::Lab;
use crate::assert_contains;

const GET: &str = "GET / HTTP/1.1\r\nHost: a\r\n\r\n";

struct Server(Instance);

impl Server {
    fn new() -> Self {
        Self::with_memory(8 << 20)
    }

    fn with_memory(bytes: usize) -> Self {
        let program = WasmProgram::new(&programs::compile("cgi").unwrap()).unwrap();
        let wasi = crate::workloads::wasi::wasi_context(
            vec!["cgi".into()],
            vec!["OWN=1".into()],
            1,
            1 << 16,
        );
        let mut server = Self(program.instantiate_http_handler(wasi, bytes).unwrap());
        server.set_seconds(0);
        server
    }

    fn set_seconds(&mut self, seconds: u64) {
        self.0.wasi_mut().clock = Box::new(move || Instant::ZERO + Duration::from_secs(seconds));
    }

    fn connect(&mut self) -> usize {
        self.0.wasi_mut().connections.open_incoming(0).unwrap()
    }

    fn connection(&mut self, slot: usize) -> &mut WasiConnection {
        self.0.wasi_mut().connections.get(slot).unwrap()
    }

    /// Sends `text` and collects the output until there is no more progress.
    fn exchange(&mut self, slot: usize, text: impl AsRef<[u8]>) -> String {
        let mut rest = text.as_ref();
        let mut received = Vec::new();
        loop {
            let before = (rest.len(), received.len());
            rest = &rest[self.connection(slot).received.push_partial(rest)..];
            self.0.run_slice();
            received.extend(std::iter::from_fn(|| self.connection(slot).sent.pop()));
            if before == (rest.len(), received.len()) {
                return String::from_utf8_lossy(&received).replace('\0', "|");
            }
        }
    }

    fn ask(&mut self, text: &str) -> String {
        let slot = self.connect();
        self.exchange(slot, text)
    }
}

fn post(body: &str) -> String {
    let length = body.len();
    format!("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: {length}\r\n\r\n{body}")
}

#[test]
fn a_request_becomes_variables_and_the_next_one_sees_nothing_of_it() {
    let mut server = Server::new();
    let first = server.ask(
        "GET /a%20b?c=%20 HTTP/1.1\r\nHost: node:81\r\nX-User: one\r\nx-user: two\r\nX_User: evil\r\nProxy: evil\r\n\r\n",
    );
    assert_contains(&first, "\r\n\r\nOWN=1|GATEWAY_INTERFACE=CGI/1.1|");
    assert_contains(
        &first,
        "|SERVER_NAME=node|REQUEST_METHOD=GET|PATH_INFO=/a b|QUERY_STRING=c=%20|",
    );
    assert!(first.ends_with("|HTTP_X_USER=one, two|"), "{first}");
    let second = server.ask(&GET.repeat(3));
    assert_eq!(second.matches("HTTP/1.1 200 OK").count(), 3);
    assert!(!second.contains("X_USER"));
}

#[test]
fn bodies_arrive_whole_however_they_are_cut() {
    let mut server = Server::new();
    let body = "0123456789".repeat(5000);
    assert!(
        server
            .ask(&post(&body))
            .ends_with(&format!("CONTENT_LENGTH=50000|{body}"))
    );
    let chunks = "POST / HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nab\r\n1\r\nc\r\n0\r\n\r\n";
    let slot = server.connect();
    let received: String = chunks
        .bytes()
        .map(|it| server.exchange(slot, [it]))
        .collect();
    assert_contains(&received, "HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK");
    assert_contains(&received, "CONTENT_LENGTH=3|abc");
}

#[test]
fn the_program_chooses_the_status_and_the_node_the_framing() {
    let mut server = Server::new();
    for (output, response) in [
        (
            "Status: 418 Tea\nContent-Length: 9\n\nab",
            "418 Tea\r\nContent-Length: 2\r\n\r\nab",
        ),
        (
            "Location: /b\r\n\r\n",
            "302 Found\r\nLocation: /b\r\nContent-Length: 0\r\n\r\n",
        ),
        ("Status: 204\n\nab", "204 \r\n\r\n"),
    ] {
        assert_eq!(
            server.ask(&post(&format!("={output}"))),
            format!("HTTP/1.1 {response}")
        );
    }
    assert!(
        server
            .ask("HEAD / HTTP/1.0\r\n\r\n")
            .ends_with("Connection: close\r\n\r\n")
    );
}

#[test]
fn a_failure_costs_one_request_and_is_logged() {
    let mut server = Server::new();
    for (body, reason) in [
        ("!", "unreachable"),
        ("+", "larger than 1 MiB"),
        ("=hello", "does not begin with CGI headers"),
        ("=Status: 101\n\n", "no code from 200"),
    ] {
        assert_contains(&server.ask(&post(body)), "HTTP/1.1 502");
        assert_contains(
            &String::from_utf8_lossy(server.0.wasi_mut().output.front_slice()),
            reason,
        );
        assert_contains(&server.ask(GET), "HTTP/1.1 200");
    }
    let sleeper = server.connect();
    let next = server.connect();
    assert_eq!(
        server.exchange(sleeper, post("~")) + &server.exchange(next, GET),
        ""
    );
    server.set_seconds(10);
    assert_contains(&server.exchange(sleeper, ""), "HTTP/1.1 504");
    assert_contains(&server.exchange(next, ""), "HTTP/1.1 200");
    let counts = &server.0.wasi_mut().exchange;
    assert_eq!((counts.answered, counts.failed), (5, 5));
}

#[test]
fn slow_and_greedy_clients_are_bounded() {
    let mut server = Server::new();
    assert_contains(
        &server.ask(&post(&"a".repeat((1 << 20) + 1))),
        "HTTP/1.1 413",
    );
    assert_contains(
        &server.ask(&GET.replace(" / ", " /%2e%2e/a ")),
        "HTTP/1.1 400",
    );
    let slow = server.connect();
    let unfinished = &post(&"a".repeat(1 << 20))[..900_000];
    assert_eq!(
        server.exchange(slow, unfinished) + &server.ask(unfinished),
        ""
    );
    assert_contains(&server.ask(unfinished), "HTTP/1.1 503");
    assert_contains(&server.ask(GET), "HTTP/1.1 200");
    server.set_seconds(10);
    server.0.run_slice();
    assert!(server.connection(slow).is_closed);
}

#[test]
fn damaged_requests_and_outputs_end_with_their_connection() {
    let mut server = Server::new();
    let mut prng = Prng::new(4);
    for _ in 0..1000 {
        let mut bytes = post("=Status: 200 OK\nA: b\n\nc")
            .replace(" / ", " /%41?b ")
            .into_bytes();
        let at = prng.below(bytes.len() as u64) as usize;
        bytes[at] = (prng.next_u64() as u8).max(1);
        let slot = server.connect();
        server.connection(slot).is_ended = true;
        // `~` would make the program sleep.
        bytes.retain(|byte| *byte != b'~');
        server.exchange(slot, bytes);
        assert!(server.connection(slot).is_closed);
        server.0.wasi_mut().connections.remove(slot);
    }
}

#[test]
fn requests_and_unread_responses_count_as_memory() {
    let mut server = Server::with_memory(512 << 10);
    assert_contains(&server.ask(&post(&"a".repeat(200_000))), "HTTP/1.1 413");
    for _ in 0..16 {
        let slot = server.connect();
        for chunk in post(&"a".repeat(50_000)).as_bytes().chunks(4096) {
            server.connection(slot).received.push_partial(chunk);
            server.0.run_slice();
        }
    }
    let held = server.0.memory_bytes();
    assert!((50_000..256 << 10).contains(&held), "{held}");
}

#[test]
fn a_slow_upload_completes_and_a_trickle_does_not() {
    let mut server = Server::new();
    let slow = server.connect();
    let trickle = server.connect();
    let request = post(&"a".repeat(40_000));
    server.exchange(trickle, &request[..100]);
    let mut response = String::new();
    for (round, chunk) in (0..).zip(request.as_bytes().chunks(2000)) {
        server.set_seconds(5 * round);
        response += &server.exchange(slow, chunk);
        server.exchange(trickle, "a");
    }
    assert_contains(&response, "HTTP/1.1 200");
    assert!(server.connection(trickle).is_closed);
}

/// Boots a node with a handler on port 8081 whose page is larger than TCP's buffers.
fn serve_large_page() -> Lab {
    let source = r#"(module
          (import "wasi_snapshot_preview1" "fd_write" (func $write (param i32 i32 i32 i32) (result i32)))
          (memory (export "memory") 8)
          (data (i32.const 16) "Status: 200\n\n")
          (func (export "_start")
            (i32.store (i32.const 0) (i32.const 16))
            (i32.store (i32.const 4) (i32.const 400000))
            (drop (call $write (i32.const 1) (i32.const 0) (i32.const 1) (i32.const 8)))))"#;
    let mut lab = Lab::boot_with(&[""], |it| Settings {
        memory_bytes: 256 << 20,
        ..it
    });
    let program = wat::parse_str(source).unwrap();
    lab.world.put_file(0, "page.wasm", &program).unwrap();
    lab.run("containers run page.wasm --name page --handler cgi --port 8081 --memory 8M");
    lab.wait_ms(300);
    lab
}

#[test]
fn clients_that_never_read_make_way_for_others() {
    let lab = &mut serve_large_page();
    let crowd = [(); 40].map(|()| lab.dial(0, 8081));
    lab.wait_ms(50);
    for client in crowd {
        lab.send(client, GET);
    }
    lab.wait_ms(1200);
    let other = lab.request(1, 8081, GET);
    lab.expect_status(other, 200);
    assert_contains(&lab.run("containers"), "running");
}

#[test]
fn without_a_free_slot_only_the_client_that_has_stalled_longest_is_reset() {
    let mut server = Server::new();
    let slots = [(); 32].map(|()| server.connect());
    for (millis, slot) in (0..).zip(slots.into_iter().rev()) {
        server.connection(slot).stalled_since = Some(Instant::ZERO + Duration::from_millis(millis));
    }
    let mut closed_at = |seconds| {
        server.set_seconds(seconds);
        server.0.run_slice();
        Vec::from_iter(
            slots
                .into_iter()
                .filter(|slot| server.connection(*slot).is_closed),
        )
    };
    assert!(closed_at(0).is_empty());
    assert_eq!(closed_at(2), [slots[31]]);
}

#[test]
fn a_client_may_pause_while_there_is_room_for_others() {
    let lab = &mut serve_large_page();
    let client = lab.request(0, 8081, GET);
    lab.wait_ms(5000);
    assert!(lab.socket(client).is_active());
}
