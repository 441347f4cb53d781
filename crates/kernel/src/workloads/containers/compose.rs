//! Parser for Docker Compose files.
//!
//! Values go through the setters of `containers run`, so there is one validator. Unknown keys are errors.

use super::CONTAINERS_MAX;
use super::docker::{quote_word, split_words};
use super::project::{DEFAULT_NETWORK, Ownership, ProjectName, ProjectScope};
use super::settings::{ContainerOptions, ContainerSettings, RestartPolicy};
use crate::workloads::name;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::failure::Failure;
use rayos_base::sorted::{SortedMap, SortedSet};
use rayos_workloads::dependency::start_order;
use rayos_workloads::state::{Dependency, DependencyCondition};
use rayos_yaml::{YamlEntry, YamlNode, YamlValue};

/// The maximum size of a Compose file. It is enough for more services than a node can run.
pub const FILE_BYTES_MAX: usize = 64 << 10;

/// The keys below `deploy` with their values.
pub type DeployOptions = Vec<(String, String)>;

#[derive(Debug)]
pub struct ComposeProject {
    pub name: ProjectName,
    /// Dependencies come first.
    pub services: Vec<ComposeService>,
}

#[derive(Debug)]
pub struct ComposeService {
    pub settings: ContainerSettings,
    pub deploy: DeployOptions,
}

const KNOWN_KEYS: &str = "image, entrypoint, command, user, working_dir, ports, expose, connect, environment, volumes, secrets, pod, networks, tenant, restart, \
    key_prefixes, buckets, \
    depends_on, handler, mem_limit, cpus, disk_limit, bandwidth, healthcheck, startupProbe, livenessProbe and readinessProbe";

const INVALID_NAME: &str = "invalid name; use at most 32 letters, digits, - or _";

/// Keys that most services can do without.
const IGNORED_KEYS: [&str; 9] = [
    "container_name",
    "hostname",
    "init",
    "labels",
    "logging",
    "pull_policy",
    "shm_size",
    "stdin_open",
    "tty",
];
/// More errors would not fit into a message.
const ERRORS_MAX: usize = 6;
/// The maximum length of the keys that lead from a service to a collection. Each of its values may copy them.
const PATH_BYTES_MAX: usize = 64;

#[derive(Default)]
struct Service {
    /// Its name in the file.
    name: String,
    settings: ContainerSettings,
    has_restart_policy: bool,
    /// The error from the service's first invalid value.
    error: Option<Failure>,
    deploy: DeployOptions,
    /// The service's probes, keyed by option name.
    probes: SortedMap<&'static str, ProbeKeys>,
}

/// The keys of a Compose `healthcheck` or Kubernetes probe. They are collected as the two parts of a probe option: its
/// action and its settings.
#[derive(Default)]
struct ProbeKeys {
    action: String,
    settings: String,
}

impl ProbeKeys {
    fn set(&mut self, keys: &[&str], value: &str) -> Result<(), String> {
        let (name, unit) = match keys {
            ["test"] | ["httpGet", "path"] | ["exec", "command"] => {
                self.action = match (keys, value) {
                    _ if self.action.starts_with("exec:") => {
                        format!("{} {}", self.action, quote_word(value))
                    }
                    (["test"], "CMD-SHELL") => "exec:/bin/sh -c".into(),
                    (["test"], "NONE") => "none".into(),
                    (["test"], "CMD") => "exec:".into(),
                    (["exec", _], _) => format!("exec:{value}"),
                    (["test"], _) if value.contains(' ') && !value.starts_with("exec:") => {
                        format!("exec:/bin/sh -c {}", quote_word(value))
                    }
                    _ => value.into(),
                };
                return Ok(());
            }
            ["tcpSocket", "port"] => {
                self.action = "tcp".into();
                ("port", "")
            }
            ["httpGet", "port"] => ("port", ""),
            ["interval"] => ("period", ""),
            ["periodSeconds"] => ("period", "s"),
            ["timeout"] => ("timeout", ""),
            ["timeoutSeconds"] => ("timeout", "s"),
            ["start_period"] => ("start-period", ""),
            ["start_interval"] => ("start-interval", ""),
            ["initialDelaySeconds"] => ("delay", "s"),
            ["retries" | "failureThreshold"] => ("failures", ""),
            _ => return Err(format!("unknown key \"{}\" of a probe", keys.join("."))),
        };
        self.settings += &format!(",{name}={value}{unit}");
        Ok(())
    }
}

