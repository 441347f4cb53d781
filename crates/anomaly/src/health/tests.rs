//! Tests failure prediction on readings with a known outcome.

use super::leak::StartDetector;
use super::signals::{SIGNAL_CATEGORIES, Signal};
use super::watch::{Severity, SignalKey, SignalReading, SignalTracker};
use super::{Health, WATCHES_MAX};
use crate::SAMPLE_PERIOD;
use rayos_base::fixed::Text;
use rayos_base::time::Instant;

fn at(sample: u64) -> Instant {
    Instant::from_nanos(sample * SAMPLE_PERIOD.as_nanos())
}

fn key(signal: Signal) -> SignalKey {
    SignalKey {
        signal,
        subject: Text::new(),
    }
}

/// The severity after each sample.
fn watched(
    signal: Signal,
    count: u64,
    measure: impl Fn(u64) -> SignalReading,
) -> Vec<Option<Severity>> {
    let mut watch = SignalTracker::new(key(signal));
    let push = |sample| {
        watch.push(at(sample), measure(sample));
        watch.severity()
    };
    (0..count).map(push).collect()
}

fn percent(used: u64) -> SignalReading {
    SignalReading::Level { used, limit: 100 }
}

#[test]
fn a_leak_passes_through_all_severities_and_is_announced_a_minute_ahead() {
    let mut seen = watched(Signal::Memory, 103, percent);
    assert!(
        seen[88] >= Some(Severity::High) && seen[25].is_none(),
        "{seen:?}"
    );
    seen.dedup();
    assert!(seen.is_sorted() && seen.len() == 6, "{seen:?}");
}

/// Watches a container that uses `share` of its limit at each second. Returns the seconds with a warning.
fn warned_seconds(is_elastic: bool, seconds: u64, share: impl Fn(f64) -> f64) -> Vec<u64> {
    let seen = watched(Signal::ContainerMemory, seconds / 5, |sample| {
        SignalReading::Run {
            used: (share(5.0 * sample as f64) * 1e9) as u64,
            limit: 1_000_000_000,
            started: at(0),
            is_elastic,
        }
    });
    let numbered = (0..).step_by(5).zip(seen);
    let warned = numbered.filter(|(_, severity)| *severity >= Some(Severity::High));
    warned.map(|(second, _)| second).collect()
}

/// Garbage of up to 1% of the limit, which is collected every 37 s.
fn garbage(second: f64) -> f64 {
    (second / 37.0).fract() / 100.0
}

#[test]
fn a_leak_of_minutes_or_of_weeks_is_announced_30_s_ahead() {
    for minutes in [3, 5, 10, 30, 60, 120, 180, 480, 1440, 7200, 43_200] {
        let end = 60 * minutes;
        let leak = |second: f64| 0.1 + 0.89 * second / end as f64 + garbage(second);
        let warned = warned_seconds(true, end, leak);
        let lead = end - warned.first().unwrap_or(&end);
        assert!((30..=end / 4).contains(&lead), "{minutes} min: {lead} s");
        if minutes >= 1440 {
            assert!(lead >= 3600, "{minutes} min: {lead} s");
            assert_eq!(warned.len() as u64, lead / 5, "the warning has gaps");
        }
    }
}

#[test]
fn a_leak_in_whole_pages_is_announced() {
    for minutes in (10..480).step_by(7) {
        let end = 60 * minutes;
        let leak = |second: f64| (128.0 * second / end as f64 + 1.0).floor() / 128.0;
        assert!(!warned_seconds(false, end, leak).is_empty(), "{minutes}");
    }
}

#[test]
fn growth_to_a_plateau_is_no_leak() {
    for span in [10.0, 30.0, 60.0, 120.0, 600.0, 3600.0, 36_000.0] {
        let cache = |second: f64| 0.93 * (1.0 - (-second / span).exp()) + garbage(second);
        let heap = |second: f64| 0.75 * (second / span).min(1.0) + garbage(second);
        assert_eq!(warned_seconds(true, 300_000, cache).first(), None, "{span}");
        assert_eq!(warned_seconds(true, 300_000, heap).first(), None, "{span}");
    }
    let start = |second: f64| 0.97 * (second / 55.0).min(1.0);
    let step = |second| if second < 30_000.0 { 0.7 } else { 0.95 };
    assert_eq!(warned_seconds(true, 3600, start).first(), None);
    assert_eq!(warned_seconds(true, 90_000, step).first(), None);
}

