//! The frame allocator: a bitmap of 4 KiB frames, with usage by purpose.
//!
//! Invariant: a clear bit is a free or reserved frame. Frames outside of usable memory are always set.

use super::MemoryError;

pub const FRAME_BYTES: u64 = 4096;

/// The purpose of an allocation; `mem` shows the total of each.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Purpose {
    Image,
    PageTables,
    Heap,
    Stacks,
    Dma,
    Programs,
    Other,
}

const PURPOSES: usize = 7;

/// The bitmap is in memory provided by the caller.
#[derive(Debug)]
pub struct Frames {
    /// A set bit means allocated or not usable.
    words: &'static mut [u64],
    /// The word where the last search ended.
    hint: usize,
    free: u64,
    taken: [u64; PURPOSES],
    refused: u64,
}

impl Frames {
    /// The size of the bitmap for memory up to `end`.
    pub const fn words_for(end: u64) -> usize {
        end.div_ceil(FRAME_BYTES).div_ceil(64) as usize
    }

    /// Starts with all frames allocated; `add` frees usable ones.
    pub fn new(words: &'static mut [u64]) -> Self {
        words.fill(u64::MAX);
        Self {
            words,
            hint: 0,
            free: 0,
            taken: [0; PURPOSES],
            refused: 0,
        }
    }

    /// Frees the whole frames in `start..end` that are not known yet.
    pub fn add(&mut self, start: u64, end: u64) {
        let last = (end / FRAME_BYTES).min(self.words.len() as u64 * 64);
        for (word, mask) in parts(start.div_ceil(FRAME_BYTES), last) {
            self.free += u64::from((self.words[word] & mask).count_ones());
            self.words[word] &= !mask;
        }
    }

    /// Allocates all free frames that overlap `start..end`.
    pub fn take_range(&mut self, start: u64, end: u64, purpose: Purpose) {
        self.take(start / FRAME_BYTES, end.div_ceil(FRAME_BYTES), purpose);
    }

    /// Removes frames that are not usable after all: a memory map may list a range twice.
    pub fn remove(&mut self, start: u64, end: u64) {
        self.set(start / FRAME_BYTES, end.div_ceil(FRAME_BYTES));
    }

    fn take(&mut self, first: u64, last: u64, purpose: Purpose) {
        self.taken[purpose as usize] += self.set(first, last);
    }

    /// Sets the bits of these frames, as far as there are such; returns how many were free.
    fn set(&mut self, first: u64, last: u64) -> u64 {
        let free_before = self.free;
        for (word, mask) in parts(first, last.min(self.words.len() as u64 * 64)) {
            self.free -= u64::from((!self.words[word] & mask).count_ones());
            self.words[word] |= mask;
        }
        free_before - self.free
    }

    /// Allocates a frame; returns its address.
    pub fn allocate(&mut self, purpose: Purpose) -> Result<u64, MemoryError> {
        let count = self.words.len();
        let found = (0..count)
            .map(|offset| (self.hint + offset) % count)
            .find(|&word| self.words[word] != u64::MAX);
        let Some(word) = found.filter(|_| self.free > 0) else {
            self.refused += 1;
            return Err(MemoryError::NoFrames {
                wanted_bytes: FRAME_BYTES,
            });
        };
        self.hint = word;
        let frame = word as u64 * 64 + u64::from(self.words[word].trailing_ones());
        self.take(frame, frame + 1, purpose);
        Ok(frame * FRAME_BYTES)
    }

    /// Allocates `count` contiguous frames, aligned to `align` bytes.
    pub fn allocate_run(
        &mut self,
        count: u64,
        align: u64,
        purpose: Purpose,
    ) -> Result<u64, MemoryError> {
        let step = align.max(FRAME_BYTES) / FRAME_BYTES;
        let end = self.words.len() as u64 * 64;
        let mut start = 0;
        while start + count <= end && count <= self.free {
            if self.words[start as usize / 64] == u64::MAX {
                start = ((start / 64 + 1) * 64).next_multiple_of(step);
                continue;
            }
            match self.last_taken(start, start + count) {
                None => {
                    self.take(start, start + count, purpose);
                    return Ok(start * FRAME_BYTES);
                }
                Some(obstacle) => start = (obstacle + 1).next_multiple_of(step),
            }
        }
        self.refused += 1;
        Err(MemoryError::NoFrames {
            wanted_bytes: count * FRAME_BYTES,
        })
    }

