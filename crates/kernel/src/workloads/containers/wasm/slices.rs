//! The timer that preempts compiled programs.
//!
//! The timer ticks only while a program is running.

use super::native;
use super::program::SLICE;
use crate::sched::{
    PRIORITY_HIGH, SpawnError, SpawnOptions, ThreadId, park, park_until, spawn, unpark,
};
use core::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use rayos_base::time::Duration;
use rayos_platform::arch::{clock, fiber};
use rayos_platform::limits::STACK_BYTES;
use spin::Once;

/// The slice length while no other work competes for the worker cores. It is longer than `SLICE` to save overhead:
/// after each preemption, the program must wait for the kernel's control loop to start its next slice.
const SLICE_ALONE: Duration = Duration::from_millis(32);

static RUNNING: AtomicUsize = AtomicUsize::new(0);
static IS_TICKING: AtomicBool = AtomicBool::new(false);
static IS_ALONE: AtomicBool = AtomicBool::new(false);
static THREAD: Once<ThreadId> = Once::new();

/// Starts the preemption timer's thread, unless it is already running.
pub(crate) fn start_timer() -> Result<(), SpawnError> {
    let spawned = || {
        spawn(SpawnOptions {
            name: "slices",
            priority: PRIORITY_HIGH,
            pinned_to: None,
            entry: run,
            argument: 0,
            stack_bytes: STACK_BYTES,
        })
    };
    THREAD.try_call_once(spawned).map(|_| ())
}

/// Marks the start of a slice.
pub(crate) fn begin_slice() {
    RUNNING.fetch_add(1, SeqCst);
    let was_ticking = IS_TICKING.swap(true, SeqCst);
    if !was_ticking && let Some(thread) = THREAD.get() {
        unpark(*thread);
    }
}

pub(crate) fn end_slice() {
    RUNNING.fetch_sub(1, SeqCst);
}

/// Returns the interval between two ticks of the timer. A program that does not block normally runs for between one and
/// two such intervals.
pub(crate) fn length() -> Duration {
    if IS_ALONE.load(SeqCst) {
        SLICE_ALONE
    } else {
        SLICE
    }
}

/// Selects long slices if `is_alone` says that no other work competes for the worker cores, and otherwise short slices.
/// Switching to short slices also shortens a slice that is in progress.
pub(crate) fn set_alone(is_alone: bool) {
    let was_alone = IS_ALONE.swap(is_alone, SeqCst);
    if was_alone
        && !is_alone
        && let Some(thread) = THREAD.get()
    {
        unpark(*thread);
    }
}

/// Preempts all running slices.
pub(crate) fn end_all() {
    if RUNNING.load(SeqCst) > 0 {
        fiber::advance_ticks(native::SLICE_TICKS);
    }
}

fn run(_: usize) {
    loop {
        while RUNNING.load(SeqCst) > 0 {
            park_until(clock::now() + length());
            fiber::advance_ticks(1);
        }
        IS_TICKING.store(false, SeqCst);
        // Check `RUNNING` again before parking. A slice may have begun just before `IS_TICKING` was cleared. In that
        // case `begin_slice` saw the flag still set, and did not wake this thread.
        if RUNNING.load(SeqCst) == 0 || IS_TICKING.swap(true, SeqCst) {
            park();
        }
    }
}
