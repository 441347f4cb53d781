//! `XREAD` and `XREADGROUP`. They never wait here: the session repeats them.

use super::groups::{change_as_consumer, find_group};
use super::{ReplySpace, parse_id, write_array, write_entry};
use crate::arguments::Arguments;
use crate::commands::{KeySpec, is};
use crate::error::RedisError::{Other, Syntax};
use crate::error::RedisResult;
use crate::number::integer;
use crate::resp::RespWriter;
use crate::state::stream::{EntryId, Stream, check_name};
use crate::state::{ReadContext, WriteContext};
use alloc::vec::Vec;

pub(super) const KEYS: KeySpec = KeySpec::Parsed(|args| {
    let keys = ReadOptions::parse(args).map_or(0, |it| it.keys.len());
    (args.len() - 2 * keys, keys, 1)
});

#[derive(Default)]
pub(crate) struct ReadOptions<'a> {
    pub timeout_ms: Option<u64>,
    pub group: Option<&'a [u8]>,
    pub keys: Arguments<'a>,
    ids: Arguments<'a>,
    consumer: &'a [u8],
    count: Option<usize>,
    is_no_ack: bool,
}

impl<'a> ReadOptions<'a> {
    pub(crate) fn parse(mut args: Arguments<'a>) -> RedisResult<Self> {
        let is_group = args.next().is_some_and(|name| is(name, "xreadgroup"));
        let mut options = Self::default();
        loop {
            let option = args.next().ok_or(Syntax)?;
            if is(option, "streams") && args.len() > 0 {
                break;
            }

            let mut value = || args.next().ok_or(Syntax);
            if is(option, "count") {
                options.count = Some(integer(value()?)?.max(0) as usize).filter(|it| *it > 0);
            } else if is(option, "block") {
                let invalid = Other("ERR timeout is not an integer or out of range");
                let ms = u64::try_from(integer(value()?).or(Err(invalid))?);
                options.timeout_ms = Some(ms.or(Err(Other("ERR timeout is negative")))?);
            } else if is_group && is(option, "group") {
                options.group = Some(value()?);
                options.consumer = value()?;
            } else if is_group && is(option, "noack") {
                options.is_no_ack = true;
            } else {
                return Err(Syntax);
            }
        }

        if args.len() % 2 == 1 {
            return Err(Other(
                "ERR Unbalanced XREAD list of streams: for each stream key an ID or '$' must be specified.",
            ));
        }
        if is_group {
            let missing = Other("ERR Missing GROUP option for XREADGROUP");
            check_name(options.group.ok_or(missing)?)?;
        }

        options.keys = args.first(args.len() / 2);
        options.ids = args.after(args.len() / 2);
        Ok(options)
    }

    /// As many of `ids` as `COUNT` and the reply allow.
    fn select(
        &self,
        stream: &Stream,
        ids: impl Iterator<Item = EntryId>,
        key: &[u8],
        space: &mut ReplySpace,
    ) -> Vec<EntryId> {
        let mut ids = ids.take(self.count.unwrap_or(usize::MAX)).peekable();
        if ids.peek().is_some() {
            space.take(key.len());
        }
        ids.take_while(|id| space.take_entry(stream.get(*id)))
            .collect()
    }
}

/// Parses the ID to read after. `None` asks for new entries: `>` in a group, and `$` otherwise.
fn parse_position(arg: &[u8], is_group: bool) -> RedisResult<Option<EntryId>> {
    match (arg, is_group) {
        (b">", true) | (b"$", false) => Ok(None),
        (b"$", true) => Err(Other(
            "ERR The $ ID is meaningless in the context of XREADGROUP",
        )),
        (b">", false) => Err(Other(
            "ERR The > ID can be specified only when calling XREADGROUP",
        )),
        _ => parse_id(arg).map(Some),
    }
}

fn ids_above(stream: &Stream, id: EntryId) -> impl Iterator<Item = EntryId> {
    stream.range(id.above()).map(|(id, _)| id)
}

