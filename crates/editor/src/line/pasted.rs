//! Pasted lines: kept until Enter, then run one after the other.
//!
//! The last line of a paste stands in the editor and can be changed. Those before it are shown
//! above and wait here.
//!
//! Limits: `PASTE_BYTES_MAX` of all lines; a paste that has more is refused whole.

use alloc::string::String;
use rayos_base::limits::PASTE_BYTES_MAX;

#[derive(Debug)]
pub struct PasteQueue {
    /// Each line ends in a line feed.
    text: String,
    /// Lines that wait.
    count: usize,
    /// Bytes of lines that have been run.
    at: usize,
    is_running: bool,
    /// Something found no room.
    is_overlong: bool,
}

impl PasteQueue {
    pub const fn new() -> Self {
        Self {
            text: String::new(),
            count: 0,
            at: 0,
            is_running: false,
            is_overlong: false,
        }
    }

    /// Lines that wait for Enter.
    pub const fn held(&self) -> usize {
        if self.is_running { 0 } else { self.count }
    }

    /// Is there a line to run now?
    pub const fn has_next(&self) -> bool {
        self.is_running && self.at < self.text.len()
    }

    pub const fn is_overlong(&self) -> bool {
        self.is_overlong
    }

    pub fn text(&self) -> &str {
        &self.text
    }

    /// Keeps a line; `is_whole` is false for one that was cut.
    pub fn push(&mut self, line: &str, is_whole: bool) {
        if self.is_running {
            // All of them were run.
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

    pub const fn run(&mut self) {
        self.is_running = true;
    }

    /// The next line to run, once.
    pub fn next_line(&mut self) -> Option<&str> {
        let rest = self.text.get(self.at..).filter(|_| self.is_running)?;
        let end = self.at + rest.find('\n')?;
        let start = core::mem::replace(&mut self.at, end + 1);
        Some(&self.text[start..end])
    }

    pub fn clear(&mut self) {
        *self = Self::new();
    }
}
