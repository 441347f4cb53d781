//! A year of metrics at falling resolution, as in RRDtool.
//!
//! The series of a project are a group, with one stream of rows for each tier. Only the open row of the finest tier is
//! in memory. Every other row is made from the stream of the tier before it, so a boot recovers as normal life works.
//!
//! Limits: `PROJECT_SERIES_MAX`, and the store's budget for metrics.
//! Invariant: the sequence numbers of a stream grow whatever the clock does, and a row has that of the last finer row in
//! it. So each sample counts once. One interval may have several rows.

mod chart;
mod metric;
mod query;
mod row;
mod summary;
mod writer;

pub use chart::{Chart, ChartSeries};
pub use metric::{Metric, MetricUnit, SubjectKind};
pub use query::{MetricQuery, NodeRows, read_rows};
pub use summary::Point;
pub use writer::write_rows;

use crate::history::Baseline;
use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::String;
use rayos_base::crc32::crc32;
use rayos_base::measurement::{Measurement, Value};
use rayos_base::metric::Usage;
use rayos_base::sorted::SortedMap;
use rayos_base::task::LocalBoxFuture;
use rayos_base::time::Instant;
use rayos_history::{Chunk, ChunkStore, Cursor, TimeRange};
use row::Row;
use summary::Interval;

limits! {
    /// The maximum number of series that a node records for one project. Further ones count only in its totals.
    PROJECT_SERIES_MAX = 640;
}

/// The subject that stands for a whole project or node.
pub const TOTAL: &str = "";
const STREAM_PREFIX: &str = "metrics/";
/// No project's name begins with a hyphen.
const NODE_GROUP: &str = "-node";
pub const NO_PROJECT_GROUP: &str = "-other";

/// The rows of a group that wait while the store is being mounted, or is slow.
const UNWRITTEN_ROWS_MAX: usize = 6;
const NANOS_PER_SEC: u64 = 1_000_000_000;
const HOUR: u64 = 3600;
const DAY: u64 = 24 * HOUR;

struct Tier {
    /// A multiple of the step before it.
    step_secs: u64,
    retention_secs: u64,
}

/// The last has the fewest rows, and a full store trims the largest stream, so the year goes last.
#[rustfmt::skip]
const TIERS: [Tier; 6] = [
    Tier { step_secs: 10, retention_secs: 3 * HOUR },
    Tier { step_secs: 60, retention_secs: 2 * DAY },
    Tier { step_secs: 300, retention_secs: 7 * DAY },
    Tier { step_secs: 1800, retention_secs: 31 * DAY },
    Tier { step_secs: 3 * HOUR, retention_secs: 92 * DAY },
    Tier { step_secs: DAY, retention_secs: 400 * DAY },
];

/// For each tier, the highest sequence number that it or a coarser one has.
type Watermarks = [u64; TIERS.len()];

/// Gives a task access to the archive and to its store.
pub trait ArchiveHost {
    fn access(&mut self, work: &mut dyn FnMut(&mut MetricArchive, &mut ChunkStore));
    fn next_chunk<'a>(&'a mut self, cursor: &'a mut Cursor) -> LocalBoxFuture<'a, Option<Chunk>>;
}

/// Where values come from, and what they count for.
#[derive(Clone, Copy)]
pub struct Source<'a> {
    pub project: Option<&'a str>,
    /// A service, a volume, a route, or `TOTAL`.
    pub subject: &'a str,
    /// What has the counters, such as a replica.
    pub instance: &'a str,
}

#[derive(Default)]
struct Group {
    open: Option<Row>,
    unwritten: VecDeque<Row>,
    /// `None` until they have been read from the store.
    watermarks: Option<Watermarks>,
    /// By the checksum of an instance, and the number of a metric.
    baselines: SortedMap<(u32, u8), TimedBaseline>,
}

#[derive(Default)]
struct TimedBaseline {
    baseline: Baseline,
    at: Instant,
}

#[derive(Default)]
pub struct MetricArchive {
    groups: SortedMap<String, Group>,
    /// The time of the latest sample.
    now: Instant,
    unix_ns: u64,
    /// A late sample also stands for the seconds that it has skipped, from this time on.
    since_ns: u64,
    /// When the coarser tiers were last brought up to date.
    consolidated_ns: Option<u64>,
    /// Whether the watermarks are those of a disk.
    is_mounted: bool,
    is_write_due: bool,
    is_flush_due: bool,
    is_dropping_rows: bool,
    refused: u64,
}

