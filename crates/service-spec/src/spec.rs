//! `ServiceSpec`, and the methods that need several of its groups of fields.

use crate::health::Health;
use crate::lifecycle::Lifecycle;
use crate::mounts::{Mounts, VolumeMount};
use crate::network::Network;
use crate::placement::Placement;
use crate::process::Process;
use crate::project::{DEFAULT_PROJECT, ProjectName};
use crate::resources::Resources;
use crate::security::Security;
use crate::text;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_init_protocol::{LinuxOptions, capability_mask};
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// How a service's containers run, and where.
///
/// Each field is serialised under the name of its shell option. For example, the value of `--memory` is stored under
/// the key `memory` in the group `resources`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceSpec {
    /// The Compose project that the service belongs to.
    #[serde(with = "text::optional")]
    pub project: Option<ProjectName>,
    pub process: Process,
    pub resources: Resources,
    pub mounts: Mounts,
    pub network: Network,
    pub security: Security,
    pub health: Health,
    pub lifecycle: Lifecycle,
    pub placement: Placement,
}

impl ServiceSpec {
    /// Removes the fields that have their default value from `json`, a serialised specification. Keys that are not
    /// fields of the specification are kept.
    pub fn remove_defaults(json: &mut Value) {
        let defaults = serde_json::to_value(Self::default()).unwrap_or_default();
        remove_equal_fields(json, &defaults);
    }

    /// Returns the options for a Linux container, which the init process of its sandbox applies.
    pub fn linux_options(&self) -> LinuxOptions {
        let Self {
            process,
            resources,
            mounts,
            network,
            security,
            ..
        } = self;
        let sysctls = security.sysctls.iter();
        let hosts = network.extra_hosts.iter();

        LinuxOptions {
            tmpfs_mounts: mounts.tmpfs.clone(),
            shm_bytes: resources.shm_bytes_or_default(),
            ulimits: resources.ulimits.clone(),
            added_capabilities: capabilities_mask(&security.added_capabilities),
            dropped_capabilities: capabilities_mask(&security.dropped_capabilities),
            sysctls: Vec::from_iter(sysctls.map(|it| (it.key.replace('.', "/"), it.value.clone()))),
            hosts: Vec::from_iter(hosts.map(|it| (it.name.clone(), it.address))),
            dns_search: network.dns_search.clone(),
            dns_options: network.dns_options.clone(),
            groups: security.groups.clone(),
            has_read_only_root: mounts.has_read_only_root,
            forbids_new_privileges: security.forbids_new_privileges,
            grace_seconds: process.grace_seconds(),
            has_all_privileges: security.has_all_privileges,
            devices: security.devices.clone(),
            has_modules: mounts.has_modules,
            network_mounts: mounts.network_mounts.clone(),
            docker_socket: mounts.docker_socket.clone(),
            has_init: process.has_init,
        }
    }

    /// If the container has the Docker socket, returns the project in whose name it uses the socket.
    pub fn socket_project(&self) -> Option<&str> {
        self.mounts.docker_socket.as_ref()?;
        Some(
            self.project
                .as_ref()
                .map_or(DEFAULT_PROJECT, ProjectName::as_str),
        )
    }

    /// Whether a running container can change from this specification to `new` without being replaced.
    pub fn can_become(&self, new: &Self) -> bool {
        let mut changed = self.clone();
        changed.resources = Resources {
            memory_reservation_bytes: self.resources.memory_reservation_bytes,
            shm_bytes: self.resources.shm_bytes,
            ulimits: self.resources.ulimits.clone(),
            ..new.resources.clone()
        };
        changed.lifecycle.restart = new.lifecycle.restart;
        changed.network.memberships = new.network.memberships.clone();
        changed.network.is_internal = new.network.is_internal;
        // Only the scheduler acts on the placement, so it can change under a running container. The exception is `pod`,
        // which decides whose network and volumes the container shares.
        changed.placement = Placement {
            pod: self.placement.pod.clone(),
            ..new.placement.clone()
        };
        changed == *new
    }