/// Parses the file at `path`. An error names the line or the service.
pub fn parse(path: &str, text: &str) -> Result<ComposeProject, String> {
    let (name, mut services) = read(path, text)?;
    let dependencies = Vec::from_iter(
        services
            .iter()
            .flat_map(|it| it.settings.dependencies.clone()),
    );
    for Dependency { service, condition } in dependencies {
        let found = services.iter_mut().find(|it| it.settings.name == *service);
        let awaited =
            found.ok_or_else(|| format!("depends_on names the unknown service {service}"))?;
        // Another service waits for this one to complete, so do not restart it by default.
        if condition == DependencyCondition::Completed && !awaited.has_restart_policy {
            awaited.settings.restart = RestartPolicy::Never;
        }
    }
    let graph = Vec::from_iter(
        services
            .iter()
            .map(|it| (it.settings.name.as_str(), &it.settings.dependencies[..])),
    );
    let order = start_order(&graph).map_err(|index| {
        format!(
            "service {}: depends_on leads to a cycle",
            services[index].name
        )
    })?;
    let sorted = order
        .into_iter()
        .map(|index| core::mem::take(&mut services[index]).finish());
    let services = sorted.collect::<Result<_, _>>()?;
    Ok(ComposeProject { name, services })
}

/// Returns the project and its services, in whose settings all names are qualified.
fn read(path: &str, text: &str) -> Result<(ProjectName, Vec<Service>), String> {
    let root = rayos_yaml::parse(text).map_err(|error| error.to_string())?;
    let mut reader = FileReader {
        scope: ProjectScope {
            name: project_name(path, &root)?,
            services: SortedSet::new(),
            volumes: SortedMap::new(),
            networks: SortedMap::new(),
        },
        services: Vec::new(),
        errors: Vec::new(),
    };
    reader.read_root(&root);
    reader.check()?;
    Ok((reader.scope.name, reader.services))
}

fn project_name(path: &str, root: &YamlNode) -> Result<ProjectName, String> {
    let Some(node) = root.get("name") else {
        let name = ProjectName::from_path(path);
        return name.ok_or("the project needs a name; add a line such as name: shop".into());
    };
    let with_line = |why: &str| format!("line {}: {why}", node.line);
    let text = scalar(node).map_err(|why| with_line(&why))?;
    ProjectName::parse(&text).ok_or_else(|| with_line(INVALID_NAME))
}

/// Reads the declaration of a volume or a network. As with Docker, `name` or `external` takes it out of the project.
fn ownership(declaration: &YamlEntry) -> Result<Ownership, String> {
    let mut is_external = false;
    if let Some(node) = declaration.node.get("external") {
        let text = scalar(node)?.to_ascii_lowercase();
        is_external = text.parse().or(Err("external must be true or false"))?;
    }
    let name = match declaration.node.get("name") {
        Some(node) => name::parse(&scalar(node)?),
        None if is_external => name::parse(&declaration.key),
        None => return Ok(Ownership::Project),
    };
    Ok(Ownership::Shared(name.ok_or(INVALID_NAME)?))
}

/// Replaces `$$` by a dollar sign and `${NAME:-DEFAULT}` by the default, because a node has no variables.
fn interpolate(mut text: &str) -> Result<String, &'static str> {
    let mut result = String::new();
    while let Some((before, after)) = text.split_once('$') {
        let (value, rest) = match after.strip_prefix('{') {
            Some(variable) => {
                split_default(variable).ok_or("a variable needs a default, as in ${NAME:-VALUE}")?
            }
            None => ("$", after.strip_prefix('$').unwrap_or(after)),
        };
        result.extend([before, value]);
        text = rest;
    }
    Ok(result + text)
}

/// Splits `NAME:-DEFAULT}REST` into the default and the rest.
fn split_default(text: &str) -> Option<(&str, &str)> {
    let (variable, rest) = text.split_once('}')?;
    let (name, default) = variable.split_once('-')?;
    if name.contains(['?', '+']) || default.contains('$') {
        return None;
    }
    Some((default, rest))
}

fn is_extension(key: &str) -> bool {
    key.starts_with("x-")
}

struct LineError {
    line: usize,
    text: String,
}

/// Walks the tree of a file. It continues after an error, so that one message can name several.
struct FileReader {
    scope: ProjectScope,
    services: Vec<Service>,
    errors: Vec<LineError>,
}

