//! Random runs: clients under faults, then a fault-free recovery phase.

use super::history::History;
use super::simulation::{Bug, Simulation};
use crate::chunk::{BLOCK_BYTES, CHUNK_BYTES, STORED_CHUNK_BLOCKS, StampedBlocks, shard_of};
use crate::error::{ObjectStoreError, ObjectStoreResult};
use crate::map::{Consistency, PlacementMap, ShardSet};
use crate::node::ObjectNode;
use crate::objects::ObjectName;
use rayos_base::prng::Prng;
use rayos_base::time::Duration;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;

const VOLUMES: [&str; 2] = ["strong", "weak"];
/// The blocks at which accesses start. Each access covers two blocks, so the first two overlap and the third crosses a
/// shard boundary.
const OFFSETS: [u64; 3] = [0, 1, 255];
const OBJECTS: u64 = 4;

#[derive(Clone)]
struct User {
    node: ObjectNode,
    history: Rc<RefCell<History>>,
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

impl User {
    fn now(&self) -> u64 {
        self.history.borrow_mut().now()
    }

    async fn write(&self, name: &str, first: u64) -> ObjectStoreResult<()> {
        let volume = self
            .node
            .map()
            .volumes
            .get(name)
            .copied()
            .filter(|it| it.writer == self.node.number)
            .ok_or(ObjectStoreError::NotAttached)?;
        let value = self.now();
        let registers = [first, first + 1].map(|it| volume.id * 1000 + it);
        registers
            .iter()
            .for_each(|it| self.history.borrow_mut().begin_write(*it, value));
        self.node
            .volumes()
            .write(
                volume.id,
                first..first + 2,
                &value.to_le_bytes().repeat(BLOCK_BYTES / 4),
            )
            .await?;
        // A causal write must be visible everywhere before the writer's next operation ends. An eventual write must be
        // visible after a flush.
        match volume.consistency {
            Consistency::Strong => {}
            Consistency::Causal => drop(self.node.volumes().read(volume.id, 300..301).await?),
            Consistency::Eventual => self.node.volumes().flush(volume.id).await?,
        }
        let end = self.now();
        self.node.volumes().flush(volume.id).await?;
        registers
            .iter()
            .for_each(|it| self.history.borrow_mut().record(*it, value, value, end));
        Ok(())
    }

    async fn read(&self, name: &str, first: u64, is_healed: bool) -> ObjectStoreResult<()> {
        let volume = *self
            .node
            .map()
            .volumes
            .get(name)
            .ok_or(ObjectStoreError::NoVolume)?;
        let start = self.now();
        let data = self
            .node
            .volumes()
            .read(volume.id, first..first + 2)
            .await?;
        let may_be_old = volume.consistency == Consistency::Eventual && !is_healed;
        let (start, end) = if may_be_old {
            (0, u64::MAX)
        } else {
            (start, self.now())
        };
        for (block, bytes) in (first..).zip(data.chunks(BLOCK_BYTES)) {
            self.history
                .borrow_mut()
                .record(volume.id * 1000 + block, value_of(bytes), start, end);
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
    /// The simulated clients stop when this is dropped.
    fault_phase: Rc<()>,
    has_flipped: bool,
}

impl Run {
    fn user(&self, host: usize) -> User {
        User {
            node: self.sim.node(host),
            history: self.history.clone(),
        }
    }

    fn start_users(&mut self, host: usize) {
        for role in 0..4 {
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
                        _ if prng.one_in(2) => user.put(key).await,
                        _ => user.get(key).await,
                    };
                    node.tasks
                        .sleep(Duration::from_millis(
                            prng.below([500, 500, 300, 1000][role]),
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
                for (block, bytes) in &mut sim.hosts[1].blocks {
                    match (sim.prng.below(rarity), bytes) {
                        (0, bytes) => *bytes = None,
                        // Corruption that the volume does not detect, such as a bit flip in memory.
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
            self.sim.node(1).state().own.unscrubbed = ShardSet::ALL;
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
                }
                Ok(())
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
    let objects = sim.extents().map_err(|it| it.to_string())?.into_iter();
    for extent in objects.chain(map.volumes.values().map(|it| it.extent)) {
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
    let mut sim = Simulation::new(seed, 3 + seed as usize % 3, &PlacementMap::new(1, 3, 80));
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
