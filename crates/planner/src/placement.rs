//! Chooses a node for a replica, and explains why others are ineligible.

use super::colocation::ColocationGroup;
use super::memory::SandboxNeed;
use super::state::{
    LinuxMemory, NodeNumber, PlacementStrategy, Replica, Requirements, Resources, Rollout,
    ScheduleState, ServiceTemplate, short_id,
};
use alloc::vec::Vec;
use rayos_service_spec::placement::GroupPolicy;

type Dimension = fn(&Resources) -> u64;

const CPU: Dimension = |it| it.cpu_percent;
const REAL_TIME: Dimension = |it| it.real_time_percent;
const MEMORY: Dimension = |it| it.memory_bytes;
const GPUS: Dimension = |it| it.gpus;
const NETWORK: Dimension = |it| it.network_bytes_per_s;
const DISK: Dimension = |it| it.disk_bytes;

/// The reason why a node cannot take a replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum IneligibleReason {
    #[error("the node is not responding")]
    Gone,
    #[error("the node is drained")]
    Drained,
    #[error("--node names another node")]
    Pinned,
    #[error("its pod or its volume is on another node")]
    Pod,
    #[error("--placement forbids sharing a node with its group")]
    Group,
    #[error("Linux images need AMD-V or VT-x, which the node lacks")]
    Virtualization,
    #[error("too many containers")]
    Containers,
    #[error("not enough memory: {} KiB free", .free_bytes >> 10)]
    Memory { free_bytes: u64 },
    #[error("not enough memory: it needs {} MiB, and {} MiB are available", .needed_bytes >> 20, .available_bytes >> 20)]
    MemoryInUse {
        needed_bytes: u64,
        available_bytes: u64,
    },
    #[error("not enough CPU: {free_percent} % of a core free")]
    Cpu { free_percent: u64 },
    #[error("not enough real time for --cpu-rt-runtime: {free_percent} % of a core free")]
    RealTime { free_percent: u64 },
    #[error("not enough GPUs: {free} free")]
    Gpus { free: u64 },
    #[error("not enough bandwidth: {} KiB/s free", .free_bytes_per_s >> 10)]
    Bandwidth { free_bytes_per_s: u64 },
    #[error("not enough disk space: {} MiB free", .free_bytes >> 20)]
    Disk { free_bytes: u64 },
}

/// A replica to be placed.
#[derive(Clone, Copy)]
pub struct PlacementRequest<'a> {
    pub service: &'a str,
    pub revision: u32,
    pub needs: &'a Requirements,
    /// Whether to leave no room for the members of its colocation group that have never been ready.
    pub omits_new_members: bool,
}

/// A node evaluated for a placement request.
#[derive(Default)]
pub struct CandidateNode {
    pub node: NodeNumber,
    pub rejection: Option<IneligibleReason>,
    capacity: Resources,
    used: Resources,
    load: Resources,
    /// For a Linux container, the node's room less what its Linux replicas take; see `memory`.
    available_bytes: u64,
    /// Whether measured CPU or network usage exceeds 90%, regardless of reservations. For a Linux container, also
    /// whether less memory is available than it reserves.
    is_saturated: bool,
    /// Number of up-to-date replicas of the request's group that will remain on this node.
    members: i64,
    has_conflict: bool,
    is_pod_elsewhere: bool,
    linux_memory: LinuxMemory,
    has_unpacked_image: bool,
}

impl CandidateNode {
    /// What the replica's sandbox needs, if that alone keeps it from this node.
    const fn needed_bytes(&self) -> Option<u64> {
        match self.rejection {
            Some(IneligibleReason::MemoryInUse { needed_bytes, .. }) => Some(needed_bytes),
            _ => None,
        }
    }
}

/// Ranks are compared field by field, in this order.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct NodeRank {
    by_group: i64,
    is_saturated: bool,
    by_strategy: i64,
}

impl<'a> PlacementRequest<'a> {
    pub fn for_replica(replica: &'a Replica) -> Self {
        Self {
            service: &replica.service,
            revision: replica.revision,
            needs: &replica.needs,
            omits_new_members: false,
        }
    }

    pub const fn for_template(service: &'a str, template: &'a ServiceTemplate) -> Self {
        Self {
            service,
            revision: template.revision,
            needs: &template.needs,
            omits_new_members: false,
        }
    }

    fn image(self, state: &ScheduleState) -> Option<u64> {
        let rollout = state.plan.rollouts.get(self.service)?;
        let template = rollout
            .templates()
            .find(|it| it.revision == self.revision)?;
        Some(short_id(&template.digest))
    }

