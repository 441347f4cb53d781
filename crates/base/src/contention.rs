//! Lock contention statistics per call site.
//!
//! Limits: `LOCK_SITES_MAX` call sites; waits at further sites are counted together.

use crate::limits::LOCK_SITES_MAX;
use crate::time::{Duration, Instant};
use core::panic::Location;
use core::sync::atomic::{AtomicU64, Ordering::Relaxed};
use spin::Once;

struct Site {
    location: Once<&'static Location<'static>>,
    waits: AtomicU64,
    nanos: AtomicU64,
    longest_nanos: AtomicU64,
}

/// The statistics of each call site. The last entry is shared by all sites that do not fit in the table.
static SITES: [Site; LOCK_SITES_MAX + 1] = [const {
    Site {
        location: Once::new(),
        waits: AtomicU64::new(0),
        nanos: AtomicU64::new(0),
        longest_nanos: AtomicU64::new(0),
    }
}; LOCK_SITES_MAX + 1];

static CLOCK: Once<fn() -> Instant> = Once::new();

/// The waits at one call site since boot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LockWaits {
    /// The call site, or `None` for the entry shared by the sites that did not fit in the table.
    pub location: Option<&'static Location<'static>>,
    pub waits: u64,
    pub waited: Duration,
    pub longest: Duration,
}

/// Enables the timing of waits.
pub fn set_clock(clock: fn() -> Instant) {
    CLOCK.call_once(|| clock);
}

/// Runs `wait` and records its duration.
#[cold]
pub(crate) fn wait<R>(location: &'static Location<'static>, wait: impl FnOnce() -> R) -> R {
    let Some(clock) = CLOCK.get() else {
        return wait();
    };
    let start = clock();
    let result = wait();
    record(location, clock().since(start));
    result
}

fn record(location: &'static Location<'static>, waited: Duration) {
    let is_match = |site: &&Site| *site.location.call_once(|| location) == location;
    let site = SITES[..LOCK_SITES_MAX].iter().find(is_match);
    let site = site.unwrap_or(&SITES[LOCK_SITES_MAX]);
    let nanos = waited.as_nanos();
    site.waits.fetch_add(1, Relaxed);
    site.nanos.fetch_add(nanos, Relaxed);
    site.longest_nanos.fetch_max(nanos, Relaxed);
}

pub fn wait_sites() -> impl Iterator<Item = LockWaits> {
    let used = SITES.iter().filter(|site| site.waits.load(Relaxed) > 0);
    used.map(|site| LockWaits {
        location: site.location.get().copied(),
        waits: site.waits.load(Relaxed),
        waited: Duration::from_nanos(site.nanos.load(Relaxed)),
        longest: Duration::from_nanos(site.longest_nanos.load(Relaxed)),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waits_are_counted_per_call_site() {
        let here = Location::caller();
        let there = there();
        for (location, millis) in [(here, 1), (there, 5), (here, 2)] {
            record(location, Duration::from_millis(millis));
        }
        let at = |location| {
            wait_sites()
                .find(|site| site.location == Some(location))
                .unwrap()
        };
        let here = at(here);
        let there = at(there);
        assert_eq!((here.waits, there.waits), (2, 1));
        assert_eq!(here.waited, Duration::from_millis(3));
        assert_eq!(here.longest, Duration::from_millis(2));
    }

    fn there() -> &'static Location<'static> {
        Location::caller()
    }
}
