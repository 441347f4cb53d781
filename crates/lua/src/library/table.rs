//! The `table` library (manual, 5.5), and traversal for the encoders.

use alloc::{boxed::Box, vec::Vec};
use core::ops::RangeInclusive;

use crate::{Args, Field, Library, Lua, Result, Table, Value};

pub(super) static LIBRARY: Library = Library(&[
    Field::future("concat", |lua, args| Box::pin(concat(lua, args))),
    Field::future("foreach", |lua, args| Box::pin(foreach(lua, args, false))),
    Field::future("foreachi", |lua, args| Box::pin(foreach(lua, args, true))),
    Field::function("getn", |lua, args| {
        list(lua, args).and_then(|(_, length)| lua.ret(length))
    }),
    Field::future("insert", |lua, args| Box::pin(insert(lua, args))),
    Field::future("maxn", |lua, args| Box::pin(maxn(lua, args))),
    Field::future("remove", |lua, args| Box::pin(remove(lua, args))),
    Field::future("sort", |lua, args| Box::pin(sort(lua, args))),
]);

/// A traversal of a table.
pub(super) enum Entries {
    /// The indices that are left, whether they have a value or not.
    Array(Table, RangeInclusive<i64>),
    /// The entries after a key.
    Map(Table, Value),
}

impl Entries {
    pub(super) fn next(&mut self, lua: &mut Lua) -> Result<Option<(Value, Value)>> {
        match self {
            Self::Array(table, indices) => match indices.next() {
                Some(index) => Ok(Some((index.into(), lua.get(*table, index)?))),
                None => Ok(None),
            },
            Self::Map(table, key) => Ok(lua.next(*table, *key)?.inspect(|entry| *key = entry.0)),
        }
    }
}

/// The number of entries, and the highest key if all keys are positive integers.
pub(super) async fn shape(lua: &mut Lua, table: Table) -> Result<(i64, Option<i64>)> {
    let mut entries = Entries::Map(table, Value::Nil);
    let mut count = 0;
    let mut highest = Some(0);
    while let Some((key, _)) = entries.next(lua)? {
        lua.work(2).await?;
        count += 1;
        highest = match key {
            Value::Int(index @ 1..) => highest.map(|highest| index.max(highest)),
            _ => None,
        };
    }
    Ok((count, highest))
}

/// The first argument and its length.
fn list(lua: &mut Lua, args: Args) -> Result<(Table, i64)> {
    let table = lua.check_table(args, 1)?;
    Ok((table, lua.length(table)? as i64))
}

async fn concat(lua: &mut Lua, args: Args) -> Result<usize> {
    let (table, length) = list(lua, args)?;
    let separator = match lua.arg(args, 2) {
        Value::Nil => None,
        _ => Some(lua.check_bytes(args, 2)?),
    };
    let first = lua.opt_int(args, 3, 1)?;
    let last = lua.opt_int(args, 4, length)?;
    let mut out = Vec::new();
    for index in first..=last {
        lua.work(4).await?;
        let value = lua.get(table, index)?;
        let Some(text) = lua.to_str(value)? else {
            let kind = value.type_name();
            return Err(lua.error(format_args!(
                "invalid value ({kind}) at index {index} in table for 'concat'"
            )));
        };
        lua.write(&mut out, &lua.share(text))?;
        if index < last {
            lua.write(&mut out, separator.as_deref().unwrap_or_default())?;
        }
    }
    lua.ret_bytes(&out)
}

async fn foreach(lua: &mut Lua, args: Args, by_index: bool) -> Result<usize> {
    let (table, length) = list(lua, args)?;
    let function = lua.check_function(args, 2)?;
    let mut entries = if by_index {
        Entries::Array(table, 1..=length)
    } else {
        Entries::Map(table, Value::Nil)
    };
    while let Some((key, value)) = entries.next(lua)? {
        lua.work(2).await?;
        // The function may remove the entry, and the traversal still needs its key.
        lua.push(key)?;
        let result = lua.call(function, &[key, value]).await?;
        if !result.is_nil() {
            return lua.ret(result);
        }
        lua.pop();
    }
    Ok(0)
}

async fn maxn(lua: &mut Lua, args: Args) -> Result<usize> {
    let mut entries = Entries::Map(lua.check_table(args, 1)?, Value::Nil);
    let mut highest = 0.0;
    while let Some((key, _)) = entries.next(lua)? {
        lua.work(2).await?;
        highest = key.as_f64().filter(|key| *key > highest).unwrap_or(highest);
    }
    lua.ret(highest)
}

/// Sets `to[index + shift]` to `from[index]`.
async fn copy(
    lua: &mut Lua,
    from: Table,
    to: Table,
    indices: impl Iterator<Item = i64>,
    shift: i64,
) -> Result<()> {
    for index in indices {
        lua.work(1).await?;
        let value = lua.get(from, index)?;
        lua.set(to, index + shift, value)?;
    }
    Ok(())
}

async fn insert(lua: &mut Lua, args: Args) -> Result<usize> {
    let (table, length) = list(lua, args)?;
    let position = match args.len() {
        2 => length + 1,
        3 => lua.check_int(args, 2)?,
        _ => return Err(lua.error("wrong number of arguments to 'insert'")),
    };
    copy(lua, table, table, (position..=length).rev(), 1).await?;
    lua.set(table, position, lua.arg(args, args.len()))?;
    Ok(0)
}

async fn remove(lua: &mut Lua, args: Args) -> Result<usize> {
    let (table, length) = list(lua, args)?;
    let position = lua.opt_int(args, 2, length)?;
    if !(1..=length).contains(&position) {
        return Ok(0);
    }
    let removed = lua.get(table, position)?;
    copy(lua, table, table, position + 1..=length, -1).await?;
    lua.set(table, length, Value::Nil)?;
    lua.ret(removed)
}

/// A bottom-up merge sort: it ends after n log n comparisons whatever they answer, and the table
/// keeps all its values if one of them fails.
async fn sort(lua: &mut Lua, args: Args) -> Result<usize> {
    let (table, length) = list(lua, args)?;
    let order = match lua.arg(args, 2) {
        Value::Nil => None,
        _ => Some(lua.check_function(args, 2)?),
    };

    let merged = lua.table(length as usize)?;
    lua.push(merged)?;
    let mut width = 1;
    while width < length {
        for start in (1..=length).step_by(2 * width as usize) {
            let [middle, end] = [1, 2].map(|runs| (start + runs * width).min(length + 1));
            let mut left = start;
            let mut right = middle;
            for index in start..end {
                lua.work(4).await?;
                let right_is_next = if left < middle && right < end {
                    let a = lua.get(table, right)?;
                    let b = lua.get(table, left)?;
                    match order {
                        Some(order) => lua.call(order, &[a, b]).await?.is_true(),
                        None => lua.less_than(a, b).await?,
                    }
                } else {
                    left == middle
                };

                let next = if right_is_next { &mut right } else { &mut left };
                let value = lua.get(table, *next)?;
                lua.set(merged, index, value)?;
                *next += 1;
            }
        }

        copy(lua, merged, table, 1..=length, 0).await?;
        width *= 2;
    }
    Ok(0)
}
