//! The volumes of containers: mounts them, does their I/O, and grows them.
//!
//! A container's volume is a file system on a block volume. For a Linux container, this module only creates and grows
//! the block volume, whose ext4 is mounted in the sandbox. For WebAssembly programs, the kernel mounts a `FileVolume`.
//!
//! A volume is mounted while a container or a command has a `VolumeHandle` for it. The volume's *tree* holds its
//! directories and inodes in memory. WebAssembly programs run in time slices on worker cores, so the tree is *lent* to
//! one program for one slice. Other programs and commands wait until the tree is back. If a write fails, the volume is
//! unmounted and its containers are stopped, so that no program continues with data that is not on the disk.
//! A request that cannot reach the volume's replicas waits while a program has the volume mounted.
//!
//! Limits: `CONTAINER_VOLUMES_MAX`. All volumes together get one fixed fraction of the heap for their page caches, and
//! another for their trees.

pub(crate) mod anonymous;
pub(super) mod backup;
pub(crate) mod catalog;
pub(super) mod commands;
mod copy;
pub(super) mod growth;
pub(crate) mod initial_files;
mod mount;
pub(crate) mod sync;

use super::{Container, ContainerTable, Lookup};
use crate::storage::Storage;
use crate::storage::volume_client::{
    BUFFERS, VolumeClient, VolumeTransfer, VolumeTransferResult, WRITE,
};
use crate::subsystem::{Failure, KernelContext};
use crate::workloads::containers::service::{all_services, running_services};
use crate::workloads::name::Name;
use alloc::format;
use alloc::rc::Rc;
use alloc::string::String;
use alloc::vec::Vec;
use core::cell::{RefCell, RefMut};
use growth::{GrowthRequest, VolumeGrowth};
use mount::VolumeLocation;
pub(crate) use mount::{DiskOptions, storage_names};
pub(super) use mount::{prepare_disk, user_of};
use rayos_base::log::Level;
use rayos_base::metric::Usage;
use rayos_base::oneshot::Receiver;
use rayos_base::sorted::SortedSet;
use rayos_base::subject::UserId;
use rayos_base::time::{Duration, Instant};
use rayos_reconciler::State;
use rayos_service_spec::mounts::VolumeMount;
use rayos_service_spec::runtime::VolumeFormat;
use rayos_volumes::{VolumeCaller, VolumeError, VolumeId, VolumeName, VolumeOperation};
use rayos_wasi::volume::{
    BlockOperation, BlockRequest, CACHE_BYTES_MIN, FileVolume, PAGE_BYTES, VolumeBudget,
};
use rayos_wasi::{FileTree, Mount, WasiContext};

limits! {
    /// The maximum number of volumes that containers use at once. A node with less than 4 GiB has fewer.
    CONTAINER_VOLUMES_MAX = 128;
}

const VOLUMES_MIN: usize = 8;
const CACHE_HEAP_DIVISOR: usize = 16;
const TREE_HEAP_DIVISOR: usize = 8;
/// The memory that a volume's file tree may always take, however large the trees of the other volumes are.
const TREE_BYTES_MIN: usize = 512 << 10;
/// How long a request waits before it tries an unreachable volume again.
const RETRY_DELAY: Duration = Duration::from_millis(50);

type SharedVolume = Rc<RefCell<OpenVolume>>;

#[derive(Default)]
pub(super) struct ContainerVolumes {
    open: Vec<SharedVolume>,
    client: VolumeClient,
    growth: VolumeGrowth,
    heap_bytes: usize,
}

