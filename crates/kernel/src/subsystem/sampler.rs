//! The sampler: collects the measurements once for all its subscribers.
//!
//! Samples are due at multiples of a subscriber's period, so a subscriber with a longer period causes no collection of
//! its own. Invariant: a subscriber gets the measurements of every subsystem but itself.

use super::{KernelContext, Subsystem, SubsystemEntry};

use alloc::boxed::Box;
use alloc::vec::Vec;
use rayos_base::measurement::Measurement;
use rayos_base::time::{Duration, Instant};

pub(crate) const ENTRY: SubsystemEntry =
    SubsystemEntry::with_constructor(|_| Box::<Sampler>::default());

/// When a subsystem gets samples.
pub struct SampleSchedule {
    period: Duration,
    /// `None` if the first sample waits for `KernelContext::is_observing`.
    next: Option<Instant>,
}

impl SampleSchedule {
    /// Begins just after the boot, and never with `observe=off`.
    pub const fn while_observing(period: Duration) -> Self {
        Self { period, next: None }
    }

    /// Begins at the first multiple of `period` after `start`.
    pub fn after(start: Instant, period: Duration) -> Self {
        let next = Some(start.next_multiple(period));
        Self { period, next }
    }

    fn due(&self, cx: &KernelContext) -> Option<Instant> {
        match self.next {
            None if cx.is_observing() => Some(Instant::ZERO),
            next => next,
        }
    }

    /// Schedules the next sample, and returns how late the one at `now` is.
    fn advance(&mut self, now: Instant) -> Duration {
        let late = now.since(self.next.unwrap_or(now));
        // Wait at least half a period, so that a late tick does not cause two samples in quick succession.
        let earliest = now + Duration::from_nanos(self.period.as_nanos() / 2);
        self.next = Some(earliest.next_multiple(self.period));
        late
    }
}

struct Subscription {
    /// The subscriber's position in the registry.
    index: usize,
    schedule: SampleSchedule,
}

#[derive(Default)]
pub(crate) struct Sampler {
    /// `None` until the first tick, when all subsystems exist.
    subscriptions: Option<Vec<Subscription>>,
}

impl Sampler {
    #[cold]
    fn sample(&mut self, cx: &mut KernelContext, now: Instant) {
        let mut due = Vec::from_iter(self.subscriptions.iter_mut().flatten());
        due.retain(|it| it.schedule.due(cx).is_some_and(|at| at <= now));
        for subscription in &due {
            cx.at(subscription.index, &mut |it, cx| it.begin_sample(cx, now));
        }
        let indices = Vec::from_iter(due.iter().map(|it| it.index));
        cx.with_several(&indices, distribute);
        for subscription in due {
            let late = subscription.schedule.advance(now);
            cx.at(subscription.index, &mut |it, cx| {
                it.end_sample(cx, now, late)
            });
        }
    }
}

impl Subsystem for Sampler {
    fn step(&mut self, cx: &mut KernelContext) {
        if self.subscriptions.is_none() {
            self.subscriptions = Some(subscriptions(cx));
        }
        let now = cx.now();
        let is_due = self.next_deadline(cx).is_some_and(|at| at <= now);
        if is_due && cx.maybe_claim_sampling() {
            self.sample(cx, now);
        }
    }

    fn next_deadline(&self, cx: &KernelContext) -> Option<Instant> {
        let subscriptions = self.subscriptions.iter().flatten();
        subscriptions.filter_map(|it| it.schedule.due(cx)).min()
    }

    fn is_idle(&self, _: &KernelContext) -> bool {
        true
    }
}

fn subscriptions(cx: &KernelContext) -> Vec<Subscription> {
    let subscriptions = cx.indexed_subsystems().filter_map(|(index, subsystem)| {
        let schedule = subsystem.sample_schedule(cx)?;
        Some(Subscription { index, schedule })
    });
    subscriptions.collect()
}

/// Collects the measurements, and passes each to the subscribers.
fn distribute(subscribers: &mut [Box<dyn Subsystem>], cx: &KernelContext) {
    cx.visit_without_limits(&mut |measurement| deliver(subscribers, measurement));
    // The subscribers are out of their slots, so the collection has skipped them.
    for index in 0..subscribers.len() {
        let (before, rest) = subscribers.split_at_mut(index);
        if let [source, after @ ..] = rest {
            source.visit_measurements(cx, &mut |measurement| {
                deliver(before, measurement);
                deliver(after, measurement);
            });
        }
    }
}

fn deliver(subscribers: &mut [Box<dyn Subsystem>], measurement: &Measurement<'_>) {
    for subscriber in subscribers {
        subscriber.on_measurement(measurement);
    }
}
