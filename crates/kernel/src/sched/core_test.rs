//! Tests each core's virtualisation, clock and timer on the running machine.
//!
//! A thread is pinned to each core. A core's result starts as a failure, and the thread replaces it check by check, so
//! a core that hangs needs nobody to report it.

use super::table::{SpawnOptions, spawn};
use super::threads::{PRIORITY_NORMAL, sleep_until};
use super::{guests, isolation};
use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::sync::atomic::{AtomicU64, Ordering::SeqCst};
use rayos_base::aes::Direction;
use rayos_base::limits::CORES_MAX;
use rayos_base::machine::{CORE_TEST_TIMEOUT, CoreTestResult, SelfTestError, TestOutcome};
use rayos_base::sync::IrqLock;
use rayos_base::time::{Duration, Instant};
use rayos_base::virtual_processor::{RAX, RDI, RDX, RSI, VirtualProcessor, VmExit};
use rayos_platform::arch::{apic, clock, core_local, crypto, vcpu};
use rayos_platform::limits::STACK_BYTES;
use rayos_platform::memory::guest::{GuestMemory, NO_MEMORY, PAGE_BYTES};

/// The guest's code, at address 0.
const GUEST_CODE: [&[u8]; 7] = [
    // Set CR4.OSFXSR.
    &[0x0f, 0x20, 0xe0, 0x80, 0xcc, 0x02, 0x0f, 0x22, 0xe0],
    // MOVQ XMM0, RSI
    &[0x66, 0x48, 0x0f, 0x6e, 0xc6],
    // CPUID
    &[0x0f, 0xa2],
    // RDTSC
    &[0x0f, 0x31],
    // OUT 80h, AL
    &[0xe6, 0x80],
    // MOVQ RDI, XMM0
    &[0x66, 0x48, 0x0f, 0x7e, 0xc7],
    // HLT
    &[0xf4],
];
/// What the guest keeps in a vector register across its exits.
const GUEST_VECTOR: u64 = 0x0123_4567_89ab_cdef;
const GUEST_PORT: u16 = 0x80;
/// The addresses and values of the entries that map the guest's first 2 MiB, from the top level down.
const GUEST_PAGE_TABLES: [(u64, u64); 3] = [(0x1000, 0x2003), (0x2000, 0x3003), (0x3000, 0x83)];
/// The guest's TSC is this far ahead, so that an offset that is ignored does not pass.
const GUEST_TSC_OFFSET: u64 = 1 << 40;

const CLOCK_ROUNDS: usize = 20;
const READINGS_PER_ROUND: usize = 500;
/// Rounds begin at multiples of this period, so that all cores read their clocks at once.
const ROUND_PERIOD_NANOS: u64 = 2_000_000;

struct CoreTest {
    results: Vec<CoreTestResult>,
    deadline: Instant,
    /// Whether each core still has a thread, which may be left from an earlier test.
    has_thread: [bool; CORES_MAX],
}

static TEST: IrqLock<CoreTest> = IrqLock::new(CoreTest {
    results: Vec::new(),
    deadline: Instant::ZERO,
    has_thread: [false; CORES_MAX],
});
/// The latest time that any thread has read, in nanoseconds.
static LATEST_NANOS: AtomicU64 = AtomicU64::new(0);

pub fn start() -> Result<(), SelfTestError> {
    if results().is_none() {
        return Err(SelfTestError::AlreadyRunning);
    }

    let unfinished = core_local::online_cores().map(|(core, _)| CoreTestResult {
        core,
        guest: TestOutcome::Failed("the core hangs".into()),
        clock: TestOutcome::Failed("the core hangs, or its timer interrupt does not arrive".into()),
        tsc_offset: 0,
    });
    let unfinished = unfinished.collect();
    TEST.with(|test| {
        test.results = unfinished;
        test.deadline = clock::now() + CORE_TEST_TIMEOUT;
    });

    for (core, _) in core_local::online_cores() {
        if let Err(reason) = start_thread(core) {
            record(core, |result| {
                result.guest = TestOutcome::Skipped(reason);
                result.clock = TestOutcome::Skipped(reason);
            });
        }
    }
    Ok(())
}

/// The results of the last test, or `None` while it runs.
pub fn results() -> Option<Vec<CoreTestResult>> {
    TEST.with(|test| {
        let is_running = test.has_thread.contains(&true) && clock::now() < test.deadline;
        (!is_running).then(|| test.results.clone())
    })
}

fn start_thread(core: usize) -> Result<(), &'static str> {
    if isolation::is_isolated(core) {
        return Err("the core runs only real-time tasks");
    }
    // A core that hangs must not get one more thread with each test.
    if TEST.with(|test| core::mem::replace(&mut test.has_thread[core], true)) {
        return Ok(());
    }

    let spawned = spawn(SpawnOptions {
        name: "core-test",
        priority: PRIORITY_NORMAL,
        pinned_to: Some(core),
        entry: run,
        argument: core,
        stack_bytes: STACK_BYTES,
    });
    if spawned.is_err() {
        TEST.with(|test| test.has_thread[core] = false);
        return Err(SelfTestError::NoThread.reason());
    }
    Ok(())
}

