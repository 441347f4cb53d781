//! Verifies what the documentation claims about schedulers.

use rayos_base::time::Duration;
use rayos_block::schedulers::IoPolicy;
use rayos_sim::ModelKind;
use rayos_sim::schedulers::{self, RoundConfig, RoundOutcome, TENANT_WEIGHTS, Workload};

fn outcome(policy: IoPolicy, workload: Workload, kind: ModelKind) -> RoundOutcome {
    schedulers::run(RoundConfig {
        policy,
        workload,
        kind,
    })
}

fn hdd(policy: IoPolicy, workload: Workload) -> RoundOutcome {
    outcome(policy, workload, ModelKind::Hdd)
}

fn per_s(outcome: &RoundOutcome) -> f64 {
    outcome.requests as f64 / (outcome.took.as_nanos() as f64 / 1e9)
}

#[test]
fn sweeps_are_twice_as_fast_as_arrival_order_on_a_hard_disk() {
    let fcfs = per_s(&hdd(IoPolicy::Fcfs, Workload::Random));
    for policy in [IoPolicy::Look, IoPolicy::CLook] {
        let sweep = per_s(&hdd(policy, Workload::Random));
        let ratio = sweep / fcfs;
        assert!(
            ratio >= 2.0,
            "{}: {sweep} to {fcfs}: {ratio}",
            policy.name()
        );
    }
}

#[test]
fn deadline_holds_its_expiry_under_a_flood_of_writes() {
    for kind in ModelKind::ALL {
        let deadline = outcome(IoPolicy::Deadline, Workload::Flood, kind);
        let p99 = deadline.p99.expect("reads were timed");
        assert!(p99 <= Duration::from_millis(500), "{}: {p99}", kind.name());
    }
    let fcfs = hdd(IoPolicy::Fcfs, Workload::Flood);
    assert!(
        fcfs.missed * 2 > fcfs.deadlines,
        "the flood is one: {fcfs:?}"
    );
}

#[test]
fn bfq_shares_by_weight_within_five_percent() {
    let weights: u64 = TENANT_WEIGHTS.iter().sum();
    for kind in ModelKind::ALL {
        let outcome = outcome(IoPolicy::Bfq, Workload::Shares, kind);
        for (bytes, weight) in outcome.shares.into_iter().zip(TENANT_WEIGHTS) {
            let share = bytes as f64 / outcome.bytes as f64;
            let error = share / (weight as f64 / weights as f64) - 1.0;
            assert!(error.abs() <= 0.05, "{}: {weight}: {share}", kind.name());
        }
    }
}

#[test]
fn most_sequential_requests_are_merged() {
    for policy in IoPolicy::ALL {
        for kind in ModelKind::ALL {
            let outcome = outcome(policy, Workload::SequentialMixed, kind);
            let ratio = outcome.merged as f64 / outcome.requests as f64;
            let holds = match policy {
                IoPolicy::Fcfs => ratio == 0.0,
                _ => ratio >= 0.6,
            };
            assert!(holds, "{} on {}: {ratio}", policy.name(), kind.name());
        }
    }
}

#[test]
fn kyber_holds_its_targets_from_ten_windows_on() {
    let of = |policy| outcome(policy, Workload::Background, ModelKind::Ssd);
    let kyber = of(IoPolicy::Kyber);
    let noop = of(IoPolicy::Noop);
    let target = Some(Duration::from_millis(2));
    assert!(kyber.p99.is_some() && kyber.p99 <= target, "{kyber:?}");
    let of_writes = Some(Duration::from_millis(10));
    assert!(
        kyber.others_p99.is_some() && kyber.others_p99 <= of_writes,
        "{kyber:?}"
    );
    assert!(noop.p50 > target, "without it they would be slow: {noop:?}");
    assert!(per_s(&kyber) < per_s(&noop), "writes pay for it");
}

#[test]
fn results_are_deterministic_except_for_cpu_time() {
    let [first, second] = [0, 1].map(|_| {
        let cpu_time = std::time::Duration::ZERO;
        let outcome = outcome(IoPolicy::Bfq, Workload::Mixed, ModelKind::Ssd);
        RoundOutcome {
            cpu_time,
            ..outcome
        }
    });
    assert_eq!(first, second);
}

#[test]
fn real_time_reads_are_answered_within_50_ms_under_a_flood() {
    for kind in ModelKind::ALL {
        let outcome = outcome(IoPolicy::MqDeadline, Workload::RealTime, kind);
        assert!(
            outcome.deadlines > 100 && outcome.missed == 0,
            "{outcome:?}"
        );
    }
    let classless = hdd(IoPolicy::Deadline, Workload::RealTime);
    assert!(classless.missed > 0, "the flood is one: {classless:?}");
}
