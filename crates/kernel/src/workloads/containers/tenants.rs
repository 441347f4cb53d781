//! The tenants of pods, and checks of containers against their rights.
//!
//! The containers of a pod share one tenant; a container without `--pod` counts as a pod of its own. A pod without
//! `--tenant` gets a *temporary* tenant: an unused one, with the capabilities that the pod's options need. The tenant
//! is released when the pod's last container is removed.
//!
//! Rights are checked at each start, and again when the policy, the tenant's capabilities or an admin's grants change.
//! Traffic is checked separately, where a container's connections are served.

use super::container::Container;
use super::runtime::ProgramError;
use super::{Lookup, grants};
use crate::handlers::Resource;
use crate::security::Security;
use crate::subsystem::KernelContext;
use alloc::format;
use alloc::string::ToString;
use alloc::sync::Arc;
use alloc::vec::Vec;
use rayos_base::capability::{Capability, CapabilityRequest, CapabilitySet};
use rayos_base::subject::Subject;
use rayos_base::tenant::Tenant;
use rayos_policy::{Object, ObjectClass, Verb};
use rayos_reconciler::Exit;
use rayos_socket::packet::Endpoint;

/// A tenant that is allocated to a pod for as long as the pod exists. `TemporaryTenants` and each container of the pod hold
/// a reference to it.
pub(super) type SharedTenant = Arc<Tenant>;

/// What a check of a container's rights was based on. When it changes, the check must be repeated.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct RightsSnapshot {
    policy_epoch: u64,
    /// The capabilities of the container's tenant.
    pub(super) held: CapabilitySet,
    /// `None` if the container needs no grant, so that most containers ignore a change of the configuration.
    config_generation: Option<u64>,
}

impl Container {
    /// The tenant that the container acts as.
    pub fn tenant(&self) -> Tenant {
        self.temporary_tenant
            .as_deref()
            .copied()
            .unwrap_or(self.settings.spec.security.tenant)
    }

    fn needs(&self) -> CapabilitySet {
        let network = &self.settings.spec.network;
        let mut needs = CapabilitySet::NONE;
        if self.settings.listening_ports().next().is_some()
            || network.udp_ports().next().is_some()
            || !network.destinations.is_empty()
            || network.virtual_network.is_some()
            || self.settings.project().is_some()
            || !network.memberships.is_empty()
            || self.settings.needs_credential()
            || self.features().has_network_stack
        {
            needs = needs.with(Capability::Net);
        }
        if !self.volumes.is_empty() {
            needs = needs.with(Capability::DiskRead).with(Capability::DiskWrite);
        }
        needs
    }

    pub fn check_rights(&mut self, cx: &mut KernelContext) -> Result<(), ProgramError> {
        self.checked = Some(self.rights(cx));
        let settings = &self.settings;
        grants::check(cx.config.current(), &settings.spec)?;

        let published = settings.spec.network.ports.iter().map(|it| it.node);
        for port in published.chain(settings.mesh_port) {
            let held = self.check_capability(cx, Capability::Net, Some(port));
            held.map_err(|why| format!("port {port}: {why}"))?;
        }
        for name in self.volumes.iter().map(|it| &it.volume) {
            // Policy rules see a volume as a directory of the FAT file system, whose names are case-insensitive.
            // Lower-case the name, so that a volume called `DATA` cannot bypass a rule for `data`.
            let folder = name.to_ascii_lowercase();
            for (capability, verb) in [
                (Capability::DiskRead, Verb::Read),
                (Capability::DiskWrite, Verb::Write),
            ] {
                let held = self.check_capability(cx, capability, None);
                held.map_err(|why| format!("volume {name}: {why}"))?;
                self.check_policy(cx, verb, Object::new(ObjectClass::File, &folder))?;
            }
        }
        for secret in &settings.spec.mounts.secrets {
            self.check_policy(cx, Verb::Read, Object::new(ObjectClass::Key, &secret.name))?;
        }
        Ok(())
    }

    /// Ends the program if its tenant has lost a right that the program needs. A paused or stopping program is checked
    /// too, because a project can take its sandbox over and ignore the pause or the stop.
    pub(super) fn end_if_rights_lost(&mut self, cx: &mut KernelContext) {
        let is_outdated = self.checked.is_some_and(|it| it != self.rights(cx));
        if is_outdated
            && self.is_serving()
            && !self.runtime_status().is_on_core
            && let Err(why) = self.check_rights(cx)
        {
            self.end(cx.now(), Exit::failed(why));
        }
    }

