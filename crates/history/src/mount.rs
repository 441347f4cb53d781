//! Reads the two tables of a volume into an index. It reads no segment.

use crate::format::{
    BLOCK_BYTES, PAGE_COPIES, PAGE_VERSION, SEGMENT_BLOCKS, SEGMENT_TABLE, STREAM_TABLE,
    SegmentRow, StreamRow, TableLayout,
};
use crate::index::Index;
use crate::request::{ChunkFault, ChunkIoError, ChunkOperation, ChunkRequest, PendingIo};
use alloc::collections::VecDeque;
use rayos_base::sorted::SortedMap;

pub(crate) struct IndexLoader {
    pub index: Index,
    stream_slots: SortedMap<u64, usize>,
    /// The next one to read.
    block: u64,
    /// After an error, the blocks before this one are read one at a time.
    careful_until: u64,
    /// Whether the error of the current page's first copy was permanent. Valid while the second copy is read.
    is_first_copy_lost: bool,
    read: Option<PendingIo>,
}

impl IndexLoader {
    pub(crate) fn new() -> Self {
        Self {
            index: Index::new(),
            stream_slots: SortedMap::new(),
            block: 0,
            careful_until: 0,
            is_first_copy_lost: false,
            read: None,
        }
    }

    /// Returns whether the index is complete.
    pub(crate) fn advance(
        &mut self,
        reads: &mut VecDeque<ChunkRequest>,
    ) -> Result<bool, ChunkIoError> {
        if let Some(read) = &self.read {
            match read.take_result() {
                None => return Ok(false),
                Some(Ok(bytes)) => self.on_read(&bytes),
                Some(Err(error)) => self.on_error(error)?,
            }
        }
        if self.block == SEGMENT_TABLE.end_block() {
            self.index.finish_loading();
            return Ok(true);
        }
        let count = if self.is_careful() { 1 } else { SEGMENT_BLOCKS };
        let end = self.layout().end_block().min(self.block + count);
        let (request, read) = PendingIo::start(ChunkOperation::Read(self.block..end));
        reads.push_back(request);
        self.read = Some(read);
        Ok(false)
    }

    const fn is_careful(&self) -> bool {
        self.block < self.careful_until
    }

    const fn is_in_streams(&self) -> bool {
        self.block < STREAM_TABLE.end_block()
    }

    const fn layout(&self) -> TableLayout {
        if self.is_in_streams() {
            STREAM_TABLE
        } else {
            SEGMENT_TABLE
        }
    }

    fn on_read(&mut self, bytes: &[u8]) {
        for page in bytes.chunks(BLOCK_BYTES).step_by(PAGE_COPIES as usize) {
            if page[0] != PAGE_VERSION {
                self.block = self.layout().end_block();
                return;
            }
            self.load_page(page);
        }
    }

    fn on_error(&mut self, error: ChunkIoError) -> Result<(), ChunkIoError> {
        if !self.is_careful() {
            self.careful_until = self.block + SEGMENT_BLOCKS;
        } else if let ChunkFault::LostMap { end_block } = error.fault {
            // A page of a higher level covers both tables, and leaves nothing to mount.
            if end_block >= SEGMENT_TABLE.end_block() || end_block <= self.block {
                return Err(error);
            }
            while self.block < end_block {
                self.load_page(&[0; BLOCK_BYTES]);
            }
        } else if self.block.is_multiple_of(PAGE_COPIES) {
            self.is_first_copy_lost = error.is_damage();
            self.block += 1;
        } else if self.is_first_copy_lost && error.is_damage() {
            self.load_page(&[0; BLOCK_BYTES]);
        } else {
            return Err(error);
        }
        Ok(())
    }

    fn load_page(&mut self, page: &[u8]) {
        let layout = self.layout();
        let number = ((self.block - layout.page_block(0)) / PAGE_COPIES) as usize;
        let rows_left = layout.rows - number * layout.rows_per_page();
        let rows = page[1..].chunks_exact(layout.row_bytes).take(rows_left);
        // Writing a page again repairs both copies.
        let suspect = self.is_careful().then_some(number);
        if self.is_in_streams() {
            for row in rows.map(StreamRow::parse) {
                let id = row.as_ref().map(|it| it.id);
                let slot = self.index.load_stream(row);
                if let Some(id) = id {
                    self.stream_slots.insert(id, slot);
                }
            }
            self.index.streams.stored_pages += 1;
            self.index.streams.dirty_pages.extend(suspect);
        } else {
            for row in rows.map(SegmentRow::parse) {
                self.index.load_segment(row, &self.stream_slots);
            }
            self.index.segments.stored_pages += 1;
            self.index.segments.dirty_pages.extend(suspect);
        }
        self.block = layout.page_block(number + 1);
    }
}
