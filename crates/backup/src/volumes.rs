//! Takes the snapshots of distributed volumes for a backup, and restores them.

use crate::distributed::run;
use crate::index::BLOCK_BYTES;
use crate::{
    BackupWriter, DistributedVolume, Extent, Pending, Result, SectionKind, SnapshotSource,
};
use alloc::collections::VecDeque;
use alloc::rc::Rc;
use alloc::string::String;
use alloc::{format, vec, vec::Vec};
use core::ops::Range;
use rayos_base::digest::Hex;
use rayos_base::oneshot::Receiver;
use rayos_base::sorted::SortedMap;
use rayos_diststore::error::ObjectStoreError;
use rayos_diststore::node::ObjectNode;
use rayos_diststore::volume::{
    BACKUP_SNAPSHOT_PREFIX, ChangeList, SNAPSHOT_VOLUMES_MAX, VolumeRecord,
};

/// Begins the name of a volume while it is being restored. The names of users have no colon.
const STAGING_PREFIX: &str = "restore:";

/// A snapshot that a backup has just taken.
pub struct ClusterSnapshot {
    node: ObjectNode,
    record: Rc<VolumeRecord>,
    volume: DistributedVolume,
    image: u64,
}

impl SnapshotSource for ClusterSnapshot {
    fn kind(&self) -> SectionKind {
        SectionKind::DistributedVolume(self.volume.clone())
    }

    fn block_count(&self) -> u64 {
        self.volume.bytes / BLOCK_BYTES as u64
    }

    fn used_bytes(&self) -> u64 {
        self.record.used_bytes
    }

    fn base_of(&self, earlier: &SectionKind) -> Option<u64> {
        let SectionKind::DistributedVolume(earlier) = earlier else {
            return None;
        };
        // The volumes of one backup have snapshots of the same name. A rollback can shrink a volume.
        if earlier.id != self.volume.id || earlier.bytes > self.volume.bytes {
            return None;
        }
        Some(self.record.snapshot(&earlier.snapshot).ok()?.image)
    }

    fn changes(&self, base: Option<u64>, blocks: Range<u64>) -> Pending<ChangeList> {
        let id = self.volume.id;
        let image = self.image;
        let list = async move |it: ObjectNode| it.volumes().changes(id, image, base, blocks).await;
        run(&self.node, list)
    }

    fn read(&self, blocks: Range<u64>) -> Pending<Vec<u8>> {
        let id = self.volume.id;
        let image = self.image;
        let read = async move |it: ObjectNode| it.volumes().read_snapshot(id, image, blocks).await;
        run(&self.node, read)
    }
}

/// Returns the volumes of users. The kernel's temporary ones, as of a restore or a check, have a colon in their names.
pub fn names(node: &ObjectNode) -> Vec<String> {
    let volumes = node.volumes().list();
    let complete = volumes.keys().filter(|it| !it.contains(':'));
    complete.cloned().collect()
}

/// Takes a snapshot of each volume. The backup leaves out a volume for which that fails.
///
/// The snapshots are named after `series`. Volumes with the same value in `groups` are taken at one instant.
pub async fn take_snapshots(
    node: &ObjectNode,
    series: &str,
    groups: &SortedMap<String, String>,
    writer: &mut BackupWriter<'_>,
) -> Result<Vec<ClusterSnapshot>> {
    let random = writer.repository.backend.random();
    let snapshot = format!("{BACKUP_SNAPSHOT_PREFIX}{series}:{}", Hex(&random[..8]));
    run(node, async |node| node.catalog.refresh().await).await?;
    writer.manifest.replicas = Some(node.map().replicas);

    let mut members: SortedMap<String, Vec<String>> = SortedMap::new();
    for name in names(node) {
        let group = groups.get(&name).unwrap_or(&name).clone();
        members.entry(group).or_default().push(name);
    }

    let mut outcomes = Vec::new();
    for (group, names) in &members {
        let mut is_atomic = names.len() <= SNAPSHOT_VOLUMES_MAX;
        for batch in names.chunks(SNAPSHOT_VOLUMES_MAX) {
            let is_taken = take_snapshot(node, batch.to_vec(), &snapshot).await.is_ok();
            is_atomic &= is_taken;
            for name in batch {
                let outcome = if is_taken {
                    Ok(())
                } else {
                    take_snapshot(node, vec![name.clone()], &snapshot).await
                };
                outcomes.push((name, outcome));
                writer.refresh_lock().await?;
            }
        }

        if !is_atomic && names.len() > 1 {
            let note =
                format!("some writes of {group}, whose volumes were not taken at one instant");
            writer.manifest.left_out.push(note);
        }
    }

    run(node, async |node| node.catalog.refresh().await).await?;
    let mut taken = Vec::new();
    for (name, outcome) in outcomes {
        // It may have been deleted meanwhile.
        let Ok(record) = node.volumes().get(name) else {
            continue;
        };
        let mut volume = DistributedVolume {
            name: name.clone(),
            bytes: record.bytes,
            consistency: record.consistency,
            writer: record.writer,
            user: record.user.clone(),
            snapshot: snapshot.clone(),
            id: record.id,
        };

        match outcome.and_then(|()| Ok(record.snapshot(&snapshot)?.clone())) {
            Ok(snapshot) => {
                volume.bytes = snapshot.bytes;
                taken.push(ClusterSnapshot {
                    node: node.clone(),
                    record,
                    volume,
                    image: snapshot.image,
                });
            }
            Err(failure) => {
                writer.leave_out(&SectionKind::DistributedVolume(volume), &failure.text)
            }
        }
    }
    Ok(taken)
}

