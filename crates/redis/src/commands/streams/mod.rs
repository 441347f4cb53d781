//! Commands on streams: adding, trimming and ranges.

mod groups;
mod info;
mod reads;

pub(super) use reads::ReadOptions;

use super::{Blocking, KEY, KeySpec, RedisCommand, grow, is, len, read, since, write};
use crate::STORE_REPLY_BYTES_MAX;
use crate::arguments::Arguments;
use crate::entry::VISIT_WORK;
use crate::error::RedisError::{self, Other, Syntax};
use crate::error::RedisResult;
use crate::notify::EventClass;
use crate::number::integer;
use crate::resp::RespWriter;
use crate::state::stream::{EntryId, Fields, Stream};
use crate::state::{ReadContext, WriteContext};
use alloc::collections::BTreeSet;
use alloc::string::String;

pub(crate) const COMMANDS: &[RedisCommand] = &since(
    6,
    [
        grow("xadd", -5, KEY, add),
        write("xtrim", -4, KEY, trim),
        write("xdel", -3, KEY, delete),
        write("xsetid", -3, KEY, set_id),
        read("xlen", 2, KEY, len::<Stream>),
        read("xrange", -4, KEY, with!(range, false)),
        read("xrevrange", -4, KEY, with!(range, true)),
        read("xread", -4, reads::KEYS, reads::read).blocking(Blocking::Stream),
        write("xreadgroup", -7, reads::KEYS, reads::read_group).blocking(Blocking::Stream),
        write("xgroup", -2, KeySpec::At(2, 2, 1), groups::manage),
        write("xack", -4, KEY, groups::acknowledge),
        write("xclaim", -6, KEY, groups::claim),
        write("xautoclaim", -6, KEY, groups::auto_claim),
        read("xpending", -3, KEY, info::pending),
        read("xinfo", -2, KeySpec::At(2, 2, 1), info::info)
            .note("the `radix-tree` numbers are estimates"),
        read("rayos.xpeek", -3, KEY, reads::peek).note("internal, for blocked clients"),
    ],
);

/// Trimming with `~` removes whole batches, which end at `stream-node-max-entries` or at this size.
const BATCH_BYTES: usize = 4096;
/// The work of finding or removing an ID.
const LOOKUP_WORK: usize = 16 * VISIT_WORK;

const INVALID_ID: RedisError = Other("ERR Invalid stream ID specified as stream command argument");

/// Parses `ms-sequence`, or `ms` with the given sequence number.
fn parse_partial_id(arg: &[u8], sequence: u64) -> RedisResult<EntryId> {
    let text = core::str::from_utf8(arg).map_err(|_| INVALID_ID)?;
    let number = |text: &str| text.parse().map_err(|_| INVALID_ID);
    Ok(match text.split_once('-') {
        Some((ms, sequence)) => EntryId(number(ms)?, number(sequence)?),
        None => EntryId(number(text)?, sequence),
    })
}

fn parse_id(arg: &[u8]) -> RedisResult<EntryId> {
    parse_partial_id(arg, 0)
}

/// Parses an end of a range, and makes it inclusive.
fn parse_bound(arg: &[u8], is_end: bool) -> RedisResult<EntryId> {
    let (sequence, inwards, error) = if is_end {
        (u64::MAX, -1, "ERR invalid end ID for the interval")
    } else {
        (0, 1, "ERR invalid start ID for the interval")
    };
    match arg {
        b"-" => Ok(EntryId::MIN),
        b"+" => Ok(EntryId::MAX),
        [b'(', id @ ..] => parse_partial_id(id, sequence)?
            .step(inwards)
            .ok_or(Other(error)),
        id => parse_partial_id(id, sequence),
    }
}

fn unsigned(arg: &[u8], if_negative: &'static str) -> RedisResult<usize> {
    usize::try_from(integer(arg)?).map_err(|_| Other(if_negative))
}

/// A subcommand's name, the range of its argument count, and its usage.
type Subcommand = (&'static str, core::ops::RangeInclusive<usize>, &'static str);

