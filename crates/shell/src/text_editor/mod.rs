//! Text editor for small files, with the keys of `nano`.
//!
//! Limits: a text of `TEXT_FILE_BYTES_MAX`.
//! Invariants: the cursor is on a character boundary, and on screen once drawing is complete. The editor changes only
//! its own text; the session reads and writes the file.

use crate::keys::Key;
use crate::limits::TEXT_FILE_BYTES_MAX;
use crate::line::{TerminalSize, TerminalWriter};
use alloc::boxed::Box;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::fixed::Text;
use rayos_base::width::char_width;

const TAB_CELLS: usize = 8;
const KEYS: &str = "^S save  ^Q quit  ^K cut line  ^U paste";
const REVERSE: &str = "\x1b[7m";
const PLAIN: &str = "\x1b[m";

#[derive(Default)]
pub struct TextEditor {
    path: Box<str>,
    text: String,
    /// Byte offset of the cursor.
    cursor: usize,
    /// The column that Up and Down try to preserve.
    column: Option<usize>,
    /// The last line that was cut.
    cut: String,
    /// Whether the file's lines end in CR LF. The carriage returns are not stored in `text`.
    has_carriage_returns: bool,
    is_changed: bool,
    /// Whether the last key was Ctrl-Q with unsaved changes, so that another Ctrl-Q quits.
    is_warned: bool,
    message: Text<120>,
    size: TerminalSize,
    /// Byte offset of the first visible line; `left` is the first visible column.
    top: usize,
    left: usize,
    /// The contents of each terminal row; `None` if unknown.
    shown: Vec<Option<String>>,
}

/// An action for the session to perform.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EditorAction {
    Nothing,
    Save,
    Quit,
}

/// Returns the screen column of the character at byte offset `at` in `line`.
pub(crate) fn cell_at(line: &str, at: usize) -> usize {
    line[..at].chars().fold(0, next_cell)
}

/// Returns the byte offset of the character in screen column `cell`, or the line's length if the line ends earlier.
pub(crate) fn offset_at(line: &str, cell: usize) -> usize {
    let mut used = 0;
    for (at, character) in line.char_indices() {
        used = next_cell(used, character);
        if used > cell {
            return at;
        }
    }
    line.len()
}

fn next_cell(cell: usize, character: char) -> usize {
    match character {
        '\t' => (cell / TAB_CELLS + 1) * TAB_CELLS,
        '\r' => cell + 1,
        _ => cell + char_width(character),
    }
}

/// Returns the part of `line` that starts at screen column `left` and is `width` cells wide.
fn visible(line: &str, left: usize, width: usize) -> String {
    let mut row = String::new();
    let mut cell = 0;
    for character in line.chars() {
        let next = next_cell(cell, character);
        if next > left + width {
            break;
        }
        match character {
            // A character cut by the left edge is shown as spaces.
            _ if cell < left => (left.max(cell)..next).for_each(|_| row.push(' ')),
            '\t' => (cell..next).for_each(|_| row.push(' ')),
            character if character.is_control() => row.push('?'),
            character => row.push(character),
        }
        cell = next;
    }
    row
}

impl TextEditor {
    pub fn new(path: &str, text: &str, size: TerminalSize) -> Self {
        let has_carriage_returns =
            text.contains("\r\n") && !text.replace("\r\n", "").contains('\n');
        Self {
            path: path.into(),
            text: if has_carriage_returns {
                text.replace("\r\n", "\n")
            } else {
                text.to_string()
            },
            has_carriage_returns,
            size,
            ..Self::default()
        }
    }

    pub fn path(&self) -> &str {
        &self.path
    }

    /// The text to save, with the file's original line endings.
    pub fn contents(&self) -> Box<str> {
        if self.has_carriage_returns {
            self.text.replace('\n', "\r\n").into()
        } else {
            self.text.as_str().into()
        }
    }

