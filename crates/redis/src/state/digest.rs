//! Checksums of the replicated state, by which replicas compare themselves.
//!
//! A slice covers a bounded range of keys, or of one key's elements, so computing it does not stall a node.
//! Replicas that compute the same slice after the same entry get the same digest, whether or not they were loaded from
//! a snapshot. As in etcd, it is a CRC-32C: it finds faults, not attacks.

use super::StoreState;
use super::snapshot::Sink;
use super::stream::{ConsumerGroup, EntryId, Stream};
use super::table::{QuotaSize, Table};
use super::value::Value;
use crate::STORE_DIGEST_SLICE_BYTES;
use crate::entry::BYTE_WORK;
use alloc::boxed::Box;
use core::ops::Bound;
use rayos_base::crc32c;
use serde::{Deserialize, Serialize};

/// What visiting a key or an element counts towards the size of a slice, besides its bytes.
const VISIT_BYTES: usize = 64;

/// Where a slice begins. The default is the first slice.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct DigestCursor {
    database: usize,
    hash: u64,
    /// The number of keys with this hash that precede the key.
    collisions: usize,
    /// A position in a table, an index or a stream's entry ID, depending on the key's type.
    element: u128,
    /// Set once a stream's entries are done.
    group: Option<GroupCursor>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct GroupCursor {
    name: Box<[u8]>,
    position: GroupPosition,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
enum GroupPosition {
    Start,
    Consumer(Box<[u8]>),
    Pending(EntryId),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DigestSlice {
    pub digest: u32,
    /// The next slice, unless this is the last one.
    pub next: Option<DigestCursor>,
    /// Units of work spent.
    pub work: usize,
}

#[derive(Default)]
struct Hasher {
    digest: u32,
    bytes: usize,
    has_element: bool,
}

impl Sink for Hasher {
    fn write(&mut self, bytes: &[u8]) {
        self.digest = crc32c::extend(self.digest, bytes);
        self.bytes += bytes.len();
    }
}

impl Hasher {
    const fn is_full(&self) -> bool {
        self.bytes >= STORE_DIGEST_SLICE_BYTES
    }

    fn add_numbers(&mut self, numbers: &[u64]) {
        for number in numbers {
            self.write(&number.to_le_bytes());
        }
    }

    fn add_record(&mut self, parts: &[&[u8]]) {
        self.bytes += VISIT_BYTES;
        for part in parts {
            self.add_numbers(&[part.len() as u64]);
            self.write(part);
        }
    }

    /// Adds an element unless the slice is full. The first one always fits, so that every slice makes progress.
    fn maybe_add_element(&mut self, parts: &[&[u8]]) -> bool {
        if self.is_full() && self.has_element {
            return false;
        }
        self.has_element = true;
        self.add_record(parts);
        true
    }

    /// Adds a stream's consumer groups from a position on. Returns the next position if something is left.
    fn add_groups(&mut self, stream: &Stream, from: Option<&GroupCursor>) -> Option<GroupCursor> {
        let first = from.map_or(Bound::Unbounded, |it| Bound::Included(&*it.name));
        for (name, group) in stream.groups().range::<[u8], _>((first, Bound::Unbounded)) {
            let start = match from {
                Some(cursor) if cursor.name == *name => &cursor.position,
                _ => &GroupPosition::Start,
            };
            if let Some(position) = self.add_group(name, group, start) {
                let name = name.clone();
                return Some(GroupCursor { name, position });
            }
        }
        None
    }

    fn add_group(
        &mut self,
        name: &[u8],
        group: &ConsumerGroup,
        from: &GroupPosition,
    ) -> Option<GroupPosition> {
        let mut first_consumer = Some(&[][..]);
        let mut first_pending = EntryId::MIN;
        match from {
            GroupPosition::Start => {
                if !self.maybe_add_element(&[name]) {
                    return Some(GroupPosition::Start);
                }
                let read = group.entries_read;
                self.add_numbers(&[group.last_id.0, group.last_id.1]);
                self.add_numbers(&[read.is_some().into(), read.unwrap_or(0)]);
            }
            GroupPosition::Consumer(name) => first_consumer = Some(name),
            GroupPosition::Pending(id) => {
                first_consumer = None;
                first_pending = *id;
            }
        }

        if let Some(first) = first_consumer {
            let names = (Bound::Included(first), Bound::Unbounded);
            for (name, consumer) in group.consumers().range::<[u8], _>(names) {
                if !self.maybe_add_element(&[name]) {
                    return Some(GroupPosition::Consumer(name[..].into()));
                }
                self.add_numbers(&[consumer.seen_ms, consumer.pending.len() as u64]);
            }
        }

        for (id, entry) in group.pending().range(first_pending..) {
            if !self.maybe_add_element(&[&entry.consumer]) {
                return Some(GroupPosition::Pending(*id));
            }
            self.add_numbers(&[id.0, id.1, entry.delivered_ms, entry.deliveries]);
        }
        None
    }

    /// Adds the elements from position `from` on. Returns the next position if some are left.
    ///
    /// `from` can be any number, because the key may have had another type in the previous slice.
    fn add_value(&mut self, value: &Value, from: u128) -> Option<u128> {
        let mut add = |position: u128, parts: &[&[u8]]| {
            let is_added = self.maybe_add_element(parts);
            (!is_added).then_some(position)
        };
        let indexes = from.min(value.len() as u128) as usize..value.len();
        let positions = indexes.clone().map(|index| index as u128);

        match value {
            Value::Bytes(string) => add(0, &[string.get()]),
            Value::Hash(hash) => {
                entries_from(hash, from).find_map(|(at, field, value)| add(at, &[field, value]))
            }
            Value::Set(set) => {
                entries_from(set, from).find_map(|(at, member, ())| add(at, &[member]))
            }
            Value::List(list) => positions
                .zip(list.range(indexes))
                .find_map(|(at, element)| add(at, &[element])),
            Value::Sorted(sorted) => {
                let mut members = positions.zip(sorted.range(indexes));
                members.find_map(|(at, (member, score))| {
                    let indexed = sorted.score(member).unwrap_or(f64::NAN);
                    add(at, &[member, &score.to_le_bytes(), &indexed.to_le_bytes()])
                })
            }
            Value::Stream(stream) => {
                let mut entries = stream.range(EntryId((from >> 64) as u64, from as u64)..);
                let next = entries.find_map(|(id, fields)| {
                    let at = u128::from(id.0) << 64 | u128::from(id.1);
                    add(at, &[&at.to_le_bytes(), fields.as_bytes()])
                });
                self.add_numbers(&[stream.last_id.0, stream.last_id.1, stream.entries_added]);
                self.add_numbers(&[stream.max_deleted_id.0, stream.max_deleted_id.1]);
                next
            }
        }
    }
}

/// The entries of a table from a position on, each with its position: its hash, and then its rank among the entries with
/// that hash. In the kernel's tables, all entries have the same hash.
fn entries_from<V: QuotaSize>(
    table: &Table<V>,
    from: u128,
) -> impl Iterator<Item = (u128, &[u8], &V)> {
    let mut next = 0;
    let entries = table
        .iter_from((from >> 64) as u64)
        .map(move |(hash, name, value)| {
            let position = u128::max(next, u128::from(hash) << 64);
            next = position + 1;
            (position, name, value)
        });
    entries.skip_while(move |(position, ..)| *position < from)
}

impl StoreState {
    /// Computes one slice. Each covers the databases' sizes and counters, and the first also all that is not a key.
    pub fn digest_slice(&self, from: DigestCursor) -> DigestSlice {
        let mut hasher = Hasher::default();
        if from == DigestCursor::default() {
            hasher = self.write_header(hasher);
        }
        hasher.add_numbers(&[self.clock, self.data_bytes()]);
        for keys in &self.databases {
            hasher.add_numbers(&[keys.len() as u64, keys.changes, keys.swapped_at]);
        }
        let header_bytes = core::mem::take(&mut hasher.bytes);
        let next = self.add_keys(from, &mut hasher);
        DigestSlice {
            digest: hasher.digest,
            next,
            work: BYTE_WORK * (header_bytes + hasher.bytes),
        }
    }

    fn add_keys(&self, mut at: DigestCursor, hasher: &mut Hasher) -> Option<DigestCursor> {
        loop {
            let keys = self.databases.get(at.database)?;
            for (hash, name, item) in keys.items.iter_from(at.hash).skip(at.collisions) {
                if hash != at.hash {
                    at = DigestCursor {
                        database: at.database,
                        hash,
                        ..DigestCursor::default()
                    };
                }

                if hasher.is_full() {
                    return Some(at);
                }
                hasher.add_record(&[name, item.value.type_name().as_bytes()]);
                hasher.add_numbers(&[
                    item.version,
                    item.expires,
                    item.access.0,
                    item.weight() as u64,
                    keys.is_scheduled(hash, item).into(),
                ]);

                if at.group.is_none()
                    && let Some(element) = hasher.add_value(&item.value, at.element)
                {
                    return Some(DigestCursor { element, ..at });
                }
                let from = at.group.take();
                if let Value::Stream(stream) = &item.value {
                    at.group = hasher.add_groups(stream, from.as_ref());
                }
                if at.group.is_some() {
                    return Some(at);
                }

                at.collisions += 1;
                at.element = 0;
            }

            at = DigestCursor {
                database: at.database + 1,
                ..DigestCursor::default()
            };
        }
    }
}
