//! The cells of the screen and its scroll-back.
//!
//! The screen and the scroll-back share one ring of lines, so scrolling changes an index and moves no cells.
//! Invariants: the view starts at most `history` lines above the screen; rows of the view that may have changed are
//! marked until they are painted.

use super::painter::{BACKGROUND, Colour, FOREGROUND};
use crate::limits::SCREEN_SCROLL_BACK_LINES;
use alloc::{vec, vec::Vec};
use core::ops::Range;

pub(crate) struct Grid {
    columns: usize,
    rows: usize,
    /// A ring of `rows + SCREEN_SCROLL_BACK_LINES` lines of cells, stored row by row.
    cells: Vec<Cell>,
    /// The index of the screen's top row in the ring.
    top: usize,
    /// The number of lines in the scroll-back.
    history: usize,
    /// How far the view is scrolled back.
    view_back: usize,
    changed: Vec<bool>,
}

impl Grid {
    pub(crate) fn new(columns: usize, rows: usize, blank: Cell) -> Self {
        Self {
            columns,
            rows,
            cells: vec![blank; columns * (rows + SCREEN_SCROLL_BACK_LINES)],
            top: 0,
            history: 0,
            view_back: 0,
            changed: vec![true; rows],
        }
    }

    pub(crate) fn columns(&self) -> usize {
        self.columns
    }

    pub(crate) fn rows(&self) -> usize {
        self.rows
    }

    pub(crate) fn history(&self) -> usize {
        self.history
    }

    fn lines(&self) -> usize {
        self.rows + SCREEN_SCROLL_BACK_LINES
    }

    /// Returns the range in `cells` of the line that is `down` lines below the screen's top. A negative `down` selects
    /// a line of scroll-back.
    fn line(&self, down: isize) -> Range<usize> {
        let lines = self.lines();
        // The index wraps at most once, so avoid a modulo, which would cost a division per character.
        let line = match self.top.checked_add_signed(down) {
            Some(line) if line < lines => line,
            Some(line) => line - lines,
            None => self.top + lines - down.unsigned_abs(),
        };
        line * self.columns..(line + 1) * self.columns
    }

    /// Sets a cell; ignored outside of the screen.
    pub(crate) fn set(&mut self, row: usize, column: usize, cell: Cell) {
        if row < self.rows && column < self.columns {
            let line = self.line(row as isize);
            self.cells[line.start + column] = cell;
            self.mark_changed(row);
        }
    }

    /// Blanks the columns of a row of the screen.
    pub(crate) fn clear(&mut self, row: usize, columns: Range<usize>, blank: Cell) {
        let end = columns.end.min(self.columns);
        if row < self.rows && columns.start < end {
            let line = self.line(row as isize).start;
            self.cells[line + columns.start..line + end].fill(blank);
            self.mark_changed(row);
        }
    }

    /// Scrolls up by one line; the top row becomes scroll-back.
    pub(crate) fn scroll_up(&mut self, blank: Cell) {
        self.top = (self.top + 1) % self.lines();
        self.history = (self.history + 1).min(SCREEN_SCROLL_BACK_LINES);
        let bottom = self.line(self.rows as isize - 1);
        self.cells[bottom].fill(blank);
        if self.view_back > 0 {
            // Keeps the view on the same lines while it is scrolled back.
            self.view_back = (self.view_back + 1).min(self.history);
        }
        self.mark_all();
    }

    pub(crate) fn clear_history(&mut self) {
        self.history = 0;
        self.view_to_bottom();
    }

    /// Scrolls the view back; forward if negative.
    pub(crate) fn scroll_view(&mut self, lines_back: isize) {
        let view_back = self
            .view_back
            .saturating_add_signed(lines_back)
            .min(self.history);
        if view_back != self.view_back {
            self.view_back = view_back;
            self.mark_all();
        }
    }

    pub(crate) fn view_to_bottom(&mut self) {
        self.scroll_view(isize::MIN);
    }

    /// Returns the line that is `down` lines below the screen's top. A negative `down` selects scroll-back.
    pub(crate) fn line_cells(&self, down: isize) -> &[Cell] {
        &self.cells[self.line(down)]
    }

    /// Returns the cells of a row of the view, which may be scrolled back.
    pub(crate) fn visible_row(&self, row: usize) -> &[Cell] {
        &self.cells[self.line(row as isize - self.view_back as isize)]
    }

