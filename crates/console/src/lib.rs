//! The text console: terminal emulation, fonts and keyboards.
//!
//! [`screen::TextConsole`] combines a terminal emulator (a subset of the VT100) with a keyboard, and
//! [`screen::ScreenConsole`] also paints it into a [`screen::Framebuffer`]. The former implements
//! [`Console`](rayos_base::console::Console), so the shell uses it like a serial port. [`ps2::Ps2Controller`] drives
//! the PS/2 keyboard controller.
//!
//! # Example
//!
//! A key press becomes the bytes that a serial terminal would send:
//!
//! ```
//! use rayos_base::console::Console;
//! use rayos_base::input::{InputEvent, Keymap, event};
//! use rayos_console::screen::TextConsole;
//!
//! const KEY_UP: u16 = 103;
//! let mut console = TextConsole::new("screen", 80, 25, Keymap::Us);
//! console.feed_key(&InputEvent { kind: event::EV_KEY, code: KEY_UP, value: 1 });
//!
//! let mut input = [0; 8];
//! let count = console.read(&mut input);
//! assert_eq!(&input[..count], b"\x1b[A");
//! ```
#![cfg_attr(target_os = "none", no_std)]
#![forbid(unsafe_code)]
#![warn(unreachable_pub)]

extern crate alloc;
#[macro_use]
extern crate rayos_base;

pub mod limits;
pub mod ps2;
pub mod screen;
