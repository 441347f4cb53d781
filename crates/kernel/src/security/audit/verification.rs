//! Verifies the live trail in slices, one slice per tick.
//!
//! Invariant: a command gets the result of a verification that started after it; waiting commands share one
//! verification.

use super::AuditTrail;
use super::verify::{ChainCheck, ChainFinding};
use alloc::vec::Vec;
use rayos_base::digest::Hex;
use rayos_base::oneshot::Sender;
use rayos_base::report::Report;
use rayos_base::time::{Duration, Instant};

/// Entries per slice; the whole ring takes 128 ticks.
const SLICE_ENTRIES: usize = 64;
/// The pause between slices while no operation waits.
const PAUSE: Duration = Duration::from_millis(10);
/// The period of automatic verification.
pub const VERIFY_PERIOD: Duration = Duration::from_secs(300);
/// The first automatic verification, after boot.
const VERIFY_FIRST: Duration = Duration::from_secs(1);
/// The time limit of an `audit verify`.
pub const LIMIT: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct VerificationResult {
    /// Counts verifications since boot, from 1.
    pub number: u64,
    /// Completion time.
    pub at: Instant,
    /// The number of slices it took.
    pub slices: u32,
    pub result: Result<IntactChain, ChainFinding>,
}

/// The result for an intact chain.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct IntactChain {
    pub entries: u64,
    /// The number of the oldest entry in the ring, and the number that the next entry will get.
    pub first: u64,
    pub next: u64,
    pub head: [u8; 32],
    /// Anchors that were compared with the chain.
    pub anchors: usize,
    /// Anchors that cannot be compared, because their entries have left the ring.
    pub anchors_evicted: usize,
}

#[derive(Default)]
pub struct Verification {
    running: Option<Run>,
    /// Waiting callers, each with the number of the verification it needs.
    waiting: Vec<(Sender<VerificationResult>, u64)>,
    started: u64,
    last: Option<VerificationResult>,
    findings: u64,
}

struct Run {
    check: ChainCheck,
    slices: u32,
    next_slice_at: Instant,
}

impl Verification {
    pub const fn last(&self) -> Option<&VerificationResult> {
        self.last.as_ref()
    }

    /// Whether the latest verification failed.
    pub fn is_broken(&self) -> bool {
        self.last.is_some_and(|last| last.result.is_err())
    }

    pub const fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// Failed verifications.
    pub const fn findings(&self) -> u64 {
        self.findings
    }

    /// When the next automatic verification starts.
    fn due_at(&self) -> Instant {
        match &self.last {
            Some(last) => last.at + VERIFY_PERIOD,
            None => Instant::ZERO + VERIFY_FIRST,
        }
    }

    /// Whether a caller waits for a verification that has not started.
    fn is_requested(&self) -> bool {
        self.waiting.iter().any(|(_, run)| *run > self.started)
    }

    pub fn next_deadline(&self, now: Instant) -> Option<Instant> {
        Some(match &self.running {
            Some(_) if !self.waiting.is_empty() => now,
            Some(run) => run.next_slice_at,
            None if self.is_requested() => now,
            None => self.due_at(),
        })
    }

    pub fn on_evicted(&mut self, base: super::entry::ChainLink) {
        if let Some(run) = &mut self.running {
            run.check.on_evicted(1, base);
        }
    }

    /// Restarts the running verification after the trail was corrupted on purpose.
    pub fn restart(&mut self) {
        if self.running.take().is_some() {
            self.started -= 1;
        }
    }
}

impl AuditTrail {
    /// Requests a verification.
    pub fn verify(&mut self, reply: Sender<VerificationResult>) {
        let verification = &mut self.verification;
        verification.waiting.push((reply, verification.started + 1));
    }

    /// Continues the running verification, or starts one that is due.
    pub(super) fn step_verification(&mut self, now: Instant) {
        let verification = &mut self.verification;
        verification.waiting.retain(|(reply, _)| !reply.is_closed());
        let is_due = verification.is_requested() || now >= verification.due_at();
        if verification.running.is_none() && is_due {
            verification.started += 1;
            verification.running = Some(Run {
                check: ChainCheck::new(&self.chain),
                slices: 0,
                next_slice_at: now,
            });
        }
        let is_waited_for = !verification.waiting.is_empty();
        let Some(run) = &mut verification.running else {
            return;
        };
        if !is_waited_for && now < run.next_slice_at {
            return;
        }
        run.next_slice_at = now + PAUSE;
        run.slices += 1;
        for _ in 0..SLICE_ENTRIES {
            if let Some(result) = run.check.step(&self.chain) {
                let (checked, slices) = (run.check.checked(), run.slices);
                let result = result.and_then(|()| self.check_anchors(checked));
                self.on_verified(now, slices, result);
                return;
            }
        }
    }

    /// Compares the chain, already found intact, with the anchors.
    fn check_anchors(&self, checked: u64) -> Result<IntactChain, ChainFinding> {
        let (mut anchors, mut anchors_evicted) = (0, 0);
        for record in self
            .anchors
            .records()
            .filter(|record| record.result.is_ok())
        {
            match self.chain.hash_at(record.anchor.entries) {
                None => anchors_evicted += 1,
                Some(hash) if *hash == record.anchor.head => anchors += 1,
                Some(_) => {
                    return Err(ChainFinding::Anchor {
                        number: record.number,
                        entries: record.anchor.entries,
                    });
                }
            }
        }
        Ok(IntactChain {
            entries: checked,
            first: self.chain.base().entries,
            next: self.chain.head().entries,
            head: self.chain.head().hash,
            anchors,
            anchors_evicted,
        })
    }

    fn on_verified(
        &mut self,
        now: Instant,
        slices: u32,
        result: Result<IntactChain, ChainFinding>,
    ) {
        let verification = &mut self.verification;
        verification.running = None;
        let known = verification.last.map(|last| last.result);
        verification.findings += u64::from(result.is_err());
        let verified = VerificationResult {
            number: verification.started,
            at: now,
            slices,
            result,
        };
        verification.last = Some(verified);
        let is_answered = |(_, run): &mut (_, u64)| *run <= verified.number;
        for (reply, _) in verification.waiting.extract_if(.., is_answered) {
            reply.send(verified);
        }
        if let Err(finding) = result
            && known != Some(result)
        {
            self.append(now, super::TrailEvent::finding(&finding));
        }
    }
}

impl VerificationResult {
    pub fn report(&self, report: &mut Report) {
        match self.result {
            Ok(intact) => {
                report
                    .fields("verification")
                    .text("result", "the chain is intact")
                    .count("entries", intact.entries)
                    .count("first", intact.first)
                    .count("next", intact.next)
                    .value("head", format_args!("{}", Hex(&intact.head)))
                    .value("anchors_that_fit", intact.anchors)
                    .value("anchors_that_left", intact.anchors_evicted)
                    .value("slices", self.slices);
            }
            Err(finding) => report.fail(format_args!("the audit trail is broken: {finding}")),
        }
    }
}
