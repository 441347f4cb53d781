//! Bad sectors together with nodes that are away, join or leave.

use super::copies::{first_word, values_in_image};
use super::create;
use super::simulation::{Bug, Host, Simulation};
use crate::DISTSTORE_DAMAGED_MAX;
use crate::chunk::{BLOCK_BYTES, CHUNK_BYTES, CHUNK_COUNT, STORED_CHUNK_BLOCKS};
use crate::error::{ObjectStoreError, ObjectStoreResult};
use crate::map::{DrainState, PlacementMap, ShardMember};
use crate::node::ObjectNode;
use crate::objects::ObjectName;
use crate::removal::{RemainingReplicas, RemovalLosses};
use crate::replica::{ChunkMapState, DamagedChunk};
use crate::volume::VolumeRecord;
use rayos_base::seeds::{seeds, short_or_long};
use rayos_base::time::{Duration, Instant};
use std::collections::{BTreeMap, BTreeSet};

const VOLUME: &str = "disk";
const HOSTS_MAX: usize = 6;
const WEEK: Duration = Duration::from_secs(7 * 24 * 3600);
/// Long enough for a checkpoint, and for the collection of images.
const SETTLE_MILLIS: u64 = 7000;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Address {
    Object(u64),
    Block(u64),
    /// The image of a snapshot, and a block.
    Snapshot(u64, u64),
}

/// A cluster with one volume, and what its users have written.
struct Cluster {
    sim: Simulation,
    volume: u64,
    /// What each address may hold. There is more than one value after a write has failed.
    values: BTreeMap<Address, Vec<u64>>,
    last_value: u64,
    /// Whether a forced removal has named the volume as lost.
    has_forced_volume: bool,
    /// The blocks of snapshots whose last copy a fault has destroyed. Another image may still have the same value.
    destroyed: BTreeSet<Address>,
}

impl Cluster {
    fn new(seed: u64, hosts: usize, replicas: usize) -> Self {
        let mut sim = Simulation::new(seed, hosts, &PlacementMap::new(1, replicas, CHUNK_COUNT));
        let volume = create(&mut sim, VOLUME, 32 << 20).unwrap();
        Self {
            sim,
            volume,
            values: BTreeMap::new(),
            last_value: 0,
            has_forced_volume: false,
            destroyed: BTreeSet::new(),
        }
    }

    fn record(&self) -> VolumeRecord {
        self.sim.volume_records().remove(0)
    }

    fn running(&self) -> Vec<usize> {
        let hosts = 0..self.sim.hosts.len();
        hosts.filter(|it| self.is_running(*it)).collect()
    }

