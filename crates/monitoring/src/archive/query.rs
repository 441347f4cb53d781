//! Reads the series of one subject from the archive of one node.
//!
//! Limits: `POINTS_MAX` rows of one tier, and the few finer ones that it lacks, for each group.

use super::row::{Row, sequence_of, visit_series};
use super::summary::{ALL_SLICES, Interval};
use super::writer::load_watermarks;
use super::{
    ArchiveHost, DAY, HOUR, Metric, NANOS_PER_SEC, NO_PROJECT_GROUP, NODE_GROUP, STREAM_PREFIX,
    SubjectKind, TIERS, TOTAL, group_of, stream_name,
};
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;
use rayos_base::sorted::SortedSet;
use rayos_base::time::Duration;
use rayos_history::{Chunk, Cursor, Direction, TimeRange};
use serde::{Deserialize, Serialize};

const POINTS_MAX: u64 = 500;
/// After this time, every node has taken its sample of a second.
const SETTLE_NS: u64 = 2 * NANOS_PER_SEC;
const COARSEST: usize = TIERS.len() - 1;
const _: () = assert!(Metric::ALL.len() <= u64::BITS as usize);

/// One node's answer: an encoded row for each point.
pub type NodeRows = Vec<Vec<u8>>;

#[derive(Clone, Serialize, Deserialize)]
pub struct MetricQuery {
    /// The groups to search; `None` for all projects.
    groups: Option<Vec<String>>,
    subject: String,
    /// A bit for each metric.
    metrics: u64,
    since_ns: u64,
    until_ns: u64,
    asked_ns: u64,
    tier: usize,
}

impl MetricQuery {
    /// Asks for the node's own metrics. A range without a start is an hour long.
    pub fn new(range: TimeRange, now_ns: u64) -> Self {
        let until_ns = match range.until_ns {
            // The history may be ahead of a clock that is not set.
            u64::MAX if range.since_ns > now_ns => {
                range.since_ns.saturating_add(DAY * NANOS_PER_SEC)
            }
            u64::MAX => now_ns,
            until_ns => until_ns,
        };
        let before = |secs: u64| until_ns.saturating_sub(secs * NANOS_PER_SEC);
        let since_ns = match range.since_ns {
            0 => before(HOUR),
            since_ns => since_ns.max(before(TIERS[COARSEST].retention_secs)),
        };

        let length_secs = until_ns.saturating_sub(since_ns) / NANOS_PER_SEC;
        let age_secs = now_ns.saturating_sub(since_ns) / NANOS_PER_SEC;
        let by_length = TIERS
            .iter()
            .position(|it| length_secs / it.step_secs + 2 <= POINTS_MAX);
        // If no tier is that old, the clock may be wrong.
        let by_age = TIERS.iter().position(|it| age_secs <= it.retention_secs);

        Self {
            groups: Some(vec![NODE_GROUP.into()]),
            subject: TOTAL.into(),
            metrics: u64::MAX,
            since_ns,
            until_ns,
            asked_ns: now_ns,
            tier: by_length.unwrap_or(COARSEST).max(by_age.unwrap_or(0)),
        }
    }

    /// Asks for the node's own metrics in the last `count` steps that are over. `step` is that of a tier.
    pub fn last_steps(count: usize, step: Duration, now_ns: u64) -> Self {
        let step_ns = step.as_nanos();
        let end_ns = now_ns - now_ns % step_ns;
        let tier = TIERS
            .iter()
            .position(|it| it.step_secs * NANOS_PER_SEC == step_ns);
        Self {
            since_ns: end_ns.saturating_sub(count as u64 * step_ns),
            until_ns: end_ns.saturating_sub(1),
            tier: tier.unwrap_or(COARSEST),
            ..Self::new(TimeRange::ALL, now_ns)
        }
    }

    /// Asks for a service, a volume or a route instead, in any project.
    pub fn select_subject(&mut self, kind: SubjectKind, name: &str) {
        self.groups = None;
        self.subject = name.into();
        for metric in Metric::ALL.into_iter().filter(|it| it.kind() != kind) {
            self.metrics &= !(1 << metric as u8);
        }
    }

    /// Limits the search for a selected subject. Without one, asks for the totals of a project.
    pub fn select_projects(&mut self, projects: Vec<String>) {
        self.groups = Some(projects);
    }

    /// Searches only where a `Source` with this project is recorded.
    pub fn select_owner(&mut self, project: Option<&str>) {
        self.select_projects(vec![project.unwrap_or(NO_PROJECT_GROUP).into()]);
    }

    pub const fn select_metric(&mut self, metric: Metric) {
        self.metrics &= 1 << metric as u8;
    }

    pub const fn includes(&self, metric: Metric) -> bool {
        self.metrics & (1 << metric as u8) != 0
    }

    // The fields may come from another node.
    fn tier(&self) -> usize {
        self.tier.min(COARSEST)
    }

    pub(super) fn step_ns(&self) -> u64 {
        TIERS[self.tier()].step_secs * NANOS_PER_SEC
    }

    pub(super) fn start_ns(&self) -> u64 {
        self.since_ns - self.since_ns % self.step_ns()
    }

