//! Areas for programs: what they compute with, their stacks, and their code.
//!
//! An area is an address range without memory at first; its pages get frames when they are wanted. Nothing but threads
//! that run programs uses them, and those forget old translations before each slice (`forget_translations`), so no core
//! is interrupted when an area goes.
//!
//! Limits: `PROGRAM_AREAS_MAX`.

use super::MemoryError;
use super::address_space::Protection;
use super::frames::Purpose;
use super::layout::{PAGE_BYTES, PROGRAMS_BASE, STACKS_BASE};
use super::owner::{Memory, with};
use crate::base::fixed::Vec;
use crate::base::metric::Usage;
use crate::base::sync::IrqLock;
use crate::limits::{CORES_MAX, PROGRAM_AREAS_MAX};
use core::ops::Range;
use core::sync::atomic::{AtomicU64, Ordering::SeqCst};
use spin::Once;
use x86_64::instructions::{interrupts, tlb};

/// Pages that are mapped while everybody else waits for the memory's lock.
const PAGES_A_TURN: u64 = 64;

/// Where each area begins, and its bytes; sorted. Between two of them is a page at least that is never mapped.
struct Areas {
    list: Vec<(u64, u64), PROGRAM_AREAS_MAX>,
    high_water: usize,
    refused: u64,
}

static AREAS: IrqLock<Areas> = IrqLock::new(Areas {
    list: Vec::new(),
    high_water: 0,
    refused: 0,
});

/// How often pages of programs have changed, and how many of those changes each core knows.
static CHANGES: AtomicU64 = AtomicU64::new(0);
static CHANGES_SEEN: [AtomicU64; CORES_MAX] = [const { AtomicU64::new(0) }; CORES_MAX];
static CORE_INDEX: Once<fn() -> usize> = Once::new();

impl Areas {
    fn reserve(&mut self, bytes: u64) -> Option<u64> {
        let mut start = PROGRAMS_BASE + PAGE_BYTES;
        let is_free = |start: u64, end: u64| start.checked_add(bytes).is_some_and(|it| it < end);
        let mut place = 0;
        while let Some((other, length)) = self.list.get(place)
            && !is_free(start, *other)
        {
            start = other + length + PAGE_BYTES;
            place += 1;
        }
        let is_kept =
            is_free(start, STACKS_BASE) && self.list.insert(place, (start, bytes)).is_ok();
        self.refused += u64::from(!is_kept);
        self.high_water = self.high_water.max(self.list.len());
        is_kept.then_some(start)
    }

    fn contains(&self, start: u64, bytes: u64) -> bool {
        let end = start.saturating_add(bytes);
        let mut areas = self.list.iter();
        areas.any(|(other, length)| *other <= start && end <= other + length)
    }
}

/// An address range that belongs to the caller until `release`.
pub(super) fn reserve(bytes: u64) -> Result<u64, MemoryError> {
    let bytes = bytes.next_multiple_of(PAGE_BYTES);
    let start = AREAS.with(|areas| areas.reserve(bytes));
    start.ok_or(MemoryError::TableFull("programs"))
}

/// Gives pages of an area this protection; those without memory get some, all zeroes.
pub(super) fn provide(start: u64, bytes: u64, protection: Protection) -> Result<(), MemoryError> {
    if !AREAS.with(|areas| areas.contains(start, bytes)) {
        return Err(MemoryError::NotMapped(start));
    }
    let end = start + bytes;
    for turn in (start..end).step_by((PAGES_A_TURN * PAGE_BYTES) as usize) {
        let until = end.min(turn + PAGES_A_TURN * PAGE_BYTES);
        let provided = with(|memory| {
            let Memory { frames, space, .. } = memory;
            let mut pages = (turn..until).step_by(PAGE_BYTES as usize);
            pages.try_for_each(|page| space.provide(frames, page, protection))
        });
        provided.unwrap_or(Err(MemoryError::NoUsableMemory))?;
    }
    on_changed();
    Ok(())
}

/// Frees an area with all that it holds. Nobody may use it any more.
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
    withdraw(start..start + bytes);
    // Only now may others get the addresses.
    AREAS.with(|areas| areas.list.retain(|(other, _)| *other != start));
}

/// Frees the memory of some pages of the caller's area.
pub(super) fn withdraw(pages: Range<u64>) {
    let mut next = pages.start;
    while next < pages.end {
        with(|memory| {
            let Memory { frames, space, .. } = memory;
            for _ in 0..PAGES_A_TURN {
                if let Some(frame) = space.take_next(&mut next, pages.end) {
                    frames.free(frame, 1, Purpose::Programs);
                }
            }
        });
    }
    on_changed();
}

fn on_changed() {
    CHANGES.fetch_add(1, SeqCst);
    forget_translations();
}

/// Tells cores apart from now on; until then, translations are forgotten every time.
pub fn set_core_index(index: fn() -> usize) {
    CORE_INDEX.call_once(|| index);
}

/// Has this core look at the page tables again before it uses programs' memory, if they have changed.
pub fn forget_translations() {
    // The thread must stay on its core meanwhile.
    interrupts::without_interrupts(|| {
        let changes = CHANGES.load(SeqCst);
        let seen = CORE_INDEX.get().map(|index| &CHANGES_SEEN[index()]);
        if seen.is_none_or(|seen| seen.swap(changes, SeqCst) != changes) {
            tlb::flush_all();
        }
    });
}

pub(super) fn usage() -> Usage {
    AREAS.with(|areas| {
        usage!(
            PROGRAM_AREAS_MAX, used: areas.list.len(), high_water: areas.high_water,
            refused: areas.refused
        )
    })
}
