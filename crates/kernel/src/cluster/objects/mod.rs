//! The turn in a tick: connects the engine with nodes, pool, store and users.

mod commands;
mod local;

pub use commands::zero_access_keys;

use crate::cluster::Cluster;
use crate::cluster::kv::{Condition, Database, SystemError, SystemResult, Update};
use crate::net::network::Network;
use crate::storage::Storage;
use crate::subsystem::{Around, Entry, Subsystem, Wanted};
use alloc::boxed::Box;
use alloc::string::ToString;
use alloc::vec::Vec;
use core::mem::{replace, take};
use local::{Local, volume_name};
use rayos_base::failure::Failure;
use rayos_base::log::Level;
use rayos_base::measurement::{Value, Visit, hand_out};
use rayos_base::metric::Usage;
use rayos_base::oneshot::{Answer, Reply};
use rayos_base::time::{Duration, Instant};
use rayos_objects::catalog::Swap;
use rayos_objects::chunk::{BLOCK_BYTES, CHUNK_BYTES};
use rayos_objects::error::{Outcome, StoreError};
use rayos_objects::node::{Engine, Node};
use rayos_objects::*;
use rayos_peer::{CLUSTER_PEER_MESSAGES_MAX, CLUSTER_SHORT_MESSAGES, Channel};
use rayos_tcp::ServicePorts;
use rayos_volumes::{
    DistributedChange, DistributedVolume, Name, VolumeDone, VolumeError, VolumeOperation,
    VolumeRequest, Volumes,
};

pub const ENTRY: Entry = Entry {
    commands: &[commands::ROWS],
    limits: &[OWN],
    ..Entry::of(|_| Box::<Diststore>::default())
};

const LOOK_EVERY: Duration = Duration::from_millis(200);
/// Of S3 connections.
const IDLE_TIME: Duration = Duration::from_secs(60);

type Swapping = (Answer<SystemResult>, Reply<Outcome<bool>>);

#[derive(Default)]
pub struct Diststore {
    /// `None` until the catalog has a map.
    running: Option<Box<Running>>,
    local: Local,
    look_at: Instant,
}

struct Running {
    engine: Engine,
    swaps: Vec<Swapping>,
    /// Of the users of distributed volumes.
    requests: Vec<(VolumeRequest, Answer<Outcome<Vec<u8>>>)>,
    ports: ServicePorts,
    server: s3::Server,
    /// The epoch whose volumes the storage knows.
    listed: u64,
    /// What the log has said last: damaged chunks, and whether the disk is unusable.
    told: (u64, bool),
    /// An earlier subsystem has got something to do.
    wants_tick: bool,
}

fn update_for(swap: Swap) -> Update {
    let mut update = Update::new(CATALOG);
    if swap.writes.is_empty() {
        return update;
    }
    // Failed nodes must be replaceable after S3 clients have filled the catalog.
    if swap.writes.iter().all(|(field, _)| field != catalog::MAP) {
        update = update.for_client();
    }
    for (field, value) in swap.expected {
        update = match value.is_empty() {
            true => update.require(&field, Condition::Absent),
            false => update.require(&field, Condition::Equals(value)),
        };
    }
    for (field, value) in swap.writes {
        update = match value.is_empty() {
            true => update.delete(&field),
            false => update.put(&field, value),
        };
    }
    update
}

impl Diststore {
    pub fn node(&self) -> Option<&Node> {
        self.running.as_ref().map(|it| &it.engine.node)
    }

    /// Starts when the catalog has a map, and stops when the node's disk is gone.
    fn look(&mut self, around: &mut Around) {
        if let Some(running) = self
            .running
            .take_if(|_| !around.get::<Database>().has_data())
        {
            running.stop(around);
        }
        if self.running.is_none() {
            while around
                .get_mut::<Cluster>()
                .take(Channel::Diststore)
                .is_some()
            {}
            self.running = Running::new(around);
        }
        if let Some(running) = &mut self.running {
            self.local.look(
                &running.engine.node,
                &mut around.get_mut::<Storage>().volumes,
            );
            running.engine.node.state().is_leader = around.get::<Database>().is_leader();
            running.tell(around);
        }
    }
}

impl Running {
    fn new(around: &mut Around) -> Option<Box<Self>> {
        around.get::<Database>().table(CATALOG)?.1?;
        let (boot, number) = (
            u64::from_le_bytes(around.seed()),
            around.boot().config.cluster.node.unwrap_or(1),
        );
        let engine = Engine::new(
            around.now(),
            number,
            boot,
            around.get::<Database>().table(CATALOG)?.1?,
        )?;
        let mut ports = ServicePorts::default();
        if let Err(reason) =
            around
                .get_mut::<Network>()
                .open_service(&mut ports, s3::PORT, IDLE_TIME)
        {
            around.note(
                Level::Error,
                "diststore",
                format_args!("no S3 on port {}: {reason}", s3::PORT),
            );
        }
        Some(Box::new(Self {
            engine,
            swaps: Vec::new(),
            requests: Vec::new(),
            ports,
            server: s3::Server::default(),
            listed: 0,
            told: (0, false),
            wants_tick: false,
        }))
    }

