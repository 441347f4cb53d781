//! The BFQ scheduler, which shares a disk's bandwidth by weight.
//!
//! The requests of one tenant at one priority form a flow, which has a weight. In each turn, a flow has the disk until
//! it has used its budget of sectors or `BUDGET_TIMEOUT` has passed. As in the B-WF2Q+ algorithm, a turn takes `budget
//! / weight` of virtual time. A flow is eligible if its turn would already have started on an ideally shared disk. The
//! eligible flow that would finish first is served next. Priority classes are served in strict order, except to prevent
//! starvation.

use super::share::{CLASSES, IoFlow, IoFlows};
use super::table::WaitingTable;
use super::{DispatchState, FinishedIo, IoScheduler, SlotIndex, WaitingIo};
use crate::limits::IO_MERGED_BYTES_MAX;
use rayos_base::disk::SECTOR_BYTES;
use rayos_base::sparse::SparseTable;
use rayos_base::time::{Duration, Instant};

/// The minimum budget in sectors (256 KiB). Only a sequential flow's budget grows (to 8 MiB), because longer turns save
/// no seeks for other flows.
const BUDGET_MIN: u64 = 512;
const BUDGET_MAX: u64 = 16_384;
/// The time limit of a turn. A flow that reaches the limit is requeued, and is charged only for the sectors it used.
const BUDGET_TIMEOUT: Duration = Duration::from_millis(125);
/// The maximum number of sectors charged for one request. Discarding a whole disk moves no data, but without this limit
/// it would stall the flow until all other flows had caught up.
const CHARGE_MAX: u64 = (IO_MERGED_BYTES_MAX / SECTOR_BYTES) as u64;
/// The virtual time that one sector costs a flow of weight 1.
const UNIT: u64 = 1 << 12;

pub struct Bfq {
    flows: IoFlows,
    entities: SparseTable<Entity>,
    /// The current virtual time of each priority class.
    virtual_time: [u64; CLASSES],
    turn: Option<Turn>,
    idle_until: Option<Instant>,
}

/// A flow's virtual timestamps and budget.
#[derive(Clone, Copy)]
struct Entity {
    /// The virtual start and finish of the next turn, or of the last one if the flow is idle.
    start: u64,
    finish: u64,
    budget: u64,
}

struct Turn {
    flow: IoFlow,
    served: u64,
    end: Instant,
}

impl Default for Bfq {
    fn default() -> Self {
        let entity = Entity {
            start: 0,
            finish: 0,
            budget: BUDGET_MIN,
        };
        Self {
            flows: IoFlows::default(),
            entities: SparseTable::new(entity),
            virtual_time: [0; CLASSES],
            turn: None,
            idle_until: None,
        }
    }
}

const fn virtual_span(sectors: u64, weight: u64) -> u64 {
    sectors.saturating_mul(UNIT) / weight
}

impl Bfq {
    fn select_flow(&mut self, now: Instant, class: u16) -> Option<IoFlow> {
        if let Some(turn) = &self.turn {
            let flow = turn.flow;
            let is_over = now >= turn.end || turn.served >= self.entities[flow.index()].budget;
            let is_backlogged = self.flows.has(flow);
            if !is_over && flow.class() <= class {
                if is_backlogged {
                    return Some(flow);
                }
                self.idle_until = self.flows.idle_until(now, flow, turn.end);
                if self.idle_until.is_some() {
                    return None;
                }
            }
            self.end_turn(is_backlogged);
        }
        let flow = self.earliest(class)?;
        self.turn = Some(Turn {
            flow,
            served: 0,
            end: now + BUDGET_TIMEOUT,
        });
        Some(flow)
    }

    /// Charges the flow for the sectors served and adapts its budget.
    fn end_turn(&mut self, has_more: bool) {
        let Some(turn) = self.turn.take() else {
            return;
        };
        let flow = turn.flow;
        let class = flow.class();
        let others = self.flows.waiting(class).filter(|it| *it != flow);
        let weights = flow.weight() + others.map(IoFlow::weight).sum::<u64>();
        let virtual_time = &mut self.virtual_time[usize::from(class)];
        *virtual_time += virtual_span(turn.served, weights);
        let is_sequential = self.flows.is_sequential(flow);
        let entity = &mut self.entities[flow.index()];
        let is_used_up = turn.served >= entity.budget;
        entity.budget = match (is_sequential, is_used_up) {
            (true, true) => entity.budget * 2,
            (true, false) => turn.served,
            (false, _) => BUDGET_MIN,
        }
        .clamp(BUDGET_MIN, BUDGET_MAX);
        entity.finish = entity.start + virtual_span(turn.served, flow.weight());
        if has_more {
            self.activate(flow, None);
        }
    }

    /// Schedules the next turn of a flow that has waiting requests. The turn starts no earlier than `from`.
    fn activate(&mut self, flow: IoFlow, from: Option<u64>) {
        let entity = &mut self.entities[flow.index()];
        entity.start = entity.finish.max(from.unwrap_or_default());
        entity.finish = entity.start + virtual_span(entity.budget, flow.weight());
    }

    /// The eligible flow with the earliest virtual finish time.
    fn earliest(&mut self, class: u16) -> Option<IoFlow> {
        let entities = &self.entities;
        let entity = |flow: IoFlow| entities[flow.index()];
        let starts = self.flows.waiting(class).map(|flow| entity(flow).start);
        let virtual_time = &mut self.virtual_time[usize::from(class)];
        *virtual_time = (*virtual_time).max(starts.min()?);
        let now = *virtual_time;
        let may_begin = |flow: &IoFlow| entity(*flow).start <= now;
        let eligible = self.flows.waiting(class).filter(may_begin);
        eligible.min_by_key(|flow| entity(*flow).finish)
    }

