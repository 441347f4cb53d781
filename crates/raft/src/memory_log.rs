//! The in-memory log: all entries since the last snapshot.
//!
//! Invariant: terms and LSNs never decrease from one entry to the next, so both can be found by binary search.

use crate::membership::Membership;
use crate::persisted::Persisted;
use crate::{Index, LogPosition, RAFT_BATCH_BYTES, Term};
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;
use rayos_base::codec::{DecodeError, WireReader, WireWriter};
use rayos_wal::{Durable, Lsn};

/// Memory overhead per entry.
const SLOT_BYTES: usize = size_of::<Slot>() + 2 * size_of::<usize>();

#[derive(Clone)]
struct Slot {
    entry: RaftEntry,
    /// LSN of the entry's record, once written.
    lsn: Option<Lsn>,
    /// The total size of all entries up to and including this one. Entries that have been compacted still count.
    end: u64,
}

/// How large the log may get.
pub(crate) struct LogLimits {
    /// Entries up to this index may be dropped, and are dropped once the log exceeds `target_bytes`.
    pub compactable: Index,
    pub target_bytes: u64,
    pub bytes_max: u64,
    pub entries_max: usize,
}

#[derive(Default)]
pub(crate) struct RaftLog {
    /// Position of the entry before the first slot.
    base: LogPosition,
    base_lsn: Option<Lsn>,
    base_members: Arc<Membership>,
    base_end: u64,
    slots: VecDeque<Slot>,
    /// Index and content of the latest membership entry.
    members: (Index, Arc<Membership>),
}

impl RaftLog {
    pub(crate) const fn base(&self) -> LogPosition {
        self.base
    }

    pub(crate) fn last(&self) -> LogPosition {
        let index = self.base.index + self.slots.len() as u64;
        let slot = self.slots.back();
        let term = slot.map_or(self.base.term, |slot| slot.entry.term);
        LogPosition { term, index }
    }

    /// The membership in effect, and the index of its entry.
    pub(crate) const fn members(&self) -> (Index, &Arc<Membership>) {
        (self.members.0, &self.members.1)
    }

    /// The membership in effect at `index`, and the index of its entry.
    pub(crate) fn members_at(&self, index: Index) -> (Index, Arc<Membership>) {
        if self.members.0 <= index {
            (self.members.0.max(self.base.index), self.members.1.clone())
        } else {
            self.find_members(index)
        }
    }

    /// Like `members_at`, but searches the entries, of which there may be a million.
    fn find_members(&self, index: Index) -> (Index, Arc<Membership>) {
        let through = index.saturating_sub(self.base.index) as usize;
        let slots = self.slots.iter().enumerate().take(through).rev();
        let mut found = slots.filter_map(|(at, slot)| match &slot.entry.payload {
            EntryPayload::Members(members) => Some((self.base.index + 1 + at as u64, members)),
            _ => None,
        });
        let (index, members) = found
            .next()
            .unwrap_or((self.base.index, &self.base_members));
        (index, members.clone())
    }

    fn slot(&self, index: Index) -> Option<&Slot> {
        let at = index.checked_sub(self.base.index + 1)?;
        self.slots.get(at as usize)
    }

    pub(crate) fn entry(&self, index: Index) -> Option<&RaftEntry> {
        Some(&self.slot(index)?.entry)
    }

    pub(crate) fn term_at(&self, index: Index) -> Option<Term> {
        if index == self.base.index {
            Some(self.base.term)
        } else {
            Some(self.slot(index)?.entry.term)
        }
    }

    pub(crate) fn position_at(&self, index: Index) -> Option<LogPosition> {
        let term = self.term_at(index)?;
        Some(LogPosition { term, index })
    }

    /// Returns the last index at which this log may match another log that contains `limit`.
    ///
    /// This is the last entry whose index and term do not exceed those of `limit`. If no entry can match, the result is
    /// below the log's base index.
    pub(crate) fn last_possible_match(&self, limit: LogPosition) -> Index {
        let Some(inside) = limit.index.checked_sub(self.base.index) else {
            return limit.index;
        };
        let earlier = self
            .slots
            .partition_point(|slot| slot.entry.term <= limit.term);
        match earlier.min(inside as usize) {
            0 if self.base.term > limit.term => self.base.index.saturating_sub(1),
            count => self.base.index + count as u64,
        }
    }

    fn end_at(&self, index: Index) -> u64 {
        self.slot(index).map_or(self.base_end, |slot| slot.end)
    }

    /// Memory used by the entries in `after + 1..=through`.
    pub(crate) fn bytes_between(&self, after: Index, through: Index) -> u64 {
        self.end_at(through).saturating_sub(self.end_at(after))
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.end_at(self.last().index) - self.base_end
    }

    /// Frees space for `entry` by dropping compactable entries. Returns whether `entry` now fits.
    pub(crate) fn reserve(&mut self, entry: &RaftEntry, limits: &LogLimits) -> bool {
        let bytes = (SLOT_BYTES + entry.encoded_bytes()) as u64;
        let fits = |log: &Self, bytes_max| {
            log.slots.len() < limits.entries_max && log.bytes() + bytes <= bytes_max
        };
        while !fits(self, limits.target_bytes)
            && self.base.index < limits.compactable
            && self.drop_first()
        {}
        fits(self, limits.bytes_max)
    }

    fn drop_first(&mut self) -> bool {
        let Some(slot) = self.slots.pop_front() else {
            return false;
        };
        self.base = LogPosition {
            term: slot.entry.term,
            index: self.base.index + 1,
        };
        self.base_lsn = slot.lsn;
        self.base_end = slot.end;
        if let EntryPayload::Members(members) = slot.entry.payload {
            self.base_members = members;
        }
        true
    }

