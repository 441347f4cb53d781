//! The recent output of a container or a virtual machine.
//!
//! A reader's cursor is an offset into all bytes that were ever written. A slow reader loses old ones, and delays nobody.

use crate::subsystem::{Failure, KernelContext, TaskContext};
use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::heap::{RESERVE_BYTES, can_allocate};
use rayos_editor::plain_text::PlainTextFilter;

/// The least output that is retained, which is enough for a few hundred lines.
const RETAINED_BYTES: usize = 16 << 10;
const RETAINED_BYTES_MAX: usize = 1 << 20;
/// A buffer has room for one header for this many bytes.
const BYTES_PER_HEADER: usize = 32;
const RECORD_BYTES_MAX: usize = 8 << 10;
/// The bytes that `visit_lines` scans for each requested line.
const LINE_BYTES: usize = 4 << 10;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OutputStream {
    Stdout,
    Stderr,
}

/// A line with its line feed, or a part of one.
pub struct LogRecord {
    pub stream: OutputStream,
    /// See `log_time_ns`.
    pub time_ns: u64,
    pub bytes: Vec<u8>,
    /// How much output between the cursor and this record was evicted.
    pub lost_bytes: u64,
}

/// Describes the bytes from the end of the previous header to `end`.
struct RecordHeader {
    end: u64,
    time_ns: u64,
    stream: OutputStream,
}

pub struct StdoutBuffer {
    bytes: VecDeque<u8>,
    headers: VecDeque<RecordHeader>,
    capacity: usize,
    pub total: u64,
}

/// Nanoseconds since 1970, or since the boot if the wall clock is not set.
pub(super) fn log_time_ns(cx: &KernelContext) -> u64 {
    let now = cx.now();
    cx.clock
        .at(now)
        .map_or(now.as_nanos(), |time| time.as_nanos())
}

/// Whether a buffer that can do without may take this much more of the heap.
pub(super) fn is_spare(bytes: usize) -> bool {
    can_allocate(bytes + RESERVE_BYTES as usize)
}

impl Default for StdoutBuffer {
    fn default() -> Self {
        Self::new(RETAINED_BYTES)
    }
}

impl StdoutBuffer {
    pub(super) fn new(capacity: usize) -> Self {
        Self {
            bytes: VecDeque::new(),
            headers: VecDeque::new(),
            // Both queues grow by doubling.
            capacity: 1 << capacity.clamp(RETAINED_BYTES, RETAINED_BYTES_MAX).ilog2(),
            total: 0,
        }
    }

    /// For output that has neither streams nor times, such as that of a serial line.
    pub fn append(&mut self, bytes: &[u8]) {
        self.record(OutputStream::Stdout, 0, bytes);
    }

    pub fn record(&mut self, stream: OutputStream, time_ns: u64, bytes: &[u8]) {
        if bytes.is_empty() {
            return;
        }
        // Typing must not take a header for each key.
        let extends_line = self.bytes.back() != Some(&b'\n') && !bytes.contains(&b'\n');
        self.push_bytes(bytes);
        self.total += bytes.len() as u64;
        let end = self.total;
        let alike = self.headers.back_mut().filter(|it| it.stream == stream);
        match alike {
            Some(last) if extends_line || last.time_ns == time_ns => last.end = end,
            _ => self.headers.push_back(RecordHeader {
                end,
                time_ns,
                stream,
            }),
        }
        self.evict();
    }

    /// Drops the oldest bytes first, so that the queue never takes more than `capacity`.
    fn push_bytes(&mut self, bytes: &[u8]) {
        let needed = self.bytes.len() + bytes.len();
        let mut size = needed.next_power_of_two().min(self.capacity);
        let assured = self.bytes.capacity().max(RETAINED_BYTES);
        if size > assured && !is_spare(size) {
            size = assured;
        }
        let newest = &bytes[bytes.len().saturating_sub(size)..];
        let excess = (self.bytes.len() + newest.len()).saturating_sub(size);
        self.bytes.drain(..excess);
        self.bytes.reserve_exact(size - self.bytes.len());
        self.bytes.extend(newest);
    }

