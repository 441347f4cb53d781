//! The thread table: permanent slots for threads.
//!
//! A slot's `state` and `core` change only under the lock of the core that it currently belongs to (`threads.rs`).

use super::threads::{CORES, PRIORITY_IDLE, suspend, unpark};
use super::view::{ThreadView, ThreadsView};
use core::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use core::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, AtomicUsize};
use rayos_base::fixed::Text;
use rayos_base::limits::{CORES_MAX, THREADS_MAX};
use rayos_base::metric::Counter;
use rayos_base::sync::IrqLock;
use rayos_base::time::{Duration, Instant};
use rayos_platform::arch::context::ThreadContext;
use rayos_platform::arch::{clock, core_local};
use rayos_platform::limits::THREAD_NAME_MAX;
use rayos_platform::memory::stacks::Stack;
use rayos_platform::memory::{self, MemoryError};
use x86_64::instructions::interrupts;

/// Identifies a thread: its slot, and a generation that changes when the slot is reused.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ThreadId {
    pub(super) slot: usize,
    pub(super) generation: u64,
}

impl ThreadId {
    pub const fn slot(self) -> usize {
        self.slot
    }
}

named_enum! {
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    #[repr(u8)]
    pub(super) enum ThreadState {
        Free => "free",
        /// Reserved for a new thread that cannot be woken yet.
        Claimed => "starting",
        Ready => "ready",
        Running => "running",
        /// Waiting for a deadline or a wake-up.
        Sleeping => "sleeping",
        /// Waiting for a wake-up.
        Parked => "parked",
        /// The thread has returned, so its slot and stack can be reused.
        Ended => "ended",
    }
}

/// The data that `spawn` sets for each use of a slot.
pub(super) struct ThreadInfo {
    pub name: Text<THREAD_NAME_MAX>,
    pub stack: Option<Stack>,
    pub entry: Option<fn(usize)>,
    pub argument: usize,
}

pub(super) struct Thread {
    pub context: ThreadContext,
    pub info: IrqLock<ThreadInfo>,
    state: AtomicU8,
    pub generation: AtomicU64,
    pub priority: AtomicU8,
    pub is_pinned: AtomicBool,
    pub core: AtomicUsize,
    /// The isolated core that the thread was pinned to, or 0 if there is none.
    pub evicted_from: AtomicUsize,
    /// 0 for an ordinary thread. Otherwise, one more than the thread's index among its core's real-time tasks.
    task: AtomicU8,
    /// Whether the thread was woken while it was not waiting. If so, its next wait ends immediately.
    pub is_notified: AtomicBool,
    pub run_nanos: AtomicU64,
    /// When the thread became ready, or 0 while it is not ready.
    pub ready_since: AtomicU64,
    /// Total time spent waiting in a run queue.
    pub waited_nanos: AtomicU64,
    pub longest_wait_nanos: AtomicU64,
    pub switches: AtomicU64,
    /// Time at which to interrupt the running thread; ignored if in the past.
    pub alarm: AtomicU64,
    /// Stack high-water mark at the last scan, and the time of that scan.
    stack_high_water: AtomicU64,
    pub stack_scanned_at: AtomicU64,
}

/// The interval between scans for a stack's high-water mark. A scan reads the whole unused part of the stack.
const STACK_SCAN_INTERVAL: Duration = Duration::from_secs(10);

impl Thread {
    const fn new() -> Self {
        let info = ThreadInfo {
            name: Text::new(),
            stack: None,
            entry: None,
            argument: 0,
        };
        Self {
            context: ThreadContext::new(),
            info: IrqLock::new(info),
            state: AtomicU8::new(ThreadState::Free as u8),
            generation: AtomicU64::new(0),
            priority: AtomicU8::new(0),
            is_pinned: AtomicBool::new(false),
            core: AtomicUsize::new(0),
            evicted_from: AtomicUsize::new(0),
            task: AtomicU8::new(0),
            is_notified: AtomicBool::new(false),
            run_nanos: AtomicU64::new(0),
            ready_since: AtomicU64::new(0),
            waited_nanos: AtomicU64::new(0),
            longest_wait_nanos: AtomicU64::new(0),
            switches: AtomicU64::new(0),
            alarm: AtomicU64::new(0),
            stack_high_water: AtomicU64::new(0),
            stack_scanned_at: AtomicU64::new(0),
        }
    }

