//! The options that need an admin's grant in the project of a limited user.
//!
//! A limited user may enter all containers of a project, and so can use their grants, even if an admin deployed them.
//! The configuration is checked when it changes. But it has only the latest version of each service, and an older one
//! runs after a failed update. So each container is checked too, together with its other rights.

use super::shared_paths::SharedPath;
use crate::security::users::{ClosedSocket, limited_operators};
use alloc::format;
use alloc::string::String;
use rayos_config::Configuration;
use rayos_init_protocol::NetworkFileSystem;
use rayos_service_spec::ServiceSpec;

/// Whether the result of `check` can depend on the configuration.
pub(super) const fn may_need_grant(spec: &ServiceSpec) -> bool {
    let has_share = !spec.mounts.shared.is_empty() || !spec.mounts.network_mounts.is_empty();
    spec.project.is_some() && (spec.network.lan.is_some() || has_share)
}

/// Fails if a limited user could reach the LAN or a share through such a container, and has no right to that.
pub(crate) fn check(config: &Configuration, spec: &ServiceSpec) -> Result<(), String> {
    let Some(project) = &spec.project else {
        return Ok(());
    };
    let project = project.as_str();

    if spec.network.lan.is_some()
        && let Some((name, _)) = limited_operators(config, project).find(|(_, it)| !it.may_use_lan)
    {
        return Err(format!(
            "{name} may enter the containers of {project}, but has no right to the LAN; an admin grants it with: user lan grant {name}"
        ));
    }

    // What an operator has started outlives that operator.
    let closed = config.get::<ClosedSocket>(project);
    if spec.network.lan.is_some()
        && let Some(ClosedSocket { user, .. }) = closed.as_ref().filter(|it| !it.may_use_lan)
    {
        return Err(format!(
            "{user} could enter the containers of {project}, but had no right to the LAN; remove all of them, and deploy the project again"
        ));
    }

    if let Some(remedy) = missing_share_grant(config, spec, project) {
        if let Some((name, _)) = limited_operators(config, project).next() {
            return Err(format!(
                "{name} may enter the containers of {project}, but has no right to a share that they mount; see {remedy}"
            ));
        }
        if let Some(ClosedSocket { user, .. }) = closed {
            return Err(format!(
                "{user} could enter the containers of {project}, but had no right to a share that they mount; see {remedy}"
            ));
        }
    }
    Ok(())
}

/// If the project has no grant for a share that `spec` mounts, returns the command that helps.
fn missing_share_grant(
    config: &Configuration,
    spec: &ServiceSpec,
    project: &str,
) -> Option<String> {
    for mount in &spec.mounts.shared {
        // Removing a shared path removes its grants too.
        let Some((path, shared)) = SharedPath::containing(config, &mount.source) else {
            return Some(format!("project shared add {}", mount.source));
        };
        if !shared.projects.contains(project) {
            return Some(format!("project shared grant {path} {project}"));
        }
    }

    let mut shares = spec.mounts.network_mounts.iter();
    let has_nfs = shares.any(|it| it.file_system != NetworkFileSystem::Cifs);
    has_nfs.then(|| "project shared add, in place of the NFS volume".into())
}
