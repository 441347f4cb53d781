//! Offload: idle cores compute ciphers and hashes for the control loop.
//!
//! A batch is a pure function of bytes that it owns and never changes. If its job is refused, fails or is late, the
//! owner computes the same result itself, so nothing depends on a worker.
//!
//! Limits: `BATCHES_MAX` batches; `TIMEOUT` for the oldest.
//! Invariant: a batch that is not ready causes a tick when it becomes so. Its owner must not be idle meanwhile.

use crate::job::{JobOptions, JobResult};
use crate::limits::JOBS_MAX;
use crate::oneshot::{Receiver, Sender, channel};
use crate::time::{Duration, Instant};
use alloc::boxed::Box;
use alloc::rc::Rc;
use alloc::sync::{Arc, Weak};
use alloc::vec::Vec;
use core::cell::RefCell;
use core::marker::PhantomData;

/// Less than this is computed directly: a job costs a copy and a tick.
const BATCH_BYTES_MIN: usize = 12 << 10;
/// The spare heap that each batch needs, which is several times its input and output.
const SPARE_BYTES_PER_BATCH: usize = 1 << 20;
const BATCHES_PER_CORE: usize = 16;
const BATCHES_MAX: usize = JOBS_MAX / 2;
/// All batches go back to their owners once one has been the oldest for this long.
const TIMEOUT: Duration = Duration::from_millis(50);
/// How long no batch is accepted after a timeout.
const BACKOFF: Duration = Duration::from_millis(500);
/// Above the slices of containers and guests.
const PRIORITY: u8 = 3;

type Work = dyn Fn() -> JobResult + Send + Sync;

/// A handle to a node's batches. It accepts none until `step` reports an idle core.
#[derive(Clone, Default)]
pub struct Offload(Rc<RefCell<BatchQueue>>);

#[derive(Default)]
struct BatchQueue {
    /// Oldest first. A batch stays until its job has ended, even if nobody waits for it.
    batches: Vec<QueuedBatch>,
    capacity: usize,
    timeout_at: Option<Instant>,
    backoff_until: Instant,
    has_progress: bool,
    timed_out_count: u64,
}

struct QueuedBatch {
    work: Weak<Work>,
    bytes: usize,
    /// `None` until the job is started.
    job: Option<Receiver<JobResult>>,
    /// `None` after a timeout.
    owner: Option<Sender<JobResult>>,
}

/// The worker's side of a batch.
pub struct BatchJob(Weak<Work>);

/// The owner's side of a batch. Dropping it cancels the batch.
pub struct Batch<T> {
    work: Arc<Work>,
    receiver: Receiver<JobResult>,
    output: PhantomData<T>,
}

impl Offload {
    pub fn has_capacity(&self) -> bool {
        let queue = self.0.borrow();
        queue.batches.len() < queue.capacity
    }

    /// Whether a batch of this size would get a job.
    pub fn accepts(&self, bytes: usize) -> bool {
        bytes >= BATCH_BYTES_MIN && self.has_capacity()
    }

    /// `work` may run twice, and must give the same result. A batch that is not accepted is ready at once.
    pub fn spawn<T: Send + 'static>(
        &self,
        bytes: usize,
        work: impl Fn() -> T + Send + Sync + 'static,
    ) -> Batch<T> {
        let work: Arc<Work> = Arc::new(move || -> JobResult { Box::new(work()) });
        let (sender, receiver) = channel();
        if self.accepts(bytes) {
            self.0.borrow_mut().batches.push(QueuedBatch {
                work: Arc::downgrade(&work),
                bytes,
                job: None,
                owner: Some(sender),
            });
        }
        Batch {
            work,
            receiver,
            output: PhantomData,
        }
    }

    /// The number of batches whose job has been started and has not ended.
    pub fn running_count(&self) -> usize {
        let queue = self.0.borrow();
        let jobs = queue.batches.iter().flat_map(|it| &it.job);
        jobs.filter(|it| !it.is_ready()).count()
    }

    /// Starts a job for each new batch, at the end of a tick. `start` returns `None` to refuse one.
    pub fn start_jobs(
        &self,
        now: Instant,
        mut start: impl FnMut(JobOptions, BatchJob) -> Option<Receiver<JobResult>>,
    ) {
        let queue = &mut *self.0.borrow_mut();
        for batch in queue.batches.iter_mut().filter(|it| it.job.is_none()) {
            let options = JobOptions {
                priority: PRIORITY,
                ..JobOptions::normal(Duration::from_nanos(batch.bytes as u64))
            };
            let job = start(options, BatchJob(batch.work.clone()));
            // A refused job ends at once, without a result.
            batch.job = Some(job.unwrap_or_else(|| channel().1));
            if queue.timeout_at.is_none() {
                queue.timeout_at = Some(now + TIMEOUT);
            }
        }
    }

    /// Passes results to their owners, at the start of a tick. `idle_cores` have no jobs other than batches.
    pub fn step(&self, now: Instant, idle_cores: usize, spare_bytes: usize) {
        let queue = &mut *self.0.borrow_mut();
        queue.deliver_results(now);
        if queue.timeout_at.is_some_and(|at| at <= now) {
            queue.on_timeout(now);
        }
        let is_stuck = queue.batches.iter().any(|it| it.owner.is_none());
        queue.capacity = if is_stuck || now < queue.backoff_until {
            0
        } else {
            let affordable = spare_bytes / SPARE_BYTES_PER_BATCH;
            BATCHES_MAX
                .min(idle_cores * BATCHES_PER_CORE)
                .min(affordable)
        };
    }

    /// Whether a batch became ready in the last `step`.
    pub fn has_progress(&self) -> bool {
        self.0.borrow().has_progress
    }

    /// The number of batches that went back to their owners because a job was late.
    pub fn timed_out_count(&self) -> u64 {
        self.0.borrow().timed_out_count
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        let queue = self.0.borrow();
        if queue.batches.iter().any(QueuedBatch::has_ended) {
            return Some(Instant::ZERO);
        }
        queue.timeout_at
    }

    /// Stands in for the workers in tests of engines. Returns the number of jobs, which fail unless `is_working`.
    #[cfg(not(target_os = "none"))]
    pub fn run_jobs(&self, is_working: bool) -> usize {
        let mut count = 0;
        self.start_jobs(Instant::ZERO, |_, job| {
            count += 1;
            let (sender, receiver) = channel();
            if is_working {
                sender.send(job.run());
            }
            Some(receiver)
        });
        self.step(Instant::ZERO, 1, usize::MAX);
        count
    }
}