    fn stack_high_water(&self, slot: usize, stack: Stack, now: Instant) -> u64 {
        let scanned_at = Instant::from_nanos(self.stack_scanned_at.load(Relaxed));
        // Stagger the scans by one second per slot, so that a single tick does not scan all stacks.
        let offset = Duration::from_secs(slot as u64);
        let interval = |at: Instant| (at + offset).as_nanos() / STACK_SCAN_INTERVAL.as_nanos();
        if scanned_at == Instant::ZERO || interval(now) != interval(scanned_at) {
            let bytes = stack.high_water_bytes();
            self.stack_high_water.store(bytes, Relaxed);
            self.stack_scanned_at.store(now.as_nanos(), Relaxed);
        }
        self.stack_high_water.load(Relaxed)
    }

    #[inline]
    pub(crate) fn state(&self) -> ThreadState {
        ThreadState::ALL[usize::from(self.state.load(Acquire))]
    }

    #[inline]
    pub(crate) fn task_index(&self) -> Option<u8> {
        self.task.load(Relaxed).checked_sub(1)
    }

    pub(crate) fn set_task_index(&self, index: Option<usize>) {
        self.task
            .store(index.map_or(0, |index| index as u8 + 1), Relaxed);
    }

    /// Records how long the thread waited in the run queue. Called when the thread starts to run.
    #[inline]
    pub(crate) fn end_wait(&self, now: Instant) {
        let since = Instant::from_nanos(self.ready_since.swap(0, Relaxed));
        let waited = now.since(since).as_nanos();
        self.waited_nanos.fetch_add(waited, Relaxed);
        self.longest_wait_nanos.fetch_max(waited, Relaxed);
    }

    #[inline]
    pub(crate) fn set_state(&self, state: ThreadState) {
        self.state
            .store(state as u8, core::sync::atomic::Ordering::Release);
    }
}

pub(super) static THREADS: [Thread; THREADS_MAX] = [const { Thread::new() }; THREADS_MAX];
/// The running thread of each core.
pub(super) static CURRENT: [AtomicUsize; CORES_MAX] = [const { AtomicUsize::new(0) }; CORES_MAX];
/// When each core's current thread started to run.
pub(super) static RUNNING_SINCE: [AtomicU64; CORES_MAX] = [const { AtomicU64::new(0) }; CORES_MAX];
pub(super) static REFUSED: Counter = Counter::new();
static HIGH_WATER: AtomicUsize = AtomicUsize::new(0);

/// Held while a slot is allocated.
static CLAIM_LOCK: IrqLock<()> = IrqLock::new(());

/// Allocates a slot. The slot of an ended thread is reused once no core is running on its stack.
pub(super) fn claim() -> Option<usize> {
    CLAIM_LOCK.with(|()| {
        let is_usable = |thread: &Thread| match thread.state() {
            ThreadState::Free => true,
            ThreadState::Ended => thread.context.is_saved(),
            _ => false,
        };
        let Some(slot) = THREADS.iter().position(is_usable) else {
            REFUSED.increment();
            return None;
        };
        THREADS[slot].set_state(ThreadState::Claimed);
        THREADS[slot].generation.fetch_add(1, Relaxed);
        HIGH_WATER.fetch_max(used(), Relaxed);
        Some(slot)
    })
}

fn used() -> usize {
    let is_used =
        |thread: &&Thread| !matches!(thread.state(), ThreadState::Free | ThreadState::Ended);
    THREADS.iter().filter(is_used).count()
}

/// The current thread.
pub fn current() -> ThreadId {
    x86_64::instructions::interrupts::without_interrupts(|| {
        let slot = CURRENT[core_local::index()].load(Relaxed);
        ThreadId {
            slot,
            generation: THREADS[slot].generation.load(Relaxed),
        }
    })
}