    fn is_running(&self, host: usize) -> bool {
        self.sim.hosts[host].engine.is_some()
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.sim.prng.below(choices.len() as u64) as usize]
    }

    fn update_wanted(&mut self) {
        let kept = self.values.iter().filter(|it| !self.is_destroyed(*it.0));
        let certain = kept.map(|it| it.1).filter(|it| it.len() == 1);
        self.sim.copies.wanted = certain.map(|it| it[0]).collect();
        self.sim.accept_copies();
    }

    /// Writes a new value through `host`, which becomes the volume's writer if that is needed.
    fn write(&mut self, host: usize, address: Address) -> ObjectStoreResult<u64> {
        self.last_value += 1;
        let value = self.last_value;
        self.values.entry(address).or_insert(vec![0]).push(value);
        self.update_wanted();

        let id = self.volume;
        let data = value.to_le_bytes().repeat(BLOCK_BYTES / 8);
        self.sim.run_on(host, async move |node| match address {
            Address::Object(key) => node.put_object(object_name(key), &data).await.map(drop),
            Address::Block(block) | Address::Snapshot(_, block) => {
                node.volumes()
                    .attach_to(VOLUME.into(), node.number, || true)
                    .await?;
                node.volumes().write(id, block..block + 1, &data).await?;
                node.volumes().flush(id).await
            }
        })?;

        self.values.insert(address, vec![value]);
        self.update_wanted();
        Ok(value)
    }

    fn read(&mut self, host: usize, address: Address) -> ObjectStoreResult<u64> {
        let id = self.volume;
        let data = self.sim.run_on(host, async move |node| {
            node.catalog.refresh().await?;
            match address {
                Address::Object(key) => {
                    let object = node.find_object(object_name(key)).await?;
                    node.read_object(&object, u64::MAX).await
                }
                Address::Block(block) => node.volumes().read(id, block..block + 1).await,
                Address::Snapshot(image, block) => {
                    let volumes = node.volumes();
                    volumes.read_snapshot(id, image, block..block + 1).await
                }
            }
        });
        Ok(first_word(&data?))
    }

    fn snapshot(&mut self, host: usize) -> ObjectStoreResult<u64> {
        self.last_value += 1;
        let name = self.last_value.to_string();
        let image = self.sim.run_on(host, async move |node| {
            let volumes = node.volumes();
            let names = vec![VOLUME.into()];
            volumes.snapshot(names, name.clone(), false).await?;
            volumes.get(VOLUME)?.snapshot(&name).map(|it| it.image)
        })?;

        for (address, values) in self.values.clone() {
            if let Address::Block(block) = address {
                self.values.insert(Address::Snapshot(image, block), values);
            }
        }
        Ok(image)
    }

    fn holders(&self, value: u64) -> Vec<usize> {
        self.sim.copies.hosts_of(value).collect()
    }

    /// The blocks of snapshots that have an intact copy.
    ///
    /// A copy in another image counts only while no holder of the snapshot has one: a holder gets it by a repair, which
    /// leaves no trace that the two images shared the block.
    fn intact_snapshot_blocks(&self) -> BTreeSet<Address> {
        let record = self.record();
        let mut intact = BTreeSet::new();
        for (address, values) in &self.values {
            let Address::Snapshot(image, _) = *address else {
                continue;
            };
            let snapshot = record.snapshots.iter().find(|it| it.image == image);
            let holders = snapshot.map_or(&[][..], |it| &it.holders);
            let is_holder = |number: usize| {
                let node = number as u8;
                let disk = self.sim.hosts[number].disk;
                holders.contains(&ShardMember { node, disk })
            };
            let mut hosts = self.holders(values[0]);
            let has_copy = !hosts.is_empty();
            hosts.retain(|it| is_holder(*it));

            let is_in_snapshot = |host: &usize| {
                values_in_image(&self.sim.hosts[*host], image).any(|it| it == values[0])
            };
            if hosts.iter().any(is_in_snapshot) || (has_copy && hosts.is_empty()) {
                intact.insert(*address);
            }
        }
        intact
    }

    /// Must follow a fault that destroys data. `before` is what was intact until then.
    fn note_destroyed(&mut self, before: &BTreeSet<Address>) {
        let intact = self.intact_snapshot_blocks();
        self.destroyed.extend(before.difference(&intact));
    }

    fn is_destroyed(&self, address: Address) -> bool {
        self.destroyed.contains(&address) && !self.intact_snapshot_blocks().contains(&address)
    }

    /// Gives `host` a bad sector wherever it stores `value`.
    fn damage(&mut self, host: usize, value: u64) {
        let intact = self.intact_snapshot_blocks();
        let host = &mut self.sim.hosts[host];
        let is_hit = |data: Option<&[u8]>| data.is_some_and(|it| first_word(it) == value);
        for (block, data) in &mut host.blocks {
            if block % STORED_CHUNK_BLOCKS == 1 && is_hit(data.as_deref()) {
                *data = None;
            }
        }
        let images = host.pool.images.values_mut();
        for image in images.chain(host.pool.durable.values_mut()) {
            for block in image.values_mut() {
                block.is_damaged |= is_hit(block.data.as_deref());
            }
        }

        self.sim.accept_copies();
        self.note_destroyed(&intact);
    }

    /// Lets the others do what they can in `duration`, without simulating all of it.
    fn wait(&mut self, duration: Duration) {
        self.sim.run_for(2500);
        for _ in 0..2 {
            self.sim.skip(duration);
            self.sim.run_for(SETTLE_MILLIS);
        }
    }

    fn set_drained(&mut self, host: usize, is_drained: bool) -> ObjectStoreResult<()> {
        self.sim.run_on(self.running()[0], async move |node| {
            node.planner().set_drained(host as u8, is_drained).await
        })
    }

    /// Removes a host as `cluster remove` does, and makes it a blank machine. Returns `None` if that is refused.
    fn remove(&mut self, host: usize, is_forced: bool) -> Option<()> {
        let admin = self.running().into_iter().find(|it| *it != host)?;
        let node = self.sim.node(admin);
        let number = host as u8;
        let begin = async move |it: ObjectNode| it.planner().begin_removal(number).await;
        self.sim.run_on(admin, begin).ok()?;
        if node.map().drain_state(number) == DrainState::Removed {
            return None;
        }

        let is_empty = || node.planner().remaining_on(number) == RemainingReplicas::default();
        let was_running = self.is_running(host);
        // The other nodes take a moment to notice that a node is down.
        self.sim.run_for(2000);
        let has_left = was_running && self.sim.run_until(20, |_| is_empty());
        let losses = node.planner().losses_without(number);
        let is_stuck = node.planner().removal_obstacle(number).is_some();
        let is_accepted = if was_running {
            has_left || (is_forced && is_stuck)
        } else {
            losses.is_empty() || is_forced
        };
        if !is_accepted {
            self.set_drained(host, false).ok()?;
            return None;
        }

        let intact = self.intact_snapshot_blocks();
        if !has_left {
            self.give_up(&losses);
        }
        self.sim.wipe(host);
        self.sim.check_copies(host, "its removal");
        let finish = async move |it: ObjectNode| it.planner().finish_removal(number).await;
        self.sim.run_on(admin, finish).unwrap();
        self.update_wanted();
        if !has_left {
            self.note_destroyed(&intact);
        }
        Some(())
    }

    /// Stops wanting, until the next update, what may be lost with a host that has not handed over its replicas.
    fn give_up(&mut self, losses: &RemovalLosses) {
        self.has_forced_volume |= losses.volumes.iter().any(|it| it == VOLUME);
        for (address, values) in &self.values {
            let is_named = match address {
                Address::Object(_) => !losses.buckets.is_empty(),
                Address::Block(_) => self.has_forced_volume,
                Address::Snapshot(..) => !losses.volumes.is_empty(),
            };
            // Nobody can name a bad sector that has not been read.
            let copies = &mut self.sim.copies;
            if is_named || copies.destroyed_at.contains_key(&values[0]) {
                copies.wanted.remove(&values[0]);
            }
        }
    }

    /// Whether all shards and the volume have all their replicas, on nodes that run.
    fn is_redundant(&self) -> bool {
        let running = self.running();
        let map = self.sim.node(running[0]).map();
        let count = map.replicas.min(running.len());
        let is_running = |node: u8| running.contains(&node.into());
        let mut members = map.shards.iter().flat_map(|it| &it.members);
        let record = self.record();
        let in_sync = record.in_sync_nodes().into_iter();
        map.is_balanced()
            && members.all(|it| is_running(it.node))
            && (record.is_lost() || in_sync.filter(|it| is_running(*it)).count() >= count)
    }

    /// Checks that all data that has an intact copy can be read, and that no read returns an older value.
    fn read_back(&mut self) -> Result<(), String> {
        let host = self.running()[0];
        for (address, values) in self.values.clone() {
            let result = self.read(host, address);
            let is_legal = match result {
                Ok(value) => values.contains(&value),
                Err(_) if values.len() > 1 => true,
                Err(ObjectStoreError::LostInRescue) => self.has_forced_volume,
                Err(_) if self.is_destroyed(address) => true,
                Err(_) => self.holders(values[0]).is_empty() || self.is_salvaged(values[0]),
            };
            if !is_legal {
                return Err(format!("{address:?} is {result:?}, not one of {values:?}"));
            }
        }
        self.sim.copies.violation.clone().map_or(Ok(()), Err)
    }

    fn is_salvaged(&self, value: u64) -> bool {
        let snapshots = self.record().snapshots;
        snapshots
            .iter()
            .filter(|it| it.is_salvage())
            .any(|snapshot| {
                let mut hosts = self.sim.hosts.iter();
                hosts.any(|host| values_in_image(host, snapshot.image).any(|it| it == value))
            })
    }

    fn random_write(&mut self) {
        let running = self.running();
        let writer = usize::from(self.record().writer);
        let host = self.pick(&running);
        let key = self.sim.prng.below(6);
        // Under faults anything may fail.
        let _ = self.write(host, Address::Object(key));
        let host = if running.contains(&writer) {
            writer
        } else {
            host
        };
        let _ = self.write(host, Address::Block(key));
    }

    fn random_event(&mut self) {
        let running = self.running();
        let hosts = Vec::from_iter(0..self.sim.hosts.len());
        let host = self.pick(&hosts);
        let choice = self.sim.prng.below(22);
        match choice {
            0..4 => self.random_write(),
            4 if self.record().snapshots.len() < 3 => drop(self.snapshot(running[0])),
            4..9 => {
                for value in self.sim.copies.wanted.clone() {
                    // Data without any copy would keep the volume damaged, and so hide what a healthy one does.
                    let is_spared = self.holders(value) == [host] && !self.sim.prng.one_in(20);
                    if self.sim.prng.one_in(3) && !is_spared {
                        self.damage(host, value);
                    }
                }
            }
            9 if hosts.len() < HOSTS_MAX => {
                self.sim.hosts.push(Host::new());
                self.sim.boot(hosts.len());
            }
            20 | 21 => {
                let is_forced = self.sim.prng.one_in(4);
                self.remove(host, is_forced);
            }
            _ if !self.is_running(host) => self.sim.boot(host),
            9..14 if running.len() > 1 => {
                self.sim.crash(host);
                if choice > 10 {
                    let hours = self.pick(&[1, 12, 84]);
                    self.wait(Duration::from_secs(hours * 3600));
                }
            }
            14 => {
                self.sim.hosts[host].has_read_fault = true;
                let _ = self.set_drained(host, true);
                self.wait(Duration::from_secs(60));
                self.sim.hosts[host].has_read_fault = false;
            }
            _ => drop(self.set_drained(host, choice < 18)),
        }
    }

    /// Brings all hosts back, and lets them repair what they can.
    fn recover(&mut self) -> Result<(), String> {
        // A reboot also ends the backoff of repairs.
        for host in 0..self.sim.hosts.len() {
            self.sim.crash(host);
            self.sim.boot(host);
        }
        self.sim.run_for(2000);
        for host in self.running() {
            let _ = self.set_drained(host, false);
        }

        for _ in 0..60 {
            self.sim.run_for(2000);
            if self.is_redundant() {
                self.wait(Duration::from_secs(60));
                return Ok(());
            }
        }
        Err("it does not regain its redundancy".into())
    }
}

