//! Device handlers: authorise and limit the device operations of tenants.
//!
//! A tenant must hold the capability for an operation and stay within its quotas.
//! Limits: `TENANTS_MAX` tenants; the default quotas are in `resource.rs`.
//! Invariants: usage never exceeds the limit in force when it was charged; a denied operation is not charged.

mod audit;
pub(crate) mod limits;
mod resource;

pub use audit::{AuditEvent, AuditRecord, MERGE_WINDOW as DENIAL_MERGE_WINDOW};
pub use resource::{DeviceClass, InputKind, Operation, QuotaKind, Resource};

use crate::handlers::limits::{
    BLOCK_TENANT_REQUESTS_MAX, GPU_TENANT_BYTES, GPU_TENANT_COMMANDS_MAX,
};
use audit::DeviceAuditLog;
use core::fmt;
use rayos_base::capability::{
    Capability, CapabilityDenial, CapabilityRequest, CapabilitySet, ConcurrencyTicket, Grants,
};
use rayos_base::disk::SECTOR_BYTES;
use rayos_base::fixed::Text;
use rayos_base::limits::LINE_MAX;
use rayos_base::metric::Usage;
use rayos_base::sparse::SparseTable;
use rayos_base::subject::Subject;
use rayos_base::tenant::Tenant;
use rayos_base::time::Instant;
use rayos_base::token::redacted;
use rayos_base::token_bucket::TokenBucket;
use rayos_drivers::limits::INPUT_TENANT_EVENTS_MAX;
use rayos_shell::parse::redact_environment;

pub struct DeviceHandlers {
    tenants: SparseTable<TenantState>,
    grants: Grants,
    audit: DeviceAuditLog,
}

#[derive(Clone)]
struct TenantState {
    quotas: [QuotaState; Resource::ALL.len()],
    counts: [Counts; DeviceClass::ALL.len()],
    inputs: [u64; InputKind::ALL.len()],
    /// Capabilities whose use must be audited.
    audited: CapabilitySet,
}

#[derive(Clone)]
struct QuotaState {
    limit: Option<u64>,
    /// The amount currently held. Used only for `QuotaKind::Held`.
    used: u64,
    high_water: u64,
    denied: u64,
    /// The token bucket. It exists only for quotas that limit a rate.
    bucket: Option<TokenBucket>,
}

counters! {
    /// Counters per tenant and device class.
    #[derive(Copy)]
    pub struct Counts: "device" {
        /// Operations allowed, per tenant and device class.
        allowed,
        /// Operations denied, per tenant and device class.
        denied,
        /// Bytes transferred by the operations that were allowed.
        bytes,
    }
}

/// A quota of a tenant, for reports.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct QuotaView {
    pub resource: Resource,
    /// The limit, or `None` if the resource is unlimited.
    pub limit: Option<u64>,
    /// The amount currently held, or `None` unless the quota's kind is `QuotaKind::Held`.
    pub used: Option<u64>,
    pub high_water: Option<u64>,
    pub denied: u64,
}

/// The quotas that an operation uses.
#[derive(Default)]
struct QuotaCharges {
    bound: Option<(Resource, u64)>,
    held: Option<(Resource, u64)>,
    rate: Option<(Resource, u64)>,
}

impl DeviceHandlers {
    pub fn new() -> Self {
        let mut tenants = SparseTable::new(TenantState::new(Tenant::LAST));
        tenants[Tenant::KERNEL.index()] = TenantState::new(Tenant::KERNEL);
        Self {
            tenants,
            grants: Grants::new(),
            audit: DeviceAuditLog::new(),
        }
    }

    /// Returns the capability grants that every device operation is checked against.
    pub const fn grants(&self) -> &Grants {
        &self.grants
    }

    pub const fn grants_mut(&mut self) -> &mut Grants {
        &mut self.grants
    }

    /// Authorises an operation and counts its resources against the tenant's quotas. Call `release` when the operation
    /// ends, passing any ticket returned here.
    pub fn admit(
        &mut self,
        now: Instant,
        tenant: Tenant,
        operation: Operation,
    ) -> Result<Option<ConcurrencyTicket>, AdmitError> {
        self.admit_frame(now, tenant, operation, || None)
    }

