//! One row of a terminal: a prompt and the part of a line around the cursor.
//!
//! A longer line scrolls sideways, with `<` and `>` marking hidden text. Only changes are redrawn. The last column
//! stays empty, because terminals differ in how they handle it.
//! Invariants: the cursor's cell is in the row; `shown` matches the terminal.

use crate::limits::{PROMPT_MAX, SESSION_OUTPUT_BYTES};
use core::fmt::{self, Write};
use core::ops::Range;
use rayos_base::fixed::{Queue, Text};
use rayos_base::limits::LINE_MAX;
use rayos_base::width::{char_width, display_width};

/// Width assumed for a terminal that does not report its size.
pub(crate) const COLUMNS_ASSUMED: u16 = 80;
/// Narrower terminals are treated as this wide, so that some text fits.
pub(crate) const COLUMNS_MIN: u16 = 12;

/// The minimum number of cells for the edited line. The prompt is hidden if it would leave fewer cells.
const LINE_CELLS_MIN: usize = 8;

const ROW_BYTES_MAX: usize = PROMPT_MAX + LINE_MAX + "<>".len();

/// The maximum number of bytes that one call to `show` writes.
pub(crate) const SHOW_BYTES_MAX: usize =
    "\r".len() + ERASE_BYTES + MOVE_BYTES_MAX + ROW_BYTES_MAX + ERASE_BYTES + MOVE_BYTES_MAX;

#[derive(Debug, Default)]
pub(crate) struct LineDisplay {
    columns: Option<u16>,
    /// The row as the editor last drew it.
    shown: Row,
    /// Whether other output may have changed the row.
    is_dirty: bool,
    /// Byte offset of the visible part of the line.
    window_start: usize,
}

#[derive(Debug, Default)]
struct Row {
    text: Text<ROW_BYTES_MAX>,
    cells: usize,
    cursor: usize,
}

impl LineDisplay {
    pub(crate) fn set_columns(&mut self, columns: Option<u16>) {
        self.columns = columns;
    }

    pub(crate) fn columns(&self) -> usize {
        usize::from(self.columns.unwrap_or(COLUMNS_ASSUMED).max(COLUMNS_MIN))
    }

    /// Records that the cursor is on a new, empty row.
    pub(crate) fn on_new_row(&mut self) {
        self.shown = Row::default();
        self.is_dirty = false;
        self.window_start = 0;
    }

    /// Marks the row's contents as unknown; the next `show` redraws all of it.
    pub(crate) fn invalidate(&mut self) {
        self.is_dirty = true;
    }

    /// Erases the row to make way for other output.
    pub(crate) fn hide(&mut self, writer: &mut TerminalWriter<'_>) {
        if self.is_dirty || !self.shown.text.is_empty() {
            writer.write_text("\r");
            writer.erase_rest_of_row();
            self.shown = Row::default();
            self.is_dirty = false;
        }
    }

    /// Moves the cursor to the end of the line, so that text can be appended.
    pub(crate) fn move_to_end(&mut self, writer: &mut TerminalWriter<'_>) {
        writer.move_cursor(self.shown.cursor, self.shown.cells);
        self.shown.cursor = self.shown.cells;
    }

    pub(crate) fn show(
        &mut self,
        prompt: &str,
        line: &str,
        cursor: usize,
        writer: &mut TerminalWriter<'_>,
    ) {
        let row = self.lay_out(prompt, line, cursor);
        if self.is_dirty {
            self.hide(writer);
        }
        let old = &self.shown;
        let same = common_prefix_len(&old.text, &row.text);
        let changed = &row.text[same..];
        if changed.is_empty() && old.text.len() == same {
            writer.move_cursor(old.cursor, row.cursor);
        } else {
            writer.move_cursor(old.cursor, row.cells - display_width(changed));
            writer.write_text(changed);
            if row.cells < old.cells {
                writer.erase_rest_of_row();
            }
            writer.move_cursor(row.cells, row.cursor);
        }
        self.shown = row;
    }

    fn lay_out(&mut self, prompt: &str, line: &str, cursor: usize) -> Row {
        // The last column is left alone.
        let width = self.columns() - 1;
        let mut prompt_cells = display_width(prompt);
        let mut text = Text::new();
        if prompt_cells + LINE_CELLS_MIN > width {
            prompt_cells = 0;
        } else {
            add(&mut text, prompt);
        }
        let (window, mut cells) = self.window(line, cursor, width - prompt_cells);
        cells += prompt_cells;
        let mut cursor_cell = prompt_cells + display_width(&line[window.start..cursor]);
        if window.start > 0 {
            add(&mut text, "<");
            cells += 1;
            cursor_cell += 1;
        }
        add(&mut text, &line[window.clone()]);
        if window.end < line.len() {
            add(&mut text, ">");
            cells += 1;
        }
        Row {
            text,
            cells,
            cursor: cursor_cell,
        }
    }

    /// Returns the visible range of the line and its width in cells. The line scrolls only when the cursor leaves that
    /// range.
    fn window(&mut self, line: &str, cursor: usize, max_cells: usize) -> (Range<usize>, usize) {
        let (bytes, cells) = fitting_prefix(line, max_cells);
        if bytes == line.len() {
            self.window_start = 0;
            return (0..bytes, cells);
        }
        if !self.is_in_window(line, cursor, max_cells) {
            self.window_start = go_back(line, cursor, max_cells / 2);
        }
        let start = self.window_start;
        let max_cells = max_cells - usize::from(start > 0);
        let (mut bytes, mut cells) = fitting_prefix(&line[start..], max_cells);
        if start + bytes < line.len() {
            (bytes, cells) = fitting_prefix(&line[start..], max_cells - 1);
        }
        (start..start + bytes, cells)
    }

