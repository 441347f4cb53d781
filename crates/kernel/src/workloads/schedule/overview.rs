//! `ps` and `cluster nodes`: the nodes and their workloads, seen from here.
//!
//! The other nodes report only the replicas of services. A container or virtual machine that was started by hand on
//! another node is therefore not listed.

use super::commands::{idle_containers, is_failing, replica_state, service_state, warn};
use super::{Lookup, Scheduler, gauge};
use crate::cluster::Cluster;
use crate::cluster::kv::Database;
use crate::net::network::Network;
use crate::subsystem::*;
use crate::workloads::containers::{ContainerState, Containers};
use crate::workloads::vm::Guests;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::net::IpAddr;
use rayos_base::report::{Report, Value};
use rayos_base::sort::IndirectSort;
use rayos_base::sorted::{SortedMap, SortedSet};
use rayos_planner::planner;
use rayos_planner::rebalance;
use rayos_planner::state::{NodeNumber, ReplicaStatus, Resources, ScheduleState};
use rayos_raft::MemberRole;
use rayos_transport::PeerState;

/// These commands need no special rights, so even users who are limited to certain projects can run them. The commands
/// must therefore not show a workload's options, environment variables or output.
pub(super) const COMMANDS: CommandTable = &[
    command(
        Group::Workloads,
        "top",
        "show the CPU time and memory of this node's workloads",
        "schedule resources shows the load of all nodes, and threads that of the kernel.",
        &[sole_action(&[], READ_ONLY, read_only(top))],
    )
    .with_examples(&["top | sort memory desc"]),
    command(
        Group::Workloads,
        "ps",
        "list containers and virtual machines",
        "Lists the replicas of services on all nodes, and this node's own containers and virtual machines.",
        &[sole_action(&[], READ_ONLY, read_only(list_workloads))],
    ).with_examples(&["ps | where node=1"]),
    command(
    Group::Cluster,
    "cluster",
    "list, add, drain and remove nodes",
    "A newly installed node without node= is blank, and its screen shows the admit command that adds it. To replace a dead node that has node=, boot a machine with the same node=NUMBER, and run storage format disk0 there. If it does not join by itself, type there what cluster add prints here. Use remove only for a node without a successor, or whose disk was stolen. It refuses if data would be lost, unless you add --force; undrain cancels it.",
        actions! {
            "nodes" [] "list all nodes with their state, role and workloads", READ_ONLY, read_only(list_nodes);
        },
    ).with_examples(&["cluster nodes", "cluster overview", "cluster timeline --since 8h", "cluster admit token=7kq2-m9xd-04tb-hw55", "cluster update rayos.update", "cluster drain 3", "cluster remove 3", "cluster address add 10.77.0.250", "cluster rescue"]),
];

pub(crate) struct ClusterOverview {
    pub nodes: Vec<NodeSummary>,
    pub services: Vec<ServiceSummary>,
    pub workloads: Vec<Workload>,
}

pub(crate) struct NodeSummary {
    pub number: NodeNumber,
    pub address: Option<IpAddr>,
    /// `None` if the node is not a member of the Raft group.
    pub role: Option<MemberRole>,
    pub is_up: bool,
    pub is_self: bool,
    pub is_drained: bool,
}

pub(crate) struct ServiceSummary {
    pub name: String,
    pub state: ServiceState,
    pub wanted: usize,
    pub ready: usize,
    /// Whether a replica fits on no node, has crashed, or fails its probe.
    pub is_blocked: bool,
    /// The memory that a replica needs in order to start or move, if no node has that much available.
    pub missing_bytes: Option<u64>,
    /// Whether its program has failed, and its policy does not restart it.
    pub has_crashed: bool,
}

named_enum! {
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum ServiceState {
        Pending => "pending",
        Failing => "failing",
        RolledBack => "rolled back",
        Updating => "updating",
        Moving => "moving",
        Starting => "starting",
        Stopped => "stopped",
        Completed => "completed",
        Scheduled => "scheduled",
        Running => "running",
    }
}

named_enum! {
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum WorkloadKind {
        Container => "container",
        Vm => "vm",
    }
}

pub(crate) struct Workload {
    pub name: String,
    pub kind: WorkloadKind,
    pub service: Option<String>,
    pub has_failed: bool,
    pub is_running: bool,
    pub node: NodeNumber,
    state: &'static str,
    image: Option<String>,
    reserved_bytes: u64,
}

impl ClusterOverview {
    pub(crate) fn new(cx: &KernelContext) -> Self {
        let state = &cx.get::<Scheduler>().state;
        // A standalone machine is node 1.
        let own = cx.node_number().unwrap_or(1);
        let nodes = nodes(cx, own);
        let mut workloads = replicas(state, &nodes);
        workloads.extend(local_workloads(cx, own));
        Self {
            nodes,
            services: services(state),
            workloads,
        }
    }

