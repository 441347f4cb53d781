//! The replicated state: desired state, plan and node reports.
//!
//! Each part has one kind of writer: commands write the desired state, the leader the plan, and each node its own
//! report.
//!
//! Each plan is stored in a field named by its number and is never overwritten; only the highest number counts. If two
//! leaders build on the same plan, only one succeeds, and a late write has no effect.

use super::dependency::ResumeWait;
use super::lease::NodeLeases;
use super::memory::{MemoryRecord, MemoryReport};
use super::peers::PeerScope;
use super::retained::RetainedReplica;
use super::run::{RunRequest, RunStatus};
use super::shared_path::FileServers;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::{vec, vec::Vec};
use core::net::{IpAddr, Ipv4Addr};
use core::ops::Range;
use rayos_base::digest::Digest;
use rayos_base::membership::is_on_cluster_network;
use rayos_base::sort::IndirectSort;
use rayos_base::sorted::{SortedMap, SortedSet};
use rayos_base::time::Instant;
use rayos_redis::state::system::{FieldCondition, TableUpdate};
use rayos_redis::state::value::Hash;
use rayos_service_spec::lifecycle::Dependency;
use rayos_service_spec::name::NAME_BYTES_MAX;
use rayos_service_spec::placement::{GroupPolicy, Placement};
use rayos_service_spec::runtime::{RuntimeFeatures, RuntimeKind};
use rayos_service_spec::{ServiceSpec, VmSpec};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

pub const DESIRED_STATE: &str = "schedule:requests";
const PLANS: &str = "schedule:plans";
const REPORTS: &str = "schedule:reports";
/// The format version, stored as the first byte of every value. Change it when a type in `state.rs`,
/// `ServiceSpec` or `VmSpec` changes.
const FORMAT: u8 = 14;

pub type NodeNumber = u8;
pub type ReplicaId = u32;

/// The connection count reported for a VM, whose connections are unknown.
pub const UNKNOWN_CONNECTIONS: usize = usize::MAX;

/// Replicas take the mesh's requests on these ports of their nodes.
pub const MESH_PORTS: Range<u16> = 20_000..20_000 + REPLICA_SLOTS;
/// Replicas take all other connections on these. Each begins with a PROXY header, which names the port that it is for.
pub const PROXY_PORTS: Range<u16> = MESH_PORTS.end..MESH_PORTS.end + REPLICA_SLOTS;
/// A slot is an address and a port of each range. The planner skips an id whose slot is taken.
const REPLICA_SLOTS: u16 = 1000;
const _: () = assert!(crate::REPLICAS_MAX + crate::SCHEDULED_SERVICES_MAX < REPLICA_SLOTS as usize);
/// The first replica address.
const ADDRESSES: Ipv4Addr = Ipv4Addr::new(10, 77, 128, 0);

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Resources {
    /// CPU time, in percent of one core.
    pub cpu_percent: u64,
    pub memory_bytes: u64,
    pub containers: u64,
    pub gpus: u64,
    pub network_bytes_per_s: u64,
    pub disk_bytes: u64,
    /// CPU time that real-time tasks guarantee, in percent of one core. It is never oversubscribed.
    pub real_time_percent: u64,
}

impl Resources {
    pub const NONE: Self = Self {
        cpu_percent: 0,
        memory_bytes: 0,
        containers: 0,
        gpus: 0,
        network_bytes_per_s: 0,
        disk_bytes: 0,
        real_time_percent: 0,
    };

    pub const fn saturating_add(self, other: Self) -> Self {
        Self {
            cpu_percent: self.cpu_percent.saturating_add(other.cpu_percent),
            memory_bytes: self.memory_bytes.saturating_add(other.memory_bytes),
            containers: self.containers.saturating_add(other.containers),
            gpus: self.gpus.saturating_add(other.gpus),
            network_bytes_per_s: self
                .network_bytes_per_s
                .saturating_add(other.network_bytes_per_s),
            disk_bytes: self.disk_bytes.saturating_add(other.disk_bytes),
            real_time_percent: self
                .real_time_percent
                .saturating_add(other.real_time_percent),
        }
    }
}

