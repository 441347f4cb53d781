//! The parameters of a real-time task, and the order of urgency.

/// A duration, or a time since boot.
pub type Nanos = u64;

pub const NEVER: Nanos = Nanos::MAX;
/// The smallest budget. A shorter one would be used up by interrupts and context switches.
pub(crate) const BUDGET_MIN: Nanos = 20_000;
pub const PERIOD_MIN: Nanos = 100_000;
/// The longest period. The product of two such durations fits in 64 bits.
pub const PERIOD_MAX: Nanos = 1_000_000_000;
pub const PRIORITY_MAX: u8 = 99;
/// The default weight of a task, which is also the combined weight of a core's ordinary workers.
pub(crate) const WEIGHT_DEFAULT: u64 = 100;

named_enum! {
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum SchedulingAlgorithm {
        FixedPriority => "fixed",
        RateMonotonic => "rm",
        DeadlineMonotonic => "dm",
        EarliestDeadline => "edf",
        LeastLaxity => "llf",
        ProportionalShare => "share",
        ConstantBandwidth => "cbs",
        SporadicServer => "sporadic",
    }
}

impl SchedulingAlgorithm {
    /// Whether the algorithm bounds the demand of a thread that sleeps and wakes at any time.
    pub(crate) const fn is_server(self) -> bool {
        matches!(
            self,
            Self::ConstantBandwidth | Self::SporadicServer | Self::ProportionalShare
        )
    }

    pub(crate) const fn band(self) -> PriorityBand {
        match self {
            Self::EarliestDeadline | Self::LeastLaxity | Self::ConstantBandwidth => {
                PriorityBand::Deadline
            }
            Self::ProportionalShare => PriorityBand::Share,
            _ => PriorityBand::Fixed,
        }
    }
}

/// Priority bands, highest first. A band runs only while all higher bands are idle.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum PriorityBand {
    Deadline,
    Fixed,
    /// The control loop, and ordinary threads that have a higher priority than it.
    Kernel,
    /// Proportional-share tasks and ordinary worker threads.
    Share,
    /// Soft tasks without budget.
    Background,
}

/// A band and a sort key within it, packed into one word. The task with the lowest rank runs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Rank(u64);

impl Rank {
    /// The rank of a task that cannot run.
    pub(crate) const NONE: Self = Self(u64::MAX);

    /// Creates a rank. `key` must fit in 61 bits, which is enough for 73 years in nanoseconds.
    #[inline]
    pub(crate) const fn new(band: PriorityBand, key: u64) -> Self {
        Self((band as u64) << 61 | key)
    }

    #[inline]
    pub(crate) const fn is_in(self, band: PriorityBand) -> bool {
        self.0 >> 61 == band as u64
    }
}

named_enum! {
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum Strictness {
        /// The task is admitted only if its deadlines can be guaranteed. A late job keeps running.
        Hard => "hard",
        /// The task is admitted only if its deadlines can be guaranteed. A late job is dropped.
        Firm => "firm",
        /// The task needs no deadline guarantee, and may use idle time beyond its budget.
        Soft => "soft",
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RealTimeWork {
    /// The task runs one job in each period.
    Periodic,
    /// The task runs a tenant's jobs, such as the time slices of containers and virtual processors.
    Tenant,
    /// A budget shared by its member tasks; it has no thread of its own.
    Group,
    /// The task answers messages, using the rank and budget of each message's sender.
    Service,
}

/// A resource that only one task can hold at a time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Resource {
    Lock(u8),
    /// The index of a service.
    Service(usize),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RealTimeSpec {
    pub algorithm: SchedulingAlgorithm,
    pub strictness: Strictness,
    pub work: RealTimeWork,
    /// Processor time per period, including timer interrupts and switches.
    pub budget: Nanos,
    pub period: Nanos,
    /// The deadline, measured from the start of the period.
    pub deadline: Nanos,
    /// How long a periodic job computes.
    pub run: Nanos,
    pub priority: u8,
    pub weight: u64,
    /// The index of the task's group.
    pub group: Option<usize>,
    /// The resource that the task uses. Allowing only one rules out deadlocks.
    pub resource: Option<Resource>,
    /// How long a job holds the resource.
    pub hold: Nanos,
}

impl RealTimeSpec {
    pub const fn new(algorithm: SchedulingAlgorithm, budget: Nanos, period: Nanos) -> Self {
        Self {
            algorithm,
            strictness: Strictness::Hard,
            work: RealTimeWork::Periodic,
            budget,
            period,
            deadline: period,
            run: budget,
            priority: 50,
            weight: WEIGHT_DEFAULT,
            group: None,
            resource: None,
            hold: 0,
        }
    }

    /// Whether the task reserves processor time.
    #[inline]
    pub fn has_budget(&self) -> bool {
        self.work != RealTimeWork::Service
            && self.algorithm != SchedulingAlgorithm::ProportionalShare
    }

    /// Returns the static part of the task's rank. Explicit priorities are more urgent than priorities derived from
    /// periods or deadlines.
    #[inline]
    pub(crate) fn fixed_rank(&self) -> Rank {
        let key = match self.algorithm {
            SchedulingAlgorithm::FixedPriority | SchedulingAlgorithm::SporadicServer => {
                (PRIORITY_MAX - self.priority).into()
            }
            SchedulingAlgorithm::RateMonotonic => self.period,
            SchedulingAlgorithm::DeadlineMonotonic => self.deadline,
            _ => 0,
        };
        Rank::new(self.algorithm.band(), key)
    }

    /// Rejects parameters that the analysis does not cover.
    pub fn check(&self) -> Result<(), &'static str> {
        let require = |is_met: bool, problem| if is_met { Ok(()) } else { Err(problem) };
        let is_server = self.algorithm.is_server();
        let is_cbs = self.algorithm == SchedulingAlgorithm::ConstantBandwidth;

        require(
            (PERIOD_MIN..=PERIOD_MAX).contains(&self.period),
            "--period must be from 100us to 1s",
        )?;
        require(
            self.deadline <= self.period,
            "--deadline must not be longer than the period",
        )?;
        require(
            !self.has_budget() || (BUDGET_MIN..=self.deadline).contains(&self.budget),
            "--budget must be from 20us to the deadline",
        )?;

        require(
            !is_server || self.deadline == self.period,
            "cbs, sporadic and share take no --deadline",
        )?;
        require(
            self.work != RealTimeWork::Tenant || is_server,
            "containers, virtual machines and tenants need cbs, sporadic or share",
        )?;
        require(
            self.work != RealTimeWork::Group || is_cbs && self.strictness == Strictness::Hard,
            "a group must be a hard cbs task",
        )?;
        require(
            self.group.is_none() || !is_cbs && self.has_budget(),
            "cbs, share and services cannot be in a group",
        )?;

        let may_block = self.work == RealTimeWork::Periodic
            && self.group.is_none()
            && !is_server
            && self.algorithm != SchedulingAlgorithm::LeastLaxity;
        require(
            self.resource.is_none() || may_block,
            "--lock and --call need fixed, rm, dm or edf, outside of groups",
        )?;
        require(
            self.resource.is_some() == (self.hold > 0) && self.hold <= self.budget,
            "--lock and --call need a --hold within the budget",
        )
    }
}
