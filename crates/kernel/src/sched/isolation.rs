//! Isolated cores, which run only real-time tasks.
//!
//! An ordinary thread is evicted when it becomes ready on an isolated core. A thread that is pinned to that core runs
//! on any other core in the meantime, and returns on its first wake-up after the isolation ends.

use super::table::{THREADS, Thread, ThreadId};
use super::threads::{CORES, add_ready, notify, unpark};
use core::sync::atomic::{
    AtomicBool,
    Ordering::{Relaxed, Release},
};
use rayos_base::limits::CORES_MAX;
use rayos_platform::arch::core_local;

static IS_ISOLATED: [AtomicBool; CORES_MAX] = [const { AtomicBool::new(false) }; _];

#[inline]
pub(crate) fn is_isolated(core: usize) -> bool {
    IS_ISOLATED[core].load(Relaxed)
}

pub(crate) fn set_isolated(core: usize, is_isolated: bool) {
    IS_ISOLATED[core].store(is_isolated, Relaxed);
}

/// Returns the last core that is not isolated. There always is one, because the first core is never isolated.
pub(crate) fn last_shared_core() -> usize {
    let cores = core_local::online_cores().map(|(core, _)| core);
    cores.filter(|core| !is_isolated(*core)).last().unwrap_or(0)
}

/// Moves the current core's ready ordinary threads to another core. Must be called with interrupts disabled.
#[cold]
pub(crate) fn evict_threads(core: usize) {
    let next = || {
        CORES[core].queue.with(|queue| {
            let slot = queue
                .policy
                .evict(|it| THREADS[it.slot].context.is_saved())?
                .slot;
            let thread = &THREADS[slot];
            let target = last_shared_core();
            if thread.is_pinned.swap(false, Relaxed) {
                thread.evicted_from.store(core, Relaxed);
            }
            thread.core.store(target, Release);
            CORES[core].ready.fetch_sub(1, Relaxed);
            Some((slot, target))
        })
    };
    while let Some((slot, target)) = next() {
        add_ready(target, slot);
        notify(target);
    }
}

/// Pins an evicted thread to its original core again if that core is no longer isolated, and returns the core.
pub(crate) fn maybe_repin(thread: &Thread) -> Option<usize> {
    let core = thread.evicted_from.load(Relaxed);
    (core != 0 && !is_isolated(core)).then(|| {
        thread.evicted_from.store(0, Relaxed);
        thread.is_pinned.store(true, Relaxed);
        core
    })
}

/// Wakes the threads that were evicted from `core`, so that they move back to it. A wake-up by a timer would not move
/// them.
pub(crate) fn wake_evicted(core: usize) {
    for (slot, thread) in THREADS.iter().enumerate() {
        let generation = thread.generation.load(Relaxed);
        if thread.evicted_from.load(Relaxed) == core {
            unpark(ThreadId { slot, generation });
        }
    }
}