async fn take_snapshot(node: &ObjectNode, names: Vec<String>, snapshot: &str) -> Result {
    for name in &names {
        if node.volumes().get(name)?.is_lost() {
            return Err("it was lost in a rescue".into());
        }
    }
    let snapshot = String::from(snapshot);
    let take = async move |it: ObjectNode| it.volumes().snapshot(names, snapshot, false).await;
    run(node, take).await
}

/// A snapshot that a backup has taken.
pub struct BackupSnapshot<'a> {
    pub series: &'a str,
    pub volume_id: u64,
    pub name: &'a str,
    pub created_secs: u64,
}

/// Starts to delete snapshots. It goes on if the receiver is dropped. What fails is left to the next call.
pub fn delete_snapshots(
    node: &ObjectNode,
    is_unused: &dyn Fn(BackupSnapshot<'_>) -> bool,
) -> Receiver<()> {
    let mut unused = Vec::new();
    for (volume, record) in node.volumes().list().iter() {
        for taken in &record.snapshots {
            let name = &taken.name;
            let suffix = name.strip_prefix(BACKUP_SNAPSHOT_PREFIX);
            let Some((series, _)) = suffix.and_then(|it| it.rsplit_once(':')) else {
                continue;
            };
            let snapshot = BackupSnapshot {
                series,
                volume_id: record.id,
                name,
                created_secs: taken.created_secs,
            };
            if is_unused(snapshot) {
                unused.push((volume.clone(), name.clone()));
            }
        }
    }
    node.spawn(async move |node| {
        for (volume, name) in unused {
            let _ = node.volumes().delete_snapshot(volume, name).await;
        }
    })
}

/// A volume that a restore fills. It gets its real name only when all volumes of the restore are complete and durable.
pub struct StagingVolume<'a> {
    node: &'a ObjectNode,
    name: String,
    /// The writes in flight, oldest first.
    writes: VecDeque<Pending>,
}

fn staging_prefix(restore: u8) -> String {
    format!("{STAGING_PREFIX}{restore}:")
}

/// Returns the volumes that the restore which began on the node `restore` has not published.
pub fn staging_volumes(node: &ObjectNode, restore: u8) -> Vec<StagingVolume<'_>> {
    let volumes = node.volumes().list();
    let prefix = staging_prefix(restore);
    let own = volumes.keys().filter(|it| it.starts_with(&prefix));
    Vec::from_iter(own.map(|name| StagingVolume::named(node, name.clone())))
}

impl<'a> StagingVolume<'a> {
    /// `index` is the number of the volume's section within the restore.
    pub fn new(node: &'a ObjectNode, restore: u8, index: usize) -> Self {
        Self::named(node, format!("{}{index}", staging_prefix(restore)))
    }

    const fn named(node: &'a ObjectNode, name: String) -> Self {
        Self {
            node,
            name,
            writes: VecDeque::new(),
        }
    }

    /// Makes this node the writer. Returns `false` if the volume does not exist.
    pub async fn maybe_attach(&self) -> Result<bool> {
        let name = self.name.clone();
        let attach = async move |it: ObjectNode| match it.volumes().attach(name).await {
            Err(ObjectStoreError::NoVolume) => Ok(false),
            result => result.map(|()| true),
        };
        run(self.node, attach).await
    }

    pub async fn create(&self, bytes: u64) -> Result {
        let name = self.name.clone();
        let create = async move |it: ObjectNode| it.volumes().create(name, bytes, None).await;
        run(self.node, create).await
    }

    pub async fn delete(&self) -> Result {
        if !self.maybe_attach().await? {
            return Ok(());
        }
        let name = self.name.clone();
        run(self.node, async |it| it.volumes().delete(name).await).await
    }

    pub fn record(&self) -> Result<Rc<VolumeRecord>> {
        Ok(self.node.volumes().get(&self.name)?)
    }

    /// Starts a write, once fewer than `writes_max` are in flight.
    pub async fn write(&mut self, extent: Extent, writes_max: usize) -> Result {
        let record = self.record()?;
        if extent.blocks.end > record.bytes / BLOCK_BYTES as u64 {
            return Err("the backup has blocks outside a volume".into());
        }
        self.wait_for_writes(writes_max - 1).await?;

        let Extent { blocks, data, .. } = extent;
        let id = record.id;
        let write = async move |it: ObjectNode| it.volumes().write(id, blocks, &data).await;
        self.writes.push_back(run(self.node, write));
        Ok(())
    }

    async fn wait_for_writes(&mut self, left_count: usize) -> Result {
        while self.writes.len() > left_count
            && let Some(write) = self.writes.pop_front()
        {
            write.await?;
        }
        Ok(())
    }

    pub async fn flush(&mut self) -> Result {
        self.wait_for_writes(0).await?;
        let id = self.record()?.id;
        run(self.node, async move |it| it.volumes().flush(id).await).await
    }

    /// Fails if the volume's name is taken.
    pub async fn publish(&self, volume: DistributedVolume) -> Result {
        let staged = self.name.clone();
        let DistributedVolume {
            name,
            consistency,
            writer,
            user,
            ..
        } = volume;
        let publish = async move |it: ObjectNode| {
            let volumes = it.volumes();
            volumes.set_consistency(staged.clone(), consistency).await?;
            volumes.set_user(staged.clone(), user).await?;
            volumes.rename(staged, name.clone()).await?;
            match volumes.attach_to(name, writer, || true).await {
                Err(ObjectStoreError::NoNode) => Ok(()),
                result => result,
            }
        };
        run(self.node, publish).await
    }
}
