//! Scheduling policies: the interface, and fixed priorities.

use rayos_base::fixed::Vec;
use rayos_base::limits::THREADS_MAX;
use rayos_base::time::{Duration, Instant};

/// The properties of a thread that a scheduling policy needs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Runnable {
    /// The thread's index in the thread table.
    pub slot: usize,
    /// The thread's priority. Higher values run first.
    pub priority: u8,
    /// Whether the thread is pinned to its core.
    pub is_pinned: bool,
    /// The thread's index among the real-time tasks of its core. If it is set, `priority` is ignored.
    pub task: Option<u8>,
}

/// A policy that orders the ready threads of one core. It does not hold the running thread.
pub trait SchedulingPolicy {
    /// Adds a ready thread. Returns false if the queue is full, which cannot happen since it fits all threads.
    fn add(&mut self, thread: Runnable, now: Instant) -> bool;

    /// Removes and returns the thread to run next.
    fn pick(&mut self, now: Instant) -> Option<Runnable>;

    /// Removes and returns a thread that another core can run. `may_move` is called only for threads that pass all
    /// other checks.
    fn steal(&mut self, may_move: impl Fn(&Runnable) -> bool) -> Option<Runnable>;

    /// Returns whether a ready thread should pre-empt the running thread. `ran` is how long that thread has been
    /// running.
    fn preempts(&self, running: &Runnable, ran: Duration) -> bool;

    /// The time slice of `running`, if it has one.
    fn slice(&self, running: &Runnable) -> Option<Duration>;

    fn ready(&self) -> usize;
}

/// The highest priority runs first; threads of equal priority run round-robin.
#[derive(Default)]
pub struct FixedPriority {
    /// The ready threads, sorted so that the next one to run is last.
    threads: Vec<Runnable, THREADS_MAX>,
}

/// The time slice for threads of equal priority.
const TIME_SLICE: Duration = Duration::from_millis(10);

impl FixedPriority {
    pub const fn new() -> Self {
        Self {
            threads: Vec::new(),
        }
    }

    /// The priority of the next thread.
    #[inline]
    pub fn highest_priority(&self) -> Option<u8> {
        self.threads.last().map(|next| next.priority)
    }

    /// Removes the most urgent thread that matches `is_wanted`.
    pub fn take_matching(&mut self, is_wanted: impl Fn(&Runnable) -> bool) -> Option<Runnable> {
        let index = self.threads.iter().rposition(is_wanted)?;
        self.threads.remove(index)
    }
}

impl SchedulingPolicy for FixedPriority {
    #[inline]
    fn add(&mut self, thread: Runnable, _now: Instant) -> bool {
        if self.highest_priority() < Some(thread.priority) {
            return self.threads.push(thread).is_ok();
        }
        // Insert before threads of equal priority; the list is popped from the end, so this thread runs after them.
        let index = self
            .threads
            .partition_point(|other| other.priority < thread.priority);
        self.threads.insert(index, thread).is_ok()
    }

    #[inline]
    fn pick(&mut self, _now: Instant) -> Option<Runnable> {
        self.threads.pop()
    }

    fn steal(&mut self, may_move: impl Fn(&Runnable) -> bool) -> Option<Runnable> {
        self.take_matching(|thread| !thread.is_pinned && may_move(thread))
    }

    #[inline]
    fn preempts(&self, running: &Runnable, ran: Duration) -> bool {
        self.threads.last().is_some_and(|next| {
            next.priority > running.priority
                || (next.priority == running.priority && ran >= TIME_SLICE)
        })
    }

    #[inline]
    fn slice(&self, running: &Runnable) -> Option<Duration> {
        let has_equal = self
            .threads
            .last()
            .is_some_and(|next| next.priority >= running.priority);
        has_equal.then_some(TIME_SLICE)
    }

    #[inline]
    fn ready(&self) -> usize {
        self.threads.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn thread(slot: usize, priority: u8) -> Runnable {
        Runnable {
            slot,
            priority,
            is_pinned: false,
            task: None,
        }
    }

    fn filled(threads: &[Runnable]) -> FixedPriority {
        let mut policy = FixedPriority::new();
        for thread in threads {
            assert!(policy.add(*thread, Instant::ZERO));
        }
        policy
    }

    #[test]
    fn the_highest_priority_runs_first_and_equals_take_turns() {
        let mut policy = filled(&[thread(1, 5), thread(2, 9), thread(3, 5), thread(4, 9)]);
        let order: std::vec::Vec<usize> = core::iter::from_fn(|| policy.pick(Instant::ZERO))
            .map(|thread| thread.slot)
            .collect();
        assert_eq!(order, [2, 4, 1, 3]);
    }

    #[test]
    fn an_equal_waits_for_the_end_of_the_slice_and_a_higher_one_does_not() {
        let policy = filled(&[thread(1, 5)]);
        assert!(!policy.preempts(&thread(2, 5), Duration::ZERO));
        assert!(policy.preempts(&thread(2, 5), TIME_SLICE));
        assert!(policy.preempts(&thread(2, 4), Duration::ZERO));
        assert!(!policy.preempts(&thread(2, 6), Duration::from_secs(1)));
        assert_eq!(policy.slice(&thread(2, 6)), None);
    }

    #[test]
    fn a_pinned_thread_is_not_stolen() {
        let mut policy = filled(&[
            Runnable {
                is_pinned: true,
                ..thread(1, 9)
            },
            thread(2, 5),
        ]);
        assert_eq!(policy.steal(|_| true).map(|thread| thread.slot), Some(2));
        assert_eq!(policy.steal(|_| true), None);
        assert_eq!(policy.ready(), 1);
    }
}
