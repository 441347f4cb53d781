//! Plain text on the screen before there is a heap.
//!
//! The screen is left alone until the first character. Text never scrolls, so the reason of a panic stays visible.

use super::framebuffer::Framebuffer;
use super::grid::{Cell, Style};
use super::painter::{BACKGROUND, Painter, rgb};
use core::fmt;

pub struct EarlyScreen<M = &'static mut [u8]> {
    pub(super) painter: Painter<M>,
    row: usize,
    column: usize,
}

impl<M: AsMut<[u8]>> EarlyScreen<M> {
    pub fn new(framebuffer: Framebuffer<M>) -> Self {
        Self {
            painter: Painter::without_heap(framebuffer, 0),
            row: 0,
            column: 0,
        }
    }

    /// Makes the next character start an empty screen.
    pub fn rewind(&mut self) {
        self.row = 0;
        self.column = 0;
    }
}

impl<M: AsMut<[u8]>> fmt::Write for EarlyScreen<M> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        for character in text.chars() {
            if (self.row, self.column) == (0, 0) {
                self.painter.fill_band(0, usize::MAX, rgb(BACKGROUND));
            }
            if character == '\n' || self.column == self.painter.columns() {
                self.row += 1;
                self.column = 0;
            }
            if character != '\n' && self.row < self.painter.rows() {
                let cell = Cell::new(character, Style::PLAIN);
                self.painter.paint_cell(self.row, self.column, cell);
                self.column += 1;
            }
        }
        Ok(())
    }
}
