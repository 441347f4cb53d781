//! The part of a check or a repair that runs on the volume's home.

use super::{
    DISTRIBUTED_CLONE_PREFIX, FsckFrame, FsckJob, FsckReport, FsckRequest, LOCAL_CLONE_PREFIX,
};
use crate::cluster::kv::TableUpdate;
use crate::cluster::objects::ObjectStore;
use crate::cluster::streams::{self, NodeStream, StreamService};
use crate::storage::Storage;
use crate::storage::volume_client::{self, change_distributed};
use crate::subsystem::{Failure, KernelContext, TaskContext};
use crate::workloads::containers::linux::fsck::{FsckSandbox, FsckTicket};
use crate::workloads::containers::volumes::catalog::key_of_storage;
use crate::workloads::containers::{Containers, change_local};
use crate::workloads::schedule::Scheduler;
use crate::workloads::schedule::changes::store;
use crate::workloads::vm::Guests;
use crate::workloads::vm::sandbox::{RootDisk, change_pool};
use crate::workloads::volumes::directory::forward::{answer, is_down};
use crate::workloads::volumes::{Lookup, VolumeServices, release_volumes};
use alloc::boxed::Box;
use alloc::format;
use alloc::rc::Rc;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::digest::Hex;
use rayos_base::log::Level;
use rayos_base::sorted::SortedSet;
use rayos_base::subject::UserId;
use rayos_base::wall_time::WallTime;
use rayos_diststore::error::ObjectStoreResult;
use rayos_diststore::node::ObjectNode;
use rayos_init_protocol::fsck::{FsckMode, FsckProgress, FsckVerdict, OutputSummary};
use rayos_planner::state::DESIRED_STATE;
use rayos_volumes::{
    BLOCK_BYTES, DistributedAction, VolumeChange, VolumeError, VolumeName, VolumeOwner,
};

type FsckStream = NodeStream<FsckFrame>;

pub(crate) fn listen(cx: &mut KernelContext) {
    streams::listen(cx, StreamService::Fscks, |cx, stream| {
        Box::pin(stream.serve(cx, serve))
    });
}

async fn serve(
    cx: &mut TaskContext,
    client: &FsckStream,
    request: FsckRequest,
) -> Result<(), Failure> {
    match request {
        FsckRequest::Find(volume) => {
            let is_home = cx.with(|cx, _| size_bytes(cx, &volume, false)).is_ok();
            client.push(&FsckFrame::IsHome(is_home));
        }
        FsckRequest::Run(job) => {
            let work = async move |cx: &mut TaskContext| {
                let result = match job.mode {
                    FsckMode::Check => Box::pin(check(cx, client, &job)).await,
                    FsckMode::Repair => Box::pin(repair(cx, client, &job)).await,
                };
                result.map_or_else(|why| FsckFrame::Refused(why.text), FsckFrame::Done)
            };
            answer(cx, client, work).await;
        }
    }
    Ok(())
}

/// Fails unless the name means the same kind of volume here as on the client's node. A local volume hides a distributed
/// one of the same name.
fn size_bytes(cx: &KernelContext, volume: &str, is_distributed: bool) -> Result<u64, VolumeError> {
    let volumes = &cx.get::<Storage>().volumes;
    let id = volumes.volume_named(VolumeOwner::Users, volume)?;
    match volumes.size_in_blocks(id) {
        Some(blocks) if id.is_distributed() == is_distributed => Ok(blocks * BLOCK_BYTES as u64),
        _ => Err(VolumeError::NoVolume),
    }
}

async fn check(
    cx: &mut TaskContext,
    client: &FsckStream,
    job: &FsckJob,
) -> Result<FsckReport, Failure> {
    let ticket = admit(cx, job).await?;
    let sandbox = boot(cx, job).await?;

    // The clone is charged to nobody. It is temporary, and the share of a user would rarely hold a volume twice.
    let name = ticket.clone.clone();
    let _local_clone = if job.is_distributed {
        clone_distributed(cx, &job.volume, &name).await?;
        None
    } else {
        Some(clone_local(cx, &job.volume, &name).await?)
    };
    Ok(run_e2fsck(cx, client, sandbox, &name, job.mode).await)
}

async fn clone_local(
    cx: &mut TaskContext,
    volume: &str,
    name: &VolumeName,
) -> Result<RootDisk, Failure> {
    let disk = cx.with(|cx, _| RootDisk::named(cx, name.clone()));
    let copy = VolumeChange::Copy {
        volume: VolumeName::truncated(volume),
        name: name.clone(),
        user: None,
    };
    change_pool(cx, copy).await?;
    Ok(disk)
}

