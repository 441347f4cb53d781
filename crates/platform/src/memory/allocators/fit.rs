//! Blocks of any size, found by TLSF, best fit or first fit.
//!
//! Free blocks are in two-level segregated lists (Masmano et al., ECRTS 2004). Used blocks have no header: a bitmap
//! marks the edges of the free ones. So only free memory is ever read, and the managed range may have unmapped holes.
//!
//! Invariant: no two free blocks touch.

use core::alloc::Layout;

const BINS_PER_LEVEL: usize = 32;
const LEVELS: usize = 29;
const NONE: u32 = u32::MAX;
/// The number of blocks that TLSF tries before it skips to a block that is certain to fit.
const TRIES: usize = 3;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FitPolicy {
    /// Finds a good fit in constant time.
    Tlsf,
    /// Chooses the smallest block that fits.
    Best,
    /// Chooses the block with the lowest address that fits.
    First,
}

/// The header in the first unit of a free block. The block's last unit holds a copy of the `units` field.
#[derive(Clone, Copy)]
struct Node {
    previous: u32,
    next: u32,
    units: u32,
    bin: u32,
}

/// An allocator for blocks of any size. Sizes are rounded up to `UNIT` bytes, a power of two of at least 16.
pub struct FitAllocator<'a, const UNIT: usize> {
    /// The address of unit 0. That unit is never free, so every block has a unit before it.
    base: usize,
    edges: &'a mut [u64],
    levels: u32,
    bins: [u32; LEVELS],
    heads: [u32; LEVELS * BINS_PER_LEVEL],
    free_units: usize,
}

const fn bin_of(units: u32) -> usize {
    let shift = (units | BINS_PER_LEVEL as u32).ilog2() - BINS_PER_LEVEL.ilog2();
    shift as usize * BINS_PER_LEVEL + (units >> shift) as usize
}

impl<'a, const UNIT: usize> FitAllocator<'a, UNIT> {
    pub const fn words_for(bytes: usize) -> usize {
        (bytes / UNIT + 2).div_ceil(64)
    }

    /// Creates an empty allocator; `free` adds memory to it. `edges` must have the length that `words_for` returns.
    pub fn new(start: usize, edges: &'a mut [u64]) -> Self {
        edges.fill(0);
        Self {
            base: start - UNIT,
            edges,
            levels: 0,
            bins: [0; LEVELS],
            heads: [NONE; LEVELS * BINS_PER_LEVEL],
            free_units: 0,
        }
    }

    pub const fn free_bytes(&self) -> usize {
        self.free_units * UNIT
    }

    #[inline]
    pub fn allocate(&mut self, layout: Layout, search: FitPolicy) -> Option<usize> {
        // `units` and `slack` each fit in 31 bits, so their sum cannot overflow.
        let units = i32::try_from(layout.size().div_ceil(UNIT).max(1)).ok()? as u32;
        let slack = i32::try_from((layout.align() - 1) / UNIT).ok()? as u32;
        let block = match search {
            FitPolicy::Tlsf => self.find_good(units, slack),
            _ => self.find_min(units, slack, search),
        }?;
        let start = block + self.padding(block, slack);
        let end = block + self.remove(block);
        self.insert(block, start - block);
        self.insert(start + units, end - start - units);
        self.free_units -= units as usize;
        Some(self.base + start as usize * UNIT)
    }

    /// Frees a block, or adds new memory.
    ///
    /// # Safety
    ///
    /// The units of the range must be writable, not free yet, and used by nobody else until they are allocated.
    #[inline]
    pub unsafe fn free(&mut self, address: usize, bytes: usize) {
        let mut start = ((address - self.base) / UNIT) as u32;
        let mut end = start + bytes.div_ceil(UNIT).max(1) as u32;
        self.free_units += (end - start) as usize;
        if self.is_edge(start - 1) {
            start -= self.node(start - 1).units;
            self.remove(start);
        }
        if self.is_edge(end) {
            end += self.remove(end);
        }
        self.insert(start, end - start);
    }

