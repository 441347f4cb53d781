//! Commands on lists, including the blocking ones.

use super::Blocking::{Move, MultiPop, Pop};
use super::{
    KEY, KEYS_AND_TIMEOUT, KeySpec, RedisCommand, TWO_KEYS, at_least, count_fitting, grow, is, len,
    positive, read, timeout, write,
};
use crate::arguments::Arguments;
use crate::entry::VISIT_WORK;
use crate::error::{RedisError, RedisResult};
use crate::notify::EventClass;
use crate::number::{integer, span};
use crate::resp::RespWriter;
use crate::state::value::List;
use crate::state::value::ListEnd::{self, Left, Right};
use crate::state::{ReadContext, WriteContext};

pub(crate) const COMMANDS: &[RedisCommand] = &[
    grow("lpush", -3, KEY, with!(push, Left, false)),
    grow("rpush", -3, KEY, with!(push, Right, false)),
    grow("lpushx", -3, KEY, with!(push, Left, true)),
    grow("rpushx", -3, KEY, with!(push, Right, true)),
    write("lpop", -2, KEY, with!(pop, Left)),
    write("rpop", -2, KEY, with!(pop, Right)),
    read("llen", 2, KEY, len::<List>),
    read("lindex", 3, KEY, index),
    read("lrange", 4, KEY, range),
    read("lpos", -3, KEY, position).visits(),
    grow("lset", 4, KEY, set),
    grow("linsert", 5, KEY, insert).visits(),
    write("lrem", 4, KEY, remove).visits(),
    write("ltrim", 4, KEY, trim).visits(),
    grow("lmove", 5, TWO_KEYS, |to, args, reply| {
        move_element(to, args, reply, end(args.at(3))?, end(args.at(4))?)
    }),
    grow("rpoplpush", 3, TWO_KEYS, with!(move_element, Right, Left)),
    write("lmpop", -4, KeySpec::Counted(1), |to, args, reply| {
        pop_many(to, args.after(1), reply)
    }),
    write("blpop", -3, KEYS_AND_TIMEOUT, with!(pop_first, Left)).blocking(Pop("list")),
    write("brpop", -3, KEYS_AND_TIMEOUT, with!(pop_first, Right)).blocking(Pop("list")),
    grow("blmove", 6, TWO_KEYS, |to, args, reply| {
        timeout(args.at(5))?;
        move_element(to, args, reply, end(args.at(3))?, end(args.at(4))?)
    })
    .blocking(Move),
    grow("brpoplpush", 4, TWO_KEYS, |to, args, reply| {
        timeout(args.at(3))?;
        move_element(to, args, reply, Right, Left)
    })
    .blocking(Move),
    write("blmpop", -5, KeySpec::Counted(2), |to, args, reply| {
        timeout(args.at(1))?;
        pop_many(to, args.after(2), reply)
    })
    .blocking(MultiPop("list")),
];

pub(super) fn end(arg: &[u8]) -> RedisResult<ListEnd> {
    match () {
        () if is(arg, "left") => Ok(Left),
        () if is(arg, "right") => Ok(Right),
        () => Err(RedisError::Syntax),
    }
}

/// The names of events, by `ListEnd`.
const PUSHED: [&str; 2] = ["lpush", "rpush"];
const POPPED: [&str; 2] = ["lpop", "rpop"];

/// Resolves a possibly negative index; `None` if it is out of range.
fn resolve_index(list: &List, index: i64) -> Option<usize> {
    let at = if index < 0 {
        index + list.len() as i64
    } else {
        index
    };
    usize::try_from(at).ok().filter(|at| *at < list.len())
}

/// Charges for comparing up to `count` elements of a list with `element`.
fn charge_search(from: &ReadContext, key: &[u8], element: &[u8], count: usize) -> RedisResult {
    /// Comparing this many bytes costs one unit of work.
    const COMPARED_BYTES: usize = 8;
    let Ok(Some(list)) = from.get::<List>(key) else {
        return Ok(());
    };
    let count = count.min(list.len());
    let bytes = list.size_bytes().min(count * element.len());
    from.budget
        .charge(VISIT_WORK * count + bytes / COMPARED_BYTES)
}

fn push(
    to: &mut WriteContext,
    args: Arguments,
    reply: &mut RespWriter,
    end: ListEnd,
    must_exist: bool,
) -> RedisResult {
    if must_exist && to.get::<List>(args.at(1))?.is_none() {
        reply.integer(0);
        return Ok(());
    }
    let length = to.change(args.at(1), |list: &mut List| {
        args.after(2).for_each(|element| list.push(end, element));
        Ok(list.len())
    });
    reply.unsigned_integer(length?);
    to.notify(EventClass::List, PUSHED[end as usize], args.at(1));
    Ok(())
}

