//! `heap-debug=check`: finds overruns, double frees, late writes and leaks.
//!
//! Each block has a header before it and a canary after it. A freed block is poisoned and quarantined for a while.
//!
//! Limits: `SITES` distinct call stacks (site 0 collects the overflow); `QUARANTINE` blocks.

use crate::memory::control::{AllocationSite, HeapError};
use crate::memory::owner::allocate_table;
use crate::memory::{MemoryError, heap_samples};
use core::alloc::{GlobalAlloc, Layout};
use core::hint::black_box;
use rayos_base::late::LateInit;
use rayos_base::sync::IrqLock;

const SITES: usize = 16 * 1024;
const PROBES: usize = 32;
const QUARANTINE: usize = 256;
/// The size of the largest block that is quarantined. Larger blocks are freed at once.
const QUARANTINED_BYTES_MAX: usize = 16 << 10;
const CANARY: [u8; 16] = [0xcb; 16];
const POISON: u8 = 0xdf;
const LIVE: u64 = 0x11fe_b10c_5afe_c0de;
const FREED: u64 = !LIVE;

/// Metadata stored immediately before each block.
#[derive(Clone, Copy)]
#[repr(C)]
struct Header {
    site: u32,
    mark: u32,
    state: u64,
}

struct Checker {
    sites: &'static mut [AllocationSite],
    /// The current generation. Only blocks that were allocated in this generation are counted.
    mark: u32,
    quarantine: [Option<(usize, Layout)>; QUARANTINE],
    oldest: usize,
}

static CHECKER: IrqLock<LateInit<Checker>> = IrqLock::new(LateInit::new());

fn with<R>(body: impl FnOnce(&mut Checker) -> R) -> Option<R> {
    CHECKER.with(|it| it.as_mut().map(body))
}

pub fn start() -> Result<(), MemoryError> {
    let words = allocate_table(SITES * size_of::<AllocationSite>() / 8)?;
    words.fill(0);
    // SAFETY: a site consists of integers.
    let (_, sites, _) = unsafe { words.align_to_mut() };
    CHECKER.with(|it| {
        it.set(Checker {
            sites,
            mark: 0,
            quarantine: [None; QUARANTINE],
            oldest: 0,
        })
    });
    Ok(())
}

#[cold]
pub fn is_enabled() -> bool {
    with(|_| ()).is_some()
}

/// Returns the layout with room for the header and the canary, and the block's offset within it.
fn padded(layout: Layout) -> Option<(Layout, usize)> {
    let offset = layout.align().max(size_of::<Header>());
    let bytes = layout.size().checked_add(offset + CANARY.len())?;
    Some((Layout::from_size_align(bytes, offset).ok()?, offset))
}

/// # Safety
///
/// The block must come from `allocate` with this layout, and nobody else may use it.
unsafe fn parts<'a>(
    address: usize,
    layout: Layout,
) -> (&'a mut Header, &'a mut [u8], &'a mut [u8; 16]) {
    // SAFETY: the header, the block and the canary all lie within the padded layout.
    unsafe {
        (
            &mut *(address as *mut Header).sub(1),
            core::slice::from_raw_parts_mut(address as *mut u8, layout.size()),
            &mut *((address + layout.size()) as *mut _),
        )
    }
}

impl Checker {
    fn index_of(&mut self, frames: &heap_samples::HeapCallStack) -> usize {
        let hash = frames.iter().fold(0u32, |hash, it| {
            (hash.rotate_left(7) ^ it).wrapping_mul(0x9e37_79b1)
        });
        let mut slots = (0..PROBES).map(|probe| 1 + (hash as usize + probe) % (SITES - 1));
        let found =
            slots.find(|it| self.sites[*it].frames == *frames || self.sites[*it].frames[0] == 0);
        found
            .filter(|_| frames[0] != 0)
            .inspect(|it| self.sites[*it].frames = *frames)
            .unwrap_or(0)
    }

    /// Returns the allocation site that `header` names. The header may be damaged.
    fn site(&mut self, header: &Header) -> &mut AllocationSite {
        &mut self.sites[Some(header.site as usize)
            .filter(|it| *it < SITES)
            .unwrap_or(0)]
    }
}

