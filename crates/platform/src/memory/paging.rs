//! Compresses and moves the memory of compiled programs while they run.
//!
//! A page table entry is present, migrating (its frame is being copied) or stored (it holds a compressed page). Sweeps
//! and the page's owner (the program that uses it) change the entry by compare-and-swap, so nothing waits for a
//! preempted thread, and all long work runs with interrupts on. A fault on a migrating page cancels the migration.
//!
//! Invariants: a frame is copied only after all cores have flushed it from their TLBs; only the owner changes a stored
//! entry.

use super::address_space::{FRAME_MASK, next_entry, translate};
use super::compression::{self, CompressedPage, Compressor, PageBytes};
use super::frames::FramePurpose;
use super::layout::{PAGE_BYTES, PROGRAMS_BASE, STACKS_BASE, to_direct};
use super::owner::{free_bytes, try_with, with};
use super::sweep::{
    ACCESSED, BATCH_MAX, INCOMPRESSIBLE, SCANNED_MAX, SweepMode, SweepProgress, age_entry,
};
use super::{MemoryError, cores, physical, programs};
use core::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use rayos_base::fixed::Vec;
use rayos_base::memory_settings::CompressionLevel;
use x86_64::instructions::interrupts;

const PRESENT: u64 = 1;
/// Marks a non-present entry whose upper bits hold a compressed page.
const STORED: u64 = 2;
/// The flags of a data page, which is present, writable and not executable.
const DATA: u64 = 0b11 | 1 << 63;
/// Sweeps only touch pages with this bit.
const MOVABLE: u64 = 1 << 53;
const SINK: u64 = 1 << 54;
/// Flags of a restored page. They include the dirty bit, so that the page is cleared for the next program.
const RESTORED: u64 = DATA | MOVABLE | 1 << 6;
/// The number of bytes that the page fault handler leaves free for devices and for programs that are being terminated.
pub(super) const FAULT_WATERMARK_BYTES: u64 = 2 << 20;
/// The number of bytes that must remain free when a program grows.
///
/// This exceeds `FAULT_WATERMARK_BYTES`, so that programs are refused new memory before they lose existing pages.
pub(super) const GROWTH_WATERMARK_BYTES: u64 = 4 << 20;

static IS_COMPRESSING: AtomicBool = AtomicBool::new(false);
/// The position at which the next call to `try_reclaim` resumes scanning.
static CLOCK_HAND: AtomicU64 = AtomicU64::new(0);
static BATCHES: AtomicU64 = AtomicU64::new(0);

#[repr(align(4096))]
struct Sink([AtomicU64; 512]);

/// A dummy page that is mapped in place of one that cannot be restored for lack of memory. It lets the kernel finish a
/// copy in progress before the program is terminated.
static SINK_PAGE: Sink = Sink([const { AtomicU64::new(0) }; 512]);

pub(super) fn set_compressing(is_on: bool) {
    IS_COMPRESSING.store(is_on, SeqCst);
}

pub fn is_compression_enabled() -> bool {
    IS_COMPRESSING.load(SeqCst)
}

/// Maps a zeroed page that sweeps may move or compress.
pub(super) fn map_movable(address: u64) -> Result<(), MemoryError> {
    let (entry, frame) = try_with(|it| {
        let entry = it.space.vacant_entry(&mut it.frames, address)?;
        Ok((entry, it.frames.allocate_movable(cores::index())?))
    })?;
    physical::zero(frame, PAGE_BYTES);
    entry.store(frame | DATA | MOVABLE | ACCESSED, SeqCst);
    Ok(())
}

/// Frees the frame or compressed page of an entry that was removed from its table.
pub(super) fn release(entry: u64) {
    if entry & (PRESENT | STORED) == STORED {
        // SAFETY: the entry was the only owner of the compressed page.
        drop(unsafe { CompressedPage::from_bits(entry >> 2) });
    } else if entry & (PRESENT | SINK) != PRESENT | SINK {
        with(|memory| {
            memory
                .frames
                .free(entry & FRAME_MASK, 1, FramePurpose::Programs)
        });
    }
}

fn maybe_replace(entry: &AtomicU64, old: u64, new: u64) -> bool {
    entry.compare_exchange(old, new, SeqCst, SeqCst).is_ok()
}

pub(super) fn sweep(mode: SweepMode, from: u64) -> SweepProgress {
    // The ticket distinguishes this batch from a later batch that has the same page and frame. It is stored in the bits
    // of the entry that the frame address does not use.
    let number = BATCHES.fetch_add(1, SeqCst);
    let ticket = (number & 0x3ff) << 2 | number >> 10 << 52;

    let highest = with(|memory| memory.frames.highest_free(None))
        .flatten()
        .unwrap_or(0);

    let mut pages = PROGRAMS_BASE + from..STACKS_BASE;
    let mut swept = SweepProgress::default();
    let mut batch = Vec::<_, BATCH_MAX>::new();
    while swept.scanned < SCANNED_MAX
        && batch.len() < mode.batch_size()
        && let Some((entry, _)) = next_entry(&mut pages)
    {
        let old = entry.load(SeqCst);
        if old & (PRESENT | MOVABLE) != PRESENT | MOVABLE {
            continue;
        }

        swept.scanned += 1;
        let (updated, is_selected) = match mode {
            SweepMode::Compress { age, .. } => age_entry(old, age),
            SweepMode::Compact => (old, old & FRAME_MASK < highest),
        };
        let new = if is_selected {
            old & FRAME_MASK | ticket
        } else {
            updated
        };
        if maybe_replace(entry, old, new) && is_selected {
            let _ = batch.push((entry, new));
        }
    }

    swept.next = (!pages.is_empty()).then_some(pages.start - PROGRAMS_BASE);
    // A core sets the accessed bit again only after a TLB flush.
    if swept.scanned > 0 {
        cores::flush_tlbs();
    }

    let mut compressor = match mode {
        SweepMode::Compress { level, .. } => Some(Compressor::new(level)),
        SweepMode::Compact => None,
    };
    for &(entry, migrating) in &batch {
        swept.done += u64::from(maybe_evict(entry, migrating, compressor.as_mut()));
    }
    swept
}

