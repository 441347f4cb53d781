//! Turns a Compose project into the requests that Docker's client sends.
//!
//! A Compose file has one meaning: the networks, volumes and containers that `docker compose up` asks for. So a node
//! that applies a file itself makes the same requests, and gives them to the same handlers. Only `cron`,
//! `deploy.placement` and `deploy.update_config`, which Docker's client never sends, add to that meaning.
//!
//! A request that fails halfway through a project leaves the project half changed. So a `Translation` runs every
//! request through the API's parsers first, and reports their errors with the lines of the file.
//!
//! Limits: `CONTAINERS_MAX` containers, and `PROJECT_BYTES_MAX` for the requests and files of all services together.
//! The networks and the volumes each have the same number of bytes.

mod body;
mod check;
mod declarations;
mod deploy;
mod mounts;
#[cfg(test)]
mod tests;

pub use mounts::inherit_volumes;

use self::body::{BodyBuilder, Link};
use crate::containers::PROJECT_LABEL;
use crate::json::{self, JSON_BYTES_MAX, JsonText, list_or_null};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::{self, Vec};
use rayos_base::digest::{Hex, sha256};
use rayos_base::sorted::{SortedMap, SortedSet};
use rayos_base::time::Duration;
use rayos_compose::model::{DependsOn, Project, Service};
use rayos_compose::{ComposeErrors, check_support};
use rayos_cron::JobSettings;
use rayos_service_spec::project::ProjectName;
use serde_json::Value;

pub const SERVICE_LABEL: &str = "com.docker.compose.service";
pub const NUMBER_LABEL: &str = "com.docker.compose.container-number";
pub const HASH_LABEL: &str = "com.docker.compose.config-hash";

const CONTAINERS_MAX: usize = 128;
const PROJECT_BYTES_MAX: usize = 512 << 10;

#[derive(Debug)]
pub struct ComposeRequests {
    /// The project's name.
    pub name: String,
    /// The networks that a service uses.
    pub networks: Vec<NamedRequest>,
    /// The named volumes that a service uses.
    pub volumes: Vec<NamedRequest>,
    /// Each service comes after the services that it depends on.
    pub services: Vec<ServiceRequest>,
    /// The names of the services whose profiles are all inactive.
    pub inactive_services: Vec<String>,
}

/// A network or a volume.
#[derive(Debug)]
pub struct NamedRequest {
    /// Docker's name, such as `shop_data`.
    pub name: String,
    pub line: usize,
    /// The body of the request that creates the object. An external object has none, and must exist.
    pub body: Option<Value>,
}

#[derive(Debug)]
pub struct ServiceRequest {
    /// The name in the file.
    pub name: String,
    pub line: usize,
    /// Empty for a job that runs inside another service.
    pub image: String,
    pub pull_policy: PullPolicy,
    pub replicas: usize,
    /// Other services of the file, by their names in the file.
    pub depends_on: Vec<(String, DependsOn)>,
    /// The secrets and configs without `file`, which are copied into a container before its first start.
    pub files: Vec<ServiceFile>,
    pub update: UpdateConfig,
    /// The job, if the service has `cron`. Its `exec` is the name of a service in the file.
    pub job: Option<JobSettings>,
    project: String,
    /// The key `container_name`.
    fixed_name: Option<String>,
    /// The part of the body of create that names no container. Parsed, it could take a hundred times the memory.
    template: JsonText,
    links: Vec<Link>,
    /// The service whose network the containers share.
    network_owner: Option<String>,
    /// The key `volumes_from`.
    volumes_from: Vec<String>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ServiceFile {
    /// An absolute path in the container.
    pub path: String,
    pub content: Vec<u8>,
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PullPolicy {
    Missing,
    Always,
    Never,
}

/// How the containers of a service are replaced.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct UpdateConfig {
    /// Whether a new container must be ready before the old one stops.
    pub starts_first: bool,
    pub on_failure: FailureAction,
    /// The time between the replacements of two containers.
    pub delay: Duration,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FailureAction {
    Pause,
    Continue,
    Rollback,
}

/// What the requests of all services are made from.
struct Source<'a> {
    project: &'a Project,
    name: String,
    /// The project as the cluster names it, which may be abbreviated.
    cluster_name: ProjectName,
    working_directory: &'a str,
    /// The index in `project.services` of each service.
    indices: SortedMap<&'a str, usize>,
    /// The number of containers of each service, in the order of `project.services`.
    replicas: Vec<usize>,
}

/// Translates a project one service at a time, so that the caller can let other work run in between.
pub struct Translation<'a> {
    source: Source<'a>,
    errors: ComposeErrors,
    requests: ComposeRequests,
    /// The indices of the services that remain, in the order in which the services start.
    remaining: vec::IntoIter<usize>,
    bytes_left: usize,
    searches_left: usize,
}

