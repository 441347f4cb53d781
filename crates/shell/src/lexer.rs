//! Tokenises a command line into unquoted words, bars and semicolons.
//!
//! Text in `'..'` is literal. Text in `".."` is literal except for `\"` and `\\`. Outside quotes, a backslash escapes
//! the next character, and whitespace, `|` and `;` act as separators.

use crate::limits::LINE_TOKENS_MAX;
use crate::parse::{ParseError, position};
use alloc::borrow::Cow;
use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use core::ops::Range;
use rayos_base::fixed::{Text, Vec};
use rayos_base::limits::LINE_MAX;
use rayos_base::token::REDACTED;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Token {
    Word {
        /// Range of the unquoted word in `TokenBuffer::text`.
        text: Range<usize>,
        /// Range in the original line.
        raw: Range<usize>,
    },
    /// An unquoted `--json`, which selects the output format and is not passed to the command.
    JsonFlag {
        raw: Range<usize>,
    },
    Bar {
        at: usize,
    },
    Semicolon {
        at: usize,
    },
}

impl Token {
    /// The token's range in the original line.
    pub(crate) fn raw(&self) -> Range<usize> {
        match self {
            Self::Word { raw, .. } | Self::JsonFlag { raw } => raw.clone(),
            Self::Bar { at } | Self::Semicolon { at } => *at..*at + 1,
        }
    }
}

/// The lexer's state at the end of the line.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum LexerState {
    Normal,
    InQuote { quote: char, at: usize },
    InBackslash { at: usize },
}

/// Reusable storage for the tokens of one line.
#[derive(Default)]
pub struct TokenBuffer {
    /// The words, each followed by a space, so that adjacent words can be read as one string.
    text: Text<{ LINE_MAX + 1 }>,
    tokens: Vec<Token, LINE_TOKENS_MAX>,
}

impl TokenBuffer {
    pub fn text(&self) -> &str {
        &self.text
    }

    pub(crate) fn tokens(&self) -> &[Token] {
        &self.tokens
    }

    /// Tokenises `line`, treating an unclosed quote as closed at the end.
    pub(crate) fn tokenize(&mut self, line: &str) -> Result<LexerState, ParseError> {
        self.text.clear();
        self.tokens.clear();
        if line.len() > LINE_MAX {
            return Err(ParseError::TooLong { bytes: line.len() });
        }
        if let Some(at) = line.find(|c: char| c.is_control() && c != '\t') {
            return Err(ParseError::ControlCharacter {
                position: position(line, at),
            });
        }
        let mut at = 0;
        while let Some(character) = line[at..].chars().next() {
            match character {
                ' ' | '\t' => {}
                '|' => self.push_token(Token::Bar { at })?,
                ';' => self.push_token(Token::Semicolon { at })?,
                _ => match self.add_word(line, &mut at)? {
                    LexerState::Normal => continue,
                    ending => return Ok(ending),
                },
            }
            at += 1;
        }
        Ok(LexerState::Normal)
    }

    /// Adds the word that starts at `at` and advances `at` past it.
    fn add_word(&mut self, line: &str, at: &mut usize) -> Result<LexerState, ParseError> {
        let raw_start = *at;
        let text_start = self.text.len();
        let mut state = LexerState::Normal;
        let mut characters = line[raw_start..].char_indices().peekable();
        let mut raw_end = line.len();

        while let Some((offset, character)) = characters.next() {
            let here = raw_start + offset;
            match (state, character) {
                (LexerState::Normal, ' ' | '\t' | '|' | ';') => {
                    raw_end = here;
                    break;
                }
                (LexerState::Normal, quote @ ('\'' | '"')) => {
                    state = LexerState::InQuote { quote, at: here };
                }
                (LexerState::Normal, '\\') => match characters.next() {
                    Some((_, escaped)) => self.push_char(escaped),
                    None => state = LexerState::InBackslash { at: here },
                },
                (LexerState::InQuote { quote, .. }, _) if character == quote => {
                    state = LexerState::Normal
                }
                (LexerState::InQuote { quote: '"', .. }, '\\') => {
                    let escaped = characters.next_if(|(_, next)| matches!(next, '"' | '\\'));
                    self.push_char(escaped.map_or(character, |(_, escaped)| escaped));
                }
                _ => self.push_char(character),
            }
        }

        *at = raw_end;
        let raw = raw_start..raw_end;
        let text = text_start..self.text.len();
        let token = if line[raw.clone()] == *"--json" {
            self.text.remove_range(text);
            Token::JsonFlag { raw }
        } else {
            self.push_char(' ');
            Token::Word { text, raw }
        };
        self.push_token(token)?;
        Ok(state)
    }

    fn push_token(&mut self, token: Token) -> Result<(), ParseError> {
        self.tokens
            .push(token)
            .map_err(|_| ParseError::TooManyTokens)
    }

    fn push_char(&mut self, character: char) {
        // Unquoting only shortens the line, so the words always fit with one space each.
        self.text.push_truncated(character.encode_utf8(&mut [0; 4]));
    }
}

