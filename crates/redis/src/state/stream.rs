//! A stream: entries ordered by ID, and the groups that read them.
//!
//! Invariants: no entry is above `last_id`; a pending entry is listed by its group and by exactly one consumer.

use crate::STORE_STREAM_NAME_BYTES_MAX;
use crate::arguments::Arguments;
use crate::error::{RedisError, RedisResult};
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;
use core::ops::{Bound, RangeBounds};
use serde::{Deserialize, Serialize};

/// The quota that each part uses besides its contents. It includes the first nodes of the part's trees.
const STREAM_BYTES: usize = 640;
const ENTRY_BYTES: usize = 96;
pub(crate) const GROUP_BYTES: usize = 2560;
pub(crate) const CONSUMER_BYTES: usize = 352;
pub(crate) const PENDING_BYTES: usize = 160;

/// Milliseconds and a sequence number.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub(crate) struct EntryId(pub u64, pub u64);

impl EntryId {
    pub(crate) const MIN: Self = Self(0, 0);
    pub(crate) const MAX: Self = Self(u64::MAX, u64::MAX);

    /// The next (1) or previous (-1) ID.
    pub(crate) fn step(self, by: i128) -> Option<Self> {
        let id = (u128::from(self.0) << 64 | u128::from(self.1)).checked_add_signed(by)?;
        Some(Self((id >> 64) as u64, id as u64))
    }

    /// The range of all greater IDs.
    pub(crate) const fn above(self) -> (Bound<Self>, Bound<Self>) {
        (Bound::Excluded(self), Bound::Unbounded)
    }
}

impl fmt::Display for EntryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.0, self.1)
    }
}

/// The fields and values of an entry, encoded like a command.
#[derive(Clone)]
pub(crate) struct Fields(Box<[u8]>);

impl Fields {
    pub(crate) fn iter(&self) -> Arguments<'_> {
        Arguments::take(&mut &*self.0).unwrap_or_default()
    }

    pub(crate) fn size_bytes(&self) -> usize {
        self.0.len()
    }

    pub(super) fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

#[derive(Clone, Default)]
pub struct Stream {
    entries: BTreeMap<EntryId, Fields>,
    groups: BTreeMap<Box<[u8]>, ConsumerGroup>,
    pub(crate) last_id: EntryId,
    /// The greatest ID that `XDEL` has removed.
    pub(crate) max_deleted_id: EntryId,
    pub(crate) entries_added: u64,
    bytes: usize,
}

impl Stream {
    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(crate) const fn size_bytes(&self) -> usize {
        STREAM_BYTES + self.bytes
    }

    pub(crate) fn get(&self, id: EntryId) -> Option<&Fields> {
        self.entries.get(&id)
    }

    /// The entries in `ids`, which must not end before it starts.
    pub(crate) fn range(
        &self,
        ids: impl RangeBounds<EntryId>,
    ) -> impl DoubleEndedIterator<Item = (EntryId, &Fields)> + Clone {
        self.entries.range(ids).map(|(id, fields)| (*id, fields))
    }

    /// The ID of the oldest entry; 0-0 if there is none.
    pub(crate) fn first_id(&self) -> EntryId {
        self.entries.keys().next().copied().unwrap_or_default()
    }

    pub(crate) fn append(&mut self, id: EntryId, fields: Arguments<'_>) -> RedisResult {
        if id <= self.last_id {
            return Err(RedisError::Other(
                "ERR The ID specified in XADD is equal or smaller than the target stream top item",
            ));
        }
        let mut bytes = Vec::with_capacity(fields.size());
        fields.write_to(&mut bytes);
        self.bytes += ENTRY_BYTES + bytes.len();
        self.entries.insert(id, Fields(bytes.into()));
        self.last_id = id;
        self.entries_added = self.entries_added.saturating_add(1);
        Ok(())
    }

    pub(crate) fn remove(&mut self, id: EntryId) {
        let fields = self.entries.remove(&id);
        self.bytes -= fields.map_or(0, |it| ENTRY_BYTES + it.0.len());
    }

    pub(crate) const fn groups(&self) -> &BTreeMap<Box<[u8]>, ConsumerGroup> {
        &self.groups
    }

    pub(crate) fn add_group(&mut self, name: &[u8], group: ConsumerGroup) -> RedisResult {
        check_name(name)?;
        if self.groups.contains_key(name) {
            return Err(RedisError::Other(
                "BUSYGROUP Consumer Group name already exists",
            ));
        }
        self.bytes += name.len() + group.size_bytes();
        self.groups.insert(name.into(), group);
        Ok(())
    }

