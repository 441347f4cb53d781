//! Slows down addresses that send wrong passwords.
//!
//! Guessing is slow, and who shares an address with somebody who guesses only waits a
//! moment: the right password always works.
//!
//! Limits: `OFFENDERS_MAX` addresses; when more try, the one that was quiet longest
//! is forgotten. An IPv6 network of a household (/64) counts as one address.

use crate::evidence::{Deed, EvidenceQueue, Suspect, fingerprint};
use crate::fixed::Table;
use crate::limits::OFFENDERS_MAX;
use crate::metric::Usage;
use crate::time::{Duration, Instant};
use core::net::{IpAddr, Ipv6Addr};

/// Wrong ones that cost no time; forgiven after a minute without another one.
const WRONG_MAX: u32 = 5;
const FORGIVEN_AFTER: Duration = Duration::from_secs(60);
/// From then on one password is looked at in this time, whoever shows it: if the right one
/// did not wait as well, an answer that is late would say that it was wrong.
const PAUSE: Duration = Duration::from_millis(100);

#[derive(Clone, Copy)]
struct Offender {
    address: IpAddr,
    last: Instant,
    wrong: u32,
}

#[derive(Default)]
pub struct Offenders {
    known: Table<Offender, OFFENDERS_MAX>,
    /// For `Around::evidence`.
    pub evidence: EvidenceQueue,
    /// Who showed the right password last, and until when that is no news.
    welcome: Option<(IpAddr, Instant)>,
}

impl Offenders {
    /// When a password from that address is looked at; `None` is now.
    pub fn next_try(&self, address: IpAddr, now: Instant) -> Option<Instant> {
        let address = household(address);
        let mut known = self.known.iter();
        let offender = known.find(|offender| offender.address == address)?;
        let next = offender.last + PAUSE;
        (offender.wrong >= WRONG_MAX && now < next).then_some(next)
    }

    /// Says whether there were too many before.
    pub fn on_wrong(&mut self, address: IpAddr, now: Instant) -> bool {
        let address = household(address);
        let mut known = self.known.iter_mut();
        if let Some(offender) = known.find(|offender| offender.address == address) {
            let wrong = match now < offender.last + FORGIVEN_AFTER {
                true => offender.wrong,
                false => 0,
            };
            offender.last = now;
            offender.wrong = wrong.saturating_add(1);
            return wrong >= WRONG_MAX;
        }
        let offender = Offender {
            address,
            last: now,
            wrong: 1,
        };
        self.known.push_over(offender, |offender| offender.last);
        false
    }

    /// Tells the threat monitor of a wrong password.
    pub fn report_wrong(&mut self, address: IpAddr, now: Instant, shown: &[&[u8]]) {
        let suspect = Suspect::Address(household(address));
        self.evidence
            .push(now, suspect, Deed::WrongSecret(fingerprint(shown)));
    }

    /// Tells the threat monitor of a client that it must not lock out.
    pub fn report_right(&mut self, address: IpAddr, now: Instant) {
        let is_told = |(last, until)| last == address && now < until;
        if !self.welcome.is_some_and(is_told) {
            self.welcome = Some((address, now + FORGIVEN_AFTER));
            let suspect = Suspect::Address(household(address));
            self.evidence.push(now, suspect, Deed::RightSecret);
        }
    }

    pub fn usage(&self) -> Usage {
        self.known.level("OFFENDERS_MAX").ring()
    }
}

pub fn household(address: IpAddr) -> IpAddr {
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
    fn after_five_wrong_passwords_an_address_has_one_try_in_a_while() {
        let (mut offenders, bad) = (Offenders::default(), IpAddr::V4(Ipv4Addr::new(1, 2, 3, 4)));
        for _ in 0..5 {
            assert_eq!(offenders.next_try(bad, at(0)), None);
            assert!(!offenders.on_wrong(bad, at(0)));
        }
        let next = at(0) + PAUSE;
        assert_eq!(offenders.next_try(bad, at(0)), Some(next));
        assert_eq!(offenders.next_try(bad, next), None);
        let other = IpAddr::V4(Ipv4Addr::new(1, 2, 3, 5));
        assert_eq!(offenders.next_try(other, at(0)), None);
        assert!(offenders.on_wrong(bad, next));
        assert!(offenders.next_try(bad, next).is_some());
        assert!(!offenders.on_wrong(bad, at(61)));
        assert_eq!(offenders.next_try(bad, at(61)), None);
    }

    #[test]
    fn one_ipv6_network_is_one_address() {
        let mut offenders = Offenders::default();
        for host in 0..5 {
            let address = Ipv6Addr::new(0x2001, 0xdb8, 0, 1, 0, 0, 0, host);
            offenders.on_wrong(IpAddr::V6(address), at(0));
        }
        let next = IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 1, 9, 9, 9, 9));
        assert!(offenders.next_try(next, at(0)).is_some());
    }

    #[test]
    fn more_addresses_than_places_push_out_the_quietest() {
        let mut offenders = Offenders::default();
        let address = |number: u32| IpAddr::V4(Ipv4Addr::from(number));
        for number in 0..=OFFENDERS_MAX as u32 {
            for _ in 0..5 {
                offenders.on_wrong(address(number), at(u64::from(number) / 32));
            }
        }
        assert!(!offenders.on_wrong(address(0), at(2)));
        assert!(offenders.on_wrong(address(OFFENDERS_MAX as u32), at(2)));
        assert_eq!(offenders.known.len(), OFFENDERS_MAX);
    }
}
