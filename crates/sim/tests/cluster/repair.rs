//! A node whose disk has bad sectors repairs itself from its peers.

use super::faults::{database, redis, wait};
use super::large_store::{assert_filled, churn, cluster, fill};
use crate::assert_contains;
use rayos_base::disk::{BLOCK_BYTES, SECTOR_BYTES};
use rayos_base::prng::Prng;
use rayos_base::seeds::seeds;
use rayos_base::time::Duration;
use rayos_kernel::registry::Lookup;
use rayos_kernel::storage::Storage;
use rayos_raft::Member;
use rayos_sim::segment::Segment;
use rayos_sim::{DiskFaults, Settings, World};
use rayos_volumes::VolumeOwner;
use std::ops::Range;

/// The node whose disk goes bad.
const NODE: usize = 1;
/// The sectors of a disk of 64 MiB.
const STORE_LOG: Range<u64> = 26_624..30_720;
const POOL: Range<u64> = 34_816..129_024;
const KEYS: usize = 3;
const VOLUMES: [&str; 2] = ["photos", "mail"];
/// The blocks of each volume, and the objects.
const ITEMS: u64 = 4;
/// The distance between a volume's blocks, so that each has its own page of the block map.
const STRIDE_BYTES: u64 = 300 * BLOCK_BYTES as u64;
const SERVES_WITHIN: Duration = Duration::from_secs(60);
const WHOLE_WITHIN: Duration = Duration::from_secs(180);

#[derive(Clone, Copy, Debug)]
enum Part {
    StoreSnapshot,
    /// Both copies of a batch.
    StoreLog,
    Objects,
    Volumes,
    /// The block maps of the three others that are in the pool.
    Maps,
}

impl Part {
    const ALL: [Self; 5] = [
        Self::StoreSnapshot,
        Self::StoreLog,
        Self::Objects,
        Self::Volumes,
        Self::Maps,
    ];

    /// Where the part is, and what its sectors contain.
    const fn location(self) -> (Range<u64>, &'static str) {
        match self {
            Self::StoreSnapshot => (POOL, "stored-value"),
            Self::StoreLog => (STORE_LOG, "logged-value"),
            Self::Objects => (POOL, "object-text"),
            Self::Volumes => (POOL, "-block-"),
            Self::Maps => (POOL, "RMAP"),
        }
    }
}

/// Three nodes with a store that has outgrown its log, with objects, and with volumes that have a snapshot.
struct Site {
    world: World,
    /// The machine whose sectors are read and damaged.
    victim: usize,
    pending_sectors: Vec<u64>,
}

impl Site {
    fn new() -> Self {
        let mut world = cluster(3, 64, "observe=off");
        world.exec_ok(0, "diststore start");
        for volume in VOLUMES {
            let line = format!("storage create {volume} --type distributed --size 8M");
            world.exec_ok(0, &line);
            for item in 0..ITEMS {
                let offset = item * STRIDE_BYTES;
                let line = format!("storage write {volume} {offset} {volume}-block-{item}");
                world.exec_ok(0, &line);
            }
        }
        world.exec_ok(0, "storage snapshot photos monday");
        for item in 0..ITEMS {
            world.exec_ok(0, &format!("diststore put notes/{item} object-text-{item}"));
        }

        assert_eq!(redis(&mut world, 0, "SET stored stored-value"), "+OK");
        fill(&mut world, 0, KEYS);
        churn(&mut world, 0, 1 << 19);
        wait(&mut world, 1);
        assert_eq!(redis(&mut world, 0, "SET logged logged-value"), "+OK");
        // The pools commit their maps.
        wait(&mut world, 12);
        Self::around(world)
    }

    const fn around(world: World) -> Self {
        Self {
            world,
            victim: NODE,
            pending_sectors: Vec::new(),
        }
    }

    fn sector(&mut self, sector: u64) -> &[u8] {
        let bytes = self.world.machine(self.victim).disks[0].durable_contents();
        &bytes[sector as usize * SECTOR_BYTES..][..SECTOR_BYTES]
    }

    fn sectors_of(&mut self, part: Part) -> Vec<u64> {
        let (sectors, text) = part.location();
        let has_text = |sector: &u64| {
            let bytes = self.sector(*sector);
            bytes != [0; SECTOR_BYTES] && bytes.windows(text.len()).any(|it| it == text.as_bytes())
        };
        let found = Vec::from_iter(sectors.filter(has_text));
        assert!(!found.is_empty(), "no sector has {part:?}");
        found
    }

    fn flip_bit(&mut self, sector: u64) {
        let (_, text) = Part::StoreLog.location();
        let mut windows = self.sector(sector).windows(text.len());
        // The end of a log's sector may be padding, which no checksum covers.
        let at = windows.position(|it| it == text.as_bytes()).unwrap_or(0);
        self.world.machine(self.victim).disks[0].tamper(sector, |it| it[at] ^= 1);
    }

    fn damage_all(&mut self, part: Part) {
        for sector in self.sectors_of(part) {
            self.flip_bit(sector);
        }
    }

