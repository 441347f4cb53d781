//! Leases tenants to workloads, so that each has rights and quotas of its own.
//!
//! Invariant: a leased tenant inherits no capability or quota from its previous lease.

use super::Security;
use crate::subsystem::KernelContext;
use rayos_base::capability::CapabilitySet;
use rayos_base::subject::Subject;
use rayos_base::tenant::Tenant;

impl Security {
    /// Leases a free tenant with these standing capabilities and the default quotas.
    pub fn lease_tenant(
        cx: &mut KernelContext,
        capabilities: CapabilitySet,
    ) -> Result<Tenant, &'static str> {
        let leased = &mut cx.get_mut::<Self>().leased;
        let free = Tenant::all().find(|it| it.is_leased() && !leased.contains(it));
        let tenant = free.ok_or("all tenants are in use; remove a pod or a virtual machine")?;
        leased.insert(tenant);
        reset(cx, tenant, capabilities);
        Ok(tenant)
    }

    /// Ends a lease, and all rights of the tenant.
    pub fn release_tenant(cx: &mut KernelContext, tenant: Tenant) {
        if cx.get_mut::<Self>().leased.remove(&tenant) {
            reset(cx, tenant, CapabilitySet::NONE);
        }
    }
}

fn reset(cx: &mut KernelContext, tenant: Tenant, capabilities: CapabilitySet) {
    let (now, subject) = (cx.now(), Subject::Tenant(tenant));
    let grants = cx.handlers.grants_mut();
    let held = grants.rights().filter(|right| right.to == subject);
    for number in held
        .map(|right| right.number)
        .collect::<alloc::vec::Vec<_>>()
    {
        // Revocation fails only if the right has just expired.
        let _ = grants.revoke(now, subject, number);
    }
    let set = grants.set_standing(now, Subject::KERNEL, subject, capabilities);
    invariant!(set.is_ok(), "a tenant counts as the last administrator");
    cx.handlers.reset_quotas(tenant, tenant);
    cx.with(|security: &mut Security, cx| security.enforce(&mut cx.handlers));
}
