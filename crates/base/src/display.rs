//! The display interface of a machine: a console with a status panel above.

use crate::console::Console;
use crate::fixed::Text;
use crate::input::{InputEvent, KeyboardLeds, Keymap};
use crate::time::Instant;

/// The key code of F12, which switches between the shell and the screens of virtual machines.
pub const SWITCH_KEY: u16 = 88;

/// The number of items in a panel, shown from left to right.
pub const PANEL_ITEMS: usize = 6;
const VALUE_MAX: usize = 40;

pub trait Display {
    fn text(&mut self) -> &mut dyn Console;

    fn set_keymap(&mut self, keymap: Keymap);

    /// Handles a key press or release on one of the display's keyboards.
    fn on_key(&mut self, event: &InputEvent);

    /// Returns the state of the keyboard LEDs if it has changed since the last call.
    fn take_leds(&mut self) -> Option<KeyboardLeds>;

    fn show_panel(&mut self, items: &PanelItems);

    /// Draws at most `cells_max` changed cells; returns true if more are pending.
    fn draw(&mut self, now: Instant, cells_max: usize) -> bool;

    /// Clears the display. If `is_lent`, a virtual machine gets the display and keyboards; otherwise the shell does.
    fn lend(&mut self, is_lent: bool);

    /// Draws part of a scan line while a VM has the display. A pixel is blue, green, red and an unused byte.
    fn show_pixels(&mut self, x: usize, y: usize, pixels: &[u8]);

    /// Takes the next key that bypasses the shell: `SWITCH_KEY`, or any key while a VM has the display.
    fn take_key(&mut self) -> Option<InputEvent>;

    fn view(&self) -> DisplayView;
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct DisplayView {
    pub width: usize,
    pub height: usize,
    pub columns: usize,
    pub rows: usize,
    /// The number of rectangles drawn since boot.
    pub rectangles: u64,
    pub pixels: u64,
    /// Number of resolution changes.
    pub resizes: u64,
}

/// A labelled value; `None` is shown as unknown.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PanelItem {
    pub label: &'static str,
    pub value: Option<Text<VALUE_MAX>>,
}

pub type PanelItems = [PanelItem; PANEL_ITEMS];
