//! Tests forecasts on synthetic series.

use super::forecaster::{Forecaster, Model};
use super::trend::{SpaceTrend, TREND_STEP};
use super::{Predictor, RESOURCE_NAMES, TIME_SCALES};
use rayos_base::prng::Prng;
use rayos_monitoring::archive::{Chart, ChartSeries, Metric, Point};

/// Feeds 2000 samples; returns the forecaster and the indices of anomalies.
fn fed(mut value: impl FnMut(u64, &mut Prng) -> u64) -> (Forecaster, Vec<u64>) {
    let mut forecaster = Forecaster::new(TIME_SCALES[1].lengths);
    let mut prng = Prng::new(1);
    let anomalies = (0..2000).filter(|at| forecaster.push(value(*at, &mut prng), 1).is_some());
    let anomalies = anomalies.collect();
    (forecaster, anomalies)
}

#[test]
fn a_ramp_is_continued() {
    let forecast = fed(|at, prng| 100 * at + prng.below(50))
        .0
        .forecast()
        .unwrap();
    assert!(forecast.value.abs_diff(200_325) < 40, "{forecast:?}");
}

#[test]
fn a_daily_peak_is_forecast_before_it_begins() {
    let (forecaster, _) = fed(|at, prng| 5000 * u64::from(at % 48 == 35) + prng.below(100));
    assert!(forecaster.forecast().unwrap().value.abs_diff(5050) < 150);
    assert!(
        forecaster.mean_error(None).unwrap() * 4 < forecaster.mean_error(Some(Model::Now)).unwrap()
    );
}

#[test]
fn a_random_walk_is_forecast_as_now_and_nine_of_ten_intervals_hold() {
    let mut level = 1_000_000;
    let (forecaster, anomalies) = fed(|_, prng| {
        level = level + prng.below(2001) - 1000;
        level
    });
    let forecast = forecaster.forecast().unwrap();
    assert_eq!((forecast.model, forecast.value), (Model::Now, level));
    assert!((87..=93).contains(&(100 * forecaster.covered.0 / forecaster.covered.1)));
    assert!(anomalies.is_empty(), "{anomalies:?}");
}

#[test]
fn an_outlier_is_one_anomaly() {
    let (_, anomalies) = fed(|at, prng| 1000 + prng.below(100) + 3000 * u64::from(at == 900));
    assert_eq!(anomalies, [900]);
}

#[test]
fn extreme_values_overflow_nothing() {
    let (forecaster, _) = fed(|at, prng| {
        if prng.one_in(2 + at / 500) {
            u64::MAX
        } else {
            0
        }
    });
    assert!(forecaster.volatility().is_some() && forecaster.trend().is_some());
}

/// `None` is a gap. Each point rises by `swing` above its value.
fn points(count: u64, swing: u64, value: impl Fn(u64) -> Option<u64>) -> Vec<Option<Point>> {
    let point = |min| Point {
        min,
        mean: min,
        max: min + swing,
    };
    (0..count).map(|at| value(at).map(point)).collect()
}

fn growth(days: u64, used: impl Fn(u64) -> u64) -> Option<u64> {
    SpaceTrend::fit(&points(days, 500, |day| Some(used(day)))).bytes_per_day
}

#[test]
fn a_restored_forecast_keeps_the_time_of_day_across_gaps() {
    let was_on = |at: u64| !(200..213).contains(&at) && at < 250;
    let half_a_core = |at: u64| 5000 * u64::from(at % 48 == (255 + 4) % 48);
    let chart = Chart {
        start_ns: 0,
        step_ns: TIME_SCALES[1].sample_interval().as_nanos(),
        point_count: 256,
        series: vec![ChartSeries {
            metric: Metric::CpuBusy,
            points: points(256, 0, |at| was_on(at).then(|| half_a_core(at))),
        }],
    };
    let mut predictor = Predictor::default();
    predictor.restore(&chart, 0);
    let cpu = RESOURCE_NAMES
        .iter()
        .position(|it| *it == "cpu_percent")
        .unwrap();
    let forecaster = predictor.forecaster(cpu, 1).unwrap();
    assert_eq!(forecaster.forecast().unwrap().value, 50);
    assert!(forecaster.covered.1 < 256 - 19, "gaps were scored");
}

#[test]
fn one_step_on_any_day_neither_makes_nor_changes_a_trend() {
    for days in 4..=28 {
        for step_day in 0..days {
            let step = |day| 9000 * u64::from(day >= step_day);
            assert_eq!(growth(days, step), Some(0));
            assert_eq!(growth(days, |day| 10 * day + step(day)), Some(10));
        }
    }
}

#[test]
fn weekly_patterns_cancel_and_new_growth_shows_after_three_days() {
    assert_eq!(growth(28, |day| day % 7 * 100), Some(0));
    assert_eq!(growth(28, |day| day / 7 * 700), Some(100));
    assert_eq!(growth(28, |day| day.saturating_sub(24) * 100), Some(100));
    assert_eq!(growth(3, |day| day * 100), None);
}

#[test]
fn space_is_full_when_its_daily_peak_is_whatever_the_hour_and_the_gaps() {
    let trend = SpaceTrend::fit(&points(11, 500, |day| (day % 3 != 2).then_some(100 * day)));
    let days_left = |used| trend.time_left(used, 2000).unwrap().as_nanos() / TREND_STEP.as_nanos();
    assert_eq!([1000, 1500, 1800, 200].map(days_left), [5, 5, 2, 13]);
}
