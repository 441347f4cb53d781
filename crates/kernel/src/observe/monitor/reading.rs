//! What a measurement amounts to, seen from one look to the next.
//!
//! A counter that is smaller than before has started anew: all of it has come since then.

use crate::config::alert_rule::{Bound, Scale};
use core::fmt;
use rayos_base::measurement::{Measurement, Value};
use rayos_base::time::{Duration, Instant};
use rayos_base::unit::Unit;

/// A measurement as it was handed out.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Taken {
    /// In its base unit; of things that were timed, the time of all together.
    pub amount: u64,
    /// How many things were timed.
    timed: Option<u64>,
    /// Does it only grow?
    is_counted: bool,
    unit: Unit,
}

/// All that is known of one moment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Look {
    pub at: Instant,
    pub taken: Taken,
    /// The whole, for a share of it.
    pub whole: Option<u64>,
}

/// The figure that is compared with a limit, as a fraction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Reading {
    of: u64,
    to: u64,
    unit: Unit,
}

impl Taken {
    /// Stands for a measurement that is missing.
    pub const NOTHING: Self = Self {
        amount: 0,
        timed: None,
        is_counted: false,
        unit: Unit::Plain,
    };

    pub fn of(measurement: &Measurement<'_>) -> Self {
        let unit = match measurement.name.ends_with("_bytes") {
            true => Unit::Bytes,
            false => Unit::Plain,
        };
        let (amount, timed, is_counted, unit) = match measurement.value {
            Value::Count(count) => (count, None, true, unit),
            Value::Level(level) => (level, None, false, unit),
            Value::Spent(time) => (time.as_nanos(), None, true, Unit::Span(1)),
            Value::Lasts(time) => (time.as_nanos(), None, false, Unit::Span(1)),
            Value::Times(times) => {
                let count = Some(times.count());
                (times.sum().as_nanos(), count, true, Unit::Span(1))
            }
        };
        Self {
            amount,
            timed,
            is_counted,
            unit,
        }
    }

    /// A counter before it has counted anything.
    pub const fn before_all(self) -> Self {
        Self {
            amount: 0,
            timed: match self.timed {
                Some(_) => Some(0),
                None => None,
            },
            ..self
        }
    }

    pub const fn unit(&self) -> Unit {
        self.unit
    }

    pub const fn is_timed(&self) -> bool {
        self.timed.is_some()
    }

    pub const fn is_counted(&self) -> bool {
        self.is_counted
    }

    pub const fn is_unused_counter(&self) -> bool {
        self.is_counted && self.amount == 0
    }

    fn grown(&self, before: &Self) -> u64 {
        match self.is_counted {
            true => increase(self.amount, before.amount),
            false => self.amount.saturating_sub(before.amount),
        }
    }
}

const fn increase(now: u64, before: u64) -> u64 {
    if now < before { now } else { now - before }
}

impl Look {
    /// `None` while there is nothing to say: no look before, no time in between, no events.
    pub fn read(&self, scale: &Scale, before: Option<&Self>) -> Option<Reading> {
        let taken = &self.taken;
        let (of, to, unit) = match (scale, taken.timed) {
            (Scale::Value, None) => (taken.amount, 1, taken.unit),
            (Scale::Value, Some(timed)) => {
                let before = &before?.taken;
                let timed = increase(timed, before.timed.unwrap_or(0));
                (taken.grown(before), timed, taken.unit)
            }
            (Scale::PerSecond, timed) => {
                let before = before?;
                let passed = self.at.since(before.at).as_millis();
                let grown = match timed {
                    Some(timed) => increase(timed, before.taken.timed.unwrap_or(0)),
                    None => taken.grown(&before.taken),
                };
                let unit = match taken.unit {
                    Unit::Bytes => Unit::BytesPerSecond,
                    _ => Unit::PerSecond,
                };
                (grown.saturating_mul(1_000), passed, unit)
            }
            (Scale::Of(_), _) if taken.is_counted => {
                let before = before?;
                let whole = increase(self.whole?, before.whole?);
                (taken.grown(&before.taken), whole, Unit::Share)
            }
            (Scale::Of(_), _) => (taken.amount, self.whole?, Unit::Share),
        };
        (to > 0).then_some(Reading { of, to, unit })
    }
}

impl Reading {
    /// Is it on the wrong side of the limit?
    pub fn is_beyond(&self, bound: &Bound) -> bool {
        let (reading, limit) = self.with(bound.limit.numerator, bound.limit.denominator);
        match bound.is_above {
            true => reading > limit,
            false => reading < limit,
        }
    }

    /// Has it come back so far that an alert may end?
    pub fn is_calm(&self, bound: &Bound) -> bool {
        let (reading, until) = self.with(bound.until.numerator, bound.until.denominator);
        match bound.is_above {
            true => reading <= until,
            false => reading >= until,
        }
    }

    /// Both over the same denominator.
    fn with(&self, numerator: i128, denominator: u64) -> (u128, u128) {
        let reading = u128::from(self.of) * u128::from(denominator);
        let limit = numerator.unsigned_abs().saturating_mul(self.to.into());
        (reading, limit)
    }
}

impl fmt::Display for Reading {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const UNITS: [(&str, u128); 4] = [
            ("GiB", 1 << 30),
            ("MiB", 1 << 20),
            ("KiB", 1 << 10),
            ("B", 1),
        ];
        let (of, to) = (u128::from(self.of), u128::from(self.to));
        let behind = match self.unit {
            Unit::BytesPerSecond | Unit::PerSecond => "/s",
            _ => "",
        };
        let tenths = |of: u128, to: u128| (of * 10 + to / 2) / to;
        let (tenths, unit) = match self.unit {
            Unit::Share => (tenths(of * 100, to), "%"),
            Unit::Span(_) => return Duration::from_nanos(self.of / self.to).fmt(f),
            Unit::Bytes | Unit::BytesPerSecond => {
                let mut units = UNITS.iter();
                let fits = |(_, worth): &&(&str, u128)| of >= worth * to;
                let (name, worth) = units.find(fits).unwrap_or(&("B", 1));
                (tenths(of, to * worth), *name)
            }
            _ => (tenths(of, to), ""),
        };
        write!(f, "{}", tenths / 10)?;
        if tenths % 10 > 0 {
            write!(f, ".{}", tenths % 10)?;
        }
        write!(f, "{unit}{behind}")
    }
}
