//! The versions of a project that its snapshots keep.
//!
//! A version holds the services with their initial files, their networks, and the digests of their images. Secrets are
//! not part of it, so that a deleted secret stays deleted. A version's *ID* is a hash of its content. A snapshot stores
//! only that ID, so the configuration changes only for the first snapshot after an update. The versions of a project
//! are one resource of the configuration, and are compressed together, because they differ little. Every node keeps the
//! programs that this resource lists.
//!
//! Limits: `STORED_BYTES_MAX` and `PROGRAMS_MAX` for all projects, of which one project gets at most half.

use super::contents::{ConfiguredService, ProjectCatalog};
use crate::subsystem::{ConfigChange, Failure, KernelContext, TaskContext};
use crate::workloads::containers::images::{self, Image, ImageResource};
use crate::workloads::containers::secrets::Secret;
use crate::workloads::containers::service::record::{is_one_off, service_with_container};
use crate::workloads::containers::service::resource::remove_everywhere;
use crate::workloads::containers::service::{ServiceKind, ServiceResource};
use crate::workloads::containers::volumes::backup::ProjectParts;
use crate::workloads::containers::volumes::catalog::VolumeResource;
use alloc::format;
use alloc::rc::Rc;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::digest::{Digest, Hex, sha256};
use rayos_base::report::ByteCount;
use rayos_base::sorted::{SortedMap, SortedSet};
use rayos_config::{
    Base64Bytes, CONFIG_BYTES_MAX, Configuration, Kind, Resource, ResourceKey, compress, decompress,
};
use rayos_planner::state::Binding;
use rayos_service_spec::project::ProjectName;
use serde::{Deserialize, Serialize};

/// The part of the configuration that versions may take. The rest stays for the services that run.
const STORED_BYTES_MAX: usize = CONFIG_BYTES_MAX / 4;
const PROGRAMS_MAX: usize = 256;
/// The size of one project's versions before compression. They are compressed in one step of the control loop.
const PLAIN_BYTES_MAX: usize = 512 << 10;

/// Resources in their stored form.
type Rows = SortedMap<ResourceKey, String>;
type VersionsById = SortedMap<u64, ProjectVersion>;

#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct ProjectVersion {
    /// The services, as `project stop` would leave them, and their initial files.
    own: Rows,
    /// The resources that other projects may use too, such as networks. They are restored only if they are missing.
    shared: Rows,
    images: Vec<Image>,
}

/// The versions of one project. The resource has the project's name.
///
/// It is internal, because it has a meaning only together with this cluster's snapshots, and because initial files may
/// hold passwords.
#[derive(Serialize, Deserialize)]
pub(crate) struct KeptVersions {
    ids: Vec<u64>,
    /// The digests of the programs of all versions, one after the other.
    programs: Base64Bytes,
    /// The compressed `VersionsById`.
    versions: Base64Bytes,
}

impl Resource for KeptVersions {
    const KIND: Kind = Kind::named("project-versions").internal();
}

impl KeptVersions {
    fn of_all_projects(config: &Configuration) -> impl Iterator<Item = (&str, Rc<Self>)> {
        config.rows(Self::KIND).filter_map(|(project, row)| {
            let kept = row.cached(|json| serde_json::from_str::<Self>(json).ok())?;
            Some((project, kept))
        })
    }

    pub(crate) fn is_empty(config: &Configuration) -> bool {
        config.rows(Self::KIND).next().is_none()
    }

    pub(crate) fn ids(config: &Configuration, project: &str) -> Vec<u64> {
        let found = Self::of_all_projects(config).find(|(name, _)| *name == project);
        found.map(|(_, kept)| kept.ids.clone()).unwrap_or_default()
    }

    /// Returns the programs of all versions of all projects.
    pub(crate) fn all_programs(config: &Configuration) -> SortedSet<Digest> {
        let mut digests = Vec::new();
        for (_, kept) in Self::of_all_projects(config) {
            digests.extend_from_slice(kept.digests());
        }
        digests.into_iter().collect()
    }

