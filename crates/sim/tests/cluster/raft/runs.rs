//! Runs: a short form for every test run, a long one whose tally goes on, and planted bugs.

use crate::cluster::raft::bugs::Bug;
use crate::cluster::raft::faults::Faults;
use crate::cluster::raft::world::{MILLISECOND, SECOND, World};
use rayos_kernel::base::prng::Prng;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// One cluster for a minute of its time with faults, and then without; how long that was.
fn run(seed: u64) -> Result<u64, String> {
    let mut prng = Prng::new(seed);
    let size = match prng.below(40) {
        0 => 32,
        _ => [3, 3, 4, 5, 5, 7, 9][prng.below(7) as usize],
    };
    let faults = Faults::new(&mut prng, None);
    let mut world = World::new(prng, size, faults, None)?;
    world.run_until(60 * SECOND)?;
    world.heal()?;
    Ok(world.now / SECOND)
}

fn variable(name: &str) -> Option<u64> {
    let value = std::env::var(name).ok()?;
    let number = value.parse();
    Some(number.unwrap_or_else(|_| panic!("{name} must be a number")))
}

fn run_or_say_how_to_repeat(seed: u64) -> u64 {
    let why = match std::panic::catch_unwind(|| run(seed)) {
        Ok(Ok(seconds)) => return seconds,
        Ok(Err(why)) => why,
        Err(_) => "it panicked".to_string(),
    };
    panic!("{why}\nto repeat it: RAYOS_SEED={seed} cargo test -p rayos-sim nodes_agree");
}

/// Clusters from that seed on, on all cores, as long as `goes_on` says so of their time; how
/// many there were, and their time.
fn run_many(first: u64, goes_on: impl Fn(u64) -> bool + Sync) -> (u64, u64) {
    let (next, seconds) = (AtomicU64::new(first), AtomicU64::new(0));
    let cores = std::thread::available_parallelism().map_or(1, |cores| cores.get());
    std::thread::scope(|scope| {
        for _ in 0..cores {
            scope.spawn(|| {
                while goes_on(seconds.load(Ordering::Relaxed)) {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    seconds.fetch_add(run_or_say_how_to_repeat(seed), Ordering::Relaxed);
                }
            });
        }
    });
    (next.into_inner() - first, seconds.into_inner())
}

#[test]
fn nodes_agree_whatever_happens() {
    if let Some(seed) = variable("RAYOS_SEED") {
        run_or_say_how_to_repeat(seed);
    } else if std::env::var_os("RAYOS_LONG").is_some() {
        go_on_with_the_tally(variable("RAYOS_HOURS").unwrap_or(10));
    } else {
        // Other seeds each time.
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        let first = now.unwrap_or_default().as_millis() as u64;
        let started = Instant::now();
        let (runs, seconds) = run_many(first, |_| started.elapsed() < Duration::from_secs(15));
        println!("{runs} clusters from seed {first} on, {seconds} s of their time");
    }
}

/// Seeds from 0 on, in as many runs of this test as one likes.
fn go_on_with_the_tally(hours: u64) {
    let path = "tests/cluster/raft/tally.txt";
    let text = std::fs::read_to_string(path).unwrap_or_default();
    let mut numbers = text.split_whitespace().filter_map(|word| word.parse().ok());
    let (clusters, seconds): (u64, u64) = (
        numbers.next().unwrap_or_default(),
        numbers.next().unwrap_or_default(),
    );
    let (more, time) = run_many(clusters, |seconds| seconds < hours * 3_600);
    let (clusters, seconds) = (clusters + more, seconds + time);
    let tally = format!("{clusters} clusters, {seconds} s of their time\n");
    std::fs::write(path, &tally).expect("the tally is written");
    println!("{} hours in all: {path}: {tally}", seconds / 3_600);
}

/// Twenty seconds with a bug: does anything look wrong?
fn find(seed: u64, bug: Bug) -> Option<String> {
    let mut prng = Prng::new(seed);
    let size = 3 + 2 * prng.below(2) as usize;
    let faults = Faults::new(&mut prng, Some(bug));
    let run = || {
        let mut world = World::new(prng, size, faults, Some(bug))?;
        world.run_until(20 * SECOND)?;
        world.clients.judge()
    };
    run().err()
}

#[test]
fn planted_bugs_are_found() {
    for bug in Bug::ALL {
        let mut seeds = 0..3_000;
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
        world.network.distance = 200 * MILLISECOND;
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

/// In the time of the simulation, which no busy machine can change.
#[test]
fn a_new_leader_is_there_within_100_ms() -> Result<(), String> {
    for size in [3, 5, 32] {
        let mut world = World::new(Prng::new(1), size, Faults::none(), None)?;
        let (mut elections, mut gaps) = (Vec::new(), Vec::new());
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
            elections.extend(election.map(|election| election.took.as_millis()));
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
