//! Tells backups which volumes and resources belong together.

use super::catalog::VolumeResource;
use super::mount::storage_names;
use crate::subsystem::{Failure, KernelContext};
use crate::workloads::containers::ProjectCatalog;
use crate::workloads::containers::images::{self, ImageResource};
use crate::workloads::containers::initial_files::InitialFiles;
use crate::workloads::containers::linux::image::LinuxImage;
use crate::workloads::containers::peers::ConfinedProject;
use crate::workloads::containers::project::{ProjectName, VOLUME_BYTES_MAX};
use crate::workloads::containers::project_contents::{ConfiguredService, ProjectContents};
use crate::workloads::containers::pull::RegistrySecret;
use crate::workloads::containers::secrets::Secret;
use crate::workloads::containers::service::ServiceResource;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::digest::Digest;
use rayos_base::sorted::SortedMap;
use rayos_config::{Configuration, Resource, ResourceKey};

/// Returns the project, or else the pod or the service, for the stored name of each volume of containers.
pub(crate) fn volume_groups(cx: &KernelContext) -> SortedMap<String, String> {
    let catalog = ProjectCatalog::current(cx);
    let mut groups = SortedMap::new();
    let mut add = |key: &str, group: &str| {
        groups.extend(storage_names(key).map(|name| (name, String::from(group))));
    };

    for ConfiguredService { settings, .. } in &catalog.services {
        let group = match &settings.pod {
            Some(pod) => format!("pod {pod}"),
            None => format!("service {}", settings.name),
        };
        for mount in &settings.volumes {
            add(&mount.volume, &group);
        }
    }

    // A project takes precedence.
    for project in catalog.projects() {
        let group = format!("project {project}");
        for volume in catalog.contents(&project).volumes {
            add(&volume.key, &group);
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
}

impl ProjectParts {
    /// `config` and `storage_names` are what the backup has.
    ///
    /// Under a new name, only the volumes count: copies of the services would take the ports and keys of the originals.
    pub(crate) fn find(
        config: &Configuration,
        storage_names: &[String],
        project: &ProjectName,
        new_project: Option<&ProjectName>,
    ) -> Result<Self, Failure> {
        let catalog = ProjectCatalog::new(config, storage_names);
        let contents = catalog.contents(project);
        let mut parts = Self::default();

        for volume in &contents.volumes {
            let key = volume.key.as_str();
            let restored = match new_project {
                Some(new) => renamed_volume(&contents, key, project, new)?,
                None => key.into(),
            };
            parts.volumes.insert(key.into(), restored);
        }

        if new_project.is_none() {
            parts.add_resources(config, &contents);
            if config.contains::<ConfinedProject>(project.as_str()) {
                let key = config.key(ConfinedProject::KIND, project.as_str());
                parts.shared.push(key);
            }
        }
        Ok(parts)
    }

    fn add_resources(&mut self, config: &Configuration, contents: &ProjectContents<'_>) {
        for volume in contents.volumes.iter().filter(|it| it.is_recorded) {
            self.shared
                .push(config.key(VolumeResource::KIND, &volume.key));
        }

        for ConfiguredService { key, settings } in &contents.services {
            // Each node restores its own bound services, with their local volumes.
            if key.node.is_some_and(|it| it != config.node()) {
                continue;
            }
            self.services.push(key.clone());
            if key.node.is_none()
                && let Some(resource) = config.get::<ServiceResource>(&key.name)
                && let Some(record) = resource.container
            {
                self.services
                    .push(config.key(InitialFiles::KIND, &record.id));
            }
            let networks = config
                .iter()
                .filter(|(key, _)| key.kind == "container-network");
            let joined = networks.filter(|(key, _)| settings.membership(&key.name).is_some());
            self.shared.extend(joined.map(|(key, _)| key.clone()));
            for secret in &settings.secrets {
                self.shared.push(config.key(Secret::KIND, &secret.name));
            }
        }

        for image in &contents.images {
            self.programs.push(image.digest);
            // A tag that has moved would name a program that is not restored.
            if images::find(config, &image.name).is_some_and(|it| it.digest == image.digest) {
                self.shared
                    .push(config.key(ImageResource::KIND, &image.name));
            }
        }
    }
}

/// Returns the secret with which nodes fetch a program's layers. The image's name may have moved, so no row is asked.
pub(crate) fn pull_secret_key(config: &Configuration, program: &[u8]) -> Option<ResourceKey> {
    let secret = LinuxImage::decode(program)?.secret?;
    let (RegistrySecret::Token(name) | RegistrySecret::Login(name)) = secret;
    Some(config.key(Secret::KIND, &name))
}

/// Returns the key under which the same Compose file finds a volume as the project `new`.
fn renamed_volume(
    contents: &ProjectContents<'_>,
    key: &str,
    old: &ProjectName,
    new: &ProjectName,
) -> Result<String, Failure> {
    let mut services = contents.services.iter().map(|it| &it.settings);
    let owner = services.find(|service| {
        old.is_anonymous_volume(key) && service.anonymous_volume().as_deref() == Some(key)
    });
    let renamed = match owner {
        // Its abbreviation depends on the project, and a Compose file cannot name it.
        Some(service) => new
            .anonymous_volume(old.short_name(&service.name))
            .ok_or("the new name is too long")?,
        None => new.qualify_within(old.short_name(key), VOLUME_BYTES_MAX)?,
    };
    Ok(renamed.as_str().into())
}
