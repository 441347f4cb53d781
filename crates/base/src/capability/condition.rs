//! The constraints in force, with their current usage.
//!
//! Limits: `CONSTRAINTS_MAX`.
//! Invariant: the handle of a removed constraint finds nothing, even if its slot is reused.

use super::constraint::{Constraints, PortRange};
use super::refusal::Refusal;
use crate::fixed::{Full, Handle, Pool, Vec};
use crate::limits::CONSTRAINTS_MAX;
use crate::metric::Usage;
use crate::time::Instant;
use crate::token_bucket::TokenBucket;

/// With segmentation offload one frame has up to 64 KiB; two of them must fit.
const BURST_BYTES_MIN: u64 = 128 * 1024;
/// Kinds of constraints; a right has each at most once.
const KINDS: usize = 3;

pub enum Condition {
    Ports(PortRange),
    Bandwidth(TokenBucket),
    Concurrency { most: u32, used: u32 },
}

/// The constraints of one right.
pub type Own = Vec<Handle, KINDS>;

/// What an operation needs of a constraint.
#[derive(Clone, Copy)]
pub struct Use {
    pub is_net: bool,
    pub port: Option<u16>,
    pub bytes: u64,
}

#[derive(Default)]
pub struct Conditions(Pool<Condition, CONSTRAINTS_MAX>);

impl Conditions {
    /// Adds all of them, or none.
    pub fn add(&mut self, constraints: &Constraints) -> Result<Own, Full> {
        self.0.room(constraints.count())?;
        let mut own = Own::new();
        let bandwidth = constraints.bandwidth_bytes_per_s.map(|rate| {
            let burst = rate.get().max(BURST_BYTES_MIN);
            Condition::Bandwidth(TokenBucket::new(rate.get(), burst))
        });
        let concurrency = constraints.concurrency.map(|most| Condition::Concurrency {
            most: most.get(),
            used: 0,
        });
        let ports = constraints.ports.map(Condition::Ports);
        for condition in [ports, bandwidth, concurrency].into_iter().flatten() {
            own.push(self.0.insert(condition)?)?;
        }
        Ok(own)
    }

    pub fn remove(&mut self, own: &Own) {
        for handle in own {
            self.0.remove(*handle);
        }
    }

    /// Does the constraint allow the operation now?
    pub fn check(&self, now: Instant, handle: Handle, asked: Use) -> Result<(), Refusal> {
        match self.0.get(handle) {
            Some(Condition::Ports(range)) => match asked.port {
                Some(port) if asked.is_net && !range.contains(port) => Err(Refusal::Port),
                _ => Ok(()),
            },
            Some(Condition::Bandwidth(bucket)) => {
                let taken = bucket.clone().take(now, asked.bytes);
                taken.map_err(|ready_at| Refusal::Bandwidth { ready_at })
            }
            Some(Condition::Concurrency { most, used }) if used >= most => {
                Err(Refusal::Concurrency)
            }
            _ => Ok(()),
        }
    }

    /// Uses up what `check` allowed; true if a slot must be given back when the operation ends.
    pub fn take(&mut self, now: Instant, handle: Handle, asked: Use) -> bool {
        match self.0.get_mut(handle) {
            Some(Condition::Bandwidth(bucket)) => {
                let taken = bucket.take(now, asked.bytes);
                crate::invariant!(taken.is_ok(), "a condition that was checked does not hold");
                false
            }
            Some(Condition::Concurrency { used, .. }) => {
                *used += 1;
                true
            }
            _ => false,
        }
    }

    /// Returns the bandwidth of an operation that was not carried out.
    pub fn give_back_bytes(&mut self, handle: Handle, bytes: u64) {
        if let Some(Condition::Bandwidth(bucket)) = self.0.get_mut(handle) {
            bucket.give_back(bytes);
        }
    }

    /// Returns the concurrency slot of an operation; does nothing if the constraint is gone.
    pub fn give_back_place(&mut self, handle: Handle) {
        if let Some(Condition::Concurrency { used, .. }) = self.0.get_mut(handle) {
            crate::invariant!(*used > 0, "a place was given back that nobody took");
            *used -= 1;
        }
    }

    /// Operations in flight, if the constraint counts them.
    pub fn running(&self, handle: Handle) -> Option<u32> {
        match self.0.get(handle)? {
            Condition::Concurrency { used, .. } => Some(*used),
            _ => None,
        }
    }

    pub fn usage(&self) -> Usage {
        self.0.usage("CONSTRAINTS_MAX")
    }
}
