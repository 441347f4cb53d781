//! Takes a node out of distributed storage for good.
//!
//! 1. `begin_removal` marks the node as leaving. Its replicas move, or shrink away if no node can take them.
//! 2. The caller waits until `remaining_on` is empty. If the node is down, it checks `losses_without` instead.
//! 3. The caller takes the node out of the cluster.
//! 4. `finish_removal` gives up what the node still has. Only this step can lose data.
//!
//! All state is in the catalog, so any node can repeat any step.

use crate::error::{ObjectStoreError, ObjectStoreResult};
use crate::maintenance::PlacementPlanner;
use crate::map::{DrainState, NodeRecord, PlacementMap, ShardMember, ShardPlacement, ShardSet};
use crate::space::Coverage;
use crate::volume::VolumeRecord;
use crate::{DISTSTORE_NODES_MAX, DISTSTORE_SHARDS};
use alloc::format;
use alloc::rc::Rc;
use alloc::string::String;
use alloc::vec::Vec;

/// The replicas that a node still has.
#[derive(Clone, Copy, Default, PartialEq, Debug)]
pub struct RemainingReplicas {
    pub shards: u32,
    pub volumes: usize,
}

/// The data of which no other running node is known to have an intact and current copy.
#[derive(Default, PartialEq, Debug)]
pub struct RemovalLosses {
    /// Volumes, and snapshots as `VOLUME@NAME`.
    pub volumes: Vec<String>,
    pub shards: ShardSet,
    /// The buckets that may have objects in `shards`. Objects are spread over all shards.
    pub buckets: Vec<String>,
}

/// Why a running node cannot hand over its replicas.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum RemovalObstacle {
    NoOtherNode,
    /// A node that shares data with it is down, or cannot write.
    NodeDown(u8),
    NoRoom {
        node: u8,
        missing_bytes: u64,
    },
    /// A copy to this node has failed for lack of space. The estimate of `NoRoom` lacks the sizes of snapshots.
    NodeFull(u8),
    /// All that is left is damaged on every replica, or was on disks that have been replaced.
    Damaged,
}

impl RemovalLosses {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

impl PlacementMap {
    /// Where the replicas belong once `node` has left.
    fn without(&self, node: u8) -> Self {
        let mut map = self.clone();
        map.nodes.remove(&node);
        map.shards.fill(ShardPlacement::default());
        map.plan_moves();
        map
    }

    /// Drops the members that never return from the shards of the removed `node` that have no majority without them.
    fn drop_removed_members(&mut self, node: u8) {
        for index in 0..self.shards.len() {
            let shard = &self.shards[index];
            if shard.members.iter().all(|it| it.node != node) {
                continue;
            }

            let members = shard.members.iter().copied();
            let members: Vec<_> = members.filter(|it| !self.is_gone(*it)).collect();
            // One of three members stays until its move ends, because the other two may each have missed writes.
            if 2 * members.len() > shard.members.len() {
                continue;
            }

            if members.is_empty() && !shard.members.is_empty() {
                self.lost_shards.insert(index, self.epoch);
            }
            self.shards[index] = ShardPlacement {
                members,
                moving: None,
            };
        }
    }
}

impl PlacementPlanner<'_> {
    /// Starts to move a node's replicas away, even if fewer nodes than replicas remain. `set_drained` cancels that.
    pub async fn begin_removal(&self, node: u8) -> ObjectStoreResult<()> {
        self.node.catalog.refresh().await?;
        let edit = self.node.catalog.edit_map(move |map| {
            // A node that has left the map may still be the writer of a volume, or have a replica of it.
            if !map.nodes.contains_key(&node) && map.nodes.len() < DISTSTORE_NODES_MAX {
                let absent = NodeRecord {
                    is_out: true,
                    ..NodeRecord::default()
                };
                map.nodes.insert(node, absent);
            }
            if let Some(record) = map.nodes.get_mut(&node) {
                record.drain = record.drain.max(DrainState::Leaving);
            }
            map.plan_moves();
            Ok(())
        });
        edit.await
    }