    /// Flips a bit in some of the part's sectors, or makes them unreadable.
    fn damage_some(&mut self, part: Part, prng: &mut Prng) {
        for sector in self.sectors_of(part) {
            let is_spared = match part {
                Part::StoreSnapshot | Part::StoreLog => false,
                Part::Objects | Part::Volumes => prng.one_in(2),
                Part::Maps => !prng.one_in(3),
            };
            if is_spared {
                continue;
            } else if prng.one_in(2) {
                self.flip_bit(sector);
            } else {
                self.pending_sectors.push(sector);
            }
        }
        self.world.machine(self.victim).disks[0].set_faults(DiskFaults {
            pending_sectors: self.pending_sectors.clone(),
            ..DiskFaults::default()
        });
    }

    /// Runs until `is_done`. Meanwhile no node may report a loss.
    #[track_caller]
    fn repair_until(&mut self, within: Duration, is_done: impl Fn(&mut Self) -> bool) {
        let deadline = self.world.now() + within;
        loop {
            wait(&mut self.world, 2);
            let problems = self.problems();
            assert!(!problems.contains("lost"), "{problems}");
            if is_done(self) {
                return;
            }
            let log = self.world.exec(NODE, "log warn").text;
            assert!(self.world.now() < deadline, "{problems}{log}");
        }
    }

    fn problems(&mut self) -> String {
        let nodes = 0..self.world.node_count();
        let problems = nodes.map(|node| self.world.exec(node, "status problems").text);
        problems.collect()
    }

    /// Whether the node answers all reads. An answer must be right.
    fn serves(&mut self) -> bool {
        let mut reads = vec![
            ("kv get stored".to_string(), "stored-value".to_string()),
            ("kv get logged".to_string(), "logged-value".to_string()),
        ];
        for item in 0..ITEMS {
            let line = format!("diststore get notes/{item}");
            reads.push((line, format!("object-text-{item}")));
            for volume in VOLUMES {
                let line = format!("storage read {volume} {} --count 16", item * STRIDE_BYTES);
                reads.push((line, format!("{volume}-block-{item}")));
            }
        }

        reads.into_iter().all(|(line, expected)| {
            let answer = self.world.try_exec(NODE, &line, SERVES_WITHIN).unwrap();
            if answer.has_succeeded {
                assert_contains(&answer.text, &expected);
            }
            answer.has_succeeded
        })
    }

    fn is_healthy(&mut self) -> bool {
        let is_ok = |node| {
            self.world
                .exec(node, "status")
                .text
                .contains("health     ok")
        };
        (0..3).all(is_ok) && !self.problems().contains("distributed storage")
    }

    /// Runs the scrub that the node would begin by itself within a month. Returns the number of unreadable blocks.
    fn scrub(&mut self) -> u64 {
        fn storage(world: &mut World) -> &mut Storage {
            world.kernel(NODE).cx().get_mut()
        }
        storage(&mut self.world).volumes.start_scrub().unwrap();
        self.world.wake(NODE);
        let has_ended = |world: &mut World| !storage(world).volumes.is_scrubbing();
        assert!(self.world.run_until(SERVES_WITHIN, has_ended));
        let scrubbed = storage(&mut self.world).volumes.view().scrubbed;
        scrubbed.unwrap().lost
    }

    /// The size of the store's snapshots in the pool.
    fn snapshot_bytes(&mut self) -> u64 {
        let storage: &Storage = self.world.kernel(NODE).cx().get();
        let mut bytes = 0;
        let mut visit = |it: &rayos_volumes::VolumeView<'_>| bytes = it.referenced_bytes.max(bytes);
        storage
            .volumes
            .visit_volumes(VolumeOwner::Store, &mut visit);
        bytes
    }

    fn member(&mut self) -> Option<Member> {
        let replica = database(&mut self.world, NODE).replica_mut(0)?;
        Some(replica.raft.local_member())
    }

    /// Checks that the node's disk has all data, and no damage.
    fn assert_whole(&mut self) {
        let member = self.member();
        self.world.power_cycle(NODE);
        wait(&mut self.world, 3);
        assert_eq!(self.member(), member, "its log is intact");
        assert_eq!(self.scrub(), 0);
        assert!(self.snapshot_bytes() > 0);
        assert_filled(&mut self.world, NODE, KEYS);

        // A hole passes the pool's scrub, but not a comparison with the other nodes.
        self.world.exec_ok(0, "diststore scrub");
        wait(&mut self.world, 5);
        let counters = self.world.exec_ok(NODE, "diststore status | json");
        for counter in ["damaged", "repaired", "copied"] {
            assert_contains(&counters, &format!("\"{counter}\":0"));
        }
    }
}

