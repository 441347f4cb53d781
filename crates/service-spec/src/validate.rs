//! Validates a `ServiceSpec`, whichever parser has built it.
//!
//! Invariant: a valid specification is equal to itself after it has been stored and read again.

use crate::health::{Health, Probe, ProbeAction};
use crate::lifecycle::Lifecycle;
use crate::mounts::{Mounts, is_absolute_path};
use crate::network::{ALIASES_MAX, NETWORKS_MAX, Network, PublishedPort, parse_alias};
use crate::options::expected_value;
use crate::placement::Placement;
use crate::process::{GRACE_SECONDS_MAX, Process, variable_name};
use crate::resources::{
    RT_PERCENT_MAX, RT_PERIOD_DEFAULT, RT_PERIOD_MIN, RT_RUNTIME_MIN, Resources,
};
use crate::security::Security;
use crate::spec::ServiceSpec;
use crate::text::TextForm;
use alloc::format;
use alloc::string::{String, ToString};
use rayos_base::failure::{Failure, excerpt};
use rayos_base::membership::parse_node_id;
use rayos_base::time::Duration;
use rayos_diststore::objects::check_name;
use rayos_init_protocol::{VIRTUAL_DEVICES, capability_mask, is_dotted_name, signal_number};

/// The most values in one list. It bounds the time of the checks that compare the values with each other.
const VALUES_MAX: usize = 512;
/// The most dependencies of a service. It bounds the time of the search for dependency cycles.
const DEPENDENCIES_MAX: usize = 32;
/// Limits for list options that only Linux containers have, such as `--sysctl`: the most values in one list, and the
/// longest value. These options are sent to the container's sandbox in one message, which must stay small.
const LINUX_VALUES_MAX: usize = 128;
const LINUX_VALUE_BYTES_MAX: usize = 512;
/// Linux's `HOST_NAME_MAX`.
const HOSTNAME_BYTES_MAX: usize = 64;
/// The largest limit of memory. It keeps sums of limits from overflowing.
const MEMORY_BYTES_MAX: u64 = 1 << 50;

/// Why a specification is invalid.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SpecError {
    /// The key of the invalid field, such as `memory`. A parser can use the key to find the input line that set the
    /// field.
    pub key: &'static str,
    pub message: String,
}

impl SpecError {
    /// Returns the error for a value that the field `key` does not accept.
    pub fn invalid(key: &'static str, value: &str) -> Self {
        let message = format!(
            "invalid --{key} \"{}\"; expected {}",
            excerpt(value),
            expected_value(key)
        );
        Self { key, message }
    }
}

impl From<SpecError> for Failure {
    fn from(error: SpecError) -> Self {
        Self::malformed(format_args!("{}", error.message))
    }
}

type Checked = Result<(), SpecError>;

impl ServiceSpec {
    /// Checks every field, and that the fields fit together.
    pub fn validate(&self) -> Checked {
        // This function and the `check_*` functions destructure without `..`. So a new field does not compile until
        // somebody has decided how to check it.
        let Self {
            project,
            process,
            resources,
            mounts,
            network,
            security,
            health,
            lifecycle,
            placement,
        } = self;
        check_values("project", project.as_slice(), 1)?;
        check_process(process)?;
        check_resources(resources)?;
        check_mounts(mounts)?;
        check_ports(network)?;
        check_names(network)?;
        check_security(security)?;
        check_health(health, network)?;
        check_lifecycle(lifecycle)?;
        check_placement(placement)?;

        if process.is_handler && network.listening_ports().next().is_none() {
            return refuse("handler", "--handler needs a --port".into());
        }
        Ok(())
    }
}