    pub(super) fn point_count(&self) -> usize {
        (self.index_of(self.until_ns) + 1).min(POINTS_MAX as usize)
    }

    /// The slices of a point, without those that some nodes may not have measured yet.
    pub(super) fn settled_slices(&self, index: usize) -> u64 {
        let start_ns = self.time_of(index);
        // The history may be ahead of a clock that is not set.
        if start_ns > self.asked_ns {
            return ALL_SLICES;
        }
        let settled = TimeRange::new(0, self.asked_ns.saturating_sub(SETTLE_NS));
        Interval::containing(start_ns, TIERS[self.tier()].step_secs).slices_in(settled)
    }

    fn index_of(&self, unix_ns: u64) -> usize {
        (unix_ns.saturating_sub(self.start_ns()) / self.step_ns()) as usize
    }

    fn time_of(&self, index: usize) -> u64 {
        self.start_ns()
            .saturating_add(index as u64 * self.step_ns())
    }
}

pub async fn read_rows(host: &mut dyn ArchiveHost, query: &MetricQuery) -> NodeRows {
    let mut groups = SortedSet::<String>::new();
    host.access(&mut |archive, store| {
        archive.follow_store(store);
        groups.extend(archive.groups.keys().cloned());
        for stream in store.list(STREAM_PREFIX) {
            groups.insert(group_of(&stream.name).into());
        }
    });
    groups.retain(|group| match &query.groups {
        Some(selected) => selected.contains(group),
        None => group != NODE_GROUP,
    });

    let step_secs = TIERS[query.tier()].step_secs;
    let count = query.point_count();
    let mut scan = Scan {
        query,
        range: TimeRange::new(query.start_ns(), query.time_of(count) - 1),
        rows: (0..count)
            .map(|index| Row::new(query.time_of(index), step_secs))
            .collect(),
    };

    for group in &groups {
        scan.read_group(host, group).await;
        scan.read_trimmed(host, group).await;
    }

    scan.rows
        .into_iter()
        .map(|row| row.to_chunk(0).bytes)
        .collect()
}

struct Scan<'a> {
    query: &'a MetricQuery,
    range: TimeRange,
    /// One for each point.
    rows: Vec<Row>,
}

impl Scan<'_> {
    /// Reads the query's tier, and what has not reached it yet.
    async fn read_group(&mut self, host: &mut dyn ArchiveHost, name: &str) {
        let range = self.range;
        // Rows move on to other tiers during the scan. These numbers say where each was at its start.
        let watermarks = load_watermarks(host, name).await;
        host.access(&mut |archive, _| {
            let Some(group) = archive.groups.get(name) else {
                return;
            };
            for row in group.unwritten.iter().chain(&group.open) {
                self.add(&row.to_chunk(0), 0, range);
            }
        });

        let last_tier = self.query.tier();
        for tier in 0..=last_tier {
            let consolidated = if tier < last_tier {
                watermarks[tier + 1]
            } else {
                0
            };
            if consolidated == watermarks[tier] {
                continue;
            }

            let mut cursor = Cursor::new(&stream_name(name, tier), range, Direction::Backward);
            while let Some(chunk) = host.next_chunk(&mut cursor).await {
                let sequence = sequence_of(&chunk).unwrap_or(0);
                if sequence <= consolidated {
                    break;
                }
                if sequence <= watermarks[tier] {
                    self.add(&chunk, tier, range);
                }
            }
        }
    }

    /// Fills in from coarser tiers what a full store has taken from the start of the query's tier.
    async fn read_trimmed(&mut self, host: &mut dyn ArchiveHost, group: &str) {
        let mut missing = self.range;
        for tier in self.query.tier()..TIERS.len() {
            let stream = stream_name(group, tier);
            if tier > self.query.tier() {
                let mut cursor = Cursor::new(&stream, missing, Direction::Forward);
                while let Some(chunk) = host.next_chunk(&mut cursor).await {
                    self.add(&chunk, tier, missing);
                }
            }
            let mut first_ns = u64::MAX;
            host.access(&mut |_, store| {
                first_ns = store
                    .list(&stream)
                    .first()
                    .map_or(u64::MAX, |it| it.first_ns)
            });
            if first_ns <= missing.since_ns {
                return;
            }
            missing.until_ns = missing.until_ns.min(first_ns - 1);
        }
    }

    /// Adds a row to the points that it overlaps within `range`.
    fn add(&mut self, chunk: &Chunk, tier: usize, range: TimeRange) {
        let query = self.query;
        let from = Interval::containing(chunk.first_ns, TIERS[tier].step_secs);
        let first = query.index_of(chunk.first_ns);
        let last = query.index_of(chunk.last_ns.min(range.until_ns));
        let rows = self.rows.get_mut(first..=last).unwrap_or_default();
        visit_series(&chunk.bytes, &mut |subject, metric, summary| {
            if subject != query.subject || !query.includes(metric) {
                return;
            }
            for row in rows.iter_mut() {
                if let Some(summary) = summary.resample(from, row.interval) {
                    row.add(TOTAL, metric, summary);
                }
            }
        });
    }
}
