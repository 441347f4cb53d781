//! The screen with its keyboard as a console.

use super::framebuffer::Framebuffer;
use super::painter::Painter;
use super::panic::PanicWriter;
use super::text_console::TextConsole;
use crate::ps2::ScancodeSet;
use rayos_base::console::{Console, ConsoleView};
use rayos_base::input::InputEvent;
use rayos_base::input::Keymap;

/// The console on the screen.
///
/// All memory is allocated in `new`; most of it is for scroll-back.
pub struct ScreenConsole<M = &'static mut [u8]> {
    pub(super) text: TextConsole,
    pub(super) painter: Painter<M>,
}

impl<M: AsMut<[u8]>> ScreenConsole<M> {
    /// Assumes scan code set 1 unless the controller says otherwise.
    pub fn new(framebuffer: Framebuffer<M>, keymap: Keymap) -> Self {
        let painter = Painter::new(framebuffer, 0);
        Self {
            text: TextConsole::new("screen", painter.columns(), painter.rows(), keymap),
            painter,
        }
    }

    /// Sets the scan code set that the controller reported.
    pub fn set_scancode_set(&mut self, set: ScancodeSet) {
        self.text.set_scancode_set(set);
    }

    /// Handles a byte from the keyboard.
    pub fn feed_scancode(&mut self, byte: u8) {
        self.text.feed_scancode(byte);
    }

    /// Handles a key event with a Linux key code.
    pub fn feed_key(&mut self, event: &InputEvent) {
        self.text.feed_key(event);
    }

    /// The next byte to send to the keyboard, when the controller accepts one.
    pub fn take_keyboard_command(&mut self) -> Option<u8> {
        self.text.take_keyboard_command()
    }

    /// Paints at most `cells_max` changed cells; returns an upper bound of those that are left.
    pub fn draw(&mut self, cells_max: usize) -> usize {
        self.painter.paint(&mut self.text.terminal, cells_max)
    }

    /// The writer for a panic report; use one for the whole report.
    pub fn panic_writer(&mut self) -> PanicWriter<'_, M> {
        PanicWriter::new(&mut self.text.terminal, &mut self.painter)
    }
}

impl<M: AsMut<[u8]>> Console for ScreenConsole<M> {
    fn name(&self) -> &'static str {
        self.text.name()
    }

    fn read(&mut self, buffer: &mut [u8]) -> usize {
        self.text.read(buffer)
    }

    fn write_space(&self) -> usize {
        self.text.write_space()
    }

    fn write(&mut self, bytes: &[u8]) -> usize {
        self.text.write(bytes)
    }

    fn columns(&self) -> Option<u16> {
        self.text.columns()
    }

    fn rows(&self) -> Option<u16> {
        self.text.rows()
    }

    fn view(&self) -> ConsoleView {
        self.text.view()
    }
}
