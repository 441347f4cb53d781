//! Mutated messages whose signatures are still accepted.

use crate::bugs::Bug;
use crate::runs;
use crate::world::{MILLISECOND, SECOND, World};
use rayos_base::prng::Prng;
use rayos_base::seeds::seeds;
use rayos_base::time::Instant;

#[test]
fn mutated_messages_break_no_invariant_for_any_seed() {
    for seed in seeds(0..20) {
        mutate(seed, 5_000);
    }
}

/// Keeps one node off while the others run. Then feeds that node mutated copies of the others' messages, roughly in
/// order.
fn mutate(seed: u64, messages: u64) {
    let mut prng = Prng::new(seed);
    let mut plan = runs::random_plan(&mut prng, 4, 0);
    plan.bug = Some(Bug::NothingIsChecked);
    plan.spares = 2;
    plan.crashes = 0;

    let mut world = World::new(prng, plan);
    world.recorded = Some(Vec::new());
    world.power_off(0);
    world.run_until(4 * SECOND).expect("nobody lies yet");
    let recorded = world.recorded.take().unwrap_or_default();

    let mut prng = Prng::new(!seed);
    for count in 0..messages {
        if count % 1_000 == 0 {
            // Restart, because a halted member ignores all messages.
            world.power_off(0);
            world.start_node(0);
        }
        let Some(party) = &mut world.nodes[0].party else {
            panic!("the member was just started");
        };

        let index = count * recorded.len() as u64 / messages + prng.below(30);
        let mut bytes = recorded[index as usize % recorded.len()].clone();
        for _ in 0..prng.below(3) {
            let index = prng.below(bytes.len() as u64) as usize;
            bytes[index] = [0, 1, 0xff, prng.next_u64() as u8][prng.below(4) as usize];
        }
        bytes.truncate(bytes.len() - [0, 0, 0, 1][prng.below(4) as usize]);

        let now = Instant::from_nanos(world.now + count * MILLISECOND);
        let from = prng.below(7) as u8;
        // A malformed message only returns an error.
        let _ = party.receive(now, from, &bytes);
        world.advance(0, now);
    }
}