named_enum! {
    /// Chooses among nodes that are equally good for a group.
    #[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
    #[serde(rename_all = "lowercase")]
    pub enum PlacementStrategy {
        /// The emptiest node.
        Balanced => "balanced",
        /// The node with the lowest number.
        FirstFit => "firstfit",
        /// The fullest node.
        BestFit => "bestfit",
        /// Chooses, among the nodes in use, the one whose free CPU and free memory stay best balanced. This avoids
        /// using up one resource while the other is left over.
        BinPack => "binpack",
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PlacementPolicy {
    pub strategy: PlacementStrategy,
    /// How much of a node's CPU may be reserved; more than 100 oversubscribes it.
    pub cpu_percent: u64,
}

impl Default for PlacementPolicy {
    fn default() -> Self {
        Self {
            strategy: PlacementStrategy::Balanced,
            cpu_percent: 100,
        }
    }
}

/// Who decides that a service runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum Binding {
    /// The leader places its replicas, and they start only under a lease.
    #[default]
    Cluster,
    /// It belongs to one node and needs no quorum, like a static pod of Kubernetes. Its only replica has its name.
    Node,
}

/// A replica's placement requirements.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Requirements {
    pub binding: Binding,
    pub resources: Resources,
    pub group: String,
    pub placement: GroupPolicy,
    /// The only node that the replica may run on.
    pub node: Option<NodeNumber>,
    /// The replicas of a pod are never on two nodes.
    pub pod: Option<String>,
    pub priority: u8,
    /// Whether the desired replica count must never be exceeded, even during an update or a partition.
    pub is_exclusive: bool,
    /// Its distributed volumes. The replicas that have one in common are never on two nodes.
    pub volumes: Vec<String>,
    pub runtime: RuntimeKind,
}

impl Requirements {
    pub const fn features(&self) -> &'static RuntimeFeatures {
        self.runtime.features()
    }

    /// Whether this is a virtual machine, which uses no container slot or container memory.
    pub const fn is_machine(&self) -> bool {
        !self.features().is_container
    }

    pub fn can_change_node(&self) -> bool {
        self.binding == Binding::Cluster && self.node.is_none()
    }

    pub fn shares_pod_with(&self, other: &Self) -> bool {
        self.pod.is_some() && self.pod == other.pod
    }
}

/// One version of a service.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ServiceTemplate {
    /// Identifies this version by a hash of its content. Replicas of any other revision are replaced.
    pub revision: u32,
    /// The service's name. It is part of the content, so that two services never have the same revision.
    pub name: String,
    pub needs: Requirements,
    pub dependencies: Vec<Dependency>,
    pub image: String,
    pub digest: Digest,
    /// The specification is shared, because every plan copies the templates. For a virtual machine, it has only the
    /// placement.
    pub spec: Arc<ServiceSpec>,
    /// `None` for a service of containers.
    pub vm: Option<Arc<VmSpec>>,
    /// Whether the service has a port to which the mesh sends requests.
    pub is_served: bool,
    /// The ports that every node opens for the service, each with the container's port that it leads to.
    pub ports: SortedMap<u16, u16>,
    pub peer_scope: Option<PeerScope>,
    /// Like `ports`.
    pub udp_ports: SortedMap<u16, u16>,
}

impl ServiceTemplate {
    /// Whether its replicas listen on one of `PROXY_PORTS`.
    pub fn has_proxy_port(&self) -> bool {
        !self.ports.is_empty() || self.peer_scope.is_some()
    }

