//! Commands on lists, and those that wait for their elements.

use super::{Command, KEY, Keys, TWO_KEYS, fitting, grow, is, positive, read, timeout, write};
use crate::arguments::Arguments;
use crate::budget::VISIT_WORK;
use crate::number::{integer, span};
use crate::refusal::Refusal;
use crate::resp::Reply;
use crate::state::list::{End, List};
use crate::state::{Reading, Writing};

const KEYS_AND_TIMEOUT: Keys = Keys::At(1, -2, 1);

pub const ROWS: &[Command] = &[
    grow("lpush", -3, KEY, |to, words, reply| {
        push(to, words, reply, End::Left, false)
    }),
    grow("rpush", -3, KEY, |to, words, reply| {
        push(to, words, reply, End::Right, false)
    }),
    grow("lpushx", -3, KEY, |to, words, reply| {
        push(to, words, reply, End::Left, true)
    }),
    grow("rpushx", -3, KEY, |to, words, reply| {
        push(to, words, reply, End::Right, true)
    }),
    write("lpop", -2, KEY, |to, words, reply| {
        pop(to, words, reply, End::Left)
    }),
    write("rpop", -2, KEY, |to, words, reply| {
        pop(to, words, reply, End::Right)
    }),
    read("llen", 2, KEY, |from, words, reply| {
        reply.count(from.get::<List>(words.at(1))?.map_or(0, List::len));
        Ok(())
    }),
    read("lindex", 3, KEY, index),
    read("lrange", 4, KEY, range),
    read("lpos", -3, KEY, position).visits(),
    grow("lset", 4, KEY, set),
    grow("linsert", 5, KEY, insert).visits(),
    write("lrem", 4, KEY, remove).visits(),
    write("ltrim", 4, KEY, trim).visits(),
    grow("lmove", 5, TWO_KEYS, |to, words, reply| {
        move_element(to, words, reply, end(words.at(3))?, end(words.at(4))?)
    }),
    grow("rpoplpush", 3, TWO_KEYS, |to, words, reply| {
        move_element(to, words, reply, End::Right, End::Left)
    }),
    write("lmpop", -4, Keys::Counted(1), |to, words, reply| {
        pop_many(to, words.after(1), reply)
    }),
    write("blpop", -3, KEYS_AND_TIMEOUT, |to, words, reply| {
        pop_first(to, words, reply, End::Left)
    })
    .waits(false, usize::MAX),
    write("brpop", -3, KEYS_AND_TIMEOUT, |to, words, reply| {
        pop_first(to, words, reply, End::Right)
    })
    .waits(false, usize::MAX),
    grow("blmove", 6, TWO_KEYS, |to, words, reply| {
        timeout(words.at(5))?;
        move_element(to, words, reply, end(words.at(3))?, end(words.at(4))?)
    })
    .waits(false, 1),
    grow("brpoplpush", 4, TWO_KEYS, |to, words, reply| {
        timeout(words.at(3))?;
        move_element(to, words, reply, End::Right, End::Left)
    })
    .waits(false, 1),
    write("blmpop", -5, Keys::Counted(2), |to, words, reply| {
        timeout(words.at(1))?;
        pop_many(to, words.after(2), reply)
    })
    .waits(true, usize::MAX),
];

fn end(word: &[u8]) -> Result<End, Refusal> {
    match () {
        () if is(word, "left") => Ok(End::Left),
        () if is(word, "right") => Ok(End::Right),
        () => Err(Refusal::Syntax),
    }
}

/// The place that an index means, if the list is so long.
fn place(list: &List, index: i64) -> Option<usize> {
    let place = if index < 0 {
        index + list.len() as i64
    } else {
        index
    };
    usize::try_from(place)
        .ok()
        .filter(|place| *place < list.len())
}

/// Pays for comparing up to `count` elements of a list with `element`.
fn charge_search(
    from: &Reading<'_>,
    key: &[u8],
    element: &[u8],
    count: usize,
) -> Result<(), Refusal> {
    /// Bytes that one unit of work compares.
    const COMPARED_BYTES: usize = 8;
    let Ok(Some(list)) = from.get::<List>(key) else {
        return Ok(());
    };
    let count = count.min(list.len());
    let bytes = list.bytes().min(count * element.len());
    from.budget
        .charge(VISIT_WORK * count + bytes / COMPARED_BYTES)
}

