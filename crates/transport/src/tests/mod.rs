//! Transport guarantees under network faults.

mod attacks;
mod links;
mod node_keys;
mod simulation;

use crate::send_queue::WINDOW_MIN;
use crate::{
    CLUSTER_MESSAGE_BYTES_MAX, CLUSTER_PEER_MESSAGES_MAX, ClusterSendError, ClusterTransport,
    JoinHandshake, JoinOutcome, JoinToken, PeerRejection, PeerState,
};
use rayos_base::seeds::seeds;
use rayos_base::time::{Duration, Instant};
use rayos_socket::packet::Endpoint;
use simulation::{LinkFaults, NO_FAULTS, Simulation};

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn on_a_bad_network_every_message_comes_once_and_unchanged_or_not_at_all_for_any_seed() {
    for seed in seeds(0..6) {
        let mut sim = Simulation::new(seed, 4);
        sim.faults = LinkFaults {
            lost: [5, 15, 30][seed as usize % 3],
            duplicated: 10,
            damaged: 5,
            replayed: 20,
            delay: Duration::from_millis([1, 20][seed as usize % 2]),
        };
        sim.run_for(Duration::from_secs(10));

        let mut sent = 0;
        for _ in 0..300 {
            let [from, to, kind] = [4, 4, 10].map(|bound| sim.prng.below(bound) as usize);
            let max = if kind == 0 {
                CLUSTER_MESSAGE_BYTES_MAX
            } else {
                2000
            };
            let length = sim.prng.below(max as u64 + 1) as usize;
            sent += usize::from(from != to && sim.send(from, to, length).is_ok());
            sim.run_for(Duration::from_millis(10));
        }
        sim.run_for(Duration::from_secs(2));
        let received = sim.received.len();
        assert!(received * 10 > sent * 8, "{received} of {sent} arrived");

        sim.faults = NO_FAULTS;
        sim.run_for(Duration::from_secs(10));
        assert!(sim.all_have_joined());
        for (from, to) in [(0, 1), (3, 0), (2, 3)] {
            let number = sim.send(from, to, CLUSTER_MESSAGE_BYTES_MAX).unwrap();
            sim.run_for(SECOND);
            assert!(sim.received.contains(&number));
        }
    }
}

#[test]
fn replays_and_garbage_are_counted_and_change_nothing() {
    let mut sim = Simulation::new(1, 2);
    sim.run_for(SECOND);
    for length in 0..200 {
        sim.send(0, 1, 10 * length).unwrap();
        sim.run_for(Duration::from_millis(10));
    }
    let before = (sim.received.len(), sim.log.clone());
    assert_eq!(before.0, 200);
    let ignored = |sim: &Simulation| {
        let counters = sim.nodes[1].counters();
        counters.replayed + counters.late
    };
    let ignored_before = ignored(&sim);
    sim.replay_all();
    for length in 0..100 {
        let mut rubbish = std::vec![0; length];
        sim.prng.fill(&mut rubbish);
        sim.inject(0, 1, rubbish);
    }
    sim.run_for(Duration::from_secs(2));
    assert!(ignored(&sim) > ignored_before);
    assert_eq!(sim.nodes[1].counters().foreign, 100);
    assert_eq!((sim.received.len(), sim.log.clone()), before);
    assert!(sim.all_have_joined());
}

#[test]
fn a_wrong_key_is_logged_on_both_sides_and_blocks_messages() {
    let mut sim = Simulation::new(2, 2);
    sim.add(3, [8; 32]);
    sim.run_for(Duration::from_secs(5));
    for (of, at) in [(2, 0), (2, 1), (0, 2), (1, 2)] {
        assert_eq!(sim.state(of, at), None);
        assert_eq!(sim.send(at, of, 1), Err(ClusterSendError::UnknownNode));
        let node = of + 1;
        let line = std::format!("node {node} at 10.77.0.{node} has a different cluster-key");
        let lines = sim.log_lines(at);
        assert_eq!(lines.iter().filter(|logged| **logged == line).count(), 1);
    }
    assert_eq!(sim.state(0, 1), Some(PeerState::Joined));
}