    pub(crate) fn push(&mut self, entry: RaftEntry, lsn: Option<Lsn>) -> LogPosition {
        let end = self.end_at(self.last().index) + (SLOT_BYTES + entry.encoded_bytes()) as u64;
        if let EntryPayload::Members(members) = &entry.payload {
            self.members = (self.last().index + 1, members.clone());
        }
        self.slots.push_back(Slot { entry, lsn, end });
        self.last()
    }

    /// Drops all entries from `index` on, reverting any membership changes among them.
    pub(crate) fn truncate_from(&mut self, index: Index) {
        let retained = index.saturating_sub(self.base.index + 1);
        self.slots.truncate(retained as usize);
        if self.members.0 >= index {
            self.members = self.find_members(self.last().index);
        }
    }

    /// Drops the entries up to `base`, which a durable snapshot covers. Later entries are dropped too, unless
    /// `keeps_tail` is set.
    pub(crate) fn rebase(
        &mut self,
        base: LogPosition,
        members: &Arc<Membership>,
        lsn: Lsn,
        keeps_tail: bool,
    ) {
        if !keeps_tail {
            self.slots.clear();
        }
        while self.base.index < base.index && self.drop_first() {}
        self.base = base;
        self.base_lsn = Some(lsn);
        self.base_members = members.clone();
        self.members = self.find_members(self.last().index);
    }

    /// Returns as many entries as fit in one message or record, starting at index `from`.
    pub(crate) fn batch_from(&self, from: Index) -> Vec<RaftEntry> {
        let skipped = from.saturating_sub(self.base.index + 1) as usize;
        let mut remaining = RAFT_BATCH_BYTES;
        let entries = self.slots.iter().skip(skipped).map(|slot| &slot.entry);
        let batch = entries.take_while(|entry| {
            let bytes = entry.encoded_bytes();
            let fits = bytes <= remaining;
            remaining = remaining.saturating_sub(bytes);
            fits
        });
        batch.cloned().collect()
    }

    /// Index of the first entry not yet written to the WAL.
    pub(crate) fn first_unwritten(&self) -> Option<Index> {
        let written = self.prefix_len(|slot| slot.lsn.is_some());
        (written < self.slots.len()).then_some(self.base.index + 1 + written as u64)
    }

    /// Returns the number of leading entries that satisfy `predicate`. Usually all of them do.
    fn prefix_len(&self, predicate: impl Fn(&Slot) -> bool) -> usize {
        match self.slots.back() {
            Some(last) if predicate(last) => self.slots.len(),
            _ => self.slots.partition_point(predicate),
        }
    }

    pub(crate) fn on_written(&mut self, first: Index, count: usize, lsn: Lsn) {
        let skipped = first.saturating_sub(self.base.index + 1) as usize;
        for slot in self.slots.iter_mut().skip(skipped).take(count) {
            slot.lsn = Some(lsn);
        }
    }

    pub(crate) fn lsn_of(&self, index: Index) -> Option<Lsn> {
        self.slot(index)?.lsn
    }

    /// Last index of the durable prefix.
    pub(crate) fn stored(&self, durable: Durable) -> Option<Persisted<Index>> {
        let is_stored = |slot: &Slot| slot.lsn.is_some_and(|lsn| durable.covers(lsn));
        let stored = self.prefix_len(is_stored);
        let index = self.base.index + stored as u64;
        let lsn = match stored {
            // An empty log is always durable, because every `Durable` token covers LSN 0.
            0 if index == 0 => Lsn(0),
            0 => self.base_lsn?,
            _ => self.lsn_of(index)?,
        };
        Persisted::if_durable(index, lsn, durable)
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RaftEntry {
    pub term: Term,
    pub payload: EntryPayload,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum EntryPayload {
    /// The empty entry that a new leader appends. Committing it also commits all earlier entries.
    Noop,
    Data(Arc<[u8]>),
    /// A new membership. It takes effect as soon as it is appended, even before it is committed.
    Members(Arc<Membership>),
}

impl RaftEntry {
    /// Encoded length in a message or record.
    pub(crate) fn encoded_bytes(&self) -> usize {
        9 + match &self.payload {
            EntryPayload::Noop => 0,
            EntryPayload::Data(data) => 4 + data.len(),
            EntryPayload::Members(members) => members.encoded_bytes(),
        }
    }

    /// Encodes everything except the entry's data, and returns that data.
    pub(crate) fn emit_header(&self, out: &mut WireWriter<'_>) -> &[u8] {
        out.u64(self.term);
        match &self.payload {
            EntryPayload::Noop => {
                out.u8(0);
            }
            EntryPayload::Data(data) => {
                out.u8(1).u32(data.len() as u32);
                return data;
            }
            EntryPayload::Members(members) => members.emit(out.u8(2)),
        }
        &[]
    }

    /// Parses entries until the end of the input.
    pub(crate) fn parse_all(reader: &mut WireReader<'_>) -> Result<Vec<Self>, DecodeError> {
        let mut entries = Vec::new();
        while !reader.is_empty() {
            let term = reader.term_or_index()?;
            let payload = match reader.u8()? {
                0 => EntryPayload::Noop,
                1 => EntryPayload::Data(reader.length_prefixed()?),
                2 => EntryPayload::Members(Arc::new(Membership::parse(reader)?)),
                _ => return Err(DecodeError::Malformed),
            };
            entries.push(Self { term, payload });
        }
        Ok(entries)
    }
}
