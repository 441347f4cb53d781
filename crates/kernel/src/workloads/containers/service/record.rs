//! The Docker identity of a container: its ID, name and labels.
//!
//! A container that a Docker client creates is stored as a service with one replica and a `ContainerRecord`.
//!
//! A container has three names: Docker's name, which is in the record; the name of its service, which is derived from
//! Docker's name; and the name of its replica, which `containers list` shows.
//!
//! The scheduler replaces a container when its service's `ServiceTemplate` changes. The record is not part of that
//! template, so changing the record never replaces the container.

use super::DecodedService;
use super::settings::ContainerSettings;
use crate::subsystem::KernelContext;
use crate::workloads::containers::{Containers, Lookup};
use crate::workloads::name::{DockerName, NAME_BYTES_MAX, Name};
use alloc::format;
use alloc::string::{String, ToString};
use rayos_base::failure::{Failure, excerpt};
use rayos_base::sorted::SortedMap;
use rayos_config::Configuration;
use rayos_docker::RequestedSettings;
use rayos_planner::run::StopOptions;
use rayos_planner::state::Binding;
use rayos_service_spec::project::{ProjectName, abbreviate};
use serde::{Deserialize, Serialize};

/// The maximum size of a container's labels and requested settings together.
const LABEL_BYTES_MAX: usize = 32 << 10;

pub(crate) type Labels = SortedMap<String, String>;

/// What Docker's clients know about a container, apart from its settings.
#[derive(Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub(crate) struct ContainerRecord {
    /// Docker's container ID, which has 64 hexadecimal digits.
    pub id: String,
    pub name: DockerName,
    pub created_unix_ns: u64,
    pub labels: Labels,
    /// The settings from the client's request that the service's specification (`ServiceSpec`) has no field for.
    pub requested: RequestedSettings,
    /// Whether the cluster deletes the service when its container has ended.
    pub auto_remove: bool,
    /// The number of requests to start the container. Each time that this number increases, the container is started
    /// once.
    pub run: u32,
    /// The signal and the timeout that the last stop request gave.
    pub stop: Option<StopOptions>,
}

impl ContainerRecord {
    pub(crate) fn check(&self) -> Result<(), Failure> {
        let is_digit = |byte: u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
        if self.id.len() != 64 || !self.id.bytes().all(is_digit) {
            return Err("invalid container id; expected 64 hexadecimal digits".into());
        }
        if !self.name.is_valid() {
            return Err(Failure::malformed(format_args!(
                "invalid container name \"{}\"; use letters, digits, _, . or -",
                excerpt(self.name.as_str())
            )));
        }
        if label_bytes(&self.labels) + self.requested.size_bytes() > LABEL_BYTES_MAX {
            return Err(Failure::malformed(format_args!(
                "the labels are longer than {LABEL_BYTES_MAX} bytes"
            )));
        }
        Ok(())
    }

    /// Returns the possible names for the container's service, in order of preference. The first is derived from
    /// Docker's name for the container. The second, for when the first is taken, also has the first six digits of the
    /// container ID.
    pub(crate) fn service_names(
        &self,
        project: Option<&ProjectName>,
    ) -> impl Iterator<Item = Name> {
        let unique = DockerName::new(format!("{}-{:06x}", self.name, key_of(&self.id) >> 40));
        let names = [&self.name, &unique].map(|name| service_name(project, name));
        names.into_iter().flatten()
    }
}

pub(crate) fn is_one_off(labels: &Labels) -> bool {
    let label = labels.get("com.docker.compose.oneoff");
    label.is_some_and(|it| it == "True")
}

/// Returns the name of the Compose service that a container's labels refer to, with the project's prefix, such as
/// `shop-db`. Returns `None` if the labels name no service, or if `docker compose run` has created the container.
pub(crate) fn compose_service(project: Option<&ProjectName>, labels: &Labels) -> Option<Name> {
    if is_one_off(labels) {
        return None;
    }
    let short = labels.get("com.docker.compose.service")?;
    project?.qualify_within(short, NAME_BYTES_MAX).ok()
}

pub(crate) fn service_name(project: Option<&ProjectName>, name: &DockerName) -> Option<Name> {
    let container = name.as_str();
    let Some(project) = project else {
        return abbreviate(container, NAME_BYTES_MAX);
    };
    let rest = container.strip_prefix(&project.to_string());
    let short = rest.and_then(|it| it.strip_prefix(['-', '_']));
    let qualify = |name: &str| project.qualify_within(name, NAME_BYTES_MAX).ok();
    short.and_then(qualify).or_else(|| qualify(container))
}

/// Looks up a container by its Docker name, and returns the name of its service. If a service is itself called `name`,
/// this returns `None`: the name then means that service, even if a container has the same Docker name.
pub(crate) fn service_of_container(config: &Configuration, name: &DockerName) -> Option<Name> {
    let is_service = |binding| DecodedService::get(config, binding, name.as_str()).is_some();
    if is_service(Binding::Cluster) || is_service(Binding::Node) {
        return None;
    }
    service_with_container(config, name)
}

/// Returns the service whose container has the Docker name `name`.
pub(crate) fn service_with_container(config: &Configuration, name: &DockerName) -> Option<Name> {
    DecodedService::all(config, Binding::Cluster).find_map(|(service, stored)| {
        let record = stored.resource.kind.record()?;
        (record.name == *name).then(|| Name::truncated(service))
    })
}

/// If `name` is Docker's name for a container on this node, returns the name under which `containers list` shows that
/// container. Returns `None` if that list has `name` itself, which then takes precedence.
pub(crate) fn listed_name(cx: &KernelContext, name: &DockerName) -> Option<Name> {
    let table = &cx.get::<Containers>().table;
    if table.get(name.as_str()).is_some() {
        return None;
    }

    let service = service_with_container(cx.config.current(), name)?;
    let mut retained = table
        .replicas(Binding::Cluster)
        .filter(|it| it.settings.is_retained);
    let found = retained.find(|it| it.settings.service().as_str() == service.as_str());
    found.map(|it| it.settings.name.clone())
}

/// Returns the first 64 bits of a container ID, by which the scheduler and the logs identify the container.
pub(crate) fn key_of(id: &str) -> u64 {
    let digits = id.get(..16).unwrap_or_default();
    u64::from_str_radix(digits, 16).unwrap_or(0)
}

/// The memory that the labels take.
pub(crate) fn label_bytes(labels: &Labels) -> usize {
    let sizes = labels.iter().map(|(key, value)| key.len() + value.len());
    sizes.sum::<usize>() + labels.len() * size_of::<(String, String)>()
}

impl ContainerSettings {
    /// Returns the service's name as it is in the Compose file, without the project's prefix.
    pub(crate) fn short_name(&self) -> &str {
        match self.project() {
            Some(project) => project.short_name(&self.name),
            None => self.name.as_str(),
        }
    }
}
