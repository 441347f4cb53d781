//! Translates a Compose project into specifications of services.
//!
//! `rayos_compose` parses a file into a `Project`, and this module fills in a `ServiceSpec` for each of its services.
//! Whether a value is allowed is left to `ServiceSpec::validate`. Errors are collected with their lines, so that the
//! user sees all of them at once. Unknown keys are errors.
//!
//! In a file, services, volumes and secrets have *short* names. The cluster has one namespace for all projects, so a
//! short name is *qualified* with the project's name: `db` in the project `shop` gets the full name `shop-db`.

mod mounts;
mod networks;
mod probes;

use self::probes::PROBES;
use super::settings::ContainerSettings;
use crate::workloads::name::{NAME_BYTES_MAX, Name};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::num::NonZeroU32;
use core::str::FromStr;
use rayos_base::failure::excerpt;
use rayos_base::sorted::SortedMap;
use rayos_base::time::Duration;
use rayos_compose::model::{Located, Project, Service, StartCondition};
use rayos_compose::{
    ComposeErrors, ComposeInput, LOG_KEYS, NeededFiles, check_support, load, log_bytes,
};
use rayos_cron::{Job, JobSettings};
use rayos_docker::containers::metrics_endpoint;
use rayos_http::virtual_hosts::HTTPS_PORT;
use rayos_oci::Ulimit;
use rayos_service::lifecycle::{Dependency, DependencyCondition, RestartPolicy};
use rayos_service::mounts::VolumeMount;
use rayos_service::options::OptionSet;
use rayos_service::project::ProjectName;
use rayos_service::resources::CpuShare;
use rayos_service::security::Sysctl;
use rayos_service::{ServiceSpec, SpecError, TextForm};
use rayos_workloads::dependency::start_order;
use rayos_workloads::state::Binding;

const INVALID_NAME: &str = "invalid name; use at most 32 letters, digits, - or _";

const RESTART_CONDITION: &str = "deploy.restart_policy.condition";
const RESTART_ATTEMPTS: &str = "deploy.restart_policy.max_attempts";

#[derive(Debug)]
pub struct ComposeProject {
    pub name: ProjectName,
    /// The services in start order: each comes after the services that it depends on.
    pub services: Vec<ComposeService>,
    /// The values of the secrets that the Compose file itself supplies, by their full names.
    pub secrets: SortedMap<String, Vec<u8>>,
    /// Messages for the user about where the result differs from what Docker would do.
    pub notes: Vec<String>,
    /// Whether a service has a key for the scheduler, even if its value is the default.
    has_scheduler_keys: bool,
}

impl ComposeProject {
    /// Returns whether the project is bound to this node or scheduled by the cluster. If any service has the key
    /// `deploy` or `cron`, the project is scheduled, whatever the command has `requested`.
    pub(crate) fn binding(&self, requested: Binding) -> Binding {
        if self.has_scheduler_keys || self.services.iter().any(|it| it.job.is_some()) {
            return Binding::Cluster;
        }
        requested
    }
}

#[derive(Debug)]
pub struct ComposeService {
    pub settings: ContainerSettings,
    /// `None` keeps the number of replicas that the service has.
    pub replicas: Option<usize>,
    /// The service's anonymous volumes. They are given storage later, once the number of replicas is known.
    pub anonymous_mounts: Vec<VolumeMount>,
    /// Where each entry of `settings.spec.network.ports` comes from in the file.
    pub port_origins: Vec<PortOrigin>,
    pub always_pulls: bool,
    pub job: Option<JobSettings>,
}

#[derive(Clone, Debug)]
pub struct PortOrigin {
    pub line: usize,
    /// Whether the file names only the container's port, so that any port of the node may be published for it.
    pub is_any: bool,
}

/// Loads and translates files that are in memory.
pub fn parse(
    path: &str,
    text: &str,
    mut file: impl FnMut(&str) -> Option<Vec<u8>>,
) -> Result<ComposeProject, String> {
    let mut input = input_of(path, text);
    loop {
        match load(&input) {
            Ok((project, errors)) => {
                return translate(project, errors, |_, _| {})
                    .map_err(|it| it.messages().join("; "));
            }
            Err(NeededFiles(names)) => input
                .files
                .extend(names.iter().map(|it| (it.clone(), file(it)))),
        }
    }
}

pub(crate) fn input_of<'a>(path: &str, text: &'a str) -> ComposeInput<'a> {
    let mut input = ComposeInput::new(text, ProjectName::from_path(path).map(|it| it.to_string()));
    let file = path.rsplit('/').next().unwrap_or(path).to_ascii_lowercase();
    input.shares_directory = !file.starts_with("compose.") && !file.starts_with("docker-compose.");
    input
}

