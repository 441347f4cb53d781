//! The `storage` commands that create, list, restore and delete snapshots.
//!
//! Several distributed volumes can each have a snapshot of the same name, so the full name of such a snapshot is
//! `VOLUME@NAME`, as in ZFS. `project:NAME` stands for all volumes of a Compose project.

use super::Lookup;
use super::target::{
    SnapshotCoverage, TargetResolver, TargetVolumes, has_snapshot, object_node, project_of,
};
use super::versions::{keep_version, version_id};
use crate::cluster::objects::check_no_snapshots;
use crate::storage::Storage;
use crate::storage::commands::volumes::{
    self as pool, FORCE, NAME, VOLUME, name_argument, submit_change,
};
use crate::storage::volume_client::{change_distributed, is_distributed};
use crate::subsystem::*;
use crate::workloads::containers::service::running_services;
use crate::workloads::containers::{KeptVersions, ProjectVersion, storage_names};
use crate::workloads::schedule::changes::after_catch_up;
use crate::workloads::vm::Guests;
use crate::workloads::volumes::directory::sync::sync_volumes;
use crate::workloads::volumes::release_volumes;
use alloc::boxed::Box;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::capability::Capability;
use rayos_base::report::Report;
use rayos_diststore::volume::BACKUP_SNAPSHOT_PREFIX as BACKUP_PREFIX;
use rayos_diststore::volume::SnapshotRequest;
use rayos_service_spec::project::ProjectName;
use rayos_volumes::commands::TIMEOUT;
use rayos_volumes::{
    DistributedAction, VolumeChange, VolumeCommand, VolumeError, VolumeName, VolumeOwner,
};

const SNAPSHOT: Argument = required("SNAPSHOT", ArgumentKind::Text);
const NO_SERVICES: &str = "the snapshot has only the data, and no services or images";

pub(super) const COMMANDS: CommandTable = &[extend_command(
    "storage",
    actions! {
        "snapshot" [VOLUME, NAME] "create a snapshot of a volume, or of project:NAME",
            DISK_WRITE, mutating(snapshot);
        "snapshots" [] "list snapshots", READ_ONLY, read_only(snapshots);
        "restore" [VOLUME, SNAPSHOT, FORCE] "roll a volume or project:NAME back to a snapshot, with --force even in part",
            DISK_WRITE, mutating(restore);
        "clone" [SNAPSHOT, NAME] "create a volume from a snapshot",
            DISK_WRITE, mutating(clone);
        "delete" [NAME, FORCE] "delete a volume or a snapshot",
            DISK_WRITE, mutating(delete);
    },
)];

/// One or more distributed volumes that each have a snapshot called `name`.
struct SnapshotGroup {
    volumes: Vec<String>,
    name: String,
}

impl SnapshotGroup {
    /// Finds the snapshots of distributed volumes that the user means by `word`. `word` is `VOLUME@NAME`,
    /// `project:PROJECT@NAME`, or just `NAME` if only one volume has a snapshot of that name. Returns `None` if `word`
    /// does not refer to such a snapshot; the caller then treats `word` as the name of a volume or of a local snapshot.
    fn find(cx: &KernelContext, word: &str) -> Result<Option<Self>, Failure> {
        let Ok(node) = object_node(cx) else {
            return Ok(None);
        };
        if let Some((target, name)) = word.split_once('@') {
            let volumes = TargetResolver::default()
                .coverage(cx, target, name)?
                .volumes;
            let name = name.into();
            return Ok(Some(Self { volumes, name }));
        }
        if let Err(VolumeError::NameTaken { .. }) = check_new_name(cx, &VolumeName::truncated(word))
        {
            return Ok(None);
        }
        let mut volumes = Vec::from_iter(node.volumes().list().keys().cloned());
        volumes.retain(|it| has_snapshot(node, it, word));
        let name = word.into();
        match volumes.len() {
            0 => Ok(None),
            1 => Ok(Some(Self { volumes, name })),
            _ => Err(format!(
                "several volumes have that snapshot; use VOLUME@{word} or project:PROJECT@{word}"
            )
            .into()),
        }
    }
}

fn check_new_name(cx: &KernelContext, name: &VolumeName) -> Result<(), VolumeError> {
    let volumes = &cx.get::<Storage>().volumes;
    volumes.check_new_name(VolumeOwner::Users, name)
}

fn is_local(cx: &KernelContext, target: &str) -> bool {
    project_of(target).is_none() && !is_distributed(cx, target)
}

