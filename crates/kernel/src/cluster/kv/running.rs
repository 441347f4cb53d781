//! A node whose disk is in use, with the others and for its clients.

mod receiving;

use super::Facts;
use super::clock::{LocalView, StoreClock};
use super::credential::Credential;
use super::founding::Founding;
use super::message::{Introduction, LABEL_BYTES, Message};
use super::orders::Orders;
use super::overview::Overview;
use super::reads::Reads;
use super::replica::{Replica, Step};
use super::server::{Server, Serving};
use super::sharding::Sharding;
use super::shards::{Recovered, Setup, SharedLog};
use super::system::SystemQueue;
use super::tracks::Tracks;
use super::watch::Watches;
use super::writes::{Lead, NOBODY, Writes};
use crate::cluster::Cluster;
use alloc::collections::BTreeMap;
use alloc::string::ToString;
use alloc::vec::Vec;
use rayos_base::codec::Unreadable;
use rayos_base::disk::SECTOR_BYTES;
use rayos_base::measurement::Value::{Count, Lasts, Level};
use rayos_base::measurement::{Visit, hand_out};
use rayos_base::pause::Pause;
use rayos_base::prng::Prng;
use rayos_base::span::Spans;
use rayos_base::time::{Duration, Instant};
use rayos_peer::{Channel, PeerState};
use rayos_raft::{Member, NodeId, PeerView, Position, Raft, ReadTicket, Settings, Start};
use rayos_redis::clients::Clients;
use rayos_redis::entry::{self, Stamp};
use rayos_redis::session::Failure;
use rayos_redis::sharding::{FIRST, ShardId};
use rayos_socket::stream::Streams;
use rayos_wal::Log;

/// The data may take so much of the free memory. Beside it there may be a backup that replaces it, two snapshots with
/// both, the log, and what clients have not fetched, all at the same time.
const MEMORY_PART: u64 = 8;
/// And so much of the log's area on the disk: two snapshots and the entries behind them have to fit.
const AREA_PART: u64 = 4;
const EXPIRE_PERIOD: Duration = Duration::from_millis(100);
/// How much of the store's time a restart may lose if the wall clocks are behind it.
const CLOCK_CHECKPOINT_MS: u64 = 5000;
/// Rounds of a tick, in which clients go on that were answered.
const ROUNDS: usize = 4;

pub struct Running {
    pub replica: Replica,
    pub founding: Founding,
    pub writes: Writes,
    pub system: SystemQueue,
    pub watches: Watches,
    pub orders: Orders,
    pub tracks: Tracks,
    pub sharding: Sharding,
    pub clock: StoreClock,
    reads: Reads,
    /// What the leader has told of the members.
    overview: Option<Overview>,
    /// Rounds of reads of other nodes, the latest of each.
    guests: BTreeMap<NodeId, (ReadTicket, u64)>,
    /// Messages of other versions, or of none.
    pub unreadable: u64,
    /// The next entry that deletes expired keys comes no earlier.
    expiring_until: Instant,
    prng: Prng,
}

impl Running {
    /// The log was read to its end.
    pub fn new(
        facts: &Facts,
        mut recovered: Recovered,
        log: &Log,
        mut prng: Prng,
    ) -> Result<Self, Unreadable> {
        let area = log.view().area_sectors * SECTOR_BYTES as u64;
        let quota = (area / AREA_PART).min(facts.memory_bytes / MEMORY_PART);
        let settings = Settings::sized(area, facts.memory_bytes as usize / 2);
        let node = NodeId(facts.number);
        let start = Start {
            node,
            new_identity: prng.next_u64(),
            seed: prng.next_u64(),
            settings,
        };
        let boot = Member {
            node,
            identity: prng.next_u64(),
        };
        let raft = Raft::new(recovered.take_first(), start, facts.now, log.durable())?;
        let setup = Setup {
            me: raft.me(),
            seed: boot.identity,
            settings,
            quota,
            buffer_bytes: facts.memory_bytes as usize / 32,
            calm: Duration::from_secs(5),
            absence: Duration::from_secs(60),
            crash_guard: facts.crash_guard,
        };
        Ok(Self {
            replica: Replica::new(raft, facts.crash_guard),
            sharding: Sharding::new(setup, recovered),
            founding: Founding::new(facts.founders, facts.is_alone, quota),
            writes: Writes::new(boot, settings.entry_bytes_max()),
            system: SystemQueue::new(
                Member {
                    node,
                    identity: !boot.identity,
                },
                settings.entry_bytes_max(),
            ),
            watches: Watches::default(),
            orders: Orders::default(),
            tracks: Tracks::default(),
            clock: StoreClock::default(),
            reads: Reads::default(),
            overview: None,
            guests: BTreeMap::new(),
            unreadable: 0,
            expiring_until: Instant::ZERO,
            prng,
        })
    }

