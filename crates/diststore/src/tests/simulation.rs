//! Runs engines on a simulated network, disks and store.
//!
//! One seed determines the whole run.

use super::copies::Copies;
use super::pool::Pool;
use crate::catalog::{
    CatalogChanges, CatalogSwap, CatalogTable, MAP_FIELD, decode, encode, records_with_prefix,
};
use crate::chunk::{BLOCK_BYTES, STORED_CHUNK_BLOCKS, StampedBlocks};
use crate::error::{ObjectStoreError, ObjectStoreResult};
use crate::map::{ChunkExtent, PlacementMap, ShardSet};
use crate::node::{ObjectNode, ObjectStoreEngine, ReplicaIo, ReplicaIoKind};
use crate::objects::ObjectRecord;
use crate::peer::{
    ChunkContents, ChunkError, ChunkOperation, ReplicaDiskStatus, ReplicaMessage, ReplicaPeer,
};
use crate::volume::{
    ChangeBase, ImageIo, ImageOperation, VolumeCall, VolumeFault, VolumeRecord, VolumeReply,
    VolumeResponse,
};
use rayos_base::crc32c::crc32c;
use rayos_base::prng::Prng;
use rayos_base::time::{Duration, Instant};
use rayos_redis::state::system::FieldChange;
use rayos_transport::link::LinkSendError::NotConnected;
use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;

/// Planted bugs; each breaks one assumption of the protocol from outside the engine.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) enum Bug {
    AnswersBeforeDurable,
    CountsUnconfirmedWrites,
    AcceptsOldTokens,
    TrustsWipedDisk,
    ForgetsChanges,
    ForgetsDiscards,
    ReadsDamageAsHole,
    SwapsBlindly,
    MovesWithoutCopying,
    EvictsInSecret,
    NeverCatchesUp,
    FlushesNothing,
    ConfirmsEveryObject,
    ConfirmsWithoutReading,
    ForgetsAbsentReplicas,
}

#[derive(Default)]
pub(crate) struct Host {
    pub engine: Option<ObjectStoreEngine>,
    boots: u64,
    pub disk: u32,
    /// The disk's blocks. `None` stands for a block whose checksum the volume rejects.
    pub blocks: BTreeMap<u64, Option<Vec<u8>>>,
    /// The disk contents that survive a power cut under `AnswersBeforeDurable`.
    flushed: BTreeMap<u64, Option<Vec<u8>>>,
    pub pool: Pool,
    pub disk_reads: u64,
    pub is_full: bool,
    pub is_disk_stuck: bool,
    /// The extra time for each request that makes the pool write to its disk.
    pub write_delay: Duration,
    /// The time that such a request takes on top of that if it commits the pool.
    pub commit_delay: Duration,
    /// All written blocks fail to read, but are intact.
    pub has_read_fault: bool,
    catalog: CatalogTable,
    /// The changes that the engine has not seen yet.
    changes: CatalogChanges,
    applied: usize,
    pub is_cut_from_store: bool,
    /// The host catches up only when it waits for a swap.
    pub is_lagging: bool,
}

impl Host {
    /// The disk's ID is not zero, so that a record with a default ID does not match it by chance.
    pub(super) fn new() -> Self {
        Self {
            disk: 1,
            ..Self::default()
        }
    }

    fn delay_of(&self, io: &ImageIo) -> Duration {
        let commit_delay = self.write_delay.saturating_add(self.commit_delay);
        match io.operation {
            ImageOperation::Read(_) | ImageOperation::ListChanges(..) => Duration::ZERO,
            ImageOperation::Commit if self.pool.is_dirty => commit_delay,
            ImageOperation::Commit => Duration::ZERO,
            ImageOperation::Create { .. } => commit_delay,
            _ => self.write_delay,
        }
    }

    fn digest(&self, chunk: u64) -> Option<u64> {
        let header = self.blocks.get(&(chunk * STORED_CHUNK_BLOCKS));
        let header = header.map_or(Some(&[0; BLOCK_BYTES][..]), Option::as_deref)?;
        StampedBlocks::parse(header).map(|it| it.digest())
    }
}

