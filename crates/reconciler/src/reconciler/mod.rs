//! Decides what a node must do so that its workloads follow the plan.
//!
//! Like the kubelet, the reconciler compares the workloads that exist with the replicas that the plan assigns to the
//! node. It keeps no state, and returns at most one action for each workload. The caller carries the actions out, and
//! asks again until it gets none, or the same ones. The same rules serve the leader's plan for the cluster, and the
//! node's own plan for its bound services.
//!
//! The cluster's replicas start only while the node holds its lease. Once the lease has expired, the leader may start
//! them elsewhere. So a workload that must not run twice is then fenced until a new lease shows whether it is still in
//! the plan. If it is, it resumes, and otherwise it is killed without a grace period.

#[cfg(test)]
mod tests;

use crate::lifecycle::{Assignment, AwaitedService, Lifecycle, State, StopCause};
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::sorted::SortedMap;
use rayos_base::time::{Duration, Instant};
use rayos_planner::dependency::{awaited_on_resume, awaited_service, is_on_late_node};
use rayos_planner::lease::{NodeLeases, ReplicaAction};
use rayos_planner::retained::{RetainedReplica, RunAction};
use rayos_planner::run::StopOptions;
use rayos_planner::state::{Binding, NodeNumber, Replica, ScheduleState, replica_name};
use rayos_service_spec::ServiceSpec;

/// The minimum time for which a replica keeps serving after the plan has removed it. Other nodes may still send it
/// requests until they have seen that plan.
const DRAIN_MIN: Duration = Duration::from_secs(1);
/// The maximum time that a replica gets to finish its requests after the plan has removed it. It equals the default
/// response timeout of the service mesh.
pub const DRAIN_MAX: Duration = Duration::from_secs(15);

/// What the reconciler sees of a container or virtual machine.
#[derive(Clone, Copy)]
pub struct Workload<'a> {
    pub name: &'a str,
    pub spec: &'a ServiceSpec,
    /// The revision of the service that the workload has. `None` if a command has created the workload.
    pub revision: Option<u32>,
    pub lifecycle: &'a Lifecycle,
    pub cleanup: Cleanup,
    pub is_fenced: bool,
    /// Whether the node has accepted the workload's process from another node. A stop would then end the process
    /// without a shutdown, so it must wait until the migration is over.
    pub is_arriving: bool,
    /// Whether a fence ends a migration of the workload, and leaves the workload on its source.
    pub fence_ends_migration: bool,
    /// Whether clients are connected, or `None` if the node does not see the workload's clients. It matters only while
    /// the workload is draining.
    pub has_clients: Option<bool>,
}

/// What is left to do after a workload has ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Cleanup {
    /// The node has yet to record the exit and to close the ports.
    Exit,
    /// The last writes to volumes are not durable yet.
    Volumes,
    Done,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Action {
    /// Add a workload for the replica, without starting it.
    Create(Replica),
    /// Give the workload the replica's revision if that is possible in place. Otherwise retire the workload, unless it
    /// is retained.
    Update(Replica),
    /// Give a retained container the replica's revision, and begin the run that the plan has for it.
    BeginRun(Replica),
    Assign(Assignment),
    /// Assign `Disabled`, and stop the workload.
    Disable,
    Await(AwaitedService),
    Start,
    Stop(StopOptions),
    /// End the workload before it executes another instruction, and drop its fence.
    Kill,
    Fence,
    Unfence,
    Remove,
}

pub struct Reconciler<'a> {
    pub now: Instant,
    pub node: NodeNumber,
    /// Identifies this boot of the node.
    pub boot: u64,
    /// Whether `state` is that of the cluster's services, or of the node's own.
    pub binding: Binding,
    pub state: &'a ScheduleState,
    pub leases: &'a NodeLeases,
}

/// What the plan has under a workload's name.
#[derive(Clone, Copy)]
enum Planned<'a> {
    Replica(&'a Replica),
    Retained {
        service: &'a str,
        retained: &'a RetainedReplica,
    },
}

