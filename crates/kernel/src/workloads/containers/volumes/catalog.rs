//! Lists and names the volumes of containers for Docker's clients.
//!
//! A volume is listed if the configuration has a `VolumeResource` for it, if a service mounts it, or if a block volume
//! stores its data. The block volume is only created when the volume is first used.

use super::mount::{LINUX_PREFIX, PREFIX};
use crate::storage::Storage;
use crate::subsystem::KernelContext;
use crate::workloads::containers::service::record::Labels;
use crate::workloads::containers::service::{ServiceDefinition, all_containers};
use crate::workloads::containers::{ContainerSettings, Lookup};
use crate::workloads::name::{DockerName, Name};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::measurement::{MeasurementVisitor, Value, emit};
use rayos_base::sorted::SortedMap;
use rayos_config::{Claim, Configuration, Kind, Resource, ResourceError};
use rayos_diststore::DISTSTORE_VOLUMES_MAX;
use rayos_docker::containers::PROJECT_LABEL;
use rayos_docker::mounts::WORKING_DIRECTORY_LABEL;
use rayos_planner::state::Binding;
use rayos_service_spec::project::{
    ProjectName, VOLUME_BYTES_MAX, abbreviate, directory_volume, is_directory_volume,
};
use rayos_volumes::{BLOCK_BYTES, VolumeOwner};
use serde::{Deserialize, Serialize};

pub(crate) const ANONYMOUS_LABEL: &str = "com.docker.volume.anonymous";

/// A volume's metadata for Docker's clients. It is stored in the configuration under the volume's key. The field `name`
/// is the name that Docker's clients see.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub(crate) struct VolumeResource {
    pub name: DockerName,
    pub project: Option<String>,
    pub labels: Labels,
    pub created_unix_ns: Option<u64>,
    /// A volume that has any is not stored in the cluster; see `VolumeBackend`. They may hold a password.
    #[serde(skip_serializing_if = "SortedMap::is_empty")]
    pub driver_options: rayos_docker::volumes::DriverOptions,
}

impl Resource for VolumeResource {
    const KIND: Kind = Kind::named("volume");

    fn claims(&self) -> Vec<Claim> {
        [Claim::new("volumes", DISTSTORE_VOLUMES_MAX, 1)].into()
    }
}

#[derive(Clone, Default)]
pub(crate) struct VolumeEntry {
    pub key: Name,
    pub resource: VolumeResource,
    /// The services that mount the volume, whether they run or not.
    pub users: Vec<Name>,
    pub used_bytes: u64,
    /// Whether the volume is in the storage pool of one node, rather than distributed.
    pub is_local: bool,
}

impl VolumeResource {
    /// Returns the metadata that the configuration has for the volume `key`. If there is none, it is made up. For a
    /// volume of `project`, it then has the name and labels that Docker Compose would have given the volume.
    pub(crate) fn of(config: &Configuration, key: &str, project: Option<&ProjectName>) -> Self {
        if let Some(resource) = config.get::<Self>(key) {
            return resource;
        }
        let mut resource = Self {
            name: DockerName::new(key),
            ..Self::default()
        };
        if let Some(project) = project.filter(|it| it.owns(key)) {
            let short = project.short_name(key);
            resource.name = DockerName::new(format!("{project}_{short}"));
            resource.project = Some(project.to_string());
            resource
                .labels
                .insert(PROJECT_LABEL.into(), project.to_string());
            resource
                .labels
                .insert("com.docker.compose.volume".into(), short.into());
        }
        resource
    }

    pub(crate) fn is_anonymous(&self) -> bool {
        self.labels.contains_key(ANONYMOUS_LABEL)
    }

    /// Returns the key for a new volume, such as `shop-data` for `shop_data`, or `None` if the name is invalid.
    ///
    /// `is_limited` says whether the user is restricted to certain projects. If so, and the volume belongs to a
    /// project, the key always begins with that project's name, so that it cannot refer to another project's volume.
    pub(crate) fn new_key(&self, is_limited: bool) -> Option<Name> {
        let name = self.name.as_str();
        if !self.name.is_valid() {
            return None;
        }
        // Strip the project's name from the volume's name, so that `shop_data` gives `data`. Take the project's name
        // from Compose's label if there is one, because `self.project` may be abbreviated.
        let label = self.labels.get(PROJECT_LABEL).or(self.project.as_ref());
        let short = label.and_then(|it| name.strip_prefix(it.as_str())?.strip_prefix('_'));
        let key = match self.project.as_deref().and_then(ProjectName::parse) {
            Some(project) if short.is_some() || is_limited || self.is_anonymous() => project
                .qualify_within(short.unwrap_or(name), VOLUME_BYTES_MAX)
                .ok(),
            _ => abbreviate(name, VOLUME_BYTES_MAX),
        };
        key.filter(|it| !is_directory_volume(it))
    }

    pub(crate) fn check(config: &Configuration) -> Result<(), ResourceError> {
        for (index, key) in config.of_kind(Self::KIND).into_keys().enumerate() {
            let why = if index >= DISTSTORE_VOLUMES_MAX {
                format!("too many volumes (at most {DISTSTORE_VOLUMES_MAX}); remove one")
            } else if abbreviate(key, VOLUME_BYTES_MAX).as_deref() != Some(key) {
                format!("invalid name; expected at most {VOLUME_BYTES_MAX} letters, digits, - or _")
            } else {
                continue;
            };
            return Err(config.error::<Self>(key, why));
        }
        Ok(())
    }
}

