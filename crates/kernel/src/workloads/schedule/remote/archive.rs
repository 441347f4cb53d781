//! Serves a copy of files on the node of the container.

use super::{ContainerFrame, ContainerStream, unexpected_frame};
use crate::cluster::kv::TableUpdate;
use crate::subsystem::{Failure, KernelContext, TaskContext};
use crate::workloads::containers::ContainerSettings;
use crate::workloads::containers::linux::copy::FileCopy;
use crate::workloads::containers::service::ServiceResource;
use crate::workloads::schedule::changes::store;
use crate::workloads::schedule::subsystem::node;
use crate::workloads::schedule::{Lookup, Scheduler, inventory};
use alloc::boxed::Box;
use alloc::format;
use core::future::poll_fn;
use rayos_base::time::Duration;
use rayos_oci::archive::{ArchiveEvent, ArchiveOperation};
use rayos_workloads::state::DESIRED_STATE;

/// A copy holds a machine and volumes, so neither a client nor a guest may stall it for longer.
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
    if matches!(
        operation,
        ArchiveOperation::Export | ArchiveOperation::Changes
    ) {
        settings.volumes.clear();
    }
    settings.has_distributed_volumes = cx.with(|kernel, _| {
        let config = kernel.config.current();
        let service = ServiceResource::get(config, view.binding(), &view.service);
        let spec = service.and_then(|it| it.spec(config, view.binding(), &view.service).ok());
        spec.is_some_and(|it| it.needs.can_change_node())
    });
    if settings.has_distributed_volumes && !settings.volumes.is_empty() {
        // With an outdated plan, this node would take a volume from a running service.
        store(cx, TableUpdate::new(DESIRED_STATE)).await?;
    }
    let mut observer = cx.clone();
    let mut starting = Box::pin(FileCopy::start(cx, &view.replica, &settings, operation));
    // The volumes are taken over only after Linux has booted.
    let started = poll_fn(|context| {
        observer.with(|kernel, _| check_volumes_are_free(kernel, &settings))?;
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

fn check_volumes_are_free(cx: &KernelContext, settings: &ContainerSettings) -> Result<(), Failure> {
    let state = &cx.get::<Scheduler>().state;
    let is_mounted = |name: &str| settings.volumes.iter().any(|it| it.volume.as_str() == name);
    for replica in &state.plan.replicas {
        if replica.node != node(cx)
            && !state.gone.contains(&replica.node)
            && let Some(volume) = replica.needs.volumes.iter().find(|it| is_mounted(it))
        {
            let node = replica.node;
            return Err(format!(
                "volume {volume} is in use on node {node}; start the container first"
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
        let is_last = matches!(event, ArchiveEvent::Done | ArchiveEvent::NotFound);
        client.push(&ContainerFrame::Archive(event));
        if is_last {
            return Ok(RelayProgress::Finished);
        }
        progress = RelayProgress::Moved;
    }
    Ok(progress)
}
