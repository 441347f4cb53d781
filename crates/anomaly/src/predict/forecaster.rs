//! Forecasts one series, and scores every forecast against what happened.
//!
//! Each model makes a forecast at every sample. The naive model (`Now`) is used unless another model has a clearly
//! lower recent error. All arithmetic is in integers, because the kernel does not use floating point.
//!
//! Invariant: a forecast is scored only against a sample that was unknown when the forecast was made.

use crate::push_bounded;
use alloc::collections::VecDeque;
use alloc::vec::Vec;

/// The number of fractional bits in a fixed-point value.
const FRACTION_BITS: u32 = 8;
/// The largest sample value. Larger samples are clamped to it, so that no sum overflows.
const VALUE_MAX: u64 = 1 << 42;
/// Number of samples that the linear model is fitted to.
const LINE_SAMPLES: usize = 24;
/// Approximate number of forecasts over which errors are averaged.
const ERROR_WINDOW: i64 = 128;
/// Number of forecasts that must be scored before an error is shown or a model other than `Now` is used.
const SCORED_MIN: u64 = 12;
/// Number of forecasts that must be scored before anomalies are reported.
const ANOMALY_SCORED_MIN: u64 = 48;
/// The anomaly threshold, as a multiple of the median residual.
const ANOMALY_SCORE: u64 = 10;
/// The initial half-width of the prediction interval, in units of 1/256 of the mean error.
const WIDTH_INITIAL: i64 = 640;
const WIDTH_MAX: i64 = 16 * 256;

named_enum! {
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum Model {
        /// Predicts that the latest sample will repeat.
        Now => "now",
        /// An exponentially weighted mean.
        Smoothed => "smoothed",
        /// The least-squares line through the last samples.
        Linear => "linear",
        /// Exponential smoothing of level, trend and season.
        HoltWinters => "holt-winters",
        /// Predicts the value that the series had one season earlier.
        Seasonal => "seasonal",
        /// Predicts that the latest sample will change as the series did one season earlier.
        SeasonalChange => "seasonal-change",
    }
}

