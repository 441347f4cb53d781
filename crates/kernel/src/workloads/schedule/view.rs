//! A container as any node sees it, derived from the replicated state.
//!
//! Docker's clients expect every container to have a stable ID, a name and a status. Only a container that the Docker
//! API has created has a stored ID and name; it is called a *Docker container*, or *retained*. For the replicas of
//! other services, `ContainerView` derives the ID and the name from the service's name and the replica's number. The
//! status comes from the leader's plan, which assigns replicas to nodes, or from the report of the container's node.

use crate::workloads::containers::ContainerSettings;
use crate::workloads::containers::service::ServiceResource;
use crate::workloads::containers::service::record::{Labels, key_of};
use crate::workloads::name::DockerName;
use alloc::format;
use alloc::rc::Rc;
use alloc::string::{String, ToString};
use alloc::{vec, vec::Vec};
use rayos_base::digest::{Hex, sha256};
use rayos_base::sorted::SortedMap;
use rayos_config::Configuration;
use rayos_docker::RequestedSettings;
use rayos_planner::run::{RunState, RunStatus};
use rayos_planner::state::{Binding, NodeNumber, ReplicaId, ScheduleState, replica_name};
use rayos_service_spec::runtime::RuntimeKind;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ContainerKind {
    /// A container that the Docker API has created. It is the only container of its service.
    Retained,
    /// The replica with this index, of an ordinary service.
    Replica(usize),
    /// The container of a service that always runs on one node, and is not placed by the leader.
    Bound,
}

#[derive(Clone)]
pub(crate) struct ContainerView {
    /// The container's ID for Docker's clients: 64 hexadecimal digits.
    pub id: String,
    /// The container's name for Docker's clients, without a leading slash.
    pub name: DockerName,
    pub kind: ContainerKind,
    pub service: String,
    /// The container's number within its service, as in `web-2`. It is one of the service's `replica_numbers`.
    pub number: usize,
    /// The container's name in the container table of `node`. Empty while `node` is `None`.
    pub replica: String,
    pub replica_id: Option<ReplicaId>,
    /// The container's node. `None` until the container is placed, and for a stopped replica of an ordinary service.
    pub node: Option<NodeNumber>,
    pub project: Option<String>,
    pub labels: Rc<Labels>,
    pub requested: Rc<RequestedSettings>,
    /// When a Docker container was created. For the other kinds, this is the time of the last start, or 0.
    pub created_unix_ns: u64,
    /// The settings of the container's service.
    pub settings: Rc<ContainerSettings>,
    pub runtime: RuntimeKind,
    pub auto_remove: bool,
    /// Whether the configuration asks for the container to run.
    pub is_enabled: bool,
    /// For a Docker container, the number of the last start that was requested. Otherwise 0.
    pub request: u32,
    pub status: RunStatus,
}

impl ContainerView {
    pub(crate) const fn binding(&self) -> Binding {
        match self.kind {
            ContainerKind::Bound => Binding::Node,
            _ => Binding::Cluster,
        }
    }

    /// Returns the containers of a service, without their statuses.
    pub(super) fn of_service(
        config: &Configuration,
        binding: Binding,
        name: &str,
    ) -> Option<Vec<Self>> {
        let resource = ServiceResource::get(config, binding, name)?;
        let definition = resource.definition(config, binding, name).ok()?;
        if definition.needs.is_machine() || definition.job.is_some() {
            return None;
        }

        let mut view = Self {
            id: String::new(),
            name: DockerName::new(name),
            kind: ContainerKind::Bound,
            service: name.into(),
            number: 1,
            replica: String::new(),
            replica_id: None,
            node: None,
            project: definition.settings.project().map(ToString::to_string),
            labels: Rc::default(),
            requested: Rc::default(),
            created_unix_ns: 0,
            runtime: definition.needs.runtime,
            settings: Rc::new(definition.settings),
            auto_remove: false,
            is_enabled: resource.replicas > 0,
            request: 0,
            status: RunStatus::default(),
        };

        if binding == Binding::Node {
            view.node = Some(config.node());
            view.replica = name.into();
            view.derive_identity();
            return Some(vec![view]);
        }

        let numbers = resource.replica_numbers();
        if let Some(record) = resource.kind.into_record() {
            return Some(vec![Self {
                id: record.id,
                name: record.name,
                kind: ContainerKind::Retained,
                labels: Rc::new(record.labels),
                requested: Rc::new(record.requested),
                created_unix_ns: record.created_unix_ns,
                auto_remove: record.auto_remove,
                request: record.run,
                ..view
            }]);
        }

        let replicas = numbers.into_iter().enumerate().map(|(index, number)| {
            let mut replica = view.clone();
            replica.kind = ContainerKind::Replica(index);
            replica.number = number;
            replica.name = DockerName::new(format!("{name}-{number}"));
            replica.is_enabled = index < resource.replicas;
            replica.derive_identity();
            replica
        });
        Some(replicas.collect())
    }

