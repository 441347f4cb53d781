//! One node's part of the storage: its state, and the tasks that work on it.
//!
//! `ObjectStoreEngine` is a state machine without a clock or devices. Its protocols have many steps, so they are
//! `async` functions. They wait for conditions on the state, and all are polled, oldest first, after any event.
//! Invariant: a task is never cancelled, except with the whole engine.

use crate::catalog::{self, CatalogChanges, CatalogClient, CatalogTable, MAP_FIELD};
use crate::chunk::{CHUNK_BYTES, StampedBlocks};
use crate::error::{ObjectStoreError, ObjectStoreResult};
use crate::handoff::Handoff;
use crate::lease::Leases;
use crate::maintenance::{GarbageCollector, PlacementPlanner};
use crate::map::{PlacementMap, ShardMember, ShardSet};
use crate::peer::{ChunkError, ReplicaHeartbeat, ReplicaMessage, ReplicaPeer};
use crate::quorum::{QuorumClient, Transfers};
use crate::repair::Repairer;
use crate::replica::{LocalReplica, LocalReplicaState};
use crate::s3::AccessKeys;
use crate::share::BucketReservations;
use crate::volume::{VolumeClient, VolumeFault, VolumeNodeState};
use crate::{
    DISTSTORE_CACHE_BYTES_MAX, DISTSTORE_MEMTABLE_BYTES, DISTSTORE_SHARDS, ObjectRecord,
    ObjectStoreCounters,
};
use alloc::boxed::Box;
use alloc::rc::Rc;
use alloc::vec::Vec;
use core::cell::{RefCell, RefMut};
use core::ops::Range;
use rayos_base::offload::Offload;
use rayos_base::oneshot::{Receiver, Sender, channel};
use rayos_base::sorted::SortedMap;
use rayos_base::span::ServedRequest;
use rayos_base::task::{ExecutorHandle, LocalSet};
use rayos_base::time::{Duration, Instant};
use rayos_socket::stream::Streams;
use rayos_transport::ClusterChannel;
use rayos_transport::link::DataLinks;

/// How long a client request is retried.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// If a peer has been away for this long, all shards are compared again. The peer may hold writes that no other node
/// has.
const LONG_ABSENCE: Duration = Duration::from_secs(10);
const PASSES_MAX: usize = 16;
/// A page of more than a chunk has a single record, which has passed through the store.
const PAGE_BYTES_MAX: u64 = 2 * rayos_redis::STORE_COMMAND_BYTES_MAX as u64;

/// Takes the result of a request. Only a read has blocks.
pub type ReplicaIoSender = Sender<Result<StampedBlocks, ChunkError>>;

/// An I/O request for the node's local volume.
pub struct ReplicaIo {
    pub disk: u32,
    pub blocks: Range<u64>,
    pub operation: ReplicaIoKind,
}

pub enum ReplicaIoKind {
    Read,
    /// Completes once the data is durable.
    Write(StampedBlocks),
    Discard,
}

#[derive(Default)]
pub struct ObjectNodeState {
    pub wall_secs: u64,
    /// A time that no single node can move forward, in seconds since 1970. Uploads expire by it.
    pub cluster_secs: u64,
    pub is_leader: bool,
    /// The heap that optional work may use.
    pub spare_bytes: usize,
    /// The caller must notify the tasks whenever a batch becomes ready.
    pub offload: Option<Offload>,
    /// The leader moves object records to pages while they take more of the store than this.
    pub memtable_bytes_max: usize,
    pub access_keys: Rc<AccessKeys>,
    pub peers: SortedMap<u8, ReplicaPeer>,
    pub own: ReplicaHeartbeat,
    pub replica: LocalReplicaState,
    pub(crate) transfers: Transfers,
    pub volumes: VolumeNodeState,
    pub(crate) leases: Leases,
    pub(crate) reservations: BucketReservations,
    pub counters: ObjectStoreCounters,
    /// The S3 requests that have ended since the caller last took these, each with its verified access key.
    pub served: Vec<(Rc<str>, ServedRequest)>,
    /// The start of the oldest read or write that had to be retried since the caller last took this.
    pub retried_since: Option<Instant>,
    serial: u64,
    tasks: ExecutorHandle,
}

