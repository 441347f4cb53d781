//! Which node gets a replica, and why the others do not.

use super::state::{Needs, NodeNumber, Placement, Replica, Resources, State, Strategy};
use alloc::vec::Vec;
use core::fmt;

type Dimension = fn(&Resources) -> u64;

const CPU: Dimension = |it| it.cpu_percent;
const MEMORY: Dimension = |it| it.memory_bytes;
const GPUS: Dimension = |it| it.gpus;
const NETWORK: Dimension = |it| it.network_bytes_per_s;
const DISK: Dimension = |it| it.disk_bytes;

/// The first test that a node fails.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Misfit {
    Gone,
    Drained,
    Pinned,
    Group,
    Containers,
    Memory { free_bytes: u64 },
    Cpu { free_percent: u64 },
    Gpus { free: u64 },
    Bandwidth { free_bytes_per_s: u64 },
    Disk { free_bytes: u64 },
}

impl fmt::Display for Misfit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Gone => f.write_str("the node does not report"),
            Self::Drained => f.write_str("the node is drained"),
            Self::Pinned => f.write_str("--node names another node"),
            Self::Group => {
                f.write_str("--placement forbids it beside another container of its group")
            }
            Self::Containers => f.write_str("too many containers"),
            Self::Memory { free_bytes } => {
                write!(f, "not enough memory: {} KiB free", free_bytes >> 10)
            }
            Self::Gpus { free } => write!(f, "not enough GPUs: {free} free"),
            Self::Bandwidth { free_bytes_per_s } => write!(
                f,
                "not enough bandwidth: {} KiB/s free",
                free_bytes_per_s >> 10
            ),
            Self::Disk { free_bytes } => {
                write!(f, "not enough disk space: {} MiB free", free_bytes >> 20)
            }
            Self::Cpu { free_percent } => {
                write!(f, "not enough CPU: {free_percent} % of a core free")
            }
        }
    }
}

/// A replica that looks for a node.
#[derive(Clone, Copy)]
pub struct Request<'a> {
    pub service: &'a str,
    pub needs: &'a Needs,
}

/// A node as a request sees it.
#[derive(Default)]
pub struct Candidate {
    pub node: NodeNumber,
    pub misfit: Option<Misfit>,
    capacity: Resources,
    used: Resources,
    load: Resources,
    /// Its containers use nine tenths of its CPU or of its link, whatever they have reserved.
    is_saturated: bool,
    /// Replicas of the request's group that stay there.
    members: i64,
    has_conflict: bool,
}

impl<'a> Request<'a> {
    pub fn like(replica: &'a Replica) -> Self {
        Self {
            service: &replica.service,
            needs: &replica.needs,
        }
    }

    pub fn misfit_on(self, state: &State, node: NodeNumber) -> Option<Misfit> {
        let nodes = self.candidates(state, &|_| false);
        nodes.iter().find(|it| it.node == node)?.misfit
    }

    /// All nodes, as if the replicas that are `ignored` had stopped.
    pub fn candidates(self, state: &State, ignored: &dyn Fn(&Replica) -> bool) -> Vec<Candidate> {
        let nodes = state.reports.iter().map(|(node, report)| {
            let mut capacity = report.capacity;
            capacity.cpu_percent = capacity
                .cpu_percent
                .saturating_mul(state.wishes.policy.cpu_percent)
                / 100;
            if self.needs.is_machine() {
                (capacity.memory_bytes, capacity.containers) = (report.machine_bytes, u64::MAX);
            }
            Candidate {
                node: *node,
                capacity,
                load: report.load,
                is_saturated: [CPU, NETWORK]
                    .iter()
                    .any(|of| of(&report.load) > of(&report.capacity) / 10 * 9),
                ..Candidate::default()
            }
        });
        let mut nodes: Vec<_> = nodes.collect();
        for replica in state.plan.replicas.iter().filter(|it| !ignored(it)) {
            for number in replica.nodes() {
                let Ok(place) = nodes.binary_search_by_key(&number, |it| it.node) else {
                    continue;
                };
                let node = &mut nodes[place];
                let mut taken = replica.needs.resources;
                if replica.needs.is_machine() != self.needs.is_machine() {
                    taken.memory_bytes = 0;
                }
                node.used = node.used.plus(taken);
                if replica.needs.group == self.needs.group {
                    node.members +=
                        i64::from(number == replica.home() && state.is_current(replica));
                    node.has_conflict |= self.conflicts_with(replica);
                }
            }
        }
        for node in &mut nodes {
            node.misfit = self.misfit(state, node);
        }
        nodes
    }