#[test]
fn a_node_with_bad_sectors_serves_within_a_minute_and_is_whole_after_a_scrub_for_any_seed() {
    for seed in seeds(0..2) {
        let mut site = Site::new();
        let mut prng = Prng::new(seed);
        let is_off = seed % 2 == 0;
        let mut parts = Part::ALL.to_vec();
        // The first two seeds damage everything.
        parts.retain(|_| seed < 2 || prng.one_in(2));
        println!("seed {seed}: {parts:?}, while off: {is_off}");

        if is_off {
            site.world.crash(NODE);
        }
        for part in parts {
            site.damage_some(part, &mut prng);
        }
        if is_off {
            site.world.restart(NODE);
        }
        site.repair_until(SERVES_WITHIN, Site::serves);

        site.scrub();
        site.repair_until(WHOLE_WITHIN, |it| it.serves() && it.is_healthy());
        site.assert_whole();
    }
}

#[test]
fn a_node_whose_snapshot_is_damaged_gets_the_leaders_at_once() {
    let mut site = Site::new();
    let member = site.member();
    site.world.crash(NODE);
    site.damage_all(Part::StoreSnapshot);
    site.world.restart(NODE);
    site.repair_until(Duration::from_secs(10), Site::serves);
    assert_eq!(site.member(), member, "it has kept its log and its vote");
}

#[test]
fn a_node_whose_log_is_damaged_keeps_it_until_the_others_have_a_leader_and_then_votes_as_a_new_member()
 {
    let mut site = Site::new();
    let member = site.member();
    site.world.crash(NODE);
    site.world.crash(2);
    site.damage_all(Part::StoreLog);
    site.world.restart(NODE);
    wait(&mut site.world, 15);
    assert!(!database(&mut site.world, 0).has_leader());
    let problems = site.world.exec(NODE, "status problems").text;
    assert_contains(&problems, "storage accept-loss raft");

    // The power fails when the damaged records have just been deleted.
    site.world.restart(2);
    let has_started = |it: &mut World| database(it, NODE).check_running().is_ok();
    assert!(site.world.run_until(SERVES_WITHIN, has_started));
    site.world.power_cycle(NODE);
    assert!(site.world.run_until(SERVES_WITHIN, has_started));
    assert_ne!(site.member(), member);

    site.repair_until(SERVES_WITHIN, Site::serves);
    site.world.crash(0);
    wait(&mut site.world, 2);
    assert_eq!(redis(&mut site.world, NODE, "SET after repair"), "+OK");
}

#[test]
fn a_damaged_log_is_not_dropped_for_a_leader_that_cannot_read_its_snapshot() {
    let mut site = Site::new();
    site.world.crash(2);
    churn(&mut site.world, 0, 1 << 20);
    assert_eq!(redis(&mut site.world, 0, "SET again logged-value"), "+OK");
    // Damage to the last record would pass for a torn write.
    assert_eq!(redis(&mut site.world, 0, "SET later value"), "+OK");
    (0..2).for_each(|it| site.world.crash(it));
    site.damage_all(Part::StoreLog);
    site.victim = 0;
    site.damage_all(Part::StoreSnapshot);

    (0..3).for_each(|it| site.world.restart(it));
    for _ in 0..4 {
        wait(&mut site.world, 5);
        let problems = site.problems();
        assert!(!problems.contains("is being copied"), "{problems}");
    }
    assert_eq!(site.member(), None, "the log has been dropped");
}

#[test]
fn a_lone_founder_and_a_node_that_joined_by_token_rejoin_after_their_logs_were_damaged() {
    let key = "cluster-key=0123456789abcdef0123456789abcdef";
    let lan = Segment::new(0);
    let settings = [&format!("{key} founders=1"), key, ""];
    let machines = (1..).zip(settings);
    let machines = machines.map(|(node, it)| Settings::cluster_node(&lan, node, it));
    let world = World::with_formatted_disks(machines.collect(), Duration::from_secs(3));
    let mut site = Site::around(world);
    let join = site.world.exec_ok(0, "cluster add");
    site.world.exec_ok(2, join.trim());

    for victim in [0, 2] {
        site.world.exec_ok(1, "kv set logged logged-value");
        site.world.exec_ok(1, "kv set later value");
        wait(&mut site.world, 3);
        site.world.crash(victim);
        site.victim = victim;
        site.damage_all(Part::StoreLog);
        site.world.restart(victim);
        wait(&mut site.world, 15);
        assert_eq!(site.world.exec_ok(victim, "kv get later"), "value\n");
    }
}

#[test]
fn only_what_no_other_node_has_is_named_as_lost_and_is_kept() {
    let mut site = Site::new();
    site.world.exec_ok(NODE, "storage create local --size 1M");
    site.world.exec_ok(NODE, "storage write local 0 a-block-0");
    wait(&mut site.world, 6);
    site.world.crash(NODE);
    site.damage_all(Part::Volumes);
    site.world.restart(NODE);
    wait(&mut site.world, 3);
    site.scrub();
    wait(&mut site.world, 25);

    let problems = site.problems();
    assert_contains(&problems, "local: data of this volume is lost");
    assert_eq!(problems.matches("lost").count(), 1, "{problems}");
    assert_eq!(site.scrub(), 1);
}
