//! Random task sets: the schedule behaves as the analysis predicts.

use super::*;
use crate::analysis::SchedulabilityTest;
use rayos_base::seeds::{chosen_seed, seeds};

/// The task periods. Their least common multiple is `HYPERPERIOD`.
const PERIODS_MS: [Nanos; 10] = [2, 3, 4, 5, 6, 10, 12, 15, 20, 30];
const HYPERPERIOD: Nanos = 60 * MS;

const SEEDS: core::ops::Range<u64> = 0..2_000;

fn one_of<T: Copy>(prng: &mut Prng, all: &[T]) -> T {
    all[prng.below(all.len() as u64) as usize]
}

/// Generates two to ten tasks whose total utilisation is exactly the given value.
fn set(
    prng: &mut Prng,
    algorithms: &[SchedulingAlgorithm],
    mut per_mille: u64,
) -> Vec<RealTimeSpec> {
    let tasks = (0..2 + prng.below(9)).rev().map(|others| {
        let share = if others == 0 {
            per_mille
        } else {
            10 + prng.below(1 + (per_mille - 10 * others - 10) / 2)
        };
        per_mille -= share;
        let period = one_of(prng, &PERIODS_MS);
        RealTimeSpec::new(one_of(prng, algorithms), period * share * US, period * MS)
    });
    tasks.collect()
}

#[test]
fn deadline_policies_miss_nothing_at_full_utilization_and_admit_no_more_for_any_seed() {
    let all = [EarliestDeadline, LeastLaxity, ConstantBandwidth];
    for seed in seeds(SEEDS) {
        for algorithms in [&all[..1], &all] {
            let mut specs = set(&mut Prng::new(seed), algorithms, 1000);
            assert!(is_admitted(&specs, 0), "seed {seed}");
            let core = Core::new(&specs, seed % 2 * seed).run(3 * HYPERPERIOD);
            assert_eq!(core.misses, [], "seed {seed}");
            assert!(core.of(0).jobs + 2 >= core.now / specs[0].period);
            specs[0].budget += 1;
            assert!(!is_admitted(&specs, 0), "seed {seed}");
        }
    }
}

/// The schedulability tests of these algorithms are exact, and starting all tasks together is the worst case.
#[test]
fn a_set_is_refused_exactly_if_it_misses_for_any_seed() {
    let algorithms = [
        EarliestDeadline,
        LeastLaxity,
        FixedPriority,
        RateMonotonic,
        DeadlineMonotonic,
    ];
    let mut verdicts = algorithms.map(|algorithm| (algorithm, [0; 2]));
    for seed in seeds(SEEDS) {
        for &mut (algorithm, ref mut verdicts) in &mut verdicts {
            let mut prng = Prng::new(seed);
            let mut specs = set(&mut prng, &[algorithm], 501 + seed % 500);
            for (index, spec) in specs.iter_mut().enumerate() {
                // Equal ranks would make the analysis pessimistic.
                spec.priority = index as u8;
                spec.period += u64::from(algorithm == RateMonotonic) * index as u64;
                spec.deadline -= prng.below(spec.deadline - spec.budget);
            }

            let misses = Core::new(&specs, 0).run(2 * HYPERPERIOD).misses;
            assert_eq!(
                is_admitted(&specs, 0),
                misses.is_empty(),
                "{algorithm:?}, seed {seed}"
            );
            verdicts[usize::from(misses.is_empty())] += 1;
        }
    }

    let has_both = verdicts.iter().flat_map(|it| it.1).all(|count| count > 50);
    assert!(has_both || chosen_seed().is_some(), "{verdicts:?}");
}

/// Returns a random task, which may refer to task 0 as its group or to task 1 as its service.
fn any_task(prng: &mut Prng) -> RealTimeSpec {
    let period = one_of(prng, &PERIODS_MS) * MS + prng.below(MS);
    let budget = BUDGET_MIN + prng.below(period / 4);
    let resources = [Resource::Lock(0), Resource::Lock(1), Resource::Service(1)];
    let resource = prng.one_in(2).then(|| one_of(prng, &resources));
    RealTimeSpec {
        strictness: one_of(
            prng,
            &[Strictness::Hard, Strictness::Firm, Strictness::Soft],
        ),
        work: if prng.one_in(4) {
            RealTimeWork::Tenant
        } else {
            RealTimeWork::Periodic
        },
        deadline: period - prng.below(2) * prng.below(period / 2),
        run: one_of(prng, &[budget, budget, budget, 2 * budget, NEVER]),
        priority: prng.below(5) as u8,
        group: prng.one_in(4).then_some(0),
        resource,
        hold: resource.map_or(0, |_| 1 + prng.below(budget - 1)),
        ..RealTimeSpec::new(one_of(prng, &SchedulingAlgorithm::ALL), budget, period)
    }
}

#[test]
fn guarantees_hold_in_any_mix_whatever_other_tasks_do_for_any_seed() {
    const RESERVE: Nanos = 50 * MS;
    for seed in seeds(SEEDS) {
        let mut prng = Prng::new(seed);
        let server = RealTimeSpec::new(ConstantBandwidth, 100 * US + prng.below(MS), 2 * MS);
        let mut specs = [RealTimeWork::Group, RealTimeWork::Service]
            .map(|work| RealTimeSpec { work, ..server })
            .to_vec();
        for spec in (0..40)
            .map(|_| any_task(&mut prng))
            .filter(|it| it.check().is_ok())
        {
            specs.push(spec);
            if !is_admitted(&specs, RESERVE) {
                specs.pop();
            }
        }

        let ordinary = (seed % 2 == 0).then_some(PriorityBand::Kernel);
        let core = Core {
            ordinary,
            ..Core::new(&specs, seed)
        }
        .run(PERIOD_MAX);
        assert!(
            ordinary.is_none() || core.ordinary_ran >= RESERVE,
            "seed {seed}"
        );

        let checks = checks(&specs, 0);
        for (index, spec) in specs.iter().enumerate() {
            if spec.strictness != Strictness::Soft && spec.run <= spec.budget {
                assert_eq!(core.of(index).misses, 0, "seed {seed}: {spec:?}");
                let bound = checks
                    .iter()
                    .find(|it| it.test == SchedulabilityTest::Response(index));
                assert!(
                    bound.is_none_or(|it| core.of(index).response_max <= it.needed),
                    "seed {seed}: {spec:?}"
                );
            }
        }
    }
}
