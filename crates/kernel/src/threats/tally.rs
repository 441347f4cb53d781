//! Counts violations per suspect; the counts decay over time.
//!
//! Limits: `THREAT_TALLIES_MAX`. A full table evicts the lowest count, so one-off sources do not displace a persistent
//! attacker.

use super::signs::Sign;
use alloc::vec::Vec;
use rayos_base::evidence::Suspect;
use rayos_base::time::{Duration, Instant};

limits! {
    /// Suspects with tracked violations; a second table of this size tracks spoofable packet sources.
    THREAT_TALLIES_MAX = 128;
}

/// Recent attempts kept to detect repeats.
const RECENT_ATTEMPTS: usize = 16;

#[derive(Clone, Copy)]
pub struct Tolerance {
    pub limit: u32,
    /// The count drops by one per interval.
    pub decay_interval: Duration,
}

#[derive(Clone, Copy)]
pub enum ThreatAttempt {
    /// Counts unless it repeats a recent attempt.
    Distinct(u32),
    Times(u16),
}

struct Tally {
    sign: Sign,
    suspect: Suspect,
    count: u32,
    /// When the count next drops.
    decays_at: Instant,
    decay_interval: Duration,
    /// The latest first.
    attempts: [Option<u32>; RECENT_ATTEMPTS],
}

impl Tally {
    fn decay(&mut self, now: Instant) {
        if now >= self.decays_at {
            let period = self.decay_interval.as_nanos();
            let times = now.since(self.decays_at).as_nanos() / period + 1;
            self.count = u64::from(self.count).saturating_sub(times) as u32;
            self.decays_at = self.decays_at + Duration::from_nanos(times * period);
        }
    }

    fn is_new(&mut self, attempt: u32) -> bool {
        let known = self.attempts.iter().position(|it| *it == Some(attempt));
        self.attempts[..=known.unwrap_or(RECENT_ATTEMPTS - 1)].rotate_right(1);
        self.attempts[0] = Some(attempt);
        known.is_none()
    }
}

#[derive(Default)]
pub struct Tallies(Vec<Tally>);

impl Tallies {
    /// Counts an attempt. If the count reaches the limit, returns and resets it.
    pub fn add(
        &mut self,
        now: Instant,
        sign: Sign,
        suspect: &Suspect,
        attempt: ThreatAttempt,
        tolerance: Tolerance,
    ) -> Option<u32> {
        let mut all = self.0.iter();
        let found = all.position(|it| it.sign == sign && it.suspect == *suspect);
        let index = found.unwrap_or_else(|| {
            self.evict_if_full(now);
            self.0.push(Tally {
                sign,
                suspect: suspect.clone(),
                count: 0,
                decays_at: now + tolerance.decay_interval,
                decay_interval: tolerance.decay_interval,
                attempts: [None; RECENT_ATTEMPTS],
            });
            self.0.len() - 1
        });
        let tally = &mut self.0[index];
        tally.decay(now);
        tally.count += match attempt {
            ThreatAttempt::Distinct(attempt) => u32::from(tally.is_new(attempt)),
            ThreatAttempt::Times(times) => u32::from(times),
        };
        (tally.count >= tolerance.limit).then(|| core::mem::take(&mut tally.count))
    }

    fn evict_if_full(&mut self, now: Instant) {
        if self.0.len() == THREAT_TALLIES_MAX {
            self.0.iter_mut().for_each(|it| it.decay(now));
            let all = self.0.iter().enumerate();
            let lowest = all.min_by_key(|(_, it)| (it.count, it.decays_at));
            self.0.swap_remove(lowest.map_or(0, |(index, _)| index));
        }
    }

    pub fn forget(&mut self, suspect: &Suspect) {
        self.0.retain(|it| it.suspect != *suspect);
    }

    pub fn used(&self) -> usize {
        self.0.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use core::net::Ipv4Addr;

    fn try_port(tallies: &mut Tallies, second: u64, host: u32, port: u32) -> Option<u32> {
        let suspect = Suspect::Address(Ipv4Addr::from(host).into());
        let tolerance = Tolerance {
            limit: 4,
            decay_interval: Duration::from_secs(10),
        };
        let now = Instant::ZERO + Duration::from_secs(second);
        tallies.add(
            now,
            Sign::PortScan,
            &suspect,
            ThreatAttempt::Distinct(port),
            tolerance,
        )
    }

    #[test]
    fn repeated_and_rare_attempts_do_not_add_up() {
        let mut tallies = Tallies::default();
        for step in 0..100 {
            assert_eq!(try_port(&mut tallies, step, 1, step as u32 % 3), None);
            assert_eq!(try_port(&mut tallies, step * 10, 2, step as u32), None);
        }
        let counts = [1, 2, 3, 4].map(|port| try_port(&mut tallies, 0, 3, port));
        assert_eq!(counts, [None, None, None, Some(4)]);
    }

    #[test]
    fn many_one_off_sources_do_not_hide_a_persistent_one() {
        let mut tallies = Tallies::default();
        for port in 0..3 {
            try_port(&mut tallies, 0, 1, port);
        }
        for host in 2..10_000 {
            try_port(&mut tallies, 1, host, 23);
        }
        assert_eq!(tallies.used(), THREAT_TALLIES_MAX);
        assert_eq!(try_port(&mut tallies, 2, 1, 3), Some(4));
    }
}
