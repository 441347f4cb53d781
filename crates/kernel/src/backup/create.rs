//! Creates and prunes backups.

use super::job::BackupJob;
use super::progress::{Progress, persevere};
use super::restore::record::RestoreRecord;
use super::target::{DAY_SECS, is_abandoned};
use super::{
    BackupTarget, Lookup, backend, coverage, describe, find_target, object_node, other_nodes_note,
    set_lock_owner, unix_secs, volumes,
};
use crate::cluster::Cluster;
use crate::cluster::kv::backup as store;
use crate::storage::Storage;
use crate::subsystem::{Failure, KernelContext, TaskContext};
use crate::workloads::containers::images::backup::PinnedLayer;
use crate::workloads::containers::{Containers, volume_groups};
use crate::workloads::volumes::directory::sync::sync_volumes;
use alloc::boxed::Box;
use alloc::format;
use alloc::rc::Rc;
use alloc::string::String;
use alloc::vec::Vec;
use core::future::poll_fn;
use core::task::Poll;
use rayos_backup::volumes::{self as distributed_volumes, BackupSnapshot, ClusterSnapshot};
use rayos_backup::{
    BackupWriter, LocalVolume, Manifest, Repository, RepositoryLock, Result, SectionKind,
    SnapshotSource, StreamEntry, StreamWriter, Survey, changed_bytes, distributed, save_volume,
};
use rayos_base::digest::Hex;
use rayos_base::report::ByteSize;
use rayos_base::sort::IndirectSort;
use rayos_base::time::Duration;
use rayos_base::verdict::Verdict;
use rayos_config::Visibility;
use rayos_diststore::node::ObjectNode;

const NEVER_SAVED: [&str; 2] = [
    "boot settings, node keys, membership, logs, the audit trail and the notary's ledger",
    "snapshots, unfinished uploads, and files outside the volumes of containers",
];
/// A request must end well before the lock expires. After a longer outage, the backup resumes from its checkpoint.
const RETRY_TIMEOUT: Duration = Duration::from_secs(6 * 60);
/// A backup that takes longer starts again from its checkpoint, which saves the small volumes anew.
const ATTEMPT_TIME: Duration = Duration::from_secs(DAY_SECS);
const PROGRAM_WAIT: Duration = Duration::from_secs(10);
/// Before a backup goes beyond this size, it makes restorable what it has.
const QUICK_BYTES: u64 = 64 << 20;
/// A volume with more changes than this comes after the images and the objects.
const LARGE_BYTES: u64 = 1 << 30;

/// A backup that exists.
pub(super) struct CreatedBackup {
    pub began_secs: u64,
    pub answer: String,
    /// Why the command fails all the same.
    pub error: Option<String>,
    /// What `status` should say even if the command succeeds.
    pub warning: Option<String>,
}

/// What an operation has that holds the lock of a target's repository.
struct LockedTarget<'a> {
    name: &'a str,
    target: BackupTarget,
    node: u8,
    repository: Repository,
    lock: RepositoryLock,
    progress: &'a Rc<Progress>,
}

fn lock_owner(cx: &KernelContext) -> String {
    let pool = cx.get::<Storage>().volumes.pool_id().unwrap_or(0);
    format!("node{}-{pool:x}", cx.config.current().node())
}

