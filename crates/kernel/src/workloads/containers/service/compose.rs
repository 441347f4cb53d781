//! Translates a Compose project into the options of `containers run`.
//!
//! `rayos_compose` parses a file into a `Project`, and this module turns each of its services into `ContainerSettings`.
//! Values go through the setters of the command-line options, so both have one validator. Errors are collected with
//! their lines, so that the user sees all of them at once. Unknown keys are errors.
//!
//! In a file, services, volumes and secrets have *short* names. The cluster has one namespace for all projects, so a
//! short name is *qualified* with the project's name: `db` in the project `shop` gets the full name `shop-db`.

mod mounts;
mod networks;

use super::ServiceSpec;
use super::docker_syntax::quote_variable;
use super::mounts::VolumeMount;
use super::restart_policy::RestartPolicy;
use super::settings::{ContainerOptions, ContainerSettings};
use crate::workloads::containers::project::ProjectName;
use crate::workloads::name::{self, NAME_BYTES_MAX, Name};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt::Display;
use rayos_base::sorted::SortedMap;
use rayos_compose::model::{HealthTest, Healthcheck, Located, Project, Service, StartCondition};
use rayos_compose::{
    ComposeErrors, ComposeInput, LOG_KEYS, NeededFiles, check_support, join_words, load, log_size,
    quote_word,
};
use rayos_cron::{Job, JobSettings};
use rayos_docker::containers::metrics_option;
use rayos_http::virtual_hosts::HTTPS_PORT;
use rayos_workloads::dependency::start_order;
use rayos_workloads::state::Binding;

const INVALID_NAME: &str = "invalid name; use at most 32 letters, digits, - or _";

const RESTART_CONDITION: &str = "deploy.restart_policy.condition";
const RESTART_ATTEMPTS: &str = "deploy.restart_policy.max_attempts";

/// The keys of Kubernetes' probes, with their options.
const PROBES: [(&str, &str); 3] = [
    ("startupProbe.", "--startup"),
    ("livenessProbe.", "--liveness"),
    ("readinessProbe.", "--readiness"),
];

/// The keys below `deploy` with their values.
pub type DeployOptions = Vec<(String, String)>;

#[derive(Debug)]
pub struct ComposeProject {
    pub name: ProjectName,
    /// The services in start order: each comes after the services that it depends on.
    pub services: Vec<ComposeService>,
    /// The values of the secrets that the Compose file itself supplies, by their full names.
    pub secrets: SortedMap<String, Vec<u8>>,
    /// Messages for the user about where the result differs from what Docker would do.
    pub notes: Vec<String>,
}

impl ComposeProject {
    /// Returns whether the project is bound to this node or scheduled by the cluster. If any service has the key
    /// `deploy` or `cron`, the project is scheduled, whatever the command has `requested`.
    pub(crate) fn binding(&self, requested: Binding) -> Binding {
        if self
            .services
            .iter()
            .any(|it| !it.deploy.is_empty() || it.job.is_some())
        {
            return Binding::Cluster;
        }
        requested
    }
}

#[derive(Debug)]
pub struct ComposeService {
    pub settings: ContainerSettings,
    pub deploy: DeployOptions,
    /// The service's anonymous volumes. They are given storage later, once the number of replicas is known.
    pub anonymous_mounts: Vec<VolumeMount>,
    /// Where each entry of `settings.ports` comes from in the file.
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
            // With Docker's default, `no`, a server would not come back after a reboot.
            settings: ContainerSettings::new("", RestartPolicy::OnFailure(None)),
            deploy: Vec::new(),
            anonymous_mounts: Vec::new(),
            port_origins: Vec::new(),
            job: None,
        };
        services.push(translator.translate(service));
    }

    let all = services.iter().map(|it| &it.settings);
    let graph = Vec::from_iter(all.map(|it| (it.name.as_str(), &it.dependencies[..])));
    let order = start_order(&graph).unwrap_or_else(|index| {
        errors.add(project.services[index].line, "depends_on leads to a cycle");
        Vec::new()
    });
    let mut slots = Vec::from_iter(services.into_iter().map(Some));
    let services = Vec::from_iter(order.into_iter().filter_map(|index| slots[index].take()));

    let mut project = ComposeProject {
        name,
        services,
        secrets,
        notes,
    };
    adapt(&mut project, &mut errors);
    if !errors.is_empty() {
        return Err(errors);
    }
    Ok(project)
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
    deploy: DeployOptions,
    anonymous_mounts: Vec<VolumeMount>,
    port_origins: Vec<PortOrigin>,
    job: Option<JobSettings>,
}

