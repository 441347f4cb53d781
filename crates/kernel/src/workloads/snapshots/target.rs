//! What a snapshot is taken of: a distributed volume, or `project:NAME`.
//!
//! A project is *down* if no service mounts any of its volumes.

use super::Lookup;
use crate::cluster::objects::{ObjectStore, check_not_temporary};
use crate::subsystem::{Failure, KernelContext};
use crate::workloads::containers::{ProjectCatalog, ProjectVersion, ProjectVolume, storage_names};
use crate::workloads::name;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::cell::OnceCell;
use rayos_base::sorted::{SortedMap, SortedSet};
use rayos_diststore::node::ObjectNode;
use rayos_diststore::volume::SNAPSHOT_VOLUMES_MAX;
use rayos_service_spec::project::ProjectName;
use rayos_volumes::{VolumeError, is_valid_name};

/// The name prefix of scheduled snapshots.
pub(super) const SCHEDULE_PREFIX: &str = "auto:";
const NO_VOLUMES: &str = "no project of that name has volumes; see containers volumes";

pub(super) fn project_of(target: &str) -> Option<&str> {
    target.strip_prefix("project:")
}

pub(super) fn is_valid_target(target: &str) -> bool {
    match project_of(target) {
        Some(project) => name::parse(project).is_some(),
        None => is_valid_name(target),
    }
}

pub(super) fn object_node(cx: &KernelContext) -> Result<&ObjectNode, VolumeError> {
    let node = cx.get::<ObjectStore>().node();
    node.ok_or(VolumeError::NeedsCluster)
}

pub(super) fn has_snapshot(node: &ObjectNode, volume: &str, name: &str) -> bool {
    let record = node.volumes().get(volume);
    record.is_ok_and(|it| it.snapshot(name).is_ok())
}

/// Finds the volumes that a volume name or `project:NAME` stands for. It caches the projects, so that it parses the
/// configuration at most once.
#[derive(Default)]
pub(super) struct TargetResolver {
    catalog: OnceCell<ProjectCatalog>,
}

/// The volumes that a new snapshot of a target includes, and those that it leaves out.
#[derive(Default)]
pub(super) struct TargetVolumes {
    pub volumes: Vec<String>,
    /// The anonymous volumes of removed containers, which the snapshot leaves out.
    pub dangling: Vec<String>,
    /// Whether the target is a project whose volumes no service mounts.
    pub is_down: bool,
}

/// Which volumes of a target have a snapshot of a given name, and which do not.
#[derive(Default)]
pub(super) struct SnapshotCoverage {
    pub volumes: Vec<String>,
    /// The reasons why rolling back `volumes` would restore only a part of the project, as messages for the user.
    pub gaps: Vec<String>,
    /// The dangling volumes that do not have the snapshot. No container will mount them again, so rolling back the
    /// project is complete without them, and they are not listed in `gaps`.
    pub dangling: Vec<String>,
}

impl TargetResolver {
    fn project_volumes(
        &self,
        cx: &KernelContext,
        project: &str,
    ) -> Result<Vec<ProjectVolume>, Failure> {
        let project = ProjectName::parse(project).ok_or(NO_VOLUMES)?;
        let catalog = self.catalog.get_or_init(|| ProjectCatalog::current(cx));
        let mut volumes = catalog.contents(&project).volumes;

        // Leave out the volumes that the project declares but that are neither mounted nor created, because they have
        // no data.
        volumes.retain(|it| it.is_mounted || it.is_stored);
        if volumes.is_empty() {
            return Err(NO_VOLUMES.into());
        }
        Ok(volumes)
    }

    /// Returns the services and images that a new snapshot of `target` keeps, if that is a project with services.
    pub(super) fn version(&self, cx: &KernelContext, target: &str) -> Option<ProjectVersion> {
        let project = ProjectName::parse(project_of(target)?)?;
        let catalog = self.catalog.get_or_init(|| ProjectCatalog::current(cx));
        ProjectVersion::capture(cx.config.current(), catalog, &project)
    }

