//! Starts, stops and moves this node's virtual machines as the plan says.
//!
//! The *plan* is the leader's assignment of replicas to nodes. A node may run them only while it holds its *lease*,
//! which it renews by reporting to the cluster. Without a lease, an exclusive machine is *fenced*: it is paused until a
//! new lease shows whether it resumes or is killed.

use super::Lookup;
use super::reconciler::{DRAIN_MAX, crash, status_after_failed_start};
use crate::cluster::objects::catalog_of;
use crate::cluster::timeline::{self, EventKind, TimelineEvent};
use crate::subsystem::KernelContext;
use crate::workloads::containers::pause::{KILL_REASON, PAUSE_REASON};
use crate::workloads::vm::Guests;
use crate::workloads::vm::scheduled::{MachineState, MigrationHandle};
use alloc::format;
use alloc::string::{String, ToString};
use rayos_base::digest::sha256;
use rayos_base::failure::Failure;
use rayos_base::sorted::{SortedMap, SortedSet};
use rayos_base::time::{Duration, Instant};
use rayos_objects::volume::VolumeAttachment;
use rayos_workloads::lease::{NodeLeases, ReplicaAction};
use rayos_workloads::migrator::WorkloadMigration;
use rayos_workloads::state::{
    MigrationOutcome, MigrationStats, NodeNumber, Plan, PlannedMigration, Replica, ReplicaId,
    ReplicaStatus, ScheduleState, UNKNOWN_CONNECTIONS,
};

/// How long a guest must run before it counts as ready. This keeps a guest that fails at once from counting as ready.
const READY_AFTER: Duration = Duration::from_secs(1);
const RESTART_AFTER: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct MachineAgent {
    /// The virtual machines that this node has started or is receiving, and has not yet removed. Each entry has the
    /// machine's name and, if the machine is stopping, the time at which it will be killed.
    pub started: SortedMap<ReplicaId, StartedMachine>,
    /// The virtual machines that have migrated to this node. They count as ready at once, without waiting for
    /// `READY_AFTER`. If this node were drained during that wait, they would otherwise be replaced rather than
    /// migrated.
    migrated: SortedSet<ReplicaId>,
    active: Option<ActiveMigration>,
}

pub(super) struct StartedMachine {
    name: String,
    service: String,
    kill_at: Option<Instant>,
    fence: Option<MachineFence>,
}

struct MachineFence {
    since: Instant,
    /// The attachment that the machine's disk had when the fence began, if the disk is a distributed volume.
    attachment: Option<VolumeAttachment>,
}

impl StartedMachine {
    fn new(replica: &Replica) -> Self {
        Self {
            name: replica.name(),
            service: replica.service.clone(),
            kill_at: None,
            fence: None,
        }
    }

    /// Pauses or resumes the machine, or sets the time at which it is killed. `action` is `None` if the plan does not
    /// have the machine on this node.
    fn follow(&mut self, action: Option<ReplicaAction>, has_lease: bool, cx: &mut KernelContext) {
        let may_stay = match action {
            Some(ReplicaAction::Run) => self.maybe_resume(cx),
            Some(ReplicaAction::Keep) => true,
            Some(ReplicaAction::Fence) => self.maybe_fence(cx),
            _ => false,
        };
        if may_stay {
            return;
        }

        // Without a lease, or after a fence, kill at once: another node may use the machine's disk.
        let is_unsafe = !has_lease || self.fence.take().is_some();
        let deadline = if action.is_none() || is_unsafe {
            cx.now()
        } else {
            cx.now() + DRAIN_MAX
        };
        if self.kill_at.is_none_or(|at| deadline < at) {
            self.kill_at = Some(deadline);
            if is_unsafe {
                self.record(cx, EventKind::Killed, KILL_REASON);
            }
        }
    }

    /// Returns whether the machine is now paused. A machine that is starting or stopping cannot be paused.
    fn maybe_fence(&mut self, cx: &mut KernelContext) -> bool {
        let guests = cx.get_mut::<Guests>();
        if self.kill_at.is_some() || !guests.maybe_set_fenced(&self.name, true) {
            return false;
        }
        if self.fence.is_none() {
            self.fence = Some(MachineFence {
                since: cx.now(),
                attachment: self.attachment(cx),
            });
            self.record(cx, EventKind::Paused, PAUSE_REASON);
        }
        true
    }