impl ObjectNodeState {
    /// Whether there is memory for another message with a chunk.
    pub(crate) const fn has_memory(&self) -> bool {
        self.spare_bytes > 2 * CHUNK_BYTES
    }

    pub(crate) const fn next_serial(&mut self) -> u64 {
        self.serial += 1;
        self.serial
    }

    /// Returns an ID that is unique across nodes and boots.
    pub(crate) const fn unique_id(&mut self) -> u64 {
        self.own.boot.wrapping_add(self.next_serial())
    }

    pub(crate) fn peer(&mut self, node: u8) -> &mut ReplicaPeer {
        self.peers
            .entry(node)
            .or_insert_with(|| ReplicaPeer::new(self.tasks.now()))
    }

    pub(crate) fn send(&mut self, node: u8, message: ReplicaMessage) -> bool {
        let number = self.unique_id() as u32;
        self.peer(node).send(number, message)
    }
}

/// The state that the components of a node share: the map, the peers and the executor.
#[derive(Clone)]
pub struct ObjectNode {
    pub number: u8,
    pub tasks: ExecutorHandle,
    pub catalog: Rc<CatalogClient>,
    shared: Rc<(RefCell<ObjectNodeState>, RefCell<Rc<PlacementMap>>)>,
}

pub struct ObjectStoreEngine {
    pub node: ObjectNode,
    tasks: LocalSet,
    /// Whether the space map needs further steps.
    is_scanning: bool,
}

named_enum! {
    #[derive(Clone, Copy, PartialEq, Debug)]
    pub enum ReplicaState {
        Healthy => "healthy",
        /// The replica is being compared with the other replicas.
        Syncing => "syncing",
        /// The replica has damaged chunks, or may have missed writes.
        Degraded => "degraded",
        Failed => "failed",
        /// The replica is being filled to replace a lost or missing one.
        Recovering => "recovering",
        /// The replica is being filled to replace a working one on another node.
        Rebalancing => "rebalancing",
        /// The replica has moved to another node. Its old data is freed once the members have read theirs.
        Archived => "archived",
    }
}

named_enum! {
    /// From best to worst.
    #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
    pub enum StorageHealth {
        Healthy => "healthy",
        Syncing => "syncing",
        Degraded => "degraded",
        /// Every replica of a shard has damaged chunks, so data may be lost.
        Damaged => "damaged",
        Unavailable => "unavailable",
    }
}

