//! Ranges of sorted sets: by index, by score, by member.
//!
//! Each is first turned into places in the order, so counting, reading, storing and removing have the rest in common.

use super::{Command, KEY, TWO_KEYS, grow, is, read, write};
use crate::arguments::Arguments;
use crate::budget::TREE_WORK;
use crate::number::{float, integer, span};
use crate::refusal::Refusal;
use crate::resp::Reply;
use crate::state::sorted::Sorted;
use crate::state::value::{Item, Stored};
use crate::state::{Reading, Writing};
use core::ops::Range;

pub const ROWS: &[Command] = &[
    read("zrange", -4, KEY, |from, words, reply| {
        reply_range(from, words, reply, By::Index, false)
    }),
    read("zrevrange", -4, KEY, |from, words, reply| {
        reply_range(from, words, reply, By::Index, true)
    }),
    read("zrangebyscore", -4, KEY, |from, words, reply| {
        reply_range(from, words, reply, By::Score, false)
    }),
    read("zrevrangebyscore", -4, KEY, |from, words, reply| {
        reply_range(from, words, reply, By::Score, true)
    }),
    read("zrangebylex", -4, KEY, |from, words, reply| {
        reply_range(from, words, reply, By::Member, false)
    }),
    read("zrevrangebylex", -4, KEY, |from, words, reply| {
        reply_range(from, words, reply, By::Member, true)
    }),
    read("zcount", 4, KEY, |from, words, reply| {
        count(from, words, reply, By::Score)
    }),
    read("zlexcount", 4, KEY, |from, words, reply| {
        count(from, words, reply, By::Member)
    }),
    write("zremrangebyrank", 4, KEY, |to, words, reply| {
        remove(to, words, reply, By::Index)
    })
    .moves(),
    write("zremrangebyscore", 4, KEY, |to, words, reply| {
        remove(to, words, reply, By::Score)
    })
    .moves(),
    write("zremrangebylex", 4, KEY, |to, words, reply| {
        remove(to, words, reply, By::Member)
    })
    .moves(),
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
    /// In front of all members, or behind them.
    Lowest,
    Highest,
}

impl<'a> Bound<'a> {
    fn parse(word: &'a [u8], by: By) -> Result<Self, Refusal> {
        let invalid = Refusal::Other("ERR min or max not valid string range item");
        Ok(match (by, word) {
            (By::Index, _) => Self::Index(integer(word)?),
            (By::Score, _) => {
                let excluded = word.strip_prefix(b"(");
                let score = float(excluded.unwrap_or(word));
                Self::Score {
                    score: score.map_err(|_| Refusal::Other("ERR min or max is not a float"))?,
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

    /// How many members stand in front of this bound, the first or the last one of its range.
    fn place(&self, sorted: &Sorted, is_last: bool) -> usize {
        match *self {
            // A range of indexes is cut as a whole.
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
    /// How many to skip, and how many to take then (negative: all).
    limit: Option<(i64, i64)>,
    has_scores: bool,
}

impl<'a> Selection<'a> {
    fn new(first: &'a [u8], last: &'a [u8], by: By) -> Result<Self, Refusal> {
        Ok(Self {
            first: Bound::parse(first, by)?,
            last: Bound::parse(last, by)?,
            is_reversed: false,
            limit: None,
            has_scores: false,
        })
    }

    /// Two bounds and options; `is_general` allows those of `ZRANGE`.
    fn parse(
        words: Arguments<'a>,
        mut by: By,
        mut is_reversed: bool,
        is_general: bool,
    ) -> Result<Self, Refusal> {
        let (mut limit, mut has_scores) = (None, false);
        let mut options = words.after(2);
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
                return Err(Refusal::Syntax);
            }
        }
        if limit.is_some() && by == By::Index {
            return Err(Refusal::Other(
                "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
            ));
        }
        if has_scores && by == By::Member {
            return Err(Refusal::Other(
                "ERR syntax error, WITHSCORES not supported in combination with BYLEX",
            ));
        }
        let (mut first, mut last) = (words.at(0), words.at(1));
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

    fn places(&self, sorted: &Sorted) -> Range<usize> {
        let length = sorted.len();
        if let (Bound::Index(first), Bound::Index(last)) = (&self.first, &self.last) {
            let places = span(*first, *last, length);
            return if self.is_reversed {
                length - places.end..length - places.start
            } else {
                places
            };
        }
        let start = self.first.place(sorted, false);
        let end = self.last.place(sorted, true).max(start);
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

fn reply_range(
    from: &Reading<'_>,
    words: Arguments<'_>,
    reply: &mut Reply<'_>,
    by: By,
    is_reversed: bool,
) -> Result<(), Refusal> {
    let is_general = is(words.at(0), "zrange");
    let selection = Selection::parse(words.after(2), by, is_reversed, is_general)?;
    let Some(sorted) = from.get::<Sorted>(words.at(1))? else {
        reply.array(0);
        return Ok(());
    };
    let places = selection.places(sorted);
    if selection.has_scores {
        reply.pairs(places.len());
    } else {
        reply.array(places.len());
    }
    let mut write = |(member, score): (&[u8], f64)| {
        if selection.has_scores {
            reply.pair();
        }
        reply.bulk(member);
        if selection.has_scores {
            reply.double(score);
        }
    };
    let members = sorted.range(places);
    if selection.is_reversed {
        members.rev().for_each(&mut write);
    } else {
        members.for_each(&mut write);
    }
    Ok(())
}

fn count(
    from: &Reading<'_>,
    words: Arguments<'_>,
    reply: &mut Reply<'_>,
    by: By,
) -> Result<(), Refusal> {
    let selection = Selection::new(words.at(2), words.at(3), by)?;
    let sorted = from.get::<Sorted>(words.at(1))?;
    reply.count(sorted.map_or(0, |sorted| selection.places(sorted).len()));
    Ok(())
}

fn remove(
    to: &mut Writing<'_>,
    words: Arguments<'_>,
    reply: &mut Reply<'_>,
    by: By,
) -> Result<(), Refusal> {
    let selection = Selection::new(words.at(2), words.at(3), by)?;
    let removed = to.change(words.at(1), |sorted: &mut Sorted| {
        let places = selection.places(sorted);
        sorted.remove_range(places.clone());
        Ok(places.len())
    });
    reply.count(removed?);
    Ok(())
}

fn store(to: &mut Writing<'_>, words: Arguments<'_>, reply: &mut Reply<'_>) -> Result<(), Refusal> {
    let selection = Selection::parse(words.after(3), By::Index, false, true)?;
    if selection.has_scores {
        return Err(Refusal::Syntax);
    }
    let mut result = Sorted::default();
    if let Some(sorted) = to.get::<Sorted>(words.at(2))? {
        let places = selection.places(sorted);
        let members = sorted.range(places.clone());
        let bytes = members.map(|(member, _)| Sorted::weight_of(member)).sum();
        to.check_room(bytes)?;
        to.budget.charge(TREE_WORK * bytes)?;
        for (member, score) in sorted.range(places) {
            result.insert(member, score);
        }
    }
    reply.count(result.len());
    to.put(words.at(1), result.into_value(), Item::NEVER);
    Ok(())
}