#[derive(Default)]
struct OpenVolume {
    name: Name,
    /// A number that is unique among the open volumes. It is part of every inode ID, and tells which volume the inode
    /// belongs to.
    number: u8,
    /// The task that mounts the volume and copies its initial files, until it has finished.
    mounting: Option<Receiver<Result<(), Failure>>>,
    /// The ID of the block volume, once it has been found and locked.
    id: Option<VolumeId>,
    files: Option<FileVolume>,
    requests: Vec<(BlockRequest, Receiver<VolumeTransferResult>)>,
    /// The requests that could not reach the volume's replicas. They are submitted again at `retry_at`.
    retries: Vec<BlockRequest>,
    retry_at: Instant,
    failure: Option<String>,
    /// Whether the volume's I/O has made progress in its latest `step`, so that the programs that wait for it should be
    /// woken.
    has_progress: bool,
    /// Whether a command is waiting for the file tree, which is lent to a program.
    is_claimed: bool,
    /// Whether the tree must not be lent to a program until the next `step`. This gives a command that waits for the
    /// tree (see `is_claimed`) a chance to use it.
    is_withheld: bool,
    is_frozen: bool,
    /// Counts the running programs that have mounted the volume: the `Mounts` of each hold a clone of this `Rc`.
    programs: Rc<()>,
}

/// Keeps a volume mounted.
struct VolumeHandle {
    volume: SharedVolume,
    /// The tree's version (its change counter) when this handle began to close. All changes up to this version must be
    /// on disk before the handle is dropped.
    last_version: Option<u64>,
}

impl VolumeHandle {
    /// Returns whether the volume is mounted yet.
    fn poll_ready(&self) -> Result<bool, String> {
        let volume = self.volume.borrow();
        match &volume.failure {
            Some(failure) => Err(failure.clone()),
            None => Ok(volume.mounting.is_none()),
        }
    }

    /// Makes the changes to the volume durable. Returns whether the handle can be dropped now.
    fn poll_close(&mut self) -> bool {
        if self.poll_ready() != Ok(true) {
            return true;
        }
        let mut volume = self.volume.borrow_mut();
        let Some(tree) = volume.tree() else {
            return false;
        };
        let version = *self.last_version.get_or_insert(tree.version());
        let is_synced = tree.sync(version).is_ok();
        // If this is the last handle, also wait until the volume has finished all its writes and discarded its freed
        // blocks. The volume can then be unmounted at once, so the user's next command does not find it still in use.
        // The count of 2 stands for this handle and `ContainerVolumes::open`.
        let has_other_users = Rc::strong_count(&self.volume) > 2;
        is_synced && (has_other_users || volume.is_saved())
    }
}

impl super::Containers {
    /// Returns the names of the volumes that, when they are created, are filled with a copy of the directory of the
    /// same name on the node's FAT partition. The volumes of this node's containers and of all services are considered.
    pub fn volume_directories(cx: &KernelContext) -> SortedSet<String> {
        let services = Vec::from_iter(all_services(cx.config.current()));
        let containers = cx.get::<Self>().table.all.iter().map(|it| &it.settings);
        let volumes = containers
            .chain(&services)
            .flat_map(|it| it.spec.mounts.imported_volumes());
        volumes.map(|it| it.as_str().into()).collect()
    }

    /// Returns the volumes that are mounted, or that a container may mount at any moment. If `is_local` is true, only
    /// this node's containers count. Otherwise the running services of the whole cluster count too.
    pub fn volumes_in_use(&self, cx: &KernelContext, is_local: bool) -> Vec<Name> {
        let alive = self.table.all.iter().filter(|it| it.is_alive());
        let services = running_services(cx.config.current()).filter(|_| !is_local);
        let wanted = alive
            .flat_map(|it| it.settings.spec.mounts.volumes.clone())
            .chain(services.flat_map(|it| it.spec.mounts.volumes));
        let mounted = self.volumes.open.iter().map(|it| it.borrow().name.clone());
        mounted.chain(wanted.map(|it| it.volume)).collect()
    }
}

impl ContainerVolumes {
    pub(super) fn new(heap_bytes: usize) -> Self {
        Self {
            open: Vec::new(),
            client: VolumeClient::new(VolumeCaller::Files),
            growth: VolumeGrowth::default(),
            heap_bytes,
        }
    }

