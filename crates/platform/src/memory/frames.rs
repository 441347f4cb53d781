//! Buddy allocator for 4 KiB frames, with accounting by purpose.
//!
//! Movable frames are allocated from the top and all others from the bottom, so that compaction can coalesce free
//! memory. With NUMA, movable frames come from the requesting core's node while it has any free.
//!
//! Invariant: the buddy allocator holds the free and the reserved frames, and none outside usable memory.

use super::MemoryError;
use super::allocators::buddy::BuddyAllocator;
use super::control::{Fragmentation, NumaView};
use rayos_base::limits::CORES_MAX;
use rayos_base::numa::NumaTopology;

pub const FRAME_BYTES: u64 = 4096;

/// The purpose of an allocation; `mem` shows the total of each.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FramePurpose {
    Image,
    PageTables,
    Heap,
    Stacks,
    Dma,
    Programs,
    Compressed,
    Other,
}

const PURPOSES: usize = 8;
const HUGE_PAGE_FRAMES: usize = 512;

/// The frame allocator. It keeps its tables in memory provided by the caller.
#[derive(Debug)]
pub struct FrameAllocator {
    buddy: BuddyAllocator<'static>,
    free: u64,
    reserved: u64,
    allocated: [u64; PURPOSES],
    /// The heap's guaranteed share, in frames. The heap can always grow to this size.
    heap_share: u64,
    /// The number of frames that stay free for the heap even after it has outgrown its share.
    heap_margin: u64,
    topology: NumaTopology,
    /// NUMA node of each core.
    nodes: [Option<u32>; CORES_MAX],
    /// The number of movable frames that were allocated from the requesting core's own NUMA node.
    local: u64,
    remote: u64,
}

impl FrameAllocator {
    /// Returns the number of words that the allocator's tables need to cover memory up to address `end`.
    pub const fn words_for(end: u64) -> usize {
        BuddyAllocator::words_for(end.div_ceil(FRAME_BYTES) as usize)
    }

    /// Creates an allocator that has no free frames. The caller then adds the usable ranges.
    pub fn new(words: &'static mut [u64]) -> Self {
        Self {
            buddy: BuddyAllocator::new(words),
            free: 0,
            reserved: 0,
            allocated: [0; PURPOSES],
            heap_share: 0,
            heap_margin: 0,
            topology: NumaTopology::default(),
            nodes: [None; CORES_MAX],
            local: 0,
            remote: 0,
        }
    }

    pub fn set_topology(
        &mut self,
        topology: NumaTopology,
        apic_ids: impl Iterator<Item = (usize, u32)>,
    ) {
        apic_ids.for_each(|(core, id)| self.nodes[core] = topology.node_of_core(id));
        self.topology = topology;
    }

    pub const fn set_heap_reserve(&mut self, share_bytes: u64, margin_bytes: u64) {
        self.heap_share = share_bytes / FRAME_BYTES;
        self.heap_margin = margin_bytes / FRAME_BYTES;
    }

    /// Marks the whole frames in `start..end` as free. Returns the number that were not free before.
    pub fn add_range(&mut self, start: u64, end: u64) -> u64 {
        let frames = start.div_ceil(FRAME_BYTES) as usize..(end / FRAME_BYTES) as usize;
        let count = self.buddy.mark(frames, true) as u64;
        self.free += count;
        count
    }

    /// Removes the free frames that overlap `start..end`; returns their number.
    pub fn remove_range(&mut self, start: u64, end: u64) -> u64 {
        let frames = (start / FRAME_BYTES) as usize..end.div_ceil(FRAME_BYTES) as usize;
        let count = self.buddy.mark(frames, false) as u64;
        self.free -= count;
        count
    }

    /// Allocates all free frames that overlap `start..end`.
    pub fn take_range(&mut self, start: u64, end: u64, purpose: FramePurpose) {
        self.allocated[purpose as usize] += self.remove_range(start, end);
    }

