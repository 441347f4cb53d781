//! Simulated heaps, which track and limit their use of the host's allocator.
//!
//! An allocation over the limit fails as it does on a real machine: `try_reserve` returns an error, and any other
//! allocation aborts the process.

use rayos_base::prng::Prng;
use rayos_platform::memory::guest::set_free_frames_fn;
use std::alloc::{GlobalAlloc, Layout, System};
use std::backtrace::Backtrace;
use std::cell::Cell;
use std::mem::DropGuard;
use std::ptr;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed};

/// A terabyte, for a machine whose guests never run.
const PLENTY_OF_FRAMES: usize = 1 << 28;
const UNLIMITED: usize = usize::MAX;

thread_local! {
    static CURRENT: Cell<Option<Heap>> = const { Cell::new(None) };
}

/// A handle to one heap. Its counters are never freed, because blocks may outlive their owner.
#[derive(Clone, Copy)]
pub struct Heap(&'static Counters);

#[derive(Default)]
struct Counters {
    used_bytes: AtomicUsize,
    peak_bytes: AtomicUsize,
    /// The allocations in the current or last call of `track_allocations`.
    allocations: AtomicU64,
    peak_allocations: AtomicU64,
    limit_bytes: AtomicUsize,
    reserved_bytes: AtomicU64,
    failure_one_in: AtomicU64,
    /// Seeds the choice of the next injected failure.
    queries: AtomicU64,
    has_run_out: AtomicBool,
    /// The machine's page frames that no virtual machine has reserved.
    free_frames: AtomicUsize,
}

impl Default for Heap {
    fn default() -> Self {
        rayos_base::heap::set_free_bytes_fn(|| {
            CURRENT
                .get()
                .and_then(Self::available_bytes)
                .unwrap_or(u64::MAX)
        });
        set_free_frames_fn(|| CURRENT.get().map(Self::free_frames));
        Self(Box::leak(Box::new(Counters {
            limit_bytes: AtomicUsize::new(UNLIMITED),
            free_frames: AtomicUsize::new(PLENTY_OF_FRAMES),
            ..Counters::default()
        })))
    }
}

impl Heap {
    /// Runs `body` and charges its allocations to this heap until they are freed.
    pub fn track_allocations<R>(self, body: impl FnOnce() -> R) -> R {
        self.0.allocations.store(0, Relaxed);
        let result = with_current(Some(self), body);

        let count = self.0.allocations.load(Relaxed);
        self.0.peak_allocations.fetch_max(count, Relaxed);
        result
    }

    pub fn used_bytes(self) -> usize {
        self.0.used_bytes.load(Relaxed)
    }

    /// Returns the highest use since the last call.
    pub fn take_peak_bytes(self) -> usize {
        self.0.peak_bytes.swap(self.used_bytes(), Relaxed)
    }

    /// Returns the most allocations that one tick has made since the last call. Unlike time, this measures the work of a
    /// tick in the same way on every host.
    pub fn take_peak_allocations(self) -> u64 {
        self.0.peak_allocations.swap(0, Relaxed)
    }

    /// The number of bytes left below the limit, or `None` if there is no limit.
    pub fn free_bytes(self) -> Option<usize> {
        let limit = self.0.limit_bytes.load(Relaxed);
        (limit != UNLIMITED).then(|| limit.saturating_sub(self.used_bytes()))
    }

    /// Sets the limit to `bytes` above the current use.
    pub fn set_free_bytes(self, bytes: usize) {
        self.0.limit_bytes.store(self.used_bytes() + bytes, Relaxed);
    }

    /// Makes the kernel's fallible allocations and admission checks fail with a probability of `1 / one_in`. A value of
    /// 0 disables this.
    pub fn inject_failures(self, one_in: u64) {
        self.0.failure_one_in.store(one_in, Relaxed);
    }

    pub(crate) const fn free_frames(self) -> &'static AtomicUsize {
        &self.0.free_frames
    }

    pub(crate) fn set_reserved_bytes(self, bytes: u64) {
        self.0.reserved_bytes.store(bytes, Relaxed);
    }

    /// The free memory as the kernel sees it; `None` if there is no limit.
    pub(crate) fn available_bytes(self) -> Option<u64> {
        let one_in = self.0.failure_one_in.load(Relaxed);
        if one_in > 0 && Prng::new(self.0.queries.fetch_add(1, Relaxed)).one_in(one_in) {
            return Some(0);
        }
        Some((self.free_bytes()? as u64).saturating_sub(self.0.reserved_bytes.load(Relaxed)))
    }

    fn maybe_take(self, bytes: usize) -> bool {
        // Ignore the limit during a panic, which needs memory to print its message.
        if self.free_bytes().is_some_and(|free| bytes > free) && !std::thread::panicking() {
            // Print the backtrace here: the standard library's report would need memory from this heap.
            if !self.0.has_run_out.swap(true, Relaxed) {
                uncharged(|| eprintln!("the heap has run out: {}", Backtrace::capture()));
            }
            return false;
        }
        let used = self.0.used_bytes.fetch_add(bytes, Relaxed) + bytes;
        self.0.peak_bytes.fetch_max(used, Relaxed);
        self.0.allocations.fetch_add(1, Relaxed);
        true
    }
}

/// Runs `body` without charging any heap. Simulated devices use this for memory that real hardware has on board.
pub(crate) fn uncharged<R>(body: impl FnOnce() -> R) -> R {
    with_current(None, body)
}

fn with_current<R>(heap: Option<Heap>, body: impl FnOnce() -> R) -> R {
    let _restore = DropGuard::new(CURRENT.replace(heap), |previous| CURRENT.set(previous));
    body()
}

/// An allocator that records each block's heap in a trailer after the block. Like the kernel's allocator, it never
/// grows a block in place.
struct Allocator;

#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

fn with_trailer(layout: Layout) -> Option<Layout> {
    Layout::from_size_align(layout.size() + size_of::<Option<Heap>>(), layout.align()).ok()
}

fn allocate(layout: Layout, is_zeroed: bool) -> Option<*mut u8> {
    let owner = CURRENT.get();
    let whole = with_trailer(layout)?;
    // SAFETY: `whole` is not empty, and includes the trailer at `layout.size()`.
    unsafe {
        let block = if is_zeroed {
            System.alloc_zeroed(whole)
        } else {
            System.alloc(whole)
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