    const fn cache_bytes(&self) -> usize {
        self.heap_bytes / CACHE_HEAP_DIVISOR
    }

    fn tree_bytes(&self) -> usize {
        self.open.iter().map(|it| it.borrow().tree_bytes()).sum()
    }

    fn spare_tree_bytes(&self) -> usize {
        (self.heap_bytes / TREE_HEAP_DIVISOR)
            .saturating_sub(self.tree_bytes())
            .max(TREE_BYTES_MIN)
    }

    /// The bytes of heap that are reserved for the caches and trees of volumes. Interpreted WebAssembly programs take
    /// their memory from the same heap, so their budget is reduced by this amount.
    pub(super) fn reserved_bytes(&self) -> usize {
        if self.open.is_empty() {
            return 0;
        }
        self.cache_bytes() + self.tree_bytes()
    }

    fn count_max(&self) -> usize {
        (self.cache_bytes() / CACHE_BYTES_MIN).clamp(VOLUMES_MIN, CONTAINER_VOLUMES_MAX)
    }

    fn open(
        &mut self,
        name: &Name,
        location: VolumeLocation,
        user: Option<UserId>,
        cx: &mut KernelContext,
    ) -> Result<VolumeHandle, String> {
        let volume = match self.open.iter().find(|it| it.borrow().name == *name) {
            Some(volume) => volume.clone(),
            None => {
                let is_free =
                    |number: &u8| self.open.iter().all(|it| it.borrow().number != *number);
                let number = (1..=self.count_max() as u8).find(is_free);
                let volume = Rc::new(RefCell::new(OpenVolume {
                    name: name.clone(),
                    number: number.ok_or("too many volumes are in use; stop a container")?,
                    ..OpenVolume::default()
                }));
                let mounting = mount::start(cx, &volume, location, user);
                volume.borrow_mut().mounting = Some(mounting);
                self.open.push_mut(volume).clone()
            }
        };
        Ok(VolumeHandle {
            volume,
            last_version: None,
        })
    }

    /// Does the volumes' I/O, and unmounts those that are no longer used.
    pub(super) fn step(&mut self, table: &ContainerTable, cx: &mut KernelContext) {
        self.client.step(cx);
        if self.growth.is_due(cx.now()) {
            let wanted =
                growth_requests(&table.all, &table.sandboxes.volumes_without_container(), cx);
            self.growth.step(cx, wanted);
        }

        if !self.open.is_empty() {
            let count = self.open.len();
            let spare_bytes = self.spare_tree_bytes();
            self.open.rotate_left(1);

            for shared in &self.open {
                let mut volume = shared.borrow_mut();
                let pool = &cx.get::<Storage>().volumes;
                let pool_blocks = match volume.id {
                    Some(id) if id.is_distributed() => pool.room_bytes_of(id) / PAGE_BYTES as u64,
                    Some(id) => pool.writable_blocks_of(id),
                    None => 0,
                };
                let budget = VolumeBudget {
                    cache_bytes: self.cache_bytes() / count,
                    // Let this tree grow by only half of the spare memory, so that some is always left for the trees of
                    // other volumes.
                    memory_bytes: usize::midpoint(spare_bytes, volume.tree_bytes()),
                    pool_blocks: pool_blocks / count as u64,
                    volume_blocks: volume
                        .id
                        .and_then(|id| pool.size_in_blocks(id))
                        .unwrap_or(0),
                };

                // Limit the outstanding requests of each volume. All volumes share `BUFFERS` I/O buffers, and a volume
                // whose requests hang must not take them all.
                let requests_max = (BUFFERS / (count + 1)).max(1);
                if let Err(why) = volume.step(budget, requests_max, &mut self.client, cx) {
                    let text = format!("volume {}: {}", volume.name, why.text);
                    cx.write_log(Level::Warn, "containers", format_args!("{text}"));
                    volume.failure = Some(text);
                    volume.mounting = None;
                }
            }
        }

        for volume in self.open.extract_if(.., |it| can_unmount(it)) {
            if let Some(id) = volume.borrow().id {
                cx.get_mut::<Storage>().volumes.unlock(id);
            }
        }
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        if self.client.has_submitted || self.open.iter().any(can_unmount) {
            return Some(Instant::ZERO);
        }
        self.open
            .iter()
            .filter_map(|it| it.borrow().next_deadline())
            .min()
    }