    pub fn check_destination(
        &self,
        cx: &mut KernelContext,
        to: Endpoint,
    ) -> Result<(), ProgramError> {
        let held = self.check_capability(cx, Capability::Net, Some(to.port));
        held.map_err(|why| format!("connection to {to}: {why}"))?;
        let address = to.address.to_string();
        self.check_policy(
            cx,
            Verb::Connect,
            Object::new(ObjectClass::Network, &address),
        )
    }

    /// Disk limit for all the container's files: the lesser of `--disk` and the tenant's quota.
    pub fn disk_bytes_max(&self, cx: &KernelContext) -> usize {
        let mut quotas = cx.handlers.quotas(self.tenant());
        let quota = quotas.find(|it| it.resource == Resource::BlockSpace);
        let quota_bytes = quota.and_then(|it| it.limit).unwrap_or(u64::MAX);
        let own_bytes = self.settings.spec.resources.disk_bytes.unwrap_or(u64::MAX);
        quota_bytes.min(own_bytes) as usize
    }

    fn rights(&self, cx: &KernelContext) -> RightsSnapshot {
        let held = cx
            .handlers
            .grants()
            .held_capabilities(Subject::Tenant(self.tenant()));
        let may_need_grant = grants::may_need_grant(&self.settings.spec);
        RightsSnapshot {
            policy_epoch: cx.get::<Security>().policy.epoch(),
            held,
            config_generation: may_need_grant.then_some(cx.config.generation),
        }
    }

    fn check_capability(
        &self,
        cx: &mut KernelContext,
        capability: Capability,
        port: Option<u16>,
    ) -> Result<(), ProgramError> {
        let request = CapabilityRequest {
            port,
            ..CapabilityRequest::of(Subject::Tenant(self.tenant()), capability)
        };
        cx.with(|security: &mut Security, cx| {
            security.check_capability(cx.now(), &mut cx.handlers, &request, self.settings.owner())
        })
    }

    fn check_policy(
        &self,
        cx: &mut KernelContext,
        verb: Verb,
        object: Object<'_>,
    ) -> Result<(), ProgramError> {
        let now = cx.now();
        let subject = Subject::Tenant(self.tenant());
        let security = cx.get_mut::<Security>();
        // The policy has no allow rules for a temporary tenant. It needs none, because the access
        // comes from the pod's options, which an administrator has chosen. So check the access as the kernel, unless a
        // deny rule matches the tenant.
        let is_given = self.temporary_tenant.is_some()
            && !security.policy.is_explicitly_denied(subject, verb, &object);
        let subject = if is_given { Subject::KERNEL } else { subject };
        security.check_access(now, subject, verb, &object, self.settings.owner())
    }
}

/// The temporary tenants that are allocated to pods without `--tenant`.
#[derive(Default)]
pub(super) struct TemporaryTenants(Vec<SharedTenant>);

impl TemporaryTenants {
    /// At the first start of the container `all[index]`, gives it the temporary tenant of its pod, and grants that tenant
    /// the capabilities that the container needs. A container with `--tenant` is left alone. Later starts change
    /// nothing, so that a restart does not restore rights that an operator has revoked.
    pub(super) fn assign(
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
        let shared = pod.find_map(|it| it.temporary_tenant.clone());
        let brings_rights = shared.is_none() || settings.parent.is_none();
        let tenant = match shared {
            Some(tenant) => tenant,
            None => self.allocate(cx)?,
        };
        if brings_rights {
            let now = cx.now();
            let subject = Subject::Tenant(*tenant);
            let grants = cx.handlers.grants_mut();
            let held = grants.standing_capabilities(subject) | all[index].needs();
            grants
                .set_standing_capabilities(now, Subject::KERNEL, subject, held)
                .map_err(|it| it.reason())?;
        }
        all[index].temporary_tenant = Some(tenant);
        Ok(())
    }

    fn allocate(&mut self, cx: &mut KernelContext) -> Result<SharedTenant, ProgramError> {
        let tenant = SharedTenant::new(Security::allocate_tenant(cx, CapabilitySet::NONE)?);
        // Give the tenant the kernel's quotas, which are unlimited. Until an operator sets a quota, the container is
        // therefore limited only by its own options.
        cx.handlers.reset_quotas(*tenant, Tenant::KERNEL);
        self.0.push(tenant.clone());
        Ok(tenant)
    }

    pub(super) fn release_unused(&mut self, cx: &mut KernelContext) {
        for tenant in self
            .0
            .extract_if(.., |it| SharedTenant::strong_count(it) == 1)
        {
            Security::release_tenant(cx, *tenant);
        }
    }
}
