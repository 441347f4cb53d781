//! Errors for denied device operations, with their remedies.

use super::resource::Resource;
use core::fmt;
use rayos_base::capability::{Capability, CapabilityDenial};
use rayos_base::subject::Subject;
use rayos_base::tenant::Tenant;
use rayos_base::time::Instant;

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum AdmitError {
    /// A capability is missing, or its constraints deny the operation.
    #[error("{0}")]
    Capability(CapabilityError),
    /// A quota is exceeded.
    #[error("{0}")]
    Quota(QuotaError),
}

impl AdmitError {
    /// When the operation would be allowed; `None` if waiting does not help.
    pub const fn ready_at(&self) -> Option<Instant> {
        match self {
            Self::Quota(error) => error.ready_at,
            Self::Capability(error) => match error.reason {
                CapabilityDenial::Bandwidth { ready_at } => ready_at,
                _ => None,
            },
        }
    }
}

/// A missing capability, or one whose constraints deny the operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CapabilityError {
    pub tenant: Tenant,
    pub capability: Capability,
    pub reason: CapabilityDenial,
}

impl fmt::Display for CapabilityError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (tenant, name) = (self.tenant, self.capability.name());
        let subject = Subject::Tenant(tenant);
        match self.reason {
            CapabilityDenial::NotHeld => write!(
                f,
                "tenant {tenant} does not hold {name}; grant it with cap grant {subject} {name} 1h"
            ),
            reason => write!(
                f,
                "tenant {tenant} cannot use {name} now: {reason}; see cap list"
            ),
        }
    }
}

/// An exceeded quota.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "tenant {tenant} exceeds its quota {name} of {limit} {unit}; raise it with device quota set {tenant} {name} LIMIT",
    name = .resource.name(),
    unit = .resource.unit()
)]
pub struct QuotaError {
    pub tenant: Tenant,
    pub resource: Resource,
    pub limit: u64,
    pub requested: u64,
    /// When the operation would be allowed; `None` if waiting does not help.
    pub ready_at: Option<Instant>,
}
