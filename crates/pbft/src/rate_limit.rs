//! What one member may cost another one, whatever it sends.

use crate::{BFT_MEMBERS_MAX, BFT_WINDOW, QuorumSizes};
use rayos_base::time::Instant;
use rayos_base::token_bucket::TokenBucket;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PeerCost {
    /// Somebody asks what it misses.
    Query,
    Read,
    /// Somebody wants another leader, which is a lot of arithmetic even if all of it is right.
    ViewChange,
    /// Signatures in a message. What turns out to be right is given back.
    Signatures(usize),
}

/// What can be had in a second, and at once.
const QUERIES: (u64, u64) = (50, 200);
const READS: (u64, u64) = (1000, 64);
const VIEW_CHANGES: (u64, u64) = (5, 64);
const SIGNATURES: (u64, u64) = (50, 256);

/// A wish for another leader has its own signature, and those of a quorum under a state and under each open batch.
const _: () = {
    let quorum = QuorumSizes::of(BFT_MEMBERS_MAX).quorum;
    assert!(quorum * (1 + BFT_WINDOW) < SIGNATURES.1 as usize);
};

pub struct PeerBudget {
    queries: TokenBucket,
    reads: TokenBucket,
    view_changes: TokenBucket,
    signatures: TokenBucket,
}

impl Default for PeerBudget {
    fn default() -> Self {
        let bucket = |(rate, burst)| TokenBucket::new(rate, burst);
        Self {
            queries: bucket(QUERIES),
            reads: bucket(READS),
            view_changes: bucket(VIEW_CHANGES),
            signatures: bucket(SIGNATURES),
        }
    }
}

impl PeerBudget {
    /// Is there enough left for it?
    pub fn try_charge(&mut self, now: Instant, charge: PeerCost) -> bool {
        let (bucket, amount) = self.bucket(charge);
        bucket.take(now, amount).is_ok()
    }

    pub fn refund(&mut self, charge: PeerCost) {
        let (bucket, amount) = self.bucket(charge);
        bucket.refund(amount);
    }

    const fn bucket(&mut self, charge: PeerCost) -> (&mut TokenBucket, u64) {
        match charge {
            PeerCost::Query => (&mut self.queries, 1),
            PeerCost::Read => (&mut self.reads, 1),
            PeerCost::ViewChange => (&mut self.view_changes, 1),
            PeerCost::Signatures(count) => (&mut self.signatures, count as u64),
        }
    }
}
