//! One round of writes: records, discards, tables, a flush.
//!
//! Invariants: a row counts only bytes whose write has completed; a table has no unwritten page before a written one.

use crate::format::{BLOCK_BYTES, PAGE_COPIES, PAGE_VERSION, segment_blocks};
use crate::index::{Index, SlotTable};
use crate::request::{ChunkIoError, ChunkOperation, ChunkRequest, PendingIo};
use alloc::collections::VecDeque;
use alloc::vec;
use alloc::vec::Vec;

const WRITES_IN_FLIGHT_MAX: usize = 3;
/// So that deleting a large stream does not delay the others.
pub(crate) const DISCARDS_PER_ROUND_MAX: usize = 128;

#[derive(Clone, Copy)]
enum WriteStep {
    Create,
    Discard(usize),
    /// `length` is known once the request has started.
    Records {
        slot: usize,
        id: u64,
        length: usize,
    },
    StreamPage(usize),
    SegmentPage(usize),
    Flush,
}

#[derive(Default)]
pub(crate) struct Writeback {
    waiting: VecDeque<WriteStep>,
    running: Vec<(WriteStep, PendingIo)>,
    /// Whether these steps are still to be added to `waiting`.
    needs_discards: bool,
    needs_pages: bool,
    needs_flush: bool,
    /// Whether writes may fail for lack of space.
    pub is_pool_short: bool,
    has_failed_page: bool,
    pub error: Option<ChunkIoError>,
}

impl Writeback {
    pub(crate) fn creation() -> Self {
        Self {
            waiting: [WriteStep::Create].into(),
            ..Self::default()
        }
    }

    pub(crate) fn new(index: &mut Index, writes_all: bool, needs_flush: bool) -> Self {
        let mut waiting = VecDeque::new();
        let urgent = core::mem::take(&mut index.urgent);
        for &slot in &index.queued {
            let segment = index.segments.get(slot);
            if !writes_all && !urgent.contains(&segment.stream) {
                continue;
            }
            let id = segment.row.id;
            waiting.push_back(WriteStep::Records {
                slot,
                id,
                length: 0,
            });
        }
        Self {
            waiting,
            needs_discards: true,
            needs_pages: true,
            needs_flush,
            ..Self::default()
        }
    }

    pub(crate) fn has_request(&self, index: &Index) -> bool {
        let is_barrier = match self.waiting.front() {
            None => return false,
            Some(WriteStep::StreamPage(page)) => *page > index.streams.stored_pages,
            Some(WriteStep::SegmentPage(page)) => *page > index.segments.stored_pages,
            Some(step) => matches!(step, WriteStep::Flush),
        };
        let running_max = if is_barrier { 1 } else { WRITES_IN_FLIGHT_MAX };
        self.running.len() < running_max
    }

    /// Call this only if `has_request`, and with the index as `advance` has left it.
    pub(crate) fn next_request(&mut self, index: &mut Index) -> Option<ChunkRequest> {
        let mut step = self.waiting.pop_front()?;
        let operation = match &mut step {
            WriteStep::Create => ChunkOperation::Create,
            WriteStep::Discard(slot) => ChunkOperation::Discard(segment_blocks(*slot)),
            WriteStep::Records { slot, length, .. } => {
                let segment = index.segments.get_mut(*slot);
                segment.is_submitted = true;
                *length = segment.length;
                let first =
                    segment_blocks(*slot).start + (segment.buffer_offset() / BLOCK_BYTES) as u64;
                let count = segment.buffer.len().div_ceil(BLOCK_BYTES) as u64;
                ChunkOperation::Write(first..first + count, segment.buffer.clone())
            }
            WriteStep::StreamPage(page) => {
                write_page(&mut index.streams, *page, |it, bytes| it.row.emit(bytes))
            }
            WriteStep::SegmentPage(page) => {
                write_page(&mut index.segments, *page, |it, bytes| it.row.emit(bytes))
            }
            WriteStep::Flush => ChunkOperation::Flush,
        };
        self.skip_evicted(index);
        let (request, pending) = PendingIo::start(operation);
        self.running.push((step, pending));
        Some(request)
    }

