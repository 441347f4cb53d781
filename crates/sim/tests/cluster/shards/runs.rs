//! Clients work while shards split, merge and move, and while nodes fail.

use super::bugs::Bug;
use super::world::{Client, World, finish};
use rayos_base::prng::Prng;
use rayos_base::seeds::seeds;
use rayos_base::task::{poll_once, wait_until};
use rayos_base::time::Duration;
use rayos_kernel::cluster::kv::shards::ShardAdminRequest;
use rayos_sim::transactions::Workload;
use std::cell::{Cell, RefCell};

const CLIENTS: u64 = 5;
const EVENTS: usize = 8;
/// The disk size. It is small, so that snapshots and images are written frequently.
const DISK_BYTES: usize = 128 * 1024;

/// Coverage counters of the runs. A node's counters are lost when it crashes.
#[derive(Default, Debug)]
pub struct Tally {
    committed: usize,
    shards: u32,
    replicas: u32,
    transfers: u64,
    recovered: u64,
    images: u64,
}

impl World {
    fn pick(&mut self) -> usize {
        self.prng.below(self.machines.len() as u64) as usize
    }

    fn heal(&mut self) {
        self.cuts.clear();
        (0..self.machines.len()).for_each(|index| self.start(index));
    }

    fn disturb(&mut self) {
        let one = self.pick();
        let all = 0..self.machines.len();
        let span = Duration::from_millis(self.prng.below(2000));
        match self.prng.below(24) {
            0..3 => self.crash(one),
            3 => self
                .cuts
                .extend(all.flat_map(|other| [(one, other), (other, one)])),
            4 => self.cuts.extend(
                all.filter(|_| self.prng.one_in(2))
                    .map(|other| (one, other)),
            ),
            5 => self.machines[one].paused_until = self.now + span,
            6 => self.machines[one].ahead = self.machines[one].ahead.saturating_add(span),
            7 => self.machines[one].wall_ms = self.prng.below(1 << 32),
            8 => {
                all.for_each(|index| self.crash(index));
                self.heal();
            }
            9..20 => self.heal(),
            _ => {}
        }
    }

    fn reshape(&mut self) {
        let shards = self.directory().goal_shards();
        let [shard, into] = [(); 2].map(|()| shards[self.prng.below(shards.len() as u64) as usize]);
        let at = self.pick();
        let from = self.pick() as u8 + 1;
        let to = self.pick() as u8 + 1;
        let request = match self.prng.below(12) {
            0..3 if shards.len() < 5 => ShardAdminRequest::Split(shard),
            3..6 if shards.len() > 2 => ShardAdminRequest::Merge { shard, into },
            6 => ShardAdminRequest::Balance(self.prng.one_in(2).then_some(30)),
            _ => ShardAdminRequest::Move { shard, from, to },
        };
        if self.machines[at].node.is_some() {
            self.node(at).shards.submit_admin(request);
        }
    }

    pub fn has_no_transactions(&self) -> bool {
        let replicas = self
            .nodes()
            .flat_map(|node| node.shards.replicas().map(|it| it.1).chain([&node.first]));
        replicas
            .filter_map(|it| it.state.transactions())
            .all(|it| it.is_empty())
    }
}

async fn run_client(world: &RefCell<World>, workload: &Workload, is_over: &Cell<bool>) {
    let mut prng = Prng::new(world.borrow_mut().prng.next_u64());
    while !is_over.get() {
        let index = world.borrow_mut().pick();
        let mut client = Client::new(world, index);
        while !is_over.get()
            && workload
                .run_random_op(&mut client, &mut prng)
                .await
                .is_some()
        {}
        let again = world.borrow().now + Duration::from_millis(20);
        wait_until(|| world.borrow().now >= again).await;
    }
}

/// Checks safety under faults, then checks that all pending work completes once the faults stop.
pub fn run(seed: u64, bug: Option<Bug>, tally: &mut Tally) -> Result<(), String> {
    let mut world = World::new(seed, 3 + (seed % 3) as usize, DISK_BYTES);
    world.request(ShardAdminRequest::Split(0)).unwrap();
    let world = &RefCell::new(world);
    let workload = Workload::default();
    let is_over = Cell::new(false);
    finish(world, Workload::prepare(&mut Client::new(world, 0))).ok_or("no start")?;

    let with = || world.borrow_mut();
    with().bug = bug;
    with().latency_us = 4000 + seed % 7 * 1000;
    with().fault_one_in = [u64::MAX, 2000, 500, 100][(seed % 4) as usize];
    let mut clients: Vec<_> = (0..CLIENTS)
        .map(|_| Box::pin(run_client(world, &workload, &is_over)))
        .collect();

    for event in 0..EVENTS + 100 {
        if event < EVENTS {
            with().reshape();
        }

        let span = Duration::from_millis(100 + with().prng.below(600));
        let end = with().now + span;
        while !clients.is_empty() && with().now < end {
            clients.retain_mut(|it| poll_once(it).is_none());
            let soon = with().now + Duration::from_millis(20);
            with().advance(soon);
        }

        is_over.set(event >= EVENTS);
        if is_over.get() {
            with().heal()
        } else {
            with().disturb()
        }
    }
    assert!(clients.is_empty(), "a client hangs");

    with().fault_one_in = u64::MAX;
    with().bug = None;
    // Let delayed messages and admin requests finish.
    with().run_for_ms(3500);
    with()
        .request(ShardAdminRequest::Balance(None))
        .map_err(|it| it.to_string())?;
    if !with().directory().is_split() {
        with().request(ShardAdminRequest::Split(0)).unwrap();
    }

    assert!(
        with().run_until(World::has_no_transactions),
        "locks or decisions stay"
    );
    finish(world, workload.final_read(&mut Client::new(world, 0)))
        .ok_or("no service after the faults")?;

    tally.committed += workload.committed_count();
    tally.shards += with().directory().last_shard_id;
    tally.replicas += with().directory().last_replica_id;
    for node in with().nodes() {
        assert_eq!(node.shards.unavailable_reason(), None);
        let counters = &node.shards.hub().counters;
        tally.transfers += counters.transfers;
        tally.recovered += counters.recovered;
        tally.images += counters.images;
    }

    workload.check()
}

#[test]
fn splits_merges_and_moves_under_load_and_faults_lose_nothing_for_any_seed() {
    let mut tally = Tally::default();
    for seed in seeds(0..30) {
        run(seed, None, &mut tally).unwrap_or_else(|why| panic!("{why}"));
    }
    println!("{tally:?}");
}
