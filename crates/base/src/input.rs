//! Keyboard, mouse and touch screen events, with Linux evdev codes.

/// Codes from <linux/input-event-codes.h>, which virtio also uses.
pub mod event {
    pub const EV_SYN: u16 = 0;
    pub const EV_KEY: u16 = 1;
    pub const EV_REL: u16 = 2;
    pub const EV_ABS: u16 = 3;
    pub const EV_LED: u16 = 0x11;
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

crate::named_enum! {
    /// The kind of device that an event belongs to.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum InputClass {
        Keyboard => "keyboard",
        Pointer => "pointer",
        Touch => "touch",
        /// Synchronisation events and unhandled event types.
        Other => "other",
    }
}

impl InputEvent {
    pub const fn class(&self) -> InputClass {
        match (self.kind, self.code) {
            (event::EV_KEY, 0..event::FIRST_BUTTON) => InputClass::Keyboard,
            (event::EV_KEY, event::TOUCH_BUTTON) => InputClass::Touch,
            (event::EV_ABS, event::FIRST_TOUCH_AXIS..) => InputClass::Touch,
            (event::EV_KEY | event::EV_REL | event::EV_ABS, _) => InputClass::Pointer,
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

/// The keyboard's layout.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Keymap {
    Us,
    De,
    Fr,
}
