//! The local APIC: the core's timer, and interrupts to other cores.

use super::vectors::{DEVICE_LAST, RESCHEDULE, SPURIOUS, TIMER};
use super::{clock, core_local, cpu};
use core::sync::atomic::{AtomicU64, Ordering::*, compiler_fence};
use rayos_base::calibration::measure_rate;
use rayos_base::limits::CORES_MAX;
use rayos_base::time::Instant;
use spin::Once;
use x86_64::instructions::interrupts::without_interrupts;
use x86_64::registers::model_specific::Msr;

const ID: u32 = 0x02;
const TASK_PRIORITY: u32 = 0x08;
const END_OF_INTERRUPT: u32 = 0x0b;
const SPURIOUS_VECTOR: u32 = 0x0f;
const IN_SERVICE: core::ops::Range<u32> = 0x10..0x18;
const COMMAND_LOW: u32 = 0x30;
const COMMAND_HIGH: u32 = 0x31;
const TIMER_ENTRY: u32 = 0x32;
const PERFORMANCE_ENTRY: u32 = 0x34;
const LINE0_ENTRY: u32 = 0x35;
const LINE1_ENTRY: u32 = 0x36;
const ERROR_ENTRY: u32 = 0x37;
const TIMER_INITIAL: u32 = 0x38;
const TIMER_CURRENT: u32 = 0x39;
const TIMER_DIVIDE: u32 = 0x3e;

const MASKED: u32 = 1 << 16;
const PERIODIC_MODE: u32 = 1 << 17;
const TSC_DEADLINE_MODE: u32 = 2 << 17;
const NON_MASKABLE: u32 = 4 << 8;
const INIT: u32 = 5 << 8;
const START: u32 = 6 << 8;
const ASSERT: u32 = 1 << 14;
const TO_SELF: u32 = 1 << 18;
const DELIVERY_PENDING: u32 = 1 << 12;
const DIVIDE_BY_1: u32 = 0x0b;

const APIC_BASE: u32 = 0x1b;
const X2APIC_MODE: u64 = 1 << 10;
const X2APIC_FIRST: u32 = 0x800;
const TSC_DEADLINE: u32 = 0x6e0;

#[derive(Clone, Copy)]
enum Access {
    /// xAPIC: memory-mapped registers, 16 bytes apart.
    Memory(u64),
    /// x2APIC: model-specific registers.
    X2apic,
}

#[derive(Clone, Copy)]
enum TimerKind {
    /// TSC deadline mode.
    Deadline,
    /// One-shot mode, with the frequency of the counter.
    OneShot { hz: u64 },
}

static ACCESS: Once<Access> = Once::new();
static TIMER_KIND: Once<TimerKind> = Once::new();
/// The deadline of each core's timer in nanoseconds; 0 after it has fired.
static ARMED: [AtomicU64; CORES_MAX] = [const { AtomicU64::new(0) }; CORES_MAX];
static TIMER_INTERRUPTS: [AtomicU64; CORES_MAX] = [const { AtomicU64::new(0) }; CORES_MAX];
/// Number of inter-processor interrupts that were not accepted in time.
static UNDELIVERED: AtomicU64 = AtomicU64::new(0);

/// Selects x2APIC if the firmware has enabled it or one of `apic_ids` needs it, and otherwise the xAPIC that is mapped
/// at `registers`. Then enables the boot core's APIC.
pub fn start(registers: u64, apic_ids: &[u32]) {
    let is_needed = apic_ids.iter().any(|id| short_destination(*id).is_none());
    let is_x2apic = is_in_x2apic_mode() || is_needed && cpu::has(|it| it.has_x2apic());
    // A handler must not use the x2APIC's registers before they exist.
    without_interrupts(|| {
        ACCESS.call_once(|| {
            if is_x2apic {
                Access::X2apic
            } else {
                Access::Memory(registers)
            }
        });
        enable();
    });
}

pub(super) fn is_in_x2apic_mode() -> bool {
    // SAFETY: every processor with a local APIC has this register.
    unsafe { Msr::new(APIC_BASE).read() & X2APIC_MODE != 0 }
}

/// The 8-bit destination by which an xAPIC, an I/O APIC or an MSI reaches a core, if any. 255 means all cores.
pub fn short_destination(apic_id: u32) -> Option<u8> {
    u8::try_from(apic_id).ok().filter(|id| *id != u8::MAX)
}

/// Whether an IPI can be addressed to this core alone.
pub fn is_reachable(apic_id: u32) -> bool {
    match ACCESS.get() {
        Some(Access::X2apic) => apic_id != u32::MAX,
        _ => short_destination(apic_id).is_some(),
    }
}