fn snapshots(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let columns = columns![name owner volume parent size_bytes referenced_bytes exclusive_bytes];
    let mut table = report.table("snapshots", columns);
    let volumes = &cx.get::<Storage>().volumes;
    for owner in VolumeOwner::ALL {
        volumes.visit_snapshots(owner, &mut |snapshot| {
            table.row(cells! {
                snapshot.name.as_str(), owner.name(), snapshot.volume.map_or("deleted", |name| name.as_str()),
                snapshot.parent.map_or("", |name| name.as_str()), snapshot.size_bytes,
                snapshot.referenced_bytes, snapshot.exclusive_bytes
            });
        });
    }
    let Ok(node) = object_node(cx) else {
        return Ok(());
    };
    for (volume, record) in node.volumes().list().iter() {
        for snapshot in &record.snapshots {
            table.row(cells! {
                snapshot.name.as_str(), VolumeOwner::Users.name(), volume.as_str(), "", snapshot.bytes,
                None::<u64>, None::<u64>
            });
        }
    }
    Ok(())
}

fn snapshot(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let target = call.text(VOLUME).unwrap_or_default();
    // The names of scheduled snapshots begin with `auto:`, and those of backups with `backup:`. `name_argument` refuses
    // colons, so the user's name cannot collide with them.
    let name = name_argument(call, NAME)?;

    if is_local(cx, target) {
        let command = VolumeCommand::Change(VolumeChange::Snapshot {
            volume: name_argument(call, VOLUME)?,
            name,
            user: cx.charged_user(call.subject),
        });
        let volumes = [String::from(target)];
        return Ok(CommandOutcome::wait(TIMEOUT, async move |mut cx| {
            let left_out = sync_volumes(&mut cx, &volumes).await;
            pool::run_command(&mut cx, VolumeOwner::Users, command).await?;
            print_left_out(&mut cx, &left_out);
            Ok(())
        }));
    }

    check_new_name(cx, &name)?;
    let resolver = TargetResolver::default();
    let TargetVolumes {
        volumes, dangling, ..
    } = resolver.resolve(cx, target)?;
    let project = project_of(target).map(String::from);
    let version = resolver.version(cx, target);
    let label = version.as_ref().map(ProjectVersion::id);
    let answer = format!("created snapshot {name} of {}", volumes.join(", "));
    let has_quota = cx.has_quota(call.subject);
    let node = object_node(cx)?.clone();

    Ok(CommandOutcome::wait(TIMEOUT, async move |mut cx| {
        let left_out = sync_volumes(&mut cx, &volumes).await;
        let request = SnapshotRequest {
            volumes,
            name: name.to_string(),
            label,
            has_quota,
            replaceable: Vec::new(),
        };
        let taken = node.spawn(async move |node| node.volumes().take_snapshot(request).await);
        taken.await??;
        cx.print_line(format_args!("{answer}"));
        print_left_out(&mut cx, &left_out);
        print_dangling(&mut cx, &dangling);

        let Some(project) = project else {
            return Ok(());
        };
        let Some(version) = version else {
            cx.print_line(format_args!("{NO_SERVICES}"));
            return Ok(());
        };
        let kept = Box::pin(keep_version(&mut cx, &project, &version)).await;
        kept.map_err(|why| format!("the snapshot has only the data: {}", why.text).into())
    }))
}

fn print_left_out(cx: &mut TaskContext, notes: &[String]) {
    for note in notes {
        cx.print_line(format_args!("left out: {note}"));
    }
}

fn print_dangling(cx: &mut TaskContext, volumes: &[String]) {
    for volume in volumes {
        cx.print_line(format_args!("left out: {volume}, which no container uses"));
    }
}

/// Fails if a virtual machine of this node uses one of the volumes, or if a running service mounts one on any node.
fn check_unused(cx: &KernelContext, volumes: &[String]) -> Result<(), Failure> {
    for volume in volumes {
        cx.get::<Guests>().check_volume_unused(volume)?;
    }
    check_stopped(cx, volumes)
}

fn check_stopped(cx: &KernelContext, volumes: &[String]) -> Result<(), Failure> {
    for service in running_services(cx.config.current()) {
        let mounts = service.spec.mounts.volumes.iter();
        let mut used = mounts.flat_map(|mount| storage_names(&mount.volume));
        if let Some(volume) = used.find(|it| volumes.contains(it)) {
            let name = &service.name;
            return Err(
                format!("service {name} uses {volume}; run schedule scale {name} 0 first").into(),
            );
        }
    }
    Ok(())
}

fn restore(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let target = call.text(VOLUME).unwrap_or_default();
    if is_local(cx, target) {
        return submit_change(VolumeChange::Restore {
            volume: name_argument(call, VOLUME)?,
            snapshot: name_argument(call, SNAPSHOT)?,
        });
    }
    // Another node may just have started a service that uses the volumes.
    after_catch_up(call, restore_distributed)
}

