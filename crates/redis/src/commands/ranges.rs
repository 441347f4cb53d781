//! Ranges of sorted sets: by index, by score, by member.
//!
//! Every range is first converted to ranks, so that counting, reading, storing and removing share the remaining code.

use super::{KEY, RedisCommand, TWO_KEYS, grow, is, read, write};
use crate::arguments::Arguments;
use crate::entry::TREE_WORK;
use crate::error::{RedisError, RedisResult};
use crate::notify::EventClass;
use crate::number::{float, integer, span};
use crate::resp::RespWriter;
use crate::state::sorted::SortedSet;
use crate::state::value::ValueVariant;
use crate::state::{ReadContext, WriteContext};
use core::ops::Range;

pub(crate) const COMMANDS: &[RedisCommand] = &[
    read("zrange", -4, KEY, with!(range, By::Index, false)),
    read("zrevrange", -4, KEY, with!(range, By::Index, true)),
    read("zrangebyscore", -4, KEY, with!(range, By::Score, false)),
    read("zrevrangebyscore", -4, KEY, with!(range, By::Score, true)),
    read("zrangebylex", -4, KEY, with!(range, By::Member, false)),
    read("zrevrangebylex", -4, KEY, with!(range, By::Member, true)),
    read("zcount", 4, KEY, with!(count, By::Score)),
    read("zlexcount", 4, KEY, with!(count, By::Member)),
    write("zremrangebyrank", 4, KEY, with!(remove, By::Index)).moves(),
    write("zremrangebyscore", 4, KEY, with!(remove, By::Score)).moves(),
    write("zremrangebylex", 4, KEY, with!(remove, By::Member)).moves(),
    grow("zrangestore", -5, TWO_KEYS, store).visits(),
];

#[derive(Clone, Copy, PartialEq, Eq)]
enum By {
    Index,
    Score,
    Member,
}

/// Where a range begins or ends.
enum Bound<'a> {
    Index(i64),
    Score {
        score: f64,
        is_excluded: bool,
    },
    Member {
        member: &'a [u8],
        is_excluded: bool,
    },
    /// The bound `-`, which sorts before all members. `Highest` is `+`, which sorts after them.
    Lowest,
    Highest,
}

impl<'a> Bound<'a> {
    fn parse(arg: &'a [u8], by: By) -> RedisResult<Self> {
        let invalid = RedisError::Other("ERR min or max not valid string range item");
        Ok(match (by, arg) {
            (By::Index, _) => Self::Index(integer(arg)?),
            (By::Score, _) => {
                let excluded = arg.strip_prefix(b"(");
                let score = float(excluded.unwrap_or(arg));
                Self::Score {
                    score: score.map_err(|_| RedisError::Other("ERR min or max is not a float"))?,
                    is_excluded: excluded.is_some(),
                }
            }
            (By::Member, b"-") => Self::Lowest,
            (By::Member, b"+") => Self::Highest,
            (By::Member, [start @ (b'(' | b'['), member @ ..]) => Self::Member {
                member,
                is_excluded: *start == b'(',
            },
            (By::Member, _) => return Err(invalid),
        })
    }

    /// The number of members before this bound. `is_last` is set for an upper bound.
    fn rank(&self, sorted: &SortedSet, is_last: bool) -> usize {
        match *self {
            // `Selection::ranks` resolves index ranges as a whole.
            Self::Index(_) | Self::Lowest => 0,
            Self::Highest => sorted.len(),
            Self::Score { score, is_excluded } => sorted.count_while(|other, _| {
                other < score || (other == score && is_excluded != is_last)
            }),
            Self::Member {
                member,
                is_excluded,
            } => sorted.count_while(|_, other| {
                other < member || (other == member && is_excluded != is_last)
            }),
        }
    }
}

struct Selection<'a> {
    first: Bound<'a>,
    last: Bound<'a>,
    is_reversed: bool,
    /// Offset and count of `LIMIT`; a negative count means all.
    limit: Option<(i64, i64)>,
    has_scores: bool,
}

impl<'a> Selection<'a> {
    fn new(first: &'a [u8], last: &'a [u8], by: By) -> RedisResult<Self> {
        Ok(Self {
            first: Bound::parse(first, by)?,
            last: Bound::parse(last, by)?,
            is_reversed: false,
            limit: None,
            has_scores: false,
        })
    }