fn push(
    to: &mut Writing<'_>,
    words: Arguments<'_>,
    reply: &mut Reply<'_>,
    end: End,
    must_exist: bool,
) -> Result<(), Refusal> {
    if must_exist && to.get::<List>(words.at(1))?.is_none() {
        reply.integer(0);
        return Ok(());
    }
    let length = to.change(words.at(1), |list: &mut List| {
        words.after(2).for_each(|element| list.push(end, element));
        Ok(list.len())
    });
    reply.count(length?);
    Ok(())
}

/// Takes up to `count` elements, but no more than a reply can hold.
fn take(
    to: &mut Writing<'_>,
    key: &[u8],
    end: End,
    count: usize,
    reply: &mut Reply<'_>,
) -> Result<(), Refusal> {
    to.change(key, |list: &mut List| {
        let count = match end {
            End::Left => fitting(list.iter().take(count)),
            End::Right => fitting(list.iter().rev().take(count)),
        };
        reply.array(count);
        for _ in 0..count {
            reply.bulk_or_null(list.pop(end).as_deref());
        }
        Ok(())
    })
}

fn pop(
    to: &mut Writing<'_>,
    words: Arguments<'_>,
    reply: &mut Reply<'_>,
    end: End,
) -> Result<(), Refusal> {
    let key = words.at(1);
    let count = match words.len() {
        2 => None,
        3 => Some(positive(words.at(2))?),
        _ => {
            return Err(Refusal::Arity(if end == End::Left {
                "lpop"
            } else {
                "rpop"
            }));
        }
    };
    match (to.get::<List>(key)?.is_some(), count) {
        (true, Some(count)) => take(to, key, end, count, reply)?,
        (true, None) => {
            let element = to.change(key, |list: &mut List| Ok(list.pop(end)))?;
            reply.bulk_or_null(element.as_deref());
        }
        (false, Some(_)) => reply.null_array(),
        (false, None) => reply.null(),
    }
    Ok(())
}

/// `LMPOP`, from the number of keys on.
fn pop_many(
    to: &mut Writing<'_>,
    words: Arguments<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), Refusal> {
    let (keys, mut options) = super::counted_keys(words)?;
    let end = end(options.next().ok_or(Refusal::Syntax)?)?;
    let count = super::pop_count(options)?;
    for key in keys {
        if to.get::<List>(key)?.is_some() {
            reply.array(2);
            reply.bulk(key);
            return take(to, key, end, count, reply);
        }
    }
    reply.null_array();
    Ok(())
}

fn pop_first(
    to: &mut Writing<'_>,
    words: Arguments<'_>,
    reply: &mut Reply<'_>,
    end: End,
) -> Result<(), Refusal> {
    timeout(words.at(words.len() - 1))?;
    for key in words.first(words.len() - 1).after(1) {
        if to.get::<List>(key)?.is_some() {
            let element = to.change(key, |list: &mut List| Ok(list.pop(end)))?;
            reply.array(2);
            reply.bulk(key);
            reply.bulk_or_null(element.as_deref());
            return Ok(());
        }
    }
    reply.null_array();
    Ok(())
}

fn move_element(
    to: &mut Writing<'_>,
    words: Arguments<'_>,
    reply: &mut Reply<'_>,
    from: End,
    into: End,
) -> Result<(), Refusal> {
    let (source, target) = (words.at(1), words.at(2));
    if to.get::<List>(source)?.is_none() {
        reply.null();
        return Ok(());
    }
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
    Ok(())
}

fn index(from: &Reading<'_>, words: Arguments<'_>, reply: &mut Reply<'_>) -> Result<(), Refusal> {
    let Some(list) = from.get::<List>(words.at(1))? else {
        reply.null();
        return Ok(());
    };
    let index = integer(words.at(2))?;
    reply.bulk_or_null(place(list, index).and_then(|place| list.get(place)));
    Ok(())
}

fn range(from: &Reading<'_>, words: Arguments<'_>, reply: &mut Reply<'_>) -> Result<(), Refusal> {
    let (first, last) = (integer(words.at(2))?, integer(words.at(3))?);
    let Some(list) = from.get::<List>(words.at(1))? else {
        reply.array(0);
        return Ok(());
    };
    let places = span(first, last, list.len());
    reply.array(places.len());
    list.range(places).for_each(|element| reply.bulk(element));
    Ok(())
}