impl<'a> Reconciler<'a> {
    /// Returns the next actions, each with the name of its workload. Removals precede creations, which may need the
    /// room.
    pub fn actions(&self, workloads: &[Workload<'_>]) -> Vec<(String, Action)> {
        let mut planned = self.planned();
        let mut actions = Vec::new();
        let mut leaving = Vec::new();
        let mut pending = Vec::new();

        for workload in workloads {
            let wanted = planned.remove(workload.name);
            let action = match wanted {
                _ if workload.is_arriving => None,
                Some(Planned::Replica(replica)) => self.follow_replica(workload, replica),
                Some(Planned::Retained { service, retained }) => {
                    self.follow_retained(workload, service, retained)
                }
                // The plan gives a virtual machine its time to shut down. Once the plan has dropped it, that time is over.
                None if workload.has_clients.is_none() => {
                    self.retire_with(workload, StopOptions::KILL)
                }
                None => self.retire(workload),
            };

            let is_retiring = workload.lifecycle.assignment() == Assignment::Retiring;
            let may_retire = matches!(
                action,
                Some(Action::Assign(Assignment::Retiring) | Action::Update(_))
            );
            if is_retiring || may_retire {
                leaving.push(workload);
            }

            match (action, wanted) {
                (Some(action), _) => actions.push((workload.name.into(), action)),
                (None, Some(wanted)) if workload.lifecycle.is_pending() => {
                    pending.push((workload, wanted));
                }
                _ => {}
            }
        }

        for (name, wanted) in planned {
            actions.extend(self.create(wanted).map(|it| (name, it)));
        }
        for (workload, wanted) in pending {
            let action = self.start(workload, wanted, &leaving);
            actions.extend(action.map(|it| (workload.name.into(), it)));
        }
        actions
    }

    fn planned(&self) -> SortedMap<String, Planned<'a>> {
        let plan = &self.state.plan;
        let own = plan.replicas_on(self.node);
        let mut planned = SortedMap::from_iter(own.map(|it| (it.name(), Planned::Replica(it))));

        // A retained replica stays on its node between its runs. During a run it is in `Plan::replicas` too.
        for (service, retained) in &plan.retained {
            let name = replica_name(service, retained.id);
            if retained.node == self.node || planned.contains_key(&name) {
                planned.insert(name, Planned::Retained { service, retained });
            }
        }
        planned
    }

    fn create(&self, wanted: Planned<'_>) -> Option<Action> {
        // During a migration, only the migration adds the workload, because the other node may be running it.
        match wanted {
            Planned::Replica(replica) => {
                let action = self.leases.action_for(self.now, replica);
                let is_wanted = matches!(action, ReplicaAction::Run | ReplicaAction::Suspend);
                let is_known = self.state.plan.template(replica).is_some();
                let is_due = is_wanted && is_known && replica.migration.is_none();
                is_due.then(|| Action::Create(replica.clone()))
            }
            Planned::Retained { retained, .. } if self.is_migrating(retained) => None,
            // It is added even without a lease, so that its logs and files can be read.
            Planned::Retained { service, retained } => {
                Some(Action::Create(self.replica_of(service, retained)?))
            }
        }
    }

    fn follow_replica(&self, workload: &Workload<'_>, replica: &Replica) -> Option<Action> {
        let lifecycle = workload.lifecycle;
        let assignment = lifecycle.assignment();
        // If somebody has stopped a scheduled replica by hand, its workload is removed and added again.
        let is_stopped = self.binding == Binding::Cluster && lifecycle.state() == State::Stopped;
        if assignment == Assignment::Retiring || is_stopped {
            return self.retire(workload);
        }
        if workload.revision != Some(replica.revision) {
            return Some(Action::Update(replica.clone()));
        }

        match self.leases.action_for(self.now, replica) {
            ReplicaAction::Run if workload.is_fenced => Some(Action::Unfence),
            ReplicaAction::Run if assignment != Assignment::Enabled => {
                Some(Action::Assign(Assignment::Enabled))
            }
            ReplicaAction::Suspend if assignment == Assignment::Enabled => Some(Action::Disable),
            ReplicaAction::Run | ReplicaAction::Suspend | ReplicaAction::Keep => None,
            ReplicaAction::Fence => fence(workload),
            ReplicaAction::Drain => self.drain(workload),
            ReplicaAction::Stop if replica.is_leaving() => self.retire(workload),
            // In the remaining cases, the node has lost its lease during a migration.
            ReplicaAction::Stop if workload.fence_ends_migration => fence(workload),
            ReplicaAction::Stop if lifecycle.state().is_alive() => self.retire(workload),
            // A program that has ended does no harm. If it were removed, it would be added again and run a second time.
            ReplicaAction::Stop => None,
        }
    }