    /// Gives up the replicas that a leaving node still has. The node must be unable to return.
    pub async fn finish_removal(&self, node: u8) -> ObjectStoreResult<()> {
        self.node.catalog.refresh().await?;
        if self.node.map().drain_state(node) != DrainState::Leaving {
            return Err(ObjectStoreError::NoNode);
        }

        // The map comes last, so that it shows an interrupted call as unfinished.
        self.node.volumes().forget_node(node).await?;
        let edit = self.node.catalog.edit_map(move |map| {
            let record = map.nodes.get_mut(&node);
            let record = record.filter(|it| it.drain == DrainState::Leaving);
            let record = record.ok_or(ObjectStoreError::NoNode)?;
            record.drain = DrainState::Removed;
            record.is_out = true;
            map.drop_removed_members(node);
            map.plan_moves();
            Ok(())
        });
        edit.await
    }

    pub fn remaining_on(&self, node: u8) -> RemainingReplicas {
        RemainingReplicas {
            shards: self.shards_on(node).count(),
            volumes: self.volumes_on(node).len(),
        }
    }

    /// Includes the shards that have moved away, but that the node has yet to free.
    fn shards_on(&self, node: u8) -> ShardSet {
        let map = self.node.map();
        let mut shards = ShardSet::from_fn(|it| map.shards[it].has_replica_on(node));
        shards.add(self.pending_handoffs_of(node));
        if let Some(heartbeat) = self.node.heartbeat_of(node)
            && heartbeat.disk.is_some_and(|it| it.is_writable)
        {
            shards.add(heartbeat.stored);
        }
        shards
    }

    /// The incomplete shards of which `node` may have a copy although it is no member.
    fn pending_handoffs_of(&self, node: u8) -> ShardSet {
        let map = self.node.map();
        let heartbeat = self.node.heartbeat_of(node);
        let stored = heartbeat.map_or(ShardSet::ALL, |it| it.stored);
        ShardSet::from_fn(|it| {
            map.incomplete_shards.contains(it)
                && stored.contains(it)
                && !map.shards[it].has_replica_on(node)
        })
    }

    fn volumes_on(&self, node: u8) -> Vec<(String, Rc<VolumeRecord>)> {
        let records = self.node.volumes().list();
        let held = (records.iter()).filter(|(_, it)| it.has_replica_on(node) && !it.is_lost());
        held.map(|(name, record)| (name.clone(), record.clone()))
            .collect()
    }

    fn has_damage(&self, member: ShardMember, shard: usize) -> bool {
        let heartbeat = self.node.heartbeat_of(member.node);
        heartbeat.is_some_and(|it| it.damaged.contains(shard))
    }

    /// What would be lost if `node` vanished now, and the nodes that are down never returned.
    pub fn losses_without(&self, node: u8) -> RemovalLosses {
        let map = self.node.map();
        let stays = |member: ShardMember| member.node != node && self.node.is_up(member);
        let mut losses = RemovalLosses::default();

        for (name, record) in self.volumes_on(node) {
            if record.has_lost_blocks || !record.in_sync().any(stays) {
                losses.volumes.push(name);
                continue;
            }
            for snapshot in &record.snapshots {
                let mut holders = snapshot.holders.iter().copied();
                if holders.clone().any(|it| it.node == node) && !holders.any(stays) {
                    losses.volumes.push(format!("{name}@{}", snapshot.name));
                }
            }
        }

        let heartbeat = self.node.heartbeat_of(node);
        let stored = heartbeat.map_or(ShardSet::ALL, |it| it.stored);
        let remaining = self.shards_on(node);
        let space = self.node.catalog.space.borrow();
        losses.shards = ShardSet::from_fn(|index| {
            let shard = &map.shards[index];
            let mut members = shard.members.iter().copied();
            let is_member = members.clone().any(|it| it.node == node);
            let has_damage = members.clone().any(|it| self.has_damage(it, index));
            let has_intact_copy = members.any(|it| stays(it) && !self.has_damage(it, index));
            // A former member may still have a chunk that the members have lost.
            let may_have_copy = is_member || (has_damage && stored.contains(index));
            let is_complete = !map.incomplete_shards.contains(index);
            let is_covered = is_complete && has_intact_copy && shard.intersects_quorums(&stays);
            // A member that is down or has rebooted reports no damage, so only a finished handoff rules that out.
            let is_handing_over = remaining.contains(index) && !shard.has_replica_on(node);
            if !is_handing_over && (!may_have_copy || is_covered) {
                return false;
            }
            let used = space.next_stripe(Coverage::Used, index, 0);
            !used.is_ok_and(|it| it.is_empty())
        });
        if losses.shards.count() > 0 {
            let names = space.data.buckets.keys();
            losses.buckets = names.map(|it| String::from_utf8_lossy(it).into()).collect();
        }
        losses
    }

