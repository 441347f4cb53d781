//! Tracks one signal of one subject, and predicts its failure.
//!
//! A model is a logistic regression over a few interpretable features; `weights.rs` has its parameters. Levels and
//! features are fractions of `FIXED_ONE`.

use super::leak::{SlowLeak, WARM_UP};
use super::signals::{ModelFamily, Signal};
use super::weights;
use crate::{SAMPLE_PERIOD, push_bounded};
use alloc::collections::VecDeque;
use core::fmt;
use rayos_base::fixed::Text;
use rayos_base::time::{Duration, Instant};

/// A warning begins at this confidence, and ends below `WARN_UNTIL`.
const WARN_FROM: i64 = FIXED_ONE * 3 / 4;
const WARN_UNTIL: i64 = FIXED_ONE / 4;
const CRITICAL_WITHIN: Duration = Duration::from_secs(60);
/// The amount that one event adds to a leaky bucket.
const EVENT: u64 = 1_000_000;
/// The number of link state changes that counts as flapping, and the number of samples in which they must occur. 60
/// samples take five minutes.
const LINK_CHANGES: (u64, u64) = (4, 60);
/// The number of consecutive samples that count as a stall if requests are waiting and none completes.
const STALL_SAMPLES: u64 = 3;

/// The value 1.0 in fixed point. It represents a signal that has reached its limit, or a probability of 100%.
pub const FIXED_ONE: i64 = 10_000;
const WINDOW: usize = 24;
/// The minimum number of samples needed for a prediction.
const SAMPLES_MIN: usize = 9;
/// A level that has not risen in this many samples has stalled.
const FLAT_SAMPLES: usize = 6;
/// The lowest level at which a warning begins for a Linux container. A JVM is usually allowed up to three quarters of
/// the limit, and takes them at a steady pace.
const LINUX_WARN_FROM: i64 = FIXED_ONE * 4 / 5;

pub const FEATURE_COUNT: usize = 7;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SignalKey {
    pub signal: Signal,
    /// What the signal is about, such as `disk0`. It is empty for the node itself.
    pub subject: Text<32>,
}

/// One reading of a signal. Sums and counts are totals since boot.
#[derive(Clone, Copy, Debug)]
pub enum SignalReading {
    Level {
        used: u64,
        limit: u64,
    },
    /// The memory of a program, or of a node's workloads. Its trend begins `WARM_UP` after their last start.
    Run {
        used: u64,
        limit: u64,
        started: Instant,
        is_elastic: bool,
    },
    /// The mean of the values since the last sample. It counts as 0 if there are fewer than `count_min` values.
    Mean {
        sum: u64,
        count: u64,
        count_min: u64,
        limit: u64,
    },
    /// A count of events. They fill a leaky bucket, and `samples` is roughly how many samples it takes to drain.
    Events {
        count: u64,
        limit: u64,
        samples: u64,
    },
    Link {
        is_up: bool,
        changed: Instant,
    },
    Progress {
        is_waiting: bool,
        completions: u64,
    },
}

named_enum! {
    #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
    pub enum Severity {
        Low => "low",
        Medium => "medium",
        High => "high",
        Critical => "critical",
        Emergency => "emergency",
    }
}

pub struct SignalTracker {
    pub key: SignalKey,
    pub trend: Trend,
    /// Used only for the signals of memory.
    slow: SlowLeak,
    /// The value at which the signal counts as failed, in the signal's own unit.
    pub limit: u64,
    pub confidence: i64,
    /// When the signal's current warning began.
    pub warned_at: Option<Instant>,
    pub(super) read_at: Instant,
    /// The totals of the previous reading.
    previous: Option<(u64, u64)>,
    /// The level of the leaky bucket or, for a signal that detects stalls, the number of samples without progress.
    accumulated: u64,
}

impl SignalTracker {
    pub fn new(key: SignalKey) -> Self {
        Self {
            key,
            trend: Trend::default(),
            slow: SlowLeak::default(),
            limit: 0,
            confidence: 0,
            warned_at: None,
            read_at: Instant::ZERO,
            previous: None,
            accumulated: 0,
        }
    }

