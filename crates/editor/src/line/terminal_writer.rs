//! Terminal output, using only universally supported control sequences.

use crate::limits::SESSION_OUTPUT_BYTES;
use core::fmt::{self, Write};
use rayos_base::fixed::Queue;

/// A session's output that its console has not yet consumed.
pub type Output = Queue<u8, SESSION_OUTPUT_BYTES>;

/// Writes to an output queue and counts the bytes that do not fit.
pub struct TerminalWriter<'a> {
    out: &'a mut Output,
    lost: u64,
}

/// Bytes of the longest cursor movement.
pub(crate) const MOVE_BYTES_MAX: usize = "\x1b[65535G".len();
/// Length of the sequence that erases the rest of a row.
pub(crate) const ERASE_BYTES: usize = "\x1b[K".len();

impl<'a> TerminalWriter<'a> {
    pub const fn new(out: &'a mut Output) -> Self {
        Self { out, lost: 0 }
    }

    pub fn text(&mut self, text: &str) {
        self.bytes(text.as_bytes());
    }

    fn bytes(&mut self, bytes: &[u8]) {
        let taken = self.out.push_some(bytes);
        self.lost += (bytes.len() - taken) as u64;
    }

    /// Writes text, converting LF to CR LF.
    pub(crate) fn lines(&mut self, text: &[u8]) {
        for (index, line) in text.split(|byte| *byte == b'\n').enumerate() {
            if index > 0 {
                self.new_row();
            }
            self.bytes(line);
        }
    }

    pub(crate) fn blanks(&mut self, count: usize) {
        for _ in 0..count {
            self.text(" ");
        }
    }

    pub fn number(&mut self, number: u64) {
        // Never fails; overflow is only counted.
        let _ = write!(self, "{number}");
    }

    pub(crate) fn bell(&mut self) {
        self.text("\x07");
    }

    pub(crate) fn new_row(&mut self) {
        self.text("\r\n");
    }

    pub(crate) fn erase_rest_of_row(&mut self) {
        self.text("\x1b[K");
    }

    /// Moves the cursor between two zero-based cells of the row.
    pub(crate) fn move_cursor(&mut self, from: usize, to: usize) {
        if to == from {
            return;
        }
        match (to, from.wrapping_sub(to)) {
            (0, _) => self.text("\r"),
            (_, 1) => self.text("\x08"),
            // An absolute position corrects for terminals that measure character widths differently.
            _ => {
                self.text("\x1b[");
                self.number(to as u64 + 1);
                self.text("G");
            }
        }
    }

    /// How many bytes did not fit.
    pub(crate) const fn lost(&self) -> u64 {
        self.lost
    }
}

impl Write for TerminalWriter<'_> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        self.text(text);
        Ok(())
    }
}
