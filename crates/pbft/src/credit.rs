//! What one member may cost another one, whatever it sends.

use crate::{BFT_MEMBERS_MAX, BFT_WINDOW, Sizes};
use rayos_base::time::Instant;
use rayos_base::token_bucket::TokenBucket;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Charge {
    /// Somebody asks what it misses.
    Question,
    Read,
    /// Somebody wants another leader, which is a lot of arithmetic even if all of it is right.
    ViewChange,
    /// Signatures in a message. What turns out to be right is given back.
    Signatures(usize),
}

/// What can be had in a second, and at once.
const QUESTIONS: (u64, u64) = (50, 200);
const READS: (u64, u64) = (1000, 64);
const VIEW_CHANGES: (u64, u64) = (5, 64);
const SIGNATURES: (u64, u64) = (50, 256);

/// A wish for another leader has its own signature, and those of a quorum under a state and under each open batch.
const _: () = {
    let quorum = Sizes::of(BFT_MEMBERS_MAX).quorum;
    assert!(quorum * (1 + BFT_WINDOW) < SIGNATURES.1 as usize);
};

pub struct Credit {
    questions: TokenBucket,
    reads: TokenBucket,
    view_changes: TokenBucket,
    signatures: TokenBucket,
}

impl Default for Credit {
    fn default() -> Self {
        let bucket = |(rate, burst)| TokenBucket::new(rate, burst);
        Self {
            questions: bucket(QUESTIONS),
            reads: bucket(READS),
            view_changes: bucket(VIEW_CHANGES),
            signatures: bucket(SIGNATURES),
        }
    }
}

impl Credit {
    /// Is there enough left for it?
    pub fn pay(&mut self, now: Instant, charge: Charge) -> bool {
        let (bucket, amount) = self.bucket(charge);
        bucket.take(now, amount).is_ok()
    }

    pub fn give_back(&mut self, charge: Charge) {
        let (bucket, amount) = self.bucket(charge);
        bucket.give_back(amount);
    }

    const fn bucket(&mut self, charge: Charge) -> (&mut TokenBucket, u64) {
        match charge {
            Charge::Question => (&mut self.questions, 1),
            Charge::Read => (&mut self.reads, 1),
            Charge::ViewChange => (&mut self.view_changes, 1),
            Charge::Signatures(count) => (&mut self.signatures, count as u64),
        }
    }
}
