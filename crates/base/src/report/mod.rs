//! The output of a command: blocks of values in preallocated memory.
//!
//! Limits: `REPORT_BLOCKS_MAX`, `REPORT_CELLS_MAX`, `REPORT_TEXT_BYTES`.
//! Invariants: a row is added completely or not at all; any omission sets `is_truncated`. Nothing is allocated after
//! `new`.

mod bytes;
mod value;

pub use bytes::{ByteCount, ByteSize, hex_dump_from};
pub use value::{LazyLines, Line, Value};

use crate::fixed::{Full, Text};
use crate::limits::{
    LINE_MAX, REPORT_BLOCKS_MAX, REPORT_CELLS_MAX, REPORT_COLUMNS_MAX, REPORT_ERROR_MAX,
    REPORT_TEXT_BYTES,
};
use crate::measurement::{Counters, Value as MetricValue};
use crate::metric::Usage;
use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use core::cmp::Ordering;
use core::fmt;

/// Builds the cells of a row.
#[macro_export]
macro_rules! cells {
    ($( $value:expr ),+) => { &[$( $crate::report::Value::from($value) ),+] };
}

/// Builds a list of column names, as in `columns![name used_bytes]`.
#[macro_export]
macro_rules! columns {
    ($( $name:ident )+) => { &[$( stringify!($name) ),+] };
}

const FIELD_COLUMNS: &[&str] = &["key", "value"];
const TEXT_COLUMNS: &[&str] = &["line"];

/// The output or error of one command, which a front end renders.
pub struct Report {
    command: Text<LINE_MAX>,
    error: Option<Text<REPORT_ERROR_MAX>>,
    blocks: Vec<Block>,
    /// The index of each row's first cell. Sorting and filtering rearrange these indices and leave the cells in place.
    rows: Vec<u32>,
    cells: Vec<Cell>,
    text: String,
    /// Lines that are formatted only when they are sent.
    lazy_lines: Option<Box<dyn LazyLines>>,
    is_truncated: bool,
    /// Applies the command's filters early, to free space.
    filter: Option<fn(&mut Report)>,
    usage: ReportUsage,
}