    pub(crate) fn nodes_up(&self) -> usize {
        self.nodes.iter().filter(|it| it.is_up).count()
    }

    pub(crate) fn running(&self, kind: WorkloadKind) -> usize {
        let all = self.workloads.iter();
        all.filter(|it| it.kind == kind && it.is_running).count()
    }
}

/// Returns the resources that each node offers to containers. Nodes report these only once the cluster has a service;
/// until then, the result has only this node.
pub(crate) fn allocatable(cx: &KernelContext) -> Vec<Resources> {
    let state = &cx.get::<Scheduler>().state;
    if state.reports.is_empty() {
        let memory_bytes = cx.get::<Containers>().budget_bytes(true) as u64;
        return Vec::from([Resources {
            memory_bytes,
            ..gauge::hardware(cx)
        }]);
    }
    let present = state
        .reports
        .iter()
        .filter(|(node, _)| !state.gone.contains(*node));
    present
        .map(|(_, report)| state.container_capacity(report))
        .collect()
}

/// See `ScheduleState::node_without_spare_room`.
pub(crate) fn node_without_spare_room(cx: &KernelContext) -> Option<NodeNumber> {
    cx.get::<Scheduler>().state.node_without_spare_room()
}

/// Returns the names of the Linux services that cannot migrate, and that a drain therefore restarts.
pub(crate) fn restarted_by_drain(cx: &KernelContext) -> Vec<&str> {
    let services = planner::restarted_by_drain(&cx.get::<Scheduler>().state);
    services.into_keys().collect()
}

/// Whether `schedule rebalance` would help.
pub(crate) fn is_memory_uneven(cx: &KernelContext) -> bool {
    rebalance::is_uneven(&cx.get::<Scheduler>().state)
}

fn nodes(cx: &KernelContext, own: NodeNumber) -> Vec<NodeSummary> {
    let members = SortedMap::from_iter(cx.get::<Database>().member_roles());
    let peers = SortedMap::from_iter(cx.get::<Cluster>().peers().map(|it| (it.node, it)));
    let numbers = SortedSet::from_iter(members.keys().chain(peers.keys()).chain([&own]));
    let own_network = cx.get::<Network>().stack().peer_network();
    let all = numbers.into_iter().map(|&number| {
        let is_self = number == own;
        let peer = peers.get(&number);
        NodeSummary {
            number,
            address: if is_self {
                own_network.map(|it| it.address)
            } else {
                peer.map(|it| it.address.address)
            },
            role: members.get(&number).copied(),
            is_up: is_self || peer.is_some_and(|it| it.state == PeerState::Joined),
            is_self,
            is_drained: cx
                .get::<Scheduler>()
                .state
                .desired
                .drained
                .contains(&number),
        }
    });
    all.collect()
}

fn services(state: &ScheduleState) -> Vec<ServiceSummary> {
    let services = state.desired.services.iter();
    let services = services.filter(|(name, _)| !state.desired.jobs.contains(*name));
    let all = services.map(|(name, service)| {
        let mut replicas = state.plan.staying_replicas(name);
        let is_unplaced =
            state.plan.rollouts.contains_key(name) && replicas.clone().count() < service.replicas;
        let is_unwell = |it| match state.status(it) {
            Some(ReplicaStatus::Probing(probes)) => !probes.error.is_empty() && !state.is_ready(it),
            Some(
                ReplicaStatus::Failed(_) | ReplicaStatus::Unready(_) | ReplicaStatus::Blocked(_),
            ) => true,
            _ => is_failing(state, it),
        };
        let missing_bytes = state.memory_shortage(name);
        let has_crashed = state.plan.has_crashed(name);
        ServiceSummary {
            name: name.clone(),
            state: service_state(state, name, service),
            wanted: state.wanted_running(name).max(has_crashed.into()),
            ready: state.ready_replicas(name).count(),
            is_blocked: is_unplaced || missing_bytes.is_some() || replicas.any(is_unwell),
            missing_bytes,
            has_crashed,
        }
    });
    all.collect()
}

fn replicas(state: &ScheduleState, nodes: &[NodeSummary]) -> Vec<Workload> {
    let mut replicas = Vec::from_iter(&state.plan.replicas);
    replicas.sort_indirect_by_key(|it| (&it.service, it.id));
    let all = replicas.into_iter().map(|it| {
        // Check that the replica's node is up, whatever status that node has last reported. Without a quorum, the last
        // report of a dead node stays in the store.
        let is_up = nodes
            .iter()
            .any(|node| node.number == it.node && node.is_up);
        let (label, _) = replica_state(state, it);
        let template = state.plan.template(it);

        Workload {
            name: it.name(),
            kind: if it.needs.is_machine() {
                WorkloadKind::Vm
            } else {
                WorkloadKind::Container
            },
            service: Some(it.service.clone()),
            has_failed: state.crash_of(it).is_some(),
            is_running: is_up && state.is_ready(it),
            node: it.node,
            state: if is_up || state.is_completed(it) {
                label
            } else {
                "node down"
            },
            image: template.map(|template| template.image.clone()),
            reserved_bytes: if state.is_completed(it) {
                0
            } else {
                it.needs.resources.memory_bytes
            },
        }
    });
    all.collect()
}

