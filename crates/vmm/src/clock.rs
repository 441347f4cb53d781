//! The guest's paravirtual clock (kvmclock).
//!
//! The guest reads the time stamp counter and converts it with parameters from a shared page. A guest that moves to a
//! node whose counter has another rate gets new parameters, so that its time goes on at the right speed.

use serde::{Deserialize, Serialize};

/// The MSR in which the guest sets the address where its boot time is to be written.
pub(super) const MSR_WALL_CLOCK: u32 = 0x4b56_4d00;
pub(super) const MSR_SYSTEM_TIME: u32 = 0x4b56_4d01;

const SECOND: u64 = 1_000_000_000;
const TSC_STABLE: u8 = 1;
/// The offset of `flags` in `pvclock_vcpu_time_info`.
pub(super) const FLAGS_OFFSET: u64 = 29;
/// The flags after a pause, with `PVCLOCK_GUEST_STOPPED`. Linux clears that flag, and resets its detectors of soft
/// lockups, RCU stalls and hung tasks.
pub(super) const FLAGS_AFTER_PAUSE: u8 = TSC_STABLE | 2;

/// Returns `(factor, shift)` for a counter running at `hz`: nanoseconds = `(ticks << shift) * factor / 2^32`.
fn scale(hz: u64) -> (u32, u8) {
    let mut hz = hz.max(1);
    let mut shift = 0;
    while hz <= SECOND {
        hz *= 2;
        shift += 1;
    }
    (((SECOND << 32) / hz) as u32, shift)
}

/// How the guest converts its TSC to the nanoseconds since power-on.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct GuestClock {
    /// The TSC's rate on this node.
    pub hz: u64,
    /// The TSC when the rate last changed, and the guest's time then.
    tsc: u64,
    nanos: u64,
    /// An even version means that no update is in progress.
    version: u32,
}

impl GuestClock {
    pub(super) const fn new(hz: u64) -> Self {
        Self {
            hz,
            tsc: 0,
            nanos: 0,
            version: 2,
        }
    }

    /// Rounds as the guest does, so that its time does not go backwards at a change of the rate.
    fn nanos_at(self, tsc: u64) -> u64 {
        let (factor, shift) = scale(self.hz);
        let ticks = tsc.wrapping_sub(self.tsc) << shift;
        let elapsed = (u128::from(ticks) * u128::from(factor)) >> 32;
        self.nanos.wrapping_add(elapsed as u64)
    }

    /// Returns the clock for a TSC that goes on from `tsc` at the rate `hz`.
    pub(super) fn with_rate(self, tsc: u64, hz: u64) -> Self {
        Self {
            hz,
            tsc,
            nanos: self.nanos_at(tsc),
            version: self.version.wrapping_add(2),
        }
    }

    /// Encodes a `pvclock_vcpu_time_info`.
    pub(super) fn system_time(self) -> [u8; 32] {
        let (factor, shift) = scale(self.hz);
        let mut page = [0; 32];
        page[..4].copy_from_slice(&self.version.to_le_bytes());
        page[8..16].copy_from_slice(&self.tsc.to_le_bytes());
        page[16..24].copy_from_slice(&self.nanos.to_le_bytes());
        page[24..28].copy_from_slice(&factor.to_le_bytes());
        page[28] = shift;
        page[FLAGS_OFFSET as usize] = TSC_STABLE;
        page
    }

    /// Corrects a timer's `deadline`, which the guest has computed at `tsc` with the rate of its boot.
    pub(super) fn correct_deadline(self, deadline: u64, tsc: u64, boot_hz: u64) -> u64 {
        let Some(ticks) = deadline.checked_sub(tsc) else {
            return deadline;
        };
        let ticks = u128::from(ticks) * u128::from(self.hz) / u128::from(boot_hz.max(1));
        tsc.saturating_add(u64::try_from(ticks).unwrap_or(u64::MAX))
    }
}

/// Encodes a `pvclock_wall_clock` for a guest that was started `nanos` after the Unix epoch.
pub(super) fn wall_time(nanos: u64) -> [u8; 12] {
    let mut bytes = [0; 12];
    bytes[..4].copy_from_slice(&2_u32.to_le_bytes());
    bytes[4..8].copy_from_slice(&((nanos / SECOND) as u32).to_le_bytes());
    bytes[8..].copy_from_slice(&((nanos % SECOND) as u32).to_le_bytes());
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_and_timers_keep_their_speed_when_the_rate_changes() {
        let moved_at = 3 * SECOND;
        let before = GuestClock::new(3 * SECOND);
        let after = before.with_rate(moved_at, 2 * SECOND);
        assert_eq!(after.nanos_at(moved_at), before.nanos_at(moved_at));
        assert!(after.nanos_at(5 * SECOND).abs_diff(2 * SECOND) < 100);

        let corrected = |deadline| after.correct_deadline(deadline, moved_at, 3 * SECOND);
        assert_eq!([0, 6 * SECOND].map(corrected), [0, 5 * SECOND]);
    }

    #[test]
    fn a_second_of_ticks_is_a_second() {
        for hz in [
            1_000_000,
            999_999_999,
            1_000_000_000,
            2_400_000_000,
            5_000_000_001,
        ] {
            let (factor, shift) = scale(hz);
            let nanos = ((u128::from(hz) << shift) * u128::from(factor)) >> 32;
            assert!(SECOND.abs_diff(nanos as u64) < 100, "{hz}: {nanos}");
        }
    }
}
