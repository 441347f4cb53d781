//! What honest peers can rely on.

use super::*;
use rayos_base::seeds::seeds;

/// The client posts so many bytes and gets them back.
fn echo(
    world: &mut World,
    id: StreamId,
    length: usize,
    mut meanwhile: impl FnMut(&mut World, usize),
) {
    let mut body = vec![0; length];
    world.prng.fill(&mut body);
    let head = format!("POST /echo HTTP/1.1\r\nhost: node\r\ncontent-length: {length}\r\n\r\n");
    let ids = [id, world.ask(id, head.as_bytes())];
    let fields = format!("content-length: {length}\r\n\r\n");
    let outgoing = [
        body.clone(),
        [b"HTTP/1.1 200 OK\r\n", fields.as_bytes(), &body].concat(),
    ];
    let (mut written, mut read) = ([0; 2], [Vec::new(), Vec::new()]);
    world.until(|world| {
        for side in [CLIENT, SERVER] {
            written[side] += world
                .streams(side)
                .write(ids[side], &outgoing[side][written[side]..]);
            world.read(side, ids[side], &mut read[side]);
            assert_eq!(world.streams(side).failure(ids[side]), None);
        }
        meanwhile(world, read[CLIENT].len());
        (0..2).all(|side| world.streams(side).state(ids[side]) == StreamState::Ended)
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
    (0..2).for_each(|side| world.streams(side).release(ids[side]));
}

#[test]
fn a_clean_link_loses_nothing_and_the_windows_open() {
    let mut world = World::new(0);
    let id = world.open();
    echo(&mut world, id, 2 << 20, |_, _| {});
    // With the first window, it would take 128 round trips of 20 ms.
    assert!(
        world.now < Instant::ZERO + Duration::from_millis(500),
        "{}",
        world.now
    );
    assert_eq!(
        [CLIENT, SERVER].map(|it| world.counters(it).packets_lost),
        [0, 0]
    );
    world.expect_empty();
}

#[test]
fn every_byte_arrives_over_bad_links_while_keys_change_for_any_seed() {
    for seed in seeds(0..12) {
        let mut world = World::new(seed);
        world.faults_one_in = [8, 15, 50][seed as usize % 3];
        world.sides[seed as usize % 2].quic.set_packets_a_key(30);
        let id = world.open();
        echo(&mut world, id, 150_000, |_, _| {});
        let counters = world.counters(SERVER);
        assert!(
            counters.key_updates > 1 && counters.packets_lost > 0 && counters.packets_dropped > 0,
            "{seed}"
        );
        world.expect_empty();
    }
}

#[test]
fn a_client_goes_on_from_another_address() {
    let mut world = World::new(0);
    let id = world.open();
    echo(&mut world, id, 300_000, |world, read| {
        if read > 50_000 {
            world.client_at = at(7, 40_000);
        }
    });
    assert_eq!(world.counters(SERVER).address_changes, 1);
    world.expect_empty();
}

#[test]
fn an_answer_may_take_minutes_but_a_silent_peer_is_given_up() {
    let mut world = World::new(0);
    let id = world.open();
    let asked = world.ask(id, GET);
    world.until(|world| world.now > Instant::ZERO + Duration::from_secs(300));
    assert_eq!(world.streams(SERVER).state(asked), StreamState::Open);
    world.is_cut = true;
    for (side, id) in [(CLIENT, id), (SERVER, asked)] {
        world.until(|world| world.streams(side).state(id) == StreamState::Gone);
        assert_eq!(
            world.streams(side).failure(id),
            Some("connection timed out")
        );
        assert_eq!(world.streams(side).next_news(), Some(id));
        world.streams(side).release(id);
    }
    world.expect_empty();
}

#[test]
fn half_an_answer_never_looks_like_a_whole_one() {
    let mut world = World::new(0);
    let id = world.open();
    let asked = world.ask(id, GET);
    world.streams(SERVER).write(
        asked,
        b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n2\r\nab\r\n",
    );
    world.streams(SERVER).release(asked);
    world.until(|world| world.streams(CLIENT).state(id) != StreamState::Open);
    assert_eq!(world.streams(CLIENT).failure(id), Some("request cancelled"));
}

#[test]
fn a_wrong_certificate_fails_both_sides_at_once() {
    let mut world = World::new(0);
    let id = world.connect("other.example");
    world.until(|world| world.streams(CLIENT).state(id) != StreamState::Connecting);
    assert_eq!(
        world.streams(CLIENT).failure(id),
        Some("certificate is not valid for this name")
    );
    world.streams(CLIENT).release(id);
    world.expect_empty();
    assert_eq!(world.counters(SERVER).timed_out, 0);
}

#[test]
fn a_server_that_has_forgotten_a_connection_resets_it() {
    let mut world = World::new(0);
    let id = world.open();
    world.sides[SERVER] = World::new(0).sides.into_iter().last().unwrap();
    world.streams(CLIENT).write(id, GET);
    world.until(|world| world.streams(CLIENT).state(id) == StreamState::Gone);
    assert_eq!(world.streams(CLIENT).failure(id), Some("connection reset"));
}
