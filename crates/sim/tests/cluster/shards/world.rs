//! Nodes, their network and their clients, all driven by one seed.

use super::bugs::Bug;
use super::node::{Disk, Node, Pipe};
use rayos_base::prng::Prng;
use rayos_base::task::{poll_once, wait_until};
use rayos_base::time::{Duration, Instant};
use rayos_kernel::cluster::kv::shards::{ShardAdminRequest, ShardError, ShardTick};
use rayos_raft::NodeId;
use rayos_redis::sharding::ShardDirectory;
use rayos_sim::transactions::{Connection, Reply};
use rayos_wal::Lsn;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::pin::pin;
use std::rc::Rc;

pub struct Machine {
    pub node: Option<Node>,
    pub disk: Disk,
    /// How far the monotonic clock is ahead of simulated time. The wall clock is offset by a further `wall_ms`.
    pub ahead: Duration,
    pub wall_ms: u64,
    pub paused_until: Instant,
    inbox: BTreeMap<(Instant, u64), (u8, bool, Vec<u8>)>,
}

pub struct World {
    pub now: Instant,
    pub prng: Prng,
    pub machines: Vec<Machine>,
    pub cuts: Vec<(usize, usize)>,
    /// One in this many messages is lost. Messages are duplicated at the same rate, and the copies arrive late.
    pub fault_one_in: u64,
    pub latency_us: u64,
    pub bug: Option<Bug>,
}

impl World {
    /// Creates a cluster and runs it until it has a leader.
    pub fn new(seed: u64, nodes: usize, disk_bytes: usize) -> Self {
        let machine = |index| Machine {
            node: None,
            disk: Disk::new(index as u64, disk_bytes),
            ahead: Duration::ZERO,
            wall_ms: 0,
            paused_until: Instant::ZERO,
            inbox: BTreeMap::new(),
        };
        let mut world = Self {
            now: Instant::ZERO,
            prng: Prng::new(seed),
            machines: (0..nodes).map(machine).collect(),
            cuts: Vec::new(),
            fault_one_in: u64::MAX,
            latency_us: 1000,
            bug: None,
        };
        (0..nodes).for_each(|index| world.start(index));
        let members: Vec<_> = world
            .nodes()
            .map(|it| it.first.raft.local_member())
            .collect();
        (0..nodes).for_each(|index| world.node(index).first.raft.bootstrap(&members).unwrap());
        assert!(world.run_until(|world| world.nodes().any(|it| it.first.is_leader())));
        world
    }

