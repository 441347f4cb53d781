//! Forecasts of the node's resources, a minute and two hours ahead.
//!
//! Limits: `RESOURCES_MAX` resources, each with `FORECAST_SAMPLES` samples on two scales, which are allocated as they
//! come; `ANOMALIES_MAX` anomalies.

pub mod commands;
pub mod forecaster;
pub mod resources;
#[cfg(test)]
mod tests;

use self::forecaster::{Anomaly, Forecaster, SeriesLengths};
use self::resources::{RESOURCES, Totals};
use super::{PERIOD, push_bounded};
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use rayos_base::metric::Usage;
use rayos_base::time::{Duration, Instant};

limits! {
    /// Resources that are forecast.
    RESOURCES_MAX = 32;
    /// Samples retained per resource and time scale, covering 21 minutes and 5 days.
    FORECAST_SAMPLES = 256;
    /// Anomalies retained in the history.
    ANOMALIES_MAX = 64;
}

pub struct Scale {
    pub name: &'static str,
    /// Number of periods averaged into one sample.
    periods: u64,
    pub lengths: SeriesLengths,
}

/// The short season fits patterns that repeat every 1 or 5 minutes; the long one is a day.
pub const SCALES: [Scale; 2] = [Scale::new("1m", 1, 12, 60), Scale::new("2h", 360, 4, 48)];

impl Scale {
    const fn new(name: &'static str, periods: u64, horizon: usize, season: usize) -> Self {
        let retained = FORECAST_SAMPLES;
        Self {
            name,
            periods,
            lengths: SeriesLengths {
                horizon,
                season,
                retained,
            },
        }
    }

    pub const fn step(&self) -> Duration {
        Duration::from_nanos(self.periods * PERIOD.as_nanos())
    }
}

counters! {
    /// Forecasting counters.
    pub struct Counters: "predict" {
        /// Sampling rounds over all forecast resources.
        samples,
        /// Samples that were far from their forecast.
        anomalies,
    }
}

/// One resource on one scale.
struct Series {
    forecaster: Forecaster,
    /// Sum over the periods since the last sample.
    sum: u64,
    periods: u64,
}

pub struct AnomalyRecord {
    pub at: Instant,
    pub resource: usize,
    pub scale: usize,
    pub value: u64,
    pub anomaly: Anomaly,
}

#[derive(Default)]
pub struct Predictor {
    /// Allocated at the first sample of each resource.
    series: [Option<Box<[Series; SCALES.len()]>>; RESOURCES_MAX],
    before: Option<(Instant, Totals)>,
    pub anomalies: VecDeque<AnomalyRecord>,
    pub counters: Counters,
}

impl Predictor {
    pub fn sample(&mut self, now: Instant, totals: Totals) {
        if let Some((then, before)) = self.before.take() {
            self.counters.samples += 1;
            for index in 0..RESOURCES_MAX {
                let last = self.forecaster(index, 0).and_then(Forecaster::newest);
                let value = totals.since(&before, index, now.since(then));
                if let Some(value) = value.or(last.map(|last| Totals::filler(index, last))) {
                    self.push(now, index, value);
                }
            }
        }
        self.before = Some((now, totals));
    }

    fn push(&mut self, at: Instant, resource: usize, value: u64) {
        let all = self.series[resource].get_or_insert_with(|| {
            Box::new(SCALES.map(|scale| Series {
                forecaster: Forecaster::new(scale.lengths),
                sum: 0,
                periods: 0,
            }))
        });
        for (scale, series) in all.iter_mut().enumerate() {
            (series.sum, series.periods) = (series.sum.saturating_add(value), series.periods + 1);
            if series.periods < SCALES[scale].periods {
                continue;
            }
            let value = core::mem::take(&mut series.sum) / core::mem::take(&mut series.periods);
            if let Some(anomaly) = series.forecaster.push(value, RESOURCES[resource].noise) {
                self.counters.anomalies += 1;
                let record = AnomalyRecord {
                    at,
                    resource,
                    scale,
                    value,
                    anomaly,
                };
                push_bounded(&mut self.anomalies, ANOMALIES_MAX, record);
            }
        }
    }

    pub fn forecaster(&self, resource: usize, scale: usize) -> Option<&Forecaster> {
        Some(&self.series[resource].as_ref()?[scale].forecaster)
    }

    /// Forecast growth from the last sample to the highest upper bound; 0 until there is a prediction interval.
    pub fn growth(&self, resource: usize) -> u64 {
        let top = |scale| Some(self.forecaster(resource, scale)?.forecast()?.interval?.1);
        let highest = (0..SCALES.len()).filter_map(top).max();
        let newest = self.forecaster(resource, 0).and_then(Forecaster::newest);
        highest.unwrap_or(0).saturating_sub(newest.unwrap_or(0))
    }

    pub fn visit_usages(&self, visit: &mut dyn FnMut(&Usage)) {
        let samples = self.series.iter().flatten();
        let samples = samples.map(|it| it[0].forecaster.samples()).max();
        visit(&usage!(FORECAST_SAMPLES, used: samples.unwrap_or(0)).ring());
        visit(&usage!(ANOMALIES_MAX, used: self.anomalies.len()).ring());
    }
}
