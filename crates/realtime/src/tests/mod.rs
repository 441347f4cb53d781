//! A simulated core without overhead, which runs the real `Schedule`.

mod examples;
mod random;

use super::spec::{SchedulingAlgorithm::*, *};
use crate::analysis::{SchedulabilityCheck, analyze};
use crate::schedule::Schedule;
use crate::task::{DeadlineMiss, RealTimeStatistics, Task};
use rayos_base::prng::Prng;

const US: Nanos = 1_000;
const MS: Nanos = 1_000_000;

/// The next action of a simulated thread.
#[derive(Clone, Copy)]
enum Step {
    Begin,
    /// Requests the task's resource once the job has run for the given time. The other timed steps work in the same
    /// way.
    Request(Nanos),
    Release(Nanos),
    Finish(Nanos),
}

struct Core {
    schedule: Schedule,
    specs: Vec<RealTimeSpec>,
    steps: Vec<Step>,
    /// When a tenant's thread wakes or falls asleep next, and whether it is awake.
    wake_states: Vec<(Nanos, bool)>,
    prng: Prng,
    now: Nanos,
    ordinary: Option<PriorityBand>,
    ordinary_ran: Nanos,
    misses: Vec<DeadlineMiss>,
}

fn checks(specs: &[RealTimeSpec], reserve: Nanos) -> Vec<SchedulabilityCheck> {
    specs
        .iter()
        .for_each(|it| assert_eq!(it.check(), Ok(()), "{it:?}"));
    analyze(
        &specs.iter().copied().enumerate().collect::<Vec<_>>(),
        reserve,
    )
}

fn is_admitted(specs: &[RealTimeSpec], reserve: Nanos) -> bool {
    !checks(specs, reserve)
        .iter()
        .any(SchedulabilityCheck::blocks_admission)
}

impl Core {
    /// Creates a core whose tasks start at random offsets, or all together if `seed` is 0.
    fn new(specs: &[RealTimeSpec], seed: u64) -> Self {
        let mut schedule = Schedule::default();
        let mut prng = Prng::new(seed);
        for (index, spec) in specs.iter().enumerate() {
            let start = if seed == 0 || spec.work == RealTimeWork::Group {
                0
            } else {
                prng.below(spec.period)
            };
            schedule.insert(Box::new(Task::new(index, *spec, None)), start);
            schedule.set_awake(index, true, 0);
        }

        let wake_state = |it: &RealTimeSpec| {
            (
                if it.work == RealTimeWork::Tenant {
                    0
                } else {
                    NEVER
                },
                false,
            )
        };
        Self {
            schedule,
            prng,
            specs: specs.to_vec(),
            steps: vec![Step::Begin; specs.len()],
            wake_states: specs.iter().map(wake_state).collect(),
            now: 0,
            ordinary: Some(PriorityBand::Share),
            ordinary_ran: 0,
            misses: Vec::new(),
        }
    }

    fn run(mut self, until: Nanos) -> Self {
        while self.now < until {
            let mut next = until;
            for (index, (at, is_awake)) in self.wake_states.iter_mut().enumerate() {
                if *at <= self.now {
                    *is_awake = !*is_awake;
                    let longest = (2 * self.specs[index].period) >> self.prng.below(8);
                    *at = self.now + 1 + self.prng.below(longest);
                    self.schedule.set_awake(index, *is_awake, self.now);
                }
                next = next.min(*at);
            }
            let (chosen, event) = self.schedule.pick_next(self.now, self.ordinary);
            next = next.min(event).max(self.now);
            match chosen.filter(|it| self.specs[*it].work != RealTimeWork::Tenant) {
                Some(index) => self.execute(index, next),
                None => {
                    self.ordinary_ran += chosen.map_or(next - self.now, |_| 0);
                    self.now = next;
                }
            }
            self.misses
                .extend(core::iter::from_fn(|| self.schedule.take_deadline_miss()));
        }
        self
    }

    /// Runs a thread until `next`, or until its next call.
    fn execute(&mut self, index: usize, next: Nanos) {
        let spec = self.specs[index];
        let schedule = &mut self.schedule;
        let step = self.steps[index];

        if let Step::Request(goal) | Step::Release(goal) | Step::Finish(goal) = step {
            let left = schedule
                .cpu_time(index, self.now)
                .map_or(0, |used| goal.saturating_sub(used));
            if left > next - self.now {
                self.now = next;
                return;
            }
            self.now += left;
        }

        self.steps[index] = match step {
            Step::Begin if spec.work == RealTimeWork::Service => {
                Step::Release(schedule.receive_message(index).unwrap())
            }
            Step::Begin => match schedule.begin_job(index, self.now).unwrap().resource {
                Some(_) => {
                    Step::Request(self.prng.below(spec.run.min(2 * spec.budget) - spec.hold))
                }
                None => Step::Finish(spec.run),
            },
            Step::Request(at) => {
                schedule.request_resource(index, at + spec.hold, self.now);
                match spec.resource {
                    Some(Resource::Lock(_)) => Step::Release(at + spec.hold),
                    _ => Step::Finish(spec.run),
                }
            }
            Step::Release(_) => {
                schedule.release_resource(index);
                if spec.work == RealTimeWork::Service {
                    Step::Begin
                } else {
                    Step::Finish(spec.run)
                }
            }
            Step::Finish(_) => {
                schedule.finish_job(index, self.now);
                Step::Begin
            }
        };
    }

    fn of(&self, index: usize) -> &RealTimeStatistics {
        &self.schedule.task(index).unwrap().statistics
    }
}
