//! Inline commands: space-separated arguments, with quoting.

use super::request::{RespError, RespRequest};
use alloc::vec::Vec;

/// Splits a line as Redis does, and adds the arguments to `request`.
pub(crate) fn split(mut line: &[u8], request: &mut RespRequest) -> Result<(), RespError> {
    let mut arg = Vec::new();
    loop {
        line = line.trim_ascii_start();
        if line.is_empty() {
            return Ok(());
        }
        arg.clear();
        while let Some((&byte, rest)) = line.split_first() {
            line = match byte {
                b'"' | b'\'' => quoted(rest, byte, &mut arg)?,
                _ if byte.is_ascii_whitespace() => break,
                _ => {
                    arg.push(byte);
                    rest
                }
            };
        }
        request.push(&arg);
    }
}

/// Appends the text up to the closing `quote` to `arg`, and returns the rest of the line.
fn quoted<'a>(mut line: &'a [u8], quote: u8, arg: &mut Vec<u8>) -> Result<&'a [u8], RespError> {
    loop {
        let (byte, rest) = match line {
            [end, rest @ ..] if *end == quote => {
                let is_end = rest.first().is_none_or(u8::is_ascii_whitespace);
                return is_end.then_some(rest).ok_or(RespError::Quotes);
            }
            [b'\\', b'\'', rest @ ..] if quote == b'\'' => (b'\'', rest),
            [b'\\', b'x', high, low, rest @ ..]
                if quote == b'"'
                    && let Some(byte) = digits(*high, *low) =>
            {
                (byte, rest)
            }
            [b'\\', letter, rest @ ..] if quote == b'"' => (escaped(*letter), rest),
            [byte, rest @ ..] => (*byte, rest),
            [] => return Err(RespError::Quotes),
        };
        arg.push(byte);
        line = rest;
    }
}

fn digits(high: u8, low: u8) -> Option<u8> {
    let digit = |byte: u8| char::from(byte).to_digit(16);
    u8::try_from(digit(high)? * 16 + digit(low)?).ok()
}

const fn escaped(letter: u8) -> u8 {
    match letter {
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        b'b' => 8,
        b'a' => 7,
        other => other,
    }
}
