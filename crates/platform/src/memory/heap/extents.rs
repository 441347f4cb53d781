//! Extents: the units in which the heap is mapped and unmapped.
//!
//! A free extent is never accessed, so its frames can be freed at once, from any context.
//!
//! Invariant: an extent's addresses are reused only after all cores have flushed their TLBs.

use crate::memory::address_space::{FRAME_MASK, PageProtection, next_entry};
use crate::memory::allocators::buddy::BuddyAllocator;
use crate::memory::frames::FramePurpose;
use crate::memory::layout::{HEAP_BASE, HUGE_PAGE_BYTES, PAGE_BYTES};
use crate::memory::owner::{Memory, allocate_table, unused_bytes, with};
use crate::memory::{MemoryError, cores};
use core::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use rayos_base::fixed::Vec;
use rayos_base::late::LateInit;
use rayos_base::sync::IrqLock;

/// Machines with less memory than this use small extents, because a half-used huge page would waste too much.
const SMALL_MACHINE_BYTES: u64 = 96 << 20;
const SMALL_EXTENT_BYTES: u64 = 256 << 10;
const HUGE_PAGE_FRAMES: u64 = HUGE_PAGE_BYTES / PAGE_BYTES;

struct Addresses {
    unused: BuddyAllocator<'static>,
    /// Extents that are unmapped, but may still be cached in a TLB.
    stale: BuddyAllocator<'static>,
}

static ADDRESSES: IrqLock<LateInit<Addresses>> = IrqLock::new(LateInit::new());
static EXTENT_BYTES: AtomicUsize = AtomicUsize::new(0);
static MAPPED_BYTES: AtomicU64 = AtomicU64::new(0);

pub fn start(span_bytes: usize, total_bytes: u64) -> Result<(), MemoryError> {
    let extent = if total_bytes < SMALL_MACHINE_BYTES {
        SMALL_EXTENT_BYTES
    } else {
        HUGE_PAGE_BYTES
    };
    EXTENT_BYTES.store(extent as usize, Relaxed);
    let count = span_bytes / extent_bytes();
    let table = || allocate_table(BuddyAllocator::words_for(count)).map(BuddyAllocator::new);
    let mut unused = table()?;
    let stale = table()?;
    unused.mark(0..count, true);
    ADDRESSES.with(|it| it.set(Addresses { unused, stale }));
    if extent == SMALL_EXTENT_BYTES {
        // Page tables are never freed. If they were created on demand, each would pin a 2 MiB block that the heap
        // releases.
        for address in
            (HEAP_BASE..HEAP_BASE + total_bytes / 4 * 3).step_by(HUGE_PAGE_BYTES as usize)
        {
            with(|memory| memory.space.vacant_entry(&mut memory.frames, address)).transpose()?;
        }
    }
    Ok(())
}

pub fn extent_bytes() -> usize {
    EXTENT_BYTES.load(Relaxed)
}

pub fn mapped_bytes() -> u64 {
    MAPPED_BYTES.load(Relaxed)
}

fn with_addresses<R>(body: impl FnOnce(&mut Addresses) -> R) -> Option<R> {
    ADDRESSES.with(|it| it.as_mut().map(body))
}

fn take(from: &mut BuddyAllocator<'_>, count: usize) -> Option<usize> {
    let first = from.first_free_run(count)?;
    from.mark(first..first + count, false);
    Some(first)
}

/// Maps whole extents; returns their address.
pub fn map(bytes: usize) -> Option<usize> {
    if bytes as u64 > unused_bytes() {
        return None;
    }
    let first = with_addresses(|it| take(&mut it.unused, bytes / extent_bytes()))??;
    let start = HEAP_BASE as usize + first * extent_bytes();
    MAPPED_BYTES.fetch_add(bytes as u64, Relaxed);
    let mut next = start as u64;
    let end = (start + bytes) as u64;
    while next < end {
        let Some(Ok(mapped)) = with(|memory| map_page(memory, next)) else {
            (start..start + bytes)
                .step_by(extent_bytes())
                .for_each(unmap);
            return None;
        };
        next += mapped;
    }
    Some(start)
}

/// Maps a huge page if possible, and otherwise a small page. Returns the size of the mapped page.
fn map_page(Memory { frames, space, .. }: &mut Memory, address: u64) -> Result<u64, MemoryError> {
    if extent_bytes() as u64 == HUGE_PAGE_BYTES
        && address.is_multiple_of(HUGE_PAGE_BYTES)
        && let Ok(run) =
            frames.allocate_contiguous(HUGE_PAGE_FRAMES, HUGE_PAGE_BYTES, FramePurpose::Heap)
    {
        match space.map_huge(frames, address, run, PageProtection::Write) {
            Ok(()) => return Ok(HUGE_PAGE_BYTES),
            // This range was previously mapped with small pages, and their page table is never freed.
            Err(_) => frames.free(run, HUGE_PAGE_FRAMES, FramePurpose::Heap),
        }
    }
    let frame = frames.allocate(FramePurpose::Heap)?;
    let mapped = space.map(frames, address, frame, PageProtection::Write);
    mapped
        .map(|()| PAGE_BYTES)
        .inspect_err(|_| frames.free(frame, 1, FramePurpose::Heap))
}

pub fn unmap(start: usize) {
    let mut pages = start as u64..(start + extent_bytes()) as u64;
    while let Some((entry, bytes)) = next_entry(&mut pages) {
        let frame = entry.swap(0, Relaxed) & FRAME_MASK;
        with(|memory| {
            memory
                .frames
                .free(frame, bytes / PAGE_BYTES, FramePurpose::Heap)
        });
    }
    MAPPED_BYTES.fetch_sub(extent_bytes() as u64, Relaxed);
    let index = (start - HEAP_BASE as usize) / extent_bytes();
    with_addresses(|it| it.stale.mark(index..index + 1, true));
}

pub fn reuse_addresses() {
    loop {
        let mut batch = Vec::<usize, 256>::new();
        while !batch.is_full()
            && let Some(Some(index)) = with_addresses(|it| take(&mut it.stale, 1))
        {
            let _ = batch.push(index);
        }
        if batch.is_empty() {
            return;
        }
        cores::flush_tlbs();
        for &index in &batch {
            with_addresses(|it| it.unused.mark(index..index + 1, true));
        }
    }
}
