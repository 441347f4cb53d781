//! Gives each pod a tenant of its own, unless `--tenant` names one.
//!
//! A container without `--pod` counts as a pod. The tenant holds the capabilities that the pod's options need, and is
//! released together with the pod's last container.

use super::container::Container;
use super::program::ProgramError;
use crate::security::Security;
use crate::subsystem::KernelContext;
use alloc::sync::Arc;
use alloc::vec::Vec;
use rayos_base::capability::{Capability, CapabilitySet};
use rayos_base::subject::Subject;
use rayos_base::tenant::Tenant;

/// Shared by the containers of a pod and the list of leases.
pub type TenantLease = Arc<Tenant>;

impl Container {
    /// The tenant that the container acts as.
    pub fn tenant(&self) -> Tenant {
        self.lease
            .as_deref()
            .copied()
            .unwrap_or(self.settings.tenant)
    }

    fn needs(&self) -> CapabilitySet {
        let mut needs = CapabilitySet::NONE;
        if self.settings.listeners().next().is_some()
            || !self.settings.destinations.is_empty()
            || self.settings.network.is_some()
        {
            needs = needs.with(Capability::Net);
        }
        if !self.volumes.is_empty() {
            needs = needs.with(Capability::DiskRead).with(Capability::DiskWrite);
        }
        needs
    }
}

/// The tenants that pods have leased.
#[derive(Default)]
pub struct TenantLeases(Vec<TenantLease>);

impl TenantLeases {
    /// Assigns the tenant at a container's first start. A restart does not restore rights that an operator has revoked.
    pub(super) fn join(
        &mut self,
        all: &mut [Container],
        index: usize,
        cx: &mut KernelContext,
    ) -> Result<(), ProgramError> {
        if all[index].tenant() != Tenant::KERNEL {
            return Ok(());
        }
        let settings = &all[index].settings;
        let mut pod = all.iter().filter(|it| it.settings.shares_with(settings));
        let shared = pod.find_map(|it| it.lease.clone());
        let brings_rights = shared.is_none() || settings.parent.is_none();
        let lease = shared.map_or_else(|| self.lease(cx), Ok)?;
        if brings_rights {
            let (now, subject) = (cx.now(), Subject::Tenant(*lease));
            let grants = cx.handlers.grants_mut();
            let held = grants.standing(subject) | all[index].needs();
            grants
                .set_standing(now, Subject::KERNEL, subject, held)
                .map_err(|it| it.reason())?;
        }
        all[index].lease = Some(lease);
        Ok(())
    }

    fn lease(&mut self, cx: &mut KernelContext) -> Result<TenantLease, ProgramError> {
        let lease = TenantLease::new(Security::lease_tenant(cx, CapabilitySet::NONE)?);
        // Only the container's options limit the tenant, until an operator sets a quota.
        cx.handlers.reset_quotas(*lease, Tenant::KERNEL);
        self.0.push(lease.clone());
        Ok(lease)
    }

    pub(super) fn release_unused(&mut self, cx: &mut KernelContext) {
        for lease in self
            .0
            .extract_if(.., |it| TenantLease::strong_count(it) == 1)
        {
            Security::release_tenant(cx, *lease);
        }
    }
}
