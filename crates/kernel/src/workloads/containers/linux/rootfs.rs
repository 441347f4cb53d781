//! Prepares the disks of a Linux container for a start or for `docker cp`.
//!
//! A retained container keeps its root disk when it exits. Any other container gets a new root disk at each start.

use super::member::{DiskName, Member};
use crate::storage::Storage;
use crate::subsystem::{Failure, KernelContext, TaskContext};
use crate::workloads::containers::images::layers;
use crate::workloads::containers::images::linux_image::{LinuxImage, snapshot_of, unpacked_bytes};
use crate::workloads::containers::images::unpack_queue::UnpackShare;
use crate::workloads::containers::service::ServiceResource;
use crate::workloads::containers::volumes::initial_files::InitialFiles;
use crate::workloads::containers::{ContainerSettings, Containers, Lookup};
use crate::workloads::vm::sandbox::RootDisk;
use alloc::boxed::Box;
use alloc::format;
use alloc::rc::Rc;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::digest::Digest;
use rayos_compose::quote_word;
use rayos_docker::SHORT_ID_DIGITS;
use rayos_docker::archive::PROJECT_MOUNT;
use rayos_init_protocol::MountSpec;
use rayos_init_protocol::archive::{ROOT_DAMAGED, RootSpec};
use rayos_service_spec::mounts::VolumeMount;
use rayos_service_spec::project::is_directory_volume;
use rayos_volumes::VolumeOwner;

/// Returns the Docker container ID of a retained container, or `None` for any other container.
fn retained_id(cx: &KernelContext, settings: &ContainerSettings) -> Option<String> {
    if !settings.is_retained {
        return None;
    }
    let service = cx
        .config
        .current()
        .get::<ServiceResource>(settings.service())?;
    Some(service.kind.into_record()?.id)
}

/// Returns the root disk of a retained container, or `None` for any other container.
pub(super) fn retained_disk(
    cx: &mut KernelContext,
    settings: &ContainerSettings,
) -> Option<RootDisk> {
    let name = RootDisk::retained_name(&retained_id(cx, settings)?, &settings.digest);
    Some(RootDisk::named(cx, name))
}

pub(super) fn root_disk(cx: &mut KernelContext, settings: &ContainerSettings) -> RootDisk {
    retained_disk(cx, settings).unwrap_or_else(|| RootDisk::new(cx))
}

/// Returns the disk space that a container on this node uses in addition to its image. `id` is the container's Docker
/// ID, and `name` is its name in `ContainerTable`.
pub(crate) fn own_bytes(cx: &KernelContext, id: &str, name: &str, image: &Digest) -> u64 {
    let container = cx.get::<Containers>().table.get(name);
    let member = container.and_then(|it| it.member());
    let mounted = member.as_ref().and_then(|it| it.root().ok()).cloned();
    let root = mounted.unwrap_or_else(|| RootDisk::retained_name(id, image));
    let volumes = &cx.get::<Storage>().volumes;
    let image_bytes = unpacked_bytes(cx, image).unwrap_or(u64::MAX);
    let mut bytes = 0;
    volumes.visit_volumes(VolumeOwner::Containers, &mut |it| {
        if *it.name == root {
            // Both figures can be too low, so take the larger one. `new_bytes` counts what was written to the disk, but
            // a reboot resets it. `growth` is how much larger the disk is than the image, so it misses files of the
            // image that were overwritten.
            let growth = it.referenced_bytes.saturating_sub(image_bytes);
            bytes = it.new_bytes.max(growth);
        }
    });
    bytes
}

/// Returns a warning for the container's log if a failover would lose files. The files that `docker cp` puts into a
/// container before its first start are saved in the cluster's configuration, so that another node can restore them.
/// The warning applies if they were too large to be saved.
pub(super) fn warning(cx: &KernelContext, settings: &ContainerSettings) -> Option<&'static [u8]> {
    let archives = InitialFiles::archives(cx.config.current(), &retained_id(cx, settings)?);
    let line: &[u8] = b"rayos: files that were copied before the first start are too large to survive a failover; put them in a volume\n";
    archives.is_incomplete.then_some(line)
}

/// For a bind mount, returns the command that copies its source to the project's directory. `id` is that of a retained
/// container.
fn copy_command(
    settings: &ContainerSettings,
    id: Option<&str>,
    mount: &VolumeMount,
) -> Option<String> {
    if !is_directory_volume(&mount.volume) {
        return None;
    }
    let subpath = &mount.subpath;
    let destination = match id {
        Some(id) => format!("{id:.SHORT_ID_DIGITS$}:{PROJECT_MOUNT}/{subpath}"),
        None => format!("NODE:/projects/{}/{subpath}", settings.project()?),
    };
    let program = if id.is_some() { "docker cp -L" } else { "scp" };
    // The path of a source beside the Compose file is the same on the user's computer.
    let source = if subpath.starts_with('_') {
        "FILE"
    } else {
        subpath
    };
    Some(format!(
        "{program} {} {}",
        quote_word(source),
        quote_word(&destination)
    ))
}

impl Member {
    /// Prepares the container's disks, and waits until they are attached to a sandbox. This unpacks the image and
    /// creates the root disk if necessary. Returns the descriptions of the root disk and of the volumes that the init
    /// needs to mount them.
    pub(super) async fn attach(
        self: &Rc<Self>,
        cx: &mut TaskContext,
        image: &LinuxImage,
        settings: &ContainerSettings,
    ) -> Result<(RootSpec, Vec<MountSpec>), Failure> {
        let user = self.disk_options.user;
        let share = UnpackShare::Start(user, settings.spec.project.clone());
        Box::pin(image.unpack(cx, &settings.image, share)).await?;
        for disk in self.container.iter().map(|it| &it.root).chain(&self.image) {
            let _lock = layers::lock(cx, disk.name()).await;
            disk.prepare(cx, snapshot_of(&settings.digest), user)
                .await?;
        }
        self.join(cx).await?;

        let name = self.root()?;
        let mut root = RootSpec {
            slot: self.slot_of(&DiskName::Root(name.clone()))?,
            is_retained: RootDisk::is_retained(name),
            initial_archives: Vec::new(),
        };
        let id = cx.with(|cx, _| retained_id(cx, settings));
        if let Some(id) = &id {
            root.initial_archives =
                cx.with(|cx, _| InitialFiles::archives(cx.config.current(), id).kept);
        }

        let mut mounts = Vec::new();
        for mount in &settings.spec.mounts.volumes {
            mounts.push(MountSpec {
                slot: self.slot_of(&DiskName::Volume(mount.volume.clone()))?,
                subpath: mount.subpath.clone(),
                target: mount.path.clone(),
                is_read_only: mount.is_read_only,
                is_nocopy: mount.is_nocopy,
                copy_command: copy_command(settings, id.as_deref(), mount),
            });
        }
        Ok((root, mounts))
    }

    pub(super) fn on_init_failed(&self, cx: &mut KernelContext, why: &str) {
        if let Some(container) = &self.container
            && why.starts_with(ROOT_DAMAGED)
        {
            container.root.mark_damaged(cx);
        }
    }
}
