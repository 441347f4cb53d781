//! Tests failure prediction on readings with a known outcome.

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
