//! Tests each row of the decision table against persistent faults.

use super::{AttemptOutcome, Recovery, RecoveryDecision};
use crate::cmdline::foresight::StrategySet;
use rayos_anomaly::health::Health;
use rayos_anomaly::health::signals::Signal::{self, *};
use rayos_anomaly::health::watch::{SignalKey, SignalReading};
use rayos_base::fixed::Text;
use rayos_base::time::{Duration, Instant};

/// Simulates a signal, and returns each recovery decision with its time in seconds. `level` gives the signal's level at
/// each time, in percent.
fn decided(
    signal: Signal,
    enabled: &str,
    seconds: u64,
    level: fn(u64) -> u64,
) -> (Vec<(u64, String)>, Recovery) {
    let mut recovery = Recovery::new(StrategySet::parse(enabled).unwrap());
    let mut health = Health::default();
    let mut seen = Vec::new();

    for second in (0..seconds).step_by(5) {
        let now = Instant::ZERO + Duration::from_secs(second);
        let measure = SignalReading::Level {
            used: level(second),
            limit: 100,
        };
        health.sample(
            now,
            vec![(
                SignalKey {
                    signal,
                    subject: Text::new(),
                },
                measure,
            )],
            &mut |_| {},
        );

        let name = match recovery.step(now, &health, &mut |_, _| Some(Text::new())) {
            Some(RecoveryDecision::Act(strategy, _)) => {
                recovery.finish(now, Ok(()));
                strategy.name()
            }
            Some(RecoveryDecision::Escalate(_)) => "person",
            Some(RecoveryDecision::LiftRestrictions) => "lift",
            None => continue,
        };

        seen.push((second, name.to_string()));
        if ["reboot", "shutdown"].contains(&name) {
            break;
        }
    }
    (seen, recovery)
}

fn row(signal: Signal, enabled: &str) -> String {
    let (seen, _) = decided(signal, enabled, 3000, |_| 100);
    seen.into_iter()
        .map(|it| it.1)
        .collect::<Vec<_>>()
        .join(" ")
}

macro_rules! rows {
    ($( $test:ident: $($signal:ident)+, $enabled:literal => $expected:literal; )+) => { $(
        #[test]
        fn $test() {
            $( assert_eq!(row($signal, $enabled), $expected); )+
        }
    )+ };
}

rows! {
    memory_is_taken_from_a_container_before_the_node_reboots: Memory, "all" =>
        "restart-container shed-load drain person reboot";
    memory_with_safe_strategies_ends_with_a_person: Memory, "safe" => "degrade flush-caches defragment person";
    overload_slows_containers_down: SlowTicks MissedDeadlines, "all" => "throttle shed-load degrade person";
    heat_ends_with_a_shutdown: Heat, "all" => "throttle drain shed-load shutdown";
    full_files_are_cleaned: FileSpace, "all" => "clean-storage clean-storage clean-storage person";
    a_bad_disk_gets_a_new_driver: DiskLatency DiskStall, "all" =>
        "restart-subsystem restart-subsystem restart-subsystem person";
    a_disk_that_keeps_failing_is_left: DiskErrors, "all" => "restart-subsystem drain restart-subsystem person";
    a_bad_link_is_reset: Retransmits Link, "all" => "reset-network reset-network reset-network person";
    idle_connections_make_room: Connections, "all" => "flush-caches degrade flush-caches person";
    a_failed_display_is_reset: Display, "all" => "reset-display reset-display reset-display person";
    worn_hardware_is_left_and_gets_no_new_work: CorrectedErrors DiskWear DiskFailing, "all" => "drain degrade degrade person";
    some_warnings_are_for_people_only: StoreQuota DiskQueue Audit LateSamples, "all" => "";
}

#[test]
fn nothing_runs_unless_it_is_enabled() {
    assert!(
        Signal::ALL
            .iter()
            .all(|signal| row(*signal, "off").is_empty())
    );
    assert!(StrategySet::parse("safe,nonsense").is_err() && StrategySet::parse("").is_err());
}

#[test]
fn a_leaking_container_is_restarted_and_a_mere_prediction_reboots_nothing() {
    let (seen, _) = decided(ContainerMemory, "all", 490, |second| second / 5);
    assert_eq!(seen[0].1, "restart-container");
    assert_eq!(decided(Memory, "reboot", 990, |second| second / 10).0, []);
}

#[test]
fn attempts_keep_their_cool_down_and_a_young_node_does_not_reboot() {
    let seconds = |seen: Vec<(u64, String)>| seen.into_iter().map(|it| it.0).collect::<Vec<_>>();
    assert_eq!(
        seconds(decided(Link, "all", 1000, |_| 100).0),
        [0, 120, 240, 270]
    );
    assert_eq!(seconds(decided(Memory, "reboot", 1000, |_| 100).0), [600]);
}

#[test]
fn an_emergency_does_not_wait_for_the_cool_down_of_another_strategy() {
    let full_late = |second| if second < 700 { 0 } else { 100 };
    let (seen, _) = decided(Memory, "defragment,reboot", 3000, full_late);
    assert_eq!(seen, [(705, "defragment".into()), (735, "reboot".into())]);
}

#[test]
fn an_effective_restriction_is_lifted_after_five_quiet_minutes() {
    let (seen, recovery) = decided(
        SlowTicks,
        "safe",
        1000,
        |second| if second < 20 { 100 } else { 0 },
    );
    assert_eq!(seen, [(0, "throttle".into()), (315, "lift".into())]);
    assert_eq!(recovery.history[0].outcome, AttemptOutcome::Cleared);
}
