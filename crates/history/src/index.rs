//! The streams and segments in memory, what they use, and which to evict.
//!
//! Invariants: every stream has a segment; a slot is not reused while the volume's table may give it to another stream.

use crate::format::{
    BLOCK_BYTES, Retention, SEGMENT_BYTES, SEGMENT_TABLE, STREAM_TABLE, SegmentRow, StreamClass,
    StreamRow, TableLayout, split_name,
};
use crate::time::TimeRange;
use alloc::collections::{BinaryHeap, VecDeque};
use alloc::string::String;
use alloc::vec::Vec;
use core::cmp::Reverse;
use rayos_base::sorted::{SortedMap, SortedSet};

/// Data is evicted a segment at a time, so a segment takes at most this fraction of a limit.
const SEGMENTS_PER_LIMIT: u64 = 8;

/// What a class has a limit for.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Resource {
    Streams,
    Segments,
    /// In whole blocks, written or not.
    Bytes,
    QueuedBytes,
}

/// The use of each `Resource`.
#[derive(Clone, Copy, PartialEq, Default)]
pub(crate) struct Footprint([u64; 4]);

impl Footprint {
    const NONE: Self = Self([0; 4]);
    const STREAM: Self = Self([1, 0, 0, 0]);

    pub(crate) const fn of(self, resource: Resource) -> u64 {
        self.0[resource as usize]
    }

    fn replace(&mut self, old: Self, new: Self) {
        for (index, amount) in self.0.iter_mut().enumerate() {
            *amount = *amount + new.0[index] - old.0[index];
        }
    }
}

pub(crate) struct Stream {
    pub row: StreamRow,
    /// Their slots, oldest first.
    pub segments: VecDeque<usize>,
    pub footprint: Footprint,
    /// When the last segment was started, if it takes more records.
    opened_ns: Option<u64>,
}

pub(crate) struct Segment {
    pub row: SegmentRow,
    pub stream: usize,
    /// Including the bytes that are not written yet.
    pub length: usize,
    /// The segment's end, from the start of the block that the next write begins with.
    pub buffer: Vec<u8>,
    /// Whether the volume may have some of it.
    pub is_submitted: bool,
}

impl Segment {
    /// Its id and length, which order the positions in a stream.
    pub(crate) const fn end(&self) -> (u64, usize) {
        (self.row.id, self.length)
    }

    pub(crate) fn buffer_offset(&self) -> usize {
        self.length - self.buffer.len()
    }

    fn queued(&self) -> &[u8] {
        &self.buffer[self.row.length - self.buffer_offset()..]
    }

    fn footprint(&self) -> Footprint {
        let bytes = self.length.next_multiple_of(BLOCK_BYTES);
        Footprint([0, 1, bytes as u64, self.queued().len() as u64])
    }
}

pub(crate) struct SlotTable<T> {
    pub layout: TableLayout,
    pub rows: Vec<Option<T>>,
    /// The lowest is used first, so that a mount has few pages to read.
    free: BinaryHeap<Reverse<usize>>,
    pub dirty_pages: SortedSet<usize>,
    pub stored_pages: usize,
}

impl<T> SlotTable<T> {
    fn new(layout: TableLayout) -> Self {
        Self {
            layout,
            rows: Vec::new(),
            free: BinaryHeap::new(),
            dirty_pages: SortedSet::new(),
            stored_pages: 0,
        }
    }

    pub(crate) fn get(&self, slot: usize) -> &T {
        invariant!(some self.rows[slot].as_ref(), "the slot is in use")
    }

    pub(crate) fn get_mut(&mut self, slot: usize) -> &mut T {
        invariant!(some self.rows[slot].as_mut(), "the slot is in use")
    }

    pub(crate) fn mark_dirty(&mut self, slot: usize) {
        self.dirty_pages.insert(slot / self.layout.rows_per_page());
    }

    pub(crate) fn release(&mut self, slot: usize) {
        self.free.push(Reverse(slot));
    }

    fn is_full(&self) -> bool {
        self.free.is_empty() && self.rows.len() >= self.layout.rows
    }

    /// Adds a slot that is neither used nor free.
    fn grow(&mut self) -> usize {
        self.rows.push(None);
        self.rows.len() - 1
    }

    fn allocate(&mut self) -> usize {
        let slot = self.free.pop().map_or_else(|| self.grow(), |it| it.0);
        self.mark_dirty(slot);
        slot
    }
}

