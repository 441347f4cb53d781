//! Cache of clean and dirty map pages.
//!
//! Limits: `VOLUME_MAP_PAGES`, of which at most `VOLUME_DIRTY_PAGES_MAX` are dirty.
//! Invariants: a dirty page is not evicted until it is written; pages are keyed by block and birth generation, so a
//! reused block never yields its old contents.

use crate::error::{DamageKind, PoolFailure, VolumeDamage};
use crate::limits::{VOLUME_DIRTY_PAGES_MAX, VOLUME_MAP_PAGES};
use crate::page::{self, BLOCK_BYTES, BLOCK_SECTORS, BlockPointer, PagePosition};
use crate::transfers::{CompletedTransfer, TransferPurpose};
use crate::tree::TreeMiss;
use crate::walk::TreeWalk;
use crate::{BlockPool, Volumes};
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::ops::Range;
use rayos_base::buffer::Buffer;
use rayos_base::disk::DiskOperation::Read;
use rayos_base::metric::Usage;
use rayos_base::time::{Duration, Instant};
use rayos_block::{IoError, IoMemory, IoPriority};

/// The number of transfer slots that are reserved for writes.
const SPARE_TRANSFERS: usize = 32;
/// Maximum read-ahead of a walk, in pages.
const READ_AHEAD_MAX: usize = 8;
/// The size of the smallest cache, and how much of it may be dirty. A larger one has the same ratio.
const PAGES_MIN: usize = 96;
const DIRTY_PAGES_MIN: usize = 56;
/// The cache grows to one part in this many of the machine's memory.
const MEMORY_DIVISOR: u64 = 64;
/// The cache grows while it has fewer empty frames than this.
const EMPTY_FRAMES_MIN: usize = 48;
/// How long a cached read error fails requests. Callers take a later error as proof that the fault has lasted.
pub(crate) const READ_ERROR_LIFETIME: Duration = Duration::from_secs(1);

/// A failed page read, and the member it was read from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct BadPage {
    pub kind: DamageKind,
    pub member: usize,
    failed_at: Instant,
}

impl BadPage {
    /// Whether a request or a listing must read the page again instead of failing.
    pub(crate) fn is_expired(&self, now: Instant) -> bool {
        let is_read_error = matches!(self.kind, DamageKind::Unreadable(_));
        is_read_error && now.since(self.failed_at) >= READ_ERROR_LIFETIME
    }

