//! Runs engines on a simulated network, disks and store.
//!
//! One seed determines the whole run.

use crate::catalog::{
    CatalogChanges, CatalogSwap, CatalogTable, MAP_FIELD, decode, encode, records_with_prefix,
};
use crate::changes::ChangeScan;
use crate::chunk::{BLOCK_BYTES, StampedBlocks};
use crate::error::{ObjectStoreError, ObjectStoreResult};
use crate::map::{ChunkExtent, PlacementMap, ShardSet};
use crate::node::{ObjectNode, ObjectStoreEngine, ReplicaIo, ReplicaIoKind};
use crate::objects::ObjectRecord;
use crate::peer::{
    ChunkContents, ChunkError, ChunkOperation, ChunkRequest, ReplicaDiskStatus, ReplicaMessage,
    ReplicaPeer,
};
use rayos_base::prng::Prng;
use rayos_base::time::{Duration, Instant};
use rayos_peer::link::LinkSendError::NotConnected;
use rayos_redis::state::system::FieldChange;
use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;

/// Planted bugs; each breaks one assumption of the protocol from outside the engine.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) enum Bug {
    AnswersBeforeDurable,
    CountsUnconfirmedWrites,
    AcceptsOldEpochs,
    TrustsWipedDisk,
    SkipsWriteBack,
    ReadsDamageAsHole,
    SwapsBlindly,
    MovesWithoutCopying,
    KeepsEpochOverReboot,
    NeverCatchesUp,
    FlushesNothing,
    ConfirmsEveryObject,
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
    /// The generation that wrote each block. Each write has its own.
    births: BTreeMap<u64, u64>,
    pub generation: u64,
    pub fails_scans: bool,
    pub disk_reads: u64,
    pub is_full: bool,
    pub is_disk_stuck: bool,
    catalog: CatalogTable,
    /// The changes that the engine has not seen yet.
    changes: CatalogChanges,
    applied: usize,
    pub is_cut_from_store: bool,
    /// The host catches up only when it waits for a swap.
    pub is_lagging: bool,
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
            hosts: (0..hosts).map(|_| Host::default()).collect(),
            cuts: BTreeSet::new(),
            slow: BTreeSet::new(),
            is_lossy: false,
            memtable_bytes_max: crate::DISTSTORE_MEMTABLE_BYTES,
            swaps: 0,
            disk_operations: 0,
            step_visits_max: 0,
            catalog: CatalogTable::ordered_by_name(),
            log: Vec::new(),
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
        nodes.all(|it| it.state().own.unscrubbed.count() == 0 && it.health().name() == "healthy")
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
        let boot = if self.bug == Some(Bug::KeepsEpochOverReboot) {
            (host as u64) << 32
        } else {
            self.prng.next_u64()
        };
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
        if self.bug == Some(Bug::AnswersBeforeDurable) {
            host.blocks = host.flushed.clone();
        }
    }

    pub(crate) fn wipe(&mut self, host: usize) {
        self.crash(host);
        self.hosts[host].blocks.clear();
        self.hosts[host].generation = 0;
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
                self.now = at;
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
        let at = self.now + Duration::from_micros(1 + self.prng.below(1000 * millis_max));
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
        match self.bug {
            Some(Bug::AcceptsOldEpochs) => state.replica.fence = Some(0),
            Some(Bug::NeverCatchesUp) => state.own.stale = ShardSet::default(),
            Some(Bug::FlushesNothing) => state.early_writes.unreplicated.clear(),
            _ => {}
        }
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
            let millis_max = if self.hosts[host].is_disk_stuck {
                3_600_000
            } else if self.is_lossy && self.prng.one_in(50) {
                300
            } else {
                2
            };
            self.schedule(host, millis_max, move |sim| {
                reply.send(sim.use_disk(host, request))
            });
        }
        for scan in take(&mut state.replica.scans) {
            self.schedule(host, 2, move |sim| sim.scan_disk(host, scan));
        }
        for (swap, reply) in node.catalog.swaps.take() {
            self.swaps += u64::from(!swap.writes.is_empty());
            self.schedule(host, 10, move |sim| {
                let result = (!sim.hosts[host].is_cut_from_store).then(|| sim.commit(swap));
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
            (
                Some(bug @ (Bug::CountsUnconfirmedWrites | Bug::SkipsWriteBack)),
                ReplicaMessage::Request(
                    call,
                    ChunkRequest {
                        operation: ChunkOperation::Write(span, _),
                        ..
                    },
                ),
            ) => {
                let map = self.node(from).map();
                let is_write_back = map.volumes.values().any(|it| {
                    it.extent.chunks().contains(&span.chunk) && usize::from(it.writer) != from
                });
                if is_write_back == (bug == Bug::SkipsWriteBack) {
                    self.deliver(
                        to,
                        from,
                        1,
                        ReplicaMessage::Response(*call, Ok(ChunkContents::default())),
                    );
                    if is_write_back {
                        return;
                    }
                }
            }
            (Some(Bug::MovesWithoutCopying), ReplicaMessage::Response(_, Ok(contents))) => {
                contents
                    .digests
                    .fill(StampedBlocks::parse(&[0; BLOCK_BYTES]).map(|it| it.digest()));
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
            fragments
                .iter()
                .for_each(|it| sim.node(to).receive_fragment(sim.now, from as u8, it))
        });
    }

    fn scan_disk(&mut self, number: usize, mut scan: ChangeScan) {
        let host = &self.hosts[number];
        if scan.disk != host.disk || host.fails_scans {
            return;
        }
        let result = scan.advance(host.generation, |blocks, since| {
            // A page of the block map is not cached.
            if self.prng.one_in(4) {
                return Err(());
            }
            self.disk_operations += 1;
            let mut mapped = host.blocks.range(blocks.clone()).map(|it| *it.0);
            blocks.start = mapped
                .find(|it| host.births[it] > since)
                .unwrap_or(blocks.end);
            Ok(())
        });
        if result.is_err() {
            self.schedule(number, 2, move |sim| sim.scan_disk(number, scan));
        }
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
            ReplicaIoKind::Write { blocks: chunk, .. } => {
                let mut bytes = vec![0xa5; blocks.clone().count() * BLOCK_BYTES];
                chunk.emit(&mut bytes);
                let bytes = bytes.chunks(BLOCK_BYTES).map(|it| Some(it.to_vec()));
                host.generation += 1;
                host.births
                    .extend(blocks.clone().map(|it| (it, host.generation)));
                host.blocks.extend(blocks.zip(bytes));
            }
            ReplicaIoKind::Discard => host.blocks.retain(|block, _| !blocks.contains(block)),
            ReplicaIoKind::Read => {
                host.disk_reads += 1;
                let mut read = vec![0; blocks.clone().count() * BLOCK_BYTES];
                for (block, bytes) in host.blocks.range(blocks.clone()) {
                    match bytes {
                        Some(bytes) => read[(block - blocks.start) as usize * BLOCK_BYTES..]
                            [..BLOCK_BYTES]
                            .copy_from_slice(bytes),
                        None if self.bug == Some(Bug::ReadsDamageAsHole) => {
                            read.fill(0);
                            break;
                        }
                        None => return Err(ChunkError::Damaged),
                    }
                }
                return StampedBlocks::parse(&read).ok_or(ChunkError::Damaged);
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