    /// The best of the nodes that fit and are allowed.
    pub fn choose(
        self,
        state: &State,
        is_allowed: &dyn Fn(NodeNumber) -> bool,
    ) -> Option<NodeNumber> {
        let nodes = self.candidates(state, &|_| false);
        let fitting = nodes
            .iter()
            .filter(|it| it.misfit.is_none() && is_allowed(it.node));
        Some(
            fitting
                .min_by_key(|it| self.rank(state.wishes.policy.strategy, it))?
                .node,
        )
    }

    /// The rule of either one counts.
    fn conflicts_with(self, member: &Replica) -> bool {
        let rules = [self.needs.placement, member.needs.placement];
        rules.contains(&Placement::AntiAffinity)
            || (rules.contains(&Placement::Partition) && member.service != self.service)
    }

    fn misfit(self, state: &State, candidate: &Candidate) -> Option<Misfit> {
        let (
            Candidate {
                node,
                capacity,
                used,
                ..
            },
            wanted,
        ) = (candidate, self.needs.resources);
        let lacks = |of: Dimension, misfit: fn(u64) -> Misfit| {
            let free = of(capacity).saturating_sub(of(used));
            (of(&wanted) > free, misfit(free))
        };
        let tests = [
            (state.gone.contains(node), Misfit::Gone),
            (state.wishes.drained.contains(node), Misfit::Drained),
            (
                self.needs.node.is_some_and(|only| only != *node),
                Misfit::Pinned,
            ),
            (candidate.has_conflict, Misfit::Group),
            (used.containers >= capacity.containers, Misfit::Containers),
            lacks(MEMORY, |free_bytes| Misfit::Memory { free_bytes }),
            lacks(CPU, |free_percent| Misfit::Cpu { free_percent }),
            lacks(GPUS, |free| Misfit::Gpus { free }),
            lacks(NETWORK, |free_bytes_per_s| Misfit::Bandwidth {
                free_bytes_per_s,
            }),
            lacks(DISK, |free_bytes| Misfit::Disk { free_bytes }),
        ];
        tests
            .into_iter()
            .find_map(|(fails, misfit)| fails.then_some(misfit))
    }

    /// Lower is better; of equal nodes, the first wins.
    fn rank(self, strategy: Strategy, node: &Candidate) -> (i64, bool, i64) {
        const WHOLE: i64 = 1 << 16;
        let share = |of: Dimension, measured: u64| {
            let after = of(&node.used)
                .max(measured)
                .saturating_add(of(&self.needs.resources));
            let capacity = of(&node.capacity);
            (after.min(capacity).saturating_mul(WHOLE as u64) / capacity.max(1)) as i64
        };
        // Memory cannot be used without being reserved.
        let (cpu, memory) = (share(CPU, CPU(&node.load)), share(MEMORY, 0));
        let all =
            cpu + memory + share(NETWORK, NETWORK(&node.load)) + share(GPUS, 0) + share(DISK, 0);
        let by_group = match self.needs.placement {
            Placement::Spread | Placement::AntiAffinity => node.members,
            // A partition that spread out would leave no node to the others.
            Placement::Cluster | Placement::Partition => -node.members,
        };
        let by_strategy = match strategy {
            Strategy::Balanced => all,
            Strategy::FirstFit => 0,
            Strategy::BestFit => -all,
            Strategy::BinPack if node.used == Resources::NONE => i64::MAX,
            Strategy::BinPack => 2 * (cpu - memory).abs() - all,
        };
        (by_group, node.is_saturated, by_strategy)
    }
}
