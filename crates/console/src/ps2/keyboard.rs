//! Translates scan codes to the bytes that a serial terminal sends.
//!
//! `pc-keyboard` decodes scan codes to keys. This module maps the keys to characters, because that crate's layouts
//! support neither dead keys nor the keypad with Num Lock off. Invalid input does no lasting harm; at worst a modifier
//! seems to be held.
//!
//! Linux key codes equal scan codes up to F12; later keys are looked up in a table.

use super::layout::{Layout, LevelModifiers, compose};
use super::lights::LedUpdater;
use core::fmt;
use pc_keyboard::{KeyCode, KeyState, ScancodeSet as Decode, ScancodeSet1, ScancodeSet2};
use rayos_base::fixed::{self, Vec};
use rayos_base::input::{KeyboardLeds, Keymap};

/// The keyboard's answers to a command. No key uses these values in either scan code set.
const ACKNOWLEDGE: u8 = 0xfa;
const RESEND: u8 = 0xfe;
/// The codes that report an overflow of the keyboard's buffer, in set 2 and set 1.
const OVERRUN: [u8; 2] = [0x00, 0xff];

const ESCAPE: char = '\x1b';
const DELETE: char = '\x7f';

/// A scan code set. The controller delivers set 1 if it translates scan codes, and set 2 otherwise.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ScancodeSet {
    One,
    Two,
}

/// The bytes that one key press produces; at most an escape followed by two characters.
pub type KeyBytes = fixed::Text<12>;

/// The effect of a key press.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum KeyAction {
    /// Bytes for the shell.
    Bytes(KeyBytes),
    /// Show older lines.
    ScrollBack,
    /// Show newer lines.
    ScrollForward,
}

enum Decoder {
    One(ScancodeSet1),
    Two(ScancodeSet2),
}

/// Keys that are held, and locks that are on.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
struct Modifiers {
    left_shift: bool,
    right_shift: bool,
    left_control: bool,
    right_control: bool,
    left_alt: bool,
    right_alt: bool,
    /// Whether Caps Lock is held down, so that key repeats do not toggle the lock.
    caps_lock_key: bool,
    num_lock_key: bool,
    /// Whether the fake Control key is down. The Pause key sends it together with a fake Num Lock.
    pause_control: bool,
}

pub struct Keyboard {
    decoder: Decoder,
    layout: &'static Layout,
    held: Modifiers,
    is_caps_lock: bool,
    is_num_lock: bool,
    dead: Option<char>,
    lights: LedUpdater,
}

impl Keyboard {
    /// Creates a keyboard with Num Lock on, as PC firmware leaves it.
    pub(crate) fn new(set: ScancodeSet, keymap: Keymap) -> Self {
        let mut lights = LedUpdater::default();
        lights.set(false, true);
        Self {
            decoder: Decoder::new(set),
            layout: Layout::of(keymap),
            held: Modifiers::default(),
            is_caps_lock: false,
            is_num_lock: true,
            dead: None,
            lights,
        }
    }

    pub(crate) fn set_scancode_set(&mut self, set: ScancodeSet) {
        self.decoder = Decoder::new(set);
    }

    pub(crate) fn set_keymap(&mut self, keymap: Keymap) {
        self.layout = Layout::of(keymap);
    }

    /// The next byte to send to the keyboard.
    pub(crate) fn take_command(&mut self) -> Option<u8> {
        self.lights.take_command()
    }

    /// Returns the LED state if it has changed. This is for keyboards whose LEDs are set in a single request.
    pub(crate) fn take_leds(&mut self) -> Option<KeyboardLeds> {
        self.lights.take_leds()
    }

    pub(crate) fn feed(&mut self, byte: u8) -> Option<KeyAction> {
        match byte {
            ACKNOWLEDGE => self.lights.on_acknowledge(),
            RESEND => self.lights.on_resend(),
            _ if OVERRUN.contains(&byte) => {
                // A release may have been lost, so assume that no modifier is held.
                self.held = Modifiers::default();
                self.decoder.restart();
            }
            _ => return self.on_scancode(byte),
        }
        None
    }

    fn on_scancode(&mut self, byte: u8) -> Option<KeyAction> {
        let event = match &mut self.decoder {
            Decoder::One(decoder) => decoder.advance_state(byte),
            Decoder::Two(decoder) => decoder.advance_state(byte),
        };
        let Ok(event) = event else {
            self.decoder.restart();
            return None;
        };
        let event = event?;
        let is_down = event.state != KeyState::Up;
        if self.on_modifier(event.code, is_down) || !is_down {
            return None;
        }
        self.on_press(event.code)
    }

