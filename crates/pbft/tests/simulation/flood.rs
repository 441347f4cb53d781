//! The cost to the other members when one floods them.

use crate::runs;
use crate::world::{SECOND, World};
use rayos_base::prng::Prng;
use rayos_pbft::ByzantineFault;
use std::sync::atomic::Ordering;

const SECONDS: u64 = 3;

/// Counts how many messages an honest member receives, and how many signatures it verifies, while a Byzantine member
/// floods it with forged messages.
fn cost(floods: usize) -> (u64, u64) {
    let mut prng = Prng::new(3);
    let mut plan = runs::random_plan(&mut prng, 4, 0);
    plan.byzantine = 1 << 3;
    plan.lies = vec![
        ByzantineFault::ForgeViews,
        ByzantineFault::ForgeCheckpoints,
        ByzantineFault::Impersonate,
    ];
    plan.lies.extend(vec![ByzantineFault::Flood; floods]);
    plan.lost = 0;
    plan.duplicated = 0;
    plan.crashes = 0;
    let mut world = World::new(prng, plan);
    let run = world.run_until(SECONDS * SECOND);
    run.expect("one of four may lie");
    let node = &world.nodes[0];
    let entries = world.checks.entries;
    let received = node.received;
    let checked = node.ring.checked.load(Ordering::Relaxed);
    println!(
        "{floods} floods: {received} messages, {checked} signatures checked, {entries} entries"
    );
    (received, checked)
}

#[test]
fn a_flood_costs_the_others_bounded_work() {
    let (few, usual) = cost(0);
    let (many, flooded) = cost(2);
    assert!(many > 50 * few, "{many} messages are no flood");
    assert!(
        flooded < 2 * usual,
        "{flooded} signatures instead of {usual}"
    );
}