fn check_process(process: &Process) -> Checked {
    let Process {
        entrypoint,
        arguments,
        environment,
        user,
        working_directory,
        stop_signal,
        stop_timeout,
        is_handler: _,
        has_init: _,
        has_terminal: _,
        is_interactive: _,
        is_stdin_once: _,
    } = process;
    let entrypoint = entrypoint.as_deref().unwrap_or_default();
    check_texts("entrypoint", entrypoint, usize::MAX, |_| true)?;
    if arguments.iter().any(|it| it.contains('\0')) {
        return refuse("args", "an argument contains a NUL".into());
    }

    check_texts("env", environment, VALUES_MAX, |it| {
        it.contains('=') && !variable_name(it).is_empty()
    })?;
    check_texts("user", user.as_slice(), 1, |_| true)?;
    check_texts("workdir", working_directory.as_slice(), 1, |it| {
        it.starts_with('/')
    })?;

    check_texts("stop-signal", stop_signal.as_slice(), 1, |it| {
        it.len() <= LINUX_VALUE_BYTES_MAX && signal_number(it).is_some()
    })?;
    check_optional("stop-timeout", stop_timeout.as_ref(), |it| {
        *it <= Duration::from_secs(GRACE_SECONDS_MAX)
    })
}

fn check_resources(resources: &Resources) -> Checked {
    let Resources {
        memory_bytes,
        memory_reservation_bytes,
        network_bytes_per_s,
        shm_bytes,
        ulimits,
        log_age,
        pids_limit,
        cpu_rt_runtime,
        cpu_rt_period,
        cpu: _,
        disk_bytes: _,
        log_bytes: _,
    } = resources;
    for (key, bytes) in [
        ("memory", memory_bytes),
        ("memory-reservation", memory_reservation_bytes),
        ("shm-size", shm_bytes),
    ] {
        check_optional(key, bytes.as_ref(), |it| {
            (1..=MEMORY_BYTES_MAX).contains(it)
        })?;
    }
    check_optional("bandwidth", network_bytes_per_s.as_ref(), |it| *it > 0)?;
    check_optional("pids-limit", pids_limit.as_ref(), |it| *it > 0)?;
    check_optional("cpu-rt-period", cpu_rt_period.as_ref(), |it| {
        (RT_PERIOD_MIN..=RT_PERIOD_DEFAULT).contains(it)
    })?;
    check_optional("cpu-rt-runtime", cpu_rt_runtime.as_ref(), |it| {
        *it >= RT_RUNTIME_MIN && resources.real_time_percent() <= RT_PERCENT_MAX
    })?;
    check_optional("log-age", log_age.as_ref(), |it| it.as_millis() >= 1000)?;
    check_linux_values("ulimit", ulimits)
}

fn check_mounts(mounts: &Mounts) -> Checked {
    let Mounts {
        volumes,
        tmpfs,
        secrets,
        network_mounts,
        shared,
        localtime,
        docker_socket,
        has_modules: _,
        has_read_only_root: _,
    } = mounts;
    check_values("volume", volumes, VALUES_MAX)?;
    check_linux_values("tmpfs", tmpfs)?;
    check_values("secret", secrets, VALUES_MAX)?;
    check_linux_values("fstab", network_mounts)?;
    check_texts("localtime", localtime.as_slice(), 1, is_plain_word)?;
    check_linux_values("shared", shared)?;
    check_texts(
        "docker-socket",
        docker_socket.as_slice(),
        1,
        is_absolute_path,
    )?;

    check_distinct("volume", volumes, |a, b| a.path == b.path)?;
    check_distinct("tmpfs", tmpfs, |a, b| a.path == b.path)?;
    check_distinct("fstab", network_mounts, |a, b| a.path == b.path)?;
    check_distinct("shared", shared, |a, b| a.path == b.path)?;
    check_distinct("secret", secrets, |a, b| a.file == b.file)?;

    if !secrets.is_empty() && volumes.iter().any(|it| it.path == "/") {
        let why = "a volume at / would hide the secrets; mount it elsewhere, such as /data";
        return refuse("volume", why.into());
    }
    for mount in volumes {
        let path = mount.path.trim_end_matches('/');
        if tmpfs.iter().any(|it| it.path == path) {
            let why = format!("a --tmpfs at {path} would hide the volume {}", mount.volume);
            return refuse("tmpfs", why);
        }
    }
    Ok(())
}

