//! Commands on strings, also those that are numbers.

use super::expiry::{MILLISECONDS, SECONDS, Unit};
use super::{ALL_KEYS, Command, KEY, Keys, grow, is, read, write};
use crate::STORE_STRING_BYTES_MAX;
use crate::arguments::Arguments;
use crate::budget::{BYTE_WORK, Budget};
use crate::decimal;
use crate::number::{Shortest, float, integer, span};
use crate::refusal::Refusal;
use crate::resp::Reply;
use crate::state::value::{Bytes, Item, Stored};
use crate::state::{Reading, Writing};
use alloc::vec::Vec;

const PAIRS: Keys = Keys::At(1, -1, 2);

pub const ROWS: &[Command] = &[
    read("get", 2, KEY, get),
    grow("set", -3, KEY, set),
    grow("setnx", 3, KEY, set_new),
    grow("setex", 4, KEY, |to, words, reply| {
        set_expiring(to, words, reply, "setex", SECONDS)
    }),
    grow("psetex", 4, KEY, |to, words, reply| {
        set_expiring(to, words, reply, "psetex", MILLISECONDS)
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
    grow("incr", 2, KEY, |to, words, reply| add(to, words, reply, 1)),
    grow("decr", 2, KEY, |to, words, reply| add(to, words, reply, -1)),
    grow("incrby", 3, KEY, |to, words, reply| {
        add(to, words, reply, integer(words.at(2))?)
    }),
    grow("decrby", 3, KEY, |to, words, reply| {
        let amount = integer(words.at(2))?.checked_neg();
        add(
            to,
            words,
            reply,
            amount.ok_or(Refusal::Other("ERR decrement would overflow"))?,
        )
    }),
    grow("incrbyfloat", 3, KEY, add_float)
        .note("adds decimal numbers exactly, where Redis rounds to 17 digits"),
];

fn get(from: &Reading<'_>, words: Arguments<'_>, reply: &mut Reply<'_>) -> Result<(), Refusal> {
    reply.bulk_or_null(from.get::<Bytes>(words.at(1))?.map(Bytes::get));
    Ok(())
}

/// What `SET` does beside setting.
struct SetOptions {
    /// `Some(true)` for `XX`, `Some(false)` for `NX`.
    must_exist: Option<bool>,
    /// `None` keeps the expiry.
    expires: Option<u64>,
    returns_old: bool,
}

impl SetOptions {
    fn parse(mut words: Arguments<'_>, now: u64) -> Result<Self, Refusal> {
        let mut options = Self {
            must_exist: None,
            expires: Some(Item::NEVER),
            returns_old: false,
        };
        while let Some(word) = words.next() {
            let has_expiry = options.expires != Some(Item::NEVER);
            if is(word, "nx") && options.must_exist != Some(true) {
                options.must_exist = Some(false);
            } else if is(word, "xx") && options.must_exist != Some(false) {
                options.must_exist = Some(true);
            } else if is(word, "get") {
                options.returns_old = true;
            } else if is(word, "keepttl") && !has_expiry {
                options.expires = None;
            } else if let Some(unit) = Unit::of_option(word).filter(|_| !has_expiry) {
                let value = words.next().ok_or(Refusal::Syntax)?;
                options.expires = Some(unit.of_value(value, now, "set")?);
            } else {
                return Err(Refusal::Syntax);
            }
        }
        Ok(options)
    }
}

fn set(to: &mut Writing<'_>, words: Arguments<'_>, reply: &mut Reply<'_>) -> Result<(), Refusal> {
    let (key, value) = (words.at(1), words.at(2));
    let options = SetOptions::parse(words.after(3), to.now)?;
    if options.returns_old {
        reply.bulk_or_null(to.get::<Bytes>(key)?.map(Bytes::get));
    }
    let old = to.reading().item(key).map(|item| item.expires);
    let is_set = options
        .must_exist
        .is_none_or(|must_exist| must_exist == old.is_some());
    if is_set {
        let expires = options.expires.or(old).unwrap_or(Item::NEVER);
        to.put(key, Bytes::new(value).into_value(), expires);
    }
    match (options.returns_old, is_set) {
        (true, _) => {}
        (false, true) => reply.ok(),
        (false, false) => reply.null(),
    }
    Ok(())
}

fn set_new(
    to: &mut Writing<'_>,
    words: Arguments<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), Refusal> {
    let is_new = !to.contains(words.at(1));
    if is_new {
        to.put(
            words.at(1),
            Bytes::new(words.at(2)).into_value(),
            Item::NEVER,
        );
    }
    reply.truth(is_new);
    Ok(())
}

fn set_expiring(
    to: &mut Writing<'_>,
    words: Arguments<'_>,
    reply: &mut Reply<'_>,
    name: &'static str,
    unit: Unit,
) -> Result<(), Refusal> {
    let expires = unit.of_value(words.at(2), to.now, name)?;
    to.put(words.at(1), Bytes::new(words.at(3)).into_value(), expires);
    reply.ok();
    Ok(())
}

fn get_set(
    to: &mut Writing<'_>,
    words: Arguments<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), Refusal> {
    reply.bulk_or_null(to.get::<Bytes>(words.at(1))?.map(Bytes::get));
    to.put(
        words.at(1),
        Bytes::new(words.at(2)).into_value(),
        Item::NEVER,
    );
    Ok(())
}

fn get_delete(
    to: &mut Writing<'_>,
    words: Arguments<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), Refusal> {
    reply.bulk_or_null(to.get::<Bytes>(words.at(1))?.map(Bytes::get));
    to.remove(words.at(1));
    Ok(())
}

fn get_expiring(
    to: &mut Writing<'_>,
    words: Arguments<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), Refusal> {
    let mut options = words.after(2);
    let change = match (options.next(), options.next(), options.next()) {
        (None, ..) => None,
        (Some(word), None, _) if is(word, "persist") => Some(None),
        (Some(word), Some(value), None) => {
            let unit = Unit::of_option(word).ok_or(Refusal::Syntax)?;
            Some(Some((unit, value)))
        }
        _ => return Err(Refusal::Syntax),
    };
    let Some(value) = to.get::<Bytes>(words.at(1))? else {
        reply.null();
        return Ok(());
    };
    reply.bulk(value.get());
    let expires = match change {
        None => return Ok(()),
        Some(None) => Item::NEVER,
        Some(Some((unit, value))) => unit.of_value(value, to.now, "getex")?,
    };
    to.set_expiry(words.at(1), expires);
    Ok(())
}

fn get_many(
    from: &Reading<'_>,
    words: Arguments<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), Refusal> {
    reply.array(words.len() - 1);
    for key in words.after(1) {
        reply.bulk_or_null(from.get::<Bytes>(key).ok().flatten().map(Bytes::get));
    }
    Ok(())
}

fn put_all(to: &mut Writing<'_>, mut pairs: Arguments<'_>) {
    while let (Some(key), Some(value)) = (pairs.next(), pairs.next()) {
        to.put(key, Bytes::new(value).into_value(), Item::NEVER);
    }
}

fn set_many(
    to: &mut Writing<'_>,
    words: Arguments<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), Refusal> {
    if words.len().is_multiple_of(2) {
        return Err(Refusal::Arity("mset"));
    }
    put_all(to, words.after(1));
    reply.ok();
    Ok(())
}

fn set_many_new(
    to: &mut Writing<'_>,
    words: Arguments<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), Refusal> {
    if words.len().is_multiple_of(2) {
        return Err(Refusal::Arity("msetnx"));
    }
    let are_new = !words.after(1).step_by(2).any(|key| to.contains(key));
    if are_new {
        put_all(to, words.after(1));
    }
    reply.truth(are_new);
    Ok(())
}

fn append(
    to: &mut Writing<'_>,
    words: Arguments<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), Refusal> {
    let length = to.change(words.at(1), |value: &mut Bytes| {
        write_at(value, value.get().len(), words.at(2))
    })?;
    reply.count(length);
    Ok(())
}

fn write_at(value: &mut Bytes, at: usize, bytes: &[u8]) -> Result<usize, Refusal> {
    if at.saturating_add(bytes.len()) > STORE_STRING_BYTES_MAX {
        return Err(Refusal::LongString);
    }
    value.write(at, bytes);
    Ok(value.get().len())
}

fn length(from: &Reading<'_>, words: Arguments<'_>, reply: &mut Reply<'_>) -> Result<(), Refusal> {
    let value = from.get::<Bytes>(words.at(1))?;
    reply.count(value.map_or(0, |value| value.get().len()));
    Ok(())
}

fn range(from: &Reading<'_>, words: Arguments<'_>, reply: &mut Reply<'_>) -> Result<(), Refusal> {
    let (first, last) = (integer(words.at(2))?, integer(words.at(3))?);
    let value = from.get::<Bytes>(words.at(1))?.map_or(&[][..], Bytes::get);
    // Redis takes an end in front of the string as its first byte, unless both ends count from behind and are swapped.
    let is_swapped = first < 0 && last < 0 && first > last;
    let last = last.max(-(value.len() as i64));
    let places = if is_swapped {
        0..0
    } else {
        span(first, last, value.len())
    };
    reply.bulk(&value[places]);
    Ok(())
}

fn set_range(
    to: &mut Writing<'_>,
    words: Arguments<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), Refusal> {
    let (key, bytes) = (words.at(1), words.at(3));
    let at = usize::try_from(integer(words.at(2))?);
    let at = at.map_err(|_| Refusal::Other("ERR offset is out of range"))?;
    if bytes.is_empty() {
        return length(&to.reading(), words, reply);
    }
    to.check_room(at.min(STORE_STRING_BYTES_MAX))?;
    let length = to.change(key, |value: &mut Bytes| write_at(value, at, bytes))?;
    reply.count(length);
    Ok(())
}

/// Sets a string and keeps its expiry.
fn replace(to: &mut Writing<'_>, key: &[u8], text: &[u8]) -> Result<(), Refusal> {
    to.change(key, |value: &mut Bytes| {
        *value = Bytes::new(text);
        Ok(())
    })
}

fn add(
    to: &mut Writing<'_>,
    words: Arguments<'_>,
    reply: &mut Reply<'_>,
    amount: i64,
) -> Result<(), Refusal> {
    let old = to.get::<Bytes>(words.at(1))?;
    let old = old.map_or(Ok(0), |old| integer(old.get()))?;
    let sum = old.checked_add(amount);
    let sum = sum.ok_or(Refusal::Other("ERR increment or decrement would overflow"))?;
    replace(to, words.at(1), alloc::format!("{sum}").as_bytes())?;
    reply.integer(sum);
    Ok(())
}

fn add_float(
    to: &mut Writing<'_>,
    words: Arguments<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), Refusal> {
    let old = to.get::<Bytes>(words.at(1))?.map_or(&b"0"[..], Bytes::get);
    let sum = add_floats(to.budget, old, words.at(2), Refusal::NotFloat)?;
    replace(to, words.at(1), &sum)?;
    reply.bulk(&sum);
    Ok(())
}

/// The sum of two numbers as text; `invalid` is said if `old` is none.
pub fn add_floats(
    budget: &Budget,
    old: &[u8],
    amount: &[u8],
    invalid: Refusal,
) -> Result<Vec<u8>, Refusal> {
    budget.charge(BYTE_WORK * old.len())?;
    let sum = float(amount)? + float(old).map_err(|_| invalid)?;
    if !sum.is_finite() {
        return Err(Refusal::Other(
            "ERR increment would produce NaN or Infinity",
        ));
    }
    let exact = decimal::sum(old, amount);
    Ok(exact.unwrap_or_else(|| alloc::format!("{}", Shortest(sum)).into_bytes()))
}
