//! Address ranges for programs: linear memories, stacks and code.
//!
//! An area starts as a reserved address range; its pages get frames on request. Only threads that run programs use
//! areas, and they flush stale TLB entries before each slice (`sync_tlb`), so releasing an area needs no shootdown.
//!
//! Limits: `PROGRAM_AREAS_MAX`.

use super::address_space::{PageProtection, next_entry};
use super::layout::{PAGE_BYTES, PROGRAMS_BASE, STACKS_BASE};
use super::owner::{Memory, try_with};
use super::{MemoryError, cores, paging};
use crate::limits::PROGRAM_AREAS_MAX;
use core::ops::Range;
use core::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use rayos_base::fixed::Vec;
use rayos_base::limits::CORES_MAX;
use rayos_base::metric::Usage;
use rayos_base::sync::IrqLock;
use x86_64::VirtAddr;
use x86_64::instructions::{interrupts, tlb};

/// Up to this size, flushing single pages is cheaper than a full TLB flush.
const PAGE_FLUSH_BYTES_MAX: u64 = 32 * PAGE_BYTES;

/// Start and size of each area, sorted. At least one unmapped page separates two areas.
struct Areas {
    list: Vec<(u64, u64), PROGRAM_AREAS_MAX>,
    /// Areas in which a compressed page could not be restored for lack of a frame.
    lost: Vec<Range<u64>, PROGRAM_AREAS_MAX>,
    high_water: usize,
    refused: u64,
}

static AREAS: IrqLock<Areas> = IrqLock::new(Areas {
    list: Vec::new(),
    lost: Vec::new(),
    high_water: 0,
    refused: 0,
});

/// A counter that increases whenever the program mappings change. Each core records the value that its TLB reflects.
static GENERATION: AtomicU64 = AtomicU64::new(0);
static GENERATION_SEEN: [AtomicU64; CORES_MAX] = [const { AtomicU64::new(0) }; CORES_MAX];
/// Whether any area has lost pages. If not, `has_lost_pages` can skip the lock.
static HAS_LOST: AtomicBool = AtomicBool::new(false);

impl Areas {
    fn reserve(&mut self, bytes: u64) -> Option<u64> {
        let mut start = PROGRAMS_BASE + PAGE_BYTES;
        let is_free = |start: u64, end: u64| start.checked_add(bytes).is_some_and(|it| it < end);
        let mut index = 0;
        while let Some((other, length)) = self.list.get(index)
            && !is_free(start, *other)
        {
            start = other + length + PAGE_BYTES;
            index += 1;
        }
        let is_reserved =
            is_free(start, STACKS_BASE) && self.list.insert(index, (start, bytes)).is_ok();
        self.refused += u64::from(!is_reserved);
        self.high_water = self.high_water.max(self.list.len());
        is_reserved.then_some(start)
    }

    fn contains(&self, start: u64, bytes: u64) -> bool {
        let end = start.saturating_add(bytes);
        let mut areas = self.list.iter();
        areas.any(|(other, length)| *other <= start && end <= other + length)
    }
}

/// Reserves an address range, which belongs to the caller until `release`.
pub(super) fn reserve(bytes: u64) -> Result<u64, MemoryError> {
    let bytes = bytes.next_multiple_of(PAGE_BYTES);
    let start = AREAS.with(|areas| areas.reserve(bytes));
    start.ok_or(MemoryError::TableFull("programs"))
}

/// Sets the protection of pages in an area, and maps zeroed frames where there are none.
pub(super) fn populate(
    start: u64,
    bytes: u64,
    protection: PageProtection,
) -> Result<(), MemoryError> {
    let result = map(start, bytes, |page| map_fixed(page, protection));
    on_changed(start..start.saturating_add(bytes));
    result
}

/// Maps frames to unmapped pages. TLBs do not cache missing pages, so no flush is needed.
pub(super) fn extend(start: u64, bytes: u64, is_movable: bool) -> Result<(), MemoryError> {
    map(start, bytes, |page| {
        if is_movable {
            paging::map_movable(page)
        } else {
            map_fixed(page, PageProtection::Write)
        }
    })
}

