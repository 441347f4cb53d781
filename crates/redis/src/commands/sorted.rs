//! Commands on sorted sets, but for ranges and combinations.

use super::scan::{Scan, draw};
use super::{Command, KEY, Keys, fitting, grow, is, positive, read, timeout, write};
use crate::arguments::Arguments;
use crate::number::{Shortest, float, integer};
use crate::refusal::Refusal;
use crate::resp::Reply;
use crate::state::sorted::Sorted;
use crate::state::{Reading, Writing};
use alloc::boxed::Box;
use alloc::vec::Vec;
use rayos_base::prng::Prng;

const KEYS_AND_TIMEOUT: Keys = Keys::At(1, -2, 1);

pub const ROWS: &[Command] = &[
    grow("zadd", -4, KEY, add).moves(),
    grow("zincrby", 4, KEY, |to, words, reply| {
        let amount = float(words.at(2))?;
        let score = change_score(
            to,
            words.at(1),
            words.at(3),
            amount,
            &Conditions {
                is_sum: true,
                ..Conditions::default()
            },
        )?;
        reply.double(score.unwrap_or(amount));
        Ok(())
    })
    .moves(),
    write("zrem", -3, KEY, |to, words, reply| {
        let budget = to.budget;
        let removed = to.change(words.at(1), |sorted: &mut Sorted| {
            let mut editor = sorted.edit(words.len() - 2, budget)?;
            Ok(words
                .after(2)
                .filter(|member| editor.set(member, None).is_some())
                .count())
        });
        reply.count(removed?);
        Ok(())
    })
    .moves(),
    read("zcard", 2, KEY, |from, words, reply| {
        reply.count(from.get::<Sorted>(words.at(1))?.map_or(0, Sorted::len));
        Ok(())
    }),
    read("zscore", 3, KEY, |from, words, reply| {
        scores(from.get(words.at(1))?, words.after(2), reply)
    }),
    read("zmscore", -3, KEY, |from, words, reply| {
        reply.array(words.len() - 2);
        scores(from.get(words.at(1))?, words.after(2), reply)
    }),
    read("zrank", 3, KEY, |from, words, reply| {
        rank(from, words, reply, false)
    }),
    read("zrevrank", 3, KEY, |from, words, reply| {
        rank(from, words, reply, true)
    }),
    write("zpopmin", -2, KEY, |to, words, reply| {
        pop(to, words, reply, Side::Lowest)
    }),
    write("zpopmax", -2, KEY, |to, words, reply| {
        pop(to, words, reply, Side::Highest)
    }),
    write("zmpop", -4, Keys::Counted(1), |to, words, reply| {
        pop_many(to, words.after(1), reply)
    }),
    write("bzpopmin", -3, KEYS_AND_TIMEOUT, |to, words, reply| {
        pop_first(to, words, reply, Side::Lowest)
    })
    .waits(false, usize::MAX),
    write("bzpopmax", -3, KEYS_AND_TIMEOUT, |to, words, reply| {
        pop_first(to, words, reply, Side::Highest)
    })
    .waits(false, usize::MAX),
    write("bzmpop", -5, Keys::Counted(2), |to, words, reply| {
        timeout(words.at(1))?;
        pop_many(to, words.after(2), reply)
    })
    .waits(true, usize::MAX),
    read("zrandmember", -2, KEY, random).visits(),
    read("zscan", -3, KEY, |from, words, reply| {
        let table = from.get::<Sorted>(words.at(1))?.map(Sorted::scores);
        Scan::parse(words.after(2), table.is_none(), false)?.run(
            from,
            table,
            reply,
            |member, score, reply| {
                reply.bulk(member);
                reply.bulk_text(&Shortest(*score));
                2
            },
        )
    }),
];

/// When `ZADD` changes a score.
#[derive(Default)]
struct Conditions {
    is_new: bool,
    is_old: bool,
    is_greater: bool,
    is_less: bool,
    /// Count changes, too, not only new members.
    counts_changes: bool,
    /// Add to the old score.
    is_sum: bool,
}

