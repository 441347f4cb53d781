//! Allocations that may fail.
//!
//! `Vec::try_reserve` can use up the whole heap, after which the next ordinary allocation stops the kernel. If a client
//! or a workload chooses the size of a buffer, use [`TryGrow`], which fails earlier.

use alloc::vec::Vec;
use spin::Once;

/// The heap reserve. Services admit no new work once free memory falls to this level. Work in progress may use half of
/// the reserve. The rest is for allocations that cannot fail, and for fragmentation.
pub const RESERVE_BYTES: u64 = 2 << 20;

static FREE_BYTES: Once<fn() -> u64> = Once::new();

/// Registers the function that reports free memory. Until this is called, memory is treated as unlimited.
pub fn set_free_bytes_fn(free_bytes: fn() -> u64) {
    FREE_BYTES.call_once(|| free_bytes);
}

/// Returns whether work in progress may allocate `bytes` more.
pub fn can_allocate(bytes: usize) -> bool {
    let free = FREE_BYTES.get().map_or(u64::MAX, |free| free());
    bytes as u64 <= free.saturating_sub(RESERVE_BYTES / 2)
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct OutOfMemory;

/// Like `try_reserve` and `try_reserve_exact`, but subject to [`can_allocate`].
pub trait TryGrow {
    fn try_grow(&mut self, additional: usize) -> Result<(), OutOfMemory>;

    fn try_grow_exact(&mut self, additional: usize) -> Result<(), OutOfMemory>;
}

impl<T> TryGrow for Vec<T> {
    fn try_grow(&mut self, additional: usize) -> Result<(), OutOfMemory> {
        if additional <= self.capacity() - self.len() {
            return Ok(());
        }
        self.try_grow_exact(additional.max(2 * self.capacity() - self.len()))
    }

    fn try_grow_exact(&mut self, additional: usize) -> Result<(), OutOfMemory> {
        // The whole new block counts, because the old one is freed only after the copy.
        let capacity = self.len().saturating_add(additional);
        if capacity > self.capacity() && !can_allocate(capacity.saturating_mul(size_of::<T>())) {
            return Err(OutOfMemory);
        }
        self.try_reserve_exact(additional).map_err(|_| OutOfMemory)
    }
}
