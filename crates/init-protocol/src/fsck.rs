//! What `e2fsck` reports: its progress, its output and its exit code.

use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::mem::take;
use serde::{Deserialize, Serialize};

pub const PASSES: u8 = 5;
/// The bits of the exit code of `e2fsck`.
pub const ERRORS_CORRECTED: u8 = 1;
pub const OPERATIONAL_ERROR: u8 = 8;
/// A summary has this many lines from the start of the output, and as many from its end.
const SUMMARY_LINES: usize = 20;
const LINE_BYTES_MAX: usize = 160;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FsckMode {
    /// Replays the journal, and then only looks. So the disk must be a clone.
    Check,
    Repair,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FsckVerdict {
    Clean,
    Repaired,
    /// The file system has errors, or `e2fsck` cannot open it.
    Damaged,
}

impl FsckVerdict {
    pub const fn of(mode: FsckMode, exit_code: u8) -> Self {
        match (mode, exit_code) {
            (_, 0) => Self::Clean,
            (FsckMode::Repair, ERRORS_CORRECTED) => Self::Repaired,
            _ => Self::Damaged,
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FsckProgress {
    /// 0 while the journal is replayed, and then from 1 to `PASSES`.
    pub pass: u8,
    /// How much of the pass is done.
    pub percent: u8,
}

impl FsckProgress {
    /// Parses a line of the option `-C`: `PASS DONE TOTAL DEVICE`.
    pub fn parse(line: &str) -> Option<Self> {
        let mut words = line.split(' ');
        let pass = words.next()?.parse().ok()?;
        let done: u64 = words.next()?.parse().ok()?;
        let total: u64 = words.next()?.parse().ok()?;
        let percent = done.saturating_mul(100) / total.max(1);
        Some(Self {
            pass,
            percent: percent.min(100) as u8,
        })
    }
}

/// The first and the last lines of an output of any size, as printable ASCII.
#[derive(Default)]
pub struct OutputSummary {
    first: Vec<String>,
    last: VecDeque<String>,
    omitted_count: u64,
    unfinished: String,
}

impl OutputSummary {
    pub fn push(&mut self, bytes: &[u8]) {
        for &byte in bytes {
            match byte {
                b'\n' => self.end_line(),
                _ if self.unfinished.len() == LINE_BYTES_MAX => {}
                b'\t' => self.unfinished.push(' '),
                b' '..=b'~' => self.unfinished.push(byte.into()),
                _ => self.unfinished.push('?'),
            }
        }
    }

    fn end_line(&mut self) {
        let line = take(&mut self.unfinished);
        if line.is_empty() {
            return;
        }
        if self.first.len() < SUMMARY_LINES {
            return self.first.push(line);
        }

        self.last.push_back(line);
        if self.last.len() > SUMMARY_LINES {
            self.last.pop_front();
            self.omitted_count += 1;
        }
    }

    pub fn into_lines(mut self) -> Vec<String> {
        self.end_line();
        let mut lines = self.first;
        if self.omitted_count > 0 {
            lines.push(format!("(lines left out: {})", self.omitted_count));
        }
        lines.extend(self.last);
        lines
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_summary_is_bounded_and_printable_and_keeps_both_ends() {
        let mut summary = OutputSummary::default();
        summary.push(b"fir");
        summary.push(b"st\x1b\xff\n\n");
        for _ in 0..1000 {
            summary.push(&[b'x'; 1000]);
            summary.push(b"\n");
        }
        summary.push(b"last");

        let lines = summary.into_lines();
        assert_eq!(lines.len(), 2 * SUMMARY_LINES + 1);
        assert_eq!(lines[0], "first??");
        assert_eq!(lines[1].len(), LINE_BYTES_MAX);
        assert_eq!(lines[SUMMARY_LINES], "(lines left out: 962)");
        assert_eq!(lines[2 * SUMMARY_LINES], "last");
    }

    #[test]
    fn a_repair_that_leaves_errors_has_not_repaired() {
        let verdict = |code| FsckVerdict::of(FsckMode::Repair, code);
        assert_eq!(verdict(ERRORS_CORRECTED), FsckVerdict::Repaired);
        assert_eq!(verdict(ERRORS_CORRECTED | 4), FsckVerdict::Damaged);
        assert_eq!(verdict(OPERATIONAL_ERROR), FsckVerdict::Damaged);
    }
}
