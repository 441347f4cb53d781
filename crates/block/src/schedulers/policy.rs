//! The twelve schedulers by name.

use super::{Bfq, Cfq, Deadline, Elevator, FirstCome, IoScheduler, Kyber, MqDeadline, Sstf};
use alloc::boxed::Box;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum IoPolicy {
    Fcfs,
    Sstf,
    Scan,
    CScan,
    Look,
    CLook,
    Deadline,
    Cfq,
    Noop,
    Bfq,
    Kyber,
    MqDeadline,
}

impl IoPolicy {
    pub const ALL: [Self; 12] = [
        Self::Fcfs,
        Self::Sstf,
        Self::Scan,
        Self::CScan,
        Self::Look,
        Self::CLook,
        Self::Deadline,
        Self::Cfq,
        Self::Noop,
        Self::Bfq,
        Self::Kyber,
        Self::MqDeadline,
    ];

    /// The valid command arguments, in the order of `ALL`.
    pub const NAMES: [&'static str; Self::ALL.len()] = names!(Self::ALL);

    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|policy| policy.name() == name)
    }

    pub const fn name(self) -> &'static str {
        match self {
            Self::Fcfs => "fcfs",
            Self::Sstf => "sstf",
            Self::Scan => "scan",
            Self::CScan => "c-scan",
            Self::Look => "look",
            Self::CLook => "c-look",
            Self::Deadline => "deadline",
            Self::Cfq => "cfq",
            Self::Noop => "noop",
            Self::Bfq => "bfq",
            Self::Kyber => "kyber",
            Self::MqDeadline => "mq-deadline",
        }
    }

    /// A one-line description.
    pub const fn description(self) -> &'static str {
        match self {
            Self::Fcfs => "strictly in order of arrival, without merging",
            Self::Sstf => "nearest request first",
            Self::Scan => "sweeps up and down, to the edges of the disk",
            Self::CScan => "sweeps up to the edge, then from the start",
            Self::Look => "sweeps up and down, to the last waiting request",
            Self::CLook => "sweeps up to the last waiting request, then from the first",
            Self::Deadline => "expired requests first, then by position; reads before writes",
            Self::Cfq => "time slices by weight",
            Self::Noop => "in order of arrival, with merging",
            Self::Bfq => "bandwidth shares by weight",
            Self::Kyber => "latency targets: 2 ms for reads, 10 ms for writes",
            Self::MqDeadline => "deadline for each priority class, fewer writes at a time",
        }
    }

    /// Creates an empty scheduler. Not inlined, because it is built on the stack first.
    #[inline(never)]
    pub fn scheduler(self) -> Box<dyn IoScheduler> {
        match self {
            Self::Fcfs => Box::new(FirstCome::fcfs()),
            Self::Sstf => Box::new(Sstf::default()),
            Self::Scan => Box::new(Elevator::scan()),
            Self::CScan => Box::new(Elevator::c_scan()),
            Self::Look => Box::new(Elevator::look()),
            Self::CLook => Box::new(Elevator::c_look()),
            Self::Deadline => Box::new(Deadline::default()),
            Self::Cfq => Box::new(Cfq::default()),
            Self::Noop => Box::new(FirstCome::noop()),
            Self::Bfq => Box::new(Bfq::default()),
            Self::Kyber => Box::new(Kyber::default()),
            Self::MqDeadline => Box::new(MqDeadline::default()),
        }
    }
}
