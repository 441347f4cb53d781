//! Creates, prunes, verifies and restores backups.

use super::backend::{self, Reader, TargetBackend, Writer};
use super::selection::{RestoreOptions, Selection};
use super::{
    BackupTarget, Lookup, coverage, find_target, is_abandoned, is_outside_cluster, set_lock_owner,
    unix_secs, volumes,
};
use crate::cluster::Cluster;
use crate::cluster::kv::backup as store;
use crate::cluster::objects::{self, ObjectStore, catalog_of};
use crate::security::users::{describe_revived, exclude_revoked};
use crate::storage::Storage;
use crate::storage::commands::files::access_file;
use crate::storage::volume_client::change_distributed;
use crate::subsystem::{ChangeError, ConfigChange, KernelContext, TaskContext};
use crate::workloads::containers::service::ServiceResource;
use crate::workloads::containers::{Containers, volume_groups};
use crate::workloads::schedule::directory::sync::{sync_volumes, unsynced_note};
use crate::workloads::schedule::volumes::release_volumes;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_backup::volumes::{self as distributed_volumes, BackupSnapshot, StagingVolume};
use rayos_backup::{
    ArchiveEntry, DistributedVolume, KeyFile, Manifest, Repository, Result, Section, SectionKind,
    distributed,
};
use rayos_base::digest::Hex;
use rayos_base::report::ByteCount;
use rayos_base::sorted::SortedMap;
use rayos_base::wall_time::WallTime;
use rayos_config::{CONFIG_BYTES_MAX, Configuration, Resource, Visibility};
use rayos_fat::files::FileAction;
use rayos_objects::node::ObjectNode;
use rayos_volumes::DistributedAction;
use rayos_workloads::state::Binding;

const INCOMPLETE: &str = "the backup is incomplete";
const NEVER_SAVED: [&str; 2] = [
    "boot settings, node keys, membership, logs, the audit trail and the notary's ledger",
    "snapshots, unfinished uploads, and files outside the volumes of containers",
];

fn other_nodes_note(node: u8) -> String {
    format!("local volumes of nodes other than {node}; each node backs up its own")
}

fn describe(what: &str, number: u64, manifest: &Manifest) -> String {
    let node = manifest.node;
    let time = WallTime::from_secs(manifest.unix_secs);
    let [size, added] = [manifest.size_bytes, manifest.added_bytes].map(ByteCount);
    let counted = |(label, &count): (&String, &u64)| {
        format!("{count} {label}{}", if count == 1 { "" } else { "s" })
    };
    let contents = Vec::from_iter(manifest.contents.iter().map(counted)).join(", ");
    let left_out = manifest.left_out.join("\nleft out: ");
    format!(
        "{what} backup {number} (node {node}, {time}): {size}, {added} added\ncontents: {contents}\nleft out: {left_out}"
    )
}

/// Runs `work`, and prunes the repository after it, all under the lock.
pub(super) async fn change_and_prune(
    task: &mut TaskContext,
    name: &str,
    target: &BackupTarget,
    keys: KeyFile,
    work: impl AsyncFnOnce(&mut TaskContext, &mut Repository<TargetBackend>) -> Result<String>,
) -> Result<String> {
    let mut repository = backend::open(task, target, keys).await?;
    let node = task.with(|cx, _| cx.config.current().node());
    let pool = task.with(|cx, _| cx.get::<Storage>().volumes.pool_id().unwrap_or(0));
    let series = target.snapshot_series(name, node);

    // Nodes that are up take turns, because each would delete the other's snapshots as leftovers.
    let peers = task.with(|cx, _| cx.get::<Cluster>().joined_nodes());
    let is_down = |owner: &str| {
        !peers
            .iter()
            .any(|it| owner.starts_with(&format!("node{it}-")))
    };
    let owner = format!("node{node}-{pool:x}");
    if target.is_shared() {
        task.with(|cx, _| set_lock_owner(cx, name, Some(owner.clone())));
    }

    let locked = async {
        repository.lock(&owner, &is_down).await?;
        // A leftover that stays must not prevent a backup. The next one tries again.
        let _ = delete_leftovers(task, &mut repository, &series).await;
        let answer = work(task, &mut repository).await;
        let _ = delete_leftovers(task, &mut repository, &series).await;
        let answer = answer?;

        let removed = task.with(|cx, _| removed_nodes(cx));
        match repository.prune(node, target.keep, &removed).await {
            Ok(0) => Ok(answer),
            Ok(count) => Ok(format!("{answer}\nold backups removed: {count}")),
            Err(it) => Err(format!("cannot remove old backups: {}", it.text).into()),
        }
    };

    let result = locked.await;
    if repository.unlock().await {
        task.with(|cx, _| set_lock_owner(cx, name, None));
    }
    result
}

