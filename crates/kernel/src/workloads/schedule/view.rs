//! A container as any node sees it, derived from the replicated state.

use crate::workloads::containers::ContainerSettings;
use crate::workloads::containers::record::{Labels, key_of};
use crate::workloads::containers::service::ServiceResource;
use alloc::format;
use alloc::rc::Rc;
use alloc::string::{String, ToString};
use alloc::{vec, vec::Vec};
use rayos_base::digest::{Hex, sha256};
use rayos_base::sorted::SortedMap;
use rayos_config::Configuration;
use rayos_workloads::run::{RunState, RunStatus};
use rayos_workloads::state::{Binding, NodeNumber, ReplicaId, ScheduleState, replica_name};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ContainerKind {
    /// The one container of a retained service.
    Retained,
    /// The replica with this index, of an ordinary service.
    Replica(usize),
    /// The container of a service that is bound to its node.
    Bound,
}

#[derive(Clone)]
pub(crate) struct ContainerView {
    /// 64 hexadecimal digits.
    pub id: String,
    /// Without a leading slash.
    pub name: String,
    pub kind: ContainerKind,
    pub service: String,
    /// One of its service's `replica_numbers`.
    pub number: usize,
    /// Its name in the container table of `node`. Empty without a node.
    pub replica: String,
    pub replica_id: Option<ReplicaId>,
    /// `None` until it is placed, and for an ordinary service that is stopped.
    pub node: Option<NodeNumber>,
    pub project: Option<String>,
    pub labels: Rc<Labels>,
    pub annotations: Rc<Labels>,
    /// Unless it is retained, this is its last start, or 0.
    pub created_unix_ns: u64,
    /// Those of its service.
    pub settings: Rc<ContainerSettings>,
    pub is_linux: bool,
    pub auto_remove: bool,
    /// Whether its service asks for it to run.
    pub is_enabled: bool,
    /// The number of the last start that was asked of a retained container.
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
        let spec = resource.spec(config, binding, name).ok()?;
        if spec.needs.is_machine() || spec.job.is_some() {
            return None;
        }
        let mut view = Self {
            id: String::new(),
            name: name.into(),
            kind: ContainerKind::Bound,
            service: name.into(),
            number: 1,
            replica: String::new(),
            replica_id: None,
            node: None,
            project: spec.settings.project.as_ref().map(ToString::to_string),
            labels: Rc::default(),
            annotations: Rc::default(),
            created_unix_ns: 0,
            is_linux: spec.is_linux,
            settings: Rc::new(spec.settings),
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
        if let Some(record) = resource.container {
            return Some(vec![Self {
                id: record.id,
                name: record.name,
                kind: ContainerKind::Retained,
                labels: Rc::new(record.labels),
                annotations: Rc::new(record.annotations),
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
            replica.name = format!("{name}-{number}");
            replica.is_enabled = index < resource.replicas;
            replica.derive_identity();
            replica
        });
        Some(replicas.collect())
    }

    /// The ID outlasts stops and failovers, as that of a retained container does.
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
            // Compose lists only containers that have this label.
            ("config-hash", String::new()),
        ];
        let labels = labels.map(|(key, value)| (format!("com.docker.compose.{key}"), value));
        self.labels = Rc::new(labels.into());
    }

    /// `bound` has the statuses of the bound containers of `own_node`.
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
        // The extra replica of an update does not stand for one that is stopped.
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