impl<'a> Translation<'a> {
    /// Takes the result of `rayos_compose::load`. Relative sources of bind mounts start at `working_directory`.
    pub fn new(
        project: &'a mut Project,
        mut errors: ComposeErrors,
        working_directory: &'a str,
    ) -> Result<Self, ComposeErrors> {
        check_support(project, &mut errors);
        let project = &*project;
        let Some(cluster_name) = check::names(project, &mut errors) else {
            return Err(errors);
        };

        let name = project.name.clone().unwrap_or_default().value;
        let names = project.services.iter().map(|it| it.name.as_str());
        let replicas = project
            .services
            .iter()
            .map(|it| deploy::replicas(it, &mut errors));
        let source = Source {
            project,
            name: name.to_ascii_lowercase(),
            cluster_name,
            working_directory,
            indices: names.zip(0..).collect(),
            replicas: replicas.collect(),
        };
        if !source.check_containers(&mut errors) {
            return Err(errors);
        }

        let requests = ComposeRequests {
            name: source.name.clone(),
            networks: declarations::networks(&source, &mut errors),
            volumes: declarations::volumes(&source, &mut errors),
            services: Vec::new(),
            inactive_services: project.inactive_services.clone(),
        };
        Ok(Self {
            remaining: source.start_order(&mut errors).into_iter(),
            source,
            errors,
            requests,
            bytes_left: PROJECT_BYTES_MAX,
            searches_left: check::SEARCHES_MAX,
        })
    }

    /// Translates and checks the next service. Returns `false` if there is nothing more to do.
    pub fn step(&mut self) -> bool {
        let Some(index) = self.remaining.next() else {
            return false;
        };
        let Self { source, errors, .. } = self;
        let service = &source.project.services[index];
        let replicas = source.replicas[index];
        let Some(request) = source.service(service, replicas, &mut self.bytes_left, errors) else {
            errors.add(service.line, too_large("service"));
            self.remaining = vec::IntoIter::default();
            return false;
        };

        check::service(source, service, &request, &mut self.searches_left, errors);
        self.requests.services.push(request);
        true
    }

    /// Does the remaining steps, and returns the requests or all errors of the project.
    pub fn finish(mut self) -> Result<ComposeRequests, ComposeErrors> {
        while self.step() {}
        if !self.errors.is_empty() {
            return Err(self.errors);
        }
        Ok(self.requests)
    }
}

/// Does a whole `Translation` without a pause.
pub fn translate(
    mut project: Project,
    errors: ComposeErrors,
    working_directory: &str,
) -> Result<ComposeRequests, ComposeErrors> {
    Translation::new(&mut project, errors, working_directory)?.finish()
}

fn too_large(kind: &str) -> String {
    let limit = PROJECT_BYTES_MAX >> 10;
    format!("the {kind}s take more than {limit} KiB; split the project")
}

