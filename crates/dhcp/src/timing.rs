//! Retransmission and other timeouts.

use rayos_base::prng::Prng;
use rayos_base::time::Duration;

const RETRANSMIT_MIN: Duration = Duration::from_secs(4);
const RETRANSMIT_MAX: Duration = Duration::from_secs(64);
/// Maximum random deviation of each delay, so that hosts do not retransmit in step.
const RETRANSMIT_JITTER: Duration = Duration::from_secs(1);

/// The maximum number of requests for an offered address before discovery restarts. They take 4 + 8 + 16 + 32 = 60 s.
pub(crate) const REQUESTS_MAX: u32 = 4;
/// The maximum number of requests for the previous address before discovery starts. They take 4 + 8 = 12 s.
pub(crate) const REBOOT_REQUESTS_MAX: u32 = 2;
pub(crate) const INFORMS_MAX: u32 = 4;
/// The client falls back to a link-local address after this many unanswered DISCOVERs (4 + 8 + 16 s).
pub(crate) const FALL_BACK_DISCOVERS: u32 = 3;

/// Minimum interval between requests to extend a lease (RFC 2131 4.4.5).
pub(crate) const RENEW_INTERVAL_MIN: Duration = Duration::from_secs(60);

/// The longest time for which an address stays in use after a NAK. It lets the client decline two offers.
pub(crate) const REFUSED_GRACE: Duration = Duration::from_secs(30);

/// Delay after a DECLINE (RFC 2131 3.1).
pub(crate) const DECLINE_WAIT: Duration = Duration::from_secs(10);
/// The client slows down after this many consecutive NAKs and conflicts (RFC 5227 2.1.1).
pub(crate) const FAILURES_MAX: u32 = 10;
/// Delay between attempts after `FAILURES_MAX` failures.
pub(crate) const FAILURE_WAIT: Duration = Duration::from_secs(60);

/// An address with two conflicts within this time is abandoned (RFC 5227 2.4).
pub(crate) const DEFEND_INTERVAL: Duration = Duration::from_secs(10);
pub(crate) const ANNOUNCEMENTS: u32 = 2;
pub(crate) const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(2);

/// The number and timing of ARP probes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ProbeSchedule {
    pub probes: u32,
    /// Maximum delay before the first probe.
    pub wait_max: Duration,
    pub interval_min: Duration,
    pub interval_max: Duration,
    /// Delay after the last probe.
    pub announce_wait: Duration,
}

/// The probe schedule of RFC 5227 1.1, which takes between four and seven seconds.
pub(crate) const STANDARD_PROBE: ProbeSchedule = ProbeSchedule {
    probes: 3,
    wait_max: Duration::from_secs(1),
    interval_min: Duration::from_secs(1),
    interval_max: Duration::from_secs(2),
    announce_wait: Duration::from_secs(2),
};

/// The probe schedule for a server-assigned address. It sends the same three probes in under a second.
///
/// This is enough because an Ethernet host answers ARP within milliseconds. If a conflict is detected later, while the
/// address is in use, the client declines the address; see `conflict`.
pub(crate) const LEASE_PROBE: ProbeSchedule = ProbeSchedule {
    probes: 3,
    wait_max: Duration::from_millis(50),
    interval_min: Duration::from_millis(150),
    interval_max: Duration::from_millis(250),
    announce_wait: Duration::from_millis(300),
};

/// Returns the retransmission delay: 4, 8, 16, 32, 64, 64... seconds, each with up to one second of jitter.
pub(crate) fn retransmit_after(sent: u32, prng: &mut Prng) -> Duration {
    let delay = RETRANSMIT_MIN.doubled(sent.saturating_sub(1));
    let nanos = delay.min(RETRANSMIT_MAX).as_nanos();
    let jitter = prng.below(2 * RETRANSMIT_JITTER.as_nanos() + 1);
    Duration::from_nanos(nanos - RETRANSMIT_JITTER.as_nanos() + jitter)
}

/// Returns the delay before the next renewal request: half of the remaining time, but at least a minute.
pub(crate) fn renew_after(left: Duration) -> Duration {
    Duration::from_nanos(left.as_nanos() / 2).max(RENEW_INTERVAL_MIN)
}

/// Returns the delay after a NAK. It is zero for the first NAK, and then 1, 2, 4... seconds.
pub(crate) fn nak_backoff(failures: u32) -> Duration {
    match failures {
        0 | 1 => Duration::ZERO,
        FAILURES_MAX.. => FAILURE_WAIT,
        _ => Duration::from_secs(1)
            .doubled(failures - 2)
            .min(FAILURE_WAIT),
    }
}

/// A uniformly random duration in `min..=max`.
pub(crate) fn random_between(min: Duration, max: Duration, prng: &mut Prng) -> Duration {
    let min = min.as_nanos();
    let max = max.as_nanos();
    Duration::from_nanos(min + prng.below(max.saturating_sub(min) + 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waits_double_up_to_64_seconds_and_differ_by_at_most_one() {
        let mut prng = Prng::new(7);
        for (sent, seconds) in [
            (1, 4),
            (2, 8),
            (3, 16),
            (4, 32),
            (5, 64),
            (6, 64),
            (1000, 64),
        ] {
            let mut seen = std::collections::BTreeSet::new();
            for _ in 0..50 {
                let millis = retransmit_after(sent, &mut prng).as_millis();
                assert!((seconds * 1000 - 1000..=seconds * 1000 + 1000).contains(&millis));
                seen.insert(millis);
            }
            assert!(seen.len() > 10, "the waits are not random");
        }
    }

    #[test]
    fn consecutive_naks_back_off() {
        let waits = [1, 2, 3, 8, 9, 10, u32::MAX].map(|failures| nak_backoff(failures).as_millis());
        assert_eq!(waits, [0, 1_000, 2_000, 60_000, 60_000, 60_000, 60_000]);
    }
}