    /// Follows a container of the Docker API. Its life cycle remembers the number of the last run that it has begun, so
    /// each run begins only once.
    fn follow_retained(
        &self,
        workload: &Workload<'_>,
        service: &str,
        retained: &RetainedReplica,
    ) -> Option<Action> {
        let lifecycle = workload.lifecycle;
        // The container has outlived a plan that did not have it. As long as it retires, it holds back other starts.
        if lifecycle.assignment() == Assignment::Retiring {
            return Some(Action::Assign(Assignment::Enabled));
        }

        let is_same_run = lifecycle.run_number() == retained.status.run;
        let is_alive = lifecycle.state().is_alive();
        // No run begins during a migration, because the other node may be running it. This node can have the container
        // without its run, if it has rebooted and has then followed an older plan.
        if !is_same_run && !is_alive && self.is_migrating(retained) {
            return None;
        }

        // A fenced program resumes only for the run that the plan still wants. It gets no time to shut down either.
        let action = self.run_action(retained);
        if workload.is_fenced && (action == RunAction::Stop || !is_same_run) {
            return Some(Action::Kill);
        } else if workload.is_fenced && self.leases.is_held(self.now) {
            return Some(Action::Unfence);
        }

        let target = &self.state.plan.rollouts.get(service)?.target;
        if workload.revision != Some(target.revision) {
            return Some(Action::Update(self.replica_of(service, retained)?));
        }

        match action {
            RunAction::Run if is_same_run => None,
            // This node has missed the plans that ended the previous run.
            RunAction::Run if is_alive => stop(lifecycle, StopOptions::KILL),
            RunAction::Run if workload.cleanup == Cleanup::Exit => None,
            RunAction::Run => Some(Action::BeginRun(self.replica_of(service, retained)?)),
            RunAction::Keep => None,
            RunAction::Fence if is_same_run => fence(workload),
            RunAction::Fence | RunAction::Kill => {
                (is_alive || workload.is_fenced).then_some(Action::Kill)
            }
            RunAction::Stop => stop(lifecycle, retained.request.stop),
        }
    }

    fn drain(&self, workload: &Workload<'_>) -> Option<Action> {
        let timeout = match workload.has_clients {
            _ if !workload.lifecycle.state().is_alive() => return self.retire(workload),
            None => return self.retire(workload),
            Some(true) => DRAIN_MAX,
            Some(false) => DRAIN_MIN,
        };

        match workload.lifecycle.assignment() {
            Assignment::Draining { since } if self.now.since(since) < timeout => None,
            Assignment::Draining { .. } => self.retire(workload),
            _ => Some(Action::Assign(Assignment::Draining { since: self.now })),
        }
    }

    fn retire(&self, workload: &Workload<'_>) -> Option<Action> {
        self.retire_with(workload, StopOptions::default())
    }

    fn retire_with(&self, workload: &Workload<'_>, options: StopOptions) -> Option<Action> {
        let lifecycle = workload.lifecycle;
        if lifecycle.assignment() != Assignment::Retiring {
            return Some(Action::Assign(Assignment::Retiring));
        }

        // The successor must not take over the volumes before the last writes are durable.
        if lifecycle.is_idle() && workload.cleanup == Cleanup::Done {
            return Some(Action::Remove);
        }

        // Without a lease, the successor may start on another node at any moment. That of a fenced workload may have
        // started already.
        let lacks_lease = self.binding == Binding::Cluster && !self.leases.is_held(self.now);
        if lacks_lease || workload.is_fenced {
            return Some(Action::Kill);
        }

        // A stop that is under way keeps its timeout, which may be longer.
        let is_stopping = matches!(lifecycle.stop_cause(), Some(StopCause::Requested(_)));
        if is_stopping && options != StopOptions::KILL {
            return None;
        }
        stop(lifecycle, options)
    }

