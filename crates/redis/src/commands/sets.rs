//! Commands on sets, and what several of them have in common.

use super::scan::{Scan, draw};
use super::{ALL_KEYS, Command, KEY, Keys, TWO_KEYS, fitting, grow, positive, read, write};
use crate::arguments::Arguments;
use crate::budget::TREE_WORK;
use crate::number::integer;
use crate::refusal::Refusal;
use crate::resp::Reply;
use crate::state::table::Weight;
use crate::state::value::{Item, Set, Stored};
use crate::state::{Reading, Writing};
use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use rayos_base::prng::Prng;

pub const ROWS: &[Command] = &[
    grow("sadd", -3, KEY, add),
    write("srem", -3, KEY, remove),
    read("sismember", 3, KEY, |from, words, reply| {
        let set = from.get::<Set>(words.at(1))?;
        reply.truth(set.is_some_and(|set| set.contains(words.at(2))));
        Ok(())
    }),
    read("smismember", -3, KEY, |from, words, reply| {
        let set = from.get::<Set>(words.at(1))?;
        reply.array(words.len() - 2);
        words
            .after(2)
            .for_each(|member| reply.truth(set.is_some_and(|set| set.contains(member))));
        Ok(())
    }),
    read("scard", 2, KEY, |from, words, reply| {
        reply.count(from.get::<Set>(words.at(1))?.map_or(0, Set::len));
        Ok(())
    }),
    read("smembers", 2, KEY, |from, words, reply| {
        combine(from, words, reply, Rule::Union)
    }),
    write("spop", -2, KEY, pop).visits(),
    read("srandmember", -2, KEY, random).visits(),
    grow("smove", 4, TWO_KEYS, move_member),
    read("sunion", -2, ALL_KEYS, |from, words, reply| {
        combine(from, words, reply, Rule::Union)
    })
    .visits(),
    read("sinter", -2, ALL_KEYS, |from, words, reply| {
        combine(from, words, reply, Rule::Intersection)
    })
    .visits(),
    read("sdiff", -2, ALL_KEYS, |from, words, reply| {
        combine(from, words, reply, Rule::Difference)
    })
    .visits(),
    read("sintercard", -3, Keys::Counted(1), intersection_length).visits(),
    grow("sunionstore", -3, ALL_KEYS, |to, words, reply| {
        store(to, words, reply, Rule::Union)
    })
    .visits(),
    grow("sinterstore", -3, ALL_KEYS, |to, words, reply| {
        store(to, words, reply, Rule::Intersection)
    })
    .visits(),
    grow("sdiffstore", -3, ALL_KEYS, |to, words, reply| {
        store(to, words, reply, Rule::Difference)
    })
    .visits(),
    read("sscan", -3, KEY, |from, words, reply| {
        let table = from.get::<Set>(words.at(1))?;
        Scan::parse(words.after(2), table.is_none(), false)?.run(
            from,
            table,
            reply,
            |member, (), reply| {
                reply.bulk(member);
                1
            },
        )
    }),
];

/// What becomes of several sets.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Rule {
    Union,
    Intersection,
    /// Of the first one, without the others.
    Difference,
}

fn members<'a>(
    from: &Reading<'a>,
    keys: Arguments<'_>,
    rule: Rule,
) -> Result<Vec<&'a [u8]>, Refusal> {
    let sets = keys
        .map(|key| from.get::<Set>(key))
        .collect::<Result<Vec<_>, _>>()?;
    let of = |set: Option<&'a Set>| {
        set.into_iter()
            .flat_map(Set::iter)
            .map(|(member, ())| member)
    };
    let bytes = |set: &Option<&Set>| set.map_or(0, Set::bytes);
    let smallest = sets.iter().min_by_key(|set| set.map_or(0, Set::len));
    let visited_bytes = match rule {
        Rule::Intersection => smallest.map_or(0, bytes) * sets.len(),
        Rule::Union | Rule::Difference => sets.iter().map(bytes).sum(),
    };
    from.budget.charge(TREE_WORK * visited_bytes)?;
    let all = |sets: &[Option<&'a Set>]| {
        // `collect` would buffer all duplicates before it removes them.
        let mut all = BTreeSet::new();
        all.extend(sets.iter().flat_map(|set| of(*set)));
        all
    };
    Ok(match rule {
        Rule::Union => all(&sets).into_iter().collect(),
        Rule::Intersection => {
            let contains = |set: &Option<&Set>, member| set.is_some_and(|set| set.contains(member));
            let candidates = smallest.into_iter().flat_map(|set| of(*set));
            candidates
                .filter(|member| sets.iter().all(|set| contains(set, member)))
                .collect()
        }
        Rule::Difference => {
            let (first, others) = sets.split_first().ok_or(Refusal::Syntax)?;
            let others = all(others);
            of(*first)
                .filter(|member| !others.contains(member))
                .collect()
        }
    })
}