    /// Converts a screen row to a row of the view. Returns `None` if the row is scrolled out of view.
    pub(crate) fn view_row(&self, row: usize) -> Option<usize> {
        let row = row + self.view_back;
        (row < self.rows).then_some(row)
    }

    /// Marks a row of the screen as changed.
    pub(crate) fn mark_changed(&mut self, row: usize) {
        if let Some(row) = self.view_row(row) {
            self.changed[row] = true;
        }
    }

    /// Marks the whole view as changed.
    pub(crate) fn mark_all(&mut self) {
        self.changed.fill(true);
    }

    pub(crate) fn is_changed(&self, view_row: usize) -> bool {
        self.changed[view_row]
    }

    pub(crate) fn mark_painted(&mut self, view_row: usize) {
        self.changed[view_row] = false;
    }

    pub(crate) fn changed_rows(&self) -> usize {
        self.changed.iter().filter(|&&changed| changed).count()
    }
}

/// The style of the characters written next.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Style {
    pub foreground: Colour,
    pub background: Colour,
    pub is_bold: bool,
    pub is_underlined: bool,
    pub is_inverse: bool,
}

impl Style {
    pub(crate) const PLAIN: Self = Self {
        foreground: FOREGROUND,
        background: BACKGROUND,
        is_bold: false,
        is_underlined: false,
        is_inverse: false,
    };
}

/// A packed cell. Bits 0-20 hold the character, 21-24 the foreground and 25-28 the background. Bit 29 means bold, bit
/// 30 underlined, and bit 31 under the cursor.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Cell(u32);

const CHARACTER: u32 = (1 << 21) - 1;
const FOREGROUND_SHIFT: u32 = 21;
const BACKGROUND_SHIFT: u32 = 25;
const BOLD: u32 = 1 << 29;
const UNDERLINED: u32 = 1 << 30;
const CURSOR: u32 = 1 << 31;

impl Cell {
    /// A placeholder that differs from every real cell, so that its position is always repainted.
    pub(crate) const UNPAINTED: Self = Self(u32::MAX);

    pub(crate) fn new(character: char, style: Style) -> Self {
        let (foreground, background) = if style.is_inverse {
            (style.background, style.foreground)
        } else {
            (style.foreground, style.background)
        };
        let mut bits = character as u32
            | u32::from(foreground & 15) << FOREGROUND_SHIFT
            | u32::from(background & 15) << BACKGROUND_SHIFT;
        if style.is_bold {
            bits |= BOLD;
        }
        if style.is_underlined {
            bits |= UNDERLINED;
        }
        Self(bits)
    }

    /// Returns an erased cell with the background colour of `style`.
    pub(crate) fn blank(style: Style) -> Self {
        let style = Style {
            background: style.background,
            ..Style::PLAIN
        };
        Self::new(' ', style)
    }

    /// Whether the cell is invisible.
    pub(crate) const fn is_blank(self) -> bool {
        let is_plain = self.0 & (UNDERLINED | CURSOR) == 0;
        let background = (self.0 >> BACKGROUND_SHIFT) as Colour & 15;
        is_plain && background == BACKGROUND && self.0 & CHARACTER == ' ' as u32
    }

    pub(crate) fn under_cursor(self) -> Self {
        Self(self.0 | CURSOR)
    }

    pub(crate) fn character(self) -> char {
        char::from_u32(self.0 & CHARACTER).unwrap_or(char::REPLACEMENT_CHARACTER)
    }

    pub(crate) fn foreground(self) -> Colour {
        (self.0 >> FOREGROUND_SHIFT) as Colour & 15
    }

    pub(crate) fn background(self) -> Colour {
        (self.0 >> BACKGROUND_SHIFT) as Colour & 15
    }

    pub(crate) fn is_bold(self) -> bool {
        self.0 & BOLD != 0
    }

    pub(crate) fn is_underlined(self) -> bool {
        self.0 & UNDERLINED != 0
    }

    pub(crate) fn is_under_cursor(self) -> bool {
        self.0 & CURSOR != 0
    }
}