pub(crate) struct Index {
    pub streams: SlotTable<Stream>,
    pub segments: SlotTable<Segment>,
    pub names: SortedMap<String, usize>,
    /// By `CLASS/GROUP/`.
    pub groups: SortedMap<String, Footprint>,
    pub classes: [Footprint; StreamClass::ALL.len()],
    /// The slots of the segments with queued bytes.
    pub queued: SortedSet<usize>,
    /// The slots of the streams that the next round writes, even if it leaves out the others.
    pub urgent: SortedSet<usize>,
    /// The slots of removed segments that still take space.
    pub to_discard: Vec<usize>,
    /// Slots that are free once the table has been written.
    pub discarded: Vec<usize>,
    /// The running time of all boots. Ages use it, because the wall clock may be wrong by decades.
    pub uptime_ns: u64,
    pub next_id: u64,
}

impl Index {
    pub(crate) fn new() -> Self {
        Self {
            streams: SlotTable::new(STREAM_TABLE),
            segments: SlotTable::new(SEGMENT_TABLE),
            names: SortedMap::new(),
            groups: SortedMap::new(),
            classes: Default::default(),
            queued: SortedSet::new(),
            urgent: SortedSet::new(),
            to_discard: Vec::new(),
            discarded: Vec::new(),
            uptime_ns: 0,
            next_id: 1,
        }
    }

    pub(crate) fn is_full(&self) -> bool {
        self.streams.is_full() || self.segments.is_full()
    }

    pub(crate) fn stream_named(&self, name: &str) -> Option<&Stream> {
        Some(self.streams.get(*self.names.get(name)?))
    }

    /// The slots of the streams whose names start with `prefix`.
    pub(crate) fn slots_below(&self, prefix: &str) -> Vec<usize> {
        let names = self.names.range(String::from(prefix)..);
        let matching = names.take_while(|(name, _)| name.starts_with(prefix));
        matching.map(|(_, slot)| *slot).collect()
    }

    pub(crate) fn has_segment(&self, slot: usize, id: u64) -> bool {
        matches!(self.segments.rows.get(slot), Some(Some(segment)) if segment.row.id == id)
    }

    pub(crate) fn total(&self, resource: Resource) -> u64 {
        self.classes.iter().map(|it| it.of(resource)).sum()
    }

    /// Adds the next row of the stored table. Returns its slot.
    pub(crate) fn load_stream(&mut self, row: Option<StreamRow>) -> usize {
        let slot = self.streams.grow();
        let Some(row) = row else {
            self.streams.release(slot);
            return slot;
        };
        self.next_id = self.next_id.max(row.id + 1);
        // A power cut can leave the row of a deleted stream beside that of its successor.
        if let Some(other) = self.names.get(&row.name).copied() {
            if self.streams.get(other).row.id > row.id {
                self.streams.mark_dirty(slot);
                self.streams.release(slot);
                return slot;
            }
            self.remove_stream(other);
        }
        self.insert_stream(slot, row);
        slot
    }

    /// Adds the next row of the stored table. `streams` has the slot for each id.
    pub(crate) fn load_segment(
        &mut self,
        row: Option<SegmentRow>,
        streams: &SortedMap<u64, usize>,
    ) {
        let slot = self.segments.grow();
        let Some(row) = row else {
            self.segments.release(slot);
            return;
        };
        self.next_id = self.next_id.max(row.id.max(row.stream_id) + 1);
        self.uptime_ns = self.uptime_ns.max(row.appended_ns);
        match streams.get(&row.stream_id) {
            Some(stream) if self.streams.rows[*stream].is_some() => {
                self.insert_segment(slot, *stream, row)
            }
            _ => self.to_discard.push(slot),
        }
    }

    pub(crate) fn finish_loading(&mut self) {
        for stream in self.slots_below("") {
            let slots = self.streams.get_mut(stream).segments.make_contiguous();
            slots.sort_unstable_by_key(|slot| self.segments.get(*slot).end());
            if slots.is_empty() {
                self.remove_stream(stream);
            }
        }
    }

    /// Appends what `old` has not written.
    pub(crate) fn adopt_queued(&mut self, old: &Self) {
        // Cursors remember ids.
        self.next_id = self.next_id.max(old.next_id);
        for stream in old.streams.rows.iter().flatten() {
            for slot in &stream.segments {
                let segment = old.segments.get(*slot);
                if !segment.queued().is_empty() && !self.is_full() {
                    let new = self.append(&stream.row.name, segment.row.range, segment.queued(), 0);
                    self.set_retention(new, stream.row.retention);
                }
            }
        }
    }

    /// Returns whether it has changed.
    pub(crate) fn set_retention(&mut self, stream: usize, retention: Retention) -> bool {
        let row = &mut self.streams.get_mut(stream).row;
        if row.retention == retention {
            return false;
        }
        row.retention = retention;
        self.streams.mark_dirty(stream);
        true
    }