fn local_workloads(cx: &KernelContext, node: NodeNumber) -> impl Iterator<Item = Workload> {
    let containers = cx.get::<Containers>().table.listed();
    let containers = containers.filter(|it| !it.settings.is_scheduled());
    let containers = containers.map(move |it| Workload {
        name: it.settings.name.to_string(),
        kind: WorkloadKind::Container,
        service: None,
        has_failed: it.lifecycle.has_failed(),
        is_running: it.state() == ContainerState::Running,
        node,
        state: it.state().name(),
        image: Some(it.settings.image.to_string()),
        reserved_bytes: it.reserved_bytes as u64,
    });

    let vms = cx
        .get::<Guests>()
        .summaries()
        .filter(|it| !it.settings.is_scheduled)
        .map(move |it| Workload {
            name: it.settings.name.to_string(),
            kind: WorkloadKind::Vm,
            service: None,
            has_failed: it.has_failed,
            is_running: it.is_running,
            node,
            state: it.state,
            image: Some(it.settings.spec.kernel.clone()),
            reserved_bytes: it.statistics.reserved_bytes as u64,
        });
    containers.chain(vms)
}

fn list_workloads(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let mut table = report.table("workloads", columns![name kind service node state image]);
    for it in ClusterOverview::new(cx).workloads {
        let service = it.service.unwrap_or_default();
        table.row(cells! {
            it.name.as_str(), it.kind.name(), service.as_str(), it.node, it.state, it.image.as_deref()
        });
    }
    for it in idle_containers(&cx.get::<Scheduler>().state) {
        table.row(cells! {
            it.name.as_str(), WorkloadKind::Container.name(), it.service, it.node, it.state.as_str(), it.image
        });
    }
    warn(cx, report);
    Ok(())
}

fn top(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let containers = cx
        .get::<Containers>()
        .table
        .listed()
        .filter(|it| it.is_alive());
    let mut rows = Vec::from_iter(
        containers.map(|it| (&it.settings.name, it.busy, Value::from(it.memory_bytes))),
    );
    let vms = cx
        .get::<Guests>()
        .summaries()
        .map(|it| (&it.settings.name, it.statistics))
        .filter(|(_, it)| it.reserved_bytes > 0);
    rows.extend(vms.map(|(name, it)| (name, it.busy, it.used_bytes.into())));
    rows.sort_indirect_by_key(|(_, busy, _)| core::cmp::Reverse(*busy));
    let mut table = report.table("this node", columns![name cpu_time_ns memory_bytes]);
    for (name, busy, memory) in rows {
        table.row(cells! { name.as_str(), busy, memory });
    }
    if cx.get::<Cluster>().peers().next().is_some() {
        report
            .text("")
            .line("for the other nodes, see schedule resources");
    }
    Ok(())
}

fn list_nodes(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let cluster = ClusterOverview::new(cx);
    let schedule = &cx.get::<Scheduler>().state;
    let leader = cx.get::<Database>().leader();

    let columns = columns![node address state role workloads reserved_bytes local];
    let mut table = report.table("nodes", columns);
    for node in &cluster.nodes {
        let state = if !node.is_up {
            "down"
        } else if !node.is_drained {
            "up"
        } else if schedule.plan.replicas_on(node.number).next().is_some() {
            "draining"
        } else {
            "drained"
        };
        let role = if leader == Some(node.number) {
            "leader"
        } else {
            node.role.map_or("none", |it| it.name())
        };

        let address = node.address.map(|it| it.to_string());
        let workloads = cluster.workloads.iter().filter(|it| it.node == node.number);
        let reserved = workloads
            .clone()
            .map(|it| it.reserved_bytes)
            .fold(0, u64::saturating_add);
        let running = workloads.filter(|it| it.is_running).count();
        table.row(cells! { node.number, address.as_deref(), state, role, running, reserved, node.is_self });
    }

    let blank_nodes = cx.get::<Cluster>().blank_nodes(cx);
    if !blank_nodes.is_empty() {
        let mut table = report.table("blank nodes", columns![address state]);
        for address in blank_nodes {
            table.row(cells! { format_args!("{address}"), "unauthenticated" });
        }
        report
            .text("")
            .line("to add one, type the cluster admit command that its screen shows");
    }
    Ok(())
}