impl FileReader {
    fn read_root(&mut self, root: &YamlNode) {
        for entry in self.entries(root) {
            match &*entry.key {
                "volumes" => self.scope.volumes = self.read_declarations(&entry.node),
                "networks" => self.scope.networks = self.read_declarations(&entry.node),
                "secrets" => self.read_secrets(&entry.node),
                "name" | "services" | "version" => {}
                key if is_extension(key) => {}
                _ => self.fail(
                    entry.line,
                    "unknown top-level key; expected name, services, volumes, networks or secrets",
                ),
            }
        }
        // The services refer to the declarations, which may follow them in the file.
        if let Some(services) = root.get("services") {
            self.read_services(services);
        }
    }

    fn read_declarations(&mut self, node: &YamlNode) -> SortedMap<String, Ownership> {
        let mut declared = SortedMap::new();
        for entry in self.entries(node) {
            match ownership(entry) {
                Ok(ownership) => {
                    declared.insert(entry.key.to_string(), ownership);
                }
                Err(why) => self.fail(entry.line, &why),
            }
        }
        declared
    }

    fn read_secrets(&mut self, node: &YamlNode) {
        for secret in self.entries(node) {
            for entry in self.entries(&secret.node) {
                if &*entry.key != "external" && !is_extension(&entry.key) {
                    self.fail(
                        entry.line,
                        "a secret must be external: true; store it with containers secrets create",
                    );
                }
            }
        }
    }

    fn read_services(&mut self, node: &YamlNode) {
        let entries = self.entries(node);
        if let Some(excess) = entries.get(CONTAINERS_MAX) {
            let error = format!("too many services (at most {CONTAINERS_MAX})");
            return self.fail(excess.line, &error);
        }
        let names = entries.iter().map(|it| it.key.to_ascii_lowercase());
        self.scope.services = names.collect();
        for entry in entries {
            let result = self.read_service(&entry.key, &entry.node);
            self.record(entry.line, result);
        }
    }

    fn read_service(&mut self, name: &str, node: &YamlNode) -> Result<(), String> {
        let mut service = Service {
            name: name.into(),
            settings: ContainerSettings::new("", RestartPolicy::Always),
            ..Service::default()
        };
        service.settings.name = self.scope.qualify(name)?;
        service.settings.project = Some(self.scope.name.clone());
        for entry in self.entries(node) {
            if !is_extension(&entry.key) && !IGNORED_KEYS.contains(&&*entry.key) {
                self.read_value(&mut service, &entry.key, &[], &entry.node);
            }
        }
        if service.settings.names_no_network()
            && let Ownership::Shared(network) = self.scope.network(DEFAULT_NETWORK)?
        {
            service.set_option("--network", network);
        }
        self.services.push(service);
        Ok(())
    }

    /// Passes every scalar in `node` to the service, with the keys that lead to it.
    fn read_value(&mut self, service: &mut Service, key: &str, subkeys: &[&str], node: &YamlNode) {
        let path_bytes = key.len() + subkeys.iter().map(|it| it.len()).sum::<usize>();
        match &node.value {
            YamlValue::Null => {}
            YamlValue::Scalar(text) if text.is_empty() && key != "environment" => {}
            YamlValue::Scalar(_) => {
                let result =
                    scalar(node).and_then(|value| service.set(&self.scope, key, subkeys, &value));
                self.record(node.line, result);
            }
            _ if path_bytes > PATH_BYTES_MAX => self.fail(node.line, "the key is too long"),
            YamlValue::Sequence(items) => {
                for item in items.iter() {
                    let result = scalar(item)
                        .and_then(|value| service.add_item(&self.scope, key, subkeys, &value));
                    self.record(item.line, result);
                }
            }
            YamlValue::Mapping(_) if key == "networks" => {
                self.fail(node.line, "write networks as a list, as in [back]")
            }
            YamlValue::Mapping(entries) => {
                let has_names = matches!((key, subkeys), ("environment" | "depends_on", []));
                for entry in entries.iter() {
                    if has_names || !is_extension(&entry.key) {
                        let subkeys = [subkeys, &[&*entry.key]].concat();
                        self.read_value(service, key, &subkeys, &entry.node);
                    }
                }
            }
        }
    }

