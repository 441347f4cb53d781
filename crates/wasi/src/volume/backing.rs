//! The part of a volume that is lent to a program with its file tree.
//!
//! Invariant: an operation that blocks or fails has changed nothing.

use super::cache::PageCache;
use super::log::{Record, Transaction};
use super::space::{FreeBlocks, MappedFile, length};
use super::{PAGE, PAGE_BYTES, REQUEST_BLOCKS_MAX};
use crate::{Errno, WasiResult, WasiStop};
use alloc::vec::Vec;
use core::ops::Range;
use rayos_base::heap::can_allocate;

/// The most that one read or write transfers.
pub(crate) const TRANSFER_BYTES_MAX: usize = 64 << 10;
/// The memory of an extent, and of the free range that may follow it.
pub(super) const EXTENT_BYTES: usize = 96;
pub(super) const FILE_BYTES_MAX: u64 = i64::MAX as u64;
/// Room in the pool for one operation, two frames of the log, and the pool's maps.
const CHANGE_BLOCKS: u64 = 96;
/// Files stop growing earlier, so that a program can still roll back and delete.
const GROWTH_BLOCKS: u64 = 4 * CHANGE_BLOCKS;
/// Bounds the time that an `fsync` waits for the writes of others.
const DIRTY_PAGES_MAX: usize = 4096;

#[derive(Default)]
pub(crate) struct Backing {
    pub(super) cache: PageCache,
    pub(super) free: FreeBlocks,
    pub(crate) transaction: Transaction,
    /// Blocks that the open transaction frees. Until it is durable, a power cut gives them back to their files.
    pub(super) freed: Vec<Range<u64>>,
    pub(super) extent_count: usize,
    pub(super) data_blocks: u64,
    /// How many more blocks the pool can store.
    pub(super) headroom_blocks: u64,
    /// The number of pages of the commit in progress.
    pub(super) committing: Option<usize>,
    /// The latest version of the tree that is durable.
    pub(crate) saved_version: u64,
    pub(super) is_commit_requested: bool,
}

/// What a file tree may still take.
#[derive(Clone, Copy)]
pub(crate) struct Room {
    pub memory_bytes: usize,
    pub total_bytes: usize,
}

/// Splits a transfer into pages, each with its range of bytes in the page and in the buffer.
fn split(
    offset: u64,
    bytes: usize,
) -> impl Iterator<Item = (u64, Range<usize>, Range<usize>)> + Clone {
    let end = offset + bytes as u64;
    (offset / PAGE..end.div_ceil(PAGE)).map(move |page| {
        let from = offset.max(page * PAGE);
        let to = end.min((page + 1) * PAGE);
        let relative_to = |base| (from - base) as usize..(to - base) as usize;
        (page, relative_to(page * PAGE), relative_to(offset))
    })
}

impl Backing {
    pub(crate) const fn memory_bytes(&self) -> usize {
        self.extent_count * EXTENT_BYTES
    }

    pub(crate) const fn data_bytes(&self) -> usize {
        self.data_blocks as usize * PAGE_BYTES
    }

    pub(crate) const fn wait_for_commit(&mut self) -> WasiStop {
        self.is_commit_requested = true;
        WasiStop::Blocked(None)
    }

    pub(super) fn is_pool_short(&self) -> bool {
        self.spare_blocks() < 2 * GROWTH_BLOCKS
    }

    fn spare_blocks(&self) -> u64 {
        let pending = self.cache.dirty.len() + self.committing.unwrap_or(0);
        self.headroom_blocks.saturating_sub(pending as u64)
    }

    /// Blocks until the open transaction has room for a change that adds nothing. That works even in a full pool.
    pub(crate) const fn reserve_log(&mut self) -> WasiResult {
        if self.transaction.is_full() {
            Err(self.wait_for_commit())
        } else {
            Ok(())
        }
    }

    /// Blocks until the log and the cache have room for a write that allocates `new_blocks`. Fails if the volume or
    /// the pool is full.
    pub(crate) fn reserve(&mut self, new_blocks: u64) -> WasiResult {
        let dirty = self.cache.dirty.len();
        self.reserve_log()?;
        if dirty >= DIRTY_PAGES_MAX.min(self.cache.capacity / 4) {
            return Err(self.wait_for_commit());
        }
        let needed = if new_blocks > 0 {
            GROWTH_BLOCKS
        } else {
            CHANGE_BLOCKS
        };
        if self.spare_blocks() >= needed
            && self.free.count >= new_blocks
            && can_allocate(2 * TRANSFER_BYTES_MAX)
        {
            Ok(())
        } else if dirty > 0 || self.committing.is_some() || !self.freed.is_empty() {
            Err(self.wait_for_commit())
        } else {
            Err(Errno::NoSpace.into())
        }
    }

