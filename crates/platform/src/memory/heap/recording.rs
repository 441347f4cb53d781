//! `heap-debug=trace`: records heap allocations and frees from boot onwards.
//!
//! Limits: the recording takes 1/32 of the memory, and ends when that is full.

use crate::memory::MemoryError;
use crate::memory::allocators::trace::encode_event;
use crate::memory::layout::DIRECT_BASE;
use crate::memory::owner::allocate_table;
use core::alloc::Layout;
use rayos_base::late::LateInit;
use rayos_base::sync::IrqLock;

const MEMORY_DIVISOR: u64 = 32;
const BYTES_MAX: u64 = 256 << 20;

/// The event buffer, and the number of events recorded in it.
static EVENTS: IrqLock<LateInit<(&mut [u64], usize)>> = IrqLock::new(LateInit::new());

pub fn start(total_bytes: u64) -> Result<(), MemoryError> {
    let table = allocate_table(BYTES_MAX.min(total_bytes / MEMORY_DIVISOR) as usize / 8)?;
    EVENTS.with(|events| events.set((table, 0)));
    Ok(())
}

/// Records a heap event and returns `address` unchanged.
#[cold]
pub fn record(address: usize, allocated: Option<Layout>) -> usize {
    EVENTS.with(|events| {
        let (table, count) = events.as_mut().filter(|_| address != 0)?;
        *table.get_mut(*count)? = encode_event(address, allocated);
        *count += 1;
        Some(())
    });
    address
}

/// Returns the physical address of the event buffer and the number of recorded events.
pub fn location() -> Option<(u64, usize)> {
    EVENTS.with(|events| {
        events
            .as_ref()
            .map(|(table, count)| (table.as_ptr() as u64 - DIRECT_BASE, *count))
    })
}
