//! Fibers: compiled programs on their own stacks, preempted by interrupts.
//!
//! Compiled code contains no preemption checks. When a fiber's slice is over, an interrupt switches back to the thread.
//! The fiber later returns from that interrupt, possibly on another core. If the interrupt finds the program inside a
//! kernel function, such as `memory.copy`, a breakpoint preempts the program when that function returns.
//!
//! Invariant: a fiber is preempted only in its program's own functions, where it holds no lock and can be ended by a
//! trap.

use super::context::{self, ThreadContext};
use super::traps::TrapFrame;
use super::vector_registers::SavedVectorRegisters;
use super::{apic, backtrace, core_local, vcpu, wasmtime_hooks};
use crate::memory::programs;
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Range;
use core::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::*};
use spin::Mutex;
use x86_64::instructions::interrupts::{self, without_interrupts};
use x86_64::registers::debug::{DebugAddressRegister, Dr0, Dr7};

const DEBUG: u64 = 1;
/// The value of DR7 with all breakpoints disabled. Only the reserved bit is set.
const BREAKPOINT_OFF: u64 = 0x400;
const BREAKPOINT_ON: u64 = 0x401;

/// The tick counter that time slices are measured in.
static TICKS: AtomicU64 = AtomicU64::new(0);

/// Address ranges of a program's machine code.
#[derive(Clone)]
pub struct CodeRanges {
    /// The program's functions, without the engine's trampolines.
    pub functions: Range<u64>,
    /// The address range of a function that always traps. The engine knows this function.
    pub trap: Range<u64>,
}

/// A program running on its own stack. Dropping an unfinished fiber cancels it and runs it to its end.
pub struct Fiber {
    control: Arc<FiberControl>,
    _stack: Box<dyn AsMut<[u8]> + Send>,
}

/// The state of a fiber. While the fiber runs, the thread-local word points to this state.
pub(super) struct FiberControl {
    context: ThreadContext,
    caller: ThreadContext,
    stack: Range<u64>,
    text: CodeRanges,
    body: Mutex<Option<Box<dyn FnOnce() + Send>>>,
    /// The addresses of the linear memories that the body has created.
    memories: Mutex<Vec<u64>>,
    /// The tick at which the time slice ends.
    deadline: AtomicU64,
    is_cancelled: AtomicBool,
    has_ended: AtomicBool,
    /// The engine's thread-local word.
    pub engine_word: AtomicUsize,
}

/// The fiber is being dropped, and its body has to return.
pub struct Cancelled;

impl Fiber {
    /// Creates a fiber. Its stack must have a guard page below it.
    pub fn new(
        mut stack: Box<dyn AsMut<[u8]> + Send>,
        text: CodeRanges,
        body: Box<dyn FnOnce() + Send>,
    ) -> Self {
        let Range { start, end } = (*stack).as_mut().as_mut_ptr_range();
        let control = Arc::new(FiberControl {
            context: ThreadContext::new(),
            caller: ThreadContext::new(),
            stack: start as u64..end as u64,
            text,
            body: Mutex::new(Some(body)),
            memories: Mutex::default(),
            deadline: AtomicU64::new(0),
            is_cancelled: AtomicBool::new(false),
            has_ended: AtomicBool::new(false),
            engine_word: AtomicUsize::new(0),
        });
        control.context.prepare(end as u64, run, 0);
        Self {
            control,
            _stack: stack,
        }
    }

    /// Whether the program has to be ended because its memory is damaged.
    pub fn has_lost_pages(&self) -> bool {
        !self.control.has_ended.load(Relaxed) && self.control.has_lost_pages()
    }

    /// Runs the fiber until it ends, suspends itself or has used up `ticks`.
    pub fn resume(&mut self, ticks: u64) {
        let control = &*self.control;
        if control.has_ended.load(Relaxed) {
            return;
        }
        // A program uses the vector registers and DR0.
        vcpu::unload();
        control.deadline.store(TICKS.load(Relaxed) + ticks, Relaxed);
        without_interrupts(|| {
            let word = core_local::swap_thread_word(Arc::as_ptr(&self.control) as usize);
            context::swap(&control.caller, &control.context);
            core_local::swap_thread_word(word);
            clear_breakpoint();
        });
    }
}