    pub fn rejection_on(self, state: &ScheduleState, node: NodeNumber) -> Option<IneligibleReason> {
        let nodes = self.candidates(state, &|_| false);
        nodes.iter().find(|it| it.node == node)?.rejection
    }

    /// Evaluates all nodes as if the `ignored` replicas had stopped.
    pub fn candidates(
        self,
        state: &ScheduleState,
        ignored: &dyn Fn(&Replica) -> bool,
    ) -> Vec<CandidateNode> {
        let features = self.needs.features();
        let image = self.image(state);
        let placed = state.plan.replicas.iter().filter(|it| !ignored(it));
        let counts = |it: &Rollout| it.is_stable() || !self.omits_new_members;
        let group = ColocationGroup::among(&state.plan, self.needs, counts);

        // Its own replica stops first, because such a service is exclusive.
        let colocated = placed
            .clone()
            .filter(|it| group.contains(&it.needs) && it.service != self.service);
        let group_nodes = Vec::from_iter(colocated.clone().flat_map(Replica::nodes));
        let staying = colocated.filter(|it| !it.is_leaving());
        let is_first = staying.flat_map(Replica::nodes).next().is_none();

        let nodes = state.reports.iter().map(|(node, report)| {
            let mut capacity = report.capacity;
            capacity.cpu_percent = capacity
                .cpu_percent
                .saturating_mul(state.desired.policy.cpu_percent)
                / 100;
            if self.needs.is_machine() {
                capacity.memory_bytes = report.machine_bytes;
                capacity.containers = u64::MAX;
            } else if features.has_sandbox
                && let LinuxMemory::Separate(bytes) = report.linux_memory
            {
                capacity.memory_bytes = bytes;
            }
            let is_saturated = |of: Dimension| of(&report.load) > of(&report.capacity) / 10 * 9;
            let mut load = report.load;
            // Linux containers borrow unreserved memory, which WebAssembly programs can take back at any time. For a
            // Linux container, the replicas are added up below, so that those on their way count too.
            if !self.needs.is_machine() {
                load.memory_bytes = 0;
            }
            CandidateNode {
                node: *node,
                capacity,
                load,
                available_bytes: report.memory.room_bytes,
                is_pod_elsewhere: group_nodes.iter().any(|it| it != node),
                linux_memory: report.linux_memory,
                has_unpacked_image: image.is_some_and(|it| report.unpacked.contains(&it)),
                is_saturated: is_saturated(CPU) || is_saturated(NETWORK),
                ..CandidateNode::default()
            }
        });
        let mut nodes: Vec<_> = nodes.collect();

        let reserve = |node: &mut CandidateNode, needs: &Requirements| {
            let mut taken = needs.resources;
            let is_apart = node.linux_memory != LinuxMemory::Shared
                && needs.features().has_sandbox != features.has_sandbox;
            if is_apart || needs.is_machine() != self.needs.is_machine() {
                taken.memory_bytes = 0;
            }
            node.used = node.used.saturating_add(taken);
        };

        for replica in placed {
            for number in replica.nodes() {
                let Ok(index) = nodes.binary_search_by_key(&number, |it| it.node) else {
                    continue;
                };
                let node = &mut nodes[index];
                reserve(node, &replica.needs);
                if features.has_elastic_memory && replica.needs.features().has_elastic_memory {
                    let bytes = state.expected_bytes(replica);
                    node.load.memory_bytes = node.load.memory_bytes.saturating_add(bytes);
                    node.available_bytes = node.available_bytes.saturating_sub(bytes);
                }
                if replica.needs.group == self.needs.group {
                    if number == replica.target_node() && state.is_current(replica) {
                        node.members += 1;
                    }
                    node.has_conflict |= self.conflicts_with(replica);
                }
            }
        }

        let rollouts = &state.plan.rollouts;
        let is_new = !rollouts.get(self.service).is_some_and(Rollout::is_stable);
        for (name, rollout) in rollouts {
            let target = &rollout.target;
            if !group.contains(&target.needs) || name == self.service {
                continue;
            }
            // The first replica of a group chooses the node for all of it. A new member takes only what the others leave.
            let needs_room = if is_first {
                counts(rollout)
            } else {
                let is_unplaced = state.plan.staying_replicas(name).next().is_none();
                is_new && rollout.is_stable() && is_unplaced
            };
            if needs_room && state.wanted_running(name) > 0 {
                for node in &mut nodes {
                    reserve(node, &target.needs);
                }
            }
        }

        for node in &mut nodes {
            node.rejection = self.rejection(state, node);
        }
        if features.has_elastic_memory {
            self.check_available_memory(state, ignored, &mut nodes);
        }
        nodes
    }

