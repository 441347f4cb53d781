//! Node keys, rotations, and what a removed node can still do.

use super::simulation::Simulation;
use super::{SECOND, try_join};
use crate::noise::KeyPair;
use crate::{ClusterKeyring, JoinHandshake, PeerAuth};
use rayos_base::time::Duration;
use std::vec::Vec;

const SETTLE: Duration = Duration::from_secs(30);

fn keyring(nodes: &[u8]) -> ClusterKeyring {
    let mut keyring = ClusterKeyring::default();
    for &node in nodes {
        keyring.register(node, 0, Some(KeyPair::new([node; 32]).public));
    }
    keyring
}

fn without_node_2() -> ClusterKeyring {
    let mut keyring = keyring(&[1, 2, 3]);
    let members = [(1, 0), (3, 0)].into();
    keyring.set_members(&members);
    keyring.maybe_rotate(&members, [7; 32], [8; 32]).unwrap();
    keyring
}

fn set_keys(sim: &mut Simulation, nodes: &[u8], keyring: &ClusterKeyring) {
    for &node in nodes {
        sim.nodes[usize::from(node) - 1].set_keys([7; 32], Some([node; 32]), keyring);
    }
}

fn sessions(sim: &Simulation, node: usize) -> Vec<(u8, PeerAuth)> {
    let mut all = Vec::from_iter(
        sim.nodes[node - 1]
            .peers()
            .filter_map(|it| Some((it.node, it.auth?))),
    );
    all.sort_by_key(|it| it.0);
    all
}

#[test]
fn sessions_move_to_node_keys_one_by_one_and_lose_no_message() {
    let mut sim = Simulation::new(1, 3);
    sim.run_for(SECOND);
    for node in [1, 2] {
        set_keys(&mut sim, &[node], &keyring(&[1, 2]));
        for _ in 0..10 {
            sim.send(0, 1, 3000).unwrap();
            sim.send(1, 0, 3000).unwrap();
            sim.run_for(Duration::from_millis(1));
        }
        sim.run_for(SETTLE);
    }
    assert_eq!(
        sessions(&sim, 1),
        [(2, PeerAuth::NodeKey), (3, PeerAuth::ClusterKey)]
    );
    assert_eq!(
        (sim.received.len(), sim.nodes[0].counters().handshakes),
        (40, 3)
    );
    // The cluster key does not displace a node that answers.
    sim.add(2, [7; 32]);
    sim.run_for(SETTLE);
    assert_eq!(sim.nodes[0].counters().handshakes, 3);
}

#[test]
fn a_removed_node_gets_no_session_with_anything_that_it_knows() {
    let mut sim = Simulation::new(2, 4);
    set_keys(&mut sim, &[1, 2, 3], &keyring(&[1, 2, 3]));
    sim.run_for(SECOND);
    assert!(sim.all_have_joined());

    set_keys(&mut sim, &[1, 3], &without_node_2());
    sim.send(1, 0, 100).unwrap();
    sim.send(3, 0, 100).unwrap();
    sim.run_for(SETTLE);
    assert!(sim.received.is_empty());
    assert_eq!(sessions(&sim, 3), [(1, PeerAuth::NodeKey)]);
    assert!(sim.nodes[1].take_removal_notice() && !sim.nodes[0].take_removal_notice());

    // It poses as itself, as a member that is off, and as a new node, and introduces its key under the old cluster key.
    sim.cuts.extend([(0, 2), (2, 0)]);
    let handshakes = sim.nodes[0].counters().handshakes;
    for node in [2, 3, 9] {
        let mut forged = ClusterKeyring {
            retired: [[7; 32]].into(),
            ..keyring(&[1])
        };
        forged.register(node, 0, sim.nodes[1].public_key());
        sim.add(node, [7; 32]);
        let impostor = sim.nodes.last_mut().unwrap();
        impostor.set_keys([7; 32], Some([2; 32]), &forged);
        let introduction = crate::DatagramBody::Introduce(impostor.public_key().unwrap());
        impostor.send_control_with_key([7; 32], super::simulation::endpoint(0), 1, introduction);
        sim.run_for(Duration::from_secs(10));
    }
    assert_eq!(sim.nodes[0].counters().handshakes, handshakes);

    let mut joiner = JoinHandshake::new(sim.now, 20, &sim.nodes[1].join_token(*b"abcd"), [1; 32]);
    assert!(try_join(&mut sim.nodes[0], &mut joiner, sim.now).is_none());
    assert_eq!(sim.nodes[0].next_presented_token(), None);
}

#[test]
fn a_member_that_missed_a_rotation_returns_even_if_it_knows_no_other_key() {
    for (seed, (stale, current)) in (0..).zip([(1, 3), (3, 1)]) {
        for known in [&[][..], &[1, 2, 3]] {
            let mut sim = Simulation::new(seed, 3);
            sim.faults.lost = 10;
            set_keys(&mut sim, &[stale], &keyring(known));
            set_keys(&mut sim, &[current], &without_node_2());
            sim.run_for(SETTLE);
            assert_eq!(sessions(&sim, current.into()), [(stale, PeerAuth::NodeKey)]);
            set_keys(&mut sim, &[stale], &without_node_2());
            assert_eq!(sessions(&sim, stale.into()), [(current, PeerAuth::NodeKey)]);
        }
    }
}

#[test]
fn the_key_is_not_rotated_while_a_member_depends_on_it() {
    // Node 3 has a new disk.
    let mut keyring = keyring(&[1, 2, 3]);
    let members = [(1, 0), (3, 5)].into();
    keyring.set_members(&members);
    assert!(keyring.maybe_rotate(&members, [7; 32], [8; 32]).is_none());
    keyring.register(3, 5, Some([9; 32]));
    assert!(keyring.maybe_rotate(&members, [7; 32], [8; 32]).is_some());
}
