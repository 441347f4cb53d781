//! The distributed storage subsystem.
//!
//! Connects the engine in `rayos_objects` to its peers, pool, catalog and clients in each tick.
//!
//! The volume that holds this node's replicas is sparse and as large as the address space. Its block map is therefore
//! the only index needed, and no index is kept in memory.

mod commands;

pub(crate) use commands::start_storage;

use crate::cluster::Cluster;
use crate::cluster::kv::{Database, FieldCondition, SystemError, SystemResult, TableUpdate};
use crate::config::capacity::Capacity;
use crate::net::network::Network;
use crate::net::tls::TlsPort;
use crate::security::Security;
use crate::storage::Storage;
use crate::subsystem::{KernelContext, Machine, RequestHealth, Subsystem, SubsystemEntry, uses};
use alloc::boxed::Box;
use alloc::string::ToString;
use alloc::vec::Vec;
use core::mem::{replace, take};
use rayos_base::buffer::Buffer;
use rayos_base::failure::Failure;
use rayos_base::log::Level;
use rayos_base::measurement::{MeasurementVisitor, Value, emit};
use rayos_base::metric::Usage;
use rayos_base::oneshot::{Receiver, Sender};
use rayos_base::time::{Duration, Instant};
use rayos_block::IoPriority;
use rayos_objects::catalog::{CatalogSwap, CatalogTable};
use rayos_objects::chunk::{BLOCK_BYTES, CHUNK_COUNT, STORED_CHUNK_BLOCKS, WriteKind};
use rayos_objects::error::{ObjectStoreError, ObjectStoreResult};
use rayos_objects::map::PlacementMap;
use rayos_objects::node::{ObjectNode, ObjectStoreEngine, ReplicaIoKind, ReplicaIoSender};
use rayos_objects::peer::{ChunkError, ReplicaDiskStatus};
use rayos_objects::replica::CHUNK_LOCKS_MAX;
use rayos_objects::*;
use rayos_peer::{CLUSTER_PEER_MESSAGES_MAX, CLUSTER_SHORT_MESSAGES, ClusterChannel};
use rayos_socket::stream::Alpn;
use rayos_tcp::ServicePorts;
use rayos_volumes::{
    DamageKind, DistributedAction, DistributedChange, DistributedVolume, VolumeCaller,
    VolumeChange, VolumeCompletion, VolumeError, VolumeId, VolumeKind, VolumeName, VolumeOperation,
    VolumeOwner, VolumeRequest, VolumeState, Volumes,
};

uses!(ObjectStore: Security, Storage, Network, Cluster, Database);

pub(crate) const ENTRY: SubsystemEntry = SubsystemEntry {
    commands: &[commands::COMMANDS],
    limits: &[LIMITS],
    ..SubsystemEntry::with_constructor(|_| Box::new(ObjectStore::new()))
};

const REFRESH_INTERVAL: Duration = Duration::from_millis(200);
/// Idle timeout of S3 connections.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Keeps a small catalog in the store even if the quota is low for a while.
const MEMTABLE_BYTES_MIN: usize = 128 * 1024;

const STORED_BYTES: usize = STORED_CHUNK_BLOCKS as usize * BLOCK_BYTES;

type PendingSwap = (Receiver<SystemResult>, Sender<ObjectStoreResult<bool>>);

pub(crate) struct ObjectStore {
    /// The running engine, or `None` until the catalog contains a cluster map.
    running: Option<Box<Running>>,
    local: ReplicaVolume,
    refresh_at: Instant,
    /// The S3 ports, while they are open only to say that the store is loading.
    loading_ports: Option<ServicePorts>,
    health: RequestHealth,
}

struct Running {
    engine: ObjectStoreEngine,
    swaps: Vec<PendingSwap>,
    /// Pending I/O requests on distributed volumes.
    requests: Vec<(VolumeRequest, Receiver<ObjectStoreResult<Vec<u8>>>)>,
    ports: ServicePorts,
    is_listening: bool,
    server: s3::S3Server,
    /// Epoch of the volume list last published to the storage subsystem.
    listed_epoch: u64,
    /// Last logged values: the damaged chunk count, and whether the disk is unusable.
    logged: (u64, bool),
    /// Whether another tick is needed, because this one left work for a subsystem that runs earlier.
    wants_tick: bool,
}

