//! KVM's paravirtual clock (Linux, `Documentation/virt/kvm/x86/msr.rst`).
//!
//! The host keeps a record for each core that converts its TSC to nanoseconds. It updates the record when the TSC jumps
//! or changes its frequency, for example after a live migration.

use super::{clock, core_local, cpu};
use crate::memory::address_space::translate;
use core::arch::x86_64::__cpuid;
use core::sync::atomic::{AtomicU64, Ordering::*};
use rayos_base::limits::CORES_MAX;
use x86_64::instructions::interrupts::without_interrupts;
use x86_64::registers::model_specific::Msr;

const MSR_SYSTEM_TIME: u32 = 0x4b56_4d01;
const ENABLE: u64 = 1;
const FEATURE_CLOCKSOURCE2: u32 = 1 << 3;
/// The flag by which the host promises that time is monotonic across cores.
const TSC_STABLE: u8 = 1;

/// A `pvclock_vcpu_time_info`. The alignment keeps it within one page.
#[repr(align(32))]
struct TimeInfo([AtomicU64; 4]);

static RECORDS: [TimeInfo; CORES_MAX] =
    [const { TimeInfo([const { AtomicU64::new(0) }; 4]) }; CORES_MAX];
/// The latest time that any core has read without `TSC_STABLE`.
static LATEST: AtomicU64 = AtomicU64::new(0);

fn is_offered() -> bool {
    // KVM's leaves move up by 0x100 if it also emulates Hyper-V.
    let has_clock = |base| {
        let leaf = __cpuid(base);
        let signature = [leaf.ebx, leaf.ecx, leaf.edx].map(u32::to_le_bytes);
        signature.as_flattened() == b"KVMKVMKVM\0\0\0"
            && __cpuid(base + 1).eax & FEATURE_CLOCKSOURCE2 != 0
    };
    cpu::has_hypervisor() && [0x4000_0000, 0x4000_0100].into_iter().any(has_clock)
}

/// Registers the running core's record, if the host offers kvmclock.
pub(super) fn enable() {
    let record = &raw const RECORDS[core_local::index()];
    if is_offered()
        && let Some(record) = translate(record as u64)
    {
        // SAFETY: CPUID reports the register. The host writes only to the record, which is static and atomic.
        unsafe { Msr::new(MSR_SYSTEM_TIME).write(record.physical | ENABLE) };
    }
}

/// Returns the time in nanoseconds, the nanoseconds per tick times 2^32, and the flags. All are 0 before `enable`.
fn read() -> (u64, u64, u8) {
    without_interrupts(|| {
        let [version, fields @ ..] = &RECORDS[core_local::index()].0;
        loop {
            let before = version.load(Acquire);
            let [stamp, nanos, scale] = fields.each_ref().map(|field| field.load(Acquire));
            let ticks = clock::ordered_ticks().saturating_sub(stamp);
            // The version is odd while the host writes.
            if before & 1 == 0 && version.load(Acquire) == before {
                let factor = u64::from(scale as u32);
                let shift = (scale >> 32) as i8;
                let factor = match shift {
                    0.. => factor.unbounded_shl(shift.unsigned_abs().into()),
                    _ => factor.unbounded_shr(shift.unsigned_abs().into()),
                };
                let nanos = nanos.wrapping_add(clock::to_nanos(ticks, factor));
                return (nanos, factor, (scale >> 40) as u8);
            }
        }
    })
}

/// Nanoseconds since a moment that the host has chosen.
pub(super) fn nanos() -> u64 {
    let (nanos, _, flags) = read();
    match flags & TSC_STABLE {
        0 => LATEST.fetch_max(nanos, Relaxed).max(nanos),
        _ => nanos,
    }
}

/// The present frequency of the TSC, or `None` without kvmclock.
pub(super) fn hz() -> Option<u64> {
    let (_, nanos_per_tick, _) = read();
    clock::SCALED_SECOND.checked_div(nanos_per_tick)
}
