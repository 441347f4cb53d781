//! Freezes the containers that must not run twice while the node has no lease.
//!
//! When the lease ends, the reconciler (`crates/reconciler`) chooses an action for each container:
//!
//! | container | without the lease | decided by |
//! |---|---|---|
//! | bound to this node | runs on | its binding, which needs no lease |
//! | exclusive replica | fenced | `NodeLeases::action_for` in the planner |
//! | other replica | runs on | the same |
//! | of a Docker client, with a restart policy, in a cluster of several nodes | fenced | `RetainedReplica::action` |
//! | other of a Docker client | runs on | the same |
//! | any of the cluster's that is retiring | killed | the reconciler's `retire_with` |
//!
//! A replica is exclusive if it has `--exclusive`, an ext4 or distributed volume, a pod or an address on the LAN, or if it
//! is a job. A fence freezes the container, its `exec` commands, and the other containers in its sandbox.
//! If a Linux container is migrating away, the fence cancels the migration. No scheduled replica starts without the lease.
//!
//! With a new lease, the reconciler lifts the fence if the plan still has the container on this node. Otherwise it kills
//! the container, which ends its whole sandbox.
//!
//! A freeze is not reported to the cluster: a report arrives only when the freeze is about to end, and would take the
//! container out of service just then.
//!
//! Invariant: a frozen container neither starts nor runs, and none of its deadlines passes.

use super::ContainerTable;
use super::container::Container;
use crate::cluster::timeline::{self, EventKind};
use crate::subsystem::KernelContext;
use alloc::format;
use alloc::vec::Vec;
use rayos_base::time::Instant;
use rayos_diststore::catalog::CatalogTable;
use rayos_diststore::volume::VolumeAttachment;
use rayos_reconciler::{Exit, State};

/// The ends of the sentences with which the timeline records a pause and a kill.
const PAUSE_REASON: &str = "because the node has lost its lease";
pub(super) const KILL_REASON: &str = "because the node had lost its lease, and could not resume it";
const VOLUME_CHANGED: &str =
    "a volume was attached elsewhere or restored while the container was paused";

impl ContainerTable {
    /// Freezes and thaws containers and their sandboxes as the fences require. After a fence has changed or a container
    /// was killed, this must be called before anything runs again.
    pub(crate) fn apply_fences(&mut self, cx: &mut KernelContext) {
        for container in &mut self.all {
            let is_fenced = container.is_fenced();
            if let Some(process) = &mut container.process {
                process.set_fenced(is_fenced, cx);
            }
        }
        self.sandboxes.apply_fences(cx);

        self.has_frozen = false;
        for index in 0..self.all.len() {
            let container = &self.all[index];
            let parent = container.settings.parent.as_ref();
            let owner = parent.and_then(|it| self.get(it)).unwrap_or(container);
            if owner.is_fenced() || owner.process.as_ref().is_some_and(|it| it.shares_fence()) {
                self.has_frozen = true;
                self.all[index].freeze(cx);
            } else {
                self.all[index].thaw(cx);
            }
        }
    }
}

impl Container {
    pub const fn is_fenced(&self) -> bool {
        self.fence.is_some()
    }

    /// Fences the container. `catalog` is that of the distributed volumes, at the plan's position in the log.
    pub(crate) fn fence(&mut self, catalog: Option<&CatalogTable>) {
        self.fence = Some(self.attachments(catalog));
    }

    /// Lifts the fence. If the attachments of the volumes have changed, the program's caches no longer match the
    /// volumes, so the program is killed and restarts. A container that is starting or has ended may have its volumes
    /// mounted too.
    pub(crate) fn lift_fence(&mut self, now: Instant, catalog: Option<&CatalogTable>) {
        // The reconciler asks again in its next round.
        if self.runtime_status().is_on_core {
            return;
        }

        let current = self.attachments(catalog);
        let before = self.fence.take().unwrap_or_default();
        if before.iter().all(|it| current.contains(it)) {
            return;
        }

        if let Some(process) = &mut self.process {
            process.abandon_volumes(VOLUME_CHANGED);
        }
        if self.is_serving() || self.state() == State::Starting {
            self.end(now, Exit::failed(VOLUME_CHANGED));
        }
    }

    /// Returns the current attachments of the container's distributed volumes.
    fn attachments(&self, catalog: Option<&CatalogTable>) -> Vec<VolumeAttachment> {
        let names = self.program.iter().flat_map(|it| it.block_volumes(self));
        names
            .filter_map(|it| VolumeAttachment::read(catalog?, &it))
            .collect()
    }

    /// The container's state as users see it.
    pub(super) fn shown_state(&self) -> State {
        match self.state() {
            State::Running if self.lifecycle.is_frozen() => State::Paused,
            state => state,
        }
    }

    fn freeze(&mut self, cx: &KernelContext) {
        if self.lifecycle.freeze(cx.now(), self.is_fenced()) {
            self.wake();
            self.probes.cancel();
            self.record_freeze(cx, EventKind::Paused, PAUSE_REASON);
        }
    }

    fn thaw(&mut self, cx: &KernelContext) {
        let Some(span) = self.lifecycle.thaw(cx.now()) else {
            return;
        };
        self.wake();
        self.probes.postpone(span);
        if let Some(process) = &mut self.process {
            process.postpone(span);
        }
        self.record_freeze(cx, EventKind::Resumed, &format!("after {span}"));
    }

    fn record_freeze(&self, cx: &KernelContext, kind: EventKind, detail: &str) {
        if self.is_serving() && self.settings.parent.is_none() {
            let name = &self.settings.name;
            let node = cx.config.current().node();
            let text = format!("{} {name} on node {node} {detail}", kind.name());
            timeline::record(cx, self.timeline_event(kind, text));
        }
    }
}