/// Finds the subcommand and checks its arity. Answers `HELP` itself, and then returns `None`.
fn subcommand(
    command: &str,
    all: &[Subcommand],
    args: Arguments,
    reply: &mut RespWriter,
) -> RedisResult<Option<&'static str>> {
    let mut known = all.iter().chain(&[("help", 2..=2, "")]);
    let (name, arity, _) = known
        .find(|it| is(args.at(1), it.0))
        .ok_or_else(|| bad_subcommand(args, ""))?;
    if !arity.contains(&args.len()) {
        return Err(RedisError::format(format_args!(
            "ERR wrong number of arguments for '{command}|{name}' command"
        )));
    }
    if *name != "help" {
        return Ok(Some(name));
    }
    write_array(reply, all, |reply, (name, _, usage)| {
        reply.status(&alloc::format!("{command} {name} {usage}"));
    });
    Ok(None)
}

fn bad_subcommand(args: Arguments, alternative: &str) -> RedisError {
    let [command, name] = [0, 1].map(|at| String::from_utf8_lossy(args.at(at)));
    let command = command.to_ascii_uppercase();
    RedisError::format(format_args!(
        "ERR unknown subcommand {alternative}'{name}'. Try {command} HELP."
    ))
}

fn bad_options(args: Arguments) -> RedisError {
    bad_subcommand(args, "or wrong number of arguments for ")
}

/// Writes an array. It stops once the reply is too long to be sent, which bounds the work.
fn write_array<T>(
    reply: &mut RespWriter,
    items: impl IntoIterator<Item = T>,
    mut write: impl FnMut(&mut RespWriter, T),
) {
    reply.array_of(|reply| {
        let write =
            |item| (reply.reply_weight() <= STORE_REPLY_BYTES_MAX).then(|| write(reply, item));
        items.into_iter().map_while(write).count()
    });
}

/// Writes an entry. One that is pending but deleted has no fields.
fn write_entry(reply: &mut RespWriter, id: EntryId, fields: Option<&Fields>) {
    reply.begin_array(2);
    reply.bulk_text(&id);
    let Some(fields) = fields.map(Fields::iter) else {
        return reply.null_array();
    };
    reply.begin_array(fields.len());
    fields.for_each(|it| reply.bulk(it));
}

fn write_entries<'a>(reply: &mut RespWriter, entries: impl Iterator<Item = (EntryId, &'a Fields)>) {
    write_array(reply, entries, |reply, it| {
        write_entry(reply, it.0, Some(it.1))
    });
}

/// The space left in a reply. Reads and claims stop when it is used up, so that no entry is delivered unseen.
struct ReplySpace(usize);

impl ReplySpace {
    /// An upper bound on an ID and the headers around it.
    const OVERHEAD: usize = 80;
    const ALL: Self = Self(STORE_REPLY_BYTES_MAX - Self::OVERHEAD);

    const fn take(&mut self, bytes: usize) -> bool {
        self.0 = self.0.saturating_sub(Self::OVERHEAD + bytes);
        self.0 > 0
    }

    fn take_entry(&mut self, fields: Option<&Fields>) -> bool {
        // A string weighs six bytes more in a reply than in an entry.
        self.take(fields.map_or(0, |it| it.size_bytes() + 6 * it.iter().len()))
    }
}

#[derive(Clone, Copy)]
enum Threshold {
    MaxLen(usize),
    MinId(EntryId),
}

/// The options of `XADD` and `XTRIM`.
#[derive(Default)]
struct TrimOptions {
    threshold: Option<Threshold>,
    is_approximate: bool,
    limit: Option<usize>,
    must_exist: bool,
}