    /// Sets frames aside without choosing them; says whether so many were free.
    pub const fn maybe_reserve(&mut self, count: u64, purpose: Purpose) -> bool {
        let fits = count <= self.free;
        if fits {
            self.free -= count;
            self.taken[purpose as usize] += count;
        }
        fits
    }

    pub const fn unreserve(&mut self, count: u64, purpose: Purpose) {
        self.free += count;
        self.taken[purpose as usize] -= count;
    }

    fn last_taken(&self, first: u64, last: u64) -> Option<u64> {
        parts(first, last).rev().find_map(|(word, mask)| {
            let taken = self.words[word] & mask;
            let bit = taken.checked_ilog2()?;
            Some(word as u64 * 64 + u64::from(bit))
        })
    }

    fn is_taken(&self, frame: u64) -> bool {
        self.words[frame as usize / 64] & 1 << (frame % 64) != 0
    }

    /// Frees frames that were allocated for `purpose`.
    pub fn free(&mut self, address: u64, count: u64, purpose: Purpose) {
        let first = address / FRAME_BYTES;
        for frame in first..first + count {
            crate::invariant!(self.is_taken(frame), "frame {frame:#x} is freed twice");
            self.words[frame as usize / 64] &= !(1 << (frame % 64));
        }
        self.free += count;
        self.taken[purpose as usize] -= count;
    }

    pub const fn free_bytes(&self) -> u64 {
        self.free * FRAME_BYTES
    }

    pub const fn taken_bytes(&self, purpose: Purpose) -> u64 {
        self.taken[purpose as usize] * FRAME_BYTES
    }

    /// The total memory of the allocator.
    pub fn total_bytes(&self) -> u64 {
        (self.free + self.taken.iter().sum::<u64>()) * FRAME_BYTES
    }

    pub const fn refused(&self) -> u64 {
        self.refused
    }
}

/// The words that frames from `first` up to `last` are in, each with the mask of these frames.
fn parts(first: u64, last: u64) -> impl DoubleEndedIterator<Item = (usize, u64)> {
    (first / 64..last.div_ceil(64).max(first / 64)).map(move |word| {
        let (start, end) = (first.max(word * 64), last.min(word * 64 + 64));
        (word as usize, mask(start % 64, end.saturating_sub(start)))
    })
}

/// `count` ones, starting at `bit`.
const fn mask(bit: u64, count: u64) -> u64 {
    if count >= 64 {
        u64::MAX
    } else {
        ((1 << count) - 1) << bit
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::prng::Prng;

    fn frames(count: u64) -> Frames {
        let words = vec![0; Frames::words_for(count * FRAME_BYTES)];
        let mut frames = Frames::new(words.leak());
        frames.add(0, count * FRAME_BYTES);
        frames
    }

    #[test]
    fn parts_of_a_frame_are_not_usable() {
        let mut frames = Frames::new(vec![0; 4].leak());
        frames.add(100, 3 * FRAME_BYTES + 100);
        assert_eq!(frames.free_bytes(), 2 * FRAME_BYTES);
    }

    #[test]
    fn memory_that_is_out_is_said_and_counted() {
        let mut frames = frames(2);
        assert_eq!(frames.allocate(Purpose::Heap), Ok(0));
        assert_eq!(frames.allocate(Purpose::Heap), Ok(FRAME_BYTES));
        assert!(frames.allocate(Purpose::Heap).is_err());
        assert!(frames.allocate_run(1, 0, Purpose::Dma).is_err());
        assert_eq!((frames.refused(), frames.free_bytes()), (2, 0));
    }

    #[test]
    fn a_run_is_aligned_and_steps_over_what_is_taken() {
        let mut frames = frames(2048);
        frames.take_range(513 * FRAME_BYTES, 514 * FRAME_BYTES, Purpose::Image);
        let big = frames.allocate_run(512, 2 << 20, Purpose::Heap).unwrap();
        let next = frames.allocate_run(512, 2 << 20, Purpose::Heap).unwrap();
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
                frames.free(address, count, Purpose::Dma);
                continue;
            }
            let count = 1 + prng.below(16);
            let Ok(address) = frames.allocate_run(count, 0, Purpose::Dma) else {
                continue;
            };
            let is_overlap = held.iter().any(|&(other, length)| {
                address < other + length * FRAME_BYTES && other < address + count * FRAME_BYTES
            });
            assert!(!is_overlap);
            held.push((address, count));
            let sum: u64 = held.iter().map(|(_, count)| count * FRAME_BYTES).sum();
            assert_eq!(frames.taken_bytes(Purpose::Dma), sum);
            assert_eq!(frames.total_bytes(), 1000 * FRAME_BYTES);
        }
    }
}
