//! The eight tests of Thread-Metric, written from the suite's description.
//!
//! One test runs at a time, on one core, at a higher priority than all other ordinary threads.

use super::real_time::NO_THREAD;
use crate::sched::semaphore::{Mailbox, Semaphore};
use crate::sched::{
    PRIORITY_WATCHDOG, SpawnOptions, ThreadId, isolation, park, sleep_until, spawn, unpark,
    yield_now,
};
use alloc::vec::Vec;
use core::hint::black_box;
use core::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering::Relaxed};
use rayos_base::sync::IrqLock;
use rayos_base::time::Duration;
use rayos_platform::arch::{apic, clock, core_local, interrupts};
use rayos_platform::limits::STACK_BYTES;

const TEST_THREADS_MAX: usize = 5;

struct Test {
    /// The priority of each thread.
    priorities: &'static [u8],
    /// The function that each thread runs, with the thread's index as its argument.
    body: fn(usize),
    handler: fn(usize),
    /// Number of threads whose rounds count towards the result.
    counted: usize,
}

const fn test(priorities: &'static [u8], body: fn(usize)) -> Test {
    Test {
        priorities,
        body,
        handler: |_| {},
        counted: priorities.len(),
    }
}

/// The tests, in the order of `THREAD_METRIC_TESTS`.
static TESTS: [Test; rayos_realtime::THREAD_METRIC_TESTS.len()] = [
    test(&[0], basic),
    test(&[0; 5], |index| repeat(index, yield_now)),
    test(&[0, 1, 2, 3, 4], preemptive),
    Test {
        handler: |_| SEMAPHORE.release(),
        ..test(&[0], interrupt)
    },
    Test {
        handler: |_| resume(1),
        counted: 1,
        ..test(&[0, 1], interrupt_preemption)
    },
    test(&[0], message),
    test(&[0], synchronization),
    test(&[0], |index| {
        repeat(index, || drop(black_box(Vec::<u8>::with_capacity(128))))
    }),
];

static IS_RUNNING: AtomicBool = AtomicBool::new(false);
static SPAN: AtomicU64 = AtomicU64::new(0);
static VECTOR: AtomicU8 = AtomicU8::new(0);
static ROUNDS: [AtomicU64; TEST_THREADS_MAX] = [const { AtomicU64::new(0) }; _];
static TEST_THREADS: IrqLock<[Option<ThreadId>; TEST_THREADS_MAX]> = IrqLock::new([None; _]);
static SEMAPHORE: Semaphore = Semaphore::new(0);
static ENDED: Semaphore = Semaphore::new(0);
static RESULT: Mailbox<Result<u64, &str>, 1> = Mailbox::new();

/// Runs one test. Only the worker for long jobs calls this, so tests never overlap.
pub(crate) fn run(test: usize, span: Duration) -> Result<u64, &'static str> {
    let core = isolation::last_shared_core();
    let vector = interrupts::allocate_vector("thread-metric", None, core, TESTS[test].handler, 0);
    let vector = vector.ok_or("no interrupt vector is free")?;
    VECTOR.store(vector, Relaxed);
    SPAN.store(span.as_nanos(), Relaxed);
    let reporter = start(
        core,
        TEST_THREADS_MAX as u8,
        |test| RESULT.send(report(&TESTS[test])),
        test,
    );
    let result = reporter.ok_or(NO_THREAD).and_then(|_| RESULT.receive());
    interrupts::release_vector(vector);
    result
}

fn start(core: usize, priority: u8, entry: fn(usize), argument: usize) -> Option<ThreadId> {
    let priority = PRIORITY_WATCHDOG + 1 + priority;
    spawn(SpawnOptions {
        name: "thread-metric",
        priority,
        pinned_to: Some(core),
        entry,
        argument,
        stack_bytes: STACK_BYTES,
    })
    .ok()
}

/// Runs a test and counts its rounds. The test's threads pause during the count, because this thread has a higher
/// priority.
fn report(test: &Test) -> Result<u64, &'static str> {
    let count = test.priorities.len();
    let threads = core::array::from_fn(|index| {
        start(
            core_local::index(),
            *test.priorities.get(index)?,
            test.body,
            index,
        )
    });
    TEST_THREADS.with(|all| *all = threads);
    ROUNDS.iter().for_each(|rounds| rounds.store(0, Relaxed));
    let is_complete = threads.iter().flatten().count() == count;
    IS_RUNNING.store(is_complete, Relaxed);
    let begun = clock::now();
    sleep_until(begun + Duration::from_nanos(SPAN.load(Relaxed)));
    let took = clock::now().since(begun);
    let rounds = ROUNDS.each_ref().map(|rounds| rounds.load(Relaxed));
    IS_RUNNING.store(false, Relaxed);
    (0..count).for_each(resume);
    threads.iter().flatten().for_each(|_| ENDED.acquire());
    // The suite allows round counts to differ by 1. Allow more, because a thread also loses its turn when the machine
    // stalls for a time slice.
    let is_even = rounds[..count]
        .iter()
        .all(|it| it.abs_diff(rounds[0]) <= 1 + took.as_millis() / 10);
    match (is_complete, is_even) {
        (false, _) => Err(NO_THREAD),
        (_, false) => {
            Err("the threads did not run in turn; delete the real-time tasks of the last core")
        }
        _ => Ok(rounds[..test.counted].iter().sum::<u64>() * 1_000_000 / took.as_micros().max(1)),
    }
}

fn repeat(index: usize, mut round: impl FnMut()) {
    let rounds = &ROUNDS[index];
    while IS_RUNNING.load(Relaxed) {
        round();
        rounds.store(rounds.load(Relaxed) + 1, Relaxed);
    }
    ENDED.release();
}

fn resume(index: usize) {
    if let Some(thread) = TEST_THREADS.with(|threads| *threads.get(index)?) {
        unpark(thread);
    }
}

fn basic(index: usize) {
    let words = [const { AtomicU64::new(0) }; 1024];
    repeat(index, || {
        let round = ROUNDS[index].load(Relaxed);
        for word in black_box(&words) {
            word.store(
                word.load(Relaxed).wrapping_add(round) ^ word.load(Relaxed),
                Relaxed,
            );
        }
    });
}

fn preemptive(index: usize) {
    repeat(index, || {
        if index > 0 {
            park();
        }
        resume(index + 1);
    });
}

fn interrupt(index: usize) {
    repeat(index, || {
        apic::send_to_self(VECTOR.load(Relaxed));
        SEMAPHORE.acquire();
    });
}

fn interrupt_preemption(index: usize) {
    if index == 1 {
        return repeat(index, park);
    }
    repeat(index, || {
        let before = ROUNDS[1].load(Relaxed);
        apic::send_to_self(VECTOR.load(Relaxed));
        // Unlike a trap, the interrupt may come some instructions later.
        while ROUNDS[1].load(Relaxed) == before && IS_RUNNING.load(Relaxed) {
            core::hint::spin_loop();
        }
    });
}

fn message(index: usize) {
    let mailbox = Mailbox::<u128, 8>::new();
    let mut number = 0;
    repeat(index, || {
        number += 1;
        black_box(&mailbox).send(number);
        invariant!(mailbox.receive() == number, "a message has changed");
    });
}

fn synchronization(index: usize) {
    let semaphore = Semaphore::new(1);
    repeat(index, || {
        black_box(&semaphore).acquire();
        semaphore.release();
    });
}
