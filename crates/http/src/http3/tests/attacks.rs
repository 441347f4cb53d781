//! Tests with spoofed addresses, forbidden frames and random input.

use super::*;
use crate::quic::QUIC_UNVALIDATED_MAX;
use crate::quic::wire::put_varints;
use rayos_base::seeds::short_or_long;

/// Creates `count` new clients and returns their first datagrams.
fn hellos(count: usize) -> Vec<Vec<u8>> {
    let mut rig = Rig::new(1);
    rig.sides[CLIENT] = Http3::new(Quic::new([9; 32], 1 << 30));
    (0..count).for_each(|_| _ = rig.connect("node0.example"));
    let quic = &mut rig.sides[CLIENT].quic;
    let mut all = Vec::new();
    while let Some((serial, job)) = quic.take_handshake_job() {
        quic.on_handshake_job_done(serial, Ok(job.run(&rig.config)));
    }
    quic.transmit(&mut |_, bytes| all.push(bytes.to_vec()));
    all
}

fn stream_frame(id: u64, bytes: &[u8], is_last: bool) -> Vec<u8> {
    let mut frame = Vec::new();
    put_varints(
        &mut frame,
        &[0x0a | u64::from(is_last), id, bytes.len() as u64],
    );
    [&frame, bytes].concat()
}

fn headers(fields: &[(&str, &str)]) -> Vec<u8> {
    let mut block = qpack::PREFIX.to_vec();
    let mut frame = Vec::new();
    let usual = [
        (":method", "GET"),
        (":scheme", "https"),
        (":path", "/"),
        (":authority", "node"),
    ];
    for (name, value) in usual.iter().chain(fields) {
        qpack::encode(name, value.as_bytes(), &mut block);
    }
    put_varints(&mut frame, &[frame::HEADERS, block.len() as u64]);
    [frame, block].concat()
}

impl Rig {
    /// Delivers these frames to the server as if the client had sent them.
    fn inject(&mut self, payload: &[u8]) -> Option<&'static str> {
        let mut packet = self.sides[CLIENT].quic.forge_packet(payload).unwrap();
        self.deliver(SERVER, self.client_address, &mut packet);
        self.sides[SERVER].step();
        self.sides[SERVER].quic.connections().next()?.close_reason()
    }
}

#[test]
fn forged_addresses_get_little_and_do_not_keep_others_out() {
    let mut rig = Rig::new(0);
    let hellos = hellos(40);
    for (index, mut hello) in hellos.into_iter().enumerate() {
        rig.deliver(SERVER, at(100 + index as u8, 9), &mut hello);
    }
    assert_eq!(
        rig.sides[SERVER].quic.connections().count(),
        QUIC_UNVALIDATED_MAX
    );
    let before = rig.counters(SERVER).retries;
    let id = rig.open();
    assert_eq!(rig.counters(SERVER).retries, before + 1);
    rig.streams(CLIENT).release(id);
    rig.expect_empty();

    let mut rig = Rig::new(0);
    rig.deliver(SERVER, at(100, 9), &mut self::hellos(1)[0]);
    rig.expect_empty();
    assert!((3000..=3 * 1200).contains(&rig.sent_bytes[SERVER]));
}

#[test]
fn a_token_is_good_only_for_its_address() {
    let mut rig = Rig::new(0);
    for (index, mut hello) in hellos(QUIC_UNVALIDATED_MAX).into_iter().enumerate() {
        rig.deliver(SERVER, at(100 + index as u8, 9), &mut hello);
    }
    rig.connect("node0.example");
    rig.until(|rig| rig.counters(CLIENT).datagrams_received == 1);
    rig.client_address = at(7, 50_000);
    rig.until(|rig| rig.counters(SERVER).retries == 2);
    assert_eq!(
        rig.sides[SERVER].quic.connections().count(),
        QUIC_UNVALIDATED_MAX
    );
}

#[test]
fn unknown_version_is_negotiated_and_noise_leaves_no_state() {
    let mut rig = Rig::new(0);
    let hello = hellos(1).remove(0);
    let mut other = hello.clone();
    other[1..5].copy_from_slice(b"\x1a\x2a\x3a\x4a");

    rig.deliver(SERVER, rig.client_address, &mut other[..1199]);
    rig.deliver(SERVER, rig.client_address, &mut other);
    let mut replies = Vec::new();
    rig.sides[SERVER]
        .quic
        .transmit(&mut |_, bytes| replies.push(bytes.to_vec()));
    assert_eq!(
        replies,
        [[
            b"\xc0\0\0\0\0",
            &hello[14..23],
            &hello[5..14],
            b"\0\0\0\x01"
        ]
        .concat()]
    );

    for _ in 0..3000 {
        let mut noise = hello.clone();
        noise[rig.prng.below(40) as usize] ^= 1 + rig.prng.below(255) as u8;
        noise.truncate(1 + rig.prng.below(2400) as usize);
        rig.deliver(SERVER, rig.client_address, &mut noise);
        rig.sides[SERVER]
            .quic
            .transmit(&mut |_, reply| assert!(reply.len() < noise.len()));
        assert_eq!(rig.sides[SERVER].quic.connections().count(), 0);
    }
}

