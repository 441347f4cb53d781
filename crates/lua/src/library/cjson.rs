//! The `cjson` library: JSON (RFC 8259) as Lua CJSON 2.1 maps it.
//!
//! Settings last for one run.

use alloc::{boxed::Box, string::ToString, vec::Vec};
use core::ops::RangeInclusive;

use super::table::{Entries, shape};
use crate::{
    Args, FLOAT_TEXT_FUEL, Field, Library, Lua, LuaError, Result, Table, Value, parse_number,
    write_general,
};

pub(super) static LIBRARY: Library = Library(&[
    Field::future("decode", |lua, args| Box::pin(decode(lua, args))),
    Field::future("encode", |lua, args| Box::pin(encode(lua, args))),
    Field::value("null", Value::Null),
    Field::function("decode_max_depth", |lua, args| {
        integer(lua, args, 1, 1..=INT_MAX, |all| &mut all.decode_depth_max)
    }),
    Field::function("encode_max_depth", |lua, args| {
        integer(lua, args, 1, 1..=INT_MAX, |all| &mut all.encode_depth_max)
    }),
    Field::function("encode_number_precision", |lua, args| {
        integer(lua, args, 1, 1..=14, |all| &mut all.precision)
    }),
    Field::function("encode_invalid_numbers", |lua, args| {
        switch(lua, args, |all| &mut all.encodes_invalid_numbers)
    }),
    Field::function("encode_keep_buffer", |lua, args| {
        switch(lua, args, |all| &mut all.keeps_buffer)
    }),
    Field::function("encode_sparse_array", |lua, args| {
        switch(lua, args, |all| &mut all.converts_sparse)?;
        integer(lua, args, 2, 0..=INT_MAX, |all| &mut all.sparse_ratio)?;
        integer(lua, args, 3, 0..=INT_MAX, |all| &mut all.sparse_safe)?;
        Ok(3)
    }),
]);

const INT_MAX: i64 = i32::MAX as i64;
const NUMBER_SIZE_MAX: usize = 1024;
/// The bytes that have a short escape, and what follows the backslash for each.
const ESCAPED: &[u8] = b"\"\\/\x08\x0c\n\r\t";
const ESCAPES: &[u8] = b"\"\\/bfnrt";

#[derive(Clone, Copy)]
struct Settings {
    decode_depth_max: i64,
    encode_depth_max: i64,
    precision: i64,
    encodes_invalid_numbers: bool,
    /// Has no effect.
    keeps_buffer: bool,
    converts_sparse: bool,
    sparse_ratio: i64,
    sparse_safe: i64,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            decode_depth_max: 1000,
            encode_depth_max: 1000,
            precision: 14,
            encodes_invalid_numbers: false,
            keeps_buffer: true,
            converts_sparse: false,
            sparse_ratio: 2,
            sparse_safe: 10,
        }
    }
}

type Setting<T> = fn(&mut Settings) -> &mut T;

fn integer(
    lua: &mut Lua,
    args: Args,
    n: usize,
    range: RangeInclusive<i64>,
    setting: Setting<i64>,
) -> Result<usize> {
    let old = *setting(lua.state());
    let new = lua.opt_int(args, n, old)?;
    if !range.contains(&new) {
        let (low, high) = range.into_inner();
        return Err(lua.arg_error(
            args,
            n,
            format_args!("expected integer between {low} and {high}"),
        ));
    }
    *setting(lua.state()) = new;
    lua.ret(new)
}

fn switch(lua: &mut Lua, args: Args, setting: Setting<bool>) -> Result<usize> {
    let on = match lua.arg(args, 1) {
        Value::Nil => *setting(lua.state()),
        Value::Bool(on) => on,
        Value::Str(text) if matches!(lua.bytes(text), b"on" | b"off") => lua.bytes(text) == b"on",
        _ => return Err(lua.arg_error(args, 1, "invalid option")),
    };
    *setting(lua.state()) = on;
    lua.ret(on)
}

fn only_argument(lua: &mut Lua, args: Args) -> Result<Value> {
    match args.len() {
        1 => Ok(lua.arg(args, 1)),
        _ => Err(lua.arg_error(args, 1, "expected 1 argument")),
    }
}

