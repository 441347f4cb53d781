//! Batched signature verification on other cores.
//!
//! A message is handled twice. The first pass finds out whether the message holds anything new, and which signatures
//! must be checked for it. Once they are verified, the second pass applies the message. Stale and duplicate messages
//! therefore need no verification.

use crate::message::BftMessage;
use crate::rate_limit::PeerCost;
use crate::replica::Bft;
use crate::statement::{Signature, SignedStatement, Signer, Statement, StatementVerifier};
use crate::{BFT_UNCHECKED_MAX, EpochNumber, QuorumSizes};
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::cell::RefCell;
use core::mem;
use rayos_base::time::Instant;

/// Maximum signatures per job. Further signatures go into another job, which can run on another core.
const SIGNATURES_PER_JOB: usize = 16;

#[derive(Default)]
pub(crate) struct VerifyQueue {
    waiting: VecDeque<Unverified>,
    /// The signatures of the current message that have already been verified.
    verified: Vec<SignedStatement>,
    unverified: Vec<SignedStatement>,
}

struct Unverified {
    from: Signer,
    message: BftMessage,
    claims: Vec<SignedStatement>,
}

/// A verification job that can run on any core.
pub struct VerifyJob {
    epoch: EpochNumber,
    messages: Vec<Unverified>,
}

/// Result of a job; only `VerifyJob::run` constructs it.
pub struct VerifiedMessages {
    epoch: EpochNumber,
    valid: Vec<Unverified>,
    forged: u64,
}

impl VerifyJob {
    pub fn signature_count(&self) -> usize {
        self.messages.iter().map(|it| it.claims.len()).sum()
    }

    pub fn run(mut self, keys: &dyn StatementVerifier) -> VerifiedMessages {
        let count = self.messages.len();
        self.messages.retain(|it| are_valid(&it.claims, keys));
        VerifiedMessages {
            epoch: self.epoch,
            forged: (count - self.messages.len()) as u64,
            valid: self.messages,
        }
    }
}

pub(crate) fn are_valid(claims: &[SignedStatement], keys: &dyn StatementVerifier) -> bool {
    let is_valid = |it: &SignedStatement| keys.is_valid(it.signer, &it.statement, &it.signature);
    claims.iter().all(is_valid)
}

/// A verifier that accepts and records every signature.
#[derive(Default)]
struct RecordingVerifier(RefCell<Vec<SignedStatement>>);

impl StatementVerifier for RecordingVerifier {
    fn is_valid(&self, signer: Signer, statement: &Statement, signature: &Signature) -> bool {
        self.0.borrow_mut().push(SignedStatement {
            signer,
            statement: *statement,
            signature: *signature,
        });
        true
    }
}

impl Bft {
    /// Runs `test` and returns its result. Returns `false` if `test` depends on a signature that has not been verified
    /// yet.
    pub(crate) fn verify_or_defer(
        &mut self,
        test: impl FnOnce(&dyn StatementVerifier, &QuorumSizes) -> bool,
    ) -> bool {
        let claims = RecordingVerifier::default();
        if !test(&claims, &self.sizes) {
            self.counters.forged += 1;
            return false;
        }
        let claims = claims.0.into_inner();
        let verified = &self.verify_queue.verified;
        let is_verified = claims == *verified || claims.iter().all(|it| verified.contains(it));
        if !is_verified {
            self.verify_queue.unverified = claims;
        }
        is_verified
    }

    pub(crate) fn is_second_pass(&self) -> bool {
        !self.verify_queue.verified.is_empty()
    }

    /// Handles a message, treating the signatures in `verified` as valid. Returns the signatures that still need to be
    /// verified.
    pub(crate) fn handle_with(
        &mut self,
        from: Signer,
        message: &BftMessage,
        verified: Vec<SignedStatement>,
    ) -> Vec<SignedStatement> {
        self.verify_queue.verified = verified;
        self.handle(from, message.clone());
        mem::take(&mut self.verify_queue.unverified)
    }

    /// Handles a message or queues it for verification. The sender is charged per signature, and refunded for valid
    /// ones.
    pub(crate) fn handle_or_defer(
        &mut self,
        from: Signer,
        message: BftMessage,
        verified: Vec<SignedStatement>,
    ) {
        if !self.is_active() {
            return;
        }
        let claims = self.handle_with(from, &message, verified);
        if claims.is_empty() {
            return self.advance();
        }

        let held = || {
            self.verify_queue
                .waiting
                .iter()
                .filter(|it| it.from == from)
        };
        if held().any(|it| it.message == message) {
            return;
        }
        if held().count() == BFT_UNCHECKED_MAX {
            self.counters.ignored += 1;
            return;
        }

        let is_change = matches!(message, BftMessage::ViewChange(_));
        if (!is_change || self.try_charge(from, PeerCost::ViewChange))
            && self.try_charge(from, PeerCost::Signatures(claims.len()))
        {
            self.verify_queue.waiting.push_back(Unverified {
                from,
                message,
                claims,
            });
        }
    }

    /// Returns the next job. Run it with `keys` and pass the result to `on_verified`. Dropping the job has the same
    /// effect as losing its messages.
    pub fn next_verification(&mut self) -> Option<VerifyJob> {
        let mut job = VerifyJob {
            epoch: self.state.epoch,
            messages: Vec::new(),
        };
        while job.signature_count() < SIGNATURES_PER_JOB
            && let Some(next) = self.verify_queue.waiting.pop_front()
        {
            job.messages.push(next);
        }
        Some(job).filter(|job| !job.messages.is_empty())
    }

    pub fn on_verified(&mut self, now: Instant, verified: VerifiedMessages) {
        self.now = now;
        self.counters.forged += verified.forged;
        if verified.epoch != self.state.epoch {
            return;
        }
        for it in verified.valid {
            self.budgets[it.from.index()].refund(PeerCost::Signatures(it.claims.len()));
            self.handle_or_defer(it.from, it.message, it.claims);
        }
    }

    /// Runs all pending verification on the current core.
    pub fn verify_inline(&mut self) {
        while let Some(job) = self.next_verification() {
            self.on_verified(self.now, job.run(&*self.keys));
        }
    }
}
