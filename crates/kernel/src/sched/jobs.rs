//! Workers: threads that run jobs on the cores not used by the control loop.
//!
//! Workers have low priority, so on a single-core machine they run while the loop sleeps or is throttled. One extra
//! worker runs the long jobs; it shares a core with another worker when no core is idle.
//! A panicking job terminates its worker, which is then replaced.
//! A tenant with real-time tasks uses only their threads as workers.

use super::table::{SpawnError, SpawnOptions, ThreadId, current, end, prepare};
use super::threads::{PRIORITY_LOW, park, preserve_program_state, sleep_until, unpark};
use rayos_base::fixed::{Full, Vec};
use rayos_base::job::{FinishedJob, Job, JobOptions, JobQueue};
use rayos_base::limits::{JOBS_MAX, TENANTS_MAX, THREADS_MAX};
use rayos_base::sync::IrqLock;
use rayos_base::tenant::Tenant;
use rayos_base::time::Duration;
use rayos_platform::arch::{clock, core_local, critical_section, vcpu};
use rayos_platform::limits::LARGE_STACK_BYTES;
use rayos_realtime::TaskId;
use spin::Once;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    /// Runs short jobs on the given core.
    Short(usize),
    Long,
    /// Runs one tenant's short jobs as a real-time task.
    Task(TaskId, Option<Tenant>),
    /// The worker's task was deleted, so the worker exits after its current job.
    Retired,
}

impl Role {
    fn accepts(self, order: &JobOptions, has_task: &[bool; TENANTS_MAX]) -> bool {
        match self {
            Self::Short(core) if super::pollers::is_dedicated(core) => false,
            Self::Short(_) => !order.is_long && !has_task[order.tenant.index()],
            Self::Long => order.is_long,
            Self::Task(_, tenant) => !order.is_long && tenant == Some(order.tenant),
            Self::Retired => false,
        }
    }
}

struct Worker {
    thread: ThreadId,
    role: Role,
    /// Number and tenant of the running job.
    job: Option<(u64, Tenant)>,
}

struct Jobs {
    queue: JobQueue,
    workers: Vec<Worker, WORKERS_MAX>,
    /// Whether each tenant has a real-time task; derived from `workers`.
    has_task: [bool; TENANTS_MAX],
    /// The finished jobs that have not been collected yet. There is room for every queued and running job.
    ended: Vec<FinishedJob, { JOBS_MAX + WORKERS_MAX }>,
}

const WORKERS_MAX: usize = THREADS_MAX;

static JOBS: IrqLock<Jobs> = IrqLock::new(Jobs {
    queue: JobQueue::new(),
    workers: Vec::new(),
    has_task: [false; _],
    ended: Vec::new(),
});
/// The number of times that the panic handler tries to take the lock. All attempts together take a few milliseconds.
const LOCK_TRIES: usize = 1_000_000;
/// Wakes the control loop when a job has ended.
static WAKE: Once<fn()> = Once::new();

pub fn start_workers(wake: fn()) -> Result<(), SpawnError> {
    WAKE.call_once(|| wake);
    critical_section::set_backoff(|| sleep_until(clock::now() + Duration::from_millis(1)));
    let online = core_local::online_cores().map(|(core, _)| core);
    let mut others = online.filter(|core| *core != 0).peekable();
    match others.peek() {
        None => start_worker(Role::Short(0))?,
        Some(_) => others.try_for_each(|core| start_worker(Role::Short(core)))?,
    }
    start_worker(Role::Long)
}

fn start_worker(role: Role) -> Result<(), SpawnError> {
    let options = SpawnOptions {
        name: "worker",
        priority: PRIORITY_LOW,
        pinned_to: match role {
            Role::Short(core) => Some(core),
            _ => None,
        },
        entry: run,
        argument: 0,
        stack_bytes: LARGE_STACK_BYTES,
    };
    let thread = prepare(options, None)?;
    add(thread, role);
    unpark(thread);
    Ok(())
}

fn add(thread: ThreadId, role: Role) {
    let job = None;
    let pushed = JOBS.with(|jobs| jobs.workers.push(Worker { thread, role, job }));
    invariant!(pushed.is_ok(), "more workers than threads");
}

/// Registers a task's thread before it enters `run`.
pub(super) fn add_task(thread: ThreadId, task: TaskId) {
    add(thread, Role::Task(task, None));
}

pub(super) fn assign(task: TaskId, tenant: Option<Tenant>) {
    set_role(task, Role::Task(task, tenant));
}

pub(super) fn retire(task: TaskId) {
    set_role(task, Role::Retired);
}

