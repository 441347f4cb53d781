//! Pollers: threads that never sleep, each on a core of its own.
//!
//! Jobs are not scheduled on a poller's core unless no other core is available.

use super::table::{SpawnOptions, spawn};
use super::threads::{PRIORITY_LOW, yield_now};
use alloc::vec::Vec;
use core::sync::atomic::{AtomicU8, Ordering::Relaxed};
use rayos_base::job::{PollFn, PollOutcome};
use rayos_base::limits::CORES_MAX;
use rayos_base::sync::IrqLock;
use rayos_platform::arch::core_local;
use rayos_platform::limits::STACK_BYTES;

/// The poll functions whose threads have not started yet, each paired with its core.
static STARTING: IrqLock<Vec<(usize, PollFn)>> = IrqLock::new(Vec::new());
/// The number of pollers on each core. It can exceed 1, because a new poller may start before the old one has exited.
static POLLERS: [AtomicU8; CORES_MAX] = [const { AtomicU8::new(0) }; CORES_MAX];

/// All cores except the control loop's.
fn spare_cores() -> impl Iterator<Item = usize> {
    core_local::online_cores()
        .map(|(core, _)| core)
        .filter(|core| *core != 0)
}

pub fn start(rank: usize, poll: PollFn) -> Result<(), &'static str> {
    let index = spare_cores().count().checked_sub(rank + 1);
    let core = index.and_then(|it| spare_cores().nth(it));
    let core = core.ok_or("the machine has too few cores; core 0 is the control loop's")?;
    STARTING.with(|it| it.push((core, poll)));
    let options = SpawnOptions {
        name: "poller",
        priority: PRIORITY_LOW,
        pinned_to: Some(core),
        entry: run,
        argument: core,
        stack_bytes: STACK_BYTES,
    };
    spawn(options).map(|_| ()).map_err(|_| {
        drop(take(core));
        "cannot start a thread; see threads and mem"
    })
}

fn take(core: usize) -> Option<PollFn> {
    STARTING.with(|all| Some(all.remove(all.iter().rposition(|it| it.0 == core)?).1))
}

fn run(core: usize) {
    let Some(mut poll) = take(core) else { return };
    POLLERS[core].fetch_add(1, Relaxed);
    loop {
        match poll() {
            PollOutcome::Continue => {}
            PollOutcome::NeedsTick => super::jobs::wake_loop(),
            PollOutcome::Ended => break,
        }
        yield_now();
    }
    POLLERS[core].fetch_sub(1, Relaxed);
}

pub(super) fn is_dedicated(core: usize) -> bool {
    let is_polling = |core: usize| POLLERS[core].load(Relaxed) > 0;
    is_polling(core) && !spare_cores().all(is_polling)
}
