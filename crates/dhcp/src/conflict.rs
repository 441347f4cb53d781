//! Address conflict detection (RFC 5227): probe, announce and defend.

use crate::timing::{self, ANNOUNCE_INTERVAL, ANNOUNCEMENTS, DEFEND_INTERVAL, ProbeSchedule};
use core::net::Ipv4Addr;
use rayos_base::prng::Prng;
use rayos_base::time::Instant;

/// The IP addresses in an ARP packet from another host.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ObservedArp {
    pub sender: Ipv4Addr,
    pub target: Ipv4Addr,
}

/// Checks with three ARP probes whether an address is in use.
#[derive(Clone, Debug)]
pub(crate) struct Probe {
    address: Ipv4Addr,
    schedule: ProbeSchedule,
    sent: u32,
    next_at: Instant,
}

/// The result of polling a probe.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ProbeStep {
    Wait,
    Send,
    /// No host replied.
    NoConflict,
}

impl Probe {
    pub(crate) fn begin(
        address: Ipv4Addr,
        schedule: ProbeSchedule,
        now: Instant,
        prng: &mut Prng,
    ) -> Self {
        let wait =
            timing::random_between(rayos_base::time::Duration::ZERO, schedule.wait_max, prng);
        Self {
            address,
            schedule,
            sent: 0,
            next_at: now + wait,
        }
    }

    pub(crate) const fn address(&self) -> Ipv4Addr {
        self.address
    }

    pub(crate) const fn next_deadline(&self) -> Instant {
        self.next_at
    }

    pub(crate) fn on_timer(&mut self, now: Instant, prng: &mut Prng) -> ProbeStep {
        if now < self.next_at {
            return ProbeStep::Wait;
        }
        if self.sent == self.schedule.probes {
            return ProbeStep::NoConflict;
        }
        self.sent += 1;
        let is_last = self.sent == self.schedule.probes;
        self.next_at = now
            + if is_last {
                self.schedule.announce_wait
            } else {
                timing::random_between(self.schedule.interval_min, self.schedule.interval_max, prng)
            };
        ProbeStep::Send
    }

    /// Whether the packet shows another host using or probing the address.
    pub(crate) fn conflicts_with(&self, arp: ObservedArp) -> bool {
        let is_probing = arp.sender.is_unspecified() && arp.target == self.address;
        arp.sender == self.address || is_probing
    }
}

/// Defends an address that this host has taken: announces it twice, and then watches for conflicts.
#[derive(Clone, Debug)]
pub(crate) struct Defence {
    announcements: u32,
    announce_at: Instant,
    /// When to start defending the address. An earlier conflict means that the probes missed the other host, so the
    /// address is abandoned.
    defend_from: Instant,
    last_conflict: Option<Instant>,
}

/// The response to another host using our address.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ConflictAction {
    Defend,
    Abandon,
}

impl Defence {
    pub(crate) fn begin(now: Instant) -> Self {
        Self {
            announcements: 0,
            announce_at: now,
            defend_from: now + DEFEND_INTERVAL,
            last_conflict: None,
        }
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        (self.announcements < ANNOUNCEMENTS).then_some(self.announce_at)
    }

    /// Returns whether to announce the address now.
    pub(crate) fn on_timer(&mut self, now: Instant) -> bool {
        let is_due = self.next_deadline().is_some_and(|at| at <= now);
        if is_due {
            self.announcements += 1;
            self.announce_at = now + ANNOUNCE_INTERVAL;
        }
        is_due
    }

    /// Handles another host sending from our address.
    pub(crate) fn on_conflict(&mut self, now: Instant) -> ConflictAction {
        let is_repeated = self
            .last_conflict
            .is_some_and(|before| now.since(before) < DEFEND_INTERVAL);
        self.last_conflict = Some(now);
        if now < self.defend_from || is_repeated {
            ConflictAction::Abandon
        } else {
            ConflictAction::Defend
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rayos_base::time::Duration;

    const ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 9);

    fn at(seconds: u64) -> Instant {
        Instant::ZERO + Duration::from_secs(seconds)
    }

    #[test]
    fn three_probes_and_a_silence_come_before_use() {
        let mut prng = Prng::new(3);
        for schedule in [timing::STANDARD_PROBE, timing::LEASE_PROBE] {
            let mut probe = Probe::begin(ADDRESS, schedule, Instant::ZERO, &mut prng);
            let mut sent = std::vec::Vec::new();
            let silent = loop {
                let now = probe.next_deadline();
                match probe.on_timer(now, &mut prng) {
                    ProbeStep::Send => sent.push(now),
                    ProbeStep::NoConflict => break now,
                    ProbeStep::Wait => panic!("asked at its own deadline"),
                }
            };
            assert_eq!(sent.len(), 3);
            assert!(sent[0] <= Instant::ZERO + schedule.wait_max);
            for pair in sent.windows(2) {
                let interval = pair[1] - pair[0];
                assert!(schedule.interval_min <= interval && interval <= schedule.interval_max);
            }
            assert_eq!(silent - sent[2], schedule.announce_wait);
        }
    }

    #[test]
    fn use_or_probing_by_another_host_is_a_conflict() {
        let schedule = timing::LEASE_PROBE;
        let probe = Probe::begin(ADDRESS, schedule, Instant::ZERO, &mut Prng::new(1));
        let other = Ipv4Addr::new(10, 0, 0, 1);
        let seen = |sender, target| probe.conflicts_with(ObservedArp { sender, target });
        assert!(seen(ADDRESS, other) && seen(Ipv4Addr::UNSPECIFIED, ADDRESS));
        assert!(!seen(other, ADDRESS) && !seen(Ipv4Addr::UNSPECIFIED, other));
    }

    #[test]
    fn an_address_is_defended_once_in_ten_seconds() {
        let mut defence = Defence::begin(at(0));
        assert!(defence.on_timer(at(0)) && !defence.on_timer(at(1)));
        assert!(defence.on_timer(at(2)) && !defence.on_timer(at(4)));
        assert_eq!(defence.next_deadline(), None);
        assert_eq!(defence.on_conflict(at(20)), ConflictAction::Defend);
        assert_eq!(defence.on_conflict(at(31)), ConflictAction::Defend);
        assert_eq!(defence.on_conflict(at(40)), ConflictAction::Abandon);
        assert_eq!(
            Defence::begin(at(0)).on_conflict(at(9)),
            ConflictAction::Abandon
        );
    }
}