fn object_name(key: u64) -> ObjectName {
    ObjectName::parse(&format!("bucket/{key}"))
}

fn run(seed: u64, bug: Option<Bug>) -> Result<(), String> {
    let replicas = 1 + seed as usize % 3;
    let hosts = replicas.max(2 + seed as usize / 3 % (HOSTS_MAX - 1));
    let mut cluster = Cluster::new(seed, hosts, replicas);
    cluster.sim.bug = bug;
    (0..6).for_each(|_| cluster.random_write());

    for _ in 0..30 {
        let millis = cluster.pick(&[10, 300, 2000, SETTLE_MILLIS]);
        cluster.sim.run_for(millis);
        cluster.random_event();
        if let Some(why) = cluster.sim.copies.violation.take() {
            return Err(why);
        }
    }

    cluster.recover()?;
    cluster.read_back()
}

#[test]
fn no_node_deletes_the_last_intact_copy_for_any_seed() {
    for seed in seeds(0..short_or_long(15, 60)) {
        run(seed, None).unwrap();
    }
}

#[test]
fn a_planted_deletion_of_the_last_copy_is_found() {
    // Each bug is paired with a seed known to expose it.
    for (bug, first) in [
        (Bug::ConfirmsWithoutReading, 4),
        (Bug::ForgetsAbsentReplicas, 15),
    ] {
        let is_found = |seed: &u64| run(*seed, Some(bug)).is_err_and(|it| it.contains("last copy"));
        let seed = (first..first + 200).find(is_found);
        let seed = seed.unwrap_or_else(|| panic!("{bug:?} is not found"));
        assert_eq!(run(seed, None), Ok(()), "seed {seed}");
        println!("{bug:?}: seed {seed}");
    }
}

