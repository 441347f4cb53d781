//! Commands that change consumer groups.

use super::{
    LOOKUP_WORK, ReplySpace, Subcommand, bad_options, parse_bound, parse_id, subcommand,
    write_array, write_entry,
};
use crate::arguments::Arguments;
use crate::commands::is;
use crate::error::RedisError::{self, NoSuchKey, Other, Syntax};
use crate::error::RedisResult;
use crate::notify::EventClass;
use crate::number::integer;
use crate::resp::RespWriter;
use crate::state::stream::{
    CONSUMER_BYTES, ConsumerGroup, EntryId, GROUP_BYTES, PENDING_BYTES, Stream,
};
use crate::state::{ReadContext, WriteContext};
use alloc::string::String;
use alloc::vec::Vec;

const SUBCOMMANDS: &[Subcommand] = &[
    (
        "create",
        5..=usize::MAX,
        "key group id|$ [MKSTREAM] [ENTRIESREAD n]",
    ),
    ("setid", 5..=usize::MAX, "key group id|$ [ENTRIESREAD n]"),
    ("destroy", 4..=4, "key group"),
    ("createconsumer", 5..=5, "key group consumer"),
    ("delconsumer", 5..=5, "key group consumer"),
];

/// Looks a group up. `context` ends the error message.
pub(super) fn find_group<'a>(
    from: &ReadContext<'a>,
    key: &[u8],
    name: &[u8],
    context: &str,
) -> RedisResult<(&'a Stream, &'a ConsumerGroup)> {
    let stream = from.get::<Stream>(key)?;
    let group = stream.and_then(|it| it.groups().get(name));
    stream.zip(group).ok_or_else(|| {
        let [key, name] = [key, name].map(String::from_utf8_lossy);
        RedisError::format(format_args!(
            "NOGROUP No such key '{key}' or consumer group '{name}'{context}"
        ))
    })
}

/// The group that a subcommand of `XGROUP` or `XINFO` names.
pub(super) fn named_group<'a>(
    stream: &'a Stream,
    args: Arguments,
) -> RedisResult<&'a ConsumerGroup> {
    stream.groups().get(args.at(3)).ok_or_else(|| {
        let [key, name] = [2, 3].map(|at| String::from_utf8_lossy(args.at(at)));
        RedisError::format(format_args!(
            "NOGROUP No such consumer group '{name}' for key name '{key}'"
        ))
    })
}

fn change_group<R>(
    to: &mut WriteContext,
    key: &[u8],
    name: &[u8],
    change: impl FnOnce(&mut ConsumerGroup, &Stream) -> R,
) -> RedisResult<R> {
    to.change(key, |it: &mut Stream| {
        it.change_group(name, change).ok_or(NoSuchKey)
    })
}

/// Creates the consumer if necessary, and lets `change` add up to `added` pending entries.
///
/// They may use the margin above the quota, since consumers have to drain a full store.
pub(super) fn change_as_consumer(
    to: &mut WriteContext,
    [key, name, consumer]: [&[u8]; 3],
    added: usize,
    change: impl FnOnce(&mut ConsumerGroup, &Stream),
) -> RedisResult {
    let (_, group) = find_group(&to.as_read(), key, name, "")?;
    let is_new = !group.consumers().contains_key(consumer);
    let now = to.now;
    if is_new || added > 0 {
        to.check_hard_quota((CONSUMER_BYTES + consumer.len() + PENDING_BYTES * added) as u64)?;
    }
    change_group(to, key, name, |group, stream| {
        group
            .touch_consumer(consumer, now)
            .map(|()| change(group, stream))
    })??;
    if is_new {
        to.notify(EventClass::Stream, "xgroup-createconsumer", key);
    }
    Ok(())
}

/// Parses `MKSTREAM` and `ENTRIESREAD`.
fn group_options(args: Arguments) -> RedisResult<(bool, Option<u64>)> {
    let mut options = args.after(5);
    let mut may_create = false;
    let mut entries_read = -1;
    while let Some(option) = options.next() {
        if is(option, "mkstream") && is(args.at(1), "create") {
            may_create = true;
        } else {
            let value = options.next().filter(|_| is(option, "entriesread"));
            entries_read = integer(value.ok_or_else(|| bad_options(args))?)?;
        }
    }
    if entries_read < -1 {
        return Err(Other("ERR value for ENTRIESREAD must be positive or -1"));
    }
    Ok((may_create, entries_read.try_into().ok()))
}