    fn available(&self, purpose: FramePurpose) -> u64 {
        let heap_reserve = self
            .heap_share
            .saturating_sub(self.allocated[FramePurpose::Heap as usize]);
        match purpose {
            // These purposes may use the heap's reserve. The heap needs page tables in order to grow, and compression
            // frees more memory than it uses.
            FramePurpose::Heap | FramePurpose::PageTables | FramePurpose::Compressed => self.free,
            _ => self.free.saturating_sub(heap_reserve.max(self.heap_margin)),
        }
    }

    fn take(
        &mut self,
        first: Option<usize>,
        count: u64,
        purpose: FramePurpose,
    ) -> Result<u64, MemoryError> {
        let wanted_bytes = count * FRAME_BYTES;
        let Some(first) = first.filter(|_| count <= self.available(purpose)) else {
            return Err(MemoryError::NoFrames { wanted_bytes });
        };
        let start = first as u64 * FRAME_BYTES;
        self.take_range(start, start + wanted_bytes, purpose);
        Ok(start)
    }

    /// Allocates a frame; returns its address.
    pub fn allocate(&mut self, purpose: FramePurpose) -> Result<u64, MemoryError> {
        self.take(self.buddy.first_free_block(1), 1, purpose)
    }

    /// Allocates `count` contiguous frames, aligned to `align` bytes.
    pub fn allocate_contiguous(
        &mut self,
        count: u64,
        align: u64,
        purpose: FramePurpose,
    ) -> Result<u64, MemoryError> {
        // Use a buddy block only if alignment is needed. Buddy blocks can leave large gaps: for example, 17 frames need
        // a block of 32.
        let first = if align > FRAME_BYTES {
            self.buddy
                .first_free_block(count.max(align / FRAME_BYTES) as usize)
        } else {
            self.buddy.first_free_run(count as usize)
        };
        self.take(first, count, purpose)
    }

    pub fn allocate_movable(&mut self, core: usize) -> Result<u64, MemoryError> {
        let first = self
            .nearest_free(core)
            .map(|it| (it / FRAME_BYTES) as usize);
        self.take(first, 1, FramePurpose::Programs)
    }

    /// Returns the address of the highest free frame on NUMA node `node`, or on any node if it is `None`.
    pub fn highest_free(&self, node: Option<u32>) -> Option<u64> {
        let within = |range: core::ops::Range<u64>| {
            let frame = self
                .buddy
                .last_free_before((range.end / FRAME_BYTES) as usize)?;
            Some(frame as u64 * FRAME_BYTES).filter(|it| *it >= range.start)
        };
        match node {
            Some(node) => self.topology.ranges_of(node).filter_map(within).max(),
            None => within(0..u64::MAX),
        }
    }

    /// The best free frame for a page that this core uses.
    fn nearest_free(&mut self, core: usize) -> Option<u64> {
        let Some(node) = self.nodes[core] else {
            return self.highest_free(None);
        };
        let local = self.highest_free(Some(node)).inspect(|_| self.local += 1);
        local.or_else(|| self.highest_free(None).inspect(|_| self.remote += 1))
    }

    /// Allocates a frame above `address` on the same NUMA node, so that a page can be moved there. This may use the
    /// reserves, because the caller then frees either the old or the new frame.
    pub fn allocate_above(&mut self, address: u64) -> Option<u64> {
        let highest = self.highest_free(self.topology.node_of_address(address));
        let frame = highest.filter(|it| *it >= address && self.free > 0)?;
        self.take_range(frame, frame + FRAME_BYTES, FramePurpose::Programs);
        Some(frame)
    }

    /// Reserves `count` movable frames without choosing them, provided that `min_free_bytes` stay free.
    pub fn try_reserve(&mut self, count: u64, min_free_bytes: u64) -> bool {
        let fits = count * FRAME_BYTES + min_free_bytes <= self.free_bytes();
        if fits {
            self.reserve(count);
        }
        fits
    }