async fn clone_distributed(cx: &mut TaskContext, volume: &str, name: &str) -> Result<(), Failure> {
    let source = String::from(volume);
    let clone = String::from(name);
    change_catalog(cx, async move |node: ObjectNode| {
        let volumes = node.volumes();
        let sources = Vec::from([source.clone()]);
        volumes.snapshot(sources, clone.clone(), false).await?;
        volumes
            .clone_snapshot(source.clone(), clone.clone(), clone.clone(), None)
            .await?;
        volumes.delete_snapshot(source, clone).await
    })
    .await?;

    cx.wait_until(|it| volume_client::find(it, VolumeOwner::Users, name).is_ok())
        .await;
    Ok(())
}

async fn repair(
    cx: &mut TaskContext,
    client: &FsckStream,
    job: &FsckJob,
) -> Result<FsckReport, Failure> {
    let volume = job.volume.as_str();
    if job.is_distributed {
        // Catch up with the replicated store, or this node might not know of a service that has just started.
        store(cx, TableUpdate::new(DESIRED_STATE)).await?;
    }
    cx.with(|cx, _| check_stopped(cx, job))?;
    let _ticket = admit(cx, job).await?;
    if job.is_distributed {
        attach_if_orphaned(cx, volume).await?;
        set_locked(cx, volume, true).await?;
    }
    release_volumes(cx, core::slice::from_ref(&job.volume)).await?;

    let sandbox = boot(cx, job).await?;
    let snapshot = take_snapshot(cx, job).await?;
    let mut report = run_e2fsck(cx, client, sandbox, volume, job.mode).await;
    let is_deleted = report.verdict == Ok(FsckVerdict::Clean)
        && delete_snapshot(cx, job, &snapshot).await.is_ok();
    if !is_deleted {
        report.snapshot = Some(snapshot.to_string());
    }

    // The user's next command must find the volume free. If the unlocking fails, `FsckCleanup` repeats it.
    cx.wait_until(|it| it.get::<Guests>().check_volume_unused(volume).is_ok())
        .await;
    if job.is_distributed {
        let _ = set_locked(cx, volume, false).await;
    }
    Ok(report)
}

/// Fails if a container uses the volume or is about to, and names the commands that stop them all. Containers that are
/// stopping already do not count.
fn check_stopped(cx: &KernelContext, job: &FsckJob) -> Result<(), Failure> {
    let key = key_of_storage(&job.volume).unwrap_or_default();
    let mut commands = SortedSet::<String>::new();

    // The plan lists only distributed volumes.
    for replica in &cx.get::<Scheduler>().state.plan.replicas {
        let has_volume = job.is_distributed && replica.needs.volumes.iter().any(|it| it == key);
        if has_volume && !replica.is_leaving() {
            commands.insert(format!("schedule scale {} 0", replica.service));
        }
    }

    for container in cx.get::<Containers>().table.listed() {
        let settings = &container.settings;
        let mut mounts = settings.spec.mounts.volumes.iter();
        let has_volume = settings.parent.is_none() && mounts.any(|it| it.volume.as_str() == key);
        if has_volume && container.is_alive() && !container.lifecycle.is_leaving() {
            commands.insert(match &settings.replica {
                Some(replica) => format!("schedule scale {} 0", replica.service),
                None => format!("containers stop {}", settings.name),
            });
        }
    }

    if commands.is_empty() {
        return Ok(());
    }
    let commands = Vec::from_iter(commands).join("; ");
    let node = streams::local_node(cx);
    Err(format!(
        "{} is in use; first run on node {node}: {commands}",
        job.volume
    )
    .into())
}

async fn admit(cx: &mut TaskContext, job: &FsckJob) -> Result<Rc<FsckTicket>, Failure> {
    let prefix = if job.is_distributed {
        DISTRIBUTED_CLONE_PREFIX
    } else {
        LOCAL_CLONE_PREFIX
    };
    let id: [u8; 8] = cx.with(|cx, _| cx.random_bytes());
    let ticket = FsckTicket {
        volume: job.volume.clone(),
        mode: job.mode,
        clone: VolumeName::format(format_args!("{prefix}{}", Hex(&id))),
        user: job.user.as_deref().and_then(UserId::named),
    };
    let ticket = cx.with(|cx, _| cx.get_mut::<Containers>().fscks.admit(ticket))?;

    // A cleanup that has begun before the ticket existed could remove this job's lock.
    let is_idle = |cx: &KernelContext| cx.get::<VolumeServices>().fsck_cleanup.is_idle();
    cx.poll_each_tick(|cx| is_idle(cx).then_some(())).await;
    Ok(ticket)
}