async fn encode(lua: &mut Lua, args: Args) -> Result<usize> {
    let root = only_argument(lua, args)?;
    let mut encoder = Encoder {
        settings: *lua.state(),
        lua,
        out: Vec::new(),
        open: Vec::new(),
    };
    encoder.value(root).await?;
    while let Some(entries) = encoder.open.last_mut() {
        encoder.lua.work(8).await?;
        let is_array = matches!(entries, Entries::Array(..));
        let Some((key, value)) = entries.next(encoder.lua)? else {
            encoder.open.pop();
            encoder.write(if is_array { b"]" } else { b"}" })?;
            continue;
        };
        if !matches!(encoder.out.last(), Some(b'[' | b'{')) {
            encoder.write(b",")?;
        }
        if !is_array {
            encoder.key(key).await?;
        }
        encoder.value(value).await?;
    }
    encoder.lua.ret_bytes(&encoder.out)
}

struct Encoder<'a> {
    lua: &'a mut Lua,
    settings: Settings,
    out: Vec<u8>,
    open: Vec<Entries>,
}

impl Encoder<'_> {
    fn write(&mut self, bytes: &[u8]) -> Result<()> {
        self.lua.write(&mut self.out, bytes)
    }

    fn refuse(&mut self, value: Value, reason: &str) -> Result<()> {
        let kind = value.type_name();
        Err(self
            .lua
            .error(format_args!("Cannot serialise {kind}: {reason}")))
    }

    async fn key(&mut self, key: Value) -> Result<()> {
        let quote: &[u8] = match key {
            Value::Str(_) => b"",
            Value::Int(_) | Value::Float(_) => b"\"",
            _ => return self.refuse(key, "table key must be a number or string"),
        };
        self.write(quote)?;
        self.value(key).await?;
        self.write(quote)?;
        self.write(b":")
    }

    /// Writes a value, or only the start of a table.
    async fn value(&mut self, value: Value) -> Result<()> {
        match value {
            Value::Nil | Value::Null => self.write(b"null"),
            Value::Bool(value) => self.write(if value { b"true" } else { b"false" }),
            Value::Int(x) if x.abs() < 10i64.pow(self.settings.precision as u32) => {
                self.lua.charge(16)?;
                self.write(x.to_string().as_bytes())
            }
            Value::Int(x) => self.float(x as f64),
            Value::Float(x) => self.float(x),
            Value::Str(text) => self.string(&self.lua.share(text)).await,
            Value::Table(table) => self.open_table(table).await,
            _ => self.refuse(value, "type not supported"),
        }
    }

    fn float(&mut self, x: f64) -> Result<()> {
        if !x.is_finite() && !self.settings.encodes_invalid_numbers {
            return self.refuse(x.into(), "must not be NaN or Inf");
        }
        self.lua.charge(FLOAT_TEXT_FUEL)?;
        let mut text = Vec::new();
        write_general(&mut text, x, self.settings.precision as usize);
        self.write(&text)
    }

    async fn string(&mut self, mut text: &[u8]) -> Result<()> {
        let needs_escape = |byte| matches!(byte, 0..0x20 | b'"' | b'\\' | b'/' | 0x7f);
        let hex = |digit: u8| b"0123456789abcdef"[usize::from(digit)];
        self.write(b"\"")?;
        loop {
            let (plain, rest) = self.lua.scan(text, needs_escape).await?;
            self.write(plain)?;
            let Some(byte) = rest.first() else {
                return self.write(b"\"");
            };
            match ESCAPED.iter().position(|escaped| escaped == byte) {
                Some(index) => self.write(&[b'\\', ESCAPES[index]])?,
                None => self.write(&[b'\\', b'u', b'0', b'0', hex(byte / 16), hex(byte % 16)])?,
            }
            text = &rest[1..];
        }
    }

    async fn open_table(&mut self, table: Table) -> Result<()> {
        let settings = self.settings;
        let depth = self.open.len() as i64 + 1;
        if depth > settings.encode_depth_max {
            return Err(self.lua.error(format_args!(
                "Cannot serialise, excessive nesting ({depth})"
            )));
        }
        let (count, highest) = shape(self.lua, table).await?;
        let length_max = match settings.sparse_ratio {
            0 => i64::MAX,
            ratio => settings.sparse_safe.max(count * ratio),
        };
        let (entries, bracket) = match highest {
            Some(length @ 1..) if length <= length_max => (Entries::Array(table, 1..=length), b"["),
            Some(1..) if !settings.converts_sparse => {
                return self.refuse(table.into(), "excessively sparse array");
            }
            _ => (Entries::Map(table, Value::Nil), b"{"),
        };
        self.lua.grow_buffer(&mut self.open, 1)?;
        self.open.push(entries);
        self.write(bracket)
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Token {
    Punctuation(u8),
    Scalar(Value),
    End,
    Invalid(&'static str),
}

struct Decoder<'a> {
    lua: &'a mut Lua,
    size: usize,
    rest: &'a [u8],
    token: Token,
    /// Where `token` starts, from 1.
    position: usize,
}

/// A table that is being decoded.
struct Partial {
    table: Table,
    closer: u8,
    count: i64,
}

async fn decode(lua: &mut Lua, args: Args) -> Result<usize> {
    only_argument(lua, args)?;
    let text = lua.check_bytes(args, 1)?;
    if matches!(*text, [0, _, ..] | [_, 0, ..]) {
        return Err(lua.error("JSON parser does not support UTF-16 or UTF-32"));
    }

    let mut decoder = Decoder {
        lua,
        size: text.len(),
        rest: &text,
        token: Token::End,
        position: 0,
    };

    let mut open = Vec::new();
    decoder.advance().await?;
    let root = decoder.value(&mut open)?;
    decoder.advance().await?;
    while let Some(partial) = open.last_mut() {
        if decoder.token == Token::Punctuation(partial.closer) {
            open.pop();
        } else {
            let table = partial.table;
            let key = decoder.key(partial).await?;
            let value = decoder.value(&mut open)?;
            decoder.lua.set(table, key, value)?;
        }
        decoder.advance().await?;
    }

    match decoder.token {
        Token::End => lua.ret(root),
        _ => Err(decoder.unexpected("the end")),
    }
}

impl Decoder<'_> {
    /// The value that the token starts. A table is still empty, and is added to `open`.
    fn value(&mut self, open: &mut Vec<Partial>) -> Result<Value> {
        let closer = match self.token {
            Token::Scalar(value) => return Ok(value),
            Token::Punctuation(b'[') => b']',
            Token::Punctuation(b'{') => b'}',
            _ => return Err(self.unexpected("value")),
        };
        let depth = open.len() as i64 + 1;
        let position = self.position;
        if depth > self.lua.state::<Settings>().decode_depth_max {
            return Err(self.lua.error(format_args!(
                "Found too many nested data structures ({depth}) at character {position}"
            )));
        }
        let table = self.lua.table(0)?;
        self.lua.grow_buffer(open, 1)?;
        open.push(Partial {
            table,
            closer,
            count: 0,
        });
        Ok(table.into())
    }

    /// Moves to the next value of a table, and returns its key.
    async fn key(&mut self, partial: &mut Partial) -> Result<Value> {
        let is_array = partial.closer == b']';
        partial.count += 1;
        match partial.count {
            1 => {}
            _ if is_array => self.skip(b',', "comma or array end").await?,
            _ => self.skip(b',', "comma or object end").await?,
        }
        if is_array {
            return Ok(partial.count.into());
        }
        let Token::Scalar(key @ Value::Str(_)) = self.token else {
            return Err(self.unexpected("object key string"));
        };
        self.advance().await?;
        self.skip(b':', "colon").await?;
        Ok(key)
    }

    async fn skip(&mut self, punctuation: u8, name: &str) -> Result<()> {
        if self.token != Token::Punctuation(punctuation) {
            return Err(self.unexpected(name));
        }
        self.advance().await
    }

    fn unexpected(&mut self, expected: &str) -> LuaError {
        let found = match self.token {
            Token::Punctuation(b'{') => "T_OBJ_BEGIN",
            Token::Punctuation(b'}') => "T_OBJ_END",
            Token::Punctuation(b'[') => "T_ARR_BEGIN",
            Token::Punctuation(b']') => "T_ARR_END",
            Token::Punctuation(b':') => "T_COLON",
            Token::Punctuation(_) => "T_COMMA",
            Token::Scalar(Value::Str(_)) => "T_STRING",
            Token::Scalar(Value::Bool(_)) => "T_BOOLEAN",
            Token::Scalar(Value::Null) => "T_NULL",
            Token::Scalar(_) => "T_NUMBER",
            Token::End => "T_END",
            Token::Invalid(reason) => reason,
        };
        let position = self.position;
        self.lua.error(format_args!(
            "Expected {expected} but found {found} at character {position}"
        ))
    }

    async fn advance(&mut self) -> Result<()> {
        self.lua.charge(6)?;
        (_, self.rest) = self
            .lua
            .scan(self.rest, |byte| !b" \t\n\r".contains(&byte))
            .await?;
        self.position = self.size - self.rest.len() + 1;
        let (token, size) = match *self.rest {
            [] | [0, ..] => (Token::End, 0),
            [byte @ (b'{' | b'}' | b'[' | b']' | b':' | b','), ..] => (Token::Punctuation(byte), 1),
            [b'"', ..] => (self.string().await?, 0),
            _ if self.rest.starts_with(b"true") => (Token::Scalar(true.into()), 4),
            _ if self.rest.starts_with(b"false") => (Token::Scalar(false.into()), 5),
            _ if self.rest.starts_with(b"null") => (Token::Scalar(Value::Null), 4),
            _ => self.number()?,
        };
        self.token = token;
        self.rest = &self.rest[size..];
        Ok(())
    }

    /// Like CJSON, accepts all that `tonumber` does, except for a leading point.
    fn number(&mut self) -> Result<(Token, usize)> {
        let in_number = |byte: &&u8| byte.is_ascii_alphanumeric() || b"+-.".contains(byte);
        let size = self
            .rest
            .iter()
            .take(NUMBER_SIZE_MAX)
            .take_while(in_number)
            .count();
        let text = &self.rest[..size];
        // Rounding more than 19 digits can take arbitrary precision.
        self.lua
            .charge(8 + size * if size > 19 { 100 } else { 1 })?;
        let token = match (self.rest[0], parse_number(text)) {
            (b'0'..=b'9' | b'+' | b'-', None) => Token::Invalid("invalid number"),
            (b'.', _) | (_, None) => Token::Invalid("invalid token"),
            (_, Some(number)) => Token::Scalar(number),
        };
        Ok((token, size))
    }

    async fn string(&mut self) -> Result<Token> {
        let mut out = Vec::new();
        let mut rest = &self.rest[1..];
        let reason = loop {
            let plain;
            (plain, rest) = self
                .lua
                .scan(rest, |byte| b"\"\\\0".contains(&byte))
                .await?;
            self.lua.write(&mut out, plain)?;

            let (character, size) = match rest {
                [b'"', tail @ ..] => {
                    self.rest = tail;
                    return self.lua.string(&out).map(Token::Scalar);
                }
                [b'\\', b'u', ..] => match unicode_escape(rest) {
                    Some(character) => (character, 6 * character.len_utf16()),
                    None => break "invalid unicode escape code",
                },
                [b'\\', ..] => match ESCAPES.iter().position(|name| rest.get(1) == Some(name)) {
                    Some(index) => (ESCAPED[index].into(), 2),
                    None => break "invalid escape code",
                },
                _ => break "unexpected end of string",
            };

            self.lua.charge(size)?;
            self.lua
                .write(&mut out, character.encode_utf8(&mut [0; 4]).as_bytes())?;
            rest = &rest[size..];
        };

        self.position = self.size - rest.len() + 1;
        Ok(Token::Invalid(reason))
    }
}

/// Decodes the `\uXXXX`, or the surrogate pair, with which `text` starts.
fn unicode_escape(text: &[u8]) -> Option<char> {
    let units = text.as_chunks::<6>().0.iter().map_while(|escape| {
        let mut digits = escape.strip_prefix(b"\\u")?.iter();
        digits.try_fold(0, |unit, digit| {
            Some(unit << 4 | char::from(*digit).to_digit(16)? as u16)
        })
    });
    char::decode_utf16(units).next()?.ok()
}