/// Pops up to `count` elements, but no more than a reply can hold.
fn take(
    to: &mut WriteContext,
    key: &[u8],
    end: ListEnd,
    count: usize,
    reply: &mut RespWriter,
) -> RedisResult {
    to.change(key, |list: &mut List| {
        let count = match end {
            Left => count_fitting(list.iter().take(count)),
            Right => count_fitting(list.iter().rev().take(count)),
        };
        reply.begin_array(count);
        for _ in 0..count {
            reply.bulk_or_null(list.pop(end).as_deref());
        }
        Ok(())
    })?;
    if count > 0 {
        to.notify(EventClass::List, POPPED[end as usize], key);
    }
    Ok(())
}

fn pop(
    to: &mut WriteContext,
    args: Arguments,
    reply: &mut RespWriter,
    end: ListEnd,
) -> RedisResult {
    let key = args.at(1);
    let count = match args.len() {
        2 => None,
        3 => Some(positive(args.at(2))?),
        _ => {
            return Err(RedisError::Arity(if end == Left { "lpop" } else { "rpop" }));
        }
    };
    match (to.get::<List>(key)?.is_some(), count) {
        (true, Some(count)) => take(to, key, end, count, reply)?,
        (true, None) => {
            let element = to.change(key, |list: &mut List| Ok(list.pop(end)))?;
            to.notify(EventClass::List, POPPED[end as usize], key);
            reply.bulk_or_null(element.as_deref());
        }
        (false, Some(_)) => reply.null_array(),
        (false, None) => reply.null(),
    }
    Ok(())
}

/// Handles `LMPOP`. `args` starts at the `numkeys` argument.
fn pop_many(to: &mut WriteContext, args: Arguments, reply: &mut RespWriter) -> RedisResult {
    let (keys, mut options) = super::counted_keys(args)?;
    let end = end(options.next().ok_or(RedisError::Syntax)?)?;
    let count = super::pop_count(options)?;
    for key in keys {
        if to.get::<List>(key)?.is_some() {
            reply.begin_array(2);
            reply.bulk(key);
            return take(to, key, end, count, reply);
        }
    }
    reply.null_array();
    Ok(())
}

fn pop_first(
    to: &mut WriteContext,
    args: Arguments,
    reply: &mut RespWriter,
    end: ListEnd,
) -> RedisResult {
    timeout(args.at(args.len() - 1))?;
    for key in args.first(args.len() - 1).after(1) {
        if to.get::<List>(key)?.is_some() {
            let element = to.change(key, |list: &mut List| Ok(list.pop(end)))?;
            to.notify(EventClass::List, POPPED[end as usize], key);
            reply.begin_array(2);
            reply.bulk(key);
            reply.bulk_or_null(element.as_deref());
            return Ok(());
        }
    }
    reply.null_array();
    Ok(())
}

fn move_element(
    to: &mut WriteContext,
    args: Arguments,
    reply: &mut RespWriter,
    from: ListEnd,
    into: ListEnd,
) -> RedisResult {
    let source = args.at(1);
    let target = args.at(2);
    if to.get::<List>(source)?.is_none() {
        reply.null();
        return Ok(());
    }

    // A target of the wrong type must fail the command before the source changes.
    to.get::<List>(target)?;

    let element = to.change(source, |list: &mut List| {
        let element = list.pop(from);
        if source == target {
            element.iter().for_each(|element| list.push(into, element));
        }
        Ok(element)
    })?;
    reply.bulk_or_null(element.as_deref());
    if source != target {
        to.change(target, |list: &mut List| {
            element.iter().for_each(|element| list.push(into, element));
            Ok(())
        })?;
    }

    to.notify(EventClass::List, PUSHED[into as usize], target);
    to.notify(EventClass::List, POPPED[from as usize], source);
    Ok(())
}

fn index(from: &ReadContext, args: Arguments, reply: &mut RespWriter) -> RedisResult {
    let Some(list) = from.get::<List>(args.at(1))? else {
        reply.null();
        return Ok(());
    };
    let index = integer(args.at(2))?;
    reply.bulk_or_null(resolve_index(list, index).and_then(|at| list.get(at)));
    Ok(())
}

fn range(from: &ReadContext, args: Arguments, reply: &mut RespWriter) -> RedisResult {
    let first = integer(args.at(2))?;
    let last = integer(args.at(3))?;
    let Some(list) = from.get::<List>(args.at(1))? else {
        reply.begin_array(0);
        return Ok(());
    };
    let indexes = span(first, last, list.len());
    reply.begin_array(indexes.len());
    list.range(indexes).for_each(|element| reply.bulk(element));
    Ok(())
}

