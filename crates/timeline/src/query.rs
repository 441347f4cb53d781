//! Finds the newest events in a node's streams, and merges those of all nodes.

use crate::event::STREAM_PREFIX;
use crate::{EventKind, TimelineRecord};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::task::{Poll, ready};
use rayos_base::limits::REPORT_TEXT_BYTES;
use rayos_base::report::Report;
use rayos_base::wall_time::WallTime;
use rayos_history::{Chunk, ChunkStore, Cursor, Direction, TimeRange};
use serde::{Deserialize, Serialize};

/// So many rows fit into the cells of a report.
pub const QUERY_COUNT_MAX: usize = 400;
/// More than the time and the kind of a row take as text.
const ROW_OVERHEAD_BYTES: usize = 48;
/// Leaves room for the other tables.
const ROWS_BYTES_MAX: usize = REPORT_TEXT_BYTES - 1024;
const NANOS_PER_SECOND: u64 = 1_000_000_000;
/// A clock that is behind by less than this hides nothing.
const FAR_FUTURE_NS: u64 = 366 * 24 * 3600 * NANOS_PER_SECOND;

#[derive(Serialize, Deserialize)]
pub enum TimelineRequest {
    Push(Vec<TimelineRecord>),
    Query(TimelineQuery),
}

impl TimelineRequest {
    pub fn encode(&self) -> Vec<u8> {
        postcard::to_vec(self).unwrap_or_default()
    }

    pub fn decode(bytes: &[u8]) -> Option<Self> {
        postcard::from_bytes(bytes).ok()
    }
}

#[derive(Clone, Serialize, Deserialize)]
pub struct TimelineQuery {
    pub since_ns: u64,
    pub until_ns: u64,
    pub count: usize,
    pub kinds: Vec<EventKind>,
    /// `None` also selects the events outside of projects.
    pub projects: Option<Vec<String>>,
    pub subject: Option<String>,
    /// Selects the events that this node has recorded, and those that mention it.
    pub node: Option<u8>,
    /// Whether `subject` is known not to be a service of Docker Compose.
    pub is_subject_exact: bool,
}

impl TimelineQuery {
    pub fn new(range: TimeRange, count: usize) -> Self {
        Self {
            since_ns: range.since_ns,
            until_ns: range.until_ns,
            count,
            kinds: EventKind::ALL.into(),
            projects: None,
            subject: None,
            node: None,
            is_subject_exact: false,
        }
    }

    /// Ends an open range before the events of a clock that was years ahead, which would always be the newest.
    /// Returns the new end.
    pub fn exclude_far_future(&mut self, now_ns: u64) -> Option<WallTime> {
        let end_ns = now_ns.saturating_add(FAR_FUTURE_NS);
        let is_clock_set = now_ns >= WallTime::EARLIEST_PLAUSIBLE.as_nanos();
        // A user may copy the end from an earlier answer, so any start in the future asks for those events.
        if !is_clock_set || self.until_ns != u64::MAX || self.since_ns > now_ns {
            return None;
        }
        self.until_ns = end_ns;
        Some(WallTime::from_nanos(end_ns))
    }

    fn selects_project(&self, project: Option<&str>) -> bool {
        let Some(projects) = &self.projects else {
            return true;
        };
        projects.iter().any(|it| Some(it.as_str()) == project)
    }

    fn selects_stream(&self, name: &str) -> bool {
        self.selects_project(name.split('/').nth(1))
            && self
                .kinds
                .iter()
                .any(|it| name.ends_with(it.stream_suffix()))
    }

    fn selects(&self, record: &TimelineRecord) -> bool {
        let event = &record.event;
        let may_be_compose = !self.is_subject_exact && event.project.is_some();
        let is_about = |name: &String| {
            event.subject == *name || (may_be_compose && is_container_of(&event.subject, name))
        };
        (self.since_ns..=self.until_ns).contains(&record.unix_ns)
            && self.kinds.contains(&event.kind)
            && self.selects_project(event.project.as_deref())
            && self.subject.as_ref().is_none_or(is_about)
            && self
                .node
                .is_none_or(|it| it == record.node || mentions_node(&event.text, it))
    }
}

fn mentions_node(text: &str, node: u8) -> bool {
    let name = format!("node {node}");
    let mut tails = text.split(name.as_str()).skip(1);
    tails.any(|tail| !tail.starts_with(|it: char| it.is_ascii_digit()))
}

/// The newest records that a query selects, and one more, which tells where the next page begins.
pub struct TimelinePage {
    query: TimelineQuery,
    /// Oldest first.
    records: Vec<TimelineRecord>,
}

impl TimelinePage {
    pub fn new(mut query: TimelineQuery) -> Self {
        query.count = query.count.min(QUERY_COUNT_MAX);
        Self {
            query,
            records: Vec::new(),
        }
    }