    /// Returns the entries of a node that must be a mapping or empty.
    fn entries<'a>(&mut self, node: &'a YamlNode) -> &'a [YamlEntry] {
        match &node.value {
            YamlValue::Mapping(entries) => return entries,
            YamlValue::Null => {}
            YamlValue::Scalar(_) => {
                self.fail(node.line, "a colon is missing, or the space after it")
            }
            YamlValue::Sequence(_) => self.fail(node.line, "expected keys, not a list"),
        }
        &[]
    }

    fn record(&mut self, line: usize, result: Result<(), String>) {
        if let Err(text) = result {
            self.fail(line, &text);
        }
    }

    fn fail(&mut self, line: usize, text: &str) {
        if self.errors.len() < ERRORS_MAX && self.errors.iter().all(|it| it.text != text) {
            let text = text.into();
            self.errors.push(LineError { line, text });
        }
    }

    /// Fails with all errors so far.
    fn check(&self) -> Result<(), String> {
        if self.errors.is_empty() {
            return Ok(());
        }
        let mut parts = Vec::new();
        for LineError { line, text } in &self.errors {
            parts.push(format!("line {line}: {text}"));
        }
        if self
            .errors
            .iter()
            .any(|it| it.text.starts_with("unknown key"))
        {
            parts.push(format!("a service has {KNOWN_KEYS}"));
        }
        Err(parts.join("; "))
    }
}

/// Returns the interpolated text of a node that must be a scalar.
fn scalar(node: &YamlNode) -> Result<String, String> {
    let YamlValue::Scalar(text) = &node.value else {
        return Err("expected a single value; put it in quotes".into());
    };
    if text.contains('\0') {
        return Err("a value cannot contain a null character".into());
    }
    Ok(interpolate(text)?)
}

impl Service {
    fn add_item(
        &mut self,
        scope: &ProjectScope,
        key: &str,
        subkeys: &[&str],
        item: &str,
    ) -> Result<(), String> {
        match key {
            "command" | "entrypoint" => self.set(scope, key, subkeys, &quote_word(item)),
            _ => self.set(scope, key, subkeys, item),
        }
    }

    fn set(
        &mut self,
        scope: &ProjectScope,
        key: &str,
        subkeys: &[&str],
        value: &str,
    ) -> Result<(), String> {
        match (key, subkeys) {
            ("image", []) => self.settings.image = value.into(),
            ("deploy", ["group"]) => {
                let group = scope.qualify(value)?.to_string();
                self.deploy.push(("group".into(), group));
            }
            ("deploy", [_, ..]) => self.deploy.push((subkeys.join("."), value.into())),
            ("command", []) => self.settings.arguments.extend(split_words(value)),
            ("entrypoint", []) => {
                let command = match &self.settings.entrypoint {
                    Some(start) => format!("{start} {value}"),
                    None => value.into(),
                };
                self.set_option("--entrypoint", &command);
            }
            ("user", []) => self.set_option("--user", value),
            ("working_dir", []) => self.set_option("--workdir", value),
            ("environment", [name]) => self.set_option("--env", &format!("{name}={value}")),
            ("depends_on", [] | [_, "condition"]) => {
                let (name, condition) = match (subkeys, value) {
                    ([], name) | (&[name, _], "service_started" | "service_healthy") => {
                        (name, DependencyCondition::Ready)
                    }
                    (&[name, _], "service_completed_successfully") => {
                        (name, DependencyCondition::Completed)
                    }
                    _ => return Err(format!("unknown condition {value}")),
                };
                let name = scope.qualify(name)?;
                self.set_option("--depends-on", &format!("{name}:{condition}"));
            }
            ("cpus", []) => self.set_option("--cpus", value),
            ("restart", []) => {
                self.has_restart_policy = true;
                self.set_option("--restart", value);
            }
            ("handler", []) => self.set_option("--handler", value),
            ("ports", []) => self.set_option("--port", value),
            ("environment", []) => self.set_option("--env", value),
            ("volumes", []) if value.starts_with(['.', '/', '~']) => {
                return Err("only named volumes can be mounted, as in data:/data".into());
            }
            ("volumes", []) => self.set_option("--volume", &scope.mount(value)?),
            ("mem_limit", []) => self.set_option("--memory", value),
            ("disk_limit", []) => self.set_option("--disk", value),
            ("bandwidth", []) => self.set_option("--bandwidth", value),
            ("expose", []) => self.set_option("--expose", value),
            ("connect", []) => self.set_option("--connect", &scope.destination(value)?),
            ("key_prefixes", []) => self.set_option("--key-prefix", value),
            ("buckets", []) => self.set_option("--bucket", value),
            ("secrets", []) => self.set_option("--secret", value),
            ("networks", []) => match scope.network(value)? {
                Ownership::Project => self.set_option("--project-network", value),
                Ownership::Shared(network) => self.set_option("--network", network),
            },
            ("pod", []) => self.set_option("--pod", &scope.qualify(value)?),
            ("tenant", []) => self.set_option("--tenant", value),
            ("healthcheck", _) => self.probe("--health").set(subkeys, value)?,
            ("startupProbe", _) => self.probe("--startup").set(subkeys, value)?,
            ("livenessProbe", _) => self.probe("--liveness").set(subkeys, value)?,
            ("readinessProbe", _) => self.probe("--readiness").set(subkeys, value)?,
            _ => {
                let key = subkeys.last().unwrap_or(&key);
                return Err(format!("unknown key {key}"));
            }
        }
        Ok(())
    }