impl Drop for Fiber {
    fn drop(&mut self) {
        self.control.is_cancelled.store(true, Relaxed);
        if self.control.body.lock().is_none() {
            self.resume(0);
        }
    }
}

extern "C" fn run(_: usize) -> ! {
    with_current(|control| {
        let body = control.body.lock().take();
        if let Some(body) = body {
            body();
        }
        control.has_ended.store(true, Relaxed);
        interrupts::disable();
        context::swap(&control.context, &control.caller);
    });
    panic!("a fiber was resumed after its end")
}

/// Calls `f` with the current fiber's state. Returns `None` if the running thread is not in a fiber.
pub(super) fn with_current<T>(f: impl FnOnce(&FiberControl) -> T) -> Option<T> {
    // SAFETY: only `resume` stores this pointer in the thread-local word. Code that sees the pointer runs only while
    // `resume` keeps the fiber alive.
    unsafe { (core_local::thread_word() as *const FiberControl).as_ref() }.map(f)
}

pub(crate) fn add_memory(start: u64) {
    with_current(|control| control.memories.lock().push(start));
}

/// [`Fiber::has_lost_pages`] for the running fiber.
pub fn has_lost_pages() -> bool {
    with_current(FiberControl::has_lost_pages) == Some(true)
}

/// Ends the running fiber's time slice. The call returns when the fiber's next slice begins.
pub fn suspend() -> Result<(), Cancelled> {
    let should_continue = with_current(|control| {
        if !control.is_cancelled.load(Relaxed) {
            without_interrupts(|| context::swap(&control.context, &control.caller));
        }
        !control.is_cancelled.load(Relaxed)
    });
    if should_continue != Some(true) {
        return Err(Cancelled);
    }
    Ok(())
}

/// Advances the tick counter and interrupts the cores that run a fiber.
pub fn advance_ticks(ticks: u64) {
    TICKS.fetch_add(ticks, SeqCst);
    for (_, core) in core_local::online_cores().filter(|(_, core)| core.has_thread_word()) {
        without_interrupts(|| apic::send_reschedule(core.apic_id.load(Relaxed)));
    }
}

/// Called at the end of an interrupt: preempts the interrupted fiber if its slice is over.
pub(super) fn maybe_preempt(frame: &mut TrapFrame) {
    with_current(|control| {
        if TICKS.load(Relaxed) < control.deadline.load(Relaxed) {
            return;
        }
        if !control.text.functions.contains(&frame.rip) {
            return control.break_at_return(frame);
        }
        let mut vectors = SavedVectorRegisters::empty();
        vectors.save();
        match suspend() {
            // SAFETY: `vectors.save()` was called above.
            Ok(()) => unsafe { vectors.restore() },
            Err(Cancelled) => wasmtime_hooks::force_trap(frame, &control.text.trap),
        }
    });
}

impl FiberControl {
    fn has_lost_pages(&self) -> bool {
        self.memories
            .lock()
            .iter()
            .any(|it| programs::has_lost_pages(*it))
    }

    /// Sets a breakpoint at the address where the kernel returns to the program. A wrong address is harmless, because
    /// the next tick tries again.
    fn break_at_return(&self, frame: &TrapFrame) {
        let is_readable = |at, bytes| (self.stack.start..=self.stack.end - bytes).contains(&at);
        let mut innermost = None;
        backtrace::walk(frame.rbp, is_readable, |address| {
            innermost = innermost.or(self.text.functions.contains(&address).then_some(address));
        });
        if let Some(address) = innermost {
            core_local::current().has_breakpoint.store(true, Relaxed);
            Dr0::write(address);
            Dr7::write_raw(BREAKPOINT_ON);
        }
    }
}

/// Handles the exception and returns `true` if the preemption breakpoint caused it. Otherwise returns `false`.
pub(super) fn handle_breakpoint(frame: &mut TrapFrame) -> bool {
    let is_own = frame.vector == DEBUG && clear_breakpoint();
    if is_own {
        maybe_preempt(frame);
    }
    is_own
}

/// Clears this core's breakpoint, and returns whether one was set. Interrupts must be off.
pub(super) fn clear_breakpoint() -> bool {
    let was_set = core_local::current().has_breakpoint.swap(false, Relaxed);
    if was_set {
        Dr7::write_raw(BREAKPOINT_OFF);
    }
    was_set
}