    pub(crate) fn remove_group(&mut self, name: &[u8]) {
        let group = self.groups.remove(name);
        self.bytes -= group.map_or(0, |it| name.len() + it.size_bytes());
    }

    /// Lets `change` modify a group while it reads the entries.
    pub(crate) fn change_group<R>(
        &mut self,
        name: &[u8],
        change: impl FnOnce(&mut ConsumerGroup, &Self) -> R,
    ) -> Option<R> {
        let mut group = core::mem::take(self.groups.get_mut(name)?);
        self.bytes -= group.size_bytes();
        let result = change(&mut group, self);
        self.bytes += group.size_bytes();
        *self.groups.get_mut(name)? = group;
        Some(result)
    }

    /// Whether `XDEL` may have left a gap at `id` or later.
    fn has_gap_from(&self, id: EntryId) -> bool {
        !self.entries.is_empty() && self.max_deleted_id >= id.max(self.first_id())
    }

    /// How many entries were ever added up to `id`. That is known only at the ends of the stream.
    pub(crate) fn entries_added_until(&self, id: EntryId) -> Option<u64> {
        let is_at_end = id == self.last_id || self.entries.is_empty() && id < self.last_id;
        if is_at_end || self.entries_added == 0 {
            return Some(self.entries_added);
        }
        let trimmed = self.entries_added.saturating_sub(self.len() as u64);
        (id <= self.first_id() && !self.has_gap_from(id))
            .then(|| trimmed + u64::from(id == self.first_id()))
    }

    /// The number of entries that `group` has yet to read, if it is known.
    pub(crate) fn lag(&self, group: &ConsumerGroup) -> Option<u64> {
        let read = group
            .entries_read
            .filter(|_| self.entries_added > 0 && !self.has_gap_from(group.last_id));
        let read = read.or_else(|| self.entries_added_until(group.last_id))?;
        // `ENTRIESREAD` can make it negative, and replies are signed.
        Some(self.entries_added.wrapping_sub(read))
    }
}

#[derive(Clone, Default)]
pub(crate) struct ConsumerGroup {
    /// The last entry that was delivered.
    pub last_id: EntryId,
    pub entries_read: Option<u64>,
    pending: BTreeMap<EntryId, PendingEntry>,
    consumers: BTreeMap<Arc<[u8]>, Consumer>,
    consumer_bytes: usize,
}

/// An entry that was delivered and not acknowledged.
#[derive(Clone)]
pub(crate) struct PendingEntry {
    pub consumer: Arc<[u8]>,
    pub delivered_ms: u64,
    pub deliveries: u64,
}

impl PendingEntry {
    pub(crate) const fn idle_ms(&self, now: u64) -> u64 {
        now.saturating_sub(self.delivered_ms)
    }
}

#[derive(Clone, Default)]
pub(crate) struct Consumer {
    pub seen_ms: u64,
    pub pending: BTreeSet<EntryId>,
}

impl ConsumerGroup {
    pub(crate) fn new(last_id: EntryId, entries_read: Option<u64>) -> Self {
        Self {
            last_id,
            entries_read,
            ..Self::default()
        }
    }

    fn size_bytes(&self) -> usize {
        GROUP_BYTES + self.consumer_bytes + PENDING_BYTES * self.pending.len()
    }

    pub(crate) const fn pending(&self) -> &BTreeMap<EntryId, PendingEntry> {
        &self.pending
    }

    pub(crate) const fn consumers(&self) -> &BTreeMap<Arc<[u8]>, Consumer> {
        &self.consumers
    }

    /// How often an entry was delivered. One that is claimed by force starts at 1.
    pub(crate) fn deliveries(&self, id: EntryId) -> u64 {
        self.pending.get(&id).map_or(1, |it| it.deliveries)
    }

    /// Moves past `id`, the next entry of `stream`.
    pub(crate) fn advance(&mut self, stream: &Stream, id: EntryId) {
        self.last_id = id;
        self.entries_read = match self.entries_read {
            Some(read) if !stream.has_gap_from(id) => read.checked_add(1),
            _ => stream.entries_added_until(id),
        };
    }

    /// Records when a consumer was last seen, and creates it if necessary.
    pub(crate) fn touch_consumer(&mut self, name: &[u8], seen_ms: u64) -> RedisResult {
        check_name(name)?;
        let consumer = self.consumers.entry(name.into()).or_insert_with(|| {
            self.consumer_bytes += CONSUMER_BYTES + name.len();
            Consumer::default()
        });
        consumer.seen_ms = seen_ms;
        Ok(())
    }

