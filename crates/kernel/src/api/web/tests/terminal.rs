//! Commands over a WebSocket.

use super::{HOST, Rig, status};
use crate::api::web::service::terminal::TERMINALS_MAX;
use rayos_socket::stream::{StreamId, Streams};
use std::string::String;
use std::vec::Vec;

const TOKEN: &str = "Authorization: Bearer correct/horse\r\n";

/// Creates a rig whose shell echoes each command line. The exception is `wait`, which never finishes.
fn rig() -> Rig {
    Rig::new("correct/horse", |line, _| {
        (line != "wait ").then(|| (line.into(), b'0'))
    })
}

/// Opens a terminal using the sample key of RFC 6455, 1.3.
fn open(rig: &mut Rig, headers: &str) -> (StreamId, String) {
    let request = std::format!(
        "GET /terminal HTTP/1.1\r\nHost: localhost\r\nUpgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Version: 13\r\n{headers}\r\n"
    );
    let client = rig.dial(HOST, &request);
    (client, rig.read(client))
}

fn frame(first: u8, text: &str) -> Vec<u8> {
    let masked = text.bytes().zip([1, 2, 3, 4].iter().cycle());
    let header = [first, 0x80 | text.len() as u8, 1, 2, 3, 4].into_iter();
    header
        .chain(masked.map(|(byte, mask)| byte ^ mask))
        .collect()
}

fn exchange(rig: &mut Rig, client: StreamId, bytes: &[u8]) -> Vec<u8> {
    rig.streams.write(client, bytes);
    rig.step();
    rig.streams.take_received(client)
}

#[test]
fn a_terminal_needs_the_token_and_the_same_origin() {
    let mut rig = rig();
    for (headers, expected) in [
        ("", 401),
        ("Sec-WebSocket-Protocol: rayos, bearer.wrong\r\n", 401),
        (
            "Sec-WebSocket-Protocol: rayos, bearer.correct%2Fhorse\r\n",
            101,
        ),
        (&std::format!("{TOKEN}Origin: http://example.com\r\n"), 403),
    ] {
        assert_eq!(status(&open(&mut rig, headers).1), expected, "{headers}");
    }
    assert_eq!(status(&rig.send("GET /terminal")), 400);
}

#[test]
fn commands_are_answered_in_order_and_closing_interrupts_one() {
    let mut rig = rig();
    let (client, response) = open(&mut rig, TOKEN);
    assert!(response.contains("Sec-WebSocket-Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n"));
    rig.streams.read_max = 1;
    let frames = [
        (0x01, "mem/"),
        (0x89, "hi"),
        (0x80, "map"),
        (0x81, "a;b"),
        (0x81, "wait"),
    ];
    let bytes = frames.map(|(first, text)| frame(first, text)).concat();
    assert_eq!(
        exchange(&mut rig, client, &bytes),
        b"\x8a\x02hi\x81\x08mem map \x81\x06'a;b' "
    );
    assert_eq!(rig.api.busy_worker_count(), 1);
    assert_eq!(
        exchange(&mut rig, client, &frame(0x88, "")),
        b"\x88\x02\x03\xe8"
    );
    assert_eq!(rig.api.busy_worker_count(), 0);
}

#[test]
fn invalid_frames_close_the_terminal() {
    let mut rig = rig();
    let endless = [frame(0x01, ""), frame(0x00, &"x".repeat(125)).repeat(200)];
    for (bytes, code) in [
        (b"\x81\x03mem".to_vec(), 1002u16),
        (frame(0xc1, "reserved bit"), 1002),
        (frame(0x80, "no start"), 1002),
        (frame(0x82, "binary"), 1003),
        (b"\x81\xfe\xff\xff".to_vec(), 1009),
        (endless.concat(), 1009),
    ] {
        let (client, _) = open(&mut rig, TOKEN);
        assert_eq!(
            exchange(&mut rig, client, &bytes),
            [[0x88, 2], code.to_be_bytes()].concat()
        );
    }
    assert!(rig.lines.is_empty());
}

#[test]
fn idle_terminals_release_their_slots() {
    let mut rig = rig();
    for _ in 0..TERMINALS_MAX {
        assert_eq!(status(&open(&mut rig, TOKEN).1), 101);
    }
    assert_eq!(status(&open(&mut rig, TOKEN).1), 503);
    rig.wait(300);
    assert_eq!(status(&open(&mut rig, TOKEN).1), 101);
}
