//! Batches reads and writes in sector order, and tracks their deadlines.
//!
//! Shared by Deadline and MQ-Deadline, and modelled on the Linux schedulers of those names: reads go first, writes are
//! passed over at most `WRITES_STARVED` times, and a batch starts with an expired request if there is one.

use super::sorted::SortedSlots;
use super::table::WaitingTable;
use super::{SlotIndex, WaitingIo};
use rayos_base::disk::DiskOperation;
use rayos_base::time::{Duration, Instant};

/// Default deadlines, relative to arrival.
pub(super) const READ_EXPIRY: Duration = Duration::from_millis(500);
pub(super) const WRITE_EXPIRY: Duration = Duration::from_secs(5);
/// Requests dispatched in sector order before expiry is checked again.
pub(super) const BATCH_REQUESTS: u32 = 16;
/// Maximum number of read batches dispatched while writes are waiting.
pub(super) const WRITES_STARVED: u32 = 2;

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

    /// The request that expired first, otherwise the next one after the previous batch.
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

/// A request's group and expiry time. Its own deadline applies if that is earlier.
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
