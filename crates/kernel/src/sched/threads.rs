//! Runs threads on cores: wait, wake, pre-empt.
//!
//! Each core has a run queue with its own lock. A thread belongs to one core, and its state changes only under that
//! core's lock. So a wake-up either finds the thread waiting, or sets `is_notified`, which its next wait checks; no
//! wake-up is lost. A waiting or ready thread can move to another core, unless it is pinned or its old core is still on
//! its stack.

use super::hierarchy::CorePolicy;
use super::policy::{Runnable, SchedulingPolicy};
use super::table::{CURRENT, RUNNING_SINCE, THREADS, Thread, ThreadId, ThreadState};
use super::{guests, isolation, sampling};
use core::sync::atomic::{
    AtomicU64, AtomicUsize,
    Ordering::{AcqRel, Acquire, Relaxed, Release},
};
use rayos_base::fixed::Vec;
use rayos_base::limits::{CORES_MAX, THREADS_MAX};
use rayos_base::sync::IrqLock;
use rayos_base::time::{Duration, Instant};
use rayos_base::trace::{TraceEventKind, TraceRing};
use rayos_platform::arch::{apic, clock, context, core_local};
use x86_64::instructions::interrupts;

pub const PRIORITY_IDLE: u8 = 0;
pub const PRIORITY_LOW: u8 = 8;
pub const PRIORITY_NORMAL: u8 = 16;
pub const PRIORITY_HIGH: u8 = 24;
pub const PRIORITY_WATCHDOG: u8 = 31;

/// The scheduler state of one core.
pub(super) struct RunQueue {
    pub(super) policy: CorePolicy,
    /// The sleeping threads, sorted so that the earliest deadline is last.
    sleepers: Vec<(Instant, usize), THREADS_MAX>,
    defers_devices: bool,
}

pub(super) struct Core {
    pub(super) queue: IrqLock<RunQueue>,
    /// One more than the slot of the core's idle thread, or 0 if there is no idle thread yet.
    idle: AtomicUsize,
    switches: AtomicU64,
    idle_nanos: AtomicU64,
    busy_nanos: AtomicU64,
    pub(super) ready: AtomicUsize,
}

impl Core {
    /// Returns the slot of the core's idle thread.
    fn idle(&self) -> Option<usize> {
        self.idle.load(Relaxed).checked_sub(1)
    }

    pub(super) fn set_idle(&self, slot: usize) {
        self.idle.store(slot + 1, Release);
    }
}

/// The slot of a core's idle thread.
pub(super) fn idle_slot(core: usize) -> Option<usize> {
    CORES[core].idle()
}

pub(super) static CORES: [Core; CORES_MAX] = [const {
    Core {
        queue: IrqLock::new(RunQueue {
            policy: CorePolicy::new(),
            sleepers: Vec::new(),
            defers_devices: false,
        }),
        idle: AtomicUsize::new(0),
        switches: AtomicU64::new(0),
        idle_nanos: AtomicU64::new(0),
        busy_nanos: AtomicU64::new(0),
        ready: AtomicUsize::new(0),
    }
}; CORES_MAX];

static TRACE: spin::Once<&'static TraceRing> = spin::Once::new();

/// Enables tracing of switches and wake-ups.
pub fn set_trace_ring(trace: &'static TraceRing) {
    TRACE.call_once(|| trace);
}

fn trace(now: Instant, kind: TraceEventKind, first: usize, second: usize) {
    if let Some(trace) = TRACE.get() {
        trace.push(
            now,
            core_local::index() as u8,
            kind,
            first as u64,
            second as u64,
        );
    }
}

fn runnable(slot: usize) -> Runnable {
    let thread = &THREADS[slot];
    Runnable {
        slot,
        priority: thread.priority.load(Relaxed),
        is_pinned: thread.is_pinned.load(Relaxed),
        task: thread.task_index(),
    }
}

/// The loop of the idle thread: take threads from busy cores, or halt.
pub fn idle() -> ! {
    loop {
        interrupts::disable();
        let has_work = CORES[core_local::index()]
            .queue
            .with(|queue| queue.policy.ready() > 0);
        if has_work || maybe_steal() {
            reschedule();
            interrupts::enable();
        } else {
            interrupts::enable_and_hlt();
        }
    }
}