/// This node's copy of the catalog.
pub(crate) fn catalog_of(cx: &KernelContext) -> Option<&CatalogTable> {
    cx.get::<Database>().table(CATALOG_TABLE)?.1
}

/// Whether distributed storage has been started in this cluster.
pub(crate) fn has_placement_map(cx: &KernelContext) -> bool {
    catalog_of(cx).is_some_and(|it| it.contains(rayos_objects::catalog::MAP_FIELD.as_bytes()))
}

fn update_for(swap: CatalogSwap) -> TableUpdate {
    let mut update = TableUpdate::new(CATALOG_TABLE);
    if swap.writes.is_empty() {
        return update;
    }
    // Exempt updates of the cluster map from the client quota. Failed nodes can then be replaced even after S3 clients
    // have filled the catalog. Exempt leases too, because it takes one to move records out of the store.
    if swap
        .writes
        .iter()
        .all(|(field, _)| field != catalog::MAP_FIELD && !field.starts_with("w/"))
    {
        update = update.for_client();
    }
    for (field, value) in swap.expected {
        update = if value.is_empty() {
            update.require(&field, FieldCondition::Absent)
        } else {
            update.require(&field, FieldCondition::Equals(value))
        };
    }
    for (field, value) in swap.writes {
        update = if value.is_empty() {
            update.delete(&field)
        } else {
            update.put(&field, value)
        };
    }
    update
}

fn open_ports(cx: &mut KernelContext, ports: &mut ServicePorts) {
    let network = cx.get_mut::<Network>();
    let plain = network.open_service(ports, s3::PORT, IDLE_TIMEOUT);
    let opened = plain.map_err(|it| (s3::PORT, it)).and_then(|()| {
        let kind = TlsPort::SharedWith(s3::PORT, Alpn::Http1);
        let tls = network.open_tls_port(s3::TLS_PORT, kind);
        tls.map_err(|it| (s3::TLS_PORT, it))
    });
    if let Err((port, reason)) = opened {
        let text = format_args!("no S3 on port {port}: {reason}");
        cx.write_log(Level::Error, "diststore", text);
    }
}

impl ObjectStore {
    fn new() -> Self {
        Self {
            running: None,
            local: ReplicaVolume::default(),
            refresh_at: Instant::ZERO,
            loading_ports: None,
            health: RequestHealth::new("distributed storage", "diststore nodes"),
        }
    }

    pub(crate) fn node(&self) -> Option<&ObjectNode> {
        self.running.as_ref().map(|it| &it.engine.node)
    }

    /// Tells S3 clients why they cannot be served. Only the access keys show that there are any: the catalog is not loaded.
    fn answer_while_loading(&mut self, cx: &mut KernelContext) {
        let database = cx.get::<Database>();
        let is_wanted = self.running.is_none()
            && !database.is_running()
            && database.answers_loading()
            && !cx.get::<Security>().accounts.s3.is_empty();
        if is_wanted {
            let ports = self.loading_ports.get_or_insert_with(|| {
                let mut ports = ServicePorts::default();
                open_ports(cx, &mut ports);
                ports
            });
            let now = cx.now();
            cx.get_mut::<Network>()
                .with_open_streams(now, ports, s3::answer_loading);
        } else if let Some(mut ports) = self.loading_ports.take() {
            cx.get_mut::<Network>().close_service(&mut ports, s3::PORT);
        }
    }