fn check_ports(network: &Network) -> Checked {
    check_values("port", &network.ports, VALUES_MAX)?;
    let conflict = |a: &PublishedPort, b: &PublishedPort| a.is_udp == b.is_udp && a.node == b.node;
    check_distinct("port", &network.ports, conflict)?;
    check_values("loopback-port", &network.loopback_ports, VALUES_MAX)?;
    check_distinct("loopback-port", &network.loopback_ports, conflict)?;

    check_count("expose", network.exposed.len(), VALUES_MAX)?;
    for (index, port) in network.exposed.iter().enumerate() {
        let is_published = network.tcp_ports().any(|it| it.container == *port);
        if *port == 0 || is_published || network.exposed[..index].contains(port) {
            return Err(SpecError::invalid("expose", &port.to_string()));
        }
    }

    if let Some(port) = network.http_port
        && !network.listens_on(port)
    {
        let why = format!("--http-port {port} needs a --port or --expose for it");
        return refuse("http-port", why);
    }
    Ok(())
}

fn check_names(network: &Network) -> Checked {
    let Network {
        virtual_network,
        project_networks,
        memberships,
        aliases,
        addresses,
        destinations,
        hostname,
        extra_hosts,
        lan,
        lan_ip,
        mac_address,
        name_servers,
        dns_search,
        dns_options,
        metrics,
        // These fields are checked in `check_ports`, or need no check.
        ports: _,
        loopback_ports: _,
        exposed: _,
        http_port: _,
        is_internal: _,
        is_scraper: _,
    } = network;
    check_values("network", virtual_network.as_slice(), 1)?;
    check_values("project-network", project_networks, NETWORKS_MAX)?;
    check_values("join", memberships, NETWORKS_MAX)?;
    check_distinct("join", memberships, |a, b| a.network == b.network)?;

    check_texts("network-alias", aliases, ALIASES_MAX, |it| {
        parse_alias(it).as_deref() == Some(it)
    })?;
    check_values("ip", addresses, ALIASES_MAX)?;
    check_texts("hostname", hostname.as_slice(), 1, |it| {
        is_dotted_name(it) && it.len() <= HOSTNAME_BYTES_MAX
    })?;

    check_values("connect", destinations, VALUES_MAX)?;
    check_linux_values("add-host", extra_hosts)?;
    check_optional("lan-ip", lan_ip.as_ref(), |it| {
        it.is_ipv4() && lan.is_some()
    })?;
    check_optional("mac-address", mac_address.as_ref(), |_| true)?;
    if mac_address.is_some() && lan.is_none() {
        return refuse("mac-address", "--mac-address needs --lan".into());
    }
    check_values("dns", name_servers, ALIASES_MAX)?;
    check_texts("dns-search", dns_search, ALIASES_MAX, is_plain_word)?;
    check_texts("dns-option", dns_options, ALIASES_MAX, is_plain_word)?;
    check_values("metrics", metrics.as_slice(), 1)
}

fn check_security(security: &Security) -> Checked {
    let Security {
        tenant,
        key_prefixes,
        buckets,
        added_capabilities,
        dropped_capabilities,
        groups,
        sysctls,
        devices,
        forbids_new_privileges: _,
        has_all_privileges: _,
    } = security;
    check_optional("tenant", Some(tenant), |_| true)?;
    check_texts("key-prefix", key_prefixes, VALUES_MAX, |it| !it.is_empty())?;
    check_texts("bucket", buckets, VALUES_MAX, |it| check_name(it).is_ok())?;

    for (key, names) in [
        ("cap-add", added_capabilities),
        ("cap-drop", dropped_capabilities),
    ] {
        check_texts(key, names, LINUX_VALUES_MAX, |it| {
            it.len() <= LINUX_VALUE_BYTES_MAX && capability_mask(it).is_some()
        })?;
    }
    check_texts("group-add", groups, LINUX_VALUES_MAX, |it| {
        it.len() <= LINUX_VALUE_BYTES_MAX && is_dotted_name(it)
    })?;
    check_texts("device", devices, VIRTUAL_DEVICES.len(), |it| {
        VIRTUAL_DEVICES.iter().any(|(path, _)| *path == it)
    })?;
    check_linux_values("sysctl", sysctls)
}

/// Whether the text can be one word of a file in `/etc`.
fn is_plain_word(text: &str) -> bool {
    (1..=LINUX_VALUE_BYTES_MAX).contains(&text.len())
        && text.bytes().all(|it| it.is_ascii_graphic())
}