    fn has_room_for_header(&self) -> bool {
        let count = self.headers.len();
        let assured = self
            .headers
            .capacity()
            .max(RETAINED_BYTES / BYTES_PER_HEADER);
        let has_memory = count < assured || is_spare(2 * count * size_of::<RecordHeader>());
        has_memory && count < self.capacity / BYTES_PER_HEADER
    }

    fn evict(&mut self) {
        let mut kept_bytes = self.bytes.len();
        while let Some(oldest) = self.headers.front() {
            let later_bytes = (self.total - oldest.end) as usize;
            if later_bytes < kept_bytes && self.has_room_for_header() {
                break;
            }
            kept_bytes = kept_bytes.min(later_bytes);
            self.headers.pop_front();
        }
        self.bytes.drain(..self.bytes.len() - kept_bytes);
    }

    pub(super) fn first_offset(&self) -> u64 {
        self.total - self.bytes.len() as u64
    }

    /// The offset of the last `RETAINED_BYTES`, which fit into a message to another node.
    pub(super) const fn recent_offset(&self) -> u64 {
        self.total.saturating_sub(RETAINED_BYTES as u64)
    }

    /// Returns the record at `cursor`, and advances that. A cursor starts at `tail_offset`, or at `total`.
    pub fn read_record(&self, cursor: &mut u64) -> Option<LogRecord> {
        let start = self.first_offset().max(*cursor);
        let header = self
            .headers
            .get(self.headers.partition_point(|it| it.end <= start))?;
        let length_max = RECORD_BYTES_MAX.min((header.end - start) as usize);
        let rest = self.bytes.range((start - self.first_offset()) as usize..);
        let line_feed = rest.take(length_max).position(|byte| *byte == b'\n');
        let lost_bytes = start - *cursor;
        Some(LogRecord {
            stream: header.stream,
            time_ns: header.time_ns,
            bytes: self.read_from(cursor, line_feed.map_or(length_max, |index| index + 1)),
            lost_bytes,
        })
    }

    /// Returns up to `max_bytes` from `offset`, and advances `offset`. Output that has been evicted is skipped.
    pub fn read_from(&self, offset: &mut u64, max_bytes: usize) -> Vec<u8> {
        let first = self.first_offset();
        let skipped = offset.saturating_sub(first) as usize;
        let new: Vec<u8> = self
            .bytes
            .iter()
            .skip(skipped)
            .take(max_bytes)
            .copied()
            .collect();
        *offset = (*offset).max(first) + new.len() as u64;
        new
    }

    /// Makes the output the answer of a command. A script gets an error rather than only the end of it.
    pub(super) fn report(&self, cx: &mut TaskContext) -> Result<(), Failure> {
        let warning = (self.total > RETAINED_BYTES as u64).then(|| {
            format!(
                "the command succeeded, but only the last {RETAINED_BYTES} of {} bytes of output were kept; use ssh NODE containers exec -i",
                self.total
            )
        });
        let is_piped = cx.pipe().is_ok();
        if is_piped && let Some(warning) = &warning {
            return Err(warning.clone().into());
        }
        cx.with_report(|report| {
            let mut text = report.text("");
            if let Some(warning) = warning {
                text.line(warning.as_str());
            }
            self.visit_lines(usize::MAX, |line| {
                text.line(line);
            });
        });
        Ok(())
    }

    /// Appends the end of the output to an error, which replaces all other output of a command.
    pub fn with_tail(&self, error: &str) -> String {
        const LINES: usize = 4;
        const BYTES: usize = 320;
        let mut tail = String::new();
        self.visit_lines(LINES, |line| tail.extend([" ", line.trim()]));
        let start = tail.floor_char_boundary(tail.len().saturating_sub(BYTES));
        match tail[start..].trim() {
            "" => error.into(),
            tail => [error, "; last output: ", tail].concat(),
        }
    }

    /// Offset at which the last `lines` lines start.
    pub fn tail_offset(&self, lines: usize) -> u64 {
        self.tail_offset_within(lines, usize::MAX)
    }

