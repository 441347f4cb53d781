//! The shortest seek time first (SSTF) scheduler.
//!
//! It always picks the nearest request, so only the queue's `WAIT_MAX` keeps a distant request from starving.

use super::sorted::SortedSlots;
use super::table::WaitingTable;
use super::{DispatchState, IoScheduler, SlotIndex, WaitingIo};
use rayos_base::time::Instant;

#[derive(Default)]
pub struct ShortestSeekFirst {
    table: WaitingTable,
    by_sector: SortedSlots,
}

impl IoScheduler for ShortestSeekFirst {
    fn add(&mut self, _: Instant, waiting: WaitingIo) {
        self.table.add(waiting);
        self.by_sector.insert(0, waiting.sector, waiting.slot);
    }

    fn next(&mut self, now: Instant, disk: DispatchState) -> Option<WaitingIo> {
        let above = self.by_sector.at_or_above(0, disk.head);
        let below = self.by_sector.below(0, disk.head);
        let distance = |found: &(u64, SlotIndex)| found.0.abs_diff(disk.head);
        // On a tie, prefer the request at the higher sector, because the disk is rotating towards it.
        let (_, slot) = above.into_iter().chain(below).min_by_key(distance)?;
        self.take(now, slot)
    }

    fn take(&mut self, _: Instant, slot: SlotIndex) -> Option<WaitingIo> {
        let (waiting, _) = self.table.remove(slot)?;
        self.by_sector.remove(0, waiting.sector, slot);
        Some(waiting)
    }

    fn table(&self) -> &WaitingTable {
        &self.table
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{DISK, at, read};
    use super::*;
    use rayos_base::prng::Prng;

    #[test]
    fn no_request_that_waits_is_nearer_than_the_one_that_is_picked() {
        let mut prng = Prng::new(3);
        let mut scheduler = ShortestSeekFirst::default();
        let mut waiting = Vec::new();
        for slot in 0..200 {
            let sector = prng.below(DISK.sectors);
            waiting.push(sector);
            scheduler.add(at(0), read(slot, sector));
        }
        let mut head = DISK.sectors / 2;
        while let Some(picked) = scheduler.next(at(1), DispatchState { head, ..DISK }) {
            let nearest = waiting.iter().map(|sector| sector.abs_diff(head)).min();
            assert_eq!(Some(picked.sector.abs_diff(head)), nearest);
            waiting.retain(|sector| *sector != picked.sector);
            head = picked.sector + picked.sectors;
        }
        assert!(waiting.is_empty());
    }
}
