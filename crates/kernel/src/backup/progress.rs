//! How far an operation has got, and how it outlasts outages.

use super::Lookup;
use crate::cluster::kv::Database;
use crate::subsystem::{Failure, TaskContext};
use alloc::format;
use alloc::rc::Rc;
use alloc::string::String;
use core::cell::{Cell, RefCell};
use rayos_backup::Result;
use rayos_base::report::ByteSize;
use rayos_base::time::{Duration, Instant};
use rayos_base::verdict::Verdict;

/// The rate is the average over one to two such windows.
const RATE_WINDOW: Duration = Duration::from_secs(60);
/// An operation that has got nowhere for this long fails.
pub(super) const OUTAGE_MAX: Duration = Duration::from_secs(24 * 3600);
/// An attempt that has handled less may only have repeated its preparations.
const PROGRESS_BYTES_MIN: u64 = 256 << 20;
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Default)]
struct Sample {
    at: Instant,
    done_bytes: u64,
}

#[derive(Clone)]
pub(super) struct Outage {
    pub since: Instant,
    pub reason: String,
}

/// Counts the user's data. What is sent is less, if it is compressed or turns out to be unchanged.
#[derive(Default)]
pub(super) struct Progress {
    done_bytes: Cell<u64>,
    total_bytes: Cell<u64>,
    /// The starts of the previous window and of the current one.
    samples: Cell<[Sample; 2]>,
    pub outage: RefCell<Option<Outage>>,
}

impl Progress {
    /// An attempt that gets as far as this has the repository, so any outage has ended.
    pub(super) fn begin(&self, now: Instant, done_bytes: u64, total_bytes: u64) {
        self.outage.take();
        self.done_bytes.set(done_bytes);
        self.total_bytes.set(total_bytes);
        let at = now;
        self.samples.set([Sample { at, done_bytes }; 2]);
    }

    pub(super) fn advance(&self, now: Instant, bytes: u64) {
        let done_bytes = self.done_bytes().saturating_add(bytes);
        self.done_bytes.set(done_bytes);
        let [_, current] = self.samples.get();
        if now >= current.at + RATE_WINDOW {
            let at = now;
            self.samples.set([current, Sample { at, done_bytes }]);
        }
    }

    pub(super) const fn done_bytes(&self) -> u64 {
        self.done_bytes.get()
    }

    pub(super) fn total_bytes(&self) -> u64 {
        self.total_bytes.get().max(self.done_bytes())
    }

    fn left_bytes(&self) -> u64 {
        self.total_bytes() - self.done_bytes()
    }

    pub(super) fn bytes_per_s(&self, now: Instant) -> u64 {
        let [start, _] = self.samples.get();
        let bytes = self.done_bytes() - start.done_bytes;
        bytes.saturating_mul(1000) / now.since(start.at).as_millis().max(1000)
    }

    pub(super) fn left_secs(&self, now: Instant) -> Option<u64> {
        let left_bytes = self.left_bytes();
        let is_known = left_bytes > 0 && self.outage.borrow().is_none();
        let secs = left_bytes.checked_div(self.bytes_per_s(now));
        secs.filter(|_| is_known)
    }

    pub(super) fn on_failure(&self, now: Instant, failure: &Failure) {
        let mut outage = self.outage.borrow_mut();
        *outage = Some(Outage {
            since: outage.as_ref().map_or(now, |it| it.since),
            reason: failure.text.clone(),
        });
    }

    /// For example `12.0 GiB of 800.0 GiB, 2.3 MiB/s, 97 h 25 min left`.
    pub(super) fn line(&self, now: Instant) -> String {
        let [done, total] = [self.done_bytes(), self.total_bytes()].map(ByteSize);
        if let Some(outage) = &*self.outage.borrow() {
            return format!("{done} of {total}; waiting: {}", outage.reason);
        }

        let line = format!("{done} of {total}, {}/s", ByteSize(self.bytes_per_s(now)));
        match self.left_secs(now) {
            None => line,
            Some(secs @ ..120) => format!("{line}, {secs} s left"),
            Some(secs @ ..7200) => format!("{line}, {} min left", secs / 60),
            Some(secs) => format!("{line}, {} h {} min left", secs / 3600, secs / 60 % 60),
        }
    }
}

/// Repeats an operation that can resume, for as long as its failures may pass.
pub(super) async fn persevere<T>(
    task: &mut TaskContext,
    progress: &Rc<Progress>,
    mut attempt: impl AsyncFnMut(&mut TaskContext) -> Result<T>,
) -> Result<T> {
    let leader = |task: &mut TaskContext| task.with(|cx, _| cx.get::<Database>().leader());
    let mut advanced_at = task.with(|cx, _| cx.now());
    let mut failure_count = 0;
    loop {
        let first_leader = leader(task);
        let first_done_bytes = progress.done_bytes();
        let first_left_bytes = progress.left_bytes();
        let failure = match attempt(task).await {
            Ok(value) => return Ok(value),
            Err(failure) => failure,
        };

        // Each attempt of a backup counts from zero, so on a steady line, two days differ only in what is left.
        let done_change = progress.done_bytes().abs_diff(first_done_bytes);
        let left_change = progress.left_bytes().abs_diff(first_left_bytes);
        let now = task.with(|cx, _| cx.now());
        if done_change.max(left_change) >= PROGRESS_BYTES_MIN {
            advanced_at = now;
            failure_count = 0;
        }
        // An election can fail any request to the store or to a volume, with many kinds of errors.
        let had_election = first_leader.is_none() || leader(task) != first_leader;
        let may_pass = failure.verdict == Verdict::Unavailable || had_election;
        if !may_pass || now >= advanced_at + OUTAGE_MAX {
            return Err(failure);
        }
        progress.on_failure(now, &failure);

        // Two nodes that have found each other's lock must not try again at the same time.
        let jitter = task.with(|cx, _| u16::from_le_bytes(cx.random_bytes())) % 2000;
        let pause = Duration::from_secs(1).doubled(failure_count.min(5));
        let pause_ms = pause.min(RETRY_PAUSE_MAX).as_millis() + u64::from(jitter);
        task.sleep(Duration::from_millis(pause_ms)).await;
        failure_count += 1;
    }
}
