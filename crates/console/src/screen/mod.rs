//! The screen console: frame buffer, terminal and keyboard.
//!
//! `parser` and `terminal` turn bytes into the cells of `grid`; `painter` paints changed
//! cells, as many per tick as there is time for.

mod box_drawing;
mod cell;
pub(crate) mod console;
pub mod dirty;
mod font;
pub(crate) mod framebuffer;
mod grid;
pub(crate) mod painter;
mod palette;
mod panel;
mod panic;
mod parser;
pub(crate) mod pixel;
mod reflow;
mod terminal;
mod text_console;
mod utf8;

pub use console::ScreenConsole;
pub use framebuffer::{Framebuffer, FramebufferError, Geometry};
pub use painter::Painter;
pub use panel::{PANEL_ROWS, Panel};
pub use panic::PanicWriter;
pub use pixel::PixelFormat;
pub use text_console::TextConsole;

#[cfg(test)]
mod tests;
