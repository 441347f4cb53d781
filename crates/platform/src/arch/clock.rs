//! The clock: the time stamp counter (TSC) and its frequency.

use super::port;
use core::arch::x86_64::{__cpuid, _rdtsc};
use core::sync::atomic::{AtomicU64, Ordering::*};
use rayos_base::calibration::measure_rate;
use rayos_base::time::Instant;
use spin::Once;

unsafe extern "C" {
    /// The TSC value at the kernel's first instruction. The PVH entry code writes it.
    static early_tsc: AtomicU64;
}

struct Rate {
    hz: u64,
    source: &'static str,
    /// Nanoseconds per tick, times 2^32.
    nanos_per_tick: u64,
}

static RATE: Once<Rate> = Once::new();

pub fn ticks() -> u64 {
    // SAFETY: every x86_64 processor has the counter, and reading it is harmless.
    unsafe { _rdtsc() }
}

fn zero() -> &'static AtomicU64 {
    // SAFETY: the entry code writes `early_tsc` once, before any Rust code runs.
    unsafe { &early_tsc }
}

/// Records the current TSC value as time zero. Every boot path must call this function, except the PVH entry, which
/// records the value itself.
pub fn set_epoch() {
    zero().store(ticks(), Relaxed);
}

/// Returns the time since the kernel's first instruction, or zero if the TSC has not been calibrated yet.
pub fn now() -> Instant {
    let Some(rate) = RATE.get() else {
        return Instant::ZERO;
    };
    let elapsed = ticks().saturating_sub(zero().load(Relaxed));
    let nanos = (u128::from(elapsed) * u128::from(rate.nanos_per_tick)) >> 32;
    Instant::from_nanos(nanos as u64)
}

/// The TSC value at `moment`.
pub fn ticks_at(moment: Instant) -> u64 {
    let Some(rate) = RATE.get() else {
        return u64::MAX;
    };
    let elapsed = u128::from(moment.as_nanos()) * u128::from(rate.hz) / 1_000_000_000;
    zero()
        .load(Relaxed)
        .saturating_add(u64::try_from(elapsed).unwrap_or(u64::MAX))
}

pub fn hz() -> u64 {
    RATE.get().map_or(0, |rate| rate.hz)
}

/// The calibration source: `cpuid`, `hpet` or `pit`, or `assumed` if the machine has none of these.
pub fn calibration_source() -> &'static str {
    RATE.get().map_or("none", |rate| rate.source)
}

/// Calibrates the TSC; `hpet` is where the HPET is mapped.
pub fn calibrate(hpet: Option<u64>) {
    const ASSUMED_HZ: u64 = 1_000_000_000;
    RATE.call_once(|| {
        let (hz, source) = rate_from_cpuid()
            .map(|hz| (hz, "cpuid"))
            .or_else(|| hpet.and_then(measure_by_hpet).map(|hz| (hz, "hpet")))
            .or_else(|| measure_by_pit().map(|hz| (hz, "pit")))
            .unwrap_or((ASSUMED_HZ, "assumed"));
        Rate {
            hz,
            source,
            nanos_per_tick: ((1_000_000_000u128 << 32) / u128::from(hz)) as u64,
        }
    });
}

fn rate_from_cpuid() -> Option<u64> {
    const HYPERVISOR_TIMING: u32 = 0x4000_0010;
    if __cpuid(0).eax >= 0x15 {
        let leaf = __cpuid(0x15);
        let is_complete = leaf.eax != 0 && leaf.ebx != 0 && leaf.ecx != 0;
        if is_complete {
            return Some(u64::from(leaf.ecx) * u64::from(leaf.ebx) / u64::from(leaf.eax));
        }
    }
    let has_hypervisor = __cpuid(1).ecx & 1 << 31 != 0;
    if has_hypervisor && __cpuid(0x4000_0000).eax >= HYPERVISOR_TIMING {
        let kilohertz = u64::from(__cpuid(HYPERVISOR_TIMING).eax);
        return (kilohertz != 0).then_some(kilohertz * 1_000);
    }
    None
}

/// Measures the TSC frequency against the HPET for two milliseconds.
fn measure_by_hpet(registers: u64) -> Option<u64> {
    const CAPABILITIES: u64 = 0x00;
    const CONFIGURATION: u64 = 0x10;
    const COUNTER: u64 = 0xf0;
    const FEMTOS_PER_SECOND: u64 = 1_000_000_000_000_000;
    // SAFETY: boot has mapped the page permanently and uncached, at the address from the firmware's table; these
    // registers exist in every HPET.
    let read = |offset: u64| unsafe { ((registers + offset) as *const u64).read_volatile() };
    // SAFETY: as for reading; the only write sets the enable bit.
    let enable =
        |value: u64| unsafe { ((registers + CONFIGURATION) as *mut u64).write_volatile(value) };
    let femtos_per_count = read(CAPABILITIES) >> 32;
    // The specification allows at most 100 ns per count; 0 means that there is no HPET.
    if femtos_per_count == 0 || femtos_per_count > 100_000_000 {
        return None;
    }
    enable(read(CONFIGURATION) | 1);
    let hz = FEMTOS_PER_SECOND / femtos_per_count;
    measure_rate(ticks, || read(COUNTER), hz, u32::MAX.into())
}

/// Measures the TSC frequency against the PIT for two milliseconds. Reads the latched count of channel 0, because some
/// virtual machines do not emulate the gate of channel 2.
fn measure_by_pit() -> Option<u64> {
    const PIT_HZ: u64 = 1_193_182;
    const CHANNEL_0: u16 = 0x40;
    const COMMAND: u16 = 0x43;
    const RATE_GENERATOR: u8 = 0b0011_0100;
    const LATCH: u8 = 0;
    let count = || {
        port::write_u8(COMMAND, LATCH);
        u16::from_le_bytes([port::read_u8(CHANNEL_0), port::read_u8(CHANNEL_0)])
    };
    port::write_u8(COMMAND, RATE_GENERATOR);
    port::write_u8(CHANNEL_0, 0);
    port::write_u8(CHANNEL_0, 0);
    // The PIT counts down.
    measure_rate(ticks, || (!count()).into(), PIT_HZ, u16::MAX.into())
}
