//! Commands on strings, including numeric ones.

use super::expiry::{ExpiryUnit, MILLISECONDS, SECONDS};
use super::{ALL_KEYS, KEY, KeySpec, RedisCommand, grow, is, read, write};
use crate::arguments::Arguments;
use crate::entry::{BYTE_WORK, WorkBudget};
use crate::error::{RedisError, RedisResult};
use crate::notify::EventClass;
use crate::number::{ShortestFloat, float, integer, span};
use crate::resp::RespWriter;
use crate::state::value::{Item, StringValue, ValueVariant};
use crate::state::{ReadContext, WriteContext};
use crate::{STORE_STRING_BYTES_MAX, decimal};
use alloc::vec::Vec;

pub(crate) const OVERFLOW: RedisError =
    RedisError::Other("ERR increment or decrement would overflow");
const PAIRS: KeySpec = KeySpec::At(1, -1, 2);

pub(crate) const COMMANDS: &[RedisCommand] = &[
    read("get", 2, KEY, get),
    grow("set", -3, KEY, set),
    grow("setnx", 3, KEY, set_many_new),
    grow("setex", 4, KEY, with!(set_expiring, "setex", SECONDS)),
    grow("psetex", 4, KEY, |to, args, reply| {
        set_expiring(to, args, reply, "psetex", MILLISECONDS)
    }),
    grow("getset", 3, KEY, get_set),
    write("getdel", 2, KEY, get_delete),
    write("getex", -2, KEY, get_expiring),
    read("mget", -2, ALL_KEYS, get_many),
    grow("mset", -3, PAIRS, set_many),
    grow("msetnx", -3, PAIRS, set_many_new),
    grow("append", 3, KEY, append),
    read("strlen", 2, KEY, length),
    read("getrange", 4, KEY, range),
    read("substr", 4, KEY, range),
    grow("setrange", 4, KEY, set_range),
    grow("incr", 2, KEY, with!(add, 1)),
    grow("decr", 2, KEY, with!(add, -1)),
    grow("incrby", 3, KEY, |to, args, reply| {
        add(to, args, reply, integer(args.at(2))?)
    }),
    grow("decrby", 3, KEY, |to, args, reply| {
        let amount = integer(args.at(2))?.checked_neg();
        add(
            to,
            args,
            reply,
            amount.ok_or(RedisError::Other("ERR decrement would overflow"))?,
        )
    }),
    grow("incrbyfloat", 3, KEY, add_float)
        .note("adds decimal numbers exactly, where Redis rounds to 17 digits"),
    read("lcs", -3, super::TWO_KEYS, super::lcs::lcs)
        .since(6)
        .note("the product of the two lengths is at most 33,554,432"),
];

fn get(from: &ReadContext, args: Arguments, reply: &mut RespWriter) -> RedisResult {
    reply.bulk_or_null(from.get::<StringValue>(args.at(1))?.map(StringValue::get));
    Ok(())
}

struct SetOptions {
    /// `Some(true)` for `XX`, `Some(false)` for `NX`.
    must_exist: Option<bool>,
    /// The new expiry time, or `None` to keep the current one.
    expires: Option<u64>,
    returns_old: bool,
}

impl SetOptions {
    fn parse(mut args: Arguments, now: u64) -> RedisResult<Self> {
        let mut options = Self {
            must_exist: None,
            expires: Some(Item::NEVER),
            returns_old: false,
        };
        while let Some(arg) = args.next() {
            let has_expiry = options.expires != Some(Item::NEVER);
            if is(arg, "nx") && options.must_exist != Some(true) {
                options.must_exist = Some(false);
            } else if is(arg, "xx") && options.must_exist != Some(false) {
                options.must_exist = Some(true);
            } else if is(arg, "get") {
                options.returns_old = true;
            } else if is(arg, "keepttl") && !has_expiry {
                options.expires = None;
            } else if let Some(unit) = ExpiryUnit::from_option(arg).filter(|_| !has_expiry) {
                let value = args.next().ok_or(RedisError::Syntax)?;
                options.expires = Some(unit.parse_expiry(value, now, "set")?);
            } else {
                return Err(RedisError::Syntax);
            }
        }
        Ok(options)
    }
}

