//! Constraints of a right: ports, bandwidth and concurrency.

use super::{Capability, CapabilitySet};
use core::fmt;
use core::num::{NonZeroU32, NonZeroU64};

/// A range of ports, including both ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PortRange {
    low: u16,
    high: u16,
}

impl PortRange {
    /// `None` if the range is empty or starts at 0, which is not a port.
    pub const fn new(low: u16, high: u16) -> Option<Self> {
        match low > 0 && low <= high {
            true => Some(Self { low, high }),
            false => None,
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
        match self.low == self.high {
            true => write!(f, "{}", self.low),
            false => write!(f, "{}-{}", self.low, self.high),
        }
    }
}

/// The constraints of a right, at most one of each kind.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Constraints {
    /// Allowed remote ports. Applies only to NET.
    pub ports: Option<PortRange>,
    /// Bytes per second; an idle subject can burst up to one second's worth.
    pub bandwidth_bytes_per_s: Option<NonZeroU64>,
    /// Operations in flight.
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

    /// The capabilities that any of these constraints applies to.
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
