//! The last minutes of the key metrics by the second, for live views.
//!
//! Limits: `HISTORY_SERIES_MAX` series and `HISTORY_SECONDS` rows. Invariant: a series has a value or
//! `UNKNOWN` for every row. Rows expire, but series do not.

mod packed;

use alloc::boxed::Box;
use alloc::vec::Vec;
use packed::PackedU64;
use rayos_base::fixed::Text;
use rayos_base::histogram::Histogram;
use rayos_base::measurement::{Measurement, Value};
use rayos_base::metric::Usage;
use rayos_base::time::{Duration, Instant};

/// The maximum length of a series' label, such as an interface name. Labels distinguish the series of one metric.
pub const LABEL_BYTES: usize = 24;

limits! {
    /// The maximum number of series in the history. Enough for 32 cores, 4 disks and 8 ports.
    HISTORY_SERIES_MAX = 128;
    /// The number of 1-second samples kept for each series. They cover more than eight minutes.
    HISTORY_SECONDS = 512;
}

/// The names of the metrics whose history is recorded.
const RECORDED: &[&str] = &[
    "cpu_busy",
    "memory_total_bytes",
    "memory_free_bytes",
    "heap_used_bytes",
    "heap_total_bytes",
    "ticks_slow",
    "interface_received_bytes",
    "interface_sent_bytes",
    "interface_dropped",
    "disk_read_bytes",
    "disk_written_bytes",
    "disk_errors",
    "disk_latency",
    "http_requests",
    "raft_term",
    "raft_leader",
    "raft_members",
    "raft_commit_index",
    "store_commands",
    "store_keys",
    "store_used_bytes",
    "store_latency",
    "alerts_active",
];

/// How often `MetricHistory::end_row` is to be called.
pub const ROW_PERIOD: Duration = Duration::from_secs(1);

/// A time interval for which every series has a value.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct HistoryRow {
    pub from: Instant,
    pub to: Instant,
    slot: usize,
}

pub struct MetricHistory {
    /// The series in order of first appearance. A series is never removed.
    pub series: Vec<HistorySeries>,
    /// The index after that of the series that was recorded last. Every sample has its measurements in the same order,
    /// so this is nearly always the series of the next recorded measurement.
    expected: usize,
    refused: u64,
    rows: Box<[HistoryRow; HISTORY_SECONDS]>,
    /// The number of rows written since boot.
    seconds: usize,
    /// End of the newest row.
    seen: Option<Instant>,
}

impl Default for MetricHistory {
    fn default() -> Self {
        Self {
            series: Vec::new(),
            expected: 0,
            refused: 0,
            rows: Box::new([HistoryRow::default(); HISTORY_SECONDS]),
            seconds: 0,
            seen: None,
        }
    }
}

impl MetricHistory {
    /// Appends a row with the measurements recorded since the previous row.
    pub fn end_row(&mut self, now: Instant) {
        self.expected = 0;

        // The first sample only sets the counters' baselines.
        let Some(from) = self.seen.replace(now) else {
            return;
        };
        let slot = self.seconds % HISTORY_SECONDS;
        self.rows[slot] = HistoryRow {
            from,
            to: now,
            slot,
        };
        self.series
            .iter_mut()
            .for_each(|series| series.store_pending(slot));
        self.seconds += 1;
    }

    pub fn record(&mut self, measurement: &Measurement<'_>) {
        if let Some(index) = self.find_or_add(measurement) {
            self.series[index].record(&measurement.value);
            self.expected = index + 1;
        }
    }

    /// Returns the index of the measurement's series, or `None` if the history does not keep the measurement.
    fn find_or_add(&mut self, measurement: &Measurement<'_>) -> Option<usize> {
        let is_match = |series: &HistorySeries| series.matches(measurement);
        if self.series.get(self.expected).is_some_and(is_match) {
            return Some(self.expected);
        }

        if !RECORDED.contains(&measurement.name) {
            return None;
        }
        if let Some(index) = self.series.iter().position(is_match) {
            return Some(index);
        }

        if self.series.len() == HISTORY_SERIES_MAX {
            self.refused += 1;
            return None;
        }
        self.series
            .push(HistorySeries::for_measurement(measurement));
        Some(self.series.len() - 1)
    }