    fn stop(mut self, around: &mut Around) {
        let (now, node) = (around.now(), self.engine.node.clone());
        drop(self.engine);
        let network = around.get_mut::<Network>();
        network.with_open_streams(now, &self.ports, |streams| {
            self.server.step(now, &node, streams, 0)
        });
        network.close_service(&mut self.ports, s3::PORT);
        let volumes = &mut around.get_mut::<Storage>().volumes;
        (volumes.distributed.volumes, volumes.distributed.changes) = Default::default();
        for request in self
            .requests
            .into_iter()
            .map(|it| it.0)
            .chain(take(&mut volumes.distributed.requests))
        {
            volumes.on_distributed_done(VolumeDone {
                request,
                result: Err(VolumeError::NeedsCluster),
            });
        }
    }

    fn tell(&mut self, around: &Around) {
        let state = self.engine.node.state();
        let (damaged, is_broken) = (
            state.counters.damaged,
            state.own.disk.is_some_and(|it| !it.is_writable),
        );
        let before = replace(&mut self.told, (damaged, is_broken));
        if is_broken && !before.1 {
            let name = volume_name(&self.engine.node.map());
            around.note(
                Level::Error,
                "diststore",
                format_args!("a block map is damaged; storage delete {name} refills this node"),
            );
        } else if damaged > before.0 && !is_broken {
            around.note(
                Level::Warn,
                "diststore",
                format_args!(
                    "damaged chunks: {}; repairing from other nodes",
                    damaged - before.0
                ),
            );
        }
    }

    fn step(&mut self, around: &mut Around, local: &mut Local) {
        let (now, node) = (around.now(), self.engine.node.clone());
        node.state().wall_secs = around.clock.at(now).map_or(0, |it| it.as_secs());
        node.state().has_memory = around.spare_bytes() > 2 * CHUNK_BYTES;
        let cluster = around.get_mut::<Cluster>();
        while let Some((from, piece)) = cluster.take(Channel::Diststore) {
            node.receive(now, from, piece);
        }
        for (answer, reply) in self.swaps.extract_if(.., |it| it.0.has_come()) {
            reply.send(match answer.take().and_then(Result::ok) {
                Some(Ok(is_applied)) => Ok(is_applied),
                Some(Err(SystemError::Full)) => Err(StoreError::CatalogFull),
                _ => Err(StoreError::NoCatalog),
            });
            node.state().has_news = true;
        }
        self.take_work(&mut around.get_mut::<Storage>().volumes, local);
        self.serve_s3(around);
        if self.engine.next_deadline() <= now {
            let (version, catalog) = around.get::<Database>().table(CATALOG).unwrap_or_default();
            self.engine.step(now, version, catalog);
            self.serve_s3(around);
        }
        for (swap, reply) in node.state().swaps.drain(..) {
            let answer = around.get_mut::<Database>().update(update_for(swap));
            self.swaps.push((answer, reply));
        }
        self.wants_tick = around.with(|storage: &mut Storage, around| {
            local.submit(&node, &mut storage.volumes, &mut *around.machine)
                | self.answer_users(&mut storage.volumes)
        });
        self.transmit(around.get_mut());
    }

    fn serve_s3(&mut self, around: &mut Around) {
        let (now, spare_bytes) = (around.now(), around.spare_bytes());
        around
            .get_mut::<Network>()
            .with_open_streams(now, &self.ports, |streams| {
                self.server
                    .step(now, &self.engine.node, streams, spare_bytes)
            });
    }

    /// Leaves half of the transport's room to others.
    fn transmit(&self, cluster: &mut Cluster) {
        let (Some(transport), peers) =
            (cluster.transport_mut(), &mut self.engine.node.state().peers)
        else {
            return;
        };
        let share = CLUSTER_PEER_MESSAGES_MAX.min(CLUSTER_SHORT_MESSAGES / peers.len().max(1)) / 2;
        for (node, peer) in peers {
            peer.transmit(&mut |piece| {
                transport.backlog(*node) < share
                    && transport.send(*node, Channel::Diststore, piece).is_ok()
            });
        }
    }

    fn take_work(&mut self, volumes: &mut Volumes, local: &mut Local) {
        let (node, distributed) = (&self.engine.node, &mut volumes.distributed);
        for done in distributed.replica_done.drain(..) {
            local.on_done(done);
            node.state().has_news = true;
        }
        for request in distributed.requests.drain(..) {
            let answer = begin(node, &request);
            self.requests.push((request, answer));
        }
        for DistributedChange { name, bytes, reply } in distributed.changes.drain(..) {
            node.spawn(async move |node| {
                let result = match bytes {
                    Some(bytes) => node.create_volume(name.to_string(), bytes).await,
                    None => node.delete_volume(name.to_string()).await,
                };
                reply.send(result.map_err(Failure::from));
            });
        }
    }

