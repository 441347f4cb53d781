//! I/O schedulers: they pick the next request for a disk.
//!
//! A scheduler sees sectors and times, never data. The queue owns the requests, merges adjacent ones when one of them
//! is picked, and moves all waiting requests when the scheduler is switched.

mod bfq;
mod cfq;
mod deadline;
mod first_come;
mod kyber;
mod nearest;
mod share;
mod sorted;
mod starvation;
mod sweep;
mod table;

pub use bfq::Bfq;
pub use cfq::Cfq;
pub use deadline::{DeadlineScheduler, MqDeadline};
pub use first_come::FirstCome;
pub use kyber::{ADAPTATION_TIME, Kyber};
pub use nearest::ShortestSeekFirst;
pub use sweep::Elevator;
pub use table::WaitingTable;

use crate::IoPriority;
use alloc::boxed::Box;
use rayos_base::disk::DiskOperation;
use rayos_base::tenant::Tenant;
use rayos_base::time::{Duration, Instant};

/// The slot of a request in its queue.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct SlotIndex(pub u16);

/// A scheduler's view of a waiting read, write, discard or write-zeroes request. Flushes bypass the scheduler.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct WaitingIo {
    pub slot: SlotIndex,
    pub operation: DiskOperation,
    pub sector: u64,
    pub sectors: u64,
    pub priority: IoPriority,
    pub tenant: Tenant,
    pub arrived: Instant,
    pub deadline: Option<Instant>,
}

/// The state of the disk when the queue asks for a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DispatchState {
    /// The sector after the last one submitted.
    pub head: u64,
    /// The size of the disk in sectors.
    pub sectors: u64,
    /// The number of transfers in flight, including flushes. The limit is `depth`.
    pub in_flight: usize,
    pub depth: usize,
    /// The number of transfers in flight for each `IoKind`, excluding flushes.
    pub in_flight_by_kind: [usize; IoKind::COUNT],
}

/// The kinds of request among which the queue depth is shared.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum IoKind {
    Read,
    Write,
    /// A request that changes the disk without moving data, such as discard or write-zeroes.
    Other,
}

impl IoKind {
    pub const COUNT: usize = 3;

    pub const fn of(operation: DiskOperation) -> Self {
        match operation {
            DiskOperation::Read => Self::Read,
            DiskOperation::Write => Self::Write,
            _ => Self::Other,
        }
    }
}

/// A request that has succeeded or failed. The scheduler gets one for each request that it returned from `next` or
/// `take`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FinishedIo {
    pub operation: DiskOperation,
    pub priority: IoPriority,
    pub tenant: Tenant,
    /// Time from arrival to dispatch; `served` is the time from dispatch to completion.
    pub waited: Duration,
    pub served: Duration,
}

pub trait IoScheduler {
    /// Adds a request. Cannot fail: a scheduler has as many slots as the queue.
    fn add(&mut self, now: Instant, waiting: WaitingIo);

    /// Removes and returns the next request to dispatch. A scheduler that is waiting for a better request may return
    /// `None` until `next_deadline`.
    fn next(&mut self, now: Instant, disk: DispatchState) -> Option<WaitingIo>;

    /// Removes a request that the queue is merging into the one returned by `next`.
    fn take(&mut self, now: Instant, slot: SlotIndex) -> Option<WaitingIo>;

    /// Removes the oldest request, to move it to another scheduler.
    fn drain(&mut self) -> Option<WaitingIo> {
        self.take(Instant::ZERO, self.table().oldest()?)
    }

    /// Whether adjacent requests may be merged with a picked one.
    fn merges(&self) -> bool {
        true
    }

    /// Records a completion.
    fn on_done(&mut self, _now: Instant, _finished: &FinishedIo) {}

    /// When to call `next` again even without an arrival or a completion.
    fn next_deadline(&self) -> Option<Instant> {
        None
    }

    /// The waiting requests.
    fn table(&self) -> &WaitingTable;

    fn len(&self) -> usize {
        self.table().len()
    }

    fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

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

    /// Creates an empty scheduler. This function is not inlined, because the scheduler is first built on the stack.
    #[inline(never)]
    pub fn new_scheduler(self) -> Box<dyn IoScheduler> {
        match self {
            Self::Fcfs => Box::new(FirstCome::fcfs()),
            Self::Sstf => Box::new(ShortestSeekFirst::default()),
            Self::Scan => Box::new(Elevator::scan()),
            Self::CScan => Box::new(Elevator::c_scan()),
            Self::Look => Box::new(Elevator::new_look()),
            Self::CLook => Box::new(Elevator::c_look()),
            Self::Deadline => Box::new(DeadlineScheduler::default()),
            Self::Cfq => Box::new(Cfq::default()),
            Self::Noop => Box::new(FirstCome::noop()),
            Self::Bfq => Box::new(Bfq::default()),
            Self::Kyber => Box::new(Kyber::default()),
            Self::MqDeadline => Box::new(MqDeadline::default()),
        }
    }
}

#[cfg(test)]
mod tests;
