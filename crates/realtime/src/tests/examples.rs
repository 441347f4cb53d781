//! Small task sets whose outcome can be worked out by hand.

use super::*;

fn task(algorithm: SchedulingAlgorithm, budget_ms: u64, period_ms: u64) -> RealTimeSpec {
    RealTimeSpec::new(algorithm, budget_ms * MS, period_ms * MS)
}

#[test]
fn the_analysis_shows_the_iterations_of_a_response_time() {
    let specs =
        [(3, 7), (3, 12), (5, 20)].map(|(budget, period)| task(RateMonotonic, budget, period));
    assert_eq!(
        checks(&specs, 0)[2].steps,
        [5, 11, 14, 17, 20].map(|it| it * MS)
    );
    assert_eq!(
        Core::new(&specs, 0).run(420 * MS).of(2).response_max,
        Some(20 * MS)
    );
}

#[test]
fn an_overrunning_server_gets_its_budget_and_the_blame() {
    for (server, other) in [
        (ConstantBandwidth, EarliestDeadline),
        (SporadicServer, RateMonotonic),
    ] {
        let greedy = RealTimeSpec {
            run: NEVER,
            ..task(server, 1, 4)
        };
        let core = Core::new(&[greedy, task(other, 6, 8)], 0).run(803 * MS);
        assert_eq!((core.of(0).ran, core.of(1).misses), (201 * MS, 0));
        assert_eq!((core.misses[0].task, core.misses[0].culprit), (0, Some(0)));
    }
}

#[test]
fn inversion_lasts_one_critical_section_through_locks_and_messages() {
    for resource in [Resource::Lock(0), Resource::Service(3)] {
        for algorithm in [RateMonotonic, EarliestDeadline] {
            let user = |hold, spec| RealTimeSpec {
                resource: Some(resource),
                hold,
                ..spec
            };
            let specs = [
                user(100 * US, task(algorithm, 1, 7)),
                task(algorithm, 20, 47),
                user(2 * MS, task(algorithm, 3, 101)),
                RealTimeSpec {
                    work: RealTimeWork::Service,
                    ..task(algorithm, 0, 1)
                },
            ];
            let core = Core::new(&specs, 1).run(60_000 * MS);
            let longest = core.of(0).response_max.unwrap();
            assert!((2_900 * US..=3 * MS).contains(&longest), "{longest}");
        }
    }
}

#[test]
fn a_late_job_continues_or_is_dropped_or_uses_idle_time() {
    let outcomes = [Strictness::Hard, Strictness::Firm, Strictness::Soft].map(|strictness| {
        let spec = RealTimeSpec {
            strictness,
            run: 3 * MS,
            ..task(EarliestDeadline, 2, 10)
        };
        let core = Core {
            ordinary: None,
            ..Core::new(&[spec], 0)
        }
        .run(101 * MS);
        (core.of(0).jobs, core.of(0).misses)
    });
    assert_eq!(outcomes, [(5, 10), (0, 10), (10, 0)]);
}

#[test]
fn a_miss_names_the_task_that_ran_longest_meanwhile() {
    let victim = RealTimeSpec {
        strictness: Strictness::Soft,
        deadline: 5 * MS,
        ..task(RateMonotonic, 2, 20)
    };
    let specs = [
        task(RateMonotonic, 1, 10),
        task(EarliestDeadline, 3, 10),
        victim,
    ];
    assert!(is_admitted(&specs, 0));
    let miss = DeadlineMiss {
        task: 2,
        deadline: 5 * MS,
        culprit: Some(1),
        culprit_time: 3 * MS,
    };
    assert_eq!(Core::new(&specs, 0).run(19 * MS).misses, [miss]);
}

#[test]
fn shares_and_workers_divide_the_rest_by_weight() {
    let share = |weight| RealTimeSpec {
        weight,
        run: NEVER,
        ..task(ProportionalShare, 0, 10)
    };
    let core =
        Core::new(&[share(500), share(200), task(EarliestDeadline, 2, 10)], 0).run(1000 * MS);
    for (ran, expected) in [
        (core.of(0).ran, 500),
        (core.of(1).ran, 200),
        (core.ordinary_ran, 100),
    ] {
        assert!(ran.abs_diff(expected * MS) <= 3 * MS, "{ran}");
    }
}

#[test]
fn replacing_a_task_does_not_use_its_bandwidth_twice() {
    let specs = [task(EarliestDeadline, 4, 8), task(EarliestDeadline, 5, 10)];
    let mut core = Core::new(&specs, 0).run(4 * MS);
    core.specs[0] = task(EarliestDeadline, 1, 2);
    core.schedule.remove(0, core.now);
    core.schedule
        .insert(Box::new(Task::new(0, core.specs[0], None)), core.now);
    core.schedule.set_awake(0, true, core.now);
    assert_eq!(core.run(100 * MS).misses, []);
}