fn removed_nodes(cx: &KernelContext) -> Vec<u8> {
    let nodes = &cx.get::<Cluster>().keyring().nodes;
    let revoked = nodes.iter().filter(|(_, it)| it.is_revoked);
    revoked.map(|(node, _)| *node).collect()
}

/// Removes the lock that an interrupted operation of this node has left behind.
pub(super) async fn remove_lock(mut task: TaskContext, name: String, owner: String) -> Result {
    let (target, keys) = task.with(|cx, _| find_target(cx, &name))?;
    let mut repository = backend::open(&mut task, &target, keys).await?;
    repository.remove_lock(&owner).await?;
    task.with(|cx, _| set_lock_owner(cx, &name, None));
    Ok(())
}

/// Deletes the snapshots that the next backup does not build on, and the volume of an interrupted restore.
async fn delete_leftovers(
    task: &mut TaskContext,
    repository: &mut Repository<TargetBackend>,
    series: &str,
) -> Result {
    let Some(node) = object_node(task).await? else {
        return Ok(());
    };
    let newest = repository.newest().await?;
    let deleted = task.with(|cx, _| {
        let is_unused = |it: BackupSnapshot<'_>| {
            if it.series == series {
                !newest.has_snapshot(it.volume_id, it.name)
            } else {
                is_abandoned(cx.config.current(), unix_secs(cx), &it)
            }
        };
        distributed_volumes::delete_snapshots(&node, &is_unused)
    });
    deleted.await?;
    let number = task.with(|cx, _| cx.config.current().node());
    StagingVolume::new(&node, number).delete().await
}

/// Writes a backup. `skipped` gets the volumes that could not be read.
pub(super) async fn create(
    task: &mut TaskContext,
    name: &str,
    target: &BackupTarget,
    keys: KeyFile,
    skipped: &mut Vec<String>,
) -> Result<String> {
    let series = task.with(|cx, _| target.snapshot_series(name, cx.config.current().node()));
    change_and_prune(task, name, target, keys, async move |task, repository| {
        let (number, manifest) = save(task, repository, &series, skipped).await?;
        task.with(|cx, _| coverage::record(cx, name, target, number, &manifest));
        Ok(describe("created", number, &manifest))
    })
    .await
}

/// Returns distributed storage, unless the cluster has not started it.
async fn object_node(task: &mut TaskContext) -> Result<Option<ObjectNode>> {
    if task.with(|cx, _| catalog_of(cx).is_none()) {
        return Ok(None);
    }
    let node = |cx: &KernelContext| cx.get::<ObjectStore>().node().cloned();
    task.wait_until(|cx| node(cx).is_some()).await;
    let node = task.with(|cx, _| node(cx));
    Ok(Some(node.ok_or("distributed storage is not running")?))
}

fn volume_names(cx: &KernelContext, storage: Option<&ObjectNode>) -> Vec<String> {
    let mut names = Vec::from_iter(volumes::list(cx).into_iter().map(|it| it.name));
    if let Some(node) = storage {
        names.extend(node.volumes().list().keys().cloned());
    }
    names
}

