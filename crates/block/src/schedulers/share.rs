//! Sharing a disk: a queue for each tenant and priority.
//!
//! What CFQ and BFQ have in common. Classes go strictly in their order, but a request
//! that has starved for two seconds gets one pick of eight.

use super::idling::AccessPattern;
use super::sorted::SortedSlots;
use super::starvation::StarvationGuard;
use super::table::WaitingTable;
use super::{DispatchState, FinishedIo, SlotIndex, WaitingIo};
use crate::IoPriority;
use rayos_base::limits::TENANTS_MAX;
use rayos_base::sparse::Sparse;
use rayos_base::tenant::Tenant;
use rayos_base::time::Instant;

/// Urgent, real time, best effort, idle.
pub(super) const CLASSES: usize = 4;
/// Askers that are told apart.
pub(super) const FLOWS: usize = IoPriority::COUNT * TENANTS_MAX;

/// A tenant's requests of one step of priority. The more urgent ones have lower numbers,
/// so a class is a run of numbers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct IoFlow(pub u16);

impl IoFlow {
    pub const fn of(tenant: Tenant, priority: IoPriority) -> Self {
        Self((priority.index() * TENANTS_MAX + tenant.index()) as u16)
    }

    /// Its place in tables: tenant by tenant, so that they are short while few are in use.
    pub const fn index(self) -> usize {
        self.0 as usize % TENANTS_MAX * IoPriority::COUNT + self.priority_index()
    }

    const fn priority_index(self) -> usize {
        self.0 as usize / TENANTS_MAX
    }

    pub const fn weight(self) -> u64 {
        match IoPriority::new(self.priority_index()) {
            Some(priority) => priority.weight() as u64,
            None => 1,
        }
    }

    pub const fn class(self) -> u16 {
        match self.priority_index() {
            0 => 0,
            1..=8 => 1,
            9..=16 => 2,
            _ => 3,
        }
    }
}

#[derive(Default)]
pub(super) struct IoFlows {
    table: WaitingTable,
    by_sector: SortedSlots,
    starvation: StarvationGuard,
    patterns: Sparse<AccessPattern>,
}

impl IoFlows {
    pub fn add(&mut self, now: Instant, waiting: WaitingIo) -> IoFlow {
        let flow = IoFlow::of(waiting.tenant, waiting.priority);
        self.table.add(waiting);
        self.by_sector.insert(flow.0, waiting.sector, waiting.slot);
        self.starvation.add(flow.class(), &waiting);
        self.patterns[flow.index()].on_add(now, &waiting);
        flow
    }

    /// It goes to the disk.
    pub fn take(&mut self, slot: SlotIndex) -> Option<(IoFlow, WaitingIo)> {
        let (waiting, _) = self.table.remove(slot)?;
        let flow = IoFlow::of(waiting.tenant, waiting.priority);
        self.by_sector.remove(flow.0, waiting.sector, slot);
        self.starvation.remove(flow.class(), &waiting);
        let pattern = &mut self.patterns[flow.index()];
        pattern.in_flight += 1;
        pattern.position = waiting.sector;
        Some((flow, waiting))
    }

    pub fn drain(&mut self) -> Option<WaitingIo> {
        let slot = self.table.oldest()?;
        self.take(slot).map(|(_, waiting)| waiting)
    }

    pub fn on_done(&mut self, now: Instant, finished: &FinishedIo) {
        let flow = IoFlow::of(finished.tenant, finished.priority);
        self.patterns[flow.index()].on_done(now, finished);
    }

    /// The asker's next request in its own way over the disk.
    pub fn pick(&self, flow: IoFlow) -> Option<SlotIndex> {
        let position = self.patterns[flow.index()].position;
        let ahead = self.by_sector.at_or_above(flow.0, position);
        let found = ahead.or_else(|| self.by_sector.first(flow.0));
        found.map(|(_, slot)| slot)
    }

    pub fn has(&self, flow: IoFlow) -> bool {
        self.by_sector.has(flow.0)
    }

    /// The highest class that waits.
    pub fn class(&self) -> Option<u16> {
        self.starvation.class()
    }

    /// A request that would starve, if its pick has come; `class` would go now.
    pub fn starved(&mut self, now: Instant, class: u16) -> Option<SlotIndex> {
        self.starvation.due(now, class, CLASSES as u16)
    }

    /// Those of a class that wait, the one behind `after` first, once round.
    pub fn next_of_class(&self, class: u16, after: Option<IoFlow>) -> Option<IoFlow> {
        let next = after.and_then(|flow| self.by_sector.group_from(flow.0 + 1));
        let is_in_class = |group: &u16| IoFlow(*group).class() == class;
        let found = next.filter(is_in_class);
        found
            .or_else(|| self.waiting(class).next().map(|flow| flow.0))
            .map(IoFlow)
    }

    /// All of a class that wait.
    pub fn waiting(&self, class: u16) -> impl Iterator<Item = IoFlow> {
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

    pub fn is_sequential(&self, flow: IoFlow) -> bool {
        self.patterns[flow.index()].is_sequential()
    }

    /// Until when the disk is kept for this asker, who has nothing that waits now.
    pub fn idle_until(&self, now: Instant, flow: IoFlow, turn_end: Instant) -> Option<Instant> {
        self.patterns[flow.index()].idle_until(now, turn_end)
    }

    /// The disk has nothing, so nobody has anything there: what was picked and never
    /// sent was counted wrong.
    pub fn resync(&mut self, disk: DispatchState) {
        if disk.in_flight == 0 {
            self.patterns
                .entries_mut()
                .iter_mut()
                .for_each(|it| it.in_flight = 0);
        }
    }

    pub const fn len(&self) -> usize {
        self.table.len()
    }
}