    pub fn push(&mut self, now: Instant, reading: SignalReading) {
        let (used, limit) = self.used(reading);
        let level = u128::from(used.min(limit)) * FIXED_ONE as u128 / u128::from(limit.max(1));
        if matches!(reading, SignalReading::Run { started, .. } if now < started + WARM_UP) {
            self.trend.restart();
        }
        self.trend.push(level as i64);
        if self.is_memory() {
            self.slow.push(self.trend.median_level());
        }
        self.limit = limit;
        self.read_at = now;

        self.confidence = match (self.weights(), self.trend.features()) {
            _ if self.has_failed() => FIXED_ONE,
            (Some(_), Some(_)) if self.is_harmless_growth(reading) => 0,
            (Some(weights), Some(features)) => confidence(weights, &features),
            // Without a model, a warning ends only well below the limit.
            (None, _) if self.is_warning() && self.trend.latest_level() > FIXED_ONE / 2 => {
                FIXED_ONE
            }
            _ => 0,
        };
        if self.slow.time_left.is_some() {
            self.confidence = self.confidence.max(WARN_FROM);
        }

        let threshold = if self.is_warning() {
            WARN_UNTIL
        } else {
            WARN_FROM
        };
        self.warned_at = (self.confidence >= threshold).then(|| self.warned_at.unwrap_or(now));
    }

    const fn is_memory(&self) -> bool {
        matches!(self.key.signal, Signal::Memory | Signal::ContainerMemory)
    }

    /// Whether memory has grown in a way that the model would mistake for a leak.
    fn is_harmless_growth(&self, reading: SignalReading) -> bool {
        if !self.is_memory() {
            return false;
        }

        // Noise can make a leak seem to level off for a moment, which must not end a warning.
        let is_elastic = matches!(
            reading,
            SignalReading::Run {
                is_elastic: true,
                ..
            }
        );
        let is_usual =
            is_elastic && (self.trend.latest_level() < LINUX_WARN_FROM || self.trend.has_jumped());
        self.trend.has_stalled() || !self.is_warning() && (is_usual || self.trend.levels_off())
    }

    /// Whether the warning is about a leak that shows only over hours.
    pub const fn is_slow_leak(&self) -> bool {
        self.slow.time_left.is_some() && self.confidence == WARN_FROM
    }

    /// Returns how much the signal has grown, in its own unit: in the last six hours, or else the last two minutes.
    pub fn growth(&self, is_slow: bool) -> i128 {
        let trend = if is_slow {
            &self.slow.floors
        } else {
            &self.trend
        };
        i128::from(trend.rise()) * i128::from(self.limit) / i128::from(FIXED_ONE)
    }

    fn used(&mut self, reading: SignalReading) -> (u64, u64) {
        match reading {
            SignalReading::Level { used, limit } | SignalReading::Run { used, limit, .. } => {
                (used, limit)
            }
            SignalReading::Mean {
                sum,
                count,
                count_min,
                limit,
            } => {
                let (sum, count) = self.deltas(sum, count);
                (
                    if count < count_min {
                        0
                    } else {
                        sum / count.max(1)
                    },
                    limit,
                )
            }
            SignalReading::Events {
                count,
                limit,
                samples,
            } => {
                let (events, _) = self.deltas(count, 0);
                self.bucket(events, (limit, samples))
            }
            // A link that was never up is assumed to have no cable.
            SignalReading::Link { is_up: false, .. } if self.previous.is_none() => (0, 1),
            SignalReading::Link { is_up, changed } => {
                let changes = self.deltas(changed.as_nanos(), 0).0.min(1);
                let (used, limit) = self.bucket(changes, LINK_CHANGES);
                (if is_up { used } else { limit }, limit)
            }
            SignalReading::Progress {
                is_waiting,
                completions,
            } => {
                let is_stuck = self.deltas(completions, 0).0 == 0 && is_waiting;
                self.accumulated = if is_stuck { self.accumulated + 1 } else { 0 };
                (self.accumulated, STALL_SAMPLES)
            }
        }
    }

    fn deltas(&mut self, one: u64, other: u64) -> (u64, u64) {
        let previous = self.previous.replace((one, other)).unwrap_or((one, other));
        (
            one.saturating_sub(previous.0),
            other.saturating_sub(previous.1),
        )
    }

    fn bucket(&mut self, events: u64, (limit, samples): (u64, u64)) -> (u64, u64) {
        let remaining = self.accumulated - self.accumulated.div_ceil(samples);
        self.accumulated = (remaining + events.min(limit) * EVENT).min(2 * limit * EVENT);
        (self.accumulated, limit * EVENT)
    }