    pub fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.machines.iter().filter_map(|it| it.node.as_ref())
    }

    /// Returns a running node and wakes it.
    pub fn node(&mut self, index: usize) -> &mut Node {
        let node = self.machines[index].node.as_mut().expect("the node runs");
        node.due = Instant::ZERO;
        node
    }

    pub fn directory(&self) -> Rc<ShardDirectory> {
        self.nodes()
            .map(|it| it.shards.hub().directory.clone())
            .max_by_key(|it| it.version)
            .unwrap_or_default()
    }

    pub fn start(&mut self, index: usize) {
        let seed = self.prng.next_u64();
        let Machine {
            node, disk, ahead, ..
        } = &mut self.machines[index];
        node.get_or_insert_with(|| Node::boot(index as u8 + 1, disk, self.now + *ahead, seed));
    }

    pub fn crash(&mut self, index: usize) {
        let Machine {
            node, disk, inbox, ..
        } = &mut self.machines[index];
        *node = None;
        disk.flush = None;
        inbox.clear();
        disk.log
            .crash(Lsn(disk.log.durable().last_lsn().0 + self.prng.below(4)));
    }

    /// Submits an admin request at the first node and waits for its completion.
    pub fn request(&mut self, request: ShardAdminRequest) -> Result<(), ShardError> {
        self.node(0).outcome = None;
        self.node(0).shards.submit_admin(request);
        assert!(self.run_until(|world| world.nodes().next().unwrap().outcome.is_some()));
        assert!(
            self.run_until(Self::is_stable),
            "{request:?}: {:?}",
            self.directory()
        );
        self.node(0).outcome.unwrap()
    }

    pub fn is_stable(&self) -> bool {
        let directory = self.directory();
        self.nodes()
            .all(|it| it.shards.hub().directory.version == directory.version)
            && directory.is_converged()
    }

    /// Runs for up to a minute; returns whether `condition` became true.
    pub fn run_until(&mut self, condition: impl Fn(&Self) -> bool) -> bool {
        (0..3000).any(|_| {
            self.run_for_ms(20);
            condition(self)
        })
    }

    pub fn run_for_ms(&mut self, millis: u64) {
        let end = self.now + Duration::from_millis(millis);
        while self.advance(end) {}
    }

    /// Runs until a client receives output or `end` is reached. Returns `true` if a client received output.
    pub fn advance(&mut self, end: Instant) -> bool {
        loop {
            let due = self
                .machines
                .iter()
                .enumerate()
                .filter_map(|(index, machine)| {
                    let own = Instant::from_nanos(
                        machine
                            .node
                            .as_ref()?
                            .due
                            .as_nanos()
                            .saturating_sub(machine.ahead.as_nanos()),
                    );
                    let others = [
                        machine.disk.flush.map(|it| it.0),
                        machine.inbox.keys().next().map(|it| it.0),
                    ];
                    Some((
                        others
                            .into_iter()
                            .flatten()
                            .fold(own, Instant::min)
                            .max(machine.paused_until),
                        index,
                    ))
                });

            let Some((at, index)) = due.min().filter(|it| it.0.max(self.now) < end) else {
                self.now = self.now.max(end);
                return false;
            };

            self.now = self.now.max(at);
            if self.step(index) {
                return true;
            }
        }
    }

    fn step(&mut self, index: usize) -> bool {
        let machine = &mut self.machines[index];
        let node = machine.node.as_mut().unwrap();
        let disk = &mut machine.disk;
        let now = self.now + machine.ahead;
        // Ticks take time, so that several inputs can arrive before the next one.
        machine.paused_until = self.now + Duration::from_micros(self.latency_us / 2);

        if let Some((_, through)) = disk.flush.take_if(|it| it.0 <= self.now) {
            disk.log.flush(through);
        }
        while let Some(next) = machine
            .inbox
            .first_entry()
            .filter(|it| it.key().0 <= self.now)
        {
            match next.remove() {
                (from, true, bytes) => node.first.raft.receive(now, NodeId(from), &bytes).unwrap(),
                (from, false, bytes) => node.shards.receive_bundle(now, from, &bytes),
            }
        }

        let now_ms = now.as_nanos() / 1_000_000 + machine.wall_ms;
        let has_output = node.step(ShardTick {
            now,
            now_ms,
            is_clock_usable: true,
            durable: disk.log.durable(),
        });

        node.persist(now, disk);
        if !disk.log.durable().covers(disk.log.last_lsn()) {
            let at = self.now + Duration::from_micros(self.prng.below(self.latency_us));
            disk.flush.get_or_insert((at, disk.log.last_lsn()));
        }

        let mut sent = Vec::new();
        while let Some((to, message)) = node.first.raft.next_message() {
            let mut bytes = Vec::new();
            message.emit(&mut bytes);
            sent.push((to.0, true, bytes));
        }
        node.shards.send_bundles(&mut |to, bundle| {
            sent.push((
                to,
                false,
                self.bug
                    .map_or_else(|| bundle.into(), |bug| bug.rewrite_calls(bundle)),
            ));
            true
        });

        for (to, is_first, bytes) in sent {
            self.transmit((index, usize::from(to) - 1), is_first, bytes);
        }
        has_output
    }

    fn transmit(&mut self, (from, to): (usize, usize), is_first: bool, bytes: Vec<u8>) {
        let prng = &mut self.prng;
        let machine = &mut self.machines[to];
        if machine.node.is_none()
            || self.cuts.contains(&(from, to))
            || prng.one_in(self.fault_one_in)
        {
            return;
        }
        let again = prng
            .one_in(self.fault_one_in)
            .then(|| (2_000_000, bytes.clone()));
        for (micros, bytes) in again.into_iter().chain([(self.latency_us, bytes)]) {
            let at = self.now + Duration::from_micros(prng.below(micros));
            machine
                .inbox
                .insert((at, prng.next_u64()), (from as u8 + 1, is_first, bytes));
        }
    }
}

pub struct Client<'a> {
    world: &'a RefCell<World>,
    index: usize,
    pipe: Rc<RefCell<Pipe>>,
}

impl<'a> Client<'a> {
    pub fn new(world: &'a RefCell<World>, index: usize) -> Self {
        let pipe = world.borrow_mut().machines[index]
            .node
            .as_mut()
            .map(Node::connect);
        Self {
            world,
            index,
            pipe: pipe.unwrap_or_default(),
        }
    }

    pub fn send(&self, lines: &str) {
        self.pipe.borrow_mut().input.extend(encode(lines));
        if let Some(node) = &mut self.world.borrow_mut().machines[self.index].node {
            node.due = Instant::ZERO;
        }
    }

    pub async fn replies(&self, count: usize) -> Option<Vec<Reply>> {
        let mut replies = Vec::new();
        wait_until(|| {
            let mut output = &std::mem::take(&mut self.pipe.borrow_mut().output)[..];
            while !output.is_empty() {
                replies.push(Reply::read(&mut output).expect("replies are whole"));
            }
            replies.len() >= count || Rc::strong_count(&self.pipe) == 1
        })
        .await;
        (replies.len() == count).then_some(replies)
    }

    /// Sends the commands in `lines`, and runs the world until the last command is answered.
    pub fn text(&mut self, lines: &str) -> String {
        finish(self.world, self.ask(lines))
            .expect("the node runs")
            .text()
    }
}

impl Connection for Client<'_> {
    async fn ask(&mut self, lines: &str) -> Option<Reply> {
        self.send(lines);
        self.replies(lines.lines().count()).await?.pop()
    }
}

pub fn encode(lines: &str) -> Vec<u8> {
    let request = |line: &str| {
        rayos_redis::resp::encode_request(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>())
    };
    lines.lines().flat_map(request).collect()
}

pub fn finish<T>(world: &RefCell<World>, work: impl Future<Output = T>) -> T {
    let mut work = pin!(work);
    let end = world.borrow().now + Duration::from_secs(60);
    loop {
        if let Some(result) = poll_once(&mut work) {
            return result;
        }
        assert!(world.borrow_mut().advance(end), "a client gets no answer");
    }
}