#[test]
fn each_violation_ends_the_connection_with_its_reason() {
    let twice = [
        stream_frame(0, b"\x21", true),
        stream_frame(0, b"\x21\0", false),
    ]
    .concat();
    let ids: Vec<u8> = (1..3)
        .flat_map(|it| [&[0x18, it, 0, 1, it][..], &[0; 16]].concat())
        .collect();
    let cases: [(&[u8], &str); 15] = [
        (b"\x3f", "malformed QUIC frame"),
        (b"\x02\x01\0\0\x05", "malformed QUIC frame"),
        (b"\x02\x3f\0\0\0", "QUIC protocol error"),
        (b"\x1e", "QUIC protocol error"),
        (b"\x0c\0\x80\0\x40\0x", "QUIC flow control error"),
        (&stream_frame(16, b"", false), "too many QUIC streams"),
        (
            &stream_frame(3, b"", false),
            "QUIC frame for the wrong stream",
        ),
        (&twice, "a QUIC stream changed its size"),
        (&ids, "too many QUIC connection ids"),
        (
            &stream_frame(0, b"\0\x01x", false),
            "unexpected HTTP/3 frame",
        ),
        (
            &stream_frame(0, b"\x01\x05", true),
            "malformed HTTP/3 frame",
        ),
        (
            &stream_frame(0, b"\x01\x80\x01\0\0", false),
            "headers too large",
        ),
        (
            &stream_frame(0, b"\x01\x03\0\0\x80", false),
            "invalid or oversized QPACK block",
        ),
        (&stream_frame(6, b"\0", false), "unexpected HTTP/3 stream"),
        (b"\x04\x02\0\x20", "an HTTP/3 control stream was closed"),
    ];

    for (payload, reason) in cases {
        let mut rig = Rig::new(0);
        let id = rig.open();
        assert_eq!(rig.inject(payload), Some(reason));
        rig.until(|rig| rig.streams(CLIENT).state(id) == StreamState::Closed);
        rig.streams(CLIENT).release(id);
        rig.expect_empty();
    }
}

#[test]
fn a_bad_request_or_a_lack_of_memory_costs_only_that_request() {
    let mut rig = Rig::new(0);
    rig.open();
    assert_eq!(
        rig.inject(&stream_frame(0, &headers(&[("x", "a\r\nb: c")]), true)),
        None
    );
    assert_eq!(rig.sides[SERVER].counters.malformed_messages, 1);

    rig.sides[SERVER].quic.shared.memory.set_spare_heap_bytes(0);
    assert_eq!(rig.inject(&stream_frame(4, &headers(&[]), true)), None);
    assert_eq!(rig.counters(SERVER).out_of_memory, 1);

    rig.sides[SERVER]
        .quic
        .shared
        .memory
        .set_spare_heap_bytes(usize::MAX);
    let request = headers(&[("x-new", "1")]);
    assert_eq!(rig.inject(&stream_frame(8, &request, false)), None);

    let id = rig.streams(SERVER).accept(SERVICE).unwrap();
    let mut text = Vec::new();
    assert_eq!(
        (id.generation(), rig.streams(SERVER).accept(SERVICE)),
        (2, None)
    );
    rig.read(SERVER, id, &mut text);

    assert_eq!(rig.inject(&[0x0d, 8, request.len() as u8]), None);
    rig.read(SERVER, id, &mut text);
    assert_eq!(
        String::from_utf8_lossy(&text),
        "GET / HTTP/1.1\r\nhost: node\r\nx-new: 1\r\n\r\n"
    );
}

#[test]
fn random_frames_break_nothing_and_leak_nothing() {
    let mut rig = Rig::new(0);
    for _ in 0..short_or_long(150, 4_500) {
        let id = rig.open();
        let mut accepted = Vec::new();

        while rig.sides[SERVER]
            .quic
            .connections()
            .all(|it| it.close_reason().is_none())
        {
            let prng = &mut rig.prng;
            let mut frame = Vec::new();
            let stream = [0, 4, 8, 12, 6, 10][prng.below(6) as usize];
            match prng.below(6) {
                0 => put_varints(
                    &mut frame,
                    &[
                        prng.below(0x1f),
                        prng.below(16),
                        prng.below(3),
                        prng.below(3),
                        0,
                        0,
                    ],
                ),
                1 => put_varints(
                    &mut frame,
                    &[
                        [4, 5, 0x11][prng.below(3) as usize],
                        stream & 12,
                        prng.below(1 << 62),
                        0,
                    ],
                ),
                2 => put_varints(
                    &mut frame,
                    &[0x0c, stream, prng.below(40), 0, 1, prng.below(64)],
                ),
                _ => frame = stream_frame(stream, &headers(&[("cookie", "a")]), prng.one_in(4)),
            }
            if prng.one_in(3) {
                let index = prng.below(frame.len() as u64) as usize;
                frame[index] = prng.below(256) as u8;
            }

            rig.inject(&frame);
            rig.sides[SERVER].quic.transmit(&mut |_, _| {});

            accepted.extend(rig.streams(SERVER).accept(SERVICE));
            if let Some(id) = accepted.pop_if(|_| rig.prng.one_in(3)) {
                rig.read(SERVER, id, &mut Vec::new());
                rig.streams(SERVER)
                    .write(id, b"HTTP/1.1 200 OK\r\n\r\nbody");
                rig.streams(SERVER).release(id);
            }
        }

        accepted
            .into_iter()
            .for_each(|id| rig.streams(SERVER).release(id));
        rig.streams(CLIENT).release(id);
        assert_eq!(rig.streams(SERVER).accept(SERVICE), None);
        rig.expect_empty();
    }
}
