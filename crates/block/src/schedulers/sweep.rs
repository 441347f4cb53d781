//! SCAN, C-SCAN, LOOK and C-LOOK: the elevator algorithms.
//!
//! The head moves only to serve a request, so a sweep to the edge of the disk costs no extra seek. SCAN and LOOK differ
//! in when a sweep ends. LOOK reverses at the last known request, so a request that later arrives farther ahead waits
//! for the next sweep. SCAN is still heading for the edge, and serves that request.
//!
//! A request waits for at most two sweeps, because each pick is strictly ahead of the previous one.

use super::sorted::SortedSlots;
use super::table::WaitingTable;
use super::{DispatchState, IoScheduler, SlotIndex, WaitingIo};
use rayos_base::time::Instant;

pub struct Elevator {
    turns: Turns,
    /// Whether each sweep restarts at the other edge instead of reversing.
    is_circular: bool,
    table: WaitingTable,
    by_sector: SortedSlots,
    position: Position,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Turns {
    AtEdge,
    AtLast,
}

/// The sweep's direction and position. `Up(n)` continues upwards from sector `n`. `Down(n)` continues downwards from
/// just below sector `n`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Position {
    /// Nothing was picked yet; the sweep starts at the disk head.
    Unknown,
    Up(u64),
    Down(u64),
}

impl Elevator {
    pub(crate) fn scan() -> Self {
        Self::new(Turns::AtEdge, false)
    }

    pub(crate) fn c_scan() -> Self {
        Self::new(Turns::AtEdge, true)
    }

    pub fn new_look() -> Self {
        Self::new(Turns::AtLast, false)
    }

    pub(crate) fn c_look() -> Self {
        Self::new(Turns::AtLast, true)
    }

    fn new(turns: Turns, is_circular: bool) -> Self {
        Self {
            turns,
            is_circular,
            table: WaitingTable::default(),
            by_sector: SortedSlots::default(),
            position: Position::Unknown,
        }
    }

    fn ahead(&self, position: Position) -> Option<SlotIndex> {
        let found = match position {
            Position::Unknown => None,
            Position::Up(sector) => self.by_sector.at_or_above(0, sector),
            Position::Down(sector) => self.by_sector.below(0, sector),
        };
        found.map(|(_, slot)| slot)
    }

    /// Returns the position at which the next sweep starts. A downward sweep covers the sectors below `top`.
    const fn turned(&self, top: u64) -> Position {
        match self.position {
            Position::Up(_) if !self.is_circular => Position::Down(top),
            _ => Position::Up(0),
        }
    }

    /// The position after serving `picked`.
    fn passed(&self, picked: &WaitingIo, disk: DispatchState) -> Position {
        let end = picked.sector.saturating_add(picked.sectors.max(1));
        let (passed, turned, is_at_edge) = match self.position {
            Position::Unknown | Position::Up(_) => {
                (Position::Up(end), self.turned(end), end >= disk.sectors)
            }
            Position::Down(_) => {
                let is_at_edge = picked.sector == 0;
                let turned = Position::Up(picked.sector);
                (Position::Down(picked.sector), turned, is_at_edge)
            }
        };
        let is_over = match self.turns {
            Turns::AtEdge => is_at_edge,
            Turns::AtLast => self.ahead(passed).is_none(),
        };
        if is_over { turned } else { passed }
    }
}

impl IoScheduler for Elevator {
    fn add(&mut self, _: Instant, waiting: WaitingIo) {
        self.table.add(waiting);
        self.by_sector.insert(0, waiting.sector, waiting.slot);
    }

