//! Tests of resource exhaustion and request smuggling.

use super::{GET, MEMORY_BYTES, PORT, POST, Rig, block};
use crate::http2::connection::WINDOW_INITIAL;
use crate::http2::frame::*;
use crate::http2::{Counters, HTTP2_STREAMS_MAX};
use rayos_base::prng::Prng;
use rayos_socket::stream::{StreamState, Streams};
use std::format;
use std::vec::Vec;

/// Repeats an attack with new stream numbers. The connection must end with ENHANCE_YOUR_CALM and leak nothing.
fn flood(times: u32, attack: impl Fn(&mut Rig, u32)) -> Counters {
    let mut rig = Rig::server();
    (0..times).for_each(|index| attack(&mut rig, 2 * index + 1));
    assert_eq!(rig.frames().pop().as_deref(), Some("0 goaway 11"));
    assert_eq!(rig.above().accept(PORT), None);
    assert_eq!(rig.memory(), 0);
    rig.http2.counters().clone()
}

#[test]
fn rapid_resets_end_the_connection_whichever_side_sends_them() {
    for kind in [RST_STREAM, WINDOW_UPDATE] {
        let counters = flood(201, |rig, number| {
            rig.send(HEADERS, END_HEADERS | END_STREAM, number, &block(GET));
            rig.send(kind, 0, number, &[0; 4]);
        });
        assert_eq!(counters.reset_floods, 1);
    }
}

#[test]
fn a_client_may_cancel_as_many_requests_as_it_completes() {
    let mut rig = Rig::server();
    for number in (1..8000).step_by(2) {
        let id = rig.headers(number, END_STREAM, GET).expect("a request");
        if number % 4 == 1 {
            rig.send(RST_STREAM, 0, number, &[0; 4]);
        }
        rig.send(PING, 0, 0, &[0; 8]);
        rig.above().write(id, b"HTTP/1.1 204 None\r\n\r\n");
        rig.above().release(id);
    }
}

#[test]
fn floods_of_frames_without_content_end_the_connection() {
    for (kind, stream, payload) in [
        (PING, 0, &[0; 8][..]),
        (SETTINGS, 0, &[]),
        (PRIORITY, 1, &[0; 5]),
        (WINDOW_UPDATE, 0, &[0, 0, 0, 1]),
        (DATA, 1, &[]),
        (0xee, 0, &[]),
    ] {
        let counters = flood(1001, |rig, number| match number {
            1 => rig.send(HEADERS, END_HEADERS, 1, &block(POST)),
            _ => rig.send(kind, 0, stream, payload),
        });
        assert_eq!(counters.control_floods, 1, "kind {kind}");
    }
}

#[test]
fn endless_and_exploding_header_blocks_end_the_connection() {
    let kind = |number| if number == 1 { HEADERS } else { CONTINUATION };
    let empty = flood(18, |rig, number| rig.send(kind(number), 0, 1, &[]));
    assert_eq!(empty.continuation_floods, 1);
    let full = flood(3, |rig, number| rig.send(kind(number), 0, 1, &[0; 16_000]));
    assert_eq!(full.header_bombs, 1);
    // Add a long or empty cookie to the table, then send one-byte references to it.
    for length in [126, 0] {
        let bomb = [
            &[0x60, length],
            &[b'x'; 126][..length.into()],
            &[0xbe; 1000],
        ]
        .concat();
        let counters = flood(1, |rig, _| rig.send(HEADERS, END_HEADERS, 1, &bomb));
        assert_eq!(counters.header_bombs, 1);
    }
}

#[test]
fn fields_that_would_change_the_meaning_in_http1_are_refused() {
    let added = [
        "transfer-encoding chunked",
        "Transfer-Encoding chunked",
        "transfer-encoding:chunked x",
        "connection close",
        "upgrade h2c",
        "te gzip",
        "x 1\r\ncontent-length: 0",
        "x\n\nGET /",
        "x \0",
        "x  folded",
        " nameless",
        "content-length 1|content-length 1",
        "content-length +1",
        "content-length 1,1",
        "host other",
        ":path /admin",
        ":status 200",
    ];
    let replaced = [
        ("POST", "GET /admin"),
        ("/", "/ HTTP/1.1"),
        ("/", "http://other/"),
        ("/", ""),
        ("web", "web@other"),
        ("|:path", "|x 1|:path"),
    ];

    let added = added.iter().map(|it| format!("{POST}|{it}"));
    for fields in added.chain(replaced.map(|(old, new)| POST.replace(old, new))) {
        let mut rig = Rig::server();
        assert_eq!(rig.headers(1, 0, &fields), None, "{fields}");
        assert_eq!(rig.frames(), ["1 reset 1"]);
        assert_eq!(rig.http2.counters().malformed_messages, 1);
        assert!(rig.headers(3, 0, POST).is_some());
    }
}

