//! Background work: heartbeats, placement, and freeing deleted data.

use crate::DISTSTORE_NODES_MAX;
use crate::catalog::{Catalog, CatalogEdit, CatalogTable, decode, records_from};
use crate::chunk::shard_of;
use crate::error::{ObjectStoreError, ObjectStoreResult};
use crate::lease::LeaseKind;
use crate::map::{DrainState, ShardMember, ShardPlacement, ShardSet};
use crate::node::ObjectNode;
use crate::objects::ObjectRecord;
use crate::peer::{ChunkOperation, ReplicaMessage};
use crate::quorum::ROUND_TIMEOUT;
use alloc::string::String;
use alloc::vec::Vec;
use core::mem::take;
use core::ops::Range;
use rayos_base::time::{Duration, Instant};

const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(250);
/// How long a node may be silent before writes stop waiting for it. If it is in fact alive, it catches up later.
const DOWN_AFTER: Duration = Duration::from_secs(1);
/// How long a node may be down before its replicas are rebuilt elsewhere. This is longer than a reboot takes.
pub(crate) const OUT_AFTER: Duration = Duration::from_secs(60);
const RESCAN_AFTER: Duration = Duration::from_secs(1);
/// The interval between garbage collections. Deleted data is kept at least this long, so that reads and writes in
/// flight can finish.
const COLLECT_INTERVAL: Duration = Duration::from_secs(6);
/// A multipart upload is aborted this long after its creation, as S3's `AbortIncompleteMultipartUpload` does.
const UPLOAD_LIFETIME_SECS: u64 = 7 * 24 * 3600;
const EXPIRY_INTERVAL_SECS: u64 = 3600;
/// The maximum number of records that one catalog transaction removes, or that one search for orphans examines.
pub(crate) const REMOVALS_MAX: usize = 256;
/// How far a rescue raises the epoch. The survivor's chunks may have stamps from maps that never reached its catalog.
const RESCUE_EPOCHS: u64 = 1 << 16;

impl ObjectNode {
    pub(crate) async fn send_heartbeats(self) {
        loop {
            self.broadcast_heartbeat();
            self.tasks.sleep(HEARTBEAT_INTERVAL).await;
        }
    }

    /// The nodes of the map and the primaries of volumes, which need no working disk of their own.
    pub fn participants(&self) -> Vec<u8> {
        let mut nodes = Vec::from_iter(self.map().nodes.keys().copied());
        for record in self.volumes().list().values() {
            if !nodes.contains(&record.primary) {
                nodes.push(record.primary);
            }
        }
        nodes
    }

    /// Restarts the timeout after which the replicas of an absent node are rebuilt elsewhere.
    pub fn await_node(&self, now: Instant, node: u8) {
        if node != self.number && self.map().nodes.contains_key(&node) {
            self.state().peer(node).awaited_at = now;
        }
    }

    pub fn is_scrubbing(&self) -> bool {
        let own = self.state().own;
        // A node outside the map has no shards, and does not clear `unscrubbed` while its disk is unwritable.
        let is_in_map = self.map().nodes.contains_key(&self.number);
        (is_in_map && own.unscrubbed.count() > 0) || own.unscrubbed_volumes > 0
    }

    pub fn start_scrub(&self) {
        self.state().own.unscrubbed = ShardSet::ALL;
        self.volumes().start_scrub();
        // Let the others see the change immediately.
        self.broadcast_heartbeat();
    }

    /// While clients are active, sleeps so that the repair that began at `started_at` takes at most half of the time.
    pub(crate) async fn yield_to_users(&self, started_at: Instant) {
        let has_users = |node: &u8| self.heartbeat_of(*node).is_some_and(|it| it.has_users);
        if self.participants().iter().any(has_users) {
            self.tasks.sleep(self.now().since(started_at)).await;
        }
    }

