//! Random runs: clients under faults, then a fault-free recovery phase.

use super::history::History;
use super::simulation::{Bug, Simulation};
use crate::chunk::{BLOCK_BYTES, CHUNK_BYTES, STORED_CHUNK_BLOCKS, StampedBlocks, shard_of};
use crate::error::{ObjectStoreError, ObjectStoreResult};
use crate::map::{Consistency, PlacementMap};
use crate::node::ObjectNode;
use crate::objects::ObjectName;
use crate::volume::VolumeRecord;
use rayos_base::prng::Prng;
use rayos_base::time::Duration;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::rc::Rc;

const VOLUMES: [&str; 2] = ["strong", "weak"];
/// The blocks at which accesses start. Each access covers two blocks, so the first two overlap.
const OFFSETS: [u64; 3] = [0, 1, 255];
/// From this block on, each is written once and then discarded once, so that no later write hides a missed change.
const FIRST_SINGLE_USE: u64 = 1000;
const OBJECTS: u64 = 4;

#[derive(Clone)]
struct User {
    node: ObjectNode,
    history: Rc<RefCell<History>>,
    notes: Rc<RefCell<Notes>>,
}

#[derive(Default)]
struct Notes {
    /// The single-use blocks of the first volume that have been written and flushed, each with the value that stands
    /// for its discard, or 0.
    single_use: BTreeMap<u64, u64>,
    /// For each name of a snapshot, when it was requested and when it existed.
    snapshots: BTreeMap<String, (u64, u64)>,
    /// The size that the first volume has at least.
    bytes: u64,
}

/// Returns the value that `bytes` repeats throughout, or `u64::MAX` if there is no such value.
fn value_of(bytes: &[u8]) -> u64 {
    let is_whole = bytes[8..] == bytes[..bytes.len() - 8];
    if is_whole {
        u64::from_le_bytes(bytes.as_chunks().0[0])
    } else {
        u64::MAX
    }
}

fn register(volume: &VolumeRecord, block: u64) -> u64 {
    volume.id << 32 | block
}

impl User {
    fn now(&self) -> u64 {
        self.history.borrow_mut().now()
    }

    fn attached(&self, name: &str) -> ObjectStoreResult<Rc<VolumeRecord>> {
        let volume =
            Some(self.node.volumes().get(name)?).filter(|it| it.writer == self.node.number);
        volume.ok_or(ObjectStoreError::NotAttached)
    }

    /// Changes blocks to a value that is also its start time, and flushes.
    async fn change(
        &self,
        name: &str,
        blocks: Range<u64>,
        value: u64,
        is_discard: bool,
    ) -> ObjectStoreResult<()> {
        let volume = self.attached(name)?;
        let client = self.node.volumes();

        for block in blocks.clone() {
            self.history
                .borrow_mut()
                .begin_write(register(&volume, block), value);
        }

        if is_discard {
            client.discard(volume.id, blocks.clone()).await?;
        } else {
            let data = value
                .to_le_bytes()
                .repeat(blocks.clone().count() * BLOCK_BYTES / 8);
            client.write(volume.id, blocks.clone(), &data).await?;
        }

        // Give faults time to hit the caches. The writer must see its write all the same.
        self.node
            .tasks
            .sleep(Duration::from_millis(value % 200))
            .await;
        let mut end = self.now();
        let seen = client.read(volume.id, blocks.clone()).await?;
        client.flush(volume.id).await?;
        if self.attached(name)?.attachment != volume.attachment {
            return Err(ObjectStoreError::NotAttached);
        }

        let is_seen = value_of(&seen) == if is_discard { 0 } else { value };
        let is_legal = is_seen || volume.consistency == Consistency::Eventual;
        // Within one term, a strong write is visible everywhere before its flush.
        if volume.consistency != Consistency::Strong || client.get(name)?.term != volume.term {
            end = self.now();
        }

        for block in blocks {
            let found = if is_legal { value } else { u64::MAX };
            self.history
                .borrow_mut()
                .record(register(&volume, block), found, value, end);
        }
        Ok(())
    }

    async fn write(&self, name: &str, first: u64) -> ObjectStoreResult<()> {
        self.change(name, first..first + 2, self.now(), false).await
    }

