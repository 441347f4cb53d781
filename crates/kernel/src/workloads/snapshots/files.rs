//! `storage files`: reads files from a snapshot of a Linux container's volume.
//!
//! Any node can read the snapshot of a distributed volume. The snapshot of a local volume is in one node's pool, which
//! serves only volumes. So it is read through a temporary clone, which takes no space.

use super::Lookup;
use super::target::object_node;
use crate::storage::commands::files::is_storage_ready;
use crate::storage::{Storage, volume_client};
use crate::subsystem::*;
use crate::workloads::containers::linux::fetch::{
    FETCH_TIMEOUT, FileFetch, is_ext4_volume, possible_names, unknown_name,
};
use crate::workloads::containers::linux::overlay::{BlockRead, BlockSource, OverlayDisk};
use crate::workloads::vm::ChunkCursor;
use crate::workloads::vm::sandbox::{RootDisk, change_pool};
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Range;
use rayos_base::subject::UserId;
use rayos_diststore::node::ObjectNode;
use rayos_init_protocol::archive::FetchOperation;
use rayos_volumes::{BLOCK_BYTES, VolumeChange, VolumeName, VolumeOwner};

const PATH: Argument = required("PATH", ArgumentKind::Text);
/// What `storage snapshots` shows as the volume of a local snapshot whose volume is gone.
const DELETED: &str = "deleted";

pub(super) const COMMANDS: CommandTable = &[extend_command(
    "storage",
    actions! {
        "files list" [optional("PATH", ArgumentKind::Text)] "list a folder such as shop_data@monday/2026, or the volumes with snapshots",
            DISK_READ, mutating(|call, cx, _| fetch(call, cx, FetchOperation::List));
        "files get" [PATH] "send such a file of a snapshot to an SSH client",
            DISK_READ, mutating(|call, cx, _| fetch(call, cx, FetchOperation::Get));
        "files export" [PATH] "send such a file or folder as a tar archive",
            DISK_READ, mutating(|call, cx, _| fetch(call, cx, FetchOperation::Export));
    },
)];

/// The names of the snapshots of each volume.
type SnapshotNames = BTreeMap<String, Vec<String>>;

struct LocalSnapshot {
    cx: TaskContext,
    cursor: ChunkCursor,
    /// The clone is deleted like a container's temporary root disk, also after a cancellation or a power cut.
    _clone: RootDisk,
}

struct DistributedSnapshot {
    node: ObjectNode,
    volume_id: u64,
    image: u64,
}

impl BlockSource for LocalSnapshot {
    fn read_blocks(&mut self, blocks: Range<u64>) -> BlockRead<'_> {
        let bytes = blocks.start * BLOCK_BYTES as u64..blocks.end * BLOCK_BYTES as u64;
        Box::pin(self.cursor.read(&mut self.cx, bytes))
    }
}

impl BlockSource for DistributedSnapshot {
    fn read_blocks(&mut self, blocks: Range<u64>) -> BlockRead<'_> {
        let id = self.volume_id;
        let image = self.image;
        let read = async move |it: ObjectNode| it.volumes().read_snapshot(id, image, blocks).await;
        let result = self.node.spawn(read);
        Box::pin(async move { result.await?.map_err(Failure::from) })
    }
}

fn fetch(call: &Call, cx: &KernelContext, operation: FetchOperation) -> CommandResult {
    let path = String::from(call.text(0).unwrap_or_default());
    let user = cx.charged_user(call.subject);
    Ok(CommandOutcome::wait(FETCH_TIMEOUT, async move |mut cx| {
        let fetch = FileFetch::new(&cx, &path, operation)?;
        cx.wait_until(is_storage_ready).await;
        let snapshots = cx.with(|cx, _| snapshot_names(cx));
        if fetch.lists_volumes() {
            list_volumes(&mut cx, &snapshots);
            return Ok(());
        }

        let disk = Box::pin(open(&mut cx, snapshots, &fetch.volume, user)).await?;
        Box::pin(fetch.run(&mut cx, disk)).await
    }))
}

fn snapshot_names(cx: &KernelContext) -> SnapshotNames {
    let mut all = SnapshotNames::new();
    let mut add =
        |volume: &str, name: &str| all.entry(volume.into()).or_default().push(name.into());

    let volumes = &cx.get::<Storage>().volumes;
    volumes.visit_snapshots(VolumeOwner::Users, &mut |snapshot| {
        add(
            snapshot.volume.map_or(DELETED, |it| it.as_str()),
            snapshot.name.as_str(),
        );
    });
    if let Ok(node) = object_node(cx) {
        for (volume, record) in node.volumes().list().iter() {
            for snapshot in &record.snapshots {
                add(volume.as_str(), snapshot.name.as_str());
            }
        }
    }

    all.retain(|volume, _| is_ext4_volume(volume) || volume == DELETED);
    all
}

fn list_volumes(cx: &mut TaskContext, snapshots: &SnapshotNames) {
    cx.with_report(|report| {
        let mut table = report.table("volumes", columns![volume snapshots]);
        for (volume, names) in snapshots {
            table.row(cells! { volume.as_str(), names.len() });
        }
    });
}

/// Opens the snapshot that `word` names, as in `shop_data@monday`.
async fn open(
    cx: &mut TaskContext,
    snapshots: SnapshotNames,
    word: &str,
    user: Option<UserId>,
) -> Result<OverlayDisk, Failure> {
    let (word, snapshot) = word.split_once('@').unwrap_or((word, ""));
    let candidates = possible_names(word);
    let Some((volume, names)) = candidates.iter().find_map(|it| snapshots.get_key_value(it)) else {
        let known = snapshots.keys().map(String::as_str);
        return Err(unknown_name(
            "snapshots of a Linux volume",
            word,
            "see storage files list",
            known,
        ));
    };
    if !names.iter().any(|it| it == snapshot) {
        let newest_first = names.iter().rev().map(String::as_str);
        return Err(unknown_name(
            "snapshot",
            snapshot,
            "use VOLUME@SNAPSHOT/PATH",
            newest_first,
        ));
    }

    if cx.with(|cx, _| volume_client::is_distributed(cx, volume)) {
        cx.with(|cx, _| open_distributed(cx, volume, snapshot))
    } else {
        open_local(cx, snapshot, user).await
    }
}

fn open_distributed(
    cx: &KernelContext,
    volume: &str,
    snapshot: &str,
) -> Result<OverlayDisk, Failure> {
    let node = object_node(cx)?.clone();
    let record = node.volumes().get(volume)?;
    let snapshot = record.snapshot(snapshot)?;
    let source = DistributedSnapshot {
        node,
        volume_id: record.id,
        image: snapshot.image,
    };
    Ok(OverlayDisk::new(Box::new(source), snapshot.bytes))
}

/// The clone keeps the snapshot's blocks if that is deleted meanwhile, and `user` is then charged for them.
async fn open_local(
    cx: &mut TaskContext,
    snapshot: &str,
    user: Option<UserId>,
) -> Result<OverlayDisk, Failure> {
    let clone = cx.with(|cx, _| RootDisk::new(cx));
    let change = VolumeChange::Copy {
        volume: VolumeName::truncated(snapshot),
        name: clone.name().clone(),
        user,
    };
    change_pool(cx, change).await?;

    let volume = cx.with(|cx, _| volume_client::find(cx, VolumeOwner::Containers, clone.name()))?;
    let source = LocalSnapshot {
        cx: cx.clone(),
        cursor: ChunkCursor::new(volume),
        _clone: clone,
    };
    Ok(OverlayDisk::new(
        Box::new(source),
        volume.blocks * BLOCK_BYTES as u64,
    ))
}
