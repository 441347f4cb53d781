//! One measurement over time.

use super::SLOTS;
use super::short::Short;
use alloc::boxed::Box;
use core::ops::Range;
use rayos_base::fixed::Text;
use rayos_base::histogram::Histogram;
use rayos_base::measurement::{Measurement, Value};

/// Bytes of what tells series of one name apart, such as the name of an interface.
pub const LABEL_BYTES: usize = 24;

/// What the numbers of a series say about the time of their row.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// How many there were.
    Count,
    /// How much there was at the end.
    Level,
    /// Nanoseconds that were spent.
    Spent,
    /// Nanoseconds that 99 % of all took at most.
    Times,
}

impl Kind {
    pub const fn name(self) -> &'static str {
        match self {
            Self::Count => "count",
            Self::Level => "level",
            Self::Spent => "spent",
            Self::Times => "times",
        }
    }

    const fn of(value: &Value<'_>) -> Self {
        match value {
            Value::Count(_) => Self::Count,
            Value::Level(_) | Value::Lasts(_) => Self::Level,
            Value::Spent(_) => Self::Spent,
            Value::Times(_) => Self::Times,
        }
    }
}

pub struct Series {
    pub name: &'static str,
    /// Which core, disk or interface; empty when there is only one.
    pub label: Text<LABEL_BYTES>,
    pub kind: Kind,
    /// What was counted by the end of the last row.
    counted: Option<u64>,
    /// The same for times; `None` for all else.
    timed: Option<Box<Histogram>>,
    /// Of the row that is being written.
    fresh: Option<u64>,
    values: Box<[Short; SLOTS]>,
}

impl Series {
    pub fn of(measurement: &Measurement<'_>) -> Self {
        Self {
            name: measurement.name,
            label: label(measurement),
            kind: Kind::of(&measurement.value),
            counted: None,
            timed: None,
            fresh: None,
            values: Box::new([Short::UNKNOWN; SLOTS]),
        }
    }

    pub fn is_of(&self, measurement: &Measurement<'_>) -> bool {
        self.name == measurement.name && self.label == label(measurement)
    }

    pub fn take(&mut self, value: &Value<'_>) {
        self.fresh = match value {
            Value::Level(level) => Some(*level),
            Value::Lasts(time) => Some(time.as_nanos()),
            Value::Count(count) => self.growth(*count),
            Value::Spent(time) => self.growth(time.as_nanos()),
            Value::Times(times) => {
                let before = self.timed.get_or_insert_default();
                let recent = times.since(before).per_mille(990);
                (**before).clone_from(times);
                recent.map(|time| time.as_nanos())
            }
        };
    }

    /// Unknown at first, and when the counter has begun anew.
    fn growth(&mut self, count: u64) -> Option<u64> {
        count.checked_sub(self.counted.replace(count)?)
    }

    /// What was not measured this time is unknown.
    pub fn write(&mut self, slot: usize) {
        self.values[slot] = Short::of(self.fresh.take());
    }

    /// One row from several.
    pub fn sum_up(&mut self, slots: Range<usize>, into: usize) {
        let mut values = self.values[slots].iter().map(|value| value.get());
        let value: Option<u64> = match self.kind {
            Kind::Count | Kind::Spent => values.sum(),
            Kind::Level => values.next_back().flatten(),
            Kind::Times => values.flatten().max(),
        };
        self.values[into] = Short::of(value);
    }

    pub fn at(&self, slot: usize) -> Option<u64> {
        self.values[slot].get()
    }
}

fn label(measurement: &Measurement<'_>) -> Text<LABEL_BYTES> {
    let first = measurement.labels.first();
    Text::cut_from(first.map_or("", |(_, value)| value))
}