    /// Like `admit`, for a network frame. `port` returns the remote port, and is called only if the fast check fails.
    pub fn admit_frame(
        &mut self,
        now: Instant,
        tenant: Tenant,
        operation: Operation,
        port: impl FnOnce() -> Option<u16>,
    ) -> Result<Option<ConcurrencyTicket>, AdmitError> {
        let result = self.try_admit(now, tenant, operation, port);

        let state = &mut self.tenants[tenant.index()];
        let counts = &mut state.counts[operation.device_class().index()];
        match &result {
            Ok(_) => {
                counts.allowed += 1;
                counts.bytes += operation.byte_count();
                if state.audited.contains(operation.capability()) {
                    self.audit.on_used(now, tenant, operation.capability());
                }
                if let Operation::Input(kind) = operation {
                    state.inputs[kind as usize] += 1;
                }
            }
            Err(error) => {
                counts.denied += 1;
                if let AdmitError::Quota(error) = error {
                    state.quotas[error.resource.index()].denied += 1;
                }
                self.audit.on_refused(now, error);
            }
        }
        result
    }

    fn try_admit(
        &mut self,
        now: Instant,
        tenant: Tenant,
        operation: Operation,
        port: impl FnOnce() -> Option<u16>,
    ) -> Result<Option<ConcurrencyTicket>, AdmitError> {
        let subject = Subject::Tenant(tenant);
        let capability = operation.capability();
        let cost = QuotaCharges::of(operation);
        let state = &mut self.tenants[tenant.index()];
        if self.grants.check_fast(now, subject, capability) {
            let taken = state.try_charge(now, tenant, &cost);
            return taken.map(|()| None).map_err(AdmitError::Quota);
        }

        let request = CapabilityRequest {
            port: port(),
            bytes: operation.byte_count(),
            ..CapabilityRequest::of(subject, capability)
        };
        let passed = self.grants.check(now, &request).map_err(|reason| {
            AdmitError::Capability(CapabilityError {
                tenant,
                capability,
                reason,
            })
        })?;

        if let Err(error) = state.try_charge(now, tenant, &cost) {
            self.grants.refund(&request, passed);
            return Err(AdmitError::Quota(error));
        }

        match passed.ticket {
            // Release the ticket now, because callers do not call `release` for operations that hold no resources.
            Some(ticket) if !operation.needs_release() => self.grants.release(ticket),
            ticket => return Ok(ticket),
        }
        Ok(None)
    }

    /// Releases the resources that `admit` charged. Call this when the operation has ended.
    pub fn release(
        &mut self,
        tenant: Tenant,
        operation: Operation,
        ticket: Option<ConcurrencyTicket>,
    ) {
        if let Some(ticket) = ticket {
            self.grants.release(ticket);
        }
        if let Some((resource, amount)) = QuotaCharges::of(operation).held {
            let quota = &mut self.tenants[tenant.index()].quotas[resource.index()];
            invariant!(
                quota.used >= amount,
                "tenant {tenant} releases more {} than it holds",
                resource.name()
            );
            quota.used -= amount;
        }
    }

    /// Sets the capabilities whose use by the tenant must be audited.
    pub fn set_audited(&mut self, tenant: Tenant, capabilities: CapabilitySet) {
        if self.tenants[tenant.index()].audited != capabilities {
            self.tenants[tenant.index()].audited = capabilities;
        }
    }

    /// Returns the standard tenants, and every tenant that has used a device or has its own quotas.
    pub fn tenants(&self) -> impl Iterator<Item = Tenant> {
        let is_listed = |index| index < Tenant::STANDARD_COUNT || self.tenants.get(index).is_some();
        Tenant::all().filter(move |tenant| is_listed(tenant.index()))
    }

    /// Resets a tenant's limits to the defaults for the tenant `template`. Usage and counters are kept.
    pub fn reset_quotas(&mut self, tenant: Tenant, template: Tenant) {
        for (quota, resource) in self.tenants[tenant.index()]
            .quotas
            .iter_mut()
            .zip(Resource::ALL)
        {
            let default = QuotaState::new(template, resource);
            quota.limit = default.limit;
            quota.bucket = default.bucket;
        }
    }

