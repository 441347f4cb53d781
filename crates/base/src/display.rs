//! The display interface of a machine: a console with a status panel above.

use crate::console::Console;
use crate::input::Keymap;
use crate::input::{InputEvent, KeyboardLeds};
use crate::panel::PanelItems;
use crate::time::Instant;

/// F12 switches between the shell and the screens of virtual machines.
pub const SWITCH_KEY: u16 = 88;

pub trait Display {
    fn text(&mut self) -> &mut dyn Console;

    fn set_keymap(&mut self, keymap: Keymap);

    /// A key was pressed or let go at a keyboard that belongs to the display.
    fn on_key(&mut self, event: &InputEvent);

    /// The lights for its keyboards, once for each change.
    fn take_leds(&mut self) -> Option<KeyboardLeds>;

    fn show_panel(&mut self, items: &PanelItems);

    /// Brings at most `cells_max` changed cells to the display; true when more wait.
    fn draw(&mut self, now: Instant, cells_max: usize) -> bool;

    /// Clears the display and leaves it and its keys to a virtual machine, or shows the shell again.
    fn lend(&mut self, is_lent: bool);

    /// Draws a part of a line while it is lent; a pixel is blue, green, red and an unused byte.
    fn show_pixels(&mut self, x: usize, y: usize, pixels: &[u8]);

    /// The next key that is not for the shell: `SWITCH_KEY`, and all others while it is lent.
    fn take_key(&mut self) -> Option<InputEvent>;

    fn view(&self) -> DisplayView;
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct DisplayView {
    pub width: usize,
    pub height: usize,
    pub columns: usize,
    pub rows: usize,
    /// Rectangles that were shown since boot, and their pixels.
    pub rectangles: u64,
    pub pixels: u64,
    /// Times that the display had another size.
    pub resizes: u64,
}