    /// Charges a flow for sectors that were dispatched in its own turn or merged into a neighbouring request.
    fn charge(&mut self, flow: IoFlow, sectors: u64) {
        if let Some(turn) = self.turn.as_mut().filter(|turn| turn.flow == flow) {
            turn.served += sectors;
            return;
        }
        let span = virtual_span(sectors, flow.weight());
        let entity = &mut self.entities[flow.index()];
        entity.start += span;
        entity.finish += span;
    }
}

impl IoScheduler for Bfq {
    fn add(&mut self, now: Instant, waiting: WaitingIo) {
        let flow = IoFlow::of(waiting.tenant, waiting.priority);
        let is_idle = !self.flows.has(flow);
        let is_its_turn = self.turn.as_ref().is_some_and(|turn| turn.flow == flow);
        self.flows.add(now, waiting);
        if is_idle && !is_its_turn {
            let virtual_time = self.virtual_time[usize::from(flow.class())];
            self.activate(flow, Some(virtual_time));
        }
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
        let (flow, waiting) = self.flows.take(slot)?;
        self.charge(flow, waiting.sectors.min(CHARGE_MAX));
        Some(waiting)
    }

    fn on_done(&mut self, now: Instant, finished: &FinishedIo) {
        self.flows.on_done(now, finished);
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
    use super::super::tests::{DISK, at, done, read, read_by, reader, served};
    use super::*;
    use crate::IoPriority;
    use rayos_base::disk::DiskOperation;
    use rayos_base::tenant::Tenant;

    /// The run is so long that a share stays within the tolerance even if it is off by a whole budget.
    #[test]
    fn sectors_are_shared_by_weight_whatever_the_size_of_requests() {
        let readers = [
            reader(1, IoPriority::best_effort(0), 8),
            reader(2, IoPriority::best_effort(4), 64),
            reader(3, IoPriority::best_effort(7), 24),
        ];
        let takes = |_| Duration::from_micros(300);
        let (sectors, _) = served(&mut Bfq::default(), &readers, takes, 120_000);
        let total: u64 = sectors.iter().sum();
        for (sectors, weight) in sectors.iter().zip([8.0, 4.0, 1.0]) {
            let error = (*sectors as f64 / total as f64) / (weight / 13.0) - 1.0;
            assert!(error.abs() < 0.05, "{sectors} of {total} at {weight}");
        }
    }

    #[test]
    fn an_idle_flow_gains_no_credit() {
        let mut bfq = Bfq::default();
        let busy = reader(1, IoPriority::DEFAULT, 8);
        let sleeper = reader(2, IoPriority::DEFAULT, 8);
        let takes = |_| Duration::from_micros(500);
        served(&mut bfq, &[busy], takes, 10_000);
        while bfq.drain().is_some() {}
        let (sectors, _) = served(&mut bfq, &[busy, sleeper], takes, 20_000);
        let share = sectors[1] as f64 / (sectors[0] + sectors[1]) as f64;
        assert!((0.475..0.525).contains(&share), "{share}");
    }

    #[test]
    fn a_whole_disk_discard_is_charged_as_one_mebibyte() {
        let mut bfq = Bfq::default();
        let discard = WaitingIo {
            operation: DiskOperation::Discard,
            sectors: u64::from(u32::MAX),
            ..read(200, 0)
        };
        bfq.add(at(0), discard);
        assert_eq!(bfq.next(at(0), DISK), Some(discard));
        bfq.on_done(at(0), &done(&discard));
        bfq.add(at(0), read(200, 0));
        for slot in 0..100 {
            bfq.add(at(0), read_by(slot, 1, IoPriority::DEFAULT));
        }
        let picks = (0..600).filter_map(|_| {
            let picked = bfq.next(at(1), DISK)?;
            bfq.on_done(at(1), &done(&picked));
            bfq.add(at(1), picked);
            Some(picked.tenant)
        });
        assert!(picks.into_iter().any(|tenant| tenant == Tenant::KERNEL));
    }

    #[test]
    fn a_higher_class_goes_first_without_starving_a_lower_one() {
        let readers = [
            reader(1, IoPriority::real_time(7), 8),
            reader(2, IoPriority::best_effort(0), 8),
        ];
        let takes = |_| Duration::from_millis(2);
        let (sectors, _) = served(&mut Bfq::default(), &readers, takes, 4_000);
        let share = sectors[1] as f64 / sectors[0] as f64;
        assert!((0.01..0.15).contains(&share), "{share}");
    }

    #[test]
    fn the_disk_idles_briefly_for_a_sequential_reader() {
        let mut bfq = Bfq::default();
        let next = |sector| WaitingIo {
            tenant: reader(1, IoPriority::DEFAULT, 8).tenant,
            ..read(0, sector)
        };
        for step in 0..8 {
            bfq.add(at(step), next(step * 8));
            let picked = bfq.next(at(step), DISK).expect("it waits");
            bfq.on_done(at(step), &done(&picked));
        }
        bfq.add(at(8), read(9, 50_000));
        assert_eq!(bfq.next(at(8), DISK), None);
        let until = bfq.next_deadline().expect("it says how long");
        assert!(until > at(8) && until <= at(15));
        // The reader's next request arrives in time.
        bfq.add(at(9), next(64));
        assert_eq!(bfq.next(at(9), DISK).map(|it| it.sector), Some(64));
        bfq.on_done(at(9), &done(&next(64)));
        // The reader's following request does not arrive in time.
        assert_eq!(bfq.next(at(10), DISK), None);
        let late = bfq.next_deadline().expect("it says how long");
        assert_eq!(bfq.next(late, DISK).map(|it| it.sector), Some(50_000));
    }
}
