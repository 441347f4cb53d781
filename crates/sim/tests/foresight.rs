//! Forecasts, warnings and recovery in whole kernels.

use crate::assert_contains;
use rayos_anomaly::health::signals::Signal;
use rayos_base::machine::PowerAction;
use rayos_base::seeds::short_or_long;
use rayos_base::time::Duration;
use rayos_base::wall_time::WallTime;
use rayos_kernel::registry::Lookup;
use rayos_kernel::workloads::containers::Containers;
use rayos_kernel::workloads::schedule::gauge::ResourceGauge;
use rayos_sim::drill::detection::{DetectionStats, GRADUAL_FAULTS, plan_run};
use rayos_sim::drill::recovery::{CASES, compare_recovery, run_leaking_containers};
use rayos_sim::drill::rig::{self, CurveShape, DrillPlan};
use rayos_sim::drill::{programs, series};
use rayos_sim::segment::Segment;
use rayos_sim::{Settings, World};

const SECOND: Duration = Duration::from_secs(1);

fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

#[test]
fn a_linear_failure_of_each_kind_is_announced_and_a_steady_run_is_not() {
    // The short form has every third kind.
    for fault in GRADUAL_FAULTS.into_iter().step_by(short_or_long(3, 1)) {
        let mut tally = DetectionStats::default();
        for (run, form) in [
            (0, CurveShape::Linear),
            (6, CurveShape::Linear),
            (1, CurveShape::Steady),
        ] {
            tally.add_run(
                fault,
                &rig::run(DrillPlan {
                    form,
                    ..plan_run(fault, run)
                })
                .unwrap(),
            );
        }
        assert_eq!((tally.failures, tally.false_alarms), (2, 0), "{fault:?}");
        assert!(
            tally.timely_warning_count() > 0,
            "{fault:?}: {:?}",
            tally.leads
        );
    }
}

#[test]
fn recovery_averts_what_has_a_remedy_and_nothing_else() {
    for (name, fault, is_curable) in CASES {
        let plans = [DrillPlan {
            is_curable,
            ..plan_run(fault, 0)
        }];
        let [_, without, with, _] = compare_recovery(plans.into_iter()).unwrap();
        assert_eq!((without, with), (1, u64::from(!is_curable)), "{name}");
    }
}

#[test]
fn containers_that_leak_are_restarted_only_if_that_is_enabled() {
    let (crashes, restarts) = run_leaking_containers(seconds(3600), "safe").unwrap();
    assert!(crashes >= 2 && restarts == 0, "{crashes} {restarts}");
    assert_eq!(
        run_leaking_containers(seconds(3600), "restart-container")
            .unwrap()
            .0,
        0
    );
}

#[test]
fn heat_powers_a_node_off_only_if_that_is_enabled() {
    for (settings, expected) in [
        ("", &[][..]),
        ("recover=shutdown", &[PowerAction::PowerOff]),
    ] {
        let mut world = rig::boot_node(1, settings, None, false);
        world.machine(0).hardware.sensors.thermal_margin = Some(0);
        world.run_for(seconds(120));
        assert_eq!(world.machine(0).power_actions, expected);
        assert_eq!(
            rig::foresight(&mut world).health.history[0].key.signal,
            Signal::Heat
        );
    }
}

#[test]
fn the_container_that_uses_up_the_nodes_memory_is_paused_and_no_other() {
    let mut world = rig::boot_node(1, "recover=shed-load", None, true);
    for (name, step) in [("calm", 0), ("leak", 1)] {
        let program = programs::leaking_program((0..100).map(|it| it * step), 5000).unwrap();
        rig::start_container(&mut world, name, &program).unwrap();
    }
    world.run_for(seconds(10));

    for _ in 0..600 {
        let cx = world.kernel(0).cx();
        let used: u64 = cx
            .get::<Containers>()
            .table
            .programs()
            .map(|it| it.memory_bytes)
            .sum();
        world.machine(0).hardware.leaked_bytes = (249 << 20) + used;
        world.run_for(SECOND);
    }

    let containers = world.kernel(0).cx().get::<Containers>();
    let paused: Vec<_> = containers
        .table
        .programs()
        .filter(|it| it.is_paused)
        .map(|it| it.name.to_string())
        .collect();
    assert_eq!(
        paused,
        ["leak"],
        "{}",
        world.exec_ok(0, "health history; recover history")
    );
    assert!(world.kernel(0).cx().spare_heap_bytes() > 0);
}

