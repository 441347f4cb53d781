//! Tests with well-behaved peers.

use super::*;
use rayos_base::seeds::seeds;

/// The client posts `length` bytes and the server echoes them.
fn echo(rig: &mut Rig, id: StreamId, length: usize, mut meanwhile: impl FnMut(&mut Rig, usize)) {
    let mut body = vec![0; length];
    rig.prng.fill(&mut body);
    let head = format!("POST /echo HTTP/1.1\r\nhost: node\r\ncontent-length: {length}\r\n\r\n");
    let ids = [id, rig.send_request(id, head.as_bytes())];

    let fields = format!("content-length: {length}\r\n\r\n");
    let outgoing = [
        body.clone(),
        [b"HTTP/1.1 200 OK\r\n", fields.as_bytes(), &body].concat(),
    ];

    let mut written = [0; 2];
    let mut read = [Vec::new(), Vec::new()];
    rig.until(|rig| {
        for side in [CLIENT, SERVER] {
            written[side] += rig
                .streams(side)
                .write(ids[side], &outgoing[side][written[side]..]);
            rig.read(side, ids[side], &mut read[side]);
            assert_eq!(rig.streams(side).failure(ids[side]), None);
        }
        meanwhile(rig, read[CLIENT].len());
        (0..2).all(|side| rig.streams(side).state(ids[side]) == StreamState::Ended)
    });

    assert!(
        read[SERVER]
            == [
                b"POST /echo HTTP/1.1\r\nhost: node\r\nte: trailers\r\n",
                fields.as_bytes(),
                &body
            ]
            .concat()
    );
    assert!(
        read[CLIENT]
            == [
                b"HTTP/1.1 200 \r\nconnection: close\r\n",
                fields.as_bytes(),
                &body
            ]
            .concat()
    );

    (0..2).for_each(|side| rig.streams(side).release(ids[side]));
}

#[test]
fn a_clean_link_loses_nothing_and_the_windows_open() {
    let mut rig = Rig::new(0);
    let id = rig.open();
    echo(&mut rig, id, 2 << 20, |_, _| {});
    // With the initial window, this would take 128 round trips of 20 ms.
    assert!(
        rig.now < Instant::ZERO + Duration::from_millis(500),
        "{}",
        rig.now
    );
    assert_eq!(
        [CLIENT, SERVER].map(|it| rig.counters(it).packets_lost),
        [0, 0]
    );
    rig.expect_empty();
}

#[test]
fn every_byte_arrives_over_bad_links_while_keys_change_for_any_seed() {
    for seed in seeds(0..12) {
        let mut rig = Rig::new(seed);
        rig.faults_one_in = [8, 15, 50][seed as usize % 3];
        rig.sides[seed as usize % 2].quic.set_packets_per_key(30);
        let id = rig.open();
        echo(&mut rig, id, 150_000, |_, _| {});
        let counters = rig.counters(SERVER);
        assert!(counters.key_updates > 1);
        // On the better links, all packets of one direction may happen to arrive.
        if rig.faults_one_in == 8 {
            assert!(counters.packets_lost > 0 && counters.packets_dropped > 0);
        }
        rig.expect_empty();
    }
}

/// A lost ServerHello must be repeated even if packets that depend on its keys fill the congestion window.
#[test]
fn handshake_completes_once_a_bad_link_recovers_for_any_seed() {
    for seed in seeds(0..80) {
        let mut rig = Rig::new(seed);
        rig.faults_one_in = 3;
        let id = rig.connect("node0.example");
        rig.until(|rig| rig.now > Instant::ZERO + Duration::from_secs(6));
        rig.faults_one_in = u64::MAX;
        rig.until(|rig| rig.streams(CLIENT).state(id) == StreamState::Open);
        rig.send_request(id, GET);
    }
}

#[test]
fn connection_survives_a_client_address_change() {
    let mut rig = Rig::new(0);
    let id = rig.open();
    echo(&mut rig, id, 300_000, |rig, read| {
        if read > 50_000 {
            rig.client_address = at(7, 40_000);
        }
    });
    assert_eq!(rig.counters(SERVER).address_changes, 1);
    rig.expect_empty();
}

#[test]
fn response_may_take_minutes_but_a_silent_peer_times_out() {
    let mut rig = Rig::new(0);
    let id = rig.open();
    let accepted = rig.send_request(id, GET);
    rig.until(|rig| rig.now > Instant::ZERO + Duration::from_secs(300));
    assert_eq!(rig.streams(SERVER).state(accepted), StreamState::Open);
    rig.is_partitioned = true;
    for (side, id) in [(CLIENT, id), (SERVER, accepted)] {
        rig.until(|rig| rig.streams(side).state(id) == StreamState::Closed);
        assert_eq!(rig.streams(side).failure(id), Some("connection timed out"));
        assert_eq!(rig.streams(side).next_event(), Some(id));
        rig.streams(side).release(id);
    }
    rig.expect_empty();
}

#[test]
fn truncated_response_never_looks_complete() {
    let mut rig = Rig::new(0);
    let id = rig.open();
    let accepted = rig.send_request(id, GET);
    rig.streams(SERVER).write(
        accepted,
        b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n2\r\nab\r\n",
    );
    rig.streams(SERVER).release(accepted);
    rig.until(|rig| rig.streams(CLIENT).state(id) != StreamState::Open);
    assert_eq!(rig.streams(CLIENT).failure(id), Some("request cancelled"));
}

#[test]
fn a_wrong_certificate_fails_both_sides_at_once() {
    let mut rig = Rig::new(0);
    let id = rig.connect("other.example");
    rig.until(|rig| rig.streams(CLIENT).state(id) != StreamState::Connecting);
    assert_eq!(
        rig.streams(CLIENT).failure(id),
        Some("certificate is not valid for this name")
    );
    rig.streams(CLIENT).release(id);
    rig.expect_empty();
    assert_eq!(rig.counters(SERVER).timed_out, 0);
}

#[test]
fn a_server_that_has_forgotten_a_connection_resets_it() {
    let mut rig = Rig::new(0);
    let id = rig.open();
    rig.sides[SERVER] = Rig::new(0).sides.into_iter().last().unwrap();
    rig.streams(CLIENT).write(id, GET);
    rig.until(|rig| rig.streams(CLIENT).state(id) == StreamState::Closed);
    assert_eq!(rig.streams(CLIENT).failure(id), Some("connection reset"));
}
