//! The clock: kvmclock, or the time stamp counter (TSC) and its frequency.

use super::tsc_sync::TscSync;
use super::{core_local, kvmclock, port};
use core::arch::x86_64::{__cpuid, _rdtsc};
use core::sync::atomic::{AtomicBool, AtomicU64, Ordering::*};
use rayos_base::calibration::{measure_rate, read_together, refine_rate};
use rayos_base::time::Instant;
use spin::Once;
use x86_64::instructions::interrupts::without_interrupts;

/// A second in nanoseconds, times 2^32.
pub(super) const SCALED_SECOND: u64 = 1_000_000_000 << 32;

unsafe extern "C" {
    /// The TSC value at the kernel's first instruction. The PVH entry code writes it.
    static early_tsc: AtomicU64;
}

struct Rate {
    hz: u64,
    source: &'static str,
    /// Nanoseconds per tick, times 2^32.
    nanos_per_tick: u64,
    /// What to add to kvmclock for the time since boot, if kvmclock is used.
    kvmclock_offset: Option<i64>,
    /// The timer for the second measurement, and its first reading. `None` if the frequency is exact.
    reference: Option<(ReferenceTimer, (u64, u64))>,
}

/// The frequency after the second measurement. The clock changes over to it at the TSC value `from_ticks`.
struct RefinedRate {
    hz: u64,
    nanos_per_tick: u64,
    from_ticks: u64,
    from_nanos: u64,
}

/// A timer of known frequency that runs all the time.
#[derive(Clone, Copy)]
enum ReferenceTimer {
    Hpet { registers: u64, hz: u64 },
    AcpiPm { port: u16 },
}

static RATE: Once<Rate> = Once::new();
static REFINED: Once<RefinedRate> = Once::new();
static SYNC: TscSync = TscSync::new();
/// Whether the TSC is read through `SYNC`, which is slower because all cores write to it.
static USES_SYNC: AtomicBool = AtomicBool::new(false);

pub fn ticks() -> u64 {
    // SAFETY: every x86_64 processor has the counter, and reading it is harmless.
    unsafe { _rdtsc() }
}

/// Reads the TSC after all earlier loads, which RDTSC alone may overtake (Intel SDM vol. 2B, RDTSC).
pub(super) fn ordered_ticks() -> u64 {
    // SAFETY: a fence only orders instructions.
    unsafe { core::arch::asm!("lfence", options(nostack, preserves_flags)) };
    ticks()
}

/// Keeps a later RDTSC behind all earlier loads. Older AMD processors order it by MFENCE, not by LFENCE.
fn fence() {
    // SAFETY: a fence only orders instructions.
    unsafe { core::arch::asm!("mfence", "lfence", options(nostack, preserves_flags)) };
}

/// Reads the TSC on the scale of the boot core, whichever core runs the caller.
pub(super) fn corrected_ticks() -> u64 {
    if !USES_SYNC.load(Relaxed) {
        return ticks();
    }
    let counter = || {
        fence();
        ticks()
    };
    without_interrupts(|| SYNC.read(core_local::index(), counter))
}

/// The cycles that the clock adds to the running core's TSC.
pub fn tsc_offset() -> i64 {
    if !USES_SYNC.load(Relaxed) {
        return 0;
    }
    // A reading raises the offset if this core has fallen behind.
    corrected_ticks();
    SYNC.offset(core_local::index())
}

pub(super) fn to_nanos(ticks: u64, nanos_per_tick: u64) -> u64 {
    ((u128::from(ticks) * u128::from(nanos_per_tick)) >> 32) as u64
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
    if let Some(offset) = rate.kvmclock_offset {
        return Instant::from_nanos(kvmclock::nanos().saturating_add_signed(offset));
    }
    Instant::from_nanos(nanos_at(rate, corrected_ticks()))
}

#[inline]
fn nanos_at(rate: &Rate, ticks: u64) -> u64 {
    match REFINED.get() {
        Some(refined) if ticks >= refined.from_ticks => {
            refined.from_nanos + to_nanos(ticks - refined.from_ticks, refined.nanos_per_tick)
        }
        _ => to_nanos(
            ticks.saturating_sub(zero().load(Relaxed)),
            rate.nanos_per_tick,
        ),
    }
}