    /// Starts the engine once the catalog contains a cluster map, and stops it if this node's disk disappears.
    fn refresh(&mut self, cx: &mut KernelContext) {
        if let Some(running) = self.running.take_if(|_| !cx.get::<Database>().is_running()) {
            running.stop(cx);
        }
        if self.running.is_none() {
            while cx
                .get_mut::<Cluster>()
                .next_message(ClusterChannel::Diststore)
                .is_some()
            {}
            self.running = Running::new(cx);
        }
        if let Some(running) = &mut self.running {
            self.local
                .refresh(&running.engine.node, &mut cx.get_mut::<Storage>().volumes);
            running.engine.node.state().is_leader = cx.get::<Database>().is_leader();
            // The memtable must fit into the clients' half of the reserve, or a full store would stop the merges.
            let share = cx.get::<Database>().reserve_bytes() as usize / 3;
            running.engine.node.state().memtable_bytes_max =
                share.clamp(MEMTABLE_BYTES_MIN, DISTSTORE_MEMTABLE_BYTES);
            // A bucket's share must hold a full memtable, or its records would never move to pages.
            let quota = cx.get::<Database>().quota_bytes() as usize;
            let store_bytes = quota.max(8 * MEMTABLE_BYTES_MIN);
            running
                .engine
                .node
                .catalog
                .store_bytes
                .set(Some(store_bytes));
            running.log_damage(cx);
            running.maybe_listen(cx);
        }
    }
}

impl Running {
    fn new(cx: &mut KernelContext) -> Option<Box<Self>> {
        catalog_of(cx)?;
        let boot = u64::from_le_bytes(cx.random_bytes());
        let number = cx.node_number().unwrap_or(1);
        let engine = ObjectStoreEngine::new(cx.now(), number, boot, catalog_of(cx)?)?;
        Some(Box::new(Self {
            engine,
            swaps: Vec::new(),
            requests: Vec::new(),
            ports: ServicePorts::default(),
            is_listening: false,
            server: s3::S3Server::new(cx.capacity(Capacity::S3Requests)),
            listed_epoch: 0,
            logged: (0, false),
            wants_tick: false,
        }))
    }

    /// Opens the S3 ports once the configuration, with the keys and the firewall's rules, is in force.
    fn maybe_listen(&mut self, cx: &mut KernelContext) {
        if cx.accepts_commands() && !self.is_listening {
            self.is_listening = true;
            open_ports(cx, &mut self.ports);
        }
    }

    fn stop(mut self, cx: &mut KernelContext) {
        let now = cx.now();
        let node = self.engine.node.clone();
        drop(self.engine);
        let network = cx.get_mut::<Network>();
        network.with_open_streams(now, &self.ports, |streams| {
            self.server.step(now, &node, streams, 0)
        });
        if self.is_listening {
            network.close_service(&mut self.ports, s3::PORT);
        }
        let volumes = &mut cx.get_mut::<Storage>().volumes;
        volumes.distributed.volumes = None;
        volumes.distributed.changes = Default::default();
        for request in self
            .requests
            .into_iter()
            .map(|(request, _)| request)
            .chain(take(&mut volumes.distributed.requests))
        {
            volumes.on_distributed_done(VolumeCompletion {
                request,
                result: Err(VolumeError::NeedsCluster),
            });
        }
    }

    fn log_damage(&mut self, cx: &KernelContext) {
        let state = self.engine.node.state();
        let damaged = state.counters.damaged;
        let is_broken = state.own.disk.is_some_and(|it| !it.is_writable);
        let (damaged_before, was_broken) = replace(&mut self.logged, (damaged, is_broken));
        if is_broken && !was_broken {
            let name = volume_name(&self.engine.node.map());
            cx.write_log(
                Level::Error,
                "diststore",
                format_args!("a block map is damaged; storage system delete diststore {name} --force refills this node"),
            );
        } else if damaged > damaged_before && !is_broken {
            cx.write_log(
                Level::Warn,
                "diststore",
                format_args!(
                    "damaged chunks: {}; repairing from other nodes",
                    damaged - damaged_before
                ),
            );
        }
    }

