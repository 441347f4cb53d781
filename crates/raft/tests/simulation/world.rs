//! Nodes, the network between them and clients, in one simulated time.

use crate::bugs::Bug;
use crate::checks::Checks;
use crate::clients::{Clients, Ending, Request};
use crate::faults::Faults;
use crate::node::{Around, Node};
use rayos_base::prng::Prng;
use rayos_base::time::Duration;
use rayos_raft::{Member, NodeId, RoleView, Settings};
use std::collections::{BTreeMap, BTreeSet};

pub const MICROSECOND: u64 = 1_000;
pub const MILLISECOND: u64 = 1_000 * MICROSECOND;
pub const SECOND: u64 = 1_000 * MILLISECOND;

const CLIENTS: usize = 5;
/// Ten times what the largest cluster needs.
const EVENTS_MAX: u64 = 10_000_000;

enum Event {
    Message {
        from: NodeId,
        to: NodeId,
        bytes: Vec<u8>,
    },
    /// The disk has written, if the node still lives the same life.
    Flushed {
        node: usize,
        life: u32,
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
        request: Request,
        node: usize,
    },
    Answer {
        request: Request,
        ending: Ending,
    },
    /// The client waits no longer.
    GiveUp {
        client: usize,
        request: Request,
    },
    Fault,
}

pub struct Network {
    /// Directions in which nothing goes through.
    pub cut: BTreeSet<(usize, usize)>,
    /// Of a thousand messages.
    pub lost: u64,
    pub doubled: u64,
    /// What every message takes, and up to so much more.
    pub distance: u64,
    pub delay: u64,
}

impl Network {
    const fn calm() -> Self {
        Self {
            cut: BTreeSet::new(),
            lost: 0,
            doubled: 0,
            distance: 0,
            delay: 500 * MICROSECOND,
        }
    }
}

