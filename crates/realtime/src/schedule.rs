//! Per-core schedule: which task runs, which is charged, and for how long.
//!
//! A task that waits for a lock or a reply keeps its rank. When that task is chosen, the lock holder or the service
//! runs in its place. This is priority inheritance, for deadlines as well as for fixed priorities.
//!
//! Limits: `CORE_TASKS_MAX` tasks; a decision takes time in proportion to their number, and allocates nothing.
//! Invariant: a resource has at most one holder, and goes only to the most urgent task of the core.

use crate::CORE_TASKS_MAX;
use crate::spec::{
    NEVER, Nanos, PriorityBand, Rank, RealTimeSpec, RealTimeWork, Resource, WEIGHT_DEFAULT,
};
use crate::task::{Claim, DeadlineMiss, Misses, NO_TASK, Task};
use alloc::boxed::Box;
use rayos_base::time::Duration;

/// Time slice of proportional-share tasks, and of soft tasks running in the background.
const TIME_SLICE: Nanos = 1_000_000;

const _: () = assert!(CORE_TASKS_MAX < u64::BITS as usize);

/// The current user of the core.
#[derive(Clone, Copy, Default)]
enum Running {
    /// The core runs the control loop, or is idle.
    #[default]
    Unmetered,
    Workers,
    /// The core runs the job of `owner` and charges the time to `payer`. Time spent in the background band is not
    /// charged.
    Task {
        owner: usize,
        payer: Option<usize>,
    },
}

#[derive(Default)]
pub struct Schedule {
    tasks: [Option<Box<Task>>; CORE_TASKS_MAX],
    /// One past the index of the last task.
    end: usize,
    has_groups: bool,
    running: Running,
    is_urgent: bool,
    charged_until: Nanos,
    /// The virtual time (`pass`) of whichever was scheduled last in the share band: a task or the ordinary workers.
    share_clock: u64,
    workers_pass: u64,
    /// The earliest start time for new tasks. They may have to wait because a removed task used its budget in advance.
    free_at: Nanos,
    /// No task can run before this time, so switches between ordinary threads skip the task scan.
    idle_until: Nanos,
    misses: Misses,
}

impl Schedule {
    pub fn is_empty(&self) -> bool {
        self.end == 0
    }

    #[inline]
    pub fn task(&self, index: usize) -> Option<&Task> {
        self.tasks.get(index)?.as_deref()
    }

    #[inline]
    fn task_mut(&mut self, index: usize) -> Option<&mut Task> {
        self.tasks.get_mut(index)?.as_deref_mut()
    }

    fn all(&self) -> impl Iterator<Item = &Task> {
        self.tasks[..self.end].iter().filter_map(Option::as_deref)
    }

    pub fn insert(&mut self, mut task: Box<Task>, start: Nanos) {
        let index = task.index;
        task.start_at(start.max(self.free_at));
        self.has_groups |= task.spec.work == RealTimeWork::Group;
        self.end = self.end.max(index + 1);
        self.idle_until = 0;
        self.tasks[index] = Some(task);
    }

    pub fn remove(&mut self, index: usize, now: Nanos) -> Option<Box<Task>> {
        self.charge(now);
        let task = self.tasks.get_mut(index)?.take()?;
        self.idle_until = 0;
        self.end = self.all().last().map_or(0, |last| last.index + 1);
        if task.spec.has_budget() {
            self.free_at = self.free_at.max(now + task.spec.period);
        }
        Some(task)
    }

    pub fn take_deadline_miss(&mut self) -> Option<DeadlineMiss> {
        self.misses.pop()
    }

    /// Notes whether the task's thread can run.
    #[inline]
    pub fn set_awake(&mut self, index: usize, is_awake: bool, now: Nanos) {
        if let Some(task) = self.task_mut(index).filter(|it| it.is_awake != is_awake) {
            task.is_awake = is_awake;
            task.woke_at = (is_awake && task.spec.work == RealTimeWork::Tenant).then_some(now);
            self.idle_until = 0;
        }
    }