    /// Removes a consumer with its pending entries.
    pub(crate) fn remove_consumer(&mut self, name: &[u8]) {
        if let Some(consumer) = self.consumers.remove(name) {
            self.consumer_bytes -= CONSUMER_BYTES + name.len();
            for id in &consumer.pending {
                self.pending.remove(id);
            }
        }
    }

    /// Makes an entry pending for a consumer, if that exists.
    pub(crate) fn assign(&mut self, id: EntryId, name: &[u8], delivered_ms: u64, deliveries: u64) {
        self.acknowledge(id);
        let only = (Bound::Included(name), Bound::Included(name));
        if let Some((name, owner)) = self.consumers.range_mut::<[u8], _>(only).next() {
            owner.pending.insert(id);
            let consumer = name.clone();
            self.pending.insert(
                id,
                PendingEntry {
                    consumer,
                    delivered_ms,
                    deliveries,
                },
            );
        }
    }

    /// Returns whether the entry was pending.
    pub(crate) fn acknowledge(&mut self, id: EntryId) -> bool {
        let entry = self.pending.remove(&id);
        let owner = entry.and_then(|it| self.consumers.get_mut(&it.consumer));
        owner.is_some_and(|it| it.pending.remove(&id))
    }
}

pub(crate) const fn check_name(name: &[u8]) -> RedisResult {
    if name.len() > STORE_STREAM_NAME_BYTES_MAX {
        return Err(RedisError::Other(
            "ERR the name of the group or consumer is too long",
        ));
    }
    Ok(())
}

/// The start of a stream's element in a snapshot. An entry's fields, or a name, follow it.
#[derive(Serialize, Deserialize)]
enum Record {
    Entry(EntryId),
    /// `last_id`, `max_deleted_id` and `entries_added`.
    Counters(EntryId, EntryId, u64),
    Group(EntryId, Option<u64>),
    /// A consumer of the preceding group.
    Consumer(u64),
    /// A pending entry of the preceding consumer.
    Pending(EntryId, u64, u64),
}

impl Stream {
    pub(super) fn record_count(&self) -> usize {
        let groups = self
            .groups
            .values()
            .map(|it| 1 + it.consumers.len() + it.pending.len());
        self.len() + 1 + groups.sum::<usize>()
    }

    /// Writes the entries, then the counters and the groups.
    pub(super) fn write_records(&self, mut element: impl FnMut(&[&[u8]])) {
        // Five numbers of at most ten bytes each always fit.
        let mut buffer = [0; 64];
        let mut write = |record: Record, rest: &[u8]| {
            element(&[
                postcard::to_slice(&record, &mut buffer).unwrap_or_default(),
                rest,
            ]);
        };
        for (id, fields) in &self.entries {
            write(Record::Entry(*id), &fields.0);
        }
        write(
            Record::Counters(self.last_id, self.max_deleted_id, self.entries_added),
            &[],
        );
        for (name, group) in &self.groups {
            write(Record::Group(group.last_id, group.entries_read), name);
            for (name, consumer) in &group.consumers {
                write(Record::Consumer(consumer.seen_ms), name);
                for id in &consumer.pending {
                    let it = &group.pending[id];
                    write(Record::Pending(*id, it.delivered_ms, it.deliveries), &[]);
                }
            }
        }
    }

    pub(super) fn read_record(&mut self, bytes: &[u8]) -> Option<()> {
        let (record, mut rest) = postcard::take_from_bytes(bytes).ok()?;
        let group = self.groups.keys().next_back().cloned();
        match record {
            Record::Entry(id) => self.append(id, Arguments::take(&mut rest)?).ok(),
            Record::Counters(last, deleted, added) => (last >= self.last_id).then(|| {
                self.last_id = last;
                self.max_deleted_id = deleted;
                self.entries_added = added;
            }),
            Record::Group(id, read) => self.add_group(rest, ConsumerGroup::new(id, read)).ok(),
            Record::Consumer(seen_ms) => {
                self.change_group(&group?, |it, _| it.touch_consumer(rest, seen_ms).ok())?
            }
            Record::Pending(id, delivered_ms, deliveries) => {
                self.change_group(&group?, |it, _| {
                    let consumer = it.consumers.keys().next_back().cloned();
                    consumer.map(|name| it.assign(id, &name, delivered_ms, deliveries))
                })?
            }
        }
    }
}
