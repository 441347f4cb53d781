//! Tests that power cuts neither lose acknowledged records nor add any.

use crate::storage::log::bench::{Bench, settings};
use rayos_base::prng::Prng;
use rayos_base::seeds::seeds;
use rayos_sim::SimDisk;

/// Runs a long workload and cuts the power to a copy of the disk after every disk operation.
///
/// The log on each copy must recover, accept more writes, and recover from another power cut.
fn cut_at_every_boundary(seed: u64, tears_writes: bool) {
    let mut prng = Prng::new(seed);
    let mut bench = Bench::fresh(SimDisk::new(0, settings(tears_writes), seed));
    let mut boundary = 0;
    let mut cuts = 0;
    while boundary < 1_500 {
        if prng.one_in(2) {
            bench.run_random_op(&mut prng);
        }
        if !bench.step() {
            bench.run_random_op(&mut prng);
        }
        if bench.disk.0.mutation_count() == boundary {
            continue;
        }
        boundary = bench.disk.0.mutation_count();
        for chance in 0..2 {
            let context = format!("seed {seed}, boundary {boundary}, chance {chance}");
            let disk = bench.disk.0.clone_after_power_cut(prng.next_u64());
            let mut cut = Bench::open_existing(disk, bench.model.clone());
            cut.recover()
                .unwrap_or_else(|why| panic!("{context}: {why}"));
            cuts += 1;
            run_and_cut_again(cut, &mut prng)
                .unwrap_or_else(|why| panic!("{context}, later: {why}"));
        }
    }
    assert!(cuts >= 2 * 1_000, "only {cuts} cuts");
    assert!(bench.reads > 20, "only {} reads", bench.reads);
}

/// Runs a short workload, cuts the power, and cuts it again, possibly during recovery.
fn run_and_cut_again(mut bench: Bench, prng: &mut Prng) -> Result<(), String> {
    for _ in 0..prng.below(12) {
        bench.run_random_op(prng);
        bench.step();
    }
    let disk = bench.disk.0.clone_after_power_cut(prng.next_u64());
    let mut again = Bench::open_existing(disk, bench.model.clone());
    for _ in 0..prng.below(12) {
        // The output of an interrupted recovery is ignored.
        again.step();
    }
    let disk = again.disk.0.clone_after_power_cut(prng.next_u64());
    Bench::open_existing(disk, bench.model).recover()
}

#[test]
#[ignore = "its shorter form is the_same_with_torn_writes_for_any_seed"]
fn a_cut_at_every_boundary_keeps_what_was_acknowledged_and_invents_nothing_for_any_seed() {
    seeds(0..1).for_each(|seed| cut_at_every_boundary(seed, false));
}

#[test]
fn the_same_with_torn_writes_for_any_seed() {
    seeds(10..11).for_each(|seed| cut_at_every_boundary(seed, true));
}

#[test]
fn a_disk_whose_power_goes_hundreds_of_times_keeps_its_log() {
    let mut prng = Prng::new(77);
    let mut bench = Bench::fresh(SimDisk::new(0, settings(true), 77));
    for cut in 0..400 {
        let boundaries = bench.disk.0.mutation_count();
        bench.disk.0.cut_power_after(boundaries + prng.below(60));
        while !bench.disk.0.is_powered_off() {
            // The log may still be recovering.
            if bench.log.is_open() {
                bench
                    .check()
                    .unwrap_or_else(|why| panic!("cut {cut}: {why}"));
                bench.run_random_op(&mut prng);
            }
            bench.step();
        }
        let model = bench.model.clone();
        let mut disk = std::mem::take(&mut bench.disk.0);
        disk.cut_power();
        bench = Bench::open_existing(disk, model);
    }
    bench
        .recover()
        .unwrap_or_else(|why| panic!("at the end: {why}"));
}