    fn probe(&mut self, option: &'static str) -> &mut ProbeKeys {
        self.probes.entry(option).or_default()
    }

    fn set_option(&mut self, option: &str, value: &str) {
        if let Err(failure) = self
            .settings
            .apply_option(option, Some(value), ContainerOptions::All)
        {
            self.error.get_or_insert(failure);
        }
    }

    fn finish(mut self) -> Result<ComposeService, String> {
        for (option, keys) in core::mem::take(&mut self.probes) {
            self.set_option(option, &(keys.action + &keys.settings));
        }
        let name = self.name;
        if self.settings.image.is_empty() {
            return Err(format!("service {name}: image is missing"));
        }
        let with_name = |failure: Failure| format!("service {name}: {}", failure.text);
        if let Some(failure) = self.error {
            return Err(with_name(failure));
        }
        let settings = self.settings.with_options(&[]).map_err(with_name)?;
        Ok(ComposeService {
            settings,
            deploy: self.deploy,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<Vec<ContainerSettings>, String> {
        let services = super::parse("shop.yml", text)?.services;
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
                "/live,period=3s,port=80",
                "tcp,port=80",
                "exec: --check all,failures=2"
            ]
        );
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
    environment: ['A=$${B} $C ${D-}']
    healthcheck:
      test: check || exit 1";
        let db = &parse(file).unwrap()[0];
        assert_eq!(
            [&db.image, &db.environment[0], &db.probes[0].text],
            ["db:16", "A=${B} $C ", "exec:/bin/sh -c 'check || exit 1'"]
        );
        let error = parse(&format!(
            "{file}\n    build: .\n    user: ${{U:?no-user}}\n    volumes: [./a:/a]"
        ))
        .unwrap_err();
        for part in [
            "line 9: unknown key build",
            "line 10: a variable",
            "line 11: only named",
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
        assert_eq!(services[1].environment, ["x-a=1", "EMPTY="]);
        assert_eq!(services[1].arguments, ["first", "second"]);
        assert_eq!(
            super::parse("shop.yml", file).unwrap().services[1].deploy,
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
        } = &super::parse("-", file).unwrap().services[0];
        let options = "--name my--app-db -v my--app-own:/a -v outer:/b -v other:/c --network lan \
            --connect my--app-db:1 --connect mail:2 --project my-app --restart always";
        let options = Vec::from_iter(options.split(' '));
        assert_eq!(Ok(db), ContainerSettings::parse("a", &options).as_ref());
        assert_eq!(deploy[0].1, "my--app-all");
        let error = |keys: &str| parse(&format!("services: {{a: {{{keys}}}}}")).unwrap_err();
        assert!(error("networks: [lan]").contains("unknown network lan"));
        assert!(error("volumes: [twenty-three-characters:/a]").contains("at most 27"));
    }

    #[test]
    fn errors_name_their_line() {
        let error = |text: &str| parse(text).expect_err("it is wrong");
        assert!(
            error("services:\n  a:\n    sysctls: x").starts_with("line 3: unknown key sysctls")
        );
        assert!(error("services:\n\ta:").starts_with("line 2: tab"));
        assert!(error("hello").starts_with("line 1: a colon"));
        assert!(error("apps:\n  a:").starts_with("line 1: unknown top-level key"));
        assert!(error("services:\n  a:\n    ports: [80]").contains("image is missing"));
        assert!(error("services:\n  a:\n    image: x\n    ports: [no]").contains("invalid --port"));
    }
}
