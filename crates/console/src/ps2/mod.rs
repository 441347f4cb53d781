//! The PS/2 keyboard: its controller, its scan codes, and what they type.

pub(crate) mod controller;
pub(crate) mod keyboard;
mod layout;
mod lights;

pub use controller::{Ps2Controller, Ps2Error, Ps2Info, Ps2Ports};
pub use keyboard::{KeyAction, KeyBytes, Keyboard, ScancodeSet};

#[cfg(test)]
mod tests;
