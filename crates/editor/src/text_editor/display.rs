//! The editor's screen: writes only the rows that have changed.

use super::TextEditor;
use crate::line::{TerminalSize, TerminalWriter};
use alloc::format;
use alloc::string::String;
use rayos_base::width::char_cells;

const TAB_CELLS: usize = 8;
const KEYS: &str = "^S save  ^Q quit  ^K cut line  ^U paste";
const REVERSE: &str = "\x1b[7m";
const PLAIN: &str = "\x1b[m";

/// The cell in which the byte `at` of a line is shown.
pub(crate) fn cell_at(line: &str, at: usize) -> usize {
    line[..at].chars().fold(0, next_cell)
}

/// Byte offset of the character displayed in `cell`, or the line's length.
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
        _ => cell + char_cells(character),
    }
}

/// The `width` cells of a line starting at `left`.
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
    /// Number of text rows; the screen's last row is the status line.
    pub(super) fn rows(&self) -> usize {
        usize::from(self.size.rows) - 1
    }

    /// The last column stays empty: terminals disagree about what happens there.
    fn width(&self) -> usize {
        usize::from(self.size.columns) - 1
    }

    /// Output space required by `draw`.
    pub fn space_per_row(&self) -> usize {
        4 * usize::from(self.size.columns) + 64
    }

    /// Returns whether the size changed.
    pub fn set_size(&mut self, size: TerminalSize) -> bool {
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
            writer.text(if is_status { REVERSE } else { "" });
            writer.text(&row);
            writer.text(if is_status { PLAIN } else { "" });
            writer.erase_rest_of_row();
            self.shown[index] = Some(row);
            return true;
        }
        let (row, cell) = self.cursor_position();
        move_cursor(row, cell, writer);
        false
    }

    /// Brings the cursor onto the screen; `on_key` has already scrolled up.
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
        let status = match self.message.is_empty() {
            true => format!("{}{changed}  {KEYS}", self.path),
            false => String::from(&*self.message),
        };
        visible(&status, 0, self.width())
    }
}

fn move_cursor(row: usize, cell: usize, writer: &mut TerminalWriter<'_>) {
    writer.text("\x1b[");
    writer.number(row as u64 + 1);
    writer.text(";");
    writer.number(cell as u64 + 1);
    writer.text("H");
}
