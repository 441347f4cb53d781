//! The kernel heap: a cache for each core, slabs, and TLSF for large blocks.
//!
//! The heap starts empty and maps memory when it runs out. A share of the frames is reserved for it; frames beyond that
//! share are returned once they are free again.
//!
//! Invariant: a core's lock is taken before the shared one, and neither is held while pages are mapped.

pub(super) mod check;
mod extents;
pub(super) mod recording;

pub(super) use extents::{extent_bytes, mapped_bytes};

use super::allocators::fit::FitPolicy;
use super::allocators::slab::{BlockAllocator, CLASS_COUNT, SlabCache, Slabs};
use super::control::PoolView;
use super::heap_samples::{on_allocated, on_freed, set_heap_size};
use super::layout::{HEAP_BASE, HUGE_PAGE_BYTES};
use super::{MemoryError, cores, owner};
use crate::limits::HEAP_BYTES_MAX;
use core::alloc::{GlobalAlloc, Layout};
use core::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use rayos_base::late::LateInit;
use rayos_base::limits::CORES_MAX;
use rayos_base::memory_settings::{HeapDebug, MemorySettings};
use rayos_base::metric::Counter;
use rayos_base::sync::IrqLock;

/// The number of bytes kept free for the heap even after it has used up its guaranteed share, because some allocations
/// must not fail.
const LAST_RESERVE_BYTES: u64 = 2 << 20;
/// Memory that `free_bytes` leaves for devices and stacks.
const NON_HEAP_BYTES: u64 = 1 << 20;
/// The heap shrinks once this many extents' worth of memory has been freed.
const SHRINK_EXTENTS: usize = 4;

#[repr(align(64))]
struct Local {
    cache: SlabCache,
    /// The change in used bytes that has not been added to `Shared::used_bytes` yet.
    used_bytes: isize,
}

struct Shared {
    slabs: Slabs<'static>,
    used_bytes: isize,
    high_water_bytes: isize,
    /// The lowest number of free bytes since the heap last shrank.
    low_water_bytes: usize,
}

static LOCALS: [IrqLock<Local>; CORES_MAX] = [const {
    IrqLock::new(Local {
        cache: SlabCache::EMPTY,
        used_bytes: 0,
    })
}; CORES_MAX];
static SHARED: IrqLock<LateInit<Shared>> = IrqLock::new(LateInit::new());
static FREE_BYTES: AtomicU64 = AtomicU64::new(0);
static RESERVED_BYTES: AtomicU64 = AtomicU64::new(0);
static SHARE_BYTES: AtomicU64 = AtomicU64::new(0);
static HAS_SURPLUS: AtomicBool = AtomicBool::new(false);
static IS_DEBUGGED: AtomicBool = AtomicBool::new(false);
static REFUSED: Counter = Counter::new();

struct KernelHeap;

#[global_allocator]
static HEAP: KernelHeap = KernelHeap;

pub(super) fn start(total_bytes: u64, settings: &MemorySettings) -> Result<(), MemoryError> {
    // Address space also becomes fragmented, so the heap's address range is larger than physical memory.
    let span = (2 * total_bytes).clamp(256 << 20, HEAP_BYTES_MAX as u64) as usize;
    extents::start(span, total_bytes)?;
    let edges = owner::allocate_table(BlockAllocator::words_for(span))?;
    let slabs = Slabs::new(BlockAllocator::new(HEAP_BASE as usize, edges));
    SHARED.with(|shared| {
        shared.set(Shared {
            slabs,
            used_bytes: 0,
            high_water_bytes: 0,
            low_water_bytes: 0,
        })
    });
    let share = share_of(total_bytes, owner::free_bytes(), settings);
    SHARE_BYTES.store(share, Relaxed);
    set_heap_size(share);
    rayos_base::heap::set_free_bytes_fn(free_bytes);
    update_reserve();
    match settings.heap_debug {
        HeapDebug::Off => return Ok(()),
        HeapDebug::Check => check::start()?,
        HeapDebug::Trace => recording::start(total_bytes)?,
    }
    IS_DEBUGGED.store(true, Relaxed);
    Ok(())
}

