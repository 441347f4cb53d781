//! Runs work that takes longer than a tick on another core.

use super::CommandSlot;
use super::context::KernelContext;
use alloc::boxed::Box;
use alloc::vec::Vec;
use core::panic::Location;
use rayos_base::fixed::Full;
use rayos_base::histogram::Histogram;
use rayos_base::job::{Job, JobOptions, JobResult};
use rayos_base::limits::JOBS_MAX;
use rayos_base::metric::Usage;
use rayos_base::offload::Offload;
use rayos_base::oneshot::{Receiver, Sender, channel};
use rayos_base::time::Instant;

/// The unfinished jobs, with the channels for their results.
#[derive(Default)]
pub struct Jobs {
    pending: Vec<PendingJob>,
    count: u64,
    high_water: usize,
    refused: u64,
    /// One entry per call site that starts jobs.
    pub sites: Vec<JobSiteStats>,
    pub offload: Offload,
    /// The number of cores besides that of the control loop.
    pub(super) worker_cores: usize,
    /// Those with no jobs but batches when the last tick ended. During a tick, a busy guest is between two slices.
    idle_cores: usize,
    /// The spare heap, read only once in a round because that takes a lock.
    spare_bytes: usize,
}

struct PendingJob {
    number: u64,
    at: Instant,
    /// The index of the call site in `sites`.
    site: usize,
    deliver: Box<dyn FnOnce(JobResult)>,
    /// A job cannot be cancelled, so it counts towards its user's share even after Ctrl-C.
    _command: Option<CommandSlot>,
}

/// Statistics of the jobs started from one call site.
pub struct JobSiteStats {
    pub location: &'static Location<'static>,
    /// Queueing delays, from submission to start.
    pub waits: Histogram,
}

impl Jobs {
    /// Whether another job can be started.
    pub fn has_capacity(&self) -> bool {
        self.pending.len() < JOBS_MAX
    }

    /// The number of queued and running jobs.
    pub fn pending_count(&self) -> usize {
        self.pending.len()
    }

    pub fn usage(&self) -> Usage {
        usage!(
            JOBS_MAX, used: self.pending.len(), high_water: self.high_water, refused: self.refused
        )
    }

    fn site(&mut self, location: &'static Location<'static>) -> usize {
        let known = self.sites.iter().position(|site| site.location == location);
        known.unwrap_or_else(|| {
            let waits = Histogram::default();
            self.sites.push(JobSiteStats { location, waits });
            self.sites.len() - 1
        })
    }
}

impl KernelContext {
    /// Starts a job on a worker. The job owns its inputs, so if it fails, the only effect is that the receiver is
    /// cancelled.
    #[track_caller]
    pub fn start_job<T: Send + 'static>(
        &mut self,
        options: JobOptions,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<Receiver<T>, &'static str> {
        let number = self.jobs.count;
        let at = self.now();
        let started = self.machine.start_job(Job {
            number,
            options,
            work: Box::new(move || Box::new(work())),
        });
        if let Err(Full) = started {
            self.jobs.refused += 1;
            return Err("too many jobs are waiting for a core; try again");
        }

        let (sender, receiver): (Sender<T>, _) = channel();
        let deliver = move |result: JobResult| {
            if let Ok(result) = result.downcast() {
                sender.send(*result);
            }
        };

        self.jobs.count += 1;
        let job = PendingJob {
            number,
            at,
            site: self.jobs.site(Location::caller()),
            deliver: Box::new(deliver),
            _command: self.user_commands.current.clone(),
        };
        self.jobs.pending.push(job);
        self.jobs.high_water = self.jobs.high_water.max(self.jobs.pending.len());
        Ok(receiver)
    }

    /// Batches use only cores that nothing else wants, so they do not queue behind compilers, containers or guests.
    pub(crate) fn start_batch_jobs(&mut self, now: Instant) {
        if self.jobs.worker_cores == 0 {
            return;
        }
        let offload = self.jobs.offload.clone();
        let batch_jobs = offload.running_count();
        let other_jobs = self.jobs.pending.len().saturating_sub(batch_jobs);
        self.jobs.idle_cores = self.jobs.worker_cores.saturating_sub(other_jobs);
        offload.start_jobs(now, |options, job| {
            if self.jobs.idle_cores == 0 {
                return None;
            }
            self.start_job(options, move || job.run()).ok()
        });
    }

    pub(crate) fn step_offload(&mut self, now: Instant) {
        if self.jobs.worker_cores == 0 {
            return;
        }
        if self.is_end_of_round() {
            self.jobs.spare_bytes = self.spare_heap_bytes();
        }
        let jobs = &self.jobs;
        jobs.offload.step(now, jobs.idle_cores, jobs.spare_bytes);
    }

    /// Delivers the results of finished jobs to their receivers.
    pub fn deliver_job_results(&mut self) {
        while let Some(finished) = self.machine.take_finished_job() {
            let mut pending = self.jobs.pending.iter();
            let index = pending.position(|job| job.number == finished.number);
            let Some(job) = index.map(|index| self.jobs.pending.swap_remove(index)) else {
                continue;
            };
            if let Some(started_at) = finished.started_at {
                let waits = &mut self.jobs.sites[job.site].waits;
                waits.add(started_at.since(job.at));
            }
            if let Some(result) = finished.result {
                (job.deliver)(result);
            }
        }
    }
}
