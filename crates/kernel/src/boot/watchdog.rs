//! The watchdog: a thread that reports a hanging control loop.
//!
//! The watchdog has priority over every other thread. On a single core it relies on the timer interrupt, so it cannot
//! catch a loop that hangs with interrupts disabled.
//!
//! The watchdog counts its own checks instead of time, so a pause of the machine counts as at most one interval.

use super::control;
use super::notes::log;
use crate::failure;
use crate::records::LOG;
use crate::sched::{self, PRIORITY_WATCHDOG, SpawnOptions};
use rayos_base::log::Level;
use rayos_base::time::Duration;
use rayos_platform::arch::{clock, core_local};
use rayos_platform::limits::STACK_BYTES;

const INTERVAL: Duration = Duration::from_secs(1);
/// The number of intervals after which a tick counts as hung. It matches Linux's soft lockup detector. A tick normally
/// takes milliseconds, but can take seconds on a starved virtual machine.
const INTERVALS_MAX: u32 = 20;

pub(crate) fn start() {
    let last = core_local::online_cores().map(|(index, _)| index).last();
    let started = sched::spawn(SpawnOptions {
        name: "watchdog",
        priority: PRIORITY_WATCHDOG,
        pinned_to: last,
        entry: run,
        argument: 0,
        stack_bytes: STACK_BYTES,
    });
    if let Err(error) = started {
        log(
            Level::Error,
            format_args!("cannot start the watchdog: {error}"),
        );
    }
}

fn run(_: usize) {
    let mut watched = None;
    let mut intervals = 0;
    let mut logged_nmis = 0;
    loop {
        let start = control::tick_started_at();
        let is_same_tick = start.is_some() && start == watched;
        intervals = if is_same_tick { intervals + 1 } else { 0 };
        if intervals >= INTERVALS_MAX
            && let (Some(start), Some(thread)) = (start, control::thread_id())
        {
            failure::on_hang(thread, clock::now().since(start));
        }
        watched = start;

        // Some machines raise NMIs all the time, so the count must double between two messages.
        let nmis = failure::unknown_nmi_count();
        if nmis > 2 * logged_nmis {
            let text = format_args!("ignored NMIs with an unknown reason: {nmis} since boot");
            LOG.write(clock::now(), Level::Warn, "watchdog", text);
            logged_nmis = nmis;
        }

        sched::sleep_until(clock::now() + INTERVAL);
    }
}
