//! The lease on the cluster's address.
//!
//! A node claims the address by a conditional write to the store, and renews its lease by linearisable reads, which
//! write nothing. As in [`lease`](crate::lease), the holder counts from when it *sent* a read that still found its
//! claim. Its successor counts from when it *saw* its own claim, and waits longer.
//!
//! Invariant: two leases never overlap, as long as the rates of the clocks differ by at most a fifth.

use super::state::NodeNumber;
use rayos_base::time::{Duration, Instant};
use serde::{Deserialize, Serialize};

pub const RENEW_INTERVAL: Duration = Duration::from_millis(200);
/// The leader deletes the claim of a node that has sent no read for this long. Safety does not depend on it.
pub const REVOKE_AFTER: Duration = Duration::from_millis(700);
/// Long enough to outlast an election.
const LEASE: Duration = Duration::from_secs(1);
/// How long a claim waits for the end of a lease that was not released.
pub const TAKEOVER_DELAY: Duration = Duration::from_millis(1250);

/// What the store says about the address. Without a record, any node may still have a lease.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum AddressRecord {
    /// `id` is random, so that no record ever recurs.
    Claimed { node: NodeNumber, id: u64 },
    /// No node has a lease.
    Released { id: u64 },
}

/// This node's claim.
pub struct AddressClaim {
    id: u64,
    delay: Duration,
    /// When all earlier leases have ended; `None` until the claim is seen in the store.
    start: Option<Instant>,
    expiry: Instant,
}

impl AddressClaim {
    /// The claim must be written on the condition that it replaces `previous`.
    pub const fn new(id: u64, previous: Option<AddressRecord>) -> Self {
        let delay = match previous {
            Some(AddressRecord::Released { .. }) => Duration::ZERO,
            _ => TAKEOVER_DELAY,
        };
        Self {
            id,
            delay,
            start: None,
            expiry: Instant::ZERO,
        }
    }

    pub const fn record(&self, node: NodeNumber) -> AddressRecord {
        AddressRecord::Claimed { node, id: self.id }
    }

    /// Renews the lease: the store had the claim after it answered a request that was sent at `sent`.
    pub fn on_confirmed(&mut self, now: Instant, sent: Instant) {
        if self.start.is_none() {
            self.start = Some(now + self.delay);
        }
        self.expiry = sent + LEASE;
    }

    /// Returns the end of the lease, if this node may use the address now.
    pub fn held_until(&self, now: Instant) -> Option<Instant> {
        (self.start? <= now && now < self.expiry).then_some(self.expiry)
    }

    /// Ends the claim, and returns the record that replaces it.
    pub fn release(self, now: Instant) -> Option<AddressRecord> {
        (self.start? <= now).then_some(AddressRecord::Released { id: self.id })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at(millis: u64) -> Instant {
        Instant::from_nanos(millis * 1_000_000)
    }

    #[test]
    fn a_late_answer_does_not_lengthen_the_lease() {
        let mut claim = AddressClaim::new(2, Some(AddressRecord::Released { id: 1 }));
        claim.on_confirmed(at(900), at(0));
        assert_eq!(claim.held_until(at(900)), Some(at(1000)));
        assert_eq!(claim.held_until(at(1000)), None);
    }

    #[test]
    fn a_claim_that_still_waits_cannot_spare_its_successor_the_wait() {
        let mut claim = AddressClaim::new(1, None);
        claim.on_confirmed(at(0), at(0));
        claim.on_confirmed(at(1200), at(1200));
        assert_eq!(claim.held_until(at(1200)), None);
        assert_eq!(claim.release(at(1200)), None);
    }
}