    /// Lets the clients go on, and executes what was agreed on meanwhile.
    pub fn serve(
        &mut self,
        facts: &Facts,
        (server, clients): (&mut Server, &mut Clients),
        streams: &mut dyn Streams,
        log: &mut Log,
        (cluster, spans): (&mut Cluster, &mut Spans),
    ) {
        self.give_up(facts.now, server, spans);
        self.replica.step_down_if_stopped(facts.now);
        self.expire(facts);
        self.pass_orders(facts.now, cluster);
        let slice_end = clients.slice_end();
        for _ in 0..ROUNDS {
            let node = facts.node(&self.replica.state);
            let mut serving = Serving {
                node: &node,
                clients,
                reads: &mut self.reads,
                writes: &mut self.writes,
                sharding: &mut self.sharding,
                spans,
            };
            server.step(streams, &mut serving);
            self.system.poll(facts.now, facts.number, &mut self.reads);
            self.ask_leader(facts, cluster, spans);
            self.replica.raft.step(facts.now, log.durable());
            self.apply(facts, (server, clients), spans);
            self.answer_reads(facts, (server, clients), spans);
            self.sharding.step(
                (facts, log.durable(), self.clock.is_usable(facts.now)),
                &mut self.replica,
                (server, clients),
                spans,
            );
            let (raft, writes) = (&self.replica.raft, &self.writes);
            let waits = |number| writes.is_waiting(number);
            self.tracks.step(facts.now, raft, waits, spans);
            if !server.has_more() || clients.work >= slice_end {
                break;
            }
        }
    }

    /// Writes to the disk and to the other nodes what is to be kept.
    pub fn send(
        &mut self,
        facts: &Facts,
        (log, credential): (&mut Log, &mut Option<Credential>),
        cluster: &mut Cluster,
    ) {
        self.persist(facts.now, log, credential);
        self.poll_clocks(facts.now, cluster);
        self.sharding.send(cluster);
        let raft = &mut self.replica.raft;
        let mut bytes = Vec::new();
        while let Some((to, message)) = raft.next_message() {
            message.emit(&mut bytes);
            // A message that is lost is sent again.
            let _ = cluster.send(to.0, Channel::Raft, &bytes);
        }
        if self.founding.step(facts.now, raft) {
            let introduction = self.founding.introduction(raft);
            let leader = raft.leader_node().filter(|_| !introduction.is_empty);
            let joined = cluster
                .peers()
                .filter(|peer| peer.state == PeerState::Joined);
            let nodes = joined.map(|peer| peer.node).collect::<Vec<_>>();
            let meant = |node: &u8| leader.is_none_or(|leader| leader.0 == *node);
            for node in nodes.into_iter().filter(meant) {
                introduce(introduction, node, cluster);
            }
        }
    }

    /// All replicas on this node.
    pub fn replicas(&self) -> impl Iterator<Item = (ShardId, &Replica)> {
        let others = self.sharding.shards.iter().flat_map(|it| it.replicas());
        core::iter::once((FIRST, &self.replica)).chain(others)
    }

    /// Can requests be executed? Otherwise they wait.
    fn is_serving(&self, now: Instant) -> bool {
        self.replica.error.is_none() && self.clock.is_usable(now)
    }

    fn update_clock(&mut self, facts: &mut Facts) {
        let raft = &self.replica.raft;
        let committed = self.replicas().map(|(_, it)| it.state.clock_ms());
        let local = LocalView {
            node: raft.me().node,
            members: raft.members(),
            has_leader: raft.leader_node().is_some(),
            wall_ms: facts.wall_ms,
            committed_ms: committed.max().unwrap_or(0),
        };
        self.clock.update(facts.now, &local);
        facts.now_ms = self.clock.now_ms(facts.now);
    }

    /// `None` if there is nobody to ask.
    fn next_clock_poll(&self) -> Option<Instant> {
        (self.replica.raft.members().seats().len() > 1).then(|| self.clock.next_poll())
    }

