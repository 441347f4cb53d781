//! Creates and deletes the volumes of containers, from any node.
//!
//! The children are the other services of volumes: projects' directories, shared paths, checks and cleaning up.
//!
//! Invariant: a volume's resource is deleted after its storage, so an interrupted deletion can be repeated.

pub mod directory;
mod fsck;
mod leftovers;
mod shared_paths;
mod subsystem;

use self::directory::forward::is_down;
use super::remote::{self, ContainerRequest};
use crate::cluster::Cluster;
use crate::cluster::kv::TableUpdate;
use crate::cluster::objects::{ObjectStore, check_no_snapshots, has_placement_map};
use crate::storage::Storage;
use crate::storage::volume_client::{change_distributed, is_distributed};
use crate::subsystem::{ConfigChange, Failure, KernelContext, TaskContext, uses};
use crate::workloads::containers::volumes::catalog::{
    self, VolumeEntry, VolumeResource, key_of_storage,
};
use crate::workloads::containers::{Containers, change_local, storage_names};
use crate::workloads::schedule::changes::{commit, store};
use crate::workloads::schedule::inventory::ContainerView;
use crate::workloads::schedule::{ROUND, Scheduler, node};
use crate::workloads::vm::Guests;
use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::time::Duration;
use rayos_config::Configuration;
use rayos_planner::state::{Binding, DESIRED_STATE, NodeNumber};
use rayos_volumes::{DistributedAction, VolumeChange, VolumeError, VolumeName, VolumeOwner};
pub use subsystem::{ENTRY, VolumeServices};

uses!(VolumeServices: Storage, Cluster, Containers, Guests, ObjectStore, Scheduler);

const UNMOUNT_TIMEOUT: Duration = Duration::from_secs(60);

/// Adds the resource of a new volume. It is no error if another client has just added the same volume.
pub(crate) fn put(config: &mut Configuration, volume: &VolumeEntry) -> Result<(), Failure> {
    let new = &volume.resource;
    match config.get::<VolumeResource>(&volume.key) {
        None => config.put(&volume.key, new),
        Some(old) if old.name == new.name && old.project == new.project => {}
        Some(_) => return Err(format!("the volume name {} is in use", new.name).into()),
    }
    Ok(())
}

/// Fails if a service mounts the volume, even a stopped service, or if the volume has snapshots. The Docker API's
/// `force` flag does not override this, because Compose always sets that flag.
pub(crate) fn check_deletable(cx: &KernelContext, volume: &VolumeEntry) -> Result<(), Failure> {
    if let Some(user) = volume.users.first() {
        return Err(format!("volume is in use by {user}; remove that first").into());
    }
    for name in storage_names(&volume.key) {
        if is_distributed(cx, &name) && check_no_snapshots(cx, &name).is_err() {
            return Err(format!(
                "{name} has snapshots; delete them first, or use storage delete --force"
            )
            .into());
        }
    }
    Ok(())
}

/// Deletes a volume's storage and then its resource. The caller must have called `check_deletable`.
pub(crate) async fn delete(
    cx: &mut TaskContext,
    change: &ConfigChange,
    key: &str,
) -> Result<(), Failure> {
    store(cx, TableUpdate::new(DESIRED_STATE)).await?;
    let deadline = cx.with(|kernel, _| kernel.now() + UNMOUNT_TIMEOUT);
    cx.retry(ROUND, deadline, |kernel| check_unplanned(kernel, key))
        .await?;
    for name in storage_names(key) {
        let Some(holder) = cx.with(|kernel, _| holder_of(kernel, &name))? else {
            continue;
        };
        let request = ContainerRequest::DeleteVolume {
            key: key.into(),
            storage_name: name.clone(),
        };
        remote::call(cx, holder, request).await?;
        cx.wait_until(|it| !is_distributed(it, &name)).await;
    }
    commit(cx, change, Binding::Cluster, &mut |config, _| {
        config.remove::<VolumeResource>(key);
        Ok(String::new())
    })
    .await
}

/// Deletes the anonymous volumes of a container that has been removed, except those that another container uses.
///
/// As with Docker, an anonymous volume is kept if the container has mounted it explicitly by its name. People mount a
/// volume that way to rescue the data of a removed container.
pub(crate) async fn delete_anonymous(
    cx: &mut TaskContext,
    change: &ConfigChange,
    container: &ContainerView,
) -> Result<(), Failure> {
    let mounts = &container.settings.spec.mounts.volumes;
    let has_asked_for = |name: &str| container.requested.mounts.names_volume(name);
    if mounts.is_empty() {
        return Ok(());
    }
    for volume in cx.with(|kernel, _| catalog::list(kernel)) {
        let was_mounted = mounts.iter().any(|it| it.volume == volume.key);
        let was_named = has_asked_for(volume.resource.name.as_str()) || has_asked_for(&volume.key);
        if was_mounted
            && !was_named
            && volume.resource.is_anonymous()
            && cx
                .with(|kernel, _| check_deletable(kernel, &volume))
                .is_ok()
        {
            Box::pin(delete(cx, change, &volume.key)).await?;
        }
    }
    Ok(())
}

