//! Deletes the root disks and initial files of containers that have left.
//!
//! Invariant: nothing is deleted before this node has caught up with the cluster, because after a boot its state is old.

use super::changes::commit;
use super::inventory::Inventory;
use super::subsystem::node;
use super::{Lookup, Scheduler};
use crate::subsystem::{ConfigChange, Failure, KernelContext, TaskContext};
use crate::workloads::containers::initial_files::InitialFiles;
use crate::workloads::containers::service::ServiceResource;
use crate::workloads::vm::sandbox::{RootDisk, change_pool};
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::oneshot::Receiver;
use rayos_base::time::{Duration, Instant};
use rayos_config::{Configuration, Resource};
use rayos_volumes::{VolumeChange, VolumeName};
use rayos_workloads::state::Binding;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
const TIMEOUT: Duration = Duration::from_secs(600);

#[derive(Default)]
pub(super) struct LeftoverCollector {
    check_at: Option<Instant>,
    task: Option<Receiver<Result<(), Failure>>>,
}

impl LeftoverCollector {
    pub(super) fn step(&mut self, inventory: &Inventory, cx: &mut KernelContext) {
        // What has failed is found again.
        self.task.take_if(|it| it.is_ready());
        if self.task.is_some() || self.check_at.is_some_and(|at| cx.now() < at) {
            return;
        }
        self.check_at = Some(cx.now() + CHECK_INTERVAL);
        let files = cx.config.current().of_kind(InitialFiles::KIND);
        let has_stale_files = files
            .into_keys()
            .any(|id| inventory.containers().all(|it| it.id != id));
        if has_stale_files || !stale_roots(inventory, cx).is_empty() {
            self.task = Some(cx.start_task(TIMEOUT, collect));
        }
    }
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
        .filter_map(|(_, it)| Some(it.container?.id))
        .collect()
}

async fn collect(mut cx: TaskContext) -> Result<(), Failure> {
    let change = ConfigChange::by_kernel("a container was removed");
    let mut ids = Vec::new();
    commit(&mut cx, &change, Binding::Cluster, &mut |config, _| {
        ids = retained_ids(config);
        config.retain(|key| key.kind != InitialFiles::KIND.name || ids.contains(&key.name));
        Ok(String::new())
    })
    .await?;
    let next_root = |kernel: &KernelContext| {
        let inventory = &kernel.get::<Scheduler>().inventory;
        // It lacks the services that this kernel does not understand.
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