    /// Handles a modifier or lock key. Returns false for any other key.
    fn on_modifier(&mut self, key: KeyCode, is_down: bool) -> bool {
        let held = &mut self.held;
        match key {
            KeyCode::LShift => held.left_shift = is_down,
            KeyCode::RShift => held.right_shift = is_down,
            KeyCode::LControl => held.left_control = is_down,
            KeyCode::RControl => held.right_control = is_down,
            KeyCode::LAlt => held.left_alt = is_down,
            KeyCode::RAltGr => held.right_alt = is_down,
            KeyCode::RControl2 => held.pause_control = is_down,
            // Ignore the fake Shift events that the keyboard sends before and after cursor keys.
            KeyCode::RAlt2 => {}
            KeyCode::CapsLock => {
                self.is_caps_lock ^= is_down && !held.caps_lock_key;
                held.caps_lock_key = is_down;
            }
            KeyCode::NumpadLock => {
                self.is_num_lock ^= is_down && !held.num_lock_key && !held.pause_control;
                held.num_lock_key = is_down;
            }
            KeyCode::PowerOnTestOk => {
                *held = Modifiers::default();
                self.lights.on_keyboard_reset();
            }
            _ => return false,
        }
        self.lights.set(self.is_caps_lock, self.is_num_lock);
        true
    }

    fn is_shift(&self) -> bool {
        self.held.left_shift || self.held.right_shift
    }

    fn is_control(&self) -> bool {
        self.held.left_control || self.held.right_control
    }

    fn is_alt_gr(&self) -> bool {
        self.held.right_alt && self.layout.has_alt_gr
    }

    fn is_alt(&self) -> bool {
        self.held.left_alt || (self.held.right_alt && !self.layout.has_alt_gr)
    }

    fn on_press(&mut self, key: KeyCode) -> Option<KeyAction> {
        if let Some((character, movement)) = keypad_key(key, self.layout.keypad_decimal) {
            // Shift switches the keypad to its other function.
            if self.is_num_lock && !self.is_shift() {
                return self.typed(character);
            }
            return self.on_movement(movement?, false);
        }
        if let Some(movement) = self.on_movement(key, self.is_shift()) {
            self.dead = None;
            return Some(movement);
        }
        let character = match key {
            KeyCode::Return | KeyCode::NumpadEnter => '\r',
            KeyCode::Tab if self.is_shift() => {
                return Some(KeyAction::Bytes(KeyBytes::truncated("\x1b[Z")));
            }
            KeyCode::Tab => '\t',
            KeyCode::Escape => ESCAPE,
            KeyCode::Backspace => DELETE,
            KeyCode::Spacebar => ' ',
            KeyCode::NumpadDivide => '/',
            KeyCode::NumpadMultiply => '*',
            KeyCode::NumpadSubtract => '-',
            KeyCode::NumpadAdd => '+',
            _ => return self.on_printing(key),
        };
        self.typed(character)
    }

    fn on_movement(&self, key: KeyCode, is_shift: bool) -> Option<KeyAction> {
        match key {
            KeyCode::PageUp if is_shift => return Some(KeyAction::ScrollBack),
            KeyCode::PageDown if is_shift => return Some(KeyAction::ScrollForward),
            _ => {}
        }
        let form = escape_form(key)?;
        // xterm encodes the modifiers as a bit mask, plus 1.
        let modifiers =
            1 + u8::from(is_shift) + 2 * u8::from(self.is_alt()) + 4 * u8::from(self.is_control());
        let sequence = |rest: fmt::Arguments<'_>| KeyBytes::format(format_args!("{ESCAPE}{rest}"));
        Some(KeyAction::Bytes(match (form, modifiers) {
            (EscapeForm::Letter(letter), 1) => sequence(format_args!("[{letter}")),
            (EscapeForm::Function(letter), 1) => sequence(format_args!("O{letter}")),
            (EscapeForm::Letter(letter) | EscapeForm::Function(letter), _) => {
                sequence(format_args!("[1;{modifiers}{letter}"))
            }
            (EscapeForm::Number(number), 1) => sequence(format_args!("[{number}~")),
            (EscapeForm::Number(number), _) => sequence(format_args!("[{number};{modifiers}~")),
        }))
    }

