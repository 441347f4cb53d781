//! The layout of the kernel's address space.

use crate::limits::CONTROL_STACK_BYTES;

/// The start of the direct map of RAM, which is never executable.
pub const DIRECT_BASE: u64 = 0xffff_8000_0000_0000;
pub const HEAP_BASE: u64 = 0xffff_c000_0000_0000;
/// The start of the region that holds the memory and code of programs.
pub const PROGRAMS_BASE: u64 = 0xffff_c800_0000_0000;
/// The start of the stack region. Each stack has a slot of `STACK_SLOT_BYTES` that begins with guard pages.
pub const STACKS_BASE: u64 = 0xffff_d000_0000_0000;
/// The start of the region in which device registers are mapped, with caching disabled.
pub const DEVICES_BASE: u64 = 0xffff_e000_0000_0000;
/// The address of the kernel image. It must match the linker script.
pub const KERNEL_BASE: u64 = 0xffff_ffff_8000_0000;

pub const PAGE_BYTES: u64 = 4096;
pub const HUGE_PAGE_BYTES: u64 = 2 << 20;

/// The size of a stack slot. It is twice the largest stack, so the guard is at least as large as the stack.
pub const STACK_SLOT_BYTES: u64 = 2 * CONTROL_STACK_BYTES as u64;

pub const fn to_direct(physical: u64) -> u64 {
    DIRECT_BASE + physical
}
