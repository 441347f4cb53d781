//! One real-time task: its jobs, its deadlines, and the causes of delays.
//!
//! Invariant: whatever a task does, it gets no more time than `analysis` assumes.

use crate::CORE_TASKS_MAX;
use crate::spec::{
    NEVER, Nanos, PriorityBand, Rank, RealTimeSpec, RealTimeWork, SchedulingAlgorithm, Strictness,
};
use rayos_base::fixed::{Queue, Vec};
use rayos_base::histogram::Histogram;
use rayos_base::time::Duration;

/// Laxity is compared in steps of this size. Otherwise, tasks with equal laxity would switch constantly.
const LAXITY_STEP: Nanos = 500_000;
/// Maximum pending refills of a sporadic server. Further refills are merged into the last one, delaying it.
const REFILLS_MAX: usize = 8;

/// A queue of deadline misses that wait to be collected. Misses that do not fit are only counted.
pub(crate) type Misses = Queue<DeadlineMiss, { MISSES_PER_TASK * CORE_TASKS_MAX }>;
/// Maximum queued misses per task, so that one task's constant misses cannot crowd out those of others.
const MISSES_PER_TASK: usize = 2;
/// A placeholder task index, used to account for time in which no task ran.
pub(crate) const NO_TASK: usize = CORE_TASKS_MAX;

#[derive(Clone, Debug, Default)]
pub struct RealTimeStatistics {
    /// The number of finished jobs or, for a tenant's task, the number of wake-ups.
    pub jobs: u64,
    /// The number of missed deadlines, including periods that were skipped because of a late job.
    pub misses: u64,
    /// How many times the budget ran out.
    pub throttled: u64,
    pub ran: Nanos,
    /// The longest time from the release of a job to its end.
    pub response_max: Option<Nanos>,
    /// The time from the release of each job to its start.
    pub latency: Histogram,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DeadlineMiss {
    pub task: usize,
    pub deadline: Nanos,
    /// The task blamed for the miss. A task that overran is blamed itself. Otherwise the blame goes to the task that
    /// caused the longest delay.
    ///
    /// This is `None` if the longest delay was not caused by a real-time task.
    pub culprit: Option<usize>,
    /// How long the culprit ran.
    pub culprit_time: Nanos,
}

#[derive(Clone, Copy)]
pub(crate) struct Job {
    released: Nanos,
    /// The job's deadline; set to `NEVER` once missed.
    due: Nanos,
    pub used: Nanos,
    pub is_begun: bool,
}

/// A task's progress in acquiring its resource.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Claim {
    None,
    Wanted,
    Held,
    /// The service has received the task's message.
    Received,
}

pub struct Task {
    pub spec: RealTimeSpec,
    /// The slot of the task's thread, or `None` for a group.
    pub slot: Option<usize>,
    pub statistics: RealTimeStatistics,
    pub(crate) index: usize,
    pub(crate) budget: Budget,
    pub(crate) job: Option<Job>,
    next_release: Nanos,
    /// Whether the task's thread, or a member of the group, can run.
    pub(crate) is_awake: bool,
    /// Wake-up time of a tenant's task; cleared when the task runs.
    pub(crate) woke_at: Option<Nanos>,
    pub(crate) claim: Claim,
    pub(crate) message: u64,
    /// The task's rank as of the last scheduling decision.
    pub(crate) rank: Rank,
    /// Virtual time for proportional-share scheduling: run time divided by weight.
    pub(crate) pass: u64,
    /// How long each task ran while this one waited.
    delays: [Nanos; NO_TASK + 1],
    /// A bitmap of the valid entries of `delays`. Clearing the whole array instead would delay each release.
    delayers: u64,
}