    /// Returns the name of an option or feature that the service uses and that only Linux images support. Returns
    /// `None` if the service uses none, and so could also run as a WebAssembly program.
    pub fn linux_only_feature(&self) -> Option<&'static str> {
        let Self {
            process,
            resources,
            mounts,
            network,
            security,
            ..
        } = self;
        let has_mount = |test: fn(&VolumeMount) -> bool| mounts.volumes.iter().any(test);
        let has_part_of_volume = has_mount(|it| it.is_nocopy || !it.subpath.is_empty());
        let has_repeated_volume = mounts.volume_names().len() < mounts.volumes.len();
        let has_secret_path = mounts.secrets.iter().any(|it| it.file.starts_with('/'));
        let has_reservation = resources.memory_reservation_bytes.is_some();

        let features = [
            (
                "a bind mount, anonymous volume, subpath or nocopy",
                has_part_of_volume,
            ),
            ("a read-only --volume", has_mount(|it| it.is_read_only)),
            ("a second mount of a volume", has_repeated_volume),
            ("--volume /etc/localtime", mounts.localtime.is_some()),
            ("--lan", network.lan.is_some()),
            ("--fstab", !mounts.network_mounts.is_empty()),
            ("--shared", !mounts.shared.is_empty()),
            ("--modules", mounts.has_modules),
            ("--docker-socket", mounts.docker_socket.is_some()),
            ("--privileged", security.has_all_privileges),
            ("--device", !security.devices.is_empty()),
            ("--dns", !network.name_servers.is_empty()),
            ("--dns-search", !network.dns_search.is_empty()),
            ("--dns-option", !network.dns_options.is_empty()),
            (
                "a secret or config outside of /run/secrets",
                has_secret_path,
            ),
            ("a UDP port", network.udp_ports().next().is_some()),
            ("--ip", !network.addresses.is_empty()),
            ("--scrape", network.is_scraper),
            ("--entrypoint", process.entrypoint.is_some()),
            ("--user", process.user.is_some()),
            ("--workdir", process.working_directory.is_some()),
            ("--add-host", !network.extra_hosts.is_empty()),
            ("--cap-add", !security.added_capabilities.is_empty()),
            ("--cap-drop", !security.dropped_capabilities.is_empty()),
            ("--group-add", !security.groups.is_empty()),
            ("--hostname", network.hostname.is_some()),
            ("--memory-reservation", has_reservation),
            ("--shm-size", resources.shm_bytes.is_some()),
            ("--stop-signal", process.stop_signal.is_some()),
            ("--stop-timeout", process.stop_timeout.is_some()),
            ("--sysctl", !security.sysctls.is_empty()),
            ("--tmpfs", !mounts.tmpfs.is_empty()),
            ("--ulimit", !resources.ulimits.is_empty()),
            ("--cpu-rt-runtime", resources.cpu_rt_runtime.is_some()),
            ("--pids-limit", resources.pids_limit.is_some()),
            ("--read-only", mounts.has_read_only_root),
            ("--init", process.has_init),
            ("--no-new-privileges", security.forbids_new_privileges),
        ];
        let used = features.into_iter().find(|(_, is_used)| *is_used);
        used.map(|(feature, _)| feature)
    }
}

fn capabilities_mask(names: &[String]) -> u64 {
    let masks = names.iter().filter_map(|it| capability_mask(it));
    masks.fold(0, |all, mask| all | mask)
}

/// Removes the fields of `json` that `defaults` has with the same value, at any depth.
fn remove_equal_fields(json: &mut Value, defaults: &Value) {
    let (Value::Object(fields), Value::Object(defaults)) = (json, defaults) else {
        return;
    };
    for (key, default) in defaults {
        let Some(value) = fields.get_mut(key) else {
            continue;
        };
        if value == default {
            fields.remove(key);
        } else {
            remove_equal_fields(value, default);
        }
    }
}