    fn skip_evicted(&mut self, index: &Index) {
        while let Some(&WriteStep::Records { slot, id, .. }) = self.waiting.front() {
            if index.has_segment(slot, id) && index.queued.contains(&slot) {
                return;
            }
            self.waiting.pop_front();
        }
    }

    /// Handles completions. Returns whether the round has ended.
    pub(crate) fn advance(&mut self, index: &mut Index) -> bool {
        for (step, pending) in core::mem::take(&mut self.running) {
            match pending.take_result() {
                None => self.running.push((step, pending)),
                Some(Ok(_)) => on_success(step, index),
                Some(Err(error)) => {
                    self.error = Some(error);
                    self.on_failure(step, index);
                }
            }
        }
        self.skip_evicted(index);
        if !self.running.is_empty() || !self.waiting.is_empty() {
            return false;
        }
        if self.needs_discards {
            self.add_discards(index);
            return self.advance(index);
        }
        if self.needs_pages {
            self.add_pages(index);
            return self.advance(index);
        }
        if !self.has_failed_page {
            for slot in index.discarded.drain(..) {
                index.segments.release(slot);
            }
        }
        true
    }

    fn add_discards(&mut self, index: &mut Index) {
        self.needs_discards = false;
        // A discard causes a commit, which would stop the pool if its disk is failing.
        if self.error.is_some() && !self.is_pool_short {
            return;
        }
        let kept = index
            .to_discard
            .len()
            .saturating_sub(DISCARDS_PER_ROUND_MAX);
        self.waiting
            .extend(index.to_discard.drain(kept..).map(WriteStep::Discard));
    }

    fn add_pages(&mut self, index: &Index) {
        self.needs_pages = false;
        for page in &index.streams.dirty_pages {
            self.waiting.push_back(WriteStep::StreamPage(*page));
        }
        for page in &index.segments.dirty_pages {
            self.waiting.push_back(WriteStep::SegmentPage(*page));
        }
        // A failed write harms nobody, but a failed commit stops the pool.
        if self.needs_flush && self.error.is_none() {
            self.waiting.push_back(WriteStep::Flush);
        }
    }

    /// Leaves the work to the next round.
    fn on_failure(&mut self, step: WriteStep, index: &mut Index) {
        match step {
            WriteStep::Create | WriteStep::Flush => {}
            WriteStep::Discard(slot) => index.to_discard.push(slot),
            // Only records are waiting, and would fail too.
            WriteStep::Records { .. } => self.waiting.clear(),
            WriteStep::StreamPage(page) => {
                index.streams.dirty_pages.insert(page);
                self.has_failed_page = true;
            }
            WriteStep::SegmentPage(page) => {
                index.segments.dirty_pages.insert(page);
                self.has_failed_page = true;
            }
        }
        if self.has_failed_page {
            self.waiting.clear();
        }
    }
}

fn on_success(step: WriteStep, index: &mut Index) {
    match step {
        WriteStep::Discard(slot) => {
            index.segments.mark_dirty(slot);
            index.discarded.push(slot);
        }
        WriteStep::Records { slot, id, length } if index.has_segment(slot, id) => {
            index.on_written(slot, length)
        }
        WriteStep::StreamPage(page) if page == index.streams.stored_pages => {
            index.streams.stored_pages += 1
        }
        WriteStep::SegmentPage(page) if page == index.segments.stored_pages => {
            index.segments.stored_pages += 1
        }
        _ => {}
    }
}

fn write_page<T>(
    table: &mut SlotTable<T>,
    page: usize,
    emit: fn(&T, &mut Vec<u8>),
) -> ChunkOperation {
    table.dirty_pages.remove(&page);
    let layout = table.layout;
    let rows = &table.rows[page * layout.rows_per_page()..];
    let mut bytes = vec![PAGE_VERSION];
    for row in rows.iter().take(layout.rows_per_page()) {
        let end = bytes.len() + layout.row_bytes;
        if let Some(row) = row {
            emit(row, &mut bytes);
        }
        bytes.resize(end, 0);
    }
    bytes.resize(BLOCK_BYTES, 0);
    let first = layout.page_block(page);
    ChunkOperation::Write(
        first..first + PAGE_COPIES,
        bytes.repeat(PAGE_COPIES as usize),
    )
}
