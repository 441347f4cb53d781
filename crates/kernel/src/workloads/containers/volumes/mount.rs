//! Finds or creates a container's volume, and mounts it.
//!
//! One node at a time uses a distributed volume, and another node can *take it over*. A new volume of a WebAssembly
//! container can be *populated* with a copy of the folder of the same name on the exchange partition.

use super::copy::TreeAccess;
use super::growth::{GrowthRequest, LINUX_BYTES_MIN};
use super::{SharedVolume, growth};
use crate::storage::Storage;
use crate::storage::commands::files::is_storage_ready;
use crate::storage::volume_client::{self, SizedVolume, VolumeTransfer};
use crate::subsystem::{Failure, KernelContext, TaskContext};
use crate::workloads::containers::service::ServiceResource;
use crate::workloads::containers::{ContainerSettings, Containers, Lookup};
use alloc::format;
use alloc::string::String;
use rayos_base::job::JobOptions;
use rayos_base::oneshot::Receiver;
use rayos_base::subject::UserId;
use rayos_base::time::Duration;
use rayos_volumes::limits::VOLUME_NAME_MAX;
use rayos_volumes::{
    DistributedAction, VolumeError, VolumeId, VolumeName, VolumeOperation, VolumeOwner,
};
use rayos_wasi::volume::{FileVolume, VolumeMount};

/// The prefix of the block volume that stores a WebAssembly container's volume: `--volume data` is stored in `fs.data`.
/// Because of the prefix, `--volume` cannot refer to other block volumes, such as the disks of virtual machines.
pub(super) const PREFIX: &str = "fs.";
/// The prefix of the block volume that stores a Linux container's volume, as in `ext4.data`. It differs from `PREFIX`,
/// because Linux and WebAssembly containers use different file systems.
pub(super) const LINUX_PREFIX: &str = "ext4.";
/// The folders of the exchange partition that are never copied into a new volume of the same name. They hold the node's
/// own files, such as TLS keys. Even an administrator's volume gets no copy, because any operator could then read the
/// files in the volume.
const SYSTEM_FOLDERS: [&str; 4] = ["tls", "images", "efi", "backups"];
/// The timeout of a mount or a copy. It is long enough to copy a full exchange partition from a slow USB stick.
pub(super) const TIMEOUT: Duration = Duration::from_secs(6 * 3600);

#[derive(Clone, Copy)]
pub(super) enum VolumeLocation {
    Pool,
    /// A distributed volume, which this node creates or takes over. The value is the size limit from the container's
    /// `--disk` option, in bytes.
    Cluster(Option<u64>),
    /// An existing volume, whether local or distributed. None is created.
    Any,
}

impl VolumeLocation {
    pub(super) fn of(settings: &ContainerSettings) -> Self {
        if settings.has_distributed_volumes {
            Self::Cluster(settings.spec.resources.disk_bytes)
        } else {
            Self::Pool
        }
    }

    pub(super) const fn check(self, id: VolumeId) -> Result<(), &'static str> {
        match (self, id.is_distributed()) {
            (Self::Pool, true) => Err(
                "cannot mount a distributed volume locally; use schedule run without --node, or choose another name",
            ),
            (Self::Cluster(_), false) => {
                Err("this node has a local volume of that name; add --node, or choose another name")
            }
            _ => Ok(()),
        }
    }
}

/// Returns the two names that the block volume of a container's volume can have: `fs.NAME` for a WebAssembly container,
/// and `ext4.NAME` for a Linux container.
pub(crate) fn storage_names(volume: &str) -> [String; 2] {
    [PREFIX, LINUX_PREFIX].map(|prefix| format!("{prefix}{volume}"))
}

/// Returns the user whose quota a container's new volumes and its root disk count against: the owner of its service.
pub(crate) fn user_of(cx: &KernelContext, settings: &ContainerSettings) -> Option<UserId> {
    let config = cx.config.current();
    let key = ServiceResource::key(config, settings.binding(), settings.service());
    config.owning_user(&key)
}

