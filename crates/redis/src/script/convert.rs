//! Converts between replies and Lua values.
//!
//! See "Data type conversion" in the Redis Lua API reference.

use super::library::LibraryState;
use crate::STORE_REPLY_BYTES_MAX;
use crate::arguments::Arguments;
use crate::number::{float, integer};
use crate::resp::{RespVersion, RespWriter, head};
use alloc::string::String;
use alloc::vec::Vec;
use rayos_lua::{FLOAT_TEXT_FUEL, Lua, Result, Table, Value};

const DEPTH_MAX: usize = 100;
const LINE_BYTES_MAX: usize = 1024;
/// The fuel for encoding or decoding one element of a reply.
const ELEMENT_FUEL: usize = 8;

/// Makes `text` fit for a status or an error, which end at a line break.
pub(super) fn one_line(text: &[u8]) -> String {
    String::from_utf8_lossy(&text[..text.len().min(LINE_BYTES_MAX)]).replace(['\r', '\n'], " ")
}

pub(super) fn list(lua: &mut Lua, args: Arguments<'_>) -> Result<Value> {
    let table = lua.table(args.len())?;
    for (arg, index) in args.zip(1_i64..) {
        let value = lua.string(arg)?;
        lua.set(table, index, value)?;
    }
    Ok(table.into())
}

/// Makes a table with one field, such as `{ok = "PONG"}`.
pub(super) fn tagged(lua: &mut Lua, tag: &str, value: Value) -> Result<Value> {
    let table = lua.table(0)?;
    lua.set_field(table, tag, value)?;
    Ok(table.into())
}

/// Decodes the reply at the front of `bytes`. It comes from one of our commands, so it is well-formed and shallow.
pub(super) fn from_reply(lua: &mut Lua, bytes: &mut &[u8]) -> Result<Value> {
    lua.charge(ELEMENT_FUEL)?;
    let Some((kind, count, rest)) = head(bytes) else {
        return Ok(Value::Nil);
    };
    let first = bytes[0];
    let line = &bytes[1..bytes.len() - rest.len() - 2];
    *bytes = rest;

    let (tag, value) = match first {
        b':' => return Ok(integer(line).unwrap_or(0).into()),
        b'_' => return Ok(Value::Nil),
        b'+' => ("ok", lua.string(line)?),
        b'-' => ("err", lua.string(line)?),
        b',' => ("double", float(line).unwrap_or(f64::NAN).into()),
        _ if kind == b'_' => return Ok(false.into()),
        b'$' => {
            *bytes = &rest[count + 2..];
            return lua.string(&rest[..count]);
        }
        _ => {
            let table = lua.table(if kind == b'*' { count } else { 0 })?;
            for index in 1..=count {
                let (key, value) = match (kind, from_reply(lua, bytes)?) {
                    (b'%', key) => (key, from_reply(lua, bytes)?),
                    (b'~', key) => (key, true.into()),
                    (_, value) => (index.into(), value),
                };
                lua.set(table, key, value)?;
            }
            match kind {
                b'%' => ("map", table.into()),
                b'~' => ("set", table.into()),
                _ => return Ok(table.into()),
            }
        }
    };
    tagged(lua, tag, value)
}

/// What remains to be encoded of a table.
#[derive(Clone, Copy)]
enum Elements {
    /// The table and the last index visited.
    Array(Table, i64),
    /// The table and the last key visited.
    Set(Table, Value),
    /// Like `Set`, with the value of that key if it is due.
    Map(Table, Value, Option<Value>),
}

impl Elements {
    fn next(&mut self, lua: &mut Lua) -> Result<Option<Value>> {
        Ok(match self {
            Self::Array(table, index) => {
                *index += 1;
                Some(lua.get(*table, *index)?).filter(|it| !it.is_nil())
            }
            Self::Set(table, key) => lua
                .next(*table, *key)?
                .map(|it| it.0)
                .inspect(|it| *key = *it),
            Self::Map(_, _, due @ Some(_)) => due.take(),
            Self::Map(table, key, due) => lua.next(*table, *key)?.map(|pair| {
                *key = pair.0;
                *due = Some(pair.1);
                pair.0
            }),
        })
    }
}

