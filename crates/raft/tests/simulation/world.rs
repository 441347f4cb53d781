//! The simulated world, which contains the nodes, network and clients.

use crate::bugs::Bug;
use crate::checks::SafetyChecker;
use crate::clients::{Clients, RequestId, RequestOutcome};
use crate::faults::Faults;
use crate::node::{Node, SimContext};
use rayos_base::prng::Prng;
use rayos_base::time::Duration;
use rayos_raft::{Member, NodeId, RaftConfig, RaftRole};
use std::collections::{BTreeMap, BTreeSet};

pub const MICROSECOND: u64 = 1_000;
pub const MILLISECOND: u64 = 1_000 * MICROSECOND;
pub const SECOND: u64 = 1_000 * MILLISECOND;

const CLIENTS: usize = 5;
/// Limit on the number of events. It is ten times what the largest cluster needs.
const EVENTS_MAX: u64 = 10_000_000;

enum Event {
    Message {
        from: NodeId,
        to: NodeId,
        bytes: Vec<u8>,
    },
    /// A flush completes; ignored if the node has restarted since.
    Flushed {
        node: usize,
        incarnation: u32,
    },
    Wake {
        node: usize,
    },
    Start {
        node: usize,
    },
    Call {
        client: usize,
    },
    /// The request has reached a node.
    Request {
        request: RequestId,
        node: usize,
    },
    Answer {
        request: RequestId,
        outcome: RequestOutcome,
    },
    /// The client times out.
    Timeout {
        client: usize,
        request: RequestId,
    },
    Fault,
}

pub struct Network {
    /// Directed links that drop everything.
    pub cut: BTreeSet<(usize, usize)>,
    /// Messages lost per thousand.
    pub lost: u64,
    pub duplicated: u64,
    /// The fixed one-way latency. A random delay of up to `jitter` is added to it.
    pub latency: u64,
    pub jitter: u64,
}

impl Network {
    const fn calm() -> Self {
        Self {
            cut: BTreeSet::new(),
            lost: 0,
            duplicated: 0,
            latency: 0,
            jitter: 500 * MICROSECOND,
        }
    }
}

pub struct World {
    pub now: u64,
    pub nodes: Vec<Node>,
    pub cx: SimContext,
    pub clients: Clients,
    pub network: Network,
    /// Maximum flush time of each disk.
    pub flush_time: Vec<u64>,
    pub paused_until: Vec<u64>,
    incarnations: Vec<u32>,
    wakes: Vec<u64>,
    faults: Option<Faults>,
    /// Each client's pending request.
    pending: [Option<RequestId>; CLIENTS],
    /// The node that each client believes to be the leader.
    targets: [usize; CLIENTS],
    /// The scheduled events, keyed by time and serial number.
    events: BTreeMap<(u64, u64), Event>,
    serial: u64,
}

impl World {
    pub fn new(
        mut prng: Prng,
        size: usize,
        faults: Faults,
        bug: Option<Bug>,
    ) -> Result<Self, String> {
        let settings = RaftConfig {
            has_lease_reads: faults.has_leases,
            log_bytes_max: 64 << (10 + prng.below(4)),
            // Most snapshots are larger, and go to files.
            inline_bytes_max: 100_000,
            ..RaftConfig::default()
        };

        let mut world = Self {
            now: 0,
            nodes: (1..=size as u8)
                .map(|node| {
                    let identity = prng.next_u64();
                    Node::new(NodeId(node), identity, faults.random_clock(&mut prng))
                })
                .collect(),
            cx: SimContext {
                round_trip: Duration::ZERO,
                short_messages: [2, 10, u64::MAX][prng.below(3) as usize],
                prng,
                checks: SafetyChecker::default(),
                bug,
                settings,
                crashes_next_leader: false,
                sent: Vec::new(),
                answers: Vec::new(),
            },
            clients: Clients::default(),
            network: Network::calm(),
            flush_time: vec![2 * MILLISECOND; size],
            paused_until: vec![0; size],
            incarnations: vec![0; size],
            wakes: vec![u64::MAX; size],
            faults: Some(faults),
            pending: [None; CLIENTS],
            targets: [0; CLIENTS],
            events: BTreeMap::new(),
            serial: 0,
        };

        world.bootstrap()?;
        Ok(world)
    }

    /// Bootstraps the cluster with some of the nodes; the others may join later.
    fn bootstrap(&mut self) -> Result<(), String> {
        let size = self.nodes.len() as u64;
        let voter_count = match self.cx.prng.below(4) {
            0 => 1 + self.cx.prng.below(size),
            _ => size,
        };
        let voters = self
            .nodes
            .iter()
            .take(voter_count as usize)
            .map(Node::member);
        let voters: Vec<Member> = voters.collect();
        for node in 0..self.nodes.len() {
            self.nodes[node].start(self.now, &mut self.cx)?;
            if let Some(raft) = &mut self.nodes[node].raft
                && node < voters.len()
            {
                raft.bootstrap(&voters).map_err(|why| why.to_string())?;
            }
            self.tick(node)?;
        }
        for client in 0..CLIENTS {
            self.schedule(MILLISECOND, Event::Call { client });
        }
        self.schedule(SECOND, Event::Fault);
        Ok(())
    }

