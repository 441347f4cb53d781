//! Filtering and sorting of the rows of a report.

use super::Report;
use super::block::{BlockView, Cell};
use alloc::string::String;
use core::cmp::Ordering;

impl Report {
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
    pub(super) fn compact(&mut self) {
        let mut bytes = core::mem::take(&mut self.text).into_bytes();
        let (mut rows, mut cells, mut text) = (0, 0, 0);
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

/// Binary insertion: stable, and without the memory that `sort_by` would allocate.
fn sort_in_place(rows: &mut [u32], order: impl Fn(u32, u32) -> Ordering) {
    for end in 1..rows.len() {
        let row = rows[end];
        let position = rows[..end].partition_point(|&other| order(other, row) != Ordering::Greater);
        rows[position..=end].rotate_right(1);
    }
}
