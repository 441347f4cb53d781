//! A guest's view of its memory, for a processor that is simulated.
//!
//! Like a processor, it faults on a page that is unmapped, compressed or write-protected. So copy-on-write, the dirty
//! log of a migration, and the limits of elastic memory all apply to a simulated guest.

use super::table::ENTRIES;
use super::{ACCESSED_DIRTY, GuestMemory, PAGE_BYTES, READABLE, WRITABLE};
use crate::memory::SharedMemory;
use alloc::sync::Arc;
use core::ops::Range;
use core::sync::atomic::{AtomicU64, Ordering::Acquire};
use rayos_base::virtual_processor::Doorbell;

const ADDRESS_MASK: u64 = 0x000f_ffff_ffff_f000;

/// An access that the nested page tables do not allow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NestedPageFault {
    pub address: u64,
}

/// The memory management unit (MMU) of one vCPU.
pub struct SoftwareMmu {
    upper_levels: SharedMemory,
    doorbell: Arc<Doorbell>,
}

/// The memory of a vCPU that is in guest mode. No page is freed meanwhile, because that waits for a TLB flush.
pub struct GuestAccess<'a>(&'a SharedMemory);

impl SoftwareMmu {
    pub fn attach(memory: &mut GuestMemory) -> Self {
        let doorbell = Arc::new(Doorbell::new(|_| {}));
        Self {
            upper_levels: memory.attach_vcpu(doorbell.clone()),
            doorbell,
        }
    }

    pub fn doorbell(&self) -> Arc<Doorbell> {
        self.doorbell.clone()
    }

    /// Runs `guest` in guest mode. Returns `None` if the doorbell has been rung.
    pub fn enter<R>(&mut self, guest: impl FnOnce(&GuestAccess<'_>) -> R) -> Option<R> {
        let mut result = None;
        let access = GuestAccess(&self.upper_levels);
        self.doorbell
            .try_enter_guest(0, |_| result = Some(guest(&access)));
        result
    }
}

impl GuestAccess<'_> {
    pub fn read(&self, address: u64, into: &mut [u8]) -> Result<(), NestedPageFault> {
        self.visit_pages(address, into.len(), READABLE, |host, part| {
            let part = &mut into[part];
            // SAFETY: the part ends within a page that is mapped, and stays so in guest mode.
            unsafe { host.copy_to_nonoverlapping(part.as_mut_ptr(), part.len()) };
        })
    }

    /// After a fault, the pages before the faulting one have been written.
    pub fn write(&self, address: u64, bytes: &[u8]) -> Result<(), NestedPageFault> {
        self.visit_pages(address, bytes.len(), READABLE | WRITABLE, |host, part| {
            let part = &bytes[part];
            // SAFETY: as in `read`. A writable page is not shared with another VM.
            unsafe { host.copy_from_nonoverlapping(part.as_ptr(), part.len()) };
        })
    }

    fn visit_pages(
        &self,
        start: u64,
        length: usize,
        permissions: u64,
        mut visit: impl FnMut(*mut u8, Range<usize>),
    ) -> Result<(), NestedPageFault> {
        let mut done = 0;
        while done < length {
            let address = start + done as u64;
            let offset = address as usize % PAGE_BYTES;
            let end = length.min(done + PAGE_BYTES - offset);

            // As with Intel's EPT, a page whose accessed bit is clear faults, and the fault sets the bit.
            let required = permissions | ACCESSED_DIRTY;
            let entry = self.leaf_entry(address).unwrap_or(0);
            if entry & required != required {
                return Err(NestedPageFault { address });
            }

            let page = (entry & ADDRESS_MASK) as *mut u8;
            visit(page.wrapping_add(offset), done..end);
            done = end;
        }
        Ok(())
    }

    fn leaf_entry(&self, address: u64) -> Option<u64> {
        let index = |shift: u32| (address >> shift) as usize % ENTRIES;
        let mut table = self.0.device_address();
        for shift in [39, 30, 21] {
            let offset = (table - self.0.device_address()) as usize;
            table = self.0.read_u64(offset + 8 * index(shift)) & ADDRESS_MASK;
            if table == 0 {
                return None;
            }
        }

        // SAFETY: a directory entry is the address of a `NestedTable`'s frame, and is cleared before that is freed.
        let entries = unsafe { &*(table as *const [AtomicU64; ENTRIES]) };
        Some(entries[index(12)].load(Acquire))
    }
}