impl MetricArchive {
    pub fn begin_sample(&mut self, now: Instant, unix_ns: u64) {
        let late_ns = now.since(self.now).as_nanos().saturating_sub(NANOS_PER_SEC);
        self.since_ns = unix_ns.saturating_sub(late_ns);
        if !is_same_step(0, self.unix_ns, unix_ns) {
            // A second that one node lacks would be a dip in the sum of all.
            for row in self.groups.values_mut().filter_map(|it| it.open.as_mut()) {
                row.extend_last_sample(TimeRange::new(self.since_ns, unix_ns));
            }
            self.close_rows();
        }
        self.now = now;
        self.unix_ns = unix_ns;
    }

    /// Records a measurement if it is one of the node's metrics.
    pub fn record_node(&mut self, measurement: &Measurement<'_>) {
        let Some(metric) = metric::metric_named(measurement.name) else {
            return;
        };
        let is_loopback = measurement.labels.contains(&("interface", "lo"));
        if metric.kind() != SubjectKind::Node || is_loopback {
            return;
        }
        let source = Source {
            project: Some(NODE_GROUP),
            subject: TOTAL,
            instance: measurement.labels.first().map_or("", |(_, value)| value),
        };
        self.record(source, metric, measurement.value);
    }

    /// Adds a value to its subject, and to the total of its project.
    pub fn record(&mut self, source: Source<'_>, metric: Metric, value: Value<'_>) {
        let name = source.project.unwrap_or(NO_PROJECT_GROUP);
        let group = match self.groups.get_mut(name) {
            Some(group) => group,
            None => self.groups.entry(name.into()).or_default(),
        };
        let Some(stored) = group.convert(self.now, source.instance, metric, value) else {
            return;
        };
        let row = group
            .open
            .get_or_insert_with(|| Row::new(self.unix_ns, TIERS[0].step_secs));
        let mut add_to = |subject: &str| match row.series(subject, metric) {
            Some(series) => {
                series.pending = Some(metric.aggregate(series.pending.unwrap_or(0), stored))
            }
            None => self.refused += 1,
        };
        add_to(TOTAL);
        if source.subject != TOTAL {
            add_to(source.subject);
        }
    }

    pub fn end_sample(&mut self) {
        let sample = TimeRange::new(self.since_ns, self.unix_ns);
        for row in self.groups.values_mut().filter_map(|it| it.open.as_mut()) {
            row.end_sample(sample);
        }
    }

    /// Has the next `write_rows` make all samples so far durable.
    pub fn request_flush(&mut self) {
        self.close_rows();
        self.is_flush_due = true;
    }

    fn close_rows(&mut self) {
        self.is_dropping_rows = false;
        for group in self.groups.values_mut() {
            group.baselines.retain(|_, it| it.at == self.now);
            group.unwritten.extend(group.open.take());
            if group.unwritten.len() > UNWRITTEN_ROWS_MAX {
                group.unwritten.pop_front();
                self.is_dropping_rows = true;
            }
            self.is_write_due = true;
        }
    }

    /// Whether `write_rows` has work.
    pub const fn is_write_due(&self) -> bool {
        self.is_write_due
    }

    pub const fn is_dropping_rows(&self) -> bool {
        self.is_dropping_rows
    }

    pub fn usage(&self) -> Usage {
        let rows = self.groups.values().filter_map(|it| it.open.as_ref());
        let largest = rows.map(|it| it.series_count).max().unwrap_or(0);
        usage!(PROJECT_SERIES_MAX, used: largest.min(PROJECT_SERIES_MAX), refused: self.refused)
    }
}

impl Group {
    /// Returns the number to store. The first sample of a counter has none.
    fn convert(
        &mut self,
        now: Instant,
        instance: &str,
        metric: Metric,
        value: Value<'_>,
    ) -> Option<u64> {
        if let Value::Gauge(level) = value {
            return Some(metric.unit().to_stored(level, NANOS_PER_SEC));
        }
        let key = (crc32(instance.as_bytes()), metric as u8);
        let last = self.baselines.entry(key).or_default();
        let elapsed = now.since(last.at);
        last.at = now;
        let amount = last.baseline.advance(&value)?;
        Some(metric.unit().to_stored(amount, elapsed.as_nanos()))
    }
}

fn is_same_step(tier: usize, first_ns: u64, second_ns: u64) -> bool {
    let step_secs = TIERS[tier].step_secs;
    Interval::containing(first_ns, step_secs) == Interval::containing(second_ns, step_secs)
}

fn stream_name(group: &str, tier: usize) -> String {
    format!("{STREAM_PREFIX}{group}/{}s", TIERS[tier].step_secs)
}

fn group_of(stream: &str) -> &str {
    stream.split('/').nth(1).unwrap_or_default()
}

#[cfg(test)]
mod tests;