    pub(super) fn is_idle(&self) -> bool {
        self.open.is_empty() && self.client.is_idle() && self.growth.is_idle()
    }

    pub(super) fn visit_warnings(&self, visit: &mut dyn FnMut(&str, core::fmt::Arguments<'_>)) {
        for (name, why) in self.growth.failures() {
            visit(
                "storage volumes",
                format_args!("volume {name} cannot grow: {}", why.text),
            );
        }
    }

    /// Prepares for a shutdown of the node. No tree is lent any more, so the programs that use volumes stop running,
    /// and all changes are written to disk.
    pub(super) fn freeze(&mut self) {
        for mut volume in self.open.iter().map(|it| it.borrow_mut()) {
            volume.is_frozen = true;
            volume.request_commit();
        }
    }

    pub(super) fn are_saved(&self) -> bool {
        self.open.iter().all(|it| it.borrow().is_saved())
    }

    pub(super) fn usage(&self) -> Usage {
        Usage {
            capacity: self.count_max() as u64,
            ..usage!(CONTAINER_VOLUMES_MAX, used: self.open.len())
        }
    }
}

fn growth_requests(
    containers: &[Container],
    without_container: &[(Name, DiskOptions)],
    cx: &KernelContext,
) -> Vec<GrowthRequest> {
    let volumes = &cx.get::<Storage>().volumes;
    let pool_bytes = volumes.view().size_bytes;
    let mut requests = Vec::new();
    for container in containers {
        let settings = &container.settings;
        if container.state() != State::Running {
            continue;
        }

        let limit = settings.spec.resources.disk_bytes;
        let (prefix, local_bytes) = match container.features().volume_format {
            VolumeFormat::Native => (mount::PREFIX, growth::local_wasm_bytes(pool_bytes)),
            VolumeFormat::Ext4 => (
                mount::LINUX_PREFIX,
                growth::local_linux_bytes(pool_bytes, limit),
            ),
        };

        for name in settings.spec.mounts.volume_names() {
            let name = VolumeName::format(format_args!("{prefix}{name}"));
            if let Some(bytes) = growth::wanted_bytes(volumes, &name, limit, local_bytes) {
                let user = user_of(cx, settings);
                requests.push(GrowthRequest { name, bytes, user });
            }
        }
    }

    for (name, options) in without_container {
        let name = VolumeName::format(format_args!("{}{name}", mount::LINUX_PREFIX));
        let local_bytes = growth::local_linux_bytes(pool_bytes, options.bytes);
        if let Some(bytes) = growth::wanted_bytes(volumes, &name, options.bytes, local_bytes) {
            let user = options.user;
            requests.push(GrowthRequest { name, bytes, user });
        }
    }
    requests
}

/// Whether a volume can be unmounted: it has failed or has no handles left, and its I/O has finished. The I/O must
/// finish first, because a write that is still in flight could otherwise land after the volume has been mounted again.
fn can_unmount(shared: &SharedVolume) -> bool {
    let volume = shared.borrow();
    match volume.failure {
        Some(_) => volume.requests.is_empty(),
        None if Rc::strong_count(shared) > 1 => false,
        None => volume.is_saved() || (volume.mounting.is_some() && volume.requests.is_empty()),
    }
}

impl OpenVolume {
    fn tree(&mut self) -> Option<&mut FileTree> {
        self.files.as_mut()?.tree.as_mut()
    }