    /// Grows the volume by a block, fills that, and discards it after a while.
    async fn use_new_block(&self) -> ObjectStoreResult<()> {
        let name = VOLUMES[0];
        self.attached(name)?;
        let value = self.now();
        let block = FIRST_SINGLE_USE + value;
        let bytes = (block + 1) * BLOCK_BYTES as u64;
        self.node.volumes().grow(name.into(), bytes).await?;
        let known_bytes = self.notes.borrow().bytes;
        self.notes.borrow_mut().bytes = bytes.max(known_bytes);
        self.change(name, block..block + 1, value, false).await?;
        self.notes.borrow_mut().single_use.insert(block, 0);
        let older = self
            .notes
            .borrow()
            .single_use
            .iter()
            .rev()
            .nth(4)
            .map(|it| (*it.0, *it.1));
        if let Some((block, 0)) = older.filter(|_| value.is_multiple_of(2)) {
            let discard = self.now();
            self.notes.borrow_mut().single_use.insert(block, discard);
            self.change(name, block..block + 1, discard, true).await?;
        }
        Ok(())
    }

    async fn check_single_use(&self) -> ObjectStoreResult<()> {
        let volume = self.node.volumes().get(VOLUMES[0])?;
        if volume.bytes < self.notes.borrow().bytes {
            return Err(ObjectStoreError::BadSize);
        }
        let blocks = self.notes.borrow().single_use.clone();
        for (block, discard) in blocks {
            let start = self.now();
            let data = self
                .node
                .volumes()
                .read(volume.id, block..block + 1)
                .await?;
            let value = Some(value_of(&data))
                .filter(|it| *it > 0)
                .unwrap_or(discard);
            let end = self.now();
            self.history
                .borrow_mut()
                .record(register(&volume, block), value, start, end);
        }
        Ok(())
    }

    async fn read(&self, name: &str, first: u64, is_healed: bool) -> ObjectStoreResult<()> {
        let volume = self.node.volumes().get(name)?;
        let may_be_old = volume.consistency == Consistency::Eventual && !is_healed;
        let start = if may_be_old { 0 } else { self.now() };
        let data = self
            .node
            .volumes()
            .read(volume.id, first..first + 2)
            .await?;
        // An unflushed value may vanish with its writer, so having seen it binds no later read.
        let end = if is_healed { self.now() } else { u64::MAX };
        self.record_blocks(&volume, first, &data, start..end);
        Ok(())
    }

    fn record_blocks(&self, volume: &VolumeRecord, first: u64, data: &[u8], time: Range<u64>) {
        let history = &mut self.history.borrow_mut();
        for (block, bytes) in (first..).zip(data.chunks(BLOCK_BYTES)) {
            history.record(
                register(volume, block),
                value_of(bytes),
                time.start,
                time.end,
            );
        }
    }

    /// Takes a snapshot of both volumes, and deletes one of each if there are many.
    async fn snapshot(&self) -> ObjectStoreResult<()> {
        let client = self.node.volumes();
        let start = self.now();
        let name = start.to_string();
        self.notes
            .borrow_mut()
            .snapshots
            .insert(name.clone(), (start, u64::MAX));
        client
            .snapshot(VOLUMES.map(String::from).into(), name.clone(), false)
            .await?;
        self.notes
            .borrow_mut()
            .snapshots
            .insert(name, (start, self.now()));
        for volume in VOLUMES {
            let snapshots = &client.get(volume)?.snapshots;
            if snapshots.len() > 3 {
                client
                    .delete_snapshot(volume.into(), snapshots[start as usize % 3].name.clone())
                    .await?;
            }
        }
        Ok(())
    }

    /// A snapshot is a read at the time when it was taken.
    async fn read_snapshots(&self, name: &str, first: u64) -> ObjectStoreResult<()> {
        let volume = self.node.volumes().get(name)?;
        for snapshot in volume.snapshots.iter().filter(|it| !it.is_salvage()) {
            let mut data = self
                .node
                .volumes()
                .read_snapshot(volume.id, snapshot.image, first..first + 2)
                .await?;
            let (start, end) = self.notes.borrow().snapshots[&snapshot.name];
            // A later value is as wrong as one that nobody wrote.
            if data.chunks(BLOCK_BYTES).any(|it| value_of(it) > end) {
                data.fill(0xff);
            }
            self.record_blocks(&volume, first, &data, start..u64::MAX);
        }
        Ok(())
    }

    async fn put(&self, key: u64) -> ObjectStoreResult<()> {
        let value = self.now();
        self.history.borrow_mut().begin_write(key, value);
        let data = value
            .to_le_bytes()
            .repeat(if value.is_multiple_of(16) { 9000 } else { 2 });
        self.node
            .put_object(ObjectName::parse(&format!("bucket/{key}")), &data)
            .await?;
        let end = self.now();
        self.history.borrow_mut().record(key, value, value, end);
        Ok(())
    }

