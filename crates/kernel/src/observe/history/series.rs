//! One measurement over time.

use super::SLOTS;
use super::packed::PackedU64;
use alloc::boxed::Box;
use core::ops::Range;
use rayos_base::fixed::Text;
use rayos_base::histogram::Histogram;
use rayos_base::measurement::{Measurement, Value};

/// Bytes of what tells series of one name apart, such as the name of an interface.
pub const LABEL_BYTES: usize = 24;

/// What the numbers of a series say about the time of their row.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SeriesKind {
    /// How many there were.
    Counter,
    /// How much there was at the end.
    Gauge,
    /// Nanoseconds that were spent.
    Spent,
    /// Nanoseconds that 99 % of all took at most.
    Latency,
}

impl SeriesKind {
    pub const fn name(self) -> &'static str {
        match self {
            Self::Counter => "count",
            Self::Gauge => "level",
            Self::Spent => "spent",
            Self::Latency => "times",
        }
    }

    const fn of(value: &Value<'_>) -> Self {
        match value {
            Value::Counter(_) => Self::Counter,
            Value::Gauge(_) | Value::TimeGauge(_) => Self::Gauge,
            Value::TimeCounter(_) => Self::Spent,
            Value::Distribution(_) => Self::Latency,
        }
    }
}

pub struct HistorySeries {
    pub name: &'static str,
    /// Which core, disk or interface; empty when there is only one.
    pub label: Text<LABEL_BYTES>,
    pub kind: SeriesKind,
    /// What was counted by the end of the last row.
    last_count: Option<u64>,
    /// The same for times; `None` for all else.
    last_histogram: Option<Box<Histogram>>,
    /// Of the row that is being written.
    pending: Option<u64>,
    values: Box<[PackedU64; SLOTS]>,
}

impl HistorySeries {
    pub fn of(measurement: &Measurement<'_>) -> Self {
        Self {
            name: measurement.name,
            label: label(measurement),
            kind: SeriesKind::of(&measurement.value),
            last_count: None,
            last_histogram: None,
            pending: None,
            values: Box::new([PackedU64::UNKNOWN; SLOTS]),
        }
    }

    pub fn matches(&self, measurement: &Measurement<'_>) -> bool {
        self.name == measurement.name && self.label == label(measurement)
    }

    pub fn record(&mut self, value: &Value<'_>) {
        self.pending = match value {
            Value::Gauge(level) => Some(*level),
            Value::TimeGauge(time) => Some(time.as_nanos()),
            Value::Counter(count) => self.increase(*count),
            Value::TimeCounter(time) => self.increase(time.as_nanos()),
            Value::Distribution(times) => {
                let before = self.last_histogram.get_or_insert_default();
                let recent = times.since(before).per_mille(990);
                (**before).clone_from(times);
                recent.map(|time| time.as_nanos())
            }
        };
    }

    /// Unknown at first, and when the counter has begun anew.
    fn increase(&mut self, count: u64) -> Option<u64> {
        count.checked_sub(self.last_count.replace(count)?)
    }

    /// What was not measured this time is unknown.
    pub fn write(&mut self, slot: usize) {
        self.values[slot] = PackedU64::of(self.pending.take());
    }

    /// One row from several.
    pub fn downsample(&mut self, slots: Range<usize>, into: usize) {
        let mut values = self.values[slots].iter().map(|value| value.get());
        let value: Option<u64> = match self.kind {
            SeriesKind::Counter | SeriesKind::Spent => values.sum(),
            SeriesKind::Gauge => values.next_back().flatten(),
            SeriesKind::Latency => values.flatten().max(),
        };
        self.values[into] = PackedU64::of(value);
    }

    pub fn at(&self, slot: usize) -> Option<u64> {
        self.values[slot].get()
    }
}

fn label(measurement: &Measurement<'_>) -> Text<LABEL_BYTES> {
    let first = measurement.labels.first();
    Text::truncated(first.map_or("", |(_, value)| value))
}
