//! Text consoles: a terminal and a keyboard, with or without a screen.

use super::framebuffer::Framebuffer;
use super::painter::Painter;
use super::panic::PanicWriter;
use super::terminal::Terminal;
use crate::limits::{KEYBOARD_INPUT_BYTES, SCREEN_WRITE_BYTES};
use crate::ps2::keyboard::scancodes;
use crate::ps2::{KeyAction, Keyboard, ScancodeSet};
use rayos_base::console::{Console, ConsoleView};
use rayos_base::fixed::Queue;
use rayos_base::input::{InputEvent, KeyboardLeds, Keymap};

/// The console on the screen.
///
/// All memory is allocated in `new`; most of it is for scroll-back.
pub struct ScreenConsole<M = &'static mut [u8]> {
    pub text: TextConsole,
    pub(super) painter: Painter<M>,
}

impl<M: AsMut<[u8]>> ScreenConsole<M> {
    /// Creates a console, which assumes scan code set 1 until `set_scancode_set` is called.
    pub fn new(framebuffer: Framebuffer<M>, keymap: Keymap) -> Self {
        let painter = Painter::new(framebuffer, 0);
        Self {
            text: TextConsole::new("screen", painter.columns(), painter.rows(), keymap),
            painter,
        }
    }

    /// Paints at most `cells_max` changed cells. Returns an upper bound on the number of cells still to paint.
    pub fn draw(&mut self, cells_max: usize) -> usize {
        self.painter.paint(&mut self.text.terminal, cells_max)
    }

    /// Returns a writer for a panic report. Use the same writer for the whole report.
    pub fn panic_writer(&mut self) -> PanicWriter<'_, M> {
        PanicWriter::new(&mut self.text.terminal, &mut self.painter)
    }
}

/// The part of a console that is independent of the display.
pub struct TextConsole {
    pub(super) terminal: Terminal,
    keyboard: Keyboard,
    input: Queue<u8, KEYBOARD_INPUT_BYTES>,
    view: ConsoleView,
}

impl TextConsole {
    /// Creates a console that initially assumes scan code set 1.
    pub fn new(name: &'static str, columns: usize, rows: usize, keymap: Keymap) -> Self {
        Self {
            terminal: Terminal::new(columns, rows),
            keyboard: Keyboard::new(ScancodeSet::One, keymap),
            input: Queue::new(),
            view: ConsoleView {
                name,
                ..ConsoleView::default()
            },
        }
    }

    pub fn set_scancode_set(&mut self, set: ScancodeSet) {
        self.keyboard.set_scancode_set(set);
    }

    pub fn set_keymap(&mut self, keymap: Keymap) {
        self.keyboard.set_keymap(keymap);
    }

    /// Reflows the text for another size.
    pub fn resize(&mut self, columns: usize, rows: usize) {
        self.terminal.resize(columns, rows);
    }

    pub const fn terminal_mut(&mut self) -> &mut Terminal {
        &mut self.terminal
    }

    /// Handles a byte from the keyboard.
    pub fn feed_scancode(&mut self, byte: u8) {
        match self.keyboard.feed(byte) {
            Some(KeyAction::Bytes(bytes)) => {
                self.terminal.grid_mut().view_to_bottom();
                // Queue a key's whole sequence or none of it, because a partial sequence would be read as another key.
                if bytes.len() <= self.input.free_space() {
                    self.input.push_partial(bytes.as_bytes());
                    self.view.received_bytes += bytes.len() as u64;
                } else {
                    self.view.receive_dropped_bytes += bytes.len() as u64;
                }
            }
            Some(KeyAction::ScrollBack) => self.move_view(1),
            Some(KeyAction::ScrollForward) => self.move_view(-1),
            None => {}
        }
    }

    /// Handles a key event with a Linux key code.
    pub fn feed_key(&mut self, event: &InputEvent) {
        for &code in &scancodes(event.code, event.value != 0) {
            self.feed_scancode(code);
        }
    }

    /// The keyboard LEDs, if they have changed.
    pub fn take_leds(&mut self) -> Option<KeyboardLeds> {
        self.keyboard.take_leds()
    }

    fn move_view(&mut self, pages: isize) {
        let page = self.terminal.grid().rows().div_ceil(2) as isize;
        self.terminal.grid_mut().scroll_view(pages * page);
    }

    /// Takes the next byte to send to a PS/2 keyboard. Call this when the controller is ready for a byte.
    pub fn take_keyboard_command(&mut self) -> Option<u8> {
        self.keyboard.take_command()
    }
}

impl Console for TextConsole {
    fn name(&self) -> &'static str {
        self.view.name
    }

    fn read(&mut self, buffer: &mut [u8]) -> usize {
        let mut count = 0;
        while let Some(slot) = buffer.get_mut(count)
            && let Some(byte) = self.input.pop()
        {
            *slot = byte;
            count += 1;
        }
        count
    }

    fn write_space(&self) -> usize {
        SCREEN_WRITE_BYTES
    }

    fn write(&mut self, bytes: &[u8]) -> usize {
        let count = bytes.len().min(SCREEN_WRITE_BYTES);
        self.terminal.write(&bytes[..count]);
        self.view.sent_bytes += count as u64;
        count
    }

    fn columns(&self) -> Option<u16> {
        u16::try_from(self.terminal.grid().columns()).ok()
    }

    fn rows(&self) -> Option<u16> {
        u16::try_from(self.terminal.grid().rows()).ok()
    }

    fn view(&self) -> ConsoleView {
        self.view
    }
}
