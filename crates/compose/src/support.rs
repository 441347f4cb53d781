//! What RayOS cannot honour, and what to do instead.

use crate::errors::ComposeErrors;
use crate::model::{
    ByName, Declaration, FileMount, HealthTest, Located, Mount, MountSource, OtherKeys, Project,
    Service,
};
use crate::scalars;
use alloc::format;
use alloc::string::String;

/// Keys that describe a service, or concern only Docker's own tools.
const DESCRIPTIVE_KEYS: &[&str] = &[
    "annotations",
    "attach",
    "deploy.endpoint_mode",
    "deploy.labels",
    "deploy.rollback_config",
    "deploy.update_config.max_failure_ratio",
    "deploy.update_config.monitor",
    "deploy.update_config.parallelism",
    // Docker Compose ignores it too.
    "deploy.resources.reservations.cpus",
    "develop",
    // There is no swap.
    "mem_swappiness",
    "memswap_limit",
    "volumes.bind.create_host_path",
    "volumes.bind.propagation",
    "volumes.bind.selinux",
];

/// The keys that have an effect, although `Service` has no field for them.
const EFFECTIVE_KEYS: &[&str] = &[
    "blkio_config.weight",
    "cpu_period",
    "cpu_quota",
    "cpu_rt_period",
    "cpu_rt_runtime",
    "cpu_shares",
    "cpuset",
    "cron",
    "deploy.placement.constraints",
    "deploy.placement.max_replicas_per_node",
    "deploy.replicas",
    "deploy.restart_policy.condition",
    "deploy.restart_policy.delay",
    "deploy.restart_policy.max_attempts",
    "deploy.restart_policy.window",
    "deploy.update_config.delay",
    "deploy.update_config.failure_action",
    "deploy.update_config.order",
    "devices",
    "dns",
    "dns_opt",
    "dns_search",
    "logging.driver",
    "logging.options",
    "mac_address",
    "oom_score_adj",
    "privileged",
    "scale",
];

/// Keys that are not in the specification, but name a feature of RayOS. Each has the way to ask for that feature.
const MISPLACED_KEYS: &[(&str, &str)] = &[
    ("bandwidth", "the label rayos.bandwidth"),
    ("buckets", "the label rayos.bucket"),
    ("connect", "the label rayos.connect"),
    ("deploy.exclusive", "deploy.update_config.order: stop-first"),
    ("deploy.gpus", "the label rayos.gpus"),
    ("deploy.group", "the label rayos.group"),
    ("deploy.node", "the label rayos.node"),
    ("deploy.placement", "the label rayos.placement"),
    ("deploy.priority", "the label rayos.priority"),
    ("disk_limit", "the label rayos.disk"),
    ("handler", "the label rayos.handler"),
    ("http_port", "the label rayos.http-port"),
    ("key_prefixes", "the label rayos.key-prefix"),
    ("livenessProbe", "the label rayos.liveness"),
    ("pod", "network_mode: service:NAME"),
    ("readinessProbe", "the label rayos.readiness"),
    ("startupProbe", "the label rayos.startup"),
    ("tenant", "the label rayos.tenant"),
];

/// Keys with a value that asks for what RayOS does anyway.
const DEFAULTS: &[(&str, &str)] = &[
    ("cgroup", "private"),
    ("deploy.mode", "replicated"),
    ("ipc", "private"),
    ("isolation", "default"),
    ("oom_kill_disable", "false"),
    ("platform", "linux"),
    ("platform", "linux/amd64"),
    ("platform", "linux/x86_64"),
    ("platform", "wasi/wasm"),
    ("platform", "wasi/wasm32"),
    ("platform", "wasip1/wasm"),
    ("platform", "wasip2/wasm"),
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
/// `is_for_monitors` has more of them.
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
    "/run",
    "/usr/share/zoneinfo",
    "/var/lib/docker",
    "/var/run",
];

/// Keys of the specification, with the remedy.
const UNSUPPORTED_KEYS: &[(&[&str], &str)] = &[
    (
        &["devices", "device_cgroup_rules", "gpus"],
        "remove it, because a container gets no device of the node, only /dev/net/tun and /dev/fuse",
    ),
    (
        &[
            "cgroup",
            "cgroup_parent",
            "ipc",
            "isolation",
            "runtime",
            "userns_mode",
            "uts",
        ],
        IN_MACHINE,
    ),
    (
        &["pid"],
        "remove it, because containers run in virtual machines; a monitor sees only its own virtual machine",
    ),
    (&["platform"], "use an image for linux/amd64"),
    (
        &["domainname"],
        "remove it, because the node resolves names",
    ),
    (&["deploy.mode"], "use deploy.replicas"),
    (
        &["deploy.placement.preferences"],
        "use constraints or max_replicas_per_node",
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
            "deploy.resources",
            "oom_kill_disable",
            "storage_opt",
        ],
        "use mem_limit, cpus or the label rayos.disk",
    ),
    (&["use_api_socket", "volumes"], "remove it"),
];

