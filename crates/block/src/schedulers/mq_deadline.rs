//! MQ-Deadline: Deadline for each priority class.
//!
//! Urgent goes first, then real time, best effort and idle. A request of a lower class that has waited for `AGING` goes
//! before all but fresh real-time ones. Writes use only part of the queue depth, so that a read can be dispatched at
//! once.

use super::batches::{Batches, Direction};
use super::sorted::SortedSlots;
use super::table::WaitingTable;
use super::{DispatchState, IoKind, IoScheduler, SlotIndex, WaitingIo};
use crate::IoPriority;
use crate::queue::WAIT_MAX;
use rayos_base::time::{Duration, Instant};

/// Linux uses 10 seconds (`prio_aging_expire`), but the queue's own bound of 5 seconds, which ignores classes, would
/// then apply first.
const AGING: Duration = Duration::from_secs(2);
const _: () = assert!(AGING.as_nanos() < WAIT_MAX.as_nanos());
/// Up to this age a real-time request goes before aged ones, which are numerous under overload.
const FRESH: Duration = Duration::from_millis(50);
const CLASSES: usize = IoPriority::CLASSES.len();

#[derive(Default)]
pub struct MqDeadline {
    table: WaitingTable,
    classes: [Batches; CLASSES],
    /// One group per class.
    by_arrival: SortedSlots,
}

const fn class_of(waiting: &WaitingIo) -> usize {
    waiting.priority.class_index()
}

/// Writes may use three quarters of the queue depth.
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
        oldest.is_some_and(|(arrived, _)| now.since(Instant::from_nanos(arrived)) < FRESH)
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
    use super::super::tests::{DISK, at, read, sent, write};
    use super::*;
    use rayos_base::disk::DiskOperation;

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
            core::iter::from_fn(|| Some(scheduler.next(at(1), DISK)?.priority.class())).collect();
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
        let class = |picked: Option<WaitingIo>| picked.map(|it| it.priority.class());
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
