//! Sharing a disk: a queue for each tenant and priority.
//!
//! Shared by CFQ and BFQ. Classes are served in strict order, but requests that have starved for two seconds get one
//! pick in eight.
//!
//! A sequential reader submits its next request when the previous one completes. Serving another flow in between costs
//! two seeks; waiting costs only a moment.

use super::sorted::SortedSlots;
use super::starvation::StarvationGuard;
use super::table::WaitingTable;
use super::{DispatchState, FinishedIo, SlotIndex, WaitingIo};
use crate::IoPriority;
use rayos_base::disk::DiskOperation;
use rayos_base::limits::TENANTS_MAX;
use rayos_base::sparse::SparseTable;
use rayos_base::tenant::Tenant;
use rayos_base::time::{Duration, Instant};

/// The number of priority classes: urgent, real time, best effort and idle.
pub(super) const CLASSES: usize = 4;
/// The number of distinct flows.
pub(super) const FLOWS: usize = IoPriority::COUNT * TENANTS_MAX;

/// The maximum time for which a disk is kept idle while waiting for a flow's next request.
pub(super) const IDLE_MAX: Duration = Duration::from_millis(8);
/// A flow counts as sequential after this many adjacent requests in a row.
const SEQUENTIAL_RUN: u8 = 4;
/// The largest gap between two requests that still count as sequential.
const GAP_SECTORS: u64 = 256;

/// The requests of one tenant at one priority. More urgent flows have lower numbers, so each class is a contiguous
/// range.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct IoFlow(pub u16);

impl IoFlow {
    pub(crate) const fn of(tenant: Tenant, priority: IoPriority) -> Self {
        Self((priority.index() * TENANTS_MAX + tenant.index()) as u16)
    }

    /// Returns the flow's index in per-flow tables. Indices are ordered by tenant, so that the tables stay short while
    /// few tenants are in use.
    pub(crate) const fn index(self) -> usize {
        self.0 as usize % TENANTS_MAX * IoPriority::COUNT + self.priority().index()
    }

    const fn priority(self) -> IoPriority {
        IoPriority((self.0 as usize / TENANTS_MAX) as u8)
    }

    pub(crate) const fn weight(self) -> u64 {
        self.priority().weight() as u64
    }

    pub(crate) const fn class(self) -> u16 {
        self.priority().class_index() as u16
    }
}

#[derive(Default)]
pub(super) struct IoFlows {
    pub table: WaitingTable,
    by_sector: SortedSlots,
    starvation: StarvationGuard,
    patterns: SparseTable<AccessPattern>,
}

impl IoFlows {
    pub(crate) fn add(&mut self, now: Instant, waiting: WaitingIo) {
        let flow = IoFlow::of(waiting.tenant, waiting.priority);
        self.table.add(waiting);
        self.by_sector.insert(flow.0, waiting.sector, waiting.slot);
        self.starvation.add(flow.class(), &waiting);
        self.patterns[flow.index()].on_add(now, &waiting);
    }

    /// Removes a request for dispatch.
    pub(crate) fn take(&mut self, slot: SlotIndex) -> Option<(IoFlow, WaitingIo)> {
        let (waiting, _) = self.table.remove(slot)?;
        let flow = IoFlow::of(waiting.tenant, waiting.priority);
        self.by_sector.remove(flow.0, waiting.sector, slot);
        self.starvation.remove(flow.class(), &waiting);
        let pattern = &mut self.patterns[flow.index()];
        pattern.in_flight += 1;
        pattern.position = waiting.sector;
        Some((flow, waiting))
    }

    pub(crate) fn on_done(&mut self, now: Instant, finished: &FinishedIo) {
        let flow = IoFlow::of(finished.tenant, finished.priority);
        let pattern = &mut self.patterns[flow.index()];
        pattern.in_flight = pattern.in_flight.saturating_sub(1);
        pattern.done_at = Some(now);
    }

    /// The next request in the flow's own sweep over the disk.
    pub(crate) fn pick(&self, flow: IoFlow) -> Option<SlotIndex> {
        let position = self.patterns[flow.index()].position;
        let ahead = self.by_sector.at_or_above(flow.0, position);
        let found = ahead.or_else(|| self.by_sector.first(flow.0));
        found.map(|(_, slot)| slot)
    }

    pub(crate) fn has(&self, flow: IoFlow) -> bool {
        self.by_sector.has(flow.0)
    }

    /// The highest class with a waiting request.
    pub(crate) fn class(&self) -> Option<u16> {
        self.starvation.class()
    }