async fn save(
    task: &mut TaskContext,
    repository: &mut Repository<TargetBackend>,
    series: &str,
    skipped: &mut Vec<String>,
) -> Result<(u64, Manifest)> {
    let node = task.with(|cx, _| cx.config.current().node());
    let mut archive = Writer::new(repository, node).await?;
    let mut left_out = Vec::from(NEVER_SAVED.map(String::from));

    archive.add(ArchiveEntry::Store).await?;
    if store::export(task, async |data| archive.write(&data).await).await? {
        left_out.push("the layout of shards, and some writes to them during the backup".into());
    }
    let storage = object_node(task).await?;
    if let Some(node) = &storage {
        distributed::save(node, &mut archive).await?;
    }
    archive.end_section(SectionKind::ClusterData).await?;

    let names = task.with(|cx, _| volume_names(cx, storage.as_ref()));
    left_out.extend(sync_volumes(task, &names).await);
    if let Some(node) = &storage {
        let groups = task.with(|cx, _| volume_groups(cx));
        *skipped = distributed_volumes::save(node, series, &groups, &mut archive).await?;
    }
    volumes::save(task, &mut archive).await?;

    let (config, programs) = task.with(|cx, _| {
        if cx.config.is_shared {
            left_out.push(other_nodes_note(node));
        }
        for digest in Containers::missing_programs(cx) {
            left_out.push(format!("image {}, which node {node} lacks", Hex(&digest)));
        }
        let mut config = cx.config.current().clone();
        config.retain(|key| key.visibility(cx.config.schemas()) != Visibility::Internal);
        (config, Containers::stored_programs(cx))
    });

    for digest in programs {
        let program = Containers::load_program(task, &digest).await?;
        archive.add(ArchiveEntry::Program(digest)).await?;
        archive.write(&program).await?;
    }
    archive.end_section(SectionKind::Programs).await?;

    for (key, json) in config.iter() {
        let entry = ArchiveEntry::Resource(key.clone(), json.into());
        archive.add(entry).await?;
    }
    archive.end_section(SectionKind::Configuration).await?;

    archive.manifest.left_out.extend(left_out);
    archive.finish().await
}

/// Finds the backup with the number `wanted`. The default is the newest one, or the newest one of `node`.
async fn select(
    repository: &mut Repository<TargetBackend>,
    wanted: Option<u64>,
    node: Option<u8>,
) -> Result<(u64, Manifest)> {
    const NO_BACKUP: &str = "no such backup; see backup list";
    if let (None, Some(node)) = (wanted, node) {
        return Ok(repository.newest_of(node).await?.ok_or(NO_BACKUP)?);
    }
    let mut numbers = repository.backups().await?.into_iter();
    let number = numbers.find(|number| wanted.is_none_or(|it| it == *number));
    let number = number.ok_or(NO_BACKUP)?;
    Ok((number, repository.manifest(number).await?))
}

/// Replaces the local volumes in another node's manifest with the newest of `node`. Returns a line for the answer.
async fn use_own_volumes(
    repository: &mut Repository<TargetBackend>,
    manifest: &mut Manifest,
    node: u8,
) -> Result<String> {
    let is_local =
        |it: &Section| matches!(it.kind, SectionKind::LocalVolume(_) | SectionKind::Files);
    let author = manifest.node;
    manifest.sections.retain(|it| !is_local(it));
    manifest
        .left_out
        .retain(|it| *it != other_nodes_note(author));
    manifest.left_out.push(other_nodes_note(node));

    let Some((number, own)) = repository.newest_of(node).await? else {
        return Ok(format!(
            "node {node} has no backup; add --id for the local volumes of node {author}"
        ));
    };

    let time = WallTime::from_secs(own.unix_secs);
    for volume in own.sections.iter().filter_map(Section::local_volume) {
        let note = unsynced_note(&volume.name);
        if own.left_out.contains(&note) && !manifest.left_out.contains(&note) {
            manifest.left_out.push(note);
        }
    }

    manifest
        .sections
        .extend(own.sections.into_iter().filter(is_local));
    Ok(format!(
        "local volumes are from backup {number} (node {node}, {time})"
    ))
}

pub(super) async fn verify(
    mut repository: Repository<TargetBackend>,
    number: Option<u64>,
) -> Result<String> {
    let (number, manifest) = select(&mut repository, number, None).await?;
    for section in &manifest.sections {
        Reader::new(&mut repository, section).verify().await?;
    }
    Ok(describe("verified", number, &manifest))
}