    /// Appends whole records, and returns the slot of the stream. The index must not be full.
    pub(crate) fn append(
        &mut self,
        name: &str,
        range: TimeRange,
        records: &[u8],
        budget: u64,
    ) -> usize {
        let known = self.names.get(name).copied();
        let stream = known.unwrap_or_else(|| self.create_stream(name));
        let open = self.segment_with_room(stream, records.len(), budget);
        let slot = open.unwrap_or_else(|| self.open_segment(stream, range));
        let uptime_ns = self.uptime_ns;
        self.change_segment(slot, &|segment| {
            segment.buffer.extend_from_slice(records);
            segment.length += records.len();
            segment.row.range = segment.row.range.union(range);
            segment.row.appended_ns = uptime_ns;
        });
        stream
    }

    fn take_id(&mut self) -> u64 {
        self.next_id += 1;
        self.next_id - 1
    }

    fn create_stream(&mut self, name: &str) -> usize {
        let row = StreamRow {
            id: self.take_id(),
            retention: Retention {
                bytes: u64::MAX,
                age_ns: u64::MAX,
            },
            name: name.into(),
        };
        let slot = self.streams.allocate();
        self.insert_stream(slot, row);
        slot
    }

    fn insert_stream(&mut self, slot: usize, row: StreamRow) {
        self.names.insert(row.name.clone(), slot);
        self.streams.rows[slot] = Some(Stream {
            row,
            segments: VecDeque::new(),
            footprint: Footprint::NONE,
            opened_ns: None,
        });
        self.account(slot, Footprint::NONE, Footprint::STREAM);
    }

    fn segment_with_room(&self, stream: usize, bytes: usize, budget: u64) -> Option<usize> {
        let stream = self.streams.get(stream);
        let retention = stream.row.retention;
        let slot = *stream.segments.back()?;
        let share = retention.bytes.min(budget) / SEGMENTS_PER_LIMIT;
        let bytes_max = (share as usize).clamp(BLOCK_BYTES, SEGMENT_BYTES);
        let fits = self.segments.get(slot).length + bytes <= bytes_max;
        let is_recent = self.uptime_ns - stream.opened_ns? <= retention.age_ns / SEGMENTS_PER_LIMIT;
        (fits && is_recent).then_some(slot)
    }

    fn open_segment(&mut self, stream: usize, range: TimeRange) -> usize {
        let previous = self.streams.get(stream).segments.back().copied();
        let row = SegmentRow {
            id: self.take_id(),
            stream_id: self.streams.get(stream).row.id,
            appended_ns: self.uptime_ns,
            range,
            length: 0,
        };
        let slot = self.segments.allocate();
        self.insert_segment(slot, stream, row);
        self.streams.get_mut(stream).opened_ns = Some(self.uptime_ns);
        if let Some(previous) = previous {
            self.trim_buffer(previous);
        }
        slot
    }

    fn insert_segment(&mut self, slot: usize, stream: usize, row: SegmentRow) {
        let segment = Segment {
            row,
            stream,
            length: row.length,
            buffer: Vec::new(),
            is_submitted: row.length > 0,
        };
        self.account(stream, Footprint::NONE, segment.footprint());
        self.segments.rows[slot] = Some(segment);
        self.streams.get_mut(stream).segments.push_back(slot);
    }

    fn change_segment(&mut self, slot: usize, change: &dyn Fn(&mut Segment)) {
        let segment = self.segments.get_mut(slot);
        let old = segment.footprint();
        change(segment);
        let new = segment.footprint();
        let stream = segment.stream;
        if segment.queued().is_empty() {
            self.queued.remove(&slot);
        } else {
            self.queued.insert(slot);
        }
        self.account(stream, old, new);
    }

    fn account(&mut self, stream: usize, old: Footprint, new: Footprint) {
        let stream = self.streams.get_mut(stream);
        stream.footprint.replace(old, new);
        let (class, prefix) = invariant!(some split_name(&stream.row.name), "the name was checked");
        self.classes[class as usize].replace(old, new);
        let Some(group) = self.groups.get_mut(prefix) else {
            self.groups.insert(prefix.into(), new);
            return;
        };
        group.replace(old, new);
        if *group == Footprint::NONE {
            self.groups.remove(prefix);
        }
    }

    pub(crate) fn on_written(&mut self, slot: usize, length: usize) {
        // The queued bytes may have been evicted meanwhile.
        self.change_segment(slot, &|segment| {
            segment.row.length = length.min(segment.length)
        });
        self.segments.mark_dirty(slot);
        self.trim_buffer(slot);
    }