    pub(crate) fn broadcast_heartbeat(&self) {
        let map = self.map();
        let participants = self.participants();
        let now = self.now();
        let full_destination = self.volumes().full_destination();
        let state = &mut *self.state();
        state.own.full_destination = full_destination;
        state.own.damaged = ShardSet::default();
        state
            .replica
            .damaged
            .keys()
            .for_each(|it| state.own.damaged.set(shard_of(*it), true));
        state.own.unscrubbed_volumes = state.volumes.unscrubbed_count();
        state.own.has_users = now < state.transfers.used_at + Duration::from_secs(1);
        for node in map.nodes.keys().filter(|it| **it != self.number) {
            state.peer(*node);
        }
        state.peers.retain(|node, peer| {
            peer.is_up &= now < peer.last_seen + DOWN_AFTER;
            peer.calls.retain(|(_, reply)| !reply.is_closed());
            peer.volume_calls.retain(|(_, reply)| !reply.is_closed());
            if !peer.is_up {
                peer.disconnect();
            }
            peer.send(0, ReplicaMessage::Heartbeat(state.own));
            peer.is_up || participants.contains(node)
        });
    }

    /// Sends `operation` to a node; returns whether it was acknowledged.
    pub async fn send_operation(&self, node: u8, operation: ChunkOperation) -> bool {
        let Some(disk) = self.heartbeat_of(node).and_then(|it| it.disk) else {
            return false;
        };
        let receiver = self.call_replica(
            ShardMember {
                node,
                disk: disk.id,
            },
            self.map().epoch,
            operation,
        );
        let response = self.tasks.timeout(ROUND_TIMEOUT, || receiver.try_recv());
        matches!(response.await, Some(Ok(Ok(_))))
    }

    /// Adds the objects to the space map whenever that has started over.
    pub(crate) async fn scan_objects(self) {
        loop {
            let space = self.catalog.space.clone();
            let is_due = || (!space.borrow().has_scanned_objects()).then_some(());
            self.tasks.timeout_at(Instant::FAR_FUTURE, is_due).await;
            let scan = move |it: &Catalog<'_>| space.borrow_mut().scan_objects(it);
            if self.catalog.look_up(scan).await.is_err() {
                self.tasks.sleep(RESCAN_AFTER).await;
            }
        }
    }

    pub(crate) async fn report_misses(self) {
        loop {
            self.tasks.sleep(HEARTBEAT_INTERVAL).await;
            for node in self.map().nodes.keys().filter(|it| **it != self.number) {
                let missed = take(&mut self.state().peer(*node).missed);
                if missed.count() > 0
                    && !self
                        .send_operation(*node, ChunkOperation::CatchUp(missed))
                        .await
                {
                    self.state().peer(*node).missed.add(missed);
                }
            }
        }
    }
}

/// Updates the map when nodes come and go, and plans the resulting replica moves.
pub struct PlacementPlanner<'a> {
    pub(crate) node: &'a ObjectNode,
}