fn check_health(health: &Health, network: &Network) -> Checked {
    let Health {
        check,
        startup,
        liveness,
        readiness,
    } = health;
    let is_kubernetes_probe =
        |it: &Probe| it.is_enabled() && it.start_period.is_none() && it.start_interval.is_none();

    for (key, probe) in [
        ("health", check),
        ("startup", startup),
        ("liveness", liveness),
        ("readiness", readiness),
    ] {
        let Some(probe) = probe else { continue };
        check_optional(key, Some(probe), |it| {
            key == "health" || is_kubernetes_probe(it)
        })?;

        let has_port = match probe.port {
            Some(port) => network.listens_on(port),
            None => network.listening_ports().next().is_some(),
        };
        if matches!(probe.action, ProbeAction::Tcp | ProbeAction::Http(_)) && !has_port {
            let why = format!("--{key} needs a --port or --expose that it can connect to");
            return refuse(key, why);
        }
    }
    Ok(())
}

fn check_lifecycle(lifecycle: &Lifecycle) -> Checked {
    let Lifecycle {
        dependencies,
        restart: _,
    } = lifecycle;
    check_values("depends-on", dependencies, DEPENDENCIES_MAX)
}

fn check_placement(placement: &Placement) -> Checked {
    let Placement {
        pod,
        group,
        node,
        policy: _,
        priority: _,
        gpus: _,
        is_exclusive: _,
    } = placement;
    check_values("pod", pod.as_slice(), 1)?;
    check_values("group", group.as_slice(), 1)?;

    match node.map(|it| it.to_string()) {
        Some(number) if parse_node_id(&number).is_err() => Err(SpecError::invalid("node", &number)),
        _ => Ok(()),
    }
}

const fn refuse(key: &'static str, message: String) -> Checked {
    Err(SpecError { key, message })
}

fn check_count(key: &'static str, count: usize, count_max: usize) -> Checked {
    if count > count_max {
        let why = format!("too many values of --{key} (at most {count_max})");
        return refuse(key, why);
    }
    Ok(())
}

/// Checks the values of a field that holds plain strings. No value may contain a NUL, because the values become C
/// strings.
fn check_texts(
    key: &'static str,
    texts: &[String],
    count_max: usize,
    is_valid: fn(&str) -> bool,
) -> Checked {
    check_count(key, texts.len(), count_max)?;
    match texts.iter().find(|it| it.contains('\0') || !is_valid(it)) {
        Some(text) => Err(SpecError::invalid(key, text)),
        None => Ok(()),
    }
}

fn check_optional<T: TextForm>(
    key: &'static str,
    value: Option<&T>,
    is_allowed: impl Fn(&T) -> bool,
) -> Checked {
    let Some(value) = value else { return Ok(()) };
    let text = value.to_text();
    if !value.is_valid() || !is_allowed(value) || text.contains('\0') {
        return Err(SpecError::invalid(key, &text));
    }
    Ok(())
}

fn check_values<T: TextForm>(key: &'static str, values: &[T], count_max: usize) -> Checked {
    check_count(key, values.len(), count_max)?;
    for value in values {
        check_optional(key, Some(value), |_| true)?;
    }
    Ok(())
}

fn check_linux_values<T: TextForm>(key: &'static str, values: &[T]) -> Checked {
    check_values(key, values, LINUX_VALUES_MAX)?;
    for value in values {
        let text = value.to_text();
        if text.len() > LINUX_VALUE_BYTES_MAX || text.contains('\n') {
            let why = format!(
                "invalid --{key}; expected one line of at most {LINUX_VALUE_BYTES_MAX} bytes"
            );
            return refuse(key, why);
        }
    }
    Ok(())
}

fn check_distinct<T: TextForm>(
    key: &'static str,
    values: &[T],
    conflict: fn(&T, &T) -> bool,
) -> Checked {
    for (index, value) in values.iter().enumerate() {
        if let Some(earlier) = values[..index].iter().find(|it| conflict(it, value)) {
            let why = format!(
                "invalid --{key} \"{}\"; it conflicts with \"{}\"",
                excerpt(&value.to_text()),
                excerpt(&earlier.to_text())
            );
            return refuse(key, why);
        }
    }
    Ok(())
}
