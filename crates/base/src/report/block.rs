//! The blocks of a report: their layout, and a view for rendering.

use super::Report;
use super::value::Value;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BlockKind {
    /// Key and value; two columns.
    Fields,
    Table,
    /// Lines; one column.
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
pub(super) struct Span {
    pub start: u32,
    pub length: u32,
}

/// The stored form of a value.
#[derive(Clone, Copy, Debug)]
pub(super) enum Cell {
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
pub(super) struct Block {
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
    pub(super) report: &'a Report,
    pub(super) block: &'a Block,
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

    /// The cell, `Unknown` outside the block.
    pub fn value(&self, row: usize, column: usize) -> Value<'a> {
        if row >= self.block.row_count || column >= self.block.columns.len() {
            return Value::Unknown;
        }
        let first_cell = self.report.rows[self.block.first_row + row] as usize;
        self.report.resolve(self.report.cells[first_cell + column])
    }

    /// The field or column name of this cell; its suffix gives the unit.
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
