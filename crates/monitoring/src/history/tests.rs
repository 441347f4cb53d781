//! Tests of the history, with synthetic measurements.

use super::*;
use rayos_base::histogram::Histogram;
use rayos_base::measurement::{MeasurementVisitor, Value, emit};
use std::string::ToString;
use std::vec::Vec;

fn at(seconds: usize) -> Instant {
    Instant::ZERO + Duration::from_secs(seconds as u64)
}

fn record_row(
    history: &mut MetricHistory,
    now: Instant,
    measure: impl FnOnce(&mut MeasurementVisitor<'_>),
) {
    measure(&mut |measurement| history.record(measurement));
    history.end_row(now);
}

fn values(history: &MetricHistory) -> Vec<Option<u64>> {
    let series = &history.series[0];
    history.rows().map(|row| row.value(series)).collect()
}

/// A history in which a counter grows by 7 per second.
fn counting(seconds: usize) -> MetricHistory {
    let mut history = MetricHistory::default();
    for second in 0..=seconds {
        let count = Value::Counter(7 * second as u64);
        record_row(&mut history, at(second), |visit| {
            emit(&[], visit, &[("store_commands", "", count)])
        });
    }
    history
}

#[test]
fn a_counter_is_stored_as_its_increase() {
    let history = counting(3);
    let rows: Vec<_> = history
        .rows()
        .map(|row| (row.to, row.value(&history.series[0])))
        .collect();
    assert_eq!(rows, [(at(1), Some(7)), (at(2), Some(7)), (at(3), Some(7))]);
}

#[test]
fn rows_cover_the_last_minutes_without_gaps_or_overlaps() {
    for seconds in [5, 511, 512, 513, 1045] {
        let history = counting(seconds);
        let rows: Vec<_> = history.rows().collect();
        for pair in rows.windows(2) {
            assert_eq!(pair[0].to, pair[1].from, "after {seconds} s");
        }
        assert_eq!(rows.last().map(|row| row.to), Some(at(seconds)));
        let covered = rows.last().unwrap().to.since(rows[0].from);
        assert_eq!(covered, Duration::from_secs(seconds.min(512) as u64));
        let sum: u64 = values(&history).iter().flatten().sum();
        assert_eq!(
            sum,
            covered.as_nanos() / 1_000_000_000 * 7,
            "after {seconds} s"
        );
    }
}

#[test]
fn a_follower_sees_every_row_once() {
    let history = counting(900);
    let mut seen = Instant::ZERO;
    let mut count = 0;
    while let Some(row) = history.row_after(seen) {
        seen = row.to;
        count += 1;
    }
    assert_eq!((seen, count), (at(900), history.rows().count()));
}

#[test]
fn a_missing_or_reset_counter_is_unknown() {
    let mut history = MetricHistory::default();
    for (second, count) in [Some(5), Some(9), None, Some(2), Some(3)]
        .into_iter()
        .enumerate()
    {
        record_row(&mut history, at(second), |visit| {
            if let Some(count) = count {
                emit(&[], visit, &[("http_requests", "", Value::Counter(count))]);
            }
        });
    }
    let values = values(&history);
    assert_eq!(values, [Some(4), None, None, Some(1)]);
}

#[test]
fn a_value_reaches_its_series_in_any_order() {
    let mut history = MetricHistory::default();
    for (second, cores) in [[0, 1, 2], [0, 1, 2], [2, 0, 1]].into_iter().enumerate() {
        record_row(&mut history, at(second), |visit| {
            for core in cores {
                let label = core.to_string();
                emit(
                    &[("core", &label)],
                    visit,
                    &[("cpu_busy", "", Value::Gauge(core))],
                );
            }
        });
    }

    assert_eq!(history.rows().count(), 2);
    for row in history.rows() {
        let values = Vec::from_iter(history.series.iter().map(|series| row.value(series)));
        assert_eq!(values, [Some(0), Some(1), Some(2)]);
    }
}

#[test]
fn latencies_cover_only_their_own_row() {
    let mut history = MetricHistory::default();
    let mut times = Histogram::default();
    for (second, millis) in [Some(1_000), None, Some(2)].into_iter().enumerate() {
        if let Some(millis) = millis {
            times.add(Duration::from_millis(millis));
        }
        let times = Value::Distribution(&times);
        record_row(&mut history, at(second), |visit| {
            emit(&[], visit, &[("store_latency", "", times)])
        });
    }
    let values = values(&history);
    assert_eq!(values[0], None);
    assert!(values[1].is_some_and(|nanos| (2_000_000..3_000_000).contains(&nanos)));
}

#[test]
fn series_over_the_limit_are_refused_and_counted() {
    let mut history = MetricHistory::default();
    for second in 0..3 {
        record_row(&mut history, at(second), |visit| {
            for disk in 0..HISTORY_SERIES_MAX + 1 {
                let disk = disk.to_string();
                emit(
                    &[("disk", &disk)],
                    visit,
                    &[("disk_errors", "", Value::Counter(1))],
                );
            }
            emit(&[], visit, &[("not_chosen", "", Value::Counter(1))]);
        });
    }
    assert_eq!(
        (history.series.len(), history.refused),
        (HISTORY_SERIES_MAX, 3)
    );
}