/// Returns the folder on the client's computer from which Compose has last mounted a source outside of that folder.
/// It is a label of the project's directory, so that it lasts exactly as long as the files.
pub(crate) fn client_directory(config: &Configuration, project: &ProjectName) -> Option<String> {
    let mut resource = config.get::<VolumeResource>(&directory_volume(project).ok()?)?;
    resource.labels.remove(WORKING_DIRECTORY_LABEL)
}

pub(crate) fn set_client_directory(
    config: &mut Configuration,
    project: &ProjectName,
    path: &str,
) -> Result<(), String> {
    let key = directory_volume(project)?;
    let mut resource = VolumeResource::of(config, &key, Some(project));
    resource
        .labels
        .insert(WORKING_DIRECTORY_LABEL.into(), path.into());
    config.put(&key, &resource);
    Ok(())
}

/// Returns a volume's key, given the name of the block volume that stores it, such as `data` for `fs.data`. This is the
/// inverse of `storage_names`.
pub(crate) fn key_of_storage(name: &str) -> Option<&str> {
    name.strip_prefix(PREFIX)
        .or(name.strip_prefix(LINUX_PREFIX))
}

/// Lists the volumes of containers. The internal volume in which a project keeps the files for its bind mounts is left
/// out. A volume in another node's local storage is listed only if the configuration refers to it.
pub(crate) fn list(cx: &KernelContext) -> Vec<VolumeEntry> {
    let config = cx.config.current();
    let mut entries = SortedMap::<String, VolumeEntry>::new();
    let mut projects = SortedMap::<String, Option<ProjectName>>::new();

    let mut add_user = |settings: &ContainerSettings, is_local: bool| {
        for key in settings.spec.mounts.volume_names() {
            let entry = entries.entry(key.to_string()).or_default();
            let project = projects.entry(key.to_string()).or_default();
            if entry.users.is_empty() {
                project.clone_from(&settings.spec.project);
            } else if *project != settings.spec.project {
                *project = None;
            }
            entry.users.push(settings.name.clone());
            entry.is_local |= is_local;
        }
    };
    for service in ServiceDefinition::all(config, Binding::Cluster) {
        add_user(&service.settings, !service.has_distributed_volumes());
    }
    for settings in all_containers(config) {
        add_user(&settings, true);
    }

    let mut add_storage = |name: &str, used_bytes: u64, is_local: bool| {
        if let Some(key) = key_of_storage(name) {
            let entry = entries.entry(key.into()).or_default();
            entry.used_bytes += used_bytes;
            entry.is_local |= is_local;
        }
    };
    let volumes = &cx.get::<Storage>().volumes;
    volumes.visit_volumes(VolumeOwner::Users, &mut |it| {
        add_storage(it.name, it.referenced_bytes, true)
    });
    for volume in volumes.distributed.volumes.iter().flatten() {
        add_storage(&volume.name, volume.used_bytes, false);
    }

    for key in config.of_kind(VolumeResource::KIND).into_keys() {
        entries.entry(key.into()).or_default();
    }

    let listed = entries
        .into_iter()
        .filter(|(key, _)| !is_directory_volume(key));
    Vec::from_iter(listed.map(|(key, entry)| VolumeEntry {
        key: Name::truncated(&key),
        resource: VolumeResource::of(config, &key, projects.get(&key).and_then(Option::as_ref)),
        ..entry
    }))
}

/// Measures how full the volumes of Linux containers are. Their file systems discard the blocks that they free, so the
/// allocated size of a volume shows how much is in use.
pub(crate) fn visit_fill_levels(cx: &KernelContext, visit: &mut MeasurementVisitor<'_>) {
    let mut measure = |metric: &'static str, name: &str, used_bytes: u64, size_bytes: u64| {
        if let Some(key) = name.strip_prefix(LINUX_PREFIX) {
            let percent = Value::Gauge(used_bytes.saturating_mul(100) / size_bytes.max(1));
            let help = "How full the volume of a Linux container is.";
            emit(&[("volume", key)], visit, &[(metric, help, percent)]);
        }
    };
    let volumes = &cx.get::<Storage>().volumes;
    volumes.visit_volumes(VolumeOwner::Users, &mut |it| {
        measure(
            "local_volume_used_percent",
            it.name,
            it.referenced_bytes,
            it.size_bytes,
        )
    });
    for it in volumes.distributed.volumes.iter().flatten() {
        let size_bytes = it.blocks.saturating_mul(BLOCK_BYTES as u64);
        measure("volume_used_percent", &it.name, it.used_bytes, size_bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limited_user_names_only_volumes_of_the_project() {
        for (name, is_limited, key) in [
            ("shop_data", false, Some("shop-data")),
            ("shared", false, Some("shared")),
            ("blog-data", true, Some("shop-blog-data")),
            ("shop_-x-data", true, None),
            ("blog-_dir", false, None),
            ("a/b", false, None),
        ] {
            let resource = VolumeResource {
                name: DockerName::new(name),
                project: Some("shop".into()),
                ..VolumeResource::default()
            };
            assert_eq!(resource.new_key(is_limited).as_deref(), key);
        }
    }
}
