//! Compares other subsystems' counters with their baselines, once a second.
//!
//! The level is a moving average of about 8 samples, and the baseline is the level's peak. The threshold is twice the
//! baseline plus a floor. A running sum adds any excess over the threshold and subtracts any shortfall (Page's CUSUM).
//!
//! Invariant: after the learning period, the baseline rises slowly and only while there is no excess, so an attacker
//! cannot raise it quickly.

use super::ThreatMonitor;
use super::signs::{DetectionMethod, HOARDING_CONNECTIONS_MIN, Sign, ThreatAttempt};
use crate::net::network::Network;
use crate::security::Security;
use crate::subsystem::KernelContext;
use crate::workloads::containers::Containers;
use crate::workloads::vm::Guests;
use alloc::vec::Vec;
use rayos_base::digest::Digest;
use rayos_base::evidence::Suspect;
use rayos_base::time::{Duration, Instant};

pub(super) const PERIOD: Duration = Duration::from_secs(1);

/// The number of fractional bits in the fixed-point levels.
const FRACTION_BITS: u32 = 16;
const AVERAGED: u64 = 8;
/// The divisors that limit how fast the baseline changes. It takes at least 12 minutes to double, and about a week to
/// halve.
const RISE_OVER: u64 = 1 << 10;
const FALL_OVER: u64 = 1 << 20;

/// Tracks one sign's baseline for the node or for a workload. A workload has up to three watches.
pub(super) struct ThreatWatch {
    pub sign: Sign,
    pub suspect: Suspect,
    pub baseline: Baseline,
    /// The digest of the workload's program. A different program under the same name gets a new baseline.
    program: Digest,
    /// The counter at the last sample.
    total: u64,
}

/// One sampling pass over all counters. Their order is stable, so each counter's watch usually follows the previous
/// counter's watch.
struct Round<'a> {
    watches: &'a mut Vec<ThreatWatch>,
    done: usize,
    span: Duration,
    found: Vec<(Sign, Suspect, u64)>,
}

impl Round<'_> {
    fn next(&mut self, sign: Sign, suspect: &Suspect, program: &Digest) -> &mut ThreatWatch {
        let matches =
            |it: &ThreatWatch| it.sign == sign && it.suspect == *suspect && it.program == *program;
        let found = self.watches[self.done..].iter().position(matches);
        let index = found.map(|it| self.done + it).unwrap_or_else(|| {
            self.watches.push(ThreatWatch {
                sign,
                suspect: suspect.clone(),
                baseline: Baseline::default(),
                program: *program,
                total: 0,
            });
            self.watches.len() - 1
        });
        self.watches.swap(self.done, index);
        self.done += 1;
        &mut self.watches[self.done - 1]
    }

    /// Samples a counter and converts its increase to a rate per second.
    fn rate(&mut self, sign: Sign, suspect: &Suspect, program: &Digest, total: u64) -> u64 {
        let millis = self.span.as_millis().max(1);
        let before = core::mem::replace(&mut self.next(sign, suspect, program).total, total);
        // A counter that has decreased was reset.
        let grown = total.checked_sub(before).unwrap_or(total);
        grown.saturating_mul(1000).saturating_add(millis / 2) / millis
    }

    /// Feeds a sample to the watch that was visited last.
    fn evaluate(&mut self, amount: u64, blamed: &Suspect) {
        let watch = &mut self.watches[self.done - 1];
        let is_found = match watch.sign.detection_method() {
            // Check the sample too, because the average stays high for a while after a burst.
            DetectionMethod::Baseline(it) => {
                watch.baseline.add_sample(amount, self.span, it) && amount > it.floor
            }
            DetectionMethod::Tally(_) => amount > 0,
        };
        if is_found {
            self.found.push((watch.sign, blamed.clone(), amount));
        }
    }

    /// Samples a workload. Time in which it is not running does not affect its baselines.
    fn workload(
        &mut self,
        suspect: &Suspect,
        program: &Digest,
        is_running: bool,
        totals: &[(Sign, u64)],
    ) {
        for &(sign, total) in totals {
            let rate = self.rate(sign, suspect, program, total);
            if is_running || rate > 0 {
                self.evaluate(rate, suspect);
            }
        }
    }

    fn network(&mut self, network: &Network, handshakes: &mut (u64, u64)) {
        let (node, program) = (&Suspect::Node, &Digest::default());
        let (begun, completed) = network.tcp().handshake_counts();
        let unfinished = (begun - handshakes.0).saturating_sub(completed - handshakes.1);
        *handshakes = (begun, completed);
        self.next(Sign::SynFlood, node, program);
        self.evaluate(unfinished * 1000 / self.span.as_millis().max(1), node);
        let denied = self.rate(
            Sign::PacketFlood,
            node,
            program,
            network.firewall().counts().denied,
        );
        self.evaluate(denied, node);
        self.next(Sign::Hoarding, node, program);
        match network
            .tcp()
            .busiest_client(HOARDING_CONNECTIONS_MIN as usize)
        {
            Some((client, held)) => self.evaluate(held as u64, &Suspect::Address(client)),
            None => self.evaluate(0, node),
        }
    }
}

