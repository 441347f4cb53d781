//! A terminal emulator that panics on unsupported output.
//!
//! Supports only basic sequences; tests compare its rows with the editor's state.

use rayos_base::width::char_width;
use std::collections::VecDeque;
use std::string::String;
use std::vec;
use std::vec::Vec;

const ROWS: usize = 24;

#[derive(Clone)]
enum Cell {
    Blank,
    Character {
        base: char,
        joined: String,
    },
    /// The right half of a wide character.
    Half,
}

#[derive(Default)]
pub(crate) struct Terminal {
    columns: usize,
    rows: VecDeque<Vec<Cell>>,
    row: usize,
    column: usize,
    /// Whether the last column has been written, so that the next character starts a new row.
    is_past_end: bool,
    pending: Vec<u8>,
    /// Whether a size query has moved the cursor to the far corner and not yet restored it.
    is_in_corner: bool,
    pub bells: u64,
    /// Responses to size queries.
    pub responses: Vec<u8>,
    pub has_bracketed_paste: bool,
}

impl Terminal {
    pub(crate) fn new(columns: usize) -> Self {
        Self {
            columns,
            rows: VecDeque::from([vec![Cell::Blank; columns]]),
            ..Self::default()
        }
    }

    pub(crate) fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.pending.push(*byte);
            self.take_pending();
        }
    }

    /// The cursor's column.
    pub(crate) const fn cursor(&self) -> usize {
        self.column
    }

    /// Returns the text of the cursor's row, split at the cursor.
    pub(crate) fn around_cursor(&self) -> (String, String) {
        let row = &self.rows[self.row];
        (text(&row[..self.column]), text(&row[self.column..]))
    }

    /// All rows, with `|` marking the cursor.
    pub(crate) fn screen(&self) -> Vec<String> {
        let rows = self.rows.iter().enumerate().map(|(index, row)| {
            if index != self.row {
                return text(row).trim_end().into();
            }
            let (before, after) = self.around_cursor();
            [before.as_str(), "|", after.trim_end()].concat()
        });
        rows.collect()
    }

    fn take_pending(&mut self) {
        match self.pending[..] {
            [b'\r'] => self.move_to(0),
            [b'\n'] => self.line_feed(),
            [0x08] => self.move_to(self.column.saturating_sub(1)),
            [0x07] => self.bells += 1,
            [0x1b] | [0x1b, b'['] => return,
            [0x1b, b'7'] => {}
            [0x1b, b'8'] => self.is_in_corner = false,
            [0x1b, b'[', ref numbers @ .., last @ b'@'..=b'~'] => {
                let numbers = String::from_utf8(numbers.to_vec()).unwrap();
                self.sequence(&numbers, last);
            }
            [0x1b, b'[', .., b'0'..=b'9' | b';' | b'?'] => return,
            [first, ..] if first < b' ' => panic!("{:x?} is not for a terminal", self.pending),
            _ => match std::str::from_utf8(&self.pending) {
                Ok(text) => {
                    let character = text.chars().next().unwrap();
                    self.print(character);
                }
                Err(error) if error.error_len().is_none() => return,
                Err(_) => panic!("{:x?} is no UTF-8", self.pending),
            },
        }
        self.pending.clear();
    }

    fn sequence(&mut self, numbers: &str, last: u8) {
        match (numbers, last) {
            ("", b'K') => {
                let column = self.column;
                self.rows[self.row][column..].fill(Cell::Blank);
            }
            (column, b'G') => self.move_to(column.parse::<usize>().unwrap() - 1),
            ("999;999", b'H') => self.is_in_corner = true,
            ("6", b'n') => {
                assert!(self.is_in_corner);
                let response = std::format!("\x1b[{ROWS};{}R", self.columns);
                self.responses.extend(response.into_bytes());
            }
            ("?2004", b'h') => self.has_bracketed_paste = true,
            ("?2004", b'l') => self.has_bracketed_paste = false,
            ("", b'H') => {
                self.row = 0;
                self.move_to(0);
            }
            ("", b'J') => {
                self.rows.truncate(self.row + 1);
                self.sequence("", b'K');
            }
            _ => panic!(
                "a terminal of ours knows no CSI {numbers} {}",
                char::from(last)
            ),
        }
    }

    fn move_to(&mut self, column: usize) {
        assert!(column < self.columns, "column {column}");
        self.column = column;
        self.is_past_end = false;
    }

    fn line_feed(&mut self) {
        self.row += 1;
        if self.row == self.rows.len() {
            self.rows.push_back(vec![Cell::Blank; self.columns]);
        }
        if self.rows.len() > ROWS {
            self.rows.pop_front();
            self.row -= 1;
        }
    }

    fn print(&mut self, character: char) {
        assert!(!character.is_control(), "{character:?} was printed");
        assert!(!self.is_in_corner, "{character:?} was printed in a corner");
        let width = char_width(character);
        if width == 0 {
            return self.join(character);
        }
        if self.is_past_end || self.column + width > self.columns {
            self.line_feed();
            self.move_to(0);
        }
        self.break_wide(self.column);
        self.break_wide(self.column + width);
        let row = &mut self.rows[self.row];
        row[self.column] = Cell::Character {
            base: character,
            joined: String::new(),
        };
        if width == 2 {
            row[self.column + 1] = Cell::Half;
        }
        self.column += width;
        if self.column == self.columns {
            self.column -= 1;
            self.is_past_end = true;
        }
    }

    /// Blanks a wide character that is about to be half overwritten.
    fn break_wide(&mut self, column: usize) {
        let row = &mut self.rows[self.row];
        if matches!(row.get(column), Some(Cell::Half)) {
            row[column - 1] = Cell::Blank;
            row[column] = Cell::Blank;
        }
    }

    /// Attaches a zero-width character to the one before the cursor.
    fn join(&mut self, character: char) {
        let before = if self.is_past_end {
            self.column + 1
        } else {
            self.column
        };
        let row = &mut self.rows[self.row];
        for cell in row[..before].iter_mut().rev() {
            match cell {
                Cell::Half => {}
                Cell::Character { joined, .. } => return joined.push(character),
                Cell::Blank => break,
            }
        }
        panic!("{character:?} joins nothing");
    }
}

fn text(cells: &[Cell]) -> String {
    let mut text = String::new();
    for cell in cells {
        match cell {
            Cell::Blank => text.push(' '),
            Cell::Half => {}
            Cell::Character { base, joined } => {
                text.push(*base);
                text.push_str(joined);
            }
        }
    }
    text
}
