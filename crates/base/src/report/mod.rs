//! A command's answer, in memory that is taken once: blocks of values.
//!
//! Limits: `REPORT_BLOCKS_MAX`, `REPORT_CELLS_MAX`, `REPORT_TEXT_BYTES`.
//! Invariants: a row is in the report whole or not at all; what was left out sets
//! `is_cut`. Nothing is allocated after `new`.

mod block;
mod bytes;
mod rows;
mod value;

pub use block::{BlockKind, BlockView};
pub use bytes::{ByteCount, dump_from};
pub use value::{LazyLines, Line, Value};

use crate::fixed::{Full, Text};
use crate::limits::{
    LINE_MAX, REPORT_BLOCKS_MAX, REPORT_CELLS_MAX, REPORT_COLUMNS_MAX, REPORT_ERROR_MAX,
    REPORT_TEXT_BYTES,
};
use crate::measurement::{Counters, Value as Measured};
use crate::metric::Usage;
use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use block::{Block, Cell, Span};
use core::fmt;

/// The cells of a row.
#[macro_export]
macro_rules! cells {
    ($( $value:expr ),+) => { &[$( $crate::report::Value::from($value) ),+] };
}

/// Names of columns: `columns![name used_bytes]`.
#[macro_export]
macro_rules! columns {
    ($( $name:ident )+) => { &[$( stringify!($name) ),+] };
}

const FIELD_COLUMNS: &[&str] = &["key", "value"];
const TEXT_COLUMNS: &[&str] = &["line"];

/// What one command answers, success or error; faces render it.
pub struct Report {
    command: Text<LINE_MAX>,
    error: Option<Text<REPORT_ERROR_MAX>>,
    blocks: Vec<Block>,
    /// Where each row's first cell lies; sorting and filtering move these only.
    rows: Vec<u32>,
    cells: Vec<Cell>,
    text: String,
    /// What is written only when it is sent.
    lazy_lines: Option<Box<dyn LazyLines>>,
    is_truncated: bool,
    /// Drops rows that the command's filters would drop in the end.
    filter: Option<fn(&mut Report)>,
    usage: ReportUsage,
}

/// How much of a report's memory was ever used, and how often it was not enough.
#[derive(Clone, Copy, Default)]
struct ReportUsage {
    blocks_high_water: usize,
    cells_high_water: usize,
    text_high_water: usize,
    blocks_refused: u64,
    cells_refused: u64,
    text_refused: u64,
}

impl Report {
    /// Takes all the memory that the report will ever use, on the heap.
    pub fn new() -> Self {
        Self {
            blocks: Vec::with_capacity(REPORT_BLOCKS_MAX),
            rows: Vec::with_capacity(REPORT_CELLS_MAX),
            cells: Vec::with_capacity(REPORT_CELLS_MAX),
            text: String::with_capacity(REPORT_TEXT_BYTES),
            ..Self::placeholder()
        }
    }

    /// One without memory, to stand in for another.
    pub const fn placeholder() -> Self {
        Self {
            command: Text::new(),
            error: None,
            blocks: Vec::new(),
            rows: Vec::new(),
            cells: Vec::new(),
            text: String::new(),
            lazy_lines: None,
            is_truncated: false,
            filter: None,
            usage: ReportUsage {
                blocks_high_water: 0,
                cells_high_water: 0,
                text_high_water: 0,
                blocks_refused: 0,
                cells_refused: 0,
                text_refused: 0,
            },
        }
    }

    /// Lets rows be filtered already when the report is full, so that filters see all rows
    /// and not only those that fit. They are found in `command`.
    pub const fn set_filter(&mut self, filter: fn(&mut Self)) {
        self.filter = Some(filter);
    }

    /// Empties the report for the answer to `command`.
    pub fn begin(&mut self, command: &str) {
        self.command.clear();
        self.command.push_truncated(command);
        self.clear();
    }

