//! Unions, intersections and differences of sorted sets.
//!
//! Plain sets count with score 1.

use super::sets::Rule;
use super::{Command, Keys, grow, is, read};
use crate::arguments::Arguments;
use crate::budget::TREE_WORK;
use crate::number::float;
use crate::refusal::Refusal;
use crate::resp::Reply;
use crate::state::sorted::Sorted;
use crate::state::value::{Item, Stored, Value};
use crate::state::{Reading, Writing};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

const SOURCES: Keys = Keys::Counted(1);
const STORED_SOURCES: Keys = Keys::Counted(2);

pub const ROWS: &[Command] = &[
    read("zunion", -3, SOURCES, |from, words, reply| {
        merge(from, words, reply, Rule::Union)
    })
    .visits(),
    read("zinter", -3, SOURCES, |from, words, reply| {
        merge(from, words, reply, Rule::Intersection)
    })
    .visits(),
    read("zdiff", -3, SOURCES, |from, words, reply| {
        merge(from, words, reply, Rule::Difference)
    })
    .visits(),
    read("zintercard", -3, SOURCES, |from, words, reply| {
        let (keys, options) = super::counted_keys(words.after(1))?;
        let merge = Merge::of(from, keys)?;
        let limit = super::length_limit(options)?;
        let merged = merge.run(Rule::Intersection);
        reply.count(merged.len().min(limit));
        Ok(())
    })
    .visits(),
    grow("zunionstore", -4, STORED_SOURCES, |to, words, reply| {
        store(to, words, reply, Rule::Union)
    })
    .visits(),
    grow("zinterstore", -4, STORED_SOURCES, |to, words, reply| {
        store(to, words, reply, Rule::Intersection)
    })
    .visits(),
    grow("zdiffstore", -4, STORED_SOURCES, |to, words, reply| {
        store(to, words, reply, Rule::Difference)
    })
    .visits(),
];

#[derive(Clone, Copy)]
enum Aggregate {
    Sum,
    Least,
    Greatest,
}

impl Aggregate {
    fn join(self, one: f64, other: f64) -> f64 {
        match self {
            Self::Sum => some(one + other),
            Self::Least => one.min(other),
            Self::Greatest => one.max(other),
        }
    }
}

/// Infinity minus infinity is 0, and so is 0 times infinity.
fn some(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}

struct Merge<'a> {
    sources: Vec<Option<&'a Value>>,
    weights: Vec<f64>,
    aggregate: Aggregate,
    has_scores: bool,
}

impl<'a> Merge<'a> {
    fn of(from: &Reading<'a>, keys: Arguments<'_>) -> Result<Self, Refusal> {
        let (mut sources, mut bytes) = (Vec::with_capacity(keys.len()), 0);
        for key in keys {
            let source = from.item(key).map(|item| &item.value);
            bytes += match source {
                Some(Value::Sorted(sorted)) => sorted.scores().bytes(),
                Some(Value::Set(set)) => set.bytes(),
                Some(_) => return Err(Refusal::WrongType),
                None => 0,
            };
            sources.push(source);
        }
        from.budget.charge(TREE_WORK * bytes)?;
        Ok(Self {
            weights: alloc::vec![1.0; keys.len()],
            sources,
            aggregate: Aggregate::Sum,
            has_scores: false,
        })
    }

    fn parse(
        from: &Reading<'a>,
        words: Arguments<'_>,
        rule: Rule,
        is_stored: bool,
    ) -> Result<Self, Refusal> {
        let (keys, mut options) = super::counted_keys(words)?;
        let mut merge = Self::of(from, keys)?;
        while let Some(option) = options.next() {
            let is_plain = rule == Rule::Difference;
            if !is_plain && is(option, "weights") && options.len() >= keys.len() {
                for (weight, word) in merge.weights.iter_mut().zip(options) {
                    *weight = float(word)
                        .map_err(|_| Refusal::Other("ERR weight value is not a float"))?;
                }
                options = options.after(keys.len());
            } else if !is_plain && is(option, "aggregate") {
                merge.aggregate = match options.next().unwrap_or_default() {
                    word if is(word, "sum") => Aggregate::Sum,
                    word if is(word, "min") => Aggregate::Least,
                    word if is(word, "max") => Aggregate::Greatest,
                    _ => return Err(Refusal::Syntax),
                };
            } else if !is_stored && is(option, "withscores") {
                merge.has_scores = true;
            } else {
                return Err(Refusal::Syntax);
            }
        }
        Ok(merge)
    }

    /// The members in their new order.
    fn run(&self, rule: Rule) -> Vec<(&'a [u8], f64)> {
        // Scores, and in how many sources a member is.
        let mut members = BTreeMap::<&[u8], (f64, usize)>::new();
        for (index, (source, weight)) in self.sources.iter().zip(&self.weights).enumerate() {
            let mut add = |member: &'a [u8], score: f64| {
                let score = some(score * weight);
                match members.get_mut(member) {
                    Some((old, count)) => {
                        (*old, *count) = (self.aggregate.join(*old, score), *count + 1)
                    }
                    None if rule == Rule::Union || index == 0 => {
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
        let is_in = |count| match rule {
            Rule::Union => true,
            Rule::Intersection => count == self.sources.len(),
            Rule::Difference => count == 1,
        };
        let members = members.into_iter().filter(|(_, (_, count))| is_in(*count));
        let mut result: Vec<_> = members
            .map(|(member, (score, _))| (member, score))
            .collect();
        // Members of the same score stay in the order of their bytes.
        result.sort_by(|one, other| one.1.total_cmp(&other.1));
        result
    }
}

fn merge(
    from: &Reading<'_>,
    words: Arguments<'_>,
    reply: &mut Reply<'_>,
    rule: Rule,
) -> Result<(), Refusal> {
    let merge = Merge::parse(from, words.after(1), rule, false)?;
    let result = merge.run(rule);
    if merge.has_scores {
        reply.pairs(result.len());
    } else {
        reply.array(result.len());
    }
    for (member, score) in result {
        if merge.has_scores {
            reply.pair();
        }
        reply.bulk(member);
        if merge.has_scores {
            reply.double(score);
        }
    }
    Ok(())
}

fn store(
    to: &mut Writing<'_>,
    words: Arguments<'_>,
    reply: &mut Reply<'_>,
    rule: Rule,
) -> Result<(), Refusal> {
    let members = Merge::parse(&to.reading(), words.after(2), rule, true)?.run(rule);
    to.check_room(
        members
            .iter()
            .map(|(member, _)| Sorted::weight_of(member))
            .sum(),
    )?;
    let mut result = Sorted::default();
    let mut editor = result.edit(members.len(), to.budget)?;
    for (member, score) in members {
        editor.set(member, Some(score));
    }
    drop(editor);
    reply.count(result.len());
    to.put(words.at(1), result.into_value(), Item::NEVER);
    Ok(())
}