    fn tree_bytes(&self) -> usize {
        self.files.as_ref().map_or(0, FileVolume::memory_bytes)
    }

    fn request_commit(&mut self) {
        if let Some(tree) = self.tree() {
            let _ = tree.sync(tree.version());
        }
    }

    fn is_saved(&self) -> bool {
        self.files.as_ref().is_none_or(FileVolume::is_saved)
    }

    fn step(
        &mut self,
        budget: VolumeBudget,
        requests_max: usize,
        client: &mut VolumeClient,
        cx: &mut KernelContext,
    ) -> Result<(), Failure> {
        if self.failure.is_some() {
            self.requests.retain(|(_, receiver)| !receiver.is_ready());
            return Ok(());
        }

        if let Some(result) = self.mounting.as_ref().and_then(Receiver::try_recv) {
            self.mounting = None;
            result??;
        }
        if self.is_frozen {
            self.request_commit();
        }

        self.is_withheld = self.is_claimed && self.tree().is_some();
        if self.is_withheld {
            self.is_claimed = false;
        }

        let (Some(files), Some(volume)) = (&mut self.files, self.id) else {
            return Ok(());
        };
        cx.get::<Storage>().volumes.check_lock(volume)?;

        let has_program = Rc::strong_count(&self.programs) > 1;
        let finished = self
            .requests
            .extract_if(.., |(_, receiver)| receiver.is_ready());
        for (request, receiver) in finished {
            let result = match receiver.try_recv() {
                Some(Ok(result)) => result,
                _ => Err(VolumeError::Gone),
            };
            match result {
                Err(VolumeError::Damaged { .. }) if request.operation == BlockOperation::Read => {
                    files.on_unreadable(request.blocks);
                }
                Err(VolumeError::Unreachable(_)) if !self.is_frozen && has_program => {
                    self.retries.push(request);
                    self.retry_at = cx.now() + RETRY_DELAY;
                }
                result => files.on_done(request, result?.bytes()),
            }
        }

        self.has_progress = files.step(cx.now(), budget)?;

        while self.requests.len() < requests_max
            && cx.now() >= self.retry_at
            && client.has_capacity(cx)
            && let Some(request) = self.retries.pop().or_else(|| files.next_request())
        {
            let operation = match request.operation {
                BlockOperation::Read => VolumeOperation::Read,
                BlockOperation::Write => WRITE,
                BlockOperation::SyncedWrite => VolumeOperation::Write { is_synced: true },
                BlockOperation::Discard => VolumeOperation::Discard,
                BlockOperation::Flush => VolumeOperation::Flush,
            };
            let transfer = VolumeTransfer::new(volume, operation, &request.blocks);
            let receiver = client.submit(cx, transfer, |buffer| {
                for (block, page) in buffer.chunks_mut(PAGE_BYTES).zip(&request.pages) {
                    block.copy_from_slice(&**page);
                }
            });
            self.requests.push((request, receiver));
        }
        Ok(())
    }

    fn next_deadline(&self) -> Option<Instant> {
        if self.failure.is_some() {
            None
        } else if self.is_withheld || self.mounting.as_ref().is_some_and(Receiver::is_ready) {
            Some(Instant::ZERO)
        } else if self.requests.is_empty() && !self.retries.is_empty() {
            Some(self.retry_at)
        } else {
            self.files.as_ref()?.next_deadline()
        }
    }
}

/// The volumes of a WebAssembly program, from its start until its last changes are durable.
#[derive(Default)]
pub(super) struct Mounts {
    handles: Vec<VolumeHandle>,
    /// While the program runs, the `OpenVolume::programs` of its volumes.
    uses: Vec<Rc<()>>,
}

impl Mounts {
    pub(super) const fn is_empty(&self) -> bool {
        self.handles.is_empty()
    }