    const fn reserve(&mut self, count: u64) {
        self.free -= count;
        self.reserved += count;
        self.allocated[FramePurpose::Programs as usize] += count;
    }

    pub const fn unreserve(&mut self, count: u64) {
        self.free += count;
        self.reserved -= count;
        self.allocated[FramePurpose::Programs as usize] -= count;
    }

    pub fn allocate_reserved(&mut self, core: usize) -> Option<u64> {
        self.unreserve(1);
        let frame = self.nearest_free(core)?;
        self.take_range(frame, frame + FRAME_BYTES, FramePurpose::Programs);
        Some(frame)
    }

    /// Frees a frame, but keeps its reservation.
    pub fn free_reserved(&mut self, address: u64) {
        self.free(address, 1, FramePurpose::Programs);
        self.reserve(1);
    }

    /// Frees frames that were allocated for `purpose`.
    pub fn free(&mut self, address: u64, count: u64, purpose: FramePurpose) {
        let freed = self.add_range(address, address + count * FRAME_BYTES);
        invariant!(freed == count, "a frame at {address:#x} is freed twice");
        self.allocated[purpose as usize] -= count;
    }

    /// The amount of free memory, excluding the heap's reserve.
    pub fn free_bytes(&self) -> u64 {
        self.available(FramePurpose::Programs) * FRAME_BYTES
    }

    /// The amount of unused memory, including the heap's reserve.
    pub const fn unused_bytes(&self) -> u64 {
        self.free * FRAME_BYTES
    }

    pub fn fragmentation(&self) -> Fragmentation {
        let unused = self.free + self.reserved;
        let joined = self.buddy.count_free_blocks(HUGE_PAGE_FRAMES) * HUGE_PAGE_FRAMES;
        Fragmentation {
            unused_bytes: unused * FRAME_BYTES,
            scattered_bytes: (unused - joined as u64) * FRAME_BYTES,
            largest_block_bytes: self.buddy.largest_free_units() as u64 * FRAME_BYTES,
        }
    }

    pub fn numa_view(&self) -> NumaView {
        let mut view = NumaView {
            topology: self.topology.clone(),
            nodes: self.nodes,
            local_pages: self.local,
            remote_pages: self.remote,
            unused_bytes: Default::default(),
        };
        for (unused, (range, _)) in view
            .unused_bytes
            .iter_mut()
            .zip(self.topology.ranges.iter())
        {
            let frames = (range.start / FRAME_BYTES) as usize..(range.end / FRAME_BYTES) as usize;
            *unused = self.buddy.count_free_in(frames) as u64 * FRAME_BYTES;
        }
        view
    }

    pub const fn allocated_bytes(&self, purpose: FramePurpose) -> u64 {
        self.allocated[purpose as usize] * FRAME_BYTES
    }

