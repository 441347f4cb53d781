//! The layout of the kernel's address space.

use crate::limits::LARGE_STACK_BYTES;

/// The direct map of physical memory; never executable.
pub const DIRECT_BASE: u64 = 0xffff_8000_0000_0000;
pub const HEAP_BASE: u64 = 0xffff_c000_0000_0000;
/// Programs: their memory and their code, in areas of their own.
pub const PROGRAMS_BASE: u64 = 0xffff_c800_0000_0000;
/// Stacks, each in a slot of `STACK_SLOT_BYTES` that starts with guard pages.
pub const STACKS_BASE: u64 = 0xffff_d000_0000_0000;
/// Device registers, uncached.
pub const DEVICES_BASE: u64 = 0xffff_e000_0000_0000;
/// The kernel image; must match the linker script.
pub const KERNEL_BASE: u64 = 0xffff_ffff_8000_0000;

pub const PAGE_BYTES: u64 = 4096;
pub const HUGE_PAGE_BYTES: u64 = 2 << 20;

/// The size of a stack slot. It is twice the largest stack, so the guard is at least as large as the stack.
pub const STACK_SLOT_BYTES: u64 = 2 * LARGE_STACK_BYTES as u64;

pub const fn to_direct(physical: u64) -> u64 {
    DIRECT_BASE + physical
}
