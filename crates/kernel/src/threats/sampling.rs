//! Compares other subsystems' counters with their baselines, once a second.
//!
//! The shared sampler does not serve here: its measurements name neither the suspect nor its program.

use super::{Lookup, ThreatMonitor};
use crate::net::network::Network;
use crate::security::Security;
use crate::subsystem::KernelContext;
use crate::workloads::containers::Containers;
use crate::workloads::vm::Guests;
use alloc::vec::Vec;
use rayos_anomaly::threat::{
    Baseline, DetectionMethod, HOARDING_CONNECTIONS_MIN, Sign, ThreatAttempt,
};
use rayos_base::digest::Digest;
use rayos_base::evidence::Suspect;
use rayos_base::time::{Duration, Instant};

pub(super) const PERIOD: Duration = Duration::from_secs(1);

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
        let node = &Suspect::Node;
        let program = &Digest::default();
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

        for it in cx.get::<Guests>().summaries() {
            let Some(program) = it.digest else {
                continue;
            };
            let devices = it.statistics.devices.iter();
            let errors = devices.map(|counts| counts.protocol_errors).sum();
            let totals = [
                (Sign::Exits, it.statistics.exits.iter().sum()),
                (Sign::DeviceErrors, errors),
            ];
            let suspect = Suspect::Machine(it.settings.name.clone());
            round.workload(&suspect, program, it.is_paused == Some(false), &totals);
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
