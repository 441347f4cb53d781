//! Deadline: dispatches in sector order unless a request has expired.
//!
//! A read expires 500 ms after its arrival and a write after 5 s, or at its own deadline if that is earlier. Batches of
//! sixteen go in sector order; between batches, expired requests go first. Reads pass writes at most twice.

use super::batches::Batches;
use super::table::WaitingTable;
use super::{DispatchState, IoScheduler, SlotIndex, WaitingIo};
use rayos_base::time::Instant;

#[derive(Default)]
pub struct Deadline {
    table: WaitingTable,
    batches: Batches,
}

impl IoScheduler for Deadline {
    fn add(&mut self, _: Instant, waiting: WaitingIo) {
        self.table.add(waiting);
        self.batches.add(&waiting);
    }

    fn next(&mut self, now: Instant, _: DispatchState) -> Option<WaitingIo> {
        let slot = self.batches.pick(now, true, &self.table)?;
        self.take(now, slot)
    }

    fn take(&mut self, _: Instant, slot: SlotIndex) -> Option<WaitingIo> {
        let (waiting, _) = self.table.remove(slot)?;
        self.batches.remove(&waiting);
        Some(waiting)
    }

    fn table(&self) -> &WaitingTable {
        &self.table
    }
}

#[cfg(test)]
mod tests {
    use super::super::batches::{BATCH_REQUESTS, READ_EXPIRY, WRITES_STARVED};
    use super::super::tests::{DISK, at, order, read, write};
    use super::*;
    use rayos_base::disk::DiskOperation;
    use rayos_base::prng::Prng;
    use rayos_base::time::Duration;

    #[test]
    fn an_expired_request_goes_before_a_near_one() {
        let mut scheduler = Deadline::default();
        scheduler.add(at(0), read(0, 900_000));
        for slot in 1..100 {
            scheduler.add(at(1), read(slot, u64::from(slot) * 10));
        }
        let late = at(0) + READ_EXPIRY;
        let picked = scheduler.next(late, DISK).expect("some wait");
        assert_eq!(picked.sector, 900_000);
    }

    #[test]
    fn an_own_deadline_counts_when_it_is_earlier() {
        let mut scheduler = Deadline::default();
        let urgent = WaitingIo {
            deadline: Some(at(20)),
            ..read(0, 900_000)
        };
        scheduler.add(at(0), urgent);
        scheduler.add(at(0), read(1, 10));
        scheduler.add(at(0), read(2, 20));
        assert_eq!(scheduler.next(at(19), DISK).map(|it| it.sector), Some(10));
        // The expired request does not interrupt the batch, but goes first after it.
        for slot in 10..40 {
            scheduler.add(at(19), read(slot, u64::from(slot) * 10));
        }
        let picks = order(&mut scheduler, DISK);
        let position = picks.iter().position(|sector| *sector == 900_000);
        assert_eq!(position, Some(BATCH_REQUESTS as usize - 1));
    }

    #[test]
    fn reads_pass_writes_for_a_bounded_number_of_batches() {
        let mut scheduler = Deadline::default();
        for slot in 0..100 {
            scheduler.add(at(0), read(slot, u64::from(slot)));
            scheduler.add(at(0), write(100 + slot, u64::from(slot)));
        }
        let picks = (0..60).map(|_| scheduler.next(at(1), DISK).expect("some wait"));
        let is_write: Vec<_> = picks
            .map(|picked| picked.operation == DiskOperation::Write)
            .collect();
        let reads = (BATCH_REQUESTS * WRITES_STARVED) as usize;
        let writes = is_write.iter().position(|is_write| *is_write);
        assert_eq!(writes, Some(reads));
        let batch = &is_write[reads..reads + BATCH_REQUESTS as usize];
        assert!(batch.iter().all(|is_write| *is_write));
        assert!(!is_write[reads + BATCH_REQUESTS as usize]);
    }

    /// One request arrives and leaves per millisecond, so an expired request waits for at most one batch of each kind
    /// and the requests that expired before it.
    #[test]
    fn no_request_waits_long_past_its_expiry() {
        let mut prng = Prng::new(5);
        let mut scheduler = Deadline::default();
        let mut free: Vec<u16> = (0..200).collect();
        for millis in 0..60_000 {
            if let Some(slot) = free.pop() {
                let sector = prng.below(DISK.sectors);
                let request = match prng.one_in(2) {
                    true => read(slot, sector),
                    false => write(slot, sector),
                };
                let arrived = at(millis);
                scheduler.add(arrived, WaitingIo { arrived, ..request });
            }
            if millis >= 150 {
                let picked = scheduler.next(at(millis), DISK).expect("some wait");
                free.push(picked.slot.0);
                let max = match picked.operation {
                    DiskOperation::Read => Duration::from_millis(700),
                    _ => Duration::from_millis(5_200),
                };
                assert!(at(millis).since(picked.arrived) < max);
            }
        }
    }
}
