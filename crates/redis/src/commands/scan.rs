//! Incremental scans of a table, and random sampling from it.

use super::is;
use crate::arguments::Arguments;
use crate::entry::VISIT_WORK;
use crate::error::{RedisError, RedisResult};
use crate::glob;
use crate::number::integer;
use crate::resp::RespWriter;
use crate::state::ReadContext;
use crate::state::table::{QuotaSize, Table};
use alloc::vec::Vec;
use rayos_base::prng::Prng;

/// Maximum number of entries that one call visits, regardless of `COUNT`.
const COUNT_MAX: usize = 10_000;

/// The cursor and options of a scan.
pub(crate) struct Scan<'a> {
    cursor: u64,
    count: usize,
    pattern: &'a [u8],
    /// The `TYPE` filter, which only `SCAN` supports.
    pub kind: Option<&'a [u8]>,
}

impl<'a> Scan<'a> {
    /// Parses a scan's arguments. As in Redis, only the cursor is validated if there is nothing to scan.
    pub(crate) fn parse(
        mut args: Arguments<'a>,
        is_empty: bool,
        has_kind: bool,
    ) -> RedisResult<Self> {
        let cursor = core::str::from_utf8(args.next().unwrap_or_default());
        let cursor = cursor.ok().and_then(|cursor| cursor.parse().ok());
        let mut scan = Self {
            cursor: cursor.ok_or(RedisError::Other("ERR invalid cursor"))?,
            count: 10,
            pattern: b"*",
            kind: None,
        };
        while let Some(option) = args.next().filter(|_| !is_empty) {
            let value = args.next().ok_or(RedisError::Syntax)?;
            if is(option, "count") {
                let count = usize::try_from(integer(value)?).ok();
                let count = count.filter(|count| *count > 0).ok_or(RedisError::Syntax)?;
                scan.count = count.min(COUNT_MAX);
            } else if is(option, "match") {
                glob::check_length(value)?;
                scan.pattern = value;
            } else if is(option, "type") && has_kind {
                scan.kind = Some(value);
            } else {
                return Err(RedisError::Syntax);
            }
        }
        Ok(scan)
    }

    /// Replies with the next cursor and the matching entries. `write` encodes one entry and returns how many reply
    /// elements it wrote.
    pub(crate) fn run<V: QuotaSize>(
        &self,
        from: &ReadContext,
        table: Option<&Table<V>>,
        reply: &mut RespWriter,
        mut write: impl FnMut(&[u8], &V, &mut RespWriter) -> usize,
    ) -> RedisResult {
        let mut visited = Vec::new();
        let mut found = Vec::new();
        let next = table.map_or(0, |table| {
            table.scan(self.cursor, self.count, &mut |name, value| {
                visited.push((name, value))
            })
        });
        from.budget.record(VISIT_WORK * visited.len());
        for (name, value) in visited {
            if glob::is_match(self.pattern, name, from.budget)? {
                found.push((name, value));
            }
        }
        reply.begin_array(2);
        reply.bulk_text(&next);
        reply.array_of(|reply| {
            found
                .iter()
                .map(|(name, value)| write(name, value, reply))
                .sum()
        });
        Ok(())
    }
}

/// Handles `HRANDFIELD`, `SRANDMEMBER` and `ZRANDMEMBER`.
///
/// A negative count allows duplicates. If the client passes `option`, the reply includes the values.
pub(crate) fn reply_random<V: QuotaSize>(
    table: Option<&Table<V>>,
    from: &ReadContext,
    args: Arguments,
    reply: &mut RespWriter,
    option: &str,
    write_value: impl Fn(&mut RespWriter, &V),
) -> RedisResult {
    let mut prng = Prng::new(from.seed);
    if args.len() == 2 {
        let pick = table.and_then(|table| table.pick(&mut prng));
        reply.bulk_or_null(pick.map(|(name, _)| name));
        return Ok(());
    }

    let count = integer(args.at(2))?;
    let write_value = match args.len() {
        3 => None,
        4 if is(args.at(3), option) => Some(write_value),
        _ => return Err(RedisError::Syntax),
    };
    let Some(table) = table else {
        reply.begin_array(0);
        return Ok(());
    };

    let wanted = usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX);
    if count >= 0 {
        let sample = table.sample(wanted, &mut prng);
        reply.entries(wanted.min(table.len()), sample, write_value);
        return Ok(());
    }

    if wanted > COUNT_MAX {
        return Err(RedisError::Other("ERR value is out of range"));
    }
    from.budget.charge(wanted * table.pick_work())?;
    let picks = (0..wanted).filter_map(|_| table.pick(&mut prng));
    reply.entries(wanted, picks, write_value);
    Ok(())
}