/// Fails if the restore could overwrite data.
async fn check_blank(task: &mut TaskContext, options: &RestoreOptions) -> Result {
    let has_keys = !options.is_local && store::count_keys(task).await? > 0;
    let node = object_node(task).await?.filter(|_| !options.is_local);
    let list = async |it: ObjectNode| it.list_records("o/", String::new(), String::new()).await;
    let has_objects = match &node {
        Some(node) if !options.is_forced => !node.spawn(list).await??.is_empty(),
        _ => false,
    };
    task.with(|cx, _| {
        let found = match node {
            _ if options.is_forced => return Ok(()),
            _ if has_keys => "the store has keys",
            _ if !volumes::list(cx).is_empty() => "this node has volumes",
            _ if !Containers::volume_directories(cx).is_empty() => "containers use volumes",
            Some(it) if has_objects || !distributed_volumes::names(&it).is_empty() => {
                "distributed storage has data"
            }
            _ => return Ok(()),
        };
        Err(format!("{found}; add --force to overwrite existing data with the backup's").into())
    })
}

async fn read_config(
    repository: &mut Repository<TargetBackend>,
    manifest: &Manifest,
    node: u8,
) -> Result<Configuration> {
    let mut sections = manifest.sections.iter();
    let section = sections.find(|it| it.kind == SectionKind::Configuration);
    let mut archive = Reader::new(repository, section.ok_or(INCOMPLETE)?);
    let mut config = Configuration::new(node);
    let mut bytes = 0;
    while let Some(ArchiveEntry::Resource(key, json)) = archive.next_entry().await? {
        bytes += 1 + key.kind.len() + key.name.len() + json.len();
        if bytes > CONFIG_BYTES_MAX {
            return Err(
                format!("the backup's configuration exceeds {CONFIG_BYTES_MAX} bytes").into(),
            );
        }
        config.set_raw(key, Some(json));
    }
    Ok(config)
}

/// Restores a distributed volume. One of the same name stays until its replacement is complete.
async fn restore_distributed(
    task: &mut TaskContext,
    volume: DistributedVolume,
    is_forced: bool,
    archive: &mut Reader<'_>,
) -> Result {
    let node = object_node(task).await?.ok_or(INCOMPLETE)?;
    let staging = StagingVolume::new(&node, task.with(|cx, _| cx.config.current().node()));
    let restored = async {
        staging.fill(&volume, archive).await?;
        if is_forced && node.volumes().get(&volume.name).is_ok() {
            for action in [DistributedAction::Attach, DistributedAction::Delete] {
                change_distributed(task, &volume.name, action).await?;
            }
        }
        staging.publish(volume.clone()).await
    };
    let result = restored.await;
    let result = result.and(staging.delete().await);
    Ok(result.map_err(|it| format!("volume {}: {}", volume.name, it.text))?)
}

async fn restore_entry(
    task: &mut TaskContext,
    entry: ArchiveEntry,
    archive: &mut Reader<'_>,
    selection: &mut Selection,
) -> Result {
    match entry {
        ArchiveEntry::Directory(path) => {
            access_file(task, &path, FileAction::MakeDirectory, Vec::new()).await?;
        }
        ArchiveEntry::File(path) => {
            backend::write_file(task, &path, archive.read(usize::MAX).await?).await?
        }
        ArchiveEntry::Store => {
            let mut upload = store::StoreUpload::new(task);
            while let data @ [_, ..] = &archive.read(store::CHUNK_BYTES).await?[..] {
                upload.send(task, data).await?;
            }
            upload.finish(task).await?;
        }
        ArchiveEntry::Program(digest) => {
            let program = archive.read(usize::MAX).await?;
            selection.add_pull_secret(&program);
            Containers::store_program(task, digest, program).await?
        }
        entry => {
            let node = object_node(task).await?.ok_or(INCOMPLETE)?;
            distributed::restore(&node, entry, archive).await?;
        }
    }
    Ok(())
}

