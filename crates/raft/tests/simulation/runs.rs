//! Whole clusters under random faults, with and without planted bugs.

use crate::bugs::Bug;
use crate::faults::Faults;
use crate::world::{MILLISECOND, SECOND, World};
use rayos_base::prng::Prng;
use rayos_base::seeds::seeds;

/// Runs a cluster with faults for one simulated minute, then heals it.
fn run(seed: u64) -> Result<(), String> {
    let mut prng = Prng::new(seed);
    let size = match prng.below(40) {
        0 => 32,
        _ => [3, 3, 4, 5, 5, 7, 9][prng.below(7) as usize],
    };
    let faults = Faults::new(&mut prng, None);
    let mut world = World::new(prng, size, faults, None)?;
    world.run_until(60 * SECOND)?;
    world.heal()
}

#[test]
fn nodes_agree_for_any_seed() {
    // Seed 9 has 32 nodes.
    for seed in seeds(0..30) {
        run(seed).unwrap_or_else(|why| panic!("{why}"));
    }
}

/// Runs for 20 s with `bug` and returns the first violation.
fn find(seed: u64, bug: Bug) -> Option<String> {
    let mut prng = Prng::new(seed);
    let size = 3 + 2 * prng.below(2) as usize;
    let faults = Faults::new(&mut prng, Some(bug));
    let run = || {
        let mut world = World::new(prng, size, faults, Some(bug))?;
        world.run_until(20 * SECOND)?;
        world.clients.check()
    };
    run().err()
}

#[test]
fn planted_bugs_are_found() {
    for (bug, first) in Bug::ALL {
        let mut seeds = first..first + 3_000;
        let found = seeds.find_map(|seed| Some((seed, find(seed, bug)?)));
        let Some((seed, why)) = found else {
            panic!("{bug:?} is not found");
        };
        println!(
            "{bug:?}, seed {seed}: {}",
            why.lines().next().unwrap_or_default()
        );
    }
}

#[test]
fn distant_nodes_elect_a_leader_and_keep_it() -> Result<(), String> {
    for size in [3, 32] {
        let mut world = World::new(Prng::new(1), size, Faults::none(), None)?;
        world.network.latency = 200 * MILLISECOND;
        let mut wait = 0;
        for _ in 0..3 {
            world.run_until(world.now + 10 * SECOND)?;
            let leader = world.leader().ok_or("nobody leads")?;
            let term = |world: &World| world.nodes[leader].raft.as_ref().map(|raft| raft.term());
            let before = term(&world);
            world.run_until(world.now + 20 * SECOND)?;
            assert_eq!((world.leader(), term(&world)), (Some(leader), before));
            world.crash(leader)?;
            let crashed = world.now;
            while world.leader().is_none() {
                world.run_until(world.now + MILLISECOND)?;
            }
            wait = wait.max(world.now - crashed);
            world.start_after(leader, 0);
        }
        println!(
            "{size} nodes: {} ms without a leader at most",
            wait / MILLISECOND
        );
        assert!(wait < 10 * SECOND);
    }
    Ok(())
}

/// The test measures simulated time, so load on the host has no effect.
#[test]
fn a_new_leader_is_there_within_100_ms() -> Result<(), String> {
    for size in [3, 5, 32] {
        let mut world = World::new(Prng::new(1), size, Faults::none(), None)?;
        let mut elections = Vec::new();
        let mut gaps = Vec::new();
        for _ in 0..40 {
            world.run_until(world.now + 2 * SECOND)?;
            let leader = world.leader().ok_or("nobody leads")?;
            world.crash(leader)?;
            let crashed = world.now;
            while world.leader().is_none() {
                world.run_until(world.now + MILLISECOND)?;
            }
            gaps.push((world.now - crashed) / MILLISECOND);
            let next = world
                .leader()
                .and_then(|node| world.nodes[node].raft.as_ref());
            let election = next.and_then(|raft| raft.elections().newest().copied());
            elections.extend(election.map(|election| election.duration.as_millis()));
            world.start_after(leader, 0);
        }
        elections.sort_unstable();
        gaps.sort_unstable();
        println!("{size} nodes, ms from the first time-out: {elections:?}");
        println!("{size} nodes, ms from the leader's death: {gaps:?}");
        assert!(elections[20] <= 100 && gaps[39] < 1_000);
    }
    Ok(())
}
