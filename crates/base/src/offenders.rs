//! Slows down addresses that send wrong passwords.
//!
//! Throttling makes guessing slow. The right password always works, so a client that shares an attacker's address is
//! only delayed briefly.
//!
//! Limits: `OFFENDERS_MAX` addresses; beyond that, the least recently seen is evicted. An IPv6 /64 network counts as
//! one address.

use crate::evidence::{EvidenceQueue, Suspect, SuspectAction, fingerprint};
use crate::fixed::Table;
use crate::limits::OFFENDERS_MAX;
use crate::metric::Usage;
use crate::time::{Duration, Instant};
use core::net::{IpAddr, Ipv6Addr};

/// The number of failures allowed before throttling. The count is reset after a minute with no failures.
const FAILURES_MAX: u32 = 5;
const RESET_AFTER: Duration = Duration::from_secs(60);
/// Interval between password checks for a throttled address. The right password waits too; otherwise the delay would
/// reveal that a password is wrong.
const THROTTLE_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Clone, Copy)]
struct Offender {
    address: IpAddr,
    last: Instant,
    failures: u32,
}

#[derive(Default)]
pub struct LoginThrottle {
    known: Table<Offender, OFFENDERS_MAX>,
    /// Evidence for the threat monitor.
    pub evidence: EvidenceQueue,
    /// The address whose login was reported most recently. Further logins from it are not reported until the given
    /// time.
    last_success: Option<(IpAddr, Instant)>,
}

impl LoginThrottle {
    /// Returns the earliest time at which a password from `address` may be checked, or `None` if there is no need to
    /// wait.
    pub fn next_attempt_at(&self, address: IpAddr, now: Instant) -> Option<Instant> {
        let address = client_prefix(address);
        let mut known = self.known.iter();
        let offender = known.find(|offender| offender.address == address)?;
        let next = offender.last + THROTTLE_INTERVAL;
        (offender.failures >= FAILURES_MAX && now < next).then_some(next)
    }

    /// Records a wrong password; returns whether the address was already throttled.
    pub fn on_failure(&mut self, address: IpAddr, now: Instant) -> bool {
        let address = client_prefix(address);
        let mut known = self.known.iter_mut();
        if let Some(offender) = known.find(|offender| offender.address == address) {
            let failures = if now < offender.last + RESET_AFTER {
                offender.failures
            } else {
                0
            };
            offender.last = now;
            offender.failures = failures.saturating_add(1);
            return failures >= FAILURES_MAX;
        }
        let offender = Offender {
            address,
            last: now,
            failures: 1,
        };
        self.known.push_evicting(offender, |offender| offender.last);
        false
    }

    /// Reports a wrong password to the threat monitor.
    pub fn report_failure(&mut self, address: IpAddr, now: Instant, credentials: &[&[u8]]) {
        let suspect = Suspect::Address(client_prefix(address));
        self.evidence.push(
            now,
            suspect,
            SuspectAction::WrongSecret(fingerprint(credentials)),
        );
    }

    /// Reports a successful login, so that the threat monitor does not lock the client out.
    pub fn report_success(&mut self, address: IpAddr, now: Instant) {
        let is_reported = |(last, until)| last == address && now < until;
        if !self.last_success.is_some_and(is_reported) {
            self.last_success = Some((address, now + RESET_AFTER));
            let suspect = Suspect::Address(client_prefix(address));
            self.evidence.push(now, suspect, SuspectAction::ValidSecret);
        }
    }

    pub fn usage(&self) -> Usage {
        self.known.occupancy("OFFENDERS_MAX").evicting()
    }
}

pub fn client_prefix(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V4(_) => address,
        IpAddr::V6(v6) => {
            let [a, b, c, d, ..] = v6.segments();
            IpAddr::V6(Ipv6Addr::new(a, b, c, d, 0, 0, 0, 0))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use core::net::Ipv4Addr;

    fn at(seconds: u64) -> Instant {
        Instant::ZERO + Duration::from_secs(seconds)
    }

    #[test]
    fn an_address_is_throttled_after_five_wrong_passwords() {
        let mut offenders = LoginThrottle::default();
        let bad = IpAddr::V4(Ipv4Addr::new(1, 2, 3, 4));
        for _ in 0..5 {
            assert_eq!(offenders.next_attempt_at(bad, at(0)), None);
            assert!(!offenders.on_failure(bad, at(0)));
        }
        let next = at(0) + THROTTLE_INTERVAL;
        assert_eq!(offenders.next_attempt_at(bad, at(0)), Some(next));
        assert_eq!(offenders.next_attempt_at(bad, next), None);
        let other = IpAddr::V4(Ipv4Addr::new(1, 2, 3, 5));
        assert_eq!(offenders.next_attempt_at(other, at(0)), None);
        assert!(offenders.on_failure(bad, next));
        assert!(offenders.next_attempt_at(bad, next).is_some());
        assert!(!offenders.on_failure(bad, at(61)));
        assert_eq!(offenders.next_attempt_at(bad, at(61)), None);
    }

    #[test]
    fn one_ipv6_network_is_one_address() {
        let mut offenders = LoginThrottle::default();
        for host in 0..5 {
            let address = Ipv6Addr::new(0x2001, 0xdb8, 0, 1, 0, 0, 0, host);
            offenders.on_failure(IpAddr::V6(address), at(0));
        }
        let next = IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 1, 9, 9, 9, 9));
        assert!(offenders.next_attempt_at(next, at(0)).is_some());
    }

    #[test]
    fn a_full_table_evicts_the_least_recently_seen_address() {
        let mut offenders = LoginThrottle::default();
        let address = |number: u32| IpAddr::V4(Ipv4Addr::from(number));
        for number in 0..=OFFENDERS_MAX as u32 {
            for _ in 0..5 {
                offenders.on_failure(address(number), at(u64::from(number) / 32));
            }
        }
        assert!(!offenders.on_failure(address(0), at(2)));
        assert!(offenders.on_failure(address(OFFENDERS_MAX as u32), at(2)));
        assert_eq!(offenders.known.len(), OFFENDERS_MAX);
    }
}