fn report(header: &Header, error: HeapError) {
    with(|checker| checker.site(header).errors[error as usize] += 1);
}

#[cold]
pub fn allocate(layout: Layout) -> usize {
    let start = padded(layout).map(|(whole, offset)| (super::allocate(whole), offset));
    let Some((start @ 1.., offset)) = start else {
        return 0;
    };
    // SAFETY: the block is new.
    let (header, _, canary) = unsafe { parts(start + offset, layout) };
    *canary = CANARY;
    let frames = heap_samples::capture_stack();
    with(|checker| {
        *header = Header {
            site: checker.index_of(&frames) as u32,
            mark: checker.mark,
            state: LIVE,
        };
        let site = checker.site(header);
        site.blocks += 1;
        site.bytes += layout.size() as u64;
    });
    start + offset
}

/// # Safety
///
/// The block must come from `allocate` with this layout.
#[cold]
pub unsafe fn free(address: usize, layout: Layout) {
    // SAFETY: guaranteed by the caller.
    let (header, block, canary) = unsafe { parts(address, layout) };
    match core::mem::replace(&mut header.state, FREED) {
        FREED => return report(header, HeapError::DoubleFree),
        LIVE if *canary == CANARY => {}
        LIVE => report(header, HeapError::Overrun),
        _ => return report(header, HeapError::Underrun),
    }
    block.fill(POISON);
    let evicted = with(|checker| {
        if header.mark == checker.mark {
            let site = checker.site(header);
            site.blocks -= 1;
            site.bytes -= layout.size() as u64;
        }
        if layout.size() > QUARANTINED_BYTES_MAX {
            return Some((address, layout));
        }
        checker.oldest = (checker.oldest + 1) % QUARANTINE;
        checker.quarantine[checker.oldest].replace((address, layout))
    });
    if let Some(Some(block)) = evicted {
        release(block);
    }
}

/// Frees a block that has left the quarantine.
fn release((address, layout): (usize, Layout)) {
    // SAFETY: the block was handed to `free`.
    let (header, block, _) = unsafe { parts(address, layout) };
    if block.iter().any(|byte| *byte != POISON) {
        report(header, HeapError::WriteAfterFree);
    }
    if let Some((whole, offset)) = padded(layout) {
        // SAFETY: `allocate` used this layout.
        unsafe { super::free(address - offset, whole) };
    }
}

/// Excludes the currently live blocks from the counts.
pub fn start_generation() -> Option<()> {
    with(|checker| {
        checker.mark += 1;
        checker.sites.iter_mut().for_each(|site| {
            site.blocks = 0;
            site.bytes = 0;
        });
    })
}

/// Checks the quarantined blocks, then visits the allocation sites.
pub fn visit_sites(visit: &mut dyn FnMut(&AllocationSite)) -> Option<()> {
    (0..QUARANTINE)
        .filter_map(|index| with(|it| it.quarantine[index].take())?)
        .for_each(release);
    (0..SITES).try_for_each(|index| with(|it| it.sites[index]).map(|site| visit(&site)))
}

/// Deliberately triggers each kind of heap error once, without causing damage.
#[inline(never)]
pub fn inject_errors() -> Option<()> {
    const LAYOUT: Layout = Layout::new::<[u8; 1000]>();
    let heap = is_enabled().then_some(&super::HEAP)?;
    // SAFETY: all writes stay in the padding or the quarantine, and the second free is ignored.
    unsafe {
        let mut blocks = [core::ptr::null_mut(); 5];
        // Hide the loop's progress from the optimiser: unrolling would give each block its own allocation site.
        let mut slots = blocks.iter_mut();
        while let Some(slot) = black_box(&mut slots).next() {
            *slot = heap.alloc(LAYOUT);
        }
        let [over, under, twice, late, _leaked] =
            Some(blocks).filter(|blocks| blocks.iter().all(|it| !it.is_null()))?;
        over.add(LAYOUT.size()).write_volatile(0);
        under.sub(1).write_volatile(0);
        for block in [over, under, twice, twice, late] {
            heap.dealloc(block, LAYOUT);
        }
        late.write_volatile(0);
    }
    Some(())
}
