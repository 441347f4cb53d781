//! Derives moves, restarts and automatic rollbacks from the scheduler's plans.
//!
//! A plan does not say which replica replaces which, and the old one may have left it before the new one appears.

use crate::{EventKind, TimelineEvent};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::sorted::SortedMap;
use rayos_planner::state::{NodeNumber, Replica, ReplicaId, ReplicaPhase, ScheduleState};

/// Why a replica must leave its node.
#[derive(Clone, Copy, PartialEq)]
enum LeaveReason {
    NodeLost,
    Requested,
    Drained,
    Preempted,
    FollowsGroup,
}

struct KnownReplica {
    service: String,
    node: NodeNumber,
    revision: u32,
    reason: Option<LeaveReason>,
    /// Whether the last plan had it stop.
    is_leaving: bool,
    has_successor: bool,
}

#[derive(Default)]
pub struct PlanObserver {
    number: u64,
    /// Those of the last plan, and earlier ones that still wait for a successor.
    replicas: SortedMap<ReplicaId, KnownReplica>,
    rolled_back: Vec<u32>,
}

impl PlanObserver {
    /// Returns events without their projects.
    pub fn observe(&mut self, state: &ScheduleState) -> Vec<TimelineEvent> {
        if self.number == state.plan.number {
            return Vec::new();
        }
        self.number = state.plan.number;

        let mut events = self.rollbacks(state);
        let mut departed = core::mem::take(&mut self.replicas);
        let mut added = Vec::new();
        for replica in &state.plan.replicas {
            let mut known = departed.remove(&replica.id).unwrap_or_else(|| {
                added.push(replica);
                KnownReplica {
                    service: replica.service.clone(),
                    node: replica.node,
                    revision: replica.revision,
                    reason: None,
                    is_leaving: false,
                    has_successor: false,
                }
            });

            if known.node != replica.node {
                events.push(move_event(&known, replica, "migrated"));
                known.node = replica.node;
            } else if known.is_leaving && known.is_back_from_drain(state, replica) {
                // The replica of a Docker container keeps its ID when it starts again.
                events.push(restart_event(replica));
            }
            known.is_leaving = replica.is_leaving();
            known.revision = replica.revision;
            if !replica.is_leaving() || known.reason.is_none() {
                known.reason = reason_to_leave(state, replica);
            }
            self.replicas.insert(replica.id, known);
        }

        // A new replica counts as the successor of one of the same service that needs one.
        for replica in added {
            let mut all = departed.values_mut().chain(self.replicas.values_mut());
            if let Some(old) = all.find(|it| it.needs_successor() && it.service == replica.service)
            {
                old.has_successor = true;
                if old.node != replica.node {
                    events.push(move_event(old, replica, "moved"));
                } else if old.is_back_from_drain(state, replica) {
                    events.push(restart_event(replica));
                }
            }
        }

        // A departed replica is remembered while its service is short of replicas, as a successor may follow.
        for (id, old) in departed {
            let placed = state.plan.staying_replicas(&old.service);
            if old.needs_successor() && placed.count() < state.wanted_running(&old.service) {
                self.replicas.insert(id, old);
            }
        }

        events
    }

    fn rollbacks(&mut self, state: &ScheduleState) -> Vec<TimelineEvent> {
        let known = core::mem::take(&mut self.rolled_back);
        let mut events = Vec::new();
        for (name, rollout) in &state.plan.rollouts {
            let Some(rejected) = &rollout.rejected else {
                continue;
            };
            self.rolled_back.push(rejected.revision);
            if !known.contains(&rejected.revision) {
                let text = format!(
                    "rolled back {name} because its update failed: {}",
                    rejected.crash.reason
                );
                events.push(TimelineEvent::new(EventKind::RolledBack, name, text));
            }
        }
        events
    }
}

impl LeaveReason {
    fn describe(self, node: NodeNumber) -> String {
        match self {
            Self::NodeLost => format!("node {node} was lost"),
            Self::Requested => "an operator asked for it".into(),
            Self::Drained => format!("node {node} was drained"),
            Self::Preempted => "a service of higher priority needed the room".into(),
            Self::FollowsGroup => "it must run beside its pod or its volume".into(),
        }
    }
}

impl KnownReplica {
    const fn needs_successor(&self) -> bool {
        self.reason.is_some() && !self.has_successor
    }

    /// Whether `new` runs the same version on the node that this replica had to leave for a drain, which is over.
    fn is_back_from_drain(&self, state: &ScheduleState, new: &Replica) -> bool {
        self.reason == Some(LeaveReason::Drained)
            && self.revision == new.revision
            && !new.is_leaving()
            && !state.desired.drained.contains(&new.node)
    }
}

fn reason_to_leave(state: &ScheduleState, replica: &Replica) -> Option<LeaveReason> {
    let node = replica.node;
    let is_requested = state.desired.moves.contains_key(&replica.id)
        || replica.migration.is_some_and(|it| it.request_id.is_some());
    if replica.phase == ReplicaPhase::Completed {
        None
    } else if state.gone.contains(&node) {
        Some(LeaveReason::NodeLost)
    } else if is_requested {
        Some(LeaveReason::Requested)
    } else if state.desired.drained.contains(&node) {
        Some(LeaveReason::Drained)
    } else if replica.phase == ReplicaPhase::Yielding || replica.migration.is_some() {
        Some(LeaveReason::Preempted)
    } else if is_following_group(state, replica) {
        Some(LeaveReason::FollowsGroup)
    } else {
        None
    }
}

/// Whether a replica of a colocation group stops although its version is still wanted.
fn is_following_group(state: &ScheduleState, replica: &Replica) -> bool {
    let service = &replica.service;
    let has_group = replica.needs.pod.is_some() || !replica.needs.volumes.is_empty();
    let rollout = state.plan.rollouts.get(service);
    has_group
        && replica.is_leaving()
        && state.crash_of(replica).is_none()
        && !state.desired.jobs.contains(service)
        && rollout.is_some_and(|it| it.target.revision == replica.revision)
        && state.plan.staying_replicas(service).count() < state.wanted_running(service)
}

fn move_event(old: &KnownReplica, new: &Replica, verb: &str) -> TimelineEvent {
    let mut text = format!(
        "{verb} {} from node {} to node {}",
        new.service, old.node, new.node
    );
    if let Some(reason) = old.reason {
        text += &format!(" because {}", reason.describe(old.node));
    }
    TimelineEvent::new(EventKind::Moved, &new.service, text)
}

/// The event for a replica that had stopped in order to move when its node was undrained.
fn restart_event(new: &Replica) -> TimelineEvent {
    let text = format!(
        "restarted {} on node {}, whose drain had stopped it",
        new.service, new.node
    );
    TimelineEvent::new(EventKind::Restarted, &new.service, text)
}
