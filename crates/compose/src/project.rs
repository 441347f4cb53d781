//! The top level of a Compose file, and the references between its parts.

use crate::errors::ComposeErrors;
use crate::interpolate::Variables;
use crate::model::{
    ByName, DEFAULT_NETWORK, Declaration, DependsOn, FileMount, Located, OtherKeys, Project,
    Service,
};
use crate::reader::{ComposeInput, EnvFile, NeededFiles, Reader, is_mapping};
use alloc::collections::BTreeSet;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_yaml::{YamlEntry, YamlNode};

const SERVICES_MAX: usize = 128;
const PROFILES_MAX: usize = 64;
const NAME_VARIABLE: &str = "COMPOSE_PROJECT_NAME";

/// Returns the project, which is incomplete if there are errors.
pub fn load(input: &ComposeInput<'_>) -> Result<(Project, ComposeErrors), NeededFiles> {
    let mut reader = Reader::new(input);
    let mut project = Project::default();
    reader.read_dot_env();
    // The names of the other files may depend on its variables.
    if reader.needed.is_empty() {
        match rayos_yaml::parse(input.text) {
            Ok(root) => project = reader.read_project(input, &root),
            Err(error) => reader.fail(error.line(), error.reason()),
        }
    }
    if !reader.needed.is_empty() {
        return Err(NeededFiles(reader.needed.into_iter().collect()));
    }
    project.unset_variables = reader.interpolator.unset;
    Ok((project, reader.errors))
}