/// Creates a grid of the new size with the text and scroll-back of `old`; also returns the
/// new position of the cursor.
///
/// Lines that are too long are wrapped. Lines that were wrapped earlier are not rejoined, because wrapping is not
/// recorded.
pub(crate) fn reflow(
    old: &Grid,
    cursor: (usize, usize),
    columns: usize,
    rows: usize,
) -> (Grid, (usize, usize)) {
    let mut pen = Pen {
        grid: Grid::new(columns, rows, blank()),
        row: 0,
        column: 0,
        scrolled: 0,
    };
    let cursor_row = cursor.0 as isize;
    let cursor_column = cursor.1;
    // The index of the cursor's line, where 0 is the oldest line.
    let mut cursor_line = 0;
    let mut new_column = 0;

    let oldest = -(old.history() as isize);
    for down in oldest..=last_used_row(old, cursor.0) {
        if down > oldest {
            pen.end_line();
        }

        let cells = old.line_cells(down);
        let mut length = used_length(cells);
        if down == cursor_row {
            // The cursor's cell counts as used.
            length = length.max(cursor_column + 1).min(cells.len());
        }

        for (column, cell) in cells[..length].iter().enumerate() {
            pen.put(*cell);
            if down == cursor_row && column == cursor_column {
                cursor_line = pen.row + pen.scrolled;
                new_column = pen.column - 1;
            }
        }
    }

    let row = cursor_line.saturating_sub(pen.scrolled);
    (pen.grid, (row, new_column))
}

fn used_length(cells: &[Cell]) -> usize {
    let last = cells.iter().rposition(|cell| !cell.is_blank());
    last.map_or(0, |last| last + 1)
}

/// The last row with text or the cursor.
fn last_used_row(grid: &Grid, cursor_row: usize) -> isize {
    let is_used = |row: &usize| used_length(grid.line_cells(*row as isize)) > 0;
    let used = (cursor_row..grid.rows()).rev().find(is_used);
    used.unwrap_or(cursor_row) as isize
}

fn blank() -> Cell {
    Cell::blank(Style::PLAIN)
}

struct Pen {
    grid: Grid,
    row: usize,
    /// The next column to write. If it is past the last column, the line is full.
    column: usize,
    /// The number of lines that have scrolled off the top.
    scrolled: usize,
}

impl Pen {
    fn put(&mut self, cell: Cell) {
        if self.column == self.grid.columns() {
            self.end_line();
        }
        self.grid.set(self.row, self.column, cell);
        self.column += 1;
    }

