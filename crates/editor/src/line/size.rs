//! How large the terminal is, asked of the terminal itself.
//!
//! Nobody waits for the answer: it comes among the keys, or not. A program at the other end is
//! asked nothing, for only terminals end a line with a carriage return or send escape
//! sequences; whoever leaves `QUESTIONS_MAX` unanswered is asked no more.

use super::pen::Pen;
use core::ops::RangeInclusive;

/// Moves into the far corner, asks where that is, and goes back.
const QUESTION: &str = "\x1b7\x1b[999;999H\x1b[6n\x1b8";
const QUESTIONS_MAX: u8 = 2;
/// Asks for marks around what is pasted; only a terminal that answers is told so.
const MARK_PASTES: &str = "\x1b[?2004h";

/// The most that a question writes.
pub const QUESTION_BYTES: usize = QUESTION.len() + MARK_PASTES.len();

/// Others are no terminal's: F3 with Shift looks like an answer from the first row.
const ROWS: RangeInclusive<u16> = 2..=1000;
const COLUMNS: RangeInclusive<u16> = 10..=1000;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Size {
    pub columns: u16,
    pub rows: u16,
}

#[derive(Debug)]
pub struct SizeFinder {
    size: Option<Size>,
    /// The console knows its size, and shows no other terminal.
    is_told: bool,
    /// A terminal has shown itself by what it sends.
    has_terminal: bool,
    unanswered: u8,
}

impl SizeFinder {
    pub const fn new() -> Self {
        Self {
            size: None,
            is_told: false,
            has_terminal: false,
            unanswered: 0,
        }
    }

    pub const fn size(&self) -> Option<Size> {
        self.size
    }

    pub const fn tell(&mut self, size: Size) {
        self.is_told = true;
        self.size = Some(size);
    }

    pub const fn on_byte(&mut self, byte: u8) {
        self.has_terminal |= !self.is_told && matches!(byte, b'\r' | 0x1b);
    }

    /// Says whether the size is another one now.
    pub fn on_answer(&mut self, size: Size) -> bool {
        if !ROWS.contains(&size.rows) || !COLUMNS.contains(&size.columns) {
            return false;
        }
        self.unanswered = 0;
        self.size.replace(size) != Some(size)
    }

    /// Asks anew, for the window may have changed.
    pub fn ask(&mut self, pen: &mut Pen<'_>) {
        if self.has_terminal && self.unanswered < QUESTIONS_MAX {
            self.unanswered += 1;
            pen.text(QUESTION);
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
    pub fn mark_pastes(&mut self, pen: &mut Pen<'_>) {
        if self.size.is_some() && !self.is_told {
            pen.text(MARK_PASTES);
        }
    }
}