    pub fn on_saved(&mut self, result: Result<(), &str>) {
        self.is_changed &= result.is_err();
        self.message = match result {
            Ok(()) => Text::format(format_args!("saved {} bytes", self.contents().len())),
            Err(reason) => Text::format(format_args!("not saved: {reason}")),
        };
    }

    pub fn on_key(&mut self, key: Key) -> EditorAction {
        self.message.clear();
        let was_warned = core::mem::take(&mut self.is_warned);
        let column = self.column.take();

        match key {
            Key::Control('s') => return EditorAction::Save,
            Key::Control('q' | 'x') if was_warned || !self.is_changed => return EditorAction::Quit,
            Key::Control('q' | 'x') => {
                self.is_warned = true;
                self.message = Text::truncated("not saved: ^S saves, ^Q again drops the changes");
            }
            Key::Control('k') => self.cut_line(),
            Key::Control('u' | 'v') => self.insert(&self.cut.clone()),
            Key::Control('l') => self.redraw(),
            Key::Char(character) => self.insert(character.encode_utf8(&mut [0; 4])),
            Key::Enter => self.insert("\n"),
            Key::Tab => self.insert("\t"),
            Key::Backspace => self.remove(self.before_cursor()..self.cursor),
            Key::Delete | Key::Control('d') => self.remove(self.cursor..self.after_cursor()),
            Key::Up | Key::Control('p') => self.move_rows(-1, column),
            Key::Down | Key::Control('n') => self.move_rows(1, column),
            Key::PageUp => self.move_rows(2 - self.rows() as isize, column),
            Key::PageDown => self.move_rows(self.rows() as isize - 2, column),
            Key::Left | Key::Control('b') => self.cursor = self.before_cursor(),
            Key::Right | Key::Control('f') => self.cursor = self.after_cursor(),
            Key::Home | Key::Control('a') => self.cursor = self.line_start(self.cursor),
            Key::End | Key::Control('e') => self.cursor = self.line_end(self.cursor),
            _ => {}
        }

        // Scroll up now, not in `draw`: an edit before `top` would invalidate that offset.
        if self.cursor < self.top {
            self.top = self.line_start(self.cursor);
        }
        EditorAction::Nothing
    }

    fn insert(&mut self, text: &str) {
        if self.text.len() + text.len() > TEXT_FILE_BYTES_MAX {
            self.message = Text::format(format_args!("full: at most {TEXT_FILE_BYTES_MAX} bytes"));
            return;
        }
        self.text.insert_str(self.cursor, text);
        self.cursor += text.len();
        self.is_changed |= !text.is_empty();
    }

    fn remove(&mut self, range: core::ops::Range<usize>) {
        self.cursor = range.start;
        self.is_changed |= !range.is_empty();
        self.text.replace_range(range, "");
    }

    fn cut_line(&mut self) {
        let start = self.line_start(self.cursor);
        let end = (self.line_end(start) + 1).min(self.text.len());
        if start < end {
            self.cut = self.text[start..end].to_string();
            self.remove(start..end);
        }
    }

    fn before_cursor(&self) -> usize {
        let before = self.text[..self.cursor].char_indices();
        before.last().map_or(0, |(at, _)| at)
    }

    fn after_cursor(&self) -> usize {
        let next = self.text[self.cursor..].chars().next();
        self.cursor + next.map_or(0, char::len_utf8)
    }

    fn line_start(&self, at: usize) -> usize {
        self.text[..at].rfind('\n').map_or(0, |end| end + 1)
    }

    fn line_end(&self, at: usize) -> usize {
        let end = self.text[at..].find('\n');
        end.map_or(self.text.len(), |end| at + end)
    }

    /// The start of the next line, if any.
    fn next_line(&self, at: usize) -> Option<usize> {
        Some(self.line_end(at) + 1).filter(|start| *start <= self.text.len())
    }

