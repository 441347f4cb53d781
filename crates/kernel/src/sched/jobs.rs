//! Workers: threads that run jobs on the cores that the control loop leaves.
//!
//! Their priority is low, so on a machine with one core they run while the loop sleeps. One more worker has the long jobs;
//! it shares a core with another worker when no core is idle.
//! A job that panics ends with its worker, and another worker takes its place.

use super::spawn::{Spawn, SpawnError, end, spawn};
use super::table::{ThreadId, current};
use super::threads::{PRIORITY_LOW, park, run_programs, unpark};
use crate::arch::{clock, core_local};
use crate::base::fixed::{Full, Vec};
use crate::base::job::{EndedJob, Job, JobQueue};
use crate::base::sync::IrqLock;
use crate::base::tenant::Tenant;
use crate::limits::{CORES_MAX, JOBS_MAX, LARGE_STACK_BYTES};
use spin::Once;

struct Worker {
    thread: ThreadId,
    /// `None` for the one that has the long jobs.
    core: Option<usize>,
    /// What it runs: its number, and whose it is.
    job: Option<(u64, Tenant)>,
}

struct Jobs {
    queue: JobQueue,
    workers: Vec<Worker, WORKERS_MAX>,
    /// Not taken yet; as many as may wait and run.
    ended: Vec<EndedJob, { JOBS_MAX + WORKERS_MAX }>,
}

const WORKERS_MAX: usize = CORES_MAX + 1;
/// A worker's argument, instead of its core.
const LONG_JOBS: usize = usize::MAX;

static JOBS: IrqLock<Jobs> = IrqLock::new(Jobs {
    queue: JobQueue::new(),
    workers: Vec::new(),
    ended: Vec::new(),
});
/// How often a panic tries to get the lock: some milliseconds.
const LOCK_TRIES: usize = 1_000_000;
/// Tells the control loop that a job has ended.
static WAKE: Once<fn()> = Once::new();

pub fn start_workers(wake: fn()) -> Result<(), SpawnError> {
    WAKE.call_once(|| wake);
    let online = core_local::online().map(|(core, _)| core);
    let mut others = online.filter(|core| *core != 0).peekable();
    match others.peek() {
        None => start_worker(Some(0))?,
        Some(_) => others.try_for_each(|core| start_worker(Some(core)))?,
    }
    start_worker(None)
}

fn start_worker(core: Option<usize>) -> Result<(), SpawnError> {
    spawn(Spawn {
        name: "worker",
        priority: PRIORITY_LOW,
        pinned_to: core,
        entry: run,
        argument: core.unwrap_or(LONG_JOBS),
        stack_bytes: LARGE_STACK_BYTES,
    })
    .map(|_| ())
}

pub fn start(job: Job) -> Result<(), Full> {
    let idle: Vec<ThreadId, WORKERS_MAX> = JOBS.with(|jobs| {
        let is_long = job.order.is_long;
        let takes = |worker: &&Worker| worker.job.is_none() && worker.core.is_none() == is_long;
        jobs.queue.push(job)?;
        let mut idle = Vec::new();
        for worker in jobs.workers.iter().filter(takes) {
            idle.push(worker.thread)?;
        }
        Ok(idle)
    })?;
    idle.iter().for_each(|worker| unpark(*worker));
    Ok(())
}

pub fn take_ended() -> Option<EndedJob> {
    JOBS.with(|jobs| jobs.ended.pop())
}

fn run(argument: usize) {
    let thread = current();
    let job = None;
    let core = (argument != LONG_JOBS).then_some(argument);
    run_programs();
    let kept = JOBS.with(|jobs| jobs.workers.push(Worker { thread, core, job }));
    crate::invariant!(kept.is_ok(), "more workers than cores");
    loop {
        let next = JOBS.with(|jobs| {
            let job = jobs.queue.take(|order| order.is_long == core.is_none())?;
            let worker = jobs
                .workers
                .iter_mut()
                .find(|worker| worker.thread == thread);
            if let Some(worker) = worker {
                worker.job = Some((job.number, job.order.tenant));
            }
            Some(job)
        });
        match next {
            Some(job) => on_ended(thread, job.run(clock::now())),
            None => park(),
        }
    }
}

fn on_ended(thread: ThreadId, ended: EndedJob) {
    JOBS.with(|jobs| {
        let worker = jobs
            .workers
            .iter_mut()
            .find(|worker| worker.thread == thread);
        if let Some((_, tenant)) = worker.and_then(|worker| worker.job.take()) {
            jobs.queue.on_ended(tenant);
        }
        let kept = jobs.ended.push(ended);
        crate::invariant!(kept.is_ok(), "more jobs have ended than were begun");
    });
    wake_loop();
}

pub(super) fn are_waiting() -> bool {
    JOBS.with(|jobs| !jobs.queue.is_empty())
}

pub(super) fn wake_loop() {
    if let Some(wake) = WAKE.get() {
        wake();
    }
}

/// Does the running thread run a job? Then it is its panic, and nobody else's.
pub fn is_job_running() -> bool {
    let thread = current();
    let find = |jobs: &mut Jobs| {
        let mut workers = jobs.workers.iter();
        workers.any(|worker| worker.thread == thread && worker.job.is_some())
    };
    // Others hold the lock for a few moves only; whoever panics with it in hand is no job.
    let tries = core::iter::repeat_with(|| {
        core::hint::spin_loop();
        JOBS.try_with(find)
    });
    tries.take(LOCK_TRIES).flatten().next().unwrap_or(false)
}

/// Ends the running job without a result, and its worker with it.
pub fn fail() -> ! {
    let thread = current();
    let worker = JOBS.with(|jobs| {
        let index = jobs
            .workers
            .iter()
            .position(|worker| worker.thread == thread);
        let worker = index.and_then(|index| jobs.workers.remove(index))?;
        if let Some((_, tenant)) = worker.job {
            jobs.queue.on_ended(tenant);
        }
        Some(worker)
    });
    if let Some(Worker { core, job, .. }) = worker {
        // Without memory for another worker, the other ones have more to do.
        let _ = start_worker(core);
        if let Some((number, _)) = job {
            let result = None;
            let begun = None;
            on_ended(
                thread,
                EndedJob {
                    number,
                    begun,
                    result,
                },
            );
        }
    }
    end()
}