    /// Returns the number of units from the start of `block` to its first aligned address.
    fn padding(&self, block: u32, slack: u32) -> u32 {
        (self.base / UNIT + block as usize).wrapping_neg() as u32 & slack
    }

    #[inline]
    fn find_good(&mut self, units: u32, slack: u32) -> Option<u32> {
        let mut bin = bin_of(units);
        // Every block in a bin above the bin for the padded size is large enough.
        for tried in 1..=TRIES + 2 {
            bin = self.next_bin(bin)?;
            let block = self.heads[bin];
            if self.padding(block, slack) + units <= self.node(block).units {
                return Some(block);
            }
            bin += 1;
            if tried == TRIES {
                bin = bin.max(bin_of(units + slack));
            }
        }
        None
    }

    fn find_min(&mut self, units: u32, slack: u32, search: FitPolicy) -> Option<u32> {
        let mut min = (NONE, NONE);
        let mut from = bin_of(units);
        while let Some(bin) = self.next_bin(from)
            && (search == FitPolicy::First || min.1 == NONE)
        {
            let mut block = self.heads[bin];
            while block != NONE {
                let node = *self.node(block);
                if self.padding(block, slack) + units <= node.units {
                    let size = if search == FitPolicy::Best {
                        node.units
                    } else {
                        0
                    };
                    min = min.min((size, block));
                }
                block = node.next;
            }
            from = bin + 1;
        }
        (min.1 != NONE).then_some(min.1)
    }

    /// The first non-empty bin at or after `from`.
    #[inline]
    fn next_bin(&self, from: usize) -> Option<usize> {
        let mut level = from / BINS_PER_LEVEL;
        let mut bins = self.bins[level] & u32::MAX << (from % BINS_PER_LEVEL);
        if bins == 0 {
            level = (self.levels & !1 << level).trailing_zeros() as usize;
            bins = *self.bins.get(level)?;
        }
        Some(level * BINS_PER_LEVEL + bins.trailing_zeros() as usize)
    }

    #[inline(always)]
    fn insert(&mut self, block: u32, units: u32) {
        if units == 0 {
            return;
        }
        let bin = bin_of(units);
        let next = core::mem::replace(&mut self.heads[bin], block);
        self.node(block + units - 1).units = units;
        *self.node(block) = Node {
            previous: NONE,
            next,
            units,
            bin: bin as u32,
        };
        if next == NONE {
            self.bins[bin / BINS_PER_LEVEL] |= 1 << (bin % BINS_PER_LEVEL);
            self.levels |= 1 << (bin / BINS_PER_LEVEL);
        } else {
            self.node(next).previous = block;
        }
        for edge in [block, block + units - 1] {
            self.edges[edge as usize / 64] |= 1 << (edge % 64);
        }
    }

    /// Removes a block from its free list, and returns its size.
    #[inline(always)]
    fn remove(&mut self, block: u32) -> u32 {
        let Node {
            previous,
            next,
            units,
            bin,
        } = *self.node(block);
        let level = bin as usize / BINS_PER_LEVEL;
        let bin = bin as usize;
        match previous {
            NONE => self.heads[bin] = next,
            _ => self.node(previous).next = next,
        }
        if next != NONE {
            self.node(next).previous = previous;
        } else if previous == NONE {
            self.bins[level] &= !(1 << (bin % BINS_PER_LEVEL));
            self.levels &= !(u32::from(self.bins[level] == 0) << level);
        }
        for edge in [block, block + units - 1] {
            self.edges[edge as usize / 64] &= !(1 << (edge % 64));
        }
        units
    }

    fn is_edge(&self, unit: u32) -> bool {
        self.edges[unit as usize / 64] >> (unit % 64) & 1 == 1
    }

    fn node(&mut self, unit: u32) -> &mut Node {
        // SAFETY: all callers pass units of free blocks. The allocator owns that memory, because it was passed to
        // `free`.
        unsafe { &mut *((self.base + unit as usize * UNIT) as *mut Node) }
    }
}