fn set(to: &mut WriteContext, args: Arguments, reply: &mut RespWriter) -> RedisResult {
    to.get::<List>(args.at(1))?.ok_or(RedisError::NoSuchKey)?;
    let index = integer(args.at(2))?;
    to.change(args.at(1), |list: &mut List| {
        let at = resolve_index(list, index).ok_or(RedisError::Other("ERR index out of range"))?;
        list.replace(at, args.at(3));
        Ok(())
    })?;
    to.notify(EventClass::List, "lset", args.at(1));
    reply.ok();
    Ok(())
}

fn insert(to: &mut WriteContext, args: Arguments, reply: &mut RespWriter) -> RedisResult {
    let offset = match args.at(2) {
        arg if is(arg, "before") => 0,
        arg if is(arg, "after") => 1,
        _ => return Err(RedisError::Syntax),
    };
    let list = to.get::<List>(args.at(1))?;
    charge_search(&to.as_read(), args.at(1), args.at(3), usize::MAX)?;
    let pivot = list.map(|list| list.iter().position(|element| element == args.at(3)));
    match pivot {
        None => reply.integer(0),
        Some(None) => reply.integer(-1),
        Some(Some(at)) => {
            let length = to.change(args.at(1), |list: &mut List| {
                list.insert(at + offset, args.at(4));
                Ok(list.len())
            });
            reply.unsigned_integer(length?);
            to.notify(EventClass::List, "linsert", args.at(1));
        }
    }
    Ok(())
}

fn remove(to: &mut WriteContext, args: Arguments, reply: &mut RespWriter) -> RedisResult {
    let count = integer(args.at(2))?;
    let element = args.at(3);
    charge_search(&to.as_read(), args.at(1), element, usize::MAX)?;
    let removed = to.change(args.at(1), |list: &mut List| {
        let all = list.iter().filter(|other| *other == element).count() as u64;
        let wanted = if count == 0 {
            all
        } else {
            count.unsigned_abs().min(all)
        };
        // A negative count removes from the tail, so the first matches stay.
        let spared = if count < 0 { all - wanted } else { 0 };
        let mut seen = 0;
        list.retain(|other| {
            let is_same = other == element;
            seen += u64::from(is_same);
            !is_same || seen <= spared || seen > spared + wanted
        });
        Ok(wanted as usize)
    });
    if let Ok(1..) = removed {
        to.notify(EventClass::List, "lrem", args.at(1));
    }
    reply.unsigned_integer(removed?);
    Ok(())
}

fn trim(to: &mut WriteContext, args: Arguments, reply: &mut RespWriter) -> RedisResult {
    let first = integer(args.at(2))?;
    let last = integer(args.at(3))?;
    let exists = to.contains(args.at(1));
    to.change(args.at(1), |list: &mut List| {
        let retained = span(first, last, list.len());
        for _ in retained.end..list.len() {
            list.pop(Right);
        }
        for _ in 0..retained.start {
            list.pop(Left);
        }
        Ok(())
    })?;
    if exists {
        to.notify(EventClass::List, "ltrim", args.at(1));
    }
    reply.ok();
    Ok(())
}

fn position(from: &ReadContext, args: Arguments, reply: &mut RespWriter) -> RedisResult {
    let mut rank = 1;
    let mut count = None;
    let mut max_len = 0;
    let mut options = args.after(3);
    while let Some(option) = options.next() {
        let value = options.next().ok_or(RedisError::Syntax)?;
        if is(option, "rank") {
            rank = integer(value)?;
            if rank == 0 {
                return Err(RedisError::Other(
                    "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use negative to start from the end of the list",
                ));
            }
        } else if is(option, "count") {
            count = Some(at_least(0, value, "ERR COUNT can't be negative")?);
        } else if is(option, "maxlen") {
            max_len = at_least(0, value, "ERR MAXLEN can't be negative")?;
        } else {
            return Err(RedisError::Syntax);
        }
    }

    let list = from.get::<List>(args.at(1))?;
    let length = list.map_or(0, List::len);
    let max_len = if max_len == 0 { length } else { max_len };
    charge_search(from, args.at(1), args.at(2), max_len)?;

    let wanted = count.map_or(1, |count| if count == 0 { length } else { count });
    let indexes = (0..length).map(|at| if rank < 0 { length - 1 - at } else { at });
    let is_match = |at: &usize| list.and_then(|list| list.get(*at)) == Some(args.at(2));
    let skipped = usize::try_from(rank.unsigned_abs() - 1).unwrap_or(usize::MAX);
    let mut found = indexes
        .take(max_len)
        .filter(is_match)
        .skip(skipped)
        .take(wanted);

    if count.is_some() {
        reply.array_of(|reply| found.map(|at| reply.unsigned_integer(at)).count());
    } else {
        match found.next() {
            Some(at) => reply.unsigned_integer(at),
            None => reply.null(),
        }
    }
    Ok(())
}