    fn weights(&self) -> Option<&'static FeatureWeights> {
        self.key.signal.family().map(|family| match family {
            ModelFamily::Filling => &weights::FILLING,
            ModelFamily::Degrading => &weights::DEGRADING,
        })
    }

    /// Whether the limit is reached. A container may use all of its memory; it fails only when it requests more.
    fn has_failed(&self) -> bool {
        match self.key.signal.family() {
            None => self.trend.latest_level() >= FIXED_ONE,
            Some(_) => {
                self.key.signal != Signal::ContainerMemory && self.trend.median_level() >= FIXED_ONE
            }
        }
    }

    pub const fn is_warning(&self) -> bool {
        self.warned_at.is_some()
    }

    /// Estimated time until the limit is reached, extrapolated from the last two minutes or from a slow leak.
    pub fn time_to_limit(&self) -> Option<Duration> {
        if self.is_slow_leak() {
            return self.slow.time_left;
        }
        let samples = if self.has_failed() {
            0
        } else {
            self.weights().and(self.trend.samples_to_limit())?
        };
        Some(Duration::from_nanos(samples * SAMPLE_PERIOD.as_nanos()))
    }

    pub fn severity(&self) -> Option<Severity> {
        let is_near = self
            .time_to_limit()
            .is_some_and(|left| left <= CRITICAL_WITHIN);
        match self.confidence {
            _ if self.has_failed() => Some(Severity::Emergency),
            _ if self.is_warning() && is_near => Some(Severity::Critical),
            _ if self.is_warning() => Some(Severity::High),
            confidence if confidence >= FIXED_ONE / 2 => Some(Severity::Medium),
            confidence => (confidence >= WARN_UNTIL).then_some(Severity::Low),
        }
    }

    /// Names the features that contribute most to the confidence.
    pub fn explanation(&self) -> impl fmt::Display {
        fmt::from_fn(|f| match (self.weights(), self.trend.features()) {
            _ if self.has_failed() => f.write_str("at its limit"),
            _ if self.is_slow_leak() => f.write_str("has risen steadily for hours"),
            (Some(weights), Some(features)) => {
                let shares = feature_contributions(weights, &features);
                let mut order: [usize; FEATURE_COUNT] = core::array::from_fn(|index| index);
                order.sort_unstable_by_key(|index| -shares[*index]);
                let [first, second] = [0, 1].map(|rank| FEATURE_LABELS[order[rank]].1);
                write!(f, "{first}, {second}")
            }
            _ => f.write_str("was at its limit"),
        })
    }
}

impl fmt::Display for SignalKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.subject.as_str() {
            "" => f.write_str(self.signal.name()),
            subject => write!(f, "{} of {subject}", self.signal.name()),
        }
    }
}

impl fmt::Display for SignalTracker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: risk of {}", self.key, self.key.signal.kind())?;
        if let Some(left) = self.time_to_limit().filter(|_| !self.has_failed()) {
            write!(f, " in about {left}")?;
            if !self.is_slow_leak() {
                write!(f, " ({}%)", self.confidence / 100)?;
            }
        }
        write!(f, ": {}", self.explanation())
    }
}

pub type SignalFeatures = [i64; FEATURE_COUNT];
/// The bias and then a weight for each feature, in hundredths.
pub type FeatureWeights = [i64; FEATURE_COUNT + 1];

/// Each feature's name, and the meaning of a high value.
pub const FEATURE_LABELS: [(&str, &str); FEATURE_COUNT] = [
    ("level", "close to its limit"),
    ("pace", "little room left at this pace"),
    ("recent pace", "still rising"),
    ("steady", "rises without falling"),
    ("gradual", "rose in small steps"),
    ("speeding", "not slowing down"),
    ("record", "higher than earlier peaks"),
];

#[derive(Default)]
pub struct Trend {
    levels: VecDeque<i32>,
    /// The highest peak from which the level has recovered by itself.
    recovered_peak: i64,
    peak: i64,
}

impl Trend {
    pub fn push(&mut self, level: i64) {
        push_bounded(&mut self.levels, WINDOW, level.clamp(0, FIXED_ONE) as i32);
        let level = self.median_level();
        self.peak = self.peak.max(level);
        if level < self.peak * 2 / 3 {
            self.recovered_peak = self.recovered_peak.max(self.peak);
            self.peak = level;
        }
    }

    /// Forgets all but the samples that `median_level` needs.
    fn restart(&mut self) {
        self.levels.retain_back(2);
        self.recovered_peak = 0;
        self.peak = 0;
    }

    /// Whether next to nothing of the window's rise is recent.
    pub(super) fn has_stalled(&self) -> bool {
        let earlier = self.levels.iter().rev().nth(FLAT_SAMPLES);
        earlier.is_none_or(|it| self.median_level() - i64::from(*it) <= self.rise().max(0) / 16)
    }

    /// Whether the rise slows down so much that it will end below the limit. This compares the thirds of the window,
    /// and assumes that the rise from one to the next keeps shrinking by the same factor (Aitken's extrapolation).
    pub(super) fn levels_off(&self) -> bool {
        let count = self.levels.len() / 3;
        let sum = |third: usize| -> i64 {
            let levels = self.levels.iter().rev().skip(third * count).take(count);
            levels.map(|it| i64::from(*it)).sum()
        };
        let later = (sum(0) - sum(1)).max(0);
        let earlier = sum(1) - sum(2);
        later < earlier && sum(0) + later * later / (earlier - later) < FIXED_ONE * count as i64
    }

