//! Pager: shows a long answer page by page, with the keys of `less`.
//!
//! Limits: the answer stays in its report and is rendered anew to go back, so a pager holds
//! one chunk of it and no more.
//! Invariants: what is shown are the lines up to `line`; the last row is the pager's own.

use crate::keys::Key;
use crate::line::{Pen, Size};
use crate::render::{Face, Rendering};
use alloc::string::String;
use core::ops::Range;
use rayos_base::fixed::Text;
use rayos_base::limits::SEARCH_MAX;
use rayos_base::report::Report;

const CHUNK: usize = 256;
const CLEAR_SCREEN: &str = "\x1b[H\x1b[2J";
const REVERSE: &str = "\x1b[7m";
const PLAIN: &str = "\x1b[m";
/// Output that one step needs: a chunk of line feeds, or the status row.
pub const STEP_OUTPUT_MAX: usize = 2 * CHUNK + SEARCH_MAX;

pub struct Pager {
    rows: usize,
    lines: Lines,
    /// Lines before this one are passed over.
    show_from: usize,
    /// Lines are shown up to here; then the user decides.
    show_until: usize,
    /// How many lines there are.
    count: usize,
    is_status_shown: bool,
    /// What is typed behind `/`.
    typing: Option<Text<SEARCH_MAX>>,
    sought: Text<SEARCH_MAX>,
    is_not_found: bool,
}

/// What comes of a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Paged {
    More,
    Over,
}

impl Pager {
    /// For an answer that has more lines than the screen has room for; `None` for others.
    pub fn new(report: &Report, face: Face, size: Size) -> Option<Self> {
        let rows = usize::from(size.rows) - 1;
        let mut lines = Lines::new(face);
        while lines.next_piece(report).is_some() {}
        (lines.number > rows).then(|| Self {
            rows,
            count: lines.number,
            lines: Lines::new(face),
            show_from: 0,
            show_until: rows,
            is_status_shown: false,
            typing: None,
            sought: Text::new(),
            is_not_found: false,
        })
    }

    /// Is there something to show before the next key?
    pub const fn is_drawing(&self) -> bool {
        self.lines.number < self.show_until || !self.is_status_shown
    }

    /// Shows a piece. To be called while there is room for `STEP_OUTPUT_MAX`.
    pub fn draw(&mut self, report: &Report, pen: &mut Pen<'_>) {
        if self.lines.number >= self.show_until {
            return self.show_status(pen);
        }
        let is_shown = self.lines.number >= self.show_from;
        match self.lines.next_piece(report) {
            Some(piece) if is_shown => pen.lines(piece),
            Some(_) => {}
            None => self.show_until = self.lines.number,
        }
    }

    pub fn on_key(&mut self, key: Key, report: &Report, pen: &mut Pen<'_>) -> Paged {
        if self.is_drawing() && !matches!(key, Key::Char('q') | Key::Control('c') | Key::PasteStart)
        {
            return Paged::More;
        }
        self.hide_status(pen);
        if self.typing.is_some() {
            self.on_typed(key, report, pen);
            return Paged::More;
        }
        let top = self.lines.number.saturating_sub(self.rows);
        match key {
            // What is pasted is for the prompt.
            Key::Char('q' | 'Q') | Key::Escape | Key::Control('c') | Key::PasteStart => {
                return Paged::Over;
            }
            Key::Char(' ') | Key::Enter if self.lines.number == self.count => return Paged::Over,
            Key::Char(' ' | 'f') | Key::PageDown => self.go_on(self.rows),
            Key::Char('j') | Key::Down | Key::Enter => self.go_on(1),
            Key::Char('d') => self.go_on(self.rows / 2),
            Key::Char('b') | Key::PageUp => self.go_to(top.saturating_sub(self.rows), pen),
            Key::Char('k') | Key::Up => self.go_to(top.saturating_sub(1), pen),
            Key::Char('u') => self.go_to(top.saturating_sub(self.rows / 2), pen),
            Key::Char('g' | '<') | Key::Home => self.go_to(0, pen),
            Key::Char('G' | '>') | Key::End => self.go_to(self.count - self.rows, pen),
            Key::Char('/') => self.typing = Some(Text::new()),
            Key::Char('n') => self.search(top + 1, report, pen),
            _ => {}
        }
        Paged::More
    }