type Event = Box<dyn FnOnce(&mut Simulation)>;

pub(crate) struct Simulation {
    pub now: Instant,
    pub prng: Prng,
    pub bug: Option<Bug>,
    /// Indexed by node ID.
    pub hosts: Vec<Host>,
    pub cuts: BTreeSet<(usize, usize)>,
    pub slow: BTreeSet<(usize, usize)>,
    pub is_lossy: bool,
    pub memtable_bytes_max: usize,
    /// The number of changes that were proposed, whether or not they took effect.
    pub swaps: u64,
    /// The reads, writes, discards and seeks of all hosts.
    pub disk_operations: u64,
    /// The most records and extents that one step of an engine has visited.
    pub step_visits_max: u64,
    pub catalog: CatalogTable,
    pub log: Vec<CatalogSwap>,
    pub copies: Copies,
    /// The scheduled events. An event is dropped if its host has rebooted since it was scheduled.
    events: BTreeMap<(Instant, u64), (usize, u64, Event)>,
}

pub(crate) fn apply(catalog: &mut CatalogTable, swap: &CatalogSwap, changes: &mut CatalogChanges) {
    let mut update = Vec::new();
    for (field, value) in &swap.writes {
        let old = if value.is_empty() {
            catalog.remove(field.as_bytes())
        } else {
            catalog.insert(field.as_bytes(), value[..].into())
        };
        update.push(FieldChange {
            field: field.as_bytes().into(),
            old,
            new: catalog.get(field.as_bytes()).cloned(),
        });
    }
    changes.push(update);
}

impl Simulation {
    pub(crate) fn new(seed: u64, hosts: usize, map: &PlacementMap) -> Self {
        let mut sim = Self {
            now: Instant::ZERO,
            prng: Prng::new(seed),
            bug: None,
            hosts: (0..hosts).map(|_| Host::new()).collect(),
            cuts: BTreeSet::new(),
            slow: BTreeSet::new(),
            is_lossy: false,
            memtable_bytes_max: crate::DISTSTORE_MEMTABLE_BYTES,
            swaps: 0,
            disk_operations: 0,
            step_visits_max: 0,
            catalog: CatalogTable::ordered_by_name(),
            log: Vec::new(),
            copies: Copies::default(),
            events: BTreeMap::new(),
        };
        sim.commit(CatalogSwap {
            writes: vec![(MAP_FIELD.into(), encode(map))],
            ..CatalogSwap::default()
        });
        (0..hosts).for_each(|host| sim.boot(host));
        assert!(sim.run_until(20, |it| it.node(0).map().nodes.len() == hosts
            && it.is_healthy()));
        sim
    }

    pub(crate) fn node(&self, host: usize) -> ObjectNode {
        self.hosts[host].engine.as_ref().unwrap().node.clone()
    }

    /// The extents of all objects and pages.
    pub(crate) fn extents(&mut self) -> ObjectStoreResult<Vec<ChunkExtent>> {
        self.catch_up(0, self.log.len());
        let pages = records_with_prefix(&self.catalog, "i/");
        let mut extents: Vec<ChunkExtent> = pages.map(|it| decode(it.1).unwrap().0).collect();
        self.run_on(0, async |node| {
            let mut next = Some(String::new());
            while let Some(after) = next.take() {
                for (name, record) in node.list_records("o/", String::new(), after).await? {
                    extents.append(&mut decode(&record)?.0);
                    next = Some(name);
                }
            }
            Ok(extents)
        })
    }

    pub(crate) fn is_healthy(&self) -> bool {
        let mut nodes = self
            .hosts
            .iter()
            .flat_map(|it| &it.engine)
            .map(|it| &it.node);
        nodes.all(|node| !node.is_scrubbing() && node.health().name() == "healthy")
    }

