//! One measurement over time.

use super::SLOTS;
use super::packed::PackedU64;
use alloc::boxed::Box;
use core::ops::Range;
use rayos_base::fixed::Text;
use rayos_base::histogram::Histogram;
use rayos_base::measurement::{Measurement, Value};

/// Maximum length of the label that distinguishes series of one name, such as an interface name.
pub const LABEL_BYTES: usize = 24;

named_enum! {
    /// The meaning of a series' value in a row.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum SeriesKind {
        /// The increase during the row.
        Counter => "count",
        /// The value at the end of the row.
        Gauge => "level",
        /// Nanoseconds that were spent.
        Spent => "spent",
        /// The 99th percentile, in nanoseconds.
        Latency => "times",
    }
}

impl SeriesKind {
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
    /// The counter at the end of the previous row.
    last_count: Option<u64>,
    /// The histogram at the end of the previous row; `None` for other kinds.
    last_histogram: Option<Box<Histogram>>,
    /// The value for the row being written.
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

    /// The counter's increase; `None` for the first sample and after a reset.
    fn increase(&mut self, count: u64) -> Option<u64> {
        count.checked_sub(self.last_count.replace(count)?)
    }

    /// Stores the pending value, or `UNKNOWN` if nothing was measured.
    pub fn write(&mut self, slot: usize) {
        self.values[slot] = PackedU64::of(self.pending.take());
    }

    /// Aggregates several rows into one.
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
