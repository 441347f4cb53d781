//! Which subsystems a tick visits: all in a round, else those that have work.
//!
//! Invariant: whatever a tick changes, all subsystems see within `PATIENCE`. So one that rests
//! is late at worst, and misses nothing. Dense ticks visit those that rest in turn, because a
//! round would delay whoever comes next.

use rayos_base::time::{Duration, Instant};

const PATIENCE: Duration = Duration::from_millis(20);
/// Between the turns of two that rest; all must have had theirs within half of `PATIENCE`.
const TURN_EVERY: Duration = Duration::from_micros(100);
/// Bounds the wait where the clock stands still, as in the simulator.
const SHORT_TICKS_MAX: u32 = 512;

/// Sets of subsystems have a bit for each place of the roster.
pub struct Attention {
    all: u64,
    awake: u64,
    /// Somebody has changed them, so they get the whole next tick, too.
    touched: u64,
    /// All were visited since then.
    last_round: Instant,
    short_ticks: u32,
    /// Whose turn is next and when, and when the first one had its own.
    turn: (usize, Instant),
    turns_began: Instant,
    /// This tick is a round, or ends one that was made in turns.
    ends_round: bool,
    /// The earliest deadline of those that rest.
    due: Instant,
}

impl Attention {
    pub fn new(places: usize) -> Self {
        invariant!(places < 64, "the roster has outgrown its sets");
        let all = (1 << places) - 1;
        Self {
            all,
            awake: all,
            touched: 0,
            last_round: Instant::ZERO,
            short_ticks: 0,
            turn: (0, Instant::ZERO),
            turns_began: Instant::ZERO,
            ends_round: true,
            due: Instant::FAR_FUTURE,
        }
    }

    pub fn begin_tick(&mut self, now: Instant) {
        self.touched = 0;
        self.short_ticks += 1;
        if self.is_all_awake()
            || self.short_ticks > SHORT_TICKS_MAX
            || now >= self.due.min(self.last_round + PATIENCE)
        {
            (self.awake, self.due) = (self.all, Instant::FAR_FUTURE);
            (self.last_round, self.short_ticks) = (now, 0);
            (self.turn, self.ends_round) = ((0, now + TURN_EVERY), true);
        } else {
            self.ends_round = now >= self.turn.1 && self.take_turn(now);
        }
    }

    /// Says whether it was the last one.
    fn take_turn(&mut self, now: Instant) -> bool {
        let place = self.turn.0;
        if place == 0 {
            self.turns_began = now;
        }
        self.awake |= 1 << place;
        let is_last = self.all >> place == 1;
        self.turn = (if is_last { 0 } else { place + 1 }, now + TURN_EVERY);
        if is_last {
            (self.last_round, self.short_ticks) = (self.turns_began, 1);
        }
        is_last
    }

    const fn is_all_awake(&self) -> bool {
        self.awake == self.all
    }

    /// Is it time for what else looks only once a round?
    pub const fn ends_round(&self) -> bool {
        self.ends_round || self.is_all_awake()
    }

    pub const fn is_awake(&self, place: usize) -> bool {
        self.awake >> place & 1 == 1
    }

    /// The first one that is awake, from that place on.
    pub fn awake_from(&self, place: usize) -> Option<usize> {
        let rest = self.awake >> place;
        (rest != 0).then(|| place + rest.trailing_zeros() as usize)
    }

    /// The last one that is awake before that place.
    pub fn awake_before(&self, place: usize) -> Option<usize> {
        Some((self.awake & ((1 << place) - 1)).checked_ilog2()? as usize)
    }

    pub const fn touch(&mut self, place: usize) {
        self.awake |= 1 << place;
        self.touched |= 1 << place;
    }

    pub const fn touch_all(&mut self) {
        (self.awake, self.touched) = (self.all, self.all);
    }

    pub const fn is_touched(&self, place: usize) -> bool {
        self.touched >> place & 1 == 1
    }

    pub fn put_to_rest(&mut self, place: usize, deadline: Option<Instant>) {
        self.awake &= !(1 << place);
        self.due = deadline.map_or(self.due, |it| it.min(self.due));
    }

    /// When those that rest need a round.
    pub fn next_deadline(&self) -> Option<Instant> {
        match self.short_ticks {
            0 => Some(self.due).filter(|due| *due != Instant::FAR_FUTURE),
            _ => Some(self.due.min(self.last_round + PATIENCE)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at(millis: u64) -> Instant {
        Instant::from_nanos(millis * 1_000_000)
    }

    /// After a round at 100 ms, in which the middle one of three went to rest.
    fn resting(deadline: Option<Instant>) -> Attention {
        let mut attention = Attention::new(3);
        attention.begin_tick(at(100));
        attention.put_to_rest(1, deadline);
        attention
    }

    #[test]
    fn a_short_tick_leaves_one_out_and_asks_for_a_round() {
        let mut attention = resting(None);
        assert_eq!(attention.next_deadline(), None);
        attention.begin_tick(at(101));
        assert_eq!(attention.awake_from(1), Some(2));
        assert_eq!(attention.awake_before(2), Some(0));
        assert_eq!(attention.next_deadline(), Some(at(120)));
        attention.begin_tick(at(120));
        assert!(attention.is_all_awake() && attention.next_deadline().is_none());
    }

    #[test]
    fn dense_ticks_visit_each_in_turn_and_need_no_round() {
        let (mut attention, mut visits) = (resting(None), 0);
        for millis in 101..161 {
            attention.put_to_rest(1, None);
            attention.put_to_rest(2, None);
            attention.begin_tick(at(millis));
            assert!(!attention.is_all_awake());
            visits += u32::from(attention.is_awake(1));
        }
        assert_eq!((visits, attention.next_deadline()), (20, Some(at(178))));
    }

    #[test]
    fn a_deadline_is_kept_while_it_rests() {
        let mut attention = resting(Some(at(102)));
        assert_eq!(attention.next_deadline(), Some(at(102)));
        attention.begin_tick(at(102));
        assert!(attention.is_awake(1));
    }

    #[test]
    fn a_clock_that_stands_still_starves_nobody() {
        let mut attention = resting(None);
        let woken = (1..1000).find(|_| {
            attention.begin_tick(at(100));
            attention.is_awake(1)
        });
        assert_eq!(woken, Some(SHORT_TICKS_MAX + 1));
    }
}
