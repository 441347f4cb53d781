//! Streams in RDB: nodes with entries, then counters and consumer groups.
//!
//! ```text
//! node        base ID, and a listpack: live and deleted entries, number of shared fields, these fields, 0, entries
//! entry       flags, ID minus the base, values or else the number of pairs and the pairs, number of these elements
//! ```
//!
//! Version 2 adds the counters for `lag`, 3 a consumer's active time, 4 idempotent producers, and 5 `XNACK`.

use super::encoding::{ListpackWriter, Pack, PackFormat, RdbReader, RdbWriter, damaged};
use super::{RdbError, RdbResult, Space, ensure};
use crate::STORE_COMMAND_BYTES_MAX;
use crate::arguments::{Arguments, push_arg};
use crate::entry::{ARGUMENT_WORK, TREE_WORK, request_work};
use crate::error::RedisResult;
use crate::state::stream::{
    CONSUMER_BYTES, ConsumerGroup, EntryId, GROUP_BYTES, PENDING_BYTES, Stream,
};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

const DELETED: u64 = 1;
const SHARES_FIELDS: u64 = 2;
const NODE_ENTRIES: usize = 100;
/// Stands for an unknown number of entries read.
const UNKNOWN: u64 = u64::MAX;
const LONG_NAME: RdbError = RdbError::Unsupported("such long names of groups or consumers");

const fn id_from_bytes(bytes: [u8; 16]) -> EntryId {
    let id = u128::from_be_bytes(bytes);
    EntryId((id >> 64) as u64, id as u64)
}

fn id_to_bytes(id: EntryId) -> [u8; 16] {
    (u128::from(id.0) << 64 | u128::from(id.1)).to_be_bytes()
}

fn read_id(input: &mut RdbReader) -> RdbResult<EntryId> {
    Ok(EntryId(input.length()?, input.length()?))
}

pub(super) fn read_node(stream: &mut Stream, input: &mut RdbReader, space: Space) -> RdbResult {
    let base = id_from_bytes((*input.string()?).try_into().map_err(damaged)?);
    let bytes = input.packed()?;
    let mut pack = Pack::new(PackFormat::Listpack, &bytes)?;
    let _live = pack.number()?;
    let _deleted = pack.number()?;
    let shared_count = pack.number()?;
    let shared = pack.clone();

    for _ in 0..=shared_count {
        input.charge(ARGUMENT_WORK)?;
        pack.element()?;
    }

    while !pack.is_empty() {
        let flags = pack.number()?;
        let ms = pack.number()?;
        let sequence = pack.number()?;
        let (count, mut names) = match flags & SHARES_FIELDS {
            0 => (pack.number()?, None),
            _ => (shared_count, Some(shared.clone())),
        };

        let mut fields = Vec::new();
        for _ in 0..count {
            push_arg(&mut fields, &names.as_mut().unwrap_or(&mut pack).element()?);
            push_arg(&mut fields, &pack.element()?);
            if fields.len() > STORE_COMMAND_BYTES_MAX {
                return Err(RdbError::LongString);
            }
        }
        ensure(count > 0 && pack.number()? > count)?;

        let fields = Arguments::new(2 * count as usize, &fields);
        input.charge(request_work(fields))?;
        if flags & DELETED == 0 {
            let id = EntryId(base.0.wrapping_add(ms), base.1.wrapping_add(sequence));
            stream.append(id, fields).map_err(damaged)?;
            space.check(stream.size_bytes())?;
        }
    }
    Ok(())
}

