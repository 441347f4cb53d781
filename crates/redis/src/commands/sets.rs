//! Commands on sets, including union, intersection and difference.

use super::change_each;
use super::scan::{Scan, reply_random};
use super::{
    ALL_KEYS, KEY, KeySpec, RedisCommand, TWO_KEYS, count_fitting, grow, len, positive, read, write,
};
use crate::arguments::Arguments;
use crate::entry::TREE_WORK;
use crate::error::{RedisError, RedisResult};
use crate::notify::EventClass;
use crate::number::integer;
use crate::resp::RespWriter;
use crate::state::table::QuotaSize;
use crate::state::value::{Set, ValueVariant};
use crate::state::{ReadContext, WriteContext};
use SetOperation::{Difference, Intersection, Union};
use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use rayos_base::prng::Prng;

pub(crate) const COMMANDS: &[RedisCommand] = &[
    grow("sadd", -3, KEY, |to, args, reply| {
        change_each::<Set>(to, args, reply, (EventClass::Set, "sadd"), |set, it| {
            set.insert(it, ()).is_none()
        })
    }),
    write("srem", -3, KEY, |to, args, reply| {
        change_each::<Set>(to, args, reply, (EventClass::Set, "srem"), |set, it| {
            set.remove(it).is_some()
        })
    }),
    read("sismember", 3, KEY, |from, args, reply| {
        let set = from.get::<Set>(args.at(1))?;
        reply.boolean(set.is_some_and(|set| set.contains(args.at(2))));
        Ok(())
    }),
    read("smismember", -3, KEY, |from, args, reply| {
        let set = from.get::<Set>(args.at(1))?;
        reply.begin_array(args.len() - 2);
        args.after(2)
            .for_each(|member| reply.boolean(set.is_some_and(|set| set.contains(member))));
        Ok(())
    }),
    read("scard", 2, KEY, len::<Set>),
    read("smembers", 2, KEY, with!(combine, Union)),
    write("spop", -2, KEY, pop).visits(),
    read("srandmember", -2, KEY, random).visits(),
    grow("smove", 4, TWO_KEYS, move_member),
    read("sunion", -2, ALL_KEYS, with!(combine, Union)).visits(),
    read("sinter", -2, ALL_KEYS, with!(combine, Intersection)).visits(),
    read("sdiff", -2, ALL_KEYS, with!(combine, Difference)).visits(),
    read("sintercard", -3, KeySpec::Counted(1), intersection_length).visits(),
    grow("sunionstore", -3, ALL_KEYS, with!(store, Union)).visits(),
    grow("sinterstore", -3, ALL_KEYS, with!(store, Intersection)).visits(),
    grow("sdiffstore", -3, ALL_KEYS, with!(store, Difference)).visits(),
    read("sscan", -3, KEY, |from, args, reply| {
        let table = from.get::<Set>(args.at(1))?;
        let scan = Scan::parse(args.after(2), table.is_none(), false)?;
        scan.run(from, table, reply, |member, (), reply| {
            reply.bulk(member);
            1
        })
    }),
];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum SetOperation {
    Union,
    Intersection,
    /// Members of the first set that are in none of the others.
    Difference,
}

/// The temporary memory for a reference to a member, in a tree and in a growing vector.
const MEMBER_SCRATCH_BYTES: usize = 48;

fn members<'a>(
    from: &ReadContext<'a>,
    keys: Arguments,
    operation: SetOperation,
) -> RedisResult<Vec<&'a [u8]>> {
    let sets = keys
        .map(|key| from.get::<Set>(key))
        .collect::<Result<Vec<_>, _>>()?;
    let of = |set: Option<&'a Set>| {
        set.into_iter()
            .flat_map(Set::iter)
            .map(|(member, ())| member)
    };

    let bytes = |set: &Option<&Set>| set.map_or(0, Set::size_bytes);
    let smallest = sets.iter().min_by_key(|set| set.map_or(0, Set::len));
    let visited_bytes = match operation {
        Intersection => smallest.map_or(0, bytes) * sets.len(),
        Union | Difference => sets.iter().map(bytes).sum(),
    };
    from.budget.charge(TREE_WORK * visited_bytes)?;

    let collected = match operation {
        Intersection => smallest.and_then(|set| set.map(Set::len)).unwrap_or(0),
        Union | Difference => sets.iter().flatten().map(|set| set.len()).sum(),
    };
    from.check_scratch(MEMBER_SCRATCH_BYTES * collected)?;

    let all = |sets: &[Option<&'a Set>]| {
        // `collect` would buffer all duplicates before it removes them.
        let mut all = BTreeSet::new();
        all.extend(sets.iter().flat_map(|set| of(*set)));
        all
    };
    Ok(match operation {
        Union => all(&sets).into_iter().collect(),
        Intersection => {
            let contains = |set: &Option<&Set>, member| set.is_some_and(|set| set.contains(member));
            let candidates = smallest.into_iter().flat_map(|set| of(*set));
            candidates
                .filter(|member| sets.iter().all(|set| contains(set, member)))
                .collect()
        }
        Difference => {
            let (first, others) = sets.split_first().ok_or(RedisError::Syntax)?;
            let others = all(others);
            of(*first)
                .filter(|member| !others.contains(member))
                .collect()
        }
    })
}

