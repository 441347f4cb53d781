//! Terminal size detection, using cursor position reports.
//!
//! The editor does not wait for the response, which arrives among the keys if it arrives at all. Only terminals are
//! queried, not programs. A peer counts as a terminal once it sends a carriage return or an escape sequence. Querying
//! stops after `QUERIES_MAX` unanswered queries.

use super::display::TerminalWriter;
use core::ops::RangeInclusive;

/// Moves the cursor to the far corner, requests its position, and restores it.
const QUERY: &str = "\x1b7\x1b[999;999H\x1b[6n\x1b8";
const QUERIES_MAX: u8 = 2;
/// Enables bracketed paste; sent only to terminals that respond to the query.
const ENABLE_BRACKETED_PASTE: &str = "\x1b[?2004h";

/// The maximum number of bytes written for one size query.
pub(crate) const QUERY_BYTES: usize = QUERY.len() + ENABLE_BRACKETED_PASTE.len();

/// The plausible row counts. 1 is excluded because Shift-F3 looks like a cursor report for row 1.
const ROWS: RangeInclusive<u16> = 2..=1000;
const COLUMNS: RangeInclusive<u16> = 10..=1000;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct TerminalSize {
    pub columns: u16,
    pub rows: u16,
}

#[derive(Debug, Default)]
pub(crate) struct SizeDetector {
    size: Option<TerminalSize>,
    /// Whether the console supplied the size, so that there is no terminal to query.
    is_explicit: bool,
    /// Whether the input has shown that the peer is a terminal.
    has_terminal: bool,
    unanswered: u8,
}

impl SizeDetector {
    pub(crate) const fn size(&self) -> Option<TerminalSize> {
        self.size
    }

    pub(crate) const fn set(&mut self, size: TerminalSize) {
        self.is_explicit = true;
        self.size = Some(size);
    }

    pub(crate) const fn on_byte(&mut self, byte: u8) {
        self.has_terminal |= !self.is_explicit && matches!(byte, b'\r' | 0x1b);
    }

    /// Records the size that the terminal reported. Returns whether it changed.
    pub(crate) fn on_response(&mut self, size: TerminalSize) -> bool {
        if !ROWS.contains(&size.rows) || !COLUMNS.contains(&size.columns) {
            return false;
        }
        self.unanswered = 0;
        self.size.replace(size) != Some(size)
    }

    /// Queries the size again, as the window may have been resized.
    pub(crate) fn query(&mut self, writer: &mut TerminalWriter<'_>) {
        if self.has_terminal && self.unanswered < QUERIES_MAX {
            self.unanswered += 1;
            writer.write_text(QUERY);
        } else if self.has_terminal {
            self.size = None;
        }
    }

    /// Resumes querying after a redraw request, which may come from a different terminal.
    pub(crate) const fn resume_queries(&mut self) {
        self.unanswered = 0;
    }

    /// Enables bracketed paste. The request is repeated because a different terminal may have been attached. The mode
    /// stays on while commands run, so that text pasted during a command still waits for Enter.
    pub(crate) fn enable_bracketed_paste(&mut self, writer: &mut TerminalWriter<'_>) {
        if self.size.is_some() && !self.is_explicit {
            writer.write_text(ENABLE_BRACKETED_PASTE);
        }
    }
}
