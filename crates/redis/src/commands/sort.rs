//! `SORT`, whose patterns read keys that its arguments do not name.

use super::{KEY, KeySpec, RedisCommand, grow, is, key_and_target, read, since};
use crate::arguments::Arguments;
use crate::entry::{ARGUMENT_WORK, BYTE_WORK, VISIT_WORK};
use crate::error::{RedisError, RedisResult};
use crate::notify::EventClass;
use crate::number::{float, integer};
use crate::resp::RespWriter;
use crate::state::value::{ELEMENT_OVERHEAD, List, ListEnd, Value, ValueVariant};
use crate::state::{ReadContext, WriteContext};
use alloc::boxed::Box;
use alloc::vec::Vec;

pub(crate) const COMMANDS: &[RedisCommand] = &since(
    6,
    [
        grow("sort", -2, KEYS, store)
            .note("`ALPHA` compares bytes; patterns have [restrictions](#bitmaps-geo-and-sort)"),
        read("sort_ro", -2, KEY, sort),
    ],
);

/// The temporary memory for an element: its row, and another reference if it is in a set.
const ELEMENT_SCRATCH_BYTES: usize = size_of::<(SortKey, &[u8], &[u8])>();

const KEYS: KeySpec =
    KeySpec::Parsed(|args| key_and_target(SortOptions::parse(args).ok().and_then(|it| it.target)));
const NOT_NUMBER: RedisError =
    RedisError::Other("ERR One or more scores can't be converted into double");

/// If this is a `SORT` with a pattern that reads other keys, returns the name of that option.
pub(crate) fn sort_pattern_option(args: Arguments) -> Option<&'static str> {
    let is_sort = is(args.at(0), "sort") || is(args.at(0), "sort_ro");
    let options = is_sort.then(|| SortOptions::parse(args))?.ok()?;
    let gets_keys = options.gets.iter().any(|it| it.contains(&b'*'));
    options.by.and(Some("BY")).or(gets_keys.then_some("GET"))
}

#[derive(Default)]
struct SortOptions<'a> {
    by: Option<&'a [u8]>,
    /// Whether `BY` has a pattern without `*`.
    keeps_order: bool,
    gets: Vec<&'a [u8]>,
    offset: usize,
    count: Option<usize>,
    is_descending: bool,
    is_alpha: bool,
    /// Which argument is the key for the result.
    target: Option<usize>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum SortKey<'a> {
    Missing,
    /// An integer that sorts like the float, because the kernel compares floats in software.
    Number(i64),
    Text(&'a [u8]),
}

impl<'a> SortOptions<'a> {
    fn parse(args: Arguments<'a>) -> RedisResult<Self> {
        let mut options = Self::default();
        let mut rest = args.after(2);
        while let Some(option) = rest.next() {
            match &*option.to_ascii_lowercase() {
                b"asc" | b"desc" => options.is_descending = is(option, "desc"),
                b"alpha" => options.is_alpha = true,
                b"limit" => {
                    let [offset, count] = rest.operands()?;
                    options.offset = integer(offset)?.max(0) as usize;
                    options.count = integer(count)?.try_into().ok();
                }
                b"by" => match rest.operands()? {
                    [pattern] if pattern.contains(&b'*') => options.by = Some(pattern),
                    _ => options.keeps_order = true,
                },
                b"get" => options.gets.push(rest.next().ok_or(RedisError::Syntax)?),
                b"store" if is(args.at(0), "sort") => {
                    options.target = Some(args.len() - rest.len());
                    rest.next().ok_or(RedisError::Syntax)?;
                }
                _ => return Err(RedisError::Syntax),
            }
        }
        if options.gets.is_empty() {
            options.gets.push(b"#");
        }
        Ok(options)
    }

