//! The CFQ scheduler, which shares a disk's time by weight.
//!
//! The requests of one tenant at one priority form a flow. The flows of a class take turns, each with a time slice of
//! 25 ms per unit of weight. If a flow overruns its slice, its next slice is shortened. If a higher class preempts a
//! flow, the flow gets the rest of its slice later. Within a slice, requests are served in sector order, and the disk
//! waits briefly for a sequential reader's next request.

use super::share::{CLASSES, FLOWS, IoFlow, IoFlows};
use super::table::WaitingTable;
use super::{DispatchState, FinishedIo, IoScheduler, SlotIndex, WaitingIo};
use rayos_base::sparse::SparseTable;
use rayos_base::time::{Duration, Instant};

/// The slice per unit of weight: 100 ms at the default priority, as in Linux.
const SLICE: Duration = Duration::from_millis(25);

#[derive(Default)]
pub struct Cfq {
    flows: IoFlows,
    turn: Option<Turn>,
    /// The flow served last in each class.
    last: [Option<IoFlow>; CLASSES],
    /// Nanoseconds added to each flow's next slice; negative after an overrun.
    credit: SparseTable<i64>,
    /// The disk is kept idle until this time, in case the active flow submits another request.
    idle_until: Option<Instant>,
}

struct Turn {
    flow: IoFlow,
    end: Instant,
    /// The time of the flow's last completion in this turn.
    active_at: Instant,
}

impl Cfq {
    /// Selects the flow to serve. Returns `None` while the disk is being kept idle.
    fn select_flow(&mut self, now: Instant, class: u16) -> Option<IoFlow> {
        if let Some(turn) = self.turn.take() {
            let flow = turn.flow;
            if now >= turn.end {
                self.credit[flow.index()] = -(turn.active_at.since(turn.end).as_nanos() as i64);
            } else if flow.class() > class {
                self.preempt(now, &turn);
            } else {
                let is_backlogged = self.flows.has(flow);
                if !is_backlogged {
                    self.idle_until = self.flows.idle_until(now, flow, turn.end);
                }
                if is_backlogged || self.idle_until.is_some() {
                    self.turn = Some(turn);
                    return is_backlogged.then_some(flow);
                }
            }
        }
        self.begin_turn(now, class)
    }

    /// Saves the rest of the slice for when the flow's class is served again.
    fn preempt(&mut self, now: Instant, turn: &Turn) {
        let flow = turn.flow;
        self.credit[flow.index()] = turn.end.since(now).as_nanos() as i64 - slice(flow);
        self.last[usize::from(flow.class())] = flow.0.checked_sub(1).map(IoFlow);
    }

    fn begin_turn(&mut self, now: Instant, class: u16) -> Option<IoFlow> {
        let last = self.last[usize::from(class)];
        let mut flow = self.flows.next_of_class(class, last)?;
        // A flow that overran by more than a slice loses its turn. This reduces its debt by one slice.
        for _ in 0..FLOWS {
            self.last[usize::from(class)] = Some(flow);
            let credit = core::mem::take(&mut self.credit[flow.index()]);
            if let Ok(nanos @ 1..) = u64::try_from(credit + slice(flow)) {
                let end = now + Duration::from_nanos(nanos);
                let active_at = now;
                self.turn = Some(Turn {
                    flow,
                    end,
                    active_at,
                });
                break;
            }
            self.credit[flow.index()] = credit + slice(flow);
            flow = self.flows.next_of_class(class, Some(flow))?;
        }
        Some(flow)
    }
}

const fn slice(flow: IoFlow) -> i64 {
    SLICE.as_nanos() as i64 * flow.weight() as i64
}

impl IoScheduler for Cfq {
    fn add(&mut self, now: Instant, waiting: WaitingIo) {
        self.flows.add(now, waiting);
    }

    fn next(&mut self, now: Instant, disk: DispatchState) -> Option<WaitingIo> {
        self.idle_until = None;
        self.flows.resync(disk);
        let class = self.flows.class()?;
        let slot = match self.flows.starved(now, class) {
            Some(slot) => slot,
            None => {
                let flow = self.select_flow(now, class)?;
                self.flows.pick(flow)?
            }
        };
        self.take(now, slot)
    }

    fn take(&mut self, _: Instant, slot: SlotIndex) -> Option<WaitingIo> {
        self.flows.take(slot).map(|(_, waiting)| waiting)
    }

    fn on_done(&mut self, now: Instant, finished: &FinishedIo) {
        self.flows.on_done(now, finished);
        let flow = IoFlow::of(finished.tenant, finished.priority);
        if let Some(turn) = self.turn.as_mut().filter(|turn| turn.flow == flow) {
            turn.active_at = now;
        }
    }

    fn next_deadline(&self) -> Option<Instant> {
        self.idle_until
    }

    fn table(&self) -> &WaitingTable {
        &self.flows.table
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{DISK, at, read_by, reader, served};
    use super::*;
    use crate::IoPriority;

    #[test]
    fn time_is_shared_by_weight_whatever_a_request_takes() {
        // The second reader's requests take four times as long as the first reader's.
        let readers = [
            reader(1, IoPriority::best_effort(2), 8),
            reader(2, IoPriority::best_effort(6), 32),
        ];
        let takes = |flow: usize| Duration::from_micros([1_000, 4_000][flow]);
        let (_, times) = served(&mut Cfq::default(), &readers, takes, 40_000);
        let share = times[0].as_nanos() as f64 / times[1].as_nanos() as f64;
        assert!((2.85..3.15).contains(&share), "6 to 2: {share}");
    }

    #[test]
    fn a_preempted_slice_resumes() {
        let mut cfq = Cfq::default();
        for slot in 0..20 {
            cfq.add(at(0), read_by(slot, 1 + slot % 2, IoPriority::DEFAULT));
        }
        let tenant = |picked: Option<WaitingIo>| picked.map(|it| it.tenant.index());
        assert_eq!(tenant(cfq.next(at(0), DISK)), Some(1));
        cfq.add(at(10), read_by(30, 3, IoPriority::URGENT));
        assert_eq!(tenant(cfq.next(at(10), DISK)), Some(3));
        assert_eq!(tenant(cfq.next(at(20), DISK)), Some(1));
        assert_eq!(tenant(cfq.next(at(109), DISK)), Some(1));
        assert_eq!(tenant(cfq.next(at(110), DISK)), Some(2));
    }
}
