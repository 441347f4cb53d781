//! Copies files into or out of a Linux container, as `docker cp` does.
//!
//! The files travel as a tar archive, which the RayOS kernel never parses. The init reads or writes the files.
//!
//! A copy operation asks for a place in a sandbox (a `Member`) with the same disks as its container. So the copy runs
//! in the container's sandbox if the container is running. A container that starts during the copy joins the copy's
//! sandbox.

use super::member::{DiskName, Member};
use super::rootfs::root_disk;
use super::{INIT_LIMITS, receive};
use crate::subsystem::{Failure, KernelContext, TaskContext};
use crate::workloads::containers::images::catalog::ImageContents;
use crate::workloads::containers::images::linux_image::LinuxImage;
use crate::workloads::containers::{ContainerSettings, Containers, Lookup};
use crate::workloads::vm::sandbox::RootDisk;
use alloc::boxed::Box;
use alloc::rc::Rc;
use alloc::vec::Vec;
use rayos_base::digest::Digest;
use rayos_init_protocol::HostRequest;
use rayos_init_protocol::archive::{AbsentMount, ArchiveEvent, ArchiveOperation, ArchiveSpec};
use rayos_service_spec::project::is_directory_volume;
use rayos_vmm::devices::vsock::VsockStream;

pub(crate) struct FileCopy {
    /// The stream to the init. For `ArchiveOperation::Put`, the caller writes the archive to it.
    pub stream: VsockStream,
    member: Rc<Member>,
    is_writing: bool,
}

impl FileCopy {
    /// Starts a copy operation. `replica` is the container's name in this node's `ContainerTable`. The container's
    /// distributed (replicated) volumes get attached to this node, even if that takes them away from another node.
    pub(crate) async fn start(
        cx: &mut TaskContext,
        replica: &str,
        settings: &ContainerSettings,
        operation: ArchiveOperation,
        absent_mounts: Vec<AbsentMount>,
    ) -> Result<Self, Failure> {
        let image = read_image(cx, &settings.digest).await?;
        let mut member = cx.with(|cx, _| new_member(cx, replica, settings))?;
        member.is_copy = true;
        if operation == ArchiveOperation::Changes {
            member.claim_image(cx.with(|cx, _| RootDisk::new(cx)));
        }
        let member = Rc::new(member);
        let (root, mut mounts) = Box::pin(member.attach(cx, &image, settings)).await?;

        // Let `docker cp` write to bind mounts even if they are read-only. With Docker, a user would edit a bind
        // mount's source on the host. Here the source is in a volume, and there is no host directory to edit.
        for (mount, source) in mounts.iter_mut().zip(&settings.spec.mounts.volumes) {
            mount.is_read_only &= !is_directory_volume(&source.volume);
        }

        let image_disk = member
            .image
            .as_ref()
            .map(|it| DiskName::Root(it.name().clone()));
        let is_writing = matches!(operation, ArchiveOperation::Put(_));
        let spec = ArchiveSpec {
            root,
            mounts,
            has_read_only_root: settings.spec.mounts.has_read_only_root,
            image_slot: image_disk.map(|it| member.slot_of(&it)).transpose()?,
            operation,
            absent_mounts,
        };

        let stream = member
            .init()?
            .request(&HostRequest::Archive(Box::new(spec)));
        cx.with(|cx, _| cx.request_tick());
        Ok(Self {
            stream,
            member,
            is_writing,
        })
    }

    pub(crate) fn check(&self, cx: &KernelContext) -> Result<(), Failure> {
        let init = self.member.init()?;
        if self.member.is_evicted.get() {
            return Err("its volumes are moving to another machine; try again".into());
        } else if self.is_writing && init.is_filling_pool(cx, self.member.root()?) {
            return Err("the pool is nearly full; see storage status".into());
        }
        Ok(())
    }

    pub(crate) fn next_event(
        &self,
        cx: &mut KernelContext,
    ) -> Result<Option<ArchiveEvent>, Failure> {
        match receive(&self.stream)? {
            Some(ArchiveEvent::Failed(why)) => {
                self.member.on_init_failed(cx, &why);
                Err(why.replace(char::is_control, " ").into())
            }
            event => Ok(event),
        }
    }
}

fn new_member(
    cx: &mut KernelContext,
    replica: &str,
    settings: &ContainerSettings,
) -> Result<Member, Failure> {
    let container = cx.get::<Containers>().table.get(replica);
    let root = match container.and_then(|it| it.member()) {
        Some(running) => RootDisk::named(cx, running.root()?.clone()),
        None if settings.is_retained => root_disk(cx, settings),
        None => return Err("the container is not running".into()),
    };
    Ok(Member::of_container(
        cx,
        settings,
        root,
        settings.spec.security.tenant,
        INIT_LIMITS,
    ))
}

async fn read_image(cx: &mut TaskContext, digest: &Digest) -> Result<LinuxImage, Failure> {
    match ImageContents::wait(cx, digest).await? {
        ImageContents::Linux(image) if image.digest() == *digest => Ok(*image),
        _ => Err("the image has not reached the container's node; try again".into()),
    }
}
