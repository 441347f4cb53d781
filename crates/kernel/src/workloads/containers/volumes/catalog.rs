//! The volumes of containers by the names that Docker's clients know.
//!
//! A volume exists if the configuration has a `VolumeResource` for it, if a service mounts it, or if it has storage,
//! which it gets at its first use. Its *key* is the name that `--volume` takes, such as `shop-data`; Docker's name for
//! it may differ, such as `shop_data`.

use super::mount::{LINUX_PREFIX, PREFIX};
use crate::storage::Storage;
use crate::subsystem::KernelContext;
use crate::workloads::containers::service::record::{Labels, is_docker_name};
use crate::workloads::containers::service::{ServiceResource, all_containers};
use crate::workloads::containers::{ContainerSettings, Lookup};
use crate::workloads::name::Name;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::measurement::{MeasurementVisitor, Value, emit};
use rayos_base::sorted::SortedMap;
use rayos_config::{Claim, Configuration, Kind, Resource, ResourceError};
use rayos_docker::containers::PROJECT_LABEL;
use rayos_objects::DISTSTORE_VOLUMES_MAX;
use rayos_service::project::{ProjectName, VOLUME_BYTES_MAX, abbreviate, is_directory_volume};
use rayos_volumes::{BLOCK_BYTES, VolumeOwner};
use rayos_workloads::state::Binding;
use serde::{Deserialize, Serialize};

pub(crate) const ANONYMOUS_LABEL: &str = "com.docker.volume.anonymous";

/// What Docker's clients know about a volume. The resource's key is the name that `--volume` takes.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub(crate) struct VolumeResource {
    pub name: String,
    pub project: Option<String>,
    pub labels: Labels,
    pub created_unix_ns: Option<u64>,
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
    /// Returns the stored resource of a volume. If there is none, returns the resource that Docker Compose would have
    /// created for a service of `project` that mounts the volume.
    pub(crate) fn of(config: &Configuration, key: &str, project: Option<&ProjectName>) -> Self {
        if let Some(resource) = config.get::<Self>(key) {
            return resource;
        }
        let mut resource = Self {
            name: key.into(),
            ..Self::default()
        };
        if let Some(project) = project.filter(|it| it.owns(key)) {
            let short = project.short_name(key);
            resource.name = format!("{project}_{short}");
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

    /// Returns the key for a new volume, such as `shop-data` for `shop_data`, or `None` if the name is invalid. If the
    /// resource has a project and the user is limited to certain projects (`is_limited`), the key always has the
    /// project's prefix.
    pub(crate) fn new_key(&self, is_limited: bool) -> Option<Name> {
        let name = self.name.as_str();
        if !is_docker_name(name) {
            return None;
        }
        // Prefer the label, because it has the project's name in full, while `project` may be abbreviated.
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

/// Returns the volume's key for a name in storage, such as `data` for `fs.data`. It is the inverse of `storage_names`.
pub(crate) fn key_of_storage(name: &str) -> Option<&str> {
    name.strip_prefix(PREFIX)
        .or(name.strip_prefix(LINUX_PREFIX))
}

/// Lists the volumes of containers. It leaves out the volumes that hold the bind mounts of projects, and the unused
/// local volumes of other nodes.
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
    for (name, service) in ServiceResource::all(config, Binding::Cluster) {
        if let Ok(definition) = service.definition(config, Binding::Cluster, name) {
            add_user(&definition.settings, !definition.has_distributed_volumes());
        }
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
                name: name.into(),
                project: Some("shop".into()),
                ..VolumeResource::default()
            };
            assert_eq!(resource.new_key(is_limited).as_deref(), key);
        }
    }
}