/// Translates a parsed Compose file. The callback `adapt` then fits the result to the cluster, and its errors are
/// returned together with all others.
pub(crate) fn translate(
    mut project: Project,
    mut errors: ComposeErrors,
    adapt: impl FnOnce(&mut ComposeProject, &mut ComposeErrors),
) -> Result<ComposeProject, ComposeErrors> {
    let mut notes = unpublish_loopback_ports(&mut project);
    notes.extend(project.services.iter_mut().filter_map(unpublish_http3));
    check_support(&mut project, &mut errors);

    let parse_name = |it: &Located<String>| {
        errors.check(it.line, ProjectName::parse(&it.value).ok_or(INVALID_NAME))
    };
    let Some(name) = project.name.as_ref().and_then(parse_name) else {
        return Err(errors);
    };

    let mut secrets = SortedMap::new();
    let mut services = Vec::new();
    for service in &project.services {
        let translator = ServiceTranslator {
            project: &project,
            project_name: &name,
            errors: &mut errors,
            secrets: &mut secrets,
            settings: ContainerSettings::new(""),
            lines: SortedMap::new(),
            replicas: None,
            anonymous_mounts: Vec::new(),
            port_origins: Vec::new(),
            job: None,
        };
        services.push(translator.translate(service));
    }

    let all = services.iter().map(|it| &it.settings);
    let edges = all.map(|it| (it.name.as_str(), &it.spec.lifecycle.dependencies[..]));
    let graph = Vec::from_iter(edges);
    let order = start_order(&graph).unwrap_or_else(|index| {
        errors.add(project.services[index].line, "depends_on leads to a cycle");
        Vec::new()
    });
    let mut slots = Vec::from_iter(services.into_iter().map(Some));
    let services = Vec::from_iter(order.into_iter().filter_map(|index| slots[index].take()));

    let has_scheduler_keys = project.services.iter().any(has_scheduler_key);
    let mut project = ComposeProject {
        name,
        services,
        secrets,
        notes,
        has_scheduler_keys,
    };
    adapt(&mut project, &mut errors);
    if !errors.is_empty() {
        return Err(errors);
    }
    Ok(project)
}

fn has_scheduler_key(service: &Service) -> bool {
    service.other.keys().any(|key| match key.as_str() {
        RESTART_CONDITION | RESTART_ATTEMPTS => false,
        key => key == "scale" || key.starts_with("deploy."),
    })
}

/// Turns the ports that are published on a loopback address into exposed ports. Such a port is meant for a reverse
/// proxy on the host, and here the mesh has that role. Returns a note for each service that had any.
fn unpublish_loopback_ports(project: &mut Project) -> Vec<String> {
    let mut notes = Vec::new();
    for service in &mut project.services {
        let local = service.ports.extract_if(.., |port| {
            port.value.host_ip.is_some_and(|it| it.is_loopback())
        });
        let mut numbers = Vec::new();
        for mut port in local {
            numbers.push(port.value.target.to_string());
            port.value.host_ip = None;
            service.expose.push(port);
        }
        if !numbers.is_empty() {
            notes.push(format!("only the project reaches {} at port {}, which the file binds to loopback; see mesh serve", service.name, numbers.join(", ")));
        }
    }
    notes
}

/// Removes a published port 443/udp, on which the nodes serve HTTP/3 themselves. Returns a note if there was one.
fn unpublish_http3(service: &mut Service) -> Option<String> {
    let removed = service.ports.extract_if(.., |port| {
        let port = &port.value;
        let published = port
            .published
            .as_ref()
            .map_or(port.target, |it| *it.start());
        port.is_udp && published == HTTPS_PORT
    });
    if removed.count() == 0 {
        return None;
    }
    Some(format!(
        "{} is not published at port {HTTPS_PORT}/udp, because the nodes speak HTTP/3 themselves",
        service.name
    ))
}

/// Builds the settings of one service. A method that returns `None` has recorded an error in `errors`.
struct ServiceTranslator<'a> {
    project: &'a Project,
    project_name: &'a ProjectName,
    errors: &'a mut ComposeErrors,
    secrets: &'a mut SortedMap<String, Vec<u8>>,
    settings: ContainerSettings,
    /// The line that has last set each field of the specification, by the field's key in a `SpecError`.
    lines: SortedMap<&'static str, usize>,
    replicas: Option<usize>,
    anonymous_mounts: Vec<VolumeMount>,
    port_origins: Vec<PortOrigin>,
    job: Option<JobSettings>,
}