    fn poll_clocks(&mut self, now: Instant, cluster: &mut Cluster) {
        if self.next_clock_poll().is_none_or(|at| now < at) {
            return;
        }
        self.clock.on_polled(now);
        let (raft, mut request) = (&self.replica.raft, Vec::new());
        Message::ClockRequest(now).emit(&mut request);
        for voter in raft.members().voters().filter(|it| *it != raft.me()) {
            // Polls are repeated.
            let _ = cluster.send(voter.node.0, Channel::Store, &request);
        }
    }

    /// When the leader writes an entry without commands: to delete expired keys, or to persist the time.
    fn next_expiry(&self) -> Option<u64> {
        let state = &self.replica.state;
        let expiry = state.next_expiry();
        let may_have_ttls = expiry.is_some() || state.is_split();
        let checkpoint = (may_have_ttls && self.clock.needs_checkpoints())
            .then(|| state.clock_ms() + CLOCK_CHECKPOINT_MS);
        expiry.into_iter().chain(checkpoint).min()
    }

    /// Writes records, and a snapshot when the log is half full. Gives up what that replaces.
    fn persist(&mut self, now: Instant, log: &mut Log, credential: &mut Option<Credential>) {
        let (view, durable, replica) = (log.view(), log.durable(), &mut self.replica);
        let append = &mut |record: &[u8]| log.append(record).ok();
        let mut needed = if let Some(shards) = &mut self.sharding.shards {
            let used_percent = 100 * view.used_sectors / view.area_sectors;
            Some(shards.persist(
                now,
                replica,
                &mut SharedLog {
                    append,
                    durable,
                    used_percent,
                },
            ))
        } else {
            replica.raft.persist(append);
            replica.mind_snapshot(now, view.used_sectors > view.area_sectors / 2);
            replica.raft.needed_from()
        };
        if let Some(credential) = credential {
            needed = credential.keep(log, needed);
        }
        if let Some(needed) = needed {
            // An error shows in the log's own state.
            let _ = log.checkpoint(needed);
        }
    }

    /// Takes a pause of this node out of the timeouts of elections and requests.
    pub fn on_pause(&mut self, pause: Pause) {
        self.replica.raft.on_pause(pause);
        self.writes.on_pause(pause);
        self.system.writes.on_pause(pause);
        self.reads.on_pause(pause);
        if let Some(shards) = &mut self.sharding.shards {
            shards.on_pause(pause);
        }
    }

    pub fn is_leader(&self) -> bool {
        self.replica.is_leader()
    }

    pub fn visit_measurements(&self, visit: &mut Visit<'_>) {
        let Replica { raft, state, .. } = &self.replica;
        let leader = raft.leader_node().map_or(0, |node| node.0.into());
        let members = raft.members().seats().len() as u64;
        let elections = raft.elections().len() as u64 + raft.elections().forgotten();
        let measured = [
            ("raft_term", "The term of this node.", Level(raft.term())),
            (
                "raft_is_leader",
                "Does this node lead?",
                self.is_leader().into(),
            ),
            ("raft_members", "Nodes of the cluster.", Level(members)),
            (
                "raft_elections",
                "Elections that this node has seen.",
                Count(elections),
            ),
            (
                "raft_commit_index",
                "Entries that a majority has.",
                Count(raft.view().commit),
            ),
            (
                "store_keys",
                "Keys in the store.",
                Level(state.keys() as u64),
            ),
            (
                "store_used_bytes",
                "Bytes that the data takes.",
                Level(state.bytes()),
            ),
            (
                "store_limit_bytes",
                "Bytes that the data may take.",
                Level(self.founding.quota()),
            ),
        ];
        hand_out(&[], visit, &measured);
        // A node without a cluster does not miss a leader.
        if !raft.is_empty() {
            let help = "Number of the leading node; 0 if there is none.";
            hand_out(&[], visit, &[("raft_leader", help, Level(leader))]);
        }
        let stopped = self.replicas().filter(|(_, it)| it.error.is_some());
        let (help, stopped) = (
            "Replicas on this node that apply no more entries.",
            Level(stopped.count() as u64),
        );
        hand_out(&[], visit, &[("store_replicas_stopped", help, stopped)]);
        if let Some(skew_ms) = self.clock.own_skew_ms() {
            let help = "Difference between this node's wall clock and the store's clock.";
            let skew = Lasts(Duration::from_millis(skew_ms.unsigned_abs()));
            hand_out(&[], visit, &[("store_clock_skew", help, skew)]);
        }
        raft.view().counters.visit(&[], visit);
        if let Some(shards) = &self.sharding.shards {
            shards.view().counters.visit(&[], visit);
        }
    }

