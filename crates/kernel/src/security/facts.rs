//! Gathers the facts for the compliance requirements from the live state.

use super::Security;
use super::measured::boot::RootOfTrust;
use crate::handlers::{DeviceClass, DeviceHandlers};
use rayos_audit::compliance::{
    BootFacts, ComplianceFacts, DefaultDenyFacts, DenialFacts, PolicyFacts,
};
use rayos_base::capability::Capability;
use rayos_base::subject::Subject;
use rayos_base::tenant::Tenant;
use rayos_policy::Policy;

impl Security {
    pub(super) fn facts(&self, handlers: &DeviceHandlers) -> ComplianceFacts {
        let unmeasured = self
            .measured
            .phase_end_times()
            .filter(|(_, ended)| ended.is_none());
        let mut facts = ComplianceFacts {
            denials: Some(DenialFacts {
                counted: self.gate.denied + device_denials(handlers),
                recorded: self.operations_denied(handlers),
            }),
            boot: Some(BootFacts {
                has_tpm: *self.measured.root_of_trust() == RootOfTrust::Tpm,
                is_lost: self.measured.has_tpm_failed(),
                is_incomplete: self.measured.unattested_reason().is_some(),
                phases_unmeasured: unmeasured.count() as u32,
            }),
            policy: Some(PolicyFacts {
                active: *self.policy.digest(),
                measured: self.measured.policy_digest(),
            }),
            tenants_with_admin: Some(tenants_with_admin(handlers)),
            defaults: Some(defaults(handlers)),
            secrets: Some(self.secrets),
            ..ComplianceFacts::default()
        };
        self.audit.add_facts(&mut facts);
        facts
    }
}

/// Returns the tenants in the grant table, except the kernel. Tenants outside the table have never held a right.
fn tenants(handlers: &DeviceHandlers) -> impl Iterator<Item = Tenant> {
    handlers
        .grants()
        .subjects()
        .iter()
        .filter_map(|subject| match *subject {
            Subject::Tenant(tenant) if tenant != Tenant::KERNEL => Some(tenant),
            _ => None,
        })
}

fn device_denials(handlers: &DeviceHandlers) -> u64 {
    let of = |tenant| {
        let denied = DeviceClass::ALL.map(|device| handlers.counts(tenant, device).denied);
        denied.iter().sum::<u64>()
    };
    handlers.tenants().map(of).sum()
}

fn tenants_with_admin(handlers: &DeviceHandlers) -> u32 {
    let grants = handlers.grants();
    let holds = |tenant: &Tenant| {
        let held = grants.held_capabilities(Subject::Tenant(*tenant));
        held.contains(Capability::Administer)
    };
    tenants(handlers).filter(holds).count() as u32
}

/// Checks that tenants without grants are denied every device capability.
fn defaults(handlers: &DeviceHandlers) -> DefaultDenyFacts {
    let grants = handlers.grants();
    let mut facts = DefaultDenyFacts {
        tried: 0,
        allowed: 0,
    };
    for subject in tenants(handlers).map(Subject::Tenant) {
        let is_granted = grants.rights().any(|right| right.to == subject);
        if is_granted || !grants.standing_capabilities(subject).is_empty() {
            continue;
        }
        for capability in Policy::MASKED.iter() {
            facts.tried += 1;
            facts.allowed += u32::from(grants.allows_unconstrained(subject, capability.into()));
        }
    }
    facts
}