    /// The total memory of the allocator.
    pub fn total_bytes(&self) -> u64 {
        (self.free + self.allocated.iter().sum::<u64>()) * FRAME_BYTES
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rayos_base::prng::Prng;

    fn frames(count: u64) -> FrameAllocator {
        let words = vec![0; FrameAllocator::words_for(count * FRAME_BYTES)];
        let mut frames = FrameAllocator::new(words.leak());
        frames.add_range(0, count * FRAME_BYTES);
        frames
    }

    #[test]
    fn parts_of_a_frame_are_not_usable() {
        let mut frames = FrameAllocator::new(vec![0; FrameAllocator::words_for(1 << 20)].leak());
        frames.add_range(100, 3 * FRAME_BYTES + 100);
        assert_eq!(frames.free_bytes(), 2 * FRAME_BYTES);
    }

    #[test]
    fn out_of_memory_is_reported() {
        let mut frames = frames(2);
        assert_eq!(frames.allocate(FramePurpose::Heap), Ok(0));
        assert_eq!(frames.allocate(FramePurpose::Heap), Ok(FRAME_BYTES));
        assert!(frames.allocate(FramePurpose::Heap).is_err());
        assert!(frames.allocate_contiguous(1, 0, FramePurpose::Dma).is_err());
        assert_eq!(frames.free_bytes(), 0);
    }

    #[test]
    fn the_heap_keeps_its_share_and_its_margin_but_takes_no_reserved_frame() {
        let mut frames = frames(100);
        frames.set_heap_reserve(40 * FRAME_BYTES, 5 * FRAME_BYTES);
        assert!(!frames.try_reserve(61, 0) && frames.try_reserve(10, 0));
        frames
            .allocate_contiguous(70, 0, FramePurpose::Heap)
            .unwrap();
        assert_eq!(
            (0..)
                .take_while(|_| frames.allocate_movable(0).is_ok())
                .count(),
            15
        );
        assert_eq!(
            (0..)
                .take_while(|_| frames.allocate(FramePurpose::Heap).is_ok())
                .count(),
            5
        );
        assert!((0..10).all(|_| frames.allocate_reserved(0).is_some()));
    }

    #[test]
    fn movable_frames_prefer_the_local_node_and_stay_on_it() {
        let mut frames = frames(256);
        let half = 128 * FRAME_BYTES;
        let mut topology = NumaTopology::default();
        for (node, range) in [(5, 0..half), (6, half..2 * half)] {
            topology.ranges.push((range, node)).unwrap();
            topology.cores.push((node + 10, node)).unwrap();
        }
        frames.set_topology(topology, [(0, 15), (1, 16)].into_iter());
        assert_eq!(frames.allocate_movable(1), Ok(2 * half - FRAME_BYTES));
        assert!((0..128).all(|_| frames.allocate_movable(0).unwrap() < half));
        assert_eq!(frames.allocate_above(0), None);
        assert!(frames.allocate_movable(0).unwrap() >= half);
        let view = frames.numa_view();
        assert_eq!((view.local_pages, view.remote_pages), (129, 1));
        assert_eq!(view.unused_bytes[..2], [0, 126 * FRAME_BYTES]);
    }

    #[test]
    fn a_run_is_aligned_and_skips_allocated_frames() {
        let mut frames = frames(2048);
        frames.take_range(513 * FRAME_BYTES, 514 * FRAME_BYTES, FramePurpose::Image);
        let big = frames
            .allocate_contiguous(512, 2 << 20, FramePurpose::Heap)
            .unwrap();
        let next = frames
            .allocate_contiguous(512, 2 << 20, FramePurpose::Heap)
            .unwrap();
        assert_eq!((big, next), (0, 4 << 20));
    }

    #[test]
    fn no_frame_is_given_twice_and_every_byte_is_accounted_for() {
        let mut frames = frames(1000);
        let mut prng = Prng::new(7);
        let mut held: Vec<(u64, u64)> = Vec::new();
        for _ in 0..5_000 {
            if prng.one_in(2) && !held.is_empty() {
                let (address, count) = held.swap_remove(prng.below(held.len() as u64) as usize);
                frames.free(address, count, FramePurpose::Dma);
                continue;
            }
            let count = 1 + prng.below(16);
            let Ok(address) = frames.allocate_contiguous(count, 0, FramePurpose::Dma) else {
                continue;
            };
            let is_overlap = held.iter().any(|&(other, length)| {
                address < other + length * FRAME_BYTES && other < address + count * FRAME_BYTES
            });
            assert!(!is_overlap);
            held.push((address, count));
            let sum: u64 = held.iter().map(|(_, count)| count * FRAME_BYTES).sum();
            assert_eq!(frames.allocated_bytes(FramePurpose::Dma), sum);
            assert_eq!(frames.total_bytes(), 1000 * FRAME_BYTES);
        }
    }
}
