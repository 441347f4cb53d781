//! The recent output of a container or a virtual machine.
//!
//! The buffer serves consoles, error messages and crash reports. Older output is read from the log, which gets a copy.
//! A reader's cursor is an offset into all bytes that were ever written. A slow reader misses old output, and never
//! delays the writer.

use crate::subsystem::{Failure, KernelContext, TaskContext};
use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::heap::{RESERVE_BYTES, can_allocate};
use rayos_monitoring::logs::{LogHandle, LogOrigin, RecordKind};
use rayos_shell::plain_text::PlainTextFilter;

/// The output that is retained, which is enough for a few hundred lines.
const RETAINED_BYTES: usize = 16 << 10;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OutputStream {
    Stdout,
    Stderr,
}

#[derive(Default)]
pub struct StdoutBuffer {
    bytes: VecDeque<u8>,
    pub total: u64,
    pub(super) log: Option<LogHandle>,
    pub(super) origin: LogOrigin,
}

/// Nanoseconds since 1970, or since the boot if the wall clock is not set.
pub(super) fn log_time_ns(cx: &KernelContext) -> u64 {
    let now = cx.now();
    cx.clock
        .at(now)
        .map_or(now.as_nanos(), |time| time.as_nanos())
}

/// Whether the heap can spare `bytes` for an optional buffer without touching its reserve.
pub(super) fn is_spare(bytes: usize) -> bool {
    can_allocate(bytes + RESERVE_BYTES as usize)
}

impl StdoutBuffer {
    /// Appends output without copying it to the log, as for a VM's serial line.
    pub fn append(&mut self, bytes: &[u8]) {
        let newest = &bytes[bytes.len().saturating_sub(RETAINED_BYTES)..];
        self.bytes.retain_back(RETAINED_BYTES - newest.len());
        self.bytes.extend(newest);
        self.total += bytes.len() as u64;
    }

    pub fn record(&mut self, stream: OutputStream, time_ns: u64, bytes: &[u8]) {
        self.append(bytes);
        let kind = match stream {
            OutputStream::Stdout => RecordKind::Stdout,
            OutputStream::Stderr => RecordKind::Stderr,
        };
        if let Some(log) = &self.log {
            log.write(self.origin, kind, time_ns, bytes);
        }
    }

    fn first_offset(&self) -> u64 {
        self.total - self.bytes.len() as u64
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

    /// Writes the buffered output to a command's report. If the beginning was lost, a user gets a warning, but a script
    /// gets an error, so that it does not mistake the rest for the whole output.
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

    /// Returns `error` with the last lines of output appended. A command that fails shows nothing but its error.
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
    fn tail_offset(&self, lines: usize) -> u64 {
        let length = self.bytes.len();
        let backwards = self.bytes.iter().rev().enumerate();
        let mut ends = backwards.filter(|(back, byte)| *back == 0 || **byte == b'\n');
        self.total - ends.nth(lines).map_or(length, |(back, _)| back) as u64
    }

    /// Visits the last `count` lines, as plain text. Invalid UTF-8 becomes replacement characters.
    pub fn visit_lines(&self, count: usize, visit: impl FnMut(&str)) {
        if count > 0 {
            self.visit_lines_from(self.tail_offset(count), visit);
        }
    }

    fn visit_lines_from(&self, mut offset: u64, mut visit: impl FnMut(&str)) {
        let is_truncated = match offset.saturating_sub(self.first_offset()) as usize {
            0 => self.first_offset() > 0,
            index => self.bytes.get(index - 1) != Some(&b'\n'),
        };
        let bytes = self.read_from(&mut offset, usize::MAX);
        let bytes = bytes.trim_suffix(b"\n");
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
    fn log_lines_have_no_escape_sequences() {
        let mut output = StdoutBuffer::default();
        let mut lines = Vec::new();
        output.append(b"[\x1b[32m OK \x1b[0m] up\r\n\xff\n");
        output.visit_lines(2, |line| lines.push(String::from(line)));
        assert_eq!(lines, ["[ OK ] up", "\u{fffd}"]);
    }
}