    /// Encodes what tells one version from another. The fields that are left out follow from the others.
    pub fn content(&self) -> Vec<u8> {
        let mut spec = ServiceSpec::clone(&self.spec);
        // `needs` has the placement with its defaults filled in, so spelling out a default is no new version.
        spec.placement = Placement::default();
        if self.needs.binding == Binding::Cluster {
            // Nodes take the log's limits from the configuration, so a change replaces no replica.
            spec.resources.log_bytes = None;
            spec.resources.log_age = None;
        }

        // The runtime follows from the program. A node may no longer know it once the image has lost its name, and that
        // must replace no replica.
        let mut needs = self.needs.clone();
        needs.runtime = RuntimeKind::default();

        let program = (&self.image, self.digest, &self.vm);
        encode(&(&self.name, needs, program, spec))
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Service {
    pub replicas: usize,
    pub template: ServiceTemplate,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct DesiredState {
    pub services: SortedMap<String, Service>,
    pub drained: SortedSet<NodeNumber>,
    /// A drained node that is about to reboot.
    pub rebooting: Option<NodeNumber>,
    pub moves: SortedMap<ReplicaId, NodeNumber>,
    /// The requested migrations, each with its target node and a random request ID. Each request is tried once.
    pub migrations: SortedMap<ReplicaId, (NodeNumber, u32)>,
    /// The nodes that are powering off with the cluster or have not returned from that, each with its boot at the time.
    pub power_offs: SortedMap<NodeNumber, u64>,
    pub policy: PlacementPolicy,
    /// Those of `services` that are retained.
    pub retained: SortedMap<String, RunRequest>,
    /// The services that run on a schedule. They have no replicas between their runs.
    pub jobs: SortedSet<String>,
    /// What each retained service waits for when the cluster starts it again; see `dependency`.
    pub resume_after: SortedMap<String, ResumeWait>,
    pub file_servers: FileServers,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum ReplicaPhase {
    #[default]
    Active,
    /// A replica of higher priority has preempted this one, which stops once its replacement is ready.
    Yielding,
    /// The replica has been stopping since the plan with this number. It holds its resources until it is known to have
    /// stopped.
    Leaving(u64),
    /// Its program has exited with code 0 and is not restarted. It stays in the plan, on no node, so that it does not
    /// run again.
    Completed,
}

/// A container on a node. Its revision never changes; an update replaces the replica.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Replica {
    pub id: ReplicaId,
    pub service: String,
    pub revision: u32,
    pub node: NodeNumber,
    pub needs: Requirements,
    pub phase: ReplicaPhase,
    /// The migration in progress. During a migration, the replica holds resources on both nodes, and neither node
    /// restarts the replica.
    pub migration: Option<PlannedMigration>,
    /// ID of the last migration request that was processed.
    pub last_request_id: Option<u32>,
    /// The number of consecutive failed migrations, not counting those that an operator requested.
    pub failed_migrations: u8,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PlannedMigration {
    /// The sequence number. All nodes run migrations in this order, which prevents deadlock. The replicas that share a
    /// sandbox migrate together, under one number.
    pub number: u32,
    pub to: NodeNumber,
    pub request_id: Option<u32>,
}

/// The final result of a migration on one node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum MigrationOutcome {
    /// The migration failed for the given reason, and the source still has the container.
    Kept(String),
    /// The source has handed the container over. Statistics are included if the destination confirmed that the
    /// container is running.
    Left(Option<MigrationStats>),
    /// The container is running on the destination. `broken` is the number of connections that were lost.
    Arrived { broken: usize },
    /// The migration failed for the given reason before the destination ran the container.
    Missed(String),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MigrationStats {
    /// The downtime in nanoseconds. It starts before the source's last slice, and ends when the source receives
    /// `Running`.
    pub pause_ns: u64,
    pub sent_bytes: u64,
    pub connections: usize,
}

/// A migration that is over, or was not possible.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PastMigration {
    pub container: String,
    pub from: NodeNumber,
    pub to: Option<NodeNumber>,
    pub request_id: Option<u32>,
    pub result: MigrationResult,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum MigrationResult {
    Migrated {
        stats: Option<MigrationStats>,
        broken: usize,
    },
    Stayed(String),
    Replaced(String),
}

impl Replica {
    /// The nodes on which the replica may be running.
    pub fn nodes(&self) -> impl Iterator<Item = NodeNumber> + use<> {
        let own = (self.phase != ReplicaPhase::Completed).then_some(self.node);
        own.into_iter().chain(self.migration.map(|it| it.to))
    }

    pub fn is_on(&self, node: NodeNumber) -> bool {
        self.nodes().any(|it| it == node)
    }

    /// The replica's node once any migration has completed.
    pub fn target_node(&self) -> NodeNumber {
        self.migration.map_or(self.node, |it| it.to)
    }

    pub fn name(&self) -> String {
        match self.needs.binding {
            Binding::Cluster => replica_name(&self.service, self.id),
            Binding::Node => self.service.clone(),
        }
    }

    pub const fn is_leaving(&self) -> bool {
        matches!(self.phase, ReplicaPhase::Leaving(_))
    }
}

/// Returns `SERVICE-ID`. A long service name is cut, since the ID alone is unique.
pub fn replica_name(service: &str, id: ReplicaId) -> String {
    let suffix = format!("-{id}");
    let end = service.floor_char_boundary(NAME_BYTES_MAX - suffix.len());
    [&service[..end], &suffix].concat()
}

pub const fn slot_of(id: ReplicaId) -> u16 {
    (id % REPLICA_SLOTS as u32) as u16
}

pub const fn port_of(id: ReplicaId) -> u16 {
    MESH_PORTS.start + slot_of(id)
}

pub const fn proxy_port_of(id: ReplicaId) -> u16 {
    PROXY_PORTS.start + slot_of(id)
}

pub const fn address_of(id: ReplicaId) -> IpAddr {
    IpAddr::V4(Ipv4Addr::from_bits(
        ADDRESSES.to_bits() + slot_of(id) as u32,
    ))
}

/// Which version of a service is to run.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Rollout {
    pub target: ServiceTemplate,
    /// The last version whose replicas all became ready.
    pub stable: Option<ServiceTemplate>,
    /// The stable version that preceded `stable`.
    pub previous: Option<ServiceTemplate>,
    /// A revision that was rolled back, and why.
    pub rejected: Option<RejectedRevision>,
    pub memory: Option<MemoryRecord>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RejectedRevision {
    pub revision: u32,
    pub crash: ReplicaCrash,
}

impl Rollout {
    /// Whether the target has been ready before.
    pub(crate) fn is_stable(&self) -> bool {
        self.stable
            .as_ref()
            .is_some_and(|it| it.revision == self.target.revision)
    }

    pub fn templates(&self) -> impl Iterator<Item = &ServiceTemplate> {
        [&self.target]
            .into_iter()
            .chain(&self.stable)
            .chain(&self.previous)
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Plan {
    /// Sequence number, one higher than that of the preceding plan.
    pub number: u64,
    pub last_id: ReplicaId,
    pub rollouts: SortedMap<String, Rollout>,
    pub replicas: Vec<Replica>,
    pub last_migration: u32,
    /// The most recent migrations.
    pub past_migrations: Vec<PastMigration>,
    /// By service.
    pub retained: SortedMap<String, RetainedReplica>,
    /// How the retained containers that were removed last have ended, for nodes that have skipped plans.
    pub removed: Vec<(u64, RunStatus)>,
    /// By service, the node of each replica that has failed over and has not returned; see `homes`.
    pub homes: SortedMap<String, Vec<NodeNumber>>,
}

impl Plan {
    pub fn replicas_of<'a>(
        &'a self,
        service: &'a str,
    ) -> impl Iterator<Item = &'a Replica> + Clone {
        self.replicas.iter().filter(move |it| it.service == service)
    }

    /// The replicas of a service that are not being stopped.
    pub fn staying_replicas<'a>(
        &'a self,
        service: &'a str,
    ) -> impl Iterator<Item = &'a Replica> + Clone {
        self.replicas_of(service).filter(|it| !it.is_leaving())
    }

    /// The replicas that run on `node` or are migrating to it.
    pub fn replicas_on(&self, node: NodeNumber) -> impl Iterator<Item = &Replica> + Clone {
        self.replicas.iter().filter(move |it| it.is_on(node))
    }

    pub fn template(&self, replica: &Replica) -> Option<&ServiceTemplate> {
        let mut templates = self.rollouts.get(&replica.service)?.templates();
        templates.find(|it| it.revision == replica.revision)
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ReplicaStatus {
    /// The node does not have the image yet.
    Pulling,
    Starting,
    /// The replica is not ready for the given reason, such as a probe's error.
    Unready(String),
    Ready,
    Failed(ReplicaCrash),
    /// The program has exited with code 0 and is not restarted.
    Completed,
    /// The replica needs an operator, because it is paused or lacks a secret.
    Blocked(String),
    /// The program runs, but does not pass all its probes.
    Probing(ProbeStatus),
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ProbeStatus {
    pub readiness: Readiness,
    /// Empty until an attempt has failed.
    pub error: String,
    /// Set once the grace period is over.
    pub failure: Option<ReplicaCrash>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Readiness {
    /// It takes no clients.
    Unready,
    /// Only the service's health check does not pass. It takes clients, but holds up a rollout.
    Accepting,
    /// Only the image's health check does not pass, which the user has not asked for.
    Ready,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ReplicaCrash {
    pub reason: String,
    /// The tail of the program's output.
    pub output: String,
    /// Whether it has exited with code 0, and waits for its restart.
    pub is_clean_exit: bool,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct NodeReport {
    /// The number of the plan that the node follows.
    pub plan: u64,
    pub address: Option<IpAddr>,
    /// Whether `address` is in the subnet of the cluster's own address.
    pub is_in_cluster_subnet: bool,
    pub region: Option<String>,
    /// Resources available to the scheduler, excluding those used by manually started containers.
    pub capacity: Resources,
    /// Measured CPU, memory and bandwidth usage of all the node's containers.
    pub load: Resources,
    /// Replicas whose programs can be saved.
    pub savable: SortedSet<ReplicaId>,
    /// Outcomes by migration number; `None` for the one in progress.
    pub migrations: SortedMap<u32, Option<MigrationOutcome>>,
    /// The status of every replica that may be running on the node.
    pub replicas: SortedMap<ReplicaId, ReplicaStatus>,
    /// Digest prefixes of the needed images that the node has.
    pub images: SortedSet<u64>,
    /// The memory available to scheduled virtual machines.
    pub machine_bytes: u64,
    pub linux_memory: LinuxMemory,
    pub memory: MemoryReport,
    /// Digest prefixes of the Linux images that the node has unpacked.
    pub unpacked: SortedSet<u64>,
    /// The addresses of all its cards, which containers must neither reach nor claim. The IPv6 link-local ones follow
    /// from the cards' MAC addresses, and so stand for those too.
    pub card_addresses: Vec<IpAddr>,
    /// The addresses that its containers have on the LAN, by their MAC addresses.
    pub lan_addresses: SortedMap<[u8; 6], core::net::Ipv4Addr>,
    /// A random number that changes when the node restarts.
    pub boot: u64,
    pub runs: SortedMap<ReplicaId, RunStatus>,
    /// The containers of the services that are bound to the node.
    pub bound: SortedMap<String, RunStatus>,
    /// The commands that jobs run inside its replicas, by the keys of the runs.
    pub execs: SortedMap<u64, RunStatus>,
    /// Whether the node has stopped all its workloads for a power-off of the cluster.
    pub is_ready_for_power_off: bool,
}

/// The digest prefix that identifies an image in reports.
pub fn short_id(digest: &Digest) -> u64 {
    digest.first_chunk().copied().map_or(0, u64::from_be_bytes)
}

/// The memory that a node offers to Linux containers.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum LinuxMemory {
    /// That of all containers.
    #[default]
    Shared,
    /// This many bytes, because the other containers are interpreted, and use the heap.
    Separate(u64),
    /// None, because the node cannot run virtual machines.
    Unavailable,
}

/// One node's view of the scheduler's state at one log position.
#[derive(Clone, Debug, Default)]
pub struct ScheduleState {
    pub desired: DesiredState,
    pub plan: Plan,
    pub reports: SortedMap<NodeNumber, NodeReport>,
    /// Nodes whose leases have certainly run out.
    pub gone: SortedSet<NodeNumber>,
    /// Those of `gone` that have been silent for much longer than a reboot takes.
    pub long_gone: SortedSet<NodeNumber>,
    /// Nodes whose reports may be from before a power cut of the whole cluster, or a loss of quorum.
    pub unconfirmed: SortedSet<NodeNumber>,
    /// Nodes that went away with all the others, and are given time to return; see `outage`.
    pub awaited: SortedSet<NodeNumber>,
}

impl ScheduleState {
    /// Whether the node is gone, but keeps its replicas because it is awaited. Draining the node ends the wait.
    pub fn is_late(&self, node: NodeNumber) -> bool {
        self.gone.contains(&node)
            && self.awaited.contains(&node)
            && !self.desired.drained.contains(&node)
    }

    /// Whether the node's replicas are to start elsewhere. Only then may the connections to them be reset.
    pub fn is_lost(&self, node: NodeNumber) -> bool {
        self.gone.contains(&node) && !self.is_late(node)
    }

    pub fn lost_nodes(&self) -> SortedSet<NodeNumber> {
        let gone = self.gone.iter().copied();
        gone.filter(|node| self.is_lost(*node)).collect()
    }

    /// Whether the node's report is recent enough to tell what runs there.
    pub fn has_current_report(&self, node: NodeNumber) -> bool {
        !self.gone.contains(&node) && !self.unconfirmed.contains(&node)
    }

    /// A node's capacity for the kinds of container that the cluster has.
    pub fn container_capacity(&self, report: &NodeReport) -> Resources {
        let mut capacity = report.capacity;
        let mut rollouts = self.plan.rollouts.values();
        let has_sandboxes = rollouts.any(|it| it.target.needs.features().has_sandbox);
        if let LinuxMemory::Separate(bytes) = report.linux_memory
            && has_sandboxes
        {
            capacity.memory_bytes = capacity.memory_bytes.saturating_add(bytes);
        }
        capacity
    }

    pub fn status(&self, replica: &Replica) -> Option<&ReplicaStatus> {
        if replica.phase == ReplicaPhase::Completed {
            return Some(&ReplicaStatus::Completed);
        }
        // The node's last report must not attract clients for as long as the node is awaited.
        if self.is_late(replica.node) {
            return None;
        }
        match self.reports.get(&replica.node)?.replicas.get(&replica.id) {
            // The replica was ready when the migration began, and has since left the source node.
            None | Some(ReplicaStatus::Starting) if replica.migration.is_some() => {
                Some(&ReplicaStatus::Ready)
            }
            status => status,
        }
    }

    pub fn migration_outcome(
        &self,
        node: NodeNumber,
        migration: PlannedMigration,
    ) -> Option<&MigrationOutcome> {
        self.reports
            .get(&node)?
            .migrations
            .get(&migration.number)?
            .as_ref()
    }

    /// A node's address, if replica addresses can be routed to it. That takes a link that carries packets with any
    /// address, which those of clouds do not. The cluster's own address needs such a link too, so its subnet qualifies.
    pub fn cluster_address(&self, node: NodeNumber) -> Option<IpAddr> {
        let report = self.reports.get(&node)?;
        report
            .address
            .filter(|it| report.is_in_cluster_subnet || is_on_cluster_network(*it))
    }

    /// The address of `to`, if replicas can migrate there. Those with a floating address need a `cluster_address`.
    pub fn migration_address(&self, from: NodeNumber, to: NodeNumber) -> Option<IpAddr> {
        match self.cluster_address(from) {
            Some(_) => self.cluster_address(to),
            None => self.reports.get(&to)?.address,
        }
    }

    /// Returns `None` unless the replica runs and stays.
    pub(crate) fn readiness(&self, replica: &Replica) -> Option<Readiness> {
        match self.status(replica)? {
            _ if replica.is_leaving() => None,
            ReplicaStatus::Ready => Some(Readiness::Ready),
            ReplicaStatus::Probing(probes) => Some(probes.readiness),
            _ => None,
        }
    }

    pub fn is_ready(&self, replica: &Replica) -> bool {
        self.readiness(replica) == Some(Readiness::Ready)
    }

    pub(crate) fn is_healthy(&self, replica: &Replica) -> bool {
        !replica.is_leaving() && self.status(replica) == Some(&ReplicaStatus::Ready)
    }

    /// The replicas that get clients: the healthy ones, or else all that take any.
    pub fn available_replicas<'a>(&'a self, service: &'a str) -> impl Iterator<Item = &'a Replica> {
        let replicas = self.plan.replicas_of(service);
        let has_healthy = replicas.clone().any(|it| self.is_healthy(it));
        replicas.filter(move |it| {
            if has_healthy {
                return self.is_healthy(it);
            }
            matches!(
                self.readiness(it),
                Some(Readiness::Accepting | Readiness::Ready)
            )
        })
    }

    pub fn ready_replicas<'a>(&'a self, service: &'a str) -> impl Iterator<Item = &'a Replica> {
        self.plan
            .replicas_of(service)
            .filter(|it| self.is_ready(it))
    }

    pub fn is_completed(&self, replica: &Replica) -> bool {
        self.status(replica) == Some(&ReplicaStatus::Completed)
    }

    /// How many replicas of a service should be running, which excludes those that have completed.
    pub fn wanted_running(&self, service: &str) -> usize {
        if self.plan.is_dormant(service) {
            return 0;
        }
        let wanted = self
            .desired
            .services
            .get(service)
            .map_or(0, |it| it.replicas);
        let completed = self
            .plan
            .staying_replicas(service)
            .filter(|it| self.is_completed(it));
        wanted.saturating_sub(completed.count())
    }

    /// Whether the replica's last run has ended with code 0.
    pub fn has_succeeded(&self, replica: &Replica) -> bool {
        match self.status(replica) {
            Some(ReplicaStatus::Completed) => true,
            Some(ReplicaStatus::Failed(crash)) => crash.is_clean_exit,
            _ => false,
        }
    }

    /// Returns why the replica has failed, if it has.
    pub fn crash_of(&self, replica: &Replica) -> Option<&ReplicaCrash> {
        match self.status(replica)? {
            ReplicaStatus::Failed(crash) => Some(crash),
            ReplicaStatus::Probing(probes) if probes.readiness != Readiness::Ready => {
                probes.failure.as_ref()
            }
            _ => None,
        }
    }

    /// Whether the replica hands its requests to those on other nodes, because it cannot escape a reboot.
    pub fn stops_for_reboot(&self, replica: &Replica) -> bool {
        let mut ready = self.ready_replicas(&replica.service);
        self.desired.rebooting == Some(replica.node)
            && replica.phase == ReplicaPhase::Active
            && replica.migration.is_none()
            && ready.any(|it| it.node != replica.node)
    }

    /// Whether the replica is up to date and not due for replacement.
    pub fn is_current(&self, replica: &Replica) -> bool {
        let rollout = self.plan.rollouts.get(&replica.service);
        let may_stay = match replica.phase {
            ReplicaPhase::Active => {
                replica.migration.is_some() || !self.desired.drained.contains(&replica.node)
            }
            ReplicaPhase::Completed => true,
            ReplicaPhase::Yielding | ReplicaPhase::Leaving(_) => false,
        };
        may_stay
            && rollout.is_some_and(|it| it.target.revision == replica.revision)
            && !self.desired.moves.contains_key(&replica.id)
    }
}

/// One field of the table of requests.
#[derive(Serialize, Deserialize)]
pub enum DesiredEntry {
    Move(ReplicaId, NodeNumber),
    Migrate(ReplicaId, (NodeNumber, u32)),
    PowerOff(NodeNumber, u64),
}

impl DesiredEntry {
    fn field(&self) -> String {
        match self {
            Self::Move(id, _) => format!("move {id}"),
            Self::Migrate(id, _) => format!("migrate {id}"),
            Self::PowerOff(node, _) => format!("poweroff {node}"),
        }
    }

    pub fn to_update(&self) -> TableUpdate {
        TableUpdate::new(DESIRED_STATE).put(&self.field(), encode(self))
    }

    /// Returns an update that writes all entries at once.
    pub fn update_of(entries: impl Iterator<Item = Self>) -> TableUpdate {
        let update = TableUpdate::new(DESIRED_STATE);
        entries.fold(update, |update, it| update.put(&it.field(), encode(&it)))
    }

    pub fn to_deletion(&self) -> TableUpdate {
        TableUpdate::new(DESIRED_STATE).delete(&self.field())
    }

    fn add_to(self, desired: &mut DesiredState) {
        match self {
            Self::Move(id, node) => desired.moves.extend([(id, node)]),
            Self::Migrate(id, request) => desired.migrations.extend([(id, request)]),
            Self::PowerOff(node, boot) => desired.power_offs.extend([(node, boot)]),
        }
    }
}

pub fn plan_update(plan: &Plan) -> TableUpdate {
    let field = plan.number.to_string();
    TableUpdate::new(PLANS)
        .require(&field, FieldCondition::Absent)
        .put(&field, encode(plan))
}

pub fn report_update(node: NodeNumber, heartbeat: u64, report: &NodeReport) -> TableUpdate {
    let value = encode(&(node, heartbeat, report));
    TableUpdate::new(REPORTS).put(&node.to_string(), value)
}

pub fn encode(value: &impl Serialize) -> Vec<u8> {
    // Writing to a vector does not fail.
    postcard::serialize_with_flavor(value, vec![FORMAT]).unwrap_or_default()
}

/// Returns the value and the remaining bytes.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<(T, &[u8])> {
    postcard::take_from_bytes(bytes.strip_prefix(&[FORMAT])?).ok()
}

/// Keeps a `ScheduleState` up to date with the store.
#[derive(Default)]
pub struct ScheduleReader {
    /// The part of the desired state that is not in the configuration.
    pub table: DesiredState,
    /// The version of each table when it was last read.
    versions: [u64; 3],
    /// The number of a plan that has been replaced by a later one.
    superseded: Option<u64>,
}

impl ScheduleReader {
    /// Reads the state, and returns whether anything but heartbeats has changed. If the plan or a request has an
    /// unknown format, returns `None` and renews no lease.
    pub fn read<'a>(
        &mut self,
        now: Instant,
        table: impl Fn(&str) -> Option<(u64, Option<&'a Hash>)>,
        state: &mut ScheduleState,
        leases: &mut NodeLeases,
    ) -> Option<bool> {
        let hashes = [DESIRED_STATE, PLANS, REPORTS].map(|name| table(name).unwrap_or_default());
        let [desired, plans, reports] = [0, 1, 2].map(|index| {
            let (version, hash) = hashes[index];
            if version == self.versions[index] {
                return None;
            }
            Some(hash.into_iter().flat_map(|it| it.iter()))
        });
        let mut has_changed = desired.is_some() || plans.is_some();

        if let Some(fields) = desired {
            let mut desired = DesiredState::default();
            for (_, value) in fields {
                decode::<DesiredEntry>(value)?.0.add_to(&mut desired);
            }
            self.table = desired;
        }

        if let Some(fields) = plans {
            let mut plans = Vec::new();
            for (field, value) in fields {
                let number: u64 = str::from_utf8(field).ok()?.parse().ok()?;
                plans.push((number, value));
            }
            plans.sort_indirect_by_key(|(number, _)| *number);
            state.plan = match plans.pop() {
                Some((_, value)) => decode(value)?.0,
                None => Plan::default(),
            };
            self.superseded = plans.first().map(|(number, _)| *number);
        }

        for (field, value) in reports.into_iter().flatten() {
            let Some(((node, heartbeat, report), _)) =
                decode::<(NodeNumber, u64, NodeReport)>(value)
            else {
                // A node that writes another format cannot read the plan, so it has no lease. A heartbeat that never
                // changes makes it count as gone.
                if let Some(node) = str::from_utf8(field).ok().and_then(|it| it.parse().ok()) {
                    leases.on_heartbeat_seen(now, node, 0);
                }
                continue;
            };
            leases.on_heartbeat_seen(now, node, heartbeat);
            has_changed |= state.reports.get(&node) != Some(&report);
            state.reports.insert(node, report);
        }

        self.versions = hashes.map(|(version, _)| version);
        let gone = leases.expired_nodes();
        let long_gone = leases.long_expired_nodes();
        has_changed |= gone != state.gone || long_gone != state.long_gone;
        state.gone = gone;
        state.long_gone = long_gone;
        state.unconfirmed = leases.unconfirmed_nodes();
        Some(has_changed)
    }

    /// An update that deletes one obsolete field.
    pub fn next_cleanup(&self, state: &ScheduleState) -> Option<TableUpdate> {
        if let Some(number) = self.superseded {
            return Some(TableUpdate::new(PLANS).delete(&number.to_string()));
        }
        let is_gone = |id: &ReplicaId| state.plan.replicas.iter().all(|it| it.id != *id);
        let DesiredState {
            moves, migrations, ..
        } = &self.table;
        if let Some((id, node)) = moves.iter().find(|(id, _)| is_gone(id)) {
            return Some(DesiredEntry::Move(*id, *node).to_deletion());
        }
        let (id, request) = migrations.iter().find(|(id, _)| is_gone(id))?;
        Some(DesiredEntry::Migrate(*id, *request).to_deletion())
    }
}
