//! Prevents strict priority scheduling from starving the lower classes.

use super::sorted::SortedSlots;
use super::{SlotIndex, WaitingIo};
use rayos_base::time::{Duration, Instant};

/// A request counts as starved once it has waited this long.
pub(super) const STARVED_AFTER: Duration = Duration::from_secs(2);
/// One in this many picks goes to a starved request.
pub(super) const PICKS: u32 = 8;

#[derive(Default)]
pub(super) struct StarvationGuard {
    /// The waiting requests in order of arrival, with one group per priority class.
    by_arrival: SortedSlots,
    picks: u32,
}

impl StarvationGuard {
    pub(crate) fn add(&mut self, class: u16, waiting: &WaitingIo) {
        let arrived = waiting.arrived.as_nanos();
        self.by_arrival.insert(class, arrived, waiting.slot);
    }

    pub(crate) fn remove(&mut self, class: u16, waiting: &WaitingIo) {
        let arrived = waiting.arrived.as_nanos();
        self.by_arrival.remove(class, arrived, waiting.slot);
    }

    /// The highest class (lowest number) with a waiting request.
    pub(crate) fn class(&self) -> Option<u16> {
        self.by_arrival.group_from(0)
    }

    /// Returns a starved request of a lower class if it is time to serve one ahead of `class`.
    pub(crate) fn due(&mut self, now: Instant, class: u16, classes: u16) -> Option<SlotIndex> {
        let lower = (class + 1..classes).filter_map(|class| self.by_arrival.first(class));
        let (arrived, slot) = lower.min()?;
        if now.since(Instant::from_nanos(arrived)) < STARVED_AFTER {
            return None;
        }
        self.picks = (self.picks + 1) % PICKS;
        (self.picks == 0).then_some(slot)
    }
}