    /// Whether a task is running on reserved time.
    #[inline]
    pub fn is_using_reserved_time(&self) -> bool {
        self.is_urgent
    }

    /// Chooses what runs next. `ordinary` is the band of the most urgent ordinary thread that can run.
    ///
    /// Returns the task to run (`None` for ordinary threads) and the time of the next scheduling decision.
    pub fn pick_next(
        &mut self,
        now: Nanos,
        ordinary: Option<PriorityBand>,
    ) -> (Option<usize>, Nanos) {
        if now < self.idle_until {
            return (None, self.idle_until);
        }

        self.charge(now);
        let (rank, index, event) = self.update(now);
        if rank == Rank::NONE {
            self.idle_until = event;
        }

        if self.free_at > now
            && self
                .all()
                .all(|it| it.rank >= Rank::new(PriorityBand::Kernel, 0))
        {
            // No task has reserved time left to use, so new tasks may start at once.
            self.free_at = now;
        }

        self.workers_pass = self.workers_pass.max(self.share_clock);
        self.running = Running::Unmetered;
        self.is_urgent = false;

        let others = ordinary.map_or(Rank::NONE, |band| Rank::new(band, self.workers_pass));
        if rank < others
            && let Some((runner, span)) = self.dispatch(index, now)
        {
            self.is_urgent = rank < Rank::new(PriorityBand::Kernel, 0);
            return (Some(runner), event.min(now + span));
        }

        if others.is_in(PriorityBand::Share) && rank.is_in(PriorityBand::Share) {
            self.running = Running::Workers;
            self.share_clock = self.workers_pass;
            return (None, event.min(now + TIME_SLICE));
        }
        (None, event)
    }

    fn charge(&mut self, now: Nanos) {
        let ran = now.saturating_sub(self.charged_until);
        self.charged_until += ran;
        let (owner, payer) = match self.running {
            Running::Task { owner, payer } => (owner, payer),
            Running::Unmetered => (NO_TASK, None),
            Running::Workers => {
                self.workers_pass += ran.div_ceil(WEIGHT_DEFAULT);
                (NO_TASK, None)
            }
        };
        let group = payer.and_then(|payer| self.task(payer)?.spec.group);
        for task in self.tasks[..self.end].iter_mut().flatten() {
            let is_group = Some(task.index) == group;
            if is_group || Some(task.index) == payer {
                task.pay(ran);
            }
            if is_group || task.index == owner {
                task.statistics.ran += ran;
                task.job.iter_mut().for_each(|job| job.used += ran);
            } else if task.rank != Rank::NONE {
                task.on_delayed(owner, ran);
            }
        }
    }

    /// Returns the rank and index of the most urgent task or group, and the time of the earliest upcoming event.
    fn update(&mut self, now: Nanos) -> (Rank, usize, Nanos) {
        let mut best = (Rank::NONE, NO_TASK);
        let mut event = NEVER;
        let mut busy_groups = 0_u64;
        // Groups come second, because they depend on their members.
        for is_group in [false, true] {
            let tasks = self.tasks[..self.end].iter_mut().flatten();
            for task in tasks.filter(|it| (it.spec.work == RealTimeWork::Group) == is_group) {
                if is_group {
                    task.is_awake = busy_groups >> task.index & 1 != 0;
                }
                event = event.min(task.update(now, self.share_clock, &mut self.misses));
                match task.spec.group {
                    Some(group) if task.rank < Rank::new(PriorityBand::Background, 0) => {
                        busy_groups |= 1 << group
                    }
                    _ if task.rank < best.0 => best = (task.rank, task.index),
                    _ => {}
                }
            }
            if !self.has_groups {
                break;
            }
        }
        (best.0, best.1, event)
    }