impl ThreatMonitor {
    #[cold]
    pub(super) fn sample(&mut self, cx: &mut KernelContext, now: Instant) {
        let mut round = Round {
            watches: &mut self.watches,
            done: 0,
            span: now.since(core::mem::replace(&mut self.sampled_at, now)),
            found: Vec::new(),
        };
        round.network(cx.get(), &mut self.handshakes);
        for it in cx.get::<Containers>().table.behaviours() {
            let totals = [
                (Sign::Computing, it.cpu_time.as_millis() / 10),
                (Sign::Upload, it.uploaded_bytes >> 10),
                (Sign::ClockReads, it.clock_reads),
            ];
            let suspect = Suspect::Container(it.name.clone());
            round.workload(&suspect, it.program, it.is_running, &totals);
        }
        for it in cx.get::<Guests>().behaviour() {
            let totals = [
                (Sign::Exits, it.exits),
                (Sign::DeviceErrors, it.protocol_errors),
            ];
            let suspect = Suspect::Machine(it.name.clone());
            round.workload(&suspect, it.program, it.is_running, &totals);
        }
        let Round {
            done, mut found, ..
        } = round;
        self.watches.truncate(done);
        let is_broken = cx.get::<Security>().audit.verification().is_broken();
        if !core::mem::replace(&mut self.is_audit_broken, is_broken) && is_broken {
            found.push((Sign::AuditBroken, Suspect::Node, 1));
        }
        for (sign, suspect, amount) in found {
            let times = ThreatAttempt::Times(amount.try_into().unwrap_or(u16::MAX));
            match sign.detection_method() {
                DetectionMethod::Tally(_) => self.count(cx, now, sign, suspect, times),
                DetectionMethod::Baseline(_) => self.on_finding(cx, now, sign, suspect, amount),
            }
        }
    }
}

#[derive(Clone, Copy)]
pub struct BaselineThresholds {
    /// The level at or below which nothing counts as excess.
    pub floor: u64,
    /// The total excess that raises an alarm. Excess is the amount above the threshold multiplied by its duration in
    /// seconds.
    pub budget: u64,
    pub learning_seconds: u32,
}

#[derive(Clone, Copy, Default)]
pub(super) struct Baseline {
    level: u64,
    normal: u64,
    excess: u64,
    watched: Duration,
}

impl Baseline {
    /// Adds a per-second rate measured over `span`. If the excess reaches the budget, resets the excess and returns
    /// true.
    pub(super) fn add_sample(
        &mut self,
        amount: u64,
        span: Duration,
        allowance: BaselineThresholds,
    ) -> bool {
        let amount = amount.min(u64::from(u32::MAX)) << FRACTION_BITS;
        self.level = (self.level * (AVERAGED - 1) + amount) / AVERAGED;
        let is_learning = self.is_learning(allowance);
        self.watched = self.watched.saturating_add(span);
        if is_learning {
            self.normal = self.normal.max(self.level);
            return false;
        }
        let limit = self.limit_scaled(allowance);
        self.excess = (self.excess + self.level).saturating_sub(limit);
        if self.excess == 0 {
            let highest = self.normal + limit / 2 / RISE_OVER;
            self.normal = (self.normal - self.normal / FALL_OVER).max(self.level.min(highest));
        }
        let is_over = self.excess >> FRACTION_BITS >= allowance.budget;
        if is_over {
            self.excess = 0;
        }
        is_over
    }

    /// Accepts the current level as normal, and restarts the learning period.
    pub(super) fn accept_as_normal(&mut self) {
        (self.normal, self.excess) = (self.normal.max(self.level), 0);
        self.watched = Duration::ZERO;
    }

    pub(super) const fn is_learning(&self, allowance: BaselineThresholds) -> bool {
        self.watched.as_millis() < allowance.learning_seconds as u64 * 1000
    }

    const fn limit_scaled(&self, allowance: BaselineThresholds) -> u64 {
        2 * self.normal + (allowance.floor << FRACTION_BITS)
    }

    /// Returns the current level, the baseline, and the threshold above which the level counts as excess.
    pub(super) fn levels(&self, allowance: BaselineThresholds) -> [u64; 3] {
        [self.level, self.normal, self.limit_scaled(allowance)].map(|it| it >> FRACTION_BITS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALLOWANCE: BaselineThresholds = BaselineThresholds {
        floor: 10,
        budget: 1000,
        learning_seconds: 100,
    };

    fn first_alarm(amount: impl Fn(u64) -> u64) -> Option<u64> {
        let mut baseline = Baseline::default();
        (0..20_000).find(|at| baseline.add_sample(amount(*at), Duration::from_secs(1), ALLOWANCE))
    }

    #[test]
    fn learned_bursts_are_normal_and_new_ones_are_not() {
        let burst = |at: u64| if at % 3600 < 20 { 500 } else { 0 };
        assert_eq!(first_alarm(burst), None);
        let alarm = first_alarm(|at| burst(at + 1800));
        assert!(matches!(alarm, Some(1800..1820)), "{alarm:?}");
    }

    #[test]
    fn slow_growth_is_learned_and_doubling_each_minute_is_not() {
        assert_eq!(first_alarm(|at| 100 + at / 20), None);
        let alarm = first_alarm(|at| 100 << (at.saturating_sub(100) / 60).min(20));
        assert!(matches!(alarm, Some(..300)), "{alarm:?}");
    }

    #[test]
    fn the_largest_amounts_overflow_nothing() {
        assert_eq!(first_alarm(|_| u64::MAX), None);
    }
}