    fn next(&mut self, now: Instant, disk: DispatchState) -> Option<WaitingIo> {
        if self.position == Position::Unknown {
            self.position = Position::Up(disk.head);
        }
        let slot = match self.ahead(self.position) {
            Some(slot) => slot,
            None => {
                // A request may be beyond the disk's reported size.
                self.position = self.turned(u64::MAX);
                self.ahead(self.position)?
            }
        };
        let picked = self.take(now, slot)?;
        self.position = self.passed(&picked, disk);
        Some(picked)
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
    use super::super::tests::{DISK, at, order, read};
    use super::*;
    use rayos_base::prng::Prng;

    const VARIANTS: [fn() -> Elevator; 4] = [
        Elevator::scan,
        Elevator::c_scan,
        Elevator::new_look,
        Elevator::c_look,
    ];

    fn filled(mut scheduler: Elevator, sectors: &[u64]) -> Elevator {
        for (slot, sector) in sectors.iter().enumerate() {
            let sectors = 1;
            let waiting = read(slot as u16, *sector);
            scheduler.add(at(0), WaitingIo { sectors, ..waiting });
        }
        scheduler
    }

    /// The textbook example, with the head in the middle.
    const NOW: DispatchState = DispatchState { head: 53, ..DISK };
    const SECTORS: [u64; 8] = [98, 183, 37, 122, 14, 124, 65, 67];

    #[test]
    fn scan_and_look_sweep_up_and_then_down() {
        for scheduler in [Elevator::scan(), Elevator::new_look()] {
            let found = order(&mut filled(scheduler, &SECTORS), NOW);
            assert_eq!(found, [65, 67, 98, 122, 124, 183, 37, 14]);
        }
    }

    #[test]
    fn circular_ones_begin_again_at_the_other_edge() {
        for scheduler in [Elevator::c_scan(), Elevator::c_look()] {
            let found = order(&mut filled(scheduler, &SECTORS), NOW);
            assert_eq!(found, [65, 67, 98, 122, 124, 183, 14, 37]);
        }
    }

    #[test]
    fn scan_goes_on_to_the_edge_where_look_has_turned() {
        let last_and_later = |scheduler: Elevator, picks: &[u64]| {
            let mut scheduler = filled(scheduler, &[10, 100]);
            assert_eq!(scheduler.next(at(1), NOW).map(|it| it.sector), Some(100));
            scheduler.add(at(1), read(9, 500));
            assert_eq!(order(&mut scheduler, NOW), picks);
        };
        last_and_later(Elevator::scan(), &[500, 10]);
        last_and_later(Elevator::c_scan(), &[500, 10]);
        last_and_later(Elevator::new_look(), &[10, 500]);
        last_and_later(Elevator::c_look(), &[10, 500]);
    }

    #[test]
    fn scan_turns_at_the_edge_itself() {
        let mut scheduler = filled(Elevator::scan(), &[DISK.sectors - 1, 10]);
        let picked = scheduler.next(at(1), NOW).map(|it| it.sector);
        assert_eq!(picked, Some(DISK.sectors - 1));
        scheduler.add(at(1), read(9, 500));
        assert_eq!(order(&mut scheduler, NOW), [500, 10]);
    }

    /// Repeated requests for the same sector do not hold the sweep there.
    #[test]
    fn a_request_at_the_current_position_waits_for_the_next_sweep() {
        for make in VARIANTS {
            for head in [0, 900] {
                // With the higher head position, some variants meet the other requests on the way down.
                let mut scheduler = filled(make(), &[1_000, 500, 10]);
                let disk = DispatchState { head, ..DISK };
                let mut others = 3;
                for slot in 10..30 {
                    let picked = scheduler.next(at(1), disk).expect("some wait");
                    others -= usize::from(picked.slot.0 < 3);
                    scheduler.add(at(1), read(slot, picked.sector));
                }
                assert_eq!(others, 0);
            }
        }
    }

    #[test]
    fn each_sweep_goes_one_way_and_a_request_waits_for_two_at_most() {
        let mut prng = Prng::new(11);
        for make in VARIANTS {
            let mut scheduler = make();
            let mut turns_at_arrival = [0; 200];
            let mut turns = 0;
            let mut before = 0;
            let mut position = Position::Unknown;

            for step in 0..5_000 {
                if let Some(free) =
                    (0..200).find(|slot| scheduler.table.get(SlotIndex(*slot)).is_none())
                {
                    scheduler.add(at(step), read(free, prng.below(DISK.sectors)));
                    turns_at_arrival[usize::from(free)] = turns;
                }
                if step < 150 {
                    continue;
                }

                let picked = scheduler.next(at(step), DISK).expect("some wait");
                let was_up = !matches!(position, Position::Down(_));
                let is_up = !matches!(scheduler.position, Position::Down(_));
                let continues = if was_up {
                    picked.sector >= before
                } else {
                    picked.sector <= before
                };
                turns += u32::from(!continues || was_up != is_up);
                before = picked.sector;
                position = scheduler.position;

                let waited = turns - turns_at_arrival[usize::from(picked.slot.0)];
                assert!(waited <= 3, "{waited} turns");
            }
        }
    }
}