    /// Frees the bytes that no later write needs.
    fn trim_buffer(&mut self, slot: usize) {
        let segment = self.segments.get_mut(slot);
        let stream = self.streams.get(segment.stream);
        let is_open = stream.opened_ns.is_some() && stream.segments.back() == Some(&slot);
        if is_open || !segment.queued().is_empty() {
            let block_start = segment.row.length / BLOCK_BYTES * BLOCK_BYTES;
            segment.buffer = segment.buffer[block_start - segment.buffer_offset()..].to_vec();
        } else {
            segment.buffer = Vec::new();
        }
    }

    /// Takes some of a resource from the group that uses most of it. The class must use some.
    pub(crate) fn evict(&mut self, class: StreamClass, resource: Resource) {
        let groups = self
            .groups
            .iter()
            .filter(|(prefix, _)| prefix.starts_with(class.name()));
        let largest = groups.max_by_key(|(_, group)| group.of(resource));
        let (prefix, _) = invariant!(some largest, "the class has a group");
        let streams = self.slots_below(prefix);
        if resource == Resource::Streams {
            self.evict_stream(&streams);
            return;
        }
        let largest = streams.into_iter().max_by_key(|slot| {
            let stream = self.streams.get(*slot);
            (stream.footprint.of(resource), Reverse(stream.row.id))
        });
        let stream = invariant!(some largest, "the group has a stream");
        if resource == Resource::QueuedBytes {
            self.evict_queued(stream);
        } else {
            self.remove_segment(self.streams.get(stream).segments[0]);
        }
    }

    /// Removes the stream that has been silent longest. If most are tiny, as those of short jobs are, it is a tiny one.
    fn evict_stream(&mut self, streams: &[usize]) {
        let is_tiny = |slot: usize| {
            self.streams.get(slot).footprint.of(Resource::Bytes) <= BLOCK_BYTES as u64
        };
        let tiny_count = streams.iter().filter(|slot| is_tiny(**slot)).count();
        let are_most_tiny = tiny_count > streams.len() / 2;
        let candidates = streams
            .iter()
            .filter(|slot| !are_most_tiny || is_tiny(**slot));
        let stalest = candidates.min_by_key(|slot| {
            let last = self.streams.get(**slot).segments.back()?;
            let row = self.segments.get(*last).row;
            Some((row.appended_ns, row.id))
        });
        self.remove_stream(*invariant!(some stalest, "the group has a stream"));
    }

    /// Drops the oldest queued bytes of a stream, and nothing that is written.
    fn evict_queued(&mut self, stream: usize) {
        let own = self
            .queued
            .iter()
            .filter(|slot| self.segments.get(**slot).stream == stream);
        let oldest = own.min_by_key(|slot| self.segments.get(**slot).row.id);
        let slot = *invariant!(some oldest, "the stream has queued bytes");
        if self.segments.get(slot).row.length == 0 {
            self.remove_segment(slot);
            return;
        }
        self.close_segment(slot);
        self.change_segment(slot, &|segment| {
            segment.length = segment.row.length;
            segment.buffer = Vec::new();
        });
    }

    fn close_segment(&mut self, slot: usize) {
        let stream = self.streams.get_mut(self.segments.get(slot).stream);
        if stream.segments.back() == Some(&slot) {
            stream.opened_ns = None;
        }
    }

    pub(crate) fn remove_segment(&mut self, slot: usize) {
        self.close_segment(slot);
        let stream = self.segments.get(slot).stream;
        self.free_segment(slot);
        let slots = &mut self.streams.get_mut(stream).segments;
        let position = slots.iter().position(|it| *it == slot);
        slots.remove(invariant!(some position, "the stream has the segment"));
        if slots.is_empty() {
            self.remove_stream(stream);
        }
    }

    pub(crate) fn remove_stream(&mut self, stream: usize) {
        for slot in core::mem::take(&mut self.streams.get_mut(stream).segments) {
            self.free_segment(slot);
        }
        self.account(stream, Footprint::STREAM, Footprint::NONE);
        self.names.remove(&self.streams.get(stream).row.name);
        self.streams.rows[stream] = None;
        self.streams.mark_dirty(stream);
        self.streams.release(stream);
    }

    fn free_segment(&mut self, slot: usize) {
        let segment = invariant!(some self.segments.rows[slot].take(), "the slot is in use");
        self.account(segment.stream, segment.footprint(), Footprint::NONE);
        self.queued.remove(&slot);
        if segment.is_submitted {
            self.to_discard.push(slot);
        } else {
            self.segments.release(slot);
        }
    }
}