#[test]
fn a_warning_ends_when_memory_has_not_grown_for_half_a_minute() {
    let seen = watched(Signal::Memory, 120, |it| percent(it.min(97)));
    assert!(seen[97] >= Some(Severity::High));
    assert!(seen[103..].iter().all(Option::is_none), "{seen:?}");
}

/// Watches a node's memory for 150 samples. Returns the worst severity.
fn worst_of_node(workloads: fn(u64) -> u64, used: fn(u64) -> u64) -> Option<Severity> {
    let mut starts = StartDetector::default();
    let started = Vec::from_iter((0..150).map(|it| starts.update(at(it), workloads(it) as usize)));
    let seen = watched(Signal::Memory, 150, |sample| SignalReading::Run {
        used: used(sample),
        limit: 150,
        started: started[sample as usize].unwrap(),
        is_elastic: false,
    });
    seen.into_iter().max().unwrap()
}

#[test]
fn memory_that_migrates_here_is_no_leak() {
    let mut starts = StartDetector::default();
    let started = Vec::from_iter((0..150).map(|sample| {
        if (30..93).contains(&sample) {
            starts.on_arrival(at(sample));
        }
        starts.update(at(sample), 1)
    }));
    let seen = watched(Signal::Memory, 150, |sample| SignalReading::Run {
        used: 20 + 2 * sample.saturating_sub(30).min(63),
        limit: 150,
        started: started[sample as usize].unwrap(),
        is_elastic: false,
    });
    assert_eq!(seen.into_iter().max().unwrap(), None);
}

#[test]
fn starting_many_is_no_leak_and_a_crash_loop_hides_none() {
    let slowly = |sample: u64| 1 + sample.saturating_sub(30).min(63);
    let quickly = |sample: u64| 1 + 21 * sample.saturating_sub(30).min(3);
    assert_eq!(
        worst_of_node(slowly, |it| 20 + 2 * it.saturating_sub(30).min(63)),
        None
    );
    assert_eq!(
        worst_of_node(quickly, |it| 20 + 42 * it.saturating_sub(30).min(3)),
        None
    );
    assert!(worst_of_node(|it| 1 + it % 2, |it| it) >= Some(Severity::High));
}

#[test]
fn a_high_level_or_a_single_spike_is_no_reason_to_warn() {
    let full = watched(Signal::ContainerMemory, 50, |_| percent(100));
    let spike = watched(Signal::DiskLatency, 50, |it| {
        percent(if it == 30 { 100 } else { 1 })
    });
    assert!(
        full.into_iter()
            .chain(spike)
            .all(|it| it < Some(Severity::High))
    );
}

#[test]
fn a_link_warns_when_it_goes_down_or_flaps_but_not_without_a_cable() {
    let link = |is_up, changed| SignalReading::Link {
        is_up,
        changed: at(changed),
    };
    let last = |measure: &dyn Fn(u64) -> SignalReading| watched(Signal::Link, 8, measure)[7];
    assert_eq!(last(&|_| link(false, 0)), None);
    assert_eq!(last(&|it| link(true, it.min(1))), None);
    assert_eq!(
        last(&|it| link(it < 5, it.min(5) / 5)),
        Some(Severity::Emergency)
    );
    assert_eq!(last(&|it| link(true, it)), Some(Severity::Emergency));
}

#[test]
fn a_busy_disk_is_stalled_only_without_completions() {
    let seen = watched(Signal::DiskStall, 10, |it| SignalReading::Progress {
        is_waiting: true,
        completions: it.min(5),
    });
    assert_eq!(seen.iter().position(Option::is_some), Some(8));
}

#[test]
fn a_full_table_rejects_watches_and_a_removed_signal_ends_its_warning() {
    let mut health = Health::default();
    let reading = |index| {
        let subject = Text::format(format_args!("{index}"));
        (
            SignalKey {
                subject,
                ..key(Signal::Display)
            },
            percent(100),
        )
    };
    health.sample(at(1), (0..=WATCHES_MAX).map(reading).collect(), &mut |_| {});
    assert_eq!(
        (health.refused, health.counters.warnings_active),
        (1, WATCHES_MAX)
    );
    health.sample(at(2), Vec::new(), &mut |_| {});
    assert!(health.watches.is_empty() && health.history.iter().all(|it| it.ended == Some(at(2))));
}

#[test]
fn every_signal_is_in_a_category() {
    assert!(
        Signal::ALL
            .iter()
            .all(|it| SIGNAL_CATEGORIES.contains(&it.category()))
    );
}