    /// Returns the task that runs on behalf of task `index`, and how long it may run.
    fn dispatch(&mut self, index: usize, now: Nanos) -> Option<(usize, Nanos)> {
        let mut chosen = self.task(index)?;
        let mut span = NEVER;
        if chosen.spec.work == RealTimeWork::Group {
            span = chosen.budget.left;
            let members = self.all().filter(|it| it.spec.group == Some(index));
            chosen = members.min_by_key(|it| it.rank)?;
        }

        let wanted = chosen
            .spec
            .resource
            .filter(|_| chosen.claim == Claim::Wanted);
        let owner = wanted.and_then(|it| self.holder(it)).unwrap_or(chosen);

        // If the resource's holder has exhausted its budget, the waiting task pays for the holder's time.
        let payer = if owner.budget.left > 0 { owner } else { chosen };
        span = span.min(match payer.budget.left {
            0 => TIME_SLICE,
            _ => payer.budget.step(&payer.spec),
        });
        let payer = (!chosen.rank.is_in(PriorityBand::Background)).then_some(payer.index);
        let owner = owner.index;

        if chosen.rank.is_in(PriorityBand::Share) {
            self.share_clock = chosen.pass;
        }
        self.running = Running::Task { owner, payer };

        let task = self.task_mut(owner)?;
        if task.claim == Claim::Wanted {
            task.claim = Claim::Held;
        }
        if let Some(at) = task.woke_at.take() {
            task.statistics.jobs += 1;
            task.statistics
                .latency
                .add(Duration::from_nanos(now.saturating_sub(at)));
        }

        let runner = match task.spec.resource {
            Some(Resource::Service(service)) if task.claim != Claim::None => service,
            _ => owner,
        };
        self.task(runner)?.is_awake.then_some((runner, span))
    }

    fn holder(&self, resource: Resource) -> Option<&Task> {
        self.all()
            .find(|it| it.spec.resource == Some(resource) && it.claim >= Claim::Held)
    }

    /// Returns the task that task `index` is working for. A service works for the sender of its message, and any other
    /// task works for itself.
    fn client(&self, index: usize) -> Option<&Task> {
        match self.task(index)? {
            task if task.spec.work != RealTimeWork::Service => Some(task),
            _ => self
                .holder(Resource::Service(index))
                .filter(|it| it.claim == Claim::Received),
        }
    }
}

/// Methods that the running task calls. A new scheduling decision is needed after the task finishes a job, or requests
/// or releases a resource.
impl Schedule {
    /// Starts the task's released job, if there is one.
    pub fn begin_job(&mut self, index: usize, now: Nanos) -> Option<RealTimeSpec> {
        let task = self.task_mut(index)?;
        task.maybe_begin(now).then_some(task.spec)
    }

    /// The processor time that the job has used so far, or `None` if the job was dropped.
    pub fn cpu_time(&self, index: usize, now: Nanos) -> Option<Nanos> {
        let job = self.client(index)?.job.filter(|job| job.is_begun)?;
        Some(job.used + now.saturating_sub(self.charged_until))
    }

    /// Ends the current job. The task runs again when it has its next job.
    pub fn finish_job(&mut self, index: usize, now: Nanos) {
        self.charge(now);
        self.running = Running::Unmetered;
        if let Some(task) = &mut self.tasks[index] {
            task.finish(now, &mut self.misses);
        }
    }

    /// Requests the task's lock, or sends a message to its service. The task runs again when it has the lock or the
    /// reply.
    pub fn request_resource(&mut self, index: usize, message: u64, now: Nanos) {
        self.charge(now);
        if let Some(task) = self.task_mut(index) {
            task.claim = Claim::Wanted;
            task.message = message;
            // Wait for the next period rather than run out of budget while holding the resource.
            if task.budget.left < task.spec.hold {
                task.budget.left = 0;
            }
        }
    }

    /// Receives the message that the service was scheduled to handle.
    pub fn receive_message(&mut self, service: usize) -> Option<u64> {
        let sender = self.holder(Resource::Service(service))?.index;
        let sender = self.task_mut(sender)?;
        sender.claim = Claim::Received;
        Some(sender.message)
    }

    /// Releases the task's lock or, for a service, answers the current message.
    pub fn release_resource(&mut self, index: usize) {
        let client = self.client(index).map(|it| it.index);
        if let Some(client) = client.and_then(|it| self.task_mut(it)) {
            client.claim = Claim::None;
        }
    }
}