    /// The rows, oldest first.
    pub fn rows(&self) -> impl DoubleEndedIterator<Item = HistoryRow> {
        let seconds = self.seconds.saturating_sub(HISTORY_SECONDS)..self.seconds;
        seconds.map(|number| self.rows[number % HISTORY_SECONDS])
    }

    /// The newest value of a series, and the duration of its row.
    pub fn newest_value(&self, name: &str, label: &str) -> Option<(u64, Duration)> {
        let row = self.rows().next_back()?;
        let mut series = self.series.iter();
        let series = series.find(|it| it.name == name && &*it.label == label)?;
        Some((row.value(series)?, row.to.since(row.from)))
    }

    /// The first row that starts at or after `seen`.
    pub fn row_after(&self, seen: Instant) -> Option<HistoryRow> {
        let has_newer = self.seen.is_some_and(|newest| newest > seen);
        let mut rows = has_newer.then(|| self.rows())?;
        rows.find(|row| row.from >= seen)
    }

    pub fn visit_usages(&self, visit: &mut dyn FnMut(&Usage)) {
        let seconds = self.seconds.min(HISTORY_SECONDS);
        visit(&usage!(HISTORY_SERIES_MAX, used: self.series.len(), refused: self.refused));
        visit(&usage!(HISTORY_SECONDS, used: seconds).evicting());
    }
}

impl HistoryRow {
    /// The value of `series` in this row.
    pub fn value(&self, series: &HistorySeries) -> Option<u64> {
        series.value_at(self.slot)
    }
}

named_enum! {
    /// The meaning of a series' value in a row.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum SeriesKind {
        /// The increase during the row.
        Counter => "count",
        /// The value at the end of the row.
        Gauge => "level",
        /// The time spent during the row, in nanoseconds.
        Spent => "spent",
        /// The 99th percentile, in nanoseconds.
        Latency => "latency",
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
    /// The core, disk or interface that the series describes. Empty if the metric has no labels.
    pub label: Text<LABEL_BYTES>,
    pub kind: SeriesKind,
    baseline: Baseline,
    /// The value for the row being written.
    pending: Option<u64>,
    values: Box<[PackedU64; HISTORY_SECONDS]>,
}

impl HistorySeries {
    fn for_measurement(measurement: &Measurement<'_>) -> Self {
        Self {
            name: measurement.name,
            label: label(measurement),
            kind: SeriesKind::of(&measurement.value),
            baseline: Baseline::default(),
            pending: None,
            values: Box::new([PackedU64::UNKNOWN; HISTORY_SECONDS]),
        }
    }

    fn matches(&self, measurement: &Measurement<'_>) -> bool {
        self.name == measurement.name && self.label == label(measurement)
    }

    fn record(&mut self, value: &Value<'_>) {
        self.pending = self.baseline.advance(value);
    }

    /// Stores the pending value, or `UNKNOWN` if nothing was measured.
    fn store_pending(&mut self, slot: usize) {
        self.values[slot] = PackedU64::of(self.pending.take());
    }

    fn value_at(&self, slot: usize) -> Option<u64> {
        self.values[slot].get()
    }
}

/// A counter or a histogram as it was at the previous sample.
#[derive(Default)]
pub(crate) struct Baseline {
    count: Option<u64>,
    histogram: Option<Box<Histogram>>,
}

impl Baseline {
    /// Returns what a sample means, as `SeriesKind` describes it.
    pub(crate) fn advance(&mut self, value: &Value<'_>) -> Option<u64> {
        match value {
            Value::Gauge(level) => Some(*level),
            Value::TimeGauge(time) => Some(time.as_nanos()),
            Value::Counter(count) => self.increase(*count),
            Value::TimeCounter(time) => self.increase(time.as_nanos()),
            Value::Distribution(times) => {
                let before = self.histogram.get_or_insert_default();
                let recent = times.since(before).quantile_per_mille(990);
                (**before).clone_from(times);
                recent.map(|time| time.as_nanos())
            }
        }
    }

    /// Returns the counter's increase since the previous sample, or `None` for the first sample and after a reset.
    fn increase(&mut self, count: u64) -> Option<u64> {
        count.checked_sub(self.count.replace(count)?)
    }
}

fn label(measurement: &Measurement<'_>) -> Text<LABEL_BYTES> {
    let first = measurement.labels.first();
    Text::truncated(first.map_or("", |(_, value)| value))
}

#[cfg(test)]
mod tests;
