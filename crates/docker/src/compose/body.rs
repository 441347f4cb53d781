//! The body of create for the containers of a service.
//!
//! The body is made of *parts*. A part is the value of one key or list item of the file, with its line and its path in
//! the body. The parts are either put together, or checked one at a time to find the line of an error.

use super::{Source, declarations, deploy, numbered_name};
use crate::json::pairs_or_null;
use crate::mounts::WORKING_DIRECTORY_LABEL;
use crate::networks::ipam_config;
use crate::ports::ContainerPort;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::cmp::Reverse;
use core::time::Duration;
use rayos_base::sorted::SortedMap;
use rayos_compose::ComposeErrors;
use rayos_compose::model::{HealthTest, Located, Port, Service, StartCondition};
use rayos_compose::parse_boolean;
use serde_json::{Map, Value, json};

pub(super) const HOST: &str = "HostConfig";
/// The most containers that a service links to. Each takes three links, and each network repeats them.
const LINKED_MAX: usize = 21;
const LINK_BYTES_MAX: usize = 256;
/// The most networks of a service that the API reads.
const NETWORKS_MAX: usize = 16;

/// The keys that are sent as they are, if they are numbers, with their fields of `HostConfig`.
const NUMBER_KEYS: [(&str, &str); 7] = [
    ("blkio_config.weight", "BlkioWeight"),
    ("cpu_period", "CpuPeriod"),
    ("cpu_quota", "CpuQuota"),
    ("cpu_rt_period", "CpuRealtimePeriod"),
    ("cpu_rt_runtime", "CpuRealtimeRuntime"),
    ("cpu_shares", "CpuShares"),
    ("oom_score_adj", "OomScoreAdj"),
];

/// Takes the line, the path and the value of a part.
type PartSink<'a> = dyn FnMut(usize, &[&str], Value) + 'a;

/// Puts a part into a body. A list is appended to the list at its path, and any other value replaces what is there.
pub(super) fn insert(body: &mut Value, path: &[&str], value: Value) {
    let slot = path.iter().fold(body, |object, key| &mut object[*key]);
    match (slot, value) {
        (Value::Array(items), Value::Array(more)) => items.extend(more),
        (slot, value) => *slot = value,
    }
}

pub(super) struct BodyBuilder<'a> {
    pub(super) source: &'a Source<'a>,
    pub(super) service: &'a Service,
    pub(super) replicas: usize,
    pub(super) errors: &'a mut ComposeErrors,
    sink: &'a mut PartSink<'a>,
}

impl<'a> BodyBuilder<'a> {
    pub(super) fn new(
        source: &'a Source<'a>,
        service: &'a Service,
        replicas: usize,
        errors: &'a mut ComposeErrors,
        sink: &'a mut PartSink<'a>,
    ) -> Self {
        Self {
            source,
            service,
            replicas,
            errors,
            sink,
        }
    }

    pub(super) fn build(mut self) {
        self.add_process();
        self.add_resources();
        self.add_security();
        self.add_health_check();
        self.add_restart_policy();
        self.add_ports();
        self.add_networks();
        self.add_mounts();
        // The service's own labels come later, so that they override those of its placement.
        self.add_placement();
        self.add_labels();
    }

    pub(super) fn add(&mut self, line: usize, path: &[&str], value: Value) {
        (self.sink)(line, path, value);
    }

    fn add_key<T: Clone + Into<Value>>(&mut self, path: &[&str], key: &Option<Located<T>>) {
        if let Some(Located { line, value }) = key {
            self.add(*line, path, value.clone().into());
        }
    }

    fn add_list(&mut self, path: &[&str], items: &[Located<String>]) {
        for Located { line, value } in items {
            self.add(*line, path, [value.as_str()].into());
        }
    }

    fn add_process(&mut self) {
        let service = self.service;
        self.add(service.line, &["AttachStdout"], true.into());
        self.add(service.line, &["AttachStderr"], true.into());
        self.add_key(&["Entrypoint"], &service.entrypoint);
        self.add_key(&["Cmd"], &service.command);
        self.add_key(&["User"], &service.user);
        self.add_key(&["WorkingDir"], &service.working_dir);
        self.add_key(&["Tty"], &service.tty);
        self.add_key(&["OpenStdin"], &service.stdin_open);
        self.add_key(&["StopSignal"], &service.stop_signal);
        self.add_key(&[HOST, "Init"], &service.init);

        if let Some(Located { line, value }) = service.stop_grace_period {
            self.add(line, &["StopTimeout"], value.as_secs().into());
        }
        for (name, Located { line, value }) in &service.environment {
            self.add(*line, &["Env"], [format!("{name}={value}")].into());
        }
    }