impl TrimOptions {
    /// Returns the options, and the arguments after them.
    fn parse(mut args: Arguments<'_>) -> RedisResult<(Self, Arguments<'_>)> {
        let mut options = Self::default();
        loop {
            let option = args.at(0);
            let has_value = args.len() > 1;
            if has_value && (is(option, "maxlen") || is(option, "minid")) {
                if options.threshold.is_some() {
                    return Err(Other(
                        "ERR syntax error, MAXLEN and MINID options at the same time are not compatible",
                    ));
                }

                args.next();
                if args.len() > 1 && matches!(args.at(0), b"~" | b"=") {
                    options.is_approximate = args.next() == Some(b"~");
                }
                let negative = "ERR The MAXLEN argument must be >= 0.";
                options.threshold = Some(if is(option, "maxlen") {
                    Threshold::MaxLen(unsigned(args.at(0), negative)?)
                } else {
                    Threshold::MinId(parse_id(args.at(0))?)
                });
            } else if has_value && is(option, "limit") {
                args.next();
                options.limit = Some(unsigned(
                    args.at(0),
                    "ERR The LIMIT argument must be >= 0.",
                )?);
            } else if is(option, "nomkstream") {
                options.must_exist = true;
            } else {
                return Ok((options, args));
            }

            args.next();
        }
    }

    const fn check(&self) -> RedisResult {
        Err(Other(match (self.limit, self.threshold) {
            (Some(1..), None) => {
                "ERR syntax error, LIMIT cannot be used without specifying a trimming strategy"
            }
            (Some(_), _) if !self.is_approximate => {
                "ERR syntax error, LIMIT cannot be used without the special ~ option"
            }
            _ => return Ok(()),
        }))
    }

    /// The number of entries to remove.
    fn excess(&self, stream: &Stream, threshold: Threshold, batch: u64) -> usize {
        let entries = (1..).zip(stream.range(..));
        let excess = entries.take_while(|(count, (id, _))| match threshold {
            Threshold::MaxLen(max) => stream.len() - count >= max,
            Threshold::MinId(min) => *id < min,
        });
        if !self.is_approximate {
            return excess.count();
        }
        let limit = match self.limit {
            Some(0) => usize::MAX,
            limit => limit.unwrap_or(batch.saturating_mul(100) as usize),
        };
        let mut batched = 0;
        let mut bytes = 0;
        for (count, (_, fields)) in excess.take(limit) {
            bytes += fields.size_bytes();
            let left = (stream.len() - count) as u64;
            let ordinal = stream.entries_added.saturating_sub(left);
            if left == 0 || ordinal.is_multiple_of(batch) || bytes >= BATCH_BYTES {
                batched = count;
                bytes = 0;
            }
        }
        batched
    }

    fn trim(&self, to: &mut WriteContext, key: &[u8]) -> RedisResult<usize> {
        let Some(threshold) = self.threshold else {
            return Ok(0);
        };
        let batch = to.config().stream_batch_entries;
        let count = to
            .get(key)?
            .map_or(0, |it| self.excess(it, threshold, batch));
        to.budget.record(LOOKUP_WORK * count);
        if count > 0 {
            to.change(key, |stream: &mut Stream| {
                (0..count).for_each(|_| stream.remove(stream.first_id()));
                Ok(())
            })?;
            to.notify(EventClass::Stream, "xtrim", key);
        }
        Ok(count)
    }
}

fn add(to: &mut WriteContext, args: Arguments, reply: &mut RespWriter) -> RedisResult {
    let key = args.at(1);
    let (options, mut fields) = TrimOptions::parse(args.after(2))?;
    // The new ID is the lowest free one in this range.
    let (min, max) = match fields.next() {
        None | Some(b"*") => (EntryId(to.now, 0), EntryId::MAX),
        Some([ms @ .., b'-', b'*']) if !ms.contains(&b'-') => {
            (parse_id(ms)?, parse_partial_id(ms, u64::MAX)?)
        }
        Some(id) => parse_id(id).map(|id| (id, id))?,
    };

    options.check()?;
    if fields.len() == 0 || fields.len() % 2 == 1 {
        return Err(RedisError::Arity("xadd"));
    }
    if max == EntryId::MIN {
        return Err(Other(
            "ERR The ID specified in XADD must be greater than 0-0",
        ));
    }
    if options.must_exist && to.get::<Stream>(key)?.is_none() {
        reply.null();
        return Ok(());
    }

    to.change(key, |stream: &mut Stream| {
        let exhausted =
            "ERR The stream has exhausted the last possible ID, unable to add more items";
        let next = stream.last_id.step(1).ok_or(Other(exhausted))?;
        stream.append(next.clamp(min, max), fields)?;
        reply.bulk_text(&stream.last_id);
        Ok(())
    })?;
    to.notify(EventClass::Stream, "xadd", key);
    options.trim(to, key).map(drop)
}