#[test]
fn a_body_of_the_wrong_length_never_looks_complete() {
    for (first, last) in [("1234", "GET /admin"), ("123", "")] {
        let mut rig = Rig::server();
        let id = rig
            .headers(1, 0, &format!("{POST}|content-length 4"))
            .expect("a request");
        rig.send(DATA, 0, 1, first.as_bytes());
        rig.send(DATA, END_STREAM, 1, last.as_bytes());
        assert!(rig.read(id).ends_with("\r\n\r\n123"));
        assert_eq!(rig.above().state(id), StreamState::Closed);
    }
}

#[test]
fn streams_and_data_beyond_our_settings_are_refused() {
    let mut rig = Rig::server();
    rig.headers(1, 0, POST);
    for index in 1..=HTTP2_STREAMS_MAX as u32 {
        rig.headers(2 * index + 1, END_STREAM, GET);
    }
    rig.send(DATA, 0, 1, &[0; WINDOW_INITIAL]);
    assert_eq!(rig.frames(), ["201 reset 7"]);
    rig.send(DATA, 0, 1, &[0]);
    assert_eq!(rig.frames(), ["1 reset 3"]);
}

#[test]
fn one_address_gets_half_of_the_memory_and_others_are_served() {
    let mut rig = Rig::new();
    for _ in 0..20 {
        rig.dial(1);
        for number in (1..100).step_by(2) {
            rig.headers(number, 0, POST);
        }
    }
    assert!((MEMORY_BYTES / 3..=MEMORY_BYTES / 2).contains(&rig.memory()));
    assert!(rig.http2.counters().out_of_memory > 0);
    rig.dial(2);
    assert!(rig.headers(1, 0, POST).is_some());
}

#[test]
fn neither_a_client_that_never_reads_nor_a_server_that_never_answers_locks_others_out() {
    let mut rig = Rig::new();
    while rig.connect_for(1, PORT).is_some() {}
    assert!(rig.connect_for(2, PORT).is_some());
    for host in 2..100 {
        while rig.connect_for(host, PORT).is_some() {}
    }
    assert!(rig.connect_for(100, PORT + 1).is_some());
}

#[test]
fn random_frames_cause_no_panic_and_no_leak() {
    let usual = [
        (HEADERS, block(POST)),
        (HEADERS, block(":status 200|content-length 6")),
        (HEADERS, block("trailing 1")),
        (DATA, b"abc".to_vec()),
        (RST_STREAM, [0; 4].to_vec()),
        (WINDOW_UPDATE, [0, 0, 0, 9].to_vec()),
        (SETTINGS, [0, 4, 0, 0, 0, 1].to_vec()),
        (GOAWAY, [0, 0, 0, 1, 0, 0, 0, 0].to_vec()),
    ];

    for seed in 0..5000 {
        let mut prng = Prng::new(seed);
        let (mut rig, mut ids) =
            match Rig::client(["PUT / HTTP/1.1\r\nContent-Length: 99\r\n\r\n"; 3]) {
                (rig, ids) if seed % 2 == 0 => (rig, ids.to_vec()),
                _ => (Rig::server(), Vec::new()),
            };
        ids.extend(
            [1, 3, 5]
                .iter()
                .filter(|_| seed % 2 == 1)
                .filter_map(|it| rig.headers(*it, 0, POST)),
        );

        for _ in 0..20 {
            let (kind, payload) = &usual[prng.below(usual.len() as u64) as usize];
            let (flags, stream) = match *kind {
                SETTINGS | GOAWAY => (0, 0),
                _ => (
                    END_HEADERS | prng.below(2) as u8,
                    2 * prng.below(3) as u32 + 1,
                ),
            };
            let mut bytes = Vec::new();
            emit(&mut bytes, *kind, flags, stream, payload);
            if prng.one_in(5) {
                let at = prng.below(bytes.len() as u64) as usize;
                bytes[at] ^= 1 << prng.below(8);
            }

            rig.below.write(rig.peer, &bytes);
            let id = ids[prng.below(3) as usize];
            rig.read(id);
            rig.above()
                .write(id, b"HTTP/1.1 200 OK\r\nContent-Length: 50\r\n\r\n");
        }

        rig.below.abort(rig.peer);
        ids.iter().for_each(|id| rig.above().release(*id));
        assert_eq!(rig.above().accept(PORT), None);
        assert_eq!(
            (rig.memory(), rig.http2.connections.len()),
            (0, 0),
            "seed {seed}"
        );
    }
}
