//! Rehearsals: projects that were restored under another name.
//!
//! The owner deploys the original's Compose file under the new name. That gives most volumes new names, but the rest of
//! the file still leads to the real data: shared paths, shares of a NAS, and volumes with `external` or `name`. And
//! nothing in the file leads to an anonymous volume. So the restore leaves a `Rehearsal` in the configuration, which
//! makes the project's containers mount the restored copies, and makes their shares read-only.
//!
//! This guards against a mistake, and not against a hostile container, because only its own Linux enforces `ro`.

use super::contents::ProjectContents;
use crate::subsystem::Failure;
use crate::workloads::containers::ContainerSettings;
use crate::workloads::containers::service::ServiceResource;
use crate::workloads::containers::service::record::{Labels, is_one_off};
use crate::workloads::containers::volumes::catalog::{
    VolumeResource, client_directory, set_client_directory,
};
use crate::workloads::name::{DockerName, Name};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::digest::{Hex, sha256};
use rayos_base::sorted::SortedMap;
use rayos_config::{Configuration, Kind, Resource};
use rayos_docker::compose::{NUMBER_LABEL, SERVICE_LABEL};
use rayos_service_spec::project::{ProjectName, VOLUME_BYTES_MAX};
use serde::{Deserialize, Serialize};

/// Its name is that of the new project.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Rehearsal {
    /// The project that was restored.
    pub original: String,
    /// The key of each restored volume, by Docker's name for its original. An anonymous volume is listed by its
    /// `mount_place` instead.
    #[serde(skip_serializing_if = "SortedMap::is_empty")]
    pub copies: SortedMap<String, String>,
}

impl Resource for Rehearsal {
    const KIND: Kind = Kind::named("rehearsal");
}

impl Rehearsal {
    pub(crate) fn includes(config: &Configuration, settings: &ContainerSettings) -> bool {
        let project = settings.project();
        project.is_some_and(|it| config.contains::<Self>(it.as_str()))
    }

    /// Returns the key of the copy that a container with these labels gets, if it asks for the volume `name` at
    /// `target`. An anonymous volume has an empty name.
    pub(crate) fn copy_for(&self, name: &str, labels: &Labels, target: &str) -> Option<&str> {
        let copy = if name.is_empty() {
            self.copies.get(&mount_place(labels, target)?)
        } else {
            self.copies.get(name)
        };
        copy.map(String::as_str)
    }
}

/// Names a mount of a Compose service's container in a way that is the same in every project, as in `db-1:/data`.
fn mount_place(labels: &Labels, target: &str) -> Option<String> {
    let service = labels.get(SERVICE_LABEL)?;
    let number = labels.get(NUMBER_LABEL)?;
    (!is_one_off(labels)).then(|| format!("{service}-{number}:{target}"))
}

/// A project in a backup, which is to be restored under another name.
pub(crate) struct RenamedProject<'a> {
    /// The configuration in the backup.
    pub saved: &'a Configuration,
    pub contents: &'a ProjectContents<'a>,
    pub old: &'a ProjectName,
    pub new: &'a ProjectName,
}

impl RenamedProject<'_> {
    /// Returns the key under which the volume `key` is restored, such as `test-data` for `shop-data`. It is the key
    /// that the project's Compose file will look for, if it names the volume after its project.
    ///
    /// A key that is too long is abbreviated, and how much is cut depends on the length of the project's name. So the
    /// new key is computed from the full name, as a deployment would, and not from the old key.
    pub(crate) fn new_key(&self, key: &str) -> Result<Name, Failure> {
        let Self { old, new, .. } = self;
        let mut services = self.contents.services.iter().map(|it| &it.settings);
        if let Some(service) = services.find(|it| it.anonymous_volume().as_deref() == Some(key)) {
            let renamed = new.anonymous_volume(old.short_name(&service.name));
            return Ok(renamed.ok_or("the new name is too long")?);
        }

        let volume = VolumeResource::of(self.saved, key, Some(old));
        let short = if volume.is_anonymous() {
            &self.anonymous_name(&volume)
        } else {
            self.compose_name(&volume).unwrap_or(old.short_name(key))
        };
        Ok(new.qualify_within(short, VOLUME_BYTES_MAX)?)
    }

    /// Returns a volume's name in the Compose file, if Compose has named the volume after its project.
    fn compose_name<'v>(&self, volume: &'v VolumeResource) -> Option<&'v str> {
        let name = volume.name.as_str();
        let short = name.strip_prefix(self.old.as_str())?.strip_prefix('_');
        short.filter(|_| volume.project.is_some())
    }

    /// Returns Docker's name for the copy of an anonymous volume. A restore that is resumed must find the same name.
    fn anonymous_name(&self, volume: &VolumeResource) -> String {
        let parts = [self.new.as_str(), volume.name.as_str()].map(str::as_bytes);
        Hex(&sha256(&parts)).to_string()
    }

    /// Returns the `Rehearsal`, and the resources of the copies that Compose will not create by itself.
    pub(crate) fn resources(&self) -> Result<Configuration, Failure> {
        let mut resources = Configuration::new(self.saved.node());
        let mut copies = SortedMap::new();
        for volume in self.contents.volumes.iter().filter(|it| it.is_stored) {
            let key = self.new_key(&volume.key)?;
            let original = VolumeResource::of(self.saved, &volume.key, Some(self.old));

            let mut names = Vec::from([original.name.to_string()]);
            if original.is_anonymous() {
                names = self.mount_places(&volume.key);
                let copy = VolumeResource {
                    name: DockerName::new(self.anonymous_name(&original)),
                    project: Some(self.new.to_string()),
                    ..original
                };
                resources.put(&key, &copy);
            } else if self.compose_name(&original).is_none()
                && self.saved.contains::<VolumeResource>(&volume.key)
            {
                let copy = VolumeResource::of(&resources, &key, Some(self.new));
                resources.put(&key, &copy);
            }

            for name in names {
                copies.insert(name, String::from(key.as_str()));
            }
        }

        if let Some(path) = client_directory(self.saved, self.old) {
            set_client_directory(&mut resources, self.new, &path)?;
        }
        let original = self.old.to_string();
        resources.put(self.new.as_str(), &Rehearsal { original, copies });
        Ok(resources)
    }

    /// Returns the `mount_place` of each mount of the volume `key`.
    fn mount_places(&self, key: &Name) -> Vec<String> {
        let mut places = Vec::new();
        for service in &self.contents.services {
            let resource = self.saved.get::<ServiceResource>(&service.key.name);
            let Some(record) = resource.and_then(|it| it.kind.into_record()) else {
                continue;
            };
            let mounts = service.settings.spec.mounts.volumes.iter();
            for mount in mounts.filter(|it| it.volume == *key) {
                places.extend(mount_place(&record.labels, &mount.path));
            }
        }
        places
    }
}