/// Takes a ready thread from a busy core.
fn maybe_steal() -> bool {
    let thief = core_local::index();
    for (victim, _) in core_local::online_cores().filter(|(index, _)| *index != thief) {
        if CORES[victim].ready.load(Relaxed) == 0 || isolation::is_isolated(thief) {
            continue;
        }
        let taken = CORES[victim].queue.with(|queue| {
            let taken = queue
                .policy
                .steal(|thread| THREADS[thread.slot].context.is_saved())?;
            THREADS[taken.slot].core.store(thief, Release);
            CORES[victim].ready.store(queue.policy.ready(), Relaxed);
            Some(taken)
        });
        if let Some(thread) = taken {
            add_ready(thief, thread.slot);
            return true;
        }
    }
    false
}

pub(super) fn add_ready(core: usize, slot: usize) {
    CORES[core]
        .queue
        .with(|queue| enqueue(core, queue, slot, clock::now()));
}

pub(super) fn enqueue(core: usize, queue: &mut RunQueue, slot: usize, now: Instant) {
    let thread = runnable(slot);
    // A migrated thread keeps the time at which it started waiting.
    let since = &THREADS[slot].ready_since;
    if since.load(Relaxed) == 0 && thread.task.is_none() {
        since.store(now.as_nanos(), Relaxed);
    }
    let is_added = queue.policy.add(thread, now);
    invariant!(is_added, "a run queue is smaller than the thread table");
    CORES[core].ready.store(queue.policy.ready(), Relaxed);
}

/// Blocks the current thread until `unpark` is called. Returns at once if a wake-up is already pending.
pub fn park() {
    wait(None);
}

/// Like `park`, but at most until `deadline`.
pub fn park_until(deadline: Instant) {
    wait(Some(deadline));
}

/// Sleeps until `deadline`. A wake-up that arrives earlier stays pending until the thread's next wait.
pub fn sleep_until(deadline: Instant) {
    let thread = &THREADS[current_slot()];
    let mut was_notified = false;
    while clock::now() < deadline {
        park_until(deadline);
        was_notified |= clock::now() < deadline;
    }
    if was_notified {
        thread.is_notified.store(true, Release);
    }
}

/// Whether a thread may be waiting for `core`. Always true if the core has real-time tasks, which `ready` omits.
pub fn may_have_waiters(core: usize) -> bool {
    CORES[core]
        .queue
        .with(|queue| queue.policy.ready() > 0 || queue.policy.schedule.is_some())
}

/// Lets lower-priority threads run until `deadline`, or until the core becomes idle. The caller must be pinned to
/// `core`. Wake-ups that arrive during the call are consumed.
pub fn give_way_until(core: usize, deadline: Instant) {
    /// How often to check whether the core has become idle.
    const CHECK_INTERVAL: Duration = Duration::from_micros(500);
    let idle_nanos = || CORES[core].idle_nanos.load(Relaxed);
    let idle_before = idle_nanos();
    while clock::now() < deadline && idle_nanos() == idle_before {
        park_until(deadline.min(clock::now() + CHECK_INTERVAL));
    }
}

/// Makes this thread's context switches also save the processor state of compiled programs. This costs about 100 ns.
pub fn preserve_program_state() {
    THREADS[current_slot()].context.enable_programs();
}

/// Lets threads of equal priority run first.
pub fn yield_now() {
    interrupts::without_interrupts(|| {
        let core = core_local::index();
        let slot = CURRENT[core].load(Relaxed);
        CORES[core].queue.with(|queue| {
            THREADS[slot].set_state(ThreadState::Ready);
            enqueue(core, queue, slot, clock::now());
        });
        reschedule();
    });
}

fn current_slot() -> usize {
    interrupts::without_interrupts(|| CURRENT[core_local::index()].load(Relaxed))
}

fn wait(deadline: Option<Instant>) {
    interrupts::without_interrupts(|| {
        let state = if deadline.is_some() {
            ThreadState::Sleeping
        } else {
            ThreadState::Parked
        };
        suspend(state, deadline);
    });
}

/// Suspends the current thread, unless it has been woken already.
pub(super) fn suspend(state: ThreadState, deadline: Option<Instant>) {
    let core = core_local::index();
    let slot = CURRENT[core].load(Relaxed);
    let thread = &THREADS[slot];
    let is_suspended = CORES[core].queue.with(|queue| {
        let is_due = deadline.is_some_and(|deadline| deadline <= clock::now());
        if state != ThreadState::Ended && (thread.is_notified.swap(false, AcqRel) || is_due) {
            return false;
        }
        if let Some(deadline) = deadline {
            let index = queue
                .sleepers
                .partition_point(|(other, _)| *other > deadline);
            let is_added = queue.sleepers.insert(index, (deadline, slot)).is_ok();
            invariant!(is_added, "more sleepers than threads");
        }
        thread.set_state(state);
        true
    });
    if is_suspended {
        reschedule();
    }
}

