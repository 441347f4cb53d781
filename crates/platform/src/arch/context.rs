//! Context switches between threads.
//!
//! Invariants: a context is resumed by one core at a time, and only after the core that
//! left it has switched to another stack. Every switch checks both.

use super::vector_registers::SavedVectorRegisters;
use super::{core_local, vcpu};
use core::arch::naked_asm;
use core::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering::*};

/// The entry point of a thread; it never returns.
pub type ThreadEntry = extern "C" fn(argument: usize) -> !;

const EMPTY: u8 = 0;
const SAVED: u8 = 1;
const RUNNING: u8 = 2;

pub struct ThreadContext {
    stack_pointer: AtomicU64,
    state: AtomicU8,
    /// Whether the thread runs compiled programs. Such programs use vector registers, and other cores may unmap their
    /// pages.
    runs_programs: AtomicBool,
}

impl ThreadContext {
    pub const fn new() -> Self {
        Self {
            stack_pointer: AtomicU64::new(0),
            state: AtomicU8::new(EMPTY),
            runs_programs: AtomicBool::new(false),
        }
    }

    /// Makes context switches also save the vector registers and flush the TLB. `self` must be the running context.
    pub fn enable_programs(&self) {
        self.runs_programs.store(true, Relaxed);
    }

    /// Makes this the context of the running code.
    pub fn adopt_current(&self) {
        self.state.store(RUNNING, Release);
    }

    /// Prepares a stack so that the first switch to this context calls `entry`.
    pub fn prepare(&self, stack_top: u64, entry: ThreadEntry, argument: usize) {
        invariant!(
            self.state.load(Acquire) != RUNNING,
            "a running context cannot be prepared"
        );
        // Build the frame that `swap_stacks` pops: r15, r14, r13, r12, rbx, rbp, return address. The last 0 ends
        // backtraces.
        let frame: [u64; 8] = [
            0,
            0,
            argument as u64,
            entry as *const () as u64,
            0,
            0,
            start as *const () as u64,
            0,
        ];
        let bottom = (stack_top & !15) - size_of_val(&frame) as u64;
        // SAFETY: the caller owns the stack, which is mapped and larger than the frame.
        unsafe { (bottom as *mut [u64; 8]).write(frame) };
        self.stack_pointer.store(bottom, Relaxed);
        self.runs_programs.store(false, Relaxed);
        self.state.store(SAVED, Release);
    }

    /// Whether the context is saved and its stack no longer in use.
    pub fn is_saved(&self) -> bool {
        self.state.load(Acquire) == SAVED
    }

    /// The saved stack pointer, for backtraces of waiting threads.
    pub fn saved_stack_pointer(&self) -> u64 {
        self.stack_pointer.load(Relaxed)
    }
}

impl Default for ThreadContext {
    fn default() -> Self {
        Self::new()
    }
}

/// Switches from the running context `from` to the context `to`. Returns when another switch resumes `from`. Interrupts
/// must be off.
pub fn switch(from: &'static ThreadContext, to: &'static ThreadContext) {
    // This comes first, so that a guest's vector registers are not saved as the thread's.
    vcpu::unload();

    // Save and clear the thread-local word, so that a new thread starts with zero.
    let word = core_local::swap_thread_word(0);
    let runs_programs = from.runs_programs.load(Relaxed);
    let mut vectors = SavedVectorRegisters::empty();
    if runs_programs {
        vectors.save();
        super::fiber::clear_breakpoint();
    }
    swap(from, to);
    core_local::swap_thread_word(word);
    if runs_programs {
        // SAFETY: `vectors.save()` was called above.
        unsafe { vectors.restore() };
        // Flush the TLB: the thread may now be on another core, or pages may have been unmapped meanwhile.
        x86_64::instructions::tlb::flush_all();
    }
}

/// Switches stacks without saving any other state. Neither context may be moved until `from` is resumed.
#[inline(always)]
pub(super) fn swap(from: &ThreadContext, to: &ThreadContext) {
    invariant!(
        !x86_64::instructions::interrupts::are_enabled(),
        "context switch with interrupts enabled"
    );
    let is_ours = to
        .state
        .compare_exchange(SAVED, RUNNING, AcqRel, Acquire)
        .is_ok();
    invariant!(is_ours, "resumed a context that was not saved");
    // SAFETY: `to` was saved by `swap_stacks` or laid out by `prepare`, and the exchange above made this core its only
    // user. `from` is the context that is running on this core.
    unsafe {
        swap_stacks(
            from.stack_pointer.as_ptr(),
            to.stack_pointer.load(Relaxed),
            from.state.as_ptr(),
        )
    };
}

/// Switches to the stack `to`. Sets `from_state` to `SAVED` only once the old stack is no longer in use.
///
/// # Safety
///
/// `to` must have been laid out by this function or by `prepare`, and no other core may resume it. Interrupts must be
/// off.
#[unsafe(naked)]
unsafe extern "C" fn swap_stacks(from_pointer: *mut u64, to: u64, from_state: *mut u8) {
    naked_asm!(
        "push rbp",
        "push rbx",
        "push r12",
        "push r13",
        "push r14",
        "push r15",
        "mov [rdi], rsp",
        "mov rsp, rsi",
        "mov byte ptr [rdx], {saved}",
        "pop r15",
        "pop r14",
        "pop r13",
        "pop r12",
        "pop rbx",
        "pop rbp",
        "ret",
        saved = const SAVED,
    );
}

/// Thread entry stub: `prepare` has put the entry point in `r12` and its argument in `r13`. Aligns the stack for the
/// call.
///
/// # Safety
///
/// Must only be reached by the `ret` of `swap_stacks`.
#[unsafe(naked)]
unsafe extern "custom" fn start() {
    naked_asm!(
        "xor ebp, ebp",
        "mov rdi, r13",
        "sub rsp, 8",
        "sti",
        "call r12",
        "ud2"
    );
}

/// Continues at `entry` on another stack and abandons the current one.
pub fn continue_on_stack(stack_top: u64, entry: ThreadEntry, argument: usize) -> ! {
    let context = ThreadContext::new();
    context.prepare(stack_top, entry, argument);
    x86_64::instructions::interrupts::disable();
    // `start` enables interrupts again.
    swap(&ThreadContext::new(), &context);
    panic!("an abandoned stack was resumed")
}