    fn schedule(&mut self, after: u64, event: Event) {
        self.serial += 1;
        self.events.insert((self.now + after, self.serial), event);
    }

    pub fn run_until(&mut self, end: u64) -> Result<(), String> {
        while let Some(entry) = self.events.first_entry()
            && entry.key().0 <= end
        {
            let ((at, _), event) = entry.remove_entry();
            self.now = at;
            self.on_event(event)?;
            if self.serial > EVENTS_MAX {
                return Err(format!("the nodes never rest: {}", self.describe()));
            }
        }
        self.now = end;
        Ok(())
    }

    fn on_event(&mut self, event: Event) -> Result<(), String> {
        let node = match &event {
            Event::Message { to, .. } => Some(usize::from(to.0) - 1),
            Event::Flushed { node, .. } | Event::Request { node, .. } => Some(*node),
            Event::Wake { node } if self.wakes[*node] == self.now => Some(*node),
            Event::Wake { .. } => return Ok(()),
            _ => None,
        };

        if let Some(node) = node
            && self.paused_until[node] > self.now
        {
            if let Event::Wake { .. } = event {
                self.wakes[node] = self.paused_until[node];
            }
            self.schedule(self.paused_until[node] - self.now, event);
            return Ok(());
        }

        match event {
            Event::Message { from, bytes, .. } => {
                let node = node.unwrap_or_default();
                self.nodes[node].receive(self.now, from, &bytes, &mut self.cx);
                self.tick_soon(node)?;
            }
            Event::Flushed { node, incarnation } => {
                if self.incarnations[node] == incarnation {
                    self.nodes[node].disk.end_flush();
                    self.tick(node)?;
                }
            }
            Event::Wake { node } => {
                self.wakes[node] = u64::MAX;
                self.tick(node)?;
            }
            Event::Start { node } => {
                if self.nodes[node].raft.is_none() {
                    self.nodes[node].start(self.now, &mut self.cx)?;
                    self.tick(node)?;
                }
            }
            Event::Fault => {
                if let Some(mut faults) = self.faults.take() {
                    let wait = faults.inject(self)?;
                    self.faults = Some(faults);
                    self.schedule(wait, Event::Fault);
                }
            }
            Event::Call { client } => {
                let request = self.clients.start_request(self.now, &mut self.cx.prng);
                self.pending[client] = Some(request);
                let node = self.targets[client];
                let delay = self.delay();
                self.schedule(delay, Event::Request { request, node });
                self.schedule(300 * MILLISECOND, Event::Timeout { client, request });
            }
            Event::Request { request, node } => {
                if let Some((register, action)) = self.clients.action(request) {
                    let now = self.now;
                    let cx = &mut self.cx;
                    self.nodes[node].request(now, request, register as u32, action, cx);
                }
                self.tick_soon(node)?;
            }
            Event::Answer { request, outcome } => {
                self.clients.on_request_end(self.now, request, outcome);
                if let Some(client) = self.pending.iter().position(|it| *it == Some(request)) {
                    if outcome.is_none() {
                        self.find_leader(client);
                    }
                    self.end_wait(client);
                }
            }
            Event::Timeout { client, request } if self.pending[client] == Some(request) => {
                self.find_leader(client);
                self.end_wait(client);
            }
            Event::Timeout { .. } => {}
        }
        Ok(())
    }

    fn end_wait(&mut self, client: usize) {
        self.pending[client] = None;
        let pause = self.cx.prng.below(100 * MILLISECOND);
        self.schedule(pause, Event::Call { client });
    }

    /// The client asks an arbitrary node for the current leader.
    fn find_leader(&mut self, client: usize) {
        let any = self.cx.prng.below(self.nodes.len() as u64) as usize;
        let leader = self.nodes[any].raft.as_ref();
        let leader = leader.and_then(|raft| raft.leader_node());
        self.targets[client] = leader.map_or(any, |leader| usize::from(leader.0) - 1);
    }

    fn delay(&mut self) -> u64 {
        20 * MICROSECOND + self.network.latency + self.cx.prng.below(self.network.jitter)
    }

    /// Ticks the node now, or slightly later so that inputs are batched.
    fn tick_soon(&mut self, node: usize) -> Result<(), String> {
        match self.cx.prng.below(2) {
            0 => self.tick(node)?,
            _ => self.wake(node, self.cx.settings.election_timeout.as_nanos() / 1_000),
        }
        Ok(())
    }

    fn wake(&mut self, node: usize, after: u64) {
        if self.now + after < self.wakes[node] {
            self.wakes[node] = self.now + after;
            self.schedule(after, Event::Wake { node });
        }
    }

