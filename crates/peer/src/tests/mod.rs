//! What holds between nodes, whatever the network does.

mod attacks;
mod world;

use crate::{
    CLUSTER_MESSAGE_BYTES_MAX, CLUSTER_PEER_MESSAGES_MAX, JoinToken, Joiner, Outcome, PeerState,
    Refusal, Refused, Transport,
};
use rayos_base::seeds::seeds;
use rayos_base::time::{Duration, Instant};
use rayos_socket::packet::Endpoint;
use world::{FINE, Weather, World};

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn on_a_bad_network_every_message_comes_once_and_unchanged_or_not_at_all_for_any_seed() {
    for seed in seeds(0..6) {
        let mut world = World::new(seed, 4);
        world.weather = Weather {
            lost: [5, 15, 30][seed as usize % 3],
            doubled: 10,
            damaged: 5,
            replayed: 20,
            delay: Duration::from_millis([1, 20][seed as usize % 2]),
        };
        world.run_for(Duration::from_secs(10));
        let mut sent = 0;
        for _ in 0..300 {
            let [from, to, kind] = [4, 4, 10].map(|bound| world.prng.below(bound) as usize);
            let most = if kind == 0 {
                CLUSTER_MESSAGE_BYTES_MAX
            } else {
                2000
            };
            let length = world.prng.below(most as u64 + 1) as usize;
            sent += usize::from(from != to && world.send(from, to, length).is_ok());
            world.run_for(Duration::from_millis(10));
        }
        world.run_for(Duration::from_secs(2));
        let received = world.received.len();
        assert!(received * 10 > sent * 8, "{received} of {sent} arrived");
        world.weather = FINE;
        world.run_for(Duration::from_secs(10));
        assert!(world.all_have_joined());
        for (from, to) in [(0, 1), (3, 0), (2, 3)] {
            let number = world.send(from, to, CLUSTER_MESSAGE_BYTES_MAX).unwrap();
            world.run_for(SECOND);
            assert!(world.received.contains(&number));
        }
    }
}

#[test]
fn a_replayed_datagram_and_rubbish_are_counted_and_change_nothing() {
    let mut world = World::new(1, 2);
    world.run_for(SECOND);
    for length in 0..200 {
        world.send(0, 1, 10 * length).unwrap();
        world.run_for(Duration::from_millis(10));
    }
    let before = (world.received.len(), world.log.clone());
    assert_eq!(before.0, 200);
    let ignored = |world: &World| {
        let counters = world.nodes[1].counters();
        counters.replayed + counters.late
    };
    let ignored_before = ignored(&world);
    world.replay_all();
    for length in 0..100 {
        let mut rubbish = std::vec![0; length];
        world.prng.fill(&mut rubbish);
        world.launch(0, 1, rubbish);
    }
    world.run_for(Duration::from_secs(2));
    assert!(ignored(&world) > ignored_before);
    assert_eq!(world.nodes[1].counters().foreign, 100);
    assert_eq!((world.received.len(), world.log.clone()), before);
    assert!(world.all_have_joined());
}

#[test]
fn a_wrong_key_is_named_on_both_sides_and_nothing_passes() {
    let mut world = World::new(2, 2);
    world.add(3, [8; 32]);
    world.run_for(Duration::from_secs(5));
    for (of, at) in [(2, 0), (2, 1), (0, 2), (1, 2)] {
        assert_eq!(world.state(of, at), None);
        assert_eq!(world.send(at, of, 1), Err(Refused::Unknown));
        let node = of + 1;
        let line = std::format!("node {node} at 10.77.0.{node} has another cluster-key");
        let lines = world.told(at);
        assert_eq!(lines.iter().filter(|told| **told == line).count(), 1);
    }
    assert_eq!(world.state(0, 1), Some(PeerState::Joined));
}

#[test]
fn without_broadcasts_one_address_on_one_side_is_enough() {
    for (first, second) in [(&[1][..], &[][..]), (&[], &[0])] {
        let mut world = World::new(8, 0);
        world.is_lan = false;
        world.add_with_peers(1, [7; 32], first);
        world.add_with_peers(2, [7; 32], second);
        world.weather.lost = 30;
        world.run_for(Duration::from_secs(30));
        assert!(world.all_have_joined());
    }
}

#[test]
fn a_cut_is_noticed_and_heals_even_if_it_is_one_way() {
    for cuts in [&[(0, 1), (1, 0)][..], &[(0, 1)], &[(1, 0)]] {
        let mut world = World::new(3, 3);
        world.run_for(SECOND);
        assert!(world.all_have_joined());
        world.cuts.extend(cuts);
        world.run_for(Duration::from_secs(5));
        for (from, to) in cuts {
            assert_eq!(world.state(*from, *to), Some(PeerState::Gone));
        }
        assert_eq!(world.state(2, 0), Some(PeerState::Joined));
        world.cuts.clear();
        world.run_for(Duration::from_secs(5));
        assert!(world.all_have_joined());
        let number = world.send(0, 1, 5000).unwrap();
        world.run_for(SECOND);
        assert!(world.received.contains(&number));
    }
}

