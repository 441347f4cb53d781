//! Schedulability analysis of one core, with the steps of its computation.
//!
//! Tasks scheduled by deadline are checked with the processor-demand test (QPA: Zhang and Burns, 2009). Tasks with
//! fixed priorities are checked with response-time analysis (Joseph and Pandya, 1986). Both tests allow for blocking
//! under priority inheritance. Members of a group are checked against a linear bound on the time that the group
//! supplies (Shin and Lee, 2003).
//!
//! Limits: a test that has not ended after `STEPS_MAX` steps fails.

use crate::spec::{
    NEVER, Nanos, PERIOD_MAX, PriorityBand, RealTimeSpec, RealTimeWork, SchedulingAlgorithm,
    Strictness,
};
use alloc::vec::Vec;

const STEPS_MAX: usize = 1_000;
/// Utilizations are fixed-point numbers with 64 fractional bits.
const FRACTION_BITS: u32 = 64;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SchedulabilityTest {
    /// Tests how much time per second the deadline-scheduled tasks use. Holds their group, or `None` for the whole
    /// core.
    Utilization(Option<usize>),
    /// Tests the processor demand of the deadline-scheduled tasks, which is the time needed by all jobs due within a
    /// window.
    Demand(Option<usize>),
    /// Tests the worst-case response time of the task with this index.
    Response(usize),
    /// Tests how long ordinary threads may take to get the time that is reserved for them in each second.
    Reserve,
}

#[derive(Clone, Debug)]
pub struct SchedulabilityCheck {
    pub test: SchedulabilityTest,
    /// The intermediate results. Depending on the test, they are utilisation terms, tested windows or response time
    /// estimates.
    pub steps: Vec<Nanos>,
    pub blocking: Nanos,
    /// The time needed, or `None` if the test did not converge.
    pub needed: Option<Nanos>,
    pub available: Nanos,
    /// Whether anything other than soft tasks depends on this check.
    pub is_required: bool,
}

impl SchedulabilityCheck {
    pub fn is_passed(&self) -> bool {
        self.needed.is_some_and(|needed| needed <= self.available)
    }

    pub fn blocks_admission(&self) -> bool {
        self.is_required && !self.is_passed()
    }
}

/// Checks whether `tasks` are schedulable while leaving `reserve` of every second to ordinary threads. Each task is
/// paired with its index.
pub fn analyze(tasks: &[(usize, RealTimeSpec)], reserve: Nanos) -> Vec<SchedulabilityCheck> {
    let mut checks = Vec::new();
    let core = Level::new(tasks, None, (1, 1));
    core.check(&mut checks);
    for (index, group) in tasks
        .iter()
        .filter(|(_, it)| it.work == RealTimeWork::Group)
    {
        Level::new(tasks, Some(*index), (group.budget, group.period)).check(&mut checks);
    }
    if reserve > 0 {
        let ordinary =
            RealTimeSpec::new(SchedulingAlgorithm::ProportionalShare, reserve, PERIOD_MAX);
        checks.push(core.response(SchedulabilityTest::Reserve, &ordinary));
    }
    checks
}

/// Tasks that compete directly with each other, sharing a supply of `budget` per `period`.
struct Level {
    group: Option<usize>,
    tasks: Vec<(usize, RealTimeSpec)>,
    budget: Nanos,
    period: Nanos,
}

impl Level {
    fn new(
        tasks: &[(usize, RealTimeSpec)],
        group: Option<usize>,
        (budget, period): (Nanos, Nanos),
    ) -> Self {
        let own = tasks
            .iter()
            .filter(|(_, it)| it.group == group && it.has_budget());
        Self {
            group,
            tasks: own.copied().collect(),
            budget,
            period,
        }
    }

    fn specs(&self) -> impl Iterator<Item = &RealTimeSpec> {
        self.tasks.iter().map(|(_, spec)| spec)
    }

    fn by_deadline(&self) -> impl Iterator<Item = &RealTimeSpec> {
        self.specs()
            .filter(|it| it.algorithm.band() == PriorityBand::Deadline)
    }

    fn check(&self, checks: &mut Vec<SchedulabilityCheck>) {
        if self.by_deadline().next().is_some() {
            self.check_deadlines(checks);
        }
        let fixed = self
            .tasks
            .iter()
            .filter(|(_, it)| it.algorithm.band() == PriorityBand::Fixed);
        checks.extend(
            fixed.map(|(index, spec)| self.response(SchedulabilityTest::Response(*index), spec)),
        );
    }

    /// Returns the worst-case time that this level takes to receive `work` of processor time.
    fn time_for(&self, work: Nanos) -> Nanos {
        scale(work, self.period, self.budget).saturating_add(2 * (self.period - self.budget))
    }

    /// Returns how long less urgent tasks can block the urgent ones. Each resource that the urgent tasks use can block
    /// them once.
    fn blocking(&self, is_urgent: impl Fn(&RealTimeSpec) -> bool) -> Nanos {
        let mut seen = Vec::new();
        let mut sum = 0;
        for resource in self
            .specs()
            .filter(|it| is_urgent(it))
            .filter_map(|it| it.resource)
        {
            if !seen.contains(&resource) {
                seen.push(resource);
                let others = self
                    .specs()
                    .filter(|it| it.resource == Some(resource) && !is_urgent(it));
                sum += others.map(|it| it.hold).max().unwrap_or(0);
            }
        }
        sum
    }

