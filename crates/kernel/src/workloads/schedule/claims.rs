//! Computes how much of each node and of the cluster the workloads need.
//!
//! A *claim* says how much of something limited, such as memory or ports, one entry of the configuration needs. The
//! node that receives a command checks that all claims fit before it proposes the change, so the other nodes apply the
//! change without checking.
//!
//! The checking node counts only its own bound workloads. Each other node has already subtracted its bound workloads
//! from the capacity that it reports.

use super::resource::options_bytes_max;
use super::{Lookup, Scheduler, gauge};
use crate::cluster::kv::Database;
use crate::storage::bundle;
use crate::subsystem::KernelContext;
use crate::workloads::containers::service::{ServiceDefinition, ServiceResource};
use crate::workloads::containers::{CONTAINERS_MAX, Containers};
use crate::workloads::demand::{Demand, is_uncharged};
use crate::workloads::networking::ports;
use crate::workloads::vm::{GUESTS_MAX, Guests};
use alloc::vec::Vec;
use rayos_base::sorted::SortedMap;
use rayos_config::{Claim, Claims, Configuration, Resource, ResourceKey};
use rayos_planner::state::{Binding, LinuxMemory, NodeNumber, NodeReport, ServiceTemplate};
use rayos_proxy::BALANCERS_MAX;
use rayos_tcp::limits::TCP_LISTENERS_MAX;

/// The number of TCP listeners that remain for workloads after the load balancers have taken theirs.
const WORKLOAD_PORTS_MAX: usize = TCP_LISTENERS_MAX - BALANCERS_MAX;

impl Scheduler {
    pub(super) fn add_workload_claims(
        &self,
        cx: &KernelContext,
        config: &Configuration,
        claims: &mut Claims,
    ) {
        let nodes = self.capacities(cx, config.node());
        let add = |sum: Demand, node: &Demand| sum.combine(*node, usize::saturating_add);
        let cluster = nodes.values().fold(Demand::default(), add);
        let on_node = |node: NodeNumber, demand: Demand| {
            let capacity = nodes.get(&node).copied().unwrap_or_default();
            demand.claims(capacity).map(move |it| it.on_node(node))
        };

        let containers = bound_demands(cx, config);
        let machines = cx.get::<Guests>().demands(cx, config);
        for (key, demand) in containers.into_iter().chain(machines) {
            let own = claims.entry(key).or_default();
            own.extend(demand.claims(cluster));
            own.extend(on_node(config.node(), demand));
        }

        for binding in [Binding::Cluster, Binding::Node] {
            for ServiceDefinition { settings, .. } in ports::port_holders(config, binding) {
                let key = ServiceResource::key(config, binding, &settings.name);
                let claim = ports::udp_claim(&settings);
                claims.entry(key).or_default().extend(claim);
            }
        }

        let bytes_max = options_bytes_max(cx);
        for definition in ServiceDefinition::all(config, Binding::Cluster) {
            let name = definition.settings.name.as_str();
            let key = config.key(ServiceResource::KIND, name);
            let own = claims.entry(key).or_default();
            let template = definition.template(0);
            let bytes = template.content().len();
            own.push(Claim::new(
                "bytes for the options of services",
                bytes_max,
                bytes,
            ));

            // A cron job with `exec` claims nothing else, because its command runs inside a container of another
            // service.
            if definition.is_exec_job() {
                continue;
            }
            if !definition.is_dormant() {
                own.extend(ports::claims(&template, nodes.len(), cluster));
            }

            let mut replica = replica_demand(cx, &template);
            // Claim the larger of what the new version and the last working (`stable`) version need, because a failed
            // update is rolled back to the stable version.
            let rollout = self.state.plan.rollouts.get(name);
            if let Some(stable) = rollout.and_then(|it| it.stable.as_ref()) {
                let stable = replica_demand(cx, stable);
                replica = replica.combine(stable, usize::max);
            }
            let total = replica.times(definition.replicas.unwrap_or_default());
            own.extend(total.claims(cluster));
            // Only a service that is pinned with `--node` must fit on one particular node. The replicas of other
            // services may be placed anywhere.
            if let Some(node) = template.needs.node.filter(|it| nodes.contains_key(it)) {
                own.extend(on_node(node, total));
            }
        }
    }

