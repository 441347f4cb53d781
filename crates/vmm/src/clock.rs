//! The guest's paravirtual clock (kvmclock).
//!
//! The guest reads the time stamp counter and converts it with parameters from a shared page.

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

/// Encodes a `pvclock_vcpu_time_info` for a TSC that runs at `hz` and starts at 0 at power-on.
pub(super) fn system_time(hz: u64) -> [u8; 32] {
    let (factor, shift) = scale(hz);
    let mut page = [0; 32];
    // An even version means that no update is in progress.
    page[..4].copy_from_slice(&2_u32.to_le_bytes());
    page[24..28].copy_from_slice(&factor.to_le_bytes());
    page[28] = shift;
    page[FLAGS_OFFSET as usize] = TSC_STABLE;
    page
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
