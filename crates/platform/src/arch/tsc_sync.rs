//! Detects cores whose time stamp counters disagree, and corrects them.
//!
//! A core that reads less than another core has read before is out of step; no delay can cause that. Each core adds an
//! offset to its counter, and raises the offset whenever it would otherwise go back behind the latest reading.

use core::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering::*};
use rayos_base::limits::CORES_MAX;

pub(super) struct TscSync {
    latest_raw: AtomicU64,
    latest: AtomicU64,
    offsets: [AtomicI64; CORES_MAX],
    has_skew: AtomicBool,
}

impl TscSync {
    pub(super) const fn new() -> Self {
        // The other cores join at the latest reading, so a counter that is far ahead does not make time jump.
        let mut offsets = [const { AtomicI64::new(i64::MIN) }; CORES_MAX];
        offsets[0] = AtomicI64::new(0);
        Self {
            latest_raw: AtomicU64::new(0),
            latest: AtomicU64::new(0),
            offsets,
            has_skew: AtomicBool::new(false),
        }
    }

    /// Reads the `counter` of `core` on the scale of core 0, which must be the first to read.
    pub(super) fn read(&self, core: usize, counter: impl FnOnce() -> u64) -> u64 {
        let latest_raw = self.latest_raw.load(SeqCst);
        let latest = self.latest.load(SeqCst);
        let raw = counter();
        if raw < latest_raw {
            self.has_skew.store(true, SeqCst);
        }
        self.latest_raw.fetch_max(raw, SeqCst);
        let lag = latest.wrapping_sub(raw) as i64;
        let offset = self.offsets[core].fetch_max(lag, Relaxed).max(lag);
        let corrected = raw.wrapping_add_signed(offset);
        self.latest.fetch_max(corrected, SeqCst);
        corrected
    }

    /// What `read` last added to the counter of `core`.
    pub(super) fn offset(&self, core: usize) -> i64 {
        self.offsets[core].load(Relaxed)
    }

    pub(super) fn has_skew(&self) -> bool {
        self.has_skew.load(SeqCst)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: u64 = 1 << 50;

    #[test]
    fn a_core_that_is_ahead_or_behind_is_detected_and_follows_the_first() {
        for skew in [0, 50, -50, 1 << 45, -(1 << 45)] {
            let sync = TscSync::new();
            for (step, core) in (0..).zip([0, 1, 1, 1, 0, 1, 0, 0, 1]) {
                let now = START + 10 * step;
                let read = sync.read(core, || now.wrapping_add_signed(skew * core as i64));
                assert_eq!(read, now - 10 * core as u64, "skew {skew}, step {step}");
            }
            assert_eq!(sync.has_skew(), skew != 0);
        }
    }

    #[test]
    fn a_counter_plus_its_offset_goes_on_where_another_core_stopped() {
        // Firmware for AMD's Cezanne has been seen to leave this difference.
        const WARP: i64 = 6_167_734_903;
        for skew in [WARP, -WARP] {
            let sync = TscSync::new();
            let counter = |core: usize, now: u64| now.wrapping_add_signed(skew * core as i64);
            let mut before = START;
            for (step, core) in (0..).zip([0, 1, 0, 1, 1, 0]) {
                let entry = START + 1_000 * step;
                sync.read(core, || counter(core, entry));
                let in_guest = counter(core, entry + 500).wrapping_add_signed(sync.offset(core));
                assert!((before..=entry + 500).contains(&in_guest), "{skew} {step}");
                before = in_guest;
                sync.read(core, || counter(core, entry + 990));
            }
        }
    }

    #[test]
    fn time_is_monotonic_when_the_counters_drift_apart() {
        let sync = TscSync::new();
        let readings = (0..1000).map(|step| {
            let core = step / 7 % 3;
            sync.read(core, || START + step as u64 * [10, 7, 13][core])
        });
        assert!(readings.is_sorted());
    }
}
