//! The lock under which `p256` computes its tables on first use.
//!
//! That takes too long to disable interrupts. So the holder can be pre-empted, and a waiter must sleep: if it spun, a
//! holder of lower priority would never run again.
//!
//! Limits: a nested section, or one in an interrupt handler, would deadlock. `p256`, the only user, has neither.

use core::sync::atomic::{AtomicBool, Ordering::*};
use spin::Once;

static IS_LOCKED: AtomicBool = AtomicBool::new(false);
static BACKOFF: Once<fn()> = Once::new();

/// Sets the function with which a waiter sleeps between two attempts.
pub fn set_backoff(sleep: fn()) {
    BACKOFF.call_once(|| sleep);
}

struct SleepingLock;

critical_section::set_impl!(SleepingLock);

// SAFETY: the flag admits one holder at a time on all cores, and orders its accesses after those of the previous one.
unsafe impl critical_section::Impl for SleepingLock {
    /// # Safety
    ///
    /// Must be paired with `release`.
    unsafe fn acquire() {
        while IS_LOCKED.swap(true, Acquire) {
            BACKOFF.get().inspect(|sleep| sleep());
        }
    }

    /// # Safety
    ///
    /// The caller must hold the lock.
    unsafe fn release((): ()) {
        IS_LOCKED.store(false, Release);
    }
}
