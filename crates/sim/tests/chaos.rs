//! The short form of the simulation of everything. `cargo xtask sim chaos` is the long one.

use rayos_base::seeds::{chosen_seed, seeds};
use rayos_base::time::Duration;
use rayos_sim::chaos::{self, Options, Outcome};
use std::collections::BTreeSet;

const SPAN_SECONDS: u64 = 20;

fn run(seed: u64) -> Outcome {
    chaos::run(seed, &Options::new(Duration::from_secs(SPAN_SECONDS)))
}

#[test]
fn a_cluster_under_load_and_faults_loses_nothing_and_heals_for_any_seed() {
    let mut idle = BTreeSet::from(chaos::workload_names());
    for seed in seeds(1..2) {
        let outcome = run(seed);
        assert!(
            outcome.has_passed(),
            "{outcome}\nfor the trace: cargo xtask sim chaos --seed {seed} --span {SPAN_SECONDS}"
        );
        idle.retain(|name| !outcome.counts.contains_key(name));
    }
    assert!(
        idle.is_empty() || chosen_seed().is_some(),
        "{idle:?} achieved nothing"
    );
}

#[test]
#[ignore = "runs a cluster under load twice"]
fn a_seed_gives_the_same_run_again() {
    let first = run(2);
    let second = run(2);
    for (expected, actual) in first.trace.lines().zip(second.trace.lines()) {
        assert_eq!(expected, actual);
    }
    assert_eq!(first.trace.len(), second.trace.len());
    assert_eq!(first.counts, second.counts);
    assert!(!first.counts.is_empty(), "{first}");
}
