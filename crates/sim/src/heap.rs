//! Simulated heaps: the host's allocator, with accounting and a limit for each owner.
//!
//! An allocation over the limit fails as it does on a real machine: `try_reserve` returns an error, and any other
//! allocation aborts the process.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::ptr;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

const UNLIMITED: usize = usize::MAX;

thread_local! {
    static CURRENT: Cell<Option<Heap>> = const { Cell::new(None) };
}

/// A handle to one heap. Its counters are never freed, because blocks may outlive their owner.
#[derive(Clone, Copy)]
pub struct Heap(&'static Counters);

struct Counters {
    used_bytes: AtomicUsize,
    peak_bytes: AtomicUsize,
    limit_bytes: AtomicUsize,
}

impl Default for Heap {
    fn default() -> Self {
        Self(Box::leak(Box::new(Counters {
            used_bytes: AtomicUsize::new(0),
            peak_bytes: AtomicUsize::new(0),
            limit_bytes: AtomicUsize::new(UNLIMITED),
        })))
    }
}

impl Heap {
    /// Runs `body` and charges its allocations to this heap until they are freed.
    pub fn charge<R>(self, body: impl FnOnce() -> R) -> R {
        with_current(Some(self), body)
    }

    pub fn used_bytes(self) -> usize {
        self.0.used_bytes.load(Relaxed)
    }

    /// Returns the highest use since the last call.
    pub fn take_peak_bytes(self) -> usize {
        self.0.peak_bytes.swap(self.used_bytes(), Relaxed)
    }

    /// Returns `None` if there is no limit.
    pub fn free_bytes(self) -> Option<usize> {
        let limit = self.0.limit_bytes.load(Relaxed);
        (limit != UNLIMITED).then(|| limit.saturating_sub(self.used_bytes()))
    }

    /// Sets the limit to `bytes` above the current use.
    pub fn set_free_bytes(self, bytes: usize) {
        self.0.limit_bytes.store(self.used_bytes() + bytes, Relaxed);
    }

    fn maybe_take(self, bytes: usize) -> bool {
        // A panic must be able to print its message.
        if self.free_bytes().is_some_and(|free| bytes > free) && !std::thread::panicking() {
            return false;
        }
        let used = self.0.used_bytes.fetch_add(bytes, Relaxed) + bytes;
        self.0.peak_bytes.fetch_max(used, Relaxed);
        true
    }
}

/// Runs `body` without charging any heap. Simulated devices use it for memory that real ones have themselves.
pub(crate) fn uncharged<R>(body: impl FnOnce() -> R) -> R {
    with_current(None, body)
}

fn with_current<R>(heap: Option<Heap>, body: impl FnOnce() -> R) -> R {
    struct Restore(Option<Heap>);

    impl Drop for Restore {
        fn drop(&mut self) {
            CURRENT.set(self.0);
        }
    }

    let _restore = Restore(CURRENT.replace(heap));
    body()
}

/// Stores the owner after each block. Like the kernel's allocator, it never grows a block in place.
struct Allocator;

#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

fn with_trailer(layout: Layout) -> Option<Layout> {
    Layout::from_size_align(layout.size() + size_of::<Option<Heap>>(), layout.align()).ok()
}

fn allocate(layout: Layout, is_zeroed: bool) -> Option<*mut u8> {
    let (owner, whole) = (CURRENT.get(), with_trailer(layout)?);
    // SAFETY: `whole` is not empty, and includes the trailer at `layout.size()`.
    unsafe {
        let block = match is_zeroed {
            true => System.alloc_zeroed(whole),
            false => System.alloc(whole),
        };
        if block.is_null() {
            return None;
        }
        if owner.is_some_and(|heap| !heap.maybe_take(layout.size())) {
            System.dealloc(block, whole);
            return None;
        }
        let trailer = block.add(layout.size()).cast::<Option<Heap>>();
        trailer.write_unaligned(owner);
        Some(block)
    }
}

// SAFETY: every block comes from `System`, with the requested alignment and at least the requested size.
unsafe impl GlobalAlloc for Allocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        allocate(layout, false).unwrap_or(ptr::null_mut())
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        allocate(layout, true).unwrap_or(ptr::null_mut())
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: `allocate` returned `block` for this layout, so the larger layout is valid and the trailer is set.
        unsafe {
            let trailer = block.add(layout.size()).cast::<Option<Heap>>();
            if let Some(heap) = trailer.read_unaligned() {
                heap.0.used_bytes.fetch_sub(layout.size(), Relaxed);
            }
            System.dealloc(block, with_trailer(layout).unwrap_unchecked());
        }
    }
}
