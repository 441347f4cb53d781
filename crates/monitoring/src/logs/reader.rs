//! Answers a query from the chunks of one node.
//!
//! Limits: a reader has one stream open at a time, and a poll ends after `POLL_BYTES`.

use super::merge::LogPage;
use super::query::{LogQuery, service_of};
use super::record::{LogLine, LogOrigin, Record, RecordKind, decode_chunk};
use super::writer::LogSnapshot;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::ops::Range;
use core::task::{Poll, ready};
use rayos_history::{Chunk, ChunkStore, Cursor, Direction, StreamInfo, TimeRange};
use serde::{Deserialize, Serialize};

pub(super) const POLL_BYTES: u64 = 128 << 10;
/// What a line, a chunk and a stream cost a poll beside their bytes.
const LINE_COST: u64 = 128;
const CHUNK_COST: u64 = 256;
const STREAM_COST: u64 = 4 << 10;
const PROGRESS_BYTES: u64 = 4 << 20;
const GAP_NOTICE: &[u8] = b"[earlier lines were dropped]\n";
const UNREADABLE_NOTICE: &[u8] =
    b"[some lines cannot be read from the disk; see cluster overview]\n";

/// A part of a node's answer.
#[derive(Serialize, Deserialize)]
pub enum LogFrame {
    /// How many lines of a tail follow.
    Count(usize),
    Lines(Vec<LogLine>),
    /// This many more bytes have been searched.
    Progress(u64),
    /// All past lines have been sent.
    CaughtUp {
        is_persistent: bool,
    },
    /// Answers a request to delete, if there were any lines.
    Deleted,
    End,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReadState {
    /// Poll again in the next tick.
    Busy,
    /// Poll again after the store's next step.
    Waiting,
    Done,
}

/// A position in one stream.
struct StreamScan {
    stream: StreamInfo,
    cursor: Cursor,
    direction: Direction,
    range: TimeRange,
    /// The matching records of the current chunk, each with its unread part.
    records: VecDeque<(Record<Vec<u8>>, Range<usize>)>,
    /// That of the current chunk.
    boot: u64,
    /// Chunks are skipped until one is from this boot, because the clock of an earlier boot may have been ahead.
    first_boot: Option<u64>,
    /// The index that the next chunk has at most, unless chunks were evicted.
    next_index: u64,
    has_ended: bool,
}

impl StreamScan {
    fn new(stream: StreamInfo, range: TimeRange, direction: Direction) -> Self {
        let is_from_start = direction == Direction::Forward && range.since_ns <= stream.first_ns;
        Self {
            cursor: Cursor::new(&stream.name, range, direction),
            stream,
            direction,
            range,
            records: VecDeque::new(),
            boot: 0,
            first_boot: None,
            next_index: if is_from_start { 0 } else { u64::MAX },
            has_ended: false,
        }
    }

    /// Takes the next line of the current chunk.
    fn next_line(&mut self) -> Option<LogLine> {
        let (record, unread) = self.records.front_mut()?;
        let mut lines = record.bytes[unread.clone()].split_inclusive(|byte| *byte == b'\n');
        let (offset, bytes) = if self.direction == Direction::Forward {
            let bytes = lines.next()?;
            unread.start += bytes.len();
            (unread.start - bytes.len(), bytes)
        } else {
            let bytes = lines.next_back()?;
            unread.end -= bytes.len();
            (unread.end, bytes)
        };
        let line = LogLine {
            time_ns: record.time_ns.saturating_add(offset as u64),
            node: 0,
            service: service_of(&self.stream.name).into(),
            origin: record.origin,
            kind: record.kind,
            bytes: bytes.into(),
        };
        if unread.start == unread.end {
            self.records.pop_front();
        }
        Some(line)
    }
}

/// What becomes of the lines of the open stream.
enum Pass {
    Collect(LogPage),
    /// Looks backwards for the start of a tail that may not fit into memory.
    Count {
        lines: usize,
        since_ns: u64,
    },
    Send,
}

pub struct LogReader {
    query: LogQuery,
    start: Option<LogSnapshot>,
    end: LogSnapshot,
    streams: Vec<StreamInfo>,
    open: Option<(StreamScan, Pass)>,
    page: LogPage,
    /// Follows the last line.
    notice: Option<LogLine>,
    /// What this poll has found and has cost.
    lines: Vec<LogLine>,
    cost: u64,
    pub(super) searched_bytes: u64,
    reported_bytes: u64,
}

impl LogReader {
    /// Reads what was written before `end`, which must be stored. With `start`, it reads all lines after that.
    pub fn new(
        mut query: LogQuery,
        start: Option<LogSnapshot>,
        end: LogSnapshot,
        store: &ChunkStore,
    ) -> Self {
        query.text = query.text.to_lowercase();
        if let Some(start) = start {
            query.tail = None;
            query.row_bytes = None;
            query.range.since_ns = query.range.since_ns.max(start.earliest_ns(end));
            query.range.until_ns = query.range.until_ns.min(start.latest_ns(end));
        }

        let mut streams = query.source.streams(store);
        streams.retain(|it| {
            query.tail != Some(0)
                && query
                    .range
                    .overlaps(TimeRange::new(it.first_ns, it.last_ns))
        });

        Self {
            page: LogPage::new(&query),
            query,
            start,
            end,
            streams,
            open: None,
            notice: None,
            lines: Vec::new(),
            cost: 0,
            searched_bytes: 0,
            reported_bytes: 0,
        }
    }