#[test]
fn a_reserve_keeps_new_containers_out_of_memory_that_will_be_needed() {
    let mut world = rig::boot_node(1, "", None, true);
    world
        .put_file(
            0,
            "a.wasm",
            &programs::leaking_program(0..1, 60_000).unwrap(),
        )
        .unwrap();

    // Leak 60 MiB per minute until 64 MiB are left.
    for second in 0..190 {
        world.machine(0).hardware.leaked_bytes = second << 20;
        world.run_for(SECOND);
    }

    let offered = |world: &mut World| {
        ResourceGauge::default()
            .capacity(world.kernel(0).cx())
            .memory_bytes
    };
    let before = offered(&mut world);
    world.exec_ok(0, "predict reserve balanced");
    assert!(
        offered(&mut world) < before,
        "the scheduler is offered the reserve"
    );

    let refused = world.exec(0, "containers run a.wasm --memory 1M").text;
    assert!(
        refused.contains("reserved for forecast growth"),
        "{refused}"
    );

    world.exec_ok(0, "predict reserve none; containers run a.wasm --memory 1M");
}

#[test]
fn a_replayed_series_is_scored_against_both_baselines() {
    let value = |at: u64| 100 + at % 24 * 10 + 900 * u64::from(at == 400);
    let text: String = (0..480).map(|at| format!("{at},{}\n", value(at))).collect();
    let report = series::replay(&text, 24, "399-410").unwrap();
    let block = report.block(0).unwrap();
    let field = |key| {
        block.value(
            (0..block.row_count())
                .find(|it| block.key(*it, 1) == key)
                .unwrap(),
            1,
        )
    };
    assert!(
        field("error_ratio")
            .total_cmp(&field("naive_error_ratio"))
            .is_lt()
    );
    assert!(field("known_found").total_cmp(&field("known")).is_eq());
    assert!(series::replay("1\n2\n", 24, "").is_err());
}

#[test]
fn forecasts_start_from_earlier_boots_and_warn_of_a_volume_that_fills_up() {
    let mut world =
        World::with_formatted_disks(Settings::founding_nodes(&Segment::new(0), 1, ""), SECOND);
    world.exec_ok(0, "storage create ext4.db --size 64K");
    world.exec_ok(0, "storage create ext4.calm --size 64K");
    world.run_for(seconds(6));
    assert_contains(
        &world.exec_ok(0, "predict space | match pool"),
        "too little history",
    );

    // The node runs for a few seconds a day.
    for day in 0..4 {
        for block in [2 * day, 2 * day + 1] {
            world.exec_ok(0, &format!("storage write ext4.db {} row", block * 4096));
        }
        world.run_for(seconds(2));

        world.feed(0, b"poweroff --force\n");
        let is_off = |world: &mut World| world.machine(0).power_actions.pop().is_some();
        assert!(world.run_until(seconds(30), is_off));

        let tomorrow = WallTime::EARLIEST_PLAUSIBLE + seconds((day + 1) * 24 * 3600);
        world.machine(0).settings.rtc = Some(tomorrow);
        world.power_cycle(0);
        world.run_for(seconds(3));
    }

    world.run_for(seconds(75));
    for (line, text) in [
        ("predict forecast memory_used_bytes", " 2h "),
        ("predict space | where days=4", "pool"),
        ("predict space | match ext4.calm", "not growing"),
        ("predict space | match ext4.db", " 8.0 KiB"),
        ("predict space | match ext4.db", "2025-01-0"),
        (
            "monitor alerts | match filling-up | match firing",
            "space=ext4.db",
        ),
    ] {
        assert_contains(&world.exec_ok(0, line), text);
    }
}