pub(super) fn start(
    cx: &mut KernelContext,
    volume: &SharedVolume,
    location: VolumeLocation,
    user: Option<UserId>,
) -> Receiver<Result<(), Failure>> {
    let name = volume.borrow().name.clone();
    let number = volume.borrow().number;
    let access = TreeAccess::new(volume);

    cx.start_task(TIMEOUT, async move |mut cx| {
        let size = growth::local_wasm_bytes;
        let found = find_or_create(&mut cx, PREFIX, &name, location, user, size).await?;
        cx.with(|kernel, _| kernel.get_mut::<Storage>().volumes.lock(found.id));
        access.volume()?.borrow_mut().id = Some(found.id);

        let files = replay(&mut cx, found, number).await?;
        let is_populated = files.is_populated();
        access.volume()?.borrow_mut().files = Some(files);

        // A command such as `containers volumes show` opens the volume with the location `Any`. If the volume is local
        // and already populated, skip the commit below. The commit is a write, so it would keep the command from
        // reading a volume in a read-only pool.
        if is_populated && matches!(location, VolumeLocation::Any) && !found.id.is_distributed() {
            return Ok(());
        }

        // Commit once before any file changes. The node that used the volume before may have written its last log
        // record to only a minority of the volume's replicas. If the replay above did not see that record, this node
        // may reuse the blocks that the record refers to, and a later mount could then replay the record. The commit
        // prevents that by overwriting the record.
        commit(&mut cx, &access).await?;
        if is_populated {
            return Ok(());
        }

        // If the import is interrupted, the volume is not marked as populated, so the next mount imports again.
        if cx.with(|kernel, _| starts_with_directory(kernel, &name)) {
            access.import(&mut cx, &name).await?;
        }
        if let Some(files) = &mut access.volume()?.borrow_mut().files {
            files.set_populated();
        }
        commit(&mut cx, &access).await
    })
}

/// Whether the new volume `name` is populated from the folder of the same name on the exchange partition. This requires
/// that at least one container or service mounts the volume without the option `noimport`. That option is added
/// automatically if the user who sets up the mount may not read the folder.
fn starts_with_directory(cx: &KernelContext, name: &str) -> bool {
    let is_system = SYSTEM_FOLDERS
        .iter()
        .any(|it| it.eq_ignore_ascii_case(name));
    !is_system && Containers::volume_directories(cx).contains(name)
}

/// Forces a commit record into the log of the volume's file system, and waits until it is on disk. The root directory's
/// timestamp is updated first, so that there is always a change to commit.
async fn commit(cx: &mut TaskContext, access: &TreeAccess) -> Result<(), Failure> {
    access
        .run(cx, "", |tree, now| {
            tree.set_times(tree.root(), Some(now), None, now)
        })
        .await?;
    access.sync(cx).await
}

/// How the volumes of a Linux container are created.
#[derive(Clone, Copy)]
pub(crate) struct DiskOptions {
    pub is_distributed: bool,
    pub bytes: Option<u64>,
    pub user: Option<UserId>,
    /// Whether the volume must already be available on this node. If so, a missing volume is not created, and a
    /// distributed volume is not taken over from another node.
    pub must_be_attached: bool,
}

impl DiskOptions {
    pub(crate) fn of(cx: &KernelContext, settings: &ContainerSettings) -> Self {
        Self {
            is_distributed: settings.has_distributed_volumes,
            bytes: settings.spec.resources.disk_bytes,
            user: user_of(cx, settings),
            must_be_attached: false,
        }
    }
}

/// Finds or creates the volume of a Linux container, and returns its name in the pool.
pub(crate) async fn prepare_disk(
    cx: &mut TaskContext,
    name: &str,
    options: DiskOptions,
) -> Result<String, Failure> {
    if options.bytes.is_some_and(|it| it < LINUX_BYTES_MIN) {
        return Err("--disk must be at least 64M".into());
    }
    let size = |pool| growth::local_linux_bytes(pool, options.bytes);
    let location = if options.must_be_attached {
        VolumeLocation::Any
    } else if options.is_distributed {
        VolumeLocation::Cluster(options.bytes)
    } else {
        VolumeLocation::Pool
    };
    find_or_create(cx, LINUX_PREFIX, name, location, options.user, size).await?;
    Ok(format!("{LINUX_PREFIX}{name}"))
}