fn trim(to: &mut WriteContext, args: Arguments, reply: &mut RespWriter) -> RedisResult {
    let (options, rest) = TrimOptions::parse(args.after(2))?;
    if rest.len() > 0 || options.must_exist {
        return Err(Syntax);
    }
    options.check()?;
    reply.unsigned_integer(options.trim(to, args.at(1))?);
    Ok(())
}

fn delete(to: &mut WriteContext, args: Arguments, reply: &mut RespWriter) -> RedisResult {
    let key = args.at(1);
    let mut ids = BTreeSet::new();
    if let Some(stream) = to.get::<Stream>(key)? {
        ids = args.after(2).map(parse_id).collect::<RedisResult<_>>()?;
        ids.retain(|id| stream.get(*id).is_some());
    }
    if let Some(last) = ids.last() {
        to.change(key, |stream: &mut Stream| {
            ids.iter().for_each(|id| stream.remove(*id));
            stream.max_deleted_id = stream.max_deleted_id.max(*last);
            Ok(())
        })?;
        to.notify(EventClass::Stream, "xdel", key);
    }
    reply.unsigned_integer(ids.len());
    Ok(())
}

fn set_id(to: &mut WriteContext, args: Arguments, reply: &mut RespWriter) -> RedisResult {
    let key = args.at(1);
    let id = parse_id(args.at(2))?;
    let mut options = args.after(3);
    let mut added = None;
    let mut deleted = EntryId::MIN;
    let smaller = |what, than| {
        Err(RedisError::format(format_args!(
            "ERR The {what} specified in XSETID is smaller than {than}"
        )))
    };

    while let Some(option) = options.next() {
        let value = options.next().ok_or(Syntax)?;
        if is(option, "entriesadded") {
            added = Some(unsigned(value, "ERR entries_added must be positive")?);
        } else if is(option, "maxdeletedid") {
            deleted = parse_id(value)?;
        } else {
            return Err(Syntax);
        }
    }

    if id < deleted {
        return smaller("ID", "the provided max_deleted_entry_id");
    }
    to.get::<Stream>(key)?.ok_or(RedisError::NoSuchKey)?;
    to.change(key, |stream: &mut Stream| {
        if stream.range(id.above()).next().is_some() {
            return smaller("ID", "the target stream top item");
        }
        if added.is_some_and(|it| it < stream.len()) {
            return smaller("entries_added", "the target stream length");
        }

        stream.last_id = id;
        stream.entries_added = added.map_or(stream.entries_added, |it| it as u64);
        if deleted != EntryId::MIN {
            stream.max_deleted_id = deleted;
        }
        Ok(())
    })?;

    to.notify(EventClass::Stream, "xsetid", key);
    reply.ok();
    Ok(())
}

fn range(
    from: &ReadContext,
    args: Arguments,
    reply: &mut RespWriter,
    is_reverse: bool,
) -> RedisResult {
    let start = parse_bound(args.at(if is_reverse { 3 } else { 2 }), false)?;
    let end = parse_bound(args.at(if is_reverse { 2 } else { 3 }), true)?;
    let mut count = usize::MAX;
    let mut options = args.after(4);
    while let Some(option) = options.next() {
        let value = options.next().filter(|_| is(option, "count"));
        count = integer(value.ok_or(Syntax)?)?.max(0) as usize;
    }
    match from.get::<Stream>(args.at(1))? {
        Some(_) if count == 0 => reply.null_array(),
        Some(stream) if start <= end => {
            if is_reverse {
                write_entries(reply, stream.range(start..=end).rev().take(count))
            } else {
                write_entries(reply, stream.range(start..=end).take(count))
            }
        }
        _ => reply.begin_array(0),
    }
    Ok(())
}
