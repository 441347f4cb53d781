//! The distributed storage subsystem.
//!
//! Connects the engine in `rayos_diststore` to its peers, pool, catalog and clients in each tick.

mod commands;
mod replicas;
mod volume_space;

pub(crate) use commands::{DEFAULT_REPLICAS, start_storage};

use crate::cluster::Cluster;
use crate::cluster::kv::{Database, FieldCondition, SystemError, SystemResult, TableUpdate};
use crate::cmdline::capacity::Capacity;
use crate::net::network::Network;
use crate::net::tls::TlsPort;
use crate::security::Security;
use crate::storage::Storage;
use crate::storage::commands::volumes::FORCE;
use crate::storage::maintenance::ScrubSchedule;
use crate::subsystem::{
    KernelContext, RequestHealth, SavedSettings, Subsystem, SubsystemEntry, uses,
};
use alloc::boxed::Box;
use alloc::format;
use alloc::rc::Rc;
use alloc::string::ToString;
use alloc::vec::Vec;
use core::mem::{replace, take};
use rayos_base::failure::Failure;
use rayos_base::log::Level;
use rayos_base::measurement::{MeasurementVisitor, Value, emit};
use rayos_base::metric::Usage;
use rayos_base::oneshot::{Receiver, Sender};
use rayos_base::time::{Duration, Instant};
use rayos_diststore::catalog::{CatalogSwap, CatalogTable};
use rayos_diststore::chunk::BLOCK_BYTES;
use rayos_diststore::error::{ObjectStoreError, ObjectStoreResult};
use rayos_diststore::map::DrainState;
use rayos_diststore::node::{ObjectNode, ObjectStoreEngine};
use rayos_diststore::volume::{SuspendedWrites, VolumeList, WriteKind};
use rayos_diststore::*;
use rayos_socket::stream::Alpn;
use rayos_tcp::ServicePorts;
use rayos_transport::{CLUSTER_PEER_MESSAGES_MAX, CLUSTER_SHORT_MESSAGES, ClusterChannel};
use rayos_volumes::{
    DistributedAction, DistributedChange, DistributedVolume, VolumeCaller, VolumeCompletion,
    VolumeError, VolumeName, VolumeOperation, VolumeRequest, Volumes,
};
use replicas::PoolReplicas;

uses!(ObjectStore: Security, Storage, Network, Cluster, Database);

pub(crate) const ENTRY: SubsystemEntry = SubsystemEntry {
    commands: &[commands::COMMANDS],
    limits: &[LIMITS],
    listens_while_idle: true,
    ..SubsystemEntry::with_constructor(|_| Box::new(ObjectStore::new()))
};

const REFRESH_INTERVAL: Duration = Duration::from_millis(200);
const SCRUB_INTERVAL: Duration = Duration::from_secs(7 * 24 * 3600);
/// Idle timeout of S3 connections.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Keeps a small catalog in the store even if the quota is low for a while.
const MEMTABLE_BYTES_MIN: usize = 128 * 1024;
/// A machine has room for one image for this much of its memory. The catalog and the pool's table need about a
/// hundredth of that.
const MEMORY_BYTES_PER_IMAGE: u64 = 128 * 1024;

type PendingSwap = (Receiver<SystemResult>, Sender<ObjectStoreResult<bool>>);

pub(crate) struct ObjectStore {
    /// The running engine, or `None` until the catalog contains a cluster map.
    running: Option<Box<Running>>,
    local: PoolReplicas,
    suspended: SuspendedWrites,
    refresh_at: Instant,
    /// The S3 ports, while they are open only to say that the store is loading.
    loading_ports: Option<ServicePorts>,
    health: RequestHealth,
    scrubs: ScrubSchedule,
}

struct Running {
    engine: ObjectStoreEngine,
    swaps: Vec<PendingSwap>,
    /// Pending I/O requests on distributed volumes.
    requests: Vec<(VolumeRequest, Receiver<ObjectStoreResult<Vec<u8>>>)>,
    ports: ServicePorts,
    is_listening: bool,
    server: s3::S3Server,
    /// The volumes last published to the storage subsystem.
    listed: VolumeList,
    /// The number of images that this machine's memory allows.
    images_max: usize,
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
    catalog_of(cx).is_some_and(|it| it.contains(rayos_diststore::catalog::MAP_FIELD.as_bytes()))
}