impl<'a> LockedTarget<'a> {
    /// Runs `work` under the lock.
    async fn run<T>(
        task: &mut TaskContext,
        name: &'a str,
        progress: &'a Rc<Progress>,
        retry_timeout: Duration,
        work: impl AsyncFnOnce(&mut TaskContext, &mut Self) -> Result<T>,
    ) -> Result<T> {
        let (target, keys) = task.with(|cx, _| find_target(cx, name))?;
        let repository =
            backend::open_with_timeout(task, &target, keys, retry_timeout, progress).await?;
        let owner = task.with(|cx, _| lock_owner(cx));
        if target.is_shared() {
            task.with(|cx, _| set_lock_owner(cx, name, Some(owner.clone())));
        }
        let mut locked = Self {
            name,
            target,
            node: task.with(|cx, _| cx.config.current().node()),
            lock: RepositoryLock::new(&repository, owner),
            repository,
            progress,
        };

        // Nodes that are up take turns, because each would delete the other's snapshots as leftovers.
        let peers = task.with(|cx, _| cx.get::<Cluster>().joined_nodes());
        let is_down = |owner: &str| {
            let mut prefixes = peers.iter().map(|it| format!("node{it}-"));
            !prefixes.any(|it| owner.starts_with(&it))
        };
        let result = match locked.lock.acquire(&is_down).await {
            Ok(()) => work(task, &mut locked).await,
            Err(failure) => Err(failure),
        };

        if locked.lock.release().await.is_ok() {
            task.with(|cx, _| set_lock_owner(cx, name, None));
        }
        result
    }

    /// Deletes the snapshots that the next backup does not build on, and what a cancelled restore has left.
    ///
    /// A leftover that stays must not prevent a backup. The next one tries again.
    async fn delete_leftovers(&self, task: &mut TaskContext, base: &Manifest) {
        let Ok(Some(node)) = object_node(task).await else {
            return;
        };
        let series = self.target.snapshot_series(self.name, self.node);
        let deleted = task.with(|cx, _| {
            let is_unused = |it: BackupSnapshot<'_>| {
                if it.series == series {
                    !base.needs_snapshot(it.volume_id, it.name)
                } else {
                    is_abandoned(cx.config.current(), unix_secs(cx), &it)
                }
            };
            distributed_volumes::delete_snapshots(&node, &is_unused)
        });
        let _ = deleted.await;
        let _ = RestoreRecord::delete_leftovers(task, self.node).await;
    }

    async fn prune(&mut self, task: &mut TaskContext, survey: Survey) -> Result<String> {
        let removed_nodes = task.with(|cx, _| {
            let nodes = &cx.get::<Cluster>().keyring().nodes;
            let revoked = nodes.iter().filter(|(_, it)| it.is_revoked);
            Vec::from_iter(revoked.map(|(node, _)| *node))
        });
        let restores = task.with(|cx, _| RestoreRecord::all(cx));
        let is_read = |it: &RestoreRecord| it.target.location == self.target.location;
        // A restore of days must not lose its backup.
        let keep = if restores.iter().any(is_read) {
            usize::MAX
        } else {
            self.target.keep
        };
        let pruned = survey.prune(&mut self.lock, self.node, keep, &removed_nodes);
        Ok(match pruned.await? {
            0 => String::new(),
            count => format!("\nold backups removed: {count}"),
        })
    }

    async fn create(&mut self, task: &mut TaskContext, job: &BackupJob) -> Result<CreatedBackup> {
        let base = self.repository.base(self.node).await?;
        self.delete_leftovers(task, &base).await;
        let mut survey = Survey::take(&mut self.lock, false).await?;

        let series = self.target.snapshot_series(self.name, self.node);
        let mut writer = BackupWriter::new(&mut self.lock, &survey, base, self.node);
        writer.manifest.is_stand_in = job.is_scheduled && self.target.node != self.node;
        let lost_count = writer.lost_count;
        let timer = task.clone();
        let saved = save(task, &mut writer, &self.target, &series, self.progress);
        let finished = match until_interrupted(timer, job, saved).await {
            Ok(()) => writer.finish().await,
            Err(failure) => Err(failure),
        };
        let (number, manifest) = match finished {
            Ok(finished) => finished,
            Err(failure) => {
                if failure.verdict != Verdict::Unavailable
                    && let Ok(base) = self.repository.base(self.node).await
                {
                    self.delete_leftovers(task, &base).await;
                }
                return Err(failure);
            }
        };
        task.with(|cx, _| coverage::record(cx, self.name, &self.target, number, &manifest));
        self.delete_leftovers(task, &manifest).await;

        let mut created = CreatedBackup {
            began_secs: manifest.unix_secs,
            answer: describe("created", number, &manifest),
            error: manifest
                .failures
                .first()
                .map(|what| format!("backup {number} is incomplete, because it lacks {what}")),
            warning: None,
        };
        if lost_count > 0 {
            let text = format!(
                "found missing or damaged files at its location ({lost_count}); backups before {number} may be damaged"
            );
            created.answer += &format!("\nwarning: the backup {text}");
            created.warning = Some(text);
        }

        // The backup exists, so an outage from here on is no reason to make another. The next one catches up.
        let maintained = async {
            self.verify(task, &mut survey, &manifest, &mut created)
                .await?;
            self.prune(task, survey).await
        };
        match maintained.await {
            Ok(line) => created.answer += &line,
            Err(failure) if failure.verdict == Verdict::Unavailable => {
                let text = format!("did not remove old backups: {}", failure.text);
                created.answer += &format!("\nwarning: the backup {text}");
                created.warning.get_or_insert(text);
            }
            Err(failure) => {
                let error = format!("cannot remove old backups: {}", failure.text);
                created.error.get_or_insert(error);
            }
        }
        Ok(created)
    }

    async fn verify(
        &mut self,
        task: &mut TaskContext,
        survey: &mut Survey,
        manifest: &Manifest,
        created: &mut CreatedBackup,
    ) -> Result {
        let percent = self.target.verify_percent;
        let total_bytes = manifest.size_bytes() / 100 * u64::from(percent);
        task.with(|cx, _| self.progress.begin(cx.now(), 0, total_bytes));
        let verified = survey.verify_if_due(&mut self.lock, manifest, percent);
        let Some(verification) = verified.await? else {
            return Ok(());
        };

        created.answer += &format!("\nread back: {}", ByteSize(verification.bytes));
        if let Some(failure) = verification.first_error {
            let error = format!("{}; the next backup sends that data again", failure.text);
            created.error.get_or_insert(error);
        }
        Ok(())
    }
}

