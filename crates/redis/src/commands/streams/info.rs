//! `XPENDING` and `XINFO`.

use super::groups::{find_group, named_group};
use super::{
    LOOKUP_WORK, Subcommand, bad_options, parse_bound, subcommand, write_array, write_entries,
    write_entry,
};
use crate::arguments::Arguments;
use crate::commands::is;
use crate::entry::VISIT_WORK;
use crate::error::{RedisError, RedisResult};
use crate::number::integer;
use crate::resp::RespWriter;
use crate::state::ReadContext;
use crate::state::stream::{ConsumerGroup, Stream};

const SUBCOMMANDS: &[Subcommand] = &[
    ("stream", 3..=usize::MAX, "key [FULL [COUNT n]]"),
    ("groups", 3..=3, "key"),
    ("consumers", 4..=4, "key group"),
];

pub(super) fn pending(from: &ReadContext, args: Arguments, reply: &mut RespWriter) -> RedisResult {
    let group = find_group(from, args.at(1), args.at(2), "").map(|it| it.1);
    let (min_idle_ms, options) = match args.len() {
        3 => return summarize(from, group?, reply),
        6..=9 if is(args.at(3), "idle") => (integer(args.at(4))?.max(0) as u64, args.after(5)),
        6..=9 => (0, args.after(3)),
        _ => return Err(RedisError::Syntax),
    };
    let count = integer(options.after(2).next().ok_or(RedisError::Syntax)?)?.max(0) as usize;
    let start = parse_bound(options.at(0), false)?;
    let end = parse_bound(options.at(1), true)?;
    let group = group?;

    let entries: &mut dyn Iterator<Item = _> = match options.after(3).next() {
        None => &mut group.pending().range(start..),
        Some(name) => {
            let owner = group.consumers().get(name).into_iter();
            let ids = owner.flat_map(|it| it.pending.range(start..));
            &mut ids.filter_map(|id| group.pending().get_key_value(id))
        }
    };
    let entries = entries
        .take_while(|(id, _)| **id <= end)
        .inspect(|_| from.budget.record(LOOKUP_WORK))
        .filter(|(_, entry)| entry.idle_ms(from.now) >= min_idle_ms);

    write_array(reply, entries.take(count), |reply, (id, entry)| {
        reply.begin_array(4);
        reply.bulk_text(id);
        reply.bulk(&entry.consumer);
        reply.integer(entry.idle_ms(from.now) as i64);
        reply.integer(entry.deliveries as i64);
    });
    Ok(())
}

fn summarize(from: &ReadContext, group: &ConsumerGroup, reply: &mut RespWriter) -> RedisResult {
    from.budget.charge(VISIT_WORK * group.consumers().len())?;
    let ids = || group.pending().keys();
    reply.begin_array(4);
    reply.unsigned_integer(ids().len());
    let Some((first, last)) = ids().next().zip(ids().next_back()) else {
        reply.null();
        reply.null();
        reply.null_array();
        return Ok(());
    };
    reply.bulk_text(first);
    reply.bulk_text(last);
    let owners = group
        .consumers()
        .iter()
        .filter(|it| !it.1.pending.is_empty());
    write_array(reply, owners, |reply, (name, consumer)| {
        reply.begin_array(2);
        reply.bulk(name);
        reply.bulk_text(&consumer.pending.len());
    });
    Ok(())
}

/// Writes the name of a field; the caller adds the value.
fn field<'r, 'a>(reply: &'r mut RespWriter<'a>, name: &str) -> &'r mut RespWriter<'a> {
    reply.bulk(name.as_bytes());
    reply
}