/// Like `now`, but after all earlier loads, so that the time can be compared with one that another core has stored.
pub fn ordered_now() -> Instant {
    fence();
    now()
}

/// The value of the running core's TSC at `moment`, or its present value if that has passed.
pub fn ticks_at(moment: Instant) -> u64 {
    let left = u128::from(moment.since(now()).as_nanos()) * u128::from(hz()) / 1_000_000_000;
    ticks().saturating_add(u64::try_from(left).unwrap_or(u64::MAX))
}

pub fn hz() -> u64 {
    RATE.get().map_or(0, |rate| {
        let present = rate.kvmclock_offset.and_then(|_| kvmclock::hz());
        let refined = REFINED.get().map(|it| it.hz);
        present.or(refined).unwrap_or(rate.hz)
    })
}

/// Where the frequency comes from: one of the sources in `calibrate`, or `assumed`.
pub fn calibration_source() -> &'static str {
    RATE.get().map_or("none", |rate| rate.source)
}

/// Starts the clock. `hpet` is where the HPET is mapped, and `pm_timer` the port of the ACPI timer. Returns `false` if
/// no source works, so that 1 GHz is assumed.
#[must_use]
pub fn calibrate(
    hpet: Option<u64>,
    pm_timer: Option<u16>,
    measure_by_rtc: fn() -> Option<u64>,
) -> bool {
    const PLAUSIBLE_HZ: core::ops::Range<u64> = 1_000_000..100_000_000_000;

    kvmclock::enable();
    let pm_timer = pm_timer.map(|port| ReferenceTimer::AcpiPm { port });
    let sources: [(&str, &dyn Fn() -> Option<u64>); 6] = [
        ("kvmclock", &kvmclock::hz),
        ("cpuid", &rate_from_cpuid),
        ("hpet", &|| ReferenceTimer::start_hpet(hpet?)?.measure()),
        ("acpi-pm", &|| pm_timer?.measure()),
        ("pit", &measure_by_pit),
        ("rtc", &measure_by_rtc),
    ];

    let mut rates = sources
        .into_iter()
        .filter_map(|(name, hz)| Some((name, hz()?)));
    let found = rates.find(|(_, hz)| PLAUSIBLE_HZ.contains(hz));
    let (source, hz) = found.unwrap_or(("assumed", 1_000_000_000));

    let timer = match source {
        "hpet" => hpet.and_then(ReferenceTimer::start_hpet),
        "acpi-pm" => pm_timer,
        _ => None,
    };
    let reference = timer.and_then(|it| Some((it, it.read_with_tsc()?)));

    let nanos_per_tick = SCALED_SECOND / hz;
    let elapsed = to_nanos(ticks().saturating_sub(zero().load(Relaxed)), nanos_per_tick);
    RATE.call_once(|| Rate {
        hz,
        source,
        nanos_per_tick,
        kvmclock_offset: (source == "kvmclock")
            .then(|| elapsed.wrapping_sub(kvmclock::nanos()) as i64),
        reference,
    });
    found.is_some()
}

/// Ends the second measurement of the frequency, once a second has passed since `calibrate`. Call this regularly.
pub fn refine_when_due() {
    /// The new rate starts 1/100 s ahead, so that no core has yet used the old rate beyond that point.
    const LEAD_DIVISOR: u64 = 100;

    let Some(rate) = RATE.get() else { return };
    let Some((timer, first)) = rate.reference else {
        return;
    };
    if REFINED.is_completed() || corrected_ticks().saturating_sub(first.1) < rate.hz {
        return;
    }

    let last = timer.read_with_tsc();
    let refined = last.and_then(|it| refine_rate(rate.hz, first, it, timer.hz(), timer.mask()));
    let hz = refined.unwrap_or(rate.hz);
    without_interrupts(|| {
        let from_ticks = corrected_ticks() + hz / LEAD_DIVISOR;
        let from_nanos = nanos_at(rate, from_ticks);
        REFINED.call_once(|| RefinedRate {
            hz,
            nanos_per_tick: SCALED_SECOND / hz,
            from_ticks,
            from_nanos,
        });
    });
}

