//! Tells whether the containers sleep, so that the init can sleep too.
//!
//! A sandbox pays several exits for each timer. Closing a file starts a grace period of RCU, which keeps Linux's tick
//! running for a while. So this check opens no file, and all threads make it at the same times.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use anyhow::Result;
use rayos_init_protocol::REPORT_INTERVAL_SECONDS_MAX;
use rustix::fs::OFlags;
use rustix::time::{ClockId, clock_gettime};

use crate::cgroup::{self, CONTAINERS};

const AWAKE_INTERVAL: Duration = Duration::from_secs(5);
const ASLEEP_INTERVAL: Duration = Duration::from_secs(REPORT_INTERVAL_SECONDS_MAX);
/// Linux brings `memory.stat` up to date every two seconds.
const SETTLING_TIME: Duration = Duration::from_secs(4);

static CHANGE_COUNT: AtomicU64 = AtomicU64::new(0);

/// Tells every `Activity` of a change that takes none of the containers' processor time, such as reclaiming their caches.
pub fn on_change() {
    CHANGE_COUNT.fetch_add(1, Relaxed);
}

/// Watches all containers together, because those of a pod share their ports.
pub struct Activity {
    cpu_stat: File,
    /// The start of `cpu_stat`, which has the processor time, and `CHANGE_COUNT`.
    seen: ([u8; 32], u64),
    changed_at: Instant,
    checked_at: Instant,
    is_asleep: bool,
}

impl Activity {
    pub fn new() -> Result<Self> {
        Ok(Self {
            cpu_stat: cgroup::open(CONTAINERS, "cpu.stat", OFlags::RDONLY)?,
            seen: Default::default(),
            changed_at: Instant::now(),
            checked_at: Instant::now(),
            is_asleep: false,
        })
    }

    /// Returns whether what the caller has read about the containers after its previous check is still true.
    pub fn check_asleep(&mut self) -> bool {
        let now = Instant::now();
        let mut text = [0; _];
        // Reading can fail while memory is short.
        let has_failed = self.cpu_stat.read_at(&mut text, 0).is_err();
        let seen = (text, CHANGE_COUNT.load(Relaxed));
        if has_failed || seen != self.seen {
            self.seen = seen;
            self.changed_at = now;
        }
        self.is_asleep = self.checked_at >= self.changed_at + SETTLING_TIME;
        self.checked_at = now;
        self.is_asleep
    }

    pub fn until_next_check(&self) -> Duration {
        let interval = if self.is_asleep {
            ASLEEP_INTERVAL
        } else {
            AWAKE_INTERVAL
        };
        let uptime = clock_gettime(ClockId::Monotonic);
        let seconds = uptime.tv_sec as u64 % interval.as_secs();
        interval - Duration::new(seconds, uptime.tv_nsec as u32)
    }
}