fn set(to: &mut Writing<'_>, words: Arguments<'_>, reply: &mut Reply<'_>) -> Result<(), Refusal> {
    to.get::<List>(words.at(1))?.ok_or(Refusal::NoSuchKey)?;
    let index = integer(words.at(2))?;
    to.change(words.at(1), |list: &mut List| {
        let place = place(list, index).ok_or(Refusal::Other("ERR index out of range"))?;
        list.replace(place, words.at(3));
        Ok(())
    })?;
    reply.ok();
    Ok(())
}

fn insert(
    to: &mut Writing<'_>,
    words: Arguments<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), Refusal> {
    let behind = match words.at(2) {
        word if is(word, "before") => 0,
        word if is(word, "after") => 1,
        _ => return Err(Refusal::Syntax),
    };
    let list = to.get::<List>(words.at(1))?;
    charge_search(&to.reading(), words.at(1), words.at(3), usize::MAX)?;
    let pivot = list.map(|list| list.iter().position(|element| element == words.at(3)));
    match pivot {
        None => reply.integer(0),
        Some(None) => reply.integer(-1),
        Some(Some(place)) => {
            let length = to.change(words.at(1), |list: &mut List| {
                list.insert(place + behind, words.at(4));
                Ok(list.len())
            });
            reply.count(length?);
        }
    }
    Ok(())
}

fn remove(
    to: &mut Writing<'_>,
    words: Arguments<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), Refusal> {
    let (count, element) = (integer(words.at(2))?, words.at(3));
    charge_search(&to.reading(), words.at(1), element, usize::MAX)?;
    let removed = to.change(words.at(1), |list: &mut List| {
        let all = list.iter().filter(|other| *other == element).count() as u64;
        let wanted = if count == 0 {
            all
        } else {
            count.unsigned_abs().min(all)
        };
        // Those at the end are left when counting from there.
        let spared = if count < 0 { all - wanted } else { 0 };
        let mut seen = 0;
        list.retain(|other| {
            let is_same = other == element;
            seen += u64::from(is_same);
            !is_same || seen <= spared || seen > spared + wanted
        });
        Ok(wanted as usize)
    });
    reply.count(removed?);
    Ok(())
}

fn trim(to: &mut Writing<'_>, words: Arguments<'_>, reply: &mut Reply<'_>) -> Result<(), Refusal> {
    let (first, last) = (integer(words.at(2))?, integer(words.at(3))?);
    to.change(words.at(1), |list: &mut List| {
        let kept = span(first, last, list.len());
        for _ in kept.end..list.len() {
            list.pop(End::Right);
        }
        for _ in 0..kept.start {
            list.pop(End::Left);
        }
        Ok(())
    })?;
    reply.ok();
    Ok(())
}

fn position(
    from: &Reading<'_>,
    words: Arguments<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), Refusal> {
    let (mut rank, mut count, mut longest) = (1, None, 0);
    let mut options = words.after(3);
    while let Some(option) = options.next() {
        let value = options.next().ok_or(Refusal::Syntax)?;
        let natural = |error| positive(value).map_err(|_| Refusal::Other(error));
        if is(option, "rank") {
            rank = integer(value)?;
            if rank == 0 {
                return Err(Refusal::Other(
                    "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use negative to start from the end of the list",
                ));
            }
        } else if is(option, "count") {
            count = Some(natural("ERR COUNT can't be negative")?);
        } else if is(option, "maxlen") {
            longest = natural("ERR MAXLEN can't be negative")?;
        } else {
            return Err(Refusal::Syntax);
        }
    }
    let list = from.get::<List>(words.at(1))?;
    let length = list.map_or(0, List::len);
    let longest = if longest == 0 { length } else { longest };
    charge_search(from, words.at(1), words.at(2), longest)?;
    let wanted = count.map_or(1, |count| if count == 0 { length } else { count });
    let places = (0..length).map(|place| if rank < 0 { length - 1 - place } else { place });
    let is_match = |place: &usize| list.and_then(|list| list.get(*place)) == Some(words.at(2));
    let skipped = usize::try_from(rank.unsigned_abs() - 1).unwrap_or(usize::MAX);
    let mut found = places
        .take(longest)
        .filter(is_match)
        .skip(skipped)
        .take(wanted);
    if count.is_some() {
        reply.array_of(|reply| found.map(|place| reply.count(place)).count());
    } else {
        match found.next() {
            Some(place) => reply.count(place),
            None => reply.null(),
        }
    }
    Ok(())
}
