//! Leases tenants to workloads, so that each has rights and quotas of its own.
//!
//! Invariant: a leased tenant has no capability and no quota of its predecessor.

use super::Security;
use crate::subsystem::Around;
use rayos_base::capability::CapabilitySet;
use rayos_base::subject::Subject;
use rayos_base::tenant::Tenant;

impl Security {
    /// A free tenant with these standing capabilities and the default quotas.
    pub fn lease_tenant(
        around: &mut Around,
        capabilities: CapabilitySet,
    ) -> Result<Tenant, &'static str> {
        let leased = &mut around.get_mut::<Self>().leased;
        let free = Tenant::all().find(|it| it.is_leased() && !leased.contains(it));
        let tenant = free.ok_or("all tenants are in use; remove a pod or a virtual machine")?;
        leased.insert(tenant);
        reset(around, tenant, capabilities);
        Ok(tenant)
    }

    /// Ends a lease, and all rights of the tenant.
    pub fn release_tenant(around: &mut Around, tenant: Tenant) {
        if around.get_mut::<Self>().leased.remove(&tenant) {
            reset(around, tenant, CapabilitySet::NONE);
        }
    }
}

fn reset(around: &mut Around, tenant: Tenant, capabilities: CapabilitySet) {
    let (now, subject) = (around.now(), Subject::Tenant(tenant));
    let grants = around.handlers.grants_mut();
    let held = grants.rights().filter(|right| right.to == subject);
    for number in held
        .map(|right| right.number)
        .collect::<alloc::vec::Vec<_>>()
    {
        // It fails only for a right that has just expired.
        let _ = grants.revoke(now, subject, number);
    }
    let set = grants.set_standing(now, Subject::KERNEL, subject, capabilities);
    invariant!(set.is_ok(), "a tenant counts as the last administrator");
    around.handlers.reset_quotas(tenant, tenant);
    around.with(|security: &mut Security, around| security.enforce(&mut around.handlers));
}