impl Conditions {
    /// Reads the options and leaves the pairs of scores and members.
    fn parse(words: &mut Arguments<'_>) -> Result<Self, Refusal> {
        let mut conditions = Self::default();
        loop {
            let condition = match words.at(0) {
                word if is(word, "nx") => &mut conditions.is_new,
                word if is(word, "xx") => &mut conditions.is_old,
                word if is(word, "gt") => &mut conditions.is_greater,
                word if is(word, "lt") => &mut conditions.is_less,
                word if is(word, "ch") => &mut conditions.counts_changes,
                word if is(word, "incr") => &mut conditions.is_sum,
                _ => break,
            };
            *condition = true;
            words.next();
        }
        let Self {
            is_new,
            is_old,
            is_greater,
            is_less,
            is_sum,
            ..
        } = conditions;
        let pairs = words.len() / 2;
        if !words.len().is_multiple_of(2) || pairs == 0 {
            Err(Refusal::Syntax)
        } else if is_new && is_old {
            Err(Refusal::Other(
                "ERR XX and NX options at the same time are not compatible",
            ))
        } else if [is_greater, is_less, is_new]
            .iter()
            .filter(|is_set| **is_set)
            .count()
            > 1
        {
            Err(Refusal::Other(
                "ERR GT, LT, and/or NX options at the same time are not compatible",
            ))
        } else if is_sum && pairs > 1 {
            Err(Refusal::Other(
                "ERR INCR option supports a single increment-element pair",
            ))
        } else {
            Ok(conditions)
        }
    }

    /// The new score of a member; `None` leaves it as it is.
    fn apply(&self, old: Option<f64>, score: f64) -> Result<Option<f64>, Refusal> {
        let Some(old) = old else {
            return Ok((!self.is_old).then_some(score));
        };
        let new = if self.is_sum { old + score } else { score };
        if new.is_nan() {
            return Err(Refusal::Other("ERR resulting score is not a number (NaN)"));
        }
        let is_refused = self.is_new || self.is_greater && new <= old || self.is_less && new >= old;
        Ok((!is_refused).then_some(new))
    }
}

fn change_score(
    to: &mut Writing<'_>,
    key: &[u8],
    member: &[u8],
    score: f64,
    conditions: &Conditions,
) -> Result<Option<f64>, Refusal> {
    to.change(key, |sorted: &mut Sorted| {
        let new = conditions.apply(sorted.score(member), score)?;
        new.map(|new| sorted.insert(member, new));
        Ok(new)
    })
}

fn add(to: &mut Writing<'_>, words: Arguments<'_>, reply: &mut Reply<'_>) -> Result<(), Refusal> {
    let mut pairs = words.after(2);
    let conditions = Conditions::parse(&mut pairs)?;
    for score in pairs.step_by(2) {
        float(score)?;
    }
    if conditions.is_sum {
        match change_score(
            to,
            words.at(1),
            pairs.at(1),
            float(pairs.at(0))?,
            &conditions,
        )? {
            Some(score) => reply.double(score),
            None => reply.null(),
        }
        return Ok(());
    }
    let budget = to.budget;
    let changed = to.change(words.at(1), |sorted: &mut Sorted| {
        let mut editor = sorted.edit(pairs.len() / 2, budget)?;
        let mut changed = 0;
        while let (Some(score), Some(member)) = (pairs.next(), pairs.next()) {
            let old = editor.score(member);
            if let Some(score) = conditions.apply(old, float(score)?)? {
                editor.set(member, Some(score));
                changed +=
                    usize::from(old.is_none() || conditions.counts_changes && old != Some(score));
            }
        }
        Ok(changed)
    });
    reply.count(changed?);
    Ok(())
}

fn scores(
    sorted: Option<&Sorted>,
    members: Arguments<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), Refusal> {
    for member in members {
        match sorted.and_then(|sorted| sorted.score(member)) {
            Some(score) => reply.double(score),
            None => reply.null(),
        }
    }
    Ok(())
}

