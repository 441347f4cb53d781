//! Refuses a file before its first change, if it would lose data or a service.

use super::PreparedService;
use super::client::{Client, Member, failure_of};
use crate::api::docker::mounts::mount_points;
use crate::subsystem::{Failure, TaskContext};
use crate::workloads::containers::images::defaults;
use crate::workloads::containers::volumes::anonymous::unmounted_image_paths;
use crate::workloads::schedule::inventory::{self, ContainerView};
use alloc::boxed::Box;
use alloc::format;
use rayos_docker::compose::inherit_volumes;
use rayos_docker::mounts::MountRequests;

/// Fails if a new image would start without an anonymous volume of the container that it replaces. A database would
/// otherwise start empty, and look healthy.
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

        // A volume that comes from another container by `volumes_from` will come from there again.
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
