//! Pauses containers while the node has no lease from the cluster.
//!
//! A node without a *lease* cannot know whether the cluster has started a container's successor on another node. The
//! scheduler therefore *fences* the container, and later either lifts the fence or kills the container. A fence also
//! pauses the container's `exec` commands, and the other containers in its virtual machine.
//!
//! This pause is independent of `State::Paused`, so a user cannot end it, and it does not end a user's pause. It is not
//! reported to the cluster either: a report arrives only when the pause is about to end, and would take the container
//! out of service just then.
//!
//! Invariant: a paused container neither starts nor runs, and none of its deadlines passes.

use super::ContainerTable;
use super::container::{Container, InstanceSlot, State};
use super::volumes;
use crate::cluster::timeline::{self, EventKind};
use crate::subsystem::KernelContext;
use alloc::format;
use alloc::vec::Vec;
use rayos_base::time::{Duration, Instant};
use rayos_objects::volume::VolumeAttachment;

/// The ends of the sentences with which the timeline records a pause and a kill.
pub(crate) const PAUSE_REASON: &str = "because the node has lost its lease";
pub(crate) const KILL_REASON: &str = "because the node had lost its lease, and could not resume it";
const VOLUME_CHANGED: &str =
    "a volume was attached elsewhere or restored while the container was paused";

#[derive(Clone, Copy)]
pub(super) struct Pause {
    since: Instant,
    /// Whether the container itself has been fenced during this pause. The cluster may start such a container again, so
    /// the container restarts if it does not survive the pause.
    pub was_fenced: bool,
}

impl ContainerTable {
    /// Pauses and resumes containers and their virtual machines as the fences require. Whoever changes a fence must call
    /// this before anything runs again.
    pub(crate) fn apply_fences(&mut self, cx: &mut KernelContext) {
        for container in &self.all {
            if let Some(member) = container.member.upgrade() {
                member.set_fenced(container.is_fenced());
            }
        }
        self.machines.apply_fences(cx);

        for index in 0..self.all.len() {
            let container = &self.all[index];
            let parent = container.settings.parent.as_ref();
            let owner = parent.and_then(|it| self.get(it)).unwrap_or(container);
            if owner.must_pause() {
                self.all[index].begin_pause(cx);
            } else {
                self.all[index].end_pause(cx);
            }
        }
    }
}

impl Container {
    pub const fn is_fenced(&self) -> bool {
        self.fence.is_some()
    }

    /// Fences the container. `attachments` are the current attachments of its distributed volumes.
    pub(crate) fn fence(&mut self, attachments: Vec<VolumeAttachment>) {
        self.fence = Some(attachments);
        self.cancel_pending_mounts();
    }

    /// Lifts the fence. If the `attachments` of the volumes have changed, the program's caches no longer match the
    /// volumes, so the program is killed and restarts. A container that is starting or has ended may have its volumes
    /// mounted too.
    pub(crate) fn lift_fence(&mut self, now: Instant, attachments: &[VolumeAttachment]) {
        // A program cannot be ended during a slice. The scheduler calls again in its next round.
        if matches!(self.instance, InstanceSlot::OnWorker(_)) {
            return;
        }
        let before = self.fence.take().unwrap_or_default();
        if before.iter().all(|it| attachments.contains(it)) {
            return;
        }

        if let Some(member) = self.member.upgrade() {
            member.end_machine();
        }
        volumes::abandon(&self.mounts, VOLUME_CHANGED);
        if self.is_serving() || self.state == State::Starting {
            self.on_program_ended(now, State::Failed, format_args!("{VOLUME_CHANGED}"));
        }
    }

    /// How long the program has been up, not counting the time in which the node had no lease.
    pub(crate) fn uptime(&self, now: Instant) -> Duration {
        let end = self.pause.map_or(now, |it| it.since);
        end.since(self.started + self.paused_for)
    }

    /// The container's state as users see it.
    pub(super) fn shown_state(&self) -> State {
        match self.state {
            State::Running if self.pause.is_some() => State::Paused,
            state => state,
        }
    }

    fn must_pause(&self) -> bool {
        let member = self.member.upgrade();
        self.is_fenced() || member.is_some_and(|it| it.is_machine_fenced())
    }

    fn begin_pause(&mut self, cx: &KernelContext) {
        let is_fenced = self.is_fenced();
        if let Some(pause) = &mut self.pause {
            pause.was_fenced |= is_fenced;
            return;
        }
        self.pause = Some(Pause {
            since: cx.now(),
            was_fenced: is_fenced,
        });
        self.probes.cancel();
        self.record_pause(cx, EventKind::Paused, PAUSE_REASON);
    }

    fn end_pause(&mut self, cx: &KernelContext) {
        let Some(pause) = self.pause.take() else {
            return;
        };
        let span = cx.now().since(pause.since);
        self.paused_for = self.paused_for.saturating_add(span);
        self.probes.postpone(span);
        self.linux.postpone(span);
        self.record_pause(cx, EventKind::Resumed, &format!("after {span}"));
    }

    fn record_pause(&self, cx: &KernelContext, kind: EventKind, detail: &str) {
        if self.is_serving() && self.settings.parent.is_none() {
            let name = &self.settings.name;
            let node = cx.config.current().node();
            let text = format!("{} {name} on node {node} {detail}", kind.name());
            timeline::record(cx, self.timeline_event(kind, text));
        }
    }
}
