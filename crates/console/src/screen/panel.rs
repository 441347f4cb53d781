//! The status panel above the text: a row of names with their values below.

use super::grid::{Cell, Style};
use super::painter::{Painter, Rgb};
use alloc::vec;
use alloc::vec::Vec;
use rayos_base::display::{PANEL_ITEMS, PanelItems};

/// The number of text rows in the panel.
pub const PANEL_ROWS: usize = 2;

const PANEL_BACKGROUND: Rgb = Rgb(0x1e, 0x2a, 0x38);
const EDGE: Rgb = Rgb(0xe6, 0xb4, 0x50);
const EDGE_PIXELS: usize = 2;
const LABEL: Rgb = Rgb(0x8c, 0x9b, 0xad);
const VALUE: Rgb = Rgb(0xf2, 0xf5, 0xf8);
const UNKNOWN: Rgb = Rgb(0x7d, 0x88, 0x96);

/// The panel's current contents, so that only changes are painted.
pub struct Panel {
    shown: Vec<(char, Rgb)>,
}

impl Panel {
    /// Paints the empty panel.
    pub fn new<M: AsMut<[u8]>>(painter: &mut Painter<M>) -> Self {
        let edge = painter.band.saturating_sub(EDGE_PIXELS);
        painter.fill_band(0, edge, PANEL_BACKGROUND);
        painter.fill_band(edge, EDGE_PIXELS, EDGE);
        Self {
            shown: vec![(' ', VALUE); painter.columns() * PANEL_ROWS],
        }
    }

    pub fn show<M: AsMut<[u8]>>(&mut self, items: &PanelItems, painter: &mut Painter<M>) {
        let width = painter.columns() / PANEL_ITEMS;
        for (index, item) in items.iter().enumerate() {
            let column = index * width;
            self.write(0, column, width, item.label, LABEL, painter);
            match &item.value {
                Some(value) => self.write(1, column, width, value, VALUE, painter),
                None => self.write(1, column, width, "unknown", UNKNOWN, painter),
            }
        }
    }

    /// Writes text into `width` cells, leaving one cell free. Text that is too long is truncated and ends in a dot.
    fn write<M: AsMut<[u8]>>(
        &mut self,
        row: usize,
        column: usize,
        width: usize,
        text: &str,
        colour: Rgb,
        painter: &mut Painter<M>,
    ) {
        let length_max = width.saturating_sub(1);
        let is_cut = text.chars().count() > length_max;
        let mut characters = text.chars();
        for index in 0..width {
            let character = match characters.next() {
                Some(_) if index >= length_max => ' ',
                Some(_) if is_cut && index + 1 == length_max => '.',
                Some(character) => character,
                None => ' ',
            };

            let column = column + index;
            let Some(shown) = self.shown.get_mut(row * painter.columns() + column) else {
                continue;
            };
            let is_same_blank = character == ' ' && shown.0 == ' ';
            if is_same_blank || *shown == (character, colour) {
                continue;
            }

            *shown = (character, colour);
            let width = painter.font.cell_width();
            let height = painter.font.cell_height();
            let x = painter.margin + column * width;
            let y = painter.margin + row * height;
            let cell = Cell::new(character, Style::PLAIN);
            painter.draw_at(x, y, cell, colour, PANEL_BACKGROUND);
        }
    }
}
