//! Jobs: work that takes longer than a tick, done by other cores.
//!
//! Worker cores take jobs from the machine's `JobQueue`. Jobs share nothing with the control loop: their inputs are
//! moved in and their result is moved out.
//!
//! Limits: `JOBS_MAX` queued jobs.

use crate::fixed::{Full, Vec};
use crate::limits::{JOBS_MAX, TENANTS_MAX};
use crate::tenant::Tenant;
use crate::time::{Duration, Instant};
use alloc::boxed::Box;
use core::any::Any;

/// The scheduling parameters of a job.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct JobOptions {
    /// Jobs with a higher priority run first.
    pub priority: u8,
    /// The job is not started after this time.
    pub deadline: Option<Instant>,
    /// The job's owner. Tenants with fewer running jobs are served first.
    pub tenant: Tenant,
    /// The estimated run time; simulated cores take exactly this long.
    pub cost: Duration,
    /// Whether the job may run for seconds. Such a job shares its core with other jobs.
    pub is_long: bool,
}

impl JobOptions {
    /// Options for a kernel job with the lowest priority and no deadline.
    pub const fn normal(cost: Duration) -> Self {
        Self {
            priority: 0,
            deadline: None,
            tenant: Tenant::KERNEL,
            cost,
            is_long: false,
        }
    }

    /// Options for a job that may take seconds and must not block others.
    pub const fn long_running(cost: Duration) -> Self {
        Self {
            is_long: true,
            ..Self::normal(cost)
        }
    }
}

pub type JobResult = Box<dyn Any + Send>;

pub struct Job {
    pub number: u64,
    pub options: JobOptions,
    pub work: Box<dyn FnOnce() -> JobResult + Send>,
}

/// The outcome of a job.
pub struct FinishedJob {
    pub number: u64,
    /// The time at which a core started the job, or `None` if the job failed.
    pub started_at: Option<Instant>,
    /// The job's result, or `None` if it failed or missed its start deadline.
    pub result: Option<JobResult>,
}

/// A polling function that runs on a dedicated core; each call is one iteration.
pub type PollFn = Box<dyn FnMut() -> PollOutcome + Send>;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PollOutcome {
    Continue,
    /// Requests a tick of the control loop.
    NeedsTick,
    Ended,
}

/// The oldest job is given precedence at this interval, counted in jobs. This prevents starvation.
const OLDEST_EVERY: u8 = 8;

pub struct JobQueue {
    /// The queued jobs, in order of arrival.
    waiting: Vec<Job, JOBS_MAX>,
    running: [u8; TENANTS_MAX],
    /// The number of jobs taken since the oldest job was last given precedence.
    taken: u8,
}

impl Default for JobQueue {
    fn default() -> Self {
        Self::new()
    }
}

impl JobQueue {
    pub const fn new() -> Self {
        Self {
            waiting: Vec::new(),
            running: [0; TENANTS_MAX],
            taken: 0,
        }
    }

    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub fn push(&mut self, job: Job) -> Result<(), Full> {
        self.waiting.push(job)
    }

    /// Takes the next job among those that `accepts` allows. The worker must call `on_job_finished` afterwards.
    pub fn take_next(&mut self, accepts: impl Fn(&JobOptions) -> bool) -> Option<Job> {
        let running = |job: &Job| self.running[job.options.tenant.index()];
        let is_oldest_next = self.taken >= OLDEST_EVERY;
        let jobs = self.waiting.iter().enumerate();
        let mut jobs = jobs.filter(|(_, job)| accepts(&job.options));
        let next = if is_oldest_next {
            jobs.next()
        } else {
            jobs.min_by_key(|(index, job)| {
                let options = &job.options;
                (
                    !options.priority,
                    running(job),
                    options.deadline.is_none(),
                    options.deadline,
                    *index,
                )
            })
        };
        let index = next?.0;
        self.taken = if is_oldest_next { 0 } else { self.taken + 1 };
        let job = self.waiting.remove(index)?;
        self.running[job.options.tenant.index()] += 1;
        Some(job)
    }

    pub fn on_job_finished(&mut self, tenant: Tenant) {
        self.running[tenant.index()] -= 1;
    }
}

impl Job {
    /// Runs the job unless its deadline has passed.
    pub fn run(self, now: Instant) -> FinishedJob {
        let is_late = self.options.deadline.is_some_and(|deadline| deadline < now);
        FinishedJob {
            number: self.number,
            started_at: Some(now),
            result: (!is_late).then(self.work),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn job(number: u64, change: impl FnOnce(&mut JobOptions)) -> Job {
        let mut options = JobOptions::normal(Duration::ZERO);
        change(&mut options);
        Job {
            number,
            options,
            work: Box::new(move || Box::new(number)),
        }
    }

    #[test]
    fn priority_comes_first_then_fairness_then_the_deadline() {
        let mut queue = JobQueue::new();
        let at = |seconds| Some(Instant::ZERO + Duration::from_secs(seconds));
        let greedy = Tenant::new(1).expect("there is that tenant");
        let other = Tenant::new(2).expect("there is that tenant");
        for job in [
            job(0, |order| order.tenant = greedy),
            job(1, |order| order.tenant = greedy),
            job(2, |order| order.tenant = other),
            job(3, |order| {
                order.tenant = other;
                order.deadline = at(9);
            }),
            job(4, |order| order.priority = 1),
        ] {
            assert!(queue.push(job).is_ok());
        }
        let order: [_; 5] =
            core::array::from_fn(|_| queue.take_next(|_| true).map(|job| job.number));
        assert_eq!(order, [4, 3, 0, 1, 2].map(Some));
        assert!(queue.take_next(|_| true).is_none());
        assert!(queue.push(job(5, |order| order.is_long = true)).is_ok());
        assert!(queue.take_next(|order| !order.is_long).is_none());
    }

    #[test]
    fn high_priority_jobs_do_not_starve_others() {
        let mut queue = JobQueue::new();
        assert!(queue.push(job(0, |_| {})).is_ok());
        let mut take_urgent = |number| {
            assert!(
                queue
                    .push(job(number, |options| options.priority = 1))
                    .is_ok()
            );
            queue.take_next(|_| true).map(|job| job.number)
        };
        let taken: [_; 9] = core::array::from_fn(|index| take_urgent(index as u64 + 1));
        assert_eq!(
            taken[..8],
            core::array::from_fn::<_, 8, _>(|index| Some(index as u64 + 1))
        );
        assert_eq!(taken[8], Some(0));
    }

    #[test]
    fn a_job_past_its_deadline_is_not_started() {
        let late = job(7, |options| options.deadline = Some(Instant::ZERO));
        let now = Instant::ZERO + Duration::from_secs(1);
        let ended = late.run(now);
        assert!(ended.number == 7 && ended.result.is_none());
        let result = job(8, |_| {}).run(now).result.expect("it has run");
        assert_eq!(result.downcast_ref(), Some(&8u64));
    }
}
