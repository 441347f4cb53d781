//! The interface for reading and writing a console without blocking.

use crate::time::Instant;

/// The byte that `Console::read` inserts where input was lost; it never occurs in UTF-8.
pub const INPUT_LOST: u8 = 0xff;

/// The device of a shell session: a serial line, or a screen with a keyboard.
pub trait Console {
    /// The display name, such as `serial` or `screen`.
    fn name(&self) -> &'static str;

    /// Moves received bytes into `buffer` and returns their number, which may be 0.
    fn read(&mut self, buffer: &mut [u8]) -> usize;

    /// The arrival time of the first byte read since the last call; `None` if there is none or the time is unknown.
    fn take_arrival(&mut self) -> Option<Instant> {
        None
    }

    /// The number of bytes that `write` currently accepts.
    fn write_space(&self) -> usize;

    /// Writes as many bytes as fit and returns their number; never blocks.
    fn write(&mut self, bytes: &[u8]) -> usize;

    /// Whether the device has transmitted all written bytes. Checked before power-off.
    fn is_drained(&self) -> bool {
        true
    }

    /// Returns the width of the display in columns, if known.
    fn columns(&self) -> Option<u16>;

    /// Returns the height of the display in rows, if known.
    fn rows(&self) -> Option<u16> {
        None
    }

    fn view(&self) -> ConsoleView;
}

/// Statistics of a console since boot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ConsoleView {
    pub name: &'static str,
    pub received_bytes: u64,
    pub sent_bytes: u64,
    /// Bytes lost to device overruns or a full buffer.
    pub receive_dropped_bytes: u64,
    /// The number of parity errors, framing errors and breaks that the device reported.
    pub line_errors: u64,
}
