//! Reduces a program's output to printable text and newlines.
//!
//! Escape sequences (ECMA-48), control characters and invalid UTF-8 are dropped, so that a program cannot move the
//! cursor and impersonate the shell. A newline ends any sequence, so an unfinished one hides at most one line.

use alloc::borrow::ToOwned;
use alloc::string::String;
use alloc::vec::Vec;

#[derive(Clone, Copy, Default)]
enum State {
    #[default]
    Ground,
    Escape,
    EscapeIntermediate,
    ControlSequence,
    /// A window title, for example. It ends with BEL or `ESC \`.
    ControlString,
}

/// Filters a stream whose chunks may end inside a sequence or a character.
#[derive(Default)]
pub struct PlainTextFilter {
    state: State,
    partial_character: Vec<u8>,
}

impl PlainTextFilter {
    /// The most bytes of text that one byte of input yields.
    pub const EXPANSION_MAX: usize = 4;

    pub fn filter(&mut self, bytes: &[u8]) -> String {
        let bytes = [self.partial_character.as_slice(), bytes].concat();
        let mut text = String::new();
        for chunk in bytes.utf8_chunks() {
            for character in chunk.valid().chars() {
                self.advance(character, &mut text);
            }
            chunk.invalid().clone_into(&mut self.partial_character);
        }
        text
    }

    fn advance(&mut self, character: char, text: &mut String) {
        use State::*;
        match (self.state, character) {
            (_, '\n') => text.push('\n'),
            (Ground, '\t') => text.extend([' '; Self::EXPANSION_MAX]),
            (Ground, _) if !character.is_control() => text.push(character),
            _ => {}
        }
        self.state = match (self.state, character) {
            (_, '\x1b') => Escape,
            (_, '\n' | '\x07') => Ground,
            (Escape, '[') | (ControlSequence, ' '..='?') => ControlSequence,
            (Escape, ']' | 'P' | 'X' | '^' | '_') | (ControlString, _) => ControlString,
            (Escape | EscapeIntermediate, ' '..='/') => EscapeIntermediate,
            _ => Ground,
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_text_remains_wherever_the_stream_is_cut() {
        for (output, expected) in [
            (&b"\x1b[1;32mok\x1b[0m\r\n"[..], "ok\n"),
            (b"\x1b]0;title\x07a\x1b]8;;url\x1b\\b", "ab"),
            (b"\x1b(Ba\x1bcb\x1b[?25lc", "abc"),
            (b"\x1b]unfinished\n\tnext", "\n    next"),
            (b"\x9b2J\xc2\x9b2J\xc2\x00\x9b", "2J2J"),
            ("größe 🦀".as_bytes(), "größe 🦀"),
        ] {
            for size in 1..=output.len() {
                let mut filter = PlainTextFilter::default();
                let text = String::from_iter(output.chunks(size).map(|it| filter.filter(it)));
                assert_eq!(text, expected, "chunks of {size}");
            }
        }
    }
}