/// Finds the block volume for a container's volume, and creates, takes over or grows it as `location` requires.
/// `local_bytes` computes the size of a local volume from the pool's size.
async fn find_or_create(
    cx: &mut TaskContext,
    prefix: &str,
    name: &str,
    location: VolumeLocation,
    user: Option<UserId>,
    local_bytes: impl Fn(u64) -> u64,
) -> Result<SizedVolume, Failure> {
    let name = &*format!("{prefix}{name}");
    if name.len() > VOLUME_NAME_MAX {
        return Err(format!(
            "its name is longer than {} characters",
            VOLUME_NAME_MAX - prefix.len()
        )
        .into());
    }

    let look_up = |kernel: &KernelContext| {
        kernel
            .get::<Storage>()
            .volumes
            .volume_named(VolumeOwner::Users, name)
    };
    cx.wait_until(|kernel| {
        let has_cluster = kernel
            .get::<Storage>()
            .volumes
            .distributed
            .volumes
            .is_some();
        is_storage_ready(kernel) && (has_cluster || !matches!(location, VolumeLocation::Cluster(_)))
    })
    .await;

    let found = cx
        .poll_each_tick(|kernel| match look_up(kernel) {
            Err(VolumeError::Mounting) => None,
            found => Some(found),
        })
        .await;
    if let Ok(id) = found {
        location.check(id)?;
    }

    let pool = cx.with(|kernel, _| kernel.get::<Storage>().volumes.view());
    let local_bytes = local_bytes(pool.size_bytes);
    match (found, location) {
        (Err(VolumeError::NoVolume), VolumeLocation::Pool) => {
            growth::change_local(cx, volume_client::creation(name, local_bytes, user)).await?;
        }
        (found @ (Ok(_) | Err(VolumeError::NoVolume)), VolumeLocation::Cluster(limit)) => {
            let headroom = growth::headroom(0, pool.free_bytes, user.is_some());
            let bytes = growth::size_for(limit.unwrap_or(headroom.max(LINUX_BYTES_MIN)));
            let action = match found {
                Ok(_) => DistributedAction::Attach,
                Err(_) => DistributedAction::Create { bytes, user },
            };
            volume_client::change_distributed(cx, name, action).await?;
            try_grow(cx, name, limit, local_bytes, user).await;
            cx.wait_until(|it| volume_client::find(it, VolumeOwner::Users, name).is_ok())
                .await;
        }
        (Err(error), _) => return Err(error.into()),
        (Ok(_), VolumeLocation::Pool) => try_grow(cx, name, None, local_bytes, user).await,
        (Ok(_), VolumeLocation::Any) => {}
    }

    cx.with(|kernel, _| volume_client::find(kernel, VolumeOwner::Users, name))
}

/// Grows a volume, if it is too small, before it is mounted. The service that uses the volume may be restarting because
/// it ran out of space. A failure to grow is ignored, because the service can still mount the full volume and delete
/// files.
async fn try_grow(
    cx: &mut TaskContext,
    name: &str,
    limit: Option<u64>,
    local_bytes: u64,
    user: Option<UserId>,
) {
    let wanted = cx.with(|kernel, _| {
        growth::wanted_bytes(&kernel.get::<Storage>().volumes, name, limit, local_bytes)
    });
    if let Some(bytes) = wanted {
        let name = VolumeName::truncated(name);
        let _ = GrowthRequest { name, bytes, user }.run(cx).await;
    }
}

async fn replay(
    cx: &mut TaskContext,
    volume: SizedVolume,
    number: u8,
) -> Result<FileVolume, Failure> {
    let memory_bytes = cx.with(|kernel, _| kernel.get::<Containers>().volumes.spare_tree_bytes());
    let mut mount = VolumeMount::new(number, volume.blocks, memory_bytes)?;
    while let Some(blocks) = mount.next_read() {
        let transfer = VolumeTransfer::new(volume.id, VolumeOperation::Read, &blocks);
        let submit = |it: &mut Containers, kernel: &mut KernelContext| {
            let client = &mut it.volumes.client;
            if !client.has_capacity(kernel) {
                return None;
            }
            Some(client.submit(kernel, transfer, |_| {}))
        };
        let read = cx.poll_each_tick(|kernel| kernel.with(submit)).await;
        mount.on_read(read.await??.bytes())?;
    }

    cx.wait_until(|it| it.jobs.has_capacity()).await;
    let options = JobOptions::normal(Duration::from_millis(1));
    let job = cx.with(|kernel, _| kernel.start_job(options, || mount.finish()))?;
    Ok(job.await??)
}