/// High-water marks and overflow counts of a report's memory.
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
    /// Allocates the report's full capacity on the heap.
    pub fn new() -> Self {
        Self {
            blocks: Vec::with_capacity(REPORT_BLOCKS_MAX),
            rows: Vec::with_capacity(REPORT_CELLS_MAX),
            cells: Vec::with_capacity(REPORT_CELLS_MAX),
            text: String::with_capacity(REPORT_TEXT_BYTES),
            ..Self::placeholder()
        }
    }

    /// Creates an empty report without allocating.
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

    /// Sets a function that filters rows whenever the report is full, so that filters see all rows and not only those
    /// that fit. The function reads the filters from `command`.
    pub const fn set_filter(&mut self, filter: fn(&mut Self)) {
        self.filter = Some(filter);
    }

    /// Resets the report for the output of `command`.
    pub fn begin(&mut self, command: &str) {
        self.command.clear();
        self.command.push_truncated(command);
        self.clear();
    }

    /// Clears the output and keeps the command.
    pub fn clear(&mut self) {
        self.error = None;
        self.blocks.clear();
        self.rows.clear();
        self.cells.clear();
        self.text.clear();
        self.lazy_lines = None;
        self.is_truncated = false;
    }

    /// Replaces any output with an error.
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

    /// Whether any output did not fit.
    pub const fn is_truncated(&self) -> bool {
        self.is_truncated
    }

    /// Starts a block of keys and values.
    pub fn fields(&mut self, title: &'static str) -> Fields<'_> {
        let is_open = self.open(BlockKind::Fields, title, FIELD_COLUMNS);
        Fields {
            report: self,
            is_open,
        }
    }

    /// Starts a block of rows with named columns.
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

    /// Starts a table that comes last and appears only in machine-readable output. Users see the same data in another
    /// form.
    pub fn data_table(
        &mut self,
        title: &'static str,
        columns: &'static [&'static str],
    ) -> Table<'_> {
        let is_open = self.open(BlockKind::Data, title, columns);
        Table {
            report: self,
            is_open,
        }
    }

    /// Continues the table if it is already the report's last block, and starts it otherwise. This lets a command add
    /// rows in several steps.
    pub fn continue_table(
        &mut self,
        title: &'static str,
        columns: &'static [&'static str],
    ) -> Table<'_> {
        if self.is_newest(BlockKind::Table, title, columns) {
            Table {
                report: self,
                is_open: true,
            }
        } else {
            self.table(title, columns)
        }
    }

    /// Like `continue_table`, for lines.
    pub fn continue_text(&mut self, title: &'static str) -> Lines<'_> {
        if self.is_newest(BlockKind::Text, title, TEXT_COLUMNS) {
            Lines {
                report: self,
                is_open: true,
            }
        } else {
            self.text(title)
        }
    }

    fn is_newest(&self, kind: BlockKind, title: &str, columns: &[&str]) -> bool {
        self.blocks
            .last()
            .is_some_and(|block| (block.kind, block.title, block.columns) == (kind, title, columns))
    }

    /// Starts a block of lines.
    pub fn text(&mut self, title: &'static str) -> Lines<'_> {
        let is_open = self.open(BlockKind::Text, title, TEXT_COLUMNS);
        Lines {
            report: self,
            is_open,
        }
    }

    /// Adds a block of lines that are formatted only when sent. A report can have at most one.
    pub fn lazy_text(&mut self, lines: Box<dyn LazyLines>) {
        if self.open(BlockKind::Text, "", TEXT_COLUMNS) {
            let count = lines.count();
            // The filter reads the lines if the report fills up.
            self.lazy_lines = Some(lines);
            for index in 0..count {
                self.add_cells(|report| report.push_cell(Cell::Line(index as u32)));
            }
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

    /// Returns the memory usage across all commands that have used this report.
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

    fn add_row(&mut self, name: Option<&'static str>, values: &[Value<'_>]) {
        self.add_cells(|report| {
            if let Some(name) = name {
                report.push_cell(Cell::Name(name))?;
            }
            for value in values {
                let cell = report.store(value)?;
                report.push_cell(cell)?;
            }
            Ok(())
        });
    }

    /// Adds a complete row to the last block, or marks the report as truncated.
    fn add_cells(&mut self, push_cells: impl Fn(&mut Self) -> Result<(), Full>) {
        let refused = (self.usage.cells_refused, self.usage.text_refused);
        if !self.add_row_or_roll_back(&push_cells) {
            let fits = self.try_reclaim() && self.add_row_or_roll_back(&push_cells);
            if fits {
                (self.usage.cells_refused, self.usage.text_refused) = refused;
            } else {
                self.is_truncated = true;
            }
        }
        let usage = &mut self.usage;
        usage.cells_high_water = usage.cells_high_water.max(self.cells.len());
        usage.text_high_water = usage.text_high_water.max(self.text.len());
    }

    fn add_row_or_roll_back(&mut self, push_cells: impl Fn(&mut Self) -> Result<(), Full>) -> bool {
        let first_cell = self.cells.len();
        let text_before = self.text.len();
        if push_cells(self).is_err() {
            self.cells.truncate(first_cell);
            self.text.truncate(text_before);
            return false;
        }
        // `rows` cannot overflow: every row has a cell, and both have the same capacity.
        self.rows.push(first_cell as u32);
        if let Some(block) = self.blocks.last_mut() {
            block.row_count += 1;
        }
        true
    }

    /// Runs the filter and compacts, unless the report is already truncated. Returns whether enough space is free.
    fn try_reclaim(&mut self) -> bool {
        let Some(filter) = self.filter.filter(|_| !self.is_truncated) else {
            return false;
        };
        filter(self);
        self.compact();
        // Filtering scans all rows, so it must not run too often. Give up if it left less than an eighth of the space
        // free.
        self.cells.len() <= REPORT_CELLS_MAX / 8 * 7 && self.text.len() <= REPORT_TEXT_BYTES / 8 * 7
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

    /// Keeps the rows of block `index` for which `keep` is true, in their order.
    pub fn retain_rows(
        &mut self,
        index: usize,
        mut keep: impl FnMut(&BlockView<'_>, usize) -> bool,
    ) {
        let Some(count) = self.block(index).map(|block| block.row_count()) else {
            return;
        };
        let first = self.blocks[index].first_row;
        let mut retained = 0;
        for row in 0..count {
            let block = BlockView {
                report: self,
                block: &self.blocks[index],
            };
            if keep(&block, row) {
                // `retained` is at most `row`, so no unvisited row moves.
                self.rows.swap(first + retained, first + row);
                retained += 1;
            }
        }
        self.blocks[index].row_count = retained;
    }

    /// Sorts the rows of block `index` by one column; the sort is stable.
    pub fn sort_rows(&mut self, index: usize, column: usize, is_descending: bool) {
        let Some(block) = self.blocks.get(index).copied() else {
            return;
        };
        let mut rows = core::mem::take(&mut self.rows);
        let rows_of_block = &mut rows[block.first_row..block.first_row + block.row_count];
        sort_in_place(rows_of_block, |left, right| {
            let cell = |row: u32| self.resolve(self.cells[row as usize + column]);
            let order = cell(left).total_cmp(&cell(right));
            if is_descending {
                order.reverse()
            } else {
                order
            }
        });
        self.rows = rows;
    }

    /// Keeps the first `count` rows of block `index`.
    pub fn limit_rows(&mut self, index: usize, count: usize) {
        if let Some(block) = self.blocks.get_mut(index) {
            block.row_count = block.row_count.min(count);
        }
    }

    /// Compacts the cells and text of the remaining rows, restoring their insertion order.
    fn compact(&mut self) {
        let mut bytes = core::mem::take(&mut self.text).into_bytes();
        let mut rows = 0;
        let mut cells = 0;
        let mut text = 0;

        for block in &mut self.blocks {
            let old = block.first_row..block.first_row + block.row_count;
            self.rows[old.clone()].sort_unstable();
            block.first_row = rows;
            for row in old {
                let first = self.rows[row] as usize;
                self.rows[rows] = cells as u32;
                rows += 1;
                for cell in first..first + block.columns.len() {
                    let mut retained = self.cells[cell];
                    if let Cell::Text(span) = &mut retained {
                        let start = span.start as usize;
                        bytes.copy_within(start..start + span.length as usize, text);
                        span.start = text as u32;
                        text += span.length as usize;
                    }
                    self.cells[cells] = retained;
                    cells += 1;
                }
            }
        }

        bytes.truncate(text);
        self.rows.truncate(rows);
        self.cells.truncate(cells);
        // Only whole strings were moved, so the text is still valid UTF-8.
        self.text = String::from_utf8(bytes).unwrap_or_default();
    }

    /// Keeps the blocks for which `keep` is true.
    pub fn retain_blocks(&mut self, mut keep: impl FnMut(&BlockView<'_>) -> bool) {
        let mut blocks = core::mem::take(&mut self.blocks);
        blocks.retain(|block| {
            keep(&BlockView {
                report: self,
                block,
            })
        });
        self.blocks = blocks;
    }
}

impl Default for Report {
    fn default() -> Self {
        Self::new()
    }
}

/// A writer that stops at `REPORT_TEXT_BYTES`, so that the string never reallocates.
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

/// A builder for a block of keys and values.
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

    /// Adds all counters of a struct defined with `counters!`.
    pub fn counters(&mut self, counters: &dyn Counters) -> &mut Self {
        counters.visit_fields(&mut |key, value| {
            if let MetricValue::Counter(count) = value {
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

/// A builder for a table.
pub struct Table<'a> {
    report: &'a mut Report,
    is_open: bool,
}

impl Table<'_> {
    /// Adds a row with one value per column.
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

/// A builder for a block of lines.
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

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BlockKind {
    /// A block with two columns: a key and a value.
    Fields,
    Table,
    /// A block of text lines in a single column.
    Text,
    /// A table shown only in machine-readable output.
    Data,
}

impl BlockKind {
    pub const fn name(self) -> &'static str {
        match self {
            Self::Fields => "fields",
            Self::Table | Self::Data => "table",
            Self::Text => "text",
        }
    }
}

/// A range of the report's text.
#[derive(Clone, Copy, Debug)]
struct Span {
    pub start: u32,
    pub length: u32,
}

/// The stored form of a value.
#[derive(Clone, Copy, Debug)]
enum Cell {
    Unknown,
    Bool(bool),
    Count(u64),
    Signed(i64),
    Ratio {
        of: u64,
        to: u64,
    },
    Text(Span),
    Name(&'static str),
    /// An index into the report's lazy lines.
    Line(u32),
}

#[derive(Clone, Copy, Debug)]
struct Block {
    pub kind: BlockKind,
    pub title: &'static str,
    pub columns: &'static [&'static str],
    /// The block's rows are `rows[first_row..first_row + row_count]` of the report.
    pub first_row: usize,
    pub row_count: usize,
}

/// A read-only view of a block.
#[derive(Clone, Copy)]
pub struct BlockView<'a> {
    report: &'a Report,
    block: &'a Block,
}

impl<'a> BlockView<'a> {
    pub fn kind(&self) -> BlockKind {
        self.block.kind
    }

    pub fn title(&self) -> &'static str {
        self.block.title
    }

    pub fn columns(&self) -> &'static [&'static str] {
        self.block.columns
    }

    pub fn row_count(&self) -> usize {
        self.block.row_count
    }

    /// Returns the value of a cell, or `Unknown` if the position is outside the block.
    pub fn value(&self, row: usize, column: usize) -> Value<'a> {
        if row >= self.block.row_count || column >= self.block.columns.len() {
            return Value::Unknown;
        }
        let first_cell = self.report.rows[self.block.first_row + row] as usize;
        self.report.resolve(self.report.cells[first_cell + column])
    }

    /// Returns the cell's key, which is its field or column name. The key's suffix gives the unit.
    pub fn key(&self, row: usize, column: usize) -> &'static str {
        if self.block.kind != BlockKind::Fields {
            return self.block.columns.get(column).copied().unwrap_or_default();
        }
        if column != 1 || row >= self.block.row_count {
            return "";
        }
        match self.report.cells[self.report.rows[self.block.first_row + row] as usize] {
            Cell::Name(name) => name,
            _ => "",
        }
    }
}

/// Sorts by binary insertion, which is stable and, unlike `sort_by`, does not allocate.
fn sort_in_place(rows: &mut [u32], order: impl Fn(u32, u32) -> Ordering) {
    for end in 1..rows.len() {
        let row = rows[end];
        let position = rows[..end].partition_point(|&other| order(other, row) != Ordering::Greater);
        rows[position..=end].rotate_right(1);
    }
}

#[cfg(test)]
mod tests;