    /// Is nothing under way that a power cut would take?
    pub fn is_settled(&self) -> bool {
        let is_needed = self.is_leader() && self.replica.raft.peers().next().is_some();
        self.writes.is_empty() && self.system.writes.is_empty() && !is_needed
    }

    pub fn next_deadline(&self, facts: &Facts, now: Instant) -> Option<Instant> {
        let expiry = self.next_expiry().filter(|_| self.is_leader());
        let expiry = expiry.map(|at| {
            let wait = Duration::from_millis(at.saturating_sub(facts.now_ms));
            self.expiring_until.max(facts.now + wait)
        });
        let has_leader = self.replica.raft.leader_node().is_some() && self.is_serving(facts.now);
        let deadlines = [
            self.next_clock_poll(),
            expiry,
            self.replica.next_deadline(now),
            Some(self.founding.next_deadline()),
            self.writes.next_deadline(has_leader),
            self.system.writes.next_deadline(has_leader),
            self.system.is_due.then_some(now),
            self.orders.next_deadline(),
            self.sharding
                .shards
                .as_ref()
                .map(|it| it.next_deadline(now)),
            self.reads.next_deadline(has_leader),
        ];
        deadlines.into_iter().flatten().min()
    }

    /// What is known of the other members, and of when: now if this node leads, else what the leader has told last.
    pub fn peers(&self, now: Instant) -> (Instant, Vec<PeerView>) {
        let raft = &self.replica.raft;
        if self.is_leader() {
            return (now, raft.peers().collect());
        }
        let term = raft.term();
        let lead = raft.leader_node().map(|node| Lead { node, term });
        let overview = self.overview.as_ref().filter(|it| it.holds(now, lead));
        overview.map_or((now, Vec::new()), |it| (it.at, it.peers.clone()))
    }

    fn pass_orders(&mut self, now: Instant, cluster: &mut Cluster) {
        let (raft, orders) = (&mut self.replica.raft, &mut self.orders);
        let mut message = Vec::new();
        while let Some((number, order)) = orders.next() {
            let other = raft
                .leader_node()
                .filter(|leader| *leader != raft.me().node);
            if let Some(leader) = other {
                Message::Order { number, order }.emit(&mut message);
                // One that is lost has no answer, which whoever waits is told.
                let _ = cluster.send(leader.0, Channel::Store, &message);
            } else {
                let outcome = order.carry_out(now, raft);
                orders.end(number, outcome.map_err(|why| why.to_string()));
            }
        }
        orders.give_up(now);
    }

    /// Brings writes and reads to whoever leads.
    fn ask_leader(&mut self, facts: &Facts, cluster: &mut Cluster, spans: &mut Spans) {
        if !self.is_serving(facts.now) {
            return;
        }
        let (raft, prng) = (&mut self.replica.raft, &mut self.prng);
        self.system.flush(facts.now, raft, cluster, |raft, entry| {
            propose(raft, entry, facts, prng).is_some()
        });
        let Some(node) = raft.leader_node() else {
            return;
        };
        let (now, term) = (facts.now, raft.term());
        let lead = Lead { node, term };
        let is_own = node == raft.me().node;
        let mut message = Vec::new();
        while let Some((number, entry)) = self.writes.next(now, lead) {
            let cause = self.writes.cause(number);
            let is_sent = if is_own {
                let at = propose(raft, entry, facts, prng);
                if let (Some(at), Some(cause)) = (at, cause) {
                    let around = (&mut *spans, &mut *cluster);
                    self.tracks
                        .on_proposed(now, (at, None), cause, raft, around);
                }
                at.is_some()
            } else {
                let told = cause
                    .and_then(|cause| self.tracks.on_forward(now, (number, node), cause, spans));
                if let Some(context) = told {
                    cluster.tell_write(node.0, number, context);
                }
                Message::Write(&entry).emit(&mut message);
                cluster.send(node.0, Channel::Store, &message).is_ok()
            };
            if !is_sent {
                self.writes.put_back(number);
                break;
            }
        }
        if let Some(number) = self.reads.next(now, lead) {
            if !is_own {
                Message::Read { number }.emit(&mut message);
                // A message that is lost is sent again.
                let _ = cluster.send(node.0, Channel::Store, &message);
                self.reads.on_asked(now, lead);
            } else if let Ok(ticket) = raft.read(now) {
                self.reads.on_ticket(ticket);
            }
        }
    }

