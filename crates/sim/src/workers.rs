//! Simulated worker cores: a job completes once its cost has elapsed.

use rayos_base::fixed::Full;
use rayos_base::job::{FinishedJob, Job, JobQueue};
use rayos_base::tenant::Tenant;
use rayos_base::time::Instant;
use std::panic::{AssertUnwindSafe, catch_unwind};

pub struct Workers {
    count: usize,
    queue: JobQueue,
    /// The job of each busy core, with its completion time.
    busy: Vec<(Instant, Tenant, FinishedJob)>,
}

impl Workers {
    /// With more than one core, the first is reserved for the control loop.
    pub fn new(cores: usize) -> Self {
        Self {
            count: cores.saturating_sub(1).max(1),
            queue: JobQueue::new(),
            busy: Vec::new(),
        }
    }

    pub fn start(&mut self, now: Instant, job: Job) -> Result<(), Full> {
        self.queue.push(job)?;
        self.advance(now);
        Ok(())
    }

    fn advance(&mut self, now: Instant) {
        while self.busy.len() < self.count
            && let Some(job) = self.queue.take(|_| true)
        {
            let (number, order) = (job.number, job.options);
            // As on real hardware, a panic terminates only the job.
            let ended = catch_unwind(AssertUnwindSafe(|| job.run(now)));
            let ended = ended.unwrap_or(FinishedJob {
                number,
                started_at: None,
                result: None,
            });
            self.busy.push((now + order.cost, order.tenant, ended));
        }
    }

    pub fn take_ended(&mut self, now: Instant) -> Option<FinishedJob> {
        let index = self.busy.iter().position(|(at, ..)| *at <= now)?;
        let (at, tenant, ended) = self.busy.remove(index);
        self.queue.on_ended(tenant);
        self.advance(at);
        Some(ended)
    }

    pub fn next_event(&self) -> Option<Instant> {
        self.busy.iter().map(|(at, ..)| *at).min()
    }
}