/// Makes every reading of the clock compare the TSCs. The boot core calls this before it starts the others, and keeps
/// reading the clock while it waits for them.
pub fn begin_sync_check() {
    // With kvmclock, the host corrects each core's time.
    let uses_tsc = RATE.get().is_some_and(|it| it.kvmclock_offset.is_none());
    USES_SYNC.store(uses_tsc, SeqCst);
    now();
}

/// Starts the clock of a secondary core, and takes its readings for the comparison.
pub fn start_on_core() {
    const READINGS: usize = 500;
    kvmclock::enable();
    for _ in 0..READINGS {
        now();
    }
}

/// Returns whether the clocks of all cores agree. If they do not, they are corrected from now on.
pub fn end_sync_check() -> bool {
    now();
    USES_SYNC.store(SYNC.has_skew(), SeqCst);
    !SYNC.has_skew()
}

/// Measures the TSC frequency against a timer of at least 1 MHz. An absent timer is given up early, because each access
/// is slow in a virtual machine.
fn measure_by(timer: impl Fn() -> u64, hz: u64, mask: u64) -> Option<u64> {
    const PROBES_MAX: usize = 1000;
    let first = timer();
    (0..PROBES_MAX).find(|_| timer() != first)?;
    measure_rate(ticks, timer, hz, mask)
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

fn read_hpet(registers: u64, offset: u64) -> u64 {
    // SAFETY: boot has mapped the page permanently and uncached, at the address from the firmware's table; the
    // registers that this module reads exist in every HPET.
    unsafe { ((registers + offset) as *const u64).read_volatile() }
}

impl ReferenceTimer {
    /// Enables the HPET's counter, unless there is none.
    fn start_hpet(registers: u64) -> Option<Self> {
        const CAPABILITIES: u64 = 0x00;
        const CONFIGURATION: u64 = 0x10;
        const FEMTOS_PER_SECOND: u64 = 1_000_000_000_000_000;
        let femtos_per_count = read_hpet(registers, CAPABILITIES) >> 32;
        // The specification allows at most 100 ns per count; 0 means that there is no HPET.
        if femtos_per_count == 0 || femtos_per_count > 100_000_000 {
            return None;
        }

        let enabled = read_hpet(registers, CONFIGURATION) | 1;
        // SAFETY: as for reading; the write only sets the enable bit.
        unsafe { ((registers + CONFIGURATION) as *mut u64).write_volatile(enabled) };
        let hz = FEMTOS_PER_SECOND / femtos_per_count;
        Some(Self::Hpet { registers, hz })
    }

    const fn hz(self) -> u64 {
        match self {
            Self::Hpet { hz, .. } => hz,
            Self::AcpiPm { .. } => 3_579_545,
        }
    }

    /// The bits that every such timer has: 32 for the HPET, and 24 for the ACPI timer (ACPI 6.5, 4.8.3.3).
    const fn mask(self) -> u64 {
        match self {
            Self::Hpet { .. } => 0xffff_ffff,
            Self::AcpiPm { .. } => 0xff_ffff,
        }
    }

    fn read(self) -> u64 {
        const HPET_COUNTER: u64 = 0xf0;
        match self {
            Self::Hpet { registers, .. } => read_hpet(registers, HPET_COUNTER),
            Self::AcpiPm { port } => port::read_u32(port).into(),
        }
    }

    fn read_with_tsc(self) -> Option<(u64, u64)> {
        read_together(&corrected_ticks, &|| self.read())
    }

    /// Measures the TSC frequency for two milliseconds.
    fn measure(self) -> Option<u64> {
        measure_by(|| self.read(), self.hz(), self.mask())
    }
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
    measure_by(|| (!count()).into(), PIT_HZ, u16::MAX.into())
}