    fn on_printing(&mut self, key: KeyCode) -> Option<KeyAction> {
        let shifts = LevelModifiers {
            is_shift: self.is_shift(),
            is_alt_gr: self.is_alt_gr(),
            is_caps_lock: self.is_caps_lock,
        };
        let symbol = self.layout.symbol(key, shifts)?;
        let is_accent = symbol.is_dead && self.dead.is_none() && !self.is_control();
        if is_accent {
            self.dead = Some(symbol.character);
            return None;
        }
        self.typed(symbol.character)
    }

    /// Applies Control, Alt and a pending dead key to a character.
    fn typed(&mut self, character: char) -> Option<KeyAction> {
        let character = if self.is_control() {
            control(character)
        } else {
            character
        };
        let mut text = KeyBytes::new();
        if self.is_alt() && character != ESCAPE {
            push(&mut text, ESCAPE);
        }
        match self.dead.take() {
            None => push(&mut text, character),
            // Escape and Delete cancel the pending accent.
            Some(_) if character == ESCAPE || character == DELETE => return None,
            Some(_) if character.is_control() => push(&mut text, character),
            Some(accent) if character == ' ' || character == accent => push(&mut text, accent),
            Some(accent) => match compose(accent, character) {
                Some(composed) => push(&mut text, composed),
                None => {
                    push(&mut text, accent);
                    push(&mut text, character);
                }
            },
        }
        Some(KeyAction::Bytes(text))
    }
}

impl Decoder {
    const fn new(set: ScancodeSet) -> Self {
        match set {
            ScancodeSet::One => Self::One(ScancodeSet1::new()),
            ScancodeSet::Two => Self::Two(ScancodeSet2::new()),
        }
    }

    /// Drops an incomplete scan code.
    fn restart(&mut self) {
        *self = match self {
            Self::One(_) => Self::new(ScancodeSet::One),
            Self::Two(_) => Self::new(ScancodeSet::Two),
        };
    }
}

/// Returns what the key types while Control is held, as on the VT100.
fn control(character: char) -> char {
    match character {
        '@'..='_' | 'a'..='z' => char::from(character as u8 & 0x1f),
        ' ' => '\0',
        '/' => '\x1f',
        '?' => DELETE,
        DELETE => '\x08',
        _ => character,
    }
}

fn push(text: &mut KeyBytes, character: char) {
    text.push_truncated(character.encode_utf8(&mut [0; 4]));
}

/// The form of an escape sequence.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum EscapeForm {
    /// `ESC [ letter`, or `ESC [ 1 ; n letter` if modifiers are held.
    Letter(char),
    /// `ESC O letter`, or `ESC [ 1 ; n letter` if modifiers are held.
    Function(char),
    /// `ESC [ number ~`, or `ESC [ number ; n ~` if modifiers are held.
    Number(u8),
}

pub(crate) fn escape_form(key: KeyCode) -> Option<EscapeForm> {
    use EscapeForm::{Function, Letter, Number};
    Some(match key {
        KeyCode::ArrowUp => Letter('A'),
        KeyCode::ArrowDown => Letter('B'),
        KeyCode::ArrowRight => Letter('C'),
        KeyCode::ArrowLeft => Letter('D'),
        KeyCode::Home => Letter('H'),
        KeyCode::End => Letter('F'),
        KeyCode::Insert => Number(2),
        KeyCode::Delete => Number(3),
        KeyCode::PageUp => Number(5),
        KeyCode::PageDown => Number(6),
        KeyCode::F1 => Function('P'),
        KeyCode::F2 => Function('Q'),
        KeyCode::F3 => Function('R'),
        KeyCode::F4 => Function('S'),
        KeyCode::F5 => Number(15),
        KeyCode::F6 => Number(17),
        KeyCode::F7 => Number(18),
        KeyCode::F8 => Number(19),
        KeyCode::F9 => Number(20),
        KeyCode::F10 => Number(21),
        KeyCode::F11 => Number(23),
        KeyCode::F12 => Number(24),
        _ => return None,
    })
}