    /// Boots a host. Its catalog may be older than before the boot, as happens while a real node replays its log.
    pub(crate) fn boot(&mut self, host: usize) {
        let length = self.hosts[host]
            .applied
            .saturating_sub(self.prng.below(30) as usize)
            .max(1);
        self.hosts[host].catalog = CatalogTable::ordered_by_name();
        self.hosts[host].applied = 0;
        self.catch_up(host, length);
        self.hosts[host].changes.clear();
        let boot = self.prng.next_u64();
        self.hosts[host].engine =
            ObjectStoreEngine::new(self.now, host as u8, boot, &self.hosts[host].catalog);
        self.node(host).state().own.disk = Some(ReplicaDiskStatus {
            id: self.hosts[host].disk,
            is_writable: true,
            used_bytes: 0,
            free_bytes: 0,
            pool_bytes: 1 << 40,
        });
    }

    pub(crate) fn crash(&mut self, host: usize) {
        let host = &mut self.hosts[host];
        host.engine = None;
        host.boots += 1;
        host.pool.lose_power();
        if self.bug == Some(Bug::AnswersBeforeDurable) {
            host.blocks = host.flushed.clone();
        }
    }

    pub(crate) fn wipe(&mut self, host: usize) {
        self.crash(host);
        self.hosts[host].blocks.clear();
        self.hosts[host].pool = Pool::default();
        self.hosts[host].disk += u32::from(self.bug != Some(Bug::TrustsWipedDisk));
    }

    pub(crate) fn run_for(&mut self, millis: u64) {
        let end = self.now + Duration::from_millis(millis);
        loop {
            let deadlines = self
                .hosts
                .iter()
                .enumerate()
                .filter_map(|(host, it)| Some((it.engine.as_ref()?.next_deadline(), host)));
            let (due, host) = deadlines.min().unwrap_or((end, 0));
            if let Some(first) = self
                .events
                .first_entry()
                .filter(|it| it.key().0 < due.min(end))
            {
                let ((at, _), (host, boots, event)) = first.remove_entry();
                self.now = self.now.max(at);
                if self.hosts[host].boots == boots && self.hosts[host].engine.is_some() {
                    event(self);
                    self.step(host);
                }
            } else if due < end {
                self.now = self.now.max(due);
                self.step(host);
            } else {
                return self.now = end;
            }
        }
    }

    /// Lets time pass at once, as if the hosts that are up had only exchanged heartbeats.
    pub(crate) fn skip(&mut self, duration: Duration) {
        self.now = self.now + duration;
        for engine in self.hosts.iter().flat_map(|it| &it.engine) {
            let mut state = engine.node.state();
            for peer in state.peers.values_mut().filter(|it| it.is_up) {
                peer.last_seen = peer.last_seen + duration;
                peer.writable_at = peer.writable_at + duration;
            }
        }
    }

    pub(crate) fn run_until(&mut self, seconds: u64, is_done: impl Fn(&Self) -> bool) -> bool {
        (0..2 * seconds).any(|_| {
            self.run_for(500);
            is_done(self)
        })
    }