    /// Rejects the nodes that could reserve the memory of a Linux container, but lack what its sandbox really needs.
    fn check_available_memory(
        self,
        state: &ScheduleState,
        ignored: &dyn Fn(&Replica) -> bool,
        nodes: &mut [CandidateNode],
    ) {
        let sandbox = SandboxNeed::new(state, self);
        for node in nodes.iter_mut().filter(|it| it.rejection.is_none()) {
            node.is_saturated |= node.available_bytes < self.needs.resources.memory_bytes;
            let needed_bytes = sandbox.added_bytes(node.node, ignored);
            if needed_bytes > node.available_bytes {
                node.rejection = Some(IneligibleReason::MemoryInUse {
                    needed_bytes,
                    available_bytes: node.available_bytes,
                });
            }
        }

        // A replica that runs can stay where it is.
        let moves_replica = state.plan.staying_replicas(self.service).any(ignored);
        if moves_replica || nodes.iter().any(|it| it.rejection.is_none()) {
            return;
        }
        for node in nodes {
            if node.needed_bytes().is_some() && sandbox.may_overfill(node.node) {
                node.rejection = None;
            }
        }
    }

    /// If no allowed node can take the replica, but one could if it had more memory available, returns how much the
    /// replica's sandbox needs.
    pub fn memory_shortage(
        self,
        state: &ScheduleState,
        is_allowed: &dyn Fn(NodeNumber) -> bool,
    ) -> Option<u64> {
        if !self.needs.features().has_elastic_memory {
            return None;
        }

        let group = ColocationGroup::of(&state.plan, self.needs);
        let mut nodes = self.candidates(state, &|it| it.is_leaving() || group.contains(&it.needs));
        nodes.retain(|it| is_allowed(it.node));
        if nodes.iter().any(|it| it.rejection.is_none()) {
            return None;
        }
        nodes.iter().find_map(CandidateNode::needed_bytes)
    }

    /// Whether a node other than `node` could take the replica, with those that must be beside it, once the replicas
    /// that are leaving have stopped.
    pub fn fits_elsewhere(self, state: &ScheduleState, node: NodeNumber) -> bool {
        let group = ColocationGroup::of(&state.plan, self.needs);
        let nodes = self.candidates(state, &|it| it.is_leaving() || group.contains(&it.needs));
        nodes
            .iter()
            .any(|it| it.node != node && it.rejection.is_none())
    }

    /// Whether `to` could take the replica if the `moving` replicas left `from`, and is no worse a node for its group,
    /// nor more saturated.
    pub(crate) fn suits_as_well(
        self,
        state: &ScheduleState,
        moving: &dyn Fn(&Replica) -> bool,
        from: NodeNumber,
        to: NodeNumber,
    ) -> bool {
        let nodes = self.candidates(state, moving);
        let find = |node| nodes.iter().find(|it| it.node == node);
        let Some((source, destination)) = find(from).zip(find(to)) else {
            return false;
        };

        let strategy = state.desired.policy.strategy;
        let before = self.rank(strategy, source);
        let after = self.rank(strategy, destination);
        destination.rejection.is_none()
            && after.by_group <= before.by_group
            && (before.is_saturated || !after.is_saturated)
    }

    /// The best of the nodes that fit and are allowed.
    pub fn choose_node(
        self,
        state: &ScheduleState,
        is_allowed: &dyn Fn(NodeNumber) -> bool,
    ) -> Option<NodeNumber> {
        self.choose_node_without(state, &|_| false, is_allowed)
    }

    /// Like `choose_node`, as if the `ignored` replicas had stopped.
    pub(crate) fn choose_node_without(
        self,
        state: &ScheduleState,
        ignored: &dyn Fn(&Replica) -> bool,
        is_allowed: &dyn Fn(NodeNumber) -> bool,
    ) -> Option<NodeNumber> {
        let nodes = self.candidates(state, ignored);
        let fitting = nodes
            .iter()
            .filter(|it| it.rejection.is_none() && is_allowed(it.node));
        let best = fitting.min_by_key(|it| self.rank(state.desired.policy.strategy, it))?;
        Some(best.node)
    }

    /// Whether the placement rule of either replica forbids sharing a node.
    fn conflicts_with(self, member: &Replica) -> bool {
        let rules = [self.needs.placement, member.needs.placement];
        rules.contains(&GroupPolicy::AntiAffinity)
            || (rules.contains(&GroupPolicy::Partition) && member.service != self.service)
    }

