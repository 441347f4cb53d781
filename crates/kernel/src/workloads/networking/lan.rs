//! Who may have an address on the LAN.
//!
//! A container on the LAN is outside the firewall and the rules between projects, so a limited user needs a grant.

use crate::security::users::User;
use crate::subsystem::*;
use crate::workloads::containers::ContainerSettings;
use crate::workloads::containers::service::{ServiceDefinition, ServiceResource};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::report::Report;
use rayos_config::{Configuration, ResourceError};
use rayos_planner::state::Binding;

const USER: Argument = required("USER", ArgumentKind::Text);

pub(super) const COMMANDS: CommandTable = &[extend_command(
    "user",
    actions! {
        "lan list" [] "list the limited users who may give containers an address on the LAN", AUDIT, read_only(list);
        "lan grant" [USER] "let a limited user give containers an address on the LAN", ADMINISTER, mutating(grant);
        "lan revoke" [USER] "take that right back", ADMINISTER, mutating(revoke);
    },
)];

fn list(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let mut table = report.table("users", columns![name projects]);
    for (name, user) in cx
        .config
        .current()
        .all::<User>()
        .filter(|(_, it)| it.may_use_lan)
    {
        table.row(cells! { name, user.projects.join(",").as_str() });
    }
    Ok(())
}

fn grant(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    set_grant(call, cx, true)
}

fn revoke(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    set_grant(call, cx, false)
}

fn set_grant(call: &Call, cx: &mut KernelContext, may_use_lan: bool) -> CommandResult {
    let name = String::from(call.text(USER).unwrap_or_default());
    configure(call, cx, move |config, _| {
        let user = User {
            may_use_lan,
            ..User::find(config, &name)?
        };
        config.put(&name, &user);
        let verb = if may_use_lan { "may" } else { "may not" };
        Ok(format!(
            "{name} {verb} give containers an address on the LAN"
        ))
    })
}

/// Checks that no two links have the same address.
pub(crate) fn check(config: &Configuration) -> Result<(), ResourceError> {
    let mut earlier = Vec::<ContainerSettings>::new();
    for binding in [Binding::Cluster, Binding::Node] {
        for service in
            ServiceDefinition::all_where(config, binding, |it| it.spec.network.lan.is_some())
        {
            let key = ServiceResource::key(config, binding, &service.settings.name);
            let mut why = None;
            if service.replicas > Some(1) {
                why = Some("a service with an address on the LAN has at most one replica".into());
            } else if !service.is_dormant() {
                why = earlier
                    .iter()
                    .find_map(|it| conflict(it, &service.settings));
                earlier.push(service.settings);
            }
            if let Some(why) = why {
                return Err(ResourceError::new(key, why));
            }
        }
    }
    Ok(())
}

fn conflict(first: &ContainerSettings, second: &ContainerSettings) -> Option<String> {
    let pod = &first.spec.placement.pod;
    let [first_ip, second_ip] = [first, second].map(|it| it.spec.network.lan_ip);
    let has_same_mac = first.lan_mac() == second.lan_mac();
    if pod.is_some() && *pod == second.spec.placement.pod {
        let why = "it shares its network with a container that has another address; give both the same rayos.lan-ip";
        return (!has_same_mac || first_ip != second_ip).then(|| why.into());
    }

    // The other container may be in somebody else's project, so it is not named.
    if let Some(ip) = first_ip.filter(|_| first_ip == second_ip) {
        return Some(format!(
            "another container has the address {ip} on the LAN; stop that one, or choose another with ipv4_address or the label rayos.lan-ip"
        ));
    }
    let mac = first.lan_mac().filter(|_| has_same_mac)?;
    Some(format!(
        "another container has the MAC address {mac}; stop that one, or choose another with mac_address"
    ))
}
