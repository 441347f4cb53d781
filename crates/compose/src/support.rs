//! What RayOS cannot honour, and what to do instead.

use crate::errors::ComposeErrors;
use crate::model::{Located, Mount, MountSource, OtherKeys, Project, Service};
use crate::scalars;
use alloc::string::String;

/// Keys that describe a service, or concern only Docker's own tools.
const DESCRIPTIVE_KEYS: &[&str] = &[
    "annotations",
    "attach",
    "deploy.labels",
    "deploy.restart_policy.delay",
    "deploy.restart_policy.window",
    // Docker Compose ignores it too.
    "deploy.resources.reservations.cpus",
    "develop",
    "label_file",
    "logging",
    // There is no swap.
    "mem_swappiness",
    "memswap_limit",
    "volumes.bind.create_host_path",
    "volumes.bind.selinux",
];

/// The keys of `logging` that have an effect, in the order of the parameters of `log_bytes`.
pub const LOG_KEYS: [&str; 3] = [
    "logging.driver",
    "logging.options.max-size",
    "logging.options.max-file",
];

/// Keys with a value that asks for what RayOS does anyway.
const DEFAULTS: &[(&str, &str)] = &[
    ("cgroup", "private"),
    ("deploy.mode", "replicated"),
    ("ipc", "private"),
    ("isolation", "default"),
    ("platform", "linux"),
    ("platform", "linux/amd64"),
    ("platform", "linux/x86_64"),
    ("platform", "wasi/wasm"),
    ("platform", "wasi/wasm32"),
    ("platform", "wasip1/wasm"),
    ("platform", "wasip2/wasm"),
    ("privileged", "false"),
    ("runtime", "io.containerd.runc.v2"),
    ("runtime", "io.containerd.wasmedge.v1"),
    ("runtime", "io.containerd.wasmer.v1"),
    ("runtime", "io.containerd.wasmtime.v1"),
    ("runtime", "runc"),
];

/// Returns how much output to keep for Docker's log driver and its options, which are empty if missing. `None` stands
/// for the default. Fails if `max_size` is no size.
pub fn log_bytes(
    driver: &str,
    max_size: &str,
    max_file: &str,
) -> Result<Option<u64>, &'static str> {
    if driver == "none" {
        return Ok(Some(0));
    } else if matches!(max_size, "" | "0" | "-1") {
        return Ok(None);
    }

    let file_bytes = scalars::size(max_size)?;
    let default_files = if driver == "local" { 5 } else { 1 };
    let files = max_file.parse::<u64>().unwrap_or(default_files).max(1);
    Ok(Some(file_bytes.saturating_mul(files)))
}

const IN_MACHINE: &str = "remove it, because containers run in virtual machines";

/// What is at or below these paths describes or controls a host, so an empty directory cannot stand in for it.
const HOST_PATHS: &[&str] = &[
    "/boot",
    "/dev",
    "/etc/group",
    "/etc/hostname",
    "/etc/hosts",
    "/etc/localtime",
    "/etc/machine-id",
    "/etc/os-release",
    "/etc/passwd",
    "/etc/resolv.conf",
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/timezone",
    "/lib/modules",
    "/proc",
    "/run",
    "/sys",
    "/usr/share/zoneinfo",
    "/var/lib/docker",
    "/var/run",
];

/// Keys of the specification, with the remedy.
const UNSUPPORTED_KEYS: &[(&[&str], &str)] = &[
    (
        &["devices", "device_cgroup_rules", "gpus"],
        "remove it, because a container gets no device of the node",
    ),
    (&["privileged"], "name the capabilities in cap_add"),
    (
        &[
            "cgroup",
            "cgroup_parent",
            "ipc",
            "isolation",
            "pid",
            "runtime",
            "userns_mode",
            "uts",
        ],
        IN_MACHINE,
    ),
    (&["platform"], "use an image for linux/amd64"),
    (
        &["dns", "dns_opt", "dns_search", "domainname"],
        "remove it, because the node resolves names",
    ),
    (&["external_links"], "use connect"),
    (&["volumes_from"], "name the volumes"),
    (&["deploy.mode"], "use deploy.replicas"),
    (
        &[
            "deploy.placement.constraints",
            "deploy.placement.preferences",
        ],
        "use deploy.node",
    ),
    (
        &["post_start", "pre_stop"],
        "move the command into the entry point",
    ),
    (
        &[
            "blkio_config",
            "cpu_count",
            "cpu_percent",
            "cpu_period",
            "cpu_quota",
            "cpu_shares",
            "cpuset",
            "deploy.resources",
            "oom_kill_disable",
            "oom_score_adj",
            "storage_opt",
        ],
        "use mem_limit, cpus or disk_limit",
    ),
    (
        &[
            "deploy.endpoint_mode",
            "deploy.rollback_config",
            "deploy.update_config",
            "mac_address",
            "use_api_socket",
            "volumes",
        ],
        "remove it",
    ),
];