    /// Opens the container's volumes. Returns whether all are mounted.
    pub(super) fn poll_open(
        &mut self,
        volumes: &mut ContainerVolumes,
        container: &Container,
        cx: &mut KernelContext,
    ) -> Result<bool, String> {
        let location = VolumeLocation::of(&container.settings);
        let user = user_of(cx, &container.settings);
        self.check()?;
        let wanted = container.volumes.iter();
        let handles = wanted.map(|it| volumes.open(&it.volume, location, user, cx));
        self.handles = handles.collect::<Result<_, _>>()?;

        let mut are_ready = true;
        for handle in &self.handles {
            let volume = handle.volume.borrow();
            if let Some(id) = volume.id
                && let Err(why) = location.check(id)
            {
                return Err(format!("volume {}: {why}", volume.name));
            }
            are_ready &= handle.poll_ready()?;
        }
        Ok(are_ready)
    }

    /// Drops the volumes that are still being mounted.
    pub(super) fn cancel_pending(&mut self) {
        self.handles.retain(|it| it.poll_ready() != Ok(false));
    }

    /// Returns the mount points for the container's `volumes`, which have been opened.
    pub(super) fn points(&self, volumes: &[VolumeMount]) -> Vec<Mount> {
        let numbers = self.volumes().map(|it| it.number);
        let paths = volumes.iter().map(|it| it.path.clone());
        numbers
            .zip(paths)
            .map(|(number, path)| Mount { number, path })
            .collect()
    }

    pub(super) fn on_started(&mut self) {
        self.uses = self.volumes().map(|it| it.programs.clone()).collect();
    }

    /// Fails if one of the volumes has failed.
    pub(super) fn check(&self) -> Result<(), String> {
        for handle in &self.handles {
            handle.poll_ready()?;
        }
        Ok(())
    }

    /// Whether the I/O of a volume has advanced, so that the program should be woken.
    pub(super) fn have_progress(&self) -> bool {
        self.volumes().any(|it| it.has_progress)
    }

    /// Lends the program the file trees for one slice. Returns `false` if any is unavailable.
    pub(super) fn maybe_lend(&self, wasi: &mut WasiContext) -> bool {
        if self
            .volumes()
            .any(|mut it| it.is_withheld || it.is_frozen || it.tree().is_none())
        {
            return false;
        }
        for mut volume in self.volumes() {
            if let Some(files) = &mut volume.files
                && let Some(tree) = files.tree.take()
            {
                wasi.files.lend_volume(tree);
            }
        }
        true
    }

    pub(super) fn take_back(&self, wasi: &mut WasiContext) {
        for (mut volume, tree) in self.volumes().zip(wasi.files.take_volumes()) {
            if let Some(files) = &mut volume.files {
                files.tree = Some(tree);
            }
        }
    }

    pub(super) fn on_ended(&mut self) {
        self.uses.clear();
    }

    /// Releases the inodes that the program left open when it ended.
    pub(super) fn release(&self, wasi: &WasiContext) {
        for mut volume in self.volumes() {
            let OpenVolume { files, number, .. } = &mut *volume;
            if let Some(files) = files {
                let inodes = wasi.descriptors.open_inodes();
                files
                    .released
                    .extend(inodes.filter(|it| it.tree() == *number));
            }
        }
    }

    /// Makes the changes durable, and drops each volume for which that is done.
    pub(super) fn poll_close(&mut self) {
        self.handles.retain_mut(|it| !it.poll_close());
    }

    /// Marks the volumes as failed, because their file trees are lost or out of date.
    pub(super) fn abandon(&self, why: &str) {
        for mut volume in self.volumes() {
            volume.failure = Some(format!("volume {}: {why}", volume.name));
        }
    }

    fn volumes(&self) -> impl Iterator<Item = RefMut<'_, OpenVolume>> {
        self.handles.iter().map(|it| it.volume.borrow_mut())
    }
}
