//! Memory-mapped device registers: their mappings, and access for drivers.

use super::MemoryError;
use super::address_space::{AddressSpace, PageProtection};
use super::frames::FrameAllocator;
use super::layout::{DEVICES_BASE, HUGE_PAGE_BYTES, PAGE_BYTES};
use super::owner::map_device;
use crate::limits::MMIO_RANGES_MAX;
use rayos_base::fixed::Vec;
use rayos_base::registers::Registers;

/// A handle to permanently mapped device registers. Copies of the handle refer to the same registers.
#[derive(Clone, Copy, Debug)]
pub struct DeviceRegisters {
    address: u64,
    bytes: usize,
}

impl DeviceRegisters {
    /// Maps the registers at a physical address. Fails if the range overlaps RAM.
    pub fn map(physical: u64, bytes: usize, name: &'static str) -> Result<Self, MemoryError> {
        let address = map_device(physical, bytes as u64, name)?;
        Ok(Self { address, bytes })
    }

    fn pointer<T>(&self, offset: usize) -> Option<*mut T> {
        let end = offset.checked_add(size_of::<T>())?;
        let address = self.address.wrapping_add(offset as u64);
        let is_inside = end <= self.bytes && address.is_multiple_of(size_of::<T>() as u64);
        is_inside.then_some(address as *mut T)
    }

    fn read<T>(&self, offset: usize, absent: T) -> T {
        match self.pointer::<T>(offset) {
            // SAFETY: the pointer is within registers that are permanently mapped uncached and are not RAM; side
            // effects of a read are the driver's responsibility.
            Some(pointer) => unsafe { pointer.read_volatile() },
            None => absent,
        }
    }

    fn write<T>(&self, offset: usize, value: T) {
        if let Some(pointer) = self.pointer::<T>(offset) {
            // SAFETY: the pointer is within registers that are permanently mapped and are not RAM.
            unsafe { pointer.write_volatile(value) };
        }
    }
}

/// The end of the physical address space.
fn physical_end() -> u64 {
    const ADDRESS_SIZES: u32 = 0x8000_0008;
    const LARGEST: u64 = 52;
    let has_sizes = core::arch::x86_64::__cpuid(0x8000_0000).eax >= ADDRESS_SIZES;
    let bits = if has_sizes {
        u64::from(core::arch::x86_64::__cpuid(ADDRESS_SIZES).eax & 0xff)
    } else {
        36
    };
    1 << bits.clamp(32, LARGEST)
}

impl Registers for DeviceRegisters {
    fn bytes(&self) -> usize {
        self.bytes
    }

    fn read_u8(&self, offset: usize) -> u8 {
        self.read(offset, u8::MAX)
    }

    fn read_u16(&self, offset: usize) -> u16 {
        self.read(offset, u16::MAX)
    }

    fn read_u32(&self, offset: usize) -> u32 {
        self.read(offset, u32::MAX)
    }

    fn write_u8(&self, offset: usize, value: u8) {
        self.write(offset, value);
    }

    fn write_u16(&self, offset: usize, value: u16) {
        self.write(offset, value);
    }

    fn write_u32(&self, offset: usize, value: u32) {
        self.write(offset, value);
    }
}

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

    /// Maps a range, with huge pages where possible. A later request for all or part of it reuses the mapping.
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
        // The firmware may give any address, but bits beyond the processor's address width are reserved in an entry.
        let end = physical
            .checked_add(bytes)
            .filter(|end| bytes > 0 && *end <= physical_end());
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
        let address = if is_huge {
            self.next.next_multiple_of(HUGE_PAGE_BYTES)
        } else {
            self.next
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
            let page = address + offset;
            let frame = first + offset;
            if is_huge {
                space.map_huge(frames, page, frame, protection)?
            } else {
                space.map(frames, page, frame, protection)?
            }
        }

        // An unmapped page separates two devices.
        self.next = address + length + PAGE_BYTES;
        Ok(address + (physical - first))
    }

    pub fn ranges(&self) -> &[MmioMapping] {
        &self.ranges
    }

    pub fn mapped_bytes(&self) -> u64 {
        self.ranges.iter().map(|range| range.bytes).sum()
    }
}