/// Writes a backup, however often it is interrupted.
pub(super) async fn create(
    task: &mut TaskContext,
    job: &BackupJob,
    progress: &Rc<Progress>,
) -> Result<CreatedBackup> {
    let attempt = async |task: &mut TaskContext| {
        if let Some(node) = task.with(|cx, _| job.successor(cx)) {
            return Err(format!("node {node} has taken it over").into());
        }
        let work =
            async |task: &mut _, it: &mut LockedTarget<'_>| Box::pin(it.create(task, job)).await;
        LockedTarget::run(task, &job.target, progress, RETRY_TIMEOUT, work).await
    };
    persevere(task, progress, attempt).await
}

/// Lists all packs, and not only those whose turn it is, so that it frees all that it can.
pub(super) async fn prune(
    task: &mut TaskContext,
    name: &str,
    progress: &Rc<Progress>,
) -> Result<String> {
    let work = async |task: &mut TaskContext, it: &mut LockedTarget<'_>| {
        if it.lock.has_other_writer() {
            return Err("another node has locked the backups; try again later".into());
        }
        let base = it.repository.base(it.node).await?;
        it.delete_leftovers(task, &base).await;
        let survey = Survey::take(&mut it.lock, true).await?;
        let removed = it.prune(task, survey).await?;
        Ok(format!("removed unused data{removed}"))
    };
    LockedTarget::run(task, name, progress, backend::INTERACTIVE_TIMEOUT, work).await
}

/// Removes the lock that an interrupted operation of this node has left behind.
pub(super) async fn remove_lock(mut task: TaskContext, name: String, owner: String) -> Result {
    let (target, keys) = task.with(|cx, _| find_target(cx, &name))?;
    let repository = backend::open(&mut task, &target, keys).await?;
    RepositoryLock::new(&repository, owner).release().await?;
    task.with(|cx, _| set_lock_owner(cx, &name, None));
    Ok(())
}

