//! Reads the chunks of a stream, a segment at a time.

use crate::format::{BLOCK_BYTES, Chunk, ChunkRecord, segment_blocks};
use crate::request::{ChunkIoResult, ChunkOperation, PendingIo};
use crate::store::{ChunkStore, STALL_TIMEOUT};
use crate::time::TimeRange;
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Range;
use core::task::Poll;
use rayos_base::time::{Duration, Instant};

/// What any step of a cursor costs of the tick's credit.
const STEP_BYTES: usize = 128;

/// In the order of the appends, which is not that of time after a step of the clock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Direction {
    Forward,
    Backward,
}

/// A position in a stream. After its end, a forward cursor returns what has been appended since.
pub struct Cursor {
    stream: String,
    range: TimeRange,
    direction: Direction,
    /// The segment that was visited last, and its length at the time.
    segment_id: u64,
    segment_length: usize,
    records: Vec<u8>,
    /// Where the wanted records start, the next one last.
    offsets: Vec<u32>,
    read: Option<SegmentRead>,
    has_gap: bool,
}

/// Gets the bytes that precede `Cursor::records`.
pub(crate) struct SegmentRead {
    slot: usize,
    segment_id: u64,
    /// Within the blocks that are read.
    wanted: Range<usize>,
    /// The end of `Cursor::records` that consists of whole, unwritten records.
    queued_bytes: usize,
    stalls_at: Instant,
    pending: PendingIo,
}

impl SegmentRead {
    /// Deletes the segment, because the read has found it damaged.
    fn drop_segment(&self, store: &mut ChunkStore) {
        store.counters.read_errors += 1;
        // The discard makes the volume healthy again.
        store.index.remove_segment(self.slot);
        store.flush_within(Duration::ZERO);
    }
}

impl ChunkStore {
    /// Ends the stall once its read completes. A bad sector can take longer to fail than a cursor waits, and would
    /// stall every query if its segment stayed.
    pub(crate) fn poll_stalled_read(&mut self) {
        let Some(read) = self.stalled_read.take() else {
            return;
        };
        match read.pending.take_result() {
            None => self.stalled_read = Some(read),
            Some(Err(error))
                if error.is_damage() && self.index.has_segment(read.slot, read.segment_id) =>
            {
                read.drop_segment(self);
            }
            Some(_) => {}
        }
    }
}

impl Cursor {
    pub fn new(stream: &str, range: TimeRange, direction: Direction) -> Self {
        let segment_id = match direction {
            Direction::Forward => 0,
            Direction::Backward => u64::MAX,
        };
        Self {
            stream: stream.into(),
            range,
            direction,
            segment_id,
            segment_length: 0,
            records: Vec::new(),
            offsets: Vec::new(),
            read: None,
            has_gap: false,
        }
    }

    /// Whether it has skipped chunks that may be readable later.
    pub const fn has_gap(&self) -> bool {
        self.has_gap
    }

    /// Returns the next chunk that overlaps the range, and skips what cannot be read. If pending, ask in the next tick.
    pub fn poll_next(&mut self, store: &mut ChunkStore) -> Poll<Option<Chunk>> {
        while store.is_ready() && !store.is_throttling() {
            if let Some(read) = self.read.take() {
                if let Some(result) = read.pending.take_result() {
                    self.on_read(store, read, result);
                } else if store.stalled_read.is_some() || store.now >= read.stalls_at {
                    self.skip_written(store, read.queued_bytes);
                    store.stalled_read.get_or_insert(read);
                } else {
                    self.read = Some(read);
                    break;
                }
            } else if let Some(offset) = self.offsets.pop() {
                let record = ChunkRecord::parse(&self.records[offset as usize..]);
                let record = invariant!(some record, "it was parsed before");
                charge(store, record.plain_bytes);
                if let Some(chunk) = record.decode() {
                    return Poll::Ready(Some(chunk));
                }
            } else if let Some(slot) = self.next_segment(store) {
                self.visit(store, slot);
            } else {
                self.records = Vec::new();
                return Poll::Ready(None);
            }
        }
        Poll::Pending
    }

    fn next_segment(&self, store: &ChunkStore) -> Option<usize> {
        let segments = &store.index.segments;
        let slots = &store.index.stream_named(&self.stream)?.segments;
        let position = match self.direction {
            Direction::Forward => slots.partition_point(|slot| {
                segments.get(*slot).end() <= (self.segment_id, self.segment_length)
            }),
            Direction::Backward => {
                let older =
                    slots.partition_point(|slot| segments.get(*slot).row.id < self.segment_id);
                older.checked_sub(1)?
            }
        };
        slots.get(position).copied()
    }

    fn visit(&mut self, store: &mut ChunkStore, slot: usize) {
        charge(store, 0);
        let segment = store.index.segments.get(slot);
        let start = if segment.row.id == self.segment_id {
            self.segment_length
        } else {
            0
        };
        self.segment_id = segment.row.id;
        self.segment_length = segment.length;
        if !segment.row.range.overlaps(self.range) {
            return;
        }

        // The blocks before the buffer are never written again.
        let end = segment.buffer_offset();
        self.records = segment.buffer[start.saturating_sub(end)..].to_vec();
        if start >= end {
            self.find_records(store);
            return;
        }

        let skipped = start % BLOCK_BYTES;
        let wanted = skipped..skipped + end - start;
        let first = segment_blocks(slot).start + (start / BLOCK_BYTES) as u64;
        let count = wanted.end.div_ceil(BLOCK_BYTES) as u64;
        let (request, pending) = PendingIo::start(ChunkOperation::Read(first..first + count));
        store.reads.push_back(request);
        self.read = Some(SegmentRead {
            slot,
            segment_id: self.segment_id,
            wanted,
            queued_bytes: segment.length - segment.row.length,
            stalls_at: store.now + STALL_TIMEOUT,
            pending,
        });
        charge(store, self.records.len());
    }

    fn on_read(&mut self, store: &mut ChunkStore, read: SegmentRead, result: ChunkIoResult) {
        // If the segment was evicted, the bytes may be those of another stream.
        if !store.index.has_segment(read.slot, read.segment_id) {
            return;
        }
        match result {
            Ok(blocks) => {
                self.records = [&blocks[read.wanted], self.records.as_slice()].concat();
                self.find_records(store);
            }
            Err(error) if error.is_damage() => read.drop_segment(store),
            Err(_) => self.skip_written(store, read.queued_bytes),
        }
    }

    fn skip_written(&mut self, store: &mut ChunkStore, queued_bytes: usize) {
        store.counters.read_errors += 1;
        self.has_gap = true;
        let written_bytes = self.records.len() - queued_bytes;
        self.records.drain(..written_bytes);
        self.find_records(store);
    }

    fn find_records(&mut self, store: &mut ChunkStore) {
        charge(store, self.records.len());
        let mut offset = 0;
        while let Some(record) = ChunkRecord::parse(&self.records[offset..]) {
            if record.range.overlaps(self.range) {
                self.offsets.push(offset as u32);
            }
            offset += record.length();
        }
        if self.direction == Direction::Forward {
            self.offsets.reverse();
        }
    }
}

fn charge(store: &mut ChunkStore, bytes: usize) {
    store.read_credit = store.read_credit.saturating_sub(STEP_BYTES + bytes);
}
