//! Deletes the root disks and initial files that containers have left behind.
//!
//! A Docker container keeps its root disk while it is stopped. Its *initial files* are those that `docker cp` has put
//! there before the first start; the configuration has a copy of them. Both are left over when the container is
//! removed, and the root disk also when the container moves to another node.
//!
//! Invariant: nothing is deleted before this node has caught up with the cluster. After a boot, the node may not know
//! of the newest containers yet.

use super::Lookup;
use crate::subsystem::{ConfigChange, Failure, KernelContext, TaskContext};
use crate::workloads::containers::linux::roots_filling_pool;
use crate::workloads::containers::service::ServiceResource;
use crate::workloads::containers::volumes::initial_files::InitialFiles;
use crate::workloads::schedule::changes::commit;
use crate::workloads::schedule::inventory::Inventory;
use crate::workloads::schedule::{Scheduler, node};
use crate::workloads::vm::sandbox::{RootDisk, change_pool};
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::oneshot::Receiver;
use rayos_base::time::{Duration, Instant};
use rayos_config::{Configuration, Resource};
use rayos_planner::state::Binding;
use rayos_volumes::{VolumeChange, VolumeName};

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
const TIMEOUT: Duration = Duration::from_secs(600);
/// How long the initial files of a removed container are kept. The configuration's history does not record these files,
/// because they are stored as secrets. So `config rollback` can bring a container back with its files only during this
/// time.
const FILES_GRACE: Duration = Duration::from_secs(3600);
/// Beyond this total size, the initial files of removed containers are deleted without waiting for `FILES_GRACE`,
/// because they count towards the quotas of their owners.
const STALE_BYTES_MAX: usize = 64 << 10;

#[derive(Default)]
pub(super) struct LeftoverCollector {
    check_at: Option<Instant>,
    task: Option<Receiver<Result<(), Failure>>>,
    /// The total size of the initial files whose containers have been removed.
    stale_bytes: usize,
    files_expire_at: Option<Instant>,
    /// The name of a container whose root disk fills the storage pool. It only causes a warning, because only the
    /// container's user can tell whether the files may be deleted.
    pub oversized: Option<String>,
}

impl LeftoverCollector {
    pub(super) fn step(&mut self, cx: &mut KernelContext) {
        // Ignore the task's result: the next check finds again whatever it has failed to delete.
        self.task.take_if(|it| it.is_ready());
        if self.task.is_some() || self.check_at.is_some_and(|at| cx.now() < at) {
            return;
        }
        self.check_at = Some(cx.now() + CHECK_INTERVAL);
        let inventory = &cx.get::<Scheduler>().inventory;
        self.oversized = oversized_container(inventory, cx);
        let deletes_files = self.have_files_expired(inventory, cx);
        if deletes_files || !stale_roots(inventory, cx).is_empty() {
            self.task =
                Some(cx.start_task(TIMEOUT, async move |cx| collect(cx, deletes_files).await));
        }
    }

    fn have_files_expired(&mut self, inventory: &Inventory, cx: &KernelContext) -> bool {
        let files = cx.config.current().of_kind(InitialFiles::KIND).into_iter();
        let stale = files.filter(|(id, _)| inventory.containers().all(|it| it.id != *id));
        let bytes: usize = stale.map(|(_, json)| json.len()).sum();
        if bytes != self.stale_bytes {
            self.stale_bytes = bytes;
            self.files_expire_at = (bytes > 0).then(|| cx.now() + FILES_GRACE);
        }
        bytes > STALE_BYTES_MAX || self.files_expire_at.is_some_and(|at| cx.now() >= at)
    }
}

fn oversized_container(inventory: &Inventory, cx: &KernelContext) -> Option<String> {
    inventory
        .containers()
        .find(|it| it.runtime.features().has_layers)?;
    roots_filling_pool(cx).into_iter().find_map(|root| {
        let mut views = inventory.containers();
        let view = views.find(|it| RootDisk::retained_name(&it.id, &it.settings.digest) == root)?;
        Some(view.name.to_string())
    })
}

fn stale_roots(inventory: &Inventory, cx: &KernelContext) -> Vec<VolumeName> {
    let mut roots = RootDisk::idle_retained(cx);
    for view in inventory.containers() {
        if !roots.is_empty() && view.node.is_none_or(|it| it == node(cx)) {
            let name = RootDisk::retained_name(&view.id, &view.settings.digest);
            roots.retain(|it| *it != name);
        }
    }
    roots
}

fn retained_ids(config: &Configuration) -> Vec<String> {
    let services = ServiceResource::all(config, Binding::Cluster);
    services
        .filter_map(|(_, it)| Some(it.kind.into_record()?.id))
        .collect()
}

async fn collect(mut cx: TaskContext, deletes_files: bool) -> Result<(), Failure> {
    let change = ConfigChange::by_kernel("a container was removed");
    let mut ids = Vec::new();
    commit(&mut cx, &change, Binding::Cluster, &mut |config, _| {
        ids = retained_ids(config);
        if deletes_files {
            config.retain(|key| key.kind != InitialFiles::KIND.name || ids.contains(&key.name));
        }
        Ok(String::new())
    })
    .await?;
    let next_root = |kernel: &KernelContext| {
        let Scheduler {
            inventory, state, ..
        } = kernel.get();
        // A container that has just migrated here has its root disk before `inventory` shows the move.
        let mut replicas = state.plan.replicas_on(node(kernel));
        if inventory.is_stale || replicas.any(|it| it.migration.is_some()) {
            return None;
        }

        // Delete no root disk unless `inventory` lists every Docker container. The inventory omits a container whose
        // configuration this kernel cannot parse, so that container's root disk would seem unused.
        let is_complete = ids
            .iter()
            .all(|id| inventory.containers().any(|it| it.id == *id));
        stale_roots(inventory, kernel).pop().filter(|_| is_complete)
    };
    while let Some(name) = cx.with(|kernel, _| next_root(kernel)) {
        change_pool(&mut cx, VolumeChange::Delete { name }).await?;
    }
    Ok(())
}