    /// What keeps a running node from handing over the replicas that it still has.
    pub fn removal_obstacle(&self, node: u8) -> Option<RemovalObstacle> {
        let map = self.node.map();
        let shards = self.shards_on(node);
        let volumes = self.volumes_on(node);
        if shards.count() == 0 && volumes.is_empty() {
            return None;
        }

        let of_shards = shards.iter().flat_map(|it| map.shards[it].holders());
        let of_volumes = volumes.iter().flat_map(|it| it.1.members(&map));
        let peers = of_shards.chain(of_volumes).map(|it| it.node);
        let mut peers = peers.filter(|it| *it != node && map.nodes.contains_key(it));
        let is_down = |peer: &u8| {
            let disk = self.node.heartbeat_of(*peer).and_then(|it| it.disk);
            map.drain_state(*peer) != DrainState::Removed && !disk.is_some_and(|it| it.is_writable)
        };
        if let Some(peer) = peers.find(is_down) {
            return Some(RemovalObstacle::NodeDown(peer));
        }

        let target = map.without(node);
        if target.usable_count() == 0 {
            return Some(RemovalObstacle::NoOtherNode);
        }
        // A node that cannot write hands nothing over.
        let pending = self.pending_handoffs_of(node);
        let is_damaged = |index: usize| {
            let mut members = map.shards[index].members.iter();
            (pending.contains(index) && is_down(&node))
                || members.all(|it| !self.node.is_up(*it) || self.has_damage(*it, index))
        };
        let has_source = |record: &VolumeRecord| record.in_sync().any(|it| self.node.is_up(it));
        // A lost block holds back only the drop of a replica, not the copy of the rest.
        let is_copied = |record: &VolumeRecord| !record.surplus(&map).is_empty();
        let is_stuck = |record: &VolumeRecord| {
            !has_source(record) || (record.has_lost_blocks && is_copied(record))
        };
        if volumes.iter().all(|it| is_stuck(&it.1)) && shards.iter().all(is_damaged) {
            return Some(RemovalObstacle::Damaged);
        }

        let no_room = target.nodes.keys().find_map(|&other| {
            let free_bytes = self.node.heartbeat_of(other)?.disk?.free_bytes;
            let missing_bytes = self
                .incoming_bytes(other, &target)
                .saturating_sub(free_bytes);
            (missing_bytes > 0).then_some(RemovalObstacle::NoRoom {
                node: other,
                missing_bytes,
            })
        });
        let full_node = volumes.iter().find_map(|(_, record)| {
            let other = self.node.heartbeat_of(record.primary)?.full_destination?;
            (!record.is_complete_on(&map, other)).then_some(other)
        });
        no_room.or(full_node.map(RemovalObstacle::NodeFull))
    }

    /// An estimate of what `node` has yet to receive until the replicas are placed as in `target`.
    fn incoming_bytes(&self, node: u8, target: &PlacementMap) -> u64 {
        let map = self.node.map();
        let is_new = |index: &usize| {
            let mut members = map.shards[*index].members.iter();
            target.shards[*index].has_replica_on(node) && members.all(|it| it.node != node)
        };
        let object_bytes = self.node.catalog.space.borrow().data.object_bytes;
        let shard_count = (0..DISTSTORE_SHARDS).filter(is_new).count() as u64;
        let mut bytes = object_bytes / DISTSTORE_SHARDS as u64 * shard_count;

        for record in self.node.volumes().list().values() {
            // A copy that has begun has checked the space itself, and has taken a part of it.
            let has_begun = record.resyncs.keys().any(|it| it.node == node);
            let is_placed = target.shards[usize::from(record.shard)].has_replica_on(node);
            if is_placed && !has_begun && !record.has_replica_on(node) && !record.is_lost() {
                bytes = bytes.saturating_add(record.used_bytes);
            }
        }
        bytes
    }
}