/// Adds an error for all that cannot be honoured. Of a service's `other` keys, only those unknown here remain.
pub fn check_support(project: &mut Project, errors: &mut ComposeErrors) {
    for service in &mut project.services {
        if let (Some(line), None) = (service.build, &service.image) {
            refuse(
                errors,
                line,
                "build",
                "push the image to a registry, and name it in image",
            );
        }

        let is_isolated = service.is_internal(&project.networks);
        // Docker does not publish such a port, so the author may rely on it being closed.
        if is_isolated && let Some(port) = service.ports.first() {
            refuse(
                errors,
                port.line,
                "publishing from an internal network",
                "use expose, or join another network",
            );
        }

        check_network(service, errors);
        check_mounts(service, errors);
        check_process(service, errors);
        check_other_keys(&mut service.other, errors);
    }

    let sections = [
        &project.volumes,
        &project.networks,
        &project.secrets,
        &project.configs,
    ];
    for (_, declaration) in sections.into_iter().flatten() {
        for (path, Located { line, value }) in &declaration.value.other {
            let key = path.split('.').next().unwrap_or_default();
            match (key, value.first().map(String::as_str)) {
                ("labels" | "attachable" | "ipam" | "enable_ipv6", _)
                | ("driver", Some("local" | "bridge" | "overlay")) => {}
                _ => refuse(errors, *line, key, "remove it"),
            }
        }
    }
}

fn refuse(errors: &mut ComposeErrors, line: usize, what: &str, remedy: &str) {
    errors.add(line, format_args!("{what} is not supported; {remedy}"));
}

fn check_network(service: &Service, errors: &mut ComposeErrors) {
    if let Some(mode) = &service.network_mode
        && !matches!(&*mode.value, "bridge" | "none")
        && service.network_owner().is_none()
    {
        refuse(
            errors,
            mode.line,
            "network_mode",
            "publish ports, or use network_mode: service:NAME",
        );
    }
    for Located { line, value: port } in service.ports.iter().chain(&service.expose) {
        if port.host_ip.is_some_and(|it| !it.is_unspecified()) {
            refuse(
                errors,
                *line,
                "a port on one address",
                "use expose, or remove the address to publish it to everybody",
            );
        }
    }
}

fn check_mounts(service: &Service, errors: &mut ComposeErrors) {
    for Located { line, value: mount } in &service.volumes {
        if let Some((what, remedy)) = mount.refusal() {
            refuse(errors, *line, what, remedy);
        }
    }
}

impl Mount {
    /// What is not supported about it, and the remedy.
    pub fn refusal(&self) -> Option<(&'static str, &'static str)> {
        match &self.source {
            MountSource::Bind(path) if path.ends_with("docker.sock") => Some((
                "the Docker socket",
                "remove the mount, or the service if it manages containers (Testcontainers: set TESTCONTAINERS_RYUK_DISABLED=true)",
            )),
            MountSource::Bind(_) if self.is_time_zone() || self.is_system_data() => None,
            MountSource::Bind(path) if is_host_path(path) => Some((
                "a mount of the host's system",
                "remove it, or mount a file of the project, such as ./file",
            )),
            _ => None,
        }
    }
}

fn is_host_path(path: &str) -> bool {
    let mut rests = HOST_PATHS.iter().filter_map(|it| path.strip_prefix(it));
    let is_listed = rests.any(|rest| rest.is_empty() || rest.starts_with('/'));
    let is_socket = path.starts_with('/') && path.ends_with(".sock");
    is_listed || is_socket || matches!(path, "/" | "/etc")
}

fn check_process(service: &Service, errors: &mut ComposeErrors) {
    for Located { line, value } in &service.security_opt {
        if !is_supported_security_option(value) {
            refuse(errors, *line, value, IN_MACHINE);
        }
    }
    for Located { line, value } in service.extra_hosts.values() {
        if value.iter().any(|it| it == "host-gateway") {
            refuse(errors, *line, "host-gateway", "write an IP address");
        }
    }
}

pub fn is_supported_security_option(option: &str) -> bool {
    matches!(
        option.split_once([':', '=']).unwrap_or((option, "true")),
        ("no-new-privileges", "true" | "false")
            | ("apparmor" | "seccomp", "unconfined")
            | ("label", "disable")
    )
}

fn check_other_keys(other: &mut OtherKeys, errors: &mut ComposeErrors) {
    other.retain(|path, Located { line, value }| {
        if LOG_KEYS.contains(&path.as_str()) {
            return true;
        }
        let has_default = matches!(&value[..], [only] if is_default(path, only));
        if has_default || is_within(path, DESCRIPTIVE_KEYS) {
            return false;
        }
        let Some(remedy) = remedy(path) else {
            return true;
        };
        refuse(errors, *line, path, remedy);
        false
    });
}

/// Whether this value of a service's key asks for what RayOS does anyway.
pub fn is_default(path: &str, value: &str) -> bool {
    DEFAULTS.contains(&(path, value))
}

/// Says what to do instead, if a service's key is not supported.
pub fn remedy(path: &str) -> Option<&'static str> {
    let (_, remedy) = UNSUPPORTED_KEYS
        .iter()
        .find(|(keys, _)| is_within(path, keys))?;
    Some(remedy)
}

fn is_within(path: &str, keys: &[&str]) -> bool {
    let mut rests = keys.iter().filter_map(|key| path.strip_prefix(key));
    rests.any(|rest| rest.is_empty() || rest.starts_with('.'))
}
