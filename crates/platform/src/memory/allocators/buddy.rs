//! A buddy allocator that never touches the memory that it manages.
//!
//! A bitmap marks the free units. A binary tree over its words records the largest free, aligned block below each node,
//! so blocks are found and merged in logarithmic time. The unused tail of a block stays free.

use core::ops::Range;

const WORD_ORDER: u32 = 6;
/// For each block order from 1 upwards, a mask of the bit positions in a word at which such a block can start.
const STARTS: [u64; WORD_ORDER as usize] = [
    0x5555_5555_5555_5555,
    0x1111_1111_1111_1111,
    0x0101_0101_0101_0101,
    0x0001_0001_0001_0001,
    0x0000_0001_0000_0001,
    1,
];

#[derive(Debug)]
pub struct BuddyAllocator<'a> {
    /// The bitmap, in which a set bit marks a free unit.
    words: &'a mut [u64],
    /// The tree. Each node holds one more than the order of the largest free block below it, or 0 if there is no free
    /// block. The root is at index 1. The second half of the slice holds the leaves, one per bitmap word.
    tree: &'a mut [u8],
}

impl<'a> BuddyAllocator<'a> {
    pub const fn words_for(units: usize) -> usize {
        units.div_ceil(4 * 64).next_power_of_two() * 5
    }

    /// Creates an allocator with no free units. `storage` must have the length that `words_for` returns.
    pub fn new(storage: &'a mut [u64]) -> Self {
        storage.fill(0);
        let (words, tree) = storage.split_at_mut(storage.len() / 5 * 4);
        // SAFETY: all values are valid for both types.
        let (_, tree, _) = unsafe { tree.align_to_mut() };
        Self { words, tree }
    }

    /// Marks units as free or used, ignoring those out of range; returns how many changed.
    #[inline]
    pub fn mark(&mut self, units: Range<usize>, is_free: bool) -> usize {
        let mut next = units.start;
        let end = units.end.min(self.words.len() * 64);
        let mut changed = 0;
        while next < end {
            let index = next / 64;
            let count = (end - next).min(64 - next % 64);
            let old = self.words[index];
            let mask = u64::MAX >> (64 - count) << (next % 64);
            let flipped = mask & if is_free { !old } else { old };
            changed += if flipped == mask {
                count
            } else {
                flipped.count_ones() as usize
            };
            self.words[index] ^= flipped;
            self.merge(index);
            next += count;
        }
        changed
    }

    fn merge(&mut self, index: usize) {
        let mut rank = blocks_of(self.words[index]).count() as u8;
        let mut node = self.words.len() + index;
        let mut whole = WORD_ORDER as u8 + 1;
        while node > 0 && self.tree[node] != rank {
            self.tree[node] = rank;
            let buddy = self.tree[node ^ 1];
            rank = rank.max(buddy) + u8::from(rank.min(buddy) == whole);
            node /= 2;
            whole += 1;
        }
    }

    /// Returns the start of the lowest free block that has at least `units` units. A block is aligned to its own size.
    #[inline]
    pub fn first_free_block(&self, units: usize) -> Option<usize> {
        let order = units.next_power_of_two().ilog2();
        if u32::from(self.tree[1]) <= order {
            return None;
        }
        let above_words = order.saturating_sub(WORD_ORDER);
        let mut node = 1;
        while node << above_words < self.words.len() {
            node = 2 * node + usize::from(u32::from(self.tree[2 * node]) <= order);
        }
        let index = (node << above_words) - self.words.len();
        let starts = blocks_of(self.words[index]).nth(order.min(WORD_ORDER) as usize)?;
        Some(index * 64 + starts.trailing_zeros() as usize)
    }

    /// The highest free unit before `end`.
    pub fn last_free_before(&self, end: usize) -> Option<usize> {
        let last = end.min(self.words.len() * 64).checked_sub(1)?;
        let below = self.words[last / 64] & u64::MAX >> (63 - last % 64);
        if let Some(bit) = below.checked_ilog2() {
            return Some(last / 64 * 64 + bit as usize);
        }
        // Climb to the nearest subtree on the left that has a free unit, then descend to its rightmost free unit.
        let mut node = self.words.len() + last / 64;
        while node > 1 && (node.is_multiple_of(2) || self.tree[node - 1] == 0) {
            node /= 2;
        }
        node = Some(node - 1).filter(|it| *it > 0)?;
        while node < self.words.len() {
            node = 2 * node + usize::from(self.tree[2 * node + 1] != 0);
        }
        let index = node - self.words.len();
        Some(index * 64 + self.words[index].checked_ilog2()? as usize)
    }

    /// Number of free units in the range; only whole bitmap words are counted.
    pub fn count_free_in(&self, units: Range<usize>) -> usize {
        let words = self
            .words
            .iter()
            .take(units.end / 64)
            .skip(units.start.div_ceil(64));
        words.map(|it| it.count_ones() as usize).sum()
    }

    /// Returns the start of the lowest run of `units` free units, regardless of alignment. This takes linear time.
    pub fn first_free_run(&self, units: usize) -> Option<usize> {
        let mut start = self.first_free_block(1)?;
        let mut next = start;
        while next - start < units {
            let rest = self.words.get(next / 64)? >> (next % 64);
            if rest & 1 == 1 {
                next += rest.trailing_ones() as usize;
            } else {
                next += (rest.trailing_zeros() as usize).min(64 - next % 64);
                start = next;
            }
        }
        Some(start)
    }

    /// The size of the largest free block.
    pub fn largest_free_units(&self) -> usize {
        1 << self.tree[1] >> 1
    }

    /// Returns the number of free blocks of size `units`. The size must be a power of two and at least 64.
    pub fn count_free_blocks(&self, units: usize) -> usize {
        let first = self.words.len() * 64 / units;
        let nodes = self.tree[first..2 * first].iter();
        nodes
            .filter(|rank| u32::from(**rank) > units.ilog2())
            .count()
    }
}

/// Yields one mask for each block order, starting at order 0. A mask marks the positions in the word at which free
/// blocks of that order start. Stops at the first order that has no free block.
#[inline]
fn blocks_of(mut starts: u64) -> impl Iterator<Item = u64> {
    (0..WORD_ORDER as usize + 1).map_while(move |order| {
        if let Some(half) = order.checked_sub(1) {
            starts &= starts >> (1 << half) & STARTS[half];
        }
        (starts != 0).then_some(starts)
    })
}