    fn step(&mut self, cx: &mut KernelContext, local: &mut ReplicaVolume) {
        let now = cx.now();
        let node = self.engine.node.clone();
        let wall_secs = cx.clock.at(now).map_or(0, |it| it.as_secs());
        node.state().wall_secs = wall_secs;
        // The store's clock follows a corrected wall clock only slowly, so either may be ahead.
        node.state().cluster_secs = wall_secs.min(cx.get::<Database>().clock_ms() / 1000);
        node.state().access_keys = cx.get::<Security>().accounts.s3.clone();
        node.state().spare_bytes = cx.spare_heap_bytes();
        let cluster = cx.get_mut::<Cluster>();
        while let Some((from, fragment)) = cluster.next_message(ClusterChannel::Diststore) {
            node.receive_fragment(now, from, fragment);
        }
        Cluster::with_links(cx, |_, links, streams| node.receive_links(links, streams));
        for (receiver, reply) in self
            .swaps
            .extract_if(.., |(receiver, _)| receiver.is_ready())
        {
            reply.send(match receiver.try_recv().and_then(Result::ok) {
                Some(Ok(is_applied)) => Ok(is_applied),
                Some(Err(SystemError::Full)) => Err(ObjectStoreError::CatalogFull),
                _ => Err(ObjectStoreError::NoCatalog),
            });
            node.tasks.notify();
        }
        self.take_work(&mut cx.get_mut::<Storage>().volumes, local);
        self.serve_s3(cx);
        if self.engine.next_deadline() <= now {
            let changes = cx.get_mut::<Database>().take_table_changes(CATALOG_TABLE);
            self.engine.step(now, catalog_of(cx), changes);
            self.serve_s3(cx);
        }
        for (swap, reply) in node.catalog.swaps.borrow_mut().drain(..) {
            let receiver = cx.get_mut::<Database>().update_table(update_for(swap));
            self.swaps.push((receiver, reply));
        }
        self.wants_tick = cx.with(|storage: &mut Storage, cx| {
            let has_submitted = local.submit(&node, &mut storage.volumes, &mut *cx.machine);
            let has_scanned = local.scan(&node, &mut storage.volumes);
            let has_completed = self.complete_requests(&mut storage.volumes);
            has_submitted || has_scanned || has_completed
        });
        self.transmit(cx);
    }

    fn serve_s3(&mut self, cx: &mut KernelContext) {
        let now = cx.now();
        let spare_bytes = cx.spare_heap_bytes();
        cx.get_mut::<Network>()
            .with_open_streams(now, &self.ports, |streams| {
                self.server
                    .step(now, &self.engine.node, streams, spare_bytes)
            });
    }

    /// Sends pending messages, using at most half of the transport's queue capacity.
    fn transmit(&self, cx: &mut KernelContext) {
        let now = cx.now();
        let channel = ClusterChannel::Diststore;
        let peers = &mut self.engine.node.state().peers;
        let share = CLUSTER_PEER_MESSAGES_MAX.min(CLUSTER_SHORT_MESSAGES / peers.len().max(1)) / 2;
        Cluster::with_links(cx, |transport, links, streams| {
            for (&node, peer) in peers {
                peer.transmit(
                    &mut |parts| links.send(now, streams, node, channel, parts),
                    &mut |fragment| {
                        if transport.backlog(node) >= share {
                            return false;
                        }
                        transport.send(node, channel, fragment).is_ok()
                    },
                );
            }
        });
    }

    fn take_work(&mut self, volumes: &mut Volumes, local: &mut ReplicaVolume) {
        let node = &self.engine.node;
        let distributed = &mut volumes.distributed;
        for done in distributed.replica_done.drain(..) {
            local.on_done(done);
            node.tasks.notify();
        }
        for request in distributed.requests.drain(..) {
            let receiver = start_request(node, &request);
            self.requests.push((request, receiver));
        }
        for DistributedChange {
            name,
            action,
            reply,
        } in distributed.changes.drain(..)
        {
            node.spawn(async move |node| {
                let result = match action {
                    DistributedAction::Create { bytes, user } => {
                        node.volumes().create(name.to_string(), bytes, user).await
                    }
                    DistributedAction::Attach => node.volumes().attach(name.to_string()).await,
                    DistributedAction::Delete => node.volumes().delete(name.to_string()).await,
                };
                reply.send(result.map_err(Failure::from));
            });
        }
    }

