//! What a small durable write of a guest costs the nodes.
//!
//! The simulator runs no guest, so the test sends the requests that ext4 sends for an append and `fdatasync`.

use rayos_base::disk::Disk;
use rayos_base::time::Duration;
use rayos_kernel::registry::Lookup;
use rayos_kernel::storage::{Storage, VolumeClient, VolumeTransfer};
use rayos_sim::segment::Segment;
use rayos_sim::{Settings, World};
use rayos_volumes::{VolumeId, VolumeOperation, VolumeOwner};
use std::ops::Range;

const WRITE: VolumeOperation = VolumeOperation::Write { is_synced: false };
/// The data, the journal's descriptor with the inode, and the journal's commit block between two flushes.
const FDATASYNC: [(VolumeOperation, Range<u64>); 5] = [
    (WRITE, 0..1),
    (WRITE, 100..102),
    (VolumeOperation::Flush, 0..0),
    (WRITE, 102..103),
    (VolumeOperation::Flush, 0..0),
];
/// How long the guest computes before each request.
const THINK_TIME: Duration = Duration::from_micros(100);
const COMMITS: u64 = 50;

struct Bench {
    world: World,
    lan: Segment,
    client: VolumeClient,
    volume: VolumeId,
}

/// The counts of one commit, rounded down.
#[derive(Debug, PartialEq)]
struct Cost {
    /// These three have an entry for each node. The first node is the writer.
    ticks: Vec<u64>,
    writes: Vec<u64>,
    flushes: Vec<u64>,
    frames: u64,
}

impl Bench {
    fn new(nodes: usize, kind: &str) -> Self {
        let lan = Segment::new(0);
        lan.enable_switching();
        let settings = Settings::founding_nodes(&lan, nodes, "");
        let mut world = World::with_formatted_disks(settings, Duration::from_secs(3));
        world.exec_ok(0, &format!("diststore start --replicas {nodes}"));
        world.exec_ok(0, &format!("storage create db --type {kind} --size 1M"));
        world.run_for(Duration::from_secs(2));

        let volumes = &world.kernel(0).cx().get::<Storage>().volumes;
        let volume = volumes.volume_named(VolumeOwner::Users, "db").unwrap();
        Self {
            world,
            lan,
            client: VolumeClient::default(),
            volume,
        }
    }

    fn commit(&mut self) {
        for (operation, blocks) in &FDATASYNC {
            self.world.run_for(THINK_TIME);
            let cx = self.world.kernel(0).cx();
            assert!(self.client.has_capacity_for(cx, self.volume));
            let transfer = VolumeTransfer::new(self.volume, *operation, blocks);
            let completion = self.client.submit(cx, transfer, |it| it.fill(1));
            self.world.wake(0);
            self.world.run_until(Duration::from_secs(5), |world| {
                self.client.step(world.kernel(0).cx());
                completion.is_ready()
            });
            assert!(matches!(completion.try_recv(), Some(Ok(Ok(_)))));
        }
    }

    fn totals(&mut self) -> Cost {
        let world = &mut self.world;
        let nodes = 0..world.node_count();
        let disks = Vec::from_iter(nodes.clone().map(|it| world.machine(it).disks[0].view()));
        Cost {
            ticks: nodes.map(|it| world.kernel(it).cx().tick.ticks).collect(),
            writes: disks.iter().map(|it| it.writes).collect(),
            flushes: disks.iter().map(|it| it.flushes).collect(),
            frames: self.lan.counters().frames,
        }
    }

    fn measure(mut self) -> Cost {
        // The first commits open the session and the TCP links.
        (0..COMMITS).for_each(|_| self.commit());
        let before = self.totals();
        (0..COMMITS).for_each(|_| self.commit());
        let after = self.totals();

        let per_commit = |before: &[u64], after: &[u64]| {
            let pairs = before.iter().zip(after);
            pairs.map(|(old, new)| (new - old) / COMMITS).collect()
        };
        Cost {
            ticks: per_commit(&before.ticks, &after.ticks),
            writes: per_commit(&before.writes, &after.writes),
            flushes: per_commit(&before.flushes, &after.flushes),
            frames: (after.frames - before.frames) / COMMITS,
        }
    }
}

#[test]
fn a_volume_with_one_replica_costs_no_more_than_a_local_one() {
    let expected = Cost {
        ticks: vec![15],
        writes: vec![7],
        flushes: vec![4],
        frames: 0,
    };
    assert_eq!(Bench::new(1, "block").measure(), expected);
    assert_eq!(Bench::new(1, "distributed").measure(), expected);
}

#[test]
fn replicas_wake_each_other_for_no_separate_acknowledgements() {
    let expected = Cost {
        ticks: vec![24, 16, 16],
        writes: vec![7; 3],
        flushes: vec![4; 3],
        frames: 45,
    };
    assert_eq!(Bench::new(3, "distributed").measure(), expected);
}
