//! A store with a volume in memory, for tests.

use crate::cursor::Cursor;
use crate::format::{BLOCK_BYTES, Chunk};
use crate::request::{ChunkFault, ChunkIoError, ChunkIoResult, ChunkOperation};
use crate::store::{ChunkStore, PoolSpace};
use core::ops::Range;
use core::task::Poll;
use rayos_base::time::{Duration, Instant};
use std::collections::HashMap;

const MEMORY_BYTES: u64 = 512 << 20;

pub struct Testbed {
    pub store: ChunkStore,
    /// Without holes, which cost the pool no I/O.
    pub read_bytes: u64,
    pub written_bytes: u64,
    /// Zero for no pool.
    pub(crate) pool_bytes: u64,
    /// What other volumes take.
    pub(crate) foreign_bytes: u64,
    pub(crate) bad_block: Option<u64>,
    /// Reads of this block fail with a transient error.
    pub(crate) unreadable_block: Option<u64>,
    /// The blocks below a lost page of the block map.
    pub(crate) lost_map: Range<u64>,
    /// The disk hangs after this many requests.
    pub(crate) requests_left: usize,
    pub(crate) blocks: HashMap<u64, Vec<u8>>,
    /// The earlier contents of the blocks that have changed since the last flush.
    pub(crate) undo: HashMap<u64, Option<Vec<u8>>>,
    has_volume: bool,
    now: Instant,
}

impl Testbed {
    pub fn new(pool_bytes: u64) -> Self {
        let mut testbed = Self {
            store: ChunkStore::new(MEMORY_BYTES),
            read_bytes: 0,
            written_bytes: 0,
            pool_bytes,
            foreign_bytes: 0,
            bad_block: None,
            unreadable_block: None,
            lost_map: 0..0,
            requests_left: usize::MAX,
            blocks: HashMap::new(),
            undo: HashMap::new(),
            has_volume: false,
            now: Instant::ZERO,
        };
        testbed.advance(Duration::ZERO);
        testbed
    }

    /// Moves the clock, and does all I/O that is due. `Duration::ZERO` makes room in the queue.
    pub fn advance(&mut self, duration: Duration) {
        self.now = self.now + duration;
        loop {
            self.store.begin_tick(self.now);
            let pool = PoolSpace {
                size_bytes: self.pool_bytes,
                free_bytes: self.free_bytes(),
                volume: self.has_volume.then_some(0),
            };
            self.store.step((self.pool_bytes > 0).then_some(pool));
            if self.requests_left > 0
                && let Some(request) = self.store.next_request()
            {
                self.requests_left -= 1;
                request.reply.send(self.execute(request.operation));
            } else if self.store.next_deadline().is_none_or(|at| at > self.now) {
                return;
            }
        }
    }

    pub fn next_chunk(&mut self, cursor: &mut Cursor) -> Option<Chunk> {
        loop {
            match cursor.poll_next(&mut self.store) {
                Poll::Ready(chunk) => return chunk,
                Poll::Pending => self.advance(Duration::ZERO),
            }
        }
    }

    /// Loses what was not flushed, and mounts again.
    pub fn cut_power(&mut self) {
        for (block, old) in core::mem::take(&mut self.undo) {
            self.set_block(block, old);
        }
        self.undo.clear();
        self.store = ChunkStore::new(MEMORY_BYTES);
        self.requests_left = usize::MAX;
        self.now = Instant::ZERO;
        self.advance(Duration::ZERO);
    }

    /// Changes a block behind the store's back.
    pub fn forge_block(&mut self, block: u64, bytes: &[u8]) {
        self.has_volume = true;
        self.blocks.insert(block, bytes.to_vec());
    }

    pub fn used_bytes(&self) -> u64 {
        (self.blocks.len() * BLOCK_BYTES) as u64
    }

    fn free_bytes(&self) -> u64 {
        self.pool_bytes
            .saturating_sub(self.foreign_bytes + self.used_bytes())
    }

    fn set_block(&mut self, block: u64, bytes: Option<Vec<u8>>) {
        self.bad_block.take_if(|bad| *bad == block);
        let old = match bytes {
            Some(bytes) => self.blocks.insert(block, bytes),
            None => self.blocks.remove(&block),
        };
        self.undo.entry(block).or_insert(old);
    }

    fn execute(&mut self, operation: ChunkOperation) -> ChunkIoResult {
        let mut output = Vec::new();
        match operation {
            ChunkOperation::Create => self.has_volume = true,
            ChunkOperation::Read(blocks) => {
                if self.lost_map.clone().any(|it| blocks.contains(&it)) {
                    let end_block = self.lost_map.end;
                    return Err(ChunkIoError {
                        fault: ChunkFault::LostMap { end_block },
                        text: "damaged map".into(),
                    });
                }
                if self.bad_block.is_some_and(|bad| blocks.contains(&bad)) {
                    return Err(ChunkIoError {
                        fault: ChunkFault::LostBlock,
                        text: "damaged".into(),
                    });
                }
                if self.unreadable_block.is_some_and(|it| blocks.contains(&it)) {
                    return Err(ChunkIoError {
                        fault: ChunkFault::Transient,
                        text: "unreadable".into(),
                    });
                }

                for block in blocks {
                    let end = output.len() + BLOCK_BYTES;
                    if let Some(bytes) = self.blocks.get(&block) {
                        self.read_bytes += BLOCK_BYTES as u64;
                        output.extend_from_slice(bytes);
                    }
                    output.resize(end, 0);
                }
            }
            ChunkOperation::Write(blocks, bytes) => {
                if self.free_bytes() < bytes.len() as u64 {
                    return Err(ChunkIoError {
                        fault: ChunkFault::Transient,
                        text: "full".into(),
                    });
                }

                for (block, part) in blocks.zip(bytes.chunks(BLOCK_BYTES)) {
                    self.written_bytes += BLOCK_BYTES as u64;
                    self.set_block(block, Some(part.to_vec()));
                }
            }
            ChunkOperation::Discard(blocks) => blocks.for_each(|block| self.set_block(block, None)),
            ChunkOperation::Flush => self.undo.clear(),
        }
        Ok(output)
    }
}