    /// Records a line typed on a tenant's console, without its secrets.
    pub fn on_console_line(&mut self, now: Instant, tenant: Tenant, line: &str) {
        let counts = &mut self.tenants[tenant.index()].counts[DeviceClass::Console.index()];
        counts.allowed += 1;
        counts.bytes += line.len() as u64;
        let text = Text::truncated(&redacted::<LINE_MAX>(&redact_environment(line)));
        self.audit
            .push(now, tenant, AuditEvent::ConsoleLine { text });
    }

    /// Sets a quota, or removes it if the limit is `None`. Existing usage above the new limit is not revoked.
    pub fn set_quota(
        &mut self,
        now: Instant,
        tenant: Tenant,
        resource: Resource,
        limit: Option<u64>,
    ) {
        let quota = &mut self.tenants[tenant.index()].quotas[resource.index()];
        let before = core::mem::replace(&mut quota.limit, limit);
        if resource.kind() == QuotaKind::Rate {
            quota.bucket = limit.map(|limit| resource.bucket(limit));
        }
        let event = AuditEvent::QuotaSet {
            resource,
            before,
            after: limit,
        };
        self.audit.push(now, tenant, event);
    }

    pub fn quotas(&self, tenant: Tenant) -> impl Iterator<Item = QuotaView> {
        let quotas = self.tenants[tenant.index()].quotas.iter();
        quotas.zip(Resource::ALL).map(|(quota, resource)| {
            let is_held = resource.kind() == QuotaKind::Held;
            QuotaView {
                resource,
                limit: quota.limit,
                used: is_held.then_some(quota.used),
                high_water: is_held.then_some(quota.high_water),
                denied: quota.denied,
            }
        })
    }

    pub fn counts(&self, tenant: Tenant, device: DeviceClass) -> Counts {
        self.tenants[tenant.index()].counts[device.index()]
    }

    /// Returns the number of input events of the given kind that were delivered to a tenant.
    pub fn input_count(&self, tenant: Tenant, kind: InputKind) -> u64 {
        self.tenants[tenant.index()].inputs[kind as usize]
    }

    /// The audit records, oldest first.
    pub fn audit_records(&self) -> impl ExactSizeIterator<Item = &AuditRecord> {
        self.audit.records.iter()
    }

    pub const fn lost_record_count(&self) -> u64 {
        self.audit.overwritten
    }

    /// Passes each tenant's quota usage to `visit`, followed by the usage of the audit log and the grants.
    pub fn visit_usages(&self, visit: &mut dyn FnMut(&Usage)) {
        use Resource::{BlockRequests, GpuMemory, GpuQueue, InputQueue};
        for (resource, usage) in [
            (GpuMemory, usage!(GPU_TENANT_BYTES, used: 0u64)),
            (GpuQueue, usage!(GPU_TENANT_COMMANDS_MAX, used: 0u64)),
            (BlockRequests, usage!(BLOCK_TENANT_REQUESTS_MAX, used: 0u64)),
            (InputQueue, usage!(INPUT_TENANT_EVENTS_MAX, used: 0u64)),
        ] {
            visit(&usage.high_water(0).evicting());
            for state in self.tenants.modified_entries().iter().skip(1) {
                let quota = &state.quotas[resource.index()];
                // Report the quota as a ring buffer, for which being full does not count as overload. Tenants are
                // expected to reach their quotas.
                visit(
                    &usage
                        .used(quota.used)
                        .high_water(quota.high_water)
                        .evicting(),
                );
            }
        }
        visit(&self.audit.usage());
        self.grants.visit_usages(visit);
    }
}

impl Default for DeviceHandlers {
    fn default() -> Self {
        Self::new()
    }
}

impl TenantState {
    fn new(tenant: Tenant) -> Self {
        Self {
            quotas: Resource::ALL.map(|resource| QuotaState::new(tenant, resource)),
            counts: [Counts::default(); DeviceClass::ALL.len()],
            inputs: [0; InputKind::ALL.len()],
            audited: CapabilitySet::NONE,
        }
    }

