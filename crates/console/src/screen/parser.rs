//! Parses terminal output: characters, control characters, sequences.
//!
//! The states are those of Paul Williams' VT500 parser; unsupported sequences are skipped
//! as a whole. An unterminated string sequence ends after `ESCAPE_STRING_MAX` bytes, so it
//! cannot swallow all further output.

use crate::limits::{ESCAPE_NUMBERS_MAX, ESCAPE_STRING_MAX};

const ESCAPE: u8 = 0x1b;
const BELL: u8 = 0x07;
const CANCEL: u8 = 0x18;
const SUBSTITUTE: u8 = 0x1a;

/// An action for the terminal.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Action {
    Print(char),
    /// A C0 control character.
    Control(u8),
    /// ESC and a letter.
    Escape(u8),
    /// A control sequence, which consists of `ESC [`, numeric parameters and a letter.
    Sequence(Sequence),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Sequence {
    /// The private marker (one of `<=>?`); 0 if there is none.
    pub marker: u8,
    pub letter: u8,
    numbers: [u16; ESCAPE_NUMBERS_MAX],
    count: usize,
}

impl Sequence {
    /// Returns the parameters. There is always at least one, and an omitted parameter is 0.
    pub(crate) fn numbers(&self) -> &[u16] {
        &self.numbers[..self.count.max(1)]
    }

    /// Returns parameter `index` as a count, which defaults to 1.
    pub(crate) fn count_at(&self, index: usize) -> usize {
        match self.numbers().get(index) {
            Some(&number) if number > 0 => usize::from(number),
            _ => 1,
        }
    }

    fn add_digit(&mut self, digit: u8) {
        self.count = self.count.max(1);
        // Extra parameters are parsed and dropped.
        if let Some(number) = self.numbers.get_mut(self.count - 1) {
            *number = number.saturating_mul(10).saturating_add(u16::from(digit));
        }
    }

    fn next_number(&mut self) {
        self.count = (self.count.max(1) + 1).min(ESCAPE_NUMBERS_MAX + 1);
    }

    fn finish(mut self, letter: u8) -> Self {
        self.letter = letter;
        self.count = self.count.min(ESCAPE_NUMBERS_MAX);
        self
    }
}

#[derive(Clone, Copy, Debug, Default)]
enum State {
    #[default]
    Ground,
    Escape,
    /// ESC with an intermediate byte, as in a character set selection.
    EscapeIntermediate,
    Sequence,
    /// An unsupported sequence.
    SequenceIgnored,
    /// A string sequence such as a title, and its length so far.
    Text(usize),
}

#[derive(Default)]
pub(crate) struct Parser {
    state: State,
    /// A buffer for an incomplete UTF-8 character, of which `partial_len` bytes have arrived.
    partial: [u8; 4],
    partial_len: usize,
    sequence: Sequence,
}

impl Parser {
    pub(crate) fn feed(&mut self, byte: u8, mut act: impl FnMut(Action)) {
        if matches!(self.state, State::Ground) {
            return self.on_ground(byte, act);
        }
        match byte {
            CANCEL | SUBSTITUTE => self.state = State::Ground,
            ESCAPE => self.state = State::Escape,
            _ if matches!(self.state, State::Text(_)) => self.on_text(byte),
            // Control characters inside of a sequence are executed immediately, as on a VT100.
            0x00..=0x1f => act(Action::Control(byte)),
            _ => self.on_sequence(byte, act),
        }
    }

    fn on_ground(&mut self, byte: u8, mut act: impl FnMut(Action)) {
        let length = core::mem::take(&mut self.partial_len);
        let character = if length == 0 && byte.is_ascii() {
            char::from(byte)
        } else {
            self.partial[length] = byte;
            match core::str::from_utf8(&self.partial[..=length]) {
                Ok(text) => text.chars().next().unwrap_or_default(),
                Err(error) if error.error_len().is_none() => return self.partial_len = length + 1,
                // The earlier bytes are invalid, but this one may start something valid.
                Err(_) if length > 0 => {
                    act(Action::Print(char::REPLACEMENT_CHARACTER));
                    return self.on_ground(byte, act);
                }
                Err(_) => char::REPLACEMENT_CHARACTER,
            }
        };
        match character {
            '\x1b' => self.state = State::Escape,
            '\0'..='\x1f' => act(Action::Control(byte)),
            '\x7f'..='\u{9f}' => {}
            _ => act(Action::Print(character)),
        }
    }

    fn on_text(&mut self, byte: u8) {
        self.state = match self.state {
            State::Text(bytes) if byte != BELL && bytes < ESCAPE_STRING_MAX => {
                State::Text(bytes + 1)
            }
            _ => State::Ground,
        };
    }