/// One of two replicas has a bad sector at `address`, and the other is away until it has been replaced.
///
/// Returns the value and the absent host. The write is `age_millis` old when that leaves.
fn strand(cluster: &mut Cluster, address: Address, age_millis: u64) -> (u64, usize) {
    let value = cluster.write(0, address).unwrap();
    cluster.sim.run_for(age_millis);
    let [damaged, absent] = cluster.holders(value).try_into().unwrap();
    cluster.damage(damaged, value);
    cluster.sim.crash(absent);
    cluster.sim.run_for(100_000);
    cluster.wait(WEEK);
    assert!(cluster.is_redundant());
    assert_eq!(cluster.read(damaged, address), Err(ObjectStoreError::Lost));
    (value, absent)
}

fn bring_back(cluster: &mut Cluster, host: usize) {
    cluster.sim.boot(host);
    cluster.sim.run_for(3 * SETTLE_MILLIS);
    assert_eq!(cluster.read_back(), Ok(()));
}

#[test]
fn a_node_that_was_away_for_a_week_gives_back_a_chunk_that_the_rebuild_left_out() {
    let mut cluster = Cluster::new(1, 3, 2);
    let (value, absent) = strand(&mut cluster, Address::Object(0), 0);
    bring_back(&mut cluster, absent);
    assert!(cluster.sim.run_until(60, Simulation::is_healthy));
    assert_eq!(cluster.read(0, Address::Object(0)), Ok(value));
    assert_eq!(cluster.holders(value).len(), 2);
}

#[test]
fn a_node_that_was_away_for_a_week_gives_back_a_block_that_the_copy_poisoned() {
    // The write is newer or older than the last checkpoint.
    for age_millis in [0, SETTLE_MILLIS] {
        let mut cluster = Cluster::new(1, 3, 2);
        let (value, absent) = strand(&mut cluster, Address::Block(0), age_millis);
        cluster.write(0, Address::Block(1)).unwrap();
        bring_back(&mut cluster, absent);
        assert!(cluster.sim.run_until(60, Simulation::is_healthy));
        assert_eq!(cluster.read(0, Address::Block(0)), Ok(value));
        assert_eq!(cluster.holders(value).len(), 2);
    }
}

#[test]
fn a_returning_node_also_gives_back_a_block_of_a_snapshot_that_it_has_missed() {
    let mut cluster = Cluster::new(1, 3, 2);
    let (value, absent) = strand(&mut cluster, Address::Block(0), SETTLE_MILLIS);
    let reader = cluster.running()[0];
    let image = cluster.snapshot(reader).unwrap();

    // The first read that succeeds comes before the snapshot is copied.
    cluster.sim.boot(absent);
    assert!((0..10_000).any(|_| cluster.read(reader, Address::Block(0)).is_ok()));
    assert!(cluster.sim.run_until(60, Simulation::is_healthy));
    assert_eq!(cluster.read(reader, Address::Snapshot(image, 0)), Ok(value));
}