/// Encodes a script's result. Tables may be cyclic or share parts, so this neither recurses nor runs without pause.
pub(super) async fn to_reply(
    lua: &mut Lua,
    result: Value,
    protocol: RespVersion,
) -> Result<Vec<u8>> {
    let mut out = Vec::new();
    let mut open = Vec::new();
    let mut next = Some(result);
    let mut reply = RespWriter::new(protocol, Some(&mut out));

    loop {
        lua.charge(ELEMENT_FUEL)?;
        match next {
            None => drop(open.pop()),
            Some(Value::Table(_)) if open.len() == DEPTH_MAX => {
                reply.error(&"ERR reached lua stack limit")
            }
            Some(value) => {
                if let Some(elements) = write_scalar(lua, value, protocol, &mut reply)? {
                    let mut counted = elements;
                    let mut count = 0;
                    while counted.next(lua)?.is_some() {
                        count += 1;
                        lua.pause().await;
                    }

                    match elements {
                        Elements::Array(..) => reply.begin_array(count),
                        Elements::Set(..) => reply.begin_set(count),
                        Elements::Map(..) => reply.begin_map(count / 2),
                    }
                    open.push(elements);
                }
            }
        }

        if reply.weight() > STORE_REPLY_BYTES_MAX {
            return Err(lua.error("the reply is too long"));
        }
        let Some(elements) = open.last_mut() else {
            return Ok(out);
        };
        next = elements.next(lua)?;
        lua.pause().await;
    }
}

/// Writes `value`, or returns its elements if it is an aggregate.
fn write_scalar(
    lua: &mut Lua,
    value: Value,
    protocol: RespVersion,
    reply: &mut RespWriter<'_>,
) -> Result<Option<Elements>> {
    match value {
        Value::Int(number) => reply.integer(number),
        // Redis casts in C, where x86 turns all that does not fit into the lowest integer.
        Value::Float(number) if number < i64::MAX as f64 => reply.integer(number as i64),
        Value::Float(_) => reply.integer(i64::MIN),
        Value::Str(text) => {
            lua.charge_bytes(lua.bytes(text).len())?;
            reply.bulk(lua.bytes(text));
        }
        Value::Bool(is_true) => match (lua.state::<LibraryState>().protocol, protocol) {
            (RespVersion::Resp2, _) if !is_true => reply.null(),
            (RespVersion::Resp3, RespVersion::Resp3) => {
                reply.write(&[if is_true { b"#t\r\n" } else { b"#f\r\n" }])
            }
            _ => reply.boolean(is_true),
        },
        Value::Table(table) => {
            for tag in ["err", "ok", "double", "big_number", "map", "set"] {
                match (tag, lua.get_field(table, tag)?) {
                    ("err" | "ok" | "big_number", Value::Str(text)) => {
                        let line = one_line(lua.bytes(text));
                        lua.charge(line.len())?;
                        match (tag, protocol) {
                            ("err", _) => reply.error(&line),
                            ("ok", _) => reply.status(&line),
                            (_, RespVersion::Resp2) => reply.bulk(line.as_bytes()),
                            (_, RespVersion::Resp3) => {
                                reply.write(&[b"(", line.as_bytes(), b"\r\n"])
                            }
                        }
                    }
                    ("double", number @ (Value::Int(_) | Value::Float(_))) => {
                        lua.charge(FLOAT_TEXT_FUEL)?;
                        reply.double(number.as_f64().unwrap_or_default());
                    }
                    ("map", Value::Table(map)) => {
                        return Ok(Some(Elements::Map(map, Value::Nil, None)));
                    }
                    ("set", Value::Table(set)) => return Ok(Some(Elements::Set(set, Value::Nil))),
                    _ => continue,
                }
                return Ok(None);
            }

            return Ok(Some(Elements::Array(table, 0)));
        }
        _ => reply.null(),
    }
    Ok(None)
}
