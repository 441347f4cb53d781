//! Unions, intersections and differences of sorted sets.
//!
//! Members of plain sets have score 1.

use super::sets::SetOperation::{self, Difference, Intersection, Union};
use super::{KeySpec, RedisCommand, grow, is, read};
use crate::arguments::Arguments;
use crate::entry::TREE_WORK;
use crate::error::{RedisError, RedisResult};
use crate::notify::EventClass;
use crate::number::float;
use crate::resp::RespWriter;
use crate::state::sorted::SortedSet;
use crate::state::value::{Value, ValueVariant};
use crate::state::{ReadContext, WriteContext};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

const SOURCES: KeySpec = KeySpec::Counted(1);
const STORE_KEYS: KeySpec = KeySpec::Counted(2);

pub(crate) const COMMANDS: &[RedisCommand] = &[
    read("zunion", -3, SOURCES, with!(merge, Union)).visits(),
    read("zinter", -3, SOURCES, with!(merge, Intersection)).visits(),
    read("zdiff", -3, SOURCES, with!(merge, Difference)).visits(),
    read("zintercard", -3, SOURCES, |from, args, reply| {
        let (keys, options) = source_keys(args, 1)?;
        let merge = Merge::of(from, keys, Intersection)?;
        let limit = super::length_limit(options)?;
        let merged = merge.run(Intersection);
        reply.unsigned_integer(merged.len().min(limit));
        Ok(())
    })
    .visits(),
    grow("zunionstore", -4, STORE_KEYS, with!(store, Union)).visits(),
    grow("zinterstore", -4, STORE_KEYS, with!(store, Intersection)).visits(),
    grow("zdiffstore", -4, STORE_KEYS, with!(store, Difference)).visits(),
];

/// Like `counted_keys`, for the `numkeys` argument at index `at`.
fn source_keys(args: Arguments<'_>, at: usize) -> RedisResult<(Arguments<'_>, Arguments<'_>)> {
    super::counted_keys(args.after(at)).map_err(|error| match crate::number::integer(args.at(at)) {
        Ok(..=0) => RedisError::format(format_args!(
            "ERR at least 1 input key is needed for '{}' command",
            args.at(0).to_ascii_lowercase().escape_ascii()
        )),
        _ => error,
    })
}

fn sum(one: f64, other: f64) -> f64 {
    nan_to_zero(one + other)
}

/// Maps NaN to 0, so that infinity minus infinity and 0 times infinity both give 0.
fn nan_to_zero(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}

struct Merge<'a> {
    sources: Vec<Option<&'a Value>>,
    weights: Vec<f64>,
    aggregate: fn(f64, f64) -> f64,
    has_scores: bool,
}

/// The temporary memory for a reference to a member and its score, in a tree and in a growing vector.
const MEMBER_SCRATCH_BYTES: usize = 112;

impl<'a> Merge<'a> {
    fn of(from: &ReadContext<'a>, keys: Arguments, operation: SetOperation) -> RedisResult<Self> {
        let mut sources = Vec::with_capacity(keys.len());
        let mut bytes = 0;
        for key in keys {
            let source = from.item(key).map(|item| &item.value);
            bytes += match source {
                Some(Value::Sorted(sorted)) => sorted.scores().size_bytes(),
                Some(Value::Set(set)) => set.size_bytes(),
                Some(_) => return Err(RedisError::WrongType),
                None => 0,
            };
            sources.push(source);
        }
        from.budget.charge(TREE_WORK * bytes)?;
        let collected = sources
            .iter()
            .take(if operation == Union { keys.len() } else { 1 });
        let members: usize = collected.flatten().map(|source| source.len()).sum();
        from.check_scratch(MEMBER_SCRATCH_BYTES * members)?;
        Ok(Self {
            weights: alloc::vec![1.0; keys.len()],
            sources,
            aggregate: sum,
            has_scores: false,
        })
    }