fn write_streams(
    from: &ReadContext,
    found: Vec<(&[u8], Vec<EntryId>)>,
    reply: &mut RespWriter,
) -> RedisResult {
    match found.len() {
        0 => reply.null_array(),
        streams => reply.begin_nested_map(streams),
    }
    for (key, ids) in found {
        let stream = from.get::<Stream>(key)?;
        reply.nested_key(key);
        write_array(reply, ids, |reply, id| {
            write_entry(reply, id, stream.and_then(|it| it.get(id)))
        });
    }
    Ok(())
}

pub(super) fn read(from: &ReadContext, args: Arguments, reply: &mut RespWriter) -> RedisResult {
    let options = ReadOptions::parse(args)?;
    let mut found = Vec::new();
    let mut space = ReplySpace::ALL;
    for (key, id) in options.keys.zip(options.ids) {
        if let (Some(stream), Some(id), 1..) = (from.get(key)?, parse_position(id, false)?, space.0)
        {
            let before = space.0;
            let ids = options.select(stream, ids_above(stream, id), key, &mut space);
            // If a later key fails, there is no reply that pays for this.
            from.budget.record(before - space.0);
            found.extend((!ids.is_empty()).then_some((key, ids)));
        }
    }
    write_streams(from, found, reply)
}

pub(super) fn read_group(
    to: &mut WriteContext,
    args: Arguments,
    reply: &mut RespWriter,
) -> RedisResult {
    let options = ReadOptions::parse(args)?;
    let name = options.group.unwrap_or_default();
    let consumer = options.consumer;
    let now = to.now;

    // Check all streams first, so that a bad argument changes no group.
    for (key, id) in options.keys.zip(options.ids) {
        find_group(&to.as_read(), key, name, " in XREADGROUP with GROUP option")?;
        parse_position(id, true)?;
    }

    let mut found = Vec::new();
    let mut space = ReplySpace::ALL;
    for (key, id) in options.keys.zip(options.ids) {
        let (stream, group) = find_group(&to.as_read(), key, name, "")?;
        let history = parse_position(id, true)?;
        let before = space.0;
        let ids = match history {
            None => options.select(stream, ids_above(stream, group.last_id), key, &mut space),
            Some(id) => {
                let owner = group.consumers().get(consumer).into_iter();
                let pending = owner.flat_map(|it| it.pending.range(id.above()));
                options.select(stream, pending.copied(), key, &mut space)
            }
        };
        to.budget.record(before - space.0);

        if ids.is_empty() && (history.is_none() || !space.take(key.len())) {
            if space.0 == 0 {
                break;
            }
            continue;
        }

        let is_tracked = history.is_none() && !options.is_no_ack;
        let added = if is_tracked { ids.len() } else { 0 };
        let result = change_as_consumer(to, [key, name, consumer], added, |group, stream| {
            for &id in ids.iter().filter(|id| stream.get(**id).is_some()) {
                match history {
                    None => group.advance(stream, id),
                    Some(_) => {
                        group.assign(id, consumer, now, group.deliveries(id).saturating_add(1))
                    }
                }
                if is_tracked {
                    group.assign(id, consumer, now, 1);
                }
            }
        });

        match result {
            Ok(()) => found.push((key, ids)),
            Err(error) if found.is_empty() => return Err(error),
            // The client must get what is already delivered.
            Err(_) => break,
        }
    }

    write_streams(&to.as_read(), found, reply)
}

/// `RAYOS.XPEEK key id [group]`: the stream's last ID if a read would find nothing, and otherwise the key's `TYPE`.
pub(super) fn peek(from: &ReadContext, args: Arguments, reply: &mut RespWriter) -> RedisResult {
    let key = args.at(1);
    let group = args.after(3).next();
    let position = parse_position(args.at(2), group.is_some())?;
    let is_idle = |stream: &&Stream| {
        let id = match (group, position) {
            (None, _) => position.or(Some(stream.last_id)),
            (Some(name), None) => stream.groups().get(name).map(|it| it.last_id),
            (Some(_), Some(_)) => None,
        };
        id.is_some_and(|id| ids_above(stream, id).next().is_none())
    };
    match from.get(key).unwrap_or(None).filter(is_idle) {
        Some(stream) => reply.bulk_text(&stream.last_id),
        None => reply.status(from.item(key).map_or("none", |it| it.value.type_name())),
    }
    Ok(())
}
