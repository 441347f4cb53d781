//! The console interface of a machine: non-blocking bytes in both directions.

use crate::time::Instant;

/// `Console::read` gives this byte where received bytes were lost; no UTF-8 text has it.
pub const LOST: u8 = 0xff;

/// A serial line, or a screen with a keyboard: what a shell session sits on.
pub trait Console {
    /// `serial`, `screen`: the name that tables show.
    fn name(&self) -> &'static str;

    /// Moves received bytes into `buffer`; 0 when there are none.
    fn read(&mut self, buffer: &mut [u8]) -> usize;

    /// When the first of the bytes came that were read since the last call; `None` if there are none, or nobody knows.
    fn take_arrival(&mut self) -> Option<Instant> {
        None
    }

    /// How many bytes `write` takes at this moment.
    fn write_space(&self) -> usize;

    /// Takes as many of the bytes as fit now and says how many; never waits.
    fn write(&mut self, bytes: &[u8]) -> usize;

    /// Has the device put out everything that it took? Asked before the power goes off.
    fn is_drained(&self) -> bool {
        true
    }

    /// Columns of the display, where they are known.
    fn columns(&self) -> Option<u16>;

    /// Rows of the display, where they are known.
    fn rows(&self) -> Option<u16> {
        None
    }

    fn view(&self) -> ConsoleView;
}

/// What has gone through a console since boot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ConsoleView {
    pub name: &'static str,
    pub received_bytes: u64,
    pub sent_bytes: u64,
    /// Overruns of the device, or bytes for which there was no room.
    pub receive_dropped_bytes: u64,
    /// Parity, framing and break conditions that the device reported.
    pub line_errors: u64,
}
