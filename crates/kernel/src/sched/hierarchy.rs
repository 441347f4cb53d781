//! Per-core scheduling policy for real-time tasks and ordinary threads.
//!
//! A core without tasks has no schedule, and only passes the calls on to `FixedPriority`.

use super::policy::{FixedPriority, Runnable, SchedulingPolicy};
use super::threads::{PRIORITY_IDLE, PRIORITY_NORMAL};
use alloc::boxed::Box;
use rayos_base::time::{Duration, Instant};
use rayos_realtime::schedule::Schedule;
use rayos_realtime::spec::{NEVER, PriorityBand};

/// The delay before an eviction is retried. A thread cannot be evicted while the isolated core is still using the
/// thread's stack.
const EVICT_AFTER: Duration = Duration::from_micros(100);

pub(crate) struct CorePolicy {
    ordinary: FixedPriority,
    /// The real-time schedule. It exists only if the core has tasks or is isolated.
    pub schedule: Option<Box<Schedule>>,
    pub is_isolated: bool,
    /// The last scheduling decision: the index of the task to run, and how long the decision is valid.
    chosen: Option<usize>,
    span: Option<Duration>,
}

impl CorePolicy {
    pub(crate) const fn new() -> Self {
        Self {
            ordinary: FixedPriority::new(),
            schedule: None,
            is_isolated: false,
            chosen: None,
            span: None,
        }
    }

    pub(crate) fn take_unused_schedule(&mut self) -> Option<Box<Schedule>> {
        self.schedule
            .take_if(|it| it.is_empty() && !self.is_isolated)
    }

    /// Removes an ordinary thread from an isolated core, even if the thread is pinned to it.
    pub(crate) fn evict(&mut self, may_move: impl Fn(&Runnable) -> bool) -> Option<Runnable> {
        self.ordinary
            .take_matching(|it| self.is_isolated && may_move(it))
    }

    /// Returns whether the last scheduling decision chose a task that outranks the control loop.
    #[inline]
    pub(crate) fn has_urgent_task(&self) -> bool {
        self.schedule
            .as_ref()
            .is_some_and(|it| it.is_using_reserved_time())
    }

    /// Decides what runs next. If there is a schedule, call this before `preempts`, `pick` and `slice`. `last` is the
    /// thread that ran until now.
    pub(crate) fn update_schedule(&mut self, last: Runnable, is_awake: bool, now: Instant) {
        let Some(schedule) = &mut self.schedule else {
            return;
        };
        let mut priority = self.ordinary.highest_priority().unwrap_or(PRIORITY_IDLE);
        match last.task {
            Some(index) => schedule.set_awake(index.into(), is_awake, now.as_nanos()),
            None if is_awake => priority = priority.max(last.priority),
            None => {}
        }
        let band = match priority {
            PRIORITY_IDLE => None,
            PRIORITY_NORMAL.. => Some(PriorityBand::Kernel),
            _ => Some(PriorityBand::Share),
        };
        let (chosen, mut until) =
            schedule.pick_next(now.as_nanos(), band.filter(|_| !self.is_isolated));
        if self.is_isolated && band.is_some() {
            until = until.min((now + EVICT_AFTER).as_nanos());
        }
        self.chosen = chosen;
        self.span = (until != NEVER).then(|| Instant::from_nanos(until).since(now));
    }
}

impl SchedulingPolicy for CorePolicy {
    #[inline]
    fn add(&mut self, thread: Runnable, now: Instant) -> bool {
        match (thread.task, &mut self.schedule) {
            (Some(index), Some(schedule)) => {
                schedule.set_awake(index.into(), true, now.as_nanos());
                true
            }
            _ => self.ordinary.add(thread, now),
        }
    }

    #[inline]
    fn pick(&mut self, now: Instant) -> Option<Runnable> {
        match (&self.schedule, self.chosen) {
            (Some(schedule), Some(index)) => Some(Runnable {
                slot: schedule.task(index)?.slot?,
                priority: PRIORITY_IDLE,
                is_pinned: true,
                task: Some(index as u8),
            }),
            (Some(_), None) if self.is_isolated => None,
            _ => self.ordinary.pick(now),
        }
    }

    fn steal(&mut self, may_move: impl Fn(&Runnable) -> bool) -> Option<Runnable> {
        self.ordinary.steal(may_move)
    }

    #[inline]
    fn preempts(&self, running: &Runnable, ran: Duration) -> bool {
        match (&self.schedule, running.task) {
            (Some(_), Some(index)) => self.chosen != Some(index.into()),
            (Some(_), None) if self.chosen.is_some() || self.is_isolated => true,
            _ => self.ordinary.preempts(running, ran),
        }
    }

    #[inline]
    fn slice(&self, running: &Runnable) -> Option<Duration> {
        let quantum = self.ordinary.slice(running);
        match (&self.schedule, self.span) {
            (Some(_), Some(span)) => Some(quantum.map_or(span, |quantum| quantum.min(span))),
            _ => quantum,
        }
    }

    /// Returns the number of ready ordinary threads. Tasks are excluded, as they never move to an idle core.
    #[inline]
    fn ready(&self) -> usize {
        self.ordinary.ready()
    }
}
