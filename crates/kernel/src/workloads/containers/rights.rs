//! Checks what a container uses against its tenant's rights.
//!
//! They are checked at each start, and again when the policy or the tenant's capabilities change. `meter.rs` checks the
//! traffic.

use super::container::{Body, Container, State};
use super::program::Trouble;
use crate::handlers::Resource;
use crate::security::Security;
use crate::subsystem::Around;
use alloc::format;
use alloc::string::ToString;
use rayos_base::capability::{Asked, Capability, CapabilitySet};
use rayos_base::subject::Subject;
use rayos_policy::{Class, Object, Verb};
use rayos_socket::packet::Endpoint;

/// What a check depended on: the policy's epoch, and what the tenant held.
pub type Checked = (u64, CapabilitySet);

impl Container {
    pub fn check_rights(&mut self, around: &mut Around) -> Result<(), Trouble> {
        self.checked = Some(self.rights(around));
        let settings = &self.settings;
        for port in &settings.ports {
            let held = self.check_capability(around, Capability::Net, Some(*port));
            held.map_err(|why| format!("port {port}: {why}"))?;
        }
        for (name, _) in &self.volumes {
            // FAT ignores case, so another spelling must not get around a rule.
            let folder = name.to_ascii_lowercase();
            for (capability, verb) in [
                (Capability::DiskRead, Verb::Read),
                (Capability::DiskWrite, Verb::Write),
            ] {
                let held = self.check_capability(around, capability, None);
                held.map_err(|why| format!("volume {name}: {why}"))?;
                self.check_policy(around, verb, Object::new(Class::File, &folder))?;
            }
        }
        let mut secrets = settings.secrets.iter();
        secrets.try_for_each(|name| {
            self.check_policy(around, Verb::Read, Object::new(Class::Key, name))
        })
    }

    /// Ends a program whose tenant has lost a right, before it runs again.
    pub fn maybe_end_forbidden(&mut self, around: &mut Around) {
        let now = around.now();
        let is_here = self.state == State::Running && matches!(self.body, Body::Here(_));
        // Those that wait cost nothing here.
        if is_here
            && self.due.is_some_and(|due| due <= now)
            && self.checked != Some(self.rights(around))
            && let Err(why) = self.check_rights(around)
        {
            self.end(now, State::Failed, format_args!("{why}"));
        }
    }

    pub fn check_destination(&self, around: &mut Around, to: Endpoint) -> Result<(), Trouble> {
        let held = self.check_capability(around, Capability::Net, Some(to.port));
        held.map_err(|why| format!("connection to {to}: {why}"))?;
        let address = to.address.to_string();
        self.check_policy(around, Verb::Connect, Object::new(Class::Network, &address))
    }

    /// What all files of the container may take: `--disk`, or the tenant's quota if that is less.
    pub fn disk_bytes_max(&self, around: &Around) -> usize {
        let mut quotas = around.handlers.quotas(self.tenant());
        let quota = quotas.find(|it| it.resource == Resource::BlockSpace);
        let limits = quota
            .and_then(|it| it.limit)
            .into_iter()
            .chain(self.settings.disk_bytes);
        limits.min().map_or(usize::MAX, |bytes| bytes as usize)
    }

    fn rights(&self, around: &Around) -> Checked {
        let held = around
            .handlers
            .grants()
            .held(Subject::Tenant(self.tenant()));
        (around.get::<Security>().policy.epoch(), held)
    }

    fn check_capability(
        &self,
        around: &mut Around,
        capability: Capability,
        port: Option<u16>,
    ) -> Result<(), Trouble> {
        let asked = Asked {
            port,
            ..Asked::of(Subject::Tenant(self.tenant()), capability)
        };
        around.with(|security: &mut Security, around| {
            security.check_capability(
                around.now(),
                &mut around.handlers,
                &asked,
                self.settings.owner(),
            )
        })
    }

    fn check_policy(
        &self,
        around: &mut Around,
        verb: Verb,
        object: Object<'_>,
    ) -> Result<(), Trouble> {
        let (now, subject) = (around.now(), Subject::Tenant(self.tenant()));
        let security = around.get_mut::<Security>();
        // An administrator has given a pod what its options name, so its own tenant needs no rule that allows it.
        let is_given = self.lease.is_some() && !security.policy.has_denial(subject, verb, &object);
        let subject = if is_given { Subject::KERNEL } else { subject };
        security.check_access(now, subject, (verb, &object), self.settings.owner())
    }
}
