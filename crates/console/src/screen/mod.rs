//! The screen console: frame buffer, terminal and keyboard.
//!
//! `parser` and `terminal` turn bytes into the cells of `grid`; `painter` paints changed
//! cells, as many per tick as there is time for.

mod box_drawing;
mod cell;
pub mod console;
pub mod dirty;
mod font;
pub mod framebuffer;
mod grid;
pub mod painter;
mod palette;
mod panel;
mod panic;
mod parser;
pub mod pixel;
mod reflow;
mod terminal;
mod text_console;
mod utf8;

pub use console::{ScreenConsole, ScreenView};
pub use framebuffer::{Framebuffer, FramebufferError, Geometry};
pub use painter::Painter;
pub use panel::{PANEL_ROWS, Panel};
pub use panic::PanicWriter;
pub use pixel::PixelFormat;
pub use text_console::TextConsole;

#[cfg(test)]
mod tests;