/// Fails once `work` has taken `ATTEMPT_TIME`, or another node has the job. The work notices that when it is next woken.
async fn until_interrupted(
    mut task: TaskContext,
    job: &BackupJob,
    work: impl Future<Output = Result>,
) -> Result {
    let deadline = task.with(|cx, _| cx.now()) + ATTEMPT_TIME;
    let mut work = Box::pin(work);
    let limited = poll_fn(|context| {
        if task.with(|cx, _| cx.now()) >= deadline {
            let text = format_args!("a day has passed, so the small volumes are saved again");
            return Poll::Ready(Err(Failure::unavailable(text)));
        }
        if task.with(|cx, _| job.successor(cx)).is_some() {
            let text = format_args!("another node has taken over");
            return Poll::Ready(Err(Failure::unavailable(text)));
        }
        work.as_mut().poll(context)
    });
    limited.await
}

/// Data that may take long.
enum Bulk {
    Distributed(ClusterSnapshot),
    Local(LocalVolume),
    Layer(PinnedLayer),
    Objects(ObjectNode),
}

struct PlannedBulk {
    bulk: Bulk,
    /// An estimate of what must be read.
    bytes: u64,
}

async fn save(
    task: &mut TaskContext,
    writer: &mut BackupWriter<'_>,
    target: &BackupTarget,
    series: &str,
    progress: &Progress,
) -> Result {
    task.with(|cx, _| progress.begin(cx.now(), 0, 0));
    writer.manifest.left_out = NEVER_SAVED.map(String::from).into();
    let storage = object_node(task).await?;
    wait_for_programs(task).await;

    // The snapshots and the configuration are taken one after the other, so that they belong together.
    let local = task.with(|cx, _| volumes::list(cx));
    let mut names = Vec::from_iter(local.iter().map(|it| it.name.clone()));
    names.extend(storage.iter().flat_map(distributed_volumes::names));
    let unsynced = sync_volumes(task, &names).await;
    writer.manifest.left_out.extend(unsynced);
    let mut snapshots = Vec::new();
    if let Some(node) = &storage {
        let groups = task.with(|cx, _| volume_groups(cx));
        snapshots = distributed_volumes::take_snapshots(node, series, &groups, writer).await?;
    }
    save_configuration(task, writer).await?;
    let mut layers = PinnedLayer::all(task).await;
    if !target.layers && !layers.is_empty() {
        layers.clear();
        let note = "the layers of Linux images, which come from their registries again";
        writer.manifest.left_out.push(note.into());
    }

    save_store(task, writer).await?;
    volumes::save_files(task, writer).await?;

    let mut plan = Vec::new();
    for snapshot in snapshots {
        let bytes = changed_bytes(writer, &snapshot).await?;
        let bulk = Bulk::Distributed(snapshot);
        plan.push(PlannedBulk { bulk, bytes });
    }
    for volume in local {
        let bytes = volumes::estimate(task, writer, &volume).await?;
        let bulk = Bulk::Local(volume);
        plan.push(PlannedBulk { bulk, bytes });
    }
    for layer in layers {
        if !writer.maybe_reuse(&layer.kind()) {
            let bytes = layer.bytes();
            let bulk = Bulk::Layer(layer);
            plan.push(PlannedBulk { bulk, bytes });
        }
    }
    if let Some(node) = storage {
        let bulk = Bulk::Objects(node);
        plan.push(PlannedBulk { bulk, bytes: 0 });
    }
    save_bulk(task, writer, plan, progress).await
}

/// An image that has just been deployed through another node is still on its way here.
async fn wait_for_programs(task: &mut TaskContext) {
    let deadline = task.with(|cx, _| cx.now()) + PROGRAM_WAIT;
    while task.with(|cx, _| cx.now() < deadline && !Containers::missing_programs(cx).is_empty()) {
        task.sleep(Duration::from_millis(100)).await;
    }
}