    /// Drops the answer and keeps the command.
    pub fn clear(&mut self) {
        self.error = None;
        self.blocks.clear();
        self.rows.clear();
        self.cells.clear();
        self.text.clear();
        self.lazy_lines = None;
        self.is_truncated = false;
    }

    /// Turns the answer into an error; what was said before is dropped.
    pub fn fail(&mut self, reason: fmt::Arguments<'_>) {
        self.clear();
        self.error = Some(Text::format(reason));
    }

    pub fn command(&self) -> &str {
        &self.command
    }

    pub fn error(&self) -> Option<&str> {
        self.error.as_deref()
    }

    /// Did something not fit?
    pub const fn is_truncated(&self) -> bool {
        self.is_truncated
    }

    /// A block of keys and values.
    pub fn fields(&mut self, title: &'static str) -> Fields<'_> {
        let is_open = self.open(BlockKind::Fields, title, FIELD_COLUMNS);
        Fields {
            report: self,
            is_open,
        }
    }

    /// A block of rows with named columns.
    pub fn table(&mut self, title: &'static str, columns: &'static [&'static str]) -> Table<'_> {
        crate::invariant!(
            columns.len() <= REPORT_COLUMNS_MAX,
            "table {title} has more columns than REPORT_COLUMNS_MAX"
        );
        let is_open = self.open(BlockKind::Table, title, columns);
        Table {
            report: self,
            is_open,
        }
    }

    /// A table that only programs see; it comes last. People get the same in another form.
    pub fn data(&mut self, title: &'static str, columns: &'static [&'static str]) -> Table<'_> {
        let is_open = self.open(BlockKind::Data, title, columns);
        Table {
            report: self,
            is_open,
        }
    }

    /// The newest block again if it is this table, else a new one: for answers that come
    /// piece by piece.
    pub fn continue_table(
        &mut self,
        title: &'static str,
        columns: &'static [&'static str],
    ) -> Table<'_> {
        match self.is_newest(BlockKind::Table, title, columns) {
            true => Table {
                report: self,
                is_open: true,
            },
            false => self.table(title, columns),
        }
    }

    /// The same for lines.
    pub fn continue_text(&mut self, title: &'static str) -> Lines<'_> {
        match self.is_newest(BlockKind::Text, title, TEXT_COLUMNS) {
            true => Lines {
                report: self,
                is_open: true,
            },
            false => self.text(title),
        }
    }

    fn is_newest(&self, kind: BlockKind, title: &str, columns: &[&str]) -> bool {
        self.blocks
            .last()
            .is_some_and(|block| (block.kind, block.title, block.columns) == (kind, title, columns))
    }

    /// A block of lines.
    pub fn text(&mut self, title: &'static str) -> Lines<'_> {
        let is_open = self.open(BlockKind::Text, title, TEXT_COLUMNS);
        Lines {
            report: self,
            is_open,
        }
    }

    /// A block of lines that are written when they are sent; an answer has one at most.
    pub fn lazy_text(&mut self, lines: Box<dyn LazyLines>) {
        if self.open(BlockKind::Text, "", TEXT_COLUMNS) {
            for index in 0..lines.count() {
                let lines = &*lines;
                self.add_row(None, &[Value::Line(Line { lines, index })]);
            }
            self.lazy_lines = Some(lines);
        }
    }

    pub fn blocks(&self) -> impl Iterator<Item = BlockView<'_>> {
        self.blocks.iter().map(|block| BlockView {
            report: self,
            block,
        })
    }

    pub fn block(&self, index: usize) -> Option<BlockView<'_>> {
        let block = self.blocks.get(index)?;
        Some(BlockView {
            report: self,
            block,
        })
    }

    pub fn block_count(&self) -> usize {
        self.blocks.len()
    }

    /// How full its memory is, over all the answers that it has held.
    pub fn usages(&self) -> [Usage; 3] {
        let usage = &self.usage;
        [
            usage!(
                REPORT_BLOCKS_MAX, used: self.blocks.len(), high_water: usage.blocks_high_water,
                refused: usage.blocks_refused
            ),
            usage!(
                REPORT_CELLS_MAX, used: self.cells.len(), high_water: usage.cells_high_water,
                refused: usage.cells_refused
            ),
            usage!(
                REPORT_TEXT_BYTES, used: self.text.len(), high_water: usage.text_high_water,
                refused: usage.text_refused
            ),
        ]
    }

    fn open(
        &mut self,
        kind: BlockKind,
        title: &'static str,
        columns: &'static [&'static str],
    ) -> bool {
        if self.blocks.len() == REPORT_BLOCKS_MAX {
            self.usage.blocks_refused += 1;
            self.is_truncated = true;
            return false;
        }
        self.blocks.push(Block {
            kind,
            title,
            columns,
            first_row: self.rows.len(),
            row_count: 0,
        });
        let high_water = &mut self.usage.blocks_high_water;
        *high_water = (*high_water).max(self.blocks.len());
        true
    }

    /// Adds one row to the newest block, or nothing of it.
    fn add_row(&mut self, name: Option<&'static str>, values: &[Value<'_>]) {
        let refused = (self.usage.cells_refused, self.usage.text_refused);
        if !self.add_row_or_roll_back(name, values) {
            let fits = self.try_reclaim() && self.add_row_or_roll_back(name, values);
            match fits {
                true => (self.usage.cells_refused, self.usage.text_refused) = refused,
                false => self.is_truncated = true,
            }
        }
        let usage = &mut self.usage;
        usage.cells_high_water = usage.cells_high_water.max(self.cells.len());
        usage.text_high_water = usage.text_high_water.max(self.text.len());
    }

    fn add_row_or_roll_back(&mut self, name: Option<&'static str>, values: &[Value<'_>]) -> bool {
        let (cells_before, text_before) = (self.cells.len(), self.text.len());
        let is_added = self.try_add_row(name, values).is_ok();
        if !is_added {
            self.cells.truncate(cells_before);
            self.text.truncate(text_before);
        }
        is_added
    }