    async fn get(&self, key: u64) -> ObjectStoreResult<()> {
        let start = self.now();
        self.node.catalog.refresh().await?;
        let value = match self
            .node
            .find_object(ObjectName::parse(&format!("bucket/{key}")))
            .await
        {
            Err(ObjectStoreError::NoBucket | ObjectStoreError::NoObject) => 0,
            found => value_of(&self.node.read_object(&found?, u64::MAX).await?),
        };
        let end = self.now();
        self.history.borrow_mut().record(key, value, start, end);
        Ok(())
    }
}

struct Run {
    sim: Simulation,
    history: Rc<RefCell<History>>,
    notes: Rc<RefCell<Notes>>,
    /// The simulated clients stop when this is dropped.
    fault_phase: Rc<()>,
    has_flipped: bool,
}

impl Run {
    fn user(&self, host: usize) -> User {
        User {
            node: self.sim.node(host),
            history: self.history.clone(),
            notes: self.notes.clone(),
        }
    }

    fn start_users(&mut self, host: usize) {
        for role in 0..6 {
            let user = self.user(host);
            let fault_phase = Rc::downgrade(&self.fault_phase);
            let mut prng = Prng::new(self.sim.prng.next_u64());
            self.sim.node(host).spawn(async move |node| {
                while fault_phase.strong_count() > 0 {
                    let offset = OFFSETS[prng.below(3) as usize];
                    let key = prng.below(OBJECTS);
                    // Under faults anything may fail.
                    let _ = match role {
                        0 | 1 => user.write(VOLUMES[role], offset).await,
                        2 => user.read(VOLUMES[key as usize % 2], offset, false).await,
                        3 => user.use_new_block().await,
                        4 if prng.one_in(2) => user.snapshot().await,
                        4 => user.read_snapshots(VOLUMES[key as usize % 2], offset).await,
                        _ if prng.one_in(2) => user.put(key).await,
                        _ => user.get(key).await,
                    };
                    node.tasks
                        .sleep(Duration::from_millis(
                            prng.below([300, 300, 300, 500, 4000, 1000][role]),
                        ))
                        .await;
                }
            });
        }
    }

    fn heal(&mut self) {
        self.sim.cuts.clear();
        self.sim.slow.clear();
        for host in 0..self.sim.hosts.len() {
            self.sim.hosts[host].is_cut_from_store = false;
            if self.sim.hosts[host].engine.is_none() {
                self.sim.boot(host);
                self.start_users(host);
            }
        }
    }

    /// Injects a random fault. Only host 1 loses data, since a write may have just two copies.
    fn inject_fault(&mut self) {
        let count = self.sim.hosts.len();
        let sim = &mut self.sim;
        let [host, other] = [0; 2].map(|_| sim.prng.below(count as u64) as usize);

        match sim.prng.below(21) {
            0..3 => self.heal(),
            3 => sim.crash(host),
            4 if sim.prng.one_in(3) => {
                (0..count).for_each(|it| sim.crash(it));
                self.heal();
            }
            4 | 5 => sim.cuts.extend([(host, other)]),
            6 => sim
                .cuts
                .extend((0..count).flat_map(|it| [(host, it), (it, host)])),
            7 => sim.slow.extend((0..count).map(|it| (host, it))),
            8 => sim.slow.extend([(host, other)]),
            9 | 10 => sim.hosts[host].is_cut_from_store = true,
            11 if sim.prng.one_in(2) => {
                sim.wipe(1);
                self.heal();
            }
            11 | 20 => {
                let rarity = 1 + sim.prng.below(8);
                self.has_flipped = true;
                for image in sim.hosts[1].pool.images.values_mut() {
                    // The contents decide, so that all images that share a block agree.
                    let chosen = image.values_mut().filter(|block| {
                        block
                            .data
                            .as_ref()
                            .is_some_and(|it| u64::from(it[0]) % rarity == 0)
                    });
                    chosen.for_each(|it| it.is_damaged = true);
                }
                sim.hosts[1].pool.commit();

                for (block, bytes) in &mut sim.hosts[1].blocks {
                    match (sim.prng.below(rarity), bytes) {
                        (0, bytes) => *bytes = None,
                        // Corruption that only the writer's checksum shows, such as a bit flip in memory.
                        (1, Some(bytes)) if block % STORED_CHUNK_BLOCKS > 0 && bytes[0] > 0 => {
                            bytes[9] ^= 1
                        }
                        _ => {}
                    }
                }
            }
            _ if sim.hosts[host].engine.is_none() => {
                sim.boot(host);
                self.start_users(host);
            }
            12 | 13 => drop(
                sim.node(host)
                    .spawn(async |node| node.planner().plan_moves(Duration::ZERO).await),
            ),
            choice @ 14..18 => drop(sim.node(host).spawn(async move |node| {
                node.planner().set_drained(other as u8, choice < 16).await
            })),
            choice => drop(sim.node(host).spawn(async move |node| {
                node.volumes()
                    .attach(VOLUMES[choice as usize % 2].into())
                    .await
            })),
        }
    }

