//! Saves and restores the vector registers.
//!
//! Compiled programs use these registers. The kernel keeps nothing in them; only `crypto` borrows them.

use core::arch::asm;
use core::mem::MaybeUninit;
use x86_64::registers::control::{Cr0, Cr0Flags, Cr4, Cr4Flags};

/// Size of the `fxsave64` area.
const SAVED_BYTES: usize = 512;
/// The default MXCSR value, which masks all exceptions and rounds to nearest.
const DEFAULT_MXCSR: u32 = 0x1f80;

/// Enables SSE on the running core; every x86_64 processor has it.
pub fn enable() {
    // SAFETY: nothing relies on SSE being off, and no thread has vector state yet.
    unsafe {
        Cr0::update(|flags| {
            flags.remove(Cr0Flags::EMULATE_COPROCESSOR | Cr0Flags::TASK_SWITCHED);
            flags.insert(Cr0Flags::MONITOR_COPROCESSOR);
        });
        Cr4::update(|flags| flags.insert(Cr4Flags::OSFXSR | Cr4Flags::OSXMMEXCPT_ENABLE));
    }
    reset_control();
}

/// Resets the x87 and SSE control settings to the defaults that programs expect. `enable` must have been called first.
pub fn reset_control() {
    // SAFETY: these instructions read a constant, and change only registers that the kernel does not use.
    unsafe { asm!("fninit", "ldmxcsr [{}]", in(reg) &DEFAULT_MXCSR, options(nostack)) };
}

/// The vector registers of a suspended thread.
#[repr(C, align(16))]
pub struct SavedVectorRegisters(MaybeUninit<[u8; SAVED_BYTES]>);

impl SavedVectorRegisters {
    pub const fn empty() -> Self {
        Self(MaybeUninit::uninit())
    }

    pub fn save(&mut self) {
        // SAFETY: the buffer has the size that `fxsave64` writes, and is 16-byte aligned.
        unsafe { asm!("fxsave64 [{}]", in(reg) self.0.as_mut_ptr(), options(nostack)) };
    }

    /// # Safety
    ///
    /// `save` must have been called first.
    pub unsafe fn restore(&self) {
        // SAFETY: the caller guarantees that `save` has filled the buffer.
        unsafe { asm!("fxrstor64 [{}]", in(reg) self.0.as_ptr(), options(nostack)) };
    }
}