    /// Says whether there was an answer.
    fn answer_users(&mut self, volumes: &mut Volumes) -> bool {
        let (map, before) = (self.engine.node.map(), self.requests.len());
        if replace(&mut self.listed, map.epoch) != map.epoch {
            let listed = map.volumes.iter().map(|(name, it)| DistributedVolume {
                name: Name::cut_from(name),
                id: it.id as u32,
                blocks: it.extent.bytes / BLOCK_BYTES as u64,
                is_attached: it.writer == self.engine.node.number,
            });
            volumes.distributed.volumes = Some(listed.collect());
        }
        for (mut request, answer) in self.requests.extract_if(.., |it| it.1.has_come()) {
            let result = answer
                .take()
                .and_then(Result::ok)
                .unwrap_or(Err(StoreError::NoCatalog));
            if let (Ok(read), Some(buffer)) = (&result, &mut request.data) {
                buffer.bytes_mut()[..read.len()].copy_from_slice(read);
            }
            let result = result
                .map(drop)
                .map_err(|it| VolumeError::Distributed(it.text()));
            volumes.on_distributed_done(VolumeDone { request, result });
        }
        self.requests.len() < before
    }
}

/// The answer has what was read. The request's buffer stays outside of the engine, which may be dropped.
fn begin(node: &Node, request: &VolumeRequest) -> Answer<Outcome<Vec<u8>>> {
    let (id, operation) = (request.volume.id.into(), request.operation);
    let (blocks, length) = (
        request.block..request.block + request.blocks,
        request.blocks as usize * BLOCK_BYTES,
    );
    let data = request
        .data
        .as_ref()
        .filter(|_| matches!(operation, VolumeOperation::Write { .. }));
    let data = data.map(|it| it.bytes()[..length].to_vec());
    node.spawn(async move |node| {
        if operation == VolumeOperation::Read {
            return node.read_volume(id, blocks).await;
        }
        if let Some(data) = data {
            node.write_volume(id, blocks, &data).await?;
        }
        if operation != (VolumeOperation::Write { is_synced: false }) {
            node.flush_volume(id).await?;
        }
        Ok(Vec::new())
    })
}

impl Subsystem for Diststore {
    fn step(&mut self, around: &mut Around) {
        if around.now() >= self.look_at {
            self.look_at = around.now() + LOOK_EVERY;
            self.look(around);
        }
        if let Some(running) = &mut self.running {
            running.step(around, &mut self.local);
        }
    }

    fn next_deadline(&self, around: &Around) -> Option<Instant> {
        let running = self.running.as_ref()?;
        let distributed = &around.get::<Storage>().volumes.distributed;
        let has_work =
            distributed.requests.len() + distributed.changes.len() + distributed.replica_done.len()
                > 0;
        Some(if running.wants_tick || has_work {
            Instant::ZERO
        } else {
            running.engine.next_deadline()
        })
    }

    fn is_at_rest(&self, _: &Around) -> bool {
        self.running.is_none()
    }

    /// A replica that is changed or rolled back behind the cluster's back would outvote the truth.
    fn judge(&mut self, _: &mut Around, wanted: &Wanted<'_>) -> Result<(), Failure> {
        let (Some(node), "storage", [volume, ..]) =
            (self.node(), wanted.command.name, wanted.arguments)
        else {
            return Ok(());
        };
        let is_needed = node.state().own.disk.is_some_and(|it| it.is_writable)
            && node.map().shards.iter().any(|it| it.is_on(node.number));
        match wanted.action.name {
            _ if *volume != volume_name(&node.map()).as_str() => Ok(()),
            "read" | "qos" => Ok(()),
            "delete" if !is_needed => Ok(()),
            _ => Err("that volume holds replicas of the cluster; see diststore drain".into()),
        }
    }

    fn is_settled(&self, _: &Around) -> bool {
        self.node().is_none_or(|it| it.state().unsettled.is_empty())
    }

    fn visit_usages(&self, _: &Around, visit: &mut dyn FnMut(&Usage)) {
        let Some(running) = &self.running else { return };
        let (map, state) = (running.engine.node.map(), running.engine.node.state());
        visit(&usage!(DISTSTORE_NODES_MAX, used: map.nodes.len()));
        visit(&usage!(DISTSTORE_VOLUMES_MAX, used: map.volumes.len()));
        visit(
            &usage!(DISTSTORE_SERVED_MAX, used: state.served.used(), refused: state.counters.refused),
        );
        visit(&usage!(DISTSTORE_DAMAGED_MAX, used: state.damaged.len()));
        visit(&usage!(S3_REQUESTS_MAX, used: running.server.requests()));
    }

    fn visit_measurements(&self, _: &Around, visit: &mut Visit<'_>) {
        let Some(node) = self.node() else { return };
        node.state().counters.visit(&[], visit);
        let at_risk = node
            .map()
            .shards
            .iter()
            .filter(|shard| !shard.members.iter().all(|it| node.is_fit(*it)))
            .count();
        hand_out(
            &[],
            visit,
            &[(
                "diststore_shards_degraded",
                "Shards with a failed replica.",
                Value::Level(at_risk as u64),
            )],
        );
    }
}
