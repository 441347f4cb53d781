//! Which node gets a replica, and why the others do not.

use super::state::{Needs, NodeNumber, Placement, Replica, Resources, State, Strategy};
use alloc::vec::Vec;
use core::fmt;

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
    /// Replicas of the request's group that stay there.
    members: i64,
    has_conflict: bool,
}

impl Request<'_> {
    /// All nodes, as if the replicas that are `ignored` had stopped.
    pub fn candidates(self, state: &State, ignored: &dyn Fn(&Replica) -> bool) -> Vec<Candidate> {
        let nodes = state.reports.iter().map(|(node, report)| {
            let mut capacity = report.capacity;
            capacity.cpu_percent = capacity
                .cpu_percent
                .saturating_mul(state.wishes.policy.cpu_percent)
                / 100;
            Candidate {
                node: *node,
                capacity,
                ..Candidate::default()
            }
        });
        let mut nodes: Vec<_> = nodes.collect();
        for replica in state.plan.replicas.iter().filter(|it| !ignored(it)) {
            let Ok(place) = nodes.binary_search_by_key(&replica.node, |it| it.node) else {
                continue;
            };
            let node = &mut nodes[place];
            node.used = node.used.plus(replica.needs.resources);
            if replica.needs.group == self.needs.group {
                node.members += i64::from(state.is_current(replica));
                node.has_conflict |= self.conflicts_with(replica);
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
        let free_bytes = capacity.memory_bytes.saturating_sub(used.memory_bytes);
        let free_percent = capacity.cpu_percent.saturating_sub(used.cpu_percent);
        let tests = [
            (state.gone.contains(node), Misfit::Gone),
            (state.wishes.drained.contains(node), Misfit::Drained),
            (
                self.needs.node.is_some_and(|only| only != *node),
                Misfit::Pinned,
            ),
            (candidate.has_conflict, Misfit::Group),
            (used.containers >= capacity.containers, Misfit::Containers),
            (
                wanted.memory_bytes > free_bytes,
                Misfit::Memory { free_bytes },
            ),
            (
                wanted.cpu_percent > free_percent,
                Misfit::Cpu { free_percent },
            ),
        ];
        tests
            .into_iter()
            .find_map(|(fails, misfit)| fails.then_some(misfit))
    }

    /// Lower is better; of equal nodes, the first wins.
    fn rank(self, strategy: Strategy, node: &Candidate) -> (i64, i64) {
        const WHOLE: i64 = 1 << 16;
        let after = node.used.plus(self.needs.resources);
        let share = |used: u64, capacity: u64| {
            (used.min(capacity).saturating_mul(WHOLE as u64) / capacity.max(1)) as i64
        };
        let cpu = share(after.cpu_percent, node.capacity.cpu_percent);
        let memory = share(after.memory_bytes, node.capacity.memory_bytes);
        let by_group = match self.needs.placement {
            Placement::Spread | Placement::AntiAffinity => node.members,
            // A partition that spread out would leave no node to the others.
            Placement::Cluster | Placement::Partition => -node.members,
        };
        let by_strategy = match strategy {
            Strategy::Balanced => cpu + memory,
            Strategy::FirstFit => 0,
            Strategy::BestFit => -(cpu + memory),
            Strategy::BinPack if node.used.containers == 0 => i64::MAX,
            Strategy::BinPack => 2 * (cpu - memory).abs() - (cpu + memory),
        };
        (by_group, by_strategy)
    }
}
