//! The commands' interface to the heap and to program pages.

use super::allocators::slab::SlabPool;
use super::heap_samples::HeapCallStack;
use super::sweep::{SweepMode, SweepProgress};
use rayos_base::limits::{CORES_MAX, NUMA_RANGES_MAX};
use rayos_base::numa::NumaTopology;

/// The memory operations that commands use. An operation that needs a `heap-debug` mode returns `None` if that mode is
/// off.
pub struct MemoryControl {
    pub has_surplus: fn() -> bool,
    /// Shrinks the heap. This waits for other cores, so it must run as a job.
    pub shrink_heap: fn(),
    /// Sweeps one batch of the pages of compiled programs, starting at the given position. This waits for other cores,
    /// so it must run as a job.
    pub sweep: fn(SweepMode, u64) -> SweepProgress,
    pub set_compressing: fn(bool),
    pub fragmentation: fn() -> Fragmentation,
    pub numa: fn() -> Option<NumaView>,
    pub visit_pools: fn(&mut dyn FnMut(PoolView)),
    pub visit_sites: fn(&mut VisitSite<'_>) -> Option<()>,
    pub mark: fn() -> Option<()>,
    pub inject_errors: fn() -> Option<()>,
    /// The recording's physical address and number of events.
    pub recording: fn() -> Option<(u64, usize)>,
}

type VisitSite<'a> = dyn FnMut(&AllocationSite) + 'a;

#[cfg(not(target_os = "none"))]
pub const fn control() -> Result<&'static MemoryControl, &'static str> {
    Err("the simulator does not manage memory")
}

#[cfg(target_os = "none")]
pub const fn control() -> Result<&'static MemoryControl, &'static str> {
    use super::{compression, heap, owner, paging};
    Ok(&MemoryControl {
        has_surplus: heap::has_surplus,
        shrink_heap: heap::shrink,
        sweep: paging::sweep,
        set_compressing: paging::set_compressing,
        fragmentation: || owner::with(|it| it.frames.fragmentation()).unwrap_or_default(),
        numa: || owner::with(|it| it.frames.numa_view()),
        visit_pools: |visit| heap::pools().chain(compression::pools()).for_each(visit),
        visit_sites: |visit| heap::check::visit_sites(visit),
        mark: heap::check::start_generation,
        inject_errors: heap::check::inject_errors,
        recording: heap::recording::location,
    })
}

/// Fragmentation statistics for all unallocated frames, including reserved ones.
#[derive(Clone, Copy, Debug, Default)]
pub struct Fragmentation {
    pub unused_bytes: u64,
    /// Unused bytes outside free 2 MiB blocks.
    pub scattered_bytes: u64,
    pub largest_block_bytes: u64,
}

pub struct NumaView {
    pub topology: NumaTopology,
    /// The NUMA node of each core.
    pub nodes: [Option<u32>; CORES_MAX],
    pub unused_bytes: [u64; NUMA_RANGES_MAX],
    pub local_pages: u64,
    pub remote_pages: u64,
}

pub struct PoolView {
    pub owner: &'static str,
    pub object_bytes: usize,
    pub objects: usize,
    pub bytes: usize,
}

impl PoolView {
    pub(super) const fn of(owner: &'static str, pool: &SlabPool) -> Self {
        Self {
            owner,
            object_bytes: pool.class.object_bytes,
            objects: pool.used,
            bytes: pool.slabs * pool.class.slab_bytes,
        }
    }
}

#[derive(Clone, Copy)]
pub enum HeapError {
    Overrun,
    Underrun,
    DoubleFree,
    WriteAfterFree,
}

impl HeapError {
    pub const NAMES: [&str; 4] = ["overrun", "underrun", "double free", "write after free"];
}

/// A call stack that has allocated heap memory, with its statistics.
#[derive(Clone, Copy)]
pub struct AllocationSite {
    /// The stack frames, innermost first and padded with zeros.
    pub frames: HeapCallStack,
    /// Number of live blocks that were allocated since the last mark.
    pub blocks: u64,
    pub bytes: u64,
    /// The number of errors of each kind, indexed by `HeapError`.
    pub errors: [u32; 4],
}
