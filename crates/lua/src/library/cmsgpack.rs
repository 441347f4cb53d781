//! The `cmsgpack` library: MessagePack without `bin` and `ext`.

use alloc::{boxed::Box, vec::Vec};

use super::table::{Entries, shape};
use crate::{Args, Field, LUA_RESULTS_MAX, Library, Lua, Result, Table, Value};

pub(super) static LIBRARY: Library = Library(&[
    Field::future("pack", |lua, args| Box::pin(pack(lua, args))),
    Field::future("unpack", |lua, args| Box::pin(unpack(lua, args, 0, 0))),
    Field::future("unpack_one", |lua, args| Box::pin(unpack_one(lua, args))),
    Field::future("unpack_limit", |lua, args| {
        Box::pin(unpack_limit(lua, args))
    }),
]);

/// Deeper tables are packed as nil, which ends cycles.
const PACK_DEPTH_MAX: usize = 16;

async fn pack(lua: &mut Lua, args: Args) -> Result<usize> {
    if args.is_empty() {
        return Err(lua.arg_error(args, 0, "MessagePack pack needs input."));
    }

    let mut out = Vec::new();
    let mut positions = 1..=args.len();
    // The tables being packed, each with the value that follows the current key.
    let mut open: Vec<(Entries, Option<Value>)> = Vec::new();
    loop {
        lua.work(8).await?;
        let next = match open.last_mut() {
            None => positions.next().map(|n| lua.arg(args, n)),
            Some((_, pending @ Some(_))) => pending.take(),
            Some((entries @ Entries::Array(..), _)) => entries.next(lua)?.map(|entry| entry.1),
            Some((entries, pending)) => entries.next(lua)?.map(|(key, value)| {
                *pending = Some(value);
                key
            }),
        };

        match next {
            Some(Value::Table(table)) if open.len() < PACK_DEPTH_MAX => {
                let (count, highest) = shape(lua, table).await?;
                let (entries, short, long) = if highest == Some(count) {
                    (Entries::Array(table, 1..=count), 0x90, 0xdc)
                } else {
                    (Entries::Map(table, Value::Nil), 0x80, 0xde)
                };
                match count {
                    ..16 => lua.write(&mut out, &[short | count as u8])?,
                    16..=0xffff => write_tagged(lua, &mut out, long, count, 2)?,
                    _ => write_tagged(lua, &mut out, long + 1, count, 4)?,
                }
                open.push((entries, None));
            }
            Some(value) => write_scalar(lua, &mut out, value)?,
            None if open.pop().is_some() => {}
            None => return lua.ret_bytes(&out),
        }
    }
}

fn write_scalar(lua: &mut Lua, out: &mut Vec<u8>, value: Value) -> Result<()> {
    match value {
        Value::Bool(value) => lua.write(out, &[0xc2 + u8::from(value)]),
        Value::Int(value) => write_integer(lua, out, value),
        Value::Float(x) if x as i64 as f64 == x && x < i64::MAX as f64 => {
            write_integer(lua, out, x as i64)
        }
        Value::Float(x) if f64::from(x as f32) == x => {
            write_tagged(lua, out, 0xca, (x as f32).to_bits().into(), 4)
        }
        Value::Float(x) => write_tagged(lua, out, 0xcb, x.to_bits() as i64, 8),
        Value::Str(text) => {
            match lua.bytes(text).len() as i64 {
                size @ ..32 => lua.write(out, &[0xa0 | size as u8])?,
                size => write_shortest(lua, out, 0xd9, size)?,
            }
            lua.write(out, &lua.share(text))
        }
        _ => lua.write(out, &[0xc0]),
    }
}

fn write_integer(lua: &mut Lua, out: &mut Vec<u8>, value: i64) -> Result<()> {
    match value {
        ..-32 => write_shortest(lua, out, 0xd0, value),
        -32..128 => lua.write(out, &[value as u8]),
        _ => write_shortest(lua, out, 0xcc, value),
    }
}

/// Writes `value` in 1, 2, 4 or 8 bytes, for which the tags count up from `first_tag`.
fn write_shortest(lua: &mut Lua, out: &mut Vec<u8>, first_tag: u8, value: i64) -> Result<()> {
    let bits = if value < 0 {
        65 - value.leading_ones()
    } else {
        64 - value.leading_zeros()
    };
    let size = bits.div_ceil(8).next_power_of_two() as usize;
    write_tagged(lua, out, first_tag + size.ilog2() as u8, value, size)
}

fn write_tagged(lua: &mut Lua, out: &mut Vec<u8>, tag: u8, bits: i64, size: usize) -> Result<()> {
    lua.write(out, &[tag])?;
    lua.write(out, &bits.to_be_bytes()[8 - size..])
}

