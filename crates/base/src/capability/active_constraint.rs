//! The constraints in force, with their current usage.
//!
//! Limits: `CONSTRAINTS_MAX`.
//! Invariant: the handle of a removed constraint finds nothing, even if its slot is reused.

use super::constraint::{Constraints, PortRange};
use super::denial::CapabilityDenial;
use crate::fixed::{Full, Handle, Pool, Vec};
use crate::limits::CONSTRAINTS_MAX;
use crate::metric::Usage;
use crate::time::Instant;
use crate::token_bucket::TokenBucket;

/// With segmentation offload a frame can be 64 KiB, and a burst must allow two such frames.
const BURST_BYTES_MIN: u64 = 128 * 1024;
/// The number of constraint kinds. A right has at most one constraint of each kind.
const KINDS: usize = 3;

pub(crate) enum ActiveConstraint {
    Ports(PortRange),
    Bandwidth(TokenBucket),
    Concurrency { max: u32, used: u32 },
}

/// The constraints of one right.
pub(crate) type ConstraintHandles = Vec<Handle, KINDS>;

/// The properties of an operation that constraints are checked against.
#[derive(Clone, Copy)]
pub(crate) struct ResourceDemand {
    pub is_net: bool,
    pub port: Option<u16>,
    pub bytes: u64,
}

#[derive(Default)]
pub(crate) struct ActiveConstraints(Pool<ActiveConstraint, CONSTRAINTS_MAX>);

impl ActiveConstraints {
    /// Adds all of the constraints, or none on failure.
    pub(crate) fn add(&mut self, constraints: &Constraints) -> Result<ConstraintHandles, Full> {
        self.0.check_capacity(constraints.count())?;
        let mut handles = ConstraintHandles::new();
        let bandwidth = constraints.bandwidth_bytes_per_s.map(|rate| {
            let burst = rate.get().max(BURST_BYTES_MIN);
            ActiveConstraint::Bandwidth(TokenBucket::new(rate.get(), burst))
        });
        let concurrency = constraints
            .concurrency
            .map(|max| ActiveConstraint::Concurrency {
                max: max.get(),
                used: 0,
            });
        let ports = constraints.ports.map(ActiveConstraint::Ports);
        for condition in [ports, bandwidth, concurrency].into_iter().flatten() {
            handles.push(self.0.insert(condition)?)?;
        }
        Ok(handles)
    }

    pub(crate) fn remove(&mut self, handles: &ConstraintHandles) {
        for handle in handles {
            self.0.remove(*handle);
        }
    }

    /// Checks whether the constraint allows the operation now.
    pub(crate) fn check(
        &self,
        now: Instant,
        handle: Handle,
        demand: ResourceDemand,
    ) -> Result<(), CapabilityDenial> {
        match self.0.get(handle) {
            Some(ActiveConstraint::Ports(range)) => match demand.port {
                Some(port) if demand.is_net && !range.contains(port) => Err(CapabilityDenial::Port),
                _ => Ok(()),
            },
            Some(ActiveConstraint::Bandwidth(bucket)) => {
                let taken = bucket.clone().take(now, demand.bytes);
                taken.map_err(|ready_at| CapabilityDenial::Bandwidth { ready_at })
            }
            Some(ActiveConstraint::Concurrency { max, used }) if used >= max => {
                Err(CapabilityDenial::Concurrency)
            }
            _ => Ok(()),
        }
    }

    /// Charges an operation that `check` allowed. Returns true if a slot must be released when it ends.
    pub(crate) fn charge(&mut self, now: Instant, handle: Handle, demand: ResourceDemand) -> bool {
        match self.0.get_mut(handle) {
            Some(ActiveConstraint::Bandwidth(bucket)) => {
                let taken = bucket.take(now, demand.bytes);
                crate::invariant!(taken.is_ok(), "a condition that was checked does not hold");
                false
            }
            Some(ActiveConstraint::Concurrency { used, .. }) => {
                *used += 1;
                true
            }
            _ => false,
        }
    }

    /// Refunds the bandwidth of an operation that was not carried out.
    pub(crate) fn refund_bytes(&mut self, handle: Handle, bytes: u64) {
        if let Some(ActiveConstraint::Bandwidth(bucket)) = self.0.get_mut(handle) {
            bucket.refund(bytes);
        }
    }

    /// Releases the concurrency slot of an operation; does nothing if the constraint was removed.
    pub(crate) fn release_slot(&mut self, handle: Handle) {
        if let Some(ActiveConstraint::Concurrency { used, .. }) = self.0.get_mut(handle) {
            crate::invariant!(*used > 0, "a place was given back that nobody took");
            *used -= 1;
        }
    }

    /// Operations in flight, if the constraint counts them.
    pub(crate) fn in_flight(&self, handle: Handle) -> Option<u32> {
        match self.0.get(handle)? {
            ActiveConstraint::Concurrency { used, .. } => Some(*used),
            _ => None,
        }
    }

    pub(crate) fn usage(&self) -> Usage {
        self.0.usage("CONSTRAINTS_MAX")
    }
}