    fn digests(&self) -> &[Digest] {
        self.programs.0.as_chunks().0
    }

    /// Returns a project that has a version whose ID is not in `used`.
    pub(crate) fn find_unused(config: &Configuration, used: &SortedSet<u64>) -> Option<String> {
        let mut projects = Self::of_all_projects(config);
        let (project, _) =
            projects.find(|(_, kept)| kept.ids.iter().any(|it| !used.contains(it)))?;
        Some(project.into())
    }

    fn load(config: &Configuration, project: &str) -> VersionsById {
        let kept = config.get::<Self>(project);
        kept.and_then(|it| decompress(&it.versions.0))
            .unwrap_or_default()
    }

    fn store(config: &mut Configuration, project: &str, versions: &VersionsById) {
        if versions.is_empty() {
            config.remove::<Self>(project);
            return;
        }

        let images = versions.values().flat_map(|it| &it.images);
        let digests = SortedSet::from_iter(images.map(|it| it.digest));
        let kept = Self {
            ids: versions.keys().copied().collect(),
            programs: Base64Bytes(digests.into_iter().flatten().collect()),
            versions: Base64Bytes(compress(versions)),
        };
        config.put(project, &kept);
    }

    pub(crate) fn get(config: &Configuration, project: &str, id: u64) -> Option<ProjectVersion> {
        Self::load(config, project).remove(&id)
    }

    /// Adds a version to `draft`. If this fails, the caller must discard the draft.
    pub(crate) fn add(
        draft: &mut Configuration,
        project: &str,
        version: &ProjectVersion,
    ) -> Result<(), Failure> {
        let mut versions = Self::load(draft, project);
        versions.insert(version.id(), version.clone());
        let plain_bytes: usize = versions.values().map(ProjectVersion::size_bytes).sum();
        if plain_bytes > PLAIN_BYTES_MAX {
            return Err(too_much(&ByteCount(PLAIN_BYTES_MAX as u64).to_string()));
        }
        Self::store(draft, project, &versions);

        let rows = draft.of_kind(Self::KIND);
        let own_bytes = rows.get(project).map_or(0, |it| it.len());
        let total_bytes: usize = rows.values().map(|it| it.len()).sum();
        if let Some(limit) = exceeded_limit(own_bytes, total_bytes, STORED_BYTES_MAX) {
            return Err(too_much(&ByteCount(limit as u64).to_string()));
        }

        let own = draft.get::<Self>(project);
        let own_count = own.map_or(0, |it| it.digests().len());
        let total_count = Self::all_programs(draft).len();
        if let Some(limit) = exceeded_limit(own_count, total_count, PROGRAMS_MAX) {
            return Err(too_much(&format!("{limit} images")));
        }
        Ok(())
    }

    /// Removes the versions of `project` whose IDs are not in `used`.
    pub(crate) fn release(draft: &mut Configuration, project: &str, used: &SortedSet<u64>) {
        let mut versions = Self::load(draft, project);
        versions.retain(|id, _| used.contains(id));
        Self::store(draft, project, &versions);
    }
}

/// Returns the limit that one project (`own`) or all projects (`total`) exceed, if any.
const fn exceeded_limit(own: usize, total: usize, total_max: usize) -> Option<usize> {
    if own > total_max / 2 {
        Some(total_max / 2)
    } else if total > total_max {
        Some(total_max)
    } else {
        None
    }
}

fn too_much(limit: &str) -> Failure {
    format!("snapshots would keep more than {limit}; delete old snapshots").into()
}

