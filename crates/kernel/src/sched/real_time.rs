//! Runs real-time tasks as threads on this machine's cores.
//!
//! When a task is deleted, its thread becomes an ordinary thread, notices the deletion and exits.

use super::table::{SpawnOptions, prepare, spawn};
use super::thread_metric;
use crate::sched::table::{CURRENT, THREADS, ThreadState};
use crate::sched::threads::{
    CORES, PRIORITY_LOW, RunQueue, enqueue, notify, reschedule, wake_locked,
};
use crate::sched::{isolation, jobs};
use alloc::boxed::Box;
use alloc::vec::Vec;
use core::hint::black_box;
use core::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use rayos_base::prng::Prng;
use rayos_base::tenant::Tenant;
use rayos_base::time::Duration;
use rayos_platform::arch::{clock, core_local};
use rayos_platform::limits::{LARGE_STACK_BYTES, STACK_BYTES};
use rayos_realtime::schedule::Schedule;
use rayos_realtime::spec::{Nanos, RealTimeSpec, RealTimeWork, Resource};
use rayos_realtime::task::{DeadlineMiss, RealTimeStatistics, Task};
use rayos_realtime::{RealTimeCores, TaskId};
use x86_64::instructions::interrupts::without_interrupts;

pub(super) const NO_THREAD: &str = "cannot start a thread; see limits and mem";
/// Delay between a task's creation and its first period, which gives its core time to notice it.
const START_AFTER: Nanos = 1_000_000;

/// The generation number of the synthetic load. The load threads exit when this number changes.
static LOAD: AtomicUsize = AtomicUsize::new(0);

/// The cores of this machine.
pub struct MachineCores;

impl RealTimeCores for MachineCores {
    fn create(&self, id: TaskId, name: &str, spec: RealTimeSpec) -> Result<(), &'static str> {
        let start = |entry: fn(usize), stack_bytes| {
            let options = SpawnOptions {
                name,
                priority: PRIORITY_LOW,
                pinned_to: Some(id.core),
                entry,
                argument: 0,
                stack_bytes,
            };
            prepare(options, Some(id.index))
                .map(Some)
                .map_err(|_| NO_THREAD)
        };

        let thread = match spec.work {
            RealTimeWork::Periodic => start(run_periodic, STACK_BYTES)?,
            RealTimeWork::Service => start(run_service, STACK_BYTES)?,
            RealTimeWork::Tenant => {
                start(jobs::run, LARGE_STACK_BYTES)?.inspect(|it| jobs::add_task(*it, id))
            }
            RealTimeWork::Group => None,
        };

        let task = Box::new(Task::new(id.index, spec, thread.map(|it| it.slot())));
        edit(id.core, |queue| {
            if let Some(schedule) = &mut queue.policy.schedule {
                schedule.insert(task, now() + START_AFTER);
            }
            // Under the same lock: other tasks could preempt the caller until the first deadline has passed.
            if let Some(thread) = thread {
                wake_locked(queue, thread, id.core);
            }
        });
        Ok(())
    }

    fn change(&self, id: TaskId, spec: RealTimeSpec) {
        edit(id.core, |queue| {
            if let Some(schedule) = &mut queue.policy.schedule
                && let Some(mut task) = schedule.remove(id.index, now())
            {
                task.spec = spec;
                schedule.insert(task, now() + START_AFTER);
            }
        });
    }

    fn delete(&self, id: TaskId) {
        // The task is freed outside the lock.
        let _task = CORES[id.core].queue.with(|queue| {
            let task = queue.policy.schedule.as_mut()?.remove(id.index, now())?;
            if let Some(slot) = task.slot.filter(|slot| is_thread_of(id, *slot)) {
                THREADS[slot].set_task_index(None);
                if THREADS[slot].state() == ThreadState::Ready {
                    enqueue(id.core, queue, slot, clock::now());
                }
            }
            Some(task)
        });
        edit(id.core, |_| {});
        jobs::retire(id);
    }

    fn assign(&self, id: TaskId, tenant: Option<Tenant>) {
        jobs::assign(id, tenant);
    }

    fn statistics(&self, id: TaskId) -> Option<RealTimeStatistics> {
        CORES[id.core].queue.with(|queue| {
            let task = queue.policy.schedule.as_ref()?.task(id.index)?;
            let is_alive = task.slot.is_none_or(|slot| is_thread_of(id, slot));
            is_alive.then(|| task.statistics.clone())
        })
    }

    fn take_miss(&self, core: usize) -> Option<DeadlineMiss> {
        CORES[core]
            .queue
            .with(|queue| queue.policy.schedule.as_mut()?.take_deadline_miss())
    }

    fn isolate(&self, core: usize, is_isolated: bool) {
        edit(core, |queue| {
            queue.policy.is_isolated = is_isolated;
            isolation::set_isolated(core, is_isolated);
        });
        isolation::wake_evicted(core);
    }

    fn load(&self, core: Option<usize>) -> Result<(), &'static str> {
        let argument = LOAD.fetch_add(1, Relaxed) + 1;
        for entry in [load_processor, load_heap]
            .into_iter()
            .filter(|_| core.is_some())
        {
            let options = SpawnOptions {
                name: "load",
                priority: PRIORITY_LOW,
                pinned_to: core,
                entry,
                argument,
                stack_bytes: STACK_BYTES,
            };
            spawn(options).map_err(|_| NO_THREAD)?;
        }
        Ok(())
    }

    fn measure(&self, test: usize, span: Duration) -> Result<u64, &'static str> {
        thread_metric::run(test, span)
    }
}

