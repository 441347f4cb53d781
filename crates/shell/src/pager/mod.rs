//! Pager: shows a long report page by page, with the keys of `less`.
//!
//! Limits: holds only one chunk of output; scrolling back renders the report again.
//! Invariants: the screen shows the lines up to `lines.number`; the last row is the status line.

use crate::keys::Key;
use crate::limits::SEARCH_MAX;
use crate::line::{TerminalSize, TerminalWriter};
use crate::render::{RenderMode, ReportRenderer};
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Range;
use rayos_base::fixed::Text;
use rayos_base::report::Report;

const CHUNK: usize = 256;
const CLEAR_SCREEN: &str = "\x1b[H\x1b[2J";
const REVERSE: &str = "\x1b[7m";
const PLAIN: &str = "\x1b[m";
/// The output space that one step needs. It covers the status row, or a chunk in which every byte expands to CR LF.
pub const STEP_OUTPUT_MAX: usize = 2 * CHUNK + SEARCH_MAX;

pub struct Pager {
    rows: usize,
    lines: Lines,
    /// Lines before this one are skipped.
    show_from: usize,
    /// The line at which to stop and wait for a key.
    show_until: usize,
    /// Total number of lines.
    count: usize,
    is_status_shown: bool,
    /// The search text being typed after `/`.
    search_input: Option<Text<SEARCH_MAX>>,
    pattern: Text<SEARCH_MAX>,
    is_not_found: bool,
}

/// The result of a key press.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PagerOutcome {
    Continue,
    Quit,
}

impl Pager {
    /// Creates a pager, or returns `None` if the report fits on the screen.
    pub fn new(report: &Report, mode: RenderMode, size: TerminalSize) -> Option<Self> {
        let rows = usize::from(size.rows) - 1;
        let mut lines = Lines::new(mode);
        while lines.next_fragment(report).is_some() {}
        (lines.number > rows).then(|| Self {
            rows,
            count: lines.number,
            lines: Lines::new(mode),
            show_from: 0,
            show_until: rows,
            is_status_shown: false,
            search_input: None,
            pattern: Text::new(),
            is_not_found: false,
        })
    }

    /// Whether there is more to draw before the next key.
    pub const fn is_drawing(&self) -> bool {
        self.lines.number < self.show_until || !self.is_status_shown
    }

    /// Draws one fragment. The output must have `STEP_OUTPUT_MAX` bytes free.
    pub fn draw(&mut self, report: &Report, writer: &mut TerminalWriter<'_>) {
        if self.lines.number >= self.show_until {
            return self.show_status(writer);
        }
        let is_shown = self.lines.number >= self.show_from;
        match self.lines.next_fragment(report) {
            Some(fragment) if is_shown => writer.write_lines(fragment),
            Some(_) => {}
            None => self.show_until = self.lines.number,
        }
    }

    pub fn on_key(
        &mut self,
        key: Key,
        report: &Report,
        writer: &mut TerminalWriter<'_>,
    ) -> PagerOutcome {
        if self.is_drawing() && !matches!(key, Key::Char('q') | Key::Control('c') | Key::PasteStart)
        {
            return PagerOutcome::Continue;
        }

        self.hide_status(writer);
        if self.search_input.is_some() {
            self.on_search_key(key, report, writer);
            return PagerOutcome::Continue;
        }

        let top = self.lines.number.saturating_sub(self.rows);
        match key {
            // A paste also quits the pager, so that the text goes to the prompt.
            Key::Char('q' | 'Q') | Key::Escape | Key::Control('c') | Key::PasteStart => {
                return PagerOutcome::Quit;
            }
            Key::Char(' ') | Key::Enter if self.lines.number == self.count => {
                return PagerOutcome::Quit;
            }
            Key::Char(' ' | 'f') | Key::PageDown => self.scroll_down(self.rows),
            Key::Char('j') | Key::Down | Key::Enter => self.scroll_down(1),
            Key::Char('d') => self.scroll_down(self.rows / 2),
            Key::Char('b') | Key::PageUp => self.go_to(top.saturating_sub(self.rows), writer),
            Key::Char('k') | Key::Up => self.go_to(top.saturating_sub(1), writer),
            Key::Char('u') => self.go_to(top.saturating_sub(self.rows / 2), writer),
            Key::Char('g' | '<') | Key::Home => self.go_to(0, writer),
            Key::Char('G' | '>') | Key::End => self.go_to(self.count - self.rows, writer),
            Key::Char('/') => self.search_input = Some(Text::new()),
            Key::Char('n') => self.search(top + 1, report, writer),
            _ => {}
        }
        PagerOutcome::Continue
    }