pub struct World {
    pub now: u64,
    pub nodes: Vec<Node>,
    pub around: Around,
    pub clients: Clients,
    pub network: Network,
    /// How long each disk takes at most.
    pub flush_time: Vec<u64>,
    pub paused_until: Vec<u64>,
    lives: Vec<u32>,
    wakes: Vec<u64>,
    faults: Option<Faults>,
    /// What each client waits for.
    waits: [Option<Request>; CLIENTS],
    /// Whom each client asks: who led when it looked for a leader.
    asked: [usize; CLIENTS],
    /// By time and a number of their own.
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
        let settings = Settings {
            has_lease_reads: faults.has_leases,
            log_bytes_max: 64 << (10 + prng.below(4)),
            ..Settings::default()
        };
        let mut world = Self {
            now: 0,
            nodes: (1..=size as u8)
                .map(|node| {
                    let identity = prng.next_u64();
                    Node::new(NodeId(node), identity, faults.clock(&mut prng))
                })
                .collect(),
            around: Around {
                round_trip: Duration::ZERO,
                short_messages: [2, 10, u64::MAX][prng.below(3) as usize],
                prng,
                checks: Checks::default(),
                bug,
                settings,
                dooms_next_leader: false,
                sent: Vec::new(),
                answers: Vec::new(),
            },
            clients: Clients::default(),
            network: Network::calm(),
            flush_time: vec![2 * MILLISECOND; size],
            paused_until: vec![0; size],
            lives: vec![0; size],
            wakes: vec![u64::MAX; size],
            faults: Some(faults),
            waits: [None; CLIENTS],
            asked: [0; CLIENTS],
            events: BTreeMap::new(),
            serial: 0,
        };
        world.found()?;
        Ok(world)
    }

    /// Some of the nodes found the cluster, the others may join later.
    fn found(&mut self) -> Result<(), String> {
        let size = self.nodes.len() as u64;
        let founders = match self.around.prng.below(4) {
            0 => 1 + self.around.prng.below(size),
            _ => size,
        };
        let voters = self.nodes.iter().take(founders as usize).map(Node::member);
        let voters: Vec<Member> = voters.collect();
        for node in 0..self.nodes.len() {
            self.start(node)?;
            if let Some(raft) = &mut self.nodes[node].raft
                && node < voters.len()
            {
                raft.found(&voters).map_err(|why| why.to_string())?;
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
                self.nodes[node].receive(self.now, from, &bytes, &mut self.around);
                self.tick_soon(node)?;
            }
            Event::Flushed { node, life } => {
                if self.lives[node] == life {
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
                    self.start(node)?;
                    self.tick(node)?;
                }
            }
            Event::Fault => {
                if let Some(mut faults) = self.faults.take() {
                    let wait = faults.strike(self)?;
                    self.faults = Some(faults);
                    self.schedule(wait, Event::Fault);
                }
            }
            client => self.on_client(client)?,
        }
        Ok(())
    }

    fn on_client(&mut self, event: Event) -> Result<(), String> {
        match event {
            Event::Call { client } => {
                let request = self.clients.call(self.now, &mut self.around.prng);
                self.waits[client] = Some(request);
                let (node, delay) = (self.asked[client], self.delay());
                self.schedule(delay, Event::Request { request, node });
                self.schedule(300 * MILLISECOND, Event::GiveUp { client, request });
            }
            Event::Request { request, node } => {
                if let Some((register, action)) = self.clients.action(request) {
                    let (now, around) = (self.now, &mut self.around);
                    self.nodes[node].request(now, request, register as u32, action, around);
                }
                self.tick_soon(node)?;
            }
            Event::Answer { request, ending } => {
                self.clients.on_end(self.now, request, ending);
                if let Some(client) = self.waits.iter().position(|it| *it == Some(request)) {
                    if let Ending::Refused = ending {
                        self.find_leader(client);
                    }
                    self.end_wait(client);
                }
            }
            Event::GiveUp { client, request } if self.waits[client] == Some(request) => {
                self.find_leader(client);
                self.end_wait(client);
            }
            _ => {}
        }
        Ok(())
    }

    fn end_wait(&mut self, client: usize) {
        self.waits[client] = None;
        let pause = self.around.prng.below(100 * MILLISECOND);
        self.schedule(pause, Event::Call { client });
    }

    /// The client asks any node who leads.
    fn find_leader(&mut self, client: usize) {
        let any = self.around.prng.below(self.nodes.len() as u64) as usize;
        let leader = self.nodes[any].raft.as_ref();
        let leader = leader.and_then(|raft| raft.leader_node());
        self.asked[client] = leader.map_or(any, |leader| usize::from(leader.0) - 1);
    }

    fn delay(&mut self) -> u64 {
        20 * MICROSECOND + self.network.distance + self.around.prng.below(self.network.delay)
    }

    /// At once, or a little later with what arrives until then.
    fn tick_soon(&mut self, node: usize) -> Result<(), String> {
        match self.around.prng.below(2) {
            0 => self.tick(node)?,
            _ => self.wake(
                node,
                self.around.settings.election_timeout.as_nanos() / 1_000,
            ),
        }
        Ok(())
    }

    fn wake(&mut self, node: usize, after: u64) {
        if self.now + after < self.wakes[node] {
            self.wakes[node] = self.now + after;
            self.schedule(after, Event::Wake { node });
        }
    }

    fn start(&mut self, node: usize) -> Result<(), String> {
        self.nodes[node].start(self.now, &mut self.around)
    }

    pub fn start_after(&mut self, node: usize, after: u64) {
        self.schedule(after, Event::Start { node });
    }

    pub fn crash(&mut self, node: usize) -> Result<(), String> {
        self.lives[node] += 1;
        self.nodes[node].crash(&mut self.around)
    }

    pub fn tick(&mut self, node: usize) -> Result<(), String> {
        let was_alive = self.nodes[node].raft.is_some();
        // Each node has measured something else, and something else each time.
        let spread = self.around.prng.below(2 * self.network.delay);
        self.around.round_trip = Duration::from_nanos(2 * self.network.distance + spread);
        self.nodes[node].tick(self.now, &mut self.around)?;
        if was_alive && self.nodes[node].raft.is_none() {
            self.lives[node] += 1;
            let most = [20 * MILLISECOND, 2 * SECOND][self.around.prng.below(2) as usize];
            let pause = self.around.prng.below(most);
            self.start_after(node, pause);
        }
        for (from, to, bytes) in std::mem::take(&mut self.around.sent) {
            self.carry(from, to, bytes);
        }
        for (request, ending) in std::mem::take(&mut self.around.answers) {
            let delay = self.delay();
            self.schedule(delay, Event::Answer { request, ending });
        }
        if self.nodes[node].disk.start_flush().is_some() {
            let life = self.lives[node];
            let time = 50 * MICROSECOND + self.around.prng.below(self.flush_time[node]);
            self.schedule(time, Event::Flushed { node, life });
        }
        if let Some(idle) = self.nodes[node].idle_time(self.now) {
            self.wake(node, idle);
        }
        Ok(())
    }

    fn carry(&mut self, from: NodeId, to: NodeId, bytes: Vec<u8>) {
        let way = (usize::from(from.0) - 1, usize::from(to.0) - 1);
        let prng = &mut self.around.prng;
        if self.network.cut.contains(&way) || prng.below(1_000) < self.network.lost {
            return;
        }
        if prng.below(1_000) < self.network.doubled {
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
        let views = views.filter_map(|(node, it)| Some((node, it.raft.as_ref()?.view())));
        let leaders = views.filter(|(_, view)| view.role == RoleView::Leader);
        Some(leaders.max_by_key(|(_, view)| view.term)?.0)
    }

    /// All faults end; then clients must be served again, and all members get the same state.
    pub fn heal(&mut self) -> Result<(), String> {
        self.faults = None;
        self.around.dooms_next_leader = false;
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
        let is_call = |event: &mut Event| !matches!(event, Event::Call { .. });
        self.events.retain(|_, event| is_call(event));
        self.waits = [None; CLIENTS];
        self.run_until(self.now + 5 * SECOND)?;
        self.judge_convergence()?;
        self.clients.judge()
    }

    fn judge_convergence(&self) -> Result<(), String> {
        let leader = self
            .leader()
            .and_then(|node| self.nodes[node].raft.as_ref());
        let leader = leader.ok_or("no leader after healing")?;
        let last = leader.view().last.index;
        for seat in leader.members().seats() {
            let node = &self.nodes[usize::from(seat.member.node.0) - 1];
            if node.member() == seat.member && node.applied() != last {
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
            text += &format!("\n{:?}\n  {:?}", raft.view(), raft.members().seats());
            for peer in raft.peers() {
                text += &format!("\n    {peer:?}");
            }
        }
        text
    }
}