    fn add_resources(&mut self) {
        let service = self.service;
        self.add_key(&[HOST, "Memory"], &service.mem_limit);
        self.add_key(&[HOST, "MemoryReservation"], &service.mem_reservation);
        self.add_key(&[HOST, "PidsLimit"], &service.pids_limit);
        self.add_key(&[HOST, "ShmSize"], &service.shm_size);
        if let Some(Located { line, value }) = service.cpus {
            // Docker's client multiplies with single precision.
            let nanos = (value as f32 * 1e9) as i64;
            self.add(line, &[HOST, "NanoCpus"], nanos.into());
        }

        for (name, Located { line, value }) in &service.ulimits {
            let limit = json!({ "Name": name, "Soft": value.soft, "Hard": value.hard });
            self.add(*line, &[HOST, "Ulimits"], [limit].into());
        }
        for (key, field) in NUMBER_KEYS {
            if let Some(Located { line, value }) = deploy::number::<i64>(service, key, self.errors)
            {
                self.add(line, &[HOST, field], value.into());
            }
        }

        for (key, Located { line, value }) in &service.other {
            if let Some(option) = key.strip_prefix("logging.options.") {
                self.add(
                    *line,
                    &[HOST, "LogConfig", "Config", option],
                    value.concat().into(),
                );
            } else if key == "logging.driver" {
                self.add(*line, &[HOST, "LogConfig", "Type"], value.concat().into());
            } else if key == "cpuset" {
                self.add(*line, &[HOST, "CpusetCpus"], value.concat().into());
            }
        }
    }

    fn add_security(&mut self) {
        let service = self.service;
        self.add_capabilities("CapAdd", &service.cap_add);
        self.add_capabilities("CapDrop", &service.cap_drop);
        self.add_list(&[HOST, "GroupAdd"], &service.group_add);
        self.add_list(&[HOST, "SecurityOpt"], &service.security_opt);
        for (key, Located { line, value }) in &service.sysctls {
            self.add(*line, &[HOST, "Sysctls", key], value.as_str().into());
        }

        if let Some(Located { line, value }) = service.other.get("privileged") {
            match parse_boolean(&value.concat()) {
                Ok(is_set) => self.add(*line, &[HOST, "Privileged"], is_set.into()),
                Err(why) => self.errors.add(*line, why),
            }
        }
        for key in ["devices", "devices.source"] {
            let Some(Located { line, value }) = service.other.get(key) else {
                continue;
            };
            for text in value {
                // `SOURCE[:TARGET[:PERMISSIONS]]`
                let mut parts = text.split(':');
                let source = parts.next().unwrap_or_default();
                let device = json!({
                    "PathOnHost": source,
                    "PathInContainer": parts.next().unwrap_or(source),
                    "CgroupPermissions": parts.next().unwrap_or("rwm"),
                });
                self.add(*line, &[HOST, "Devices"], [device].into());
            }
        }
    }

    /// Like Docker's client, spells the capabilities as `CAP_KILL`, and sorts them.
    fn add_capabilities(&mut self, field: &str, names: &[Located<String>]) {
        let mut sorted = SortedMap::new();
        for Located { line, value } in names {
            let mut name = value.to_ascii_uppercase();
            if name != "ALL" && !name.starts_with("CAP_") {
                name.insert_str(0, "CAP_");
            }
            sorted.insert(name, *line);
        }
        for (name, line) in &sorted {
            self.add(*line, &[HOST, field], [name.as_str()].into());
        }
    }

    fn add_health_check(&mut self) {
        let Some(Located { line, value: check }) = &self.service.healthcheck else {
            return;
        };

        let test = match &check.test {
            _ if check.is_disabled => Some(("NONE", &[][..])),
            Some(HealthTest::Text(script)) => Some(("CMD-SHELL", core::slice::from_ref(script))),
            Some(HealthTest::Shell(words)) => Some(("CMD-SHELL", &words[..])),
            Some(HealthTest::Command(words)) => Some(("CMD", &words[..])),
            None => None,
        };
        let mut object = json!({ "Retries": check.retries });
        if let Some((form, words)) = test {
            let words = words.iter().map(String::as_str);
            object["Test"] = [form].into_iter().chain(words).collect();
        }

        for (field, span) in [
            ("Interval", check.interval),
            ("Timeout", check.timeout),
            ("StartPeriod", check.start_period),
            ("StartInterval", check.start_interval),
        ] {
            object[field] = span.map(nanos).into();
        }
        self.add(*line, &["Healthcheck"], object);
    }

    fn add_ports(&mut self) {
        let service = self.service;
        for Located { line, value } in service.ports.iter().chain(&service.expose) {
            self.add(
                *line,
                &["ExposedPorts", &port_key(value)],
                Map::new().into(),
            );
        }

        for Located { line, value } in &service.ports {
            let address = value.host_ip.map(|it| it.to_string()).unwrap_or_default();
            let published = match &value.published {
                Some(range) if range.len() == 1 => range.start().to_string(),
                Some(range) => format!("{}-{}", range.start(), range.end()),
                None => String::new(),
            };
            let binding = json!({ "HostIp": address, "HostPort": published });
            self.add(
                *line,
                &[HOST, "PortBindings", &port_key(value)],
                [binding].into(),
            );
        }
    }

