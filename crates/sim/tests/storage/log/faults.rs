//! Tests that the log masks one damaged copy and detects the loss of both.

use crate::storage::log::bench::{Bench, settings};
use rayos_base::prng::Prng;
use rayos_base::seeds::seeds;
use rayos_base::time::Duration;
use rayos_sim::{DiskFaults, SimDisk};
use rayos_wal::LogState;

/// Runs a workload with faults, waits for a seal, and reopens the log.
fn reopened(seed: u64, faults: DiskFaults) -> Bench {
    let mut prng = Prng::new(seed);
    let mut bench = Bench::fresh(SimDisk::new(0, settings(true), seed));
    bench.disk.0.set_faults(faults);
    bench.is_faulty = true;
    for _ in 0..150 {
        bench.run_random_op(&mut prng);
        bench.step();
    }
    bench.disk.0.set_faults(DiskFaults::default());
    let end = bench.now + Duration::from_secs(1);
    while bench.now < end && bench.step() {}
    let disk = bench.disk.0.clone_after_power_cut(seed);
    Bench::open_existing(disk, bench.model)
}

/// Counts the runs that recover intact, and those that detect a loss.
fn count_outcomes(faults: &DiskFaults) -> (u32, u32) {
    let mut whole = 0;
    let mut found = 0;
    for seed in 0..300 {
        let mut bench = reopened(seed, faults.clone());
        let model = bench.model.clone();
        match bench.recover() {
            Ok(()) => whole += 1,
            Err(why) => {
                let state = bench.log.view().state;
                assert!(
                    matches!(state, LogState::Damaged(_) | LogState::Failed(_)),
                    "seed {seed}: {why}, and it is {state:?}"
                );
                let invented = model.has_phantom_record(&bench.recovered);
                assert!(!invented, "seed {seed}: what came out was never appended");
                found += 1;
            }
        }
    }
    (whole, found)
}

/// Checks that the second copy of a batch masks rare faults, and that the loss from frequent faults is detected.
fn check_rare_and_frequent(faults: fn(u64) -> DiskFaults) {
    let (whole, found) = count_outcomes(&faults(60));
    assert!(whole > 280, "rare: {whole} whole, {found} found");
    let (whole, found) = count_outcomes(&faults(5));
    assert!(found > 20, "frequent: {whole} whole, {found} found");
}

#[test]
fn a_lost_write_is_masked_or_detected() {
    check_rare_and_frequent(|lost_one_in| DiskFaults {
        lost_one_in,
        ..DiskFaults::default()
    });
}

#[test]
fn a_misdirected_write_is_masked_or_detected() {
    check_rare_and_frequent(|misdirected_one_in| DiskFaults {
        misdirected_one_in,
        ..DiskFaults::default()
    });
}

#[test]
fn a_flipped_bit_is_masked_or_detected() {
    check_rare_and_frequent(|rotten_write_one_in| DiskFaults {
        rotten_write_one_in,
        ..DiskFaults::default()
    });
}

#[test]
fn a_dying_disk_fails_its_log_and_what_was_acknowledged_is_still_there_for_any_seed() {
    for seed in seeds(0..50) {
        let mut prng = Prng::new(seed);
        let mut bench = Bench::fresh(SimDisk::new(0, settings(true), seed));
        bench.disk.0.set_faults(DiskFaults {
            dying_after: 200,
            ..DiskFaults::default()
        });
        for _ in 0..3_000 {
            if !bench.log.is_open() {
                break;
            }
            bench.run_random_op(&mut prng);
            bench.step();
        }
        assert_eq!(bench.log.view().state.name(), "failed", "seed {seed}");
        bench.disk.0.set_faults(DiskFaults::default());
        let disk = bench.disk.0.clone_after_power_cut(seed);
        let mut bench = Bench::open_existing(disk, bench.model);
        bench
            .recover()
            .unwrap_or_else(|why| panic!("seed {seed}: {why}"));
    }
}
