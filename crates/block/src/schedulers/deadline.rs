//! Deadline and MQ-Deadline: sector order, unless a request has expired.
//!
//! A read expires 500 ms after its arrival and a write after 5 s, unless the request has an earlier deadline. Requests
//! are dispatched in sector order, in batches of sixteen. Between batches, expired requests go first. Reads overtake
//! waiting writes at most twice.
//!
//! Both schedulers batch requests as Linux does: reads go first, writes are passed over at most `WRITES_STARVED` times,
//! and a batch starts with an expired request if there is one.
//!
//! MQ-Deadline serves the classes in order: urgent, real time, best effort, idle. A lower-class request that has waited
//! for `AGING` goes first, unless the oldest real-time request has waited less than `REAL_TIME_GRACE`. Writes use only part of
//! the queue depth, so that a read can be dispatched at once.

use super::sorted::SortedSlots;
use super::table::WaitingTable;
use super::{DispatchState, IoKind, IoScheduler, SlotIndex, WaitingIo};
use crate::IoPriority;
use crate::queue::WAIT_MAX;
use rayos_base::disk::DiskOperation;
use rayos_base::time::{Duration, Instant};

/// Default deadlines, relative to arrival.
pub(super) const READ_EXPIRY: Duration = Duration::from_millis(500);
pub(super) const WRITE_EXPIRY: Duration = Duration::from_secs(5);
/// The number of requests dispatched in sector order before deadlines are checked again.
pub(super) const BATCH_REQUESTS: u32 = 16;
/// Maximum number of read batches dispatched while writes are waiting.
pub(super) const WRITES_STARVED: u32 = 2;

/// How long a request waits before it overtakes higher classes. Linux uses 10 s (`prio_aging_expire`), but the value
/// here must be below the queue's own limit, `WAIT_MAX`.
const AGING: Duration = Duration::from_secs(2);
const _: () = assert!(AGING.as_nanos() < WAIT_MAX.as_nanos());
/// A real-time request that has waited less than this is not overtaken because of `AGING`. This keeps real-time latency
/// low under overload.
const REAL_TIME_GRACE: Duration = Duration::from_millis(50);
const CLASSES: usize = IoPriority::CLASSES.len();

#[derive(Default)]
pub struct DeadlineScheduler {
    table: WaitingTable,
    batches: Batches,
}

impl IoScheduler for DeadlineScheduler {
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

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Direction {
    Read,
    Write,
}

impl Direction {
    /// Any operation that changes the disk counts as a write.
    pub(crate) const fn of(operation: DiskOperation) -> Self {
        match operation {
            DiskOperation::Read => Self::Read,
            _ => Self::Write,
        }
    }
}

#[derive(Default)]
pub(super) struct Batches {
    by_sector: SortedSlots,
    by_expiry: SortedSlots,
    /// The direction of the current batch and the number of requests dispatched in it.
    batch: Option<(Direction, u32)>,
    /// The sectors at which the read and write scans continue.
    positions: [u64; 2],
    starved: u32,
}

impl Batches {
    pub(crate) fn add(&mut self, waiting: &WaitingIo) {
        let (group, expiry) = keys(waiting);
        self.by_sector.insert(group, waiting.sector, waiting.slot);
        self.by_expiry
            .insert(group, expiry.as_nanos(), waiting.slot);
    }

    pub(crate) fn remove(&mut self, waiting: &WaitingIo) {
        let (group, expiry) = keys(waiting);
        self.by_sector.remove(group, waiting.sector, waiting.slot);
        self.by_expiry
            .remove(group, expiry.as_nanos(), waiting.slot);
    }

    pub(crate) fn has(&self, direction: Direction) -> bool {
        self.by_sector.has(direction as u16)
    }

    /// Picks the next slot, which the caller removes. Skips writes unless `may_write`.
    pub(crate) fn pick(
        &mut self,
        now: Instant,
        may_write: bool,
        table: &WaitingTable,
    ) -> Option<SlotIndex> {
        let may = |direction| direction == Direction::Read || may_write;
        if let Some((direction, dispatched)) = self.batch
            && dispatched < BATCH_REQUESTS
            && may(direction)
            && let Some((sector, slot)) = self.ahead(direction)
        {
            return Some(self.dispatch(direction, sector, slot, dispatched + 1));
        }
        let has = [Direction::Read, Direction::Write].map(|it| may(it) && self.has(it));
        let direction = match has {
            [false, false] => return None,
            [true, false] => Direction::Read,
            [false, true] => Direction::Write,
            [true, true] if self.starved < WRITES_STARVED => Direction::Read,
            [true, true] => Direction::Write,
        };
        self.starved = match (direction, self.has(Direction::Write)) {
            (Direction::Read, true) => self.starved.saturating_add(1),
            _ => 0,
        };
        let (sector, slot) = self.first_of_batch(now, direction, table)?;
        Some(self.dispatch(direction, sector, slot, 1))
    }

