//! Commands on sorted sets, except ranges and set operations.

use super::Blocking::{MultiPop, Pop};
use super::scan::{Scan, reply_random};
use super::{
    KEY, KEYS_AND_TIMEOUT, KeySpec, RedisCommand, count_fitting, grow, is, len, positive, read,
    timeout, write,
};
use crate::arguments::Arguments;
use crate::error::{RedisError, RedisResult};
use crate::notify::EventClass;
use crate::number::{ShortestFloat, float};
use crate::resp::RespWriter;
use crate::state::sorted::SortedSet;
use crate::state::{ReadContext, WriteContext};
use Side::{Highest, Lowest};
use alloc::boxed::Box;
use alloc::vec::Vec;

pub(crate) const COMMANDS: &[RedisCommand] = &[
    grow("zadd", -4, KEY, add).moves(),
    grow("zincrby", 4, KEY, |to, args, reply| {
        let conditions = Conditions {
            is_sum: true,
            ..Conditions::default()
        };
        increment(to, args.at(1), args.after(2), &conditions, reply)
    })
    .moves(),
    write("zrem", -3, KEY, |to, args, reply| {
        let budget = to.budget;
        let removed = to.change(args.at(1), |sorted: &mut SortedSet| {
            let mut editor = sorted.edit(args.len() - 2, budget)?;
            Ok(args
                .after(2)
                .filter(|member| editor.set(member, None).is_some())
                .count())
        });
        if let Ok(1..) = removed {
            to.notify(EventClass::Sorted, "zrem", args.at(1));
        }
        reply.unsigned_integer(removed?);
        Ok(())
    })
    .moves(),
    read("zcard", 2, KEY, len::<SortedSet>),
    read("zscore", 3, KEY, |from, args, reply| {
        scores(from.get(args.at(1))?, args.after(2), reply)
    }),
    read("zmscore", -3, KEY, |from, args, reply| {
        reply.begin_array(args.len() - 2);
        scores(from.get(args.at(1))?, args.after(2), reply)
    }),
    read("zrank", 3, KEY, with!(rank, false)),
    read("zrevrank", 3, KEY, with!(rank, true)),
    write("zpopmin", -2, KEY, with!(pop, Lowest)),
    write("zpopmax", -2, KEY, with!(pop, Highest)),
    write("zmpop", -4, KeySpec::Counted(1), |to, args, reply| {
        pop_many(to, args.after(1), reply)
    }),
    write("bzpopmin", -3, KEYS_AND_TIMEOUT, with!(pop_first, Lowest)).blocking(Pop("zset")),
    write("bzpopmax", -3, KEYS_AND_TIMEOUT, with!(pop_first, Highest)).blocking(Pop("zset")),
    write("bzmpop", -5, KeySpec::Counted(2), |to, args, reply| {
        timeout(args.at(1))?;
        pop_many(to, args.after(2), reply)
    })
    .blocking(MultiPop("zset")),
    read("zrandmember", -2, KEY, random).visits(),
    read("zscan", -3, KEY, |from, args, reply| {
        let table = from.get::<SortedSet>(args.at(1))?.map(SortedSet::scores);
        let scan = Scan::parse(args.after(2), table.is_none(), false)?;
        scan.run(from, table, reply, |member, score, reply| {
            reply.bulk(member);
            reply.bulk_text(&ShortestFloat(*score));
            2
        })
    }),
];

/// The options of `ZADD`.
#[derive(Default)]
struct Conditions {
    is_new: bool,
    is_old: bool,
    is_greater: bool,
    is_less: bool,
    /// `CH`: count changed members as well as new ones.
    counts_changes: bool,
    /// `INCR`: add to the old score.
    is_sum: bool,
}

