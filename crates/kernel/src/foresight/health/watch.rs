//! Tracks one signal of one subject, and predicts its failure.

use super::signals::{Family, Signal};
use super::trend::{self, MEANINGS, ONE, Trend, Weights};
use super::weights;
use crate::foresight::PERIOD;
use crate::workloads::name::Name;
use core::fmt;
use rayos_base::time::{Duration, Instant};

/// A warning begins at this confidence, and ends below `WARN_UNTIL`.
const WARN_FROM: i64 = ONE * 3 / 4;
const WARN_UNTIL: i64 = ONE / 4;
const CRITICAL_WITHIN: Duration = Duration::from_secs(60);
/// One event in a leaky bucket.
const EVENT: u64 = 1_000_000;
/// The link flapping limit: 4 changes in about 60 samples (five minutes).
const LINK_CHANGES: (u64, u64) = (4, 60);
/// Samples without a completion that count as a stall.
const STALL_SAMPLES: u64 = 3;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WatchKey {
    pub signal: Signal,
    /// Such as `disk0`; empty for the node.
    pub subject: Name,
}

/// One reading of a signal. Sums and counts are totals since boot.
#[derive(Clone, Copy, Debug)]
pub enum SignalReading {
    Level {
        used: u64,
        limit: u64,
    },
    /// A program's level, whose trend is reset when the program restarts.
    Run {
        used: u64,
        limit: u64,
        started: Instant,
    },
    /// The mean over a period; 0 if it has fewer than `count_min` values.
    Mean {
        sum: u64,
        count: u64,
        count_min: u64,
        limit: u64,
    },
    /// A leaky bucket that drains in about `samples` samples.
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
    pub key: WatchKey,
    pub trend: Trend,
    /// In the signal's own unit.
    pub limit: u64,
    pub confidence: i64,
    /// When its warning began.
    pub warned_at: Option<Instant>,
    pub(super) read_at: Instant,
    /// The totals of the previous reading.
    previous: Option<(u64, u64)>,
    /// Events in the bucket, or samples without progress.
    accumulated: u64,
}

impl SignalTracker {
    pub fn new(key: WatchKey) -> Self {
        Self {
            key,
            trend: Trend::default(),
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
        let level = u128::from(used.min(limit)) * ONE as u128 / u128::from(limit.max(1));
        self.trend.push(level as i64);
        (self.limit, self.read_at) = (limit, now);
        self.confidence = match (self.weights(), self.trend.features()) {
            _ if self.has_failed() => ONE,
            (Some(weights), Some(features)) => trend::confidence(weights, &features),
            // Without a model, a warning ends only well below the limit.
            (None, _) if self.is_warning() && self.trend.newest() > ONE / 2 => ONE,
            _ => 0,
        };
        let threshold = if self.is_warning() {
            WARN_UNTIL
        } else {
            WARN_FROM
        };
        self.warned_at = (self.confidence >= threshold).then(|| self.warned_at.unwrap_or(now));
    }

    fn used(&mut self, reading: SignalReading) -> (u64, u64) {
        match reading {
            SignalReading::Level { used, limit } => (used, limit),
            SignalReading::Run {
                used,
                limit,
                started,
            } => {
                if self.deltas(started.as_nanos(), 0).0 > 0 {
                    self.trend = Trend::default();
                }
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

    fn weights(&self) -> Option<&'static Weights> {
        self.key.signal.family().map(|family| match family {
            Family::Filling => &weights::FILLING,
            Family::Degrading => &weights::DEGRADING,
        })
    }

    /// Whether the limit is reached. A container may use all of its memory; it fails only when it requests more.
    fn has_failed(&self) -> bool {
        match self.key.signal.family() {
            None => self.trend.newest() >= ONE,
            Some(_) => self.key.signal != Signal::ContainerMemory && self.trend.level() >= ONE,
        }
    }

    pub const fn is_warning(&self) -> bool {
        self.warned_at.is_some()
    }

    /// Time until the limit, at the slope of the last two minutes.
    pub fn time_left(&self) -> Option<Duration> {
        let samples = match self.has_failed() {
            true => 0,
            false => self.weights().and(self.trend.samples_left())?,
        };
        Some(Duration::from_nanos(samples * PERIOD.as_nanos()))
    }

    pub fn severity(&self) -> Option<Severity> {
        let is_near = self.time_left().is_some_and(|left| left <= CRITICAL_WITHIN);
        match self.confidence {
            _ if self.has_failed() => Some(Severity::Emergency),
            _ if self.is_warning() && is_near => Some(Severity::Critical),
            _ if self.is_warning() => Some(Severity::High),
            confidence if confidence >= ONE / 2 => Some(Severity::Medium),
            confidence => (confidence >= WARN_UNTIL).then_some(Severity::Low),
        }
    }

    /// Names the features that contribute most to the confidence.
    pub fn explanation(&self) -> impl fmt::Display {
        fmt::from_fn(|f| match (self.weights(), self.trend.features()) {
            _ if self.has_failed() => f.write_str("at its limit"),
            (Some(weights), Some(features)) => {
                let shares = trend::contributions(weights, &features);
                let mut order: [usize; trend::FEATURES] = core::array::from_fn(|index| index);
                order.sort_unstable_by_key(|index| -shares[*index]);
                let [first, second] = [0, 1].map(|rank| MEANINGS[order[rank]].1);
                write!(f, "{first}, {second}")
            }
            _ => f.write_str("was at its limit"),
        })
    }
}

impl fmt::Display for WatchKey {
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
        if let Some(left) = self.time_left().filter(|_| !self.has_failed()) {
            write!(f, " in about {left} ({}%)", self.confidence / 100)?;
        }
        write!(f, ": {}", self.explanation())
    }
}