impl PlacementPlanner<'_> {
    /// Registers this node and plans moves. Errors are ignored, since the next iteration retries.
    pub(crate) async fn maintain_map(self) {
        while self.node.catalog.refresh().await.is_err() {
            self.node.tasks.sleep(HEARTBEAT_INTERVAL).await;
        }
        self.node.state().replica.fence = Some(self.node.map().epoch);
        let mut planned = 0;
        loop {
            let _ = self.register().await;
            let epoch = self.node.map().epoch;
            let is_leader = self.node.state().is_leader;
            // Any node could plan the moves. The leader does so because it can reach a majority.
            if is_leader
                && (epoch != planned || !self.liveness_changes(OUT_AFTER).is_empty())
                && self.plan_moves(OUT_AFTER).await.is_ok()
            {
                planned = epoch;
            }
            self.node.tasks.sleep(HEARTBEAT_INTERVAL).await;
        }
    }

    async fn register(&self) -> ObjectStoreResult<()> {
        let number = self.node.number;
        let own = self.node.state().own;
        let map = self.node.map();
        let known = map.nodes.get(&number);
        let images_max = self.node.state().volumes.images_max;
        let has_new_limit = images_max.is_some_and(|it| map.image_limits.get(&number) != Some(&it));
        let is_wanted = own.disk.filter(|disk| match known {
            Some(it) => it.disk != disk.id || it.pool_bytes != disk.pool_bytes || has_new_limit,
            None => disk.is_writable && map.nodes.len() < DISTSTORE_NODES_MAX,
        });
        let Some(disk) = is_wanted else { return Ok(()) };
        let edit = self.node.catalog.edit(move |edit| {
            edit.change_map(&mut |_, map| {
                if map.nodes.len() < DISTSTORE_NODES_MAX || map.nodes.contains_key(&number) {
                    let record = map.nodes.entry(number).or_default();
                    // A blank machine may have taken the number of a removed node.
                    let has_new_disk = record.is_registered() && record.disk != disk.id;
                    if has_new_disk && record.drain >= DrainState::Leaving {
                        record.drain = DrainState::Active;
                    }
                    record.disk = disk.id;
                    record.pool_bytes = disk.pool_bytes;
                    if let Some(images_max) = images_max {
                        map.image_limits.insert(number, images_max);
                    }
                }
                Ok(())
            })
        });
        edit.await
    }

    /// The nodes whose state must change: `true` to mark a node as out, `false` to bring it back in.
    fn liveness_changes(&self, timeout: Duration) -> Vec<(u8, bool)> {
        let map = self.node.map();
        let now = self.node.now();
        let liveness_changes = map.nodes.iter().filter_map(|(&node, record)| {
            let is_writable = self
                .node
                .heartbeat_of(node)
                .and_then(|it| it.disk)
                .is_some_and(|it| it.is_writable && record.drain != DrainState::Removed);
            let is_overdue = node == self.node.number || {
                let mut state = self.node.state();
                let peer = state.peer(node);
                now >= peer.writable_at.max(peer.awaited_at) + timeout
            };
            (record.is_out == is_writable && (is_writable || is_overdue))
                .then_some((node, !is_writable))
        });
        liveness_changes.collect()
    }

    /// Marks nodes as out once they have been down for `timeout`, and starts moves.
    pub async fn plan_moves(&self, timeout: Duration) -> ObjectStoreResult<()> {
        let liveness_changes = self.liveness_changes(timeout);
        let edit = self.node.catalog.edit_map(move |map| {
            for (node, is_out) in &liveness_changes {
                map.nodes.entry(*node).and_modify(|it| it.is_out = *is_out);
            }
            map.plan_moves();
            Ok(())
        });
        edit.await
    }

    /// The number of shards of which this node has no complete replica.
    pub fn missing_shard_count(&self) -> usize {
        let own = self.node.member();
        let map = self.node.map();
        let is_missing =
            |shard: &&ShardPlacement| own.is_none_or(|it| !shard.members.contains(&it));
        map.shards.iter().filter(is_missing).count()
    }

    /// Makes this node the only replica of all shards and the writer of all volumes, whatever data it has.
    ///
    /// `earlier_epoch` is that of this node's previous rescue, which the catalog may have lost.
    pub async fn force_sole_replica(&self, earlier_epoch: u64) -> ObjectStoreResult<()> {
        let own = self.node.member().ok_or(ObjectStoreError::NoNode)?;
        self.node.volumes().force_sole_replica(own).await?;
        let edit = self.node.catalog.edit(move |edit| {
            edit.change_map(&mut |_, map| {
                map.epoch = map.epoch.max(earlier_epoch).saturating_add(RESCUE_EPOCHS);
                // The arena may hold data of allocations that the catalog has missed.
                map.arena.epoch = map.epoch;
                // Likewise, the pool may hold images of volumes that were created after an earlier rescue.
                map.next_image += map.epoch;
                map.nodes.retain(|node, _| *node == own.node);
                let record = map.nodes.entry(own.node).or_default();
                record.disk = own.disk;
                record.is_out = false;
                record.drain = DrainState::Active;
                for (index, shard) in map.shards.iter().enumerate() {
                    if !shard.members.contains(&own) {
                        map.lost_shards.insert(index, map.epoch);
                    }
                }
                map.shards.fill(ShardPlacement {
                    members: [own].into(),
                    moving: None,
                });
                Ok(())
            })
        });
        edit.await
    }

    /// A drain never lowers the number of replicas; only a removal does. Undraining also cancels a removal.
    pub async fn set_drained(&self, node: u8, is_drained: bool) -> ObjectStoreResult<()> {
        self.node.catalog.refresh().await?;
        let edit = self.node.catalog.edit_map(move |map| {
            let record = map.nodes.get_mut(&node);
            let record = record.filter(|it| it.drain != DrainState::Removed);
            let record = record.ok_or(ObjectStoreError::NoNode)?;
            record.drain = if is_drained {
                record.drain.max(DrainState::Drained)
            } else {
                DrainState::Active
            };
            map.plan_moves();
            if !is_drained || map.usable_count() >= map.replicas {
                Ok(())
            } else {
                Err(ObjectStoreError::TooFewNodes)
            }
        });
        edit.await
    }
}

