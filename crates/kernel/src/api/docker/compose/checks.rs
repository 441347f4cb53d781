//! Checks that run before `schedule apply` changes any container.
//!
//! They refuse a Compose file if applying it would lose data, or would fail after a service has been stopped.

use super::PreparedService;
use super::client::{Client, Member, failure_of};
use crate::api::docker::mounts::mount_points;
use crate::subsystem::{Failure, TaskContext};
use crate::workloads::containers::images::defaults;
use crate::workloads::containers::volumes::anonymous::unmounted_image_paths;
use crate::workloads::name::DockerName;
use crate::workloads::networking::compose_ports::PortTable;
use crate::workloads::operations::container::OperationError;
use crate::workloads::schedule::inventory::{self, ContainerView};
use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::sorted::SortedSet;
use rayos_docker::ApiError;
use rayos_docker::compose::inherit_volumes;
use rayos_docker::mounts::MountRequests;
use rayos_docker::ports::PortsRequest;

/// Fails if a container would lose an anonymous volume when it is replaced by one with a new image. That happens if the
/// new image declares no `VOLUME` at the same path. A database would then start without its data, and still look
/// healthy.
pub(super) async fn check_volumes(
    cx: &mut TaskContext,
    client: &Client,
    services: &[PreparedService],
) -> Result<(), Failure> {
    let members = client.members(cx).await;
    for service in services.iter().filter(|it| it.has_containers()) {
        let own = members
            .iter()
            .filter(|it| it.service == service.request.name);
        for member in own.filter(|it| it.view.settings.digest != service.digest) {
            cx.yield_now().await;
            let result = Box::pin(check_inheritance(cx, service, member, &members)).await;
            result.map_err(|why| service.failure(&why))?;
        }
    }
    Ok(())
}

async fn check_inheritance(
    cx: &mut TaskContext,
    service: &PreparedService,
    member: &Member,
    members: &[Member],
) -> Result<(), Failure> {
    let old = &member.view;
    let image = defaults::read(cx, service.digest).await?;
    let old_mounts = cx.with(|kernel, _| mount_points(kernel.config.current(), old));
    let mut body = service.create_body(member.number, members);
    inherit_volumes(&mut body, &old_mounts, &unmounted_image_paths(&image, &[]));
    let new = MountRequests::parse(&body).map_err(failure_of)?;

    for (volume, mount) in member.anonymous_volumes(cx) {
        let path = mount.path.as_str();
        let has_tmpfs = body["HostConfig"]["Tmpfs"].get(path).is_some();
        if has_tmpfs || new.mounts.iter().any(|it| it.mount.target == path) {
            continue;
        }

        // If the service has `volumes_from` and another container mounts this volume too, assume that the new container
        // will get the volume from that container.
        let is_source = |other: &ContainerView| {
            let mut mounts = other.settings.spec.mounts.volumes.iter();
            other.id != old.id && mounts.any(|it| it.volume == mount.volume)
        };
        if !new.volumes_from.is_empty()
            && cx.with(|kernel, _| inventory::containers(kernel).any(is_source))
        {
            continue;
        }

        let name = &old.name;
        return Err(format!("{name} has the anonymous volume {volume} at {path}, but the new image declares none there; add {path} to the service's volumes to keep it, or remove the container first").into());
    }
    Ok(())
}

/// Fails if the file needs a container name or a fixed host port that is already in use. The project's own containers
/// do not count, because the command replaces or removes them. Without this check, such a conflict would show only
/// after the old container had been removed.
pub(super) async fn check_conflicts(
    cx: &mut TaskContext,
    client: &Client,
    services: &[PreparedService],
    inactive: &[String],
) -> Result<(), Failure> {
    let mut members = client.members(cx).await;
    members.retain(|it| !inactive.contains(&it.service));
    let own = Vec::from_iter(members.iter().map(|it| it.view.service.as_str()));

    let other_names = cx.with(|kernel, _| {
        let others =
            inventory::containers(kernel).filter(|it| own.iter().all(|name| *name != it.service));
        SortedSet::from_iter(others.map(|it| it.name.clone()))
    });
    let tcp = port_table(cx, false, &own).await;
    let udp = port_table(cx, true, &own).await;

    for service in services.iter().filter(|it| it.has_containers()) {
        cx.yield_now().await;
        let explain = |error: ApiError| service.failure(&failure_of(error));
        for number in service.numbers(&members) {
            let name = DockerName::new(service.request.container_name(number));
            if other_names.contains(&name) {
                return Err(explain(OperationError::NameInUse(name).into()));
            }
        }

        let body = service.create_body(1, &members);
        for binding in PortsRequest::parse(&body, &[]).map_err(explain)?.bindings {
            let table = if binding.port.is_udp { &udp } else { &tcp };
            if let Some(range) = binding.host_ports
                && range.start() == range.end()
                && table.is_used(*range.start())
            {
                let why = format!(
                    "cannot publish {}: port is already allocated",
                    range.start()
                );
                return Err(service.failure(&why.into()));
            }
        }
    }
    Ok(())
}

/// Returns the table of used UDP or TCP host ports. The ports of the services named in `own` count as free.
async fn port_table(cx: &mut TaskContext, is_udp: bool, own: &[&str]) -> PortTable {
    cx.yield_now().await;
    cx.with(|kernel, _| {
        PortTable::new(kernel.config.current(), is_udp, &|settings, _| {
            own.iter().any(|it| *it == settings.name.as_str())
        })
    })
}
