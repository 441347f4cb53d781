//! Memory regions, each managed by a selectable allocation strategy.

use super::buddy::BuddyAllocator;
use super::fit::{FitAllocator, FitPolicy};
use super::slab::{BlockAllocator, SlabCache, Slabs};
use alloc::boxed::Box;
use core::alloc::Layout;

const UNIT: usize = 16;
/// Alignment of a region's first block.
const ALIGN: usize = 4096;

pub trait Region {
    fn allocate(&mut self, layout: Layout) -> Option<usize>;

    /// # Safety
    ///
    /// The block must come from `allocate` with this layout, and must not be used again.
    unsafe fn free(&mut self, address: usize, layout: Layout);
}

pub struct AllocatorStrategy {
    pub name: &'static str,
    pub time: &'static str,
    pub used_for: &'static str,
    /// Creates a region that manages the given memory, which must be at least 64 KiB. The region stores its tables at
    /// the start of that memory.
    pub manage: for<'a> fn(&'a mut [u64]) -> Box<dyn Region + 'a>,
}

pub const STRATEGIES: [AllocatorStrategy; 6] = [
    AllocatorStrategy {
        name: "first-fit",
        time: "linear",
        used_for: "comparison",
        manage: |memory| Box::new((fit::<UNIT>(memory), FitPolicy::First)),
    },
    AllocatorStrategy {
        name: "best-fit",
        time: "linear",
        used_for: "shrinking the heap",
        manage: |memory| Box::new((fit::<UNIT>(memory), FitPolicy::Best)),
    },
    AllocatorStrategy {
        name: "tlsf",
        time: "constant",
        used_for: "heap blocks above 4 KiB",
        manage: |memory| Box::new((fit::<UNIT>(memory), FitPolicy::Tlsf)),
    },
    AllocatorStrategy {
        name: "buddy",
        time: "logarithmic",
        used_for: "frames",
        manage: |memory| {
            let (tables, start, bytes) =
                split(memory, |bytes| BuddyAllocator::words_for(bytes / UNIT));
            let mut buddy = BuddyAllocator::new(tables);
            buddy.mark(0..bytes / UNIT, true);
            Box::new((buddy, start))
        },
    },
    AllocatorStrategy {
        name: "slab",
        time: "constant",
        used_for: "heap objects up to 4 KiB, compressed pages",
        manage: |memory| Box::new(Slabs::new(fit(memory))),
    },
    AllocatorStrategy {
        name: "thread-local",
        time: "constant",
        used_for: "each core's cache of heap objects",
        manage: |memory| {
            let blocks: BlockAllocator<'_> = fit(memory);
            Box::new(Cached(SlabCache::EMPTY, Slabs::new(blocks)))
        },
    },
];

/// Splits `memory` into the allocator's tables and the whole pages after them. Returns the tables, and the address and
/// total size of the pages.
fn split(memory: &mut [u64], words_for: fn(usize) -> usize) -> (&mut [u64], usize, usize) {
    let (tables, rest) = memory.split_at_mut(words_for(size_of_val(memory)));
    let rest = rest.as_mut_ptr_range();
    let start = (rest.start as usize).next_multiple_of(ALIGN);
    let bytes = (rest.end as usize).saturating_sub(start) / ALIGN * ALIGN;
    assert!(bytes > 0, "the region is too small");
    (tables, start, bytes)
}

fn fit<const UNIT: usize>(memory: &mut [u64]) -> FitAllocator<'_, UNIT> {
    let (edges, start, bytes) = split(memory, FitAllocator::<UNIT>::words_for);
    let mut fit = FitAllocator::new(start, edges);
    // SAFETY: all of the memory stays borrowed as long as `fit` lives.
    unsafe { fit.free(start, bytes) };
    fit
}

impl Region for (FitAllocator<'_, UNIT>, FitPolicy) {
    fn allocate(&mut self, layout: Layout) -> Option<usize> {
        self.0.allocate(layout, self.1)
    }

    unsafe fn free(&mut self, address: usize, layout: Layout) {
        // SAFETY: guaranteed by the caller.
        unsafe { self.0.free(address, layout.size()) }
    }
}

impl Region for (BuddyAllocator<'_>, usize) {
    fn allocate(&mut self, layout: Layout) -> Option<usize> {
        let units = layout.size().div_ceil(UNIT);
        let first = self.0.first_free_block(units.max(layout.align() / UNIT));
        let first = first.filter(|_| layout.align() <= ALIGN)?;
        self.0.mark(first..first + units, false);
        Some(self.1 + first * UNIT)
    }

    unsafe fn free(&mut self, address: usize, layout: Layout) {
        let first = (address - self.1) / UNIT;
        self.0
            .mark(first..first + layout.size().div_ceil(UNIT), true);
    }
}

impl Region for Slabs<'_> {
    fn allocate(&mut self, layout: Layout) -> Option<usize> {
        Slabs::allocate(self, layout)
    }

    unsafe fn free(&mut self, address: usize, layout: Layout) {
        // SAFETY: guaranteed by the caller.
        unsafe { Slabs::free(self, address, layout) }
    }
}

struct Cached<'a>(SlabCache, Slabs<'a>);

impl Region for Cached<'_> {
    fn allocate(&mut self, layout: Layout) -> Option<usize> {
        self.0.take(layout).or_else(|| {
            let address = self.1.allocate(layout);
            // SAFETY: the cache is only used with these slabs.
            unsafe { self.0.balance(&mut self.1, layout) };
            address
        })
    }

    unsafe fn free(&mut self, address: usize, layout: Layout) {
        // SAFETY: guaranteed by the caller, and as above.
        unsafe {
            if !self.0.try_put(address, layout) {
                self.1.free(address, layout);
                self.0.balance(&mut self.1, layout);
            }
        }
    }
}