    /// Returns a starved request if it is time to serve one ahead of `class`.
    pub(crate) fn starved(&mut self, now: Instant, class: u16) -> Option<SlotIndex> {
        self.starvation.due(now, class, CLASSES as u16)
    }

    /// Returns the next flow of `class` that has waiting requests. The search starts past `after` and wraps around.
    pub(crate) fn next_of_class(&self, class: u16, after: Option<IoFlow>) -> Option<IoFlow> {
        let next = after.and_then(|flow| self.by_sector.group_from(flow.0 + 1));
        let is_in_class = |group: &u16| IoFlow(*group).class() == class;
        let found = next.filter(is_in_class);
        found
            .or_else(|| self.waiting(class).next().map(|flow| flow.0))
            .map(IoFlow)
    }

    /// Returns the flows of `class` that have waiting requests.
    pub(crate) fn waiting(&self, class: u16) -> impl Iterator<Item = IoFlow> {
        let mut from = match class {
            0 => 0,
            1 => TENANTS_MAX,
            2 => 9 * TENANTS_MAX,
            _ => 17 * TENANTS_MAX,
        } as u16;
        core::iter::from_fn(move || {
            let flow = IoFlow(self.by_sector.group_from(from)?);
            from = flow.0 + 1;
            (flow.class() == class).then_some(flow)
        })
    }

    pub(crate) fn is_sequential(&self, flow: IoFlow) -> bool {
        self.patterns[flow.index()].is_sequential()
    }

    /// Decides whether to keep the disk idle until this empty flow submits another request. If so, returns the time at
    /// which to stop waiting.
    pub(crate) fn idle_until(
        &self,
        now: Instant,
        flow: IoFlow,
        turn_end: Instant,
    ) -> Option<Instant> {
        self.patterns[flow.index()].idle_until(now, turn_end)
    }

    /// Resets the in-flight counts if the disk is idle. The counts can be too high if a request was picked but never
    /// sent.
    pub(crate) fn resync(&mut self, disk: DispatchState) {
        if disk.in_flight == 0 {
            self.patterns
                .modified_entries_mut()
                .iter_mut()
                .for_each(|it| it.in_flight = 0);
        }
    }
}

/// The access history of a flow.
#[derive(Clone, Copy, Default)]
pub(super) struct AccessPattern {
    pub in_flight: u32,
    /// The sector of the last dispatched request, where the flow's next turn resumes. Resuming at the disk head instead
    /// could skip some requests for ever.
    pub position: u64,
    /// The sector after the last request.
    end: u64,
    /// The number of consecutive adjacent requests.
    run: u8,
    is_reading: bool,
    /// The time of the last completion.
    done_at: Option<Instant>,
    /// The moving average of the time between a completion and the flow's next request. Each new sample has a weight of
    /// 1/8.
    think_time: Duration,
}

impl AccessPattern {
    pub(crate) fn on_add(&mut self, now: Instant, waiting: &WaitingIo) {
        let is_ahead = (self.end..=self.end.saturating_add(GAP_SECTORS)).contains(&waiting.sector);
        self.is_reading = waiting.operation == DiskOperation::Read;
        self.run = if is_ahead {
            self.run.saturating_add(1)
        } else {
            0
        };
        self.end = waiting.sector.saturating_add(waiting.sectors);
        if self.in_flight == 0
            && let Some(done_at) = self.done_at.take()
        {
            let sample = now.since(done_at).as_nanos().min(4 * IDLE_MAX.as_nanos());
            self.think_time = Duration::from_nanos((self.think_time.as_nanos() * 7 + sample) / 8);
        }
    }

    /// Whether access is sequential, so that a longer turn saves seeks.
    pub(crate) const fn is_sequential(&self) -> bool {
        self.run >= SEQUENTIAL_RUN
    }

    /// Decides whether to keep the disk idle for the flow's next request. If so, returns the time at which to stop
    /// waiting.
    pub(crate) fn idle_until(&self, now: Instant, turn_end: Instant) -> Option<Instant> {
        if !self.is_sequential() || !self.is_reading || self.think_time >= IDLE_MAX {
            return None;
        }
        let until = match (self.in_flight, self.done_at) {
            (0, Some(done_at)) => done_at + IDLE_MAX,
            (0, None) => return None,
            // The flow will submit its next request once the pending one completes.
            _ => turn_end,
        };
        (now < until.min(turn_end)).then_some(until.min(turn_end))
    }
}