    /// Returns the capacity of each node. Nodes report their capacities only while the cluster has services, so a node
    /// without a report is assumed to be as large as this one.
    fn capacities(
        &self,
        cx: &KernelContext,
        own_node: NodeNumber,
    ) -> SortedMap<NodeNumber, Demand> {
        let containers = cx.get::<Containers>();
        let hardware = gauge::hardware(cx);
        let own = Demand {
            heap_bytes: containers.budget_bytes(false),
            memory_bytes: containers.budget_bytes(true),
            cpu_percent: hardware.cpu_percent as usize,
            real_time_percent: hardware.real_time_percent as usize,
            containers: CONTAINERS_MAX,
            machines: GUESTS_MAX,
            ports: WORKLOAD_PORTS_MAX,
            disk_bytes: hardware.disk_bytes as usize,
            network_bytes_per_s: hardware.network_bytes_per_s as usize,
        };

        let members = cx.get::<Database>().member_roles();
        let mut numbers = Vec::from_iter(members.map(|(node, _)| node));
        numbers.push(own_node);

        let mut nodes = SortedMap::new();
        for node in numbers {
            let mut capacity = match self.state.reports.get(&node) {
                Some(report) if node != own_node => reported_capacity(cx, report, own),
                _ => own,
            };
            let percent = self.state.desired.policy.cpu_percent as usize;
            capacity.cpu_percent = capacity.cpu_percent.saturating_mul(percent) / 100;
            nodes.insert(node, capacity);
        }
        nodes
    }
}

/// Returns the memory, real time and ports that each service bound to this node needs here.
fn bound_demands(cx: &KernelContext, config: &Configuration) -> SortedMap<ResourceKey, Demand> {
    let mut demands = SortedMap::new();
    for definition in ServiceDefinition::all(config, Binding::Node) {
        let settings = &definition.settings;
        let needs = &definition.needs;
        let name = settings.name.as_str();
        let key = ServiceResource::key(config, Binding::Node, name);
        let container = cx.get::<Containers>().table.get(name);

        // Count at least what the container has reserved, because a running container keeps its memory when its limit
        // is lowered.
        let reserved_bytes = container.map_or(0, |it| it.reserved_bytes);
        let needed_bytes = if needs.features().has_elastic_memory {
            settings.linux_reserved_bytes()
        } else {
            settings.memory_bytes().unwrap_or(0)
        };
        let bytes = needed_bytes.max(reserved_bytes);
        let mut demand = Demand::of_container(cx, bytes, needs.runtime);
        demand.real_time_percent = settings.spec.resources.real_time_percent() as usize;
        demand.ports = settings.spec.network.tcp_ports().count();
        if settings.spec.network.virtual_network.is_some() {
            demand.ports += settings.listening_ports().count();
        }

        let is_off = container.is_some_and(|it| !it.is_alive() && !it.lifecycle.is_pending());
        let current = cx.config.current();
        let keeps_limit =
            container.is_some_and(|it| it.settings.memory_bytes() == settings.memory_bytes());
        // A container that stays stopped claims no memory. The exception is a container that counts towards a user's
        // quota: it keeps its claim, so that it can start at any time. A change that starts the container or alters its
        // memory limit claims the full amount.
        let stays_off = config.raw(&key) == current.raw(&key)
            || (definition.replicas == Some(0) && keeps_limit);
        if is_off && stays_off && is_uncharged(current, &key) {
            demand = Demand {
                containers: 1,
                ..Demand::default()
            };
        }
        demands.insert(key, demand);
    }
    demands
}

/// Returns another node's capacity from its report. What a report lacks is taken from `own`, this node's capacity.
fn reported_capacity(cx: &KernelContext, report: &NodeReport, own: Demand) -> Demand {
    let mut capacity = Demand {
        cpu_percent: report.capacity.cpu_percent as usize,
        real_time_percent: report.capacity.real_time_percent as usize,
        containers: report.capacity.containers as usize,
        disk_bytes: report.capacity.disk_bytes as usize,
        network_bytes_per_s: report.capacity.network_bytes_per_s as usize,
        ..own
    };
    if bundle::has_compiler(cx) {
        capacity.memory_bytes = report.capacity.memory_bytes as usize;
    } else {
        capacity.heap_bytes = report.capacity.memory_bytes as usize;
    }
    if let LinuxMemory::Separate(bytes) = report.linux_memory {
        capacity.memory_bytes = bytes as usize;
    }
    capacity
}

fn replica_demand(cx: &KernelContext, template: &ServiceTemplate) -> Demand {
    let resources = &template.needs.resources;
    let bytes = resources.memory_bytes as usize;
    if template.needs.is_machine() {
        return Demand::of_machine(bytes);
    }
    Demand {
        cpu_percent: resources.cpu_percent as usize,
        real_time_percent: resources.real_time_percent as usize,
        ports: ports::listener_count(template),
        disk_bytes: resources.disk_bytes as usize,
        network_bytes_per_s: resources.network_bytes_per_s as usize,
        ..Demand::of_container(cx, bytes, template.needs.runtime)
    }
}
