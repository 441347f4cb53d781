//! Device-accessible memory in host builds, and access to it for fake devices.

use crate::memory::MemoryError;
use core::alloc::Layout;
use core::ptr;
use std::alloc::{alloc_zeroed, dealloc};
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

const PAGE_BYTES: usize = 4096;

/// All live allocations: address and size.
static RUNS: Mutex<BTreeMap<usize, usize>> = Mutex::new(BTreeMap::new());

fn runs() -> MutexGuard<'static, BTreeMap<usize, usize>> {
    RUNS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Whole pages of the host's heap, freed on drop.
pub struct DmaPages {
    layout: Layout,
    address: usize,
}

impl DmaPages {
    pub fn allocate(bytes: usize, _is_zeroed: bool) -> Result<Self, MemoryError> {
        let refused = MemoryError::NoFrames {
            wanted_bytes: bytes as u64,
        };
        let bytes = bytes.max(1).next_multiple_of(PAGE_BYTES);
        let layout = Layout::from_size_align(bytes, PAGE_BYTES).map_err(|_| refused)?;
        // SAFETY: the layout's size is at least one page, so it is not zero.
        let address = unsafe { alloc_zeroed(layout) } as usize;
        if address == 0 {
            return Err(refused);
        }
        runs().insert(address, bytes);
        Ok(Self { layout, address })
    }

    /// Takes ownership of a live allocation.
    pub(crate) fn from_raw(address: u64, bytes: u64) -> Option<Self> {
        let address = address as usize;
        let bytes = bytes as usize;
        let layout = Layout::from_size_align(bytes, PAGE_BYTES).ok()?;
        let is_alive = runs().get(&address) == Some(&bytes);
        // Do not use `then_some`. It would construct and drop a `DmaPages` even if the address is invalid.
        is_alive.then(|| Self { layout, address })
    }

    pub const fn address(&self) -> usize {
        self.address
    }

    pub const fn bytes(&self) -> usize {
        self.layout.size()
    }

    pub const fn device_address(&self) -> u64 {
        self.address as u64
    }
}

impl Drop for DmaPages {
    fn drop(&mut self) {
        runs().remove(&self.address);
        // SAFETY: `allocate` used this layout, and `self` is the only owner.
        unsafe { dealloc(self.address as *mut u8, self.layout) };
    }
}

/// Reports unlimited free memory, because the size of the host's heap is unknown.
pub const fn free_bytes() -> u64 {
    u64::MAX
}

/// Whether the range is inside a live allocation.
fn is_reachable(runs: &BTreeMap<usize, usize>, address: u64, bytes: usize) -> bool {
    let run = runs.range(..=address as usize).next_back();
    run.is_some_and(|(start, length)| {
        let end = (address as usize).checked_add(bytes);
        end.is_some_and(|end| end <= start + length)
    })
}

/// Reads memory as a device would. Returns `false` if the range is not inside a live allocation.
pub fn read_as_device(address: u64, bytes: &mut [u8]) -> bool {
    let runs = runs();
    if !is_reachable(&runs, address, bytes.len()) {
        return false;
    }
    for (index, byte) in bytes.iter_mut().enumerate() {
        // SAFETY: the address is inside an allocation that stays live while the list is locked. Volatile, because the
        // compiler does not see device accesses.
        *byte = unsafe { ptr::read_volatile((address as usize + index) as *const u8) };
    }
    true
}

/// Writes memory as a device would. Returns `false` if the range is not inside a live allocation.
pub fn write_as_device(address: u64, bytes: &[u8]) -> bool {
    let runs = runs();
    if !is_reachable(&runs, address, bytes.len()) {
        return false;
    }
    for (index, byte) in bytes.iter().enumerate() {
        // SAFETY: as for reading.
        unsafe { ptr::write_volatile((address as usize + index) as *mut u8, *byte) };
    }
    true
}