    /// Parses two bounds and the options. If `is_general` is set, the options of `ZRANGE` are also allowed.
    fn parse(
        args: Arguments<'a>,
        mut by: By,
        mut is_reversed: bool,
        is_general: bool,
    ) -> RedisResult<Self> {
        let mut limit = None;
        let mut has_scores = false;
        let mut options = args.after(2);
        while let Some(option) = options.next() {
            if is(option, "withscores") {
                has_scores = true;
            } else if is(option, "limit") && options.len() >= 2 {
                limit = Some((integer(options.at(0))?, integer(options.at(1))?));
                options = options.after(2);
            } else if is_general && is(option, "rev") {
                is_reversed = true;
            } else if is_general && by == By::Index && is(option, "byscore") {
                by = By::Score;
            } else if is_general && by == By::Index && is(option, "bylex") {
                by = By::Member;
            } else {
                return Err(RedisError::Syntax);
            }
        }

        if limit.is_some() && by == By::Index {
            return Err(RedisError::Other(
                "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
            ));
        }
        if has_scores && by == By::Member {
            return Err(RedisError::Other(
                "ERR syntax error, WITHSCORES not supported in combination with BYLEX",
            ));
        }

        let mut first = args.at(0);
        let mut last = args.at(1);
        if is_reversed && by != By::Index {
            core::mem::swap(&mut first, &mut last);
        }
        Ok(Self {
            is_reversed,
            limit,
            has_scores,
            ..Self::new(first, last, by)?
        })
    }

    fn ranks(&self, sorted: &SortedSet) -> Range<usize> {
        let length = sorted.len();
        if let (Bound::Index(first), Bound::Index(last)) = (&self.first, &self.last) {
            let ranks = span(*first, *last, length);
            return if self.is_reversed {
                length - ranks.end..length - ranks.start
            } else {
                ranks
            };
        }
        let start = self.first.rank(sorted, false);
        let end = self.last.rank(sorted, true).max(start);
        let Some((skipped, taken)) = self.limit else {
            return start..end;
        };
        let skipped = usize::try_from(skipped)
            .unwrap_or(usize::MAX)
            .min(end - start);
        let taken = usize::try_from(taken)
            .unwrap_or(usize::MAX)
            .min(end - start - skipped);
        if self.is_reversed {
            end - skipped - taken..end - skipped
        } else {
            start + skipped..start + skipped + taken
        }
    }
}

fn range(
    from: &ReadContext,
    args: Arguments,
    reply: &mut RespWriter,
    by: By,
    is_reversed: bool,
) -> RedisResult {
    let is_general = is(args.at(0), "zrange");
    let selection = Selection::parse(args.after(2), by, is_reversed, is_general)?;
    let Some(sorted) = from.get::<SortedSet>(args.at(1))? else {
        reply.begin_array(0);
        return Ok(());
    };
    let ranks = selection.ranks(sorted);
    let write_score = selection.has_scores.then_some(RespWriter::double);
    if selection.is_reversed {
        reply.entries(ranks.len(), sorted.range(ranks).rev(), write_score);
    } else {
        reply.entries(ranks.len(), sorted.range(ranks), write_score);
    }
    Ok(())
}

fn count(from: &ReadContext, args: Arguments, reply: &mut RespWriter, by: By) -> RedisResult {
    let selection = Selection::new(args.at(2), args.at(3), by)?;
    let sorted = from.get::<SortedSet>(args.at(1))?;
    reply.unsigned_integer(sorted.map_or(0, |sorted| selection.ranks(sorted).len()));
    Ok(())
}

fn remove(to: &mut WriteContext, args: Arguments, reply: &mut RespWriter, by: By) -> RedisResult {
    let selection = Selection::new(args.at(2), args.at(3), by)?;
    let removed = to.change(args.at(1), |sorted: &mut SortedSet| {
        let ranks = selection.ranks(sorted);
        sorted.remove_range(ranks.clone());
        Ok(ranks.len())
    });
    if let Ok(1..) = removed {
        let event = ["zremrangebyrank", "zremrangebyscore", "zremrangebylex"][by as usize];
        to.notify(EventClass::Sorted, event, args.at(1));
    }
    reply.unsigned_integer(removed?);
    Ok(())
}

fn store(to: &mut WriteContext, args: Arguments, reply: &mut RespWriter) -> RedisResult {
    let selection = Selection::parse(args.after(3), By::Index, false, true)?;
    if selection.has_scores {
        return Err(RedisError::Syntax);
    }
    let mut result = SortedSet::default();
    if let Some(sorted) = to.get::<SortedSet>(args.at(2))? {
        let ranks = selection.ranks(sorted);
        let members = sorted.range(ranks.clone());
        let bytes = members
            .map(|(member, _)| SortedSet::weight_of(member))
            .sum();
        to.check_quota(bytes)?;
        to.budget.charge(TREE_WORK * bytes)?;
        for (member, score) in sorted.range(ranks) {
            result.insert(member, score);
        }
    }
    reply.unsigned_integer(result.len());
    to.store(
        args.at(1),
        result.into_value(),
        EventClass::Sorted,
        "zrangestore",
    );
    Ok(())
}
