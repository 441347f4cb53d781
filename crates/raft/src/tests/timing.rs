//! The election timeout adapts to measured round trips.

use super::member;
use crate::{NodeId, Raft, RaftConfig, RaftRecovery, RaftStartup};
use rayos_base::time::{Duration, Instant};
use rayos_wal::LogModel;
use std::vec::Vec;

fn timeout_ms(voters: u8, round_trip: impl Fn(u8) -> Option<u64>) -> u64 {
    let start = RaftStartup {
        node: NodeId(1),
        new_identity: member(1).identity,
        seed: 1,
        settings: RaftConfig::default(),
    };
    let token = LogModel::default().durable();
    let mut raft = Raft::new(RaftRecovery::default(), start, Instant::ZERO, token).unwrap();
    let voters: Vec<_> = (1..=voters).map(member).collect();
    raft.bootstrap(&voters).unwrap();
    raft.update_timeout(|node| round_trip(node.0).map(Duration::from_millis));
    raft.timing.timeout().as_millis()
}

#[test]
fn timeout_follows_the_round_trip_to_the_nearest_majority() {
    assert_eq!(timeout_ms(3, |_| Some(1)), 150);
    assert_eq!(timeout_ms(3, |_| Some(400)), 2_400);
    let one_is_near = |node| Some(if node == 2 { 1 } else { 400 });
    assert_eq!(timeout_ms(3, one_is_near), 150);
    let one_is_gone = |node| (node == 3).then_some(400);
    assert_eq!(timeout_ms(3, one_is_gone), 2_400);
    assert_eq!(timeout_ms(3, |_| None), 150);
    assert_eq!(timeout_ms(3, |_| Some(30_000)), 3_000);
    assert_eq!(timeout_ms(32, |_| Some(1)), 150);
}
