//! The PS/2 keyboard: its controller, its scan codes, and what they type.

mod accents;
pub(crate) mod controller;
mod keyboard;
mod layout;
mod lights;
pub(crate) mod linux_keys;
mod sequences;

pub use controller::{Ps2Controller, Ps2Error, Ps2Info, Ps2Ports};
pub use keyboard::{Key, KeyBytes, Keyboard, ScancodeSet};

#[cfg(test)]
mod tests;