fn now() -> Nanos {
    clock::now().as_nanos()
}

/// Whether `slot` still holds the task's thread. After a panic, another thread may have reused the slot.
fn is_thread_of(id: TaskId, slot: usize) -> bool {
    let thread = &THREADS[slot];
    let is_alive = !matches!(
        thread.state(),
        ThreadState::Ended | ThreadState::Free | ThreadState::Claimed
    );
    is_alive && thread.task_index() == Some(id.index as u8) && thread.core.load(Relaxed) == id.core
}

/// Changes a core's run queue. If the core has no schedule, one is created first. An unused schedule is dropped
/// afterwards.
fn edit(core: usize, change: impl FnOnce(&mut RunQueue)) {
    // Allocate in advance, to avoid using the heap while holding the lock.
    let mut spare = Some(Box::<Schedule>::default());
    let _unused = CORES[core].queue.with(|queue| {
        let policy = &mut queue.policy;
        policy.schedule = policy.schedule.take().or_else(|| spare.take());
        change(queue);
        queue.policy.take_unused_schedule()
    });
    without_interrupts(|| notify(core));
}

/// Runs `call` on the schedule for the running task. Returns `None` if the task was deleted.
fn with_schedule<R>(call: impl FnOnce(&mut Schedule, usize, Nanos) -> R) -> Option<R> {
    without_interrupts(|| {
        let core = core_local::index();
        CORES[core].queue.with(|queue| {
            let index = THREADS[CURRENT[core].load(Relaxed)].task_index()?;
            Some(call(queue.policy.schedule.as_mut()?, index.into(), now()))
        })
    })
}

/// Like `with_schedule`, for calls after which the task may have to wait.
fn wait(call: impl FnOnce(&mut Schedule, usize, Nanos)) {
    without_interrupts(|| {
        with_schedule(call);
        reschedule();
    });
}

fn run_periodic(_: usize) {
    while let Some(job) = with_schedule(Schedule::begin_job) {
        if let Some(spec) = job {
            if spec.resource.is_some() {
                wait(|schedule, index, now| schedule.request_resource(index, spec.hold, now));
            }
            if let Some(Resource::Lock(_)) = spec.resource {
                compute(spec.hold);
                wait(|schedule, index, _| schedule.release_resource(index));
            }
            compute(spec.run);
        }
        wait(Schedule::finish_job);
    }
}

/// Runs a service task. Each message specifies the CPU time to consume.
fn run_service(_: usize) {
    while let Some(message) = with_schedule(|schedule, index, _| schedule.receive_message(index)) {
        message.into_iter().for_each(compute);
        wait(|schedule, index, _| schedule.release_resource(index));
    }
}

/// Spins until the job has used `total` processor time, or is dropped.
fn compute(total: Nanos) {
    let used = || with_schedule(|schedule, index, now| schedule.cpu_time(index, now)).flatten();
    while used().is_some_and(|used| used < total) {
        spin();
    }
}

fn spin() {
    (0..100_u32).for_each(|round| _ = black_box(round));
}

fn load_processor(load: usize) {
    while LOAD.load(Relaxed) == load {
        spin();
    }
}

/// Generates heap load by repeatedly reallocating and filling one of 16 blocks of up to 64 KiB.
fn load_heap(load: usize) {
    let mut prng = Prng::new(1);
    let mut blocks: [Vec<u8>; 16] = Default::default();
    while LOAD.load(Relaxed) == load {
        let mut block = Vec::new();
        let bytes = 16 << prng.below(13);
        if block.try_reserve_exact(bytes).is_ok() {
            block.resize(bytes, 1);
        }
        blocks[prng.below(16) as usize] = black_box(block);
    }
}