    pub fn poll(&mut self, store: &mut ChunkStore, send: &mut dyn FnMut(LogFrame)) -> ReadState {
        self.cost = 0;
        let mut state = ReadState::Busy;
        while state == ReadState::Busy && self.cost < POLL_BYTES {
            state = self.advance(store, send);
        }
        if state == ReadState::Done && self.query.row_bytes.is_some() {
            self.lines = self.page.take_lines();
            send(LogFrame::Count(self.lines.len()));
        } else if state == ReadState::Done && self.start.is_none() {
            // A report has a warning instead, and a follower is told only once.
            self.lines.extend(self.notice.take());
        }
        if !self.lines.is_empty() {
            send(LogFrame::Lines(core::mem::take(&mut self.lines)));
        }
        if self.searched_bytes >= self.reported_bytes + PROGRESS_BYTES {
            send(LogFrame::Progress(
                self.searched_bytes - self.reported_bytes,
            ));
            self.reported_bytes = self.searched_bytes;
        }
        state
    }

    fn advance(&mut self, store: &mut ChunkStore, send: &mut dyn FnMut(LogFrame)) -> ReadState {
        let Some((mut scan, mut pass)) = self.open.take().or_else(|| self.open_stream()) else {
            return ReadState::Done;
        };
        let mut state = ReadState::Busy;
        while !scan.has_ended && state == ReadState::Busy && self.cost < POLL_BYTES {
            if let Some(line) = scan.next_line() {
                self.on_line(&mut scan, &mut pass, line);
            } else if self.read_chunk(&mut scan, store).is_pending() {
                state = ReadState::Waiting;
            }
        }
        match pass {
            _ if !scan.has_ended => self.open = Some((scan, pass)),
            Pass::Collect(page) => self.page.merge(page),
            Pass::Count { lines: 0, .. } | Pass::Send => {}
            Pass::Count { lines, since_ns } => {
                send(LogFrame::Count(lines));
                let range = TimeRange::new(since_ns, scan.range.until_ns);
                let mut forward = StreamScan::new(scan.stream, range, Direction::Forward);
                if self.query.tail == Some(lines) {
                    forward.first_boot = Some(scan.boot);
                }
                self.open = Some((forward, Pass::Send));
            }
        }
        state
    }

    fn open_stream(&mut self) -> Option<(StreamScan, Pass)> {
        let stream = self.streams.pop()?;
        self.cost += STREAM_COST;
        let pass = match (self.query.row_bytes, self.query.tail) {
            (Some(_), _) => Pass::Collect(LogPage::new(&self.query)),
            (None, Some(_)) => Pass::Count {
                lines: 0,
                since_ns: u64::MAX,
            },
            (None, None) => Pass::Send,
        };
        let direction = self
            .query
            .tail
            .map_or(Direction::Forward, |_| Direction::Backward);
        let range = self.page.narrow(self.query.range);
        Some((StreamScan::new(stream, range, direction), pass))
    }

    fn read_chunk(&mut self, scan: &mut StreamScan, store: &mut ChunkStore) -> Poll<()> {
        if let Some(chunk) = ready!(scan.cursor.poll_next(store)) {
            self.cost += CHUNK_COST + chunk.bytes.len() as u64;
            self.searched_bytes += chunk.bytes.len() as u64;
            self.on_chunk(scan, &chunk);
        } else {
            scan.has_ended = true;
        }
        if scan.cursor.has_gap() && self.notice.is_none() {
            self.notice = Some(LogLine {
                time_ns: self.end.time_ns,
                node: 0,
                service: service_of(&scan.stream.name).into(),
                origin: LogOrigin::default(),
                kind: RecordKind::Notice,
                bytes: UNREADABLE_NOTICE.into(),
            });
        }
        Poll::Ready(())
    }

    fn on_chunk(&self, scan: &mut StreamScan, chunk: &Chunk) {
        let Some((header, mut records)) = decode_chunk(&chunk.bytes) else {
            return;
        };

        let is_forward = scan.direction == Direction::Forward;
        let is_oldest = chunk.first_ns == scan.stream.first_ns;
        let follows_eviction =
            header.index > scan.next_index || (is_oldest && !is_forward && header.index > 0);
        if is_forward {
            scan.next_index = header.index.saturating_add(1);
        }

        let is_after = |it: LogSnapshot| header.boot == it.boot && header.epoch >= it.epoch;
        if is_after(self.end) {
            scan.has_ended = is_forward;
            return;
        }
        scan.first_boot.take_if(|boot| *boot == header.boot);
        if scan.first_boot.is_some() || !self.start.is_none_or(is_after) {
            return;
        }

        scan.boot = header.boot;
        if (header.follows_gap || follows_eviction)
            && let Some(&Record {
                time_ns, origin, ..
            }) = records.first()
        {
            records.insert(
                0,
                Record {
                    time_ns,
                    origin,
                    kind: RecordKind::Notice,
                    bytes: GAP_NOTICE,
                },
            );
        }

        if !is_forward {
            records.reverse();
        }
        for Record {
            time_ns,
            origin,
            kind,
            bytes,
        } in records
        {
            if self.query.has_writer(origin, kind) && self.query.has_text(bytes) {
                let record = Record {
                    time_ns,
                    origin,
                    kind,
                    bytes: bytes.to_vec(),
                };
                scan.records.push_back((record, 0..bytes.len()));
            }
        }
    }

    fn on_line(&mut self, scan: &mut StreamScan, pass: &mut Pass, line: LogLine) {
        self.cost += LINE_COST + line.bytes.len() as u64;
        if !scan.range.contains(line.time_ns) || !self.query.has_text(&line.bytes) {
            return;
        }
        match pass {
            Pass::Collect(page) => {
                page.push(line);
                scan.has_ended = page.is_full();
            }
            Pass::Count { lines, since_ns } => {
                *lines += 1;
                *since_ns = line.time_ns.min(*since_ns);
                scan.has_ended = self.query.tail == Some(*lines);
            }
            Pass::Send => self.lines.push(line),
        }
    }
}