impl Task {
    pub fn new(index: usize, spec: RealTimeSpec, slot: Option<usize>) -> Self {
        Self {
            spec,
            slot,
            index,
            statistics: RealTimeStatistics::default(),
            budget: Budget::default(),
            job: None,
            next_release: NEVER,
            is_awake: false,
            woke_at: None,
            claim: Claim::None,
            message: 0,
            rank: Rank::NONE,
            pass: 0,
            delays: [0; _],
            delayers: 0,
        }
    }

    pub(crate) fn start_at(&mut self, start: Nanos) {
        self.budget = Budget::new(&self.spec, start);
        self.job = None;
        if self.spec.work == RealTimeWork::Periodic {
            self.next_release = start;
        }
    }

    /// Handles the events that are due and updates the rank. Returns the time of the task's next event.
    #[inline]
    pub(crate) fn update(&mut self, now: Nanos, share_clock: u64, misses: &mut Misses) -> Nanos {
        if self.due() <= now {
            self.on_late(misses);
        }
        if self.next_release <= now {
            self.release(now);
        }
        let event = self.due().min(self.next_release);

        let since = match self.spec.work {
            RealTimeWork::Periodic => self
                .job
                .map(|job| if job.is_begun { now } else { job.released }),
            RealTimeWork::Tenant | RealTimeWork::Group => Some(now),
            RealTimeWork::Service => None,
        };
        let Some(since) = since.filter(|_| self.is_awake) else {
            self.budget.deactivate(&self.spec);
            self.rank = Rank::NONE;
            return event;
        };

        if self.job.is_none() {
            self.watch_server(now, misses);
        }
        let refill = self.budget.serve(&self.spec, since, now);

        self.rank = if !self.spec.has_budget() {
            // Advance to the shared virtual time, so that a task gains no advantage from sleeping.
            self.pass = self.pass.max(share_clock);
            Rank::new(PriorityBand::Share, self.pass)
        } else if self.budget.left > 0 {
            self.budget.rank(&self.spec)
        } else if self.spec.strictness == Strictness::Soft && self.claim != Claim::Wanted {
            Rank::new(PriorityBand::Background, self.statistics.ran)
        } else {
            Rank::NONE
        };

        event.min(refill)
    }

    /// Records a miss if the task's server has missed its deadline. A task without periodic jobs has no other
    /// deadlines.
    fn watch_server(&mut self, now: Nanos, misses: &mut Misses) {
        if let Some(deadline) = self.budget.missed(&self.spec, now) {
            self.blame(deadline, 0, misses);
        }
        if self.rank >= Rank::new(PriorityBand::Background, 0) {
            self.delayers = 0;
        }
    }

    #[inline]
    fn due(&self) -> Nanos {
        self.job.map_or(NEVER, |job| job.due)
    }

    /// Releases the next job. Releases are skipped while a late job runs, so no backlog builds up.
    #[inline]
    fn release(&mut self, now: Nanos) {
        let released = self.next_release;
        let skipped = (now - released) / self.spec.period;
        let start = released + skipped * self.spec.period;
        self.next_release = start + self.spec.period;
        if !self.spec.algorithm.is_server() {
            self.budget.renew(&self.spec, start);
        }
        let mut due = NEVER;
        if self.spec.has_budget() {
            self.statistics.misses += skipped + u64::from(self.job.is_some());
            due = released + self.spec.deadline;
        }
        if self.job.is_none() {
            self.job = Some(Job {
                released,
                due,
                used: 0,
                is_begun: false,
            });
            self.delayers = 0;
            self.on_delayed(NO_TASK, now - released);
        }
    }

    /// Starts the released job, if there is one.
    #[inline]
    pub(crate) fn maybe_begin(&mut self, now: Nanos) -> bool {
        let Some(job) = &mut self.job else {
            return false;
        };
        job.is_begun = true;
        let latency = Duration::from_nanos(now.saturating_sub(job.released));
        self.statistics.latency.add(latency);
        true
    }