impl ProjectVersion {
    /// Returns the version that `project` has in `config`, or `None` if the project has no services. `catalog` must
    /// have been built from `config`.
    ///
    /// This leaves out the services that are bound to a node, which cannot mount distributed volumes, and the one-off
    /// containers of `docker compose run`.
    pub(crate) fn capture(
        config: &Configuration,
        catalog: &ProjectCatalog,
        project: &ProjectName,
    ) -> Option<Self> {
        let mut contents = catalog.contents(project);
        let mut version = Self::default();
        let mut stopped = Configuration::new(0);
        let mut services = Vec::new();
        for configured in core::mem::take(&mut contents.services) {
            let ConfiguredService { key, settings } = configured;
            let Some(mut service) = service_at(config, key) else {
                continue;
            };
            let record = service.kind.record();
            if record.is_some_and(|it| is_one_off(&it.labels)) {
                continue;
            }

            // A configuration file may refer to an image only by its name, which a pull gives to another program.
            if let Some(image) = service.kind.image_mut() {
                *image = images::pinned_reference(&settings.image, &settings.digest);
                version.images.push(Image {
                    name: settings.image.clone(),
                    digest: settings.digest,
                });
            }
            stop(&mut service);
            service.put(&mut stopped, Binding::Cluster, &key.name);
            services.push(configured);
        }
        if services.is_empty() {
            return None;
        }

        contents.services = services;
        let parts = ProjectParts::resources(config, project, &contents);
        for key in parts.services {
            if let Some(json) = stopped.raw(&key).or_else(|| config.raw(&key)) {
                version.own.insert(key, json.into());
            }
        }
        // `restore` makes the names of images anew, and a volume's resource lasts as long as the volume's snapshots.
        let left_out = [ImageResource::KIND, VolumeResource::KIND, Secret::KIND];
        for key in parts.shared {
            if left_out.iter().all(|it| key.kind != it.name)
                && let Some(json) = config.raw(&key)
            {
                version.shared.insert(key, json.into());
            }
        }
        Some(version)
    }

    pub(crate) fn id(&self) -> u64 {
        let encoded = postcard::to_vec(self).unwrap_or_default();
        let digest = sha256(&[&encoded]);
        digest.first_chunk().copied().map_or(0, u64::from_le_bytes)
    }

    fn size_bytes(&self) -> usize {
        let rows = self.own.values().chain(self.shared.values());
        rows.map(String::len).sum()
    }

    /// Makes this the version of `project`, in one change of the configuration, and prints what has changed. The
    /// services that this replaces must be stopped, and those that it brings back are stopped too.
    pub(crate) async fn restore(
        &self,
        cx: &mut TaskContext,
        change: &ConfigChange,
        project: &ProjectName,
    ) -> Result<(), Failure> {
        let mut names = SortedMap::new();
        for image in &self.images {
            let named = cx.with(|kernel, _| images::find(kernel.config.current(), &image.name));
            // Only an administrator may choose the Linux kernel of all containers.
            if named.as_ref() == Some(image) || images::is_runtime(&image.name) {
                continue;
            }
            cx.set_progress(format!("reading image {}", image.name));
            let mut resource = images::defaults::read(cx, image.digest).await?;
            resource.sha256 = Hex(&image.digest).to_string();
            // The defaults may come from another name of the program, whose manifest is in another repository.
            resource.manifest = None;
            names.insert(image.name.clone(), resource);
        }

        let mut edit = |draft: &mut Configuration, _: &KernelContext| -> Result<String, Failure> {
            let catalog = ProjectCatalog::new(draft, &[]);
            let mut answer = self.restore_services(draft, &catalog, project)?;
            for (name, resource) in &names {
                answer += &restore_name(draft, &catalog, project, name, resource);
            }
            Ok(answer)
        };
        Ok(change.commit(cx, &mut edit).await?)
    }