#[test]
fn a_scrub_repairs_a_snapshot_that_the_returning_node_has_no_room_for() {
    let mut cluster = Cluster::new(1, 3, 2);
    let (value, absent) = strand(&mut cluster, Address::Block(0), SETTLE_MILLIS);
    let host = cluster.running()[0];

    // Only the snapshot needs room, for a block that the head has discarded.
    cluster.write(host, Address::Block(1)).unwrap();
    let image = cluster.snapshot(host).unwrap();
    let id = cluster.volume;
    let discard = async move |it: ObjectNode| it.volumes().discard(id, 1..2).await;
    cluster.sim.run_on(host, discard).unwrap();
    cluster.values.remove(&Address::Block(1));

    cluster.sim.hosts[absent].is_full = true;
    cluster.sim.boot(absent);
    cluster.sim.run_for(3 * SETTLE_MILLIS);
    assert_eq!(cluster.record().snapshots[0].holders.len(), 2);
    assert_eq!(cluster.holders(value).len(), 3);

    cluster.sim.hosts[absent].is_full = false;
    cluster.sim.run_until(60, Simulation::is_healthy);
    assert_eq!(cluster.read(host, Address::Snapshot(image, 0)), Ok(value));
    assert!(cluster.sim.is_healthy());
}

#[test]
fn a_node_that_returns_while_a_snapshot_is_taken_gives_back_its_block() {
    // With this seed, the node is back in sync after the others have cloned their heads, and before the commit.
    assert_eq!(run(1_799_053_401_608_803, None), Ok(()));
}

#[test]
fn a_repaired_head_does_not_count_as_a_copy_of_a_snapshot() {
    let mut cluster = Cluster::new(1, 2, 2);
    let value = cluster.write(0, Address::Block(0)).unwrap();
    let image = cluster.snapshot(0).unwrap();
    cluster.damage(0, value);
    assert_eq!(cluster.read(0, Address::Block(0)), Ok(value));
    cluster.write(0, Address::Block(1)).unwrap();
    assert!(cluster.destroyed.is_empty());

    cluster.damage(1, value);
    assert_eq!(cluster.destroyed, [Address::Snapshot(image, 0)].into());
    assert_eq!(cluster.read_back(), Ok(()));
    cluster.write(0, Address::Block(0)).unwrap();
    assert_eq!(cluster.read_back(), Ok(()));
}

#[test]
fn a_refused_removal_keeps_the_replica_of_a_node_that_has_left_the_map() {
    let mut cluster = Cluster::new(1, 3, 2);
    let (value, absent) = strand(&mut cluster, Address::Block(0), 0);
    let map = cluster.sim.node(cluster.running()[0]).map();
    assert!(!map.nodes.contains_key(&(absent as u8)));

    assert_eq!(cluster.remove(absent, false), None);
    bring_back(&mut cluster, absent);
    assert_eq!(cluster.read(0, Address::Block(0)), Ok(value));
}

#[test]
fn a_node_that_has_left_the_map_does_not_cancel_its_removal_by_returning() {
    let mut cluster = Cluster::new(1, 3, 2);
    let (_, absent) = strand(&mut cluster, Address::Block(0), 0);
    let admin = cluster.running()[0];
    let begin = async move |it: ObjectNode| it.planner().begin_removal(absent as u8).await;
    cluster.sim.run_on(admin, begin).unwrap();

    bring_back(&mut cluster, absent);
    let map = cluster.sim.node(admin).map();
    assert_eq!(map.drain_state(absent as u8), DrainState::Leaving);
}

#[test]
fn a_block_that_was_overwritten_and_lost_again_is_not_repaired_from_an_older_copy() {
    let mut cluster = Cluster::new(1, 3, 2);
    let (old, absent) = strand(&mut cluster, Address::Block(0), 0);
    let new = cluster.write(0, Address::Block(0)).unwrap();
    for host in cluster.holders(new) {
        cluster.damage(host, new);
    }
    bring_back(&mut cluster, absent);
    assert_eq!(
        cluster.read(0, Address::Block(0)),
        Err(ObjectStoreError::Lost)
    );

    // The admin decides whether the old value will do.
    let salvage = Address::Snapshot(cluster.record().snapshots[0].image, 0);
    assert_eq!(cluster.read(0, salvage), Ok(old));
    cluster.write(0, Address::Block(0)).unwrap();
    assert!(cluster.sim.run_until(60, Simulation::is_healthy));
    assert!(cluster.record().snapshots.is_empty());
}

#[test]
fn a_read_fault_of_a_drained_node_loses_nothing_however_long_it_lasts() {
    let mut cluster = Cluster::new(1, 2, 1);
    let value = cluster.write(0, Address::Block(0)).unwrap();
    let host = cluster.holders(value)[0];
    cluster.sim.hosts[host].has_read_fault = true;
    cluster.set_drained(host, true).unwrap();
    cluster.sim.run_for(60_000);
    cluster.wait(WEEK);

    cluster.sim.hosts[host].has_read_fault = false;
    assert!(cluster.sim.run_until(60, Simulation::is_healthy));
    assert_eq!(cluster.read(0, Address::Block(0)), Ok(value));
    assert_eq!(cluster.holders(value), [1 - host]);
}

