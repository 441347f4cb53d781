//! Saves volumes from snapshots, and restores distributed ones.
//!
//! A volume's section is a log of writes and discards. A backup appends what differs between its snapshot and that of
//! the previous backup. It names all chunks of the log itself, so it needs no other backup.
//!
//! Limits: a log starts again once it has `LOG_GROWTH_MAX` times the size of the data.

use crate::archive::{BlockChange, EXTENT_BLOCKS};
use crate::distributed::run;
use crate::{
    ArchiveEntry, ArchiveReader, ArchiveWriter, Backend, DistributedVolume, Result, Section,
    SectionKind,
};
use alloc::string::String;
use alloc::{format, vec, vec::Vec};
use core::ops::Range;
use rayos_base::digest::Hex;
use rayos_base::oneshot::Receiver;
use rayos_base::sorted::SortedMap;
use rayos_base::wall_time::WallTime;
use rayos_objects::chunk::BLOCK_BYTES;
use rayos_objects::error::ObjectStoreError;
use rayos_objects::node::ObjectNode;
use rayos_objects::volume::{ChangeList, SNAPSHOT_VOLUMES_MAX, VolumeRecord};

const LOG_GROWTH_MAX: u64 = 2;
/// Begins the names of the snapshots of backups.
pub const SNAPSHOT_PREFIX: &str = "backup:";
/// Begins the name of a volume while it is being restored. The names of users have no colon.
const STAGING_PREFIX: &str = "restore:";

/// The outer error is the repository's and ends the backup. The inner one concerns only one volume.
type VolumeResult = Result<Result>;

#[expect(async_fn_in_trait, reason = "the futures stay on one core")]
pub trait SnapshotSource {
    /// Lists the first blocks that differ from the snapshot `base`, or from an empty volume.
    async fn changes(&self, base: Option<u64>, blocks: Range<u64>) -> Result<ChangeList>;
    async fn read(&self, blocks: Range<u64>) -> Result<Vec<u8>>;
}

struct ClusterSnapshot<'a> {
    node: &'a ObjectNode,
    id: u64,
    image: u64,
}

impl SnapshotSource for ClusterSnapshot<'_> {
    async fn changes(&self, base: Option<u64>, blocks: Range<u64>) -> Result<ChangeList> {
        let Self { node, id, image } = *self;
        let list = async move |it: ObjectNode| it.volumes().changes(id, image, base, blocks).await;
        run(node, list).await
    }

    async fn read(&self, blocks: Range<u64>) -> Result<Vec<u8>> {
        let Self { node, id, image } = *self;
        let read = async move |it: ObjectNode| it.volumes().read_snapshot(id, image, blocks).await;
        run(node, read).await
    }
}

/// A volume's section in the previous backup, and the snapshot that it holds.
pub struct IncrementalBase<'a> {
    pub section: &'a Section,
    /// For a local volume, its generation.
    pub image: u64,
    /// What the volume holds now.
    pub used_bytes: u64,
}

impl IncrementalBase<'_> {
    fn is_compact(&self) -> bool {
        // A restore needs space for the deleted data of a log, too. Only a local volume's use is known exactly.
        let data_bytes = match self.section.kind {
            SectionKind::LocalVolume(_) => self.used_bytes,
            _ => self.used_bytes.max(self.section.initial_bytes),
        };
        self.section.bytes / LOG_GROWTH_MAX <= data_bytes
    }
}

/// Returns the local volumes of this node's last backup that the next can build on.
pub async fn previous_local(archive: &mut ArchiveWriter<'_, impl Backend>) -> Result<Vec<Section>> {
    let Ok(Some((_, mut own))) = archive.repository.newest_of(archive.manifest.node).await else {
        return Ok(Vec::new());
    };
    own.sections.retain(|it| it.local_volume().is_some());
    archive.repository.keep_intact(own.sections).await
}

