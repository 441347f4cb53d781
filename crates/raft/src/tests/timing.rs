//! The election timeout adapts to measured round trips.

use super::follower;
use rayos_base::time::Duration;

fn timeout_ms(voters: u8, round_trip: impl Fn(u8) -> Option<u64>) -> u64 {
    let mut raft = follower(voters);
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