    fn end_line(&mut self) {
        self.column = 0;
        if self.row + 1 < self.grid.rows() {
            self.row += 1;
        } else {
            self.grid.scroll_up(blank());
            self.scrolled += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Style;
    use super::*;
    use crate::screen::terminal::Terminal;
    use alloc::string::String;

    const BLANK: char = '.';

    fn cell(character: char) -> Cell {
        Cell::new(character, Style::PLAIN)
    }

    /// A two-row grid filled with lines numbered 0, 1, 2 and so on.
    fn numbered(lines: usize) -> Grid {
        let mut grid = Grid::new(1, 2, cell(BLANK));
        for line in 0..lines {
            if line >= 2 {
                grid.scroll_up(cell(BLANK));
            }
            grid.set(line.min(1), 0, cell(number(line)));
        }
        grid
    }

    fn number(line: usize) -> char {
        char::from_u32(0x4e00 + line as u32).unwrap()
    }

    fn view(grid: &Grid) -> String {
        (0..2)
            .map(|row| grid.visible_row(row)[0].character())
            .collect()
    }

    fn lines(numbers: [usize; 2]) -> String {
        numbers.map(number).into_iter().collect()
    }

    #[test]
    fn lines_that_left_the_screen_can_be_seen_again() {
        let mut grid = numbered(5);
        assert_eq!(view(&grid), lines([3, 4]));
        grid.scroll_view(2);
        assert_eq!(view(&grid), lines([1, 2]));
        grid.scroll_view(100);
        assert_eq!(view(&grid), lines([0, 1]));
        grid.scroll_view(-1);
        assert_eq!(view(&grid), lines([1, 2]));
        grid.view_to_bottom();
        assert_eq!(view(&grid), lines([3, 4]));
    }

    #[test]
    fn the_oldest_lines_are_dropped_for_new_ones() {
        let all = SCREEN_SCROLL_BACK_LINES * 2 + 7;
        let mut grid = numbered(all);
        grid.scroll_view(isize::MAX);
        let oldest = all - 2 - SCREEN_SCROLL_BACK_LINES;
        assert_eq!(view(&grid), lines([oldest, oldest + 1]));
    }

    #[test]
    fn old_lines_stay_in_view_while_new_ones_come() {
        let mut grid = numbered(10);
        grid.scroll_view(4);
        let before = view(&grid);
        grid.scroll_up(cell(BLANK));
        grid.scroll_up(cell(BLANK));
        assert_eq!(view(&grid), before);
    }

    #[test]
    fn only_rows_in_view_are_marked() {
        let mut grid = numbered(10);
        (0..2).for_each(|row| grid.mark_painted(row));
        grid.scroll_view(1);
        assert_eq!(grid.changed_rows(), 2);
        (0..2).for_each(|row| grid.mark_painted(row));
        grid.set(1, 0, cell('x'));
        assert_eq!(grid.changed_rows(), 0);
        grid.set(0, 0, cell('x'));
        assert!(grid.is_changed(1));
    }

    #[test]
    fn positions_outside_the_grid_are_ignored() {
        let mut grid = numbered(1);
        grid.set(2, 0, cell('x'));
        grid.set(0, 1, cell('x'));
        grid.clear(9, 0..1, cell('x'));
        grid.clear(0, 5..9, cell('x'));
        assert_eq!(
            view(&grid),
            [number(0), BLANK].into_iter().collect::<String>()
        );
    }

    #[test]
    fn a_cell_preserves_its_character_and_style() {
        let style = Style {
            foreground: 9,
            background: 4,
            is_bold: true,
            is_underlined: false,
            is_inverse: true,
        };
        let cell = Cell::new(char::MAX, style).under_cursor();
        assert_eq!(cell.character(), char::MAX);
        assert_eq!((cell.foreground(), cell.background()), (4, 9));
        assert!(cell.is_bold() && cell.is_under_cursor() && !cell.is_underlined());
        assert_ne!(cell, Cell::UNPAINTED);
    }

    fn text(terminal: &Terminal) -> String {
        let grid = terminal.grid();
        let rows = (0..grid.rows()).map(|row| {
            let cells = grid.visible_row(row).iter();
            let line: String = cells.map(|cell| cell.character()).collect();
            String::from(line.trim_end())
        });
        rows.collect::<std::vec::Vec<_>>().join("|")
    }

    fn written(columns: usize, rows: usize, bytes: &[u8]) -> Terminal {
        let mut terminal = Terminal::new(columns, rows);
        terminal.write(bytes);
        terminal
    }

    #[test]
    fn a_narrower_screen_wraps_its_lines_and_keeps_the_end_in_view() {
        let mut terminal = written(10, 3, b"0123456789\nab\nprompt> x");
        terminal.resize(6, 3);
        assert_eq!(text(&terminal), "ab|prompt|> x");
        assert_eq!(terminal.cursor(), (2, 3));
        terminal.grid_mut().scroll_view(9);
        assert_eq!(text(&terminal), "012345|6789|ab");
        terminal.write(b"y");
        assert_eq!(text(&terminal), "012345|6789|ab");
        terminal.grid_mut().view_to_bottom();
        assert_eq!(text(&terminal), "ab|prompt|> xy");
    }

    #[test]
    fn a_larger_screen_has_the_old_text_at_its_top() {
        let mut terminal = written(4, 2, b"1\n2\n3\n4");
        terminal.resize(8, 6);
        assert_eq!(text(&terminal), "1|2|3|4||");
        assert_eq!(terminal.cursor(), (3, 1));
        terminal.write(b" more\n5");
        assert_eq!(text(&terminal), "1|2|3|4 more|5|");
    }

    #[test]
    fn any_size_after_any_other_leaves_the_cursor_on_the_screen() {
        let mut prng = rayos_base::prng::Prng::new(5);
        let mut terminal = Terminal::new(20, 5);
        for _ in 0..500 {
            let mut bytes = [0; 60];
            prng.fill(&mut bytes);
            terminal.write(&bytes);
            let columns = 1 + prng.below(40) as usize;
            let rows = 1 + prng.below(12) as usize;
            terminal.resize(columns, rows);
            let (row, column) = terminal.cursor();
            assert!(row < rows && column < columns);
        }
    }
}