async fn unpack_one(lua: &mut Lua, args: Args) -> Result<usize> {
    let offset = lua.opt_int(args, 2, 0)?;
    unpack(lua, args, 1, offset).await
}

async fn unpack_limit(lua: &mut Lua, args: Args) -> Result<usize> {
    let limit = lua.check_int(args, 2)?;
    let offset = lua.opt_int(args, 3, 0)?;
    unpack(lua, args, limit, offset).await
}

/// Returns the next offset (-1 at the end) and the values; with no limit and no offset, just all values.
async fn unpack(lua: &mut Lua, args: Args, limit: i64, offset: i64) -> Result<usize> {
    let data = lua.check_bytes(args, 1)?;
    let size = data.len();
    let all = limit == 0 && offset == 0;
    if limit < 0 || offset < 0 {
        return Err(lua.error(format_args!(
            "Invalid request to unpack with offset of {offset} and limit of {limit}."
        )));
    }
    let Some(mut rest) = data.get(offset as usize..) else {
        return Err(lua.error(format_args!(
            "Start offset {offset} greater than input length {size}."
        )));
    };

    let mut values = Vec::new();
    while !rest.is_empty() && (all || values.len() < limit as usize) {
        if values.len() == LUA_RESULTS_MAX {
            return Err(lua.error("stack overflow (too many results)"));
        }
        lua.grow_buffer(&mut values, 1)?;
        values.push(read_value(lua, &mut rest).await?);
    }

    if !all {
        lua.push(if rest.is_empty() {
            -1
        } else {
            (size - rest.len()) as i64
        })?;
    }
    values.iter().try_for_each(|value| lua.push(*value))?;
    Ok(values.len() + usize::from(!all))
}

/// A table that is being unpacked.
struct Partial {
    table: Table,
    is_map: bool,
    count: i64,
    filled: i64,
    key: Option<Value>,
}

async fn read_value(lua: &mut Lua, input: &mut &[u8]) -> Result<Value> {
    let mut open: Vec<Partial> = Vec::new();
    loop {
        lua.work(8).await?;
        let value = match open.pop_if(|partial| partial.filled == partial.count) {
            Some(complete) => complete.table.into(),
            None => match read_header(lua, input)? {
                (tag @ (0x80..=0x9f | 0xdc..=0xdf), count) => {
                    let is_map = matches!(tag, 0x80..=0x8f | 0xde..);
                    let table = lua.table(0)?;
                    lua.grow_buffer(&mut open, 1)?;
                    open.push(Partial {
                        table,
                        is_map,
                        count,
                        filled: 0,
                        key: None,
                    });
                    continue;
                }
                (0xa0..=0xbf | 0xd9..=0xdb, size) => {
                    let text = take(lua, input, size as usize)?;
                    lua.string(text)?
                }
                (0xc0, _) => Value::Nil,
                (tag @ (0xc2 | 0xc3), _) => (tag == 0xc3).into(),
                (0xca, bits) => f64::from(f32::from_bits(bits as u32)).into(),
                (0xcb, bits) => f64::from_bits(bits as u64).into(),
                (_, integer) => integer.into(),
            },
        };

        match open.last_mut() {
            None => return Ok(value),
            Some(map) if map.is_map && map.key.is_none() => map.key = Some(value),
            Some(partial) => {
                partial.filled += 1;
                let key = partial.key.take().unwrap_or(partial.filled.into());
                lua.set(partial.table, key, value)?;
            }
        }
    }
}

/// A tag, and the number that is in it or follows it.
fn read_header(lua: &mut Lua, input: &mut &[u8]) -> Result<(u8, i64)> {
    let tag = take(lua, input, 1)?[0];
    let size = match tag {
        ..=0x7f | 0xc0 | 0xc2 | 0xc3 | 0xe0.. => return Ok((tag, (tag as i8).into())),
        0x80..=0x9f => return Ok((tag, (tag % 16).into())),
        0xa0..=0xbf => return Ok((tag, (tag % 32).into())),
        0xca..=0xd3 => 1 << (tag % 4),
        0xd9..=0xdb => 1 << (tag - 0xd9),
        0xdc..=0xdf => 2 << (tag % 2),
        _ => return Err(lua.error("Bad data format in input.")),
    };
    let bytes = take(lua, input, size)?;
    let sign = -i64::from(matches!((tag, bytes[0]), (0xd0..=0xd3, 0x80..)));
    Ok((
        tag,
        bytes
            .iter()
            .fold(sign, |bits, byte| bits << 8 | i64::from(*byte)),
    ))
}

fn take<'a>(lua: &mut Lua, input: &mut &'a [u8], size: usize) -> Result<&'a [u8]> {
    input
        .split_off(..size)
        .ok_or_else(|| lua.error("Missing bytes in input."))
}