impl ServiceTranslator<'_> {
    fn translate(mut self, service: &Service) -> ComposeService {
        self.settings.spec.project = Some(self.project_name.clone());
        self.settings.image = service.image.clone().unwrap_or_default().value;
        if let Some(name) = self.qualify(service.line, &service.name) {
            self.settings.name = name;
        }

        self.set_process(service);
        self.set_resources(service);
        self.set_security(service);
        self.set_lifecycle(service);
        self.set_ports(service);
        self.set_networks(service);
        self.set_monitoring(service);
        self.set_mounts(service);
        self.set_probes(service);
        for (key, Located { line, value }) in &service.other {
            for text in value {
                self.set_own_key(*line, key, text);
            }
        }

        if let Err(SpecError { key, message }) = self.settings.spec.validate() {
            let line = self.lines.get(&key).copied().unwrap_or(service.line);
            self.errors.add(line, message);
            // The later steps compare the values of lists with each other, and only the validator keeps lists short.
            self.settings.spec = ServiceSpec::default();
        }
        if let Some(job) = &self.job {
            self.errors.check(service.line, Job::new(job));
        }

        let pull_policy = service.pull_policy.as_ref();
        ComposeService {
            settings: self.settings,
            replicas: self.replicas,
            anonymous_mounts: self.anonymous_mounts,
            port_origins: self.port_origins,
            job: self.job,
            always_pulls: pull_policy.is_some_and(|it| it.value == "always"),
        }
    }

    /// Returns the specification, for setting its field `key` to a value from `line`.
    fn spec_at(&mut self, line: usize, key: &'static str) -> &mut ServiceSpec {
        self.lines.insert(key, line);
        &mut self.settings.spec
    }

    /// Sets the field `key` to a value whose validity depends on no other field.
    ///
    /// The validator stops at its first error. So the value is first validated in an otherwise empty specification,
    /// which gives each invalid value an error with its own line.
    fn set(&mut self, line: usize, key: &'static str, edit: &dyn Fn(&mut ServiceSpec)) {
        let mut alone = ServiceSpec::default();
        edit(&mut alone);
        match alone.validate() {
            Ok(()) => edit(self.spec_at(line, key)),
            Err(error) => self.errors.add(line, error.message),
        }
    }

    fn set_texts(
        &mut self,
        key: &'static str,
        texts: &[Located<String>],
        edit: fn(&mut ServiceSpec, String),
    ) {
        for Located { line, value } in texts {
            self.set(*line, key, &|it| edit(it, value.clone()));
        }
    }

    /// Applies a key of RayOS's own, whose value has the syntax of `option` in the shell.
    fn apply_option(&mut self, line: usize, option: &'static str, value: &str) {
        let spec = self.spec_at(line, option.trim_start_matches('-'));
        let result = spec.apply_option(option, Some(value), OptionSet::Scheduled);
        self.errors.check(line, result.map_err(|it| it.text));
    }

    /// Records that `text` is no value of the field `key`.
    fn refuse(&mut self, line: usize, key: &'static str, text: &str) {
        self.errors.add(line, SpecError::invalid(key, text).message);
    }

    fn parse_text<T: TextForm>(&mut self, line: usize, key: &'static str, text: &str) -> Option<T> {
        let value = T::parse_text(text);
        if value.is_none() {
            self.refuse(line, key, text);
        }
        value
    }

    /// Parses a number of a key for which `Service` has no field.
    fn parse_number<T: FromStr>(&mut self, line: usize, key: &str, text: &str) -> Option<T> {
        let number = text.parse().ok();
        if number.is_none() {
            let why = format!("invalid {key} \"{}\"; expected a number", excerpt(text));
            self.errors.add(line, why);
        }
        number
    }

    fn qualify(&mut self, line: usize, short: &str) -> Option<Name> {
        let name = self.project_name.qualify_within(short, NAME_BYTES_MAX);
        self.errors.check(line, name)
    }

    fn set_process(&mut self, service: &Service) {
        let process = &mut self.settings.spec.process;
        process.entrypoint = service.entrypoint.clone().map(|it| it.value);
        process.arguments = service.command.clone().unwrap_or_default().value;
        process.has_init = is_true(service.init.as_ref());
        process.has_terminal = is_true(service.tty.as_ref());
        process.is_interactive = is_true(service.stdin_open.as_ref());

        for (name, Located { line, value }) in &service.environment {
            let process = &mut self.spec_at(*line, "env").process;
            process.environment.push(format!("{name}={value}"));
        }
        self.set_texts("user", service.user.as_slice(), |it, user| {
            it.process.user = Some(user)
        });
        self.set_texts("workdir", service.working_dir.as_slice(), |it, path| {
            it.process.working_directory = Some(path)
        });

        self.set_texts("stop-signal", service.stop_signal.as_slice(), |it, name| {
            it.process.stop_signal = Some(name)
        });
        if let Some(Located { line, value }) = &service.stop_grace_period {
            let timeout = Duration::from_secs(to_duration(*value).as_millis().div_ceil(1000));
            self.set(*line, "stop-timeout", &|it| {
                it.process.stop_timeout = Some(timeout)
            });
        }
    }

    fn set_resources(&mut self, service: &Service) {
        // As in Docker, a limit of zero is no limit.
        if let Some(Located { line, value }) = service.mem_limit
            && value != 0
        {
            self.set(line, "memory", &|it| {
                it.resources.memory_bytes = Some(value)
            });
        }
        if let Some(Located { line, value }) = service.mem_reservation
            && value != 0
        {
            self.set(line, "memory-reservation", &|it| {
                it.resources.memory_reservation_bytes = Some(value)
            });
        }
        if let Some(Located { line, value }) = service.pids_limit
            && value > 0
        {
            self.set(line, "pids-limit", &|it| {
                it.resources.pids_limit = Some(value.unsigned_abs())
            });
        }
        if let Some(Located { line, value }) = service.cpus
            && value != 0.0
        {
            let share = CpuShare::from_cores(value).ok_or("cpus must be from 0.01 to 1024");
            self.settings.spec.resources.cpu = self.errors.check(line, share);
        }

        if let Some(Located { line, value }) = service.shm_size {
            self.set(line, "shm-size", &|it| it.resources.shm_bytes = Some(value));
        }
        for (name, Located { line, value }) in &service.ulimits {
            match Ulimit::new(name, value.soft, value.hard) {
                Some(limit) => self.set(*line, "ulimit", &|it| it.resources.ulimits.push(limit)),
                None => self.refuse(
                    *line,
                    "ulimit",
                    &format!("{name}={}:{}", value.soft, value.hard),
                ),
            }
        }

        let logging = LOG_KEYS.map(|key| service.other.get(key));
        let [driver, max_size, max_file] =
            logging.map(|key| key.map(|it| it.value.concat()).unwrap_or_default());
        if let Some(key) = logging.into_iter().flatten().next() {
            match log_bytes(&driver, &max_size, &max_file) {
                Ok(bytes) => self.settings.spec.resources.log_bytes = bytes,
                Err(_) => self.refuse(key.line, "log-size", &max_size),
            }
        }
    }

    fn set_security(&mut self, service: &Service) {
        self.set_texts("cap-add", &service.cap_add, |it, name| {
            it.security.added_capabilities.push(name)
        });
        self.set_texts("cap-drop", &service.cap_drop, |it, name| {
            it.security.dropped_capabilities.push(name)
        });
        self.set_texts("group-add", &service.group_add, |it, name| {
            it.security.groups.push(name)
        });

        for (key, Located { line, value }) in &service.sysctls {
            let sysctl = Sysctl {
                key: key.clone(),
                value: value.clone(),
            };
            self.set(*line, "sysctl", &|it| {
                it.security.sysctls.push(sysctl.clone())
            });
        }
        for option in &service.security_opt {
            if let Some(rest) = option.value.strip_prefix("no-new-privileges") {
                self.settings.spec.security.forbids_new_privileges = !rest.ends_with("false");
            }
        }
    }

    fn set_lifecycle(&mut self, service: &Service) {
        let others = self.project.services.iter();
        let mut waits = others.filter_map(|it| it.depends_on.get(&service.name));
        // Another service waits for this one to complete, so do not restart it by default.
        if waits.any(|it| it.value.condition == StartCondition::Completed) {
            self.settings.spec.lifecycle.restart = RestartPolicy::Never;
        }

        if let Some(Located { line, value }) = &service.restart
            && let Some(policy) = self.parse_text(*line, "restart", value)
        {
            self.settings.spec.lifecycle.restart = policy;
        }
        if let Some(policy) = self.deploy_restart_policy(service) {
            self.settings.spec.lifecycle.restart = policy;
        }

        for (short, Located { line, value }) in &service.depends_on {
            let condition = match value.condition {
                StartCondition::Started => DependencyCondition::Started,
                StartCondition::Healthy => DependencyCondition::Ready,
                StartCondition::Completed => DependencyCondition::Completed,
            };
            if let Some(name) = self.qualify(*line, short) {
                let service = name.to_string();
                let lifecycle = &mut self.spec_at(*line, "depends-on").lifecycle;
                lifecycle
                    .dependencies
                    .push(Dependency { service, condition });
            }
        }
    }

    /// Returns the policy of the key `deploy.restart_policy`, if the service has a valid one.
    fn deploy_restart_policy(&mut self, service: &Service) -> Option<RestartPolicy> {
        let Located { line, value } = service.other.get(RESTART_CONDITION)?;
        match (value.concat().as_str(), service.other.get(RESTART_ATTEMPTS)) {
            ("none", _) => Some(RestartPolicy::Never),
            ("any", _) => Some(RestartPolicy::Always),
            ("on-failure", Some(attempts)) => {
                let text = attempts.value.concat();
                let count = self.parse_number(attempts.line, RESTART_ATTEMPTS, &text)?;
                Some(RestartPolicy::OnFailure(NonZeroU32::new(count)))
            }
            (other, _) => self.parse_text(*line, "restart", other),
        }
    }

    fn set_monitoring(&mut self, service: &Service) {
        let label = |name: &str| service.labels.get(name)?.value.clone();
        match metrics_endpoint(&label) {
            Ok(endpoint) => self.settings.spec.network.metrics = endpoint,
            Err(error) => self.errors.add(service.line, error.message),
        }
        if let Some(value) = label("rayos.scrape") {
            self.apply_option(service.line, "--scrape", &value);
        }
    }

    /// Handles a key for which `Service` has no field, such as the extensions of RayOS.
    fn set_own_key(&mut self, line: usize, key: &str, value: &str) -> Option<()> {
        match key {
            "handler" => self.apply_option(line, "--handler", value),
            "http_port" => self.apply_option(line, "--http-port", value),
            "disk_limit" => self.apply_option(line, "--disk", value),
            "bandwidth" => self.apply_option(line, "--bandwidth", value),
            "key_prefixes" => self.apply_option(line, "--key-prefix", value),
            "buckets" => self.apply_option(line, "--bucket", value),
            "tenant" => self.apply_option(line, "--tenant", value),
            "pod" => self.settings.spec.placement.pod = self.qualify(line, value),
            "connect" => self.add_destination(line, value)?,

            "scale" | "deploy.replicas" => {
                let count: u16 = self.parse_number(line, key, value)?;
                self.replicas = Some(count.into());
            }
            "deploy.group" => self.settings.spec.placement.group = self.qualify(line, value),
            "deploy.placement" => self.apply_option(line, "--placement", value),
            "deploy.node" => self.apply_option(line, "--node", value),
            "deploy.priority" => self.apply_option(line, "--priority", value),
            "deploy.gpus" => self.apply_option(line, "--gpus", value),
            "deploy.exclusive" => {
                let flag = value
                    .parse::<bool>()
                    .or(Err("deploy.exclusive must be true or false"));
                self.settings.spec.placement.is_exclusive = self.errors.check(line, flag)?;
            }

            "cron" | "cron.schedule" => self.job.get_or_insert_default().schedule = value.into(),
            "cron.time_zone" => self.job.get_or_insert_default().time_zone = value.into(),
            "cron.overlap" => self.job.get_or_insert_default().overlap = value.into(),
            "cron.deadline" => self.job.get_or_insert_default().deadline = value.into(),
            "cron.timeout" => self.job.get_or_insert_default().timeout = value.into(),
            "cron.exec" => {
                if self.project.services.iter().all(|it| it.name != value) {
                    self.errors
                        .add(line, "cron.exec names no service of this file");
                }
                let service = self.qualify(line, value)?;
                self.job.get_or_insert_default().exec = Some(service.to_string());
            }

            // Other methods have read these keys.
            RESTART_CONDITION | RESTART_ATTEMPTS => {}
            _ if LOG_KEYS.contains(&key) => {}
            _ if PROBES.iter().any(|(prefix, ..)| key.starts_with(prefix)) => {}
            _ => self.errors.add(line, format!("unknown key {key}")),
        }
        Some(())
    }
}