    fn on_search_key(&mut self, key: Key, report: &Report, writer: &mut TerminalWriter<'_>) {
        let Some(search_input) = &mut self.search_input else {
            return;
        };
        match key {
            Key::Char(character) => search_input.push_truncated(character.encode_utf8(&mut [0; 4])),
            Key::Backspace if !search_input.is_empty() => drop(search_input.pop()),
            Key::Enter => {
                if !search_input.is_empty() {
                    self.pattern = search_input.clone();
                }
                self.search_input = None;
                let top = self.lines.number.saturating_sub(self.rows);
                self.search(top, report, writer);
            }
            _ => self.search_input = None,
        }
    }

    fn scroll_down(&mut self, lines: usize) {
        self.show_until = (self.lines.number + lines).min(self.count);
    }

    /// Shows the page that starts at `line`.
    fn go_to(&mut self, line: usize, writer: &mut TerminalWriter<'_>) {
        let line = line.min(self.count - self.rows);
        self.lines = Lines::new(self.lines.mode);
        self.show_from = line;
        self.show_until = line + self.rows;
        writer.write_text(CLEAR_SCREEN);
    }

    fn search(&mut self, from: usize, report: &Report, writer: &mut TerminalWriter<'_>) {
        let found = Lines::new(self.lines.mode).find(&self.pattern, from, report);
        self.is_not_found = found.is_none();
        if let Some(line) = found {
            self.go_to(line, writer);
        }
    }

    fn show_status(&mut self, writer: &mut TerminalWriter<'_>) {
        self.is_status_shown = true;
        if let Some(search_input) = &self.search_input {
            writer.write_text("/");
            return writer.write_text(search_input);
        }
        writer.write_text(REVERSE);
        if core::mem::take(&mut self.is_not_found) {
            writer.write_text("not found: ");
            writer.write_text(&self.pattern);
        } else {
            let line = self.lines.number;
            let count = self.count;
            writer.format(format_args!("line {line} of {count}"));
            writer.write_text(if line == count {
                " (end; space or q quits)"
            } else {
                " (q quits, space goes on)"
            });
        }
        writer.write_text(PLAIN);
    }

    /// Erases the status row.
    fn hide_status(&mut self, writer: &mut TerminalWriter<'_>) {
        if core::mem::take(&mut self.is_status_shown) {
            writer.write_text("\r");
            writer.erase_rest_of_row();
        }
    }
}

/// Reads the rendered report line by line.
struct Lines {
    mode: RenderMode,
    rendering: ReportRenderer,
    chunk: [u8; CHUNK],
    unread: Range<usize>,
    /// Number of complete lines read.
    number: usize,
}

impl Lines {
    fn new(mode: RenderMode) -> Self {
        Self {
            mode,
            rendering: ReportRenderer::new(mode),
            chunk: [0; CHUNK],
            unread: 0..0,
            number: 0,
        }
    }

    /// The next bytes of the line, up to its line feed.
    fn next_fragment(&mut self, report: &Report) -> Option<&[u8]> {
        if self.unread.is_empty() {
            self.unread = 0..self.rendering.render(report, &mut self.chunk);
        }
        let unread = &self.chunk[self.unread.clone()];
        let end = unread.iter().position(|byte| *byte == b'\n');
        let length = end.map_or(unread.len(), |end| end + 1);
        self.number += usize::from(end.is_some());
        self.unread.start += length;
        Some(&unread[..length]).filter(|fragment| !fragment.is_empty())
    }

    /// The first line at or after `from` that contains `text`.
    fn find(mut self, text: &str, from: usize, report: &Report) -> Option<usize> {
        let mut line = Vec::new();
        loop {
            let number = self.number;
            let fragment = self.next_fragment(report)?;
            let is_end = fragment.ends_with(b"\n");
            line.extend_from_slice(fragment);
            if number >= from && String::from_utf8_lossy(&line).contains(text) {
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
