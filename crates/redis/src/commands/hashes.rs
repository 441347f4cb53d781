//! Commands on hashes.

use super::change_each;
use super::scan::{Scan, reply_random};
use super::strings::{OVERFLOW, add_floats};
use super::{KEY, RedisCommand, grow, len, read, write};
use crate::arguments::Arguments;
use crate::error::{RedisError, RedisResult};
use crate::notify::EventClass;
use crate::number::{float, integer};
use crate::resp::RespWriter;
use crate::state::value::Hash;
use crate::state::{ReadContext, WriteContext};
use alloc::boxed::Box;

pub(crate) const COMMANDS: &[RedisCommand] = &[
    grow("hset", -4, KEY, |to, args, reply| {
        let added = set(to, args, "hset")?;
        reply.unsigned_integer(added);
        Ok(())
    }),
    grow("hmset", -4, KEY, |to, args, reply| {
        set(to, args, "hmset")?;
        reply.ok();
        Ok(())
    }),
    grow("hsetnx", 4, KEY, set_new),
    read("hget", 3, KEY, get),
    read("hmget", -3, KEY, get_many),
    read("hgetall", 2, KEY, get_all).note("fields come in another order"),
    read("hkeys", 2, KEY, with!(list, false)),
    read("hvals", 2, KEY, with!(list, true)),
    read("hlen", 2, KEY, len::<Hash>),
    read("hexists", 3, KEY, exists),
    read("hstrlen", 3, KEY, value_length),
    write("hdel", -3, KEY, |to, args, reply| {
        change_each::<Hash>(to, args, reply, (EventClass::Hash, "hdel"), |hash, it| {
            hash.remove(it).is_some()
        })
    }),
    grow("hincrby", 4, KEY, add),
    grow("hincrbyfloat", 4, KEY, add_float),
    read("hrandfield", -2, KEY, random).visits(),
    read("hscan", -3, KEY, scan),
];

fn set(to: &mut WriteContext, args: Arguments, name: &'static str) -> RedisResult<usize> {
    if !args.len().is_multiple_of(2) {
        return Err(RedisError::Arity(name));
    }
    to.change(args.at(1), |hash: &mut Hash| {
        let before = hash.len();
        let mut pairs = args.after(2);
        while let (Some(field), Some(value)) = (pairs.next(), pairs.next()) {
            hash.insert(field, value.into());
        }
        Ok(hash.len() - before)
    })
    .inspect(|_| to.notify(EventClass::Hash, "hset", args.at(1)))
}

fn set_new(to: &mut WriteContext, args: Arguments, reply: &mut RespWriter) -> RedisResult {
    let is_new = value(&to.as_read(), args)?.is_none();
    if is_new {
        put(to, args, args.at(3).into(), "hset")?;
    }
    reply.boolean(is_new);
    Ok(())
}

/// The value of the field that the command names.
fn value<'a>(from: &ReadContext<'a>, args: Arguments) -> RedisResult<Option<&'a [u8]>> {
    let hash = from.get::<Hash>(args.at(1))?;
    Ok(hash
        .and_then(|hash| hash.get(args.at(2)))
        .map(|value| &**value))
}

fn put(to: &mut WriteContext, args: Arguments, value: Box<[u8]>, event: &str) -> RedisResult {
    let insert = |hash: &mut Hash| Ok(hash.insert(args.at(2), value));
    to.change(args.at(1), insert)?;
    to.notify(EventClass::Hash, event, args.at(1));
    Ok(())
}

fn get(from: &ReadContext, args: Arguments, reply: &mut RespWriter) -> RedisResult {
    reply.bulk_or_null(value(from, args)?);
    Ok(())
}

fn exists(from: &ReadContext, args: Arguments, reply: &mut RespWriter) -> RedisResult {
    reply.boolean(value(from, args)?.is_some());
    Ok(())
}

fn value_length(from: &ReadContext, args: Arguments, reply: &mut RespWriter) -> RedisResult {
    reply.unsigned_integer(value(from, args)?.map_or(0, <[u8]>::len));
    Ok(())
}

fn get_many(from: &ReadContext, args: Arguments, reply: &mut RespWriter) -> RedisResult {
    let hash = from.get::<Hash>(args.at(1))?;
    reply.begin_array(args.len() - 2);
    for field in args.after(2) {
        let value = hash.and_then(|hash| hash.get(field));
        reply.bulk_or_null(value.map(|value| &**value));
    }
    Ok(())
}

fn get_all(from: &ReadContext, args: Arguments, reply: &mut RespWriter) -> RedisResult {
    let hash = from.get::<Hash>(args.at(1))?;
    reply.begin_map(hash.map_or(0, Hash::len));
    for (field, value) in hash.into_iter().flat_map(Hash::iter) {
        reply.bulk(field);
        reply.bulk(value);
    }
    Ok(())
}

fn list(from: &ReadContext, args: Arguments, reply: &mut RespWriter, values: bool) -> RedisResult {
    let hash = from.get::<Hash>(args.at(1))?;
    reply.begin_array(hash.map_or(0, Hash::len));
    for (field, value) in hash.into_iter().flat_map(Hash::iter) {
        reply.bulk(if values { value } else { field });
    }
    Ok(())
}

fn add(to: &mut WriteContext, args: Arguments, reply: &mut RespWriter) -> RedisResult {
    let amount = integer(args.at(3))?;
    let old = value(&to.as_read(), args)?.map_or(Ok(0), integer);
    let old = old.map_err(|_| RedisError::Other("ERR hash value is not an integer"))?;
    let sum = old.checked_add(amount).ok_or(OVERFLOW)?;
    let text = alloc::format!("{sum}").into_bytes();
    put(to, args, text.into(), "hincrby")?;
    reply.integer(sum);
    Ok(())
}

fn add_float(to: &mut WriteContext, args: Arguments, reply: &mut RespWriter) -> RedisResult {
    let is_infinite = float(args.at(3))?.is_infinite();
    let sum = value(&to.as_read(), args).and_then(|old| {
        let not_float = RedisError::Other("ERR hash value is not a float");
        add_floats(to.budget, old.unwrap_or(b"0"), args.at(3), not_float)
    });
    let sum = sum.map_err(|error| {
        if is_infinite {
            RedisError::Other("ERR value is NaN or Infinity")
        } else {
            error
        }
    })?;
    reply.bulk(&sum);
    put(to, args, sum.into(), "hincrbyfloat")
}

fn random(from: &ReadContext, args: Arguments, reply: &mut RespWriter) -> RedisResult {
    let hash = from.get::<Hash>(args.at(1))?;
    reply_random(hash, from, args, reply, "withvalues", |reply, value| {
        reply.bulk(value)
    })
}

fn scan(from: &ReadContext, args: Arguments, reply: &mut RespWriter) -> RedisResult {
    let table = from.get::<Hash>(args.at(1))?;
    let scan = Scan::parse(args.after(2), table.is_none(), false)?;
    scan.run(from, table, reply, |field, value, reply| {
        reply.bulk(field);
        reply.bulk(value);
        2
    })
}
