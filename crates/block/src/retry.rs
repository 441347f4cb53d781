//! When to retry after a disk error: with exponential backoff, up to a limit.

use rayos_base::time::{Duration, Instant};

const DELAY_MIN: Duration = Duration::from_secs(1);
/// The upper bound of the exponential backoff; long enough that retrying a broken disk costs little.
const DELAY_MAX: Duration = Duration::from_secs(64);
/// The backoff resets after this long without an error.
const RESET_AFTER: Duration = Duration::from_secs(120);
/// After this many attempts the disk is not expected to recover by itself.
const TRANSIENT_TRIES: u32 = 7;

#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct DiskBackoff {
    /// The number of consecutive attempts.
    tries: u32,
    /// The time of the next attempt; `None` if none is scheduled.
    due: Option<Instant>,
    last_at: Instant,
}

impl DiskBackoff {
    /// Returns whether a retry is due. The first call after a failure schedules the retry.
    pub fn is_due(&mut self, now: Instant) -> bool {
        if let Some(due) = self.due {
            return now >= due;
        }
        if now >= self.last_at + RESET_AFTER {
            self.tries = 0;
        }
        self.due = Some(now + DELAY_MIN.doubled(self.tries).min(DELAY_MAX));
        false
    }

    /// Records an attempt; returns whether the disk may still recover by itself.
    pub const fn record_attempt(&mut self, now: Instant) -> bool {
        self.due = None;
        self.last_at = now;
        self.tries = self.tries.saturating_add(1);
        self.tries < TRANSIENT_TRIES
    }

    pub const fn next_deadline(&self) -> Option<Instant> {
        self.due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_doubles_and_resets_after_a_healthy_period() {
        let mut retry = DiskBackoff::default();
        let mut now = Instant::from_nanos(1);
        for wait in [1, 2, 4, 8, 16, 32, 64, 64, 64] {
            assert!(!retry.is_due(now));
            let due = retry.next_deadline();
            assert_eq!(due, Some(now + Duration::from_secs(wait)));
            now = now + Duration::from_secs(wait);
            assert!(retry.is_due(now));
            assert_eq!(retry.record_attempt(now), wait < 64);
        }
        now = now + RESET_AFTER;
        assert!(!retry.is_due(now));
        assert_eq!(retry.next_deadline(), Some(now + DELAY_MIN));
    }
}
