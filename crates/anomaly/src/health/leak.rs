//! Tells a leak of memory from a start, and finds leaks that take days.
//!
//! Memory grows for harmless reasons: workloads start, and a JVM or a database fills its heap up to a plateau. The
//! model of `watch` sees only two minutes, in which such growth looks like a leak and a leak of days looks like none.

use super::watch::{FIXED_ONE, Trend};
use crate::SAMPLE_PERIOD;
use rayos_base::time::{Duration, Instant};

/// Growth within this time after a start is ignored.
pub(super) const WARM_UP: Duration = Duration::from_secs(60);
/// How long `StartDetector` remembers the highest number of workloads.
const RECORD_LIFETIME: Duration = Duration::from_secs(300);
/// The number of samples in one period of `SlowLeak`: a quarter of an hour.
const PERIOD_SAMPLES: u64 = 180;
const DAY_PERIODS: u64 = 96;
/// The warning of a slow leak begins at this level.
const SLOW_WARN_FROM: i64 = FIXED_ONE * 90 / 100;
/// The warning ends at once if the level falls this far below that of the last period.
const SLOW_RELIEF: i64 = FIXED_ONE / 100;

/// Notices when a node gets more workloads.
///
/// Only a number above the recent ones counts. Otherwise a container that keeps crashing, or a job that runs every
/// minute, would hide every leak of the node.
#[derive(Default)]
pub struct StartDetector {
    record: usize,
    /// When the node last had `record` workloads.
    record_at: Instant,
    started: Option<Instant>,
}

impl StartDetector {
    /// Notes that a workload is taking its memory, although it does not run yet.
    pub const fn on_arrival(&mut self, now: Instant) {
        self.started = Some(now);
    }

    /// Takes the number of running workloads, and returns when it has last grown.
    pub fn update(&mut self, now: Instant, workloads: usize) -> Option<Instant> {
        if workloads > self.record {
            self.started = Some(now);
        }
        if workloads >= self.record || now >= self.record_at + RECORD_LIFETIME {
            self.record = workloads;
            self.record_at = now;
        }
        self.started
    }
}

/// Follows the lowest level of each period over six hours. Garbage and bursts of requests do not raise that level.
#[derive(Default)]
pub(super) struct SlowLeak {
    pub floors: Trend,
    /// The lowest level so far in the current period.
    floor: Option<i64>,
    samples: u64,
    /// The estimated time until the limit is reached, if that is near enough for a warning.
    pub time_left: Option<Duration>,
}

impl SlowLeak {
    pub(super) fn push(&mut self, level: i64) {
        // A program has restarted or has freed its memory, so the earlier growth says nothing about the future.
        if level < self.floors.latest_level() * 2 / 3 {
            *self = Self::default();
        }

        let floor = self.floor.map_or(level, |it| it.min(level));
        self.floor = Some(floor);
        self.samples += 1;
        if self.samples == PERIOD_SAMPLES {
            self.floors.push(floor);
            self.floor = None;
            self.samples = 0;
            self.time_left = self.estimate();
        }
        if level < self.floors.latest_level() - SLOW_RELIEF {
            self.time_left = None;
        }
    }

    fn estimate(&self) -> Option<Duration> {
        let floors = &self.floors;
        let periods = floors.samples_to_limit()?;
        let is_near = if self.time_left.is_some() {
            periods <= 2 * DAY_PERIODS && !floors.has_stalled()
        } else {
            let is_high = floors.latest_level() >= SLOW_WARN_FROM;
            is_high && periods <= DAY_PERIODS && floors.rises_evenly() && !floors.levels_off()
        };
        let period_ns = PERIOD_SAMPLES * SAMPLE_PERIOD.as_nanos();
        is_near.then(|| Duration::from_nanos(periods.max(1) * period_ns))
    }
}
