//! How large the terminal is, asked of the terminal itself.
//!
//! Nobody waits for the answer: it comes among the keys, or not. A program at the other end is
//! asked nothing, for only terminals end a line with a carriage return or send escape
//! sequences; whoever leaves `QUESTIONS_MAX` unanswered is asked no more.

use super::terminal_writer::TerminalWriter;
use core::ops::RangeInclusive;

/// Moves into the far corner, asks where that is, and goes back.
const QUERY: &str = "\x1b7\x1b[999;999H\x1b[6n\x1b8";
const QUERIES_MAX: u8 = 2;
/// Asks for marks around what is pasted; only a terminal that answers is told so.
const ENABLE_BRACKETED_PASTE: &str = "\x1b[?2004h";

/// The most that a question writes.
pub const QUERY_BYTES: usize = QUERY.len() + ENABLE_BRACKETED_PASTE.len();

/// Others are no terminal's: F3 with Shift looks like an answer from the first row.
const ROWS: RangeInclusive<u16> = 2..=1000;
const COLUMNS: RangeInclusive<u16> = 10..=1000;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TerminalSize {
    pub columns: u16,
    pub rows: u16,
}

#[derive(Debug)]
pub struct SizeDetector {
    size: Option<TerminalSize>,
    /// The console knows its size, and shows no other terminal.
    is_explicit: bool,
    /// A terminal has shown itself by what it sends.
    has_terminal: bool,
    unanswered: u8,
}

impl SizeDetector {
    pub const fn new() -> Self {
        Self {
            size: None,
            is_explicit: false,
            has_terminal: false,
            unanswered: 0,
        }
    }

    pub const fn size(&self) -> Option<TerminalSize> {
        self.size
    }

    pub const fn set(&mut self, size: TerminalSize) {
        self.is_explicit = true;
        self.size = Some(size);
    }

    pub const fn on_byte(&mut self, byte: u8) {
        self.has_terminal |= !self.is_explicit && matches!(byte, b'\r' | 0x1b);
    }

    /// Says whether the size is another one now.
    pub fn on_response(&mut self, size: TerminalSize) -> bool {
        if !ROWS.contains(&size.rows) || !COLUMNS.contains(&size.columns) {
            return false;
        }
        self.unanswered = 0;
        self.size.replace(size) != Some(size)
    }

    /// Asks anew, for the window may have changed.
    pub fn query(&mut self, writer: &mut TerminalWriter<'_>) {
        if self.has_terminal && self.unanswered < QUERIES_MAX {
            self.unanswered += 1;
            writer.text(QUERY);
        } else if self.has_terminal {
            self.size = None;
        }
    }

    /// Somebody wants to see the screen anew: it may be another terminal.
    pub const fn retry(&mut self) {
        self.unanswered = 0;
    }

    /// Once is enough, but another terminal may have come. The marks stay on while commands
    /// run, or what is pasted meanwhile would run without Enter.
    pub fn enable_bracketed_paste(&mut self, writer: &mut TerminalWriter<'_>) {
        if self.size.is_some() && !self.is_explicit {
            writer.text(ENABLE_BRACKETED_PASTE);
        }
    }
}