impl Source<'_> {
    /// Checks that no two containers have the same name. Returns whether there are at most `CONTAINERS_MAX`.
    fn check_containers(&self, errors: &mut ComposeErrors) -> bool {
        let mut count = 0;
        let mut names = SortedSet::new();
        for (service, &replicas) in self.project.services.iter().zip(&self.replicas) {
            count += replicas;
            if count > CONTAINERS_MAX {
                errors.add(
                    service.line,
                    format_args!("too many containers (at most {CONTAINERS_MAX})"),
                );
                return false;
            }

            let line = service
                .container_name
                .as_ref()
                .map_or(service.line, |it| it.line);
            if service.container_name.is_some() && replicas > 1 {
                errors.add(
                    line,
                    "several replicas cannot have one container_name; remove it",
                );
                continue;
            }
            for number in 1..=replicas {
                let name = self.container_name(service, number);
                if !names.insert(name.clone()) {
                    errors.add(line, format_args!("two containers are named {name}"));
                }
            }
        }
        true
    }

    fn container_name(&self, service: &Service, number: usize) -> String {
        match &service.container_name {
            Some(name) => name.value.clone(),
            None => numbered_name(&self.name, &service.name, number),
        }
    }

    /// Returns the indices of the services. The order is that of the file, as far as `depends_on` allows.
    fn start_order(&self, errors: &mut ComposeErrors) -> Vec<usize> {
        let services = &self.project.services;
        let mut dependencies = Vec::new();
        for service in services {
            let indices = service
                .depends_on
                .keys()
                .filter_map(|it| self.indices.get(it.as_str()));
            dependencies.push(Vec::from_iter(indices.copied()));
        }

        let mut order = Vec::new();
        let mut is_waiting = Vec::from_iter(services.iter().map(|_| true));
        let mut rest = Vec::from_iter(0..services.len());
        while let Some(&first) = rest.first() {
            let is_free = |index: &usize| dependencies[*index].iter().all(|it| !is_waiting[*it]);
            let Some(position) = rest.iter().position(is_free) else {
                errors.add(services[first].line, "depends_on leads to a cycle");
                order.append(&mut rest);
                break;
            };
            let next = rest.remove(position);
            is_waiting[next] = false;
            order.push(next);
        }
        order
    }

    /// Returns `None` if the service's request and files take more than `bytes_left`.
    fn service(
        &self,
        service: &Service,
        replicas: usize,
        bytes_left: &mut usize,
        errors: &mut ComposeErrors,
    ) -> Option<ServiceRequest> {
        let template = self.template(service, replicas, errors);
        let template = errors
            .check(service.line, template.ok_or(check::TOO_MANY_VALUES))
            .unwrap_or_default();

        let depends_on = service
            .depends_on
            .iter()
            .map(|(name, it)| (name.clone(), it.value));
        let request = ServiceRequest {
            name: service.name.clone(),
            line: service.line,
            image: service.image.clone().unwrap_or_default().value,
            pull_policy: pull_policy(service, errors),
            replicas,
            depends_on: depends_on.collect(),
            files: mounts::copied_files(self.project, service, bytes_left)?,
            update: deploy::update_config(service, errors),
            job: deploy::job(self, service, errors),
            project: self.name.clone(),
            fixed_name: service.container_name.clone().map(|it| it.value),
            template,
            links: body::links(self, service, errors),
            network_owner: service.network_owner().map(String::from),
            volumes_from: Vec::from_iter(service.volumes_from.iter().map(|it| it.value.clone())),
        };
        *bytes_left = bytes_left.checked_sub(json::text_bytes(&request.sample_body()))?;
        Some(request)
    }

    /// Returns `None` if the API would refuse a body of this size.
    fn template(
        &self,
        service: &Service,
        replicas: usize,
        errors: &mut ComposeErrors,
    ) -> Option<JsonText> {
        let mut template = Value::Null;
        let mut bytes = 0;
        let mut add = |_, path: &[&str], value| {
            if bytes <= JSON_BYTES_MAX {
                bytes += json::text_bytes(&value);
                body::insert(&mut template, path, value);
            }
        };
        BodyBuilder::new(self, service, replicas, errors, &mut add).build();

        if bytes > JSON_BYTES_MAX {
            return None;
        }
        JsonText::within_limits(&template)
    }
}