fn set(to: &mut WriteContext, args: Arguments, reply: &mut RespWriter) -> RedisResult {
    let key = args.at(1);
    let value = args.at(2);
    let options = SetOptions::parse(args.after(3), to.now)?;
    if options.returns_old {
        reply.bulk_or_null(to.get::<StringValue>(key)?.map(StringValue::get));
    }
    let old = to.as_read().item(key).map(|item| item.expires);
    let is_set = options
        .must_exist
        .is_none_or(|must_exist| must_exist == old.is_some());
    if is_set {
        let expires = options.expires.or(old).unwrap_or(Item::NEVER);
        put(to, key, value, expires);
        if options.expires.is_some_and(|it| it != Item::NEVER) {
            to.notify(EventClass::Generic, "expire", key);
        }
    }
    match (options.returns_old, is_set) {
        (true, _) => {}
        (false, true) => reply.ok(),
        (false, false) => reply.null(),
    }
    Ok(())
}

fn set_expiring(
    to: &mut WriteContext,
    args: Arguments,
    reply: &mut RespWriter,
    name: &'static str,
    unit: ExpiryUnit,
) -> RedisResult {
    let expires = unit.parse_expiry(args.at(2), to.now, name)?;
    put(to, args.at(1), args.at(3), expires);
    to.notify(EventClass::Generic, "expire", args.at(1));
    reply.ok();
    Ok(())
}

fn get_set(to: &mut WriteContext, args: Arguments, reply: &mut RespWriter) -> RedisResult {
    reply.bulk_or_null(to.get::<StringValue>(args.at(1))?.map(StringValue::get));
    put(to, args.at(1), args.at(2), Item::NEVER);
    Ok(())
}

fn get_delete(to: &mut WriteContext, args: Arguments, reply: &mut RespWriter) -> RedisResult {
    reply.bulk_or_null(to.get::<StringValue>(args.at(1))?.map(StringValue::get));
    to.delete(args.at(1));
    Ok(())
}

fn get_expiring(to: &mut WriteContext, args: Arguments, reply: &mut RespWriter) -> RedisResult {
    let mut options = args.after(2);
    let change = match (options.next(), options.next(), options.next()) {
        (None, ..) => None,
        (Some(arg), None, _) if is(arg, "persist") => Some(None),
        (Some(arg), Some(value), None) => {
            let unit = ExpiryUnit::from_option(arg).ok_or(RedisError::Syntax)?;
            Some(Some((unit, value)))
        }
        _ => return Err(RedisError::Syntax),
    };

    let Some(value) = to.get::<StringValue>(args.at(1))? else {
        reply.null();
        return Ok(());
    };
    reply.bulk(value.get());

    let expires = match change {
        None => return Ok(()),
        Some(None) => Item::NEVER,
        Some(Some((unit, value))) => unit.parse_expiry(value, to.now, "getex")?,
    };

    if expires != Item::NEVER {
        to.notify(EventClass::Generic, "expire", args.at(1));
    } else if to
        .as_read()
        .item(args.at(1))
        .is_some_and(|it| it.expires != expires)
    {
        to.notify(EventClass::Generic, "persist", args.at(1));
    }
    to.set_expiry(args.at(1), expires);
    Ok(())
}

fn get_many(from: &ReadContext, args: Arguments, reply: &mut RespWriter) -> RedisResult {
    reply.begin_array(args.len() - 1);
    for key in args.after(1) {
        reply.bulk_or_null(
            from.get::<StringValue>(key)
                .ok()
                .flatten()
                .map(StringValue::get),
        );
    }
    Ok(())
}

fn put(to: &mut WriteContext, key: &[u8], value: &[u8], expires: u64) {
    to.put(key, StringValue::new(value).into_value(), expires);
    to.notify(EventClass::String, "set", key);
}

fn put_all(to: &mut WriteContext, mut pairs: Arguments) {
    while let (Some(key), Some(value)) = (pairs.next(), pairs.next()) {
        put(to, key, value, Item::NEVER);
    }
}

fn set_many(to: &mut WriteContext, args: Arguments, reply: &mut RespWriter) -> RedisResult {
    if args.len().is_multiple_of(2) {
        return Err(RedisError::Arity("mset"));
    }
    put_all(to, args.after(1));
    reply.ok();
    Ok(())
}

fn set_many_new(to: &mut WriteContext, args: Arguments, reply: &mut RespWriter) -> RedisResult {
    if args.len().is_multiple_of(2) {
        return Err(RedisError::Arity("msetnx"));
    }
    let are_new = !args.after(1).step_by(2).any(|key| to.contains(key));
    if are_new {
        put_all(to, args.after(1));
    }
    reply.boolean(are_new);
    Ok(())
}