    fn ahead(&self, direction: Direction) -> Option<(u64, SlotIndex)> {
        let group = direction as u16;
        self.by_sector
            .at_or_above(group, self.positions[direction as usize])
    }

    /// Picks the first request of a batch. This is the request that expired first. If none has expired, the scan
    /// continues where the previous batch ended.
    fn first_of_batch(
        &self,
        now: Instant,
        direction: Direction,
        table: &WaitingTable,
    ) -> Option<(u64, SlotIndex)> {
        let (expiry, slot) = self.by_expiry.first(direction as u16)?;
        if expiry <= now.as_nanos() {
            let sector = table.get(slot)?.sector;
            return Some((sector, slot));
        }
        self.ahead(direction)
            .or_else(|| self.by_sector.first(direction as u16))
    }

    fn dispatch(
        &mut self,
        direction: Direction,
        sector: u64,
        slot: SlotIndex,
        dispatched: u32,
    ) -> SlotIndex {
        self.batch = Some((direction, dispatched));
        self.positions[direction as usize] = sector;
        slot
    }
}

/// Returns a request's group and expiry time. The request's own deadline is used if it precedes the default.
fn keys(waiting: &WaitingIo) -> (u16, Instant) {
    let direction = Direction::of(waiting.operation);
    let after = match direction {
        Direction::Read => READ_EXPIRY,
        Direction::Write => WRITE_EXPIRY,
    };
    let default_expiry = waiting.arrived + after;
    let expiry = waiting
        .deadline
        .map_or(default_expiry, |deadline| deadline.min(default_expiry));
    (direction as u16, expiry)
}

#[derive(Default)]
pub struct MqDeadline {
    table: WaitingTable,
    classes: [Batches; CLASSES],
    /// The waiting requests in order of arrival, with one group per priority class.
    by_arrival: SortedSlots,
}

const fn class_of(waiting: &WaitingIo) -> usize {
    waiting.priority.class_index()
}

/// Whether another write may be dispatched. Writes may use three quarters of the queue depth.
fn may_write(disk: DispatchState) -> bool {
    let writes = disk.in_flight_by_kind[IoKind::Write as usize]
        + disk.in_flight_by_kind[IoKind::Other as usize];
    writes < (disk.depth * 3 / 4).max(1)
}

impl MqDeadline {
    /// The oldest request of a lower class, if it has waited too long.
    fn aged(&self, now: Instant, may_write: bool) -> Option<SlotIndex> {
        let oldest = (1..CLASSES as u16).filter_map(|class| self.by_arrival.first(class));
        let (arrived, slot) = oldest.min()?;
        let waiting = self.table.get(slot)?;
        let may_go = may_write || Direction::of(waiting.operation) == Direction::Read;
        let is_aged = now.since(Instant::from_nanos(arrived)) >= AGING;
        (may_go && is_aged && !self.is_real_time_fresh(now)).then_some(slot)
    }

    fn is_real_time_fresh(&self, now: Instant) -> bool {
        let oldest = self
            .by_arrival
            .first(IoPriority::REAL_TIME.class_index() as u16);
        oldest.is_some_and(|(arrived, _)| now.since(Instant::from_nanos(arrived)) < REAL_TIME_GRACE)
    }
}

impl IoScheduler for MqDeadline {
    fn add(&mut self, _: Instant, waiting: WaitingIo) {
        self.table.add(waiting);
        let class = class_of(&waiting);
        self.classes[class].add(&waiting);
        let arrived = waiting.arrived.as_nanos();
        self.by_arrival.insert(class as u16, arrived, waiting.slot);
    }

    fn next(&mut self, now: Instant, disk: DispatchState) -> Option<WaitingIo> {
        let may_write = may_write(disk);
        let slot = match self.aged(now, may_write) {
            Some(slot) => slot,
            None => {
                let table = &self.table;
                let pick = |class: &mut Batches| class.pick(now, may_write, table);
                self.classes.iter_mut().find_map(pick)?
            }
        };
        self.take(now, slot)
    }

    fn take(&mut self, _: Instant, slot: SlotIndex) -> Option<WaitingIo> {
        let (waiting, _) = self.table.remove(slot)?;
        let class = class_of(&waiting);
        self.classes[class].remove(&waiting);
        let arrived = waiting.arrived.as_nanos();
        self.by_arrival.remove(class as u16, arrived, slot);
        Some(waiting)
    }