/// A series' forecast horizon, season length and history length, in samples; `0 < horizon < season < retained`.
#[derive(Clone, Copy, Debug, Default)]
pub struct SeriesLengths {
    pub horizon: usize,
    pub season: usize,
    pub retained: usize,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Forecast {
    pub model: Model,
    pub value: u64,
    /// The 90% prediction interval; `None` until enough forecasts were scored.
    pub interval: Option<(u64, u64)>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Anomaly {
    pub expected: u64,
    /// The residual as a multiple of the median residual.
    pub score: u64,
}

/// Forecasts that cannot be scored yet, because the sample that they predict has not arrived.
struct Pending {
    values: [i64; Model::ALL.len()],
    model: Model,
    radius: Option<i64>,
}

#[derive(Default)]
pub struct Forecaster {
    lengths: SeriesLengths,
    samples: VecDeque<i64>,
    count: usize,
    smoothed: i64,
    holt_winters: HoltWinters,
    pending: VecDeque<Pending>,
    scored: u64,
    errors: [i64; Model::ALL.len()],
    /// Mean error of the forecasts that were used, whichever model made them.
    error: i64,
    median_residual: i64,
    width: i64,
    /// Bitmap of recent samples that were far from their forecast; bit 0 is the newest.
    outliers: u128,
    /// The number of prediction intervals that contained the actual sample, and the total number of intervals scored.
    pub covered: (u64, u64),
}

impl Forecaster {
    pub fn new(lengths: SeriesLengths) -> Self {
        Self {
            lengths,
            width: WIDTH_INITIAL,
            ..Self::default()
        }
    }

    /// Adds a sample, and returns an anomaly if it is far from its forecast. A difference of up to `noise` is never an
    /// anomaly.
    pub fn push(&mut self, value: u64, noise: u64) -> Option<Anomaly> {
        let value = to_fixed(value);
        let mut anomaly = None;
        if self.pending.len() == self.lengths.horizon
            && let Some(due) = self.pending.pop_front()
        {
            anomaly = self.detect_anomaly(value, due.values[due.model as usize], to_fixed(noise));
            self.score(value, &due);
        }
        self.advance(value);
        anomaly
    }

    /// Fills a gap with the change of a season ago, so that the season does not shift. Nothing is scored against it.
    pub(super) fn skip(&mut self) {
        let Some(last) = self.back(0) else {
            return;
        };
        if self.pending.len() == self.lengths.horizon {
            self.pending.pop_front();
        }
        let season = self.lengths.season;
        let earlier = self.back(season).zip(self.back(season - 1));
        let change = earlier.map_or(0, |(from, to)| to - from);
        self.outliers <<= 1;
        self.advance((last + change).clamp(0, to_fixed(VALUE_MAX)));
    }

    fn advance(&mut self, value: i64) {
        push_bounded(&mut self.samples, self.lengths.retained, value);
        self.count += 1;
        self.smoothed += (value - self.smoothed) / self.count.min(8) as i64;
        self.holt_winters
            .update(&self.samples, self.count, self.lengths.season);
        let model = self.best();
        self.pending.push_back(Pending {
            values: Model::ALL.map(|model| self.predict(model).unwrap_or(value).max(0)),
            model,
            radius: (self.scored >= SCORED_MIN).then(|| self.error / 16 * self.width / 16),
        });
    }

    /// Returns the forecast for the sample that is `horizon` samples ahead of the latest one.
    pub fn forecast(&self) -> Option<Forecast> {
        let newest = self.pending.back()?;
        let value = newest.values[newest.model as usize];
        let bounds = |radius: i64| (from_fixed(value - radius), from_fixed(value + radius));
        Some(Forecast {
            model: newest.model,
            value: from_fixed(value),
            interval: newest.radius.map(bounds),
        })
    }

    pub fn latest_sample(&self) -> Option<u64> {
        self.back(0).map(from_fixed)
    }

    pub fn sample_count(&self) -> usize {
        self.samples.len()
    }

    /// Returns the recent mean absolute error of `model`. If `model` is `None`, returns the error of the forecasts that
    /// were actually used.
    pub fn mean_error(&self, model: Option<Model>) -> Option<u64> {
        let error = model.map_or(self.error, |model| self.errors[model as usize]);
        (self.scored >= SCORED_MIN).then(|| from_fixed(error))
    }

    /// The slope of the linear model over one horizon.
    pub fn trend(&self) -> Option<i64> {
        let (_, slope) = self.linear_fit()?;
        Some(slope * self.lengths.horizon as i64 / (1 << FRACTION_BITS))
    }

    /// The mean absolute change from one sample to the next.
    pub fn volatility(&self) -> Option<u64> {
        let pairs = self.samples.iter().zip(self.samples.iter().skip(1));
        let sum: i64 = pairs.map(|(one, next)| (next - one).abs()).sum();
        (self.count > 1).then(|| from_fixed(sum / (self.samples.len() as i64 - 1)))
    }

    fn detect_anomaly(&mut self, value: i64, expected: i64, noise: i64) -> Option<Anomaly> {
        let residual = (value - expected).abs();
        let usual = self.median_residual.max(noise).max(expected / 100).max(1);
        let score = (residual / usual) as u64;
        // Move the estimate towards each residual by a fixed fraction. Over time, it converges on the median residual.
        self.median_residual = if self.scored < SCORED_MIN {
            self.error
        } else {
            let step = (self.median_residual / 32).max(noise / 32).max(1);
            self.median_residual + step * (residual - self.median_residual).signum()
        };
        let is_outlier = score >= ANOMALY_SCORE && self.scored >= ANOMALY_SCORED_MIN;
        // An outlier distorts the next few forecasts, and those one season later. Do not report the resulting errors as
        // new anomalies.
        let recent = 1_u128
            .unbounded_shl(2 * self.lengths.horizon as u32)
            .wrapping_sub(1);
        let spoilers = recent | recent.unbounded_shl(self.lengths.season as u32 - 1);
        let is_new = is_outlier && self.outliers & spoilers == 0;
        self.outliers = self.outliers << 1 | u128::from(is_outlier);
        is_new.then(|| Anomaly {
            expected: from_fixed(expected),
            score,
        })
    }

    fn score(&mut self, value: i64, due: &Pending) {
        self.scored += 1;
        let window = ERROR_WINDOW.min(self.scored as i64);
        for (error, forecast) in self.errors.iter_mut().zip(due.values) {
            *error += ((value - forecast).abs() - *error).div_euclid(window);
        }
        let residual = (value - due.values[due.model as usize]).abs();
        self.error += (residual - self.error).div_euclid(window);
        if let Some(radius) = due.radius {
            let is_covered = residual <= radius + to_fixed(1) / 2;
            self.covered = (self.covered.0 + u64::from(is_covered), self.covered.1 + 1);
            // The adjustments cancel out when 90% of samples fall within the interval (adaptive conformal inference).
            self.width = (self.width + if is_covered { -2 } else { 18 }).clamp(64, WIDTH_MAX);
        }
    }

    fn best(&self) -> Model {
        let error = |model: Model| self.errors[model as usize];
        let lowest = Model::ALL.into_iter().min_by_key(|model| error(*model));
        let is_clear = |model: &Model| error(*model) * 10 < error(Model::Now) * 9;
        lowest
            .filter(|model| self.scored >= SCORED_MIN && is_clear(model))
            .unwrap_or(Model::Now)
    }

    /// Returns the forecast of `model`, or `None` if there are too few samples. The caller then uses the latest sample
    /// instead.
    fn predict(&self, model: Model) -> Option<i64> {
        let SeriesLengths {
            horizon, season, ..
        } = self.lengths;
        match model {
            Model::Now => self.back(0),
            Model::Smoothed => Some(self.smoothed),
            Model::Linear => self
                .linear_fit()
                .map(|(end, slope)| end + slope * horizon as i64),
            Model::HoltWinters => self.holt_winters.predict(self.count, horizon),
            Model::Seasonal => self.back(season - horizon),
            Model::SeasonalChange => {
                Some(self.back(0)? + self.back(season - horizon)? - self.back(season)?)
            }
        }
    }

    fn back(&self, steps: usize) -> Option<i64> {
        self.samples.iter().rev().nth(steps).copied()
    }

    /// The least-squares line: its value at the last sample, and its slope.
    fn linear_fit(&self) -> Option<(i64, i64)> {
        let count = self.samples.len().min(LINE_SAMPLES) as i64;
        let mut sum = 0;
        let mut moment = 0;
        for (age, value) in (0..count).zip(self.samples.iter().rev()) {
            sum += value;
            moment += (count - 1 - 2 * age) * value;
        }
        let slope = (6 * moment).checked_div(count * (count * count - 1))?;
        Some((sum / count + slope * (count - 1) / 2, slope))
    }
}

/// An additive Holt-Winters model, with weights of 1/2 for the level, 1/64 for the trend and 1/4 for the season.
#[derive(Default)]
struct HoltWinters {
    level: i64,
    trend: i64,
    /// The seasonal components. They are empty until a whole season has been seen.
    seasons: Vec<i64>,
}

impl HoltWinters {
    fn update(&mut self, samples: &VecDeque<i64>, count: usize, season: usize) {
        if count == season {
            self.level = samples.iter().sum::<i64>() / season as i64;
            self.seasons = samples.iter().map(|value| value - self.level).collect();
        } else if let (Some(value), Some(seasonal)) =
            (samples.back(), self.seasons.get_mut((count - 1) % season))
        {
            let residual = value - (self.level + self.trend + *seasonal);
            self.level += self.trend + residual / 2;
            self.trend += residual / 128;
            *seasonal += residual / 8;
        }
    }

    fn predict(&self, count: usize, horizon: usize) -> Option<i64> {
        let seasonal = self.seasons[(count - 1 + horizon).checked_rem(self.seasons.len())?];
        Some(self.level + self.trend * horizon as i64 + seasonal)
    }
}

fn to_fixed(value: u64) -> i64 {
    (value.min(VALUE_MAX) << FRACTION_BITS) as i64
}

fn from_fixed(value: i64) -> u64 {
    (value.max(0) as u64 + (1 << FRACTION_BITS >> 1)) >> FRACTION_BITS
}