pub(super) fn manage(
    to: &mut WriteContext,
    args: Arguments,
    reply: &mut RespWriter,
) -> RedisResult {
    let Some(action) = subcommand("xgroup", SUBCOMMANDS, args, reply)? else {
        return Ok(());
    };

    let [key, name, operand] = [2, 3, 4].map(|at| args.at(at));
    let (may_create, entries_read) = group_options(args)?;
    let empty = Stream::default();
    let stream = to.get(key)?.or(may_create.then_some(&empty)).ok_or(Other(
        "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the MKSTREAM option to create an empty stream automatically.",
    ))?;
    let group = named_group(stream, args);
    let id = match operand {
        b"$" => Ok(stream.last_id),
        b"-" | b"+" if action == "setid" => parse_bound(operand, false),
        _ => parse_id(operand),
    };

    match action {
        "create" => {
            // Workers create their group at every start, and expect `BUSYGROUP` even from a full store.
            if group.is_err() {
                to.check_quota(GROUP_BYTES + args.size())?;
            }
            let group = ConsumerGroup::new(id?, entries_read);
            to.change(key, |it: &mut Stream| it.add_group(name, group))?;
            reply.ok();
        }
        "setid" => {
            let position = (group.and(id)?, entries_read);
            change_group(to, key, name, |it, _| {
                (it.last_id, it.entries_read) = position
            })?;
            reply.ok();
        }
        "destroy" => {
            reply.boolean(group.is_ok());
            if group.is_err() {
                return Ok(());
            }
            to.change(key, |stream: &mut Stream| {
                stream.remove_group(name);
                Ok(())
            })?;
        }
        _ => match (action, group?.consumers().get(operand)) {
            ("createconsumer", None) => {
                to.check_quota(CONSUMER_BYTES + operand.len())?;
                reply.integer(1);
                return change_as_consumer(to, [key, name, operand], 0, |_, _| ());
            }
            ("delconsumer", Some(consumer)) => {
                to.budget.charge(LOOKUP_WORK * consumer.pending.len())?;
                reply.unsigned_integer(consumer.pending.len());
                change_group(to, key, name, |it, _| it.remove_consumer(operand))?;
            }
            _ => {
                reply.integer(0);
                return Ok(());
            }
        },
    }

    to.notify(EventClass::Stream, &["xgroup-", action].concat(), key);
    Ok(())
}

pub(super) fn acknowledge(
    to: &mut WriteContext,
    args: Arguments,
    reply: &mut RespWriter,
) -> RedisResult {
    let key = args.at(1);
    let name = args.at(2);
    let mut count = 0;
    let stream = to.get::<Stream>(key)?;
    if stream.is_some_and(|it| it.groups().contains_key(name)) {
        let ids: Vec<_> = args.after(3).map(parse_id).collect::<RedisResult<_>>()?;
        count = change_group(to, key, name, |group, _| {
            ids.iter().filter(|id| group.acknowledge(**id)).count()
        })?;
    }
    reply.unsigned_integer(count);
    Ok(())
}

/// An `XCLAIM` or `XAUTOCLAIM`. It selects all entries before it changes any.
struct Claim {
    min_idle_ms: u64,
    delivered_ms: u64,
    deliveries: Option<u64>,
    is_forced: bool,
    is_just_id: bool,
    last_id: EntryId,
    space: ReplySpace,
    claimed: Vec<EntryId>,
    /// Pending entries that are no longer in the stream.
    deleted: Vec<EntryId>,
}

impl Claim {
    fn new(args: Arguments, now: u64, command: &str) -> RedisResult<Self> {
        Ok(Self {
            min_idle_ms: claim_number(args.at(4), "min-idle-time", command)?.max(0) as u64,
            delivered_ms: now,
            deliveries: None,
            is_forced: false,
            is_just_id: false,
            last_id: EntryId::MIN,
            space: ReplySpace::ALL,
            claimed: Vec::new(),
            deleted: Vec::new(),
        })
    }

    /// Selects `id` if it qualifies. Returns `false` if the reply has no space for it.
    fn consider(
        &mut self,
        to: &WriteContext,
        stream: &Stream,
        group: &ConsumerGroup,
        id: EntryId,
    ) -> bool {
        let fields = stream.get(id);
        let before = self.space.0;
        let selected = match (fields, group.pending().get(&id)) {
            (None, Some(_)) => &mut self.deleted,
            (Some(_), Some(it)) if it.idle_ms(to.now) >= self.min_idle_ms => &mut self.claimed,
            (Some(_), None) if self.is_forced => &mut self.claimed,
            _ => return true,
        };
        let fits = self.space.take_entry(fields.filter(|_| !self.is_just_id));
        to.budget.record(before - self.space.0);
        selected.extend(fits.then_some(id));
        fits
    }