    fn rejection(
        self,
        state: &ScheduleState,
        candidate: &CandidateNode,
    ) -> Option<IneligibleReason> {
        use IneligibleReason::*;
        let node = candidate.node;
        let capacity = &candidate.capacity;
        let used = &candidate.used;
        let lacks = |of: Dimension| {
            let free = of(capacity).saturating_sub(of(used));
            (of(&self.needs.resources) > free).then_some(free)
        };

        // After a boot, an absent node does not count as gone at once. A replica placed there would wait for the node.
        let may_be_late = state.awaited.contains(&node) && state.unconfirmed.contains(&node);
        let reason = if state.gone.contains(&node) || may_be_late {
            Gone
        } else if state.desired.drained.contains(&node) {
            Drained
        } else if self.needs.node.is_some_and(|only| only != node) {
            Pinned
        } else if candidate.is_pod_elsewhere {
            Pod
        } else if candidate.linux_memory == LinuxMemory::Unavailable
            && self.needs.features().has_sandbox
        {
            Virtualization
        } else if candidate.has_conflict {
            Group
        } else if used.containers >= capacity.containers {
            Containers
        } else if let Some(free_bytes) = lacks(MEMORY) {
            Memory { free_bytes }
        } else if let Some(free_percent) = lacks(CPU) {
            Cpu { free_percent }
        } else if let Some(free_percent) = lacks(REAL_TIME) {
            RealTime { free_percent }
        } else if let Some(free) = lacks(GPUS) {
            Gpus { free }
        } else if let Some(free_bytes_per_s) = lacks(NETWORK) {
            Bandwidth { free_bytes_per_s }
        } else {
            let free_bytes = lacks(DISK)?;
            Disk { free_bytes }
        };
        Some(reason)
    }

