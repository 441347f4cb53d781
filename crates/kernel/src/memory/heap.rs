//! The kernel heap: a list for the boot's large tables, bins for all else.
//!
//! The list is searched from its beginning, which is quick only as long as it is short. In the other part, blocks are
//! found by their size, however many there are. Free neighbours merge there, so what a burst of small blocks has used
//! serves large ones afterwards.

use super::heap_samples::{on_allocated, on_freed, set_heap};
use crate::base::metric::{Counter, Gauge};
use crate::base::sync::IrqLock;
use core::alloc::{GlobalAlloc, Layout};
use core::ptr::{NonNull, null_mut};
use linked_list_allocator::Heap;
use talc::base::Talc;
use talc::base::binning::DefaultBinning;
use talc::source::Manual;

const SMALL_BYTES_MAX: usize = 32 * 1024;
/// Less than the large tables of the boot take, so that little of it stays unused.
const LIST_BYTES_MAX: u64 = 4 << 20;

struct Parts {
    list: Heap,
    /// Their memory lies behind that of the list.
    bins: Talc<Manual, DefaultBinning>,
}

struct KernelHeap {
    bytes: Gauge,
    heap: IrqLock<Parts>,
    used: Gauge,
    refused: Counter,
}

#[global_allocator]
static HEAP: KernelHeap = KernelHeap {
    bytes: Gauge::new(),
    heap: IrqLock::new(Parts {
        list: Heap::empty(),
        bins: Talc::new(Manual),
    }),
    used: Gauge::new(),
    refused: Counter::new(),
};

/// Sets the memory of the heap, once.
pub(super) fn start(start: u64, bytes: u64) {
    set_heap(bytes);
    HEAP.bytes.rise(bytes);
    let listed = LIST_BYTES_MAX.min(bytes / 4);
    // SAFETY: the area was mapped for the heap alone and stays so, and the parts do not overlap.
    let claimed = HEAP.heap.with(|parts| unsafe {
        parts.list.init(start as *mut u8, listed as usize);
        parts
            .bins
            .claim((start + listed) as *mut u8, (bytes - listed) as usize)
    });
    crate::invariant!(claimed.is_some(), "the heap is too small");
}

pub fn free_bytes() -> u64 {
    HEAP.bytes.get().saturating_sub(HEAP.used.get())
}

/// Bytes in use, their maximum, and refused allocations.
pub(super) fn usage() -> (u64, u64, u64) {
    (HEAP.used.get(), HEAP.used.high_water(), HEAP.refused.get())
}

// SAFETY: both parts hand out each byte once; its address says which part a block is from, and the lock keeps calls apart.
unsafe impl GlobalAlloc for KernelHeap {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let place = self.heap.with(|parts| {
            let is_large = layout.size() > SMALL_BYTES_MAX;
            let listed = is_large.then(|| parts.list.allocate_first_fit(layout).ok());
            // SAFETY: by contract, the layout is not empty.
            listed
                .flatten()
                .or_else(|| unsafe { parts.bins.allocate(layout) })
        });
        match place {
            Some(place) => {
                self.used.rise(layout.size() as u64);
                on_allocated(place.as_ptr() as u64, layout.size() as u64);
                place.as_ptr()
            }
            None => {
                self.refused.increment();
                null_mut()
            }
        }
    }

    unsafe fn dealloc(&self, place: *mut u8, layout: Layout) {
        let Some(place) = NonNull::new(place) else {
            return;
        };
        on_freed(place.as_ptr() as u64);
        self.heap.with(|parts| {
            if place.as_ptr() >= parts.list.top() {
                // SAFETY: by contract, `place` came from `alloc` with this layout, and it lies in this part.
                unsafe { parts.bins.deallocate(place.as_ptr(), layout) }
            } else {
                // SAFETY: as above.
                unsafe { parts.list.deallocate(place, layout) }
            }
        });
        self.used.fall(layout.size() as u64);
    }
}