pub(super) async fn restore(
    task: &mut TaskContext,
    mut repository: Repository<TargetBackend>,
    options: RestoreOptions,
    change: ConfigChange,
) -> Result<String> {
    let node = task.with(|cx, _| cx.config.current().node());
    let author = options.is_local.then_some(node);
    let (number, mut manifest) = select(&mut repository, options.number, author).await?;
    let is_foreign = manifest.node != node && options.number.is_none();
    let origin = if is_foreign && !options.is_selective() {
        use_own_volumes(&mut repository, &mut manifest, node).await?
    } else {
        String::new()
    };
    let saved = read_config(&mut repository, &manifest, node).await?;

    // The checks must see the distributed volumes, also right after a boot.
    let storage = object_node(task).await?;
    let mut selection = task.with(|cx, _| Selection::new(cx, &options, saved, &mut manifest))?;
    task.with(|cx, _| selection.check_unused(cx, &options))?;
    if options.is_forced {
        release_volumes(task, &selection.volumes).await?;
    }
    task.with(|cx, _| selection.check_conflicts(cx, &options, storage.as_ref()))?;

    if !options.is_selective() {
        check_blank(task, &options).await?;
    }
    if options.is_forced {
        // Data must not be given up for a backup that turns out to be damaged.
        for section in &manifest.sections {
            Reader::new(&mut repository, section).verify().await?;
        }
    }

    if let Some(replicas) = manifest.replicas {
        objects::start_storage(task, replicas.clamp(1, 3)).await?;
    }

    manifest.contents = SortedMap::new();
    for section in core::mem::take(&mut manifest.sections) {
        let archive = &mut Reader::new(&mut repository, &section);
        manifest.count(section.kind.label());
        match section.kind {
            SectionKind::LocalVolume(volume) => {
                volumes::restore(task, volume, options.is_forced, archive).await?
            }
            SectionKind::DistributedVolume(volume) => {
                restore_distributed(task, volume, options.is_forced, archive).await?
            }
            _ => {
                while let Some(entry) = archive.next_entry().await? {
                    if selection.includes(&entry) {
                        manifest.count(entry.label());
                        restore_entry(task, entry, archive, &mut selection).await?;
                    }
                }
            }
        }
    }

    for _ in selection.resources.iter() {
        manifest.count(Some("resource"));
    }

    // The configuration comes last, so that the services that it starts find their data.
    let mut warnings = String::new();
    let mut merge = |config: &mut Configuration, cx: &KernelContext| {
        for (key, json) in selection.resources.iter() {
            config.set_raw(key.clone(), Some(json.into()));
        }
        warnings = exclude_revoked(cx.config.current(), config);
        warnings += &describe_revived(cx.config.current(), config);
        Ok(String::new())
    };
    match change.keeping_errors().commit(task, &mut merge).await {
        Err(ChangeError::Resource(it)) => Err(format!("{}: {}", it.key, it.failure.text))?,
        result => result?,
    }

    let mut answer = describe("restored", number, &manifest);
    if options.project.is_some() && options.new_name.is_none() && !options.is_local {
        answer += "\ncontainers that ran at the time of the backup start by themselves; see ps";
    }
    for line in origin.lines().chain(warnings.lines()) {
        answer += &format!("\n{line}");
    }

    task.with(|cx, _| {
        for error in cx.config.errors() {
            answer += &format!("\nnot in force: {}: {}", error.key, error.failure.text);
        }
        for (node, names) in resources_by_node(&selection.resources) {
            if is_outside_cluster(cx, node) {
                let names = names.join(", ");
                answer += &format!("\nnode {node} is not a member, but is named by: {names}");
            }
        }
    });
    Ok(answer)
}

/// Lists the services and backup schedules that are tied to each node. A new cluster may have other numbers.
fn resources_by_node(config: &Configuration) -> SortedMap<u8, Vec<String>> {
    let mut by_node = SortedMap::<u8, Vec<String>>::new();
    let mut add = |node: u8, name: String| by_node.entry(node).or_default().push(name);
    for (key, _) in config.iter() {
        if let Some(node) = key.node
            && key.kind == ServiceResource::KIND.name
        {
            add(node, format!("service {}", key.name));
        }
    }
    for (name, service) in ServiceResource::all(config, Binding::Cluster) {
        if let Ok(definition) = service.definition(config, Binding::Cluster, name)
            && let Some(node) = definition.needs.node
        {
            add(node, format!("service {name}"));
        }
    }
    for (name, target) in config.all::<BackupTarget>() {
        if target.interval_secs().is_some() {
            add(target.node, format!("backup target {name}"));
        }
    }
    by_node
}