fn restore_distributed(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let target = call.text(VOLUME).unwrap_or_default();
    let word = call.text(SNAPSHOT).unwrap_or_default();
    let name = String::from(word.trim_prefix(&format!("{target}@")));
    let SnapshotCoverage {
        volumes,
        mut gaps,
        dangling,
    } = TargetResolver::default().coverage(cx, target, &name)?;

    let project = project_of(target).and_then(ProjectName::parse);
    let mut version = None;
    if let Some(project) = &project
        && let Some(id) = version_id(object_node(cx)?, &volumes, &name)
    {
        version = KeptVersions::get(cx.config.current(), project.as_str(), id);
        if version.is_none() {
            gaps.push("the snapshot lacks the project's services and images".into());
        }
    }
    if let Some(gap) = gaps.first()
        && !call.has(FORCE)
    {
        return Err(
            format!("{gap}; add --force to roll back only the project's other volumes").into(),
        );
    }
    check_stopped(cx, &volumes)?;

    let change = ConfigChange::by_caller(call, cx);
    Ok(CommandOutcome::wait(TIMEOUT, async move |mut cx| {
        release_volumes(&mut cx, &volumes).await?;
        // A container on another node may still be stopping, and writing to a volume. Attaching the volume makes this
        // node its only writer, which cuts that container off. Attach only the volumes of a project. A volume that the
        // user names directly may be the disk of a virtual machine on another node. This node cannot check for that,
        // and attaching would cut off the running machine.
        if let Some(project) = &project {
            cx.with(|kernel, _| check_unused(kernel, &volumes))?;
            for volume in &volumes {
                change_distributed(&mut cx, volume, DistributedAction::Attach).await?;
            }
            // The services go back before the data, so that the data is untouched if they are refused.
            match &version {
                Some(version) => Box::pin(version.restore(&mut cx, &change, project)).await?,
                None => cx.print_line(format_args!("{NO_SERVICES}")),
            }
        }
        // Check again, because a service may have been started in the meantime.
        cx.with(|kernel, _| check_unused(kernel, &volumes))?;
        if let Some((first, others)) = volumes.split_first() {
            let action = DistributedAction::Restore {
                others: others.to_vec(),
                snapshot: name.clone(),
            };
            change_distributed(&mut cx, first, action).await?;
        }
        for volume in &volumes {
            cx.print_line(format_args!("rolled {volume} back to {name}"));
        }
        print_left_out(&mut cx, &gaps);
        print_dangling(&mut cx, &dangling);
        Ok(())
    }))
}

fn clone(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let name = name_argument(call, NAME)?;
    let user = cx.charged_user(call.subject);
    let Some(group) = SnapshotGroup::find(cx, call.text(SNAPSHOT).unwrap_or_default())? else {
        return submit_change(VolumeChange::Clone {
            snapshot: name_argument(call, SNAPSHOT)?,
            name,
            user,
        });
    };
    let [volume] = &group.volumes[..] else {
        let snapshot = &group.name;
        return Err(format!("a clone is made from one volume; use VOLUME@{snapshot}").into());
    };
    let action = DistributedAction::Clone {
        volume: volume.clone(),
        snapshot: group.name,
        user,
    };
    pool::change_distributed(cx, name, action)
}

fn delete(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    if let Some(group) = SnapshotGroup::find(cx, call.text(NAME).unwrap_or_default())? {
        return delete_snapshots(call, cx, group);
    }
    let name = name_argument(call, NAME)?;
    if !is_distributed(cx, &name) {
        return submit_change(VolumeChange::Delete { name });
    }
    if !call.has(FORCE) {
        check_no_snapshots(cx, &name)?;
    }
    pool::change_distributed(cx, name, DistributedAction::Delete)
}

fn delete_snapshots(call: &Call, cx: &KernelContext, group: SnapshotGroup) -> CommandResult {
    let SnapshotGroup { volumes, name } = group;
    let capabilities = cx.handlers.grants().standing_capabilities(call.subject);
    if name.starts_with(BACKUP_PREFIX) && !capabilities.contains(Capability::Administer) {
        return Err("only an admin may delete the snapshot of a backup".into());
    }
    Ok(CommandOutcome::wait(TIMEOUT, async move |mut cx| {
        for volume in &volumes {
            let snapshot = name.clone();
            let action = DistributedAction::DeleteSnapshot { snapshot };
            change_distributed(&mut cx, volume, action).await?;
            cx.print_line(format_args!("deleted {volume}@{name}"));
        }
        Ok(())
    }))
}