/// Adds an error for all that cannot be honoured. Of a service's `other` keys, only those with an effect remain.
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

        check_network(service, errors);
        check_mounts(service, &project.volumes, errors);
        check_files("secret", &service.secrets, &project.secrets, errors);
        check_files("config", &service.configs, &project.configs, errors);
        check_process(service, errors);
        check_other_keys(&mut service.other, errors);
    }

    for network in project.networks.values() {
        let keys = [
            "attachable",
            "driver",
            "driver_opts",
            "enable_ipv4",
            "enable_ipv6",
            "ipam",
        ];
        check_declaration(&network.value, &keys, errors);
    }
    for volume in project.volumes.values() {
        check_declaration(&volume.value, &["driver", "driver_opts"], errors);
    }
    for file in project.secrets.values().chain(project.configs.values()) {
        check_declaration(&file.value, &[], errors);
    }
}

fn check_declaration(declaration: &Declaration, keys: &[&str], errors: &mut ComposeErrors) {
    for (path, Located { line, .. }) in &declaration.other {
        let key = path.split('.').next().unwrap_or_default();
        if !keys.contains(&key) {
            refuse(errors, *line, key, "remove it");
        }
    }
}

fn refuse(errors: &mut ComposeErrors, line: usize, what: &str, remedy: &str) {
    errors.add(line, format_args!("{what} is not supported; {remedy}"));
}

fn check_network(service: &Service, errors: &mut ComposeErrors) {
    let Some(mode) = &service.network_mode else {
        return;
    };
    if !service.networks.is_empty() {
        errors.add(mode.line, "a service has either network_mode or networks");
    }
}

fn check_mounts(service: &Service, declared: &ByName<Declaration>, errors: &mut ComposeErrors) {
    for Located { line, value: mount } in &service.volumes {
        if let Some((what, remedy)) = mount.refusal() {
            refuse(errors, *line, what, remedy);
        }
        if let MountSource::Volume(name) = &mount.source
            && !declared.contains_key(name)
        {
            errors.add(*line, undeclared("volume", name));
        }
    }
}

/// Checks a service's secrets or configs.
fn check_files(
    kind: &str,
    mounts: &[Located<FileMount>],
    declared: &ByName<Declaration>,
    errors: &mut ComposeErrors,
) {
    for Located { line, value: mount } in mounts {
        match declared.get(&mount.source) {
            None => errors.add(*line, undeclared(kind, &mount.source)),
            Some(file) if file.value.is_external => {
                let what = format!("an external {kind}");
                refuse(errors, file.line, &what, "use the label rayos.secret");
            }
            Some(_) => {}
        }
    }
}

fn undeclared(kind: &str, name: &str) -> String {
    format!("unknown {kind} {name}; declare it under the top-level key {kind}s")
}

impl Mount {
    /// What is not supported about it, and the remedy.
    pub fn refusal(&self) -> Option<(&'static str, &'static str)> {
        const HOST_SYSTEM: &str = "a mount of the host's system";
        match &self.source {
            _ if self.host_mount().is_some() => None,
            MountSource::Bind(path) if is_for_monitors(path) => Some((
                HOST_SYSTEM,
                "remove it; a monitor sees only its own virtual machine, not the node",
            )),
            MountSource::Bind(path) if is_host_path(path) => Some((
                HOST_SYSTEM,
                "remove it, or mount a file of the project, such as ./file",
            )),
            _ => None,
        }
    }
}

/// Whether monitors such as node-exporter mount this path to measure their host.
fn is_for_monitors(path: &str) -> bool {
    let mut names = path.split('/');
    matches!(
        (names.next(), names.next()),
        (Some(""), Some("" | "proc" | "sys"))
    )
}

fn is_host_path(path: &str) -> bool {
    let mut rests = HOST_PATHS.iter().filter_map(|it| path.strip_prefix(it));
    let is_listed = rests.any(|rest| rest.is_empty() || rest.starts_with('/'));
    let is_socket = path.starts_with('/') && path.ends_with(".sock");
    is_listed || is_socket || path == "/etc"
}

fn check_process(service: &Service, errors: &mut ComposeErrors) {
    for Located { line, value } in &service.security_opt {
        if !is_supported_security_option(value) {
            refuse(errors, *line, value, IN_MACHINE);
        }
    }
    if let Some(Located { line, value }) = &service.healthcheck
        && let Some(HealthTest::Text(test)) = &value.test
        && (test.split(',').next() == Some("tcp") || test.starts_with("exec:"))
    {
        errors.add(
            *line,
            "the test is not a command for a shell; use the label rayos.health",
        );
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
        if is_within(path, EFFECTIVE_KEYS) {
            return true;
        }
        let has_default = matches!(&value[..], [only] if is_default(path, only));
        if has_default || is_within(path, DESCRIPTIVE_KEYS) {
            return false;
        }

        let misplaced = MISPLACED_KEYS
            .iter()
            .find(|(key, _)| is_within(path, &[key]));
        match (remedy(path), misplaced) {
            (Some(remedy), _) => refuse(errors, *line, path, remedy),
            (None, Some((_, way))) => {
                errors.add(*line, format_args!("unknown key {path}; use {way}"))
            }
            (None, None) => errors.add(*line, format_args!("unknown key {path}")),
        }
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
