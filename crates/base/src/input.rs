//! Keyboard, mouse and touch screen events, with Linux evdev codes.

use core::fmt;

/// Codes from <linux/input-event-codes.h>, which virtio also uses.
pub mod event {
    pub const SYNCHRONIZE: u16 = 0;
    pub const KEY: u16 = 1;
    pub const RELATIVE: u16 = 2;
    pub const ABSOLUTE: u16 = 3;
    pub const LED: u16 = 0x11;
    /// Codes below this are keyboard keys; the rest are pointer buttons.
    pub(crate) const FIRST_BUTTON: u16 = 0x100;
    pub(crate) const TOUCH_BUTTON: u16 = 0x14a;
    pub(crate) const FIRST_TOUCH_AXIS: u16 = 0x2f;
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct InputEvent {
    pub kind: u16,
    pub code: u16,
    pub value: i32,
}

/// The kind of device that an event belongs to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum InputClass {
    Keyboard,
    Pointer,
    Touch,
    /// Synchronisation events and unhandled event types.
    Other,
}

impl InputEvent {
    pub const fn class(&self) -> InputClass {
        match (self.kind, self.code) {
            (event::KEY, 0..event::FIRST_BUTTON) => InputClass::Keyboard,
            (event::KEY, event::TOUCH_BUTTON) => InputClass::Touch,
            (event::ABSOLUTE, event::FIRST_TOUCH_AXIS..) => InputClass::Touch,
            (event::KEY | event::RELATIVE | event::ABSOLUTE, _) => InputClass::Pointer,
            _ => InputClass::Other,
        }
    }
}

/// The state of a keyboard's LEDs.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct KeyboardLeds {
    pub is_num_lock: bool,
    pub is_caps_lock: bool,
}

/// A keyboard, mouse or touch screen.
pub trait InputDevice {
    fn next_event(&mut self) -> Option<InputEvent>;

    fn set_leds(&mut self, leds: KeyboardLeds);
}

impl fmt::Display for InputClass {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Keyboard => "keyboard",
            Self::Pointer => "pointer",
            Self::Touch => "touch",
            Self::Other => "other",
        })
    }
}

/// The keyboard's layout.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Keymap {
    Us,
    De,
    Fr,
}