    fn parse(
        from: &ReadContext<'a>,
        args: Arguments,
        operation: SetOperation,
        is_stored: bool,
    ) -> RedisResult<Self> {
        let (keys, mut options) = source_keys(args, 1 + usize::from(is_stored))?;
        let mut merge = Self::of(from, keys, operation)?;

        while let Some(option) = options.next() {
            let is_plain = operation == Difference;
            if !is_plain && is(option, "weights") && options.len() >= keys.len() {
                for (weight, arg) in merge.weights.iter_mut().zip(options) {
                    *weight = float(arg)
                        .map_err(|_| RedisError::Other("ERR weight value is not a float"))?;
                }
                options = options.after(keys.len());
            } else if !is_plain && is(option, "aggregate") {
                merge.aggregate = match options.next().unwrap_or_default() {
                    arg if is(arg, "sum") => sum,
                    arg if is(arg, "min") => f64::min,
                    arg if is(arg, "max") => f64::max,
                    _ => return Err(RedisError::Syntax),
                };
            } else if !is_stored && is(option, "withscores") {
                merge.has_scores = true;
            } else {
                return Err(RedisError::Syntax);
            }
        }
        Ok(merge)
    }

    /// Returns the resulting members, sorted by score.
    fn run(&self, operation: SetOperation) -> Vec<(&'a [u8], f64)> {
        // Each member's score, and the number of sources that contain it.
        let mut members = BTreeMap::<&[u8], (f64, usize)>::new();
        for (index, (source, weight)) in self.sources.iter().zip(&self.weights).enumerate() {
            let mut add = |member: &'a [u8], score: f64| {
                let score = nan_to_zero(score * weight);
                match members.get_mut(member) {
                    Some((old, count)) => {
                        *old = (self.aggregate)(*old, score);
                        *count += 1;
                    }
                    None if operation == Union || index == 0 => {
                        members.insert(member, (score, 1));
                    }
                    None => {}
                }
            };

            match source {
                Some(Value::Sorted(sorted)) => {
                    sorted.iter().for_each(|(member, score)| add(member, score))
                }
                Some(Value::Set(set)) => set.iter().for_each(|(member, ())| add(member, 1.0)),
                _ => {}
            }
        }

        let is_in = |count| match operation {
            Union => true,
            Intersection => count == self.sources.len(),
            Difference => count == 1,
        };
        let members = members.into_iter().filter(|(_, (_, count))| is_in(*count));
        let mut result: Vec<_> = members
            .map(|(member, (score, _))| (member, score))
            .collect();
        // The sort is stable, so members with equal scores stay in lexicographic order.
        result.sort_by(|one, other| one.1.total_cmp(&other.1));
        result
    }
}

fn merge(
    from: &ReadContext,
    args: Arguments,
    reply: &mut RespWriter,
    operation: SetOperation,
) -> RedisResult {
    let merge = Merge::parse(from, args, operation, false)?;
    let result = merge.run(operation);
    let write_score = merge.has_scores.then_some(RespWriter::double);
    reply.entries(result.len(), result.into_iter(), write_score);
    Ok(())
}

fn store(
    to: &mut WriteContext,
    args: Arguments,
    reply: &mut RespWriter,
    operation: SetOperation,
) -> RedisResult {
    let members = Merge::parse(&to.as_read(), args, operation, true)?.run(operation);
    to.check_quota(
        members
            .iter()
            .map(|(member, _)| SortedSet::weight_of(member))
            .sum(),
    )?;
    let mut result = SortedSet::default();
    let mut editor = result.edit(members.len(), to.budget)?;
    for (member, score) in members {
        editor.set(member, Some(score));
    }
    drop(editor);
    reply.unsigned_integer(result.len());
    let event = ["zunionstore", "zinterstore", "zdiffstore"][operation as usize];
    to.store(args.at(1), result.into_value(), EventClass::Sorted, event);
    Ok(())
}