async fn boot(cx: &mut TaskContext, job: &FsckJob) -> Result<FsckSandbox, Failure> {
    let bytes = cx.with(|cx, _| size_bytes(cx, &job.volume, job.is_distributed))?;
    FsckSandbox::boot(cx, bytes).await
}

/// Takes a distributed volume over if its writer is down. A writer that is up may be using the volume.
async fn attach_if_orphaned(cx: &mut TaskContext, volume: &str) -> Result<(), Failure> {
    let is_orphaned = cx.with(|cx, _| {
        let found = cx.get::<Storage>().volumes.find_distributed(volume);
        found.is_some_and(|it| !it.is_attached && is_down(cx, it.writer))
    });
    if is_orphaned {
        change_distributed(cx, volume, DistributedAction::Attach).await?;
    }
    Ok(())
}

async fn set_locked(cx: &mut TaskContext, volume: &str, is_locked: bool) -> Result<(), Failure> {
    let name = String::from(volume);
    change_catalog(cx, async move |node: ObjectNode| {
        node.volumes().set_locked(name, is_locked).await
    })
    .await
}

async fn change_catalog(
    cx: &mut TaskContext,
    change: impl AsyncFnOnce(ObjectNode) -> ObjectStoreResult<()> + 'static,
) -> Result<(), Failure> {
    let node = cx.with(|cx, _| cx.get::<ObjectStore>().node().cloned());
    let changed = node.ok_or(VolumeError::NeedsCluster)?.spawn(change);
    cx.with(|cx, _| cx.request_tick());
    Ok(changed.await??)
}

/// Takes a snapshot such as `repair-20270131-235959`, as `storage snapshot` would, and returns its name.
async fn take_snapshot(cx: &mut TaskContext, job: &FsckJob) -> Result<VolumeName, Failure> {
    let at = WallTime::from_nanos(cx.with(|cx, _| cx.unix_ns())).to_calendar();
    let name = VolumeName::format(format_args!(
        "repair-{}{:02}{:02}-{:02}{:02}{:02}",
        at.year, at.month, at.day, at.hour, at.minute, at.second
    ));

    let taken = if job.is_distributed {
        let action = DistributedAction::Snapshot {
            snapshot: name.to_string(),
            has_quota: job.has_quota,
        };
        change_distributed(cx, &job.volume, action).await
    } else {
        let change = VolumeChange::Snapshot {
            volume: VolumeName::truncated(&job.volume),
            name: name.clone(),
            user: job.user.as_deref().and_then(UserId::named),
        };
        change_local(cx, change).await
    };
    taken.map_err(|why| format!("cannot take a snapshot first: {}", why.text))?;

    // A command that is cancelled shows nothing.
    let text = format!(
        "repairing {}; the snapshot {name} has its old state",
        job.volume
    );
    cx.with(|cx, _| cx.write_log(Level::Warn, "storage", format_args!("{text}")));
    Ok(name)
}

async fn delete_snapshot(
    cx: &mut TaskContext,
    job: &FsckJob,
    name: &VolumeName,
) -> Result<(), Failure> {
    if job.is_distributed {
        let snapshot = name.to_string();
        let action = DistributedAction::DeleteSnapshot { snapshot };
        return change_distributed(cx, &job.volume, action).await;
    }
    change_local(cx, VolumeChange::Delete { name: name.clone() }).await
}

async fn run_e2fsck(
    cx: &mut TaskContext,
    client: &FsckStream,
    sandbox: FsckSandbox,
    disk: &str,
    mode: FsckMode,
) -> FsckReport {
    let on_progress = |progress: FsckProgress| {
        if client.has_room() {
            client.push(&FsckFrame::Progress(progress));
        }
    };
    let mut output = OutputSummary::default();
    let verdict = sandbox.run(cx, disk, mode, &mut output, &on_progress).await;

    // The dropped sandbox is killed in the next tick.
    cx.with(|cx, _| cx.request_tick());
    FsckReport {
        verdict: verdict.map_err(|why| why.text),
        snapshot: None,
        output: output.into_lines(),
    }
}