impl ObjectNode {
    pub const fn volumes(&self) -> VolumeClient<'_> {
        VolumeClient { node: self }
    }

    pub const fn planner(&self) -> PlacementPlanner<'_> {
        PlacementPlanner { node: self }
    }

    pub(crate) const fn quorum(&self) -> QuorumClient<'_> {
        QuorumClient { node: self }
    }

    pub(crate) const fn replica(&self) -> LocalReplica<'_> {
        LocalReplica { node: self }
    }

    pub fn state(&self) -> RefMut<'_, ObjectNodeState> {
        self.shared.0.borrow_mut()
    }

    pub fn map(&self) -> Rc<PlacementMap> {
        self.shared.1.borrow().clone()
    }

    pub fn now(&self) -> Instant {
        self.tasks.now()
    }

    pub(crate) fn member(&self) -> Option<ShardMember> {
        Some(ShardMember {
            node: self.number,
            disk: self.state().own.disk?.id,
        })
    }

    /// Returns a node's latest heartbeat, or `None` if the node is down.
    pub fn heartbeat_of(&self, node: u8) -> Option<ReplicaHeartbeat> {
        let state = self.state();
        if node == self.number {
            Some(state.own)
        } else {
            state
                .peers
                .get(&node)
                .filter(|it| it.is_up)
                .map(|it| it.heartbeat)
        }
    }

    pub(crate) fn is_up(&self, member: ShardMember) -> bool {
        self.heartbeat_of(member.node)
            .and_then(|it| it.disk)
            .is_some_and(|it| it.id == member.disk)
    }

    pub fn spawn<T: 'static>(&self, work: impl AsyncFnOnce(Self) -> T + 'static) -> Receiver<T> {
        let (sender, receiver) = channel();
        let node = self.clone();
        let task = async move { sender.send(work(node).await) };
        self.tasks.spawn(Box::pin(task));
        receiver
    }

    pub(crate) async fn wait_result<T>(
        &self,
        receiver: Receiver<ObjectStoreResult<T>>,
    ) -> ObjectStoreResult<T> {
        self.tasks
            .wait(receiver)
            .await
            .ok_or(ObjectStoreError::NoCatalog)?
    }

    /// Handles a message fragment from another node. Returns whether a message to that node is likely to follow soon:
    /// the response to a volume's request, or the volume's next request.
    pub fn receive_fragment(&self, now: Instant, from: u8, fragment: &[u8]) -> bool {
        let mut state = self.state();
        let has_memory = state.has_memory();
        let peer = state.peer(from);
        let is_back = now >= peer.last_seen + LONG_ABSENCE;
        peer.is_up = true;
        peer.last_seen = now;
        let message = peer.receive(fragment, has_memory);
        if is_back {
            state.own.stale = ShardSet::ALL;
        }
        drop(state);

        let is_volume_call = matches!(
            message,
            Some(ReplicaMessage::VolumeRequest(..) | ReplicaMessage::VolumeResponse(..))
        );
        if let Some(message) = message {
            self.receive_message(from, message);
        }
        is_volume_call
    }

    /// Handles the long messages that have arrived over TCP.
    pub fn receive_links(&self, links: &mut DataLinks, streams: &mut dyn Streams) {
        let channel = ClusterChannel::Diststore;
        let has_memory = self.state().has_memory();
        links.receive(streams, channel, has_memory, &mut |from, bytes| {
            if let Some(message) = ReplicaMessage::parse(bytes) {
                self.receive_message(from, message);
            }
        });
    }

    fn receive_message(&self, from: u8, message: ReplicaMessage) {
        let mut state = self.state();
        self.tasks.notify();
        match message {
            ReplicaMessage::Heartbeat(heartbeat) => {
                let peer = state.peer(from);
                if heartbeat.disk.is_some_and(|it| it.is_writable) {
                    peer.writable_at = peer.last_seen;
                }
                if core::mem::replace(&mut peer.heartbeat, heartbeat).boot != heartbeat.boot {
                    peer.cancel_calls();
                    // The peer has restarted and forgotten which replicas missed its writes.
                    state.own.stale = ShardSet::ALL;
                }
            }
            ReplicaMessage::Response(call, response) => {
                complete_call(&mut state.peer(from).calls, call, response);
            }
            ReplicaMessage::VolumeResponse(call, response) => {
                complete_call(&mut state.peer(from).volume_calls, call, response);
            }
            ReplicaMessage::Request(call, request) => {
                let refusal = ReplicaMessage::Response(call, Err(ChunkError::Unavailable));
                self.serve(state, from, refusal, async move |node| {
                    ReplicaMessage::Response(call, node.replica().serve(request).await)
                });
            }
            ReplicaMessage::VolumeRequest(call, request) => {
                let refusal = ReplicaMessage::VolumeResponse(call, Err(VolumeFault::Busy));
                self.serve(state, from, refusal, async move |node| {
                    ReplicaMessage::VolumeResponse(call, node.volumes().serve(from, request).await)
                });
            }
        }
    }

    /// Answers a request of another node, or refuses it for lack of a slot or of memory.
    fn serve(
        &self,
        mut state: RefMut<'_, ObjectNodeState>,
        from: u8,
        refusal: ReplicaMessage,
        answer: impl AsyncFnOnce(Self) -> ReplicaMessage + 'static,
    ) {
        let slot = state.replica.served.try_acquire();
        let Some(slot) = slot.filter(|_| state.has_memory()) else {
            state.counters.refused += 1;
            state.send(from, refusal);
            return;
        };
        self.spawn(async move |node| {
            let response = answer(node.clone()).await;
            node.state().send(from, response);
            drop(slot);
        });
    }

    pub fn is_writable(&self, member: ShardMember) -> bool {
        self.heartbeat_of(member.node)
            .and_then(|it| it.disk)
            .is_some_and(|it| it.id == member.disk && it.is_writable)
    }

    /// The node and state of each replica of a shard.
    pub fn replica_states(&self, index: usize) -> Vec<(u8, ReplicaState)> {
        let map = self.map();
        let shard = &map.shards[index];
        let heartbeat = |node| self.heartbeat_of(node).unwrap_or_default();
        let state = |member: ShardMember| match (
            (shard.moving).filter(|it| it.to == member && !shard.is_shrinking()),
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
            .filter(|it| !shard.has_replica_on(**it) && heartbeat(**it).stored.contains(index));
        shard
            .holders()
            .map(|it| (it.node, state(it)))
            .chain(archived.map(|it| (*it, ReplicaState::Archived)))
            .collect()
    }

    /// The worst state of the shards and the volumes. Volumes that a rescue has lost are reported by name instead.
    pub fn health(&self) -> StorageHealth {
        let records = self.volumes().list();
        let kept = records.values().filter(|it| !it.is_lost());
        kept.map(|it| self.volumes().health(it))
            .fold(self.shard_health(), Ord::max)
    }

    pub(crate) fn shard_health(&self) -> StorageHealth {
        let map = self.map();
        let is_healthy = |shard| {
            self.replica_states(shard)
                .iter()
                .all(|it| it.1 == ReplicaState::Healthy)
        };

        let has_damage = |shard: usize, member: &ShardMember| {
            let heartbeat = self.heartbeat_of(member.node);
            heartbeat.is_some_and(|it| it.damaged.contains(shard))
        };
        let is_damaged = |shard: usize| {
            let mut members = map.shards[shard].members.iter();
            members.all(|it| has_damage(shard, it))
        };
        let is_degraded = |shard: usize| {
            let members = map.shards[shard].members.iter();
            let intact = members.filter(|it| self.is_writable(**it) && !has_damage(shard, it));
            intact.count() < map.replicas
        };

        if !map
            .shards
            .iter()
            .all(|shard| shard.is_quorum(&|it| self.is_writable(it)))
        {
            StorageHealth::Unavailable
        } else if (0..DISTSTORE_SHARDS).any(is_damaged) {
            StorageHealth::Damaged
        } else if (0..DISTSTORE_SHARDS).any(is_degraded) {
            StorageHealth::Degraded
        } else if (0..DISTSTORE_SHARDS).all(is_healthy) && map.is_balanced() {
            StorageHealth::Healthy
        } else {
            StorageHealth::Syncing
        }
    }
}