/// Returns the volumes, except those that are being restored.
pub fn names(node: &ObjectNode) -> Vec<String> {
    let volumes = node.volumes().list();
    let complete = volumes.keys().filter(|it| !it.starts_with(STAGING_PREFIX));
    complete.cloned().collect()
}

/// Saves all volumes, and returns the names of those that could not be read.
///
/// The snapshots are named after `series`. Volumes with the same value in `groups` are taken at one instant.
pub async fn save(
    node: &ObjectNode,
    series: &str,
    groups: &SortedMap<String, String>,
    archive: &mut ArchiveWriter<'_, impl Backend>,
) -> Result<Vec<String>> {
    let previous = archive.repository.intact_volumes().await?;
    let random = archive.repository.backend.random();
    let snapshot = format!("{SNAPSHOT_PREFIX}{series}:{}", Hex(&random[..8]));
    run(node, async |node| node.catalog.refresh().await).await?;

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
                archive.repository.refresh_lock().await?;
            }
        }

        if !is_atomic && names.len() > 1 {
            let note =
                format!("some writes of {group}, whose volumes were not taken at one instant");
            archive.manifest.left_out.push(note);
        }
    }

    run(node, async |node| node.catalog.refresh().await).await?;
    let mut skipped = Vec::new();
    for (name, mut outcome) in outcomes {
        // It may have been deleted meanwhile.
        let Ok(record) = node.volumes().get(name) else {
            continue;
        };

        let earlier = previous.iter().find(|it| it.is_of_volume(record.id, name));
        if outcome.is_ok() {
            let base = earlier.and_then(|section| {
                let saved = section.distributed_volume()?;
                Some(IncrementalBase {
                    section,
                    image: record.snapshot(&saved.snapshot).ok()?.image,
                    used_bytes: record.used_bytes,
                })
            });
            outcome = save_volume(node, name, &record, &snapshot, base, archive).await?;
        }

        if let Err(failure) = outcome {
            carry_over(archive, record.id, name, earlier, &failure.text).await?;
            skipped.push(name.clone());
        }
    }
    Ok(skipped)
}

