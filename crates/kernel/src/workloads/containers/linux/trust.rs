//! Which Linux containers may share a sandbox, and thus a kernel.
//!
//! Containers with different `--tenant` options never share a sandbox.
//!
//! A privileged container can take over its sandbox, and with it the secrets, files and addresses of the other
//! containers there. So it shares a sandbox only with containers of the same *application*. A container's application
//! is its Compose project. Without a project, it is the container's pod, and without a pod, its service.
//!
//! Sharing within an application gives an attacker nothing new. A user who may change one service of a project may
//! change all of them, and so can read the project's secrets and files anyway. A service without a project can be
//! changed only by users who are not restricted to certain projects.
//!
//! The user who owns a service plays no part here. Ownership only says whose quota the service counts towards, and it
//! passes to the last user who enlarged the service.

use crate::workloads::containers::ContainerSettings;
use alloc::format;
use alloc::string::String;
use rayos_base::tenant::Tenant;

/// The properties that decide whether containers may share a sandbox. A value describes either one container, or all
/// containers that a sandbox has ever run.
#[derive(Clone)]
pub(super) struct TrustDomain {
    tenant: Tenant,
    /// The container's project. Without a project, this is its pod, and without a pod, its service. `None` if the value
    /// describes containers of several applications.
    pub application: Option<String>,
    pub is_privileged: bool,
}

impl TrustDomain {
    pub(super) fn of(settings: &ContainerSettings) -> Self {
        let application = match (settings.project(), &settings.spec.placement.pod) {
            (Some(project), _) => format!("project {project}"),
            (None, Some(pod)) => format!("pod {pod}"),
            (None, None) => format!("service {}", settings.service()),
        };
        Self {
            tenant: settings.spec.security.tenant,
            application: Some(application),
            is_privileged: settings.spec.linux_options().is_privileged()
                || !settings.spec.mounts.shared.is_empty(),
        }
    }

    /// Combines two domains into that of a sandbox that runs the containers of both. Fails if those containers must not
    /// share a kernel.
    pub(super) fn join(&self, other: &Self) -> Result<Self, &'static str> {
        if self.tenant != other.tenant {
            return Err(
                "it would share a machine with another tenant; use the same --tenant, or other volumes",
            );
        }
        let application = self
            .application
            .clone()
            .filter(|_| self.application == other.application);
        let is_privileged = self.is_privileged || other.is_privileged;
        if is_privileged && application.is_none() {
            return Err(
                "a container with privileges (--cap-add, --sysctl) shares volumes only within its project or --pod",
            );
        }
        Ok(Self {
            tenant: self.tenant,
            application,
            is_privileged,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec::Vec;

    fn domain(name: &str, options: &str) -> TrustDomain {
        let mut words = Vec::from(["--name", name]);
        words.extend(options.split_whitespace());
        TrustDomain::of(&ContainerSettings::parse("image", &words).unwrap())
    }

    #[test]
    fn tenants_and_privileged_strangers_share_no_sandbox() {
        let plain = domain("a", "--pod p");
        for (options, is_allowed) in [
            (
                "--cap-add IPC_LOCK --sysctl net.core.somaxconn=9 --tmpfs /t",
                true,
            ),
            ("--pod p --cap-add ALL", true),
            ("--pod p --tenant 1", false),
            ("--cap-add SYS_ADMIN", false),
            ("--sysctl kernel.core_pattern=x", false),
            ("--tmpfs /t:dev", false),
        ] {
            let other = domain("b", options);
            assert_eq!(plain.join(&other).is_ok(), is_allowed, "{options}");
            assert_eq!(other.join(&plain).is_ok(), is_allowed, "{options}");
        }
        let mixed = plain.join(&domain("b", "")).unwrap();
        assert!(mixed.join(&domain("c", "--pod p --cap-add ALL")).is_err());
    }
}