/// Returns the bytes guaranteed to the heap. On small machines this depends on total rather than free memory, so that
/// the tables sized from it do not shrink when the kernel grows.
fn share_of(total: u64, free: u64, settings: &MemorySettings) -> u64 {
    const CLUSTER_NODE_BYTES: u64 = 30 << 20;
    const DEFAULT_BYTES_MAX: u64 = 1 << 30;
    let default_share = (free / 4).clamp(CLUSTER_NODE_BYTES.min(total / 3), DEFAULT_BYTES_MAX);
    let wanted = settings.heap_bytes.unwrap_or(default_share);
    wanted.min(free / 4 * 3).min(HEAP_BYTES_MAX as u64 / 2) / HUGE_PAGE_BYTES * HUGE_PAGE_BYTES
}

pub(super) fn share_bytes() -> u64 {
    SHARE_BYTES.load(Relaxed)
}

pub fn set_reserved_bytes(bytes: u64) {
    // Update only when the value crosses a MiB boundary, so that most calls take no lock.
    if RESERVED_BYTES.swap(bytes, Relaxed) >> 20 != bytes >> 20 {
        update_reserve();
    }
}

/// Reserves the frames that the heap may need, so that containers and virtual machines cannot take them.
fn update_reserve() {
    let margin = LAST_RESERVE_BYTES + RESERVED_BYTES.load(Relaxed) + extent_bytes() as u64;
    owner::with(|memory| memory.frames.set_heap_reserve(share_bytes(), margin));
}

/// Returns the number of bytes that can still be allocated, without taking a lock.
///
/// This includes free blocks and memory that can still be mapped, and excludes reservations.
pub fn free_bytes() -> u64 {
    let frames = owner::unused_bytes().saturating_sub(NON_HEAP_BYTES);
    let free = FREE_BYTES.load(Relaxed) + (frames & !(extent_bytes() as u64 - 1));
    free.saturating_sub(RESERVED_BYTES.load(Relaxed))
}

/// Whether `shrink` would release memory.
pub(super) fn has_surplus() -> bool {
    HAS_SURPLUS.load(Relaxed)
}

fn with_shared<R>(body: impl FnOnce(&mut Shared) -> R) -> Option<R> {
    SHARED.with(|shared| {
        let shared = shared.as_mut()?;
        let result = body(shared);
        let free = shared.slabs.blocks.free_bytes();
        FREE_BYTES.store(free as u64, Relaxed);
        shared.high_water_bytes = shared.high_water_bytes.max(shared.used_bytes);
        shared.low_water_bytes = shared.low_water_bytes.min(free);
        if free - shared.low_water_bytes >= SHRINK_EXTENTS * extent_bytes()
            && mapped_bytes() > share_bytes()
        {
            HAS_SURPLUS.store(true, Relaxed);
        }
        Some(result)
    })
}

impl Local {
    #[inline(never)]
    fn with_slabs<R>(
        &mut self,
        layout: Layout,
        body: impl FnOnce(&mut Slabs<'_>) -> R,
    ) -> Option<R> {
        with_shared(|shared| {
            shared.used_bytes += core::mem::take(&mut self.used_bytes);
            let result = body(&mut shared.slabs);
            // SAFETY: every cached object came from `shared.slabs`, the heap's only slab allocator.
            unsafe { self.cache.balance(&mut shared.slabs, layout) };
            result
        })
    }
}

/// Allocates a block, or returns 0 if out of memory. A thread that migrates during the call uses its previous core's
/// cache, which is protected by a lock.
#[inline]
fn allocate(layout: Layout) -> usize {
    let found = LOCALS[cores::index()].with(|local| {
        let cached = local.cache.take(layout);
        let address =
            cached.or_else(|| local.with_slabs(layout, |slabs| slabs.allocate(layout))?)?;
        local.used_bytes += layout.size() as isize;
        Some(address)
    });
    found.unwrap_or_else(|| grow(layout))
}

#[cold]
fn grow(layout: Layout) -> usize {
    let extent = extent_bytes();
    let padding = if layout.align() > extent {
        layout.align()
    } else {
        0
    };
    let bytes = (layout.size() + padding).next_multiple_of(extent);

    let mapped = extents::map(bytes).or_else(|| {
        // Unmapping the free extents may release enough frames for this allocation.
        if bytes as u64 > FREE_BYTES.load(Relaxed) + owner::unused_bytes() {
            return None;
        }
        unmap_free(usize::MAX);
        HAS_SURPLUS.store(true, Relaxed);
        extents::map(bytes)
    });

    let found = with_shared(|shared| {
        if let Some(start) = mapped {
            // SAFETY: the range was just mapped for the heap.
            unsafe { shared.slabs.blocks.free(start, bytes) };
        }
        // Fall back to best fit: TLSF may overlook an exact fit. Slabs are too small to need this.
        let slabs = &mut shared.slabs;
        let exact = |slabs: &mut Slabs<'_>| {
            mapped.and_then(|_| slabs.blocks.allocate(layout, FitPolicy::Best))
        };
        let address = slabs.allocate(layout).or_else(|| exact(slabs))?;
        shared.used_bytes += layout.size() as isize;
        Some(address)
    });

