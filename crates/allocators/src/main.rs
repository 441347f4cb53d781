//! Replays the given `heap-debug=trace` files against every allocator.

extern crate alloc;

#[allow(dead_code, reason = "the kernel uses the rest")]
#[path = "../../platform/src/memory/allocators/mod.rs"]
mod allocators;

use allocators::buddy::BuddyAllocator;
use allocators::region::{Region, STRATEGIES};
use allocators::trace::AllocationTrace;
use buddy_system_allocator::FrameAllocator;
use std::alloc::{GlobalAlloc, Layout};
use std::ptr::NonNull;
use std::time::Instant;
use talc::base::{Talc, binning::DefaultBinning};
use talc::source::Manual;

const REGION_BYTES: usize = 64 << 20;
const FRAME_BYTES: usize = 4096;
/// The frame numbers of a 256 MiB machine. Frame 0 is excluded because address 0 means "no block".
const FRAMES: std::ops::Range<usize> = 1..65_536;

macro_rules! peer {
    ($kind:ty, |$it:ident, $block:ident, $layout:ident| $allocate:expr, $free:expr) => {
        impl Region for $kind {
            #[allow(unused_unsafe, reason = "some allocate safely")]
            fn allocate(&mut self, $layout: Layout) -> Option<usize> {
                let $it = self;
                // SAFETY: a trace contains no zero-sized layouts.
                unsafe { $allocate }.map(|block| block.as_ptr() as usize)
            }

            /// # Safety
            ///
            /// See the trait.
            unsafe fn free(&mut self, address: usize, $layout: Layout) {
                // SAFETY: the caller upholds the safety contract of `free`.
                unsafe {
                    let $it = self;
                    let $block = NonNull::new_unchecked(address as *mut u8);
                    $free
                }
            }
        }
    };
}

peer!(
    linked_list_allocator::Heap,
    |it, block, layout| it.allocate_first_fit(layout).ok(),
    it.deallocate(block, layout)
);
peer!(Talc<Manual, DefaultBinning>, |it, block, layout| it.allocate(layout), it.deallocate(block.as_ptr(), layout));
peer!(
    buddy_system_allocator::Heap<32>,
    |it, block, layout| it.alloc(layout).ok(),
    it.dealloc(block, layout)
);
peer!(
    mimalloc::MiMalloc,
    |it, block, layout| NonNull::new(it.alloc(layout)),
    it.dealloc(block.as_ptr(), layout)
);

/// Allocates in whole frames, so that allocators can be compared with the kernel's buddy frame allocator.
struct InFrames<A>(A);

impl Region for InFrames<BuddyAllocator<'_>> {
    fn allocate(&mut self, layout: Layout) -> Option<usize> {
        let count = layout.size().div_ceil(FRAME_BYTES);
        let first = self.0.first_free_block(count)?;
        self.0.mark(first..first + count, false);
        Some(first * FRAME_BYTES)
    }

    /// # Safety
    ///
    /// See the trait.
    unsafe fn free(&mut self, address: usize, layout: Layout) {
        let first = address / FRAME_BYTES;
        self.0
            .mark(first..first + layout.size().div_ceil(FRAME_BYTES), true);
    }
}

impl Region for InFrames<FrameAllocator> {
    fn allocate(&mut self, layout: Layout) -> Option<usize> {
        Some(self.0.alloc(layout.size().div_ceil(FRAME_BYTES))? * FRAME_BYTES)
    }

    /// # Safety
    ///
    /// See the trait.
    unsafe fn free(&mut self, address: usize, layout: Layout) {
        self.0
            .dealloc(address / FRAME_BYTES, layout.size().div_ceil(FRAME_BYTES));
    }
}

fn main() -> std::io::Result<()> {
    let mut memory = vec![1; REGION_BYTES / 8];
    let begun = Instant::now();
    for file in std::env::args().skip(1) {
        let bytes = std::fs::read(&file)?;
        let trace =
            AllocationTrace::new(bytes.as_chunks().0.iter().copied().map(u64::from_le_bytes));

        println!(
            "\n{file}: {} calls, at most {} KiB in use",
            trace.recorded,
            trace.peak_bytes >> 10
        );
        println!(
            "{:24}{:>10}{:>10}{:>10}",
            "allocator", "median ns", "worst ns", "waste KiB"
        );

        let show = |name: &str, region: &mut dyn Region| {
            let Some(cost) = trace.measure_cost(region, || begun.elapsed().as_nanos() as u64)
            else {
                return println!("{name:24} the trace does not fit");
            };
            let median = cost.median_ps as f64 / 1000.0;
            let waste = (cost.touched_bytes - trace.peak_bytes) >> 10;
            println!("{name:24}{median:10.1}{:10}{waste:10}", cost.worst_ns);
        };

        for strategy in STRATEGIES {
            show(strategy.name, &mut *(strategy.manage)(&mut memory));
        }

        let start = memory.as_mut_ptr().cast::<u8>();
        // SAFETY: only one allocator uses the memory at a time.
        unsafe {
            show(
                "linked_list_allocator",
                &mut linked_list_allocator::Heap::new(start, REGION_BYTES),
            );
            let mut talc = Talc::<_, DefaultBinning>::new(Manual);
            talc.claim(start, REGION_BYTES);
            show("talc", &mut talc);
            let mut buddy = buddy_system_allocator::Heap::<32>::new();
            buddy.init(start as usize, REGION_BYTES);
            show("buddy_system_allocator", &mut buddy);
        }

        show("mimalloc", &mut mimalloc::MiMalloc);

        let mut tables = [0; BuddyAllocator::words_for(FRAMES.end)];
        let mut ours = BuddyAllocator::new(&mut tables);
        let mut peer = FrameAllocator::new();
        ours.mark(FRAMES, true);
        peer.insert(FRAMES);
        show("buddy, in frames", &mut InFrames(ours));
        show("FrameAllocator", &mut InFrames(peer));
    }

    Ok(())
}
