//! Core index and TLB shootdown, provided by `arch`.

use spin::Once;

static FLUSH: Once<fn()> = Once::new();

/// Returns the index of the running core. Unless interrupts are off, the thread may move to another core at any time.
#[inline]
pub(super) fn index() -> usize {
    let index: usize;
    // SAFETY: `crates/platform/src/arch/core_local.rs` stores the index at `gs:[0]` before a core runs anything else. A hook would cost
    // every allocation an indirect call.
    unsafe {
        core::arch::asm!("mov {}, gs:[0]", out(reg) index, options(nostack, readonly, preserves_flags))
    };
    index
}

/// Sets the function that flushes all TLBs. Must be called before a second core starts.
pub fn set_tlb_shootdown(flush: fn()) {
    FLUSH.call_once(|| flush);
}

/// Returns once no core has a stale TLB entry. Interrupts must be on.
pub(super) fn flush_tlbs() {
    FLUSH.wait()();
}
