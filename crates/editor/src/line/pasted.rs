//! Pasted lines: queued until Enter, then run in order.
//!
//! The last line of a paste stays in the editor and can be changed. Earlier lines are displayed above it and queued
//! here.
//!
//! Limits: `PASTE_BYTES_MAX` in total; a larger paste is rejected entirely.

use crate::limits::PASTE_BYTES_MAX;
use alloc::string::String;

#[derive(Debug, Default)]
pub(crate) struct PasteQueue {
    /// Each line ends in a line feed.
    text: String,
    /// Number of queued lines.
    count: usize,
    /// Offset of the next line to run.
    at: usize,
    is_running: bool,
    /// Part of the paste did not fit.
    is_overlong: bool,
}

impl PasteQueue {
    /// Number of lines waiting for Enter.
    pub(crate) const fn held(&self) -> usize {
        if self.is_running { 0 } else { self.count }
    }

    /// Whether a line is ready to run.
    pub(crate) const fn has_next(&self) -> bool {
        self.is_running && self.at < self.text.len()
    }

    pub(crate) const fn is_overlong(&self) -> bool {
        self.is_overlong
    }

    pub(crate) fn text(&self) -> &str {
        &self.text
    }

    /// Queues a line; `is_whole` is false if it was truncated.
    pub(crate) fn push(&mut self, line: &str, is_whole: bool) {
        if self.is_running {
            // The previous paste has finished running.
            self.clear();
        }
        let bytes = line.len() + 1;
        let fits = self.text.len() + bytes <= PASTE_BYTES_MAX;
        self.count += 1;
        if is_whole && fits && self.text.try_reserve(bytes).is_ok() {
            self.text.push_str(line);
            self.text.push('\n');
        } else {
            self.is_overlong = true;
        }
    }

    pub(crate) const fn run(&mut self) {
        self.is_running = true;
    }

    /// Takes the next line to run.
    pub(crate) fn next_line(&mut self) -> Option<&str> {
        let rest = self.text.get(self.at..).filter(|_| self.is_running)?;
        let end = self.at + rest.find('\n')?;
        let start = core::mem::replace(&mut self.at, end + 1);
        Some(&self.text[start..end])
    }

    pub(crate) fn clear(&mut self) {
        *self = Self::default();
    }
}