impl Conditions {
    /// Consumes the options, leaving the score-member pairs in `args`.
    fn parse(args: &mut Arguments) -> RedisResult<Self> {
        let mut conditions = Self::default();
        loop {
            let condition = match args.at(0) {
                arg if is(arg, "nx") => &mut conditions.is_new,
                arg if is(arg, "xx") => &mut conditions.is_old,
                arg if is(arg, "gt") => &mut conditions.is_greater,
                arg if is(arg, "lt") => &mut conditions.is_less,
                arg if is(arg, "ch") => &mut conditions.counts_changes,
                arg if is(arg, "incr") => &mut conditions.is_sum,
                _ => break,
            };
            *condition = true;
            args.next();
        }

        let exclusive = [conditions.is_new, conditions.is_greater, conditions.is_less];
        let pairs = args.len() / 2;
        if !args.len().is_multiple_of(2) || pairs == 0 {
            Err(RedisError::Syntax)
        } else if conditions.is_new && conditions.is_old {
            Err(RedisError::Other(
                "ERR XX and NX options at the same time are not compatible",
            ))
        } else if exclusive.into_iter().filter(|is_set| *is_set).count() > 1 {
            Err(RedisError::Other(
                "ERR GT, LT, and/or NX options at the same time are not compatible",
            ))
        } else if conditions.is_sum && pairs > 1 {
            Err(RedisError::Other(
                "ERR INCR option supports a single increment-element pair",
            ))
        } else {
            Ok(conditions)
        }
    }

    /// Returns a member's new score, or `None` if the member is to stay unchanged.
    fn apply(&self, old: Option<f64>, score: f64) -> RedisResult<Option<f64>> {
        let Some(old) = old else {
            return Ok((!self.is_old).then_some(score));
        };
        let new = if self.is_sum { old + score } else { score };
        if new.is_nan() {
            return Err(RedisError::Other(
                "ERR resulting score is not a number (NaN)",
            ));
        }
        let is_refused = self.is_new || self.is_greater && new <= old || self.is_less && new >= old;
        Ok((!is_refused).then_some(new))
    }
}

/// Adds to a member's score. `pair` holds the amount and the member.
fn increment(
    to: &mut WriteContext,
    key: &[u8],
    pair: Arguments,
    conditions: &Conditions,
    reply: &mut RespWriter,
) -> RedisResult {
    let amount = float(pair.at(0))?;
    let member = pair.at(1);
    let has_changed = to.change(key, |sorted: &mut SortedSet| {
        let old = sorted.score(member);
        let new = conditions.apply(old, amount)?;
        new.map(|new| sorted.insert(member, new));
        match new {
            Some(score) => reply.double(score),
            None => reply.null(),
        }
        Ok(new.is_some() && new != old)
    })?;
    if has_changed {
        to.notify(EventClass::Sorted, "zincr", key);
    }
    Ok(())
}

pub(super) fn add(to: &mut WriteContext, args: Arguments, reply: &mut RespWriter) -> RedisResult {
    let mut pairs = args.after(2);
    let conditions = Conditions::parse(&mut pairs)?;
    for score in pairs.step_by(2) {
        float(score)?;
    }
    if conditions.is_sum {
        return increment(to, args.at(1), pairs, &conditions, reply);
    }

    let budget = to.budget;
    let mut has_changed = false;
    let changed = to.change(args.at(1), |sorted: &mut SortedSet| {
        let mut editor = sorted.edit(pairs.len() / 2, budget)?;
        let mut changed = 0;
        while let (Some(score), Some(member)) = (pairs.next(), pairs.next()) {
            let old = editor.score(member);
            if let Some(score) = conditions.apply(old, float(score)?)? {
                editor.set(member, Some(score));
                has_changed |= old != Some(score);
                changed +=
                    usize::from(old.is_none() || conditions.counts_changes && old != Some(score));
            }
        }
        Ok(changed)
    });

    if has_changed {
        to.notify(EventClass::Sorted, "zadd", args.at(1));
    }
    reply.unsigned_integer(changed?);
    Ok(())
}

fn scores(sorted: Option<&SortedSet>, members: Arguments, reply: &mut RespWriter) -> RedisResult {
    for member in members {
        match sorted.and_then(|sorted| sorted.score(member)) {
            Some(score) => reply.double(score),
            None => reply.null(),
        }
    }
    Ok(())
}