fn combine(
    from: &ReadContext,
    args: Arguments,
    reply: &mut RespWriter,
    operation: SetOperation,
) -> RedisResult {
    let members = members(from, args.after(1), operation)?;
    reply.begin_set(members.len());
    members.iter().for_each(|member| reply.bulk(member));
    Ok(())
}

fn store(
    to: &mut WriteContext,
    args: Arguments,
    reply: &mut RespWriter,
    operation: SetOperation,
) -> RedisResult {
    let members = members(&to.as_read(), args.after(2), operation)?;
    to.check_quota(
        members
            .iter()
            .map(|member| member.len() + <()>::ENTRY)
            .sum(),
    )?;
    let mut set = Set::default();
    for member in members {
        set.insert(member, ());
    }
    reply.unsigned_integer(set.len());
    let event = ["sunionstore", "sinterstore", "sdiffstore"][operation as usize];
    to.store(args.at(1), set.into_value(), EventClass::Set, event);
    Ok(())
}

fn intersection_length(from: &ReadContext, args: Arguments, reply: &mut RespWriter) -> RedisResult {
    if integer(args.at(1)).is_ok_and(|count| count > args.len() as i64 - 2) {
        return Err(RedisError::Other(
            "ERR Number of keys can't be greater than number of args",
        ));
    }
    let (keys, options) = super::counted_keys(args.after(1))?;
    let limit = super::length_limit(options)?;
    let length = members(from, keys, Intersection)?.len();
    reply.unsigned_integer(length.min(limit));
    Ok(())
}

fn pop(to: &mut WriteContext, args: Arguments, reply: &mut RespWriter) -> RedisResult {
    let mut prng = Prng::new(to.seed);
    let count = match args.len() {
        2 => None,
        3 => Some(positive(args.at(2))?),
        _ => return Err(RedisError::Syntax),
    };

    let pops = count != Some(0) && to.contains(args.at(1));
    to.change(args.at(1), |set: &mut Set| {
        let Some(count) = count else {
            let member = set
                .pick(&mut prng)
                .map(|(member, ())| Box::<[u8]>::from(member));
            reply.bulk_or_null(member.as_deref());
            member.map(|member| set.remove(&member));
            return Ok(());
        };

        // Copy only the members that fit in the reply.
        let mut chosen = Vec::<Box<[u8]>>::new();
        let sample = set.sample(count, &mut prng).map(|(member, ())| member);
        let count = count_fitting(sample.inspect(|member| chosen.push((*member).into())));
        reply.begin_set(count);
        for member in &chosen[..count] {
            reply.bulk(member);
            set.remove(member);
        }
        Ok(())
    })?;

    if pops {
        to.notify(EventClass::Set, "spop", args.at(1));
    }
    Ok(())
}

fn random(from: &ReadContext, args: Arguments, reply: &mut RespWriter) -> RedisResult {
    let set = from.get::<Set>(args.at(1))?;
    if args.len() > 3 {
        return Err(RedisError::Syntax);
    }
    reply_random(set, from, args, reply, "", |_, ()| {})
}

fn move_member(to: &mut WriteContext, args: Arguments, reply: &mut RespWriter) -> RedisResult {
    let source = args.at(1);
    let target = args.at(2);
    let member = args.at(3);
    let Some(set) = to.get::<Set>(source)? else {
        reply.integer(0);
        return Ok(());
    };
    let is_in = set.contains(member);
    to.get::<Set>(target)?;
    if is_in && source != target {
        to.change(source, |set: &mut Set| Ok(set.remove(member)))?;
        to.notify(EventClass::Set, "srem", source);
        if to.change(target, |set: &mut Set| Ok(set.insert(member, ()).is_none()))? {
            to.notify(EventClass::Set, "sadd", target);
        }
    }
    reply.boolean(is_in);
    Ok(())
}