fn complete_call<T>(calls: &mut Vec<(u64, Sender<T>)>, call: u64, response: T) {
    if let Some((_, sender)) = calls.extract_if(.., |it| it.0 == call).next() {
        sender.send(response);
    }
}

fn map_of(catalog: &CatalogTable) -> Option<Rc<PlacementMap>> {
    catalog::get_record::<PlacementMap>(catalog, MAP_FIELD)
        .ok()?
        .filter(|it| it.shards.len() == DISTSTORE_SHARDS)
        .map(Rc::new)
}

impl ObjectStoreEngine {
    /// Creates the engine. `boot` must be random. Returns `None` if there is no map that this version understands.
    pub fn new(now: Instant, number: u8, boot: u64, catalog: &CatalogTable) -> Option<Self> {
        let own = ReplicaHeartbeat {
            boot,
            stale: ShardSet::ALL,
            stored: ShardSet::ALL,
            ..ReplicaHeartbeat::default()
        };

        let tasks = LocalSet::default();
        tasks.handle().set_now(now);
        let state = ObjectNodeState {
            tasks: tasks.handle().clone(),
            own,
            volumes: VolumeNodeState::new(now),
            spare_bytes: usize::MAX,
            memtable_bytes_max: DISTSTORE_MEMTABLE_BYTES,
            ..ObjectNodeState::default()
        };

        let node = ObjectNode {
            number,
            tasks: tasks.handle().clone(),
            catalog: Rc::new(CatalogClient::new(tasks.handle())),
            shared: Rc::new((state.into(), map_of(catalog)?.into())),
        };
        node.state().volumes.update(Some(catalog), None);

        node.spawn(ObjectNode::send_heartbeats);
        node.spawn(async |node| node.planner().maintain_map().await);
        node.spawn(ObjectNode::report_misses);
        node.spawn(async |node| Repairer { node }.maintain_shards().await);
        node.spawn(async |node| Repairer { node }.repair_damage().await);
        node.spawn(async |node| Handoff { node }.run().await);
        node.spawn(async |node| node.volumes().supervise().await);
        node.spawn(async |node| node.volumes().report_damage().await);
        node.spawn(async |node| node.volumes().abandon_snapshots().await);
        node.spawn(ObjectNode::confirm_objects);
        node.spawn(ObjectNode::scan_objects);
        node.spawn(ObjectNode::compact);
        node.spawn(async |node| GarbageCollector { node }.run().await);

        Some(Self {
            node,
            tasks,
            is_scanning: true,
        })
    }

