//! The short form of the simulation of everything. `cargo xtask sim chaos` is the long one.

use rayos_base::seeds::{chosen_seed, seeds};
use rayos_base::time::Duration;
use rayos_sim::chaos::{self, Options, Setting};
use std::collections::BTreeSet;

const SPAN_SECONDS: u64 = 20;
/// It chooses three nodes. All other seeds also choose their own kinds.
const SHORT_SEED: u64 = 2;
/// Every fault is a power cut, and no admin action takes long.
const SHORT_KINDS: &str = "power-cut,power-cut-leader,power-cut-all,transfer,rotate-key,reports";
const HOME_SPAN: Duration = Duration::from_secs(240);
/// Seeds, each with the operation with which it has found a defect.
const HOME_SEEDS: [(u64, &str); 3] = [(1, "power-off"), (2, "backup"), (6, "drain")];
/// Enough to move in, and to begin one operation.
const HOME_SEED_SPAN_SECONDS: u64 = 36;

fn default_options() -> Options {
    Options::new(Setting::Everything, Duration::from_secs(SPAN_SECONDS))
}

#[test]
fn a_cluster_under_load_and_faults_loses_nothing_and_heals_for_any_seed() {
    let mut idle = BTreeSet::from(chaos::workload_names());
    for seed in seeds(SHORT_SEED..SHORT_SEED + 1) {
        let mut options = default_options();
        let mut arguments = format!("--seed {seed} --span {SPAN_SECONDS}");
        if seed == SHORT_SEED {
            options.set("--only", SHORT_KINDS).unwrap();
            arguments = format!("{arguments} --only {SHORT_KINDS}");
        }
        let outcome = chaos::run(seed, &options);
        assert!(
            outcome.has_passed(),
            "{outcome}\nfor the trace: cargo xtask sim chaos {arguments}"
        );
        idle.retain(|name| !outcome.counts.contains_key(name));
    }
    assert!(
        idle.is_empty() || chosen_seed().is_some(),
        "{idle:?} achieved nothing"
    );
}

#[test]
fn a_home_keeps_its_rules_through_a_power_off_a_restore_and_a_drain() {
    let span_seconds = HOME_SEED_SPAN_SECONDS;
    for (seed, operation) in HOME_SEEDS {
        let mut options = Options::new(Setting::Home, Duration::from_secs(span_seconds));
        options.set("--only", operation).unwrap();
        let outcome = chaos::run(seed, &options);
        assert!(
            outcome.has_passed(),
            "{outcome}\nfor the trace: cargo xtask sim chaos --home --seed {seed} --span {span_seconds} --only {operation}"
        );
        assert!(outcome.counts["home"].contains_key(operation), "{outcome}");
    }
}

#[test]
#[ignore = "runs a home for minutes"]
fn a_home_keeps_its_rules_for_any_seed() {
    for seed in seeds(1..2) {
        let outcome = chaos::run(seed, &Options::new(Setting::Home, HOME_SPAN));
        assert!(
            outcome.has_passed(),
            "{outcome}\nfor the trace: cargo xtask sim chaos --home --seed {seed}"
        );
    }
}

#[test]
#[ignore = "runs a cluster under load twice"]
fn a_seed_gives_the_same_run_again() {
    assert_repeats(&default_options());
}

#[test]
#[ignore = "runs a home twice"]
fn a_seed_gives_the_same_home_again() {
    assert_repeats(&Options::new(Setting::Home, HOME_SPAN));
}

fn assert_repeats(options: &Options) {
    let first = chaos::run(2, options);
    let second = chaos::run(2, options);
    for (expected, actual) in first.trace.lines().zip(second.trace.lines()) {
        assert_eq!(expected, actual);
    }
    assert_eq!(first.trace.len(), second.trace.len());
    assert_eq!(first.counts, second.counts);
    assert!(!first.counts.is_empty(), "{first}");
}