    /// Has the filters drop rows, unless that was of little use before.
    fn try_reclaim(&mut self) -> bool {
        let Some(filter) = self.filter.filter(|_| !self.is_truncated) else {
            return false;
        };
        filter(self);
        self.compact();
        // Each time costs a look at every row, so the next must not come at once.
        self.cells.len() <= REPORT_CELLS_MAX / 8 * 7 && self.text.len() <= REPORT_TEXT_BYTES / 8 * 7
    }

    fn try_add_row(
        &mut self,
        name: Option<&'static str>,
        values: &[Value<'_>],
    ) -> Result<(), Full> {
        let first_cell = self.cells.len() as u32;
        if let Some(name) = name {
            self.push_cell(Cell::Name(name))?;
        }
        for value in values {
            let cell = self.store(value)?;
            self.push_cell(cell)?;
        }
        // Every row has a cell, and there are as many places for rows as for cells.
        self.rows.push(first_cell);
        if let Some(block) = self.blocks.last_mut() {
            block.row_count += 1;
        }
        Ok(())
    }

    fn push_cell(&mut self, cell: Cell) -> Result<(), Full> {
        if self.cells.len() == REPORT_CELLS_MAX {
            self.usage.cells_refused += 1;
            return Err(Full);
        }
        self.cells.push(cell);
        Ok(())
    }

    fn store(&mut self, value: &Value<'_>) -> Result<Cell, Full> {
        Ok(match *value {
            Value::Unknown => Cell::Unknown,
            Value::Bool(value) => Cell::Bool(value),
            Value::Count(count) => Cell::Count(count),
            Value::Signed(number) => Cell::Signed(number),
            Value::Ratio { to: 0, .. } => Cell::Unknown,
            Value::Ratio { of, to } => Cell::Ratio { of, to },
            Value::Text(text) => Cell::Text(self.store_text(format_args!("{text}"))?),
            Value::Format(text) => Cell::Text(self.store_text(text)?),
            Value::Line(line) => Cell::Line(line.index as u32),
        })
    }

    fn store_text(&mut self, text: fmt::Arguments<'_>) -> Result<Span, Full> {
        let start = self.text.len();
        if fmt::write(&mut Bounded(&mut self.text), text).is_err() {
            self.usage.text_refused += 1;
            return Err(Full);
        }
        Ok(Span {
            start: start as u32,
            length: (self.text.len() - start) as u32,
        })
    }

    fn resolve(&self, cell: Cell) -> Value<'_> {
        match cell {
            Cell::Unknown => Value::Unknown,
            Cell::Bool(value) => Value::Bool(value),
            Cell::Count(count) => Value::Count(count),
            Cell::Signed(number) => Value::Signed(number),
            Cell::Ratio { of, to } => Value::Ratio { of, to },
            Cell::Name(name) => Value::Text(name),
            Cell::Line(index) => self.lazy_lines.as_deref().map_or(Value::Unknown, |lines| {
                let index = index as usize;
                Value::Line(Line { lines, index })
            }),
            Cell::Text(Span { start, length }) => {
                Value::Text(&self.text[start as usize..(start + length) as usize])
            }
        }
    }
}