    pub(crate) fn finish(&mut self, now: Nanos, misses: &mut Misses) {
        if self.due() < now {
            self.on_late(misses);
        }
        // If `self.job` has not begun, the job that just finished is an older one that was dropped, so do not count it.
        if let Some(job) = self.job.take_if(|job| job.is_begun) {
            let statistics = &mut self.statistics;
            statistics.jobs += 1;
            statistics.response_max = statistics.response_max.max(Some(now - job.released));
            self.budget.deactivate(&self.spec);
        }
    }

    #[inline]
    pub(crate) fn pay(&mut self, ran: Nanos) {
        if !self.spec.has_budget() {
            self.pass += ran.div_ceil(self.spec.weight);
            return;
        }
        self.statistics.throttled += u64::from((1..=ran).contains(&self.budget.left));
        self.budget.charge(ran);
    }

    #[inline]
    pub(crate) fn on_delayed(&mut self, by: usize, ran: Nanos) {
        self.delays[by] = self.delay_by(by) + ran;
        self.delayers |= 1 << by;
    }

    #[inline]
    fn delay_by(&self, other: usize) -> Nanos {
        self.delays[other] * (self.delayers >> other & 1)
    }

    #[cold]
    fn on_late(&mut self, misses: &mut Misses) {
        if let Some(job) = self.job.take() {
            self.blame(job.due, job.used, misses);
            let continues = self.spec.strictness != Strictness::Firm;
            self.job = continues.then_some(Job { due: NEVER, ..job });
        }
    }

    fn blame(&mut self, deadline: Nanos, used: Nanos, misses: &mut Misses) {
        self.statistics.misses += 1;
        let delays = (0..=NO_TASK).map(|other| (self.delay_by(other), other));
        let longest = delays.max().filter(|_| self.budget.left > 0);
        let (culprit_time, culprit) = longest.unwrap_or((used, self.index));
        let culprit = (culprit != NO_TASK).then_some(culprit);
        self.delayers = 0;
        if misses.iter().filter(|it| it.task == self.index).count() == MISSES_PER_TASK {
            return;
        }
        // Cannot fail: the queue is sized for all tasks.
        let _ = misses.push(DeadlineMiss {
            task: self.index,
            deadline,
            culprit,
            culprit_time,
        });
    }
}

#[derive(Default)]
pub(crate) struct Budget {
    pub left: Nanos,
    /// The current deadline or, for a sporadic server, the time at which budget spent now is replenished.
    deadline: Nanos,
    /// The time by which the task exceeded its budget because a timer fired late.
    debt: Nanos,
    /// Time spent since the last refill was queued.
    spent: Nanos,
    /// The time and amount of each pending refill, earliest first.
    refills: Vec<(Nanos, Nanos), REFILLS_MAX>,
    is_active: bool,
}

impl Budget {
    /// Creates a budget that stays empty until `start`.
    pub(crate) fn new(spec: &RealTimeSpec, start: Nanos) -> Self {
        let mut budget = Self {
            deadline: start,
            spent: spec.budget,
            ..Self::default()
        };
        budget.queue_refill();
        budget
    }

    #[inline]
    pub(crate) fn charge(&mut self, ran: Nanos) {
        let paid = ran.min(self.left);
        self.left -= paid;
        self.spent += paid;
        self.debt += ran - paid;
    }

    /// Starts a new period.
    #[inline]
    pub(crate) fn renew(&mut self, spec: &RealTimeSpec, at: Nanos) {
        self.left = spec.budget;
        self.deadline = at + spec.deadline;
    }

    /// Returns the deadline if this is an active constant-bandwidth server that did not get its budget by then.
    #[inline]
    pub(crate) fn missed(&self, spec: &RealTimeSpec, now: Nanos) -> Option<Nanos> {
        let is_owed = spec.algorithm == SchedulingAlgorithm::ConstantBandwidth
            && self.is_active
            && self.left > 0;
        (is_owed && self.deadline <= now).then_some(self.deadline)
    }