/// Reads all that follows the nodes. It can be repeated after `Truncated`.
pub(super) fn read_metadata(
    stream: &mut Stream,
    version: u8,
    input: &mut RdbReader,
    space: Space,
) -> RdbResult {
    let length = input.length()?;
    let last_id = read_id(input)?;
    ensure(length == stream.len() as u64 && last_id >= stream.last_id)?;
    stream.last_id = last_id;

    if version >= 2 {
        let _first_id = read_id(input)?;
        stream.max_deleted_id = read_id(input)?;
        stream.entries_added = input.length()?;
    }

    let mut groups = BTreeMap::new();
    let mut bytes = stream.size_bytes();
    let mut reserve = |input: &RdbReader, more| {
        bytes += more;
        space.check(bytes).and(input.charge(TREE_WORK * more))
    };

    for _ in 0..input.length()? {
        let name = input.string()?;
        let last_id = read_id(input)?;
        reserve(input, GROUP_BYTES + name.len())?;
        let entries_read = match version {
            1 => stream.entries_added_until(last_id),
            _ => Some(input.length()?).filter(|it| *it != UNKNOWN),
        };
        let mut group = ConsumerGroup::new(last_id, entries_read);
        read_consumers(&mut group, version, input, &mut reserve)?;
        ensure(groups.insert(name, group).is_none())?;
    }

    if version >= 4 {
        // Two settings precede the producers, and two statistics follow them.
        input.skip_lengths(2)?;
        if input.length()? > 0 {
            return Err(RdbError::Unsupported("idempotent producers"));
        }
        input.skip_lengths(2)?;
    }

    (groups.into_iter()).try_for_each(|(name, it)| stream.add_group(&name, it).or(Err(LONG_NAME)))
}

fn read_consumers(
    group: &mut ConsumerGroup,
    version: u8,
    input: &mut RdbReader,
    mut reserve: impl FnMut(&RdbReader, usize) -> RdbResult,
) -> RdbResult {
    let mut pending = BTreeMap::new();
    for _ in 0..input.length()? {
        reserve(input, PENDING_BYTES)?;
        pending.insert(input.raw.array()?, (input.time_ms()?, input.length()?));
    }
    for _ in 0..input.length()? {
        let name = input.string()?;
        let seen_ms = input.time_ms()?;
        reserve(input, CONSUMER_BYTES + name.len())?;
        group.touch_consumer(&name, seen_ms).or(Err(LONG_NAME))?;
        if version >= 3 {
            input.time_ms()?;
        }
        for _ in 0..input.length()? {
            let id = input.raw.array()?;
            let (delivered_ms, deliveries) = pending.remove(&id).ok_or(RdbError::Damaged)?;
            group.assign(id_from_bytes(id), &name, delivered_ms, deliveries);
        }
    }
    if version >= 5 && input.length()? > 0 {
        return Err(RdbError::Unsupported("entries released by XNACK"));
    }
    ensure(pending.is_empty())
}

/// Writes version 2.
pub(super) fn encode(stream: &Stream, out: &mut RdbWriter) -> RedisResult {
    out.length(stream.len().div_ceil(NODE_ENTRIES) as u64)?;
    for (base, _) in stream.range(..).step_by(NODE_ENTRIES) {
        let entries = stream.range(base..).take(NODE_ENTRIES);
        let mut pack = ListpackWriter::default();
        pack.numbers(&[entries.clone().count() as u64, 0, 0, 0]);
        for (id, fields) in entries {
            let count = fields.iter().len() as u64;
            pack.numbers(&[0, id.0 - base.0, id.1.wrapping_sub(base.1), count / 2]);
            fields.iter().for_each(|it| pack.string(it));
            pack.numbers(&[4 + count]);
            out.check_room(pack.entries.len())?;
        }
        out.string(&id_to_bytes(base))?.string(&pack.finish())?;
    }

    out.length(stream.len() as u64)?;
    for id in [stream.last_id, stream.first_id(), stream.max_deleted_id] {
        out.length(id.0)?.length(id.1)?;
    }
    out.length(stream.entries_added)?;

    out.length(stream.groups().len() as u64)?;
    for (name, group) in stream.groups() {
        out.string(name)?;
        out.length(group.last_id.0)?.length(group.last_id.1)?;
        out.length(group.entries_read.unwrap_or(UNKNOWN))?;

        out.length(group.pending().len() as u64)?;
        for (id, entry) in group.pending() {
            out.raw(&id_to_bytes(*id))?;
            out.raw(&entry.delivered_ms.to_le_bytes())?;
            out.length(entry.deliveries)?;
        }

        out.length(group.consumers().len() as u64)?;
        for (name, consumer) in group.consumers() {
            out.string(name)?.raw(&consumer.seen_ms.to_le_bytes())?;
            out.length(consumer.pending.len() as u64)?;
            for id in &consumer.pending {
                out.raw(&id_to_bytes(*id))?;
            }
        }
    }
    Ok(())
}
