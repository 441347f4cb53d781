//! Paints changed cells into the frame buffer, a limited number at a time.
//!
//! The painter remembers what is shown, so scrolling repaints only the cells that differ, over several ticks. A band
//! above the text can be reserved for a panel.

use super::font::{Font, GLYPH_PIXELS_MAX, SCALE_MAX};
use super::framebuffer::{DirtyRectangles, Framebuffer, PIXEL_BYTES_MAX, Pixel, Rectangle};
use super::grid::Cell;
use super::terminal::Terminal;
use crate::limits::{SCREEN_COLUMNS_MAX, SCREEN_ROWS_MAX};
use alloc::{vec, vec::Vec};

/// The number of shades between background and foreground. The eye could not distinguish more.
const SHADES: usize = 32;
const GLYPH_WIDTH_MAX: usize = 16;

pub struct Painter<M> {
    framebuffer: Framebuffer<M>,
    pub(super) font: Font,
    columns: usize,
    rows: usize,
    /// The margin in pixels, at the left and between the panel and the text.
    pub(super) margin: usize,
    /// The height of the band reserved for the status panel.
    pub(super) band: usize,
    shown: Vec<Cell>,
    /// The row at which painting last stopped. It resumes there, so that every row gets its turn.
    next_row: usize,
    shades: Shades,
    cells_painted: u64,
    /// The area painted since the last `take_dirty`.
    dirty: DirtyRectangles,
}

/// The shades between two colours, cached for the next cell.
#[derive(Default)]
struct Shades {
    between: Option<(Rgb, Rgb)>,
    pixels: [Pixel; SHADES],
}

impl<M: AsMut<[u8]>> Painter<M> {
    /// Creates a painter, reserving a band of `panel_rows` rows for a panel. The margins are painted at once, and the
    /// cells by later calls to `paint`.
    pub fn new(framebuffer: Framebuffer<M>, panel_rows: usize) -> Self {
        let geometry = *framebuffer.geometry();
        let mut painter = Self::without_heap(framebuffer, panel_rows);
        painter.shown = vec![Cell::UNPAINTED; painter.columns * painter.rows];
        painter.paint_margins(geometry.width, geometry.height);
        painter.dirty.add_all(geometry.width, geometry.height);
        painter
    }

    /// Creates a painter that can paint single cells, but no terminal.
    pub(super) fn without_heap(framebuffer: Framebuffer<M>, panel_rows: usize) -> Self {
        let geometry = *framebuffer.geometry();
        let font = Font::for_display(geometry.width, geometry.height);
        let margin = font.cell_width();
        let band = match panel_rows {
            0 => 0,
            // Leave half a row of space above and below the panel.
            rows => (rows + 1) * font.cell_height(),
        };
        let fit = |pixels: usize, cell: usize, max: usize| {
            (pixels.saturating_sub(2 * margin) / cell).clamp(1, max)
        };
        let columns = fit(geometry.width, font.cell_width(), SCREEN_COLUMNS_MAX);
        let rows = fit(geometry.height - band, font.cell_height(), SCREEN_ROWS_MAX);
        Self {
            framebuffer,
            font,
            columns,
            rows,
            margin,
            band,
            shown: Vec::new(),
            next_row: 0,
            shades: Shades::default(),
            cells_painted: 0,
            dirty: DirtyRectangles::default(),
        }
    }

    pub fn columns(&self) -> usize {
        self.columns
    }

    pub fn rows(&self) -> usize {
        self.rows
    }

    #[cfg(test)]
    pub(crate) fn cells_painted(&self) -> u64 {
        self.cells_painted
    }

    #[cfg(test)]
    pub(crate) fn framebuffer(&self) -> &Framebuffer<M> {
        &self.framebuffer
    }

    /// Makes the whole picture black.
    pub fn fill_black(&mut self) {
        let size = *self.framebuffer.geometry();
        self.framebuffer
            .fill(0, 0, size.width, size.height, Rgb(0, 0, 0));
        self.dirty.add_all(size.width, size.height);
    }

    /// Paints encoded pixels over a line.
    pub fn paint_pixels(&mut self, x: usize, y: usize, pixels: &[u8]) {
        self.framebuffer.write_run(x, y, pixels);
        self.mark_dirty(
            x,
            y,
            pixels.len() / self.framebuffer.geometry().bytes_per_pixel,
            1,
        );
    }

    /// Marks all text for repainting, after something else was shown.
    pub fn invalidate(&mut self, terminal: &mut Terminal) {
        let size = *self.framebuffer.geometry();
        self.paint_margins(size.width, size.height);
        self.dirty.add_all(size.width, size.height);
        self.shown.fill(Cell::UNPAINTED);
        terminal.grid_mut().mark_all();
    }