    fn add(&mut self, record: TimelineRecord) {
        if !self.query.selects(&record) {
            return;
        }
        if let Some(index) = self
            .records
            .iter()
            .position(|it| it.is_duplicate_of(&record))
        {
            if self.records[index].unix_ns <= record.unix_ns {
                return;
            }
            self.records.remove(index);
        }
        let index = self
            .records
            .partition_point(|it| it.unix_ns <= record.unix_ns);
        self.records.insert(index, record);
        if self.records.len() > self.query.count + 1 {
            self.records.remove(0);
        }
        if self.records.len() > self.query.count {
            self.query.since_ns = self.records[0].unix_ns;
        }
    }

    /// Adds what [`TimelineScan::answer`] has returned on some node. Returns `None` if that is malformed.
    pub fn merge(&mut self, answer: &[u8]) -> Option<()> {
        for record in postcard::from_bytes::<Vec<TimelineRecord>>(answer).ok()? {
            self.add(record);
        }
        Some(())
    }

    /// The newest records that were asked for and fit into a report, oldest first.
    pub fn records(&self) -> &[TimelineRecord] {
        let mut bytes = 0;
        let newest = self.records.iter().rev().take(self.query.count);
        let fitting = newest.take_while(|record| {
            bytes += record.encode().len() + ROW_OVERHEAD_BYTES;
            bytes <= ROWS_BYTES_MAX
        });
        &self.records[self.records.len() - fitting.count()..]
    }

    /// The value of `--until` for the next page, if there is one.
    pub(crate) fn next_until(&self) -> Option<String> {
        let ns = self.records.iter().nth_back(self.records().len())?.unix_ns;
        Some(format!(
            "{}.{:09}",
            ns / NANOS_PER_SECOND,
            ns % NANOS_PER_SECOND
        ))
    }

    pub fn report(&self, report: &mut Report) {
        let mut table = report.table("events", columns![time node kind project subject user text]);
        for TimelineRecord {
            unix_ns,
            node,
            event,
        } in self.records()
        {
            table.row(cells! {
                time_text(*unix_ns).as_str(), *node, event.kind.name(),
                event.project.as_deref().unwrap_or_default(), event.subject.as_str(), event.user.as_deref().unwrap_or_default(), event.text.as_str()
            });
        }
        if let Some(until) = self.next_until() {
            let mut fields = report.fields("more");
            fields.text("until", &until);
            fields.text(
                "hint",
                "there are older events; repeat the command with this --until",
            );
        }
    }
}

/// RFC 3339 with milliseconds.
fn time_text(unix_ns: u64) -> String {
    let whole = WallTime::from_nanos(unix_ns).text();
    let millis = unix_ns % NANOS_PER_SECOND / 1_000_000;
    format!("{}.{millis:03}Z", whole.as_str().trim_end_matches('Z'))
}

/// Answers a query from one node's streams.
pub struct TimelineScan {
    own_node: u8,
    page: TimelinePage,
    /// The last one is being read.
    streams: Vec<String>,
    cursor: Option<Cursor>,
    is_second_pass: bool,
}

impl TimelineScan {
    pub fn new(query: TimelineQuery, own_node: u8, store: &ChunkStore) -> Self {
        let names = store.list(STREAM_PREFIX).into_iter().map(|it| it.name);
        Self {
            own_node,
            streams: names.filter(|it| query.selects_stream(it)).collect(),
            page: TimelinePage::new(query),
            cursor: None,
            is_second_pass: false,
        }
    }

    /// Reads as much as the store allows in this tick.
    pub fn poll(&mut self, store: &mut ChunkStore) -> Poll<()> {
        while let Some(cursor) = self.cursor() {
            let chunk = ready!(cursor.poll_next(store));
            self.on_chunk(chunk);
        }
        Poll::Ready(())
    }

    /// Returns where to read next, or `None` when the answer is complete.
    fn cursor(&mut self) -> Option<&mut Cursor> {
        let stream = self.streams.last()?;
        let range = TimeRange::new(self.page.query.since_ns, self.page.query.until_ns);
        Some(
            self.cursor
                .get_or_insert_with(|| Cursor::new(stream, range, Direction::Backward)),
        )
    }

    fn on_chunk(&mut self, chunk: Option<Chunk>) {
        let Some(chunk) = chunk else {
            self.streams.pop();
            self.cursor = None;
            self.is_second_pass = false;
            return;
        };
        // The page is full. Late pushes and steps of the clock can have put newer records further back, so the scan
        // cannot end here, but a cursor with the narrower range skips the rest without reading it.
        if chunk.last_ns < self.page.query.since_ns && !self.is_second_pass {
            self.cursor = None;
            self.is_second_pass = true;
        } else if let Some(record) = TimelineRecord::decode(&chunk.bytes) {
            self.page.add(record.numbered(self.own_node));
        }
    }

    pub fn answer(&self) -> Vec<u8> {
        postcard::to_vec(&self.page.records).unwrap_or_default()
    }
}

/// Docker Compose makes each container a service of its own, named `SERVICE-NUMBER`.
fn is_container_of(subject: &str, service: &str) -> bool {
    let numbered = subject.rsplit_once('-');
    numbered.is_some_and(|(name, number)| name == service && number.parse::<u16>().is_ok())
}
