//! Reports the space and availability of distributed volumes, and grows them.

use rayos_base::failure::Failure;
use rayos_base::sorted::{SortedMap, SortedSet};
use rayos_base::subject::UserId;
use rayos_diststore::node::ObjectNode;
use rayos_volumes::{DistributedSpace, room_for_files};

pub(super) fn list(node: &ObjectNode) -> SortedMap<u32, DistributedSpace> {
    let mut all = SortedMap::default();
    for volume in node.volumes().list().values() {
        let replicas = volume.in_sync_nodes();
        let disks = replicas
            .iter()
            .filter_map(|it| node.heartbeat_of(*it)?.disk);
        let rooms = disks.map(|it| room_for_files(it.free_bytes, it.pool_bytes));
        let Some(room_bytes) = rooms.min() else {
            continue;
        };
        let space = DistributedSpace {
            used_bytes: volume.used_bytes,
            room_bytes,
            has_local_replica: replicas.contains(&node.number),
            is_charged: volume.user.is_some(),
        };
        all.insert(volume.id as u32, space);
    }
    all
}

/// A lost volume is not among them, because its requests fail at once.
pub(super) fn unavailable(node: &ObjectNode) -> SortedSet<u32> {
    let all = node.volumes().list();
    all.values()
        .filter(|it| !it.is_lost() && node.volumes().is_unavailable(it))
        .map(|it| it.id as u32)
        .collect()
}

/// A user may write to the volumes of others, so growing those would be a way around the share.
pub(super) async fn grow(
    node: &ObjectNode,
    name: &str,
    bytes: u64,
    user: Option<UserId>,
) -> Result<(), Failure> {
    let volume = node.volumes().get(name)?;
    if user.is_some_and(|it| volume.user.as_deref() != Some(it.name())) {
        return Err("the volume is not yours; ask an admin to resize it".into());
    }
    node.volumes().grow(name.into(), bytes).await?;
    Ok(())
}