    /// Completes finished volume requests; returns whether there were any.
    fn complete_requests(&mut self, volumes: &mut Volumes) -> bool {
        let map = self.engine.node.map();
        let before = self.requests.len();
        if self.listed_epoch != map.epoch {
            self.listed_epoch = map.epoch;
            let listed_epoch = map.volumes.iter().map(|(name, it)| DistributedVolume {
                name: VolumeName::truncated(name),
                id: it.id as u32,
                blocks: it.extent.bytes / BLOCK_BYTES as u64,
                is_attached: it.writer == self.engine.node.number,
            });
            volumes.distributed.volumes = Some(listed_epoch.collect());
        }
        for (mut request, receiver) in self
            .requests
            .extract_if(.., |(_, receiver)| receiver.is_ready())
        {
            let result = receiver
                .try_recv()
                .and_then(Result::ok)
                .unwrap_or(Err(ObjectStoreError::NoCatalog));
            if let (Ok(read), Some(buffer)) = (&result, &mut request.data) {
                buffer.bytes_mut()[..read.len()].copy_from_slice(read);
            }
            let result = result.map(drop).map_err(|it| match it {
                ObjectStoreError::NoQuorum | ObjectStoreError::NoCatalog => {
                    VolumeError::Unreachable(it.text())
                }
                _ => VolumeError::Distributed(it.text()),
            });
            volumes.on_distributed_done(VolumeCompletion { request, result });
        }
        self.requests.len() < before
    }
}

/// Starts a volume request, and returns a receiver for the data read. Data is copied, so that the request keeps its
/// buffer even if the engine is dropped.
fn start_request(
    node: &ObjectNode,
    request: &VolumeRequest,
) -> Receiver<ObjectStoreResult<Vec<u8>>> {
    let id = request.volume.number().into();
    let operation = request.operation;
    let blocks = request.block..request.block + request.blocks;
    let length = request.blocks as usize * BLOCK_BYTES;
    let data = match operation {
        VolumeOperation::Write { .. } => request.data.as_ref(),
        _ => None,
    };
    let data = data.map(|it| it.bytes()[..length].to_vec());
    let kind = match (request.caller, operation) {
        (VolumeCaller::Files, VolumeOperation::Write { is_synced: true }) => WriteKind::Log,
        _ => WriteKind::Data,
    };
    node.spawn(async move |node| {
        if operation == VolumeOperation::Read {
            return node.volumes().read(id, blocks).await;
        }
        if let Some(data) = data {
            node.volumes().write_as(kind, id, blocks, &data).await?;
        }
        if operation != (VolumeOperation::Write { is_synced: false }) {
            node.volumes().flush(id).await?;
        }
        Ok(Vec::new())
    })
}

impl Subsystem for ObjectStore {
    fn step(&mut self, cx: &mut KernelContext) {
        self.answer_while_loading(cx);
        let now = cx.now();
        if now >= self.refresh_at {
            self.refresh_at = now + REFRESH_INTERVAL;
            self.refresh(cx);
        }
        if let Some(running) = &mut self.running {
            if !running.is_listening {
                running.maybe_listen(cx);
            }
            running.step(cx, &mut self.local);
        }
        self.health.step(now, cx, || {
            let node = &self.running.as_ref()?.engine.node;
            node.state().retried_since.take()
        });
    }

    fn next_deadline(&self, cx: &KernelContext) -> Option<Instant> {
        let running = self.running.as_ref()?;
        let distributed = &cx.get::<Storage>().volumes.distributed;
        let has_work =
            distributed.requests.len() + distributed.changes.len() + distributed.replica_done.len()
                > 0;
        Some(if running.wants_tick || has_work {
            Instant::ZERO
        } else {
            running.engine.next_deadline()
        })
    }

    fn is_idle(&self, _: &KernelContext) -> bool {
        self.running.is_none()
    }

    fn is_quiesced(&self, _: &KernelContext) -> bool {
        self.node()
            .is_none_or(|it| it.state().early_writes.unreplicated.is_empty())
    }

