//! The memory map of INT 15h, E820h (ACPI 6.5, 15.1), and allocation from it.

use crate::{Bios, RealMode, Registers};
use bootloader_api::info::{MemoryRegion, MemoryRegionKind};
use core::ops::Range;
use rayos_boot::LoadError;

const SMAP: u32 = u32::from_be_bytes(*b"SMAP");
const REGIONS_MAX: usize = 256;
const PAGE_BYTES: u64 = 4096;
/// The kernel's crash record, which must survive a reboot, lies below this range.
const ALLOCATABLE: Range<u64> = 16 << 20..4 << 30;

pub struct Memory {
    regions: heapless::Vec<MemoryRegion, REGIONS_MAX>,
    /// The index of the region that allocations come from.
    source: usize,
    allocated: Range<u64>,
    limit: u64,
}

impl Memory {
    pub fn detect(real_mode: &mut RealMode) -> Result<Self, LoadError> {
        let mut regions = heapless::Vec::new();
        let mut continuation = 0;
        loop {
            let reply = real_mode.interrupt(0x15, Registers::new(0xe820, continuation, 20, SMAP));
            if reply.has_carry() || reply.eax != SMAP {
                break;
            }

            let start = real_mode.number(0, 8);
            let region = MemoryRegion {
                start,
                end: start.saturating_add(real_mode.number(8, 8)),
                kind: match real_mode.number(16, 4) {
                    1 => MemoryRegionKind::Usable,
                    other => MemoryRegionKind::UnknownBios(other as u32),
                },
            };
            let too_long = LoadError::Unsupported("the BIOS's memory map is too long");
            regions.push(region).map_err(|_| too_long)?;

            continuation = reply.ebx;
            if continuation == 0 {
                break;
            }
        }

        let (source, free) = (0..regions.len())
            .filter_map(|index| Some((index, free_part(&regions, index)?)))
            .max_by_key(|(_, free)| free.end - free.start)
            .ok_or(LoadError::Unsupported(
                "the BIOS reports no memory above 16 MiB",
            ))?;
        Ok(Self {
            regions,
            source,
            allocated: free.start..free.start,
            limit: free.end,
        })
    }

    pub fn allocate(&mut self, bytes: usize) -> Result<&'static mut [u8], LoadError> {
        let start = self.allocated.end;
        if bytes as u64 > self.limit - start {
            return Err(LoadError::OutOfMemory { bytes });
        }
        self.allocated.end += (bytes as u64).next_multiple_of(PAGE_BYTES);
        // SAFETY: the memory is usable, mapped, and handed out once.
        Ok(unsafe { core::slice::from_raw_parts_mut(start as *mut u8, bytes) })
    }
}

/// The pages of a region that may be allocated. Some maps list reserved ranges within usable ones.
fn free_part(regions: &[MemoryRegion], index: usize) -> Option<Range<u64>> {
    let clamp = |address: u64| address.clamp(ALLOCATABLE.start, ALLOCATABLE.end);
    let start = clamp(regions[index].start).next_multiple_of(PAGE_BYTES);
    let end = regions
        .iter()
        .filter(|it| it.kind != MemoryRegionKind::Usable && it.end > start)
        .fold(clamp(regions[index].end), |end, it| end.min(it.start));
    Some(start..end - end % PAGE_BYTES).filter(|it| !it.is_empty())
}

/// The memory map for the kernel, with everything that was allocated as the loader's.
pub fn final_map(bios: &mut Bios) -> Result<&'static mut [MemoryRegion], LoadError> {
    let count = bios.memory.regions.len();
    let map = rayos_loader::allocate_array(bios, count + 2, MemoryRegion::empty)?;
    let Range { start, end } = bios.memory.allocated.clone();
    let source = bios.memory.source;
    map[..count].copy_from_slice(&bios.memory.regions);
    let kind = MemoryRegionKind::Bootloader;
    map[count] = MemoryRegion { start, end, kind };
    map[count + 1] = MemoryRegion {
        start: end,
        ..map[source]
    };
    map[source].end = start;
    Ok(map)
}