pub(super) fn info(from: &ReadContext, args: Arguments, reply: &mut RespWriter) -> RedisResult {
    let Some(subject) = subcommand("xinfo", SUBCOMMANDS, args, reply)? else {
        return Ok(());
    };
    let stream: &Stream = from.get(args.at(2))?.ok_or(RedisError::NoSuchKey)?;

    match (subject, args.len(), is(args.at(3), "full")) {
        ("groups", ..) => write_array(reply, stream.groups(), |reply, (name, group)| {
            reply.begin_map(6);
            field(reply, "name").bulk(name);
            field(reply, "consumers").unsigned_integer(group.consumers().len());
            field(reply, "pending").unsigned_integer(group.pending().len());
            write_position(reply, stream, group);
        }),
        ("consumers", ..) => {
            let consumers = named_group(stream, args)?.consumers();
            write_array(reply, consumers, |reply, (name, consumer)| {
                reply.begin_map(3);
                field(reply, "name").bulk(name);
                field(reply, "pending").unsigned_integer(consumer.pending.len());
                field(reply, "idle").integer(from.now.saturating_sub(consumer.seen_ms) as i64);
            });
        }
        (_, 3, _) => {
            reply.begin_map(10);
            write_counters(reply, stream);
            field(reply, "groups").unsigned_integer(stream.groups().len());
            let first = stream.range(..).next();
            let last = stream.range(..).next_back();
            for (name, entry) in [("first-entry", first), ("last-entry", last)] {
                match entry {
                    Some((id, fields)) => write_entry(field(reply, name), id, Some(fields)),
                    None => field(reply, name).null(),
                }
            }
        }
        (_, 4, true) => write_full(reply, stream, None),
        (_, 6, true) if is(args.at(4), "count") => {
            write_full(reply, stream, integer(args.at(5))?.try_into().ok())
        }
        _ => return Err(bad_options(args)),
    }
    Ok(())
}

fn write_counters(reply: &mut RespWriter, stream: &Stream) {
    const BATCH_ENTRIES: usize = 100;
    let batches = stream.len().div_ceil(BATCH_ENTRIES);
    field(reply, "length").unsigned_integer(stream.len());
    field(reply, "radix-tree-keys").unsigned_integer(batches);
    field(reply, "radix-tree-nodes").unsigned_integer(batches + 1);
    field(reply, "last-generated-id").bulk_text(&stream.last_id);
    field(reply, "max-deleted-entry-id").bulk_text(&stream.max_deleted_id);
    field(reply, "entries-added").integer(stream.entries_added as i64);
    field(reply, "recorded-first-entry-id").bulk_text(&stream.first_id());
}

fn write_position(reply: &mut RespWriter, stream: &Stream, group: &ConsumerGroup) {
    field(reply, "last-delivered-id").bulk_text(&group.last_id);
    for (name, count) in [
        ("entries-read", group.entries_read),
        ("lag", stream.lag(group)),
    ] {
        match count {
            Some(count) => field(reply, name).integer(count as i64),
            None => field(reply, name).null(),
        }
    }
}

fn write_full(reply: &mut RespWriter, stream: &Stream, count: Option<usize>) {
    let count = count.map_or(10, |it| if it == 0 { usize::MAX } else { it });
    reply.begin_map(9);
    write_counters(reply, stream);
    write_entries(field(reply, "entries"), stream.range(..).take(count));

    reply.bulk(b"groups");
    write_array(reply, stream.groups(), |reply, (name, group)| {
        reply.begin_map(7);
        field(reply, "name").bulk(name);
        write_position(reply, stream, group);

        field(reply, "pel-count").unsigned_integer(group.pending().len());
        let pending = group.pending().iter().take(count);
        write_array(field(reply, "pending"), pending, |reply, (id, entry)| {
            reply.begin_array(4);
            reply.bulk_text(id);
            reply.bulk(&entry.consumer);
            reply.integer(entry.delivered_ms as i64);
            reply.integer(entry.deliveries as i64);
        });

        reply.bulk(b"consumers");
        write_array(reply, group.consumers(), |reply, (name, consumer)| {
            reply.begin_map(4);
            field(reply, "name").bulk(name);
            field(reply, "seen-time").integer(consumer.seen_ms as i64);
            field(reply, "pel-count").unsigned_integer(consumer.pending.len());
            let pending = consumer.pending.iter().take(count);
            write_array(field(reply, "pending"), pending, |reply, id| {
                reply.begin_array(3);
                reply.bulk_text(id);
                reply.integer(group.pending()[id].delivered_ms as i64);
                reply.integer(group.deliveries(*id) as i64);
            });
        });
    });
}