/// Drains the only replica of an object during a read fault. Returns the value, and the host that still has it.
fn move_without_object(cluster: &mut Cluster) -> (u64, usize) {
    let value = cluster.write(0, Address::Object(0)).unwrap();
    let host = cluster.holders(value)[0];
    cluster.sim.hosts[host].has_read_fault = true;
    cluster.set_drained(host, true).unwrap();
    assert!(
        cluster
            .sim
            .run_until(20, |it| it.node(host).map().is_balanced())
    );
    (value, host)
}

#[test]
fn a_removal_names_a_chunk_that_was_not_handed_over_to_a_member_that_is_down() {
    let mut cluster = Cluster::new(1, 2, 1);
    let (value, host) = move_without_object(&mut cluster);
    cluster.sim.crash(1 - host);
    cluster.sim.run_for(2000);
    assert_eq!(cluster.holders(value), [host]);
    let losses = cluster.sim.node(host).planner().losses_without(host as u8);
    assert_eq!(losses.buckets, ["bucket"]);
}

#[test]
fn a_removal_names_a_chunk_that_was_not_handed_over_to_a_member_that_has_rebooted() {
    for returns in [false, true] {
        let mut cluster = Cluster::new(1, 2, 1);
        let (value, host) = move_without_object(&mut cluster);
        let member = 1 - host;
        cluster.sim.crash(host);
        cluster.sim.crash(member);
        cluster.sim.boot(member);
        cluster.wait(WEEK);
        let node = cluster.sim.node(member);
        assert_eq!(
            node.planner().losses_without(host as u8).buckets,
            ["bucket"]
        );
        assert_eq!(cluster.remove(host, false), None);

        if returns {
            cluster.sim.hosts[host].has_read_fault = false;
            cluster.sim.boot(host);
            cluster.sim.run_for(1000);
            cluster.set_drained(host, true).unwrap();
            cluster.sim.run_for(SETTLE_MILLIS);
            assert_eq!(cluster.holders(value), [member]);
            assert_eq!(node.map().incomplete_shards.count(), 0);
        } else {
            assert_eq!(cluster.remove(host, true), Some(()));
        }
        assert_eq!(cluster.sim.copies.violation, None);
    }
}

#[test]
fn a_removal_names_a_chunk_that_a_move_could_not_read_from_the_member_that_stayed() {
    let mut cluster = Cluster::new(1, 3, 2);
    let value = cluster.write(0, Address::Object(0)).unwrap();
    let [faulty, replaced] = cluster.holders(value).try_into().unwrap();
    let new = 3 - faulty - replaced;
    cluster.sim.hosts[faulty].has_read_fault = true;
    cluster.sim.wipe(replaced);
    cluster.wait(WEEK);
    assert!(cluster.sim.node(new).map().is_balanced());

    cluster.sim.crash(faulty);
    cluster.sim.crash(new);
    cluster.sim.boot(new);
    cluster.sim.run_for(SETTLE_MILLIS);
    let losses = cluster.sim.node(new).planner().losses_without(faulty as u8);
    assert_eq!(losses.buckets, ["bucket"]);

    // The new member finds its gap again without a scrub.
    cluster.sim.hosts[faulty].has_read_fault = false;
    cluster.sim.boot(faulty);
    assert!(
        cluster
            .sim
            .run_until(30, |it| it.copies.hosts_of(value).count() == 2)
    );
}

#[test]
fn a_removal_no_longer_names_a_shard_once_its_members_have_every_object() {
    let mut cluster = Cluster::new(1, 3, 2);
    let value = cluster.write(0, Address::Object(0)).unwrap();
    let [faulty, absent] = cluster.holders(value).try_into().unwrap();
    cluster.sim.hosts[faulty].has_read_fault = true;
    cluster.sim.crash(absent);
    cluster.wait(WEEK);
    let losses = |sim: &Simulation| sim.node(faulty).planner().losses_without(absent as u8);
    assert_eq!(losses(&cluster.sim).buckets, ["bucket"]);

    cluster.sim.hosts[faulty].has_read_fault = false;
    cluster.sim.crash(faulty);
    cluster.sim.boot(faulty);
    assert!(cluster.sim.run_until(60, |it| losses(it).is_empty()));
    assert_eq!(cluster.holders(value).len(), 3);
}