async fn save_configuration(task: &mut TaskContext, writer: &mut BackupWriter<'_>) -> Result {
    let manifest = &mut writer.manifest;
    let (config, programs) = task.with(|cx, _| {
        let node = manifest.node;
        if cx.config.is_shared {
            manifest.left_out.push(other_nodes_note(node));
        }
        for digest in Containers::missing_programs(cx) {
            let what = format!("image {} (node {node} does not have it)", Hex(&digest));
            manifest.failures.push(what);
        }
        let mut config = cx.config.current().clone();
        config.retain(|key| key.visibility(cx.config.schemas()) != Visibility::Internal);
        (config, Containers::stored_programs(cx))
    });

    let mut stream = StreamWriter::new(writer, SectionKind::Programs).await?;
    let mut unreadable = Vec::new();
    for digest in programs {
        match Containers::load_program(task, &digest).await {
            Ok(program) => {
                stream.add(StreamEntry::Program(digest)).await?;
                stream.write(&program).await?;
            }
            Err(failure) => unreadable.push(format!("image {} ({})", Hex(&digest), failure.text)),
        }
    }
    stream.finish().await?;
    writer.manifest.failures.extend(unreadable);

    let mut stream = StreamWriter::new(writer, SectionKind::Configuration).await?;
    for (key, json) in config.iter() {
        let entry = StreamEntry::Resource(key.clone(), json.into());
        stream.add(entry).await?;
    }
    stream.finish().await
}

async fn save_store(task: &mut TaskContext, writer: &mut BackupWriter<'_>) -> Result {
    let mut stream = StreamWriter::new(writer, SectionKind::Store).await?;
    let is_split = store::export(task, async |data| stream.write(&data).await).await?;
    stream.finish().await?;
    if is_split {
        let note = "the layout of shards, and some writes to them during the backup";
        writer.manifest.left_out.push(note.into());
    }
    Ok(())
}

/// Saves the smallest first, so that most is protected soon.
async fn save_bulk(
    task: &mut TaskContext,
    writer: &mut BackupWriter<'_>,
    mut plan: Vec<PlannedBulk>,
    progress: &Progress,
) -> Result {
    plan.sort_indirect_by_key(|it| match it.bulk {
        Bulk::Layer(_) => LARGE_BYTES - 1,
        Bulk::Objects(_) => LARGE_BYTES,
        _ => it.bytes,
    });
    let total_bytes = plan.iter().map(|it| it.bytes).sum();
    task.with(|cx, _| progress.begin(cx.now(), 0, total_bytes));

    let mut planned_bytes = 0;
    for PlannedBulk { bulk, bytes } in plan {
        if planned_bytes < QUICK_BYTES && planned_bytes + bytes >= QUICK_BYTES {
            writer.protect().await?;
        }
        planned_bytes += bytes;

        let (kind, result) = match bulk {
            Bulk::Distributed(snapshot) => (snapshot.kind(), save_volume(writer, &snapshot).await?),
            Bulk::Local(volume) => {
                let result = volumes::save(task, writer, &volume).await?;
                (SectionKind::LocalVolume(volume), result)
            }
            Bulk::Layer(layer) => (layer.kind(), layer.save(task, writer).await?),
            Bulk::Objects(node) => {
                let result = distributed::save(&node, writer).await?;
                (SectionKind::Objects, result)
            }
        };
        match result {
            Ok(()) => {}
            // The snapshot was taken, so its replicas have only just gone. If they stay away, the next attempt leaves
            // the volume out.
            Err(failure)
                if failure.verdict == Verdict::Unavailable && kind.volume_name().is_some() =>
            {
                return Err(failure);
            }
            Err(failure) => writer.leave_out(&kind, &failure.text),
        }
    }
    Ok(())
}
