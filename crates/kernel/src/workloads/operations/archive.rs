//! Serves `docker cp`, `export` and `diff` on the node of the container.

use super::Lookup;
use crate::cluster::kv::TableUpdate;
use crate::subsystem::{Failure, KernelContext, TaskContext};
use crate::workloads::containers::ContainerSettings;
use crate::workloads::containers::linux::copy::FileCopy;
use crate::workloads::containers::service::ServiceDefinition;
use crate::workloads::remote::{ContainerFrame, ContainerStream, unexpected_frame};
use crate::workloads::schedule::changes::store;
use crate::workloads::schedule::{Scheduler, inventory, node};
use alloc::boxed::Box;
use alloc::format;
use alloc::vec::Vec;
use core::future::poll_fn;
use rayos_base::time::Duration;
use rayos_docker::archive::PROJECT_MOUNT;
use rayos_init_protocol::archive::{AbsentMount, ArchiveEvent, ArchiveOperation};
use rayos_planner::state::DESIRED_STATE;
use rayos_service_spec::project::{directory_volume, is_directory_volume};

/// How long a copy may go without progress before it fails. A copy occupies a sandbox and the container's volumes, so
/// neither the client nor that sandbox may stall it for ever.
const STALL_TIMEOUT: Duration = Duration::from_secs(600);

pub(super) async fn serve(
    cx: &mut TaskContext,
    client: &ContainerStream,
    id: &str,
    operation: ArchiveOperation,
) -> Result<(), Failure> {
    let view = inventory::find(cx, id, &|_| true).await;
    let view = view.ok_or("the container has been removed")?;
    let mut settings = Box::new(ContainerSettings::clone(&view.settings));
    select_volumes(&mut settings, &operation);

    settings.has_distributed_volumes = cx.with(|kernel, _| {
        let config = kernel.config.current();
        let service = ServiceDefinition::get(config, view.binding(), &view.service);
        matches!(service, Ok(Some(it)) if it.needs.can_change_node())
    });
    if settings.has_distributed_volumes && !settings.spec.mounts.volumes.is_empty() {
        // Catch up with the replicated store. With an outdated view of where replicas run, this node would take a
        // volume from a running service.
        store(cx, TableUpdate::new(DESIRED_STATE)).await?;
    }

    let absent_mounts = cx.with(|kernel, _| take_absent_mounts(kernel, &mut settings));
    let mut observer = cx.clone();
    let mut starting = Box::pin(FileCopy::start(
        cx,
        &view.replica,
        &settings,
        operation,
        absent_mounts,
    ));
    // Starting first boots Linux, and only then attaches the volumes to this node. Meanwhile, keep checking that no
    // other node has begun to use them.
    let started = poll_fn(|context| {
        for mount in &settings.spec.mounts.volumes {
            observer.with(|kernel, _| check_volume_is_free(kernel, &mount.volume))?;
        }
        starting.as_mut().poll(context)
    });
    let copy = started.await?;
    drop(starting);

    let mut moved_at = cx.with(|kernel, _| kernel.now());
    let relayed = cx.poll_each_tick(|kernel| {
        match relay(kernel, &copy, client) {
            Err(failure) => return Some(Err(failure)),
            Ok(RelayProgress::Finished) => return Some(Ok(())),
            Ok(RelayProgress::Moved) => {
                moved_at = kernel.now();
                kernel.wake_all();
            }
            Ok(RelayProgress::Blocked) => {}
        }
        let has_stalled = kernel.now() >= moved_at + STALL_TIMEOUT;
        has_stalled.then(|| Err("the copy has stalled".into()))
    });
    relayed.await
}

