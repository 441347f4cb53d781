//! Tests of whole ledgers under random faults.
//!
//! Some runs have more Byzantine members than the protocol tolerates.

use crate::world::{MILLISECOND, Plan, SECOND, World};
use rayos_base::prng::Prng;
use rayos_base::seeds::seeds;
use rayos_pbft::{BftConfig, ByzantineFault, QuorumSizes};

const MEMBERS: [usize; 5] = [4, 7, 10, 16, 32];

fn random_subset(prng: &mut Prng, members: usize, count: usize) -> u32 {
    let mut chosen = 0_u32;
    while (chosen.count_ones() as usize) < count {
        chosen |= 1 << prng.below(members as u64);
    }
    chosen
}

pub fn random_plan(prng: &mut Prng, members: usize, byzantine: usize) -> Plan {
    let lies = (0..1 + prng.below(2)).map(|_| ByzantineFault::ALL[prng.below(11) as usize]);
    let lies = lies.map(|lie| match lie {
        // Simulating several floods takes minutes; `flood.rs` measures one.
        ByzantineFault::Flood if byzantine > 1 => ByzantineFault::Replay,
        lie => lie,
    });
    let lies = lies.collect();
    Plan {
        initial_members: members,
        spares: 0,
        byzantine: random_subset(prng, members, byzantine),
        lies,
        delay: (MILLISECOND / 10, MILLISECOND * (1 + prng.below(40))),
        lost: prng.below(3) * prng.below(100),
        duplicated: prng.below(100),
        crashes: prng.below(3) * prng.below(20),
        flush: prng.below(5 * MILLISECOND),
        verify_delay: prng.below(2) * prng.below(10 * MILLISECOND),
        settings: BftConfig {
            ledger_bytes_max: [2_000, 1 << 20][prng.below(2) as usize],
            ..BftConfig::default()
        },
        bug: None,
    }
}

/// Runs a ledger with Byzantine members. Other faults are injected at first, and then stopped. Returns the numbers of
/// entries and membership changes.
fn run(seed: u64) -> Result<[u64; 2], String> {
    let mut prng = Prng::new(seed);
    let members = match prng.below(40) {
        0 => 32,
        1 | 2 => 16,
        chance => [4, 4, 4, 7, 10][chance as usize % 5],
    };
    let byzantine = prng.below(QuorumSizes::of(members).faulty as u64 + 1) as usize;
    let mut plan = random_plan(&mut prng, members, byzantine);
    if members < 32 && prng.one_in(2) {
        plan.spares = 2;
    }
    let seconds = if members > 10 { 3 } else { 10 };
    let mut world = World::new(prng, plan);
    world.run_until(seconds * SECOND)?;
    world.heal(400 * SECOND)?;
    Ok([
        world.checks.entries,
        world.checks.lineage.handovers().len() as u64,
    ])
}

#[test]
fn honest_members_keep_one_ledger_for_any_seed() {
    let mut entries = 0;
    let mut changes = 0;
    for seed in seeds(0..30) {
        let counts = run(seed).unwrap_or_else(|why| panic!("{why}"));
        entries += counts[0];
        changes += counts[1];
    }
    println!("{entries} entries, {changes} changes of the members");
}

/// If Byzantine members make up the whole overlap of two quorums, they can get conflicting decisions signed.
#[test]
fn too_many_byzantine_members_fail_the_checks() {
    for members in MEMBERS {
        let sizes = QuorumSizes::of(members);
        let byzantine = 2 * sizes.quorum - members;
        assert!(byzantine > sizes.faulty);
        let found = (0..50).find_map(|seed| {
            let mut prng = Prng::new(seed);
            let plan = Plan {
                // The first leader is one of the Byzantine members.
                byzantine: (1 << byzantine) - 1,
                lies: vec![ByzantineFault::Equivocate],
                crashes: 0,
                lost: 0,
                ..random_plan(&mut prng, members, byzantine)
            };
            Some((seed, World::new(prng, plan).run_until(20 * SECOND).err()?))
        });
        let (seed, why) =
            found.unwrap_or_else(|| panic!("{byzantine} of {members} change nothing"));
        println!("{byzantine} of {members}, seed {seed}: {why}");
    }
}

/// Measures simulated time. For the cost of signatures, see `docs/reference/BENCHMARKS.md`.
#[test]
fn members_decide_within_300_ms() -> Result<(), String> {
    for members in MEMBERS {
        let mut prng = Prng::new(1);
        let plan = Plan {
            delay: (MILLISECOND, MILLISECOND),
            lost: 0,
            duplicated: 0,
            crashes: 0,
            flush: MILLISECOND,
            verify_delay: MILLISECOND,
            ..random_plan(&mut prng, members, 0)
        };
        let mut world = World::new(prng, plan);
        let mut slowest = 0;
        for round in 0..50 {
            let text = world.append(round % members)?;
            let text = text.ok_or("refused")?;
            let began = world.now;
            while !world.checks.is_found(&text) {
                world.run_until(world.now + MILLISECOND)?;
            }
            slowest = slowest.max(world.now - began);
        }
        println!("{members} members: {} ms at most", slowest / MILLISECOND);
        assert!(slowest < 300 * MILLISECOND);
    }
    Ok(())
}
