//! Maps device registers, uncached and permanently.

use super::MemoryError;
use super::address_space::{AddressSpace, PageProtection};
use super::frames::FrameAllocator;
use super::layout::{DEVICES_BASE, HUGE_PAGE_BYTES, PAGE_BYTES};
use crate::limits::MMIO_RANGES_MAX;
use rayos_base::fixed::Vec;

#[derive(Clone, Copy)]
pub(super) struct MmioMapping {
    pub name: &'static str,
    pub physical: u64,
    pub address: u64,
    pub bytes: u64,
    pub protection: PageProtection,
}

pub(super) struct MmioMappings {
    ranges: Vec<MmioMapping, MMIO_RANGES_MAX>,
    next: u64,
}

impl MmioMappings {
    pub const fn new() -> Self {
        Self {
            ranges: Vec::new(),
            next: DEVICES_BASE,
        }
    }

    /// Maps a range; a repeated request for it, or for a part, returns the same address. Uses huge pages where
    /// possible.
    pub fn map(
        &mut self,
        space: &mut AddressSpace,
        frames: &mut FrameAllocator,
        range: (u64, u64),
        name: &'static str,
        protection: PageProtection,
    ) -> Result<u64, MemoryError> {
        let (physical, bytes) = range;
        let first = physical / PAGE_BYTES * PAGE_BYTES;
        // The firmware may name any address; a page table holds 52 bits.
        let end = physical.checked_add(bytes).filter(|end| *end <= 1 << 52);
        let end = end.ok_or(MemoryError::NoRegisters(physical))?;
        let length = end.next_multiple_of(PAGE_BYTES) - first;
        let known = self.ranges.iter().find(|known| {
            known.physical <= first
                && first + length <= known.physical + known.bytes
                && known.protection == protection
        });
        if let Some(known) = known {
            return Ok(known.address + (physical - known.physical));
        }
        let is_huge =
            first.is_multiple_of(HUGE_PAGE_BYTES) && length.is_multiple_of(HUGE_PAGE_BYTES);
        let address = match is_huge {
            true => self.next.next_multiple_of(HUGE_PAGE_BYTES),
            false => self.next,
        };
        let mapped = MmioMapping {
            name,
            physical: first,
            address,
            bytes: length,
            protection,
        };
        self.ranges
            .push(mapped)
            .map_err(|_| MemoryError::TableFull("device ranges"))?;
        let step = if is_huge { HUGE_PAGE_BYTES } else { PAGE_BYTES };
        for offset in (0..length).step_by(step as usize) {
            let (page, frame) = (address + offset, first + offset);
            match is_huge {
                true => space.map_huge(frames, page, frame, protection)?,
                false => space.map(frames, page, frame, protection)?,
            }
        }
        // An unmapped page separates two devices.
        self.next = address + length + PAGE_BYTES;
        Ok(address + (physical - first))
    }

    pub fn ranges(&self) -> &[MmioMapping] {
        &self.ranges
    }

    pub fn bytes(&self) -> u64 {
        self.ranges.iter().map(|range| range.bytes).sum()
    }
}