impl ServiceTranslator<'_> {
    fn translate(mut self, service: &Service) -> ComposeService {
        self.settings.project = Some(self.project_name.clone());
        if let Some(name) = self.qualify(service.line, &service.name) {
            self.settings.name = name;
        }

        self.set_process(service);
        self.set_linux_options(service);
        self.set_lifecycle(service);
        self.set_ports(service);
        self.set_networks(service);
        self.set_udp_ports(service);
        self.set_monitoring(service);
        self.set_mounts(service);

        if let Some(Located { line, value }) = &service.healthcheck {
            self.set_healthcheck(*line, value);
        }
        for (prefix, option) in PROBES {
            self.set_probe(service, prefix, option);
        }
        for (key, Located { line, value }) in &service.other {
            for text in value {
                self.set_own_key(*line, key, text);
            }
        }

        if let Err(failure) = self.settings.clone().with_options(&[]) {
            self.errors.add(service.line, failure.text);
        }
        if let Some(job) = &self.job {
            self.errors.check(service.line, Job::new(job));
        }

        ComposeService {
            settings: self.settings,
            deploy: self.deploy,
            anonymous_mounts: self.anonymous_mounts,
            port_origins: self.port_origins,
            job: self.job,
            always_pulls: service
                .pull_policy
                .as_ref()
                .is_some_and(|it| it.value == "always"),
        }
    }

    fn set(&mut self, line: usize, option: &str, value: impl Display) {
        let value = value.to_string();
        let result = self
            .settings
            .apply_option(option, Some(&value), ContainerOptions::All);
        self.errors.check(line, result.map_err(|it| it.text));
    }

    fn set_each(&mut self, option: &str, values: &[Located<String>]) {
        for Located { line, value } in values {
            self.set(*line, option, value);
        }
    }

    fn qualify(&mut self, line: usize, short: &str) -> Option<Name> {
        let name = self.project_name.qualify_within(short, NAME_BYTES_MAX);
        self.errors.check(line, name)
    }

    fn set_process(&mut self, service: &Service) {
        self.settings.image = service.image.clone().unwrap_or_default().value;
        self.settings.arguments = service.command.clone().unwrap_or_default().value;
        if let Some(Located { line, value }) = &service.entrypoint {
            self.set(*line, "--entrypoint", join_words(value));
        }

        let stdio = &mut self.settings.stdio;
        stdio.has_terminal = service.tty.as_ref().is_some_and(|it| it.value);
        stdio.is_interactive = service.stdin_open.as_ref().is_some_and(|it| it.value);
        self.set_each("--user", service.user.as_slice());
        self.set_each("--workdir", service.working_dir.as_slice());
        for (name, Located { line, value }) in &service.environment {
            self.set(*line, "--env", quote_variable(name, value));
        }

        if let Some(bytes) = &service.mem_limit
            && bytes.value != 0
        {
            self.set(bytes.line, "--memory", bytes.value);
        }
        if let Some(bytes) = &service.mem_reservation
            && bytes.value != 0
        {
            self.set(bytes.line, "--memory-reservation", bytes.value);
        }

        let logging = LOG_KEYS.map(|key| service.other.get(key));
        let [driver, max_size, max_file] =
            logging.map(|key| key.map(|it| it.value.concat()).unwrap_or_default());
        if let Some(size) = log_size(&driver, &max_size, &max_file)
            && let Some(key) = logging.into_iter().flatten().next()
        {
            self.set(key.line, "--log-size", size);
        }

        if let Some(count) = &service.pids_limit
            && count.value > 0
        {
            self.set(count.line, "--pids-limit", count.value);
        }
        if let Some(cpus) = &service.cpus
            && cpus.value != 0.0
        {
            self.set(cpus.line, "--cpus", cpus.value);
        }
    }

    fn set_linux_options(&mut self, service: &Service) {
        self.set_each("--tmpfs", &service.tmpfs);
        self.set_each("--cap-add", &service.cap_add);
        self.set_each("--cap-drop", &service.cap_drop);
        self.set_each("--group-add", &service.group_add);
        self.set_each("--hostname", service.hostname.as_slice());
        self.set_each("--stop-signal", service.stop_signal.as_slice());
        if let Some(Located { line, value }) = &service.stop_grace_period {
            self.set(*line, "--stop-timeout", value.as_millis().div_ceil(1000));
        }
        if let Some(Located { line, value }) = &service.shm_size {
            self.set(*line, "--shm-size", value);
        }

        for (name, Located { line, value }) in &service.ulimits {
            self.set(
                *line,
                "--ulimit",
                format!("{name}={}:{}", value.soft, value.hard),
            );
        }
        for (key, Located { line, value }) in &service.sysctls {
            self.set(*line, "--sysctl", format!("{key}={value}"));
        }
        for (host, Located { line, value }) in &service.extra_hosts {
            for address in value {
                self.set(*line, "--add-host", format!("{host}:{address}"));
            }
        }

        let linux = &mut self.settings.linux;
        linux.has_init = service.init.as_ref().is_some_and(|it| it.value);
        linux.has_read_only_root = service.read_only.as_ref().is_some_and(|it| it.value);
        for option in &service.security_opt {
            if let Some(rest) = option.value.strip_prefix("no-new-privileges") {
                linux.forbids_new_privileges = !rest.ends_with("false");
            }
        }
    }

    fn set_restart_policy(&mut self, service: &Service) {
        let Some(Located { line, value }) = service.other.get(RESTART_CONDITION) else {
            return;
        };
        let policy = match (value.concat().as_str(), service.other.get(RESTART_ATTEMPTS)) {
            ("none", _) => "no".into(),
            ("any", _) => "always".into(),
            ("on-failure", Some(attempts)) => format!("on-failure:{}", attempts.value.concat()),
            (other, _) => other.into(),
        };
        self.set(*line, "--restart", policy);
    }

    fn set_lifecycle(&mut self, service: &Service) {
        let others = self.project.services.iter();
        let mut waits = others.filter_map(|it| it.depends_on.get(&service.name));
        // Another service waits for this one to complete, so do not restart it by default.
        if waits.any(|it| it.value.condition == StartCondition::Completed) {
            self.settings.restart = RestartPolicy::Never;
        }

        self.set_each("--restart", service.restart.as_slice());
        self.set_restart_policy(service);

        for (short, Located { line, value }) in &service.depends_on {
            let condition = match value.condition {
                StartCondition::Started => "started",
                StartCondition::Healthy => "ready",
                StartCondition::Completed => "completed",
            };
            if let Some(name) = self.qualify(*line, short) {
                self.set(*line, "--depends-on", format!("{name}:{condition}"));
            }
        }
    }

    fn set_ports(&mut self, service: &Service) {
        for Located { line, value: port } in service.ports.iter().filter(|it| !it.value.is_udp) {
            let published = port
                .published
                .as_ref()
                .map_or(port.target, |it| *it.start());
            // A file may name a port once for IPv4 and once for IPv6.
            if self
                .settings
                .port_pairs()
                .all(|it| it != (published, port.target))
            {
                self.set(*line, "--port", format!("{published}:{}", port.target));
            }
            let origin = PortOrigin {
                line: *line,
                is_any: port.published.is_none(),
            };
            self.port_origins.resize(self.settings.ports.len(), origin);
        }

        for Located { line, value: port } in service.expose.iter().filter(|it| !it.value.is_udp) {
            if self.settings.listening_ports().all(|it| it != port.target) {
                self.set(*line, "--expose", port.target);
            }
        }
    }

    fn set_healthcheck(&mut self, line: usize, check: &Healthcheck) {
        if check.is_disabled {
            return self.set(line, "--health", "none");
        }
        if let Some(test) = &check.test {
            self.set(line, "--health", self.probe_action(test));
        }

        for (option, span) in [
            ("--health-interval", check.interval),
            ("--health-timeout", check.timeout),
            ("--health-start-period", check.start_period),
            ("--health-start-interval", check.start_interval),
        ] {
            if let Some(span) = span {
                self.set(line, option, format!("{}ms", span.as_millis()));
            }
        }
        if let Some(retries) = check.retries {
            self.set(line, "--health-retries", retries);
        }
    }

    fn probe_action(&self, test: &HealthTest) -> String {
        let text = match test {
            HealthTest::Command(words) => return format!("exec:{}", join_words(words)),
            HealthTest::Shell(words) => return format!("exec:/bin/sh -c {}", join_words(words)),
            HealthTest::Text(text) => text,
        };

        let is_command =
            text.contains(char::is_whitespace) || text.contains("bin/") || text.ends_with(".sh");
        let has_port = self.settings.listening_ports().next().is_some();
        let is_http = text.starts_with('/') && has_port && !is_command;
        if is_http || text.split(',').next() == Some("tcp") || text.starts_with("exec:") {
            return text.clone();
        }
        format!("exec:/bin/sh -c {}", quote_word(text))
    }

    fn set_monitoring(&mut self, service: &Service) {
        let label = |name: &str| service.labels.get(name)?.value.clone();
        if let Some(value) = metrics_option(&label) {
            self.set(service.line, "--metrics", value);
        }
        if let Some(value) = label("rayos.scrape") {
            self.set(service.line, "--scrape", value);
        }
    }

    fn set_probe(&mut self, service: &Service, prefix: &str, option: &str) {
        let mut action = String::new();
        let mut settings = String::new();
        let mut last_line = None;
        for (path, Located { line, value }) in &service.other {
            let Some(key) = path.strip_prefix(prefix) else {
                continue;
            };
            last_line = Some(*line);
            let text = value.join(" ");
            match key {
                "exec.command" => action = format!("exec:{}", join_words(value)),
                "httpGet.path" => action = text,
                "tcpSocket.port" => action = format!("tcp,port={text}"),
                "httpGet.port" => settings += &format!(",port={text}"),
                "periodSeconds" => settings += &format!(",period={text}s"),
                "timeoutSeconds" => settings += &format!(",timeout={text}s"),
                "initialDelaySeconds" => settings += &format!(",delay={text}s"),
                "failureThreshold" => settings += &format!(",failures={text}"),
                _ => self.errors.add(*line, format!("unknown key {path}")),
            }
        }

        if let Some(line) = last_line {
            self.set(line, option, action + &settings);
        }
    }

    /// Handles a key for which `Service` has no field, such as the extensions of RayOS.
    fn set_own_key(&mut self, line: usize, key: &str, value: &str) -> Option<()> {
        match key {
            RESTART_CONDITION | RESTART_ATTEMPTS => {}
            "scale" => self.set_deploy_key(line, "replicas", value),
            "handler" => self.set(line, "--handler", value),
            "http_port" => self.set(line, "--http-port", value),
            "disk_limit" => self.set(line, "--disk", value),
            "bandwidth" => self.set(line, "--bandwidth", value),
            "key_prefixes" => self.set(line, "--key-prefix", value),
            "buckets" => self.set(line, "--bucket", value),
            "tenant" => self.set(line, "--tenant", value),
            "pod" => self.settings.pod = self.qualify(line, value),
            "connect" => {
                let destination = self.destination(line, value)?;
                self.set(line, "--connect", destination);
            }
            _ if LOG_KEYS.contains(&key) => {}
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
            "deploy.group" => {
                let group = self.qualify(line, value)?;
                self.deploy.push(("group".into(), group.to_string()));
            }
            _ if let Some(option) = key.strip_prefix("deploy.")
                && name::parse(option).is_some() =>
            {
                self.set_deploy_key(line, option, value);
            }
            _ if PROBES.iter().any(|(prefix, _)| key.starts_with(prefix)) => {}
            _ => self.errors.add(line, format!("unknown key {key}")),
        }
        Some(())
    }

    fn set_deploy_key(&mut self, line: usize, key: &str, value: &str) {
        let option = [(String::from(key), String::from(value))];
        let spec = ServiceSpec::new(Binding::Cluster, ContainerSettings::default(), &option);
        self.errors.check(line, spec.map_err(|it| it.text));
        self.deploy.extend(option);
    }

    /// Gives the host in `HOST:PORT` its full name, if it is a service of the project.
    fn destination(&mut self, line: usize, text: &str) -> Option<String> {
        let mut services = self.project.services.iter();
        if let Some((host, port)) = text.split_once(':')
            && services.any(|it| it.name.eq_ignore_ascii_case(host))
        {
            return Some(format!("{}:{port}", self.qualify(line, host)?));
        }
        Some(text.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workloads::containers::project::VOLUME_BYTES_MAX;

    fn parse(text: &str) -> Result<Vec<ContainerSettings>, String> {
        let services = super::parse("shop.yml", text, |_| None)?.services;
        Ok(services.into_iter().map(|it| it.settings).collect())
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
            (&*once.image, once.restart),
            ("job.wasm", RestartPolicy::Never)
        );
        assert_eq!(once.environment, ["B=2"]);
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

        let services = parse(file).expect("it is valid");
        let arguments: Vec<&str> = services[0].probes.iter().map(|it| &*it.text).collect();
        assert_eq!(
            arguments,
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
                "image,start-period=2000ms,start-interval=1000ms",
            ),
            ("test: /check.sh", "exec:/bin/sh -c /check.sh"),
        ] {
            let file =
                format!("services: {{a: {{image: a, expose: [80], healthcheck: {{{keys}}}}}}}");
            assert_eq!(parse(&file).unwrap()[0].probes[0].text, probe);
        }
    }

    #[test]
    fn flow_collections_keep_quoted_commas_and_may_span_lines() {
        let file = "services:\r\n  a: {image: x, environment: ['A=1,2', # it's one\r\n B=3]}\r\n";
        assert_eq!(parse(file).unwrap()[0].environment, ["A=1,2", "B=3"]);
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
        assert_eq!(
            [&db.image, &db.environment[0], &db.probes[0].text],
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
        assert_eq!(services[1].environment, ["EMPTY=", "x-a=1"]);
        assert_eq!(services[1].arguments, ["first", "second"]);
        assert_eq!(
            super::parse("shop.yml", file, |_| None).unwrap().services[1].deploy,
            []
        );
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

        let ComposeService {
            settings: db,
            deploy,
            ..
        } = &super::parse("-", file, |_| None).unwrap().services[0];

        let options = "--name my--app-db -v my--app-own:/a -v outer:/b -v other:/c --network lan \
            --connect my--app-db:1 --connect mail:2 --project my-app --restart on-failure";
        let options = Vec::from_iter(options.split(' '));
        assert_eq!(Ok(db), ContainerSettings::parse("a", &options).as_ref());
        assert_eq!(deploy[0].1, "my--app-all");

        let error = |keys: &str| parse(&format!("services: {{a: {{{keys}}}}}")).unwrap_err();
        assert!(error("networks: [lan]").contains("unknown network lan"));
    }

    #[test]
    fn long_names_are_abbreviated_and_stay_distinct() {
        let file = "services:
  a: {image: a, volumes: [twenty-three-characters:/a, twenty-three-characters2:/b]}";
        let volumes = &parse(file).unwrap()[0].volumes;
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
            (service.settings, service.deploy)
        };

        assert_eq!(
            service(
                "scale: 2, deploy: {restart_policy: {condition: on-failure, max_attempts: 3, delay: 5s}}"
            ),
            service("deploy: {replicas: 2}, restart: 'on-failure:3', runtime: runc")
        );

        let log_bytes = |keys: &str| service(&format!("logging: {{{keys}}}")).0.log.bytes;
        assert_eq!(log_bytes("options: {max-size: 2m, max-file: '3'}"), 6 << 20);
        assert_eq!(log_bytes("driver: none"), 0);

        assert_eq!(service("pids_limit: 9").0.pids_limit, Some(9));
        assert_eq!(service("pids_limit: -1").0.pids_limit, None);
    }

    #[test]
    fn a_variable_keeps_its_quotes() {
        let file = r#"services: {a: {image: a, environment: ['A="b"']}}"#;
        assert_eq!(parse(file).unwrap()[0].variables(), [r#"A="b""#]);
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
