//! Wake-up handshakes. Loom reports a lost wake-up as a deadlock.

extern crate rayos_loom as core;
extern crate rayos_loom as rayos_base;
extern crate self as rayos_platform;
#[macro_use(invariant)]
extern crate base;

#[expect(dead_code, reason = "a mailbox adds only a lock")]
#[path = "../../../crates/kernel/src/sched/semaphore.rs"]
mod semaphore;
#[expect(dead_code, reason = "the length of slices is not tested")]
#[path = "../../../crates/kernel/src/workloads/containers/wasm/slices.rs"]
mod slices;

use core::sync::atomic::{AtomicU32, Ordering::Relaxed};
use rayos_loom::model;
use std::sync::Arc;
use {
    fake as arch, fake as limits, fake as native, fake as program, fake as sched, fake as table,
    fake as threads,
};

/// Everything that the two files import from the kernel.
mod fake {
    pub(crate) use crate::{fake as clock, fake as fiber};
    use loom::sync::{Condvar, Mutex};
    use rayos_base::limits::THREADS_MAX;
    use rayos_base::time::{Duration, Instant};
    use std::cell::Cell;
    use std::sync::{OnceLock, atomic::AtomicU8};

    pub const PRIORITY_HIGH: u8 = 0;
    pub const STACK_BYTES: usize = 0;
    pub const SLICE_TICKS: u64 = 1;
    pub const SLICE: Duration = Duration::from_millis(1);

    pub type SpawnError = ();

    #[expect(dead_code, reason = "only the entry matters here")]
    pub struct SpawnOptions {
        pub name: &'static str,
        pub priority: u8,
        pub pinned_to: Option<usize>,
        pub entry: fn(usize),
        pub argument: usize,
        pub stack_bytes: usize,
    }

    #[derive(Clone, Copy, PartialEq)]
    pub struct ThreadId {
        pub slot: usize,
    }

    pub struct Thread {
        pub priority: AtomicU8,
    }

    pub static THREADS: [Thread; THREADS_MAX] = [const {
        Thread {
            priority: AtomicU8::new(0),
        }
    }; _];
    /// The entry of the spawned thread, which the test runs in slot 0.
    pub static ENTRY: OnceLock<fn(usize)> = OnceLock::new();

    loom::thread_local!(pub static SLOT: Cell<usize> = Cell::default());
    loom::lazy_static! {
        static ref NOTIFIED: [(Mutex<bool>, Condvar); THREADS_MAX] = Default::default();
    }

    pub fn spawn(options: SpawnOptions) -> Result<ThreadId, SpawnError> {
        ENTRY.set(options.entry).map(|()| current()).map_err(drop)
    }

    pub fn current() -> ThreadId {
        let slot = SLOT.with(Cell::get);
        ThreadId { slot }
    }

    pub fn park() {
        let (lock, changed) = &NOTIFIED[current().slot];
        let mut is_notified = lock.lock().unwrap();
        while !std::mem::take(&mut *is_notified) {
            is_notified = changed.wait(is_notified).unwrap();
        }
    }

    pub fn unpark(thread: ThreadId) {
        let (lock, changed) = &NOTIFIED[thread.slot];
        *lock.lock().unwrap() = true;
        changed.notify_one();
    }

    pub fn park_until(_: Instant) {}

    pub fn now() -> Instant {
        Instant::from_nanos(0)
    }

    /// Leaves the timer's endless loop at its first tick.
    pub fn advance_ticks(ticks: u64) {
        std::panic::resume_unwind(Box::new(ticks));
    }
}

#[test]
fn a_semaphore_excludes_and_wakes_every_waiter() {
    static COUNT: AtomicU32 = AtomicU32::new(0);
    model(|| {
        let semaphore = Arc::new(semaphore::Semaphore::new(0));
        let threads = [1, 2].map(|slot| {
            let semaphore = semaphore.clone();
            loom::thread::spawn(move || {
                fake::SLOT.with(|it| it.set(slot));
                semaphore.acquire();
                COUNT.store(COUNT.load(Relaxed) + 1, Relaxed);
                semaphore.release();
            })
        });
        semaphore.release();
        threads.into_iter().for_each(|it| it.join().unwrap());
        assert_eq!(COUNT.load(Relaxed), 2);
    });
}

#[test]
fn a_slice_that_begins_while_the_timer_stops_gets_a_tick() {
    model(|| {
        slices::start_timer().unwrap();
        slices::begin_slice();
        slices::end_slice();
        // Use up the wake-up of that slice.
        fake::park();
        let timer = loom::thread::spawn(|| {
            let end = std::panic::catch_unwind(|| fake::ENTRY.wait()(0));
            assert!(end.unwrap_err().is::<u64>());
        });
        slices::begin_slice();
        timer.join().unwrap();
    });
}