fn rank(
    from: &Reading<'_>,
    words: Arguments<'_>,
    reply: &mut Reply<'_>,
    is_reversed: bool,
) -> Result<(), Refusal> {
    let sorted = from.get::<Sorted>(words.at(1))?;
    match sorted.and_then(|sorted| Some((sorted.rank(words.at(2))?, sorted.len()))) {
        Some((rank, length)) => reply.count(if is_reversed { length - 1 - rank } else { rank }),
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
fn take(to: &mut Writing<'_>, key: &[u8], side: Side, count: usize) -> Result<Members, Refusal> {
    to.change(key, |sorted: &mut Sorted| {
        let count = match side {
            Side::Lowest => fitting(sorted.iter().take(count).map(|(member, _)| member)),
            Side::Highest => fitting(sorted.iter().rev().take(count).map(|(member, _)| member)),
        };
        Ok((0..count)
            .filter_map(|_| sorted.pop(side == Side::Highest))
            .collect())
    })
}

fn pop(
    to: &mut Writing<'_>,
    words: Arguments<'_>,
    reply: &mut Reply<'_>,
    side: Side,
) -> Result<(), Refusal> {
    let has_count = words.len() == 3;
    let count = match words.len() {
        2 => 1,
        3 => positive(words.at(2))?,
        _ => return Err(Refusal::Syntax),
    };
    let taken = take(to, words.at(1), side, count)?;
    if has_count {
        reply.pairs(taken.len());
    } else {
        reply.array(2 * taken.len());
    }
    for (member, score) in &taken {
        if has_count {
            reply.pair();
        }
        reply.bulk(member);
        reply.double(*score);
    }
    Ok(())
}

/// `ZMPOP`, from the number of keys on.
fn pop_many(
    to: &mut Writing<'_>,
    words: Arguments<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), Refusal> {
    let (keys, mut options) = super::counted_keys(words)?;
    let side = match options.next().unwrap_or_default() {
        word if is(word, "min") => Side::Lowest,
        word if is(word, "max") => Side::Highest,
        _ => return Err(Refusal::Syntax),
    };
    let count = super::pop_count(options)?;
    for key in keys {
        if to.get::<Sorted>(key)?.is_none() {
            continue;
        }
        let taken = take(to, key, side, count)?;
        reply.array(2);
        reply.bulk(key);
        reply.array(taken.len());
        for (member, score) in &taken {
            reply.array(2);
            reply.bulk(member);
            reply.double(*score);
        }
        return Ok(());
    }
    reply.null_array();
    Ok(())
}

fn pop_first(
    to: &mut Writing<'_>,
    words: Arguments<'_>,
    reply: &mut Reply<'_>,
    side: Side,
) -> Result<(), Refusal> {
    timeout(words.at(words.len() - 1))?;
    for key in words.first(words.len() - 1).after(1) {
        if to.get::<Sorted>(key)?.is_some() {
            for (member, score) in take(to, key, side, 1)? {
                reply.array(3);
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

fn random(from: &Reading<'_>, words: Arguments<'_>, reply: &mut Reply<'_>) -> Result<(), Refusal> {
    let scores = from.get::<Sorted>(words.at(1))?.map(Sorted::scores);
    if words.len() == 2 {
        let mut prng = Prng::new(from.seed);
        let pick = scores.and_then(|scores| scores.pick(&mut prng));
        reply.bulk_or_null(pick.map(|(member, _)| member));
        return Ok(());
    }
    let count = integer(words.at(2))?;
    let has_scores = words.len() == 4 && is(words.at(3), "withscores");
    if words.len() > 3 && !has_scores {
        return Err(Refusal::Syntax);
    }
    let begin = |reply: &mut Reply<'_>, count| {
        if has_scores {
            reply.pairs(count)
        } else {
            reply.array(count)
        }
    };
    draw(scores, count, from, reply, begin, |member, score, reply| {
        if has_scores {
            reply.pair();
        }
        reply.bulk(member);
        if has_scores {
            reply.double(*score);
        }
    })
}