    fn visit_warnings(&self, visit: &mut dyn FnMut(&str, core::fmt::Arguments<'_>)) {
        self.health.visit_warning(visit);
        if let Some(bucket) = self.node().and_then(ObjectNode::full_bucket) {
            let text = format_args!("bucket {bucket} has no space left in its share of the disks");
            visit("diststore nodes", text);
        }
        let Some(map) = self.node().map(ObjectNode::map) else {
            return;
        };
        for (name, volume) in &map.volumes {
            if map.has_lost_blocks(volume) {
                let text = format_args!(
                    "volume {name} has lost blocks in a rescue; delete and restore it"
                );
                visit("diststore volumes", text);
            }
        }
    }

    fn visit_usages(&self, _: &KernelContext, visit: &mut dyn FnMut(&Usage)) {
        let Some(running) = &self.running else { return };
        let map = running.engine.node.map();
        let state = running.engine.node.state();
        visit(&usage!(DISTSTORE_NODES_MAX, used: map.nodes.len()));
        visit(&usage!(DISTSTORE_VOLUMES_MAX, used: map.volumes.len()));
        visit(
            &usage!(DISTSTORE_SERVED_MAX, used: state.replica.served.used_permits(), refused: state.counters.refused),
        );
        visit(&usage!(DISTSTORE_DAMAGED_MAX, used: state.replica.damaged.len()));
        running.server.visit_usages(visit);
    }

    fn visit_measurements(&self, _: &KernelContext, visit: &mut MeasurementVisitor<'_>) {
        let Some(running) = &self.running else { return };
        let node = &running.engine.node;
        node.state().counters.visit(&[], visit);
        let at_risk = node
            .map()
            .shards
            .iter()
            .filter(|shard| !shard.members.iter().all(|it| node.is_writable(*it)))
            .count();
        emit(
            &[],
            visit,
            &[(
                "diststore_shards_degraded",
                "Shards with a failed replica.",
                Value::Gauge(at_risk as u64),
            )],
        );
    }
}

#[derive(Default)]
pub(crate) struct ReplicaVolume {
    /// The volume that holds this node's replicas, and the disk ID by which the cluster map knows it.
    volume: Option<(VolumeId, u32)>,
    /// A disk that is unwritable because a page of its block map is damaged.
    broken: Option<u32>,
    /// The I/O buffers, which are allocated on first use and then reused.
    buffers: Vec<Buffer>,
    replies: [Option<ReplicaIoSender>; CHUNK_LOCKS_MAX],
}

fn volume_name(map: &PlacementMap) -> VolumeName {
    VolumeName::format(format_args!("diststore-{:08x}", map.id))
}

impl ReplicaVolume {
    /// Finds or creates the volume, and updates the node's disk status.
    pub(crate) fn refresh(&mut self, node: &ObjectNode, volumes: &mut Volumes) {
        let name = volume_name(&node.map());
        let pool = volumes.view();
        let mut used_bytes = None;
        volumes.visit_volumes(VolumeOwner::Diststore, &mut |it| {
            if *it.name == name && !matches!(it.state, VolumeState::Created | VolumeState::Deleted)
            {
                used_bytes = Some(it.referenced_bytes);
            }
        });
        let found = volumes
            .volume_named(VolumeOwner::Diststore, &name)
            .ok()
            .zip(volumes.pool_id());
        if found.is_none()
            && let Ok(change) = volumes.submit_change(
                VolumeOwner::Diststore,
                VolumeChange::Create {
                    name,
                    kind: VolumeKind::Block,
                    bytes: CHUNK_COUNT * STORED_BYTES as u64,
                    user: None,
                },
            )
        {
            volumes.forget_change(change);
        }
        let found = found.map(|(volume, pool)| (volume, volume.number() ^ pool as u32));
        if self.volume != found {
            self.volume = found;
            node.state().replica.damaged.clear();
        }
        node.state().own.disk =
            found
                .zip(used_bytes)
                .map(|((_, id), used_bytes)| ReplicaDiskStatus {
                    id,
                    is_writable: pool.lost_pages == 0 && self.broken != Some(id),
                    used_bytes,
                    free_bytes: pool.free_bytes,
                    pool_bytes: pool.size_bytes,
                });
    }

