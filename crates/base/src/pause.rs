//! Pause detection: timeouts do not count time in which the loop did not run.
//!
//! A host can stop a virtual machine at any moment while its clock keeps running. A peer or a device that was silent
//! meanwhile has not failed. The clock is never adjusted: each timeout opts in, so leases and everything else stay in
//! real time.
//!
//! Invariant: timeouts still count the first `GAP_MAX` of every gap, so they expire however often the machine is
//! paused.

use crate::time::{Duration, Instant};
use core::cell::Cell;

/// The longest delay of the control loop that does not count as a pause. It is under half a Raft heartbeat interval.
const GAP_MAX: Duration = Duration::from_millis(20);

/// Detects pauses as gaps between consecutive clock readings.
pub struct PauseDetector {
    last: Cell<Instant>,
    /// The deadline for the next clock reading. A reading more than `GAP_MAX` after it indicates a pause.
    due: Cell<Instant>,
    total: Cell<Duration>,
}

/// The total pause time that one user of the detector has already seen.
#[derive(Default)]
pub struct PauseCursor(Duration);

/// A period in which the loop did not run. It does not count towards timeouts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Pause {
    pub length: Duration,
    pub noticed_at: Instant,
}

impl Default for PauseDetector {
    fn default() -> Self {
        Self {
            last: Cell::default(),
            due: Cell::new(Instant::FAR_FUTURE),
            total: Cell::default(),
        }
    }
}

impl PauseDetector {
    /// Announces that the loop is about to sleep. A sleep that ends on time does not count as a pause.
    pub fn on_sleep(&self, until: Option<Instant>) {
        let until = until.unwrap_or(Instant::FAR_FUTURE);
        self.due.set(until.max(self.last.get()));
    }

    /// Returns the sum of the pauses since the last call with this cursor.
    ///
    /// `now` must be the reading that the caller compares its timeouts with, because a pause
    /// can fall between any two readings.
    pub fn pause_since(&self, now: Instant, cursor: &mut PauseCursor) -> Option<Pause> {
        let last = self.last.replace(now);
        if now.since(self.due.replace(now)) > GAP_MAX {
            // The pause may have begun at any point of a sleep, so the whole sleep is included.
            self.total
                .update(|it| it.saturating_add(now.since(last + GAP_MAX)));
        }
        let taken = core::mem::replace(&mut cursor.0, self.total.get());
        let length = Duration::from_nanos(cursor.0.as_nanos() - taken.as_nanos());
        (length > Duration::ZERO).then_some(Pause {
            length,
            noticed_at: now,
        })
    }
}

impl Pause {
    /// Extends a deadline that was set before the pause by the length of the pause.
    pub fn extend_deadline(self, deadline: &mut Instant) {
        *deadline = *deadline + self.length;
    }

    /// Advances the start time of a wait, so that the pause does not count as waiting. The result is capped at the
    /// current time, because the wait may have begun after the pause.
    pub fn exclude_from_wait(self, since: &mut Instant) {
        *since = (*since + self.length).min(self.noticed_at);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at(millis: u64) -> Instant {
        Instant::from_nanos(millis * 1_000_000)
    }

    fn take(detector: &PauseDetector, millis: u64, cursor: &mut PauseCursor) -> Option<u64> {
        let pause = detector.pause_since(at(millis), cursor);
        pause.map(|it| it.length.as_millis())
    }

    #[test]
    fn a_sleep_that_ends_in_time_is_not_a_pause() {
        let detector = PauseDetector::default();
        let cursor = &mut PauseCursor::default();
        assert_eq!(take(&detector, 5_000, cursor), None);
        detector.on_sleep(Some(at(60_000)));
        assert_eq!(take(&detector, 60_020, cursor), None);
        detector.on_sleep(None);
        assert_eq!(take(&detector, 900_000, cursor), None);
        detector.on_sleep(Some(Instant::ZERO));
        assert_eq!(take(&detector, 900_001, cursor), None);
    }

    #[test]
    fn every_cursor_gets_the_pauses_of_sleeps_and_ticks_once() {
        let detector = PauseDetector::default();
        let [early, late] = &mut <[PauseCursor; 2]>::default();
        take(&detector, 1_000, early);
        detector.on_sleep(Some(at(1_200)));
        assert_eq!(take(&detector, 6_000, early), Some(4_980));
        assert_eq!(take(&detector, 7_000, early), Some(980));
        assert_eq!(take(&detector, 7_001, early), None);
        assert_eq!(take(&detector, 7_002, late), Some(5_960));
    }

    #[test]
    fn a_timeout_expires_although_every_wake_up_is_late() {
        let detector = PauseDetector::default();
        let cursor = &mut PauseCursor::default();
        let mut now = at(0);
        let mut deadline = at(100);
        let mut wake_ups = 0;
        detector.pause_since(now, cursor);
        while now < deadline {
            detector.on_sleep(Some(deadline));
            now = deadline + Duration::from_secs(1);
            wake_ups += 1;
            detector
                .pause_since(now, cursor)
                .unwrap()
                .extend_deadline(&mut deadline);
        }
        assert_eq!(wake_ups, 5);
    }
}