fn record(core: usize, change: impl FnOnce(&mut CoreTestResult)) {
    TEST.with(|test| {
        if let Some(result) = test.results.iter_mut().find(|it| it.core == core) {
            change(result);
        }
    });
}

fn run(core: usize) {
    let guest = match create_guest() {
        Ok((_memory, mut processor)) => check_guest(&mut *processor).into(),
        Err(reason) => TestOutcome::Skipped(reason),
    };
    record(core, |result| result.guest = guest.clone());

    let outcome = check_clock(core).into();
    let tsc_offset = clock::tsc_offset();
    // Another test may have started meanwhile, and has then reset the guest's outcome.
    record(core, |result| {
        result.guest = guest;
        result.clock = outcome;
        result.tsc_offset = tsc_offset;
    });
    TEST.with(|test| test.has_thread[core] = false);
}

fn create_guest() -> Result<(GuestMemory, Box<dyn VirtualProcessor>), &'static str> {
    vcpu::check_support()?;
    let mut memory = GuestMemory::new((1 + GUEST_PAGE_TABLES.len()) * PAGE_BYTES)?;
    memory.write(0, &GUEST_CODE.concat()).ok_or(NO_MEMORY)?;
    for (address, entry) in GUEST_PAGE_TABLES {
        let written = memory.write(address, &entry.to_le_bytes());
        written.ok_or(NO_MEMORY)?;
    }

    let mut processor = guests::create_vcpu(&mut memory)?;
    processor.state().cr3 = GUEST_PAGE_TABLES[0].0;
    processor.state().tsc_offset = GUEST_TSC_OFFSET;
    processor.state().general[RSI] = GUEST_VECTOR;
    Ok((memory, processor))
}

fn check_guest(processor: &mut dyn VirtualProcessor) -> Result<(), String> {
    expect_exit(processor, "CPUID", |exit| exit == VmExit::Cpuid)?;

    // This borrows vector registers while they hold the guest's values.
    if let Some(aes) = crypto::offered().aes {
        aes(&[[1; 16]; 11], Direction::Encrypt, &mut [[2; 16]]);
    }

    let before = processor.time().count;
    let is_out = |exit| matches!(exit, VmExit::Port(access) if access.port == GUEST_PORT);
    expect_exit(processor, "OUT", is_out)?;
    let after = processor.time().count;
    let general = processor.state().general;
    let count = (general[RDX] << 32 | general[RAX]).wrapping_sub(GUEST_TSC_OFFSET);
    let error = count.wrapping_sub(count.min(after).max(before)) as i64;
    if error != 0 {
        return Err(format!("the guest's TSC is off by {error} cycles"));
    }

    // A thread switch makes the core save the guest's registers, and load them again.
    sleep_until(clock::now() + Duration::from_millis(1));
    expect_exit(processor, "HLT", |exit| exit == VmExit::Halted)?;
    if processor.state().general[RDI] != GUEST_VECTOR {
        return Err("the guest has lost a vector register".into());
    }
    Ok(())
}

/// Runs the guest until it exits by itself, which it should do at `instruction`.
fn expect_exit(
    processor: &mut dyn VirtualProcessor,
    instruction: &str,
    is_expected: fn(VmExit) -> bool,
) -> Result<(), String> {
    let deadline = TEST.with(|test| test.deadline);
    while clock::now() < deadline {
        match processor.run(deadline) {
            VmExit::Paused => {}
            exit if is_expected(exit) => return Ok(()),
            exit => return Err(format!("the guest's {instruction} ended in {exit:x?}")),
        }
    }
    Err(format!("the guest did not reach its {instruction}"))
}

fn check_clock(core: usize) -> Result<(), String> {
    let interrupts_before = apic::timer_interrupts(core);
    let mut lag_nanos = 0;
    for _ in 0..CLOCK_ROUNDS {
        // The margin ensures that the thread does sleep, so that the timer is set.
        let earliest = clock::now() + Duration::from_nanos(ROUND_PERIOD_NANOS / 2);
        let start = earliest.as_nanos().next_multiple_of(ROUND_PERIOD_NANOS);
        sleep_until(Instant::from_nanos(start));

        for _ in 0..READINGS_PER_ROUND {
            let latest = LATEST_NANOS.load(SeqCst);
            let now = clock::ordered_now().as_nanos();
            LATEST_NANOS.fetch_max(now, SeqCst);
            lag_nanos = lag_nanos.max(latest.saturating_sub(now));
        }
    }

    if lag_nanos > 0 {
        return Err(format!("the clock is {lag_nanos} ns behind another core's"));
    }
    // Any other interrupt also ends a sleep that is overdue.
    if apic::timer_interrupts(core) == interrupts_before {
        return Err("the timer interrupt does not arrive".into());
    }
    Ok(())
}