    /// Returns the lines of the answer.
    fn restore_services(
        &self,
        draft: &mut Configuration,
        catalog: &ProjectCatalog,
        project: &ProjectName,
    ) -> Result<String, Failure> {
        let current = Self::capture(draft, catalog, project).unwrap_or_default();
        let before = draft.clone();
        let mut answer = String::new();

        // Remove first. A container that Compose has recreated has its old name, but may be another service.
        for (key, json) in &current.own {
            if self.own.get(key) == Some(json) {
                continue;
            }
            if let Some(service) = service_at(draft, key) {
                let name = &key.name;
                if service.replicas > 0 {
                    let advice = format!("run project stop {project} first");
                    return Err(format!("service {name} has changed, and runs; {advice}").into());
                }
                if !self.own.contains_key(key) {
                    answer += &format!("removed service {name}\n");
                }
            }
            draft.set_raw(key.clone(), None);
        }

        for (key, json) in &self.own {
            if current.own.get(key) == Some(json) {
                continue;
            }
            if key.kind == ServiceResource::KIND.name {
                check_names_are_free(draft, key, json)?;
                answer += &format!("restored service {}, stopped\n", key.name);
            }
            draft.set_raw(key.clone(), Some(json.clone()));
            keep_run_count(&before, draft, key);
        }

        for (key, json) in &self.shared {
            if draft.raw(key).is_none() {
                draft.set_raw(key.clone(), Some(json.clone()));
            }
        }
        Ok(answer)
    }
}

/// Returns the resource with this key, if that is a service which the cluster schedules.
fn service_at(config: &Configuration, key: &ResourceKey) -> Option<ServiceResource> {
    if key.node.is_some() || key.kind != ServiceResource::KIND.name {
        return None;
    }
    ServiceResource::get(config, Binding::Cluster, &key.name)
}

/// Stops a service as `project stop` does, and forgets how often it has been started. So a restart of the service does
/// not make a new version.
fn stop(service: &mut ServiceResource) {
    if service.replicas > 0 {
        service.stopped = Some(service.replica_numbers().len());
        service.replicas = 0;
    }
    if let ServiceKind::Retained { record, .. } = &mut service.kind {
        record.run = record.run.min(1);
        record.stop = None;
    }
}

/// If the restored service has the same container as `before`, keeps the count of that container's starts. The plan
/// remembers the count. It would ignore a request to restart that has a lower number, and take a higher number for the
/// request of a client.
pub(crate) fn keep_run_count(before: &Configuration, draft: &mut Configuration, key: &ResourceKey) {
    if let Some(old) = service_at(before, key).and_then(|it| it.kind.into_record())
        && let Some(mut service) = service_at(draft, key)
        && let ServiceKind::Retained { record, .. } = &mut service.kind
        && record.id == old.id
    {
        record.run = old.run;
        service.put(draft, Binding::Cluster, &key.name);
    }
}

/// Fails if another service has taken the name of the saved service `json`, or the name of its Docker container.
fn check_names_are_free(
    config: &Configuration,
    key: &ResourceKey,
    json: &str,
) -> Result<(), Failure> {
    let saved: ServiceResource = serde_json::from_str(json)?;
    let holder = if config.raw(key).is_some() {
        Some(key.name.clone())
    } else {
        let record = saved.kind.into_record();
        let service = record.and_then(|it| service_with_container(config, &it.name));
        service.map(|it| it.to_string())
    };
    match holder {
        Some(name) => Err(format!(
            "service {name} has a name that the snapshot needs; delete it first"
        )
        .into()),
        None => Ok(()),
    }
}

/// Gives an image's name back to the old program, because Compose replaces a container whose image has lost its name.
/// Returns a line of the answer.
///
/// The name stays if a service of another project runs the program that has it now. Otherwise that project's next
/// `docker compose up` would start an old program on new data.
fn restore_name(
    draft: &mut Configuration,
    catalog: &ProjectCatalog,
    project: &ProjectName,
    name: &str,
    resource: &ImageResource,
) -> String {
    let named = images::find(draft, name).map(|it| it.digest);
    let mut services = catalog.services.iter().map(|it| &it.settings);
    let user = services
        .find(|it| it.project() != Some(project) && it.image == name && Some(it.digest) == named);
    if let Some(user) = user {
        return format!(
            "left out: the image name {name}, which service {} uses; docker compose up would update {project} again, so use project start\n",
            user.name
        );
    }

    remove_everywhere(draft, ImageResource::KIND, name);
    draft.put(name, resource);
    format!("restored image {name}\n")
}