/// Fills `view` with a snapshot of all threads.
pub fn view(view: &mut ThreadsView, now: Instant) {
    view.threads.clear();
    for (slot, thread) in THREADS.iter().enumerate() {
        let state = thread.state();
        if matches!(state, ThreadState::Free | ThreadState::Ended) {
            continue;
        }

        let core = thread.core.load(Relaxed);
        let mut nanos = thread.run_nanos.load(Relaxed);
        if state == ThreadState::Running && CURRENT[core].load(Relaxed) == slot {
            let since = Instant::from_nanos(RUNNING_SINCE[core].load(Relaxed));
            nanos += now.since(since).as_nanos();
        }

        let (name, stack) = thread.info.with(|info| (info.name.clone(), info.stack));
        let row = ThreadView {
            id: slot as u64,
            name,
            state: match (state, thread.task_index()) {
                // Only the schedule knows whether the task waits for its period or for the core.
                (ThreadState::Ready, Some(_)) => "waiting",
                _ => state.name(),
            },
            priority: thread.priority.load(Relaxed),
            core,
            is_pinned: thread.is_pinned.load(Relaxed),
            run_time: Duration::from_nanos(nanos),
            switches: thread.switches.load(Relaxed),
            waited: Duration::from_nanos(thread.waited_nanos.load(Relaxed)),
            longest_wait: Duration::from_nanos(thread.longest_wait_nanos.load(Relaxed)),
            stack_bytes: stack.map_or(0, |stack| stack.size_bytes()),
            stack_high_water_bytes: stack.map_or(0, |it| thread.stack_high_water(slot, it, now)),
        };
        // Cannot fail: the view has a row for each slot.
        let _ = view.threads.push(row);
    }

    view.refused = REFUSED.get();
    view.high_water = HIGH_WATER.load(Relaxed);
}

/// The name of the running thread, for panic reports; takes no lock.
pub fn current_name() -> Option<Text<THREAD_NAME_MAX>> {
    let slot = CURRENT[core_local::index()].load(Relaxed);
    THREADS[slot]
        .info
        .try_with(|info| info.name.clone())
        .filter(|name| !name.is_empty())
}

/// A thread's core and saved stack, for panic reports.
pub struct ThreadLocation {
    pub core: usize,
    /// The thread's saved stack pointer, or `None` if the thread is running.
    pub saved_stack: Option<u64>,
}

pub fn locate(id: ThreadId) -> ThreadLocation {
    let thread = &THREADS[id.slot];
    let is_saved = thread.context.is_saved();
    ThreadLocation {
        core: thread.core.load(Relaxed),
        saved_stack: is_saved.then(|| thread.context.saved_stack_pointer()),
    }
}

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
    /// The core to pin the thread to.
    pub pinned_to: Option<usize>,
    pub entry: fn(usize),
    pub argument: usize,
    /// The size of the thread's stack, which is usually `STACK_BYTES`.
    pub stack_bytes: usize,
}

/// Starts a thread; it ends when `entry` returns.
pub fn spawn(options: SpawnOptions<'_>) -> Result<ThreadId, SpawnError> {
    prepare(options, None).inspect(|thread| unpark(*thread))
}

/// Creates a parked thread. If a task index is given, the thread runs that real-time task.
pub(super) fn prepare(
    options: SpawnOptions<'_>,
    task: Option<usize>,
) -> Result<ThreadId, SpawnError> {
    let slot = claim().ok_or(SpawnError::TableFull)?;
    let thread = &THREADS[slot];
    let old_stack = thread.info.with(|label| label.stack);
    let stack = match old_stack {
        // Reuse the slot's stack if it is large enough, and leak it otherwise. There are only two stack sizes, so each
        // slot leaks at most one stack.
        Some(stack) if stack.size_bytes() >= options.stack_bytes as u64 => {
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
    thread.set_task_index(task);
    thread.is_notified.store(false, Relaxed);
    thread.run_nanos.store(0, Relaxed);
    thread.waited_nanos.store(0, Relaxed);
    thread.longest_wait_nanos.store(0, Relaxed);
    thread.switches.store(0, Relaxed);
    thread.stack_scanned_at.store(0, Relaxed);

    thread.context.prepare(stack.top(), run, slot);
    let core = options.pinned_to.unwrap_or_else(core_local::index);
    thread.core.store(core, Release);

    // Hold the core's lock, so that a late wake-up meant for the slot's previous thread sees the new generation and is
    // ignored.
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