    fn check_recovery(&mut self) -> Result<(), String> {
        self.sim.run_for(8000);
        if self.has_flipped {
            self.sim.run_until(60, Simulation::is_healthy);
            (0..self.sim.hosts.len()).for_each(|it| self.sim.node(it).start_scrub());
        }
        if !self.sim.run_until(120, Simulation::is_healthy) {
            return Err(format!("it stays {}", self.sim.node(0).health().name()));
        }
        compare_replicas(&mut self.sim)?;
        for host in 0..self.sim.hosts.len() {
            let user = self.user(host);
            let read_all = async move |_| -> ObjectStoreResult<()> {
                for index in 0..6 {
                    user.read(VOLUMES[index % 2], OFFSETS[index / 2], true)
                        .await?;
                    user.get(index as u64 % OBJECTS).await?;
                    user.read_snapshots(VOLUMES[index % 2], OFFSETS[index / 2])
                        .await?;
                }
                user.check_single_use().await
            };
            self.sim
                .run_on(host, read_all)
                .map_err(|it| it.to_string())?;
        }
        self.history.borrow().check()
    }
}

/// Checks that the replicas agree. Blocks left by an earlier owner of a chunk may differ.
pub(crate) fn compare_replicas(sim: &mut Simulation) -> Result<(), String> {
    let map = sim.node(0).map();
    for (name, volume) in sim.node(0).volumes().list().iter() {
        for image in volume
            .snapshots
            .iter()
            .map(|it| it.image)
            .chain([volume.head])
        {
            let pools = volume
                .in_sync()
                .map(|it| &sim.hosts[usize::from(it.node)].pool);
            if pools
                .map(|it| it.contents(image))
                .collect::<BTreeSet<_>>()
                .len()
                > 1
            {
                return Err(format!("the replicas of image {image} of {name} differ"));
            }
        }
    }

    for extent in sim.extents().map_err(|it| it.to_string())? {
        for chunk in extent.chunks() {
            let stamps = map.shards[shard_of(chunk)].members.iter().map(|member| {
                let header = sim.hosts[usize::from(member.node)]
                    .blocks
                    .get(&(chunk * STORED_CHUNK_BLOCKS));
                let stamps = header
                    .and_then(|it| StampedBlocks::parse(it.as_ref()?))
                    .unwrap_or_default()
                    .stamps;
                stamps
                    .into_iter()
                    .filter(|it| it.epoch >= extent.epoch)
                    .collect()
            });
            if stamps.collect::<BTreeSet<Vec<_>>>().len() > 1 {
                return Err(format!("the replicas of chunk {chunk} differ"));
            }
        }
    }
    Ok(())
}

/// Runs one simulation, and returns the number of operations that were checked.
pub(crate) fn run(seed: u64, bug: Option<Bug>) -> Result<u64, String> {
    run_with_memtable(seed, bug, crate::DISTSTORE_MEMTABLE_BYTES)
}

pub(crate) fn run_with_memtable(seed: u64, bug: Option<Bug>, bytes: usize) -> Result<u64, String> {
    // A small address space, so that addresses are reused.
    let mut sim = Simulation::new(seed, 3 + seed as usize % 3, &PlacementMap::new(1, 3, 40));
    let weak = [Consistency::Causal, Consistency::Eventual][seed as usize % 2];
    sim.run_on(0, async move |node| {
        for name in VOLUMES {
            node.volumes()
                .create(name.into(), 20 * CHUNK_BYTES as u64, None)
                .await
                .unwrap();
        }
        node.volumes()
            .set_consistency(VOLUMES[1].into(), weak)
            .await
            .unwrap();
    });

    sim.bug = bug;
    sim.is_lossy = true;
    sim.memtable_bytes_max = bytes;
    let mut run = Run {
        sim,
        history: Rc::default(),
        notes: Rc::default(),
        fault_phase: Rc::default(),
        has_flipped: false,
    };

    (0..run.sim.hosts.len()).for_each(|host| run.start_users(host));
    for _ in 0..40 {
        let millis = run.sim.prng.below(1200);
        run.sim.run_for(millis);
        run.inject_fault();
    }

    run.heal();
    run.fault_phase = Rc::default();
    run.sim.is_lossy = false;

    run.history.borrow().check()?;
    run.check_recovery()?;
    Ok(run.history.borrow().operations)
}
