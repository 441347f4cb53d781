//! A writer that captures a byte range, for resumable formatting.

use core::fmt;
use rayos_base::width::text_cells;

/// Discards the first `skip` bytes and stores as much of the rest as fits.
///
/// Returns an error once full, so that formatting stops early.
pub(crate) struct Window<'a> {
    skip: usize,
    out: &'a mut [u8],
    filled: usize,
}

impl<'a> Window<'a> {
    pub(crate) fn new(out: &'a mut [u8], skip: usize) -> Self {
        Self {
            skip,
            out,
            filled: 0,
        }
    }

    pub(crate) const fn filled(&self) -> usize {
        self.filled
    }
}

impl fmt::Write for Window<'_> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        let skipped = self.skip.min(text.len());
        self.skip -= skipped;
        let bytes = &text.as_bytes()[skipped..];
        let count = bytes.len().min(self.out.len() - self.filled);
        self.out[self.filled..self.filled + count].copy_from_slice(&bytes[..count]);
        self.filled += count;
        if count < bytes.len() {
            return Err(fmt::Error);
        }
        Ok(())
    }
}

/// Measures the width of the written text in cells.
#[derive(Default)]
pub(crate) struct Width(pub usize);

impl fmt::Write for Width {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        self.0 += text_cells(text);
        Ok(())
    }
}