    fn paint_margins(&mut self, width: usize, height: usize) {
        let background = rgb(BACKGROUND);
        let right = self.margin + self.columns * self.font.cell_width();
        let top = self.band + self.margin;
        let bottom = top + self.rows * self.font.cell_height();
        let framebuffer = &mut self.framebuffer;
        framebuffer.fill(0, self.band, width, self.margin, background);
        framebuffer.fill(0, bottom, width, height, background);
        framebuffer.fill(0, top, self.margin, bottom - top, background);
        framebuffer.fill(right, top, width, bottom - top, background);
    }

    /// Paints at most `cells_max` cells. Returns an upper bound on the number of cells still to paint.
    pub fn paint(&mut self, terminal: &mut Terminal, cells_max: usize) -> usize {
        let cursor = terminal.visible_cursor();
        let mut budget = cells_max;
        for _ in 0..self.rows {
            let row = self.next_row;
            if terminal.grid().is_changed(row) {
                let cursor_column = cursor
                    .filter(|position| position.0 == row)
                    .map(|position| position.1);
                let cells = terminal.grid().visible_row(row);
                if !self.paint_row(row, cells, cursor_column, &mut budget) {
                    break;
                }
                terminal.grid_mut().mark_painted(row);
            }
            self.next_row = (row + 1) % self.rows;
        }
        terminal.grid().changed_rows() * self.columns
    }

    /// Paints the changed cells of a row. Returns true if none are left to paint.
    fn paint_row(
        &mut self,
        row: usize,
        cells: &[Cell],
        cursor_column: Option<usize>,
        budget: &mut usize,
    ) -> bool {
        for (column, &cell) in cells.iter().enumerate() {
            let wanted = if cursor_column == Some(column) {
                cell.under_cursor()
            } else {
                cell
            };
            let position = row * self.columns + column;
            if self.shown[position] == wanted {
                continue;
            }
            if *budget == 0 {
                return false;
            }
            *budget -= 1;
            self.paint_cell(row, column, wanted);
            self.shown[position] = wanted;
        }
        true
    }

    pub(super) fn paint_cell(&mut self, row: usize, column: usize, cell: Cell) {
        self.cells_painted += 1;
        let (foreground, background) = if cell.is_under_cursor() {
            (rgb(BACKGROUND), CURSOR)
        } else {
            (
                rgb(cell.foreground()),
                cell_background(cell.background(), cell.foreground()),
            )
        };
        let x = self.margin + column * self.font.cell_width();
        let y = self.band + self.margin + row * self.font.cell_height();
        self.draw_at(x, y, cell, foreground, background);
    }

    /// Draws a cell at this position.
    pub(super) fn draw_at(
        &mut self,
        x: usize,
        y: usize,
        cell: Cell,
        foreground: Rgb,
        background: Rgb,
    ) {
        self.shades.set(&self.framebuffer, background, foreground);
        let mut buffer = [0; GLYPH_PIXELS_MAX];
        let coverage = self.font.draw(
            cell.character(),
            cell.is_bold(),
            cell.is_underlined(),
            &mut buffer,
        );

        let scale = self.font.scale();
        let bytes_per_pixel = self.framebuffer.geometry().bytes_per_pixel;
        let mut run = [0; GLYPH_WIDTH_MAX * SCALE_MAX * PIXEL_BYTES_MAX];
        let mut line_y = y;
        for line in coverage.chunks_exact(self.font.glyph_width()) {
            // The pixel size is a constant in each arm, so copying a pixel compiles to a single move.
            match bytes_per_pixel {
                1 => self.shades.expand::<1>(line, scale, &mut run),
                2 => self.shades.expand::<2>(line, scale, &mut run),
                3 => self.shades.expand::<3>(line, scale, &mut run),
                _ => self.shades.expand::<4>(line, scale, &mut run),
            }

            let length = line.len() * scale * bytes_per_pixel;
            for _ in 0..scale {
                self.framebuffer.write_run(x, line_y, &run[..length]);
                line_y += 1;
            }
        }

        let width = self.font.cell_width();
        let height = self.font.cell_height();
        self.mark_dirty(x, y, width, height);
    }

    /// Fills a part of the panel's band.
    pub(super) fn fill_band(&mut self, y: usize, height: usize, colour: Rgb) {
        let width = self.framebuffer.geometry().width;
        self.framebuffer.fill(0, y, width, height, colour);
        self.mark_dirty(0, y, width, height);
    }

