//! Ties the snapshots of a project to the versions of its services.
//!
//! A `ProjectVersion` is stored in the configuration, and each snapshot of the project has the version's ID as its
//! label.
//!
//! The data matters most, so a snapshot is taken first, and stays even if its version cannot be stored. A snapshot can
//! be deleted in many ways, also with its volume. So the leader looks for versions to which no label refers, and
//! removes them. The nodes then delete the images as they delete any other unused image.

use super::Lookup;
use super::target::object_node;
use crate::cluster::kv::Database;
use crate::subsystem::{CONFIGURE_TIMEOUT, ConfigChange, Failure, KernelContext, TaskContext};
use crate::workloads::containers::{KeptVersions, ProjectVersion};
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::oneshot::Receiver;
use rayos_base::sorted::SortedSet;
use rayos_base::time::{Duration, Instant};
use rayos_config::Configuration;
use rayos_diststore::node::ObjectNode;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Stores the version of a snapshot that has just been taken, unless an earlier snapshot has the same version.
pub(super) async fn keep_version(
    cx: &mut TaskContext,
    project: &str,
    version: &ProjectVersion,
) -> Result<(), Failure> {
    ConfigChange::catch_up(cx).await?;
    let ids = cx.with(|kernel, _| KeptVersions::ids(kernel.config.current(), project));
    if ids.contains(&version.id()) {
        return Ok(());
    }

    let change = ConfigChange::by_kernel("a project has a new snapshot");
    let mut edit = |draft: &mut Configuration, _: &KernelContext| -> Result<String, Failure> {
        KeptVersions::add(draft, project, version)?;
        Ok(String::new())
    };
    Ok(change.commit(cx, &mut edit).await?)
}

/// Returns the ID of the version that the snapshot `name` of these volumes was taken with.
pub(super) fn version_id(node: &ObjectNode, volumes: &[String], name: &str) -> Option<u64> {
    volumes.iter().find_map(|volume| {
        let record = node.volumes().get(volume).ok()?;
        record.snapshot(name).ok()?.label
    })
}

/// Returns the IDs of the versions that snapshots refer to, or `None` if this node does not know all snapshots.
fn used_ids(cx: &KernelContext) -> Option<SortedSet<u64>> {
    let client = object_node(cx).ok()?.volumes();
    if !client.knows_all_records() {
        return None;
    }

    let mut ids = Vec::new();
    for record in client.list().values() {
        ids.extend(record.snapshots.iter().filter_map(|it| it.label));
    }
    Some(ids.into_iter().collect())
}

/// Removes the unused versions of one project.
async fn release_versions(cx: &mut TaskContext, project: &str) -> Result<(), Failure> {
    // This node's list of snapshots may be behind its configuration, and so lack the snapshot of a new version. Hence
    // the list is refreshed, and the versions are removed only if the project has got no new one in the meantime.
    let known_ids = cx.with(|kernel, _| KeptVersions::ids(kernel.config.current(), project));
    let node = cx.with(|kernel, _| object_node(kernel).cloned())?;
    node.spawn(async |node| node.catalog.refresh().await)
        .await??;

    let change = ConfigChange::by_kernel("a project's snapshot was deleted");
    let mut edit = |draft: &mut Configuration, kernel: &KernelContext| {
        if KeptVersions::ids(draft, project) == known_ids
            && let Some(used) = used_ids(kernel)
        {
            KeptVersions::release(draft, project, &used);
        }
        Ok(String::new())
    };
    Ok(change.commit(cx, &mut edit).await?)
}

#[derive(Default)]
pub(super) struct VersionCollector {
    running: Option<Receiver<Result<(), Failure>>>,
    check_at: Instant,
}

impl VersionCollector {
    pub(super) fn step(&mut self, cx: &mut KernelContext) {
        if self.next_deadline(cx).is_none_or(|at| cx.now() < at) {
            return;
        }
        self.check_at = cx.now() + CHECK_INTERVAL;
        // Ignore the task's result: this check finds again whatever the task has failed to remove.
        self.running.take_if(|it| it.is_ready());
        if self.running.is_some() || !cx.get::<Database>().is_leader() {
            return;
        }

        if let Some(used) = used_ids(cx)
            && let Some(project) = KeptVersions::find_unused(cx.config.current(), &used)
        {
            self.running = Some(cx.start_task(CONFIGURE_TIMEOUT, async move |mut cx| {
                release_versions(&mut cx, &project).await
            }));
        }
    }

    pub(super) fn next_deadline(&self, cx: &KernelContext) -> Option<Instant> {
        (!KeptVersions::is_empty(cx.config.current())).then_some(self.check_at)
    }
}
