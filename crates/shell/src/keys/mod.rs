//! Decodes terminal input into keys: UTF-8, escape sequences, pasted text.
//!
//! Limits: buffers only one character or the parameters of one sequence.
//! Invariants: each byte immediately yields at most two keys. Every sequence ends with its terminator, a control
//! character or `ESCAPE_TIMEOUT`, so the decoder never stalls.

use rayos_base::fixed::Vec;
use rayos_base::time::{Duration, Instant};

/// An escape sequence ends after this long without input. A lone ESC then counts as the Escape key.
pub(crate) const ESCAPE_TIMEOUT: Duration = Duration::from_millis(50);

/// The maximum length of a key's sequence. A longer sequence is consumed in full but produces no key.
const SEQUENCE_BYTES_MAX: usize = 32;
/// The key that stands for an invalid UTF-8 sequence.
const REPLACEMENT: Key = Key::Char(char::REPLACEMENT_CHARACTER);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Key {
    Char(char),
    /// CR, LF, or both.
    Enter,
    Tab,
    Backspace,
    Delete,
    Left,
    Right,
    Up,
    Down,
    WordLeft,
    WordRight,
    Home,
    End,
    PageUp,
    PageDown,
    Escape,
    /// Ctrl with a letter, given in lower case.
    Control(char),
    /// Alt with a printable ASCII character, or with Backspace as `\x7f`.
    Alt(char),
    PasteStart,
    PasteEnd,
    /// The terminal has reported the cursor's position, counted from 1.
    CursorAt {
        row: u16,
        column: u16,
    },
}

#[derive(Clone, Copy, Debug, Default)]
enum State {
    #[default]
    Ground,
    /// The first bytes of a UTF-8 character have been read.
    Character { bytes: [u8; 4], length: usize },
    /// ESC has been read. Some terminals send a second ESC to signal that Alt is held.
    Escape { is_alt: bool },
    /// ESC `[` or ESC `O` has been read. The sequence continues up to a final byte (ECMA-48, 5.4).
    Sequence(Sequence),
    /// ESC `[[` was read. One more letter completes a function key of the Linux console.
    LinuxFunction,
    /// A control string (OSC, DCS, ...) up to BEL or ESC `\`.
    ControlString { is_ending: bool },
}

#[derive(Clone, Copy, Debug, Default)]
struct Sequence {
    is_alt: bool,
    is_ss3: bool,
    /// Whether the sequence contains bytes that no key sends.
    is_unsupported: bool,
    numbers: [u16; 2],
    numbers_seen: usize,
    length: usize,
}

/// Whether a byte was consumed or must be processed again in the new state.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Disposition {
    Consumed,
    Reprocess,
}

#[derive(Debug, Default)]
pub struct KeyDecoder {
    state: State,
    deadline: Option<Instant>,
    /// Whether the last byte was a CR. An LF that follows is then not a second Enter, however late it arrives.
    was_carriage_return: bool,
}

impl KeyDecoder {
    /// Decodes a byte. This returns two keys only if `byte` interrupts a UTF-8 sequence and is itself a key.
    pub fn step(&mut self, now: Instant, byte: u8) -> Vec<Key, 2> {
        let mut keys = Vec::new();
        loop {
            let (key, disposition) = self.advance(byte);
            if let Some(key) = key {
                let pushed = keys.push(key);
                invariant!(pushed.is_ok(), "one byte gave three keys");
            }
            if disposition == Disposition::Consumed {
                break;
            }
        }
        let is_waiting = !matches!(self.state, State::Ground);
        self.deadline = is_waiting.then(|| now + ESCAPE_TIMEOUT);
        keys
    }

    pub(crate) const fn next_deadline(&self) -> Option<Instant> {
        self.deadline
    }

    /// Ends an incomplete sequence on timeout. Call only when no input is pending.
    pub(crate) fn on_time(&mut self, now: Instant) -> Option<Key> {
        self.deadline.filter(|deadline| now >= *deadline)?;
        self.deadline = None;
        match core::mem::replace(&mut self.state, State::Ground) {
            State::Ground => None,
            State::Character { .. } => Some(REPLACEMENT),
            State::Escape { .. } => Some(Key::Escape),
            State::Sequence(_) | State::LinuxFunction | State::ControlString { .. } => None,
        }
    }

    fn advance(&mut self, byte: u8) -> (Option<Key>, Disposition) {
        match self.state {
            State::Ground => (self.on_ground(byte), Disposition::Consumed),
            State::Character { bytes, length } => self.on_character(bytes, length, byte),
            State::Escape { is_alt } => self.on_escape(is_alt, byte),
            State::Sequence(sequence) => self.on_sequence(sequence, byte),
            State::LinuxFunction => (None, self.abandon(byte)),
            State::ControlString { is_ending } => (None, self.on_control_string(is_ending, byte)),
        }
    }

    fn on_ground(&mut self, byte: u8) -> Option<Key> {
        let was_carriage_return = core::mem::take(&mut self.was_carriage_return);
        match byte {
            b'\n' if was_carriage_return => None,
            b'\r' => {
                self.was_carriage_return = true;
                Some(Key::Enter)
            }
            b'\n' => Some(Key::Enter),
            b'\t' => Some(Key::Tab),
            0x08 | 0x7f => Some(Key::Backspace),
            0x01..=0x1a => Some(Key::Control(char::from(byte + b'a' - 1))),
            0x1b => {
                self.state = State::Escape { is_alt: false };
                None
            }
            b' '..=b'~' => Some(Key::Char(char::from(byte))),
            0x80.. => self.on_character([0; 4], 0, byte).0,
            0x00 | 0x1c..=0x1f => None,
        }
    }

