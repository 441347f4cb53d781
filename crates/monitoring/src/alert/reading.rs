//! Derives values, rates and ratios from consecutive samples of a metric.
//!
//! A counter that has decreased was reset, so its whole value counts as the increase.

use super::rule::{AlertThreshold, ThresholdScale};
use core::fmt;
use rayos_base::measurement::{Measurement, Value};
use rayos_base::time::{Duration, Instant};
use rayos_base::unit::Unit;

/// The raw value of a measurement.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct RawSample {
    /// The value in its base unit; for a histogram, the sum of all times.
    pub amount: u64,
    /// The number of recorded events, if the metric is a histogram.
    events: Option<u64>,
    pub is_counter: bool,
    pub unit: Unit,
}

/// A sample with its time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct TimedSample {
    pub at: Instant,
    pub sample: RawSample,
    /// The denominator, if the rule tests a ratio.
    pub total: Option<u64>,
}

/// The value that is compared with a threshold, as a fraction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AlertReading {
    of: u64,
    to: u64,
    unit: Unit,
}

impl RawSample {
    /// Placeholder for a missing measurement.
    pub(super) const MISSING: Self = Self {
        amount: 0,
        events: None,
        is_counter: false,
        unit: Unit::Plain,
    };

    pub(super) fn of(measurement: &Measurement<'_>) -> Self {
        let unit = if measurement.name.ends_with("_bytes") {
            Unit::Bytes
        } else {
            Unit::Plain
        };
        let (amount, events, is_counter, unit) = match measurement.value {
            Value::Counter(count) => (count, None, true, unit),
            Value::Gauge(level) => (level, None, false, unit),
            Value::TimeCounter(time) => (time.as_nanos(), None, true, Unit::Duration(1)),
            Value::TimeGauge(time) => (time.as_nanos(), None, false, Unit::Duration(1)),
            Value::Distribution(times) => {
                let count = Some(times.count());
                (times.sum().as_nanos(), count, true, Unit::Duration(1))
            }
        };
        Self {
            amount,
            events,
            is_counter,
            unit,
        }
    }

    /// Returns this sample with its counter set to zero.
    pub(super) fn zeroed(self) -> Self {
        Self {
            amount: 0,
            events: self.events.map(|_| 0),
            ..self
        }
    }

    pub(super) const fn is_histogram(&self) -> bool {
        self.events.is_some()
    }

    pub(super) const fn is_unused_counter(&self) -> bool {
        self.is_counter && self.amount == 0
    }

    fn growth(&self, before: &Self) -> u64 {
        if self.is_counter {
            increase(self.amount, before.amount)
        } else {
            self.amount.saturating_sub(before.amount)
        }
    }
}

const fn increase(now: u64, before: u64) -> u64 {
    if now < before { now } else { now - before }
}

impl TimedSample {
    /// Computes the reading. Returns `None` if a required input is missing: there is no previous sample, no time has
    /// passed, or no events occurred.
    pub(super) fn read(
        &self,
        scale: &ThresholdScale,
        before: Option<&Self>,
    ) -> Option<AlertReading> {
        let sample = &self.sample;
        let (of, to, unit) = match (scale, sample.events) {
            (ThresholdScale::Value, None) => (sample.amount, 1, sample.unit),
            (ThresholdScale::Value, Some(events)) => {
                let before = &before?.sample;
                let events = increase(events, before.events.unwrap_or(0));
                (sample.growth(before), events, sample.unit)
            }
            (ThresholdScale::PerSecond, events) => {
                let before = before?;
                let elapsed = self.at.since(before.at).as_millis();
                let growth = match events {
                    Some(events) => increase(events, before.sample.events.unwrap_or(0)),
                    None => sample.growth(&before.sample),
                };
                let unit = match sample.unit {
                    Unit::Bytes => Unit::BytesPerSecond,
                    _ => Unit::PerSecond,
                };
                (growth.saturating_mul(1_000), elapsed, unit)
            }
            (ThresholdScale::FractionOf(_), _) if sample.is_counter => {
                let before = before?;
                let total = increase(self.total?, before.total?);
                (sample.growth(&before.sample), total, Unit::Ratio)
            }
            (ThresholdScale::FractionOf(_), _) => (sample.amount, self.total?, Unit::Ratio),
        };
        (to > 0).then_some(AlertReading { of, to, unit })
    }
}

impl AlertReading {
    /// Whether the reading violates the threshold.
    pub(super) fn is_breached(&self, bound: &AlertThreshold) -> bool {
        let (reading, limit) = self.cross_multiply(bound.limit.numerator, bound.limit.denominator);
        if bound.is_above {
            reading > limit
        } else {
            reading < limit
        }
    }

    /// Whether the reading has recovered enough for an alert to resolve.
    pub(super) fn is_recovered(&self, bound: &AlertThreshold) -> bool {
        let (reading, until) = self.cross_multiply(bound.until.numerator, bound.until.denominator);
        if bound.is_above {
            reading <= until
        } else {
            reading >= until
        }
    }

    /// Cross-multiplies the reading and a threshold for comparison.
    fn cross_multiply(&self, numerator: i128, denominator: u64) -> (u128, u128) {
        let reading = u128::from(self.of) * u128::from(denominator);
        let limit = numerator.unsigned_abs().saturating_mul(self.to.into());
        (reading, limit)
    }
}

impl fmt::Display for AlertReading {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const UNITS: [(&str, u128); 4] = [
            ("GiB", 1 << 30),
            ("MiB", 1 << 20),
            ("KiB", 1 << 10),
            ("B", 1),
        ];

        let of = u128::from(self.of);
        let to = u128::from(self.to);
        let suffix = match self.unit {
            Unit::BytesPerSecond | Unit::PerSecond => "/s",
            _ => "",
        };

        let tenths = |of: u128, to: u128| (of * 10 + to / 2) / to;
        let (tenths, unit) = match self.unit {
            Unit::Ratio => (tenths(of * 100, to), "%"),
            Unit::Duration(_) => return Duration::from_nanos(self.of / self.to).fmt(f),
            Unit::Bytes | Unit::BytesPerSecond => {
                let mut units = UNITS.iter();
                let fits = |(_, factor): &&(&str, u128)| of >= factor * to;
                let (name, factor) = units.find(fits).unwrap_or(&("B", 1));
                (tenths(of, to * factor), *name)
            }
            _ => (tenths(of, to), ""),
        };

        write!(f, "{}", tenths / 10)?;
        if tenths % 10 > 0 {
            write!(f, ".{}", tenths % 10)?;
        }
        write!(f, "{unit}{suffix}")
    }
}
