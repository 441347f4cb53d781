//! Tokens (Lua 5.1 manual, section 2.1).
//!
//! Names and literals become constants of the chunk as they are read.

use super::{Compiler, Parsed, SyntaxError, excerpt};
use crate::{bytecode::Operand, number::is_space, parse_number};
use alloc::{format, vec::Vec};
use core::fmt::Display;

const KEYWORDS: [&str; 21] = [
    "and", "break", "do", "else", "elseif", "end", "false", "for", "function", "if", "in", "local",
    "nil", "not", "or", "repeat", "return", "then", "true", "until", "while",
];

#[derive(Clone, Copy, Default, PartialEq)]
pub(super) enum Token<'a> {
    Name(Operand),
    Number(Operand),
    String(Operand),
    /// A keyword or punctuation.
    Symbol(&'a str),
    #[default]
    End,
}

/// The current token, which is `source[start..position]`.
#[derive(Clone, Copy, Default)]
pub(super) struct Cursor<'a> {
    pub token: Token<'a>,
    start: usize,
    position: usize,
    pub line: u32,
    /// The line on which the previous token ended.
    pub previous_line: u32,
}

fn is_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_'
}

impl<'a> Compiler<'a> {
    #[cold]
    #[inline(never)]
    pub(super) fn error(&mut self, message: impl Display) -> SyntaxError {
        self.message = format!("{}:{}: {message}", self.chunk.name, self.cursor.line);
        SyntaxError
    }

    #[cold]
    #[inline(never)]
    pub(super) fn error_near(&mut self, message: impl Display) -> SyntaxError {
        let token = match self.token_text() {
            [] => "<eof>".into(),
            [byte] if byte.is_ascii_control() => format!("char({byte})"),
            text => excerpt(text),
        };
        self.error(format_args!("{message} near '{token}'"))
    }

