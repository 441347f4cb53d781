//! Ring buffer of a program's most recent output.

use alloc::collections::VecDeque;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::fixed::Queue;

/// A few hundred lines.
const RETAINED_BYTES: usize = 16 << 10;

#[derive(Default)]
pub struct StdoutBuffer {
    bytes: VecDeque<u8>,
    pub total: u64,
}

impl StdoutBuffer {
    /// Drains `from`. Returns whether it held any output.
    pub fn take<const N: usize>(&mut self, from: &mut Queue<u8, N>) -> bool {
        let is_any = !from.is_empty();
        while !from.is_empty() {
            let count = from.oldest().len();
            self.add(from.oldest());
            from.skip(count);
        }
        is_any
    }

    pub fn add(&mut self, bytes: &[u8]) {
        self.bytes.extend(bytes);
        self.total += bytes.len() as u64;
        let surplus = self.bytes.len().saturating_sub(RETAINED_BYTES);
        self.bytes.drain(..surplus);
    }

    /// Returns up to `max_bytes` from `offset`, and advances it. Output that has been evicted is skipped.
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

    /// Offset at which the last `lines` lines start.
    pub fn start_of_last(&self, lines: usize) -> u64 {
        let backwards = self.bytes.iter().rev().enumerate();
        let mut ends = backwards.filter(|(back, byte)| *back == 0 || **byte == b'\n');
        ends.nth(lines)
            .map_or(0, |(back, _)| self.total - back as u64)
    }

    /// Visits the last `count` lines. Invalid UTF-8 becomes replacement characters.
    pub fn visit_lines(&self, count: usize, mut visit: impl FnMut(&str)) {
        let is_truncated = self.total > self.bytes.len() as u64;
        let bytes: Vec<u8> = self.bytes.iter().copied().collect();
        let bytes = bytes.strip_suffix(b"\n").unwrap_or(&bytes);
        // The first line has lost its beginning.
        let all = bytes.split(|byte| *byte == b'\n');
        let is_first_left_out = is_truncated && all.clone().nth(1).is_some();
        let whole = all.skip(is_first_left_out.into());
        let lines = whole.clone().count();
        for line in whole.skip(lines.saturating_sub(count)) {
            visit(&String::from_utf8_lossy(line));
        }
    }
}