impl BatchQueue {
    fn deliver_results(&mut self, now: Instant) {
        self.has_progress = false;
        while let Some(index) = self.batches.iter().position(QueuedBatch::has_ended) {
            let batch = self.batches.remove(index);
            if let Some(owner) = batch.owner
                && let Some(Ok(result)) = batch.job.and_then(|it| it.try_recv())
            {
                owner.send(result);
            }
            self.has_progress = true;
            if index == 0 {
                self.timeout_at = self.batches.first().map(|_| now + TIMEOUT);
            }
        }
    }

    fn on_timeout(&mut self, now: Instant) {
        for batch in &mut self.batches {
            if batch.owner.take().is_some() {
                self.timed_out_count += 1;
            }
        }
        self.has_progress = true;
        self.timeout_at = None;
        self.backoff_until = now + BACKOFF;
    }
}

impl QueuedBatch {
    fn has_ended(&self) -> bool {
        self.job.as_ref().is_some_and(Receiver::is_ready)
    }
}

impl BatchJob {
    pub fn run(self) -> JobResult {
        match self.0.upgrade() {
            Some(work) => work(),
            None => Box::new(()),
        }
    }
}

impl<T: 'static> Batch<T> {
    /// Whether the job has delivered its result or never will.
    pub fn is_ready(&self) -> bool {
        self.receiver.is_ready()
    }

    /// Returns the job's result, if there is one.
    pub fn try_finish(self) -> Option<T> {
        self.receiver.try_recv()?.ok().map(Self::downcast)
    }

    /// Returns the job's result, or else computes it on this core.
    pub fn finish(self) -> T {
        let delivered = self.receiver.try_recv().and_then(Result::ok);
        Self::downcast(delivered.unwrap_or_else(&*self.work))
    }

    fn downcast(result: JobResult) -> T {
        let Ok(output) = result.downcast::<T>() else {
            unreachable!("the work of a batch returns its type");
        };
        *output
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Instant = Instant::ZERO;

    fn with_one_batch() -> (Offload, Batch<u32>) {
        let offload = Offload::default();
        offload.step(START, 1, usize::MAX);
        let batch = offload.spawn(BATCH_BYTES_MIN, || 7);
        (offload, batch)
    }

    #[test]
    fn a_batch_needs_enough_bytes_an_idle_core_and_memory() {
        let (offload, batch) = with_one_batch();
        assert_eq!(offload.run_jobs(true), 1);
        assert_eq!(batch.try_finish(), Some(7));
        assert!(!offload.accepts(BATCH_BYTES_MIN - 1));
        for (idle_cores, spare_bytes) in [(0, usize::MAX), (1, 0)] {
            offload.step(START, idle_cores, spare_bytes);
            assert!(!offload.accepts(BATCH_BYTES_MIN));
        }
    }

    #[test]
    fn a_refused_batch_goes_back_in_the_next_tick() {
        let (offload, batch) = with_one_batch();
        offload.start_jobs(START, |_, _| None);
        assert_eq!(offload.next_deadline(), Some(START));
        offload.step(START, 1, usize::MAX);
        assert!(batch.is_ready() && offload.has_progress());
        assert!(offload.has_capacity());
        assert_eq!(batch.finish(), 7);
    }

    #[test]
    fn a_stuck_worker_loses_its_batch_and_gets_no_more() {
        let (offload, batch) = with_one_batch();
        let (worker, receiver) = channel();
        let mut receiver = Some(receiver);
        offload.start_jobs(START, |_, _| receiver.take());
        assert!(!batch.is_ready());
        offload.step(offload.next_deadline().unwrap(), 1, usize::MAX);
        assert!(batch.is_ready());
        assert_eq!(batch.finish(), 7);
        let later = START + TIMEOUT + BACKOFF;
        offload.step(later, 1, usize::MAX);
        assert!(!offload.has_capacity());
        assert_eq!(offload.timed_out_count(), 1);
        drop(worker);
        offload.step(later, 1, usize::MAX);
        assert!(offload.has_capacity());
    }
}