    /// Moves the cursor by `count` lines, preserving its original column.
    fn move_rows(&mut self, count: isize, column: Option<usize>) {
        let mut start = self.line_start(self.cursor);
        let column = column.unwrap_or_else(|| cell_at(&self.text[start..], self.cursor - start));
        for _ in 0..count.unsigned_abs() {
            start = if count >= 0 {
                match self.next_line(start) {
                    Some(next) => next,
                    None => break,
                }
            } else if start == 0 {
                break;
            } else {
                self.line_start(start - 1)
            };
        }
        let line = &self.text[start..self.line_end(start)];
        self.cursor = start + offset_at(line, column);
        self.column = Some(column);
    }

    /// Number of text rows; the screen's last row is the status line.
    fn rows(&self) -> usize {
        usize::from(self.size.rows) - 1
    }

    /// Returns the usable width. The last column stays empty, because terminals differ in how they handle it.
    fn width(&self) -> usize {
        usize::from(self.size.columns) - 1
    }

    /// Returns the number of free output bytes that `draw` needs.
    pub fn draw_bytes_max(&self) -> usize {
        4 * usize::from(self.size.columns) + 64
    }

    /// Sets the terminal size. Returns whether it changed.
    pub fn set_terminal_size(&mut self, size: TerminalSize) -> bool {
        let is_new = core::mem::replace(&mut self.size, size) != size;
        if is_new {
            self.redraw();
        }
        is_new
    }

    /// Forces a full redraw.
    pub(crate) fn redraw(&mut self) {
        self.shown.clear();
    }

    /// Draws the next outdated row, or else positions the cursor. Returns whether there may be more to draw.
    pub fn draw(&mut self, writer: &mut TerminalWriter<'_>) -> bool {
        self.scroll();
        self.shown.resize(self.rows() + 1, None);

        let mut start = Some(self.top);
        for index in 0..=self.rows() {
            let is_status = index == self.rows();
            let row = match start {
                _ if is_status => self.status(),
                Some(start) => visible(
                    &self.text[start..self.line_end(start)],
                    self.left,
                    self.width(),
                ),
                None => String::from("~"),
            };
            start = start.and_then(|start| self.next_line(start));
            if self.shown[index].as_ref() == Some(&row) {
                continue;
            }

            move_cursor(index, 0, writer);
            writer.write_text(if is_status { REVERSE } else { "" });
            writer.write_text(&row);
            writer.write_text(if is_status { PLAIN } else { "" });
            writer.erase_rest_of_row();
            self.shown[index] = Some(row);
            return true;
        }

        let (row, cell) = self.cursor_position();
        move_cursor(row, cell, writer);
        false
    }

    /// Scrolls until the cursor is visible. Upward scrolling is handled by `on_key` instead.
    fn scroll(&mut self) {
        let line = self.line_start(self.cursor);
        while self.cursor_position().0 >= self.rows() {
            self.top = self.next_line(self.top).unwrap_or(line);
        }
        let cell = cell_at(&self.text[line..], self.cursor - line);
        if cell < self.left || cell >= self.left + self.width() {
            self.left = cell.saturating_sub(self.width() / 2);
        }
        if cell < self.width() {
            self.left = 0;
        }
    }

    /// The cursor's row and column on the screen.
    fn cursor_position(&self) -> (usize, usize) {
        let line = self.line_start(self.cursor);
        let rows = self.text[self.top..line].matches('\n').count();
        let cell = cell_at(&self.text[line..], self.cursor - line);
        (rows, cell.saturating_sub(self.left))
    }

    fn status(&self) -> String {
        let changed = if self.is_changed { " (changed)" } else { "" };
        let status = if self.message.is_empty() {
            format!("{}{changed}  {KEYS}", self.path)
        } else {
            String::from(&*self.message)
        };
        visible(&status, 0, self.width())
    }
}

fn move_cursor(row: usize, cell: usize, writer: &mut TerminalWriter<'_>) {
    writer.format(format_args!("\x1b[{};{}H", row + 1, cell + 1));
}

#[cfg(test)]
mod tests;