    /// Calls `visit` with each value of the result.
    fn run(
        &self,
        from: &ReadContext,
        key: &[u8],
        visit: &mut dyn FnMut(Option<&[u8]>) -> RedisResult,
    ) -> RedisResult {
        let Some(value) = from.item(key).map(|item| &item.value) else {
            return Ok(());
        };
        from.budget.charge(VISIT_WORK * value.len())?;
        from.check_scratch(ELEMENT_SCRATCH_BYTES * value.len())?;

        let mut elements: Box<dyn DoubleEndedIterator<Item = &[u8]>> = match value {
            Value::List(list) => Box::new(list.iter()),
            Value::Sorted(sorted) => Box::new(sorted.iter().map(|it| it.0)),
            Value::Set(set) => Box::new(Vec::from_iter(set.iter().map(|it| it.0)).into_iter()),
            _ => return Err(RedisError::WrongType),
        };

        // A set has no order to keep.
        if !self.keeps_order || matches!(value, Value::Set(_)) {
            let comparisons = value.len().max(2).ilog2() as usize;
            from.budget
                .charge(2 * VISIT_WORK * comparisons * value.len())?;
            let mut rows = Vec::with_capacity(value.len());
            for element in elements {
                rows.push((self.sort_key(from, element)?, element));
            }
            rows.sort_unstable();
            elements = Box::new(rows.into_iter().map(|row| row.1));
        }
        if self.is_descending {
            elements = Box::new(elements.rev());
        }

        for element in elements
            .skip(self.offset)
            .take(self.count.unwrap_or(usize::MAX))
        {
            for pattern in &self.gets {
                visit(look_up(from, pattern, element)?)?;
            }
        }
        Ok(())
    }

    fn sort_key<'v>(&self, from: &ReadContext<'v>, element: &'v [u8]) -> RedisResult<SortKey<'v>> {
        let weight = look_up(from, self.by.unwrap_or(b"#"), element)?;
        from.budget
            .charge(BYTE_WORK * weight.map_or(0, <[u8]>::len))?;
        Ok(match weight {
            _ if self.keeps_order => SortKey::Missing,
            _ if self.is_alpha => weight.map_or(SortKey::Missing, SortKey::Text),
            None | Some([]) => SortKey::Number(0),
            Some(text) => {
                let number = float(text.trim_ascii_start()).or(Err(NOT_NUMBER))?;
                let size = number.abs().to_bits() as i64;
                SortKey::Number(if number < 0.0 { -size } else { size })
            }
        })
    }
}

/// Resolves `#` to the element, `a*b` to a string, and `a*b->field` to a field of a hash.
fn look_up<'a>(
    from: &ReadContext<'a>,
    pattern: &[u8],
    element: &'a [u8],
) -> RedisResult<Option<&'a [u8]>> {
    from.budget.charge(VISIT_WORK + BYTE_WORK * pattern.len())?;
    let Some(star) = pattern.iter().position(|it| *it == b'*') else {
        return Ok((pattern == b"#").then_some(element));
    };
    from.budget
        .charge(ARGUMENT_WORK + BYTE_WORK * element.len())?;
    let rest = &pattern[star + 1..];
    let arrow = rest.windows(3).position(|it| it.starts_with(b"->"));
    let (suffix, field) = rest.split_at(arrow.unwrap_or(rest.len()));
    let key = [&pattern[..star], element, suffix].concat();
    from.state.check_pattern_read(&key)?;
    Ok(match (from.item(&key).map(|it| &it.value), field) {
        (Some(Value::Bytes(string)), []) => Some(string.get()),
        (Some(Value::Hash(hash)), [b'-', b'>', field @ ..]) => hash.get(field).map(|it| &**it),
        _ => None,
    })
}

fn sort(from: &ReadContext, args: Arguments, reply: &mut RespWriter) -> RedisResult {
    let options = SortOptions::parse(args)?;
    let mut result = Ok(());
    reply.array_of(|reply| {
        let mut count = 0;
        result = options.run(from, args.at(1), &mut |value| {
            reply.bulk_or_null(value);
            count += 1;
            let fits = reply.reply_weight() <= crate::STORE_REPLY_BYTES_MAX;
            if fits {
                Ok(())
            } else {
                Err(RedisError::LongReply)
            }
        });
        count
    });
    result
}

fn store(to: &mut WriteContext, args: Arguments, reply: &mut RespWriter) -> RedisResult {
    let options = SortOptions::parse(args)?;
    let Some(target) = options.target else {
        return sort(&to.as_read(), args, reply);
    };
    let mut list = List::default();
    let mut bytes = 0;
    options.run(&to.as_read(), args.at(1), &mut |value| {
        let value = value.unwrap_or_default();
        let size = ELEMENT_OVERHEAD + value.len();
        bytes += size;
        // Keep counting beyond the quota, so that eviction can make room for the whole list.
        if to.check_quota(bytes).is_ok() {
            list.push(ListEnd::Right, value);
        }
        to.budget.charge(BYTE_WORK * size)
    })?;
    to.check_quota(bytes)?;
    let key = args.at(target);
    let length = list.len();
    let value = list.into_value();
    to.store(key, value, EventClass::List, "sortstore");
    reply.unsigned_integer(length);
    Ok(())
}