impl Default for Report {
    fn default() -> Self {
        Self::new()
    }
}

/// Writes into a string up to `REPORT_TEXT_BYTES`, so that it never grows.
struct Bounded<'a>(&'a mut String);

impl fmt::Write for Bounded<'_> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        if self.0.len() + text.len() > REPORT_TEXT_BYTES {
            return Err(fmt::Error);
        }
        self.0.push_str(text);
        Ok(())
    }
}

/// Fills a block of keys and values.
pub struct Fields<'a> {
    report: &'a mut Report,
    is_open: bool,
}

impl Fields<'_> {
    pub fn value<'v>(&mut self, key: &'static str, value: impl Into<Value<'v>>) -> &mut Self {
        if self.is_open {
            self.report.add_row(Some(key), &[value.into()]);
        }
        self
    }

    pub fn count(&mut self, key: &'static str, count: u64) -> &mut Self {
        self.value(key, count)
    }

    /// All counts of a struct that `counters!` has made.
    pub fn counters(&mut self, counters: &dyn Counters) -> &mut Self {
        counters.visit_fields(&mut |key, value| {
            if let Measured::Counter(count) = value {
                self.count(key, count);
            }
        });
        self
    }

    pub fn text(&mut self, key: &'static str, text: &str) -> &mut Self {
        self.value(key, text)
    }

    pub fn unknown(&mut self, key: &'static str) -> &mut Self {
        self.value(key, Value::Unknown)
    }
}

/// Fills a table.
pub struct Table<'a> {
    report: &'a mut Report,
    is_open: bool,
}

impl Table<'_> {
    /// Adds a row; it has one value a column.
    pub fn row(&mut self, values: &[Value<'_>]) -> &mut Self {
        if self.is_open {
            let columns = self
                .report
                .blocks
                .last()
                .map_or(0, |block| block.columns.len());
            crate::invariant!(
                columns == values.len(),
                "a row has {} values for {columns} columns",
                values.len()
            );
            self.report.add_row(None, values);
        }
        self
    }
}

/// Fills a block of lines.
pub struct Lines<'a> {
    report: &'a mut Report,
    is_open: bool,
}

impl Lines<'_> {
    pub fn line<'v>(&mut self, text: impl Into<Value<'v>>) -> &mut Self {
        if self.is_open {
            self.report.add_row(None, &[text.into()]);
        }
        self
    }
}

#[cfg(test)]
mod tests;