    /// Returns the I/O error if it is transient. A transient error does not mean that the disk is damaged.
    pub(crate) const fn transient_error(&self) -> Option<IoError> {
        match self.kind {
            DamageKind::Unreadable(error) if !error.is_medium_error() => Some(error),
            _ => None,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum FrameState {
    Empty,
    Reading,
    Clean,
    /// The page was modified by the open transaction. The field is the slot of its volume.
    Dirty(usize),
    /// The page was modified by the transaction that is being committed.
    Sealed,
    Writing,
    Bad(BadPage),
}

impl FrameState {
    const fn is_evictable(self) -> bool {
        matches!(self, Self::Empty | Self::Clean | Self::Bad(_))
    }
}

struct Frame {
    buffer: Option<Buffer>,
    state: FrameState,
    pointer: BlockPointer,
    position: PagePosition,
    used_at: u64,
    /// The key in `MapCache::evictable`. It catches up with `used_at` only before an eviction, so a hit is cheap.
    queued_at: u64,
}

#[derive(Default)]
pub(crate) struct MapCache {
    frames: Vec<Frame>,
    clock: u64,
    frames_max: usize,
    /// The frames that are not empty, by block.
    by_block: BTreeSet<(u32, usize)>,
    /// By `Frame::queued_at`.
    evictable: BTreeSet<(u64, usize)>,
    /// By level.
    dirty: BTreeSet<(u8, usize)>,
    /// By block.
    sealed: BTreeSet<(u32, usize)>,
    dirty_high_water: usize,
    pub misses: u64,
}

impl MapCache {
    pub(crate) fn new() -> Self {
        Self {
            frames_max: PAGES_MIN,
            ..Self::default()
        }
    }

    /// Adds a frame backed by `buffer`.
    pub(crate) fn add(&mut self, buffer: Buffer) {
        invariant!(
            buffer.capacity() >= BLOCK_BYTES,
            "the buffer is smaller than a page"
        );
        self.evictable.insert((0, self.frames.len()));
        self.frames.push(Frame {
            buffer: Some(buffer),
            state: FrameState::Empty,
            pointer: BlockPointer::NONE,
            position: PagePosition { level: 0, first: 0 },
            used_at: 0,
            queued_at: 0,
        });
    }

    pub(crate) fn needs_memory(&self) -> bool {
        self.frames.len() < PAGES_MIN
    }

    fn wants_memory(&self) -> bool {
        let empty = self.frames.len() - self.by_block.len();
        empty < EMPTY_FRAMES_MIN && (PAGES_MIN..self.frames_max).contains(&self.frames.len())
    }

    fn dirty_max(&self) -> usize {
        (self.frames_max * DIRTY_PAGES_MIN / PAGES_MIN).min(VOLUME_DIRTY_PAGES_MAX)
    }

    /// Moves a frame to another state, and to that state's set.
    fn set_state(&mut self, index: usize, state: FrameState) {
        let frame = &mut self.frames[index];
        let by_block = (frame.pointer.block, index);
        let by_level = (frame.position.level, index);
        match frame.state {
            FrameState::Dirty(_) => self.dirty.remove(&by_level),
            FrameState::Sealed => self.sealed.remove(&by_block),
            old => old.is_evictable() && self.evictable.remove(&(frame.queued_at, index)),
        };
        if state == FrameState::Empty {
            self.by_block.remove(&by_block);
            frame.used_at = 0;
        }
        frame.state = state;
        frame.queued_at = frame.used_at;
        match state {
            FrameState::Dirty(_) => self.dirty.insert(by_level),
            FrameState::Sealed => self.sealed.insert(by_block),
            new => new.is_evictable() && self.evictable.insert((frame.queued_at, index)),
        };
    }

    /// Drops all pages. None may be in flight.
    pub(crate) fn clear(&mut self) {
        for index in 0..self.frames.len() {
            self.set_state(index, FrameState::Empty);
        }
    }

    fn frames_of(&self, pointer: BlockPointer) -> impl Iterator<Item = usize> {
        let keys = self
            .by_block
            .range((pointer.block, 0)..=(pointer.block, usize::MAX));
        let indexes = keys.map(|(_, index)| *index);
        indexes.filter(move |index| self.frames[*index].pointer == pointer)
    }

    /// Finds the frame that holds a page.
    pub(crate) fn find(
        &mut self,
        pointer: BlockPointer,
        position: PagePosition,
    ) -> Result<usize, TreeMiss> {
        // Compare the position too, so that a corrupt pointer cannot substitute one valid page for another.
        let is_match = |index: &usize| self.frames[*index].position == position;
        let Some(index) = self.frames_of(pointer).find(is_match) else {
            return Err(TreeMiss::NotCached(pointer, position));
        };
        let frame = &mut self.frames[index];
        match frame.state {
            FrameState::Clean | FrameState::Dirty(_) | FrameState::Sealed => {
                self.clock += 1;
                frame.used_at = self.clock;
                Ok(index)
            }
            FrameState::Bad(bad) => Err(TreeMiss::Bad(pointer, position, bad)),
            _ => Err(TreeMiss::InFlight),
        }
    }

    /// The bytes of a page as they should be on the disk.
    pub(crate) fn clean_page(&self, pointer: BlockPointer) -> Option<&[u8]> {
        let is_clean = |index: &usize| self.frames[*index].state == FrameState::Clean;
        let index = self.frames_of(pointer).find(is_clean)?;
        Some(self.bytes(index))
    }

    pub(crate) fn is_uncached(&self, pointer: &BlockPointer) -> bool {
        self.frames_of(*pointer).next().is_none()
    }

    /// Picks the frame to evict; `None` if all are in use.
    fn pick_victim(&mut self) -> Option<usize> {
        loop {
            let (queued_at, index) = *self.evictable.first()?;
            let Frame { used_at, state, .. } = self.frames[index];
            if queued_at == used_at {
                return Some(index);
            }
            self.set_state(index, state);
        }
    }

    fn occupy(
        &mut self,
        index: usize,
        state: FrameState,
        pointer: BlockPointer,
        position: PagePosition,
    ) {
        self.clock += 1;
        let frame = &mut self.frames[index];
        self.by_block.remove(&(frame.pointer.block, index));
        self.by_block.insert((pointer.block, index));
        frame.pointer = pointer;
        frame.position = position;
        frame.used_at = self.clock;
        self.set_state(index, state);
    }

    /// Allocates a frame for a page read, and returns it with its buffer.
    pub(crate) fn begin_reading(
        &mut self,
        pointer: BlockPointer,
        position: PagePosition,
    ) -> Option<(usize, Buffer)> {
        let index = self.pick_victim()?;
        let buffer = self.frames[index].buffer.take()?;
        self.misses += 1;
        self.occupy(index, FrameState::Reading, pointer, position);
        Some((index, buffer))
    }

    /// The pointer and position of the page expected in a frame.
    pub(crate) fn expected_page(&self, index: usize) -> (BlockPointer, PagePosition) {
        (self.frames[index].pointer, self.frames[index].position)
    }

    pub(crate) fn end_reading(
        &mut self,
        index: usize,
        buffer: Option<Buffer>,
        bad: Option<BadPage>,
    ) {
        self.set_state(index, bad.map_or(FrameState::Clean, FrameState::Bad));
        self.frames[index].buffer = buffer;
    }

    /// Whether `count` more pages can be dirtied.
    pub(crate) fn can_dirty(&self, count: usize) -> bool {
        // Leave enough frames for one root-to-leaf path.
        self.dirty.len() + count <= self.dirty_max() && count + 8 <= self.evictable.len()
    }

    /// Creates a dirty page for a volume. The page is a copy of frame `source` if one is given, and is empty otherwise.
    pub(crate) fn create_dirty(
        &mut self,
        pointer: BlockPointer,
        position: PagePosition,
        volume: usize,
        source: Option<usize>,
    ) -> Option<usize> {
        let from = source.and_then(|from| Some((from, self.frames[from].buffer.take()?)));
        // Never evict the source frame. It was just used, so it is unlikely to be picked anyway.
        let index = self.pick_victim().filter(|index| Some(*index) != source);
        if let Some(index) = index {
            self.occupy(index, FrameState::Dirty(volume), pointer, position);
            if let Some(buffer) = &mut self.frames[index].buffer {
                let bytes = &mut buffer.bytes_mut()[..BLOCK_BYTES];
                match &from {
                    Some((_, other)) => {
                        bytes.copy_from_slice(&other.bytes()[..BLOCK_BYTES]);
                        page::set_header(bytes, position, pointer.birth);
                    }
                    None => page::init(bytes, position, pointer.birth),
                }
            }
            self.dirty_high_water = self.dirty_high_water.max(self.dirty.len());
        }
        if let Some((from, buffer)) = from {
            self.frames[from].buffer = Some(buffer);
        }
        index
    }

    pub(crate) fn bytes(&self, index: usize) -> &[u8] {
        let buffer = self.frames[index].buffer.as_ref();
        buffer.map_or(&[], |buffer| &buffer.bytes()[..BLOCK_BYTES])
    }

    /// Returns the bytes of a page for modification. The page must be dirty.
    pub(crate) fn bytes_mut(&mut self, index: usize) -> &mut [u8] {
        let frame = &mut self.frames[index];
        invariant!(
            matches!(frame.state, FrameState::Dirty(_)),
            "modified a page that is not dirty"
        );
        let buffer = invariant!(some frame.buffer.as_mut(), "a dirty page is not in flight");
        &mut buffer.bytes_mut()[..BLOCK_BYTES]
    }

    pub(crate) fn entry(&self, index: usize, entry: usize) -> BlockPointer {
        page::entry(self.bytes(index), entry)
    }

    pub(crate) fn is_dirty(&self, index: usize) -> bool {
        matches!(self.frames[index].state, FrameState::Dirty(_))
    }

    /// Finds a dirty page of the lowest level, and returns its frame and its volume's slot.
    pub(crate) fn next_dirty(&self) -> Option<(usize, usize)> {
        let (_, index) = *self.dirty.first()?;
        match self.frames[index].state {
            FrameState::Dirty(volume) => Some((index, volume)),
            _ => None,
        }
    }

    /// Freezes a page and records its checksum.
    pub(crate) fn seal(&mut self, index: usize, crc: u32) -> BlockPointer {
        self.set_state(index, FrameState::Sealed);
        let frame = &mut self.frames[index];
        frame.pointer.crc = crc;
        frame.pointer
    }

    /// Returns the frame of a sealed page that is waiting to be written.
    pub(crate) fn next_sealed(&self) -> Option<usize> {
        self.sealed.first().map(|(_, index)| *index)
    }

    /// Takes a page's buffer for writing.
    pub(crate) fn begin_writing(&mut self, index: usize) -> Option<(BlockPointer, Buffer)> {
        let buffer = self.frames[index].buffer.take()?;
        self.set_state(index, FrameState::Writing);
        Some((self.frames[index].pointer, buffer))
    }

    pub(crate) fn end_writing(&mut self, index: usize, buffer: Option<Buffer>) {
        self.set_state(index, FrameState::Clean);
        self.frames[index].buffer = buffer;
    }

    /// Discards a dirty page that is no longer needed.
    pub(crate) fn drop_dirty(&mut self, index: usize) {
        if self.is_dirty(index) {
            self.set_state(index, FrameState::Empty);
        }
    }

    /// Drops a page that no tree has any more, unless it is still to be written.
    pub(crate) fn drop_clean(&mut self, index: usize) {
        if self.frames[index].state == FrameState::Clean {
            self.set_state(index, FrameState::Empty);
        }
    }

    /// Drops failed reads, so that the next lookup retries them.
    pub(crate) fn clear_errors(&mut self) {
        for index in 0..self.frames.len() {
            if matches!(self.frames[index].state, FrameState::Bad(_)) {
                self.set_state(index, FrameState::Empty);
            }
        }
    }

    pub(crate) fn usages(&self) -> [Usage; 2] {
        let cached = Usage {
            capacity: self.frames_max as u64,
            ..usage!(VOLUME_MAP_PAGES, used: self.by_block.len())
        };
        let dirty = Usage {
            capacity: self.dirty_max() as u64,
            ..usage!(VOLUME_DIRTY_PAGES_MAX, used: self.dirty.len(), high_water: self.dirty_high_water)
        };
        [cached.evicting(), dirty.evicting()]
    }
}

#[cfg(not(target_os = "none"))]
impl MapCache {
    pub(crate) fn into_buffers(self) -> impl Iterator<Item = Buffer> {
        self.frames.into_iter().filter_map(|frame| frame.buffer)
    }
}

impl BlockPool {
    /// Starts a page read if a transfer slot and a frame are free.
    pub(crate) fn fetch(
        &mut self,
        pointer: BlockPointer,
        position: PagePosition,
        priority: IoPriority,
    ) {
        if self.transfers.space() <= SPARE_TRANSFERS {
            return;
        }
        let Some((frame, buffer)) = self.cache.begin_reading(pointer, position) else {
            return;
        };
        let spec = TransferPurpose::PageIn(frame).spec(Read, pointer.block, priority);
        self.transfers.start(spec, Some(buffer), &self.members);
    }

    /// Fetches the page that a walk needs; fails if that page is unreadable.
    pub(crate) fn fetch_for(
        &mut self,
        walk: &TreeWalk,
        miss: TreeMiss,
        priority: IoPriority,
    ) -> Result<(), (PagePosition, BadPage)> {
        match miss {
            TreeMiss::NotCached(pointer, position) => {
                self.fetch(pointer, position, priority);
                let mut ahead = rayos_base::fixed::Vec::<_, READ_AHEAD_MAX>::new();
                walk.visit_ahead(&mut self.cache, &mut |pointer, position| {
                    // Any further pages are fetched later.
                    let _ = ahead.push((pointer, position));
                });
                for (pointer, position) in &ahead {
                    if self.cache.is_uncached(pointer) {
                        self.fetch(*pointer, *position, priority);
                    }
                }
                Ok(())
            }
            TreeMiss::Bad(_, position, bad) => Err((position, bad)),
            TreeMiss::InFlight | TreeMiss::Full | TreeMiss::NoSpace => Ok(()),
        }
    }
}

impl Volumes {
    /// Sizes the cache and the transactions for a machine with this much memory.
    pub fn set_memory_bytes(&mut self, bytes: u64) {
        let pages = (bytes / MEMORY_DIVISOR) as usize / BLOCK_BYTES;
        self.pool.cache.frames_max = pages.clamp(PAGES_MIN, VOLUME_MAP_PAGES);
        self.pool.counts.dirty_pages_max = self.pool.cache.dirty_max();
    }

    /// Gives the cache more memory if it is filling up. Call before `step`.
    pub fn grow_cache(&mut self, memory: &mut dyn IoMemory) {
        let cache = &mut self.pool.cache;
        while cache.wants_memory() {
            match memory.take_buffer(BLOCK_BYTES) {
                Some(buffer) => cache.add(buffer),
                None => cache.frames_max = cache.frames.len(),
            }
        }
    }

    /// Handles all completed transfers. Returns whether there were any.
    pub(crate) fn poll_transfers(&mut self) -> bool {
        let mut has_progressed = false;
        while let Some(completed) = self.pool.transfers.next_completed() {
            has_progressed = true;
            self.on_transfer_done(completed);
        }
        has_progressed
    }

    fn on_transfer_done(&mut self, completed: CompletedTransfer) {
        let pool = &mut self.pool;
        match completed.spec.purpose {
            TransferPurpose::Header(member) => self.mount.on_header(pool, member, completed),
            TransferPurpose::PageIn(frame) => pool.on_page_read(frame, completed),
            TransferPurpose::PageOut(frame) => {
                pool.cache.end_writing(frame, completed.buffer);
                pool.on_page_written();
                if let Err(error) = completed.result {
                    pool.fail(PoolFailure::Disk(error));
                }
            }
            TransferPurpose::Space(page) => pool.on_space_io(page, completed),
            TransferPurpose::Flush => match completed.result {
                Ok(()) => pool.on_flushed(),
                Err(error) => pool.fail(PoolFailure::Disk(error)),
            },
            TransferPurpose::Request { slot, segment } => {
                self.requests.get_mut(slot).on_io(pool, segment, completed);
            }
            TransferPurpose::Scrub(job) => self.scrub.on_io(pool, job, completed),
            TransferPurpose::Discard => pool.counts.discards.on_done(&completed.spec),
            TransferPurpose::Repair => pool.on_repaired(completed),
        }
        pool.update_stale_members();
    }
}

impl BlockPool {
    fn on_page_read(&mut self, frame: usize, completed: CompletedTransfer) {
        let (pointer, position) = self.cache.expected_page(frame);
        let bytes = completed
            .buffer
            .as_ref()
            .map_or(&[][..], |buffer| buffer.bytes());
        let result = match completed.result {
            Err(error) => Err(DamageKind::Unreadable(error)),
            Ok(()) => {
                let bytes = bytes.get(..BLOCK_BYTES).unwrap_or_default();
                page::verify_page(bytes, position, &pointer, self.counts.blocks())
                    .map_err(DamageKind::Map)
            }
        };

        let Err(kind) = result else {
            self.cache.end_reading(frame, completed.buffer, None);
            let lost = self.last_lost_page;
            self.needs_recount |=
                lost.is_some_and(|it| it.pointer == pointer && it.position == position);
            self.retry.on_success();
            return;
        };

        let member = completed.member;
        if let Err(completed) = self.transfers.fail_over(completed, &self.members) {
            let bad = BadPage {
                kind,
                member,
                failed_at: self.now,
            };
            self.cache.end_reading(frame, completed.buffer, Some(bad));
        }
    }

    /// Describes damage by disk and sector, for the user.
    pub(crate) fn damage(
        &self,
        blocks: Range<u64>,
        at: u32,
        member: usize,
        kind: DamageKind,
    ) -> VolumeDamage {
        let location = self.members.locate(member, at, 1);
        VolumeDamage {
            block: blocks.start,
            blocks: blocks.end - blocks.start,
            sector: location.map_or(u64::from(at) * BLOCK_SECTORS, |(_, sector)| sector),
            disk: location.map_or(member, |(disk, _)| disk),
            kind,
        }
    }
}