    fn response(&self, test: SchedulabilityTest, own: &RealTimeSpec) -> SchedulabilityCheck {
        let rank = own.fixed_rank();
        let blocking = self.blocking(|it| it.fixed_rank() <= rank);
        let ahead = self.tasks.iter().filter(|(index, it)| {
            SchedulabilityTest::Response(*index) != test && it.fixed_rank() <= rank
        });
        let mut steps = Vec::new();
        let mut needed = None;
        let mut window = self.time_for(own.budget + blocking);
        while needed.is_none() && steps.len() < STEPS_MAX {
            steps.push(window);
            let taken: Nanos = ahead.clone().map(|(_, it)| interference(it, window)).sum();
            let next = self.time_for(own.budget + blocking + taken);
            needed = (next == window || window > own.deadline).then_some(window);
            window = next;
        }
        let is_required = own.strictness != Strictness::Soft;
        SchedulabilityCheck {
            test,
            steps,
            blocking,
            needed,
            available: own.deadline,
            is_required,
        }
    }

    fn check_deadlines(&self, checks: &mut Vec<SchedulabilityCheck>) {
        let share = |budget: Nanos, period: Nanos| {
            (u128::from(budget) << FRACTION_BITS) / u128::from(period)
        };
        let per_second =
            |share: u128| (share * u128::from(PERIOD_MAX)).div_ceil(1 << FRACTION_BITS) as Nanos;
        let shares = || self.by_deadline().map(|it| share(it.budget, it.period));
        let used = shares().sum();
        let supplied = share(self.budget, self.period);
        let is_required = self
            .by_deadline()
            .any(|it| it.strictness != Strictness::Soft);
        let utilization = SchedulabilityCheck {
            test: SchedulabilityTest::Utilization(self.group),
            steps: shares().map(per_second).collect(),
            blocking: 0,
            needed: Some(per_second(used)),
            available: per_second(supplied),
            is_required,
        };
        let horizon = utilization
            .is_passed()
            .then(|| self.horizon(supplied.saturating_sub(used)));
        checks.push(utilization);
        checks.extend(horizon.and_then(|horizon| self.demand(horizon, is_required)));
    }

    /// Returns the length of the longest window that needs testing, or 0 if the utilisation test is sufficient.
    fn horizon(&self, spare: u128) -> Nanos {
        const YEARS: Nanos = NEVER >> 8;
        let early = self
            .by_deadline()
            .map(|it| scale(it.period - it.deadline, it.budget, it.period));
        let excess = early.chain(self.specs().map(|it| it.hold)).sum::<Nanos>() + self.time_for(0);
        let caught_up = (u128::from(excess) << FRACTION_BITS) / spare.max(1);
        let hyperperiod = self.by_deadline().fold(1, |all: Nanos, it| {
            (all / gcd(all, it.period)).saturating_mul(it.period)
        });
        caught_up.min(u128::from(2 * hyperperiod.min(YEARS))) as Nanos
    }

    /// Tests windows in descending order from the horizon, and reports the tested window with the least slack.
    fn demand(&self, horizon: Nanos, is_required: bool) -> Option<SchedulabilityCheck> {
        let mut check = SchedulabilityCheck {
            test: SchedulabilityTest::Demand(self.group),
            steps: Vec::new(),
            blocking: 0,
            needed: Some(0),
            available: NEVER,
            is_required,
        };

        let mut below = horizon + 1;
        let mut min_slack = Some(NEVER);
        while check.is_passed()
            && let Some(window) = self.deadline_before(below)
        {
            let blocking = self.blocking(|it| {
                it.algorithm.band() == PriorityBand::Deadline && it.deadline <= window
            });
            let work: Nanos = self.by_deadline().map(|it| demand(it, window)).sum();
            // Skip windows that are long enough to supply this demand: they cannot fail.
            below = self.time_for(work + blocking);

            if window.checked_sub(below) < min_slack {
                min_slack = window.checked_sub(below);
                check.needed = Some(below);
                check.available = window;
                check.blocking = blocking;
            }

            check.steps.push(window);
            check.needed = check.needed.filter(|_| check.steps.len() < STEPS_MAX);
        }

        (!check.steps.is_empty()).then_some(check)
    }

    fn deadline_before(&self, time: Nanos) -> Option<Nanos> {
        let last = |it: &RealTimeSpec| {
            Some(time.checked_sub(it.deadline + 1)? / it.period * it.period + it.deadline)
        };
        self.by_deadline().filter_map(last).max()
    }
}

/// Maximum run time of a task within a window.
fn interference(spec: &RealTimeSpec, window: Nanos) -> Nanos {
    match spec.algorithm {
        // A constant-bandwidth server gets a new budget whenever it has not exceeded its bandwidth.
        SchedulingAlgorithm::ConstantBandwidth => {
            spec.budget + scale(window.saturating_sub(spec.budget), spec.budget, spec.period)
        }
        _ => window.div_ceil(spec.period) * spec.budget,
    }
}

/// Returns the most processor time that a task needs for jobs that are both released and due within `window`.
fn demand(spec: &RealTimeSpec, window: Nanos) -> Nanos {
    match spec.algorithm {
        SchedulingAlgorithm::ConstantBandwidth => scale(window, spec.budget, spec.period),
        _ => (window + spec.period - spec.deadline) / spec.period * spec.budget,
    }
}

/// Returns `time * times / over`, rounded up.
fn scale(time: Nanos, times: Nanos, over: Nanos) -> Nanos {
    let scaled = (u128::from(time) * u128::from(times)).div_ceil(over.into());
    scaled.try_into().unwrap_or(NEVER)
}

fn gcd(a: Nanos, b: Nanos) -> Nanos {
    if b == 0 { a } else { gcd(b, a % b) }
}