    /// Returns the volumes that a new snapshot of `target` includes; there is at least one. Only dangling volumes may
    /// be left out. So this fails if a project has a volume that is not distributed, or has too many volumes for one
    /// snapshot.
    pub(super) fn resolve(
        &self,
        cx: &KernelContext,
        target: &str,
    ) -> Result<TargetVolumes, Failure> {
        let node = object_node(cx)?;
        let mut found = TargetVolumes::default();
        let Some(project) = project_of(target) else {
            node.volumes().get(target)?;
            check_not_temporary(target)?;
            found.volumes.push(target.to_string());
            return Ok(found);
        };

        let volumes = self.project_volumes(cx, project)?;
        found.is_down = volumes.iter().all(|it| !it.is_mounted);
        for volume in volumes {
            let names = distributed_names(node, &volume);
            if names.is_empty() {
                let why = not_distributed(&volume);
                return Err(format!("{why}; see containers volumes").into());
            } else if volume.is_dangling {
                found.dangling.extend(names);
            } else {
                found.volumes.extend(names);
            }
        }

        // Dangling volumes pile up, because each `compose down` removes containers and keeps their anonymous volumes.
        // While the project runs, the dangling volumes hold only old data, so leave them out. While the project is
        // down, some of them hold its latest data, so include them if they all fit into the snapshot.
        if found.is_down && found.volumes.len() + found.dangling.len() <= SNAPSHOT_VOLUMES_MAX {
            found.volumes.append(&mut found.dangling);
        }
        if !(1..=SNAPSHOT_VOLUMES_MAX).contains(&found.volumes.len()) {
            return Err(format!(
                "a snapshot covers at most {SNAPSHOT_VOLUMES_MAX} volumes; delete unused ones, or name them one by one"
            )
            .into());
        }
        Ok(found)
    }

    /// Finds the volumes of `target` that have `snapshot`. Fails if there are none.
    pub(super) fn coverage(
        &self,
        cx: &KernelContext,
        target: &str,
        snapshot: &str,
    ) -> Result<SnapshotCoverage, Failure> {
        let node = object_node(cx)?;
        let mut coverage = SnapshotCoverage::default();
        if let Some(project) = project_of(target) {
            for volume in self.project_volumes(cx, project)? {
                coverage.add(node, &volume, snapshot);
            }
            coverage.check_sets(node, snapshot);
        } else if node.volumes().get(target)?.snapshot(snapshot).is_ok() {
            coverage.volumes.push(target.into());
        }

        if coverage.volumes.is_empty() {
            return Err(format!("{target} has no such snapshot; see storage snapshots").into());
        }
        Ok(coverage)
    }
}

impl SnapshotCoverage {
    fn add(&mut self, node: &ObjectNode, volume: &ProjectVolume, snapshot: &str) {
        let names = distributed_names(node, volume);
        if names.is_empty() {
            self.gaps.push(not_distributed(volume));
        }
        for name in names {
            if has_snapshot(node, &name, snapshot) {
                self.volumes.push(name);
            } else if volume.is_dangling {
                self.dangling.push(name);
            } else {
                self.gaps.push(format!("{name} has no snapshot {snapshot}"));
            }
        }
    }

    /// Adds to `gaps` the volumes that were snapshotted together with `self.volumes`, but have since been deleted or
    /// have left the project.
    fn check_sets(&mut self, node: &ObjectNode, snapshot: &str) {
        let records = node.volumes().list();
        let mut holders = SortedMap::new();
        let mut taken = SortedSet::new();
        for (name, record) in records.iter() {
            let Ok(found) = record.snapshot(snapshot) else {
                continue;
            };
            holders.insert(found.image, name);
            if self.volumes.contains(name) {
                taken.extend(record.snapshot_set(found));
            }
        }

        let mut deleted_count = 0;
        for image in &taken {
            match holders.get(image) {
                Some(name) if self.volumes.contains(name) => {}
                Some(name) => self.gaps.push(format!(
                    "{name} is part of the snapshot, but not of the project"
                )),
                None => deleted_count += 1,
            }
        }
        if deleted_count > 0 {
            let count = taken.len();
            self.gaps.push(format!(
                "the snapshot has lost {deleted_count} of its {count} volumes"
            ));
        }
    }
}

fn distributed_names(node: &ObjectNode, volume: &ProjectVolume) -> Vec<String> {
    let mut names = Vec::from(storage_names(&volume.key));
    names.retain(|it| node.volumes().get(it).is_ok());
    names
}

fn not_distributed(volume: &ProjectVolume) -> String {
    format!("volume {} is local, or does not exist yet", volume.key)
}
