//! Constraints of a right: ports, bandwidth and concurrency.
//!
//! Limits: `CONSTRAINTS_MAX`.
//! Invariant: the handle of a removed constraint finds nothing, even if its slot is reused.

use super::check::CapabilityDenial;
use super::{Capability, CapabilityRequest, CapabilitySet};
use crate::fixed::{Full, Handle, Pool, Vec};
use crate::limits::CONSTRAINTS_MAX;
use crate::metric::Usage;
use crate::time::Instant;
use crate::token_bucket::TokenBucket;
use core::fmt;
use core::num::{NonZeroU32, NonZeroU64};

/// The minimum burst size. It allows two frames of 64 KiB, a size that segmentation offload can produce.
const BURST_BYTES_MIN: u64 = 128 * 1024;
/// The number of constraint kinds. A right has at most one constraint of each kind.
const KINDS: usize = 3;

/// A range of ports, including both ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PortRange {
    low: u16,
    high: u16,
}

impl PortRange {
    /// Creates a range. Returns `None` if the range is empty or starts at 0, which is not a valid port.
    pub const fn new(low: u16, high: u16) -> Option<Self> {
        if low > 0 && low <= high {
            Some(Self { low, high })
        } else {
            None
        }
    }

    pub(crate) const fn contains(self, port: u16) -> bool {
        self.low <= port && port <= self.high
    }

    pub(crate) const fn contains_all(self, others: Self) -> bool {
        self.low <= others.low && others.high <= self.high
    }
}

impl fmt::Display for PortRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.low == self.high {
            write!(f, "{}", self.low)
        } else {
            write!(f, "{}-{}", self.low, self.high)
        }
    }
}

/// The constraints of a right, at most one of each kind.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Constraints {
    /// Allowed remote ports. Applies only to NET.
    pub ports: Option<PortRange>,
    /// The bandwidth limit. A subject that has been idle may transfer one second's worth of data at once.
    pub bandwidth_bytes_per_s: Option<NonZeroU64>,
    /// The maximum number of operations in flight.
    pub concurrency: Option<NonZeroU32>,
}

impl Constraints {
    pub const NONE: Self = Self {
        ports: None,
        bandwidth_bytes_per_s: None,
        concurrency: None,
    };

    /// The number of constraints.
    pub const fn count(&self) -> usize {
        self.ports.is_some() as usize
            + self.bandwidth_bytes_per_s.is_some() as usize
            + self.concurrency.is_some() as usize
    }

    /// Returns the subset of `capabilities` that these constraints restrict.
    pub(crate) fn constrained(&self, capabilities: CapabilitySet) -> CapabilitySet {
        let net = match self.ports {
            Some(_) => CapabilitySet::of(Capability::Net),
            None => CapabilitySet::NONE,
        };
        match (self.bandwidth_bytes_per_s, self.concurrency) {
            (None, None) => capabilities.intersection(net),
            _ => capabilities,
        }
    }

    /// The effective constraints of a delegation. Any constraint that it does not set is inherited from `source`.
    pub(crate) fn within(self, source: Self) -> Self {
        Self {
            ports: self.ports.or(source.ports),
            bandwidth_bytes_per_s: self.bandwidth_bytes_per_s.or(source.bandwidth_bytes_per_s),
            concurrency: self.concurrency.or(source.concurrency),
        }
    }

    /// Whether any constraint is looser than the source's.
    pub(crate) fn is_looser_than(&self, source: &Self) -> bool {
        fn exceeds<T: PartialOrd>(own: Option<T>, source: Option<T>) -> bool {
            own.zip(source).is_some_and(|(own, source)| own > source)
        }
        let ports = self.ports.zip(source.ports);
        ports.is_some_and(|(own, source)| !source.contains_all(own))
            || exceeds(self.bandwidth_bytes_per_s, source.bandwidth_bytes_per_s)
            || exceeds(self.concurrency, source.concurrency)
    }
}

/// Formats the constraints in shell syntax, or as `none` if there are none.
impl fmt::Display for Constraints {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut separator = "";
        if let Some(ports) = self.ports {
            write!(f, "ports={ports}")?;
            separator = " ";
        }
        if let Some(bytes) = self.bandwidth_bytes_per_s {
            write!(f, "{separator}bandwidth={bytes}")?;
            separator = " ";
        }
        match self.concurrency {
            Some(max) => write!(f, "{separator}concurrency={max}"),
            None if separator.is_empty() => f.write_str("none"),
            None => Ok(()),
        }
    }
}

pub(crate) enum ActiveConstraint {
    Ports(PortRange),
    Bandwidth(TokenBucket),
    Concurrency { max: u32, used: u32 },
}

/// The constraints of one right.
pub(crate) type ConstraintHandles = Vec<Handle, KINDS>;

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
        request: &CapabilityRequest,
    ) -> Result<(), CapabilityDenial> {
        match self.0.get(handle) {
            Some(ActiveConstraint::Ports(range)) => match request.port {
                Some(port) if request.capability == Capability::Net && !range.contains(port) => {
                    Err(CapabilityDenial::Port)
                }
                _ => Ok(()),
            },
            Some(ActiveConstraint::Bandwidth(bucket)) => {
                let taken = bucket.clone().take(now, request.bytes);
                taken.map_err(|ready_at| CapabilityDenial::Bandwidth { ready_at })
            }
            Some(ActiveConstraint::Concurrency { max, used }) if used >= max => {
                Err(CapabilityDenial::Concurrency)
            }
            _ => Ok(()),
        }
    }

    /// Charges an operation that `check` allowed. Returns true if the operation takes a slot that must be released.
    pub(crate) fn charge(
        &mut self,
        now: Instant,
        handle: Handle,
        request: &CapabilityRequest,
    ) -> bool {
        match self.0.get_mut(handle) {
            Some(ActiveConstraint::Bandwidth(bucket)) => {
                let taken = bucket.take(now, request.bytes);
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
            crate::invariant!(
                *used > 0,
                "released a concurrency slot that was not acquired"
            );
            *used -= 1;
        }
    }

    /// Returns the number of operations in flight, if this is a concurrency constraint.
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
