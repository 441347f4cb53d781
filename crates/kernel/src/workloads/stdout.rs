//! The recent output of a container or a virtual machine.

use crate::subsystem::{Failure, TaskContext};
use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::fixed::Queue;
use rayos_editor::plain_text::PlainTextFilter;

/// The amount of output that is retained, which is enough for a few hundred lines.
const RETAINED_BYTES: usize = 16 << 10;

#[derive(Default)]
pub struct StdoutBuffer {
    bytes: VecDeque<u8>,
    pub total: u64,
}

impl StdoutBuffer {
    /// Moves all bytes of `from` into this buffer. Returns whether there were any.
    pub fn drain_from<const N: usize>(&mut self, from: &mut Queue<u8, N>) -> bool {
        let is_any = !from.is_empty();
        while !from.is_empty() {
            let count = from.front_slice().len();
            self.append(from.front_slice());
            from.skip(count);
        }
        is_any
    }

    pub fn append(&mut self, bytes: &[u8]) {
        self.bytes.extend(bytes);
        self.total += bytes.len() as u64;
        let surplus = self.bytes.len().saturating_sub(RETAINED_BYTES);
        self.bytes.drain(..surplus);
    }

    /// Returns up to `max_bytes` from `offset`, and advances `offset`. Output that has been evicted is skipped.
    pub fn read_from(&self, offset: &mut u64, max_bytes: usize) -> Vec<u8> {
        let first = self.total - self.bytes.len() as u64;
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
    pub(super) fn report(&self, cx: &mut TaskContext, advice: &str) -> Result<(), Failure> {
        let warning = (self.total > RETAINED_BYTES as u64).then(|| {
            format!(
                "the command succeeded, but only the last {RETAINED_BYTES} of {} bytes of output were kept{advice}",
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
        let backwards = self.bytes.iter().rev().enumerate();
        let mut ends = backwards.filter(|(back, byte)| *back == 0 || **byte == b'\n');
        ends.nth(lines)
            .map_or(0, |(back, _)| self.total - back as u64)
    }

    /// Visits the last `count` lines, as plain text. Invalid UTF-8 becomes replacement characters.
    pub fn visit_lines(&self, count: usize, mut visit: impl FnMut(&str)) {
        let is_truncated = self.total > self.bytes.len() as u64;
        let bytes: Vec<u8> = self.bytes.iter().copied().collect();
        let bytes = bytes.strip_suffix(b"\n").unwrap_or(&bytes);
        // If the output was truncated, skip the first line, which has lost its beginning.
        let all = bytes.split(|byte| *byte == b'\n');
        let is_first_left_out = is_truncated && all.clone().nth(1).is_some();
        let whole = all.skip(if is_first_left_out { 1 } else { 0 });
        let lines = whole.clone().count();
        for line in whole.skip(lines.saturating_sub(count)) {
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
