//! Tells backups which volumes and resources belong together.

use super::catalog::VolumeResource;
use super::mount::storage_names;
use crate::subsystem::Failure;
use crate::workloads::containers::images::{self, ImageResource};
use crate::workloads::containers::initial_files::InitialFiles;
use crate::workloads::containers::peers::ConfinedProject;
use crate::workloads::containers::project::{ProjectName, VOLUME_BYTES_MAX, directory_volume};
use crate::workloads::containers::secrets::Secret;
use crate::workloads::containers::service::{ServiceResource, all_services, settings_of};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::digest::Digest;
use rayos_base::sorted::SortedMap;
use rayos_config::{Configuration, Resource, ResourceKey};
use rayos_workloads::state::Binding;

/// Returns the project, or else the pod or the service, for the stored name of each volume of the cluster's services.
pub(crate) fn volume_groups(config: &Configuration) -> SortedMap<String, String> {
    let mut groups = SortedMap::new();
    for (key, volume) in config.all::<VolumeResource>() {
        if let Some(project) = volume.project {
            groups.extend(storage_names(key).map(|name| (name, format!("project {project}"))));
        }
    }
    for service in all_services(config) {
        let group = match (&service.project, &service.pod) {
            (Some(project), _) => format!("project {project}"),
            (None, Some(pod)) => format!("pod {pod}"),
            (None, None) => format!("service {}", service.name),
        };
        let directory = service
            .project
            .as_ref()
            .and_then(|it| directory_volume(it).ok());
        let mounted = service.volume_names().into_iter();
        for name in mounted.chain(&directory).flat_map(|it| storage_names(it)) {
            groups.insert(name, group.clone());
        }
    }
    groups
}

/// What the restore of a project brings back.
#[derive(Default)]
pub(crate) struct ProjectParts {
    /// The name of each volume, and the name that it is to get.
    pub volumes: SortedMap<String, String>,
    pub services: Vec<ResourceKey>,
    /// Images and secrets, which other projects may use too.
    pub shared: Vec<ResourceKey>,
    pub programs: Vec<Digest>,
    /// Like an entry of `volumes`, but the project need not have a directory.
    pub directory: Option<(String, String)>,
}

impl ProjectParts {
    /// Under a new name, only the volumes count: copies of the services would take the ports and keys of the originals.
    pub(crate) fn find(
        config: &Configuration,
        name: &str,
        new_name: Option<&str>,
    ) -> Result<Self, Failure> {
        let parse = |name: &str| ProjectName::parse(name).ok_or("invalid project name");
        let project = parse(name)?;
        let new_project = new_name.map(parse).transpose()?;
        let mut parts = Self::default();
        let directories =
            [&project, new_project.as_ref().unwrap_or(&project)].map(directory_volume);
        if let [Ok(old), Ok(new)] = directories {
            parts.directory = Some((old.as_str().into(), new.as_str().into()));
        }
        if new_project.is_none() && config.contains::<ConfinedProject>(project.as_str()) {
            let key = config.key(ConfinedProject::KIND, project.as_str());
            parts.shared.push(key);
        }
        for volume in VolumeResource::keys_of(config, &project) {
            let restored = match &new_project {
                Some(new) => new.qualify_within(project.short_name(&volume), VOLUME_BYTES_MAX)?,
                None => volume.clone(),
            };
            parts
                .volumes
                .insert(volume.as_str().into(), restored.as_str().into());
            if new_project.is_none() {
                parts.shared.push(config.key(VolumeResource::KIND, &volume));
            }
        }
        for binding in [Binding::Cluster, Binding::Node] {
            let services = settings_of(config, binding);
            for service in services.filter(|it| it.project.as_ref() == Some(&project)) {
                for volume in service.volume_names() {
                    if parts.volumes.contains_key(volume.as_str()) {
                        continue;
                    }
                    let is_anonymous = service.anonymous_volume().as_ref() == Some(volume);
                    let restored = match &new_project {
                        // Its abbreviation depends on the project, and a Compose file cannot name it.
                        Some(new) if is_anonymous => {
                            new.anonymous_volume(project.short_name(&service.name))
                        }
                        Some(new) => new.qualify(project.short_name(volume)),
                        None => Some(volume.clone()),
                    };
                    let restored = restored.ok_or("the new name is too long")?;
                    parts
                        .volumes
                        .insert(volume.as_str().into(), restored.as_str().into());
                }
                if new_project.is_some() {
                    continue;
                }
                let key = ServiceResource::key(config, binding, &service.name);
                parts.services.push(key);
                let resource = ServiceResource::get(config, binding, &service.name);
                if let Some(record) = resource.and_then(|it| it.container) {
                    parts
                        .services
                        .push(config.key(InitialFiles::KIND, &record.id));
                }
                let networks = config
                    .iter()
                    .filter(|(key, _)| key.kind == "container-network");
                let joined = networks.filter(|(key, _)| service.membership(&key.name).is_some());
                parts.shared.extend(joined.map(|(key, _)| key.clone()));
                // A job with `exec` has none.
                if !service.image.is_empty() {
                    parts.programs.push(service.digest);
                }
                // A tag that has moved would name a program that is not restored.
                if images::find(config, &service.image)
                    .is_some_and(|it| it.digest == service.digest)
                {
                    parts
                        .shared
                        .push(config.key(ImageResource::KIND, &service.image));
                }
                let image = config.get::<ImageResource>(&service.image);
                let pull_secret = image.and_then(|it| it.secret);
                let secrets = service.secrets.iter().map(|it| it.name.as_str());
                for secret in secrets.chain(pull_secret.as_deref()) {
                    parts.shared.push(config.key(Secret::KIND, secret));
                }
            }
        }
        Ok(parts)
    }
}