    /// Submits queued disk requests; returns whether any was dequeued.
    pub(crate) fn submit(
        &mut self,
        node: &ObjectNode,
        volumes: &mut Volumes,
        machine: &mut dyn Machine,
    ) -> bool {
        let mut state = node.state();
        let mut has_progress = false;
        while volumes.available_request_slots() > 0
            && let Some(number) = self.replies.iter().position(Option::is_none)
            && let Some((io, reply)) = state.replica.disk_requests.pop_front()
        {
            let volume = self.volume.filter(|(_, disk)| *disk == io.disk);
            let buffer = if volume.is_some() {
                self.buffers
                    .pop()
                    .or_else(|| machine.take_buffer(STORED_BYTES))
            } else {
                None
            };
            let (Some((volume, _)), Some(mut buffer)) = (volume, buffer) else {
                if volume.is_some() && self.replies.iter().any(Option::is_some) {
                    // Memory is short, so wait for the buffer of another request.
                    state.replica.disk_requests.push_front((io, reply));
                    break;
                }
                has_progress = true;
                node.tasks.notify();
                continue;
            };
            has_progress = true;
            let count = io.blocks.end - io.blocks.start;
            let caller = match io.operation {
                ReplicaIoKind::Write {
                    may_use_reserve: true,
                    ..
                } => VolumeCaller::ReplicaReserve,
                _ => VolumeCaller::Replica,
            };
            let operation = match io.operation {
                ReplicaIoKind::Read => VolumeOperation::Read,
                ReplicaIoKind::Discard => VolumeOperation::Discard,
                ReplicaIoKind::Write { blocks, .. } => {
                    blocks.emit(&mut buffer.bytes_mut()[..count as usize * BLOCK_BYTES]);
                    VolumeOperation::Write { is_synced: true }
                }
            };
            self.replies[number] = Some(reply);
            let request = VolumeRequest {
                volume,
                caller,
                tag: number as u64,
                operation,
                block: io.blocks.start,
                blocks: count,
                data: Some(buffer),
                priority: IoPriority::DEFAULT,
            };
            if let Err((error, request)) = volumes.submit(request) {
                volumes.distributed.replica_done.push(VolumeCompletion {
                    request,
                    result: Err(error),
                });
            }
        }
        has_progress
    }

    /// Advances the oldest scan for changes; returns whether it has ended.
    fn scan(&self, node: &ObjectNode, volumes: &mut Volumes) -> bool {
        let scans = &mut node.state().replica.scans;
        let Some(scan) = scans.front_mut() else {
            return false;
        };
        if let Some((volume, disk)) = self.volume
            && disk == scan.disk
        {
            let result = scan.advance(volumes.durable_generation(), |blocks, since| {
                volumes.seek_written(volume, blocks, since)
            });
            if result == Err(VolumeError::Busy) {
                return false;
            }
        }
        scans.pop_front();
        node.tasks.notify();
        true
    }

    pub(crate) fn on_done(&mut self, VolumeCompletion { request, result }: VolumeCompletion) {
        let result = match (result, &request.data, request.operation) {
            (Ok(()), Some(data), VolumeOperation::Read) => {
                let stored = &data.bytes()[..request.blocks as usize * BLOCK_BYTES];
                StampedBlocks::parse(stored).ok_or(ChunkError::Damaged)
            }
            (Ok(()), ..) => Ok(StampedBlocks::default()),
            (Err(VolumeError::Damaged { damage }), _, operation) => {
                if matches!(damage.kind, DamageKind::Map(_)) || operation != VolumeOperation::Read {
                    self.broken = self
                        .volume
                        .filter(|(volume, _)| *volume == request.volume)
                        .map(|(_, disk)| disk);
                }
                Err(ChunkError::Damaged)
            }
            (Err(VolumeError::NoSpace), ..) => Err(ChunkError::Full),
            (Err(_), ..) => Err(ChunkError::Unavailable),
        };
        self.buffers.extend(request.data);
        if let Some(reply) = self.replies[request.tag as usize].take() {
            reply.send(result);
        }
    }
}