    /// Called when the task has no work.
    #[inline]
    pub(crate) fn deactivate(&mut self, spec: &RealTimeSpec) {
        if core::mem::take(&mut self.is_active)
            && spec.algorithm == SchedulingAlgorithm::SporadicServer
        {
            self.queue_refill();
        }
    }

    /// Updates the budget of a task that has had work from time `since`. Returns when to call this method again.
    #[inline]
    pub(crate) fn serve(&mut self, spec: &RealTimeSpec, since: Nanos, now: Nanos) -> Nanos {
        let woke = (!core::mem::replace(&mut self.is_active, true)).then_some(since);
        match spec.algorithm {
            SchedulingAlgorithm::ConstantBandwidth => self.serve_bandwidth(spec, woke, now),
            SchedulingAlgorithm::SporadicServer => self.serve_sporadic(spec, woke, now),
            _ => NEVER,
        }
    }

    /// Runs a constant-bandwidth server (Abeni and Buttazzo, 1998). Reservations are hard, so a server that has used up
    /// its budget waits for its deadline.
    fn serve_bandwidth(&mut self, spec: &RealTimeSpec, woke: Option<Nanos>, now: Nanos) -> Nanos {
        let is_too_dense =
            |at: &Nanos| self.left * spec.period >= self.deadline.saturating_sub(*at) * spec.budget;
        let start = woke.filter(is_too_dense).unwrap_or(self.deadline);
        if start <= now {
            self.renew(
                spec,
                if now - start < spec.period {
                    start
                } else {
                    now
                },
            );
            // Cap the debt: a longer delay is not the task's fault.
            self.left -= core::mem::take(&mut self.debt).min(spec.budget / 2);
        }
        self.deadline
    }

    /// Runs a sporadic server (Stanovich and others, 2010).
    ///
    /// Refills are merged only when the task wakes up. Unlike the POSIX algorithm, this never replenishes the budget
    /// early.
    fn serve_sporadic(&mut self, spec: &RealTimeSpec, woke: Option<Nanos>, now: Nanos) -> Nanos {
        if let Some(at) = woke {
            self.deadline = at + spec.period;
            while self.maybe_refill(spec, at) {}
        }
        if self.left == 0 {
            self.queue_refill();
            self.maybe_refill(spec, now);
        }
        let next = self.refills.first().filter(|_| self.left == 0);
        next.map_or(NEVER, |(at, _)| *at)
    }

    fn maybe_refill(&mut self, spec: &RealTimeSpec, now: Nanos) -> bool {
        let Some(&(at, amount)) = self.refills.first().filter(|(at, _)| *at <= now) else {
            return false;
        };
        self.refills.remove(0);
        self.left += amount;
        self.deadline = self.deadline.max(at + spec.period);
        true
    }

    fn queue_refill(&mut self) {
        let amount = core::mem::take(&mut self.spent);
        if amount > 0
            && self.refills.push((self.deadline, amount)).is_err()
            && let Some(last) = self.refills.last_mut()
        {
            *last = (self.deadline, last.1 + amount);
        }
    }

    /// Time that the task can run until its rank changes. Requires `left > 0`.
    #[inline]
    pub(crate) fn step(&self, spec: &RealTimeSpec) -> Nanos {
        match spec.algorithm {
            SchedulingAlgorithm::LeastLaxity => (self.left - 1) % LAXITY_STEP + 1,
            _ => self.left,
        }
    }

    /// Returns the task's current rank.
    ///
    /// Least-laxity scheduling is implemented as EDF: the budget is divided into steps, and each step gets its own
    /// deadline. The two algorithms can therefore be mixed, and share one schedulability test.
    #[inline]
    pub(crate) fn rank(&self, spec: &RealTimeSpec) -> Rank {
        match spec.algorithm.band() {
            PriorityBand::Deadline => Rank::new(
                PriorityBand::Deadline,
                self.deadline - (self.left - self.step(spec)),
            ),
            _ => spec.fixed_rank(),
        }
    }
}
