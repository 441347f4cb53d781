//! Map pages in memory: those in use, and those a transaction has changed.
//!
//! Limits: `VOLUME_MAP_PAGES`, of which `VOLUME_DIRTY_PAGES_MAX` are changed ones.
//! Invariants: a changed page stays until it is on the disk; a page is known by its block and
//! birth, so a block that was used anew never yields what stood there before.

use crate::data_path::is_medium_error;
use crate::error::DamageKind;
use crate::page::{self, PagePosition};
use crate::pointer::{BLOCK_BYTES, BlockPointer};
use alloc::vec::Vec;
use rayos_base::buffer::Buffer;
use rayos_base::limits::{VOLUME_DIRTY_PAGES_MAX, VOLUME_MAP_PAGES};
use rayos_base::metric::Usage;
use rayos_block::IoError;

/// A page that could not be had, and from where it was to come.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BadPage {
    pub kind: DamageKind,
    pub member: usize,
}

impl BadPage {
    /// A trouble that may be over the next time: it says nothing about what is on the disk.
    pub const fn transient_error(&self) -> Option<IoError> {
        match self.kind {
            DamageKind::Unreadable(error) if !is_medium_error(&error) => Some(error),
            _ => None,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum FrameState {
    Empty,
    Reading,
    Clean,
    /// Changed by the open transaction, for this volume.
    Dirty(usize),
    /// Changed by the transaction that is on its way to the disk.
    Sealed,
    Writing,
    Bad(BadPage),
}

struct Frame {
    buffer: Option<Buffer>,
    state: FrameState,
    pointer: BlockPointer,
    position: PagePosition,
    used_at: u64,
}

pub struct MapCache {
    frames: Vec<Frame>,
    clock: u64,
    dirty: usize,
    dirty_high_water: usize,
    pub misses: u64,
}

pub enum CacheLookup {
    Hit(usize),
    /// On its way from or to the disk.
    InFlight,
    Bad(BadPage),
    Absent,
}

impl MapCache {
    pub fn new() -> Self {
        Self {
            frames: Vec::with_capacity(VOLUME_MAP_PAGES),
            clock: 0,
            dirty: 0,
            dirty_high_water: 0,
            misses: 0,
        }
    }

    /// Memory for one more page.
    pub fn add(&mut self, buffer: Buffer) {
        invariant!(
            buffer.capacity() >= BLOCK_BYTES,
            "a small buffer for a page"
        );
        if self.frames.len() < VOLUME_MAP_PAGES {
            self.frames.push(Frame {
                buffer: Some(buffer),
                state: FrameState::Empty,
                pointer: BlockPointer::NONE,
                position: PagePosition { level: 0, first: 0 },
                used_at: 0,
            });
        }
    }

    pub fn is_complete(&self) -> bool {
        self.frames.len() == VOLUME_MAP_PAGES
    }

    /// Forgets all pages; none may be on its way.
    pub fn clear(&mut self) {
        for frame in &mut self.frames {
            frame.state = FrameState::Empty;
        }
        self.dirty = 0;
    }

    pub fn find(&mut self, pointer: &BlockPointer, position: PagePosition) -> CacheLookup {
        // Of the place as well: who forged a pointer to a good page gets no other one by it.
        let is_match = |frame: &Frame| {
            frame.state != FrameState::Empty
                && frame.pointer == *pointer
                && frame.position == position
        };
        let Some(index) = self.frames.iter().position(is_match) else {
            return CacheLookup::Absent;
        };
        let frame = &mut self.frames[index];
        match frame.state {
            FrameState::Clean | FrameState::Dirty(_) | FrameState::Sealed => {
                self.clock += 1;
                frame.used_at = self.clock;
                CacheLookup::Hit(index)
            }
            FrameState::Bad(bad) => CacheLookup::Bad(bad),
            _ => CacheLookup::InFlight,
        }
    }

    pub fn is_unknown(&self, pointer: &BlockPointer) -> bool {
        let is_match =
            |frame: &Frame| frame.state != FrameState::Empty && frame.pointer == *pointer;
        !self.frames.iter().any(is_match)
    }

    /// Makes room for a page; `None` while everything is in use.
    fn pick_victim(&mut self) -> Option<usize> {
        let is_evictable = |frame: &Frame| {
            matches!(
                frame.state,
                FrameState::Empty | FrameState::Clean | FrameState::Bad(_)
            )
        };
        let age = |frame: &Frame| match frame.state {
            FrameState::Empty => 0,
            _ => frame.used_at + 1,
        };
        let frames = self.frames.iter().enumerate();
        let idle = frames.filter(|(_, frame)| is_evictable(frame));
        let (index, _) = idle.min_by_key(|(_, frame)| age(frame))?;
        Some(index)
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
        frame.state = state;
        frame.pointer = pointer;
        frame.position = position;
        frame.used_at = self.clock;
    }

    /// A frame for a page that is about to be read, and its memory.
    pub fn begin_reading(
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

    /// What is expected in a frame that was being read.
    pub fn expected(&self, index: usize) -> (BlockPointer, PagePosition) {
        (self.frames[index].pointer, self.frames[index].position)
    }

    pub fn end_reading(&mut self, index: usize, buffer: Option<Buffer>, bad: Option<BadPage>) {
        let frame = &mut self.frames[index];
        frame.state = bad.map_or(FrameState::Clean, FrameState::Bad);
        frame.buffer = buffer;
    }

    /// Can so many more pages be changed?
    pub fn can_dirty(&self, count: usize) -> bool {
        let is_pinned = |frame: &&Frame| {
            !matches!(
                frame.state,
                FrameState::Empty | FrameState::Clean | FrameState::Bad(_)
            )
        };
        let idle = self.frames.len() - self.frames.iter().filter(is_pinned).count();
        // One path of pages has to find room beside them.
        self.dirty + count <= VOLUME_DIRTY_PAGES_MAX && count + 8 <= idle
    }

    /// A page that the open transaction makes for a volume; without entries, or like another.
    pub fn create_dirty(
        &mut self,
        pointer: BlockPointer,
        position: PagePosition,
        volume: usize,
        source: Option<usize>,
    ) -> Option<usize> {
        let from = source.and_then(|from| Some((from, self.frames[from].buffer.take()?)));
        // What it is to be like is not made room of, for it was used just now; but be sure.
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
            self.dirty += 1;
            self.dirty_high_water = self.dirty_high_water.max(self.dirty);
        }
        if let Some((from, buffer)) = from {
            self.frames[from].buffer = Some(buffer);
        }
        index
    }

    pub fn bytes(&self, index: usize) -> &[u8] {
        let buffer = self.frames[index].buffer.as_ref();
        buffer.map_or(&[], |buffer| &buffer.bytes()[..BLOCK_BYTES])
    }

    /// Of a changed page.
    pub fn bytes_mut(&mut self, index: usize) -> &mut [u8] {
        let frame = &mut self.frames[index];
        invariant!(
            matches!(frame.state, FrameState::Dirty(_)),
            "a page that is not ours is changed"
        );
        match frame.buffer.as_mut() {
            Some(buffer) => &mut buffer.bytes_mut()[..BLOCK_BYTES],
            None => &mut [],
        }
    }

    pub fn entry(&self, index: usize, entry: usize) -> BlockPointer {
        page::entry(self.bytes(index), entry)
    }

    pub fn is_dirty(&self, index: usize) -> bool {
        matches!(self.frames[index].state, FrameState::Dirty(_))
    }

    /// Changed pages of a level: frame and volume.
    pub fn dirty_at(&self, level: u8) -> impl Iterator<Item = (usize, usize)> {
        let of_level = move |(index, frame): (usize, &Frame)| match frame.state {
            FrameState::Dirty(volume) if frame.position.level == level => Some((index, volume)),
            _ => None,
        };
        self.frames.iter().enumerate().filter_map(of_level)
    }

    /// What its bytes give from now on; they are not changed any more.
    pub fn seal(&mut self, index: usize, crc: u32) -> BlockPointer {
        if self.is_dirty(index) {
            self.dirty -= 1;
        }
        let frame = &mut self.frames[index];
        frame.state = FrameState::Sealed;
        frame.pointer.crc = crc;
        frame.pointer
    }

    /// One of the pages that are to be written.
    pub fn next_sealed(&self) -> Option<usize> {
        self.frames
            .iter()
            .position(|frame| frame.state == FrameState::Sealed)
    }

    /// Its memory, to be written.
    pub fn begin_writing(&mut self, index: usize) -> Option<(BlockPointer, Buffer)> {
        let frame = &mut self.frames[index];
        let buffer = frame.buffer.take()?;
        frame.state = FrameState::Writing;
        Some((frame.pointer, buffer))
    }

    pub fn end_writing(&mut self, index: usize, buffer: Option<Buffer>) {
        let frame = &mut self.frames[index];
        frame.state = FrameState::Clean;
        frame.buffer = buffer;
    }

    /// A changed page is not needed after all.
    pub fn drop_dirty(&mut self, index: usize) {
        if self.is_dirty(index) {
            self.frames[index].state = FrameState::Empty;
            self.dirty -= 1;
        }
    }

    /// A page could not be had: the next one who wants it tries again.
    pub fn clear_errors(&mut self) {
        for frame in &mut self.frames {
            if matches!(frame.state, FrameState::Bad(_)) {
                frame.state = FrameState::Empty;
            }
        }
    }

    pub fn usages(&self) -> [Usage; 2] {
        let used = self
            .frames
            .iter()
            .filter(|frame| frame.state != FrameState::Empty);
        [
            usage!(VOLUME_MAP_PAGES, used: used.count()).ring(),
            usage!(
                VOLUME_DIRTY_PAGES_MAX, used: self.dirty, high_water: self.dirty_high_water
            )
            .ring(),
        ]
    }
}

#[cfg(test)]
impl MapCache {
    pub fn into_buffers(self) -> impl Iterator<Item = Buffer> {
        self.frames.into_iter().filter_map(|frame| frame.buffer)
    }
}

impl Default for MapCache {
    fn default() -> Self {
        Self::new()
    }
}