    /// Advances the engine. `changes` are those of the catalog since the last step, if they are known.
    pub fn step(
        &mut self,
        now: Instant,
        catalog: Option<&CatalogTable>,
        changes: Option<CatalogChanges>,
    ) {
        let current = catalog.filter(|it| self.update_map(it).is_some());
        self.node.state().volumes.update(current, changes.as_ref());
        let space = self.node.catalog.space.clone();
        match catalog {
            Some(catalog) => space.borrow_mut().update(catalog, changes),
            None => drop(space.take()),
        }
        self.is_scanning = catalog.is_some() && !space.borrow().has_scanned_table();
        let catalog = current;
        self.node.tasks.set_now(now);
        let is_stalled = catalog.is_some_and(|it| self.node.is_compaction_behind(it));
        self.node.catalog.is_stalled.set(is_stalled);
        let cache_bytes = DISTSTORE_CACHE_BYTES_MAX.min(self.node.state().spare_bytes / 8);
        self.node.catalog.cache.borrow_mut().shrink_to(cache_bytes);
        for _ in 0..PASSES_MAX {
            self.tasks.poll_all();
            self.node.catalog.serve_lookups(catalog);
            self.start_page_loads();
            if !self.node.tasks.is_notified() {
                return;
            }
        }
    }

    fn start_page_loads(&self) {
        for (extent, reply) in self.node.catalog.loads.take() {
            let page = ObjectRecord {
                extents: [extent].into(),
                ..ObjectRecord::default()
            };
            self.node
                .spawn(async move |it| reply.send(it.read_object(&page, PAGE_BYTES_MAX).await));
        }
    }

    /// Adopts a newer map. Returns `None` if the catalog is older than this node's map.
    fn update_map(&self, catalog: &CatalogTable) -> Option<()> {
        let (id, epoch) = catalog::get_record::<(u32, u64)>(catalog, MAP_FIELD).ok()??;
        let known = self.node.map();
        if id == known.id && epoch > known.epoch {
            self.node.shared.1.replace(map_of(catalog)?);
            let fence = &mut self.node.state().replica.fence;
            *fence = fence.map(|it| it.max(epoch));
        }
        (id == known.id && epoch >= known.epoch).then_some(())
    }

    pub fn next_deadline(&self) -> Instant {
        let tasks = &self.node.tasks;
        if tasks.is_notified() || self.is_scanning {
            Instant::ZERO
        } else {
            tasks.next_deadline().unwrap_or(Instant::FAR_FUTURE)
        }
    }
}