    fn tail_offset_within(&self, lines: usize, bytes_max: usize) -> u64 {
        let length = bytes_max.min(self.bytes.len());
        let backwards = self.bytes.iter().rev().take(length).enumerate();
        let mut ends = backwards.filter(|(back, byte)| *back == 0 || **byte == b'\n');
        self.total - ends.nth(lines).map_or(length, |(back, _)| back) as u64
    }

    /// Visits the last `count` lines, as plain text. Invalid UTF-8 becomes replacement characters.
    pub fn visit_lines(&self, count: usize, visit: impl FnMut(&str)) {
        if count > 0 {
            // The scheduler asks in every round, and the whole log may be one line.
            let bytes_max = count.saturating_mul(LINE_BYTES).max(RETAINED_BYTES);
            self.visit_lines_from(self.tail_offset_within(count, bytes_max), visit);
        }
    }

    pub(super) fn visit_lines_from(&self, mut offset: u64, mut visit: impl FnMut(&str)) {
        let is_truncated = match offset.saturating_sub(self.first_offset()) as usize {
            0 => self.first_offset() > 0,
            index => self.bytes.get(index - 1) != Some(&b'\n'),
        };
        let bytes = self.read_from(&mut offset, usize::MAX);
        let bytes = bytes.strip_suffix(b"\n").unwrap_or(&bytes);
        // If the output was truncated, skip the first line, which has lost its beginning.
        let all = bytes.split(|byte| *byte == b'\n');
        let is_first_left_out = is_truncated && all.clone().nth(1).is_some();
        let whole = all.skip(if is_first_left_out { 1 } else { 0 });
        for line in whole {
            let line = String::from_utf8_lossy(line);
            visit(&PlainTextFilter::default().filter(line.as_bytes()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_keep_their_bytes_stream_and_time() {
        let mut log = StdoutBuffer::default();
        log.record(OutputStream::Stdout, 1, b"a\n\xff\r\nb");
        log.record(OutputStream::Stderr, 2, b"c\n");
        let mut cursor = log.tail_offset(2);
        let records = core::iter::from_fn(|| log.read_record(&mut cursor));
        assert_eq!(
            Vec::from_iter(records.map(|it| (it.stream, it.time_ns, it.bytes))),
            [
                (OutputStream::Stdout, 1, b"\xff\r\n".to_vec()),
                (OutputStream::Stdout, 1, b"b".to_vec()),
                (OutputStream::Stderr, 2, b"c\n".to_vec()),
            ]
        );
    }

    #[test]
    fn a_slow_follower_is_told_how_much_it_has_lost() {
        for length in [1, 1000] {
            let mut log = StdoutBuffer::default();
            for time_ns in 0..1000 {
                log.record(OutputStream::Stdout, time_ns, &b"\n".repeat(length));
            }
            assert!(log.bytes.capacity() <= RETAINED_BYTES);
            let mut cursor = 0;
            let first = log.read_record(&mut cursor).unwrap();
            assert!(first.lost_bytes > 0);
            assert_eq!(first.time_ns, first.lost_bytes / length as u64);
            let rest = core::iter::from_fn(|| log.read_record(&mut cursor)).count();
            assert_eq!(first.lost_bytes as usize + 1 + rest, 1000 * length);
        }
    }

    #[test]
    fn a_report_reads_only_the_end_of_an_endless_line() {
        let mut log = StdoutBuffer::new(RETAINED_BYTES_MAX);
        log.append(&b"x".repeat(RETAINED_BYTES_MAX));
        let mut length = 0;
        log.visit_lines(4, |line| length += line.len());
        assert_eq!(length, RETAINED_BYTES);
    }

    #[test]
    fn log_lines_have_no_escape_sequences() {
        let mut output = StdoutBuffer::default();
        let mut lines = Vec::new();
        output.append(b"[\x1b[32m OK \x1b[0m] up\r\n\xff\n");
        output.visit_lines(2, |line| lines.push(String::from(line)));
        assert_eq!(lines, ["[ OK ] up", "\u{fffd}"]);
    }
}