fn check_unplanned(cx: &KernelContext, key: &str) -> Result<(), &'static str> {
    let state = &cx.get::<Scheduler>().state;
    // Check the services too: a container created since `check_deletable` has no replica until it starts.
    let desired = state.desired.services.values();
    if desired
        .flat_map(|it| &it.template.needs.volumes)
        .any(|it| it == key)
    {
        return Err("volume is in use by a new container");
    }
    let replicas = state.plan.replicas.iter();
    if replicas
        .flat_map(|it| &it.needs.volumes)
        .any(|it| it == key)
    {
        return Err("volume is in use by a container that has yet to stop");
    }
    Ok(())
}

/// Returns the node that must delete the volume, or `None` if the volume does not exist. It is the node that may still
/// have the volume mounted. If another node took the volume over to delete it, the sandbox that has it mounted would
/// end, and so would the other containers in that sandbox.
fn holder_of(cx: &KernelContext, name: &str) -> Result<Option<NodeNumber>, Failure> {
    let storage = &cx.get::<Storage>().volumes;
    if has_placement_map(cx) && storage.distributed.volumes.is_none() {
        return Err(VolumeError::NeedsCluster.into());
    }
    match storage.volume_named(VolumeOwner::Users, name) {
        Ok(_) => {}
        Err(VolumeError::NoVolume) => return Ok(None),
        Err(error) => return Err(error.into()),
    }
    Ok(Some(writer_or_self(cx, name)))
}

/// Returns the node that has the distributed volume `name` attached, if that node is up. Otherwise returns this node.
fn writer_or_self(cx: &KernelContext, name: &str) -> NodeNumber {
    match cx.get::<Storage>().volumes.find_distributed(name) {
        Some(volume) if !is_down(cx, volume.writer) => volume.writer,
        _ => node(cx),
    }
}

/// Deletes a volume's storage once it is no longer mounted. This runs on the node that `holder_of` has chosen.
pub(super) async fn delete_when_unmounted(
    cx: &mut TaskContext,
    key: &str,
    name: &str,
) -> Result<(), Failure> {
    let deadline = cx.with(|kernel, _| kernel.now() + UNMOUNT_TIMEOUT);
    let unmounted = cx.retry(ROUND, deadline, |kernel| {
        // Check again on each attempt, because a new container may have been given the volume meanwhile.
        check_unplanned(kernel, key)?;
        let mounted = kernel.get::<Containers>().volumes_in_use(kernel, true);
        if mounted.iter().any(|it| it.as_str() == key) {
            return Err(Failure::from("volume is in use"));
        }
        kernel.get::<Guests>().check_volume_unused(name)
    });
    unmounted.await?;
    let result = delete_storage(cx, name).await;
    match cx.with(|kernel, _| holder_of(kernel, name))? {
        Some(_) => result,
        // The volume is gone, so ignore any error. After a container with `--rm` has ended, the client's node and the
        // leader may both try to delete its volumes.
        None => Ok(()),
    }
}

/// Waits until this node's sandboxes have unmounted volumes whose containers have stopped.
///
/// The `DirectoryServer` keeps a project's directory mounted for a while after each request, so this also closes the
/// directories on these volumes.
pub(crate) async fn release_volumes(
    cx: &mut TaskContext,
    storage_names: &[String],
) -> Result<(), Failure> {
    // Wait only for containers' volumes. The others are disks of users' virtual machines, which do not stop by
    // themselves.
    let mut names = Vec::from_iter(storage_names);
    names.retain(|it| key_of_storage(it).is_some());

    let deadline = cx.with(|kernel, _| kernel.now() + UNMOUNT_TIMEOUT);
    let released = cx.retry(ROUND, deadline, |kernel| {
        kernel.get_mut::<VolumeServices>().directories.close(&names);
        let guests = kernel.get::<Guests>();
        names
            .iter()
            .try_for_each(|it| guests.check_volume_unused(it))
    });
    released.await
}

pub(super) async fn delete_storage(cx: &mut TaskContext, name: &str) -> Result<(), Failure> {
    if cx.with(|kernel, _| is_distributed(kernel, name)) {
        // Only the node that has a distributed volume attached may delete it.
        change_distributed(cx, name, DistributedAction::Attach).await?;
        change_distributed(cx, name, DistributedAction::Delete).await?;
    } else {
        let name = VolumeName::truncated(name);
        change_local(cx, VolumeChange::Delete { name }).await?;
    }
    Ok(())
}
