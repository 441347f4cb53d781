//! Checks what a container uses against its tenant's rights.
//!
//! They are checked at each start, and again when the policy or the tenant's capabilities change. `meter.rs` checks the
//! traffic.

use super::container::{Body, Container, State};
use super::program::Trouble;
use super::settings::Settings;
use crate::base::capability::{Asked, Capability, CapabilitySet};
use crate::base::subject::Subject;
use crate::drivers::handlers::Resource;
use crate::net::packet::Endpoint;
use crate::security::Security;
use crate::security::policy::{Class, Object, Verb};
use crate::subsystem::Around;
use alloc::format;
use alloc::string::ToString;

/// What a check depended on: the policy's epoch, and what the tenant held.
pub type Checked = (u64, CapabilitySet);

impl Container {
    pub fn check_rights(&mut self, around: &mut Around) -> Result<(), Trouble> {
        let settings = &self.settings;
        self.checked = Some(current(around, settings));
        for port in &settings.ports {
            let held = check_capability(around, settings, Capability::Net, Some(*port));
            held.map_err(|why| format!("port {port}: {why}"))?;
        }
        for (name, _) in &self.volumes {
            // FAT ignores case, so another spelling must not get around a rule.
            let folder = name.to_ascii_lowercase();
            for (capability, verb) in [
                (Capability::DiskRead, Verb::Read),
                (Capability::DiskWrite, Verb::Write),
            ] {
                let held = check_capability(around, settings, capability, None);
                held.map_err(|why| format!("volume {name}: {why}"))?;
                check_policy(around, settings, verb, Object::new(Class::File, &folder))?;
            }
        }
        let mut secrets = settings.secrets.iter();
        secrets.try_for_each(|name| {
            check_policy(around, settings, Verb::Read, Object::new(Class::Key, name))
        })
    }

    /// Ends a program whose tenant has lost a right, before it runs again.
    pub fn maybe_end_forbidden(&mut self, around: &mut Around) {
        let now = around.now();
        let is_here = self.state == State::Running && matches!(self.body, Body::Here(_));
        // Those that wait cost nothing here.
        if is_here
            && self.due.is_some_and(|due| due <= now)
            && self.checked != Some(current(around, &self.settings))
            && let Err(why) = self.check_rights(around)
        {
            self.end(now, State::Failed, format_args!("{why}"));
        }
    }
}

pub fn check_destination(
    around: &mut Around,
    settings: &Settings,
    to: Endpoint,
) -> Result<(), Trouble> {
    let held = check_capability(around, settings, Capability::Net, Some(to.port));
    held.map_err(|why| format!("connection to {to}: {why}"))?;
    let address = to.address.to_string();
    check_policy(
        around,
        settings,
        Verb::Connect,
        Object::new(Class::Network, &address),
    )
}

/// What all files of the container may take: `--disk`, or the tenant's quota if that is less.
pub fn disk_bytes_max(around: &Around, settings: &Settings) -> usize {
    let mut quotas = around.handlers.quotas(settings.tenant);
    let quota = quotas.find(|it| it.resource == Resource::BlockSpace);
    let limits = quota
        .and_then(|it| it.limit)
        .into_iter()
        .chain(settings.disk_bytes);
    limits.min().map_or(usize::MAX, |bytes| bytes as usize)
}

fn current(around: &Around, settings: &Settings) -> Checked {
    let held = around
        .handlers
        .grants()
        .held(Subject::Tenant(settings.tenant));
    (around.get::<Security>().policy.epoch(), held)
}

fn check_capability(
    around: &mut Around,
    settings: &Settings,
    capability: Capability,
    port: Option<u16>,
) -> Result<(), Trouble> {
    let asked = Asked {
        port,
        ..Asked::of(Subject::Tenant(settings.tenant), capability)
    };
    around.with(|security: &mut Security, around| {
        security.check_capability(around.now(), &mut around.handlers, &asked, settings.owner())
    })
}

fn check_policy(
    around: &mut Around,
    settings: &Settings,
    verb: Verb,
    object: Object<'_>,
) -> Result<(), Trouble> {
    let (now, subject) = (around.now(), Subject::Tenant(settings.tenant));
    let security = around.get_mut::<Security>();
    security.check_access(now, subject, (verb, &object), settings.owner())
}