fn is_true(flag: Option<&Located<bool>>) -> bool {
    flag.is_some_and(|it| it.value)
}

/// Converts a duration of a Compose file to the kernel's type.
fn to_duration(duration: core::time::Duration) -> Duration {
    Duration::from_nanos(u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;
    use rayos_service::project::VOLUME_BYTES_MAX;

    fn parse(text: &str) -> Result<Vec<ContainerSettings>, String> {
        let services = super::parse("shop.yml", text, |_| None)?.services;
        Ok(services.into_iter().map(|it| it.settings).collect())
    }

    fn parse_spec(text: &str) -> ServiceSpec {
        parse(text).unwrap().remove(0).spec
    }

    #[test]
    fn every_field_that_compose_can_express_is_filled_in() {
        let file = r#"
services:
  web:
    image: a
    entrypoint: [/bin/run, a b]
    command: [--verbose, "it's"]
    environment: {A: 1, B: 'x, y'}
    user: www:www
    working_dir: /srv
    handler: cgi
    init: true
    tty: true
    stdin_open: true
    stop_signal: SIGINT
    stop_grace_period: 1m30s
    mem_limit: 64m
    mem_reservation: 16m
    cpus: 0.5
    pids_limit: 9
    disk_limit: 1G
    bandwidth: 1000
    shm_size: 1m
    ulimits: {memlock: -1, nofile: {soft: 1024, hard: 4096}}
    logging: {options: {max-size: 2m, max-file: 3}}
    volumes:
      - data:/data
      - {type: volume, source: data, target: /b, read_only: true, volume: {subpath: a/b, nocopy: true}}
      - /etc/localtime:/etc/localtime:ro
    tmpfs: [/run, '/tmp:exec,size=1m']
    secrets: [key, {source: token, target: /etc/token}]
    read_only: true
    ports: ['8081:80', '53:53/udp']
    expose: [81, 82]
    http_port: 81
    networks:
      lan:
      shop-back:
      front: {aliases: [shop.example], ipv4_address: 172.20.0.2, ipv6_address: 'fd00::3'}
    connect: ['db.example:5432', '[fd00::1]:80']
    hostname: www
    extra_hosts: ['db=10.0.0.5', 'mail=::1']
    labels: {prometheus.io/scrape: 'true', prometheus.io/port: 81, prometheus.io/path: /stats, rayos.scrape: all}
    tenant: 2
    key_prefixes: ['shop:', 'cart:']
    buckets: [photos, invoices]
    cap_add: [KILL, NET_ADMIN]
    cap_drop: [CHOWN, MKNOD]
    group_add: [7, audio]
    security_opt: ['no-new-privileges:true']
    sysctls: {net.core.somaxconn: 1024, vm.swappiness: 1}
    healthcheck:
      test: [CMD-SHELL, "check 'a,b' || exit 1"]
      interval: 5s
      timeout: 1.5s
      retries: 2
      start_period: 1m
      start_interval: 1s
    startupProbe: {exec: {command: [ready, now]}, initialDelaySeconds: 2}
    livenessProbe: {httpGet: {path: /live, port: 81}, periodSeconds: 3}
    readinessProbe: {tcpSocket: {port: 80}}
    restart: on-failure:3
    depends_on:
      db: {condition: service_healthy}
      migrate: {condition: service_completed_successfully}
    pod: pod
    deploy: {group: all, placement: anti-affinity, node: 2, priority: 7, gpus: 1, exclusive: true}
  db: {image: a}
  migrate: {image: a}
volumes:
  data:
networks:
  lan: {name: lan}
  shop-back:
  front:
secrets: {key: {external: true}, token: {external: true}}
"#;

        let web = parse(file).unwrap().pop().unwrap();
        // A service in internal networks cannot publish ports, so the test of the networks covers `--internal`.
        assert_eq!(
            web.spec.differences_from_example(),
            ["--internal", "--join", "--log-age", "--stdin-once"]
        );
    }

    #[test]
    fn a_compose_file_gives_the_same_as_options() {
        let file = "
version: '3'   # what other tools want
services:
  web:
    image: \"hello:1\"
    ports:
      - \"8081:80\"
      - 8082
    environment:
      A: 1
      GREETING: \"a # b\"
    volumes: [data:/data, 'site:/www']
    restart: unless-stopped
    mem_limit: 16M
    cpus: 0.5
    command: [--verbose, x]

  once:
    image: job.wasm
    restart: \"no\"
    environment:
    - B=2
volumes:
  data:
";

        let services = parse(file).expect("it is valid");
        let options = "--name=shop-web,--port=8081:80,--port=8082,--env=A=1,--env=GREETING=a # b,--volume=shop-data:/data,\
            --volume=shop-site:/www,--project=shop,--memory=16M,--cpu=50%,--restart=always,--,--verbose,x";
        let options: Vec<_> = options.split(',').collect();
        assert_eq!(
            Ok(&services[0]),
            ContainerSettings::parse("hello:1", &options).as_ref()
        );

        let once = &services[1];
        assert_eq!(
            (&*once.image, once.spec.lifecycle.restart),
            ("job.wasm", RestartPolicy::Never)
        );
        assert_eq!(once.spec.process.environment, ["B=2"]);
    }

    #[test]
    fn the_keys_for_linux_give_their_options() {
        let file = "services:
  a:
    image: a
    volumes: ['d:/d:ro', '/etc/localtime:/etc/localtime', {type: tmpfs, target: /t, tmpfs: {size: 1m, mode: 0700}}]
    tmpfs: /run
    cap_add: [KILL]
    cap_drop: [ALL]
    group_add: [7]
    hostname: h
    stop_signal: SIGINT
    stop_grace_period: 1m
    shm_size: 1mb
    ulimits: {memlock: -1}
    sysctls: [a.b=1]
    extra_hosts: [b=10.0.0.1]
    read_only: true
    init: true
    tty: true
    stdin_open: true
    security_opt: ['no-new-privileges:true']";

        let options = "--name shop-a --project shop --restart on-failure -v shop-d:/d:ro -v /etc/localtime:/etc/localtime \
            --tmpfs /run --tmpfs /t:rw,size=1048576,mode=700 --cap-add KILL --cap-drop ALL --group-add 7 --hostname h \
            --stop-signal SIGINT --stop-timeout 60 --shm-size 1048576 --ulimit memlock=-1:-1 --sysctl a.b=1 \
            --add-host b:10.0.0.1 --read-only --init --tty --interactive --no-new-privileges --network-alias h";
        let expected = ContainerSettings::parse("a", &Vec::from_iter(options.split(' ')));
        assert_eq!(parse(file).unwrap(), [expected.unwrap()]);
    }

    #[test]
    fn probes_are_written_as_in_compose_or_kubernetes() {
        let file = "
services:
  web:
    image: a
    expose: [80]
    healthcheck:
      test: [CMD, --check, all]
      retries: 2
    livenessProbe:
      periodSeconds: 3
      httpGet:
        path: /live
        port: 80
    readinessProbe:
      tcpSocket:
        port: 80
    startupProbe:
      exec:
        command: [a, b]
";

        let health = parse_spec(file).health;
        let probes = [
            health.startup,
            health.liveness,
            health.readiness,
            health.check,
        ];
        assert_eq!(
            probes.map(|it| it.unwrap().to_string()),
            [
                "exec:a b",
                "/live,port=80,period=3s",
                "tcp,port=80",
                "exec:--check all,failures=2"
            ]
        );
    }

    #[test]
    fn a_healthcheck_changes_or_disables_that_of_the_image() {
        for (keys, probe) in [
            ("disable: true", "none"),
            ("test: [NONE]", "none"),
            (
                "start_period: 2s, start_interval: 1s",
                "image,start-period=2s,start-interval=1s",
            ),
            ("test: /check.sh", "exec:/bin/sh -c /check.sh"),
        ] {
            let file =
                format!("services: {{a: {{image: a, expose: [80], healthcheck: {{{keys}}}}}}}");
            assert_eq!(parse_spec(&file).health.check.unwrap().to_string(), probe);
        }
    }

    #[test]
    fn flow_collections_keep_quoted_commas_and_may_span_lines() {
        let file = "services:\r\n  a: {image: x, environment: ['A=1,2', # it's one\r\n B=3]}\r\n";
        assert_eq!(parse_spec(file).process.environment, ["A=1,2", "B=3"]);
    }

    #[test]
    fn values_are_never_silently_truncated() {
        let deep = "[".repeat(40);
        for value in [
            "a: b",
            "'a' b",
            "[a] b",
            "[a",
            "\n    - A=b: c",
            "\n    - a\n    b",
            &deep,
        ] {
            let file = format!("services:\n  a:\n    image: x\n    command: {value}");
            assert!(parse(&file).unwrap_err().starts_with("line "), "{value}");
        }
    }

    #[test]
    fn a_file_for_docker_is_accepted_or_gets_all_its_errors() {
        let file = "x-note: a
services:
  db:
    image: db:${TAG:-16}
    container_name: shop-db
    environment: ['A=$${B} $$C ${D-}']
    healthcheck:
      test: check || exit 1";

        let db = &parse(file).unwrap()[0];
        let check = db.spec.health.check.as_ref().unwrap().to_string();
        assert_eq!(
            [&db.image, &db.spec.process.environment[0], &check],
            ["db:16", "A=${B} $C ", "exec:/bin/sh -c 'check || exit 1'"]
        );

        let error = parse(&format!(
            "{file}\n    devices: [/dev/dri]\n    user: ${{U:?no-user}}\n    volumes: [/sys:/a]"
        ))
        .unwrap_err();
        for part in [
            "line 9: devices is not supported",
            "line 10: set U in .env",
            "line 11: a mount of the host",
        ] {
            assert!(error.contains(part), "{error}");
        }
    }

    #[test]
    fn services_share_keys_through_anchors() {
        let file = "
x-common: &common
  image: a
  environment: {x-a: 1, EMPTY: ''}
services:
  one: *common
  two:
    <<: *common
    image: b
    deploy: {x-note: c}
    command: >
      first
      second
";

        let services = parse(file).unwrap();
        assert_eq!(services[0].image, "a");
        assert_eq!(services[1].image, "b");
        assert_eq!(services[1].spec.process.environment, ["EMPTY=", "x-a=1"]);
        assert_eq!(services[1].spec.process.arguments, ["first", "second"]);
    }

    #[test]
    fn a_key_for_the_scheduler_hands_the_project_to_the_cluster() {
        for (keys, binding) in [
            ("deploy: {x-note: c}", Binding::Node),
            ("deploy: {restart_policy: {condition: any}}", Binding::Node),
            ("pod: p", Binding::Node),
            ("scale: 1", Binding::Cluster),
            ("deploy: {placement: spread}", Binding::Cluster),
        ] {
            let file = format!("services: {{a: {{image: a, {keys}}}}}");
            let project = super::parse("a.yml", &file, |_| None).unwrap();
            assert_eq!(project.binding(Binding::Node), binding, "{keys}");
        }
    }

    #[test]
    fn only_the_names_that_belong_to_the_project_are_qualified() {
        let file = "
name: my-app
services:
  db:
    image: a
    volumes: [own:/a, outer:/b, named:/c]
    connect: [db:1, mail:2]
    deploy: {group: all}
volumes: {outer: {external: true}, named: {name: other}}
networks: {default: {name: lan}}
";

        let mut project = super::parse("-", file, |_| None).unwrap();
        let db = &mut project.services[0].settings;
        let group = db.spec.placement.group.take().unwrap();
        assert_eq!(group.as_str(), "my--app-all");

        let options = "--name my--app-db -v my--app-own:/a -v outer:/b -v other:/c --network lan \
            --connect my--app-db:1 --connect mail:2 --project my-app --restart on-failure";
        let options = Vec::from_iter(options.split(' '));
        assert_eq!(Ok(&*db), ContainerSettings::parse("a", &options).as_ref());

        let error = |keys: &str| parse(&format!("services: {{a: {{{keys}}}}}")).unwrap_err();
        assert!(error("networks: [lan]").contains("unknown network lan"));
    }

    #[test]
    fn long_names_are_abbreviated_and_stay_distinct() {
        let file = "services:
  a: {image: a, volumes: [twenty-three-characters:/a, twenty-three-characters2:/b]}";
        let volumes = parse_spec(file).mounts.volumes;
        assert_ne!(volumes[0].volume, volumes[1].volume);
        assert_eq!(volumes[0].volume.len(), VOLUME_BYTES_MAX);
    }

    #[test]
    fn a_shared_env_file_does_not_make_two_projects_one() {
        for (path, name) in [("apps/compose.yml", "shop"), ("apps/blog.yml", "apps-blog")] {
            let project = super::parse(path, "services: {a: {image: a}}", |_| {
                Some(b"COMPOSE_PROJECT_NAME=shop".into())
            });
            assert_eq!(project.unwrap().name.to_string(), name);
        }
    }

    #[test]
    fn other_spellings_of_docker_mean_the_same() {
        let service = |keys: &str| {
            let file = format!("services: {{a: {{image: a, {keys}}}}}");
            let service = super::parse("a.yml", &file, |_| None)
                .unwrap()
                .services
                .remove(0);
            (service.settings, service.replicas)
        };

        assert_eq!(
            service(
                "scale: 2, deploy: {restart_policy: {condition: on-failure, max_attempts: 3, delay: 5s}}"
            ),
            service("deploy: {replicas: 2}, restart: 'on-failure:3', runtime: runc")
        );

        let resources = |keys: &str| service(keys).0.spec.resources;
        let log_bytes = |keys: &str| resources(&format!("logging: {{{keys}}}")).log_bytes;
        assert_eq!(
            log_bytes("options: {max-size: 2m, max-file: '3'}"),
            Some(6 << 20)
        );
        assert_eq!(log_bytes("driver: none"), Some(0));
        assert_eq!(resources("pids_limit: -1").pids_limit, None);
    }

    #[test]
    fn a_variable_keeps_its_quotes() {
        let file = r#"services: {a: {image: a, environment: ['A="b"']}}"#;
        assert_eq!(parse_spec(file).process.environment, [r#"A="b""#]);
    }

    #[test]
    fn the_errors_of_the_validator_name_their_lines() {
        let file = "services:
  a:
    image: a
    working_dir: srv
    cap_add:
      - FLY
      - KILL
    http_port: 80
    expose: [1-1000]
  b:
    image: b
    http_port: 80";

        let error = parse(file).unwrap_err();
        for part in [
            "line 4: invalid --workdir",
            "line 6: invalid --cap-add",
            "line 9: too many values of --expose",
            "line 12: --http-port 80 needs",
        ] {
            assert!(error.contains(part), "{error}");
        }
    }

    #[test]
    fn errors_name_their_line() {
        let error = |text: &str| parse(text).expect_err("it is wrong");
        assert!(error("services:\n  a:\n    colours: x").ends_with("line 3: unknown key colours"));
        assert!(error("services:\n\ta:").starts_with("line 2: tab"));
        assert!(error("hello").starts_with("line 1: a colon"));
        assert!(error("apps:\n  a:").starts_with("line 1: unknown top-level key"));
        assert!(error("services:\n  a:\n    ports: [80]").contains("image is missing"));
        assert!(
            error("services:\n  a:\n    image: x\n    ports: [no]")
                .contains("line 4: invalid port")
        );
    }
}