    pub fn start_after(&mut self, node: usize, after: u64) {
        self.schedule(after, Event::Start { node });
    }

    pub fn crash(&mut self, node: usize) -> Result<(), String> {
        self.incarnations[node] += 1;
        self.nodes[node].crash(&mut self.cx)
    }

    pub fn tick(&mut self, node: usize) -> Result<(), String> {
        let was_alive = self.nodes[node].raft.is_some();
        // The measured round-trip time varies by node and by tick.
        let spread = self.cx.prng.below(2 * self.network.jitter);
        self.cx.round_trip = Duration::from_nanos(2 * self.network.latency + spread);
        self.nodes[node].tick(self.now, &mut self.cx)?;

        if was_alive && self.nodes[node].raft.is_none() {
            self.incarnations[node] += 1;
            let max = [20 * MILLISECOND, 2 * SECOND][self.cx.prng.below(2) as usize];
            let pause = self.cx.prng.below(max);
            self.start_after(node, pause);
        }

        for (from, to, bytes) in std::mem::take(&mut self.cx.sent) {
            self.transmit(from, to, bytes);
        }
        for (request, outcome) in std::mem::take(&mut self.cx.answers) {
            let delay = self.delay();
            self.schedule(delay, Event::Answer { request, outcome });
        }

        if self.nodes[node].has_file_work() {
            let time = self.cx.prng.below(self.flush_time[node] / 4 + 1);
            self.wake(node, 50 * MICROSECOND + time);
        }
        if self.nodes[node].disk.start_flush().is_some() {
            let incarnation = self.incarnations[node];
            let time = 50 * MICROSECOND + self.cx.prng.below(self.flush_time[node]);
            self.schedule(time, Event::Flushed { node, incarnation });
        }
        if let Some(idle) = self.nodes[node].time_to_deadline(self.now) {
            self.wake(node, idle);
        }
        Ok(())
    }

    fn transmit(&mut self, from: NodeId, to: NodeId, bytes: Vec<u8>) {
        let link = (usize::from(from.0) - 1, usize::from(to.0) - 1);
        let prng = &mut self.cx.prng;
        if self.network.cut.contains(&link) || prng.below(1_000) < self.network.lost {
            return;
        }
        if prng.below(1_000) < self.network.duplicated {
            let bytes = bytes.clone();
            let delay = self.delay();
            self.schedule(delay, Event::Message { from, to, bytes });
        }
        let delay = self.delay();
        self.schedule(delay, Event::Message { from, to, bytes });
    }

    /// The leader of the latest term, if there is one.
    pub fn leader(&self) -> Option<usize> {
        let views = self.nodes.iter().enumerate();
        let views = views.filter_map(|(node, it)| Some((node, it.raft.as_ref()?.status())));
        let leaders = views.filter(|(_, view)| view.role == RaftRole::Leader);
        Some(leaders.max_by_key(|(_, view)| view.term)?.0)
    }

    /// Ends all faults; clients must then be served again, and all members must converge.
    pub fn heal(&mut self) -> Result<(), String> {
        self.faults = None;
        self.cx.crashes_next_leader = false;
        self.network = Network::calm();
        self.flush_time.fill(2 * MILLISECOND);
        self.nodes.iter_mut().for_each(|node| node.fuse = u64::MAX);
        for node in 0..self.nodes.len() {
            if self.nodes[node].raft.is_none() {
                self.start_after(node, 0);
            }
        }
        let written = self.clients.written;
        self.run_until(self.now + 10 * SECOND)?;
        if self.clients.written < written + 10 {
            return Err(format!("no progress after healing: {}", self.describe()));
        }
        let is_retained = |event: &mut Event| !matches!(event, Event::Call { .. });
        self.events.retain(|_, event| is_retained(event));
        self.pending = [None; CLIENTS];
        self.run_until(self.now + 5 * SECOND)?;
        self.check_convergence()?;
        self.clients.check()
    }

    fn check_convergence(&self) -> Result<(), String> {
        let leader = self
            .leader()
            .and_then(|node| self.nodes[node].raft.as_ref());
        let leader = leader.ok_or("no leader after healing")?;
        let last = leader.status().last.index;
        for entry in leader.membership().member_configs() {
            let node = &self.nodes[usize::from(entry.member.node.0) - 1];
            if node.member() == entry.member && node.applied_index() != last {
                return Err(format!(
                    "node {} has not caught up after healing: {}",
                    node.node,
                    self.describe()
                ));
            }
        }
        Ok(())
    }

    pub fn describe(&self) -> String {
        let mut text = String::new();
        for node in &self.nodes {
            let Some(raft) = &node.raft else {
                text += &format!("\nnode {} is off", node.node);
                continue;
            };
            text += &format!(
                "\n{:?}\n  {:?}",
                raft.status(),
                raft.membership().member_configs()
            );
            for peer in raft.peers() {
                text += &format!("\n    {peer:?}");
            }
        }
        text
    }
}