#[test]
fn a_chunk_is_read_again_after_a_read_fault_but_ever_less_often() {
    let mut cluster = Cluster::new(1, 2, 1);
    let value = cluster.write(0, Address::Object(0)).unwrap();
    let host = cluster.holders(value)[0];
    cluster.sim.hosts[host].has_read_fault = true;
    assert_eq!(
        cluster.read(0, Address::Object(0)),
        Err(ObjectStoreError::Lost)
    );

    let reads = cluster.sim.hosts[host].disk_reads;
    cluster.sim.run_for(60_000);
    assert!(cluster.sim.hosts[host].disk_reads <= reads + 4);

    cluster.sim.hosts[host].has_read_fault = false;
    assert!(cluster.sim.run_until(60, Simulation::is_healthy));
    assert_eq!(cluster.read(0, Address::Object(0)), Ok(value));
}

#[test]
fn replicas_that_have_lost_neighbouring_blocks_repair_each_other() {
    for scrubs in [false, true] {
        let mut cluster = Cluster::new(1, 2, 2);
        let values = [0, 1].map(|it| cluster.write(0, Address::Block(it)).unwrap());
        (0..2).for_each(|host| cluster.damage(host, values[host]));
        let id = cluster.volume;
        if scrubs {
            cluster.sim.node(0).start_scrub();
            assert!(cluster.sim.run_until(10, Simulation::is_healthy));

            cluster.sim.run_for(SETTLE_MILLIS);
            cluster.sim.accept_copies();
            assert_eq!(values.map(|it| cluster.holders(it)), [[0, 1], [0, 1]]);
        } else {
            let read = cluster
                .sim
                .run_on(0, async move |it| it.volumes().read(id, 0..2).await);
            assert_eq!(read.map(|it| first_word(&it[BLOCK_BYTES..])), Ok(values[1]));
        }

        for (block, value) in (0..).zip(values) {
            assert_eq!(cluster.read(0, Address::Block(block)), Ok(value));
        }
    }
}

/// Damages the page of the block maps of `host` that has block 0, which holds `value`.
fn damage_first_page(cluster: &mut Cluster, host: usize, value: u64) {
    cluster.damage(host, value);
    for image in cluster.sim.hosts[host].pool.images.values_mut() {
        image.get_mut(&0).unwrap().has_damaged_page = true;
    }
}

#[test]
fn a_replica_with_a_damaged_block_map_does_not_bring_back_an_overwritten_block() {
    let mut cluster = Cluster::new(1, 3, 3);
    let values = [0, 1].map(|it| cluster.write(0, Address::Block(it)).unwrap());
    cluster.sim.run_for(SETTLE_MILLIS);
    damage_first_page(&mut cluster, 2, values[0]);
    cluster.write(0, Address::Block(0)).unwrap();
    cluster.sim.crash(2);

    let new = cluster.write(0, Address::Block(1)).unwrap();
    (0..2).for_each(|host| cluster.damage(host, new));
    bring_back(&mut cluster, 2);
    assert_eq!(cluster.record().in_sync_nodes(), [0, 1, 2]);
}

#[test]
fn a_replica_with_a_damaged_block_map_repairs_the_others_before_it_is_replaced() {
    for has_snapshot in [false, true] {
        let mut cluster = Cluster::new(1, 2, 2);
        let mut values =
            Vec::from_iter((0..3).map(|it| cluster.write(0, Address::Block(it)).unwrap()));
        if has_snapshot {
            cluster.snapshot(0).unwrap();
            values.push(cluster.write(0, Address::Block(2)).unwrap());
        }
        cluster.sim.run_for(SETTLE_MILLIS);

        for value in &values[1..] {
            cluster.damage(0, *value);
        }
        damage_first_page(&mut cluster, 1, values[0]);
        cluster.write(0, Address::Block(0)).unwrap();

        cluster.sim.run_until(60, Simulation::is_healthy);
        assert_eq!(cluster.read_back(), Ok(()));
        assert!(cluster.sim.is_healthy());
    }
}

#[test]
fn a_read_that_repairs_the_head_has_the_snapshots_repaired_too() {
    let mut cluster = Cluster::new(1, 3, 3);
    let value = cluster.write(0, Address::Block(0)).unwrap();
    let image = cluster.snapshot(0).unwrap();
    cluster.damage(0, value);
    assert_eq!(cluster.read(0, Address::Block(0)), Ok(value));

    let is_repaired = |sim: &Simulation| !sim.hosts[0].pool.images[&image][&0].is_damaged;
    assert!(cluster.sim.run_until(10, is_repaired));
}

#[test]
fn a_damaged_block_map_of_the_only_replica_is_a_loss() {
    let mut cluster = Cluster::new(1, 1, 1);
    let value = cluster.write(0, Address::Block(0)).unwrap();
    damage_first_page(&mut cluster, 0, value);
    cluster.sim.node(0).start_scrub();

    cluster.sim.run_for(40_000);
    assert!(cluster.record().has_lost_blocks);
    assert!(!cluster.sim.node(0).is_scrubbing());
}

