//! Spreads Linux containers over the nodes by the memory that they need.
//!
//! Nothing moves by itself, because a migration pauses its containers. `schedule rebalance` asks for the moves that
//! [`plan_moves`] finds, and `status` suggests that command while [`is_uneven`]. Terms:
//!
//! - A *unit* is the replicas that should stay together: one sandbox, or several of one project; see `preferred_group`.
//! - A node's *fill* is the part of its room that its replicas need; see `memory`.
//! - A move's *gap* is by how much the source's fill exceeds the destination's when the unit is halfway there.
//!
//! A move with a positive gap lowers the sum of need² / room over all nodes, by twice the unit's size times the gap. So
//! a series of such moves ends. The opposite move has the opposite gap, and a move needs a gap of some size, so the
//! noise of measurements does not move a unit back.

use super::placement::PlacementRequest;
use super::planner::own_blocker;
use super::retained::preferred_group;
use super::state::{NodeNumber, PlacementStrategy, Replica, ReplicaId, ScheduleState};
use alloc::vec::Vec;
use core::cmp::Reverse;
use rayos_base::sort::IndirectSort;
use rayos_base::sorted::SortedMap;

/// The fill of a full node.
const FULL: u64 = 1 << 16;
/// A move's gap must exceed this part of the destination's fill.
const GAP_DIVISOR: u64 = 8;
/// A smaller gap is not worth a note in `status`.
const NOTABLE_GAP: u64 = FULL / 10;
/// How many moves `is_uneven` tries. It runs in the control loop, and each try is a pass over all services.
const NOTABLE_TRIES_MAX: usize = 4;

/// The replicas of a unit, and where they are to migrate.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct UnitMove {
    pub replicas: Vec<ReplicaId>,
    pub from: NodeNumber,
    pub to: NodeNumber,
}

struct Unit {
    replicas: Vec<ReplicaId>,
    node: NodeNumber,
    bytes: u64,
    homes: Vec<NodeNumber>,
}

#[derive(Clone, Copy)]
struct NodeMemory {
    needed_bytes: u64,
    /// Never zero.
    room_bytes: u64,
}

/// A move that would even out the memory, if the destination can take the unit.
struct CandidateMove {
    unit_index: usize,
    to: NodeNumber,
    gap: u64,
}

/// Returns the moves that even out the nodes' fills, in the order in which they fit. Each unit moves at most once.
pub fn plan_moves(mut state: ScheduleState) -> Vec<UnitMove> {
    let mut units = movable_units(&state);
    let mut moves = Vec::<UnitMove>::new();
    // A unit seldom moves twice, so this only bounds the work.
    for _ in 0..2 * units.len() {
        let mut candidates = candidate_moves(&state, &units).into_iter();
        let Some(best) = candidates.find(|it| is_allowed(&state, &units[it.unit_index], it.to))
        else {
            break;
        };

        let unit = &mut units[best.unit_index];
        match moves.iter_mut().find(|it| it.replicas == unit.replicas) {
            Some(earlier) => earlier.to = best.to,
            None => moves.push(UnitMove {
                replicas: unit.replicas.clone(),
                from: unit.node,
                to: best.to,
            }),
        }

        unit.node = best.to;
        for &id in &unit.replicas {
            assume_moved(&mut state, id, best.to);
        }
    }

    moves.retain(|it| it.from != it.to);
    moves
}

/// Whether a move would close a notable gap. The other strategies fill some nodes on purpose.
pub fn is_uneven(state: &ScheduleState) -> bool {
    let nodes = open_nodes(state);
    let fills = nodes.values().map(|it| it.fill(it.needed_bytes));
    let span = fills.clone().max().unwrap_or(0) - fills.min().unwrap_or(0);
    let is_moving = state.plan.replicas.iter().any(|it| it.migration.is_some());
    if span < NOTABLE_GAP
        || is_moving
        || state.desired.policy.strategy != PlacementStrategy::Balanced
    {
        return false;
    }

    let units = movable_units(state);
    let mut notable = candidate_moves(state, &units);
    notable.retain(|it| it.gap >= NOTABLE_GAP);
    notable.truncate(NOTABLE_TRIES_MAX);
    notable
        .iter()
        .any(|it| is_allowed(state, &units[it.unit_index], it.to))
}