fn select_volumes(settings: &mut ContainerSettings, operation: &ArchiveOperation) {
    let project = settings.spec.project.as_ref();
    let volumes = &mut settings.spec.mounts.volumes;
    let path = match operation {
        ArchiveOperation::Export | ArchiveOperation::Changes => return volumes.clear(),
        ArchiveOperation::Stat(path) | ArchiveOperation::Get(path) => path,
        ArchiveOperation::Put(spec) => &spec.directory,
    };
    let rest = path.strip_prefix(PROJECT_MOUNT);
    if rest.is_some_and(|it| it.is_empty() || it.starts_with('/')) {
        // Mount the project's whole directory. This gives no new access, because a user of the project could bind-mount
        // all of it anyway.
        let own = project.and_then(|it| directory_volume(it).ok());
        volumes.retain(|it| match &own {
            Some(own) => it.volume == *own,
            None => is_directory_volume(&it.volume),
        });
        volumes.truncate(1);
        if let Some(mount) = volumes.first_mut() {
            mount.subpath.clear();
            mount.path = PROJECT_MOUNT.into();
        }
    }
}

/// Returns the mount points that the copy cannot reach: file systems in the container's memory, and volumes that other
/// nodes use. Removes those volumes from `settings`, so that the container's other files can still be copied.
fn take_absent_mounts(cx: &KernelContext, settings: &mut ContainerSettings) -> Vec<AbsentMount> {
    let mounts = &mut settings.spec.mounts;
    let mut in_memory = Vec::from(["/dev", "/proc", "/sys"]);
    in_memory.extend(mounts.tmpfs.iter().map(|it| it.path.as_str()));
    if !mounts.secrets.is_empty() {
        in_memory.push("/run/secrets");
    }
    let mut absent = Vec::from_iter(in_memory.into_iter().map(|target| AbsentMount {
        target: target.into(),
        error: format!("{target} is only in the container's memory; use docker exec with tar"),
        is_volume: false,
    }));

    // `PROJECT_MOUNT` is the path at which `docker cp` reaches the project's directory. If that directory is not
    // mounted, a copy to the path must fail with an error. If the path merely did not exist, the client would send its
    // archive to `/` instead. A real mount at the path overrides this entry.
    absent.push(AbsentMount {
        target: PROJECT_MOUNT.into(),
        error: format!("cannot reach {PROJECT_MOUNT}; use a running container with a bind mount"),
        is_volume: false,
    });

    for mount in core::mem::take(&mut mounts.volumes) {
        match check_volume_is_free(cx, &mount.volume) {
            Ok(()) => mounts.volumes.push(mount),
            Err(why) => absent.push(AbsentMount {
                target: mount.path,
                error: why.text,
                is_volume: true,
            }),
        }
    }
    absent
}

fn check_volume_is_free(cx: &KernelContext, volume: &str) -> Result<(), Failure> {
    let state = &cx.get::<Scheduler>().state;
    for replica in &state.plan.replicas {
        if replica.node != node(cx)
            && !state.gone.contains(&replica.node)
            && replica.needs.volumes.iter().any(|it| it == volume)
        {
            let node = replica.node;
            return Err(format!(
                "volume {volume} is in use on node {node}; copy through a container that runs"
            )
            .into());
        }
    }
    Ok(())
}

enum RelayProgress {
    Blocked,
    Moved,
    Finished,
}

fn relay(
    cx: &mut KernelContext,
    copy: &FileCopy,
    client: &ContainerStream,
) -> Result<RelayProgress, Failure> {
    if client.is_closed() {
        return Ok(RelayProgress::Finished);
    }
    copy.check(cx)?;

    let mut progress = RelayProgress::Blocked;
    while copy.stream.has_room()
        && let Some(frame) = client.try_receive()?
    {
        match frame {
            ContainerFrame::Data(bytes) => copy.stream.write_all(&bytes),
            ContainerFrame::End => _ = copy.stream.finish(),
            _ => return Err(unexpected_frame()),
        }
        progress = RelayProgress::Moved;
    }

    while client.has_room()
        && let Some(event) = copy.next_event(cx)?
    {
        let is_last = matches!(
            event,
            ArchiveEvent::Done | ArchiveEvent::RootChanged | ArchiveEvent::NotFound
        );
        client.push(&ContainerFrame::Archive(event));
        if is_last {
            return Ok(RelayProgress::Finished);
        }
        progress = RelayProgress::Moved;
    }
    Ok(progress)
}
