//! Limits the work that one member can cause another.

use crate::{BFT_MEMBERS_MAX, BFT_WINDOW, QuorumSizes};
use rayos_base::time::Instant;
use rayos_base::token_bucket::TokenBucket;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum PeerCost {
    /// A request for missing data.
    Query,
    Read,
    /// A view change, which is expensive to verify even if valid.
    ViewChange,
    /// The number of signatures in a message. The cost is refunded if they are valid.
    Signatures(usize),
}

/// The rate limit for queries, as `(queries per second, burst size)`.
const QUERIES: (u64, u64) = (50, 200);
const READS: (u64, u64) = (1000, 64);
const VIEW_CHANGES: (u64, u64) = (5, 64);
const SIGNATURES: (u64, u64) = (50, 256);

/// The budget must cover one view change. That message holds its sender's signature, and a quorum of signatures for the
/// checkpoint and for each open batch.
const _: () = {
    let quorum = QuorumSizes::of(BFT_MEMBERS_MAX).quorum;
    assert!(quorum * (1 + BFT_WINDOW) < SIGNATURES.1 as usize);
};

pub(crate) struct PeerBudget {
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
    /// Deducts `charge`; returns `false` if the budget is exhausted.
    pub(crate) fn try_charge(&mut self, now: Instant, charge: PeerCost) -> bool {
        let (bucket, amount) = self.bucket(charge);
        bucket.take(now, amount).is_ok()
    }

    pub(crate) fn refund(&mut self, charge: PeerCost) {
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
