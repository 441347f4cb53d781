//! First come, first served.

use super::sorted::SortedSlots;
use super::table::WaitingTable;
use super::{DispatchState, IoScheduler, SlotIndex, WaitingIo};
use rayos_base::time::Instant;

/// The FCFS and NOOP schedulers. Both serve requests in order of arrival, but only NOOP merges adjacent ones.
#[derive(Default)]
pub struct FirstCome {
    merges: bool,
    table: WaitingTable,
    by_arrival: SortedSlots,
}

impl FirstCome {
    pub(crate) fn fcfs() -> Self {
        Self::default()
    }

    pub(crate) fn noop() -> Self {
        Self {
            merges: true,
            ..Self::default()
        }
    }
}

impl IoScheduler for FirstCome {
    fn add(&mut self, _: Instant, waiting: WaitingIo) {
        let arrival = self.table.add(waiting);
        self.by_arrival.insert(0, arrival, waiting.slot);
    }

    fn next(&mut self, now: Instant, _: DispatchState) -> Option<WaitingIo> {
        let (_, slot) = self.by_arrival.first(0)?;
        self.take(now, slot)
    }

    fn take(&mut self, _: Instant, slot: SlotIndex) -> Option<WaitingIo> {
        let (waiting, arrival) = self.table.remove(slot)?;
        self.by_arrival.remove(0, arrival, slot);
        Some(waiting)
    }

    fn merges(&self) -> bool {
        self.merges
    }

    fn table(&self) -> &WaitingTable {
        &self.table
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{DISK, at, read};
    use super::*;

    #[test]
    fn the_order_is_that_of_arrival_wherever_the_sectors_are() {
        for mut scheduler in [FirstCome::fcfs(), FirstCome::noop()] {
            for (slot, sector) in [(7, 900), (2, 10), (5, 500)] {
                scheduler.add(at(0), read(slot, sector));
            }
            let order: Vec<_> =
                core::iter::from_fn(|| Some(scheduler.next(at(1), DISK)?.sector)).collect();
            assert_eq!(order, [900, 10, 500]);
        }
        assert!(!FirstCome::fcfs().merges() && FirstCome::noop().merges());
    }
}
