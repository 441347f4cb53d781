//! The device audit log of denials, console lines and quota changes.
//!
//! Repeated denials with the same tenant and cause are merged into one record per second. One tenant therefore cannot
//! push the records of others out of the log.

use super::resource::Resource;
use super::{AdmitError, CapabilityError, QuotaError};
use crate::handlers::limits::{DEVICE_AUDIT_MAX, DEVICE_AUDIT_TEXT_MAX};
use alloc::collections::VecDeque;
use rayos_base::capability::{Capability, CapabilityDenial};
use rayos_base::fixed::Text;
use rayos_base::metric::Usage;
use rayos_base::sparse::SparseTable;
use rayos_base::tenant::Tenant;
use rayos_base::time::{Duration, Instant};

/// Denials for the same reason within this time are merged.
pub const MERGE_WINDOW: Duration = Duration::from_secs(1);

#[derive(Clone, Debug)]
pub struct AuditRecord {
    /// Sequence number since boot.
    pub number: u64,
    pub at: Instant,
    pub tenant: Tenant,
    pub event: AuditEvent,
}

#[derive(Clone, Debug)]
pub enum AuditEvent {
    Denied {
        resource: Resource,
        limit: u64,
        /// The largest requested amount.
        requested: u64,
        times: u64,
    },
    /// The operation was denied because the tenant lacks a capability, or because the capability's constraints forbid
    /// it.
    Forbidden {
        capability: Capability,
        /// The reason for the most recent of the merged denials.
        reason: CapabilityDenial,
        times: u64,
    },
    /// The tenant used a capability whose use must be audited under the security policy.
    Used {
        capability: Capability,
        times: u64,
    },
    ConsoleLine {
        text: Text<DEVICE_AUDIT_TEXT_MAX>,
    },
    QuotaSet {
        resource: Resource,
        before: Option<u64>,
        after: Option<u64>,
    },
}

#[derive(Default)]
pub(super) struct DeviceAuditLog {
    /// The audit records. The queue never grows beyond its initial capacity.
    pub records: VecDeque<AuditRecord>,
    pub overwritten: u64,
    /// Record number of the latest denial, per tenant and quota.
    quota_denials: SparseTable<[Option<u64>; Resource::ALL.len()]>,
    /// Record number of the latest denial, per tenant and capability.
    capability_denials: SparseTable<[Option<u64>; Capability::ALL.len()]>,
    /// Record number of the latest audited use, per tenant and capability.
    uses: SparseTable<[Option<u64>; Capability::ALL.len()]>,
}

impl DeviceAuditLog {
    pub(super) fn new() -> Self {
        Self {
            records: VecDeque::with_capacity(DEVICE_AUDIT_MAX),
            ..Self::default()
        }
    }

    pub(super) fn on_refused(&mut self, now: Instant, error: &AdmitError) {
        match error {
            AdmitError::Quota(error) => self.on_denied(now, error),
            AdmitError::Capability(error) => self.on_forbidden(now, error),
        }
    }

    fn on_forbidden(&mut self, now: Instant, error: &CapabilityError) {
        let key = (error.tenant.index(), error.capability.index());
        let newest = self.mergeable(now, self.capability_denials[key.0][key.1]);
        if let Some(AuditEvent::Forbidden { reason, times, .. }) = newest {
            *reason = error.reason;
            *times += 1;
            return;
        }
        let event = AuditEvent::Forbidden {
            capability: error.capability,
            reason: error.reason,
            times: 1,
        };
        self.capability_denials[key.0][key.1] = Some(self.push(now, error.tenant, event));
    }

    pub(super) fn on_used(&mut self, now: Instant, tenant: Tenant, capability: Capability) {
        let key = (tenant.index(), capability.index());
        if let Some(AuditEvent::Used { times, .. }) = self.mergeable(now, self.uses[key.0][key.1]) {
            *times += 1;
            return;
        }
        let event = AuditEvent::Used {
            capability,
            times: 1,
        };
        self.uses[key.0][key.1] = Some(self.push(now, tenant, event));
    }

    fn on_denied(&mut self, now: Instant, error: &QuotaError) {
        let key = (error.tenant.index(), error.resource.index());
        if let Some(AuditEvent::Denied {
            requested, times, ..
        }) = self.mergeable(now, self.quota_denials[key.0][key.1])
        {
            *requested = (*requested).max(error.requested);
            *times += 1;
            return;
        }
        let event = AuditEvent::Denied {
            resource: error.resource,
            limit: error.limit,
            requested: error.requested,
            times: 1,
        };
        self.quota_denials[key.0][key.1] = Some(self.push(now, error.tenant, event));
    }

    /// Adds a record; returns its number.
    pub(super) fn push(&mut self, at: Instant, tenant: Tenant, event: AuditEvent) -> u64 {
        if self.records.len() == DEVICE_AUDIT_MAX {
            self.records.pop_front();
            self.overwritten += 1;
        }
        let number = self.overwritten + self.records.len() as u64;
        self.records.push_back(AuditRecord {
            number,
            at,
            tenant,
            event,
        });
        number
    }

    /// Returns the event of record `number`, if it is still stored and younger than `MERGE_WINDOW`.
    fn mergeable(&mut self, now: Instant, number: Option<u64>) -> Option<&mut AuditEvent> {
        let index = number?.checked_sub(self.overwritten)?;
        let record = self.records.get_mut(index as usize)?;
        (now.since(record.at) < MERGE_WINDOW).then_some(&mut record.event)
    }

    pub(super) fn usage(&self) -> Usage {
        usage!(DEVICE_AUDIT_MAX, used: self.records.len()).evicting()
    }
}
