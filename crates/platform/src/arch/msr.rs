//! Access to model-specific registers that may not exist.
//!
//! Hypervisors and emulators often lack registers that CPUID implies, and firmware locks others. Such an access raises
//! a general protection fault, which is turned into a result here. The core must have loaded its GDT and IDT.

use super::traps::TrapFrame;
use super::vectors::GENERAL_PROTECTION;
use core::arch::{asm, naked_asm};

/// Reads a register; `None` if the processor refuses.
pub(super) fn read(register: u32) -> Option<u64> {
    // SAFETY: reading a register does not affect memory.
    unsafe { execute(rdmsr, register, 0) }
}

/// Writes a register; returns `false` if the processor refuses.
///
/// # Safety
///
/// The new value must not break memory safety.
pub(super) unsafe fn write(register: u32, value: u64) -> bool {
    // SAFETY: guaranteed by the caller.
    unsafe { execute(wrmsr, register, value) }.is_some()
}

/// # Safety
///
/// `stub` is `rdmsr` or `wrmsr`, and the access must not break memory safety.
unsafe fn execute(stub: unsafe extern "custom" fn(), register: u32, value: u64) -> Option<u64> {
    let mut low = value as u32;
    let mut high = (value >> 32) as u32;
    let mut has_faulted = 0u64;
    // SAFETY: the stubs and `handle_fault` change only the declared registers.
    unsafe {
        asm!(
            "call {}",
            in(reg) stub,
            in("ecx") register,
            inout("eax") low,
            inout("edx") high,
            inout("rsi") has_faulted,
        );
    }
    (has_faulted == 0).then_some(u64::from(high) << 32 | u64::from(low))
}

/// # Safety
///
/// Called only by `execute`.
#[unsafe(naked)]
unsafe extern "custom" fn rdmsr() {
    naked_asm!("rdmsr", "ret");
}

/// # Safety
///
/// Called only by `execute`.
#[unsafe(naked)]
unsafe extern "custom" fn wrmsr() {
    naked_asm!("wrmsr", "ret");
}

/// If one of the stubs has faulted, skips its instruction, tells `execute`, and returns `true`.
pub(super) fn handle_fault(frame: &mut TrapFrame) -> bool {
    const INSTRUCTION_BYTES: u64 = 2;
    let stubs = [rdmsr as *const () as u64, wrmsr as *const () as u64];
    let is_own = frame.vector == GENERAL_PROTECTION && stubs.contains(&frame.rip);
    if is_own {
        frame.rip += INSTRUCTION_BYTES;
        frame.rsi = 1;
    }
    is_own
}
