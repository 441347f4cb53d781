//! The device handlers' records: denials, console lines, quota changes.
//!
//! Repeated denials are merged into one record per second for each tenant and quota or
//! capability, so a tenant cannot push the records of others out of the ring.

use super::admit_error::{AdmitError, CapabilityError, QuotaError};
use super::resource::Resource;
use alloc::collections::VecDeque;
use rayos_base::capability::{Capability, Refusal};
use rayos_base::fixed::Text;
use rayos_base::limits::{DEVICE_AUDIT_MAX, DEVICE_AUDIT_TEXT_MAX};
use rayos_base::metric::Usage;
use rayos_base::sparse::Sparse;
use rayos_base::tenant::Tenant;
use rayos_base::time::{Duration, Instant};

/// Denials for the same reason within this time are merged.
pub const MERGE_WITHIN: Duration = Duration::from_secs(1);

#[derive(Clone, Debug)]
pub struct AuditRecord {
    /// Counts records since boot.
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
        wanted: u64,
        times: u64,
    },
    /// Denied for lack of a capability, or by its constraints.
    Forbidden {
        capability: Capability,
        /// The latest reason.
        refusal: Refusal,
        times: u64,
    },
    /// Allowed, and audited by a rule of the security policy.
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

pub struct Audit {
    /// Never grows beyond its initial capacity.
    records: VecDeque<AuditRecord>,
    next: u64,
    forgotten: u64,
    /// The latest denial of each tenant and quota.
    denials: Sparse<[Option<u64>; Resource::ALL.len()]>,
    /// The latest denial of each tenant and capability.
    refusals: Sparse<[Option<u64>; Capability::ALL.len()]>,
    /// The latest audited use of each tenant and capability.
    uses: Sparse<[Option<u64>; Capability::ALL.len()]>,
}

impl Audit {
    pub fn new() -> Self {
        Self {
            records: VecDeque::with_capacity(DEVICE_AUDIT_MAX),
            next: 0,
            forgotten: 0,
            denials: Sparse::default(),
            refusals: Sparse::default(),
            uses: Sparse::default(),
        }
    }

    pub fn on_refused(&mut self, now: Instant, error: &AdmitError) {
        match error {
            AdmitError::Quota(error) => self.on_denied(now, error),
            AdmitError::Capability(error) => self.on_forbidden(now, error),
        }
    }

    fn on_forbidden(&mut self, now: Instant, error: &CapabilityError) {
        let place = (error.tenant.index(), error.capability.index());
        let newest = self.refusals[place.0][place.1];
        if let Some(record) = newest.and_then(|number| self.find(number))
            && now.since(record.at) < MERGE_WITHIN
            && let AuditEvent::Forbidden { refusal, times, .. } = &mut record.event
        {
            *refusal = error.refusal;
            *times += 1;
            return;
        }
        let event = AuditEvent::Forbidden {
            capability: error.capability,
            refusal: error.refusal,
            times: 1,
        };
        let number = self.push(now, error.tenant, event);
        self.refusals[place.0][place.1] = Some(number);
    }

    pub fn on_used(&mut self, now: Instant, tenant: Tenant, capability: Capability) {
        let place = (tenant.index(), capability.index());
        let newest = self.uses[place.0][place.1];
        if let Some(record) = newest.and_then(|number| self.find(number))
            && now.since(record.at) < MERGE_WITHIN
            && let AuditEvent::Used { times, .. } = &mut record.event
        {
            *times += 1;
            return;
        }
        let event = AuditEvent::Used {
            capability,
            times: 1,
        };
        self.uses[place.0][place.1] = Some(self.push(now, tenant, event));
    }

    fn on_denied(&mut self, now: Instant, error: &QuotaError) {
        let newest = self.denials[error.tenant.index()][error.resource.index()];
        if let Some(record) = newest.and_then(|number| self.find(number))
            && now.since(record.at) < MERGE_WITHIN
            && let AuditEvent::Denied { wanted, times, .. } = &mut record.event
        {
            *wanted = (*wanted).max(error.wanted);
            *times += 1;
            return;
        }
        let number = self.push(
            now,
            error.tenant,
            AuditEvent::Denied {
                resource: error.resource,
                limit: error.limit,
                wanted: error.wanted,
                times: 1,
            },
        );
        self.denials[error.tenant.index()][error.resource.index()] = Some(number);
    }

    /// Adds a record; returns its number.
    pub fn push(&mut self, at: Instant, tenant: Tenant, event: AuditEvent) -> u64 {
        if self.records.len() == DEVICE_AUDIT_MAX {
            self.records.pop_front();
            self.forgotten += 1;
        }
        let number = self.next;
        self.next += 1;
        self.records.push_back(AuditRecord {
            number,
            at,
            tenant,
            event,
        });
        number
    }

    fn find(&mut self, number: u64) -> Option<&mut AuditRecord> {
        let index = usize::try_from(number.checked_sub(self.forgotten)?).ok()?;
        self.records.get_mut(index)
    }

    /// Oldest first.
    pub fn records(&self) -> impl ExactSizeIterator<Item = &AuditRecord> {
        self.records.iter()
    }

    /// Records that were overwritten.
    pub const fn forgotten(&self) -> u64 {
        self.forgotten
    }

    pub fn usage(&self) -> Usage {
        usage!(DEVICE_AUDIT_MAX, used: self.records.len()).ring()
    }
}

impl Default for Audit {
    fn default() -> Self {
        Self::new()
    }
}
