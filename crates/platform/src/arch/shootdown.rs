//! Flushes the cached translations of all cores (TLB shootdown).

use super::{apic, core_local};
use core::sync::atomic::{AtomicU64, Ordering::SeqCst};
use rayos_base::limits::CORES_MAX;
use x86_64::instructions::interrupts::without_interrupts;
use x86_64::instructions::tlb;
use x86_64::registers::control::{Cr4, Cr4Flags};

static REQUESTED: AtomicU64 = AtomicU64::new(0);
static DONE: [AtomicU64; CORES_MAX] = [const { AtomicU64::new(0) }; CORES_MAX];

/// Flushes every core's TLB. Waits with interrupts on, so that two callers do not block each other.
pub fn flush_all_cores() {
    let request = REQUESTED.fetch_add(1, SeqCst) + 1;
    for (_, core) in core_local::online_cores() {
        without_interrupts(|| apic::send_tlb_flush(core.apic_id.load(SeqCst)));
    }
    while core_local::online_cores().any(|(core, _)| DONE[core].load(SeqCst) < request) {
        core::hint::spin_loop();
    }
}

pub fn on_interrupt(_: usize) {
    let (request, flags) = (REQUESTED.load(SeqCst), Cr4::read());
    if flags.contains(Cr4Flags::PAGE_GLOBAL) {
        // SAFETY: toggling this bit only flushes all translations, including global ones.
        unsafe {
            Cr4::write(flags - Cr4Flags::PAGE_GLOBAL);
            Cr4::write(flags);
        }
    } else {
        tlb::flush_all();
    }
    DONE[core_local::index()].store(request, SeqCst);
}