/// Completes all earlier stores. Unlike other MSR writes, those to the x2APIC and to the TSC deadline may overtake them
/// (Intel SDM 3A, 12.12.3 and 12.5.4.1).
fn fence_before_wrmsr() {
    // SAFETY: fences only order instructions.
    unsafe { core::arch::asm!("mfence", "lfence", options(nostack, preserves_flags)) };
}

fn read(register: u32) -> u32 {
    match ACCESS.get() {
        // SAFETY: the page is mapped uncached for this kernel's life, and the
        // register is one of those above.
        Some(Access::Memory(base)) => unsafe {
            ((base + u64::from(register) * 16) as *const u32).read_volatile()
        },
        // SAFETY: `enable` has switched this mode on, so the registers exist.
        Some(Access::X2apic) => unsafe { Msr::new(X2APIC_FIRST + register).read() as u32 },
        None => 0,
    }
}

fn write(register: u32, value: u32) {
    match ACCESS.get() {
        // SAFETY: as in `read`; all values written are chosen in this file.
        Some(Access::Memory(base)) => unsafe {
            ((base + u64::from(register) * 16) as *mut u32).write_volatile(value)
        },
        // SAFETY: `enable` has switched x2APIC mode on, so the registers exist.
        Some(Access::X2apic) => unsafe {
            Msr::new(X2APIC_FIRST + register).write(u64::from(value))
        },
        None => {}
    }
}

/// The local APIC ID of the running core.
pub fn id() -> u32 {
    match ACCESS.get() {
        Some(Access::X2apic) => read(ID),
        _ => read(ID) >> 24,
    }
}

/// Enables the local APIC of the running core, with its timer stopped.
pub fn enable() {
    if matches!(ACCESS.get(), Some(Access::X2apic)) {
        // The mode is per core, and the firmware may have set it on the boot core only.
        let mut base = Msr::new(APIC_BASE);
        // SAFETY: `start` has checked that the processor has this mode.
        unsafe { base.write(base.read() | X2APIC_MODE) };
    }
    // This comes first, because a disabled APIC keeps all its entries masked (Intel SDM 3A, 12.4.7.2).
    write(SPURIOUS_VECTOR, 1 << 8 | u32::from(SPURIOUS));
    write(TASK_PRIORITY, 0);
    for entry in [TIMER_ENTRY, PERFORMANCE_ENTRY, LINE0_ENTRY, ERROR_ENTRY] {
        write(entry, MASKED);
    }
    write(LINE1_ENTRY, NON_MASKABLE);
    // An interrupt that the firmware left pending has had no EOI, and would block all lower vectors for ever.
    let in_service: u32 = IN_SERVICE.map(|it| read(it).count_ones()).sum();
    (0..in_service).for_each(|_| end_of_interrupt());
    if let Some(kind) = TIMER_KIND.get() {
        set_timer_mode(*kind);
    }
}

/// Selects the timer mode and calibrates it if needed. Called once, after the clock is
/// calibrated.
pub fn choose_timer() {
    let kind = TIMER_KIND.call_once(|| {
        if cpu::has_tsc_deadline() {
            TimerKind::Deadline
        } else {
            TimerKind::OneShot {
                hz: measure_timer(),
            }
        }
    });
    set_timer_mode(*kind);
}

fn set_timer_mode(kind: TimerKind) {
    match kind {
        TimerKind::Deadline => write(TIMER_ENTRY, u32::from(TIMER) | TSC_DEADLINE_MODE),
        TimerKind::OneShot { .. } => {
            write(TIMER_DIVIDE, DIVIDE_BY_1);
            write(TIMER_ENTRY, u32::from(TIMER));
        }
    }
}

fn measure_timer() -> u64 {
    write(TIMER_DIVIDE, DIVIDE_BY_1);
    // Use periodic mode, so that the timer is still counting after a pause of the machine.
    write(TIMER_ENTRY, MASKED | PERIODIC_MODE);
    write(TIMER_INITIAL, u32::MAX);
    let ticks = || u64::from(!read(TIMER_CURRENT));
    let hz = measure_rate(ticks, || clock::now().as_nanos(), 1_000_000_000, u64::MAX);
    write(TIMER_INITIAL, 0);
    hz.unwrap_or(0).max(1)
}

pub fn timer_name() -> &'static str {
    match TIMER_KIND.get() {
        Some(TimerKind::Deadline) => "tsc-deadline",
        Some(TimerKind::OneShot { .. }) => "apic one-shot",
        None => "none",
    }
}