    found.flatten().unwrap_or_else(|| {
        REFUSED.increment();
        0
    })
}

/// # Safety
///
/// The block must come from `allocate` with this layout, and must not be used again.
#[inline]
unsafe fn free(address: usize, layout: Layout) {
    // SAFETY: guaranteed by the caller.
    LOCALS[cores::index()].with(|local| unsafe {
        if !local.cache.try_put(address, layout) {
            local.with_slabs(layout, |slabs| slabs.free(address, layout));
        }
        local.used_bytes -= layout.size() as isize;
    });
}

/// Unmaps up to `count_max` free extents, and returns how many it unmapped.
fn unmap_free(count_max: usize) -> usize {
    // Drain the caches: each cached object could pin an extent.
    for (local, index) in LOCALS
        .iter()
        .flat_map(|local| (0..CLASS_COUNT).map(move |index| (local, index)))
    {
        local.with(|local| {
            // SAFETY: every cached object came from `shared.slabs`, the heap's only slab allocator.
            with_shared(|shared| unsafe { local.cache.resize(&mut shared.slabs, index, 0) })
        });
    }
    let extent = Layout::from_size_align(extent_bytes(), extent_bytes()).ok();
    let take = || with_shared(|shared| shared.slabs.blocks.allocate(extent?, FitPolicy::Best))?;
    core::iter::from_fn(take)
        .take(count_max)
        .inspect(|start| extents::unmap(*start))
        .count()
}

/// Releases free extents. This function waits for all cores, so it runs as a background job.
pub(super) fn shrink() {
    const EXTENTS_PER_JOB: usize = 512;
    let is_done = unmap_free(EXTENTS_PER_JOB) < EXTENTS_PER_JOB;
    with_shared(|shared| shared.low_water_bytes = usize::MAX);
    HAS_SURPLUS.store(!is_done, Relaxed);
    extents::reuse_addresses();
}

/// Returns the bytes in use, the peak bytes in use, and the number of refused allocations.
pub(super) fn usage() -> (u64, u64, u64) {
    let local: isize = LOCALS
        .iter()
        .map(|local| local.with(|it| core::mem::take(&mut it.used_bytes)))
        .sum();
    let both = with_shared(|shared| {
        shared.used_bytes += local;
        (shared.used_bytes, shared.high_water_bytes)
    });
    let (used, high_water) = both.unwrap_or_default();
    (used as u64, high_water.max(used) as u64, REFUSED.get())
}

pub(super) fn pools() -> impl Iterator<Item = PoolView> {
    (0..CLASS_COUNT)
        .filter_map(|index| with_shared(|shared| PoolView::of("heap", &shared.slabs.pools[index])))
}

// SAFETY: slabs and blocks hand out each byte once, under locks; the debug mode is chosen before the first call.
unsafe impl GlobalAlloc for KernelHeap {
    #[inline(never)]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let address = if !IS_DEBUGGED.load(Relaxed) {
            allocate(layout)
        } else if check::is_enabled() {
            check::allocate(layout)
        } else {
            recording::record(allocate(layout), Some(layout))
        };
        if address != 0 {
            on_allocated(address as u64, layout.size() as u64);
        }
        address as *mut u8
    }

    #[inline(never)]
    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        on_freed(pointer as u64);
        // SAFETY: guaranteed by the contract of `GlobalAlloc`.
        unsafe {
            if !IS_DEBUGGED.load(Relaxed) {
                free(pointer as usize, layout)
            } else if check::is_enabled() {
                check::free(pointer as usize, layout)
            } else {
                free(recording::record(pointer as usize, None), layout)
            }
        }
    }
}