    /// Executes what was agreed on, and answers the clients of this node.
    fn apply(
        &mut self,
        facts: &Facts,
        (server, clients): (&mut Server, &mut Clients),
        spans: &mut Spans,
    ) {
        let slice_end = clients.slice_end();
        while clients.work < slice_end {
            let (replica, writes) = (&mut self.replica, &mut self.writes);
            let (mut client, mut request) = (None, None);
            let step = replica.apply(clients, |label| {
                request = self.system.writes.end(label);
                client = writes.end(label);
                Some(server.session(client?)?.replies())
            });
            let Some(step) = step else { return };
            self.watches.on_executed(&mut replica.state);
            if let (Step::Executed(executed), Some(request)) = (&step, request) {
                self.system.on_applied(request, executed.system);
            }
            if let (Step::Executed(executed), Some(client)) = (step, client) {
                let node = facts.node(&replica.state);
                server.answer(facts.now, client, spans, |session| {
                    session.executed(executed, &node, clients);
                });
            }
            server.deliver(clients);
        }
    }

    fn answer_reads(
        &mut self,
        facts: &Facts,
        (server, clients): (&mut Server, &mut Clients),
        spans: &mut Spans,
    ) {
        if !self.is_serving(facts.now) {
            return;
        }
        let raft = &self.replica.raft;
        let state_of = |ticket| raft.read_state(ticket);
        let node = facts.node(&self.replica.state);
        let slice_end = clients.slice_end();
        for client in self.reads.take_ready(raft.applied(), state_of) {
            if clients.work >= slice_end {
                // It comes first in the next round, which the wake-up starts.
                self.reads.add(client);
                server.wake(client);
                continue;
            }
            let seed = self.prng.next_u64();
            server.answer(facts.now, client, spans, |session| {
                session.read(&node, seed, clients)
            });
            self.system.complete(client, Ok(true));
        }
    }

    /// A leader has expired keys deleted; nobody sees them any more, but they take memory.
    fn expire(&mut self, facts: &Facts) {
        let next = self.next_expiry();
        let is_due = next.is_some_and(|at| at <= facts.now_ms) && facts.now >= self.expiring_until;
        if is_due && self.is_leader() {
            self.expiring_until = facts.now + EXPIRE_PERIOD;
            // What finds no room now comes again.
            let _ = self.writes.add(facts.now, NOBODY, &entry::expire(), None);
        }
    }

    /// Tells those who have waited too long.
    fn give_up(&mut self, now: Instant, server: &mut Server, spans: &mut Spans) {
        let stopped = self.replica.error.map(|_| Failure::Stopped);
        for client in self.reads.give_up(now) {
            let failure = stopped.unwrap_or(Failure::NoLeader);
            server.fail(now, client, spans, failure);
            self.system.fail(client, failure);
        }
        while let Some((client, mut failure)) = self.writes.give_up(now) {
            if failure == Failure::NoLeader {
                let leader = self.replica.raft.leader_node();
                let overloaded = leader.map(|_| Failure::Overloaded);
                failure = stopped.or(overloaded).unwrap_or(failure);
            }
            server.fail(now, client, spans, failure);
        }
    }
}

fn introduce(introduction: Introduction, node: u8, cluster: &mut Cluster) {
    let mut bytes = Vec::new();
    Message::Introduction(introduction).emit(&mut bytes);
    // It is repeated.
    let _ = cluster.send(node, Channel::Store, &bytes);
}

/// Adds an entry to the log, if this node leads, with the time and the chance that all nodes see.
fn propose(
    raft: &mut Raft,
    mut entry: Vec<u8>,
    facts: &Facts,
    prng: &mut Prng,
) -> Option<Position> {
    let stamp = Stamp {
        now_ms: facts.now_ms,
        seed: prng.next_u64(),
        quota: facts.quota,
    };
    let behind_label = entry.get_mut(LABEL_BYTES..);
    entry::stamp(behind_label?, stamp).ok()?;
    raft.propose(entry.into()).ok()
}
