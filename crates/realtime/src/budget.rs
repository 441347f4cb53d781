//! Budgets: when each policy refills them, and how it ranks a task.
//!
//! Invariant: whatever a task does, it gets no more time than `analysis` assumes.

use crate::spec::{Band, NEVER, Nanos, Rank, RealTimeSpec, SchedulingAlgorithm};
use rayos_base::fixed::Vec;

/// Laxity is compared in these steps, or equal tasks would switch all the time.
const LAXITY_STEP: Nanos = 500_000;
/// Maximum pending refills of a sporadic server. Further refills are merged into the last one, delaying it.
const REFILLS_MAX: usize = 8;

#[derive(Default)]
pub(crate) struct Budget {
    pub left: Nanos,
    /// For a sporadic server: when the budget spent now is replenished.
    deadline: Nanos,
    /// Overrun caused by a late timer.
    debt: Nanos,
    /// Time spent since the last refill was queued.
    spent: Nanos,
    /// Times and amounts, the earliest first.
    refills: Vec<(Nanos, Nanos), REFILLS_MAX>,
    is_active: bool,
}

impl Budget {
    /// Empty until `start`.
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
        (self.left, self.deadline) = (spec.budget, at + spec.deadline);
    }

    /// The missed deadline of an active constant-bandwidth server that did not get its budget in time.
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

    /// Called while the task has work; `since` is when it became active. Returns when to call again.
    #[inline]
    pub(crate) fn serve(&mut self, spec: &RealTimeSpec, since: Nanos, now: Nanos) -> Nanos {
        let woke = (!core::mem::replace(&mut self.is_active, true)).then_some(since);
        match spec.algorithm {
            SchedulingAlgorithm::ConstantBandwidth => self.serve_bandwidth(spec, woke, now),
            SchedulingAlgorithm::SporadicServer => self.serve_sporadic(spec, woke, now),
            _ => NEVER,
        }
    }

    /// Abeni and Buttazzo (1998), with hard reservations: an empty server waits for its deadline.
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

    /// Stanovich and others (2010): refills merge only at a wake-up, so none comes back early as it can in POSIX.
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

    /// Least laxity is EDF on the latest time at which the next step may end, so the two can be mixed and share one
    /// test.
    #[inline]
    pub(crate) fn rank(&self, spec: &RealTimeSpec) -> Rank {
        match spec.algorithm.band() {
            Band::Deadline => Rank::new(
                Band::Deadline,
                self.deadline - (self.left - self.step(spec)),
            ),
            _ => spec.fixed_rank(),
        }
    }
}