fn maybe_evict(entry: &AtomicU64, migrating: u64, compressor: Option<&mut Compressor>) -> bool {
    let frame = migrating & FRAME_MASK;
    // SAFETY: the direct map covers every frame. If the owner faults the page back in meanwhile, the copy is discarded.
    let page = unsafe { (to_direct(frame) as *const PageBytes).read() };
    if entry.load(SeqCst) != migrating {
        return false;
    }

    let new = match compressor {
        Some(compressor) => compressor
            .store(&page)
            .map(|it| it.into_bits() << 2 | STORED)
            .ok_or(INCOMPRESSIBLE),
        None => with(|memory| memory.frames.allocate_above(frame))
            .flatten()
            .ok_or(0)
            .map(|higher| {
                // SAFETY: the frame is new.
                unsafe { (to_direct(higher) as *mut PageBytes).write(page) };
                higher | RESTORED
            }),
    };

    match new {
        Ok(new) => {
            let is_done = maybe_replace(entry, migrating, new);
            release(if is_done { migrating } else { new });
            is_done
        }
        Err(mark) => {
            maybe_replace(entry, migrating, frame | RESTORED | mark);
            false
        }
    }
}

/// Compresses pages until `bytes` are free; returns whether it succeeded. If no page is cold, hot ones are compressed
/// too.
pub(super) fn try_reclaim(bytes: u64) -> bool {
    if free_bytes() >= bytes {
        return true;
    }
    compression::update_statistics(|it| it.counters.stalls += 1);
    // Use the fast level: the caller is waiting, and a program's stack is too small for deflate.
    let level = CompressionLevel::Fast;
    let mut laps = 0;
    let mut hand = CLOCK_HAND.load(SeqCst);
    // The first pass starts at the clock hand, so it covers only some of the pages.
    while laps < 4 && free_bytes() < bytes && interrupts::are_enabled() {
        let swept = sweep(
            SweepMode::Compress {
                level,
                age: u64::from(laps < 3),
            },
            hand,
        );
        hand = swept.next.unwrap_or(0);
        CLOCK_HAND.store(hand, SeqCst);
        // Other threads may take the freed memory first, so continue while there is progress.
        laps = if swept.done > 0 {
            0
        } else {
            laps + u32::from(swept.next.is_none())
        };
    }
    laps < 4 && interrupts::are_enabled() || free_bytes() >= bytes
}

fn entry_of(address: u64) -> Option<&'static AtomicU64> {
    let page = (PROGRAMS_BASE..STACKS_BASE)
        .contains(&address)
        .then_some(address & !(PAGE_BYTES - 1))?;
    next_entry(&mut (page..page + PAGE_BYTES)).map(|(entry, _)| entry)
}

/// Returns whether a sweep unmapped the faulting page at `address`. The page may since have been mapped again.
pub fn is_paged_out(address: u64) -> bool {
    entry_of(address).is_some()
}

/// Restores a page that a sweep unmapped. Runs on the stack of the faulting program, which then retries the access.
pub extern "C" fn page_in(address: u64, is_write: bool) {
    let Some(entry) = entry_of(address) else {
        return;
    };
    let old = entry.load(SeqCst);
    if old & (PRESENT | STORED) == 0 {
        maybe_replace(entry, old, old & FRAME_MASK | RESTORED | ACCESSED);
    }
    if old & (PRESENT | STORED) != STORED {
        return;
    }
    let frame = frame_for(address, is_write);
    // SAFETY: the entry owns the compressed page, and is overwritten below.
    let stored = unsafe { CompressedPage::from_bits(old >> 2) };
    let new = frame.map(|frame| {
        // SAFETY: the frame is new.
        stored.read(unsafe { &mut *(to_direct(frame) as *mut PageBytes) });
        frame | RESTORED | ACCESSED
    });
    let sink = || translate(SINK_PAGE.0.as_ptr() as u64).map_or(0, |it| it.physical | DATA | SINK);
    entry.store(new.unwrap_or_else(sink), SeqCst);
}

/// Finds a frame for a faulting page. If reclaim fails, the program's memory is marked as lost, and the reserve below
/// the watermark lets the program finish its current call.
fn frame_for(address: u64, is_write: bool) -> Option<u64> {
    let take = || with(|memory| memory.frames.allocate_movable(super::cores::index()).ok())?;
    while !programs::has_lost_pages(address) {
        if !try_reclaim(FAULT_WATERMARK_BYTES) {
            programs::mark_lost(address);
            compression::update_statistics(|it| it.counters.out_of_memory += 1);
        } else if let Some(frame) = take() {
            return Some(frame);
        }
    }
    // Reads must still see correct data, because the current call may write it to a file. Pages restored for a read can
    // be compressed again.
    (!is_write)
        .then(|| try_reclaim(PAGE_BYTES))
        .and_then(|_| take())
}
