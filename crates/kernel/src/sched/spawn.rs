//! Starts and ends threads.

use super::table::{CURRENT, RUNS_SINCE, State, THREADS, ThreadId, claim};
use super::threads::{CORES, PRIORITY_IDLE, leave, unpark};
use core::fmt;
use core::sync::atomic::Ordering::{Relaxed, Release};
use rayos_base::fixed::Text;
use rayos_platform::arch::{clock, core_local};
use rayos_platform::memory::stacks::Stack;
use rayos_platform::memory::{self, MemoryError};
use x86_64::instructions::interrupts;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SpawnError {
    TableFull,
    Memory(MemoryError),
}

impl fmt::Display for SpawnError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TableFull => f.write_str("the thread table is full; see limits"),
            Self::Memory(error) => write!(f, "cannot allocate a thread stack: {error}"),
        }
    }
}

/// The parameters of a new thread.
pub struct Spawn<'a> {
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
pub fn spawn(wanted: Spawn<'_>) -> Result<ThreadId, SpawnError> {
    prepare(wanted, None).inspect(|thread| unpark(*thread))
}

/// Creates a parked thread, for the real-time task with this index if there is one.
pub(super) fn prepare(wanted: Spawn<'_>, task: Option<usize>) -> Result<ThreadId, SpawnError> {
    let slot = claim().ok_or(SpawnError::TableFull)?;
    let thread = &THREADS[slot];
    let old_stack = thread.label.with(|label| label.stack);
    let stack = match old_stack {
        // A smaller stack is lost. There are two sizes, so that happens at most once per slot.
        Some(stack) if stack.bytes() >= wanted.stack_bytes as u64 => {
            memory::rename_stack(stack, wanted.name);
            stack
        }
        _ => memory::allocate_stack(wanted.name, wanted.stack_bytes as u64).map_err(|error| {
            thread.set_state(State::Free);
            SpawnError::Memory(error)
        })?,
    };
    thread.label.with(|label| {
        label.name = Text::cut_from(wanted.name);
        label.stack = Some(stack);
        label.entry = Some(wanted.entry);
        label.argument = wanted.argument;
    });
    thread.priority.store(wanted.priority, Relaxed);
    thread.is_pinned.store(wanted.pinned_to.is_some(), Relaxed);
    thread.exiled_from.store(0, Relaxed);
    thread.set_task(task);
    thread.is_notified.store(false, Relaxed);
    thread.run_nanos.store(0, Relaxed);
    thread.switches.store(0, Relaxed);
    thread.stack_seen.store(0, Relaxed);
    thread.context.prepare(stack.top(), run, slot);
    let home = wanted.pinned_to.unwrap_or_else(core_local::index);
    thread.home.store(home, Release);
    // Under the lock, so that a late wake-up of the slot's previous thread is recognised by its
    // generation.
    CORES[home].queue.with(|_| thread.set_state(State::Parked));
    Ok(ThreadId {
        slot,
        generation: thread.generation.load(Relaxed),
    })
}

/// The entry point of every thread.
extern "C" fn run(slot: usize) -> ! {
    let (entry, argument) = THREADS[slot]
        .label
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
        leave(State::Ended, None);
    }
}

/// Turns the running code into the idle thread of its core; called once per core.
pub fn become_idle_thread(stack: Stack) -> Result<(), SpawnError> {
    let core = core_local::index();
    let slot = claim().ok_or(SpawnError::TableFull)?;
    let thread = &THREADS[slot];
    thread.label.with(|label| {
        label.name = Text::format(format_args!("idle-{core}"));
        label.stack = Some(stack);
    });
    thread.priority.store(PRIORITY_IDLE, Relaxed);
    thread.is_pinned.store(true, Relaxed);
    thread.home.store(core, Relaxed);
    thread.context.adopt_current();
    thread.set_state(State::Running);
    CURRENT[core].store(slot, Relaxed);
    RUNS_SINCE[core].store(clock::now().as_nanos(), Relaxed);
    CORES[core].set_idle(slot);
    Ok(())
}