#[test]
fn a_node_of_another_version_is_no_peer_and_is_listed_for_a_while() {
    let mut sim = Simulation::new(2, 1);
    let node = &mut sim.nodes[0];
    let now = Instant::ZERO + SECOND;
    node.receive(
        now,
        simulation::endpoint(1),
        b"RN\x02\x01\x07\x00identityepoch..1",
    );
    assert_eq!(node.peers().count(), 0);
    assert!(node.nodes_of_other_versions(now).contains(&7));
    let later = now + Duration::from_secs(120);
    assert!(node.nodes_of_other_versions(later).is_empty());
}
#[test]
fn without_broadcasts_one_address_on_one_side_is_enough() {
    for (first, second) in [(&[1][..], &[][..]), (&[], &[0])] {
        let mut sim = Simulation::new(8, 0);
        sim.is_lan = false;
        sim.add_with_peers(1, [7; 32], first);
        sim.add_with_peers(2, [7; 32], second);
        sim.faults.lost = 30;
        sim.run_for(Duration::from_secs(30));
        assert!(sim.all_have_joined());
    }
}

#[test]
fn a_partition_is_detected_and_heals_even_if_one_way() {
    for cuts in [&[(0, 1), (1, 0)][..], &[(0, 1)], &[(1, 0)]] {
        let mut sim = Simulation::new(3, 3);
        sim.run_for(SECOND);
        assert!(sim.all_have_joined());
        sim.cuts.extend(cuts);
        sim.run_for(Duration::from_secs(5));
        for (from, to) in cuts {
            assert_eq!(sim.state(*from, *to), Some(PeerState::Gone));
        }
        assert_eq!(sim.state(2, 0), Some(PeerState::Joined));
        sim.cuts.clear();
        sim.run_for(Duration::from_secs(5));
        assert!(sim.all_have_joined());
        let number = sim.send(0, 1, 5000).unwrap();
        sim.run_for(SECOND);
        assert!(sim.received.contains(&number));
    }
}

/// Asserts that every node can send a message to every other within 20 ms.
fn assert_all_talk_at_once(sim: &mut Simulation) {
    sim.run_for(Duration::from_millis(10));
    let pairs = [(0, 1), (1, 0), (0, 2), (2, 0), (1, 2), (2, 1)];
    let numbers = pairs.map(|(from, to)| sim.send(from, to, 100).unwrap());
    sim.run_for(Duration::from_millis(10));
    assert!(numbers.iter().all(|it| sim.received.contains(it)));
}

#[test]
fn sessions_follow_nodes_that_change_their_addresses() {
    for moving in [&[0][..], &[2], &[0, 1, 2]] {
        let mut sim = Simulation::new(12, 3);
        sim.run_for(Duration::from_secs(20));
        for &index in moving {
            sim.moved.insert(index, simulation::endpoint(50 + index));
        }
        assert_all_talk_at_once(&mut sim);
        assert_eq!(sim.nodes[0].counters().handshakes, 2);
    }
}

#[test]
fn peers_talk_as_soon_as_their_links_are_back() {
    let mut sim = Simulation::new(13, 3);
    sim.run_for(SECOND);
    sim.is_lan = false;
    sim.cuts.extend((0..9).map(|it| (it / 3, it % 3)));
    sim.run_for(Duration::from_millis(90_400));
    sim.is_lan = true;
    sim.cuts.clear();
    assert_all_talk_at_once(&mut sim);
}

#[test]
fn a_restarted_node_rejoins_at_once() {
    let mut sim = Simulation::new(4, 3);
    sim.run_for(SECOND);
    for index in [0, 2, 1, 2] {
        sim.restart(index);
        sim.run_for(SECOND);
        assert!(sim.all_have_joined(), "after a restart of {index}");
        for (from, to) in [(index, (index + 1) % 3), ((index + 1) % 3, index)] {
            let number = sim.send(from, to, 3000).unwrap();
            sim.run_for(SECOND);
            assert!(sim.received.contains(&number));
        }
    }
}

#[test]
fn a_sharp_rise_in_latency_is_measured() {
    let mut sim = Simulation::new(9, 2);
    sim.run_for(SECOND);
    sim.faults.delay = Duration::from_millis(400);
    for _ in 0..200 {
        let _ = sim.send(0, 1, 100);
        sim.run_for(Duration::from_millis(50));
    }
    let round_trip = sim.nodes[0].round_trip_time(2).unwrap();
    assert!(round_trip > Duration::from_millis(200), "{round_trip:?}");
}

#[test]
fn a_delayed_acknowledgement_causes_no_retransmission_and_no_stall() {
    let mut sim = Simulation::new(9, 2);
    sim.run_for(SECOND);
    sim.delays_acks = true;
    let round_trip = Duration::from_millis(3);

    sim.send(0, 1, 100).unwrap();
    sim.run_for(round_trip);
    assert_eq!(sim.nodes[0].backlog(2), 1);
    sim.run_for(Duration::from_millis(5));
    assert_eq!(sim.nodes[0].backlog(2), 0);

    for _ in 0..WINDOW_MIN {
        sim.send(0, 1, 100).unwrap();
        sim.run_for(Duration::from_micros(10));
    }
    sim.run_for(round_trip);
    assert_eq!(sim.nodes[0].backlog(2), 0);
    assert!(sim.nodes[0].peers().all(|it| it.resent == 0));
}