fn combine(
    from: &Reading<'_>,
    words: Arguments<'_>,
    reply: &mut Reply<'_>,
    rule: Rule,
) -> Result<(), Refusal> {
    let members = members(from, words.after(1), rule)?;
    reply.set(members.len());
    members.iter().for_each(|member| reply.bulk(member));
    Ok(())
}

fn store(
    to: &mut Writing<'_>,
    words: Arguments<'_>,
    reply: &mut Reply<'_>,
    rule: Rule,
) -> Result<(), Refusal> {
    let members = members(&to.reading(), words.after(2), rule)?;
    to.check_room(
        members
            .iter()
            .map(|member| member.len() + <()>::ENTRY)
            .sum(),
    )?;
    let mut set = Set::default();
    for member in members {
        set.insert(member, ());
    }
    reply.count(set.len());
    to.put(words.at(1), set.into_value(), Item::NEVER);
    Ok(())
}

fn intersection_length(
    from: &Reading<'_>,
    words: Arguments<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), Refusal> {
    if integer(words.at(1)).is_ok_and(|count| count > words.len() as i64 - 2) {
        return Err(Refusal::Other(
            "ERR Number of keys can't be greater than number of args",
        ));
    }
    let (keys, options) = super::counted_keys(words.after(1))?;
    let limit = super::length_limit(options)?;
    let length = members(from, keys, Rule::Intersection)?.len();
    reply.count(length.min(limit));
    Ok(())
}

fn add(to: &mut Writing<'_>, words: Arguments<'_>, reply: &mut Reply<'_>) -> Result<(), Refusal> {
    let added = to.change(words.at(1), |set: &mut Set| {
        Ok(words
            .after(2)
            .filter(|member| set.insert(member, ()).is_none())
            .count())
    });
    reply.count(added?);
    Ok(())
}

fn remove(
    to: &mut Writing<'_>,
    words: Arguments<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), Refusal> {
    let removed = to.change(words.at(1), |set: &mut Set| {
        Ok(words
            .after(2)
            .filter(|member| set.remove(member).is_some())
            .count())
    });
    reply.count(removed?);
    Ok(())
}

fn pop(to: &mut Writing<'_>, words: Arguments<'_>, reply: &mut Reply<'_>) -> Result<(), Refusal> {
    let mut prng = Prng::new(to.seed);
    let count = match words.len() {
        2 => None,
        3 => Some(positive(words.at(2))?),
        _ => return Err(Refusal::Syntax),
    };
    to.change(words.at(1), |set: &mut Set| {
        let Some(count) = count else {
            let member = set
                .pick(&mut prng)
                .map(|(member, ())| Box::<[u8]>::from(member));
            reply.bulk_or_null(member.as_deref());
            member.map(|member| set.remove(&member));
            return Ok(());
        };
        let chosen: Vec<Box<[u8]>> = set
            .sample(count, &mut prng)
            .map(|(member, ())| member.into())
            .collect();
        let count = fitting(chosen.iter().map(|member| &**member));
        reply.set(count);
        for member in &chosen[..count] {
            reply.bulk(member);
            set.remove(member);
        }
        Ok(())
    })
}

fn random(from: &Reading<'_>, words: Arguments<'_>, reply: &mut Reply<'_>) -> Result<(), Refusal> {
    let set = from.get::<Set>(words.at(1))?;
    match words.len() {
        2 => {
            let mut prng = Prng::new(from.seed);
            let pick = set.and_then(|set| set.pick(&mut prng));
            reply.bulk_or_null(pick.map(|(member, ())| member));
            Ok(())
        }
        3 => {
            let count = integer(words.at(2))?;
            draw(
                set,
                count,
                from,
                reply,
                |reply, count| reply.array(count),
                |member, (), reply| reply.bulk(member),
            )
        }
        _ => Err(Refusal::Syntax),
    }
}

fn move_member(
    to: &mut Writing<'_>,
    words: Arguments<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), Refusal> {
    let (source, target, member) = (words.at(1), words.at(2), words.at(3));
    let Some(set) = to.get::<Set>(source)? else {
        reply.integer(0);
        return Ok(());
    };
    let is_in = set.contains(member);
    to.get::<Set>(target)?;
    if is_in && source != target {
        to.change(source, |set: &mut Set| Ok(set.remove(member)))?;
        to.change(target, |set: &mut Set| Ok(set.insert(member, ())))?;
    }
    reply.truth(is_in);
    Ok(())
}
