//! Compares the counters of others with their baselines, once a second.

use super::Threats;
use super::baseline::Baseline;
use super::signs::{HOARDING_FLOOR, Sign, Test};
use super::tally::Attempt;
use crate::net::network::Network;
use crate::security::Security;
use crate::subsystem::Around;
use crate::workloads::containers::Containers;
use crate::workloads::vm::Guests;
use alloc::vec::Vec;
use rayos_base::digest::Digest;
use rayos_base::evidence::Suspect;
use rayos_base::time::{Duration, Instant};

pub const PERIOD: Duration = Duration::from_secs(1);

/// One baseline of the node or of a workload; there are up to three for each workload.
pub struct Watch {
    pub sign: Sign,
    pub suspect: Suspect,
    pub baseline: Baseline,
    /// Another program under the same name has to be learned anew.
    program: Digest,
    /// The counter at the last sample.
    total: u64,
}

/// One pass over all counters. They come in the same order each time, so nothing is searched.
struct Round<'a> {
    watches: &'a mut Vec<Watch>,
    done: usize,
    span: Duration,
    found: Vec<(Sign, Suspect, u64)>,
}

impl Round<'_> {
    fn next(&mut self, sign: Sign, suspect: &Suspect, program: &Digest) -> &mut Watch {
        let is_it =
            |it: &Watch| it.sign == sign && it.suspect == *suspect && it.program == *program;
        let found = self.watches[self.done..].iter().position(is_it);
        let index = found.map(|it| self.done + it).unwrap_or_else(|| {
            self.watches.push(Watch {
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

    /// How much a counter has grown in a second.
    fn rate(&mut self, sign: Sign, (suspect, program): (&Suspect, &Digest), total: u64) -> u64 {
        let millis = self.span.as_millis().max(1);
        let before = core::mem::replace(&mut self.next(sign, suspect, program).total, total);
        // A counter that went back has begun anew.
        let grown = total.checked_sub(before).unwrap_or(total);
        grown.saturating_mul(1000).saturating_add(millis / 2) / millis
    }

    /// Gives the watch that was visited last its sample.
    fn judge(&mut self, amount: u64, blamed: &Suspect) {
        let watch = &mut self.watches[self.done - 1];
        let is_found = match watch.sign.test() {
            // The level is still high for a while after it is over.
            Test::Baseline(it) => watch.baseline.add(amount, self.span, it) && amount > it.floor,
            Test::Tally(_) => amount > 0,
        };
        if is_found {
            self.found.push((watch.sign, blamed.clone(), amount));
        }
    }

    /// A workload that does not run teaches nothing.
    fn workload(&mut self, who: (&Suspect, &Digest), is_running: bool, totals: &[(Sign, u64)]) {
        for &(sign, total) in totals {
            let rate = self.rate(sign, who, total);
            if is_running || rate > 0 {
                self.judge(rate, who.0);
            }
        }
    }

    fn network(&mut self, network: &Network, handshakes: &mut (u64, u64)) {
        let node = (&Suspect::Node, &Digest::default());
        let (begun, completed) = network.tcp().handshakes();
        let unfinished = (begun - handshakes.0).saturating_sub(completed - handshakes.1);
        *handshakes = (begun, completed);
        self.next(Sign::SynFlood, node.0, node.1);
        self.judge(unfinished * 1000 / self.span.as_millis().max(1), node.0);
        let denied = self.rate(Sign::PacketFlood, node, network.firewall().counts().denied);
        self.judge(denied, node.0);
        self.next(Sign::Hoarding, node.0, node.1);
        match network.tcp().greediest_client(HOARDING_FLOOR as usize) {
            Some((client, held)) => self.judge(held as u64, &Suspect::Address(client)),
            None => self.judge(0, node.0),
        }
    }
}

impl Threats {
    #[cold]
    pub(super) fn sample(&mut self, around: &mut Around, now: Instant) {
        let mut round = Round {
            watches: &mut self.watches,
            done: 0,
            span: now.since(core::mem::replace(&mut self.sampled_at, now)),
            found: Vec::new(),
        };
        round.network(around.get(), &mut self.handshakes);
        for it in around.get::<Containers>().conduct() {
            let totals = [
                (Sign::Computing, it.computed.as_millis() / 10),
                (Sign::Upload, it.uploaded_bytes >> 10),
                (Sign::ClockReads, it.clock_reads),
            ];
            let suspect = Suspect::Container(it.name.clone());
            round.workload((&suspect, it.program), it.is_running, &totals);
        }
        for it in around.get::<Guests>().conduct() {
            let totals = [
                (Sign::Exits, it.exits),
                (Sign::DeviceErrors, it.protocol_errors),
            ];
            let suspect = Suspect::Machine(it.name.clone());
            round.workload((&suspect, it.program), it.is_running, &totals);
        }
        let Round {
            done, mut found, ..
        } = round;
        self.watches.truncate(done);
        let is_broken = around.get::<Security>().audit.verification().is_broken();
        if !core::mem::replace(&mut self.is_audit_broken, is_broken) && is_broken {
            found.push((Sign::AuditBroken, Suspect::Node, 1));
        }
        for (sign, suspect, amount) in found {
            let times = Attempt::Times(amount.try_into().unwrap_or(u16::MAX));
            match sign.test() {
                Test::Tally(_) => self.count(around, now, (sign, suspect), times),
                Test::Baseline(_) => self.on_finding(around, now, (sign, suspect), amount),
            }
        }
    }
}
