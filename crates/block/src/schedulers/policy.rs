//! The twelve schedulers by name.

use super::{Bfq, Cfq, Deadline, Elevator, FirstCome, IoScheduler, Kyber, MqDeadline, Sstf};
use alloc::boxed::Box;

named_enum! {
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum IoPolicy {
        Fcfs => "fcfs",
        Sstf => "sstf",
        Scan => "scan",
        CScan => "c-scan",
        Look => "look",
        CLook => "c-look",
        Deadline => "deadline",
        Cfq => "cfq",
        Noop => "noop",
        Bfq => "bfq",
        Kyber => "kyber",
        MqDeadline => "mq-deadline",
    }
}

impl IoPolicy {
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
