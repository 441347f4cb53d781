//! Wasmtime's platform hooks for compiled programs.
//!
//! Provides fault handling, a thread-local word for each fiber, and locks.
//!
//! The interface is declared in Wasmtime's `vm/sys/custom/capi.rs` and linked by symbol name.

use super::traps::TrapFrame;
use super::{core_local, cpu, fiber};
use core::ops::Range;
use core::sync::atomic::{AtomicUsize, Ordering::*};
use spin::Once;
use x86_64::instructions::interrupts;

/// Wasmtime's trap handler. If a program caused the fault, the handler unwinds that program. Otherwise the handler
/// returns.
type Handler = extern "C" fn(at: usize, frame: usize, has_address: bool, address: usize);

static HANDLER: Once<Handler> = Once::new();

/// Kernel code lies above this address.
const KERNEL_BASE: u64 = 0xffff_ffff_8000_0000;
const DIVISION: u64 = 0;
const INVALID_OPCODE: u64 = 6;
const PAGE_FAULT: u64 = 14;

/// If a program caused the fault, redirects the fault to Wasmtime's handler and returns `true`. The handler runs on the
/// program's stack, because its final jump is not possible from an exception stack.
pub(super) fn handle_fault(frame: &mut TrapFrame) -> bool {
    let is_fault = matches!(frame.vector, DIVISION | INVALID_OPCODE | PAGE_FAULT);
    // A thread word of zero means that the thread runs no program.
    let is_program = frame.rip < KERNEL_BASE && core_local::thread_word() != 0;
    if !is_fault || !is_program || HANDLER.get().is_none() {
        return false;
    }
    frame.rdi = frame.rip;
    frame.rsi = frame.rbp;
    frame.rdx = u64::from(frame.vector == PAGE_FAULT);
    frame.rcx = cpu::fault_address();
    return_into(frame, end_program as *const ());
    true
}

/// Ends an interrupted program as if it had called the function at `trap`.
pub(super) fn force_trap(frame: &mut TrapFrame, trap: &Range<u64>) {
    frame.rdi = trap.start;
    frame.rsi = trap.end;
    frame.rdx = frame.rbp;
    return_into(frame, end_by_trap as *const ());
}

fn return_into(frame: &mut TrapFrame, function: *const ()) {
    frame.rip = function as u64;
    // Align the stack as it would be after a `call` instruction.
    frame.rsp = (frame.rsp & !15) - 8;
}

/// Ends the program by reporting a trap to Wasmtime. Only Wasmtime knows the address of the trapping instruction, so
/// every address in `start..end` is tried.
extern "C" fn end_by_trap(start: usize, end: usize, frame: usize) -> ! {
    if let Some(handler) = HANDLER.get() {
        (start..end).for_each(|at| handler(at, frame, false, 0));
    }
    panic!("the function at {start:#x} has no trap")
}

extern "C" fn end_program(at: usize, frame: usize, has_address: bool, address: usize) -> ! {
    if let Some(handler) = HANDLER.get() {
        handler(at, frame, has_address, address);
    }
    panic!("code outside of the kernel failed at {at:#x}, address {address:#x}")
}

#[unsafe(no_mangle)]
extern "C" fn wasmtime_init_traps(handler: Handler) -> i32 {
    HANDLER.call_once(|| handler);
    0
}

#[unsafe(no_mangle)]
extern "C" fn wasmtime_tls_get(_slot: usize) -> *mut u8 {
    fiber::with_current(|it| it.engine_word.load(Relaxed)).unwrap_or(0) as *mut u8
}

#[unsafe(no_mangle)]
extern "C" fn wasmtime_tls_set(_slot: usize, word: *mut u8) {
    // There is always a current fiber, because programs run only in fibers.
    fiber::with_current(|it| it.engine_word.store(word as usize, Relaxed));
}

/// A reader-writer spin lock. It is held with interrupts off, because code that interrupted the holder could deadlock.
///
/// The word counts the readers. `WRITER` is set while a writer holds the lock.
struct Lock<'a>(&'a AtomicUsize);

const WRITER: usize = 1 << 63;

impl Lock<'_> {
    fn acquire(&self, next: impl Fn(usize) -> Option<usize>) {
        let was_on = interrupts::are_enabled();
        interrupts::disable();
        while self.0.try_update(Acquire, Relaxed, &next).is_err() {
            core::hint::spin_loop();
        }
        let local = core_local::current();
        if local.locks.fetch_add(1, Relaxed) == 0 {
            local.had_interrupts.store(was_on, Relaxed);
        }
    }

    fn release(&self, count: usize) {
        self.0.fetch_sub(count, Release);
        let local = core_local::current();
        if local.locks.fetch_sub(1, Relaxed) == 1 && local.had_interrupts.load(Relaxed) {
            interrupts::enable();
        }
    }

    fn write(&self) {
        self.acquire(|word| (word == 0).then_some(WRITER));
    }

    fn read(&self) {
        self.acquire(|word| (word & WRITER == 0).then_some(word + 1));
    }
}

macro_rules! locks {
    ($($name:ident: |$lock:ident| $does:expr;)+) => {
        $(
            /// # Safety
            ///
            /// `word` must point to a lock word that is valid for the whole call.
            #[unsafe(no_mangle)]
            unsafe extern "C" fn $name(word: *mut usize) {
                // SAFETY: guaranteed by the caller; only these functions access a lock word.
                let $lock = Lock(unsafe { AtomicUsize::from_ptr(word) });
                $does;
            }
        )+
    };
}

locks! {
    wasmtime_sync_lock_acquire: |lock| lock.write();
    wasmtime_sync_lock_release: |lock| lock.release(WRITER);
    wasmtime_sync_rwlock_read: |lock| lock.read();
    wasmtime_sync_rwlock_read_release: |lock| lock.release(1);
    wasmtime_sync_rwlock_write: |lock| lock.write();
    wasmtime_sync_rwlock_write_release: |lock| lock.release(WRITER);
}

/// Does nothing, because a lock owns no resources.
#[unsafe(no_mangle)]
extern "C" fn wasmtime_sync_lock_free(_lock: *mut usize) {}

#[unsafe(no_mangle)]
extern "C" fn wasmtime_sync_rwlock_free(_lock: *mut usize) {}
