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

    /// Visits the last `count` lines, as plain text. Invalid UTF-8 becomes replacement characters.
    pub fn visit_lines(&self, count: usize, mut visit: impl FnMut(&str)) {
        let bytes = self.read_from(&mut 0, usize::MAX);
        let lines = bytes.trim_suffix(b"\n").split(|byte| *byte == b'\n');
        let line_count = lines.clone().count();

        let mut first = line_count.saturating_sub(count);
        // If the output was truncated, skip the first line, which has lost its beginning.
        if self.first_offset() > 0 && line_count > 1 {
            first = first.max(1);
        }

        for line in lines.skip(first) {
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

    #[test]
    fn a_line_that_has_lost_its_beginning_is_shown_only_if_it_is_alone() {
        let last = |output: &StdoutBuffer, count| {
            let mut lines = Vec::new();
            output.visit_lines(count, |line| lines.push(String::from(line)));
            lines
        };
        let mut output = StdoutBuffer::default();
        output.append(&b"x".repeat(RETAINED_BYTES + 1));
        assert_eq!(last(&output, 9).len(), 1);

        output.append(b"\na\nb\n");
        assert_eq!(last(&output, 9), ["a", "b"]);
        assert_eq!(last(&output, 1), ["b"]);
        assert!(last(&output, 0).is_empty());
    }
}