/// Refuses the kernel's temporary volumes, as of a restore or a check. Only their names have a colon.
pub(crate) fn check_not_temporary(name: &str) -> Result<(), Failure> {
    if name.contains(':') {
        return Err(format!("{name} belongs to a running restore or check").into());
    }
    Ok(())
}

/// Local snapshots outlive their volume, so nobody expects to lose those of a distributed one.
pub(crate) fn check_no_snapshots(cx: &KernelContext, name: &str) -> Result<(), Failure> {
    let node = cx.get::<ObjectStore>().node();
    let record = node.ok_or(VolumeError::NeedsCluster)?.volumes().get(name)?;
    let has_snapshots = record.snapshots.iter().any(|it| !it.is_backup());
    if has_snapshots {
        return Err(format!("{name} has snapshots; add {FORCE} to delete them too").into());
    }
    Ok(())
}

fn update_for(swap: CatalogSwap) -> TableUpdate {
    let mut update = TableUpdate::new(CATALOG_TABLE);
    if swap.writes.is_empty() {
        return update;
    }

    // Exempt the map and the volumes from the client quota. Failed nodes can then be replaced even after S3 clients
    // have filled the catalog. Exempt leases too, because it takes one to move records out of the store.
    let is_exempt = |field: &str| {
        field == catalog::MAP_FIELD
            || field.starts_with(volume::VOLUME_FOLDER)
            || field.starts_with("w/")
    };
    if !swap.writes.iter().any(|it| is_exempt(&it.0)) {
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
            local: PoolReplicas::default(),
            suspended: SuspendedWrites::default(),
            refresh_at: Instant::ZERO,
            loading_ports: None,
            health: RequestHealth::new("distributed storage", "diststore nodes"),
            scrubs: ScrubSchedule::new("diststore-scrub", SCRUB_INTERVAL),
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
            self.suspended = running.engine.node.volumes().suspend();
            running.stop(cx);
            self.scrubs.interrupt();
        }

        if self.running.is_none() {
            while cx
                .get_mut::<Cluster>()
                .next_message(ClusterChannel::Diststore)
                .is_some()
            {}
            self.running = Running::new(cx);
            if let Some(running) = &self.running {
                running
                    .engine
                    .node
                    .volumes()
                    .resume(take(&mut self.suspended));
            }
        }

        if let Some(running) = &mut self.running {
            let now = cx.now();
            let volumes = &mut cx.get_mut::<Storage>().volumes;
            self.local.refresh(&running.engine.node, volumes, now);
            let rows_max = volumes.diststore_volumes_max();
            let images_max = rows_max.map(|it| it.min(running.images_max));
            running.engine.node.state().volumes.images_max = images_max;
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

            let distributed = &mut cx.get_mut::<Storage>().volumes.distributed;
            distributed.space = volume_space::list(&running.engine.node);
            distributed.unavailable = volume_space::unavailable(&running.engine.node);

            if self.scrubs.poll(cx, running.engine.node.is_scrubbing()) {
                running.engine.node.start_scrub();
            }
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
        engine.node.state().offload = Some(cx.jobs.offload.clone());
        Some(Box::new(Self {
            engine,
            swaps: Vec::new(),
            requests: Vec::new(),
            ports: ServicePorts::default(),
            is_listening: false,
            server: s3::S3Server::new(cx.capacity(Capacity::S3Requests)),
            listed: VolumeList::default(),
            images_max: (cx.memory().total_bytes / MEMORY_BYTES_PER_IMAGE) as usize,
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
        volumes.distributed.unavailable = Default::default();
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
            let name = self.engine.node.map().chunks_volume_name();
            cx.write_log(
                Level::Warn,
                "diststore",
                format_args!("a block map cannot be read; repairing it once other nodes have read their copies; if none has one, storage system delete diststore {name} --force gives up this node's replicas"),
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

    fn step(&mut self, cx: &mut KernelContext, local: &mut PoolReplicas) {
        let now = cx.now();
        let node = self.engine.node.clone();
        let wall_secs = cx.clock.at(now).map_or(0, |it| it.as_secs());
        node.state().wall_secs = wall_secs;
        // The store's clock follows a corrected wall clock only slowly, so either may be ahead.
        node.state().cluster_secs = wall_secs.min(cx.get::<Database>().clock_ms() / 1000);
        node.state().access_keys = cx.get::<Security>().accounts.s3.clone();
        node.state().spare_bytes = cx.spare_heap_bytes();
        if cx.jobs.offload.has_progress() {
            node.tasks.notify();
        }

        let cluster = cx.get_mut::<Cluster>();
        while let Some((from, fragment)) = cluster.next_message(ClusterChannel::Diststore) {
            let expects_message = node.receive_fragment(now, from, fragment);
            if expects_message && let Some(transport) = cluster.transport_mut() {
                transport.delay_ack(from);
            }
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
            let has_progress = local.step(&node, &mut storage.volumes, &mut *cx.machine);
            if has_progress {
                // The pool has had its turn, but its requests can still reach the disks in this tick.
                storage.step_pool(cx.now(), &mut cx.machine);
            }
            // A busy disk causes the next tick by itself.
            let needs_poll = has_progress && storage.queues.are_empty();
            let needs_tick = self.complete_requests(&mut storage.volumes);
            needs_poll || needs_tick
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

        let served = take(&mut self.engine.node.state().served);
        for (access_key, request) in &served {
            cx.spans
                .record_served("s3", "access_key", access_key, request);
        }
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

    fn take_work(&mut self, volumes: &mut Volumes, local: &mut PoolReplicas) {
        let node = &self.engine.node;
        for done in take(&mut volumes.distributed.replica_done) {
            local.on_done(done, volumes);
            node.tasks.notify();
        }

        let distributed = &mut volumes.distributed;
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
                    DistributedAction::Attach => {
                        let reply = Rc::new(reply);
                        let watched = reply.clone();
                        let is_wanted = move || !watched.is_closed();
                        let attached = node.volumes().attach_if(name.to_string(), is_wanted).await;
                        return reply.send_replace(attached.map_err(Failure::from));
                    }
                    DistributedAction::Grow { bytes, user } => {
                        let grown = volume_space::grow(&node, &name, bytes, user).await;
                        return reply.send(grown);
                    }
                    DistributedAction::Delete => node.volumes().delete(name.to_string()).await,
                    DistributedAction::Snapshot {
                        snapshot,
                        has_quota,
                    } => {
                        let names = Vec::from([name.to_string()]);
                        node.volumes().snapshot(names, snapshot, has_quota).await
                    }
                    DistributedAction::Restore { others, snapshot } => {
                        let mut names = others;
                        names.push(name.to_string());
                        node.volumes().rollback(names, snapshot).await
                    }
                    DistributedAction::Clone {
                        volume,
                        snapshot,
                        user,
                    } => {
                        node.volumes()
                            .clone_snapshot(volume, snapshot, name.to_string(), user)
                            .await
                    }
                    DistributedAction::DeleteSnapshot { snapshot } => {
                        node.volumes()
                            .delete_snapshot(name.to_string(), snapshot)
                            .await
                    }
                };
                reply.send(result.map_err(Failure::from));
            });
        }
    }

    /// Completes finished volume requests; returns whether a caller needs another tick to see its result.
    fn complete_requests(&mut self, volumes: &mut Volumes) -> bool {
        let current = self.engine.node.volumes().list();
        if !Rc::ptr_eq(&self.listed, &current) {
            self.listed = current;
            let listed = self.listed.iter().map(|(name, it)| DistributedVolume {
                name: VolumeName::truncated(name),
                id: it.id as u32,
                blocks: it.bytes / BLOCK_BYTES as u64,
                used_bytes: it.used_bytes,
                is_attached: it.writer == self.engine.node.number,
                writer: it.writer,
            });
            volumes.distributed.set_volumes(listed.collect());
        }

        let mut needs_tick = false;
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
                ObjectStoreError::Full => VolumeError::NoSpace,
                _ => VolumeError::Distributed(it.text()),
            });
            // `Guests` collects its results at the end of this tick.
            needs_tick |= request.caller != VolumeCaller::Kernel;
            volumes.on_distributed_done(VolumeCompletion { request, result });
        }

        needs_tick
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
    let data = data.map_or_else(Vec::new, |it| it.bytes()[..length].to_vec());
    let kind = match (request.caller, operation) {
        (VolumeCaller::Files, VolumeOperation::Write { is_synced: true }) => WriteKind::Log,
        _ => WriteKind::Data,
    };

    node.spawn(async move |node| {
        let volumes = node.volumes();
        match operation {
            VolumeOperation::Read => return volumes.read(id, blocks).await,
            VolumeOperation::Discard => volumes.discard(id, blocks).await?,
            VolumeOperation::Flush => volumes.flush(id).await?,
            VolumeOperation::Commit => volumes.commit(id).await?,
            VolumeOperation::Write { is_synced } => {
                // Unlike a pool, replicas may keep any subset of the unflushed writes. A log must not precede its data.
                if kind == WriteKind::Log {
                    volumes.flush(id).await?;
                }
                volumes.write_as(kind, id, blocks, data).await?;
                if is_synced {
                    volumes.flush(id).await?;
                }
            }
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
            .is_none_or(|it| it.state().volumes.early_writes.used_permits() == 0)
    }

    fn save(&self, saved: &mut SavedSettings) {
        self.scrubs.save(saved);
    }

    fn restore(&mut self, _: &mut KernelContext, saved: &SavedSettings) {
        self.scrubs.restore(saved);
    }

    fn visit_warnings(&self, visit: &mut dyn FnMut(&str, core::fmt::Arguments<'_>)) {
        self.health.visit_warning(visit);
        if let Some(bucket) = self.node().and_then(ObjectNode::full_bucket) {
            let text = format_args!("bucket {bucket} has no space left in its share of the disks");
            visit("diststore nodes", text);
        }

        let Some(node) = self.node() else { return };
        let map = node.map();
        for number in map.nodes.keys() {
            if map.drain_state(*number) == DrainState::Leaving {
                let text = format_args!(
                    "node {number} is being removed; cluster remove {number} finishes that, and cluster undrain {number} cancels it"
                );
                visit("diststore nodes", text);
            }
        }

        for (name, volume) in node.volumes().list().iter() {
            if let Some(snapshot) = volume.stranded_snapshots().next() {
                let text = format_args!(
                    "snapshot {name}@{} is only on nodes that are away; bring one back, or delete it",
                    snapshot.name
                );
                visit("storage snapshots", text);
            }
            if volume.has_lost_blocks {
                let text = format_args!(
                    "volume {name} has blocks that no replica can read; overwrite or restore them, then run diststore scrub"
                );
                visit("diststore volumes", text);
            }
            if let Some(snapshot) = volume.snapshots.iter().find(|it| it.is_salvage()) {
                let text = format_args!(
                    "snapshot {name}@{} may have blocks that the volume has lost; clone or restore it, or delete it",
                    snapshot.name
                );
                visit("storage snapshots", text);
            }
            if volume.is_lost() {
                let text = format_args!(
                    "volume {name} was lost in a rescue or a forced removal; look for it in an earlier backup"
                );
                visit("diststore volumes", text);
            }
        }
    }

    fn visit_usages(&self, _: &KernelContext, visit: &mut dyn FnMut(&Usage)) {
        let Some(running) = &self.running else { return };
        let map = running.engine.node.map();
        let volumes = running.engine.node.volumes().list();
        let snapshots = running.engine.node.volumes().ordinary_snapshot_count();
        let snapshot_limits = running.engine.node.volumes().snapshot_limits();
        let state = running.engine.node.state();
        visit(&usage!(DISTSTORE_NODES_MAX, used: map.nodes.len()));
        visit(&usage!(DISTSTORE_VOLUMES_MAX, used: volumes.len()));
        visit(&Usage {
            capacity: snapshot_limits.ordinary as u64,
            ..usage!(DISTSTORE_SNAPSHOTS_MAX, used: snapshots)
        });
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