    /// Whether a single step makes up most of the rise.
    fn has_jumped(&self) -> bool {
        let mut steps = self.levels.iter().zip(self.levels.iter().skip(1));
        steps.any(|(one, next)| 2 * i64::from(next - one) > self.rise())
    }

    /// Whether the level has been rising for long enough, and no single step makes up a third of the rise.
    pub(super) fn rises_evenly(&self) -> bool {
        let mut steps = self.levels.iter().zip(self.levels.iter().skip(1));
        let is_even = steps.all(|(one, next)| 3 * i64::from((next - one).abs()) < self.rise());
        is_even && self.levels.len() >= SAMPLES_MIN
    }

    /// The median of the last three samples, so that a single spike does not count.
    pub fn median_level(&self) -> i64 {
        let mut last = [0; 3];
        for (slot, level) in last.iter_mut().zip(self.levels.iter().rev()) {
            *slot = *level;
        }
        last.sort_unstable();
        last[1].into()
    }

    pub fn latest_level(&self) -> i64 {
        self.levels.back().copied().unwrap_or(0).into()
    }

    /// Returns how much the level has risen over the window of recent samples.
    pub fn rise(&self) -> i64 {
        self.latest_level() - i64::from(self.levels.front().copied().unwrap_or(0))
    }

    /// Estimated number of samples until the limit is reached; `None` if the level is not rising.
    pub fn samples_to_limit(&self) -> Option<u64> {
        let slope = self.slope(WINDOW);
        (slope > 0).then(|| ((FIXED_ONE - self.latest_level()) * WINDOW as i64 / slope) as u64)
    }

    /// Returns the model's input features, or `None` if there are too few samples or the level is not rising.
    pub fn features(&self) -> Option<SignalFeatures> {
        let count = self.levels.len();
        if count < SAMPLES_MIN || self.rise() <= 0 {
            return None;
        }
        let slope = self.slope(WINDOW);
        let recent = self.slope(WINDOW / 3).max(0);
        if slope <= 0 {
            return None;
        }
        let level = self.median_level();
        let headroom = (FIXED_ONE - level).max(FIXED_ONE / 200);
        let steps = self.levels.iter().zip(self.levels.iter().skip(1));
        let steps = steps.map(|(one, next)| i64::from(next - one));
        let total_variation: i64 = steps.clone().map(i64::abs).sum();
        let largest = steps.max().unwrap_or(0);
        Some([
            level,
            FIXED_ONE * slope / (slope + headroom),
            FIXED_ONE * recent / (recent + headroom),
            FIXED_ONE * self.rise() / total_variation,
            FIXED_ONE - FIXED_ONE * largest / (largest + FIXED_ONE / 10),
            (FIXED_ONE * recent / slope).min(FIXED_ONE),
            FIXED_ONE * i64::from(level > self.recovered_peak + self.recovered_peak / 16),
        ])
    }

    /// Fits a least-squares line to the given number of recent samples. Returns how far the line rises over a whole
    /// window.
    fn slope(&self, samples: usize) -> i64 {
        let count = self.levels.len().min(samples) as i64;
        let aged = (0..count).zip(self.levels.iter().rev());
        let moment: i64 = aged
            .map(|(age, level)| (count - 1 - 2 * age) * i64::from(*level))
            .sum();
        6 * moment * WINDOW as i64 / (count * (count * count - 1)).max(1)
    }
}

/// Returns how much each feature adds to the log-odds of a failure, in hundredths.
pub fn feature_contributions(
    weights: &FeatureWeights,
    features: &SignalFeatures,
) -> SignalFeatures {
    core::array::from_fn(|index| weights[index + 1] * features[index] / FIXED_ONE)
}

/// The probability that the signal fails within three minutes.
pub fn confidence(weights: &FeatureWeights, features: &SignalFeatures) -> i64 {
    /// The logistic function at 0, 0.5, 1 and so on.
    const CURVE: [i64; 13] = [
        5000, 6225, 7311, 8176, 8808, 9241, 9526, 9707, 9820, 9890, 9933, 9959, 9975,
    ];
    let logit = weights[0] + feature_contributions(weights, features).iter().sum::<i64>();
    let distance = logit.abs().min(599);
    let low = CURVE[distance as usize / 50];
    let high = CURVE[distance as usize / 50 + 1];
    let upper = low + (high - low) * (distance % 50) / 50;
    if logit < 0 { FIXED_ONE - upper } else { upper }
}