/// Frees the chunks and records that nothing references.
pub(crate) struct GarbageCollector {
    pub(crate) node: ObjectNode,
}

impl GarbageCollector {
    /// Errors are ignored, since the next iteration retries.
    pub(crate) async fn run(self) {
        let space = &self.node.catalog.space;
        let mut searched_secs = 0;
        loop {
            for kind in [LeaseKind::Objects, LeaseKind::Pages] {
                let _ = self.node.renew_leases(kind).await;
            }
            let is_leader = self.node.state().is_leader;
            let now_secs = self.node.state().cluster_secs;
            let is_expiry_due = now_secs.abs_diff(searched_secs) >= EXPIRY_INTERVAL_SECS;
            if is_leader && (is_expiry_due || space.borrow().may_have_orphans) {
                searched_secs = now_secs;
                space.borrow_mut().may_have_orphans = false;
                if self.remove_dead_uploads(now_secs).await.is_err() {
                    space.borrow_mut().may_have_orphans = true;
                }
            }
            self.node.volumes().collect_images().await;
            let mut due = take(&mut space.borrow_mut().garbage);
            self.node.tasks.sleep(COLLECT_INTERVAL).await;
            while let Some(mut chunks) = due.pop_first() {
                if self.discard_free(&mut chunks).await.is_none() {
                    space.borrow_mut().garbage.insert(chunks);
                }
            }
        }
    }

    /// Discards the free chunks in `chunks`. After a failure, `chunks` is the part that remains.
    async fn discard_free(&self, chunks: &mut Range<u64>) -> Option<()> {
        while !chunks.is_empty() {
            let window = chunks.clone();
            let catalog = &self.node.catalog;
            let free = catalog.look_up_space(move |it| it.find_free(window.clone()));
            let free = free.await.ok()?;
            let replica = self.node.replica();
            for range in free.ranges {
                replica
                    .discard(range, &|map| map.arena == free.arena)
                    .await?;
            }
            chunks.start = free.end;
        }
        Some(())
    }

    /// Removes the uploads that have expired or lost their bucket, and the parts that have lost their upload.
    async fn remove_dead_uploads(&self, now_secs: u64) -> ObjectStoreResult<()> {
        let is_dead_upload = move |table: &CatalogTable, name: &str, record: &[u8]| {
            let bucket = ["b/", name.split('/').next().unwrap_or_default()].concat();
            let created_secs = decode::<ObjectRecord>(record).map(|it| it.0.modified_secs);
            let age_secs = created_secs.map_or(0, |it| now_secs.saturating_sub(it));
            age_secs >= UPLOAD_LIFETIME_SECS || !table.contains(bucket.as_bytes())
        };
        let is_dead_part = |table: &CatalogTable, name: &str, _: &[u8]| {
            let upload = name.split_once('/').unwrap_or_default().1;
            !table.contains(upload.as_bytes())
        };
        self.remove_matching("u/", is_dead_upload).await?;
        self.remove_matching("p/", is_dead_part).await
    }

    /// Removes the records in `folder` that `is_dead` selects by their name and value.
    async fn remove_matching(
        &self,
        folder: &'static str,
        is_dead: impl Fn(&CatalogTable, &str, &[u8]) -> bool + Copy + 'static,
    ) -> ObjectStoreResult<()> {
        let mut next = Some(String::new());
        while let Some(first) = next {
            let find = move |catalog: &Catalog<'_>| {
                let mut records = records_from(catalog.table, folder, first.as_bytes());
                let orphans: Vec<_> = (records.by_ref().take(REMOVALS_MAX))
                    .filter(|(name, record)| is_dead(catalog.table, name, record))
                    .map(|(name, _)| [folder, name].concat())
                    .collect();
                Ok((orphans, records.next().map(|it| String::from(it.0))))
            };
            let orphans;
            (orphans, next) = self.node.catalog.look_up(find).await?;
            let remove = move |edit: &mut CatalogEdit<'_>| {
                orphans.iter().for_each(|it| edit.remove(it));
                Ok(())
            };
            self.node.catalog.edit(remove).await?;
        }
        Ok(())
    }
}
