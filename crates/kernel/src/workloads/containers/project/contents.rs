//! What belongs to a Compose project: its services and volumes.
//!
//! A volume can outlast the services that mount it, for example after `docker compose down`. Two things can then still
//! tie it to its project: its `VolumeResource`, the configuration entry for a volume that a Docker client has created,
//! and its name, such as `shop-data` in the project `shop`. Snapshots, backups, restores and deletion must agree on
//! what a project contains, so all of them call `ProjectCatalog::contents`.

use crate::storage::Storage;
use crate::subsystem::KernelContext;
use crate::workloads::containers::service::resource::node_views;
use crate::workloads::containers::service::{ServiceResource, settings_of};
use crate::workloads::containers::volumes::catalog::{VolumeResource, key_of_storage};
use crate::workloads::containers::{ContainerSettings, Lookup, Rehearsal};
use crate::workloads::name::Name;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::sorted::{SortedMap, SortedSet};
use rayos_config::{Configuration, ResourceKey};
use rayos_planner::state::Binding;
use rayos_service_spec::project::{ProjectName, directory_volume};
use rayos_volumes::VolumeOwner;

/// The services and volumes of all projects, parsed from the configuration once for any number of queries.
#[derive(Default)]
pub(crate) struct ProjectCatalog {
    /// All services, including those without a project.
    pub(crate) services: Vec<ConfiguredService>,
    resources: SortedMap<String, VolumeResource>,
    /// The keys of the volumes that any service mounts.
    mounted: SortedSet<String>,
    /// The keys of the volumes that exist in storage. A volume that the configuration names may not have been created
    /// yet.
    stored: SortedSet<String>,
    /// The keys of the volumes that were restored for a `Rehearsal`.
    copies: SortedSet<String>,
}

pub(crate) struct ConfiguredService {
    pub key: ResourceKey,
    pub settings: ContainerSettings,
}

pub(crate) struct ProjectContents<'a> {
    /// The project's services, whether the cluster schedules them or they are bound to one node.
    pub services: Vec<&'a ConfiguredService>,
    /// Ordered by key.
    pub volumes: Vec<ProjectVolume>,
}

/// A volume of a project: a named one, an anonymous one, or the one that holds the sources of bind mounts.
pub(crate) struct ProjectVolume {
    /// The name that `--volume` takes.
    pub key: Name,
    /// Whether a service of the project mounts the volume.
    pub is_mounted: bool,
    pub is_stored: bool,
    /// Whether the volume has a `VolumeResource` whose `project` is this project.
    pub is_recorded: bool,
    /// Whether the volume may be deleted with the project. This is false for a volume that a service mounts as
    /// `external`, and for a volume whose only tie to the project is the project's prefix in its name.
    pub is_own: bool,
    /// Whether this is an anonymous volume whose Docker container was removed. No service mounts the volume, and a
    /// recreated container would get a new one.
    pub is_dangling: bool,
}

impl ProjectCatalog {
    /// Builds the catalog. `storage_names` lists the existing volumes by their names in storage, such as
    /// `ext4.shop-data` for the key `shop-data`.
    pub(crate) fn new(config: &Configuration, storage_names: &[String]) -> Self {
        let mut catalog = Self::default();
        catalog.add_services(config, Binding::Cluster);
        for view in node_views(config) {
            catalog.add_services(&view, Binding::Node);
        }

        for (key, resource) in config.all::<VolumeResource>() {
            catalog.resources.insert(key.into(), resource);
        }
        for (_, rehearsal) in config.all::<Rehearsal>() {
            catalog.copies.extend(rehearsal.copies.values().cloned());
        }
        let keys = storage_names.iter().filter_map(|it| key_of_storage(it));
        catalog.stored = keys.map(String::from).collect();
        catalog
    }

    /// Builds the catalog from the current configuration, the distributed volumes and this node's local volumes.
    pub(crate) fn current(cx: &KernelContext) -> Self {
        let volumes = &cx.get::<Storage>().volumes;
        let mut names = Vec::<String>::new();
        volumes.visit_volumes(VolumeOwner::Users, &mut |it| {
            names.push(it.name.as_str().into())
        });
        for volume in volumes.distributed.volumes.iter().flatten() {
            names.push(volume.name.as_str().into());
        }
        Self::new(cx.config.current(), &names)
    }

    fn add_services(&mut self, config: &Configuration, binding: Binding) {
        for settings in settings_of(config, binding) {
            for mount in &settings.spec.mounts.volumes {
                self.mounted.insert(mount.volume.as_str().into());
            }
            let key = ServiceResource::key(config, binding, &settings.name);
            self.services.push(ConfiguredService { key, settings });
        }
    }

    /// Returns the projects that any service or `VolumeResource` belongs to.
    pub(crate) fn projects(&self) -> Vec<ProjectName> {
        let mut names = SortedSet::new();
        for service in &self.services {
            names.extend(service.settings.project().map(ProjectName::as_str));
        }
        for resource in self.resources.values() {
            names.extend(resource.project.as_deref());
        }
        names.into_iter().filter_map(ProjectName::parse).collect()
    }

    pub(crate) fn contents(&self, project: &ProjectName) -> ProjectContents<'_> {
        let mut services = Vec::from_iter(&self.services);
        services.retain(|it| it.settings.project() == Some(project));

        let mut mounted = SortedSet::new();
        let mut external = SortedSet::new();
        for ConfiguredService { settings, .. } in &services {
            for mount in &settings.spec.mounts.volumes {
                mounted.insert(mount.volume.as_str());
                if mount.is_external {
                    external.insert(mount.volume.as_str());
                }
            }
        }

        let mut volumes = Vec::new();
        let prefix = project.prefix();
        let mut keys = SortedSet::from_iter(mounted.iter().copied());
        for (key, resource) in &self.resources {
            if resource.project.as_deref() == Some(project.as_str()) {
                keys.insert(key.as_str());
            }
        }
        for key in self.stored.iter().filter(|it| it.starts_with(&prefix)) {
            if self.has_only_name_of(project, key) {
                keys.insert(key.as_str());
            }
        }
        for key in keys {
            let resource = self.resources.get(key);
            let is_mounted = mounted.contains(key);
            let is_recorded =
                resource.and_then(|it| it.project.as_deref()) == Some(project.as_str());
            let is_certain =
                is_mounted || is_recorded || is_implicit(project, key) || self.copies.contains(key);
            volumes.push(ProjectVolume {
                key: Name::truncated(key),
                is_mounted,
                is_stored: self.stored.contains(key),
                is_recorded,
                is_own: is_certain && project.owns(key) && !external.contains(key),
                is_dangling: resource.is_some_and(VolumeResource::is_anonymous)
                    && !self.mounted.contains(key),
            });
        }

        ProjectContents { services, volumes }
    }

    /// Whether a volume's name is enough to assign the volume to the project. That is so for the names that RayOS
    /// generates for the project (`is_implicit`). Any other name with the project's prefix counts only if no service
    /// mounts the volume and it has no `VolumeResource`.
    fn has_only_name_of(&self, project: &ProjectName, key: &str) -> bool {
        let is_claimed = self.resources.contains_key(key) || self.mounted.contains(key);
        is_implicit(project, key) || (project.owns(key) && !is_claimed)
    }
}

/// Whether `key` is a volume name that RayOS generates for the project. In the project `shop`, `shop-_dir` holds the
/// sources of bind mounts, and `shop-__db` holds the anonymous volumes of the service `db`.
fn is_implicit(project: &ProjectName, key: &str) -> bool {
    project.is_anonymous_volume(key) || directory_volume(project).is_ok_and(|it| it == *key)
}
