//! The last two minutes of a signal, and the model that scores them.
//!
//! A model is a logistic regression over a few interpretable features; `weights.rs` has its parameters. Levels and
//! features are fractions of `ONE`.

use crate::foresight::push_bounded;
use alloc::collections::VecDeque;

/// Fixed-point 1.0: a level at its limit, or a probability of 100%.
pub const ONE: i64 = 10_000;
const WINDOW: usize = 24;
/// Samples needed for a prediction.
const SAMPLES_MIN: usize = 9;

pub const FEATURES: usize = 7;
pub type Features = [i64; FEATURES];
/// The bias and then a weight for each feature, in hundredths.
pub type Weights = [i64; FEATURES + 1];

/// Each feature's name, and the meaning of a high value.
pub const MEANINGS: [(&str, &str); FEATURES] = [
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
        push_bounded(&mut self.levels, WINDOW, level.clamp(0, ONE) as i32);
        let level = self.level();
        self.peak = self.peak.max(level);
        if level < self.peak * 2 / 3 {
            (self.recovered_peak, self.peak) = (self.recovered_peak.max(self.peak), level);
        }
    }

    /// The median of the last three samples, so that a single spike does not count.
    pub fn level(&self) -> i64 {
        let mut last = [0; 3];
        for (slot, level) in last.iter_mut().zip(self.levels.iter().rev()) {
            *slot = *level;
        }
        last.sort_unstable();
        last[1].into()
    }

    pub fn newest(&self) -> i64 {
        self.levels.back().copied().unwrap_or(0).into()
    }

    /// The increase over the window.
    pub fn rise(&self) -> i64 {
        self.newest() - i64::from(self.levels.front().copied().unwrap_or(0))
    }

    /// Samples until the limit at the window's slope; `None` if the level is not rising.
    pub fn samples_left(&self) -> Option<u64> {
        let slope = self.slope(WINDOW);
        (slope > 0).then(|| ((ONE - self.newest()) * WINDOW as i64 / slope) as u64)
    }

    /// `None` if there are too few samples, or the level is not rising.
    pub fn features(&self) -> Option<Features> {
        let count = self.levels.len();
        if count < SAMPLES_MIN || self.rise() <= 0 {
            return None;
        }
        let (slope, recent) = (self.slope(WINDOW), self.slope(WINDOW / 3).max(0));
        if slope <= 0 {
            return None;
        }
        let level = self.level();
        let headroom = (ONE - level).max(ONE / 200);
        let steps = self.levels.iter().zip(self.levels.iter().skip(1));
        let steps = steps.map(|(one, next)| i64::from(next - one));
        let total_variation: i64 = steps.clone().map(i64::abs).sum();
        let largest = steps.max().unwrap_or(0);
        Some([
            level,
            ONE * slope / (slope + headroom),
            ONE * recent / (recent + headroom),
            ONE * self.rise() / total_variation,
            ONE - ONE * largest / (largest + ONE / 10),
            (ONE * recent / slope).min(ONE),
            ONE * i64::from(level > self.recovered_peak + self.recovered_peak / 16),
        ])
    }

    /// The least-squares slope of the last `samples` samples, scaled to a whole window.
    fn slope(&self, samples: usize) -> i64 {
        let count = self.levels.len().min(samples) as i64;
        let aged = (0..count).zip(self.levels.iter().rev());
        let moment: i64 = aged
            .map(|(age, level)| (count - 1 - 2 * age) * i64::from(*level))
            .sum();
        6 * moment * WINDOW as i64 / (count * (count * count - 1)).max(1)
    }
}

/// What each feature adds to the logit, in hundredths.
pub fn contributions(weights: &Weights, features: &Features) -> Features {
    core::array::from_fn(|index| weights[index + 1] * features[index] / ONE)
}

/// The probability that the signal fails within three minutes.
pub fn confidence(weights: &Weights, features: &Features) -> i64 {
    /// The logistic function at 0, 0.5, 1 and so on.
    const CURVE: [i64; 13] = [
        5000, 6225, 7311, 8176, 8808, 9241, 9526, 9707, 9820, 9890, 9933, 9959, 9975,
    ];
    let logit = weights[0] + contributions(weights, features).iter().sum::<i64>();
    let distance = logit.abs().min(599);
    let (low, high) = (
        CURVE[distance as usize / 50],
        CURVE[distance as usize / 50 + 1],
    );
    let upper = low + (high - low) * (distance % 50) / 50;
    if logit < 0 { ONE - upper } else { upper }
}
