//! Decides when to scrub, and when to try a repair of the pool again.

use crate::subsystem::{KernelContext, SavedSettings};
use rayos_base::time::{Duration, Instant};
use rayos_volumes::{PoolRepair, Volumes};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const REPAIR_DELAY_MIN: Duration = Duration::from_secs(10);
/// A repair may read the whole pool, so one that keeps failing must become rare.
const REPAIR_DELAY_MAX: Duration = Duration::from_secs(6 * 3600);
/// The backoff resets after this long without a repair.
const REPAIR_RESET_AFTER: Duration = Duration::from_secs(600);
const POOL_SCRUB_INTERVAL: Duration = Duration::from_secs(30 * 24 * 3600);
/// An overdue scrub leaves the disks to starting workloads and to resyncs for this long.
const SCRUB_DELAY: Duration = Duration::from_secs(600);

pub(super) struct PoolMaintenance {
    pub scrubs: ScrubSchedule,
    backoff: Option<RepairBackoff>,
    check_at: Instant,
}

struct RepairBackoff {
    repair: PoolRepair,
    attempts: u32,
    due: Option<Instant>,
    /// When the repair was last needed, or may have been running.
    active_at: Instant,
}

impl PoolMaintenance {
    pub(super) const fn new() -> Self {
        Self {
            scrubs: ScrubSchedule::new("pool-scrub", POOL_SCRUB_INTERVAL),
            backoff: None,
            check_at: Instant::ZERO,
        }
    }

    pub(super) fn step(&mut self, now: Instant, cx: &mut KernelContext, volumes: &mut Volumes) {
        if !volumes.is_ready() {
            self.scrubs.interrupt();
            self.backoff = None;
        } else if now >= self.check_at {
            self.check_at = now + CHECK_INTERVAL;
            self.retry_repair(now, volumes);
            if self.scrubs.poll(cx, volumes.is_scrubbing()) {
                // It is refused only if a scrub is running already, or the pool is being unmounted.
                let _ = volumes.start_scrub();
            }
        }
    }

    fn retry_repair(&mut self, now: Instant, volumes: &mut Volumes) {
        let Some(repair) = volumes.needed_repair() else {
            if let Some(backoff) = &mut self.backoff
                && volumes.is_verifying()
            {
                backoff.active_at = now;
            }
            self.backoff
                .take_if(|it| now >= it.active_at + REPAIR_RESET_AFTER);
            return;
        };
        self.backoff.take_if(|it| it.repair != repair);
        let backoff = self.backoff.get_or_insert(RepairBackoff {
            repair,
            attempts: 0,
            due: None,
            active_at: now,
        });
        backoff.active_at = now;
        let delay = REPAIR_DELAY_MIN
            .doubled(backoff.attempts)
            .min(REPAIR_DELAY_MAX);
        let due = *backoff.due.get_or_insert(now + delay);
        if now >= due {
            backoff.due = None;
            backoff.attempts += 1;
            volumes.start_repair();
        }
    }

    /// Scrubs need no deadline, because any tick is soon enough.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.backoff.as_ref().map(|_| self.check_at)
    }
}

/// Schedules a periodic scrub by the wall clock, so that reboots do not put it off. Without that clock, uptime counts.
pub(crate) struct ScrubSchedule {
    saved_list: &'static str,
    interval: Duration,
    /// The wall time at which the last scrub ended, or the schedule began.
    last_secs: Option<u64>,
    /// When the last scrub of this boot began or ended, or the data became available.
    since: Option<Instant>,
    is_running: bool,
}

impl ScrubSchedule {
    pub(crate) const fn new(saved_list: &'static str, interval: Duration) -> Self {
        Self {
            saved_list,
            interval,
            last_secs: None,
            since: None,
            is_running: false,
        }
    }

    /// Returns whether the caller must start a scrub now.
    pub(crate) fn poll(&mut self, cx: &mut KernelContext, is_scrubbing: bool) -> bool {
        let now = cx.now();
        let wall_secs = cx.clock.at(now).map(|it| it.as_secs());
        let last_secs = self.last_secs;
        let is_due = self.advance(now, wall_secs, is_scrubbing);
        cx.is_unsaved |= self.last_secs != last_secs;
        is_due
    }

    fn advance(&mut self, now: Instant, wall_secs: Option<u64>, is_scrubbing: bool) -> bool {
        if self.is_running && !is_scrubbing {
            self.is_running = false;
            self.since = Some(now);
            self.last_secs = wall_secs;
        }
        let waited = now.since(*self.since.get_or_insert(now));
        if waited < SCRUB_DELAY {
            return false;
        }
        self.last_secs = self.last_secs.or(wall_secs);
        let is_due = waited >= self.interval || (!self.is_running && self.is_overdue(wall_secs));
        if is_due {
            self.is_running = true;
            self.since = Some(now);
        }
        is_due
    }

    fn is_overdue(&self, wall_secs: Option<u64>) -> bool {
        let (Some(wall_secs), Some(last_secs)) = (wall_secs, self.last_secs) else {
            return false;
        };
        // A clock that was set back must not suspend the schedule.
        Duration::from_secs(wall_secs.abs_diff(last_secs)) >= self.interval
    }

    /// Notes that the data is unavailable. A scrub that was running does not count.
    pub(crate) const fn interrupt(&mut self) {
        self.is_running = false;
        self.since = None;
    }

    pub(crate) fn save(&self, saved: &mut SavedSettings) {
        saved.put_list(self.saved_list, self.last_secs.iter());
    }

    pub(crate) fn restore(&mut self, saved: &SavedSettings) {
        self.last_secs = saved.list::<u64>(self.saved_list).pop();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scrub_is_repeated_until_it_has_ended() {
        const INTERVAL_SECS: u64 = 100_000;
        let mut schedule = ScrubSchedule::new("test", Duration::from_secs(INTERVAL_SECS));
        schedule.last_secs = Some(0);
        let wall_secs = Some(INTERVAL_SECS);
        let mut now = Instant::ZERO;
        for _ in 0..2 {
            schedule.interrupt();
            assert!(!schedule.advance(now, wall_secs, false));
            now = now + SCRUB_DELAY;
            assert!(schedule.advance(now, wall_secs, false));
        }
        for is_scrubbing in [true, false, false] {
            now = now + SCRUB_DELAY;
            assert!(!schedule.advance(now, wall_secs, is_scrubbing));
        }
        assert!(schedule.advance(now + schedule.interval, None, false));
    }
}