/// Gives the backup the last saved state of a volume that could not be read. Otherwise retention would remove the last
/// copy of the volume that needs it most.
///
/// `earlier` is the volume's section in the previous backup. If there is none, older backups are searched.
pub(crate) async fn carry_over(
    archive: &mut ArchiveWriter<'_, impl Backend>,
    id: u64,
    name: &str,
    earlier: Option<&Section>,
    reason: &str,
) -> Result {
    archive.reset_section();
    let section = match earlier {
        Some(section) => Some(section.clone()),
        None => archive.repository.last_intact_volume(id, name).await?,
    };

    let mut note = format!("volume {name} ({reason})");
    if let Some(section) = section
        && let Some(saved) = section.distributed_volume()
    {
        let time = WallTime::from_secs(saved.unix_secs);
        note += &format!("; the backup has its state of {time}");
        archive.manifest.push(section);
    }
    archive.manifest.left_out.push(note);
    Ok(())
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

async fn save_volume(
    node: &ObjectNode,
    name: &str,
    record: &VolumeRecord,
    snapshot: &str,
    base: Option<IncrementalBase<'_>>,
    archive: &mut ArchiveWriter<'_, impl Backend>,
) -> VolumeResult {
    let snapshot = match record.snapshot(snapshot) {
        Ok(snapshot) => snapshot,
        Err(error) => return Ok(Err(error.into())),
    };

    let source = ClusterSnapshot {
        node,
        id: record.id,
        image: snapshot.image,
    };
    let volume = DistributedVolume {
        name: name.into(),
        id: record.id,
        bytes: snapshot.bytes,
        consistency: record.consistency,
        writer: record.writer,
        snapshot: snapshot.name.clone(),
        unix_secs: archive.manifest.unix_secs,
    };

    // A rollback can shrink a volume.
    let saved = base.as_ref().and_then(|it| it.section.distributed_volume());
    let has_shrunk = saved.is_some_and(|it| it.bytes > volume.bytes);
    let base = base.filter(|_| !has_shrunk);

    let block_count = volume.bytes / BLOCK_BYTES as u64;
    let kind = SectionKind::DistributedVolume(volume);
    save_changes(&source, kind, block_count, base, archive).await
}

/// Writes the section of a volume.
pub async fn save_changes(
    source: &impl SnapshotSource,
    kind: SectionKind,
    block_count: u64,
    base: Option<IncrementalBase<'_>>,
    archive: &mut ArchiveWriter<'_, impl Backend>,
) -> VolumeResult {
    let base = base.filter(IncrementalBase::is_compact);
    if let Some(base) = &base {
        archive.resume_section(base.section).await?;
    }
    let base_image = base.map(|it| it.image);

    let mut rest = 0..block_count;
    while !rest.is_empty() {
        let changes = match source.changes(base_image, rest.clone()).await {
            Ok(changes) => changes,
            Err(failure) => return Ok(Err(failure)),
        };
        rest.start = changes.end;

        for extent in changes.extents {
            if extent.is_hole {
                archive.add(ArchiveEntry::Hole(extent.blocks)).await?;
                continue;
            }
            for first in extent.blocks.clone().step_by(EXTENT_BLOCKS) {
                let end = extent.blocks.end.min(first + EXTENT_BLOCKS as u64);
                match source.read(first..end).await {
                    Ok(data) => archive.write_blocks(first, &data).await?,
                    Err(failure) => return Ok(Err(failure)),
                }
            }
        }
        archive.repository.refresh_lock().await?;
    }

    archive.end_section(kind).await.map(Ok)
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
            let suffix = name.strip_prefix(SNAPSHOT_PREFIX);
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

/// The volume into which a node restores. It gets its real name only when it is complete and durable.
pub struct StagingVolume<'a> {
    node: &'a ObjectNode,
    name: String,
}

impl<'a> StagingVolume<'a> {
    pub fn new(node: &'a ObjectNode, number: u8) -> Self {
        let name = format!("{STAGING_PREFIX}{number}");
        Self { node, name }
    }

    /// Deletes what an unfinished restore has left.
    pub async fn delete(&self) -> Result {
        if self.node.volumes().get(&self.name).is_err() {
            return Ok(());
        }
        let name = self.name.clone();
        let delete = async move |it: ObjectNode| {
            it.volumes().attach(name.clone()).await?;
            it.volumes().delete(name).await
        };
        run(self.node, delete).await
    }

    pub async fn fill(
        &self,
        volume: &DistributedVolume,
        archive: &mut ArchiveReader<'_, impl Backend>,
    ) -> Result {
        self.delete().await?;
        let name = self.name.clone();
        let bytes = volume.bytes;
        let create = async move |it: ObjectNode| it.volumes().create(name, bytes, None).await;
        run(self.node, create).await?;
        let id = self.node.volumes().get(&self.name)?.id;
        while let Some(BlockChange { blocks, data }) = archive.next_change().await? {
            if blocks.is_empty() || blocks.end > bytes / BLOCK_BYTES as u64 {
                return Err("the backup has blocks outside a volume".into());
            }
            let apply = async move |it: ObjectNode| match data {
                Some(data) => it.volumes().write(id, blocks, &data).await,
                None => it.volumes().discard(id, blocks).await,
            };
            run(self.node, apply).await?;
        }
        run(self.node, async move |it| it.volumes().flush(id).await).await
    }

    /// Fails if the volume's name is taken.
    pub async fn publish(&self, volume: DistributedVolume) -> Result {
        let staged = self.name.clone();
        let DistributedVolume {
            name,
            consistency,
            writer,
            ..
        } = volume;
        let publish = async move |it: ObjectNode| {
            let volumes = it.volumes();
            volumes.set_consistency(staged.clone(), consistency).await?;
            volumes.rename(staged, name.clone()).await?;
            match volumes.attach_to(name, writer, || true).await {
                Err(ObjectStoreError::NoNode) => Ok(()),
                result => result,
            }
        };
        run(self.node, publish).await
    }
}