    fn on_typed(&mut self, key: Key, report: &Report, pen: &mut Pen<'_>) {
        let Some(typing) = &mut self.typing else {
            return;
        };
        match key {
            Key::Char(character) => typing.push_cut(character.encode_utf8(&mut [0; 4])),
            Key::Backspace if !typing.is_empty() => drop(typing.pop()),
            Key::Enter => {
                if !typing.is_empty() {
                    self.sought = typing.clone();
                }
                self.typing = None;
                let top = self.lines.number.saturating_sub(self.rows);
                self.search(top, report, pen);
            }
            _ => self.typing = None,
        }
    }

    fn go_on(&mut self, lines: usize) {
        self.show_until = (self.lines.number + lines).min(self.count);
    }

    /// Shows the page that begins with a line.
    fn go_to(&mut self, line: usize, pen: &mut Pen<'_>) {
        let line = line.min(self.count - self.rows);
        self.lines = Lines::new(self.lines.face);
        self.show_from = line;
        self.show_until = line + self.rows;
        pen.text(CLEAR_SCREEN);
    }

    fn search(&mut self, from: usize, report: &Report, pen: &mut Pen<'_>) {
        let found = Lines::new(self.lines.face).find(&self.sought, from, report);
        self.is_not_found = found.is_none();
        if let Some(line) = found {
            self.go_to(line, pen);
        }
    }

    fn show_status(&mut self, pen: &mut Pen<'_>) {
        self.is_status_shown = true;
        if let Some(typing) = &self.typing {
            pen.text("/");
            return pen.text(typing);
        }
        pen.text(REVERSE);
        if core::mem::take(&mut self.is_not_found) {
            pen.text("not found: ");
            pen.text(&self.sought);
        } else {
            let (line, count) = (self.lines.number, self.count);
            let position = Text::<64>::format(format_args!("line {line} of {count}"));
            pen.text(&position);
            pen.text(match line == count {
                true => " (end; space or q quits)",
                false => " (q quits, space goes on)",
            });
        }
        pen.text(PLAIN);
    }

    /// Gives the row back to the answer.
    fn hide_status(&mut self, pen: &mut Pen<'_>) {
        if core::mem::take(&mut self.is_status_shown) {
            pen.text("\r");
            pen.erase_rest_of_row();
        }
    }
}

/// The answer as lines, from the first on.
struct Lines {
    face: Face,
    rendering: Rendering,
    chunk: [u8; CHUNK],
    unread: Range<usize>,
    /// Lines that have ended.
    number: usize,
}

impl Lines {
    fn new(face: Face) -> Self {
        Self {
            face,
            rendering: Rendering::new(face),
            chunk: [0; CHUNK],
            unread: 0..0,
            number: 0,
        }
    }

    /// The next bytes of the line, up to its line feed.
    fn next_piece(&mut self, report: &Report) -> Option<&[u8]> {
        if self.unread.is_empty() {
            self.unread = 0..self.rendering.render(report, &mut self.chunk);
        }
        let unread = &self.chunk[self.unread.clone()];
        let end = unread.iter().position(|byte| *byte == b'\n');
        let length = end.map_or(unread.len(), |end| end + 1);
        self.number += usize::from(end.is_some());
        self.unread.start += length;
        Some(&unread[..length]).filter(|piece| !piece.is_empty())
    }

    /// The first line from `from` on that has the text.
    fn find(mut self, text: &str, from: usize, report: &Report) -> Option<usize> {
        let mut line = String::new();
        loop {
            let number = self.number;
            let piece = self.next_piece(report)?;
            let is_end = piece.ends_with(b"\n");
            // A piece may end within a character, which the text does not have then.
            line.push_str(&String::from_utf8_lossy(piece));
            if number >= from && line.contains(text) {
                return Some(number);
            }
            if is_end {
                line.clear();
            }
        }
    }
}

#[cfg(test)]
mod tests;