    fn token_text(&self) -> &'a [u8] {
        &self.source[self.cursor.start..self.cursor.position]
    }

    fn rest(&self) -> &'a [u8] {
        &self.source[self.cursor.position..]
    }

    fn skip_while(&mut self, test: impl Fn(u8) -> bool) {
        self.cursor.position += self.rest().iter().take_while(|&&byte| test(byte)).count();
    }

    /// Reads a byte. Every kind of line break reads as one `\n`.
    fn read(&mut self) -> Option<u8> {
        let (byte, size) = match self.rest() {
            [b'\r', b'\n', ..] | [b'\n', b'\r', ..] => (b'\n', 2),
            [b'\r', ..] => (b'\n', 1),
            rest => (*rest.first()?, 1),
        };
        self.cursor.position += size;
        self.cursor.line += u32::from(byte == b'\n');
        Some(byte)
    }

    #[inline(never)]
    pub(super) fn peek_is(&mut self, symbol: &str) -> Parsed<bool> {
        let saved = self.cursor;
        self.advance()?;
        Ok(core::mem::replace(&mut self.cursor, saved).token == Token::Symbol(symbol))
    }

    pub(super) fn advance(&mut self) -> Parsed<()> {
        self.cursor.previous_line = self.cursor.line;
        self.cursor.token = loop {
            self.cursor.start = self.cursor.position;
            match *self.rest() {
                [] => break Token::End,
                [byte, ..] if is_space(byte.into()) => _ = self.read(),
                [b'-', b'-', ..] => {
                    self.cursor.position += 2;
                    if self.long_text("comment")?.is_none() {
                        self.skip_while(|byte| !matches!(byte, b'\r' | b'\n'));
                    }
                }
                [b'[', b'[' | b'=', ..] => {
                    let Some(text) = self.long_text("string")? else {
                        self.read();
                        self.skip_while(|byte| byte == b'=');
                        return Err(self.error_near("invalid long string delimiter"));
                    };
                    break Token::String(self.string_constant(&text));
                }
                [quote @ (b'"' | b'\''), ..] => break self.quoted(quote)?,
                [b'0'..=b'9', ..] | [b'.', b'0'..=b'9', ..] => break self.number()?,
                [byte, ..] if is_word(byte) => break self.word(),
                [b'.', b'.', b'.', ..] => break self.symbol(3),
                [b'.', b'.', ..] | [b'=' | b'~' | b'<' | b'>', b'=', ..] => break self.symbol(2),
                _ => break self.symbol(1),
            }
        };
        Ok(())
    }

    fn symbol(&mut self, size: usize) -> Token<'a> {
        self.cursor.position += size;
        Token::Symbol(str::from_utf8(self.token_text()).unwrap_or("?"))
    }

    fn word(&mut self) -> Token<'a> {
        self.skip_while(is_word);
        let word = self.token_text();
        match KEYWORDS.iter().find(|keyword| keyword.as_bytes() == word) {
            Some(keyword) => Token::Symbol(keyword),
            None => Token::Name(self.string_constant(word)),
        }
    }

    fn number(&mut self) -> Parsed<Token<'a>> {
        self.skip_while(|byte| byte.is_ascii_digit() || byte == b'.');
        if let [b'e' | b'E', b'+' | b'-', ..] = self.rest() {
            self.cursor.position += 2;
        }
        self.skip_while(is_word);
        match parse_number(self.token_text()) {
            Some(number) => Ok(Token::Number(self.constant(number))),
            None => Err(self.error_near("malformed number")),
        }
    }

    fn quoted(&mut self, quote: u8) -> Parsed<Token<'a>> {
        self.read();
        let mut text = Vec::new();
        while !matches!(self.rest(), [b'\r' | b'\n', ..]) {
            match self.read() {
                None => return Err(self.error("unfinished string near '<eof>'")),
                Some(b'\\') => text.extend(self.escape()?),
                Some(byte) if byte == quote => {
                    return Ok(Token::String(self.string_constant(&text)));
                }
                Some(byte) => text.push(byte),
            }
        }
        Err(self.error_near("unfinished string"))
    }

    fn escape(&mut self) -> Parsed<Option<u8>> {
        let digits = self
            .rest()
            .iter()
            .take(3)
            .take_while(|byte| byte.is_ascii_digit());
        let (count, code) = digits.fold((0, 0), |(count, code), digit| {
            (count + 1, 10 * code + u32::from(digit - b'0'))
        });
        if count > 0 {
            self.cursor.position += count;
            return u8::try_from(code)
                .map(Some)
                .map_err(|_| self.error_near("escape sequence too large"));
        }
        // These letters stand for the codes from 7 to 13.
        let control = |byte| (7..).zip(*b"abtnvfr").find(|pair| pair.1 == byte);
        Ok(self
            .read()
            .map(|byte| control(byte).map_or(byte, |pair| pair.0)))
    }

    /// The size of the long bracket at the cursor, such as `[==[`.
    fn long_bracket(&self, bracket: u8) -> Option<usize> {
        let rest = self.rest().strip_prefix(&[bracket])?;
        let level = rest.iter().position(|&byte| byte != b'=')?;
        (rest[level] == bracket).then_some(level + 2)
    }

    fn long_text(&mut self, kind: &str) -> Parsed<Option<Vec<u8>>> {
        let Some(size) = self.long_bracket(b'[') else {
            return Ok(None);
        };
        self.cursor.position += size;
        if let [b'\r' | b'\n', ..] = self.rest() {
            self.read();
        }
        let mut text = Vec::new();
        while self.long_bracket(b']') != Some(size) {
            match self.read() {
                Some(byte) => text.push(byte),
                None => return Err(self.error(format_args!("unfinished long {kind} near '<eof>'"))),
            }
        }
        self.cursor.position += size;
        Ok(Some(text))
    }

    pub(super) fn is(&self, symbol: &str) -> bool {
        self.cursor.token == Token::Symbol(symbol)
    }

    pub(super) fn accept(&mut self, symbol: &str) -> Parsed<bool> {
        if self.is(symbol) {
            self.advance().map(|()| true)
        } else {
            Ok(false)
        }
    }

    pub(super) fn require(&mut self, symbol: &str) -> Parsed<()> {
        self.require_closing(symbol, "", self.cursor.line)
    }

    #[inline(never)]
    pub(super) fn require_closing(&mut self, symbol: &str, opening: &str, line: u32) -> Parsed<()> {
        if self.is(symbol) {
            self.advance()
        } else if line == self.cursor.line {
            Err(self.error_near(format_args!("'{symbol}' expected")))
        } else {
            Err(self.error_near(format_args!(
                "'{symbol}' expected (to close '{opening}' at line {line})"
            )))
        }
    }

    pub(super) fn name(&mut self) -> Parsed<Operand> {
        match self.cursor.token {
            Token::Name(name) => self.advance().map(|()| name),
            _ => Err(self.error_near("'<name>' expected")),
        }
    }
}