#[test]
fn a_node_that_has_started_anew_is_known_at_once() {
    let mut world = World::new(4, 3);
    world.run_for(SECOND);
    for index in [0, 2, 1, 2] {
        world.restart(index);
        world.run_for(SECOND);
        assert!(world.all_have_joined(), "after a restart of {index}");
        for (from, to) in [(index, (index + 1) % 3), ((index + 1) % 3, index)] {
            let number = world.send(from, to, 3000).unwrap();
            world.run_for(SECOND);
            assert!(world.received.contains(&number));
        }
    }
}

#[test]
fn a_way_that_has_become_much_longer_is_measured() {
    let mut world = World::new(9, 2);
    world.run_for(SECOND);
    world.weather.delay = Duration::from_millis(400);
    for _ in 0..200 {
        let _ = world.send(0, 1, 100);
        world.run_for(Duration::from_millis(50));
    }
    let round_trip = world.nodes[0].round_trip(2).unwrap();
    assert!(round_trip > Duration::from_millis(200), "{round_trip:?}");
}

#[test]
fn two_machines_with_one_number_are_told_so() {
    let mut world = World::new(5, 2);
    world.add(2, [7; 32]);
    world.run_for(Duration::from_secs(20));
    for machine in [1, 2] {
        let told = world.told(machine);
        let mut lines = told.iter();
        assert!(lines.any(|line| line.starts_with("two machines are node 2")));
    }
}

#[test]
fn a_node_that_is_silent_costs_the_others_nothing() {
    let mut world = World::new(6, 3);
    world.run_for(SECOND);
    world.cuts.extend([(0, 1), (1, 0)]);
    let mut refused = 0;
    for _ in 0..4 * CLUSTER_PEER_MESSAGES_MAX {
        refused += usize::from(world.send(0, 1, 1000) == Err(Refused::Full));
        world.send(0, 2, 1000).unwrap();
        world.run_for(Duration::from_millis(3));
    }
    world.run_for(SECOND);
    assert!(refused > 0);
    assert_eq!(world.received.len(), 4 * CLUSTER_PEER_MESSAGES_MAX);
}

#[test]
fn keys_are_changed_and_no_message_is_lost_by_it() {
    let mut world = World::new(7, 2);
    world.run_for(SECOND);
    let before = world.nodes[0].counters().handshakes;
    for _ in 0..4000 {
        world.send(0, 1, 100).unwrap();
        world.send(1, 0, 3000).unwrap();
        world.run_for(Duration::from_millis(500));
    }
    world.run_for(SECOND);
    assert_eq!(world.received.len(), 8000);
    assert_eq!(world.nodes[0].counters().handshakes, before + 2);
}

/// What the node answers to the machine at once.
fn answer(node: &mut Transport, joiner: &mut Joiner, now: Instant) -> Option<Outcome> {
    let at = Endpoint {
        address: [10, 77, 0, 9].into(),
        port: 5000,
    };
    if let Some(datagram) = joiner.next_datagram(now) {
        node.receive(now, at, &datagram);
    }
    let mut outcome = None;
    node.transmit(now, &mut |to, datagram| {
        outcome = outcome.or(joiner.receive(datagram).filter(|_| to == at));
        true
    });
    outcome
}

#[test]
fn the_key_leaves_only_for_a_token_that_was_given_up() {
    let mut world = World::new(10, 1);
    let (node, mut now) = (&mut world.nodes[0], Instant::ZERO);
    let token = node.join_token(*b"abcd");
    let mut joiners = [1, 2].map(|secret| Joiner::new(now, 9, &token, [secret; 32]));
    for joiner in &mut joiners {
        assert!(answer(node, joiner, now).is_none());
    }
    let [first, second] = [0; 2].map(|_| node.next_shown_token().unwrap());
    assert_eq!(
        (first.1, second.1, node.next_shown_token()),
        (*b"abcd", *b"abcd", None)
    );
    node.on_token_checked(now, first.0, Some(true));
    node.on_token_checked(now, second.0, Some(false));
    // The answer to the first one was lost.
    node.transmit(now, &mut |_, _| true);
    now = now + SECOND;
    assert!(answer(node, &mut joiners[0], now) == Some(Outcome::Admitted([7; 32])));
    let refused = Some(Outcome::Refused(Refusal::BadToken));
    assert!(answer(node, &mut joiners[1], now) == refused);
    assert_eq!(node.next_shown_token(), None);
    assert_eq!(
        (node.counters().admitted, node.counters().tokens_refused),
        (1, 2)
    );
}

#[test]
fn a_token_of_another_cluster_and_a_number_that_is_taken_are_refused() {
    let mut world = World::new(11, 2);
    world.run_for(SECOND);
    let (now, node) = (world.now, &mut world.nodes[0]);
    let foreign = JoinToken::parse("61626364.00112233445566778899aabbccddeeff").unwrap();
    for (number, token, reason) in [
        (9, foreign, Refusal::BadToken),
        (2, node.join_token(*b"abcd"), Refusal::NumberTaken),
    ] {
        let mut joiner = Joiner::new(now, number, &token, [3; 32]);
        let at_once = answer(node, &mut joiner, now);
        // Anybody could have sent the refusal of a foreign token.
        assert_eq!(at_once.is_none(), token == foreign);
        let outcome = at_once.or(joiner.give_up(now + Duration::from_secs(10)));
        assert!(outcome == Some(Outcome::Refused(reason)));
    }
    assert_eq!(node.next_shown_token(), None);
}