    fn on_sequence(&mut self, byte: u8, mut act: impl FnMut(Action)) {
        match (self.state, byte) {
            (State::Escape, b'[') => {
                self.sequence = Sequence::default();
                self.state = State::Sequence;
            }
            (State::Escape, b']' | b'P' | b'X' | b'^' | b'_') => self.state = State::Text(0),
            (State::Escape | State::EscapeIntermediate, 0x20..=0x2f) => {
                self.state = State::EscapeIntermediate
            }
            (State::Escape, 0x30..=0x7e) => {
                self.state = State::Ground;
                act(Action::Escape(byte));
            }
            (State::Sequence, b'0'..=b'9') => self.sequence.add_digit(byte - b'0'),
            (State::Sequence, b';' | b':') => self.sequence.next_number(),
            (State::Sequence, b'<'..=b'?') if self.sequence.count == 0 => {
                self.sequence.marker = byte
            }
            (State::Sequence, 0x40..=0x7e) => {
                self.state = State::Ground;
                act(Action::Sequence(self.sequence.finish(byte)));
            }
            (State::Sequence | State::SequenceIgnored, 0x20..=0x3f) => {
                self.state = State::SequenceIgnored
            }
            _ => {
                // The end of an unsupported sequence, or an invalid byte.
                self.state = State::Ground;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::format;
    use alloc::string::String;
    use rayos_base::prng::Prng;

    /// Describes the parsed actions, one word each.
    fn meaning(bytes: &[u8]) -> String {
        let mut parser = Parser::default();
        let mut words = String::new();
        for &byte in bytes {
            parser.feed(byte, |action| {
                words += &match action {
                    Action::Print(character) => format!("{character} "),
                    Action::Control(control) => format!("^{control:02x} "),
                    Action::Escape(letter) => format!("esc:{} ", char::from(letter)),
                    Action::Sequence(sequence) => format!(
                        "{}{:?}{} ",
                        char::from(sequence.marker),
                        sequence.numbers(),
                        char::from(sequence.letter)
                    )
                    .replace('\0', ""),
                };
            });
        }
        String::from(words.trim_end())
    }

    #[test]
    fn characters_controls_and_sequences_are_distinguished() {
        assert_eq!(meaning("aß\r\n".as_bytes()), "a ß ^0d ^0a");
        assert_eq!(
            meaning(b"\x1b[m\x1b[;7H\x1b[?25l\x1b7"),
            "[0]m [0, 7]H ?[25]l esc:7"
        );
        assert_eq!(meaning(b"\x1b[2\nJ"), "^0a [2]J");
    }

    #[test]
    fn unknown_sequences_are_skipped_entirely() {
        assert_eq!(meaning(b"a\x1b[1 qb"), "a b");
        assert_eq!(meaning(b"a\x1b]0;title\x07b"), "a b");
        assert_eq!(meaning(b"a\x1bP1;2|xyz\x1b\\b"), "a esc:\\ b");
        assert_eq!(meaning(b"a\x1b(Bb"), "a b");
    }

    #[test]
    fn an_unterminated_string_does_not_swallow_all_output() {
        let mut bytes = alloc::vec![b'x'; ESCAPE_STRING_MAX + 10];
        bytes[..2].copy_from_slice(b"\x1b]");
        bytes.extend_from_slice(b"seen");
        assert!(meaning(&bytes).ends_with("s e e n"));
    }

    #[test]
    fn numbers_saturate_in_size_and_in_count() {
        assert_eq!(meaning(b"\x1b[99999999A"), "[65535]A");
        let mut bytes = alloc::vec::Vec::from(*b"\x1b[");
        bytes.extend(b"1;".repeat(100));
        bytes.push(b'm');
        let expected = format!("{:?}m", [1; ESCAPE_NUMBERS_MAX]);
        assert_eq!(meaning(&bytes), expected);
    }

    #[test]
    fn a_cancelled_sequence_leaves_no_trace() {
        assert_eq!(meaning(b"\x1b[31\x18a"), "a");
        assert_eq!(meaning(b"\xe2\x82\x1b[0ma"), "\u{fffd} [0]m a");
    }

    /// Returns the characters that `bytes` print.
    fn decode(bytes: &[u8]) -> String {
        let mut parser = Parser::default();
        let mut text = String::new();
        for &byte in bytes {
            parser.feed(byte, |action| {
                if let Action::Print(character) = action {
                    text.push(character);
                }
            });
        }
        text
    }

    #[test]
    fn random_bytes_are_decoded_as_by_the_standard_library() {
        let mut prng = Prng::new(7);
        for _ in 0..20_000 {
            let mut bytes = [0; 12];
            prng.fill(&mut bytes);
            for byte in &mut bytes {
                // Favour UTF-8 lead and continuation bytes, so that multi-byte sequences occur.
                if prng.one_in(2) || *byte == ESCAPE {
                    *byte |= 0x80;
                }
            }
            // A final ASCII byte ends any incomplete character.
            bytes[11] = b'.';
            let expected = String::from_utf8_lossy(&bytes).replace(char::is_control, "");
            assert_eq!(decode(&bytes), expected, "{bytes:02x?}");
        }
    }

    #[test]
    fn every_length_of_character_comes_through() {
        let text = "aé€\u{10ffff}z";
        assert_eq!(decode(text.as_bytes()), text);
    }
}