fn map_fixed(page: u64, protection: PageProtection) -> Result<(), MemoryError> {
    try_with(|Memory { frames, space, .. }| space.populate(frames, page, protection))
}

fn map(
    start: u64,
    bytes: u64,
    map_page: impl Fn(u64) -> Result<(), MemoryError>,
) -> Result<(), MemoryError> {
    if !AREAS.with(|areas| areas.contains(start, bytes)) {
        return Err(MemoryError::NotMapped(start));
    }
    for page in (start..start + bytes).step_by(PAGE_BYTES as usize) {
        if paging::is_compression_enabled() && !paging::try_reclaim(paging::GROWTH_WATERMARK_BYTES)
        {
            return Err(MemoryError::NoFrames {
                wanted_bytes: bytes,
            });
        }
        map_page(page)?;
    }
    Ok(())
}

/// Records that the area containing `address` has lost pages.
pub(super) fn mark_lost(address: u64) {
    AREAS.with(|areas| {
        let mut all = areas
            .list
            .iter()
            .map(|(start, bytes)| *start..start + bytes);
        if let Some(area) = all.find(|area| area.contains(&address)) {
            // Cannot fail: both lists have the same capacity.
            let _ = areas.lost.push(area);
        }
        HAS_LOST.store(true, SeqCst);
    });
}

/// Whether the area has lost pages. If so, its program must be terminated and its output discarded.
pub(crate) fn has_lost_pages(address: u64) -> bool {
    HAS_LOST.load(SeqCst)
        && AREAS.with(|areas| areas.lost.iter().any(|area| area.contains(&address)))
}

/// Frees an area and its pages. It must no longer be in use.
pub(super) fn release(start: u64) {
    let area = AREAS.with(|areas| {
        areas
            .list
            .iter()
            .copied()
            .find(|(other, _)| *other == start)
    });
    let Some((_, bytes)) = area else {
        return;
    };
    unmap(start..start + bytes);
    // Only now may the addresses be reused.
    AREAS.with(|areas| {
        areas.list.retain(|(other, _)| *other != start);
        areas.lost.retain(|area| area.start != start);
        HAS_LOST.store(!areas.lost.is_empty(), SeqCst);
    });
}

/// Frees the memory behind `pages`, which must lie in an area that the caller owns.
pub(super) fn unmap(pages: Range<u64>) {
    let mut rest = pages.clone();
    while let Some((entry, _)) = next_entry(&mut rest) {
        paging::release(entry.swap(0, SeqCst));
    }
    on_changed(pages);
}

/// Records a change to the mappings of `pages`. If this core's TLB was up to date, it is enough to flush those pages.
fn on_changed(pages: Range<u64>) {
    interrupts::without_interrupts(|| {
        let before = GENERATION.fetch_add(1, SeqCst);
        if swap_seen(before + 1) == before && pages.end - pages.start <= PAGE_FLUSH_BYTES_MAX {
            let pages = pages.step_by(PAGE_BYTES as usize);
            pages.for_each(|page| tlb::flush(VirtAddr::new_truncate(page)));
        } else {
            tlb::flush_all();
        }
    });
}

fn swap_seen(generation: u64) -> u64 {
    GENERATION_SEEN[cores::index()].swap(generation, SeqCst)
}

/// Flushes this core's TLB if the program mappings have changed; call it before using program memory.
pub fn sync_tlb() {
    // The thread must not move to another core between the check and the flush.
    interrupts::without_interrupts(|| {
        let generation = GENERATION.load(SeqCst);
        if swap_seen(generation) != generation {
            tlb::flush_all();
        }
    });
}

/// Whether less than half of the areas are in use. The other half is enough for one instance in every container.
pub fn has_spare_areas() -> bool {
    AREAS.with(|areas| areas.list.len() < PROGRAM_AREAS_MAX / 2)
}

pub(super) fn usage() -> Usage {
    AREAS.with(|areas| {
        usage!(
            PROGRAM_AREAS_MAX, used: areas.list.len(), high_water: areas.high_water,
            refused: areas.refused
        )
    })
}