    pub(crate) fn read(
        &mut self,
        file: &MappedFile,
        offset: u64,
        into: &mut [u8],
    ) -> WasiResult<usize> {
        let count = into
            .len()
            .min(TRANSFER_BYTES_MAX)
            .min(file.size.saturating_sub(offset) as usize);
        if count == 0 {
            return Ok(0);
        }
        let block_of = |page| file.blocks_from(page).map(|it| it.start);
        let ahead = self.read_ahead(file, offset / PAGE).unwrap_or(0..0);
        self.cache
            .load(split(offset, count).filter_map(|it| block_of(it.0)), ahead)?;
        for (page, in_page, in_buffer) in split(offset, count) {
            match block_of(page).and_then(|it| self.cache.get(it)) {
                Some(data) => into[in_buffer].copy_from_slice(&data[in_page]),
                None => into[in_buffer].fill(0),
            }
        }
        Ok(count)
    }

    /// The blocks that a scan through `page` needs next. SQLite also scans backwards.
    fn read_ahead(&self, file: &MappedFile, page: u64) -> Option<Range<u64>> {
        let block = file.blocks_from(page)?.start;
        let (_, extent) = file.extents.range(..=page).next_back()?;
        let window = (self.cache.capacity as u64 / 8).min(2 * REQUEST_BLOCKS_MAX);
        let are_cached = |mut blocks: Range<u64>| blocks.all(|it| self.cache.contains(it));
        // The log comes before all data, so these subtractions cannot overflow.
        if are_cached(block - 2..block) {
            Some(block..extent.end.min(block + window))
        } else {
            are_cached(block + 1..block + 3)
                .then(|| extent.start.max(block + 1 - window)..block + 1)
        }
    }

    pub(crate) fn write(
        &mut self,
        (inode, file): (u32, &mut MappedFile),
        offset: u64,
        bytes: &[u8],
        room: Room,
    ) -> WasiResult<usize> {
        let count = bytes.len().min(TRANSFER_BYTES_MAX);
        if offset > FILE_BYTES_MAX - count as u64 {
            return Err(Errno::FileTooBig.into());
        }

        let holes = split(offset, count)
            .filter(|it| file.blocks_from(it.0).is_none())
            .count();
        if holes * EXTENT_BYTES > room.memory_bytes || holes * PAGE_BYTES > room.total_bytes {
            return Err(Errno::NoSpace.into());
        }
        self.reserve(holes as u64)?;

        let partial = split(offset, count).filter(|it| it.1.len() < PAGE_BYTES);
        self.cache.load(
            partial.filter_map(|it| Some(file.blocks_from(it.0)?.start)),
            0..0,
        )?;
        if offset > file.size {
            self.zero_tail(file)?;
        }

        for (page, in_page, in_buffer) in split(offset, count) {
            let block = match file.blocks_from(page) {
                Some(blocks) => blocks.start,
                None => self.allocate(inode, file, page).ok_or(Errno::NoSpace)?,
            };
            self.cache.modify(block)[in_page].copy_from_slice(&bytes[in_buffer]);
        }
        file.size = file.size.max(offset + count as u64);
        Ok(count)
    }

    fn allocate(&mut self, inode: u32, file: &mut MappedFile, page: u64) -> Option<u64> {
        let (first, blocks) = file.allocate(page, &mut self.free)?;
        let block = blocks.end - 1;
        self.extent_count += usize::from(first == page);
        self.data_blocks += 1;
        self.transaction.push(Record::Extent {
            inode,
            first,
            blocks,
        });
        Some(block)
    }

    /// Clears the last page beyond the end, before the file grows. Doing so when it shrinks could reach the disk
    /// before the new size.
    fn zero_tail(&mut self, file: &MappedFile) -> WasiResult {
        if let Some(blocks) = file.blocks_from(file.size / PAGE) {
            self.cache.load([blocks.start].into_iter(), 0..0)?;
            self.cache.modify(blocks.start)[(file.size % PAGE) as usize..].fill(0);
        }
        Ok(())
    }

    pub(crate) fn set_size(&mut self, inode: u32, file: &mut MappedFile, size: u64) -> WasiResult {
        if size > FILE_BYTES_MAX {
            return Err(Errno::FileTooBig.into());
        }
        self.reserve_log()?;
        if size > file.size {
            self.reserve(0)?;
            self.zero_tail(file)?;
        } else {
            let pages = size.div_ceil(PAGE);
            self.truncate(file, pages);
            self.transaction.push(Record::Truncate { inode, pages });
        }
        file.size = size;
        Ok(())
    }

    pub(crate) fn truncate(&mut self, file: &mut MappedFile, pages: u64) {
        self.extent_count -= file.extents.len();
        for blocks in file.truncate(pages) {
            self.data_blocks -= length(&blocks);
            self.cache.invalidate(blocks.clone());
            self.freed.push(blocks);
        }
        self.extent_count += file.extents.len();
    }
}
