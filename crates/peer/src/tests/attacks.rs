//! What an attacker without the cluster key can send.

use super::SECOND;
use super::world::{World, endpoint};
use crate::datagram::{Body, Repr, is_authentic};
use crate::{Joiner, REFUSALS_PER_S};
use rayos_base::time::Duration;
use std::vec::Vec;

/// The index of a machine that is not a node.
const ATTACKER: usize = 99;

#[test]
fn replayed_handshakes_cost_no_key_exchange_and_keep_no_restarted_node_out() {
    let mut world = World::new(1, 2);
    world.run_for(SECOND);
    for restarted in [0, 1, 1, 0] {
        let recorded = world.handshakes.clone();
        let before = world.nodes[1 - restarted].counters().handshakes;
        world.restart(restarted);
        // Several times per round trip, so that replays arrive between all steps of the handshake.
        for _ in 0..30 {
            for (sender, bytes) in &recorded {
                for (from, to) in [(ATTACKER, 0), (ATTACKER, 1), (*sender, 1 - sender)] {
                    assert!(!world.nodes[to].receive(world.now, endpoint(from), bytes));
                }
            }
            world.run_for(Duration::from_nanos(300_000));
        }
        assert!(world.all_have_joined());
        assert_eq!(world.nodes[1 - restarted].counters().handshakes, before + 1);
        let number = world.send(0, 1, 100).unwrap();
        world.run_for(SECOND);
        assert!(world.received.contains(&number));
    }
    let log = [world.told(0), world.told(1)].concat();
    assert!(
        log.iter().all(|line| line.ends_with("has joined")),
        "{log:?}"
    );
}

#[test]
fn forged_datagrams_change_nothing_and_fetch_nothing_that_depends_on_the_key() {
    let mut world = World::new(2, 2);
    world.run_for(SECOND);
    let now = world.now;
    let mut joiner = Joiner::new(now, 9, &world.nodes[0].join_token(*b"abcd"), [1; 32]);
    world
        .handshakes
        .insert((ATTACKER, joiner.next_datagram(now).unwrap().to_vec()));
    for node in &mut world.nodes {
        let before = (Vec::from_iter(node.peers()), node.next_deadline());
        for (_, bytes) in &world.handshakes {
            for from in 1..=100 {
                let forged = Repr {
                    from,
                    ..Repr::parse(bytes).unwrap()
                };
                assert!(!node.receive(now, endpoint(ATTACKER), &forged.sign(&[8; 32])));
            }
        }
        assert_eq!((Vec::from_iter(node.peers()), node.next_deadline()), before);
        assert_eq!(node.next_shown_token(), None);
        assert_eq!(core::iter::from_fn(|| node.take_notice()).count(), 16);
        let mut answers = 0;
        node.transmit(now, &mut |_, answer| {
            assert!(matches!(
                Repr::parse(answer).unwrap().body,
                Body::Refusal(_)
            ));
            assert!(is_authentic(answer, &[0; 32]));
            answers += 1;
            true
        });
        assert_eq!(answers, REFUSALS_PER_S);
    }
}