    /// Changes the group, and writes the claimed entries.
    fn apply(&self, to: &mut WriteContext, args: Arguments, reply: &mut RespWriter) -> RedisResult {
        let [key, name, consumer] = [1, 2, 3].map(|at| args.at(at));
        let change = |group: &mut ConsumerGroup, stream: &Stream| {
            group.last_id = group.last_id.max(self.last_id);
            self.deleted
                .iter()
                .for_each(|id| _ = group.acknowledge(*id));

            reply.begin_array(self.claimed.len());
            for &id in &self.claimed {
                let counted = group
                    .deliveries(id)
                    .saturating_add((!self.is_just_id).into());
                let deliveries = self.deliveries.unwrap_or(counted);
                group.assign(id, consumer, self.delivered_ms, deliveries);
                if self.is_just_id {
                    reply.bulk_text(&id)
                } else {
                    write_entry(reply, id, stream.get(id))
                }
            }
        };

        let added = if self.is_forced {
            self.claimed.len()
        } else {
            0
        };
        if self.claimed.is_empty() {
            change_group(to, key, name, change)
        } else {
            change_as_consumer(to, [key, name, consumer], added, change)
        }
    }
}

fn claim_number(arg: &[u8], what: &str, command: &str) -> RedisResult<i64> {
    integer(arg)
        .map_err(|_| RedisError::format(format_args!("ERR Invalid {what} argument for {command}")))
}

pub(super) fn claim(to: &mut WriteContext, args: Arguments, reply: &mut RespWriter) -> RedisResult {
    let (stream, group) = find_group(&to.as_read(), args.at(1), args.at(2), "")?;
    let mut claim = Claim::new(args, to.now, "XCLAIM")?;

    let mut ids = args.after(5).map_while(|it| parse_id(it).ok());
    let mut options = args.after(5 + ids.clone().count());
    while let Some(option) = options.next() {
        let has_value = options.len() > 0;
        let mut value = || options.next().unwrap_or_default();
        let mut number =
            |what| claim_number(value(), what, "XCLAIM").map(|it| u64::try_from(it).ok());
        match (&*option.to_ascii_lowercase(), has_value) {
            (b"force", _) => claim.is_forced = true,
            (b"justid", _) => claim.is_just_id = true,
            (b"idle", true) => {
                let idle_ms = number("IDLE option")?.filter(|it| *it <= to.now);
                claim.delivered_ms = to.now - idle_ms.unwrap_or(0);
            }
            (b"time", true) => {
                claim.delivered_ms = to.now.min(number("TIME option")?.unwrap_or(to.now))
            }
            (b"retrycount", true) => claim.deliveries = number("RETRYCOUNT option")?,
            (b"lastid", true) => claim.last_id = parse_id(value())?,
            _ => {
                let option = String::from_utf8_lossy(option);
                return Err(RedisError::format(format_args!(
                    "ERR Unrecognized XCLAIM option '{option}'"
                )));
            }
        }
    }

    if !ids.all(|id| claim.consider(to, stream, group, id)) {
        return Err(RedisError::LongReply);
    }
    claim.apply(to, args, reply)
}

pub(super) fn auto_claim(
    to: &mut WriteContext,
    args: Arguments,
    reply: &mut RespWriter,
) -> RedisResult {
    /// How many pending entries are examined for each that is asked for.
    const SCAN_FACTOR: usize = 10;

    let mut claim = Claim::new(args, to.now, "XAUTOCLAIM")?;
    let start = parse_bound(args.at(5), false)?;
    let mut count = 100;
    let mut options = args.after(6);
    while let Some(option) = options.next() {
        if is(option, "justid") {
            claim.is_just_id = true;
        } else {
            let value = options
                .next()
                .filter(|_| is(option, "count"))
                .ok_or(Syntax)?;
            let value = integer(value).ok().filter(|it| (1..1 << 59).contains(it));
            count = value.ok_or(Other("ERR COUNT must be > 0"))? as usize;
        }
    }

    let (stream, group) = find_group(&to.as_read(), args.at(1), args.at(2), "")?;
    let scanned_max = group.pending().len().min(SCAN_FACTOR * count);
    to.budget.charge(LOOKUP_WORK * scanned_max)?;
    let mut ids = group.pending().range(start..).map(|it| *it.0).enumerate();
    let cursor = ids.find(|&(scanned, id)| {
        scanned == scanned_max
            || claim.claimed.len() + claim.deleted.len() == count
            || !claim.consider(to, stream, group, id)
    });

    reply.begin_array(3);
    reply.bulk_text(&cursor.unwrap_or_default().1);
    claim.apply(to, args, reply)?;
    write_array(reply, claim.deleted, |reply, id| reply.bulk_text(&id));
    Ok(())
}