    /// Lifts the fence, if there is one. Returns `false` if the machine must not resume, because its disk has been
    /// attached elsewhere or restored.
    fn maybe_resume(&mut self, cx: &mut KernelContext) -> bool {
        let Some(fence) = &self.fence else {
            return true;
        };
        if self.kill_at.is_some() || fence.attachment != self.attachment(cx) {
            return false;
        }

        let span = cx.now().since(fence.since);
        self.fence = None;
        if cx.get_mut::<Guests>().maybe_set_fenced(&self.name, false) {
            self.record(cx, EventKind::Resumed, &format!("after {span}"));
        }
        true
    }

    fn attachment(&self, cx: &KernelContext) -> Option<VolumeAttachment> {
        let volume = cx.get::<Guests>().volume_of(&self.name)?;
        VolumeAttachment::read(catalog_of(cx)?, volume)
    }

    fn record(&self, cx: &KernelContext, kind: EventKind, detail: &str) {
        let node = cx.config.current().node();
        let text = format!("{} {} on node {node} {detail}", kind.name(), self.name);
        timeline::record(cx, TimelineEvent::new(kind, &self.service, text));
    }
}

/// This node's part in a migration.
struct ActiveMigration {
    replica: Replica,
    migration: PlannedMigration,
    leaving: Option<MigrationHandle>,
    failure: Option<String>,
}

impl MachineAgent {
    /// Returns the status of each machine that is on this node or assigned to it.
    pub(super) fn step(
        &mut self,
        node: NodeNumber,
        plan: &Plan,
        leases: &NodeLeases,
        cx: &mut KernelContext,
    ) -> SortedMap<ReplicaId, ReplicaStatus> {
        let now = cx.now();
        let own = plan.replicas_on(node).filter(|it| it.needs.is_machine());
        let mut statuses = SortedMap::new();

        self.started.retain(|id, machine| {
            let action = own
                .clone()
                .find(|it| it.id == *id)
                .map(|it| leases.action_for(now, it));
            machine.follow(action, leases.is_held(now), cx);

            let guests = cx.get_mut::<Guests>();
            let name = &machine.name;
            if let Some((state, since)) = guests.scheduled_state(name) {
                statuses.insert(*id, status(now, state, since, self.migrated.contains(id)));
            }
            let Some(kill_at) = machine.kill_at else {
                return true;
            };
            let is_removed = guests.maybe_unschedule(name, now < kill_at);
            !is_removed
        });

        if let Some(active) = &mut self.active
            && !self.started.contains_key(&active.replica.id)
        {
            // Abort the migration: the VM is no longer tracked here, so nothing would stop it if it arrived.
            active
                .failure
                .get_or_insert_with(|| "it has stopped".into());
            cx.get_mut::<Guests>().expect_migration(None);
        }

        for replica in own
            .filter(|it| it.migration.is_none() && leases.action_for(now, it) == ReplicaAction::Run)
        {
            if let Err(failure) = self.maybe_start(replica, plan, cx) {
                statuses.insert(replica.id, status_after_failed_start(failure.text));
            }
            statuses
                .entry(replica.id)
                .or_insert(ReplicaStatus::Starting);
        }

        self.migrated.retain(|id| self.started.contains_key(id));
        statuses
    }

    fn maybe_start(
        &mut self,
        replica: &Replica,
        plan: &Plan,
        cx: &mut KernelContext,
    ) -> Result<(), Failure> {
        let now = cx.now();
        let name = replica.name();
        let is_due = cx
            .get::<Guests>()
            .scheduled_state(&name)
            .is_none_or(|(state, since)| {
                matches!(state, MachineState::Off(..)) && now >= since + RESTART_AFTER
            });
        if !is_due {
            return Ok(());
        }
        let Some(spec) = plan.template(replica).and_then(|it| it.vm.as_deref()) else {
            return Ok(());
        };

        let mut spec = spec.clone();
        if spec.mac.is_none() {
            // Derive a stable MAC address, so that the machine keeps its DHCP lease after the node reboots.
            let [a, b, c, d, ..] = sha256(&[name.as_bytes(), &replica.revision.to_le_bytes()]);
            spec.assign_mac([a, b, c, d]);
        }

        if let Some((MachineState::Off(why, _), _)) = cx.get::<Guests>().scheduled_state(&name) {
            let text = format!("{name} failed on node {}: {why}; it restarts", replica.node);
            timeline::record(
                cx,
                TimelineEvent::new(EventKind::Failed, &replica.service, text),
            );
        }

        self.migrated.remove(&replica.id);
        self.started
            .insert(replica.id, StartedMachine::new(replica));
        cx.get_mut::<Guests>().start_scheduled(now, &name, spec)
    }
}

