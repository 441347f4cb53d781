//! Tests forecasts on synthetic series.

use super::TIME_SCALES;
use super::forecaster::{Forecaster, Model};
use rayos_base::prng::Prng;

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