/// Sets the running core's timer to fire at `deadline` or earlier.
///
/// A timer already armed for an earlier time is left alone, because reprogramming costs more than a spurious interrupt.
/// After each interrupt the timer is rearmed for the next deadline.
pub fn arm_timer(now: Instant, deadline: Option<Instant>) {
    let Some(deadline) = deadline else {
        return;
    };
    let armed = &ARMED[core_local::index()];
    if is_early_enough(armed.load(Relaxed), now, deadline) {
        return;
    }
    armed.store(deadline.as_nanos(), Relaxed);
    match TIMER_KIND.get() {
        Some(TimerKind::Deadline) => {
            let ticks = clock::ticks_at(deadline).max(1);
            fence_before_wrmsr();
            // SAFETY: CPUID reports that this register exists.
            unsafe { Msr::new(TSC_DEADLINE).write(ticks) };
        }
        Some(TimerKind::OneShot { hz }) => {
            let nanos = deadline.since(clock::now()).as_nanos();
            let ticks = u128::from(nanos) * u128::from(*hz) / 1_000_000_000;
            // If the deadline exceeds the counter's range, the timer fires early and is rearmed.
            write(TIMER_INITIAL, (ticks.clamp(1, u128::from(u32::MAX))) as u32);
        }
        None => {}
    }
}

/// Whether a timer set to `armed` is still going to fire, and no later than `deadline`.
///
/// An expired timer does not count: its interrupt may have been handled already.
const fn is_early_enough(armed: u64, now: Instant, deadline: Instant) -> bool {
    now.as_nanos() < armed && armed <= deadline.as_nanos()
}

/// Notes that the running core's timer has fired, perhaps before its deadline.
pub fn on_timer() {
    let core = core_local::index();
    ARMED[core].store(0, Relaxed);
    TIMER_INTERRUPTS[core].fetch_add(1, Relaxed);
}

/// The number of times that the timer of `core` has fired.
pub fn timer_interrupts(core: usize) -> u64 {
    TIMER_INTERRUPTS[core].load(Relaxed)
}

/// Sets whether device interrupts are deferred on the running core. The timer and IPIs are not affected.
#[inline]
pub fn defer_device_interrupts(is_deferred: bool) {
    let class = if is_deferred {
        u64::from(DEVICE_LAST >> 4)
    } else {
        0
    };
    // SAFETY: CR8 holds the task priority, which only delays interrupts. `class` fits in the register's four bits.
    unsafe { core::arch::asm!("mov cr8, {}", in(reg) class, options(nostack)) };
}

pub(super) fn end_of_interrupt() {
    write(END_OF_INTERRUPT, 0);
}

fn send(target: u32, command: u32) {
    without_interrupts(|| match ACCESS.get() {
        Some(Access::X2apic) => {
            let value = u64::from(target) << 32 | u64::from(command);
            fence_before_wrmsr();
            // SAFETY: x2APIC mode is on, and writing the command register only sends a message.
            unsafe { Msr::new(X2APIC_FIRST + COMMAND_LOW).write(value) };
        }
        _ => {
            compiler_fence(SeqCst);
            write(COMMAND_HIGH, target << 24);
            write(COMMAND_LOW, command);
            // An IPI is normally accepted within microseconds. Timeouts are counted.
            let is_accepted = (0..100_000).any(|_| read(COMMAND_LOW) & DELIVERY_PENDING == 0);
            if !is_accepted {
                UNDELIVERED.fetch_add(1, Relaxed);
            }
        }
    });
}

/// Makes another core check its run queue.
pub fn send_reschedule(apic_id: u32) {
    send(apic_id, ASSERT | u32::from(RESCHEDULE));
}

/// Interrupts the running core.
pub fn send_to_self(vector: u8) {
    send(0, ASSERT | TO_SELF | u32::from(vector));
}

/// Makes a core flush its TLB.
pub fn send_tlb_flush(apic_id: u32) {
    send(apic_id, ASSERT | u32::from(super::vectors::TLB_FLUSH));
}

/// Sends a non-maskable interrupt.
pub fn send_nmi(apic_id: u32) {
    send(apic_id, ASSERT | NON_MASKABLE);
}

pub fn send_init(apic_id: u32) {
    send(apic_id, ASSERT | INIT);
}

/// Starts a core after `send_init` has reset it. The core begins executing at `address`, which must be a page below 1
/// MiB.
pub fn send_startup_ipi(apic_id: u32, address: u64) {
    send(apic_id, ASSERT | START | (address >> 12) as u32 & 0xff);
}

pub fn undelivered_ipi_count() -> u64 {
    UNDELIVERED.load(Relaxed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timer_is_left_alone_only_while_it_fires_in_time() {
        let at = Instant::from_nanos;
        assert!(is_early_enough(20, at(10), at(20)));
        assert!(is_early_enough(20, at(10), at(30)));
        assert!(!is_early_enough(20, at(10), at(19)), "too late");
        assert!(!is_early_enough(0, at(10), at(20)), "has fired");
        assert!(!is_early_enough(20, at(20), at(30)), "may have fired");
    }
}