fn status(now: Instant, state: MachineState<'_>, since: Instant, was_ready: bool) -> ReplicaStatus {
    match state {
        MachineState::Running if was_ready || now >= since + READY_AFTER => ReplicaStatus::Ready,
        MachineState::Running | MachineState::Changing => ReplicaStatus::Starting,
        MachineState::Paused => ReplicaStatus::Blocked("paused".into()),
        MachineState::Off(why, output) => ReplicaStatus::Failed(crash(output, why)),
    }
}

pub(super) struct MachineMover<'a> {
    pub node: NodeNumber,
    pub state: &'a ScheduleState,
    pub agent: &'a mut MachineAgent,
    pub cx: &'a mut KernelContext,
}

impl MachineMover<'_> {
    fn poll_source(&mut self, active: &mut ActiveMigration) -> Option<MigrationOutcome> {
        let PlannedMigration { number, to, .. } = active.migration;
        let ended = match &active.leaving {
            Some(leaving) => leaving.ended.try_recv().and_then(Result::ok),
            None if active.failure.is_some() => None,
            None => {
                // Wait until the destination has seen the plan, because it does not accept the machine before then.
                let destination = self.state.reports.get(&to)?;
                if !destination.migrations.contains_key(&number) {
                    return None;
                }
                match MigrationHandle::begin(self.cx, &active.replica.name(), to) {
                    Ok(handle) => {
                        active.leaving = Some(handle);
                        None
                    }
                    Err(failure) => Some(Err(failure)),
                }
            }
        };

        let why = match ended {
            Some(Ok(())) => String::new(),
            Some(Err(failure)) => failure.text.to_string(),
            None => active.failure.take()?,
        };

        let moved = match active.leaving.take() {
            Some(leaving) => leaving.stats.try_recv().and_then(Result::ok),
            None => None,
        };
        let stats = moved.map(|it| MigrationStats {
            pause_ns: it.downtime.as_nanos(),
            sent_bytes: it.sent_bytes as u64,
            connections: UNKNOWN_CONNECTIONS,
        });

        Some(if self.has(&active.replica) {
            MigrationOutcome::Kept(why)
        } else {
            MigrationOutcome::Left(stats)
        })
    }

    fn poll_destination(&mut self, active: &mut ActiveMigration) -> Option<MigrationOutcome> {
        let guests = self.cx.get_mut::<Guests>();
        let outcome = if guests.has_expected_vm_arrived() {
            MigrationOutcome::Arrived {
                broken: UNKNOWN_CONNECTIONS,
            }
        } else {
            MigrationOutcome::Missed(active.failure.take()?)
        };
        if let MigrationOutcome::Missed(_) = outcome {
            self.agent.started.insert(
                active.replica.id,
                StartedMachine {
                    kill_at: Some(Instant::ZERO),
                    ..StartedMachine::new(&active.replica)
                },
            );
        }
        guests.expect_migration(None);
        Some(outcome)
    }
}

impl WorkloadMigration for MachineMover<'_> {
    fn has(&self, replica: &Replica) -> bool {
        self.cx
            .get::<Guests>()
            .scheduled_state(&replica.name())
            .is_some()
    }

    fn maybe_begin(
        &mut self,
        replica: &Replica,
        migration: PlannedMigration,
    ) -> Result<bool, String> {
        if migration.to == self.node {
            // First remove the machine if an earlier attempt to migrate has left it on this node.
            let name = replica.name();
            let guests = self.cx.get_mut::<Guests>();
            if !guests.maybe_unschedule(&name, false) {
                return Ok(false);
            }
            guests.expect_migration(Some(&name));
            self.agent.migrated.insert(replica.id);
            self.agent
                .started
                .insert(replica.id, StartedMachine::new(replica));
        }
        self.agent.active = Some(ActiveMigration {
            replica: replica.clone(),
            migration,
            leaving: None,
            failure: None,
        });
        Ok(true)
    }

    fn cancel(&mut self, why: String) {
        if let Some(active) = &mut self.agent.active {
            active.failure.get_or_insert(why);
        }
    }

    fn take_outcome(&mut self) -> Option<MigrationOutcome> {
        let mut active = self.agent.active.take()?;
        let outcome = if active.migration.to == self.node {
            self.poll_destination(&mut active)
        } else {
            self.poll_source(&mut active)
        };
        if outcome.is_none() {
            self.agent.active = Some(active);
        }
        outcome
    }
}