/// The result of a wake-up.
pub(super) enum Woken {
    /// The thread was not waiting (and is now notified), or has ended.
    NotWaiting,
    /// The thread was queued on its own core at this time.
    Queued(Instant),
    /// The thread is ready and has moved to the given core, but is not queued yet.
    Moved(usize),
}

/// Wakes a thread on any core. The wake-up is never lost.
pub fn unpark(id: ThreadId) {
    let thread = &THREADS[id.slot];
    interrupts::without_interrupts(|| {
        loop {
            let core = thread.core.load(Acquire);
            let woken = CORES[core].queue.with(|queue| {
                let is_here = thread.core.load(Acquire) == core;
                is_here.then(|| wake_locked(queue, id, core))
            });
            match woken {
                // The thread has migrated meanwhile.
                None => continue,
                Some(Woken::NotWaiting) => return,
                Some(Woken::Queued(now)) => return announce(core, id.slot, now),
                Some(Woken::Moved(other)) => {
                    add_ready(other, id.slot);
                    return announce(other, id.slot, clock::now());
                }
            }
        }
    });
}

/// Wakes a thread. The caller must hold the lock of `core`.
pub(super) fn wake_locked(queue: &mut RunQueue, id: ThreadId, core: usize) -> Woken {
    let thread = &THREADS[id.slot];
    if thread.generation.load(Relaxed) != id.generation {
        return Woken::NotWaiting;
    }

    match thread.state() {
        ThreadState::Parked => {}
        ThreadState::Sleeping => {
            if let Some(index) = queue.sleepers.iter().position(|(_, slot)| *slot == id.slot) {
                queue.sleepers.remove(index);
            }
        }
        ThreadState::Ready | ThreadState::Running => {
            thread.is_notified.store(true, Release);
            return Woken::NotWaiting;
        }
        ThreadState::Free | ThreadState::Claimed | ThreadState::Ended => return Woken::NotWaiting,
    }

    thread.set_state(ThreadState::Ready);
    match idle_core_for(thread, core) {
        Some(other) => {
            thread.core.store(other, Release);
            Woken::Moved(other)
        }
        None => {
            let now = clock::now();
            enqueue(core, queue, id.slot, now);
            Woken::Queued(now)
        }
    }
}

/// Returns the core that a woken thread should move to, if any. An evicted thread returns to its original core, and a
/// thread whose core is busy moves to an idle one.
fn idle_core_for(thread: &Thread, own_core: usize) -> Option<usize> {
    let may_move = !thread.is_pinned.load(Relaxed) && thread.context.is_saved();
    if may_move && let Some(core) = isolation::maybe_repin(thread) {
        return Some(core);
    }
    if !may_move || is_idle(own_core) {
        return None;
    }
    core_local::online_cores()
        .map(|(index, _)| index)
        .find(|&index| index != own_core && is_idle(index) && !isolation::is_isolated(index))
}

fn is_idle(core: usize) -> bool {
    CORES[core].idle() == Some(CURRENT[core].load(Relaxed)) && CORES[core].ready.load(Relaxed) == 0
}

/// Makes `core` notice a thread that has become ready.
fn announce(core: usize, slot: usize, now: Instant) {
    trace(now, TraceEventKind::Wake, slot, core);
    notify(core);
}

/// Makes `core` reschedule. Must be called with interrupts disabled.
pub(super) fn notify(core: usize) {
    if core != core_local::index() {
        if let Some(state) = core_local::for_core(core) {
            apic::send_reschedule(state.apic_id.load(Relaxed));
        }
    } else if core_local::current().interrupt_depth.load(Relaxed) == 0 {
        reschedule();
    }
}