/// The nodes that can give or take Linux containers.
fn open_nodes(state: &ScheduleState) -> SortedMap<NodeNumber, NodeMemory> {
    let mut nodes = SortedMap::new();
    for (&node, report) in &state.reports {
        let room_bytes = report.memory.room_bytes;
        let is_open = state.has_current_report(node) && !state.desired.drained.contains(&node);
        if is_open && room_bytes > 0 {
            let needed_bytes = total_bytes(state, elastic_replicas(state, node));
            nodes.insert(
                node,
                NodeMemory {
                    needed_bytes,
                    room_bytes,
                },
            );
        }
    }
    nodes
}

fn elastic_replicas(state: &ScheduleState, node: NodeNumber) -> impl Iterator<Item = &Replica> {
    state
        .containers_on(node)
        .filter(|it| it.needs.features().has_elastic_memory)
}

fn total_bytes<'a>(state: &ScheduleState, replicas: impl Iterator<Item = &'a Replica>) -> u64 {
    let sizes = replicas.map(|it| state.expected_bytes(it));
    sizes.fold(0, u64::saturating_add)
}

/// The units whose replicas can all migrate.
fn movable_units(state: &ScheduleState) -> Vec<Unit> {
    let can_migrate = |it: &&Replica| it.migration.is_none() && own_blocker(state, it).is_none();
    let mut units = Vec::new();
    for node in open_nodes(state).into_keys() {
        let mut rest = Vec::from_iter(elastic_replicas(state, node));
        while let Some(last) = rest.pop() {
            let mut members = Vec::from([last]);
            if let Some(group) = preferred_group(state, &last.service) {
                members.extend(rest.extract_if(.., |it| group.contains(&it.needs)));
            }
            if !members.iter().all(can_migrate) {
                continue;
            }

            let homes = members
                .iter()
                .filter_map(|it| state.plan.homes.get(&it.service));
            units.push(Unit {
                replicas: members.iter().map(|it| it.id).collect(),
                node,
                bytes: total_bytes(state, members.iter().copied()),
                homes: homes.flatten().copied().collect(),
            });
        }
    }
    units
}

/// Returns the best moves first. Those are the moves to a home, because such a unit would go there at its next restart,
/// and overfill a node that other units have filled meanwhile. Then come the moves that even out the most.
fn candidate_moves(state: &ScheduleState, units: &[Unit]) -> Vec<CandidateMove> {
    let nodes = open_nodes(state);
    let mut candidates = Vec::new();
    for (unit_index, unit) in units.iter().enumerate() {
        let Some(&source) = nodes.get(&unit.node) else {
            continue;
        };
        for (&to, &destination) in &nodes {
            if let Some(gap) = source.gap_to(destination, unit.bytes) {
                candidates.push(CandidateMove {
                    unit_index,
                    to,
                    gap,
                });
            }
        }
    }

    candidates.sort_indirect_by_key(|it| {
        let unit = &units[it.unit_index];
        Reverse((
            unit.homes.contains(&it.to),
            unit.bytes.saturating_mul(it.gap),
        ))
    });
    candidates
}

impl NodeMemory {
    const fn fill(self, bytes: u64) -> u64 {
        bytes.saturating_mul(FULL) / self.room_bytes
    }

    /// The gap of a move of `bytes` from this node. `None` if it is too small, or if the destination lacks the room.
    fn gap_to(self, destination: Self, bytes: u64) -> Option<u64> {
        let source_fill = self.fill(self.needed_bytes.saturating_sub(bytes / 2));
        let destination_fill = destination.fill(destination.needed_bytes.saturating_add(bytes / 2));
        let gap = source_fill.saturating_sub(destination_fill);
        let fits = destination.needed_bytes.saturating_add(bytes) <= destination.room_bytes;
        (fits && gap > destination_fill / GAP_DIVISOR).then_some(gap)
    }
}

/// Whether the planner would accept each of the unit's replicas on `to`, and would not rather have it where it is.
fn is_allowed(state: &ScheduleState, unit: &Unit, to: NodeNumber) -> bool {
    let is_member = |it: &Replica| unit.replicas.contains(&it.id);
    let mut members = state.plan.replicas.iter().filter(|it| is_member(it));
    members
        .all(|it| PlacementRequest::for_replica(it).suits_as_well(state, &is_member, unit.node, to))
}

/// Changes the state as a migration would, so that later moves see the room that this one takes and frees.
fn assume_moved(state: &mut ScheduleState, id: ReplicaId, node: NodeNumber) -> Option<()> {
    let replica = state.plan.replicas.iter_mut().find(|it| it.id == id)?;
    let from = core::mem::replace(&mut replica.node, node);
    let bytes = state.reports.get_mut(&from)?.memory.needs.remove(&id)?;
    state.reports.get_mut(&node)?.memory.needs.insert(id, bytes);
    Some(())
}