#[test]
fn a_duplicate_node_id_is_logged_on_both_machines() {
    let mut sim = Simulation::new(5, 2);
    sim.add(2, [7; 32]);
    sim.run_for(Duration::from_secs(20));
    for machine in [1, 2] {
        let logged = sim.log_lines(machine);
        let mut lines = logged.iter();
        assert!(lines.any(|line| line.starts_with("two machines are node 2")));
    }
}

#[test]
fn a_node_that_is_silent_costs_the_others_nothing() {
    let mut sim = Simulation::new(6, 3);
    sim.run_for(SECOND);
    sim.cuts.extend([(0, 1), (1, 0)]);
    let mut refused = 0;
    for _ in 0..4 * CLUSTER_PEER_MESSAGES_MAX {
        refused += usize::from(sim.send(0, 1, 1000) == Err(ClusterSendError::Full));
        sim.send(0, 2, 1000).unwrap();
        sim.run_for(Duration::from_millis(3));
    }
    sim.run_for(SECOND);
    assert!(refused > 0);
    assert_eq!(sim.received.len(), 4 * CLUSTER_PEER_MESSAGES_MAX);
}

#[test]
fn rekeying_loses_no_message() {
    let mut sim = Simulation::new(7, 2);
    sim.run_for(SECOND);
    let before = sim.nodes[0].counters().handshakes;
    for _ in 0..4000 {
        sim.send(0, 1, 100).unwrap();
        sim.send(1, 0, 3000).unwrap();
        sim.run_for(Duration::from_millis(500));
    }
    sim.run_for(SECOND);
    assert_eq!(sim.received.len(), 8000);
    assert_eq!(sim.nodes[0].counters().handshakes, before + 2);
}

/// Runs one exchange and returns the node's immediate response.
fn try_join(
    node: &mut ClusterTransport,
    joiner: &mut JoinHandshake,
    now: Instant,
) -> Option<JoinOutcome> {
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
fn the_key_is_sent_only_for_a_consumed_token() {
    let mut sim = Simulation::new(10, 1);
    let node = &mut sim.nodes[0];
    let mut now = Instant::ZERO;
    let token = node.join_token(*b"abcd");
    let mut joiners = [1, 2].map(|secret| JoinHandshake::new(now, 9, &token, [secret; 32]));
    for joiner in &mut joiners {
        assert!(try_join(node, joiner, now).is_none());
    }
    let [first, second] = [0; 2].map(|_| node.next_presented_token().unwrap());
    assert_eq!(
        (first.1, second.1, node.next_presented_token()),
        (*b"abcd", *b"abcd", None)
    );
    node.on_token_checked(now, first.0, Some(true));
    node.on_token_checked(now, second.0, Some(false));
    // Drop the response to the first joiner.
    node.transmit(now, &mut |_, _| true);
    now = now + SECOND;
    assert!(try_join(node, &mut joiners[0], now) == Some(JoinOutcome::Admitted([7; 32])));
    let refused = Some(JoinOutcome::Rejected(PeerRejection::BadToken));
    assert!(try_join(node, &mut joiners[1], now) == refused);
    assert_eq!(node.next_presented_token(), None);
    assert_eq!(
        (node.counters().admitted, node.counters().tokens_refused),
        (1, 2)
    );
}

#[test]
fn rejects_a_foreign_token_and_a_duplicate_node_id() {
    let mut sim = Simulation::new(11, 2);
    sim.run_for(SECOND);
    let now = sim.now;
    let node = &mut sim.nodes[0];
    let foreign = JoinToken::parse("61626364.00112233445566778899aabbccddeeff").unwrap();
    for (number, token, reason) in [
        (9, foreign, PeerRejection::BadToken),
        (2, node.join_token(*b"abcd"), PeerRejection::DuplicateNodeId),
    ] {
        let mut joiner = JoinHandshake::new(now, number, &token, [3; 32]);
        let at_once = try_join(node, &mut joiner, now);
        // The rejection of a foreign token is unauthenticated.
        assert_eq!(at_once.is_none(), token == foreign);
        let outcome = at_once.or(joiner.check_timeout(now + Duration::from_secs(10)));
        assert!(outcome == Some(JoinOutcome::Rejected(reason)));
    }
    assert_eq!(node.next_presented_token(), None);
}