    /// Appends a byte to the first `length` bytes of a character.
    fn on_character(
        &mut self,
        mut bytes: [u8; 4],
        length: usize,
        byte: u8,
    ) -> (Option<Key>, Disposition) {
        bytes[length] = byte;
        let seen = &bytes[..=length];
        self.state = State::Ground;
        match core::str::from_utf8(seen) {
            Ok(text) => {
                let printable = text.chars().find(|c| !c.is_control());
                (printable.map(Key::Char), Disposition::Consumed)
            }
            Err(error) if error.error_len().is_none() => {
                self.state = State::Character {
                    bytes,
                    length: length + 1,
                };
                (None, Disposition::Consumed)
            }
            // The earlier bytes are invalid, but this one may start something valid.
            Err(_) if length > 0 => (Some(REPLACEMENT), Disposition::Reprocess),
            Err(_) => (Some(REPLACEMENT), Disposition::Consumed),
        }
    }

    fn on_escape(&mut self, is_alt: bool, byte: u8) -> (Option<Key>, Disposition) {
        self.state = State::Ground;
        match byte {
            0x1b => {
                self.state = State::Escape { is_alt: true };
                (is_alt.then_some(Key::Escape), Disposition::Consumed)
            }
            b'[' | b'O' => {
                self.state = State::Sequence(Sequence {
                    is_alt,
                    is_ss3: byte == b'O',
                    ..Sequence::default()
                });
                (None, Disposition::Consumed)
            }
            b']' | b'P' | b'_' | b'^' | b'X' => {
                self.state = State::ControlString { is_ending: false };
                (None, Disposition::Consumed)
            }
            b' '..=0x7f => (Some(Key::Alt(char::from(byte))), Disposition::Consumed),
            0x08 => (Some(Key::Alt('\x7f')), Disposition::Consumed),
            _ => (None, Disposition::Reprocess),
        }
    }

    fn on_sequence(&mut self, mut sequence: Sequence, byte: u8) -> (Option<Key>, Disposition) {
        let is_first = sequence.length == 0;
        sequence.length = sequence.length.saturating_add(1);
        match byte {
            b'[' if is_first && !sequence.is_ss3 => {
                self.state = State::LinuxFunction;
                return (None, Disposition::Consumed);
            }
            b'0'..=b'9' => sequence.add_digit(byte - b'0'),
            b';' => sequence.numbers_seen = (sequence.numbers_seen + 1).max(2),
            b' '..=b'?' => sequence.is_unsupported = true,
            b'@'..=b'~' => {
                self.state = State::Ground;
                return (sequence.key(byte), Disposition::Consumed);
            }
            _ => return (None, self.abandon(byte)),
        }
        self.state = State::Sequence(sequence);
        (None, Disposition::Consumed)
    }

    /// Ends an unknown sequence. A byte that is not valid in a sequence is reprocessed.
    fn abandon(&mut self, byte: u8) -> Disposition {
        self.state = State::Ground;
        match byte {
            b' '..=b'~' => Disposition::Consumed,
            _ => Disposition::Reprocess,
        }
    }

    fn on_control_string(&mut self, is_ending: bool, byte: u8) -> Disposition {
        match byte {
            b'\\' if is_ending => self.state = State::Ground,
            0x07 => self.state = State::Ground,
            0x1b => self.state = State::ControlString { is_ending: true },
            // The ESC started a new sequence instead of terminating this one.
            _ if is_ending => {
                self.state = State::Escape { is_alt: false };
                return Disposition::Reprocess;
            }
            0x00..=0x1f => return self.abandon(byte),
            _ => {}
        }
        Disposition::Consumed
    }
}

impl Sequence {
    fn add_digit(&mut self, digit: u8) {
        self.numbers_seen = self.numbers_seen.max(1);
        if let Some(number) = self.numbers.get_mut(self.numbers_seen - 1) {
            *number = number.saturating_mul(10).saturating_add(digit.into());
        }
    }

    /// Returns the key for the sequence that ends with `last`, as sent by xterm, rxvt, the Linux console or PuTTY.
    fn key(&self, last: u8) -> Option<Key> {
        if self.is_unsupported || self.numbers_seen > 2 || self.length > SEQUENCE_BYTES_MAX {
            return None;
        }

        let [first, second] = self.numbers;
        // `ESC[1;5C`, or `ESC[5C` from old terminals. The modifier is 1 plus a mask of Shift (1), Alt (2) and Control
        // (4).
        let modifier = if self.numbers_seen == 2 {
            second
        } else {
            first
        };
        let is_word = self.is_alt || (modifier.wrapping_sub(1) & 6 != 0 && modifier > 1);

        let key = match last {
            b'A' => Key::Up,
            b'B' => Key::Down,
            b'C' if is_word => Key::WordRight,
            b'D' if is_word => Key::WordLeft,
            b'C' => Key::Right,
            b'D' => Key::Left,
            b'c' if self.is_ss3 => Key::WordRight,
            b'd' if self.is_ss3 => Key::WordLeft,
            b'H' => Key::Home,
            b'F' => Key::End,
            b'M' if self.is_ss3 => Key::Enter,
            b'R' if self.numbers_seen == 2 => Key::CursorAt {
                row: first,
                column: second,
            },
            b'~' => match first {
                1 | 7 => Key::Home,
                4 | 8 => Key::End,
                3 => Key::Delete,
                5 => Key::PageUp,
                6 => Key::PageDown,
                200 => Key::PasteStart,
                201 => Key::PasteEnd,
                _ => return None,
            },
            _ => return None,
        };
        Some(key)
    }
}

#[cfg(test)]
mod tests;