#[test]
fn chunks_under_a_damaged_block_map_are_handed_over_once_and_fetched_again_at_once() {
    const CHUNKS: u64 = 128;
    let mut cluster = Cluster::new(1, 3, 3);
    let data = 7u64.to_le_bytes().repeat(CHUNKS as usize * CHUNK_BYTES / 8);
    let put = async move |node: ObjectNode| node.put_object(object_name(0), &data).await;
    cluster.sim.run_on(0, put).unwrap();
    cluster.sim.run_for(SETTLE_MILLIS);

    // Each stripe needs a second attempt.
    cluster.damage(1, 7);
    let node = cluster.sim.node(2);
    node.state().replica.chunk_map = ChunkMapState::Damaged { since: node.now() };
    let is_released = |_: &Simulation| node.state().replica.chunk_map == ChunkMapState::Released;
    assert!(cluster.sim.run_until(60, is_released));
    let scrubbed = cluster.sim.node(0).state().counters.scrubbed;
    assert!(scrubbed <= 3 * CHUNKS, "{scrubbed}");

    let blocks = std::mem::take(&mut cluster.sim.hosts[2].blocks);
    node.on_chunks_erased();
    let is_refilled = |sim: &Simulation| sim.hosts[2].blocks.len() == blocks.len();
    assert!(cluster.sim.run_until(3, is_refilled));
}

#[test]
fn a_scrub_ends_although_a_chunk_is_lost() {
    let mut cluster = Cluster::new(1, 2, 1);
    let value = cluster.write(0, Address::Object(0)).unwrap();
    let host = cluster.holders(value)[0];
    cluster.damage(host, value);
    cluster.sim.node(host).start_scrub();
    assert!(
        cluster
            .sim
            .run_until(30, |it| !it.node(host).is_scrubbing())
    );
    assert_eq!(cluster.sim.node(host).health().name(), "damaged");
}

#[test]
fn a_scrub_ends_although_lost_chunks_fill_the_repair_queue() {
    let mut cluster = Cluster::new(1, 2, 1);
    let value = cluster.write(0, Address::Object(0)).unwrap();
    let host = cluster.holders(value)[0];
    cluster.damage(host, value);
    let node = cluster.sim.node(host);
    for index in 1..=DISTSTORE_DAMAGED_MAX as u64 {
        let lost = DamagedChunk {
            repair_at: Instant::FAR_FUTURE,
            failures: 1,
        };
        let damaged = &mut node.state().replica.damaged;
        damaged.insert(CHUNK_COUNT - index, lost);
    }

    node.start_scrub();
    assert!(cluster.sim.run_until(30, |_| !node.is_scrubbing()));
    assert_eq!(node.health().name(), "damaged");
}

#[test]
fn a_snapshot_without_a_readable_block_map_does_not_restart_the_scrub() {
    for (replicas, recovers) in [(1, false), (1, true), (2, false), (2, true)] {
        let mut cluster = Cluster::new(1, 2, replicas);
        let old = cluster.write(0, Address::Block(0)).unwrap();
        let image = cluster.snapshot(0).unwrap();
        cluster.write(0, Address::Block(0)).unwrap();
        let holders = cluster.holders(cluster.last_value);
        let set_damage = |sim: &mut Simulation, host: usize, is_damaged| {
            let blocks = sim.hosts[host].pool.images.get_mut(&image).unwrap();
            blocks.get_mut(&0).unwrap().has_damaged_page = is_damaged;
        };
        for host in &holders {
            set_damage(&mut cluster.sim, *host, true);
        }

        let node = cluster.sim.node(cluster.record().primary.into());
        node.start_scrub();
        cluster.sim.run_for(30_000);
        assert!(!node.is_scrubbing());
        let reads = |sim: &Simulation| sim.hosts[holders[0]].pool.read_blocks;
        let before = reads(&cluster.sim);
        cluster.sim.run_for(70_000);
        assert_eq!(reads(&cluster.sim), before);
        assert_eq!(node.health().name(), "damaged");

        if recovers {
            set_damage(&mut cluster.sim, holders[0], false);
            assert_eq!(cluster.read(0, Address::Snapshot(image, 0)), Ok(old));
        } else {
            let name = cluster.record().snapshots[0].name.clone();
            let delete =
                async move |it: ObjectNode| it.volumes().delete_snapshot(VOLUME.into(), name).await;
            cluster.sim.run_on(0, delete).unwrap();
        }
        assert!(cluster.sim.run_until(90, Simulation::is_healthy));
    }
}

#[test]
fn a_handoff_that_cannot_succeed_is_tried_about_once_a_minute() {
    let mut cluster = Cluster::new(1, 2, 1);
    let (_, host) = move_without_object(&mut cluster);
    cluster.sim.run_for(120_000);

    // Each attempt has the member read a stripe of 16 chunks twice.
    let scrubbed = |sim: &Simulation| sim.node(1 - host).state().counters.scrubbed;
    let before = scrubbed(&cluster.sim);
    cluster.sim.run_for(60_000);
    assert!(scrubbed(&cluster.sim) <= before + 2 * 16);
}