    fn mark_dirty(&mut self, x: usize, y: usize, width: usize, height: usize) {
        let display = self.framebuffer.geometry();
        let width = width.min(display.width.saturating_sub(x));
        let height = height.min(display.height.saturating_sub(y));
        let rectangle = Rectangle::new(x, y, width, height);
        self.dirty.add(y < self.band, rectangle);
    }

    /// The area painted since the last call.
    pub fn take_dirty(&mut self) -> DirtyRectangles {
        core::mem::take(&mut self.dirty)
    }

    pub const fn is_dirty(&self) -> bool {
        !self.dirty.is_empty()
    }

    /// Returns the frame buffer's memory.
    pub fn into_memory(self) -> M {
        self.framebuffer.into_memory()
    }
}

impl Shades {
    fn set<M: AsMut<[u8]>>(
        &mut self,
        framebuffer: &Framebuffer<M>,
        background: Rgb,
        foreground: Rgb,
    ) {
        if self.between == Some((background, foreground)) {
            return;
        }
        self.between = Some((background, foreground));
        for (step, pixel) in self.pixels.iter_mut().enumerate() {
            let colour = background.blend(foreground, step as u32, SHADES as u32 - 1);
            *pixel = framebuffer.encode(colour);
        }
    }

    /// Scales a line of a glyph horizontally.
    fn expand<const BYTES: usize>(&self, line: &[u8], scale: usize, run: &mut [u8]) {
        let (slots, _) = run.as_chunks_mut::<BYTES>();
        for (group, &covered) in slots.chunks_exact_mut(scale).zip(line) {
            let pixel = &self.pixels[usize::from(covered) * SHADES / 256];
            if let Some(pixel) = pixel.first_chunk::<BYTES>() {
                group.fill(*pixel);
            }
        }
    }
}

/// Red, green and blue, 0 to 255 each.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Rgb(pub u8, pub u8, pub u8);

/// An index into the palette (0 to 15), as in escape sequences.
pub(crate) type Colour = u8;

pub(crate) const BACKGROUND: Colour = 0;
pub(crate) const FOREGROUND: Colour = 7;

/// The colour of the cursor.
pub(crate) const CURSOR: Rgb = Rgb(0xe6, 0xb4, 0x50);

const COLOURS: [Rgb; 16] = [
    Rgb(0x12, 0x17, 0x1f),
    Rgb(0xd9, 0x6c, 0x75),
    Rgb(0x8f, 0xbf, 0x7f),
    Rgb(0xd9, 0xae, 0x6c),
    Rgb(0x6c, 0x9f, 0xd9),
    Rgb(0xb2, 0x8c, 0xd9),
    Rgb(0x6c, 0xbf, 0xc2),
    Rgb(0xc5, 0xcd, 0xd6),
    Rgb(0x7d, 0x88, 0x96),
    Rgb(0xf0, 0x8a, 0x92),
    Rgb(0xad, 0xdb, 0x9c),
    Rgb(0xf2, 0xcc, 0x8f),
    Rgb(0x8f, 0xbd, 0xf2),
    Rgb(0xcd, 0xac, 0xf0),
    Rgb(0x90, 0xdc, 0xde),
    Rgb(0xf2, 0xf5, 0xf8),
];

pub(crate) fn rgb(colour: Colour) -> Rgb {
    COLOURS[usize::from(colour & 15)]
}

/// The background of a cell. Bright backgrounds are dimmed behind bright letters, which
/// would otherwise be illegible.
pub(crate) fn cell_background(background: Colour, foreground: Colour) -> Rgb {
    let is_bright = |colour: Colour| rgb(colour).grey() > 100;
    let cell_background = rgb(background);
    if background != foreground && is_bright(background) && is_bright(foreground) {
        cell_background.blend(rgb(BACKGROUND), 1, 2)
    } else {
        cell_background
    }
}

impl Rgb {
    /// Interpolates between two colours.
    pub(crate) fn blend(self, other: Self, step: u32, steps: u32) -> Self {
        let mix = |from: u8, to: u8| {
            ((u32::from(from) * (steps - step) + u32::from(to) * step) / steps) as u8
        };
        Self(
            mix(self.0, other.0),
            mix(self.1, other.1),
            mix(self.2, other.2),
        )
    }

    /// The perceived brightness (ITU-R BT.601).
    pub(crate) fn grey(self) -> u8 {
        ((u32::from(self.0) * 77 + u32::from(self.1) * 150 + u32::from(self.2) * 29) >> 8) as u8
    }
}