impl Reader<'_> {
    fn read_dot_env(&mut self) {
        let file = EnvFile {
            line: 1,
            path: ".env".into(),
            is_required: false,
            is_raw: false,
        };
        let mut variables = Variables::new();
        self.read_env_file(&file, &mut variables);
        self.interpolator.variables = variables;
    }

    fn read_project(&mut self, input: &ComposeInput<'_>, root: &YamlNode) -> Project {
        let mut project = Project {
            name: self.read_name(input, root),
            ..Project::default()
        };
        for entry in self.fields(root) {
            match &*entry.key {
                "name" | "version" => {}
                "services" => self.read_services(input, root, &entry.node, &mut project),
                "volumes" => project.volumes = self.read_declarations(entry),
                "networks" => project.networks = self.read_declarations(entry),
                "secrets" => project.secrets = self.read_declarations(entry),
                "configs" => project.configs = self.read_declarations(entry),
                "include" => self.fail(entry.line, "include is not supported; copy the services into this file, or use extends"),
                _ => self.fail(entry.line, "unknown top-level key; expected name, services, volumes, networks, secrets or configs"),
            }
        }
        let names = BTreeSet::from_iter(project.services.iter().map(|it| it.name.clone()));
        for service in &mut project.services {
            let is_exec_job = service.other.contains_key("cron.exec");
            if service.image.is_none() && service.build.is_none() && !is_exec_job {
                self.fail(service.line, "image is missing");
            }
            self.resolve_dependencies(service, &names);
            self.resolve_networks(service, &project.networks);
            self.resolve_files("secret", &service.secrets, &mut project.secrets);
            self.resolve_files("config", &service.configs, &mut project.configs);
        }
        project
    }

    fn read_name(&mut self, input: &ComposeInput<'_>, root: &YamlNode) -> Option<Located<String>> {
        let variable = self.interpolator.variables.get(NAME_VARIABLE);
        let variable = variable.filter(|it| !it.is_empty() && !input.shares_directory);
        let own = match input.name.or(variable.map(String::as_str)) {
            Some(name) => Some(self.at(1, name.into())),
            None => root.get("name").and_then(|it| self.string(it)),
        };
        let default = input.default_name.clone().map(|it| self.at(1, it));
        let name = self.check(
            1,
            own.or(default)
                .ok_or("the project needs a name; add a line such as name: shop"),
        )?;
        self.interpolator
            .variables
            .insert(NAME_VARIABLE.into(), name.value.clone());
        Some(name)
    }

    fn read_services(
        &mut self,
        input: &ComposeInput<'_>,
        root: &YamlNode,
        node: &YamlNode,
        project: &mut Project,
    ) {
        let default = self.interpolator.variables.get("COMPOSE_PROFILES").cloned();
        let profiles = input.profiles.or(default.as_deref()).unwrap_or_default();
        let active = BTreeSet::from_iter(profiles.splitn(PROFILES_MAX, ',').map(str::trim));
        let entries = self.entries(node);
        if let Some(excess) = entries.get(SERVICES_MAX) {
            self.fail(
                excess.line,
                format_args!("too many services (at most {SERVICES_MAX})"),
            );
            return;
        }
        for entry in entries {
            let draft = self.read_service(root, entry);
            let own = &draft.service.profiles;
            let is_selected =
                active.contains("*") || own.iter().any(|it| active.contains(&*it.value));
            if own.is_empty() || is_selected {
                project.services.push(self.resolve_environment(draft));
            } else {
                project.inactive_services.push(entry.key.to_string());
            }
        }
    }

    fn read_declarations(&mut self, section: &YamlEntry) -> ByName<Declaration> {
        let mut all = ByName::new();
        for entry in self.entries(&section.node) {
            if self.charge(entry.line, size_of::<Declaration>()).is_some() {
                let declaration = self.read_declaration(&section.key, entry);
                all.insert(entry.key.to_string(), self.at(entry.line, declaration));
            }
        }
        all
    }

    fn read_declaration(&mut self, section: &str, entry: &YamlEntry) -> Declaration {
        let mut declared = Declaration::default();
        for field in self.fields(&entry.node) {
            let node = &field.node;
            match (section, &*field.key) {
                (_, "name") => declared.name = self.string(node).map(|it| it.value),
                (_, "external") if is_mapping(node) => {
                    declared.is_external = true;
                    declared.name = self.required(node, "name").and_then(|it| self.text(it));
                }
                (_, "external") => declared.is_external = self.flag(node),
                ("networks", "internal") => declared.is_internal = self.flag(node),
                (_, "labels") => declared.labels.extend(self.pairs(node, &['='])),
                ("networks", "ipam") => self.read_ipam(node, &mut declared),
                ("secrets" | "configs", "file") => declared.file = self.path(node),
                ("secrets" | "configs", "environment") => {
                    declared.content = self.variable_named_by(node).map(Vec::from)
                }
                ("configs", "content") => declared.content = self.text(node).map(Vec::from),
                _ => self.keep("", field, &mut declared.other),
            }
        }
        if declared.is_external {
            declared.name.get_or_insert(entry.key.to_string());
        }
        declared
    }

    fn read_ipam(&mut self, node: &YamlNode, network: &mut Declaration) {
        for field in self.fields(node) {
            if &*field.key != "config" {
                self.keep("ipam.", field, &mut network.other);
                continue;
            }
            for item in self.items(&field.node) {
                let mut pool = OtherKeys::new();
                for entry in self.fields(item) {
                    self.keep("", entry, &mut pool);
                }
                network.address_pools.push(pool);
            }
        }
    }

    fn variable_named_by(&mut self, node: &YamlNode) -> Option<String> {
        let name = self.text(node)?;
        let result = self.interpolator.lookup(&name, &Variables::new());
        let value = self.check(node.line, result)?;
        self.check(node.line, value.ok_or(format_args!("set {name} in .env")))
    }

    fn resolve_dependencies(&mut self, service: &mut Service, active: &BTreeSet<String>) {
        // Whatever uses the name, the network or the volumes of another service depends on that service.
        let links = service.links.iter().map(|it| (it.line, &*it.value, true));
        let owner = service.network_mode.as_ref().zip(service.network_owner());
        let owner = owner.map(|(mode, name)| (mode.line, name, true));
        let sources = service
            .volumes_from
            .iter()
            .filter(|it| !it.value.starts_with("container:"));
        let sources = sources.map(|it| (it.line, &*it.value, false));
        let mut implied = Vec::new();
        for (line, text, restarts) in links.chain(owner).chain(sources) {
            let name = text.split(':').next().unwrap_or_default();
            let value = DependsOn {
                restarts,
                ..DependsOn::default()
            };
            implied.push((String::from(name), Located { line, value }));
        }
        for (name, dependency) in implied {
            service.depends_on.entry(name).or_insert(dependency);
        }

        for (name, dependency) in service
            .depends_on
            .extract_if(.., |name, _| !active.contains(name))
        {
            if !dependency.value.is_optional {
                self.fail(
                    dependency.line,
                    format_args!(
                        "depends_on names {name}, which is unknown or in an inactive profile"
                    ),
                );
            }
        }
    }

    fn resolve_networks(&mut self, service: &mut Service, declared: &ByName<Declaration>) {
        if service.networks.is_empty() && service.network_mode.is_none() {
            service.networks.insert(
                DEFAULT_NETWORK.into(),
                self.at(service.line, Default::default()),
            );
        }
        for (name, attachment) in &service.networks {
            if name != DEFAULT_NETWORK && !declared.contains_key(name) {
                self.fail(
                    attachment.line,
                    format_args!(
                        "unknown network {name}; declare it under the top-level key networks"
                    ),
                );
            }
        }
    }

    /// Reads the files of the secrets or configs that a service uses.
    fn resolve_files(
        &mut self,
        kind: &str,
        mounts: &[Located<FileMount>],
        declared: &mut ByName<Declaration>,
    ) {
        for mount in mounts {
            let Some(Located { line, value }) = declared.get_mut(&mount.value.source) else {
                continue;
            };
            if value.is_external || value.content.is_some() {
                continue;
            }
            match &value.file {
                Some(path) => value.content = self.file(*line, path, true).map(Vec::from),
                None => self.fail(
                    *line,
                    format_args!(
                        "the {kind} has no value; give it a file, or a variable in environment"
                    ),
                ),
            }
        }
    }
}
