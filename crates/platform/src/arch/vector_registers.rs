//! The vector registers, which compiled programs use and the kernel does not.

use core::arch::asm;
use core::mem::MaybeUninit;
use x86_64::registers::control::{Cr0, Cr0Flags, Cr4, Cr4Flags};

/// What the instruction `fxsave64` writes.
const SAVED_BYTES: usize = 512;
/// All errors are masked, and numbers are rounded to the nearest.
const DEFAULT_MXCSR: u32 = 0x1f80;

/// Makes them usable on the running core; every processor with 64 bits has them.
pub fn enable() {
    // SAFETY: nothing relies on their being off, and no thread has anything in them yet.
    unsafe {
        Cr0::update(|flags| {
            flags.remove(Cr0Flags::EMULATE_COPROCESSOR | Cr0Flags::TASK_SWITCHED);
            flags.insert(Cr0Flags::MONITOR_COPROCESSOR);
        });
        Cr4::update(|flags| flags.insert(Cr4Flags::OSFXSR | Cr4Flags::OSXMMEXCPT_ENABLE));
    }
    reset_control();
}

/// How programs expect them to compute. They have to be enabled.
pub fn reset_control() {
    // SAFETY: it reads a constant, and changes only registers that the kernel does not use.
    unsafe { asm!("fninit", "ldmxcsr [{}]", in(reg) &DEFAULT_MXCSR, options(nostack)) };
}

/// The registers of a thread that does not run.
#[repr(C, align(16))]
pub struct SavedVectors(MaybeUninit<[u8; SAVED_BYTES]>);

impl SavedVectors {
    pub const fn empty() -> Self {
        Self(MaybeUninit::uninit())
    }

    pub fn save(&mut self) {
        // SAFETY: it writes as many bytes as there are, aligned to 16.
        unsafe { asm!("fxsave64 [{}]", in(reg) self.0.as_mut_ptr(), options(nostack)) };
    }

    /// # Safety
    ///
    /// `save` was called before.
    pub unsafe fn restore(&self) {
        // SAFETY: the bytes are those that `save` has written, by the caller's word.
        unsafe { asm!("fxrstor64 [{}]", in(reg) self.0.as_ptr(), options(nostack)) };
    }
}
