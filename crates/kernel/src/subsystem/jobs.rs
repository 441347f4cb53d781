//! Work that takes longer than a tick: another core does it, and answers.

use super::around::Around;
use alloc::boxed::Box;
use alloc::vec::Vec;
use core::panic::Location;
use rayos_base::fixed::Full;
use rayos_base::histogram::Histogram;
use rayos_base::job::{Job, JobResult, Order};
use rayos_base::limits::JOBS_MAX;
use rayos_base::metric::Usage;
use rayos_base::oneshot::{Answer, Reply, question};
use rayos_base::time::Instant;

/// Those that are not over, with the way back to whoever has ordered them.
#[derive(Default)]
pub struct Jobs {
    orders: Vec<Ordered>,
    count: u64,
    high_water: usize,
    refused: u64,
    /// As many as there are places in the source that order jobs.
    pub sites: Vec<JobSite>,
}

struct Ordered {
    number: u64,
    at: Instant,
    /// Who has ordered it, in `sites`.
    site: usize,
    deliver: Box<dyn FnOnce(JobResult)>,
}

/// Jobs that were ordered at one place of the source.
pub struct JobSite {
    pub place: &'static Location<'static>,
    /// Times between the order and the beginning.
    pub waits: Histogram,
}

impl Jobs {
    /// Can one more be started?
    pub fn has_room(&self) -> bool {
        self.orders.len() < JOBS_MAX
    }

    /// How many wait or run.
    pub fn pending(&self) -> usize {
        self.orders.len()
    }

    pub fn usage(&self) -> Usage {
        usage!(
            JOBS_MAX, used: self.orders.len(), high_water: self.high_water, refused: self.refused
        )
    }

    fn site(&mut self, place: &'static Location<'static>) -> usize {
        let known = self.sites.iter().position(|site| site.place == place);
        known.unwrap_or_else(|| {
            let waits = Histogram::default();
            self.sites.push(JobSite { place, waits });
            self.sites.len() - 1
        })
    }
}

impl Around {
    /// Begins a job. What it needs is moved into it; a job that fails cancels the answer, and
    /// that is all.
    #[track_caller]
    pub fn start_job<T: Send + 'static>(
        &mut self,
        order: Order,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<Answer<T>, &'static str> {
        let number = self.jobs.count;
        let at = self.now();
        let started = self.machine.start_job(Job {
            number,
            order,
            work: Box::new(move || Box::new(work())),
        });
        if let Err(Full) = started {
            self.jobs.refused += 1;
            return Err("too many jobs wait for a core; try again");
        }
        let (reply, answer): (Reply<T>, _) = question();
        let deliver = move |result: JobResult| {
            if let Ok(result) = result.downcast() {
                reply.send(*result);
            }
        };
        self.jobs.count += 1;
        let ordered = Ordered {
            number,
            at,
            site: self.jobs.site(Location::caller()),
            deliver: Box::new(deliver),
        };
        self.jobs.orders.push(ordered);
        self.jobs.high_water = self.jobs.high_water.max(self.jobs.orders.len());
        Ok(answer)
    }

    /// Brings the results of jobs to whoever waits for them.
    pub fn deliver_jobs(&mut self) {
        while let Some(ended) = self.machine.take_ended_job() {
            let mut orders = self.jobs.orders.iter();
            let index = orders.position(|order| order.number == ended.number);
            let Some(order) = index.map(|index| self.jobs.orders.swap_remove(index)) else {
                continue;
            };
            if let Some(begun) = ended.begun {
                let waits = &mut self.jobs.sites[order.site].waits;
                waits.add(begun.since(order.at));
            }
            if let Some(result) = ended.result {
                (order.deliver)(result);
            }
        }
    }
}
