//! The stack on which every boot path runs until memory is set up.

use super::address_space::{next_entry, translate};
use super::layout::{HUGE_PAGE_BYTES, PAGE_BYTES};
use core::sync::atomic::{AtomicU64, Ordering::SeqCst};
use x86_64::VirtAddr;
use x86_64::structures::paging::PageTableFlags as Flags;

/// The size including the guard page. The quick build needs about half of it.
pub(crate) const BYTES: usize = 256 * 1024;

#[repr(align(4096))]
pub(crate) struct PageAligned<T>(T);

pub(crate) static mut STACK: PageAligned<[u8; BYTES]> = PageAligned([0; BYTES]);

/// The address of the lowest page, which `unmap_guard` removes.
pub(super) fn guard_page() -> u64 {
    &raw const STACK as u64
}

/// Abandons the boot loader's stack, and continues at `entry` on this one.
pub fn enter<T>(entry: extern "C" fn(&'static mut T) -> !, argument: &'static mut T) -> ! {
    // SAFETY: boot calls this once, before anything uses the stack. The zeros end backtraces, and align the stack as a
    // call would.
    unsafe {
        core::arch::asm!(
            "mov rsp, rsi", "xor ebp, ebp", "push rbp", "jmp rax",
            in("rsi") guard_page() + BYTES as u64,
            in("rax") entry,
            in("rdi") core::ptr::from_mut(argument),
            options(noreturn),
        )
    }
}

/// Removes the guard page from the page tables that the kernel was entered with, so that an overflow faults.
pub fn unmap_guard() {
    static TABLE: PageAligned<[AtomicU64; 512]> = PageAligned([const { AtomicU64::new(0) }; 512]);
    const FLAGS: u64 = Flags::PRESENT.union(Flags::WRITABLE).bits();
    let guard = guard_page();
    let frame_of = |address| invariant!(some translate(address), "the kernel is mapped").physical;
    match next_entry(&mut (guard..guard + PAGE_BYTES)) {
        Some((entry, PAGE_BYTES)) => entry.store(0, SeqCst),
        Some((entry, HUGE_PAGE_BYTES)) => {
            let first = frame_of(guard - guard % HUGE_PAGE_BYTES);
            let hole = frame_of(guard);
            for (slot, frame) in TABLE.0.iter().zip((first..).step_by(PAGE_BYTES as usize)) {
                slot.store(if frame == hole { 0 } else { frame | FLAGS }, SeqCst);
            }
            entry.store(frame_of(&raw const TABLE as u64) | FLAGS, SeqCst);
        }
        _ => panic!("the kernel is not mapped with pages of 4 KiB or 2 MiB"),
    }
    x86_64::instructions::tlb::flush(VirtAddr::new(guard));
}
