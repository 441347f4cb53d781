//! Self-tests of the scheduler on the running machine.
//!
//! One test at a time. Its threads write their results into the statics below.

use super::table::{SpawnOptions, ThreadId, spawn};
use super::threads::{
    PRIORITY_HIGH, PRIORITY_LOW, PRIORITY_NORMAL, park, park_until, sleep_until, unpark,
};
use core::sync::atomic::{
    AtomicBool, AtomicU64, AtomicUsize,
    Ordering::{AcqRel, Acquire, Relaxed, Release},
};
use rayos_base::fixed::Text;
use rayos_base::machine::{SelfTest, SelfTestError, SelfTestView};
use rayos_base::prng::Prng;
use rayos_base::sync::IrqLock;
use rayos_base::time::{Duration, Instant};
use rayos_platform::arch::{clock, core_local, selftest};
use rayos_platform::limits::{STACK_BYTES, THREAD_NAME_MAX};

const NO_FAILURE: u64 = u64::MAX;
const PLAYERS_MAX: usize = 16;
/// A wake-up counts as lost after this many checks without progress. That is 5 s, excluding machine pauses.
const STALLED_CHECKS_MAX: u32 = 2_500;
const CHECK_INTERVAL: Duration = Duration::from_millis(2);

static NAME: IrqLock<&str> = IrqLock::new("");
static IS_RUNNING: AtomicBool = AtomicBool::new(false);
static PASSED: AtomicU64 = AtomicU64::new(0);
static FAILED: AtomicU64 = AtomicU64::new(0);
static FIRST_FAILURE: AtomicU64 = AtomicU64::new(NO_FAILURE);
static SWITCHES_BEFORE: AtomicU64 = AtomicU64::new(0);
/// Number of test threads that are still running.
static LEFT: AtomicUsize = AtomicUsize::new(0);
/// The point at which the test ends. It is a number of wake-ups for the wake-up test, and a time in nanoseconds for the
/// pre-emption test.
static GOAL: AtomicU64 = AtomicU64::new(0);

pub fn view() -> SelfTestView {
    let first = FIRST_FAILURE.load(Acquire);
    SelfTestView {
        name: NAME.with(|name| *name),
        is_running: IS_RUNNING.load(Acquire),
        passed: PASSED.load(Relaxed),
        failed: FAILED.load(Relaxed),
        first_failure: (first != NO_FAILURE).then_some(first),
        switches: switches().saturating_sub(SWITCHES_BEFORE.load(Relaxed)),
    }
}

fn switches() -> u64 {
    core_local::online_cores()
        .map(|(core, _)| super::core_usage(core, clock::now()).switches)
        .sum()
}

pub fn start(test: SelfTest) -> Result<(), SelfTestError> {
    if IS_RUNNING.swap(true, AcqRel) {
        return Err(SelfTestError::AlreadyRunning);
    }
    PASSED.store(0, Relaxed);
    FAILED.store(0, Relaxed);
    FIRST_FAILURE.store(NO_FAILURE, Relaxed);
    SWITCHES_BEFORE.store(switches(), Relaxed);
    // Count the spawning thread too, because the first test threads may exit before the last one starts.
    LEFT.store(1, Release);
    let result = match test {
        SelfTest::Exceptions => start_exceptions(),
        SelfTest::WakeUps { count } => start_wake_ups(count),
        SelfTest::Preemption { seconds } => start_preemption(seconds),
    };
    if result.is_err() {
        // Clear the goal, so that the threads that have already started exit at once.
        GOAL.store(0, Release);
        open_ring();
    }
    on_thread_done();
    result
}

fn set_name(name: &'static str) {
    NAME.with(|current| *current = name);
}

fn record(is_passed: bool, subject: u64) {
    if is_passed {
        PASSED.fetch_add(1, Relaxed);
    } else {
        FAILED.fetch_add(1, Relaxed);
        // Only the first failure is kept.
        let _ = FIRST_FAILURE.compare_exchange(NO_FAILURE, subject, AcqRel, Acquire);
    }
}

/// Records that a test thread has finished, and ends the test if it was the last.
fn on_thread_done() {
    if LEFT.fetch_sub(1, AcqRel) == 1 {
        IS_RUNNING.store(false, Release);
    }
}

fn start_thread(
    name: &str,
    priority: u8,
    pinned_to: Option<usize>,
    entry: fn(usize),
    argument: usize,
) -> Result<ThreadId, SelfTestError> {
    let name: Text<THREAD_NAME_MAX> = Text::format(format_args!("{name}-{argument}"));
    LEFT.fetch_add(1, AcqRel);
    spawn(SpawnOptions {
        name: &name,
        priority,
        pinned_to,
        entry,
        argument,
        stack_bytes: STACK_BYTES,
    })
    .map_err(|_| {
        LEFT.fetch_sub(1, AcqRel);
        SelfTestError::NoThread
    })
}