    /// Charges the operation to all of its quotas. If any would be exceeded, nothing is charged.
    fn try_charge(
        &mut self,
        now: Instant,
        tenant: Tenant,
        cost: &QuotaCharges,
    ) -> Result<(), QuotaError> {
        let over = |resource, requested, limit, ready_at| QuotaError {
            tenant,
            resource,
            limit,
            requested,
            ready_at,
        };

        if let Some((resource, requested)) = cost.bound
            && let Some(limit) = self.quotas[resource.index()].limit
            && requested > limit
        {
            return Err(over(resource, requested, limit, None));
        }
        if let Some((resource, requested)) = cost.held {
            let quota = &self.quotas[resource.index()];
            let limit = quota.limit.unwrap_or(u64::MAX);
            if quota
                .used
                .checked_add(requested)
                .is_none_or(|sum| sum > limit)
            {
                return Err(over(resource, requested, limit, None));
            }
        }

        // The rate is checked last, because a successful check takes its tokens.
        if let Some((resource, requested)) = cost.rate
            && let Some(bucket) = &mut self.quotas[resource.index()].bucket
            && let Err(ready_at) = bucket.take(now, requested)
        {
            return Err(over(resource, requested, bucket.rate_per_s(), ready_at));
        }

        if let Some((resource, requested)) = cost.held {
            let quota = &mut self.quotas[resource.index()];
            quota.used += requested;
            quota.high_water = quota.high_water.max(quota.used);
        }
        Ok(())
    }
}

impl QuotaState {
    fn new(tenant: Tenant, resource: Resource) -> Self {
        let limit = resource.default_limit(tenant);
        let is_rate = resource.kind() == QuotaKind::Rate;
        Self {
            limit,
            used: 0,
            high_water: 0,
            denied: 0,
            bucket: limit
                .filter(|_| is_rate)
                .map(|limit| resource.bucket(limit)),
        }
    }
}

impl QuotaCharges {
    fn of(operation: Operation) -> Self {
        match operation {
            Operation::GpuAllocate { bytes } => Self::held(Resource::GpuMemory, bytes),
            Operation::GpuRender => Self::held(Resource::GpuQueue, 1),
            Operation::NetworkReceive { bytes } => Self::frame(Resource::NetworkIn, bytes),
            Operation::NetworkSend { bytes } => Self::frame(Resource::NetworkOut, bytes),
            Operation::BlockRead { sector, sectors } => {
                Self::transfer(Resource::BlockReads, sector, sectors)
            }
            Operation::BlockWrite { sector, sectors } => {
                Self::transfer(Resource::BlockWrites, sector, sectors)
            }
            Operation::BlockFlush => Self {
                held: Some((Resource::BlockRequests, 1)),
                rate: Some((Resource::BlockWrites, 1)),
                ..Self::default()
            },
            Operation::Input(_) => Self::held(Resource::InputQueue, 1),
            Operation::ConsoleWrite { .. } => Self::default(),
        }
    }

    fn held(resource: Resource, amount: u64) -> Self {
        Self {
            held: Some((resource, amount)),
            ..Self::default()
        }
    }

    fn frame(resource: Resource, bytes: usize) -> Self {
        Self {
            rate: Some((resource, bytes as u64)),
            ..Self::default()
        }
    }

    fn transfer(resource: Resource, sector: u64, sectors: u64) -> Self {
        let end = sector.saturating_add(sectors);
        Self {
            bound: Some((
                Resource::BlockSpace,
                end.saturating_mul(SECTOR_BYTES as u64),
            )),
            held: Some((Resource::BlockRequests, 1)),
            rate: Some((resource, 1)),
        }
    }
}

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

/// The error returned if a tenant lacks a capability, or if the capability's constraints forbid the operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CapabilityError {
    pub tenant: Tenant,
    pub capability: Capability,
    pub reason: CapabilityDenial,
}

impl fmt::Display for CapabilityError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let tenant = self.tenant;
        let name = self.capability.name();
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

#[cfg(test)]
mod tests;