    pub(crate) fn run_on<T: 'static>(
        &mut self,
        host: usize,
        work: impl AsyncFnOnce(ObjectNode) -> T + 'static,
    ) -> T {
        let receiver = self.node(host).spawn(work);
        while !receiver.is_ready() {
            self.run_for(10);
        }
        receiver.try_recv().unwrap().unwrap()
    }

    fn schedule(&mut self, host: usize, millis_max: u64, event: impl FnOnce(&mut Self) + 'static) {
        self.schedule_from(self.now, host, millis_max, event);
    }

    fn schedule_from(
        &mut self,
        earliest: Instant,
        host: usize,
        millis_max: u64,
        event: impl FnOnce(&mut Self) + 'static,
    ) {
        let at = earliest + Duration::from_micros(1 + self.prng.below(1000 * millis_max));
        self.events.insert(
            (at, self.prng.next_u64()),
            (host, self.hosts[host].boots, Box::new(event)),
        );
    }

    fn step(&mut self, host: usize) {
        let node = self.node(host);
        let mut state = node.state();
        state.memtable_bytes_max = self.memtable_bytes_max;
        state.is_leader = self
            .hosts
            .iter()
            .position(|it| it.engine.is_some() && !it.is_cut_from_store)
            == Some(host);
        if self.bug == Some(Bug::NeverCatchesUp) {
            state.own.stale = ShardSet::default();
        }
        state.volumes.images = self.hosts[host].pool.images.keys().copied().collect();
        drop(state);

        if !self.hosts[host].is_cut_from_store
            && !self.hosts[host].is_lagging
            && self.prng.one_in(8)
        {
            self.catch_up(host, self.log.len());
        }

        let visits = super::visits();
        let Host {
            engine,
            catalog,
            changes,
            ..
        } = &mut self.hosts[host];
        engine
            .as_mut()
            .unwrap()
            .step(self.now, Some(catalog), Some(take(changes)));
        self.step_visits_max = self.step_visits_max.max(super::visits() - visits);

        let mut state = node.state();
        for (request, reply) in take(&mut state.replica.disk_requests) {
            let millis_max = self.disk_millis(host);
            self.schedule(host, millis_max, move |sim| {
                let is_read = matches!(request.operation, ReplicaIoKind::Read);
                reply.send(sim.use_disk(host, request));
                if !is_read {
                    sim.check_copies(host, "a change of chunks");
                }
            });
        }

        for (io, reply) in take(&mut state.volumes.image_requests) {
            // The pool deletes and creates images in order.
            if matches!(io.operation, ImageOperation::Delete) {
                reply.send(self.use_pool(host, io));
                node.tasks.notify();
                continue;
            }
            let millis_max = self.disk_millis(host);
            let earliest = self.now + self.hosts[host].delay_of(&io);
            self.schedule_from(earliest, host, millis_max, move |sim| {
                reply.send(sim.use_pool(host, io))
            });
        }

        for (swap, reply) in node.catalog.swaps.take() {
            self.swaps += u64::from(!swap.writes.is_empty());
            self.schedule(host, 10, move |sim| {
                let result = (!sim.hosts[host].is_cut_from_store).then(|| sim.commit(swap));
                sim.check_copies(host, "a change of the catalog");
                let result = result.filter(|_| !(sim.is_lossy && sim.prng.one_in(30)));
                let length = sim.log.len();
                sim.schedule(host, 10, move |sim| {
                    sim.catch_up(host, result.map_or(0, |_| length));
                    reply.send(result.ok_or(ObjectStoreError::NoCatalog));
                });
            });
        }

        for (to, peer) in &mut state.peers {
            // Reassemble in transit, so that planted bugs can alter whole messages.
            let mut reassembler = ReplicaPeer::default();
            peer.transmit(&mut |_| Err(NotConnected), &mut |fragment| {
                if let Some(message) = reassembler.receive(fragment, true) {
                    self.route(host, (*to).into(), message);
                }
                true
            });
        }
    }

    fn route(&mut self, from: usize, to: usize, mut message: ReplicaMessage) {
        match (self.bug, &mut message) {
            (Some(Bug::CountsUnconfirmedWrites), ReplicaMessage::VolumeRequest(call, request))
                if matches!(
                    request.call,
                    VolumeCall::Image(_, _, ImageOperation::Write(..))
                ) =>
            {
                let response = ReplicaMessage::VolumeResponse(*call, Ok(VolumeReply::default()));
                self.deliver(to, from, 1, response);
            }
            (
                Some(Bug::AcceptsOldTokens),
                ReplicaMessage::VolumeResponse(_, response @ Err(VolumeFault::Unavailable)),
            ) => {
                *response = Ok(VolumeReply::default());
            }
            (Some(Bug::MovesWithoutCopying), ReplicaMessage::Response(_, Ok(contents))) => {
                contents
                    .digests
                    .fill(StampedBlocks::parse(&[0; BLOCK_BYTES]).map(|it| it.digest()));
            }
            (Some(Bug::ConfirmsWithoutReading), ReplicaMessage::Request(call, request)) => {
                if let ChunkOperation::Digest {
                    chunks,
                    checks_data: true,
                } = &request.operation
                {
                    let contents = ChunkContents {
                        digests: chunks
                            .clone()
                            .map(|it| self.hosts[from].digest(it))
                            .collect(),
                        ..ChunkContents::default()
                    };
                    return self.deliver(
                        to,
                        from,
                        1,
                        ReplicaMessage::Response(*call, Ok(contents)),
                    );
                }
            }
            _ => {}
        }

        if !self.cuts.contains(&(from, to)) {
            self.deliver(
                from,
                to,
                if self.slow.contains(&(from, to)) {
                    900
                } else {
                    2
                },
                message,
            );
        }
    }

    /// Delivers the fragments in random order, dropping some if the network is lossy.
    fn deliver(&mut self, from: usize, to: usize, millis_max: u64, message: ReplicaMessage) {
        let mut sender = ReplicaPeer::default();
        let mut fragments = Vec::new();
        sender.send(self.prng.next_u64() as u32, message);
        sender.transmit(&mut |_| Err(NotConnected), &mut |fragment| {
            if !(self.is_lossy && self.prng.one_in(3000)) {
                fragments.insert(
                    self.prng.below(fragments.len() as u64 + 1) as usize,
                    fragment.to_vec(),
                );
            }
            true
        });
        self.schedule(to, millis_max, move |sim| {
            for fragment in &fragments {
                sim.node(to).receive_fragment(sim.now, from as u8, fragment);
            }
        });
    }

    fn disk_millis(&mut self, host: usize) -> u64 {
        if self.hosts[host].is_disk_stuck {
            3_600_000
        } else if self.is_lossy && self.prng.one_in(50) {
            300
        } else {
            2
        }
    }

    fn use_pool(&mut self, number: usize, io: ImageIo) -> VolumeResponse {
        let host = &mut self.hosts[number];
        self.disk_operations += 1;
        if io.disk != host.disk {
            return Err(VolumeFault::Unavailable);
        }

        // A pool also commits by itself.
        if self.is_lossy && self.prng.one_in(20) {
            host.pool.commit();
        }

        let operation = io.operation.clone();
        if self.bug == Some(Bug::FlushesNothing) && matches!(operation, ImageOperation::Flush) {
            return Ok(VolumeReply::default());
        }
        if let ImageOperation::Read(blocks) = &operation
            && host.has_read_fault
            && host.pool.has_data(io.image, blocks.clone())
        {
            return Err(VolumeFault::Damaged);
        }

        let response = host.pool.serve(io, host.is_full);
        if matches!(
            operation,
            ImageOperation::Flush | ImageOperation::Commit | ImageOperation::Delete
        ) {
            self.check_copies(number, "a commit of its pool");
        }

        let mut reply = match (response, &operation) {
            (Err(VolumeFault::Damaged), ImageOperation::Read(blocks))
                if self.bug == Some(Bug::ReadsDamageAsHole) =>
            {
                VolumeReply {
                    data: vec![0; blocks.clone().count() * BLOCK_BYTES].into(),
                    ..VolumeReply::default()
                }
            }
            (response, _) => response?,
        };
        if let ImageOperation::ListChanges(_, ChangeBase::Generation(_)) = operation {
            match self.bug {
                Some(Bug::ForgetsChanges) => reply.changes.extents.clear(),
                Some(Bug::ForgetsDiscards) => reply.changes.extents.retain(|it| !it.is_hole),
                _ => {}
            }
        }
        Ok(reply)
    }

    fn use_disk(
        &mut self,
        host: usize,
        ReplicaIo {
            disk,
            blocks,
            operation,
        }: ReplicaIo,
    ) -> Result<StampedBlocks, ChunkError> {
        let host = &mut self.hosts[host];
        self.disk_operations += 1;
        if self.bug == Some(Bug::AnswersBeforeDurable) && self.prng.one_in(200) {
            host.flushed = host.blocks.clone();
        }

        match operation {
            _ if disk != host.disk => return Err(ChunkError::Unavailable),
            ReplicaIoKind::Write { .. } if host.is_full => return Err(ChunkError::Full),
            ReplicaIoKind::Write(chunk) => {
                let mut bytes = vec![0xa5; blocks.clone().count() * BLOCK_BYTES];
                chunk.emit(&mut bytes);
                let bytes = bytes.chunks(BLOCK_BYTES).map(|it| Some(it.to_vec()));
                host.blocks.extend(blocks.zip(bytes));
            }
            ReplicaIoKind::Discard => host.blocks.retain(|block, _| !blocks.contains(block)),
            ReplicaIoKind::Read => {
                host.disk_reads += 1;
                let mut read = vec![0; blocks.clone().count() * BLOCK_BYTES];
                for (block, bytes) in host.blocks.range(blocks.clone()) {
                    match bytes.as_ref().filter(|_| !host.has_read_fault) {
                        Some(bytes) => read[(block - blocks.start) as usize * BLOCK_BYTES..]
                            [..BLOCK_BYTES]
                            .copy_from_slice(bytes),
                        None => return Err(ChunkError::Damaged),
                    }
                }

                let chunk = StampedBlocks::parse(&read).ok_or(ChunkError::Damaged)?;
                for (block, checksum) in read.chunks(BLOCK_BYTES).zip(chunk.stored_checksums()) {
                    if checksum.is_some_and(|it| it != crc32c(block)) {
                        return Err(ChunkError::Damaged);
                    }
                }
                return Ok(chunk);
            }
        }
        Ok(StampedBlocks::default())
    }

    pub(crate) fn commit(&mut self, mut swap: CatalogSwap) -> bool {
        if self.bug == Some(Bug::ConfirmsEveryObject) {
            for (_, record) in swap.writes.iter_mut().filter(|it| it.0.starts_with("o/")) {
                let (mut object, _) = decode::<ObjectRecord>(record).unwrap();
                object.is_replicated = true;
                *record = encode(&object);
            }
        }

        if self.bug == Some(Bug::EvictsInSecret) {
            for (_, record) in swap.writes.iter_mut().filter(|it| it.0.starts_with("v/")) {
                let (mut volume, _) = decode::<VolumeRecord>(record).unwrap();
                volume
                    .replicas
                    .iter_mut()
                    .for_each(|it| it.is_in_sync = true);
                *record = encode(&volume);
            }
        }

        if self.bug == Some(Bug::ForgetsAbsentReplicas) {
            for (_, record) in swap.writes.iter_mut().filter(|it| it.0.starts_with("v/")) {
                let (mut volume, _) = decode::<VolumeRecord>(record).unwrap();
                let is_up = |node: u8| self.hosts[usize::from(node)].engine.is_some();
                let replicas = &mut volume.replicas;
                replicas.retain(|it| it.is_in_sync || is_up(it.member.node));
                *record = encode(&volume);
            }
        }

        let holds = |(field, value): &(String, Vec<u8>)| {
            self.catalog.get(field.as_bytes()).map_or(&[][..], |it| it) == value
        };
        let is_applied = swap.expected.iter().all(holds) || self.bug == Some(Bug::SwapsBlindly);
        if is_applied && !swap.writes.is_empty() {
            apply(&mut self.catalog, &swap, &mut CatalogChanges::new());
            self.log.push(swap);
        }
        is_applied
    }

    pub(crate) fn catch_up(&mut self, host: usize, length: usize) {
        let host = &mut self.hosts[host];
        while host.applied < length {
            apply(
                &mut host.catalog,
                &self.log[host.applied],
                &mut host.changes,
            );
            host.applied += 1;
        }
    }
}