    fn table(&self) -> &WaitingTable {
        &self.table
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{DISK, at, order, read, sent, write};
    use super::*;
    use super::{BATCH_REQUESTS, READ_EXPIRY, WRITES_STARVED};
    use rayos_base::disk::DiskOperation;
    use rayos_base::prng::Prng;
    use rayos_base::time::Duration;

    #[test]
    fn an_expired_request_goes_before_a_near_one() {
        let mut scheduler = DeadlineScheduler::default();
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
        let mut scheduler = DeadlineScheduler::default();
        let urgent = WaitingIo {
            deadline: Some(at(20)),
            ..read(0, 900_000)
        };
        scheduler.add(at(0), urgent);
        scheduler.add(at(0), read(1, 10));
        scheduler.add(at(0), read(2, 20));
        assert_eq!(scheduler.next(at(19), DISK).map(|it| it.sector), Some(10));
        // The expired request does not interrupt the current batch, but starts the next one.
        for slot in 10..40 {
            scheduler.add(at(19), read(slot, u64::from(slot) * 10));
        }
        let picks = order(&mut scheduler, DISK);
        let position = picks.iter().position(|sector| *sector == 900_000);
        assert_eq!(position, Some(BATCH_REQUESTS as usize - 1));
    }

    #[test]
    fn reads_pass_writes_for_a_bounded_number_of_batches() {
        let mut scheduler = DeadlineScheduler::default();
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

    /// One request arrives and one leaves every millisecond. An expired request therefore waits at most for one read
    /// batch, one write batch and any requests that expired earlier.
    #[test]
    fn no_request_waits_long_past_its_expiry() {
        let mut prng = Prng::new(5);
        let mut scheduler = DeadlineScheduler::default();
        let mut free: Vec<u16> = (0..200).collect();
        for millis in 0..60_000 {
            if let Some(slot) = free.pop() {
                let sector = prng.below(DISK.sectors);
                let request = if prng.one_in(2) {
                    read(slot, sector)
                } else {
                    write(slot, sector)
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

    fn of(priority: IoPriority, slot: u16) -> WaitingIo {
        WaitingIo {
            priority,
            ..read(slot, 1_000 - u64::from(slot))
        }
    }

    #[test]
    fn classes_go_in_their_order_whatever_came_first() {
        let mut scheduler = MqDeadline::default();
        let steps = [
            IoPriority::IDLE,
            IoPriority::DEFAULT,
            IoPriority::real_time(7),
            IoPriority::URGENT,
        ];
        for (slot, step) in steps.into_iter().enumerate() {
            // Place more urgent requests farther from the disk head.
            let sector = slot as u64 * 100;
            let request = of(step, slot as u16);
            scheduler.add(at(0), WaitingIo { sector, ..request });
        }
        let picks: Vec<_> =
            core::iter::from_fn(|| Some(scheduler.next(at(1), DISK)?.priority.class_name()))
                .collect();
        let expected = ["urgent", "real-time", "best-effort", "idle"];
        assert_eq!(picks, expected);
    }

    #[test]
    fn a_request_aged_two_seconds_goes_before_higher_classes() {
        let mut scheduler = MqDeadline::default();
        scheduler.add(at(0), of(IoPriority::IDLE, 0));
        let arrived = at(1_000);
        for slot in 1..100 {
            let request = of(IoPriority::real_time(0), slot);
            scheduler.add(arrived, WaitingIo { arrived, ..request });
        }
        let class = |picked: Option<WaitingIo>| picked.map(|it| it.priority.class_name());
        assert_eq!(class(scheduler.next(at(1_999), DISK)), Some("real-time"));
        assert_eq!(class(scheduler.next(at(2_000), DISK)), Some("idle"));
        assert_eq!(class(scheduler.next(at(2_000), DISK)), Some("real-time"));
    }

    #[test]
    fn writes_leave_a_part_of_the_depth_to_reads() {
        let mut scheduler = MqDeadline::default();
        let mut disk = DispatchState { depth: 8, ..DISK };
        for slot in 0..20 {
            scheduler.add(at(0), write(slot, u64::from(slot)));
        }
        while let Some(picked) = scheduler.next(at(0), disk) {
            sent(&mut disk, &picked);
        }
        assert_eq!((disk.in_flight, scheduler.next_deadline()), (6, None));
        scheduler.add(at(0), read(30, 5));
        let picked = scheduler.next(at(0), disk).expect("a read goes");
        assert_eq!(picked.operation, DiskOperation::Read);
        disk.in_flight_by_kind[IoKind::Write as usize] -= 1;
        assert!(scheduler.next(at(1), disk).is_some());
    }
}
