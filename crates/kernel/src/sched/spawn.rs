//! Starts and ends threads.

use super::table::{CURRENT, RUNNING_SINCE, THREADS, ThreadId, ThreadState, claim};
use super::threads::{CORES, PRIORITY_IDLE, suspend, unpark};
use core::sync::atomic::Ordering::{Relaxed, Release};
use rayos_base::fixed::Text;
use rayos_platform::arch::{clock, core_local};
use rayos_platform::memory::stacks::Stack;
use rayos_platform::memory::{self, MemoryError};
use x86_64::instructions::interrupts;

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum SpawnError {
    #[error("the thread table is full; see limits")]
    TableFull,
    #[error("cannot allocate a thread stack: {0}")]
    Memory(MemoryError),
}

/// The parameters of a new thread.
pub struct SpawnOptions<'a> {
    pub name: &'a str,
    pub priority: u8,
    /// The core to pin it to.
    pub pinned_to: Option<usize>,
    pub entry: fn(usize),
    pub argument: usize,
    /// Usually `STACK_BYTES`.
    pub stack_bytes: usize,
}

/// Starts a thread; it ends when `entry` returns.
pub fn spawn(options: SpawnOptions<'_>) -> Result<ThreadId, SpawnError> {
    prepare(options, None).inspect(|thread| unpark(*thread))
}

/// Creates a parked thread, for the real-time task with this index if there is one.
pub(super) fn prepare(
    options: SpawnOptions<'_>,
    task: Option<usize>,
) -> Result<ThreadId, SpawnError> {
    let slot = claim().ok_or(SpawnError::TableFull)?;
    let thread = &THREADS[slot];
    let old_stack = thread.info.with(|label| label.stack);
    let stack = match old_stack {
        // A smaller stack is leaked. There are two sizes, so that happens at most once per slot.
        Some(stack) if stack.bytes() >= options.stack_bytes as u64 => {
            memory::rename_stack(stack, options.name);
            stack
        }
        _ => memory::allocate_stack(options.name, options.stack_bytes as u64).map_err(|error| {
            thread.set_state(ThreadState::Free);
            SpawnError::Memory(error)
        })?,
    };
    thread.info.with(|label| {
        label.name = Text::truncated(options.name);
        label.stack = Some(stack);
        label.entry = Some(options.entry);
        label.argument = options.argument;
    });
    thread.priority.store(options.priority, Relaxed);
    thread.is_pinned.store(options.pinned_to.is_some(), Relaxed);
    thread.evicted_from.store(0, Relaxed);
    thread.set_task(task);
    thread.is_notified.store(false, Relaxed);
    thread.run_nanos.store(0, Relaxed);
    thread.waited_nanos.store(0, Relaxed);
    thread.longest_wait_nanos.store(0, Relaxed);
    thread.switches.store(0, Relaxed);
    thread.stack_scanned_at.store(0, Relaxed);
    thread.context.prepare(stack.top(), run, slot);
    let core = options.pinned_to.unwrap_or_else(core_local::index);
    thread.core.store(core, Release);
    // Under the lock, so that a late wake-up of the slot's previous thread is recognised by its
    // generation.
    CORES[core]
        .queue
        .with(|_| thread.set_state(ThreadState::Parked));
    Ok(ThreadId {
        slot,
        generation: thread.generation.load(Relaxed),
    })
}

/// The entry point of every thread.
extern "C" fn run(slot: usize) -> ! {
    let (entry, argument) = THREADS[slot]
        .info
        .with(|label| (label.entry, label.argument));
    if let Some(entry) = entry {
        entry(argument);
    }
    end()
}

/// Ends the running thread.
pub(super) fn end() -> ! {
    interrupts::disable();
    loop {
        suspend(ThreadState::Ended, None);
    }
}

/// Turns the running code into the idle thread of its core; called once per core.
pub fn become_idle_thread(stack: Stack) -> Result<(), SpawnError> {
    let core = core_local::index();
    let slot = claim().ok_or(SpawnError::TableFull)?;
    let thread = &THREADS[slot];
    thread.info.with(|label| {
        label.name = Text::format(format_args!("idle-{core}"));
        label.stack = Some(stack);
    });
    thread.priority.store(PRIORITY_IDLE, Relaxed);
    thread.is_pinned.store(true, Relaxed);
    thread.core.store(core, Relaxed);
    thread.context.adopt_current();
    thread.set_state(ThreadState::Running);
    CURRENT[core].store(slot, Relaxed);
    RUNNING_SINCE[core].store(clock::now().as_nanos(), Relaxed);
    CORES[core].set_idle(slot);
    Ok(())
}
