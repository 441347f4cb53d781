//! Merges the lines of several streams, and of several nodes, by time.
//!
//! Invariant: the lines of one stream keep their order, even if the clock was set back between them.

use super::query::LogQuery;
use super::reader::LogFrame;
use super::record::LogLine;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use rayos_base::limits::REPORT_TEXT_BYTES;
use rayos_history::TimeRange;

const PAGE_BYTES: usize = REPORT_TEXT_BYTES - (4 << 10);
/// A report shows a tab or an invalid byte as at most this many bytes.
const EXPANSION_MAX: usize = 4;

/// The first lines or the tail that fit into a report, and one line more, which shows that there are others.
pub struct LogPage {
    /// Those of a tail are in reverse order.
    lines: Vec<LogLine>,
    bytes: usize,
    tail: Option<usize>,
    row_bytes: usize,
}

impl LogPage {
    pub(super) fn new(query: &LogQuery) -> Self {
        Self {
            lines: Vec::new(),
            bytes: 0,
            tail: query.tail,
            row_bytes: query.row_bytes.unwrap_or(0),
        }
    }

    /// Returns the lines that fit, with their parts joined, and the time of the nearest one that does not.
    pub fn cut(query: &LogQuery, mut lines: Vec<LogLine>) -> (Vec<LogLine>, Option<u64>) {
        let mut page = Self::new(query);
        if query.tail.is_some() {
            lines.reverse();
        }
        for line in lines {
            if !page.is_full() {
                page.push(line);
            }
        }
        let is_overfull = page.bytes > PAGE_BYTES;
        let next_ns = page.lines.pop_if(|_| is_overfull).map(|it| it.time_ns);
        let mut joined: Vec<LogLine> = Vec::new();
        for line in page.take_lines() {
            match joined.last_mut() {
                Some(last) if query.text.is_empty() && last.is_continued_by(&line) => {
                    last.bytes.extend(line.bytes)
                }
                _ => joined.push(line),
            }
        }
        (joined, next_ns)
    }

    pub(super) fn is_full(&self) -> bool {
        self.bytes > PAGE_BYTES || self.tail == Some(self.lines.len())
    }

    pub(super) fn push(&mut self, line: LogLine) {
        let tabs = line.bytes.iter().filter(|byte| **byte == b'\t').count();
        let invalid: usize = line.bytes.utf8_chunks().map(|it| it.invalid().len()).sum();
        self.bytes += self.row_bytes + line.bytes.len() + (tabs + invalid) * (EXPANSION_MAX - 1);
        self.lines.push(line);
    }

    pub(super) fn merge(&mut self, other: Self) {
        if other.lines.is_empty() {
            return;
        }
        let mut left = VecDeque::from(core::mem::take(&mut self.lines));
        let mut right = VecDeque::from(other.lines);
        self.bytes = 0;
        while !self.is_full() {
            let is_left_next = match (left.front(), right.front()) {
                (Some(left), Some(right)) if self.tail.is_some() => left.time_ns > right.time_ns,
                (Some(left), Some(right)) => left.time_ns <= right.time_ns,
                (left, _) => left.is_some(),
            };
            let side = if is_left_next { &mut left } else { &mut right };
            let Some(line) = side.pop_front() else {
                return;
            };
            self.push(line);
        }
    }

    /// Leaves out the times whose lines can no longer get into the page.
    pub(super) fn narrow(&self, range: TimeRange) -> TimeRange {
        match self.lines.last().filter(|_| self.is_full()) {
            Some(last) if self.tail.is_some() => TimeRange::new(last.time_ns, range.until_ns),
            Some(last) => TimeRange::new(range.since_ns, last.time_ns),
            None => range,
        }
    }

    /// Oldest first.
    pub(super) fn take_lines(&mut self) -> Vec<LogLine> {
        if self.tail.is_some() {
            self.lines.reverse();
        }
        core::mem::take(&mut self.lines)
    }
}

struct NodeLines {
    node: u8,
    lines: VecDeque<LogLine>,
    /// Whether it may still send past lines, for which the others wait.
    is_awaited: bool,
}

/// The answers of the nodes to one query. Past lines come in the order of time, and later ones as they arrive.
#[derive(Default)]
pub struct LogMerge {
    nodes: Vec<NodeLines>,
    tail: Option<usize>,
    /// The lines in the tails of all nodes, less those that were skipped.
    tail_lines: usize,
    pub searched_bytes: u64,
    /// The nodes that keep their logs only in memory.
    pub volatile_nodes: Vec<u8>,
}

impl LogMerge {
    pub fn new(tail: Option<usize>) -> Self {
        Self {
            tail,
            ..Self::default()
        }
    }

    /// The other methods know a node by the number of those that were added before it.
    pub fn add_node(&mut self, node: u8) {
        self.nodes.push(NodeLines {
            node,
            lines: VecDeque::new(),
            is_awaited: true,
        });
    }

    pub fn needs_frame(&self, index: usize) -> bool {
        self.nodes[index].lines.is_empty()
    }

    pub fn on_frame(&mut self, index: usize, frame: LogFrame) {
        let source = &mut self.nodes[index];
        match frame {
            LogFrame::Count(lines) => self.tail_lines = self.tail_lines.saturating_add(lines),
            LogFrame::Lines(lines) => source.lines.extend(lines),
            LogFrame::Progress(bytes) => {
                self.searched_bytes = self.searched_bytes.saturating_add(bytes)
            }
            LogFrame::CaughtUp { is_persistent } => {
                if source.is_awaited && !is_persistent {
                    self.volatile_nodes.push(source.node);
                }
                source.is_awaited = false;
            }
            LogFrame::Deleted | LogFrame::End => source.is_awaited = false,
        }
    }

    /// Returns `None` if it needs a frame first, or has no lines.
    pub fn next_line(&mut self) -> Option<LogLine> {
        while !self
            .nodes
            .iter()
            .any(|it| it.is_awaited && it.lines.is_empty())
        {
            let ready = self.nodes.iter_mut().filter(|it| !it.lines.is_empty());
            let source = ready.min_by_key(|it| (!it.is_awaited, it.lines[0].time_ns))?;
            let mut line = source.lines.pop_front()?;
            let is_surplus = source.is_awaited && self.tail.is_some_and(|it| self.tail_lines > it);
            if !is_surplus {
                line.node = source.node;
                return Some(line);
            }
            self.tail_lines -= 1;
        }
        None
    }
}