fn set_role(task: TaskId, role: Role) {
    let mut all: Vec<ThreadId, WORKERS_MAX> = Vec::new();
    JOBS.with(|jobs| {
        jobs.has_task = [false; _];
        for worker in jobs.workers.iter_mut() {
            if matches!(worker.role, Role::Task(own, _) if own == task) {
                worker.role = role;
            }
            if let Role::Task(_, Some(tenant)) = worker.role {
                jobs.has_task[tenant.index()] = true;
            }
            // The push cannot fail, because `all` has the same capacity as `workers`.
            let _ = all.push(worker.thread);
        }
    });
    // Wake all workers, because a different one may now be responsible for the queued jobs.
    all.iter().for_each(|worker| unpark(*worker));
}

pub fn start(job: Job) -> Result<(), Full> {
    let mut idle: Vec<ThreadId, WORKERS_MAX> = Vec::new();
    JOBS.with(|jobs| {
        let order = job.options;
        jobs.queue.push(job)?;
        let accepts =
            |worker: &&Worker| worker.job.is_none() && worker.role.accepts(&order, &jobs.has_task);
        jobs.workers
            .iter()
            .filter(accepts)
            .try_for_each(|worker| idle.push(worker.thread))
    })?;
    idle.iter().for_each(|worker| unpark(*worker));
    Ok(())
}

pub fn take_finished() -> Option<FinishedJob> {
    JOBS.with(|jobs| jobs.ended.pop())
}

pub(super) fn run(_: usize) {
    let thread = current();
    preserve_program_state();
    let take = |jobs: &mut Jobs| {
        let index = jobs
            .workers
            .iter()
            .position(|worker| worker.thread == thread)?;
        let role = jobs.workers[index].role;
        if role == Role::Retired {
            jobs.workers.remove(index);
            return None;
        }
        let job = jobs
            .queue
            .take_next(|order| role.accepts(order, &jobs.has_task));
        jobs.workers[index].job = job.as_ref().map(|job| (job.number, job.options.tenant));
        Some(job)
    };
    while let Some(next) = JOBS.with(take) {
        match next {
            Some(job) => on_ended(thread, job.run(clock::now())),
            None => park(),
        }
    }
}

fn on_ended(thread: ThreadId, ended: FinishedJob) {
    // The result may contain a vCPU, which another core uses next.
    vcpu::unload();
    JOBS.with(|jobs| {
        let worker = jobs
            .workers
            .iter_mut()
            .find(|worker| worker.thread == thread);
        if let Some((_, tenant)) = worker.and_then(|worker| worker.job.take()) {
            jobs.queue.on_job_finished(tenant);
        }
        let pushed = jobs.ended.push(ended);
        invariant!(pushed.is_ok(), "more jobs finished than were started");
    });
    wake_loop();
}

pub(super) fn has_queued() -> bool {
    JOBS.with(|jobs| !jobs.queue.is_empty())
}

pub(super) fn wake_loop() {
    if let Some(wake) = WAKE.get() {
        wake();
    }
}

/// Whether the current thread runs a job, in which case a panic affects only that job.
pub fn is_job_running() -> bool {
    let thread = current();
    let find = |jobs: &mut Jobs| {
        let mut workers = jobs.workers.iter();
        workers.any(|worker| worker.thread == thread && worker.job.is_some())
    };
    // Other threads hold the lock only briefly. If every attempt fails, this thread must be the holder, so it is not
    // running a job.
    let tries = core::iter::repeat_with(|| {
        core::hint::spin_loop();
        JOBS.try_with(find)
    });
    tries.take(LOCK_TRIES).flatten().next().unwrap_or(false)
}

/// Ends the running job without a result, and terminates its worker.
pub fn abort_current_job() -> ! {
    let thread = current();
    let worker = JOBS.with(|jobs| {
        let index = jobs
            .workers
            .iter()
            .position(|worker| worker.thread == thread);
        let worker = index.and_then(|index| jobs.workers.remove(index))?;
        if let Some((_, tenant)) = worker.job {
            jobs.queue.on_job_finished(tenant);
        }
        Some(worker)
    });

    if let Some(Worker { role, job, .. }) = worker {
        match role {
            // If there is no memory for a replacement, the remaining workers take over.
            Role::Short(_) | Role::Long => drop(start_worker(role)),
            Role::Task(task, _) => retire(task),
            Role::Retired => {}
        }

        if let Some((number, _)) = job {
            let result = None;
            let begun = None;
            on_ended(
                thread,
                FinishedJob {
                    number,
                    started_at: begun,
                    result,
                },
            );
        }
    }
    end()
}
