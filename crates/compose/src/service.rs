//! The keys of a service.
//!
//! `extends` reads the base and then the service into the same draft, so each key's reader is also its rule for merging.

use crate::interpolate::Variables;
use crate::model::{
    ByName, DependsOn, HealthTest, Healthcheck, Located, NetworkAttachment, Service,
    StartCondition, Ulimit,
};
use crate::reader::{EnvFile, Reader, is_mapping, is_null, is_scalar};
use crate::scalars::{self, Parsed};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_yaml::{YamlEntry, YamlNode};

const EXTENDS_DEPTH_MAX: usize = 8;
/// Their trees stay in memory.
const EXTENDED_FILES_MAX: usize = 4;

/// A service whose environment files are still unread. They need not exist unless its profile is active.
#[derive(Default)]
pub(crate) struct ServiceDraft {
    pub service: Service,
    env_files: Vec<EnvFile>,
    label_files: Vec<EnvFile>,
    environment: ByName<Option<String>>,
}

impl Reader<'_> {
    pub(crate) fn read_service(&mut self, root: &YamlNode, entry: &YamlEntry) -> ServiceDraft {
        let mut draft = ServiceDraft::default();
        draft.service.name = entry.key.to_string();
        draft.service.line = entry.line;
        self.read_layer(root, &entry.node, 0, &mut draft);
        draft
    }

    pub(crate) fn resolve_environment(&mut self, draft: ServiceDraft) -> Service {
        let mut service = draft.service;
        let mut variables = Variables::new();
        for file in &draft.env_files {
            self.read_env_file(file, &mut variables);
        }
        let line = draft.env_files.first().map_or(service.line, |it| it.line);
        for (name, value) in variables {
            service.environment.insert(name, Located { line, value });
        }
        for (name, Located { line, mut value }) in draft.environment {
            if value.is_none() && !self.interpolator.is_exhausted() {
                let inherited = self.interpolator.lookup(&name, &Variables::new());
                value = self.check(line, inherited).flatten();
            }
            match value {
                Some(value) => service.environment.insert(name, Located { line, value }),
                None => service.environment.remove(&name),
            };
        }

        let mut labels = Variables::new();
        for file in &draft.label_files {
            self.read_env_file(file, &mut labels);
        }
        let line = draft.label_files.first().map_or(service.line, |it| it.line);
        for (name, text) in labels {
            let value = Some(text);
            service
                .labels
                .entry(name)
                .or_insert(Located { line, value });
        }
        service
    }

    fn read_layer(
        &mut self,
        root: &YamlNode,
        node: &YamlNode,
        depth: usize,
        draft: &mut ServiceDraft,
    ) {
        if let Some(extends) = node.get("extends") {
            self.read_base(root, extends, depth + 1, draft);
        }
        for entry in self.fields(node).filter(|it| !is_null(&it.node)) {
            self.read_key(entry, draft);
        }
    }

    fn read_base(
        &mut self,
        root: &YamlNode,
        extends: &YamlNode,
        depth: usize,
        draft: &mut ServiceDraft,
    ) -> Option<()> {
        let line = extends.line;
        if depth > EXTENDS_DEPTH_MAX {
            self.fail(
                line,
                format_args!(
                    "extends leads to a cycle, or through more than {EXTENDS_DEPTH_MAX} services"
                ),
            );
            return None;
        }

        let mut name = extends;
        if is_mapping(extends) {
            self.allow_keys(extends, &["service", "file"]);
            name = self.required(extends, "service")?;
        }
        let name = self.text(name)?;

        let mut root = root.clone();
        let mut document = self.document.clone();
        if let Some(file) = extends.get("file") {
            let path = self.path(file)?;
            root = self.extended_file(line, &path)?;
            document = Some(self.at(line, path));
        }

        let base = root.get("services").and_then(|it| it.get(&name));
        let base = self.check(
            line,
            base.ok_or(format_args!("extends names the unknown service {name}")),
        )?;

        let outer = core::mem::replace(&mut self.document, document);
        self.read_layer(&root, base, depth, draft);
        self.document = outer;
        Some(())
    }

    fn extended_file(&mut self, line: usize, path: &str) -> Option<YamlNode> {
        if let Some(root) = self.documents.get(path) {
            return root.clone();
        }
        if self.documents.len() == EXTENDED_FILES_MAX {
            self.fail(
                line,
                format_args!("extends names too many files (at most {EXTENDED_FILES_MAX})"),
            );
            return None;
        }
        let parsed = rayos_yaml::parse(self.text_file(line, path, true)?);
        let root = self.check(line, parsed.map_err(|why| format!("{path}: {why}")));
        self.documents.insert(path.into(), root.clone());
        root
    }

    fn read_key(&mut self, entry: &YamlEntry, draft: &mut ServiceDraft) {
        let node = &entry.node;
        let service = &mut draft.service;
        match &*entry.key {
            "extends" => {}
            "image" => service.image = self.string(node),
            "pull_policy" => service.pull_policy = self.string(node),
            "build" => service.build = Some(self.at(entry.line, ()).line),
            "links" => self.read_set(node, &mut service.links),
            "external_links" => self.read_set(node, &mut service.external_links),
            "volumes_from" => self.read_set(node, &mut service.volumes_from),
            "profiles" => self.read_set(node, &mut service.profiles),
            "command" => service.command = self.command(node),
            "entrypoint" => service.entrypoint = self.command(node),
            "environment" => draft.environment.extend(self.pairs(node, &['='])),
            "env_file" => {
                for item in self.items(node) {
                    draft.env_files.extend(self.env_file(item));
                }
            }
            "label_file" => {
                for item in self.items(node) {
                    draft.label_files.extend(self.env_file(item));
                }
            }
            "user" => service.user = self.string(node),
            "working_dir" => service.working_dir = self.string(node),
            "container_name" => service.container_name = self.string(node),
            "hostname" => service.hostname = self.string(node),
            "restart" => service.restart = self.string(node),
            "stop_signal" => service.stop_signal = self.string(node),
            "stop_grace_period" => {
                service.stop_grace_period = self.located(node, scalars::duration)
            }
            "healthcheck" => {
                let mut check = service.healthcheck.take().unwrap_or_default().value;
                self.read_healthcheck(node, &mut check);
                service.healthcheck = Some(self.at(entry.line, check));
            }
            "depends_on" => {
                self.read_named(node, &mut service.depends_on, Self::read_dependency_key)
            }
            "ports" => self.read_ports(node, &mut service.ports),
            "expose" => self.read_ports(node, &mut service.expose),
            "network_mode" => service.network_mode = self.string(node),
            "networks" => self.read_named(node, &mut service.networks, Self::read_attachment_key),
            "extra_hosts" => self.read_extra_hosts(node, service),
            "volumes" => self.read_mounts(node, service),
            "tmpfs" => self.read_set(node, &mut service.tmpfs),
            "secrets" => self.read_file_mounts(node, "/run/secrets", &mut service.secrets),
            "configs" => self.read_file_mounts(node, "/", &mut service.configs),
            "mem_limit" => service.mem_limit = self.located(node, scalars::size),
            "cpus" => service.cpus = self.located(node, scalars::number),
            "mem_reservation" => service.mem_reservation = self.located(node, scalars::size),
            "pids_limit" => service.pids_limit = self.located(node, scalars::number),
            "deploy" => self.read_deploy("deploy.", node, service),
            "shm_size" => service.shm_size = self.located(node, scalars::size),
            "ulimits" => {
                for entry in self.fields(node) {
                    service.ulimits.extend(self.ulimit(entry));
                }
            }
            "sysctls" => service.sysctls.extend(self.assignments(node, &['='])),
            "labels" => service.labels.extend(self.pairs(node, &['='])),
            "cap_add" => self.read_set(node, &mut service.cap_add),
            "cap_drop" => self.read_set(node, &mut service.cap_drop),
            "group_add" => self.read_set(node, &mut service.group_add),
            "security_opt" => self.read_set(node, &mut service.security_opt),
            "init" => service.init = self.located(node, scalars::boolean),
            "tty" => service.tty = self.located(node, scalars::boolean),
            "stdin_open" => service.stdin_open = self.located(node, scalars::boolean),
            "read_only" => service.read_only = self.located(node, scalars::boolean),
            _ => self.keep("", entry, &mut service.other),
        }
    }

    fn read_set(&mut self, node: &YamlNode, set: &mut Vec<Located<String>>) {
        for item in self.items(node) {
            if let Some(new) = self.string(item)
                && set.iter().all(|it| it.value != new.value)
            {
                set.push(new);
            }
        }
    }

    /// Reads a list of names, or a mapping from names to their keys.
    fn read_named<T: Default>(
        &mut self,
        node: &YamlNode,
        all: &mut ByName<T>,
        read_key: fn(&mut Self, &YamlEntry, &mut T),
    ) {
        if !is_mapping(node) {
            for item in self.items(node) {
                if let Some(name) = self.text(item) {
                    all.entry(name).or_insert(self.at(item.line, T::default()));
                }
            }
            return;
        }
        for entry in self.entries(node) {
            let named = all
                .entry(entry.key.to_string())
                .or_insert(self.at(entry.line, T::default()));
            for field in self.fields(&entry.node) {
                read_key(self, field, &mut named.value);
            }
        }
    }

    fn assignments(
        &mut self,
        node: &YamlNode,
        separators: &[char],
    ) -> Vec<(String, Located<String>)> {
        let mut assignments = Vec::new();
        for (name, Located { line, value }) in self.pairs(node, separators) {
            match value {
                Some(value) => assignments.push((name, Located { line, value })),
                None => self.errors.add(line, "expected NAME=VALUE"),
            }
        }
        assignments
    }

    fn command(&mut self, node: &YamlNode) -> Option<Located<Vec<String>>> {
        let words = if is_scalar(node) {
            self.parse(node, scalars::words)?
        } else {
            self.texts(node)
        };
        self.charge(node.line, size_of_val(&words[..]))?;
        Some(self.at(node.line, words))
    }

    fn env_file(&mut self, node: &YamlNode) -> Option<EnvFile> {
        let mut path = node;
        if is_mapping(node) {
            self.allow_keys(node, &["path", "required", "format"]);
            path = self.required(node, "path")?;
        }
        let format = node.get("format").and_then(|it| self.text(it));
        if format.as_ref().is_some_and(|it| it != "raw") {
            self.fail(node.line, "the only format is raw");
        }
        Some(EnvFile {
            line: self.at(node.line, ()).line,
            path: self.path(path)?,
            is_required: node.get("required").is_none_or(|it| self.flag(it)),
            is_raw: format.is_some(),
        })
    }

    fn read_healthcheck(&mut self, node: &YamlNode, check: &mut Healthcheck) {
        for entry in self.fields(node) {
            let node = &entry.node;
            match &*entry.key {
                "test" if is_scalar(node) => check.test = self.text(node).map(HealthTest::Text),
                "test" => self.read_health_command(node, check),
                "disable" => check.is_disabled = self.flag(node),
                "interval" => check.interval = self.parse(node, scalars::duration),
                "timeout" => check.timeout = self.parse(node, scalars::duration),
                "start_period" => check.start_period = self.parse(node, scalars::duration),
                "start_interval" => check.start_interval = self.parse(node, scalars::duration),
                "retries" => check.retries = self.parse(node, scalars::number),
                _ => self.unknown(entry),
            }
        }
    }

    fn read_health_command(&mut self, node: &YamlNode, check: &mut Healthcheck) {
        let mut words = self.texts(node).into_iter();
        match words.next().as_deref() {
            Some("NONE") => check.is_disabled = true,
            Some("CMD") => check.test = Some(HealthTest::Command(words.collect())),
            Some("CMD-SHELL") => check.test = Some(HealthTest::Shell(words.collect())),
            _ => self.fail(node.line, "the list must start with CMD, CMD-SHELL or NONE"),
        }
    }

    fn read_dependency_key(&mut self, entry: &YamlEntry, dependency: &mut DependsOn) {
        match &*entry.key {
            "condition" => {
                dependency.condition = self.parse(&entry.node, condition).unwrap_or_default()
            }
            "required" => dependency.is_optional = !self.flag(&entry.node),
            "restart" => dependency.restarts = self.flag(&entry.node),
            _ => self.unknown(entry),
        }
    }

    fn read_attachment_key(&mut self, entry: &YamlEntry, attachment: &mut NetworkAttachment) {
        match &*entry.key {
            "aliases" => attachment.aliases.extend(self.texts(&entry.node)),
            "ipv4_address" | "ipv6_address" | "link_local_ips" => {
                for item in self.items(&entry.node) {
                    let address = self.parse(item, |it| {
                        it.parse::<core::net::IpAddr>()
                            .or(Err("expected an IP address"))
                    });
                    attachment.addresses.extend(address);
                }
            }
            "driver_opts" => {
                for (name, option) in self.assignments(&entry.node, &['=']) {
                    attachment.driver_opts.insert(name, option.value);
                }
            }
            "priority" => {
                attachment.priority = self.parse(&entry.node, scalars::number).unwrap_or_default()
            }
            // A container has one route to the outside, whatever its networks are.
            "gw_priority" => {}
            _ => self.unknown(entry),
        }
    }

    fn read_extra_hosts(&mut self, node: &YamlNode, service: &mut Service) {
        for (name, address) in self.assignments(node, &['=', ':']) {
            let host = service.extra_hosts.entry(name).or_default();
            host.line = address.line;
            host.value
                .push(address.value.trim_matches(['[', ']']).into());
        }
    }

    fn read_deploy(&mut self, prefix: &str, node: &YamlNode, service: &mut Service) {
        const RESOURCES: &str = "deploy.resources.";
        const LIMITS: &str = "deploy.resources.limits.";
        const RESERVATIONS: &str = "deploy.resources.reservations.";
        for entry in self.fields(node) {
            let node = &entry.node;
            match (prefix, &*entry.key) {
                ("deploy.", "resources") => self.read_deploy(RESOURCES, node, service),
                (RESOURCES, "limits") => self.read_deploy(LIMITS, node, service),
                (LIMITS, "memory") => service.mem_limit = self.located(node, scalars::size),
                (LIMITS, "cpus") => service.cpus = self.located(node, scalars::number),
                (LIMITS, "pids") => service.pids_limit = self.located(node, scalars::number),
                (RESOURCES, "reservations") => self.read_deploy(RESERVATIONS, node, service),
                (RESERVATIONS, "memory") => {
                    service.mem_reservation = self.located(node, scalars::size)
                }
                _ => self.keep(prefix, entry, &mut service.other),
            }
        }
    }

    fn ulimit(&mut self, entry: &YamlEntry) -> Option<(String, Located<Ulimit>)> {
        let mut soft = &entry.node;
        let mut hard = &entry.node;
        if is_mapping(&entry.node) {
            self.allow_keys(&entry.node, &["soft", "hard"]);
            soft = self.required(&entry.node, "soft")?;
            hard = self.required(&entry.node, "hard")?;
        }
        let limit = Ulimit {
            soft: self.parse(soft, scalars::number)?,
            hard: self.parse(hard, scalars::number)?,
        };
        Some((entry.key.to_string(), self.at(entry.line, limit)))
    }
}

fn condition(text: &str) -> Parsed<StartCondition> {
    match text {
        "service_started" => Ok(StartCondition::Started),
        "service_healthy" => Ok(StartCondition::Healthy),
        "service_completed_successfully" => Ok(StartCondition::Completed),
        _ => Err("expected service_started, service_healthy or service_completed_successfully"),
    }
}