/// Returns the two meanings of a keypad key: the character with Num Lock on, and the equivalent key with Num Lock off.
fn keypad_key(key: KeyCode, decimal: char) -> Option<(char, Option<KeyCode>)> {
    Some(match key {
        KeyCode::Numpad0 => ('0', Some(KeyCode::Insert)),
        KeyCode::Numpad1 => ('1', Some(KeyCode::End)),
        KeyCode::Numpad2 => ('2', Some(KeyCode::ArrowDown)),
        KeyCode::Numpad3 => ('3', Some(KeyCode::PageDown)),
        KeyCode::Numpad4 => ('4', Some(KeyCode::ArrowLeft)),
        KeyCode::Numpad5 => ('5', None),
        KeyCode::Numpad6 => ('6', Some(KeyCode::ArrowRight)),
        KeyCode::Numpad7 => ('7', Some(KeyCode::Home)),
        KeyCode::Numpad8 => ('8', Some(KeyCode::ArrowUp)),
        KeyCode::Numpad9 => ('9', Some(KeyCode::PageUp)),
        KeyCode::NumpadPeriod => (decimal, Some(KeyCode::Delete)),
        _ => return None,
    })
}

/// The scan codes of one event.
pub(crate) type Scancodes = Vec<u8, 2>;

/// The last key whose Linux key code equals its scan code.
const LAST_SAME: u16 = 88;
/// Key codes without a scan code. 84 is unused, and 85 exists only on Japanese keyboards.
const UNMAPPED_KEYS: [u16; 3] = [0, 84, 85];
const EXTENDED: u8 = 0xe0;
const RELEASED: u8 = 0x80;

/// Keys with the prefix 0xe0 in set 1.
const EXTENDED_KEYS: [(u16, u8); 17] = [
    (96, 0x1c),  // Enter of the keypad
    (97, 0x1d),  // right Control
    (98, 0x35),  // slash of the keypad
    (100, 0x38), // right Alt
    (102, 0x47), // Home
    (103, 0x48), // up
    (104, 0x49), // Page Up
    (105, 0x4b), // left
    (106, 0x4d), // right
    (107, 0x4f), // End
    (108, 0x50), // down
    (109, 0x51), // Page Down
    (110, 0x52), // Insert
    (111, 0x53), // Delete
    (125, 0x5b), // left logo
    (126, 0x5c), // right logo
    (127, 0x5d), // menu
];

/// The scan codes of a key; empty for keys that an AT keyboard does not have.
pub(crate) fn scancodes(key: u16, is_down: bool) -> Scancodes {
    let released = if is_down { 0 } else { RELEASED };
    let mut codes = Scancodes::new();
    let found = EXTENDED_KEYS.iter().find(|(code, _)| *code == key);
    let bytes: &[u8] = match (key, found) {
        (_, Some((_, code))) => &[EXTENDED, code | released],
        (..=LAST_SAME, None) if !UNMAPPED_KEYS.contains(&key) => &[key as u8 | released],
        _ => &[],
    };
    // Cannot fail: there are at most two bytes.
    let _ = codes.extend_from_slice(bytes);
    codes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ps2::{KeyAction, Keyboard, ScancodeSet};
    use rayos_base::input::Keymap;

    fn typed(keys: &[(u16, bool)]) -> std::string::String {
        let mut keyboard = Keyboard::new(ScancodeSet::One, Keymap::Us);
        let mut text = String::new();
        for &(key, is_down) in keys {
            for &code in &scancodes(key, is_down) {
                if let Some(KeyAction::Bytes(bytes)) = keyboard.feed(code) {
                    text.push_str(&bytes);
                }
            }
        }
        text
    }

    #[test]
    fn keys_type_their_labels() {
        // KEY_LEFTSHIFT 42, KEY_H 35, KEY_I 23, KEY_ENTER 28, KEY_UP 103, KEY_DELETE 111.
        let keys = [
            (42, true),
            (35, true),
            (35, false),
            (42, false),
            (23, true),
            (28, true),
        ];
        assert_eq!(typed(&keys), "Hi\r");
        assert_eq!(typed(&[(103, true), (111, true)]), "\x1b[A\x1b[3~");
        assert_eq!(
            typed(&[(97, true), (46, true), (97, false), (46, true)]),
            "\x03c"
        );
    }

    #[test]
    fn every_key_code_yields_valid_scan_codes() {
        let mut decoder = ScancodeSet1::new();
        for key in 0..=u16::MAX {
            for is_down in [true, false] {
                for &code in &scancodes(key, is_down) {
                    assert!(decoder.advance_state(code).is_ok(), "{key}");
                }
            }
        }
    }
}