fn rank(
    from: &ReadContext,
    args: Arguments,
    reply: &mut RespWriter,
    is_reversed: bool,
) -> RedisResult {
    let sorted = from.get::<SortedSet>(args.at(1))?;
    match sorted.and_then(|sorted| Some((sorted.rank(args.at(2))?, sorted.len()))) {
        Some((rank, length)) => {
            reply.unsigned_integer(if is_reversed { length - 1 - rank } else { rank })
        }
        None => reply.null(),
    }
    Ok(())
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Side {
    Lowest,
    Highest,
}

/// Members that were removed, with their scores.
type Members = Vec<(Box<[u8]>, f64)>;

/// Removes up to `count` members, but no more than a reply can hold.
fn take(to: &mut WriteContext, key: &[u8], side: Side, count: usize) -> RedisResult<Members> {
    let taken: Members = to.change(key, |sorted: &mut SortedSet| {
        let count = match side {
            Lowest => count_fitting(sorted.iter().take(count).map(|(member, _)| member)),
            Highest => count_fitting(sorted.iter().rev().take(count).map(|(member, _)| member)),
        };
        Ok((0..count)
            .filter_map(|_| sorted.pop(side == Highest))
            .collect())
    })?;
    if !taken.is_empty() {
        to.notify(
            EventClass::Sorted,
            ["zpopmin", "zpopmax"][side as usize],
            key,
        );
    }
    Ok(taken)
}

fn pop(to: &mut WriteContext, args: Arguments, reply: &mut RespWriter, side: Side) -> RedisResult {
    let has_count = args.len() == 3;
    let count = match args.len() {
        2 => 1,
        3 => positive(args.at(2))?,
        _ => return Err(RedisError::Syntax),
    };
    let taken = take(to, args.at(1), side, count)?;
    let members = taken.iter().map(|(member, score)| (&**member, *score));
    if has_count {
        reply.entries(taken.len(), members, Some(RespWriter::double));
    } else {
        reply.begin_array(2 * taken.len());
        for (member, score) in members {
            reply.bulk(member);
            reply.double(score);
        }
    }
    Ok(())
}

/// Handles `ZMPOP`. `args` starts at the `numkeys` argument.
fn pop_many(to: &mut WriteContext, args: Arguments, reply: &mut RespWriter) -> RedisResult {
    let (keys, mut options) = super::counted_keys(args)?;
    let side = match options.next().unwrap_or_default() {
        arg if is(arg, "min") => Lowest,
        arg if is(arg, "max") => Highest,
        _ => return Err(RedisError::Syntax),
    };
    let count = super::pop_count(options)?;
    for key in keys {
        if to.get::<SortedSet>(key)?.is_none() {
            continue;
        }
        let taken = take(to, key, side, count)?;
        reply.begin_array(2);
        reply.bulk(key);
        reply.begin_array(taken.len());
        for (member, score) in &taken {
            reply.begin_array(2);
            reply.bulk(member);
            reply.double(*score);
        }
        return Ok(());
    }
    reply.null_array();
    Ok(())
}

fn pop_first(
    to: &mut WriteContext,
    args: Arguments,
    reply: &mut RespWriter,
    side: Side,
) -> RedisResult {
    timeout(args.at(args.len() - 1))?;
    for key in args.first(args.len() - 1).after(1) {
        if to.get::<SortedSet>(key)?.is_some() {
            for (member, score) in take(to, key, side, 1)? {
                reply.begin_array(3);
                reply.bulk(key);
                reply.bulk(&member);
                reply.double(score);
            }
            return Ok(());
        }
    }
    reply.null_array();
    Ok(())
}

fn random(from: &ReadContext, args: Arguments, reply: &mut RespWriter) -> RedisResult {
    let scores = from.get::<SortedSet>(args.at(1))?.map(SortedSet::scores);
    reply_random(scores, from, args, reply, "withscores", |reply, score| {
        reply.double(*score)
    })
}