    fn is_in_window(&self, line: &str, cursor: usize, cells: usize) -> bool {
        let start = self.window_start;
        if start == 0 {
            return cursor <= fitting_prefix(line, cells - 1).0;
        }
        let is_edge = start < cursor
            && line.is_char_boundary(start)
            && line[start..]
                .chars()
                .next()
                .is_some_and(|c| char_width(c) > 0);
        is_edge && cursor - start <= fitting_prefix(&line[start..], cells - 2).0
    }
}

fn add(text: &mut Text<ROW_BYTES_MAX>, part: &str) {
    let added = text.push_str(part);
    invariant!(
        added.is_ok(),
        "a row is longer than its prompt and its line"
    );
}

/// Measures the longest prefix of `text` that fits in `max_cells`, including trailing zero-width characters. Returns
/// its length in bytes and its width in cells.
fn fitting_prefix(text: &str, max_cells: usize) -> (usize, usize) {
    // Check one extra byte, in case a zero-width character follows.
    if text.as_bytes()[..text.len().min(max_cells + 1)].is_ascii() {
        let count = text.len().min(max_cells);
        return (count, count);
    }
    let mut used = 0;
    for (at, character) in text.char_indices() {
        let cells = char_width(character);
        if used + cells > max_cells {
            return (at, used);
        }
        used += cells;
    }
    (text.len(), used)
}

/// Start of the longest run of characters that ends at `from` and fits in `cells`.
fn go_back(text: &str, from: usize, cells: usize) -> usize {
    let mut used = 0;
    let mut start = from;
    for (at, character) in text[..from].char_indices().rev() {
        let width = char_width(character);
        used += width;
        if used > cells {
            break;
        }
        if width > 0 {
            start = at;
        }
    }
    start
}

/// Length in bytes of the common prefix, rounded down to a cluster boundary of both texts.
fn common_prefix_len(old: &str, new: &str) -> usize {
    let same = old.bytes().zip(new.bytes()).take_while(|(a, b)| a == b);
    let mut same = same.count();
    let joins = |text: &str, at: usize| {
        !text.is_char_boundary(at)
            || text[at..]
                .chars()
                .next()
                .is_some_and(|c| char_width(c) == 0)
    };
    while same > 0 && (joins(old, same) || joins(new, same)) {
        same -= 1;
    }
    same
}

/// A session's output that its console has not yet consumed.
pub type Output = Queue<u8, SESSION_OUTPUT_BYTES>;

/// Writes to an output queue and notes whether any bytes did not fit.
pub struct TerminalWriter<'a> {
    out: &'a mut Output,
    pub(crate) has_overflowed: bool,
}

/// The length of the longest escape sequence that moves the cursor.
pub(crate) const MOVE_BYTES_MAX: usize = "\x1b[65535G".len();
/// Length of the sequence that erases the rest of a row.
pub(crate) const ERASE_BYTES: usize = "\x1b[K".len();

impl<'a> TerminalWriter<'a> {
    pub const fn new(out: &'a mut Output) -> Self {
        Self {
            out,
            has_overflowed: false,
        }
    }

    pub fn write_text(&mut self, text: &str) {
        self.bytes(text.as_bytes());
    }

    fn bytes(&mut self, bytes: &[u8]) {
        self.has_overflowed |= self.out.push_partial(bytes) < bytes.len();
    }

    /// Writes text, converting LF to CR LF.
    pub(crate) fn write_lines(&mut self, text: &[u8]) {
        for (index, line) in text.split(|byte| *byte == b'\n').enumerate() {
            if index > 0 {
                self.new_row();
            }
            self.bytes(line);
        }
    }

    pub(crate) fn format(&mut self, text: fmt::Arguments<'_>) {
        // Writing never fails. If the text does not fit, the writer only records the overflow.
        let _ = self.write_fmt(text);
    }

    pub(crate) fn bell(&mut self) {
        self.write_text("\x07");
    }

    pub(crate) fn new_row(&mut self) {
        self.write_text("\r\n");
    }

    pub(crate) fn erase_rest_of_row(&mut self) {
        self.write_text("\x1b[K");
    }

    /// Moves the cursor between two zero-based cells of the row.
    pub(crate) fn move_cursor(&mut self, from: usize, to: usize) {
        if to == from {
            return;
        }
        match (to, from.wrapping_sub(to)) {
            (0, _) => self.write_text("\r"),
            (_, 1) => self.write_text("\x08"),
            // An absolute position corrects for terminals that measure character widths differently.
            _ => self.format(format_args!("\x1b[{}G", to + 1)),
        }
    }
}

impl Write for TerminalWriter<'_> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        self.write_text(text);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_changed_is_written_again() {
        for (old, new, same) in [
            ("", "abc", 0),
            ("abc", "abcd", 3),
            ("abc", "ab", 2),
            ("aéc", "aèc", 1),
            ("ae", "ae\u{301}", 1),
            ("ae\u{301}", "ae", 1),
            ("e\u{301}\u{302}", "e\u{301}\u{303}", 0),
        ] {
            assert_eq!(common_prefix_len(old, new), same, "{old:?} {new:?}");
        }
    }

    #[test]
    fn a_wide_character_is_not_cut_in_two() {
        assert_eq!(fitting_prefix("日本", 3), (3, 2));
        assert_eq!(fitting_prefix("日本", 4), (6, 4));
        assert_eq!(fitting_prefix("ae\u{301}b", 2), (4, 2));
        assert_eq!(go_back("ab日", 5, 3), 1);
        assert_eq!(go_back("ae\u{301}b", 5, 2), 1);
    }
}