    /// Decides whether a pending workload starts. `leaving` are the workloads that are retiring, or may be about to.
    fn start(
        &self,
        workload: &Workload<'_>,
        wanted: Planned<'_>,
        leaving: &[&Workload<'_>],
    ) -> Option<Action> {
        let lifecycle = workload.lifecycle;
        let before = lifecycle.awaited_service();
        let replica = match wanted {
            Planned::Replica(replica) => replica.clone(),
            Planned::Retained { service, retained } => {
                if self.run_action(retained) != RunAction::Run {
                    // Without a lease the dependencies may be unable to start as well, so this time must not count.
                    return await_service(before, &before?.service, None);
                } else if lifecycle.run_number() != retained.status.run {
                    return None;
                }
                self.replica_of(service, retained)?
            }
        };

        if lifecycle.state().is_alive()
            || self.state.is_powering_off(self.node, self.boot)
            || self.leases.action_for(self.now, &replica) != ReplicaAction::Run
            || leaving.iter().any(|old| succeeds(workload, old))
        {
            return None;
        }

        let since = before.and_then(|it| it.since).unwrap_or(self.now);
        let awaited = awaited_service(self.state, &replica)
            .or_else(|| awaited_on_resume(self.state, &replica, self.now.since(since)));
        match awaited {
            None => Some(Action::Start),
            Some(service) if is_on_late_node(self.state, service) => {
                await_service(before, service, None)
            }
            Some(service) => await_service(before, service, Some(since)),
        }
    }

    fn run_action(&self, retained: &RetainedReplica) -> RunAction {
        retained.action(&self.state.plan, self.leases.is_held(self.now), self.boot)
    }

    fn is_migrating(&self, retained: &RetainedReplica) -> bool {
        let mut own = self.state.plan.replicas_on(self.node);
        own.any(|it| it.id == retained.id && it.migration.is_some())
    }

    /// Returns the replica that a retained one is, or would be, during a run of its latest revision.
    fn replica_of(&self, service: &str, retained: &RetainedReplica) -> Option<Replica> {
        let template = &self.state.plan.rollouts.get(service)?.target;
        Some(Replica {
            id: retained.id,
            service: service.into(),
            revision: template.revision,
            needs: template.needs.clone(),
            ..Replica::default()
        })
    }
}

fn fence(workload: &Workload<'_>) -> Option<Action> {
    let is_needed = workload.lifecycle.state().is_alive() && !workload.is_fenced;
    is_needed.then_some(Action::Fence)
}

fn stop(lifecycle: &Lifecycle, options: StopOptions) -> Option<Action> {
    let is_under_way = lifecycle.stop_cause() == Some(StopCause::Requested(options));
    let is_needed = !lifecycle.is_idle() && !is_under_way;
    is_needed.then_some(Action::Stop(options))
}

fn await_service(
    before: Option<&AwaitedService>,
    service: &str,
    since: Option<Instant>,
) -> Option<Action> {
    let service = service.into();
    let awaited = AwaitedService { service, since };
    (before != Some(&awaited)).then_some(Action::Await(awaited))
}

/// Whether a new workload may need the ports, volumes or memory of an old one.
fn succeeds(new: &Workload<'_>, old: &Workload<'_>) -> bool {
    let pod = &new.spec.placement.pod;
    let project = &new.spec.project;
    let has_port = |port: u16| old.spec.network.tcp_ports().any(|it| it.node == port);
    new.name == old.name
        || (pod.is_some() && *pod == old.spec.placement.pod)
        || (project.is_some() && *project == old.spec.project)
        || new.spec.network.tcp_ports().any(|it| has_port(it.node))
        || new.spec.mounts.common_volume(&old.spec.mounts).is_some()
}