    /// Ranks a node for this request. A lower rank is better, and the first node wins a tie.
    fn rank(self, strategy: PlacementStrategy, node: &CandidateNode) -> NodeRank {
        const WHOLE: i64 = 1 << 16;
        let share = |of: Dimension, measured: u64| {
            let after = of(&node.used)
                .max(measured)
                .saturating_add(of(&self.needs.resources));
            let capacity = of(&node.capacity);
            (after.min(capacity).saturating_mul(WHOLE as u64) / capacity.max(1)) as i64
        };
        let cpu = share(CPU, CPU(&node.load));
        let memory = share(MEMORY, MEMORY(&node.load));
        let all =
            cpu + memory + share(NETWORK, NETWORK(&node.load)) + share(GPUS, 0) + share(DISK, 0);

        let by_group = match self.needs.placement {
            GroupPolicy::Spread | GroupPolicy::AntiAffinity => node.members,
            // Pack `Partition` replicas too: spreading one service would leave no nodes for the group's other services.
            GroupPolicy::Cluster | GroupPolicy::Partition => -node.members,
        };
        let by_strategy = match strategy {
            PlacementStrategy::Balanced => all,
            PlacementStrategy::FirstFit => 0,
            PlacementStrategy::BestFit => -all,
            PlacementStrategy::BinPack if node.used == Resources::NONE => i64::MAX,
            PlacementStrategy::BinPack => 2 * (cpu - memory).abs() - all,
        };

        // Most containers reserve little, so with a larger bonus the node that pulls the images would get them all.
        let image_bonus = if node.has_unpacked_image {
            WHOLE / 64
        } else {
            0
        };

        NodeRank {
            by_group,
            is_saturated: node.is_saturated,
            by_strategy: by_strategy - image_bonus,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rayos_service_spec::runtime::RuntimeKind;

    /// Returns a Linux service that reserves 2 bytes, and two nodes whose replicas use `used_bytes` of 100.
    fn linux_cluster(used_bytes: [u64; 2]) -> (ScheduleState, ServiceTemplate) {
        let mut template = ServiceTemplate::default();
        template.needs.resources.containers = 1;
        template.needs.resources.memory_bytes = 2;
        template.needs.runtime = RuntimeKind::Linux;
        let mut state = ScheduleState::default();
        for (node, bytes) in (1..).zip(used_bytes) {
            let report = state.reports.entry(node).or_default();
            report.capacity.containers = 9;
            report.capacity.memory_bytes = 100;
            report.memory.room_bytes = 100;
            report.memory.needs.insert(node.into(), bytes);
            state.plan.replicas.push(Replica {
                id: node.into(),
                service: "web".into(),
                node,
                needs: Requirements {
                    runtime: RuntimeKind::Linux,
                    ..Requirements::default()
                },
                ..Replica::default()
            });
        }
        (state, template)
    }

    #[test]
    fn linux_containers_that_are_placed_at_once_spread_over_the_nodes() {
        let (mut state, template) = linux_cluster([11, 10]);
        let request = PlacementRequest::for_template("db", &template);
        for node in [2, 1, 2, 1] {
            assert_eq!(request.choose_node(&state, &|_| true), Some(node));
            let needs = Requirements {
                group: "other".into(),
                ..template.needs.clone()
            };
            state.plan.replicas.push(Replica {
                node,
                needs,
                ..Replica::default()
            });
        }
    }

    #[test]
    fn a_linux_container_avoids_a_node_whose_unreserved_memory_is_in_use() {
        let (mut state, template) = linux_cluster([80, 10]);
        let request = PlacementRequest::for_template("db", &template);
        assert_eq!(request.choose_node(&state, &|_| true), Some(2));

        state.reports.entry(2).or_default().memory.room_bytes = 11;
        assert_eq!(request.choose_node(&state, &|_| true), Some(1));
    }

    #[test]
    fn a_node_with_the_unpacked_image_is_preferred_unless_it_is_busier() {
        let template = ServiceTemplate::default();
        let mut state = ScheduleState::default();
        state.plan.rollouts.entry("db".into()).or_default().target = template.clone();
        for node in [1, 2] {
            let capacity = &mut state.reports.entry(node).or_default().capacity;
            capacity.containers = 1;
            capacity.network_bytes_per_s = 100;
        }
        for (load, chosen) in [(1, 2), (5, 1)] {
            let report = state.reports.entry(2).or_default();
            report.unpacked.insert(short_id(&template.digest));
            report.load.network_bytes_per_s = load;
            let request = PlacementRequest::for_template("db", &template);
            assert_eq!(request.choose_node(&state, &|_| true), Some(chosen));
        }
    }

    #[test]
    fn real_time_is_not_oversubscribed_with_the_cpu() {
        let mut template = ServiceTemplate::default();
        template.needs.resources.containers = 1;
        template.needs.resources.real_time_percent = 30;
        let mut state = ScheduleState::default();
        state.desired.policy.cpu_percent = 400;
        for node in [1, 2] {
            let capacity = &mut state.reports.entry(node).or_default().capacity;
            capacity.containers = 9;
            capacity.real_time_percent = 50;
        }
        state.plan.replicas.push(Replica {
            node: 1,
            needs: template.needs.clone(),
            ..Replica::default()
        });

        let request = PlacementRequest::for_template("audio", &template);
        let reason = IneligibleReason::RealTime { free_percent: 20 };
        assert_eq!(request.rejection_on(&state, 1), Some(reason));
        assert_eq!(request.choose_node(&state, &|_| true), Some(2));
    }

    #[test]
    fn a_linux_service_needs_virtualization_and_memory_outside_of_the_heap() {
        let resources = |memory_bytes, containers| Resources {
            memory_bytes,
            containers,
            ..Resources::NONE
        };
        let needs = |service: &str, bytes| Requirements {
            resources: resources(bytes, 1),
            runtime: match service {
                "db" => RuntimeKind::Linux,
                _ => RuntimeKind::Wasm,
            },
            ..Requirements::default()
        };

        let revision_of = |service: &str| u32::from(service == "db");
        let mut state = ScheduleState::default();
        for (node, memory) in (1..).zip([
            LinuxMemory::Unavailable,
            LinuxMemory::Shared,
            LinuxMemory::Separate(100),
        ]) {
            let report = state.reports.entry(node).or_default();
            report.capacity = resources(10, 9);
            report.linux_memory = memory;
            for (service, bytes) in [("db", 1), ("wasm", 2)] {
                state.plan.replicas.push(Replica {
                    service: service.into(),
                    revision: revision_of(service),
                    node,
                    needs: needs(service, bytes),
                    ..Replica::default()
                });
            }
        }

        let rejections = |service| {
            [1, 2, 3].map(|node| {
                PlacementRequest {
                    service,
                    revision: revision_of(service),
                    needs: &needs(service, 200),
                    omits_new_members: false,
                }
                .rejection_on(&state, node)
                .unwrap()
            })
        };

        let free = |free_bytes| IneligibleReason::Memory { free_bytes };
        assert_eq!(
            rejections("db"),
            [IneligibleReason::Virtualization, free(7), free(99)]
        );
        assert_eq!(rejections("wasm"), [free(8), free(7), free(8)]);
    }
}