/// Switches to the thread that should run now. Called with interrupts off, after an
/// interrupt or when the running thread waits.
pub fn reschedule() {
    let core = core_local::index();
    let Some(idle) = CORES[core].idle() else {
        return;
    };
    sampling::before_switch(core);
    if isolation::is_isolated(core) {
        isolation::evict_threads(core);
    }
    let now = clock::now();
    let from = CURRENT[core].load(Relaxed);
    let to = CORES[core]
        .queue
        .with(|queue| choose(queue, core, from, idle, now));
    if to == from {
        return;
    }
    let since = Instant::from_nanos(RUNNING_SINCE[core].swap(now.as_nanos(), Relaxed));
    account(core, from, now.since(since));
    THREADS[to].switches.fetch_add(1, Relaxed);
    CORES[core].switches.fetch_add(1, Relaxed);
    trace(
        now,
        TraceEventKind::Switch,
        to,
        usize::from(THREADS[to].priority.load(Relaxed)),
    );
    context::switch(&THREADS[from].context, &THREADS[to].context);
}

/// Wakes the threads whose deadlines have passed, chooses the next thread, and sets the timer. The caller holds the
/// core's lock.
fn choose(queue: &mut RunQueue, core: usize, from: usize, idle: usize, now: Instant) -> usize {
    while let Some((_, slot)) = queue
        .sleepers
        .last()
        .copied()
        .filter(|(due, _)| *due <= now)
    {
        queue.sleepers.pop();
        THREADS[slot].set_state(ThreadState::Ready);
        enqueue(core, queue, slot, now);
    }

    let ran = now.since(Instant::from_nanos(RUNNING_SINCE[core].load(Relaxed)));
    let is_running = THREADS[from].state() == ThreadState::Running;
    if queue.policy.schedule.is_some() || queue.defers_devices {
        let is_awake = is_running || THREADS[from].state() == ThreadState::Ready;
        queue.policy.update_schedule(runnable(from), is_awake, now);
        // Defer device interrupts while a task outranks the control loop. Their handlers only wake that loop, so they
        // would delay the task for no benefit.
        if queue.defers_devices != queue.policy.has_urgent_task() {
            queue.defers_devices = !queue.defers_devices;
            apic::defer_device_interrupts(queue.defers_devices);
        }
    }

    let stays = is_running && !queue.policy.preempts(&runnable(from), ran);
    let to = if stays {
        from
    } else {
        if is_running {
            THREADS[from].set_state(ThreadState::Ready);
            if from != idle {
                enqueue(core, queue, from, now);
            }
        }
        let next = queue.policy.pick(now).map_or(idle, |thread| {
            if thread.task.is_none() {
                THREADS[thread.slot].end_wait(now);
            }
            thread.slot
        });
        CORES[core].ready.store(queue.policy.ready(), Relaxed);
        THREADS[next].set_state(ThreadState::Running);
        CURRENT[core].store(next, Relaxed);
        next
    };

    let slice = queue.policy.slice(&runnable(to)).map(|slice| now + slice);
    let wake = queue.sleepers.last().map(|(due, _)| *due);
    let sample = (to != idle).then(|| sampling::next(core)).flatten();
    let alarm = guests::alarm(to, now);
    let or_never = |time: Option<Instant>| time.map_or(u64::MAX, Instant::as_nanos);
    let first = or_never(slice)
        .min(or_never(wake))
        .min(or_never(sample))
        .min(or_never(alarm));
    apic::arm_timer(
        now,
        (first != u64::MAX).then_some(Instant::from_nanos(first)),
    );
    to
}

fn account(core: usize, slot: usize, ran: Duration) {
    THREADS[slot].run_nanos.fetch_add(ran.as_nanos(), Relaxed);
    let sum = if CORES[core].idle() == Some(slot) {
        &CORES[core].idle_nanos
    } else {
        &CORES[core].busy_nanos
    };
    sum.fetch_add(ran.as_nanos(), Relaxed);
}

/// The scheduler statistics of a core.
pub struct CoreUsage {
    pub busy: Duration,
    pub idle: Duration,
    pub switches: u64,
    pub ready: usize,
}

pub fn core_usage(core: usize, now: Instant) -> CoreUsage {
    let state = &CORES[core];
    let mut busy = state.busy_nanos.load(Relaxed);
    let mut idle = state.idle_nanos.load(Relaxed);
    let running_for = now
        .since(Instant::from_nanos(RUNNING_SINCE[core].load(Relaxed)))
        .as_nanos();
    if is_idle(core) {
        idle += running_for;
    } else {
        busy += running_for;
    }
    CoreUsage {
        busy: Duration::from_nanos(busy),
        idle: Duration::from_nanos(idle),
        switches: state.switches.load(Relaxed),
        ready: state.ready.load(Relaxed),
    }
}