    /// Derives the ID and the Compose labels of a container that has none stored. The ID depends only on the service,
    /// the container's number and a bound container's node, so it survives stops and failovers.
    fn derive_identity(&mut self) {
        let number = self.number;
        let seed = format!("{} {} {number}", self.node.unwrap_or(0), self.service);
        self.id = Hex(&sha256(&[seed.as_bytes()])).to_string();
        let Some(project) = &self.project else {
            return;
        };
        let labels = [
            ("project", project.clone()),
            ("service", self.settings.short_name().into()),
            ("container-number", number.to_string()),
            ("oneoff", "False".into()),
            // Add the label even though it is empty, because Compose lists only containers that have it.
            ("config-hash", String::new()),
        ];
        let labels = labels.map(|(key, value)| (format!("com.docker.compose.{key}"), value));
        self.labels = Rc::new(labels.into());
    }

    /// Updates the container's node and status from `state`. `bound` has the statuses of the containers that are bound
    /// to `own_node`, and `peers` are the other nodes that are up.
    pub(super) fn update(
        &mut self,
        state: &ScheduleState,
        own_node: NodeNumber,
        bound: &SortedMap<String, RunStatus>,
        peers: &[NodeNumber],
    ) {
        match self.kind {
            ContainerKind::Retained => return self.update_retained(state),
            ContainerKind::Replica(index) => self.update_replica(state, index),
            ContainerKind::Bound => {
                let node = self.node.unwrap_or(own_node);
                let status = if node == own_node {
                    bound.get(&self.service)
                } else {
                    let report = state.reports.get(&node);
                    report.and_then(|it| it.bound.get(&self.service))
                };
                self.status = status.cloned().unwrap_or_default();
                if node != own_node && !peers.contains(&node) && self.status.state.is_alive() {
                    self.status.become_lost(node);
                }
            }
        }
        self.created_unix_ns = self.status.started_unix_ns.unwrap_or(0);
    }

    fn update_retained(&mut self, state: &ScheduleState) {
        let key = key_of(&self.id);
        let retained = state.plan.retained.get(&self.service);
        if let Some(retained) = retained.filter(|it| it.request.container == key) {
            self.place(retained.id, retained.node);
            self.status = retained.status.clone();
        } else if let Some((_, last)) = state.plan.removed.iter().rfind(|(it, _)| *it == key) {
            self.status = last.clone();
        }
    }

    fn update_replica(&mut self, state: &ScheduleState, index: usize) {
        let service = self.service.clone();
        // During a rolling update, the plan has one replica more than the service wants. Do not match that extra
        // replica to a stopped container, which would then appear to run.
        let desired = state.desired.services.get(&service);
        let is_updating = desired.is_some_and(|it| it.replicas > 0)
            && state
                .plan
                .staying_replicas(&service)
                .any(|it| !state.is_current(it));
        let planned = state.plan.replicas_of(&service).nth(index);
        let Some(replica) = planned.filter(|_| self.is_enabled || !is_updating) else {
            self.node = None;
            self.replica.clear();
            if self.replica_id.is_some() || !self.is_enabled {
                self.status.state = RunState::Exited;
            }
            return;
        };
        if self.replica_id != Some(replica.id) {
            self.status = RunStatus::default();
        }
        self.place(replica.id, replica.node);
        let report = state.reports.get(&replica.node);
        if let Some(status) = report.and_then(|it| it.runs.get(&replica.id)) {
            self.status = status.clone();
        } else if state.is_completed(replica) {
            self.status.state = RunState::Exited;
            self.status.exit_code = Some(0);
        }
    }

    fn place(&mut self, id: ReplicaId, node: NodeNumber) {
        self.replica = replica_name(&self.service, id);
        self.replica_id = Some(id);
        self.node = Some(node);
    }
}
