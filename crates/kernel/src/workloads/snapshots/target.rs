//! What a snapshot is taken of: a distributed volume, or `project:NAME`.

use super::Lookup;
use crate::cluster::objects::ObjectStore;
use crate::subsystem::{Failure, KernelContext};
use crate::workloads::containers::service::{all_containers, all_services};
use crate::workloads::containers::{
    ContainerSettings, ProjectName, directory_volume, storage_names,
};
use crate::workloads::name;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::cell::OnceCell;
use rayos_base::sorted::SortedSet;
use rayos_objects::node::ObjectNode;
use rayos_objects::volume::SNAPSHOT_VOLUMES_MAX;
use rayos_volumes::{VolumeError, is_valid_name};

/// The name prefix of scheduled snapshots.
pub(super) const SCHEDULE_PREFIX: &str = "auto:";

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

/// Finds the volumes of targets. It parses the services of the configuration at most once.
#[derive(Default)]
pub(super) struct TargetResolver {
    services: OnceCell<Vec<ContainerSettings>>,
}

impl TargetResolver {
    /// Returns at least one volume. Fails rather than leave out one of a project.
    pub(super) fn volumes(&self, cx: &KernelContext, target: &str) -> Result<Vec<String>, Failure> {
        let node = object_node(cx)?;
        let Some(project) = project_of(target) else {
            node.volumes().get(target)?;
            return Ok([target.to_string()].into());
        };
        let services = self.services.get_or_init(|| {
            let config = cx.config.current();
            all_services(config).chain(all_containers(config)).collect()
        });
        let members = services.iter().filter(|service| {
            let own = service.project.as_ref();
            own.is_some_and(|it| it.to_string() == project)
        });
        let mut volumes = SortedSet::new();
        for volume in members.flat_map(|it| it.volume_names()) {
            let mut names = Vec::from(storage_names(volume));
            names.retain(|it| node.volumes().get(it).is_ok());
            if names.is_empty() {
                return Err(format!(
                    "volume {volume} is local, or does not exist yet; see containers volumes"
                )
                .into());
            }
            volumes.extend(names);
        }
        // The directory counts even if no service mounts it.
        if let Some(Ok(directory)) = ProjectName::parse(project).map(|it| directory_volume(&it)) {
            let names = storage_names(&directory).into_iter();
            volumes.extend(names.filter(|it| node.volumes().get(it).is_ok()));
        }
        if volumes.is_empty() {
            return Err("no project of that name has volumes; see containers volumes".into());
        }
        if volumes.len() > SNAPSHOT_VOLUMES_MAX {
            return Err(format!(
                "a snapshot covers at most {SNAPSHOT_VOLUMES_MAX} volumes; name them one by one"
            )
            .into());
        }
        Ok(volumes.iter().cloned().collect())
    }
}