/// Hides the values of the variables after `--env` and `-e`, which are often passwords.
///
/// A program's own `-e` often takes a script, which must stay visible.
pub fn redact_environment(line: &str) -> Cow<'_, str> {
    let Some((before_values, _)) = line.split_once('=').filter(|_| line.contains("-e")) else {
        return line.into();
    };
    let mut buffer = Box::<TokenBuffer>::default();
    if buffer.tokenize(line).is_err() {
        return format!("{before_values}={REDACTED}").into();
    }

    let mut shown = String::new();
    let mut copied = 0;
    let mut follows_option = false;
    let mut has_options_ended = false;
    for token in buffer.tokens() {
        if matches!(token, Token::Semicolon { .. }) {
            follows_option = false;
            has_options_ended = false;
        }
        let Token::Word { text, raw } = token else {
            continue;
        };

        let word = &buffer.text()[text.clone()];
        has_options_ended |= word == "--";
        let has_option = word.starts_with("--env=") || word.starts_with("-e=");
        let mut equals_signs = line[raw.clone()].match_indices('=');
        let name = word.split('=').nth(usize::from(has_option));
        if (follows_option || has_option)
            && !has_options_ended
            && name.is_some_and(is_variable_name)
            && let Some((at, _)) = equals_signs.nth(usize::from(has_option))
        {
            shown.push_str(&line[copied..=raw.start + at]);
            shown.push_str(REDACTED);
            copied = raw.end;
        }

        follows_option = matches!(word, "--env" | "-e");
    }

    shown.push_str(&line[copied..]);
    shown.into()
}

fn is_variable_name(name: &str) -> bool {
    name.chars()
        .all(|it| it.is_alphanumeric() || "_.-:".contains(it))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::string::String;
    use std::vec::Vec as StdVec;

    fn words(line: &str) -> (StdVec<String>, LexerState) {
        let mut scratch = TokenBuffer::default();
        let ending = scratch.tokenize(line).unwrap();
        let words = scratch.tokens().iter().map(|token| match token {
            Token::Word { text, .. } => scratch.text()[text.clone()].into(),
            Token::JsonFlag { .. } => "<json>".into(),
            Token::Bar { .. } => "<bar>".into(),
            Token::Semicolon { .. } => "<semicolon>".into(),
        });
        (words.collect(), ending)
    }

    #[test]
    fn quotes_and_backslashes_escape_separators() {
        let cases: [(&str, &[&str]); 11] = [
            ("", &[]),
            ("  a\tb  ", &["a", "b"]),
            ("a|b;c", &["a", "<bar>", "b", "<semicolon>", "c"]),
            ("'a b' \"c|d\" e\\;f", &["a b", "c|d", "e;f"]),
            ("a'b'\"c\"", &["abc"]),
            ("'' \"\"", &["", ""]),
            (r#""a\"b\\c\d""#, &[r#"a"b\c\d"#]),
            (r"'a\'", &[r"a\"]),
            (r"\\ \'", &[r"\", "'"]),
            ("日本 é", &["日本", "é"]),
            ("a --json '--json' b", &["a", "<json>", "--json", "b"]),
        ];
        for (line, expected) in cases {
            let (words, ending) = words(line);
            assert_eq!(words, expected, "{line}");
            assert_eq!(ending, LexerState::Normal, "{line}");
        }
    }

    #[test]
    fn unclosed_quotes_and_trailing_backslashes_are_reported() {
        assert_eq!(
            words("a 'b c").1,
            LexerState::InQuote { quote: '\'', at: 2 }
        );
        assert_eq!(words("a \"b\\").0, ["a", "b\\"]);
        assert_eq!(words("a b\\").1, LexerState::InBackslash { at: 3 });
    }

    #[test]
    fn line_length_token_count_and_control_characters_are_checked() {
        let line = "a".repeat(LINE_MAX);
        assert_eq!(words(&line).0, [line]);
        let mut scratch = TokenBuffer::default();
        let letters = "a ".repeat(LINE_MAX / 2);
        assert_eq!(scratch.tokenize(&letters), Err(ParseError::TooManyTokens));
        let long = "a".repeat(LINE_MAX + 1);
        assert!(matches!(
            scratch.tokenize(&long),
            Err(ParseError::TooLong { .. })
        ));
        assert!(matches!(
            scratch.tokenize("a\x03b"),
            Err(ParseError::ControlCharacter { position: 2 })
        ));
    }

    #[test]
    fn only_the_values_of_variables_are_redacted() {
        for (line, shown) in [
            ("run --env A=b=c --cpu=5", "run --env A=(hidden) --cpu=5"),
            ("run -e A='b; c';reboot", "run -e A=(hidden);reboot"),
            ("run --env=A=b -e C=d", "run --env=A=(hidden) -e C=(hidden)"),
            ("run -e A=b \u{7}", "run -e A=(hidden)"),
            ("sql -e 'SET a=1; DROP b'", "sql -e 'SET a=1; DROP b'"),
            ("a -- -e b=c; d -e F=g", "a -- -e b=c; d -e F=(hidden)"),
            ("run --expose=80 -e A", "run --expose=80 -e A"),
        ] {
            assert_eq!(redact_environment(line), shown);
        }
    }
}
