//! Finds the volumes and resources that are backed up or restored together.

use super::catalog::VolumeResource;
use super::initial_files::InitialFiles;
use super::mount::storage_names;
use crate::subsystem::{Failure, KernelContext};
use crate::workloads::containers::images::linux_image::LinuxImage;
use crate::workloads::containers::images::{self, ImageResource};
use crate::workloads::containers::network::peers::ConfinedProject;
use crate::workloads::containers::project::contents::{ConfiguredService, ProjectContents};
use crate::workloads::containers::project::rehearsal::{Rehearsal, RenamedProject};
use crate::workloads::containers::secrets::Secret;
use crate::workloads::containers::service::ServiceResource;
use crate::workloads::containers::{ContainerSettings, ProjectCatalog};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::digest::Digest;
use rayos_base::sorted::SortedMap;
use rayos_config::{Configuration, Resource, ResourceKey};
use rayos_service_spec::project::ProjectName;

/// Maps the name of each block volume that a container may use, such as `fs.data`, to a label for the group that it
/// belongs to. The group is the volume's project (`project shop`) if it has one, and otherwise the pod or the service
/// that mounts the volume.
pub(crate) fn volume_groups(cx: &KernelContext) -> SortedMap<String, String> {
    let catalog = ProjectCatalog::current(cx);
    let mut groups = SortedMap::new();
    let mut add = |key: &str, group: &str| {
        groups.extend(storage_names(key).map(|name| (name, String::from(group))));
    };

    for ConfiguredService { settings, .. } in &catalog.services {
        let group = match &settings.spec.placement.pod {
            Some(pod) => format!("pod {pod}"),
            None => format!("service {}", settings.name),
        };
        for mount in &settings.spec.mounts.volumes {
            add(&mount.volume, &group);
        }
    }

    // Add the projects last, so that a project's label overwrites the label of a pod or service for the same volume.
    for project in catalog.projects() {
        let group = format!("project {project}");
        for volume in catalog.contents(&project).volumes {
            add(&volume.key, &group);
        }
    }
    groups
}

/// The parts of a backup that are restored for one Compose project.
#[derive(Default)]
pub(crate) struct ProjectParts {
    /// Maps the name of each volume in the backup to the name under which it is restored.
    pub volumes: SortedMap<String, String>,
    pub services: Vec<ResourceKey>,
    /// The resources that other projects may use too, such as images and secrets.
    pub shared: Vec<ResourceKey>,
    pub programs: Vec<Digest>,
    /// The new resources that make a project with another name a `Rehearsal`.
    pub rehearsal: Option<Configuration>,
}

impl ProjectParts {
    /// Finds the parts of `project` in a backup. `config` is the configuration in the backup, and `storage_names` are
    /// the names of the backup's block volumes.
    ///
    /// If `new_project` is given, the project is restored under that name, and only its volumes are restored. Copies of
    /// its services would conflict with the originals, because they would use the same ports and the same keys in the
    /// key-value store.
    pub(crate) fn find(
        config: &Configuration,
        storage_names: &[String],
        project: &ProjectName,
        new_project: Option<&ProjectName>,
    ) -> Result<Self, Failure> {
        let catalog = ProjectCatalog::new(config, storage_names);
        let contents = catalog.contents(project);
        let keys = contents.volumes.iter().map(|it| it.key.as_str());
        let Some(new) = new_project.filter(|it| *it != project) else {
            let mut parts = Self::resources(config, project, &contents);
            parts.volumes.extend(keys.map(|it| (it.into(), it.into())));
            return Ok(parts);
        };

        let renamed = RenamedProject {
            saved: config,
            contents: &contents,
            old: project,
            new,
        };
        let mut parts = Self {
            rehearsal: Some(renamed.resources()?),
            ..Self::default()
        };
        for key in keys {
            let restored = renamed.new_key(key)?;
            parts.volumes.insert(key.into(), restored.as_str().into());
        }
        Ok(parts)
    }

    /// Finds all parts of a project except its volumes.
    pub(crate) fn resources(
        config: &Configuration,
        project: &ProjectName,
        contents: &ProjectContents<'_>,
    ) -> Self {
        let mut parts = Self::default();
        parts.add_resources(config, contents);
        for kind in [ConfinedProject::KIND, Rehearsal::KIND] {
            let key = config.key(kind, project.as_str());
            if config.raw(&key).is_some() {
                parts.shared.push(key);
            }
        }
        parts
    }

    fn add_resources(&mut self, config: &Configuration, contents: &ProjectContents<'_>) {
        for volume in contents.volumes.iter().filter(|it| it.is_recorded) {
            self.shared
                .push(config.key(VolumeResource::KIND, &volume.key));
        }

        for ConfiguredService { key, settings } in &contents.services {
            // Skip the services that belong to another node. Each node restores its own, with their local volumes.
            if key.node.is_some_and(|it| it != config.node()) {
                continue;
            }
            self.services.push(key.clone());
            if key.node.is_none()
                && let Some(resource) = config.get::<ServiceResource>(&key.name)
                && let Some(record) = resource.kind.record()
            {
                self.services
                    .push(config.key(InitialFiles::KIND, &record.id));
            }
            let networks = config
                .iter()
                .filter(|(key, _)| key.kind == "container-network");
            let joined = networks.filter(|(key, _)| settings.membership(&key.name).is_some());
            self.shared.extend(joined.map(|(key, _)| key.clone()));
            for secret in &settings.spec.mounts.secrets {
                self.shared.push(config.key(Secret::KIND, &secret.name));
            }
        }

        // A service without an image is a job that runs its command in another service's container.
        let services = contents.services.iter().map(|it| &it.settings);
        for ContainerSettings { image, digest, .. } in services.filter(|it| !it.image.is_empty()) {
            self.programs.push(*digest);
            // Restore the image's name only if, in the backup, the name refers to the image file that the project uses.
            // If the name had been given to a newer file, it would refer to a file that is not restored.
            if images::find(config, image).is_some_and(|it| it.digest == *digest) {
                self.shared.push(config.key(ImageResource::KIND, image));
            }
        }
    }
}

/// Returns the configuration key of the secret with which nodes log in to the registry of a Linux image. `program` is
/// the content of the image's file. The secret's name is read from that file, because the configuration's entry for the
/// image's name may by now describe a different image.
pub(crate) fn pull_secret_key(config: &Configuration, program: &[u8]) -> Option<ResourceKey> {
    let secret = LinuxImage::decode(program)?.secret?;
    Some(config.key(Secret::KIND, secret.name()))
}