/// Tests exception handling and the entry stub of each interrupt vector, on every core.
fn start_exceptions() -> Result<(), SelfTestError> {
    set_name("exceptions");
    let run = |core: usize| {
        for vector in selftest::RAISABLE_VECTORS {
            record(selftest::raise(vector), u64::from(vector));
        }
        for vector in 0..32 {
            record(
                selftest::simulate_exception(vector),
                100 + u64::from(vector) + 1000 * core as u64,
            );
        }
        on_thread_done();
    };
    for (core, _) in core_local::online_cores() {
        start_thread("exceptions", PRIORITY_NORMAL, Some(core), run, core)?;
    }
    Ok(())
}

/// The threads of the wake-up test.
static SLOTS: IrqLock<[Option<ThreadId>; PLAYERS_MAX]> = IrqLock::new([None; PLAYERS_MAX]);
static PLAYERS: AtomicUsize = AtomicUsize::new(0);
/// The turn counter. Its value modulo the number of threads selects the thread that runs next.
static TURN: AtomicU64 = AtomicU64::new(0);
static IS_OPEN: AtomicBool = AtomicBool::new(false);

/// Tests wake-ups with a ring of threads, one per core: each wakes the next and waits,
/// without a deadline, to be woken.
fn start_wake_ups(count: u64) -> Result<(), SelfTestError> {
    set_name("wake-ups");
    let cores = core_local::online_cores().count();
    let players = cores.clamp(2, PLAYERS_MAX);
    IS_OPEN.store(false, Release);
    TURN.store(0, Release);
    GOAL.store(count, Release);
    PLAYERS.store(players, Release);
    for player in 0..players {
        let thread = start_thread(
            "wake-ups",
            PRIORITY_NORMAL,
            Some(player % cores),
            play,
            player,
        )?;
        SLOTS.with(|slots| slots[player] = Some(thread));
    }
    start_thread("wake-ups-judge", PRIORITY_HIGH, None, supervise, 0)?;
    Ok(())
}

fn play(index: usize) {
    let players = PLAYERS.load(Acquire) as u64;
    while !IS_OPEN.load(Acquire) {
        park();
    }
    loop {
        let turn = TURN.load(Acquire);
        if turn >= GOAL.load(Acquire) {
            break;
        }
        if turn % players != index as u64 {
            park();
            continue;
        }
        TURN.store(turn + 1, Release);
        record(true, turn);
        wake_player(((turn + 1) % players) as usize);
    }
    on_thread_done();
}

fn wake_player(number: usize) {
    let player = SLOTS.with(|slots| slots[number]);
    if let Some(player) = player {
        unpark(player);
    }
}

/// Wakes every thread of the ring, so that each one checks `TURN` and `GOAL` again.
fn open_ring() {
    IS_OPEN.store(true, Release);
    (0..PLAYERS.load(Acquire)).for_each(wake_player);
}

/// Starts the test when all threads are ready; ends it if there is no progress.
fn supervise(_: usize) {
    open_ring();
    let mut seen = 0;
    let mut stalled_checks = 0;
    while TURN.load(Acquire) < GOAL.load(Acquire) {
        let turn = TURN.load(Acquire);
        stalled_checks += 1;
        if turn != seen {
            seen = turn;
            stalled_checks = 0;
        } else if stalled_checks > STALLED_CHECKS_MAX {
            record(false, turn);
            GOAL.store(0, Release);
        }
        sleep_until(clock::now() + CHECK_INTERVAL);
    }
    open_ring();
    on_thread_done();
}

/// Tests pre-emption: threads check their registers and stacks, while one thread per core
/// interrupts them at random moments.
fn start_preemption(seconds: u64) -> Result<(), SelfTestError> {
    set_name("preemption");
    let end = clock::now() + Duration::from_secs(seconds);
    GOAL.store(end.as_nanos(), Release);
    let cores = core_local::online_cores().count();
    for (core, _) in core_local::online_cores() {
        start_thread("disturber", PRIORITY_NORMAL, Some(core), disturb, core)?;
    }
    for worker in 0..2 * cores + 1 {
        start_thread("worker", PRIORITY_LOW, None, hold, worker)?;
    }
    Ok(())
}

fn is_over() -> bool {
    clock::now() >= Instant::from_nanos(GOAL.load(Acquire))
}

fn disturb(core: usize) {
    let mut prng = Prng::new(clock::ticks() ^ core as u64);
    while !is_over() {
        let pause = Duration::from_nanos(20_000 + prng.below(480_000));
        park_until(clock::now() + pause);
    }
    on_thread_done();
}

fn hold(worker: usize) {
    const STACK_WORDS: usize = 512;
    super::preserve_program_state();
    let mut prng = Prng::new(clock::ticks() ^ (worker as u64) << 32);
    while !is_over() {
        let seed = prng.next_u64();
        let mut filled = Prng::new(seed);
        let words: [u64; STACK_WORDS] = core::array::from_fn(|_| filled.next_u64());
        let words = core::hint::black_box(words);
        let rounds = 1_000 + prng.below(200_000);
        let is_held = selftest::hold_registers(seed, rounds) == 0
            && selftest::hold_vectors(seed, rounds) == 0;
        let mut expected = Prng::new(seed);
        let is_stack_intact = words.iter().all(|word| *word == expected.next_u64());
        record(is_held && is_stack_intact, worker as u64);
    }
    on_thread_done();
}