    fn add_networks(&mut self) {
        let service = self.service;
        self.add_key(&["Hostname"], &service.hostname);
        for (name, Located { line, value }) in &service.extra_hosts {
            for address in value {
                self.add(
                    *line,
                    &[HOST, "ExtraHosts"],
                    [format!("{name}:{address}")].into(),
                );
            }
        }

        if let Some(Located { line, value }) = service.other.get("mac_address") {
            self.add(*line, &["MacAddress"], value.concat().into());
        }
        for (key, field) in [
            ("dns", "Dns"),
            ("dns_opt", "DnsOptions"),
            ("dns_search", "DnsSearch"),
        ] {
            if let Some(Located { line, value }) = service.other.get(key) {
                self.add(*line, &[HOST, field], value.clone().into());
            }
        }

        if service.networks.len() > NETWORKS_MAX {
            return self.errors.add(service.line, "too many networks");
        }
        let source = self.source;
        let full_name = |key: &str| declarations::full_name(source, &source.project.networks, key);
        let first = service
            .networks
            .iter()
            .min_by_key(|(_, it)| Reverse(it.value.priority));
        if let Some((key, attachment)) = first {
            self.add(
                attachment.line,
                &[HOST, "NetworkMode"],
                full_name(key).into(),
            );
        }
        self.add_key(&[HOST, "NetworkMode"], &service.network_mode);

        for (key, Located { line, value }) in &service.networks {
            let aliases = [&service.name].into_iter().chain(&value.aliases);
            let endpoint = json!({
                "Aliases": Vec::from_iter(aliases),
                "IPAMConfig": ipam_config(&value.addresses),
                "DriverOpts": pairs_or_null(&value.driver_opts),
            });
            self.add(
                *line,
                &["NetworkingConfig", "EndpointsConfig", &full_name(key)],
                endpoint,
            );
        }
    }

    fn add_labels(&mut self) {
        let service = self.service;
        for (key, Located { line, value }) in &service.labels {
            self.add(
                *line,
                &["Labels", key],
                value.as_deref().unwrap_or_default().into(),
            );
        }

        let mut dependencies = Vec::new();
        for (name, Located { value, .. }) in &service.depends_on {
            let condition = match value.condition {
                StartCondition::Started => "service_started",
                StartCondition::Healthy => "service_healthy",
                StartCondition::Completed => "service_completed_successfully",
            };
            dependencies.push(format!("{name}:{condition}:{}", value.restarts));
        }

        let directory = self.source.working_directory;
        for (key, value) in [
            ("com.docker.compose.depends_on", &*dependencies.join(",")),
            ("com.docker.compose.oneoff", "False"),
            // `docker compose ls` needs this label, and only shows it.
            ("com.docker.compose.project.config_files", directory),
            (WORKING_DIRECTORY_LABEL, directory),
        ] {
            self.add(service.line, &["Labels", key], value.into());
        }
    }
}

fn port_key(port: &Port) -> String {
    let port = ContainerPort {
        number: port.target,
        is_udp: port.is_udp,
    };
    port.to_string()
}

/// Returns a duration as Go has it.
pub(super) fn nanos(span: Duration) -> i64 {
    i64::try_from(span.as_nanos()).unwrap_or(i64::MAX)
}

/// A container that a service reaches under an alias.
#[derive(Debug)]
pub(super) struct Link {
    container: String,
    alias: String,
    /// The container's service, unless the link is external.
    service: Option<String>,
}

impl Link {
    /// Returns the entries of `Links` for the container with this number, which Docker's client puts into two aliases.
    pub(super) fn texts(&self, project: &str, number: usize) -> Vec<String> {
        let mut aliases = Vec::from([self.alias.clone()]);
        if let Some(service) = &self.service {
            aliases.push(format!("{service}-{number}"));
            aliases.push(numbered_name(project, service, number));
        }
        Vec::from_iter(aliases.iter().map(|it| format!("{}:{it}", self.container)))
    }
}

/// Reads `links` and `external_links`.
pub(super) fn links(
    source: &Source<'_>,
    service: &Service,
    errors: &mut ComposeErrors,
) -> Vec<Link> {
    let own = service.links.iter().map(|it| (it, false));
    let external = service.external_links.iter().map(|it| (it, true));
    let mut links = Vec::new();
    for (Located { line, value }, is_external) in own.chain(external) {
        if value.len() > LINK_BYTES_MAX {
            errors.add(*line, "the link is too long");
            continue;
        }

        let (target, alias) = value.split_once(':').unwrap_or((value, value));
        if is_external {
            links.push(Link {
                container: target.into(),
                alias: alias.into(),
                service: None,
            });
        } else if let Some(&index) = source.indices.get(target) {
            for number in 1..=source.replicas[index] {
                links.push(Link {
                    container: source.container_name(&source.project.services[index], number),
                    alias: alias.into(),
                    service: Some(target.into()),
                });
            }
        }

        if links.len() > LINKED_MAX {
            let why = format_args!(
                "too many linked containers (at most {LINKED_MAX}); use depends_on and aliases"
            );
            errors.add(*line, why);
            return Vec::new();
        }
    }
    links
}