fn append(to: &mut WriteContext, args: Arguments, reply: &mut RespWriter) -> RedisResult {
    let length = to.change(args.at(1), |value: &mut StringValue| {
        write_at(value, value.get().len(), args.at(2))
    })?;
    to.notify(EventClass::String, "append", args.at(1));
    reply.unsigned_integer(length);
    Ok(())
}

fn write_at(value: &mut StringValue, at: usize, bytes: &[u8]) -> RedisResult<usize> {
    if at.saturating_add(bytes.len()) > STORE_STRING_BYTES_MAX {
        return Err(RedisError::LongString);
    }
    value.write(at, bytes);
    Ok(value.get().len())
}

fn length(from: &ReadContext, args: Arguments, reply: &mut RespWriter) -> RedisResult {
    let value = from.get::<StringValue>(args.at(1))?;
    reply.unsigned_integer(value.map_or(0, |value| value.get().len()));
    Ok(())
}

fn range(from: &ReadContext, args: Arguments, reply: &mut RespWriter) -> RedisResult {
    let first = integer(args.at(2))?;
    let last = integer(args.at(3))?;
    let value = from
        .get::<StringValue>(args.at(1))?
        .map_or(&[][..], StringValue::get);
    // If `last` points before the start of the string, Redis clamps it to the first byte. The exception is when both
    // indexes are negative and in reverse order.
    let is_swapped = first < 0 && last < 0 && first > last;
    let last = last.max(-(value.len() as i64));
    let indexes = if is_swapped {
        0..0
    } else {
        span(first, last, value.len())
    };
    reply.bulk(&value[indexes]);
    Ok(())
}

fn set_range(to: &mut WriteContext, args: Arguments, reply: &mut RespWriter) -> RedisResult {
    let key = args.at(1);
    let bytes = args.at(3);
    let at = usize::try_from(integer(args.at(2))?);
    let at = at.map_err(|_| RedisError::Other("ERR offset is out of range"))?;
    if bytes.is_empty() {
        return length(&to.as_read(), args, reply);
    }
    to.check_quota(at.min(STORE_STRING_BYTES_MAX))?;
    let length = to.change(key, |value: &mut StringValue| write_at(value, at, bytes))?;
    to.notify(EventClass::String, "setrange", key);
    reply.unsigned_integer(length);
    Ok(())
}

/// Sets a string and keeps its expiry.
pub(super) fn replace(to: &mut WriteContext, key: &[u8], text: &[u8]) -> RedisResult {
    to.change(key, |value: &mut StringValue| {
        *value = StringValue::new(text);
        Ok(())
    })
}

fn add(to: &mut WriteContext, args: Arguments, reply: &mut RespWriter, amount: i64) -> RedisResult {
    let old = to.get::<StringValue>(args.at(1))?;
    let old = old.map_or(Ok(0), |old| integer(old.get()))?;
    let sum = old.checked_add(amount).ok_or(OVERFLOW)?;
    replace(to, args.at(1), alloc::format!("{sum}").as_bytes())?;
    to.notify(EventClass::String, "incrby", args.at(1));
    reply.integer(sum);
    Ok(())
}

fn add_float(to: &mut WriteContext, args: Arguments, reply: &mut RespWriter) -> RedisResult {
    let old = to
        .get::<StringValue>(args.at(1))?
        .map_or(&b"0"[..], StringValue::get);
    let sum = add_floats(to.budget, old, args.at(2), RedisError::NotFloat)?;
    replace(to, args.at(1), &sum)?;
    to.notify(EventClass::String, "incrbyfloat", args.at(1));
    reply.bulk(&sum);
    Ok(())
}

/// Returns the sum of two numbers as text. Fails with `invalid` if `old` is not a number.
pub(crate) fn add_floats(
    budget: &WorkBudget,
    old: &[u8],
    amount: &[u8],
    invalid: RedisError,
) -> RedisResult<Vec<u8>> {
    budget.charge(BYTE_WORK * old.len())?;
    let sum = float(amount)? + float(old).map_err(|_| invalid)?;
    if !sum.is_finite() {
        return Err(RedisError::Other(
            "ERR increment would produce NaN or Infinity",
        ));
    }
    let exact = decimal::sum(old, amount);
    Ok(exact.unwrap_or_else(|| alloc::format!("{}", ShortestFloat(sum)).into_bytes()))
}
