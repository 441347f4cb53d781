//! The states of replicas, from the map and from the nodes' heartbeats.

use crate::DISTSTORE_SHARDS;
use crate::map::ShardMember;
use crate::node::ObjectNode;
use alloc::vec::Vec;

#[derive(Clone, Copy, PartialEq, Debug)]
pub enum ReplicaState {
    Healthy,
    /// Being compared with the other replicas.
    Syncing,
    /// Has damaged chunks, or may have missed writes.
    Degraded,
    Failed,
    /// Being filled to replace a lost or missing replica.
    Recovering,
    /// Being filled to replace a working replica on another node.
    Rebalancing,
    /// Moved to another node; the data here is not freed yet.
    Archived,
}

impl ReplicaState {
    pub const NAMES: [&str; 7] = [
        "healthy",
        "syncing",
        "degraded",
        "failed",
        "recovering",
        "rebalancing",
        "archived",
    ];
}

impl ObjectNode {
    pub fn is_writable(&self, member: ShardMember) -> bool {
        self.heartbeat_of(member.node)
            .and_then(|it| it.disk)
            .is_some_and(|it| it.id == member.disk && it.is_writable)
    }

    /// The node and state of each replica of a shard.
    pub fn replicas(&self, index: usize) -> Vec<(u8, ReplicaState)> {
        let map = self.map();
        let (shard, heartbeat) = (&map.shards[index], |node| {
            self.heartbeat_of(node).unwrap_or_default()
        });
        let state = |member: ShardMember| match (
            shard.moving.filter(|it| it.to == member),
            heartbeat(member.node),
        ) {
            _ if !self.is_writable(member) => ReplicaState::Failed,
            (Some(moving), _) if moving.from.is_none_or(|it| map.is_lost(it)) => {
                ReplicaState::Recovering
            }
            (Some(_), _) => ReplicaState::Rebalancing,
            (_, it) if it.stale.contains(index) || it.damaged.contains(index) => {
                ReplicaState::Degraded
            }
            (_, it) if it.syncing.contains(index) => ReplicaState::Syncing,
            _ => ReplicaState::Healthy,
        };
        let archived = map
            .nodes
            .keys()
            .filter(|it| !shard.is_on(**it) && heartbeat(**it).stored.contains(index));
        shard
            .holders()
            .map(|it| (it.node, state(it)))
            .chain(archived.map(|it| (*it, ReplicaState::Archived)))
            .collect()
    }

    pub fn health(&self) -> &'static str {
        let map = self.map();
        let is_healthy = |shard| {
            self.replicas(shard)
                .iter()
                .all(|it| it.1 == ReplicaState::Healthy)
        };
        if !map
            .shards
            .iter()
            .all(|shard| shard.is_quorum(&|it| self.is_writable(it)))
        {
            "unavailable"
        } else if map.shards.iter().any(|shard| {
            shard
                .members
                .iter()
                .filter(|it| self.is_writable(**it))
                .count()
                < map.replicas
        }) {
            "degraded"
        } else if (0..DISTSTORE_SHARDS).all(is_healthy) && map.is_placed() {
            "healthy"
        } else {
            "syncing"
        }
    }
}
