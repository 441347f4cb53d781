//! The control loop: the thread that owns the kernel and runs its ticks.

use super::machine::Metal;
use super::{progress, screen, uefi};
use crate::failure;
use crate::kernel::Kernel;
use crate::sched::throttle::Throttle;
use crate::sched::{self, PRIORITY_NORMAL, SpawnOptions, ThreadId};
use crate::subsystem::Machine;
use alloc::boxed::Box;
use core::sync::atomic::{AtomicU64, Ordering::*};
use rayos_base::acceleration;
use rayos_base::job::JobOptions;
use rayos_base::panic_variable;
use rayos_base::time::{Duration, Instant};
use rayos_drivers::serial;
use rayos_platform::arch::{clock, crypto};
use rayos_platform::limits::CONTROL_STACK_BYTES;
use spin::{Mutex, Once};

const CORE: usize = 0;

static THREAD: Once<ThreadId> = Once::new();
/// A function that constructs the machine. It runs on the control thread, because drivers cannot move between threads.
type MakeMetal = Box<dyn FnOnce() -> Metal + Send>;
static START: Mutex<Option<MakeMetal>> = Mutex::new(None);
/// When the running tick began, in nanoseconds; 0 between ticks.
static TICK_SINCE: AtomicU64 = AtomicU64::new(0);

pub(crate) fn start(metal: MakeMetal) {
    *START.lock() = Some(metal);
    let thread = sched::spawn(SpawnOptions {
        name: "control",
        priority: PRIORITY_NORMAL,
        pinned_to: Some(CORE),
        entry: run,
        argument: 0,
        stack_bytes: CONTROL_STACK_BYTES,
    });
    if let Err(error) = thread {
        panic!("cannot start the control loop: {error}");
    }
}

fn run(_: usize) {
    let metal = invariant!(some START.lock().take(), "`start` has stored the machine");
    // Set before the first tick, so that any later event can wake this thread.
    THREAD.call_once(sched::current);
    let mut kernel = Kernel::new(metal());
    progress::stage("devices");
    let mut is_booting = true;
    let mut delete_panic_at = Instant::ZERO + panic_variable::KEPT_FOR;

    let mut throttle = Throttle::new(clock::now());
    loop {
        let tick_start = clock::now();
        TICK_SINCE.store(tick_start.as_nanos().max(1), Release);
        let next = kernel.tick();
        if is_booting {
            is_booting = follow_boot(&mut kernel);
        }
        if tick_start >= delete_panic_at {
            uefi::delete_panic_variable();
            delete_panic_at = Instant::FAR_FUTURE;
        }

        let metal: &mut Metal = kernel.machine_mut();
        let has_more = screen::poll() | metal.draw_display() | serial::renew_budget();
        // Drawing may have set a new deadline for updating the display.
        let tick_end = clock::now();
        let drawn = metal.next_device_deadline(tick_end);
        let next = next.into_iter().chain(drawn).min();
        TICK_SINCE.store(0, Release);

        if let Some(pause_end) = throttle.charge(tick_start, tick_end)
            && sched::may_have_waiters(CORE)
        {
            sched::give_way_until(CORE, pause_end);
            // The pause has consumed any wake-up, so parking could miss an event.
            continue;
        }

        match next {
            _ if has_more => sched::yield_now(),
            Some(deadline) => sched::park_until(deadline),
            None => sched::park(),
        }
    }
}

/// Shows what a tick has logged, and ends the boot once commands are accepted. Returns whether the boot goes on.
fn follow_boot(kernel: &mut Kernel) -> bool {
    kernel.machine_mut::<Metal>().start_keyboard();
    progress::print_log();
    if !kernel.cx().accepts_commands() {
        return true;
    }
    progress::stage("shell");
    progress::set_verbose(false);
    failure::end_boot(kernel.cx().boot_view().framebuffer.is_some());
    start_acceleration(kernel);
    wake();
    false
}

/// Starts the job that chooses between software and the processor's instructions for cryptography.
fn start_acceleration(kernel: &mut Kernel) {
    /// Lets the prompt appear first.
    const DELAY: Duration = Duration::from_millis(10);
    let choose = || {
        sched::sleep_until(clock::now() + DELAY);
        acceleration::choose(crypto::offered(), &clock::now);
    };
    // As a long job, it does not wait for the hash of the kernel's code. If it is refused, software stays in use.
    drop(
        kernel
            .cx()
            .start_job(JobOptions::long_running(DELAY), choose),
    );
}

/// Wakes the control loop to run a tick.
pub(crate) fn wake() {
    if let Some(thread) = THREAD.get() {
        sched::unpark(*thread);
    }
}

pub(crate) fn thread_id() -> Option<ThreadId> {
    THREAD.get().copied()
}

/// Returns the time at which the current tick began, or `None` between ticks.
pub(crate) fn tick_started_at() -> Option<Instant> {
    let since = TICK_SINCE.load(Acquire);
    (since != 0).then_some(Instant::from_nanos(since))
}
