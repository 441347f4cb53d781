//! Attacks that need no cluster key.

use super::SECOND;
use super::simulation::{Simulation, endpoint};
use crate::datagram::{ClusterDatagram, DatagramBody, is_authentic};
use crate::{JoinHandshake, REJECTS_PER_S};
use rayos_base::time::Duration;
use std::vec::Vec;

/// The index of a machine that is not a node.
const ATTACKER: usize = 99;

#[test]
fn replayed_handshakes_cost_no_key_exchange_and_keep_no_restarted_node_out() {
    let mut sim = Simulation::new(1, 2);
    sim.run_for(SECOND);
    for restarted in [0, 1, 1, 0] {
        let recorded = sim.handshakes.clone();
        let before = sim.nodes[1 - restarted].counters().handshakes;
        sim.restart(restarted);
        // Replay several times per round trip, so that replays arrive between all steps of the handshake.
        for _ in 0..30 {
            for (sender, bytes) in &recorded {
                for (from, to) in [(ATTACKER, 0), (ATTACKER, 1), (*sender, 1 - sender)] {
                    assert!(!sim.nodes[to].receive(sim.now, endpoint(from), bytes));
                }
            }
            sim.run_for(Duration::from_nanos(300_000));
        }
        assert!(sim.all_have_joined());
        assert_eq!(sim.nodes[1 - restarted].counters().handshakes, before + 1);
        let number = sim.send(0, 1, 100).unwrap();
        sim.run_for(SECOND);
        assert!(sim.received.contains(&number));
    }
    let log = [sim.log_lines(0), sim.log_lines(1)].concat();
    assert!(
        log.iter().all(|line| line.ends_with("has joined")),
        "{log:?}"
    );
}

#[test]
fn forged_datagrams_change_nothing_and_leak_nothing_about_the_key() {
    let mut sim = Simulation::new(2, 2);
    sim.run_for(SECOND);
    let now = sim.now;
    let mut joiner = JoinHandshake::new(now, 9, &sim.nodes[0].join_token(*b"abcd"), [1; 32]);
    sim.handshakes
        .insert((ATTACKER, joiner.next_datagram(now).unwrap().to_vec()));

    for node in &mut sim.nodes {
        let before = (Vec::from_iter(node.peers()), node.next_deadline());
        for (_, bytes) in &sim.handshakes {
            for from in 1..=100 {
                let forged = ClusterDatagram {
                    from,
                    ..ClusterDatagram::parse(bytes).unwrap()
                };
                assert!(!node.receive(now, endpoint(ATTACKER), &forged.to_signed_bytes(&[8; 32])));
            }
        }
        assert_eq!((Vec::from_iter(node.peers()), node.next_deadline()), before);
        assert_eq!(node.next_presented_token(), None);
        assert_eq!(core::iter::from_fn(|| node.take_notice()).count(), 16);

        let mut answers = 0;
        node.transmit(now, &mut |_, answer| {
            assert!(matches!(
                ClusterDatagram::parse(answer).unwrap().body,
                DatagramBody::Reject(_)
            ));
            assert!(is_authentic(answer, &[0; 32]));
            answers += 1;
            true
        });
        assert_eq!(answers, REJECTS_PER_S);
    }
}

#[test]
fn an_announcement_replayed_from_elsewhere_moves_no_session() {
    let mut sim = Simulation::new(3, 2);
    sim.run_for(SECOND);
    let mut followed = 0;
    for (_, bytes) in &sim.handshakes {
        sim.nodes[0].receive(sim.now, endpoint(ATTACKER), bytes);
        followed += usize::from(sim.nodes[0].follow_announcer().is_some());
    }
    assert!(followed > 0);

    let number = sim.send(0, 1, 100).unwrap();
    sim.run_for(Duration::from_millis(5));
    assert!(sim.received.contains(&number));
    assert_eq!(sim.nodes[0].peers().next().unwrap().address, endpoint(1));
}
