//! Commands on hashes.

use super::scan::{Scan, draw};
use super::strings::add_floats;
use super::{Command, KEY, grow, is, read, write};
use crate::arguments::Arguments;
use crate::number::{float, integer};
use crate::refusal::Refusal;
use crate::resp::Reply;
use crate::state::legacy::DISTSTORE;
use crate::state::value::Hash;
use crate::state::{Reading, Writing};

pub const ROWS: &[Command] = &[
    grow("hset", -4, KEY, |to, words, reply| {
        let added = set(to, words, "hset")?;
        reply.count(added);
        Ok(())
    }),
    grow("hmset", -4, KEY, |to, words, reply| {
        set(to, words, "hmset")?;
        reply.ok();
        Ok(())
    }),
    grow("hsetnx", 4, KEY, set_new),
    read("hget", 3, KEY, get),
    read("hmget", -3, KEY, get_many),
    read("hgetall", 2, KEY, get_all).note("fields come in another order"),
    read("hkeys", 2, KEY, fields),
    read("hvals", 2, KEY, values),
    read("hlen", 2, KEY, length),
    read("hexists", 3, KEY, exists),
    read("hstrlen", 3, KEY, value_length),
    write("hdel", -3, KEY, delete),
    grow("hincrby", 4, KEY, add),
    grow("hincrbyfloat", 4, KEY, add_float),
    read("hrandfield", -2, KEY, random).visits(),
    read("hscan", -3, KEY, scan),
    write("rayos.hswap", -3, KEY, swap).note("only replays the logs of earlier versions"),
];

/// The key, a number of conditions, then fields with values: first those that must be there, then those to set. An empty
/// value is an absent field. A full store refuses only more fields, so that failed nodes can still be replaced.
fn swap(to: &mut Writing<'_>, words: Arguments<'_>, reply: &mut Reply<'_>) -> Result<(), Refusal> {
    let count = usize::try_from(integer(words.at(2))?)
        .ok()
        .filter(|_| to.is_legacy() && words.at(1) == DISTSTORE)
        .ok_or(Refusal::Syntax)?;
    let pairs = || words.after(3).zip(words.after(4)).step_by(2);
    let hash = to.get::<Hash>(DISTSTORE)?;
    let old = |field| hash.and_then(|it| it.get(field)).map_or(&[][..], |it| it);
    let holds = pairs()
        .take(count)
        .all(|(field, value)| old(field) == value);
    let added = pairs()
        .skip(count)
        .map(|(field, value)| i64::from(old(field).is_empty()) - i64::from(value.is_empty()));
    if added.sum::<i64>() > 0 {
        to.check_room(0)?;
    }
    if holds {
        to.change(DISTSTORE, |hash: &mut Hash| {
            for (field, value) in pairs().skip(count) {
                match value {
                    [] => hash.remove(field),
                    _ => hash.insert(field, value.into()),
                };
            }
            Ok(())
        })?;
    }
    reply.truth(holds);
    Ok(())
}

fn set(to: &mut Writing<'_>, words: Arguments<'_>, name: &'static str) -> Result<usize, Refusal> {
    if !words.len().is_multiple_of(2) {
        return Err(Refusal::Arity(name));
    }
    to.change(words.at(1), |hash: &mut Hash| {
        let before = hash.len();
        let mut pairs = words.after(2);
        while let (Some(field), Some(value)) = (pairs.next(), pairs.next()) {
            hash.insert(field, value.into());
        }
        Ok(hash.len() - before)
    })
}

fn set_new(
    to: &mut Writing<'_>,
    words: Arguments<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), Refusal> {
    let (key, field) = (words.at(1), words.at(2));
    let is_new = !to
        .get::<Hash>(key)?
        .is_some_and(|hash| hash.contains(field));
    if is_new {
        to.change(key, |hash: &mut Hash| {
            Ok(hash.insert(field, words.at(3).into()))
        })?;
    }
    reply.truth(is_new);
    Ok(())
}

/// The value of the field that the command names.
fn value<'a>(from: &Reading<'a>, words: Arguments<'_>) -> Result<Option<&'a [u8]>, Refusal> {
    let hash = from.get::<Hash>(words.at(1))?;
    Ok(hash
        .and_then(|hash| hash.get(words.at(2)))
        .map(|value| &**value))
}

fn get(from: &Reading<'_>, words: Arguments<'_>, reply: &mut Reply<'_>) -> Result<(), Refusal> {
    reply.bulk_or_null(value(from, words)?);
    Ok(())
}

fn exists(from: &Reading<'_>, words: Arguments<'_>, reply: &mut Reply<'_>) -> Result<(), Refusal> {
    reply.truth(value(from, words)?.is_some());
    Ok(())
}

fn value_length(
    from: &Reading<'_>,
    words: Arguments<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), Refusal> {
    reply.count(value(from, words)?.map_or(0, <[u8]>::len));
    Ok(())
}