impl ServiceRequest {
    pub fn container_name(&self, number: usize) -> String {
        let numbered = || numbered_name(&self.project, &self.name, number);
        self.fixed_name.clone().unwrap_or_else(numbered)
    }

    /// Returns the body of `POST /containers/create`. `container_id` gives the ID of the first container of another
    /// service of the file.
    ///
    /// The label `HASH_LABEL` covers the body and `files`, but is the same for every `number`.
    pub fn create_body(
        &self,
        number: usize,
        image: &str,
        container_id: &dyn Fn(&str) -> Option<String>,
    ) -> Value {
        let first = self.unhashed_body(1, image, container_id);
        let mut hash = sha256(&[first.to_string().as_bytes()]);
        for ServiceFile {
            path,
            content,
            mode,
            uid,
            gid,
        } in &self.files
        {
            let header = format!("{mode} {uid} {gid} {path}\0");
            hash = sha256(&[&hash, header.as_bytes(), content]);
        }

        let mut body = self.unhashed_body(number, image, container_id);
        body["Labels"][HASH_LABEL] = Hex(&hash).to_string().into();
        body
    }

    /// Returns a body that stands for those of all containers, before any container has an ID.
    fn sample_body(&self) -> Value {
        self.unhashed_body(1, &self.image, &|_| None)
    }

    fn unhashed_body(
        &self,
        number: usize,
        image: &str,
        container_id: &dyn Fn(&str) -> Option<String>,
    ) -> Value {
        let mut body = self.template.to_value();
        body["Image"] = image.into();
        body["Labels"][PROJECT_LABEL] = self.project.as_str().into();
        body["Labels"][SERVICE_LABEL] = self.name.as_str().into();
        body["Labels"][NUMBER_LABEL] = number.to_string().into();

        // If the other service has no container, the API's error names the container that is missing.
        let id_of = |service: &str| {
            container_id(service).unwrap_or_else(|| numbered_name(&self.project, service, 1))
        };
        if let Some(owner) = &self.network_owner {
            body["HostConfig"]["NetworkMode"] = format!("container:{}", id_of(owner)).into();
        }
        for entry in &self.volumes_from {
            // Docker's client drops the mode of the entry.
            let container = match entry.split_once(':') {
                Some(("container", rest)) => rest.split(':').next().unwrap_or_default().into(),
                Some((service, _)) => id_of(service),
                None => id_of(entry),
            };
            body::insert(
                &mut body,
                &["HostConfig", "VolumesFrom"],
                [container].into(),
            );
        }

        let links = Vec::from_iter(
            self.links
                .iter()
                .flat_map(|it| it.texts(&self.project, number)),
        );
        let endpoints = body["NetworkingConfig"]["EndpointsConfig"].as_object_mut();
        for endpoint in endpoints.into_iter().flat_map(|it| it.values_mut()) {
            if let Some(aliases) = endpoint["Aliases"].as_array_mut() {
                aliases.insert(0, self.container_name(number).into());
            }
            endpoint["Links"] = list_or_null(links.clone());
        }
        body["HostConfig"]["Links"] = list_or_null(links);
        body
    }
}

/// A policy with a period counts as `always`, which keeps an image at least as fresh as the period asks.
fn pull_policy(service: &Service, errors: &mut ComposeErrors) -> PullPolicy {
    let Some(policy) = &service.pull_policy else {
        return PullPolicy::Missing;
    };
    match policy.value.as_str() {
        "missing" | "if_not_present" | "build" => PullPolicy::Missing,
        "always" | "refresh" | "daily" | "weekly" => PullPolicy::Always,
        word if word.starts_with("every_") => PullPolicy::Always,
        "never" => PullPolicy::Never,
        _ => {
            errors.add(policy.line, "invalid pull_policy; expected missing, always, never, daily, weekly or every_DURATION");
            PullPolicy::Missing
        }
    }
}

fn numbered_name(project: &str, service: &str, number: usize) -> String {
    format!("{project}-{service}-{number}")
}