fn length(from: &Reading<'_>, words: Arguments<'_>, reply: &mut Reply<'_>) -> Result<(), Refusal> {
    reply.count(from.get::<Hash>(words.at(1))?.map_or(0, Hash::len));
    Ok(())
}

fn get_many(
    from: &Reading<'_>,
    words: Arguments<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), Refusal> {
    let hash = from.get::<Hash>(words.at(1))?;
    reply.array(words.len() - 2);
    for field in words.after(2) {
        let value = hash.and_then(|hash| hash.get(field));
        reply.bulk_or_null(value.map(|value| &**value));
    }
    Ok(())
}

fn get_all(from: &Reading<'_>, words: Arguments<'_>, reply: &mut Reply<'_>) -> Result<(), Refusal> {
    let hash = from.get::<Hash>(words.at(1))?;
    reply.map(hash.map_or(0, Hash::len));
    for (field, value) in hash.into_iter().flat_map(Hash::iter) {
        reply.bulk(field);
        reply.bulk(value);
    }
    Ok(())
}

fn fields(from: &Reading<'_>, words: Arguments<'_>, reply: &mut Reply<'_>) -> Result<(), Refusal> {
    let hash = from.get::<Hash>(words.at(1))?;
    reply.array(hash.map_or(0, Hash::len));
    hash.into_iter()
        .flat_map(Hash::iter)
        .for_each(|(field, _)| reply.bulk(field));
    Ok(())
}

fn values(from: &Reading<'_>, words: Arguments<'_>, reply: &mut Reply<'_>) -> Result<(), Refusal> {
    let hash = from.get::<Hash>(words.at(1))?;
    reply.array(hash.map_or(0, Hash::len));
    hash.into_iter()
        .flat_map(Hash::iter)
        .for_each(|(_, value)| reply.bulk(value));
    Ok(())
}

fn delete(
    to: &mut Writing<'_>,
    words: Arguments<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), Refusal> {
    let deleted = to.change(words.at(1), |hash: &mut Hash| {
        Ok(words
            .after(2)
            .filter(|field| hash.remove(field).is_some())
            .count())
    });
    reply.count(deleted?);
    Ok(())
}

fn add(to: &mut Writing<'_>, words: Arguments<'_>, reply: &mut Reply<'_>) -> Result<(), Refusal> {
    let amount = integer(words.at(3))?;
    let old = value(&to.reading(), words)?.map_or(Ok(0), integer);
    let old = old.map_err(|_| Refusal::Other("ERR hash value is not an integer"))?;
    let sum = old.checked_add(amount);
    let sum = sum.ok_or(Refusal::Other("ERR increment or decrement would overflow"))?;
    let text = alloc::format!("{sum}").into_bytes();
    to.change(words.at(1), |hash: &mut Hash| {
        Ok(hash.insert(words.at(2), text.into()))
    })?;
    reply.integer(sum);
    Ok(())
}

fn add_float(
    to: &mut Writing<'_>,
    words: Arguments<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), Refusal> {
    float(words.at(3))?;
    let old = value(&to.reading(), words)?.unwrap_or(b"0");
    let sum = add_floats(
        to.budget,
        old,
        words.at(3),
        Refusal::Other("ERR hash value is not a float"),
    )?;
    reply.bulk(&sum);
    to.change(words.at(1), |hash: &mut Hash| {
        Ok(hash.insert(words.at(2), sum.into()))
    })?;
    Ok(())
}

fn random(from: &Reading<'_>, words: Arguments<'_>, reply: &mut Reply<'_>) -> Result<(), Refusal> {
    let hash = from.get::<Hash>(words.at(1))?;
    if words.len() == 2 {
        let mut prng = rayos_base::prng::Prng::new(from.seed);
        let pick = hash.and_then(|hash| hash.pick(&mut prng));
        reply.bulk_or_null(pick.map(|(field, _)| field));
        return Ok(());
    }
    let count = integer(words.at(2))?;
    let has_values = words.len() == 4 && is(words.at(3), "withvalues");
    if words.len() > 3 && !has_values {
        return Err(Refusal::Syntax);
    }
    let begin = |reply: &mut Reply<'_>, count| {
        if has_values {
            reply.pairs(count)
        } else {
            reply.array(count)
        }
    };
    draw(hash, count, from, reply, begin, |field, value, reply| {
        if has_values {
            reply.pair();
        }
        reply.bulk(field);
        if has_values {
            reply.bulk(value);
        }
    })
}

fn scan(from: &Reading<'_>, words: Arguments<'_>, reply: &mut Reply<'_>) -> Result<(), Refusal> {
    let table = from.get::<Hash>(words.at(1))?;
    Scan::parse(words.after(2), table.is_none(), false)?.run(
        from,
        table,
        reply,
        |field, value, reply| {
            reply.bulk(field);
            reply.bulk(value);
            2
        },
    )
}
